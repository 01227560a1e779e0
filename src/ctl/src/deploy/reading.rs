//! Reads a service's counters on all nodes. The difference of two readings shows what has happened between them.

use anyhow::bail;
use itertools::Itertools as _;
use raftgate_api::{Endpoint, EndpointViews, MissingNode, ServiceEndpoints};
use tokio::time::{Instant, sleep};

use super::{MISSING_ADVICE, MISSING_TIME, POLL_INTERVAL, persist, service_path};
use crate::arguments::DeployArguments;
use crate::client::{CallError, Client};
use crate::observe::printable;

/// The source of the readings of one deploy.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) client: &'a Client,
    pub(super) arguments: &'a DeployArguments,
}

/// The views of all nodes at one time.
#[derive(Debug, Default)]
pub(super) struct Reading {
    pub(super) nodes: Vec<ServiceEndpoints>,
    /// The nodes that have not reported, except those in `--without-node`.
    pub(super) missing: Vec<MissingNode>,
}

impl Reader<'_> {
    pub(super) async fn read(self) -> Result<Reading, CallError> {
        let path = service_path(&self.arguments.service, "endpoints?nodes=all");
        let views: EndpointViews = persist(|| self.client.get(&path)).await?;
        let nodes = [views.own]
            .into_iter()
            .chain(views.nodes.into_iter().flatten());
        let mut missing = views.missing.unwrap_or_default();
        missing.retain(|node| !self.arguments.closing.without_node.contains(&node.id));
        Ok(Reading {
            nodes: nodes.unique_by(|view| view.node_id).collect(),
            missing,
        })
    }

    /// Reads until no node is missing, because a success must be true on all of them.
    pub(super) async fn read_all(self) -> anyhow::Result<Reading> {
        let started = Instant::now();
        loop {
            let reading = self.read().await?;
            match reading.missing.first() {
                None => return Ok(reading),
                Some(node) if started.elapsed() >= MISSING_TIME => bail!(
                    "node {} has not reported: {}; {MISSING_ADVICE}",
                    node.id,
                    printable(&node.reason)
                ),
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

impl Reading {
    /// Returns every node's view of the endpoints at `addresses`.
    pub(super) fn endpoints<'r>(
        &'r self,
        addresses: &'r [String],
    ) -> impl Iterator<Item = &'r Endpoint> {
        let all = self.nodes.iter().flat_map(|view| &view.endpoints);
        all.filter(|endpoint| addresses.contains(&endpoint.health.address))
    }

    /// Returns each node's view in `earlier` and in this reading.
    pub(super) fn since<'r>(
        &'r self,
        earlier: &'r Reading,
    ) -> impl Iterator<Item = [&'r ServiceEndpoints; 2]> {
        self.nodes.iter().filter_map(|view| {
            let old = earlier
                .nodes
                .iter()
                .find(|old| old.node_id == view.node_id)?;
            Some([old, view])
        })
    }

    /// Adds the nodes of `later` that this reading lacks, so that they count from now on.
    pub(super) fn complete_from(&mut self, later: &Reading) {
        for view in &later.nodes {
            if self.nodes.iter().all(|own| own.node_id != view.node_id) {
                self.nodes.push(view.clone());
            }
        }
    }

    /// Returns the number of requests that wait for an endpoint.
    pub(super) fn waiting(&self) -> u64 {
        self.nodes.iter().map(|view| view.waiting).sum()
    }
}
