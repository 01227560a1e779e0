//! The latest reports of the other members, and their silence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::pb::peer as pb;
use raftgate_model::{EPHEMERAL_IDS, NodeId, Revision};
use tokio::time::Instant;

use super::report::Report;
use crate::health::divergence::Divergence;
use crate::node_core::Core;
use crate::peers::wire::WireError;

/// How long a member that is polled counts as reachable after its last response.
const POLLED_REACHABLE_FOR: Duration = Duration::from_secs(1);
/// The corresponding time for a learner, whose exchanges are a second apart and are passed on.
const RELAYED_REACHABLE_FOR: Duration = Duration::from_secs(3);

/// The latest report from each member.
#[derive(Debug, Default)]
pub(crate) struct MemberReports {
    members: Mutex<BTreeMap<NodeId, Known>>,
    /// The voter that this node exchanges its status with, if it is a learner.
    voter: Mutex<Option<NodeId>>,
}

#[derive(Debug)]
struct Known {
    first_seen_at: Instant,
    /// The time at which this node or a voter last heard from the member.
    heard_at: Option<Instant>,
    /// The time at which the member, a learner, last exchanged its status with this node.
    exchanged_at: Option<Instant>,
    report: Option<Arc<Report>>,
}

impl MemberReports {
    fn members(&self) -> MutexGuard<'_, BTreeMap<NodeId, Known>> {
        self.members.lock()
    }

    fn change(&self, id: NodeId, change: impl FnOnce(&mut Known)) {
        change(self.members().entry(id).or_insert_with(|| Known {
            first_seen_at: Instant::now(),
            heard_at: None,
            exchanged_at: None,
            report: None,
        }));
    }

    /// Starts to measure the silence of new members, and forgets former ones. `others` is sorted.
    pub(super) fn follow(&self, others: &[NodeId]) {
        self.members()
            .retain(|id, _| others.binary_search(id).is_ok());
        others.iter().for_each(|id| self.change(*id, |_| {}));
    }

    pub(crate) fn report(&self, id: NodeId) -> Option<Arc<Report>> {
        self.members().get(&id)?.report.clone()
    }

    /// Returns the highest log index that another member reports as applied.
    ///
    /// A node that the leader cannot reach does not learn about commits through Raft, but it can
    /// still poll the other members.
    pub(crate) fn applied_elsewhere(&self) -> u64 {
        let members = self.members();
        let numbered = members.iter().filter(|(id, _)| !EPHEMERAL_IDS.contains(id));
        let applied = numbered.filter_map(|(_, known)| known.report.as_ref()?.applied);
        applied.map(|id| id.index).max().unwrap_or(0)
    }

    /// Returns the time at which a member was last heard, or first seen if it never was.
    pub(crate) fn silent_since(&self, id: NodeId) -> Option<Instant> {
        let members = self.members();
        let known = members.get(&id)?;
        Some(known.heard_at.unwrap_or(known.first_seen_at))
    }

    /// Records a member's published revision that was learned from a call other than the status
    /// poll.
    pub(crate) fn note_published(&self, id: NodeId, published: Revision) {
        let mut members = self.members();
        if let Some(report) = members.get_mut(&id).and_then(|known| known.report.as_mut()) {
            Arc::make_mut(report).published = published;
        }
    }

    /// Records the time at which this learner's voter last heard from a member.
    pub(super) fn note_heard(&self, id: NodeId, at: Instant) {
        self.change(id, |known| known.heard_at = Some(at));
    }

    pub(super) fn note_exchange(&self, learner: NodeId) {
        self.change(learner, |known| known.exchanged_at = Some(Instant::now()));
    }

    /// Returns the learners that exchange their status with this node.
    pub(crate) fn attached(&self) -> Vec<NodeId> {
        let members = self.members();
        let attached = members.iter().filter(|(_, known)| {
            let round_trip = known.report.as_ref().map(|report| report.round_trip());
            let limit = RELAYED_REACHABLE_FOR + round_trip.unwrap_or_default();
            known.exchanged_at.is_some_and(|at| at.elapsed() <= limit)
        });
        attached.map(|(id, _)| *id).collect()
    }

    /// Returns the voter that this learner exchanges its status with.
    pub(crate) fn voter(&self) -> Option<NodeId> {
        *self.voter.lock()
    }

    pub(super) fn set_voter(&self, voter: Option<NodeId>) {
        *self.voter.lock() = voter;
    }
}

impl Core {
    /// Returns the silence after which a member counts as unreachable.
    pub(crate) fn reachable_for(&self, id: NodeId) -> Duration {
        let polled = self.timing.for_call_to(id, POLLED_REACHABLE_FOR);
        if self.involves_learner(id) {
            polled + (RELAYED_REACHABLE_FOR - POLLED_REACHABLE_FOR)
        } else {
            polled
        }
    }

    fn is_recent(&self, id: NodeId, time: Instant) -> bool {
        let age = time.elapsed();
        age <= POLLED_REACHABLE_FOR || age <= self.reachable_for(id)
    }

    /// Returns true if a member was heard recently.
    pub(crate) fn is_reachable(&self, id: NodeId) -> bool {
        let heard_at = self
            .member_reports
            .members()
            .get(&id)
            .and_then(|it| it.heard_at);
        heard_at.is_some_and(|time| self.is_recent(id, time))
    }

    /// Returns true if a member is not reachable, and is not new either.
    pub(crate) fn is_silent(&self, id: NodeId) -> bool {
        let since = self.member_reports.silent_since(id);
        since.is_some_and(|time| !self.is_recent(id, time))
    }

    /// Returns the messages that pass on the reports of `members`.
    pub(crate) fn relay(&self, members: &[NodeId]) -> Vec<pb::RelayedStatus> {
        let voters = self.tiers.voters();
        let relayed = |&id: &NodeId| {
            Some(
                self.member_reports
                    .report(id)?
                    .relayed(id, voters.contains(&id)),
            )
        };
        members.iter().filter_map(relayed).collect()
    }
}

/// Compares and stores a status that node `id` reported `age` ago.
pub(super) fn store_status(
    core: &Core,
    divergence: &Divergence,
    id: NodeId,
    status: pb::StatusResponse,
    age: Duration,
) -> Result<Arc<Report>, WireError> {
    let report = Arc::new(Report::read(status, age, core.reachable_for(id))?);
    core.identity.note_version(id, &report.version);
    if core.tiers.is_learner(id) {
        core.timing.note_learner(id, report.round_trip());
    }
    // Voters watch the learners, so a learner compares itself only with voters.
    if !(core.tiers.is_learner(id) && core.tiers.is_learner(core.node_id())) {
        divergence.compare(core, id, &report.samples);
    }
    core.member_reports.change(id, |known| {
        if (known.report.as_ref()).is_none_or(|old| old.answered_at <= report.answered_at) {
            known.heard_at = known.heard_at.max(Some(report.answered_at));
            known.report = Some(Arc::clone(&report));
        }
    });
    Ok(report)
}

/// Stores the statuses that a voter has passed on.
pub(super) fn store_relayed(
    core: &Core,
    divergence: &Divergence,
    members: Vec<pb::RelayedStatus>,
) -> Result<(), WireError> {
    for member in members
        .into_iter()
        .filter(|it| it.node_id != core.node_id())
    {
        if let Some(status) = member.status {
            store_status(
                core,
                divergence,
                member.node_id,
                status,
                Duration::from_millis(member.age_ms),
            )?;
        }
    }
    Ok(())
}
