//! Finds the broken links between running voters. Writes work without them, until the leader fails.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_model::NodeId;
use tokio::time::Instant;

use super::troubles::{Trouble, TroubleKind};
use crate::node::Node;
use crate::shared::Shared;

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
    #[doc(hidden)]
    pub fn broken_links(&self) -> Vec<BrokenLink> {
        self.shared().reported_links()
    }
}

impl Shared {
    fn reported_links(&self) -> Vec<BrokenLink> {
        let mut running = self.tiers.voters().to_vec();
        running.retain(|&id| id == self.node_id() || self.is_reachable(id));
        let pairs = running
            .iter()
            .flat_map(|&from| running.iter().map(move |&to| (from, to)));
        pairs
            .filter(|&(from, to)| self.fails_to_reach(from, to))
            .collect()
    }

    /// Updates the broken links. A new one becomes a problem after `delay`, because the voters notice
    /// a failure and its end at different times.
    pub(super) fn observe_links(&self, delay: Duration) {
        let links = self.reported_links();
        let mut known = self.broken_links.known();
        known.retain(|link, _| links.contains(link));
        for link in links {
            known.entry(link).or_insert_with(|| Instant::now() + delay);
        }
    }

    pub(super) fn link_troubles(&self) -> Vec<Trouble> {
        let mut lasting = self.broken_links.known().clone();
        lasting.retain(|_, due| *due <= Instant::now());
        let trouble = |(from, to): BrokenLink| {
            let detail = format!(
                "It is running, but node {from} gets no response from {}. Open that port to node {from}, \
                 because each voter must reach all others.",
                self.registered_address(to)?
            );
            Some(Trouble::new(TroubleKind::PeerPortUnreachable, to, detail))
        };
        lasting.into_keys().filter_map(trouble).collect()
    }
}
