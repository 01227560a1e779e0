//! Finds the broken links between running voters. Writes work without them, until the leader fails.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_model::NodeId;
use tokio::time::Instant;

use super::troubles::{Trouble, TroubleKind};
use crate::health::{fitness, reception};
use crate::node::Node;
use crate::node_core::Core;

/// A voter, and another one from which it gets no response.
type BrokenLink = (NodeId, NodeId);

/// The links that were broken at the last observation, each with the time from which it is reported.
#[derive(Debug, Default)]
pub(crate) struct BrokenLinks(Mutex<BTreeMap<BrokenLink, Instant>>);

impl BrokenLinks {
    fn known(&self) -> MutexGuard<'_, BTreeMap<BrokenLink, Instant>> {
        self.0.lock()
    }
}

impl Node {
    /// Returns the broken links that the other voters report, apart from those to silent voters.
    pub fn broken_links(&self) -> Vec<BrokenLink> {
        reported_links(&self.shared().core)
    }
}

fn reported_links(core: &Core) -> Vec<BrokenLink> {
    let mut running = core.tiers.voters().to_vec();
    running.retain(|&id| id == core.node_id() || core.is_reachable(id));
    let pairs = running
        .iter()
        .flat_map(|&from| running.iter().map(move |&to| (from, to)));
    pairs
        .filter(|&(from, to)| fitness::fails_to_reach(core, from, to))
        .collect()
}

impl BrokenLinks {
    /// Updates the broken links. A new one becomes a problem after `delay`, because the voters notice
    /// a failure and its end at different times.
    pub(super) fn observe_links(&self, core: &Core, delay: Duration) {
        let links = reported_links(core);
        let mut known = self.known();
        known.retain(|link, _| links.contains(link));
        for link in links {
            known.entry(link).or_insert_with(|| Instant::now() + delay);
        }
    }

    pub(super) fn link_troubles(&self, core: &Core) -> Vec<Trouble> {
        let mut lasting = self.known().clone();
        lasting.retain(|_, due| *due <= Instant::now());
        let trouble = |(from, to): BrokenLink| {
            let detail = format!(
                "It is running, but node {from} gets no response from {}. Open that port to node \
                 {from}, because each voter must reach all others.",
                reception::registered_address(core, to)?
            );
            Some(Trouble::new(TroubleKind::PeerPortUnreachable, to, detail))
        };
        lasting.into_keys().filter_map(trouble).collect()
    }
}
