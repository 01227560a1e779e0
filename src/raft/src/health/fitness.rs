//! Makes a leader hand over if its disk hangs or other voters cannot connect to it.
//!
//! Such a leader still sends heartbeats, so no election would replace it. The same task watches the
//! [links](super::links) between the other voters.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::NodeId;
use tokio::time::{Instant, sleep};

use super::troubles::{Trouble, TroubleKind};
use crate::health::divergence::Divergence;
use crate::health::reception;
use crate::membership::leader_transfer;
use crate::membership::leader_transfer::HAND_OVER_TIMEOUT;
use crate::node_core::Core;
use crate::shared::Shared;
use tokio::sync::watch;

/// The time without progress after which a disk hangs.
const DISK_STALL_MAX: Duration = Duration::from_secs(5);
/// The time for which voters must fail to reach the leader. After a partition, the two directions
/// reconnect at different times.
const UNREACHED_MAX: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The reachability of this node's peer port.
#[derive(Debug, Default)]
pub(crate) struct PeerPort {
    /// A voter that cannot connect to this node, while this node leads.
    unreached_by: watch::Sender<Option<NodeId>>,
}

/// Checks this node whenever it leads, until it stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    let checks = async {
        let mut unreached_since = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            shared
                .broken_links
                .observe_links(core, core.timing.for_call(UNREACHED_MAX));
            let leads = core.leads_with_quorum();
            // The problem outlasts the handover, so that the operator learns of its cause.
            let complainant = voters_without_access_to(core, core.node_id())
                .next()
                .filter(|_| leads || shared.peer_port.unreached_by.borrow().is_some());
            unreached_since = complainant.map(|_| unreached_since.unwrap_or_else(Instant::now));
            let limit = core.timing.for_call(UNREACHED_MAX);
            let is_unreached = unreached_since.is_some_and(|since| since.elapsed() >= limit);
            shared
                .peer_port
                .unreached_by
                .send_replace(complainant.filter(|_| is_unreached));
            if leads
                && let Some(trouble) =
                    disk_trouble(core).or_else(|| shared.peer_port.peer_port_trouble(core))
                && let Some(successor) = core
                    .other_voters()
                    .into_iter()
                    .filter(|&id| is_fit(core, &shared.divergence, id))
                    .max_by_key(|&id| core.tiers.matched(id))
            {
                tracing::warn!(
                    problem = trouble.summary(),
                    successor,
                    "this node should not lead"
                );
                let deadline = Instant::now() + core.timing.for_commit(HAND_OVER_TIMEOUT);
                leader_transfer::transfer_leadership(&shared, Some(successor), deadline).await;
            }
        }
    };
    core.stopping.run_until_cancelled(checks).await;
}

impl Core {
    /// Returns true if a member's disk hangs, as far as this node knows.
    pub(crate) fn has_hung_disk(&self, id: NodeId) -> bool {
        if id == self.node_id() {
            return self.closer.disk().stall() >= DISK_STALL_MAX;
        }
        let report = self.member_reports.report(id);
        report.is_some_and(|report| report.trouble(TroubleKind::DiskHung.name()).is_some())
    }
}

/// Returns true if another voter, `from`, reports that `to` does not respond.
pub(super) fn fails_to_reach(core: &Core, from: NodeId, to: NodeId) -> bool {
    let report = core.member_reports.report(from);
    report.is_some_and(|report| report.is_fresh() && report.unreached().contains(&to))
}

fn voters_without_access_to(core: &Core, id: NodeId) -> impl Iterator<Item = NodeId> {
    core.other_voters()
        .into_iter()
        .filter(move |&voter| fails_to_reach(core, voter, id))
}

/// Returns true if another voter could win an election, and would not hand leadership back.
fn is_fit(core: &Core, divergence: &Divergence, id: NodeId) -> bool {
    let complaints = |id| voters_without_access_to(core, id).count();
    let can_vote = |voter| !core.has_hung_disk(voter) && !fails_to_reach(core, id, voter);
    core.is_reachable(id)
        && !core.has_hung_disk(id)
        && !divergence.is_outside(id)
        && complaints(id) < complaints(core.node_id()).max(1)
        && core.tiers.is_quorum(can_vote)
}

pub(super) fn disk_trouble(core: &Core) -> Option<Trouble> {
    core.has_hung_disk(core.node_id()).then(|| {
        let detail = format!(
            "A write to its data directory has been pending for {} seconds. The node keeps \
             proxying, but stores no changes. Check the disk, or replace the node.",
            core.closer.disk().stall().as_secs()
        );
        Trouble::new(TroubleKind::DiskHung, core.node_id(), detail)
    })
}

impl PeerPort {
    pub(super) fn peer_port_trouble(&self, core: &Core) -> Option<Trouble> {
        let own = core.node_id();
        let voter = (*self.unreached_by.borrow())?;
        let detail = format!(
            "It reaches node {voter}, but that node gets no response from {}. Check the firewall, \
             or, if the node has moved, run `raftgate cluster move {own} HOST:PORT`.",
            reception::registered_address(core, own)?
        );
        Some(Trouble::new(TroubleKind::PeerPortUnreachable, own, detail))
    }
}
