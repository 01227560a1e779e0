//! Checks that no node serves less than it had confirmed, after all nodes have lost power (I3).

use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::try_join_all;
use reqwest::Method;
use serde_json::json;

use super::START_TIMEOUT;
use super::act::{Act, FaultError};
use super::files::keep;
use crate::cluster::{Cluster, wait_for};

const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A revision, and the nodes that have confirmed it.
#[derive(Debug)]
pub(super) struct Confirmation {
    revision: u64,
    nodes: Vec<u32>,
}

impl Confirmation {
    /// Makes a write with `wait=live`.
    pub(super) async fn obtain(act: &mut Act<'_>) -> Result<Confirmation, FaultError> {
        let cluster = act.cluster();
        let leader = act.leader().await?;
        let spec = json!({"endpoints": [format!("127.0.0.1:{}", act.rng.u16(1..))]});
        let path = "/v1/services/confirmed?wait=live";
        let (_, body) = cluster
            .call_within(leader, Method::PUT, path, &spec, WRITE_TIMEOUT)
            .await?;
        let revision = body["revision"].as_u64();
        let members = body["members"].as_array().into_iter().flatten();
        let live = Vec::from_iter(members.filter(|member| member["live"] == true));
        let mut nodes = act.nodes.clone();
        nodes.retain(|id| live.iter().any(|member| member["id"] == *id));
        revision
            .filter(|_| !nodes.is_empty())
            .map(|revision| Confirmation { revision, nodes })
            .ok_or_else(|| FaultError::Missed(format!("no node confirmed a write: {body}")))
    }

    /// Returns a description of each node that would now serve less. All nodes must be down.
    pub(super) async fn broken(&self, cluster: &Cluster) -> anyhow::Result<Vec<String>> {
        let served = try_join_all(self.nodes.iter().map(|id| served_alone(cluster, *id))).await?;
        let behind = self
            .nodes
            .iter()
            .zip(served)
            .filter(|(_, served)| *served < self.revision);
        let describe = |(id, served)| {
            format!(
                "node {id} confirmed revision {}, but served {served} after the power cut",
                self.revision
            )
        };
        Ok(behind.map(describe).collect())
    }
}

/// Returns the revision that a node serves from its own disk. A copy of the node runs at other ports, so that no
/// client and no other copy reaches it.
async fn served_alone(cluster: &Cluster, id: u32) -> anyhow::Result<u64> {
    let data = keep(&cluster.node(id).data()).await?;
    let copy = cluster.node(id).copy_with(&data)?;
    copy.start(&cluster.settings.binary, &[], &[]).await?;
    let served = wait_for(START_TIMEOUT, || async {
        let table = cluster.get_at(&copy, "/v1/table").await?;
        table["publishedAt"]
            .as_str()
            .and(table["revision"].as_u64())
    })
    .await;
    copy.kill().await?;
    std::fs::remove_dir_all(data).context("remove the copy's data")?;
    served.with_context(|| format!("a copy of node {id} served no table: {}", copy.log_tail()))
}
