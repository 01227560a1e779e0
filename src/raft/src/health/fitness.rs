//! Makes a leader hand over if its disk hangs or other voters cannot connect to it.
//!
//! Such a leader still sends heartbeats, so no election would replace it. The same task watches the
//! [links](super::links) between the other voters.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::NodeId;
use tokio::time::{Instant, sleep};

use super::troubles::{Trouble, TroubleKind};
use crate::membership::leader_transfer::HAND_OVER_TIMEOUT;
use crate::shared::Shared;

/// The time without progress after which a disk hangs.
const DISK_STALL_MAX: Duration = Duration::from_secs(5);
/// The time for which voters must fail to reach the leader. After a partition, the two directions
/// reconnect at different times.
const UNREACHED_MAX: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Checks this node whenever it leads, until it stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let checks = async {
        let mut unreached_since = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            shared.observe_links(shared.timing.for_call(UNREACHED_MAX));
            let leads = shared.leads_with_quorum();
            // The problem outlasts the handover, so that the operator learns of its cause.
            let complainant = shared
                .voters_without_access_to(shared.node_id())
                .next()
                .filter(|_| leads || shared.unreached_by.borrow().is_some());
            unreached_since = complainant.map(|_| unreached_since.unwrap_or_else(Instant::now));
            let limit = shared.timing.for_call(UNREACHED_MAX);
            let is_unreached = unreached_since.is_some_and(|since| since.elapsed() >= limit);
            shared
                .unreached_by
                .send_replace(complainant.filter(|_| is_unreached));
            if leads
                && let Some(trouble) = shared.disk_trouble().or_else(|| shared.peer_port_trouble())
                && let Some(successor) = shared
                    .other_voters()
                    .into_iter()
                    .filter(|&id| shared.is_fit(id))
                    .max_by_key(|&id| shared.tiers.matched(id))
            {
                tracing::warn!(
                    problem = trouble.summary(),
                    successor,
                    "this node should not lead"
                );
                let deadline = Instant::now() + shared.timing.for_commit(HAND_OVER_TIMEOUT);
                shared.hand_over(Some(successor), deadline).await;
            }
        }
    };
    shared.stopping.run_until_cancelled(checks).await;
}

impl Shared {
    /// Returns true if a member's disk hangs, as far as this node knows.
    pub(crate) fn has_hung_disk(&self, id: NodeId) -> bool {
        if id == self.node_id() {
            return self.closer.disk().stall() >= DISK_STALL_MAX;
        }
        let report = self.member_reports.report(id);
        report.is_some_and(|report| report.trouble(TroubleKind::DiskHung.name()).is_some())
    }

    /// Returns true if another voter, `from`, reports that `to` does not respond.
    pub(super) fn fails_to_reach(&self, from: NodeId, to: NodeId) -> bool {
        let report = self.member_reports.report(from);
        report.is_some_and(|report| report.is_fresh() && report.unreached().contains(&to))
    }

    fn voters_without_access_to(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        self.other_voters()
            .into_iter()
            .filter(move |&voter| self.fails_to_reach(voter, id))
    }

    /// Returns true if another voter could win an election, and would not hand leadership back.
    fn is_fit(&self, id: NodeId) -> bool {
        let complaints = |id| self.voters_without_access_to(id).count();
        let can_vote = |voter| !self.has_hung_disk(voter) && !self.fails_to_reach(id, voter);
        self.is_reachable(id)
            && !self.has_hung_disk(id)
            && !self.divergence.is_outside(id)
            && complaints(id) < complaints(self.node_id()).max(1)
            && self.tiers.is_quorum(can_vote)
    }

    pub(super) fn disk_trouble(&self) -> Option<Trouble> {
        self.has_hung_disk(self.node_id()).then(|| {
            let detail = format!(
                "A write to its data directory has been pending for {} seconds. The node keeps \
                 proxying, but stores no changes. Check the disk, or replace the node.",
                self.closer.disk().stall().as_secs()
            );
            Trouble::new(TroubleKind::DiskHung, self.node_id(), detail)
        })
    }

    pub(super) fn peer_port_trouble(&self) -> Option<Trouble> {
        let own = self.node_id();
        let voter = (*self.unreached_by.borrow())?;
        let detail = format!(
            "It reaches node {voter}, but that node gets no response from {}. Check the firewall, \
             or, if the node has moved, run `raftgate cluster move {own} HOST:PORT`.",
            self.registered_address(own)?
        );
        Some(Trouble::new(TroubleKind::PeerPortUnreachable, own, detail))
    }
}
