//! Detects divergence: nodes that applied the same log but have different state (invariant I4).
//!
//! Every status response contains samples of the peer's state at log IDs that all nodes have in
//! common ([`crate::store::Samples`]). They are compared with this node's own history at the same
//! log ID and at the same revision:
//!
//! 1. A *finding* is a peer that differs from this node. It raises one alarm per peer and kind. The
//!    finding remains until this process exits or the peer is removed from the cluster. Removal is
//!    the repair, and the peer's ID is never reused.
//! 2. A *verdict* needs more than two nodes, because a difference alone does not show which node is
//!    wrong. If a quorum of voters has the same digest at some point, every member with a different
//!    digest at that point is outside the majority.
//! 3. A node outside the majority *isolates itself* until its process exits. It serves no
//!    linearizable reads, accepts no proposals as the leader, transfers leadership, and does not
//!    start elections. It still follows the log, votes and proxies with its table, because its log
//!    is intact and only the state derived from it is wrong.
//!
//! If no side has a majority, all nodes raise the alarm and none isolates itself. This module never
//! overwrites or repairs anything.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_model::{Digest, NodeId, Revision, State};

use super::troubles::Trouble;
use openraft::async_runtime::WatchReceiver;
use std::sync::OnceLock;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::membership::leader_transfer;
use crate::node_core::Core;
use crate::shared::Shared;
use crate::store::{LogId, Membership, Sample, Samples};

/// The maximum number of samples stored per peer.
const PEER_SAMPLES_MAX: usize = 256;
/// How many of a peer's newest samples are searched for a verdict.
const VERDICT_SAMPLES_MAX: usize = 64;
/// The timeout for a single leadership-transfer attempt.
const HAND_OVER_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between attempts to transfer leadership.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(200);

/// A point in history at which two nodes can be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ComparePoint {
    /// A log ID, at which the entire state is compared.
    LogId(LogId),
    /// A revision, at which only the resources are compared.
    Revision(Revision),
}

impl ComparePoint {
    /// Returns the metric label for a difference at this kind of point.
    fn kind(self) -> &'static str {
        match self {
            ComparePoint::LogId(_) => "state",
            ComparePoint::Revision(_) => "revision",
        }
    }

    fn digest_in(self, sample: &Sample) -> Option<Digest> {
        match self {
            ComparePoint::LogId(log_id) => (sample.log_id == log_id).then_some(sample.state_digest),
            ComparePoint::Revision(revision) => {
                (sample.revision == revision).then_some(sample.digest)
            }
        }
    }
}

impl fmt::Display for ComparePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ComparePoint::LogId(log_id) => write!(f, "log id {log_id}"),
            ComparePoint::Revision(revision) => write!(f, "revision {revision}"),
        }
    }
}

/// This node's own history of digests.
struct History<'a> {
    samples: &'a Samples,
    state: &'a State,
}

impl History<'_> {
    /// Returns true if this node had the state of `sample` at the same log ID.
    fn has(&self, sample: &Sample) -> bool {
        self.digest_at(ComparePoint::LogId(sample.log_id)) == Some(sample.state_digest)
    }

    fn digest_at(&self, point: ComparePoint) -> Option<Digest> {
        match point {
            ComparePoint::LogId(log_id) => {
                self.samples.at(log_id).map(|sample| sample.state_digest)
            }
            ComparePoint::Revision(revision) if revision == self.state.revision() => {
                Some(self.state.digest())
            }
            ComparePoint::Revision(revision) => {
                self.state.history_at(revision).map(|entry| entry.digest)
            }
        }
    }
}

/// The divergences that this process has detected.
#[derive(Debug, Default)]
pub(crate) struct Divergence {
    inner: Mutex<Inner>,
    /// The reason why this node has isolated itself. It is set at most once.
    isolation_reason: watch::Sender<Option<String>>,
    /// The finding that this node has committed entries which the leader lacks.
    pub(crate) further_writes: OnceLock<Trouble>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The samples that each peer reported, oldest first, with one sample per log ID.
    reported: BTreeMap<NodeId, VecDeque<Sample>>,
    /// The first point at which each peer differed from this node, by kind.
    findings: BTreeMap<(NodeId, &'static str), ComparePoint>,
    /// The members outside the majority, possibly including this node, each with the reason.
    outside: BTreeMap<NodeId, String>,
}

impl Inner {
    fn record_samples(&mut self, peer: NodeId, samples: &[Sample]) {
        let reported = self.reported.entry(peer).or_default();
        for sample in samples {
            // A restarted peer may report a different digest for the same log ID. Keep the latest.
            reported.retain(|known| known.log_id != sample.log_id);
            if reported.len() == PEER_SAMPLES_MAX {
                reported.pop_front();
            }
            reported.push_back(*sample);
        }
    }

    /// Returns true if neither `own` nor the differing `peer` is known to be outside the majority
    /// yet.
    fn is_unsettled(&self, own: NodeId, peer: NodeId) -> bool {
        !self.outside.contains_key(&own) && !self.outside.contains_key(&peer)
    }

    /// Searches for a point at which a majority shows whether `own` or `peer` is wrong.
    fn settle(
        &mut self,
        own: NodeId,
        peer: NodeId,
        history: &History<'_>,
        membership: &Membership,
    ) {
        let reported: Vec<Sample> = self
            .reported
            .get(&peer)
            .into_iter()
            .flatten()
            .rev()
            .take(VERDICT_SAMPLES_MAX)
            .copied()
            .collect();
        for sample in reported {
            for point in [
                ComparePoint::LogId(sample.log_id),
                ComparePoint::Revision(sample.revision),
            ] {
                let Some(digest) = history.digest_at(point) else {
                    continue;
                };
                if point.digest_in(&sample) == Some(digest) {
                    continue;
                }
                let mut digests: BTreeMap<NodeId, Digest> = BTreeMap::from([(own, digest)]);
                for (&id, samples) in &self.reported {
                    let reported = samples
                        .iter()
                        .rev()
                        .find_map(|sample| point.digest_in(sample));
                    // A member that has no sample at the point agrees if it has the same later state.
                    let agrees_later = || {
                        let mut later = samples
                            .iter()
                            .filter(|other| other.revision > sample.revision);
                        later.any(|other| history.has(other)).then_some(digest)
                    };
                    digests.extend(reported.or_else(agrees_later).map(|digest| (id, digest)));
                }
                if let Some(verdict) = find_majority(&digests, membership) {
                    for id in verdict.outside {
                        let majority = numbers(&verdict.majority);
                        let reason = format!(
                            "its digest at {point} differs from that of the majority (nodes \
                             {majority})"
                        );
                        self.outside.entry(id).or_insert(reason);
                    }
                    return;
                }
            }
        }
    }
}

/// The members inside and outside the majority.
#[derive(Debug, PartialEq, Eq)]
struct Division {
    majority: BTreeSet<NodeId>,
    outside: BTreeSet<NodeId>,
}

/// Returns the verdict if a quorum of voters has the same digest. Learners are assigned to a side,
/// but do not count towards the quorum.
fn find_majority(digests: &BTreeMap<NodeId, Digest>, membership: &Membership) -> Option<Division> {
    let mut sides: BTreeMap<Digest, BTreeSet<NodeId>> = BTreeMap::new();
    for (&id, &digest) in digests
        .iter()
        .filter(|(id, _)| membership.get_node(id).is_some())
    {
        sides.entry(digest).or_default().insert(id);
    }
    let is_quorum = |side: &BTreeSet<NodeId>| {
        // During a joint membership change, a quorum of both voter sets is required.
        let sets = membership.get_joint_config();
        !sets.is_empty()
            && sets
                .iter()
                .all(|voters| voters.intersection(side).count() > voters.len() / 2)
    };
    let digest = sides
        .iter()
        .find(|(_, side)| is_quorum(side))
        .map(|(digest, _)| *digest)?;
    let majority = sides.remove(&digest)?;
    Some(Division {
        majority,
        outside: sides.into_values().flatten().collect(),
    })
}

fn numbers(ids: &BTreeSet<NodeId>) -> String {
    ids.iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

/// The findings as shown in the cluster status.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DivergenceReport {
    /// A summary of this node's findings, or `None` if all members agree.
    pub(crate) summary: Option<String>,
    /// A description of the problem for each affected member.
    pub(crate) members: BTreeMap<NodeId, String>,
}

impl Divergence {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Returns the reason why this node has isolated itself, if it has.
    pub(crate) fn isolation_reason(&self) -> Option<String> {
        self.isolation_reason.borrow().clone()
    }

    /// Isolates this node, unless it is isolated already.
    pub(super) fn isolate(&self, reason: String) {
        self.isolation_reason.send_if_modified(|present| {
            let is_first = present.is_none();
            present.get_or_insert(reason);
            is_first
        });
    }

    /// Forgets the samples of former members, and the findings about them.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        let mut inner = self.inner();
        inner.reported.retain(|id, _| is_member(*id));
        inner.findings.retain(|(id, _), _| is_member(*id));
        inner.outside.retain(|id, _| is_member(*id));
    }

    /// Returns true if node `id` is known to be outside the majority.
    pub(crate) fn is_outside(&self, id: NodeId) -> bool {
        self.inner().outside.contains_key(&id)
    }

    /// Describes the findings about this node and the current members.
    fn report(&self, own: NodeId, membership: &Membership) -> DivergenceReport {
        let inner = self.inner();
        let mut report = DivergenceReport::default();
        let mut parts = Vec::new();
        for (&(peer, kind), point) in inner
            .findings
            .iter()
            .filter(|((peer, _), _)| membership.get_node(peer).is_some())
        {
            parts.push(format!(
                "node {peer} has a different {} at {point}",
                digest_name(kind)
            ));
            if inner.is_unsettled(own, peer) {
                let text = |other| {
                    format!(
                        "this member differs from node {other} at {point}, and neither is known \
                         to agree with a majority"
                    )
                };
                report.members.entry(peer).or_insert_with(|| text(own));
                report.members.entry(own).or_insert_with(|| text(peer));
            }
        }
        for (&id, reason) in inner
            .outside
            .iter()
            .filter(|(id, _)| **id == own || membership.get_node(id).is_some())
        {
            report.members.insert(id, reason.clone());
        }
        if inner.outside.contains_key(&own) || !parts.is_empty() {
            parts.push(match inner.outside.get(&own) {
                Some(reason) => format!(
                    "this node has isolated itself because its data differs from the majority: \
                     {reason}"
                ),
                None if report.members.contains_key(&own) => {
                    "no side has a majority yet".to_owned()
                }
                None => "this node agrees with the majority and continues normally".to_owned(),
            });
            report.summary = Some(parts.join("; "));
        }
        report
    }
}

fn digest_name(kind: &str) -> &'static str {
    if kind == "state" {
        "state digest"
    } else {
        "digest"
    }
}

impl Divergence {
    /// Returns a human-readable description of this node's findings.
    pub(crate) fn diverged(&self, core: &Core) -> DivergenceReport {
        self.report(core.node_id(), core.tiers.membership().membership())
    }

    /// Compares the samples from `peer` with this node's own history.
    pub(crate) fn compare(&self, core: &Core, peer: NodeId, samples: &[Sample]) {
        let own = core.node_id();
        let state = core.states.borrow().clone();
        let history = History {
            samples: &core.samples,
            state: &state,
        };
        let mut inner = self.inner();
        inner.record_samples(peer, samples);
        for sample in samples {
            for point in [
                ComparePoint::LogId(sample.log_id),
                ComparePoint::Revision(sample.revision),
            ] {
                let differs = history
                    .digest_at(point)
                    .is_some_and(|digest| point.digest_in(sample) != Some(digest));
                if differs && !inner.findings.contains_key(&(peer, point.kind())) {
                    inner.findings.insert((peer, point.kind()), point);
                    core.metrics
                        .divergences
                        .with_label_values(&[point.kind()])
                        .inc();
                    tracing::error!(peer, kind = point.kind(), at = %point, "nodes have diverged");
                }
            }
        }
        let differing: BTreeSet<NodeId> = inner.findings.keys().map(|(id, _)| *id).collect();
        for id in differing {
            if inner.is_unsettled(own, id) {
                let known: BTreeSet<NodeId> = inner.outside.keys().copied().collect();
                inner.settle(own, id, &history, core.tiers.membership().membership());
                for (member, reason) in inner.outside.iter().filter(|(id, _)| !known.contains(id)) {
                    tracing::error!(
                        member,
                        why = reason,
                        "a member's data differs from the majority's: back it up, remove it, and \
                         add a node with a new ID"
                    );
                }
            }
        }
        let isolation_reason = inner.outside.get(&own).cloned();
        drop(inner);
        if let Some(reason) = isolation_reason {
            self.isolate(reason);
        }
    }
}

/// Waits until this node must isolate itself, and then stops it from starting elections.
///
/// The node may still win an election that was already in progress, so from then on it transfers
/// leadership whenever it becomes the leader.
pub(crate) async fn isolate_on_divergence(shared: Arc<Shared>) {
    let core = &shared.core;
    let isolation = async {
        if shared
            .divergence
            .isolation_reason
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .is_err()
        {
            return;
        }
        // The samples came from polling a peer, and a node polls peers only while its core is
        // running.
        let Some(raft) = core.raft() else {
            return;
        };
        raft.runtime_config().elect(false);
        tracing::error!(
            "this node has isolated itself because its data differs from the majority: it will \
             not serve linearizable reads or act as leader, but it continues to proxy with its \
             last table"
        );
        let mut metrics = raft.server_metrics();
        loop {
            if metrics.borrow_and_update().current_leader == Some(core.node_id()) {
                leader_transfer::transfer_leadership(
                    &shared,
                    None,
                    Instant::now() + core.timing.for_commit(HAND_OVER_ATTEMPT_TIMEOUT),
                )
                .await;
                tokio::time::sleep(HAND_OVER_PAUSE).await;
            } else if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    core.stopping.run_until_cancelled(isolation).await;
}

#[cfg(test)]
mod tests;
