//! Keeps the reports of the other members up to date, and derives the metrics and this node's role.
//!
//! A voter polls the other voters. A learner talks to one voter instead ([`super::exchange`]). The
//! reports are shown in `/v1/cluster` and used to compare digests ([`super::divergence`]). They also
//! tell a leader whether a transfer target is alive, and tell a follower whether there is a quorum.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use raftgate_base::clock;
use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;
use raftgate_observe::{LogThrottle, SchedulingGap};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::exchange::Uplink;
use super::report::Report;
use super::troubles::Trouble;
use crate::attached::Attached;
use crate::controller::Role;
use crate::health::divergence::Divergence;
use crate::health::{member_reports, reception, troubles};
use crate::membership;
use crate::membership::readmission;
use crate::node_core::{Core, Raft};
use crate::peers::{CallError, call};
use crate::shared::Shared;
use crate::store::delay::ROUND_TRIP_MAX;

/// The interval between status requests to one member, while there is no leader or the cluster is new.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between status requests otherwise.
const CALM_POLL_INTERVAL: Duration = Duration::from_millis(330);

/// The results of the previous observation.
#[derive(Debug, Default)]
struct Observed {
    is_stretched: bool,
    term: Option<u64>,
    /// The most recent term with a leader, and that leader.
    leader: Option<(u64, NodeId)>,
    troubles: Vec<Trouble>,
}

/// Collects reports until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    if let Some(raft) = shared.core.started().await {
        shared
            .core
            .stopping
            .run_until_cancelled(collect(&shared, &raft))
            .await;
    }
}

async fn collect(shared: &Arc<Shared>, raft: &Raft) {
    let mut polls = JoinSet::new();
    let mut in_flight = BTreeSet::new();
    let mut uplink = Uplink::default();
    let mut observed = Observed::default();
    let throttle = LogThrottle::default();
    let mut due = Instant::now();
    let mut roles = (None, Vec::new());
    loop {
        tokio::select! {
            biased;
            Some(polled) = polls.join_next() => {
                let polled: Result<(NodeId, Option<CallError>), _> = polled;
                match polled {
                    Ok((id, error)) => {
                        in_flight.remove(&id);
                        log_reachability(&shared.core, &throttle, id, error.as_ref());
                    }
                    Err(error) => {
                        // The error does not identify the member, so allow new polls of all members.
                        tracing::error!(%error, "failed to poll a peer");
                        in_flight.clear();
                    }
                }
                publish_role(&shared.core, &shared.attached);
                continue;
            }
            () = sleep_until(due) => {}
            changed = roles_after(raft, &roles) => roles = changed,
        }
        let others = follow_members(&shared.core, &shared.divergence);
        let pause = if shared.core.tiers.is_learner(shared.core.node_id()) {
            let log = |id, error: Option<&CallError>| {
                log_reachability(&shared.core, &throttle, id, error)
            };
            uplink.exchange(shared, raft, log).await
        } else {
            shared.core.member_reports.set_voter(None);
            for id in others {
                if !shared.core.tiers.is_learner(id) && in_flight.insert(id) {
                    let shared = Arc::clone(shared);
                    polls.spawn(async move {
                        let poll = shared
                            .core
                            .timing
                            .measure(id, poll(&shared, id, ROUND_TRIP_MAX));
                        (id, poll.await.err())
                    });
                }
            }
            if shared.core.tiers.is_active() && shared.core.leader_with_quorum().is_some() {
                CALM_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            }
        };
        due = Instant::now() + pause;
        observe(shared, raft, &mut observed);
    }
}

/// The leader and the voters.
type Roles = (Option<NodeId>, Vec<NodeId>);

/// Waits until the leader or the voters differ from `known`, and returns them.
async fn roles_after(raft: &Raft, known: &Roles) -> Roles {
    let mut metrics = raft.server_metrics();
    loop {
        let roles = {
            let server = metrics.borrow_and_update();
            (
                server.current_leader,
                server.membership_config.voter_ids().collect(),
            )
        };
        if roles != *known {
            return roles;
        }
        if metrics.changed().await.is_err() {
            return pending().await;
        }
    }
}

/// Logs when a member becomes unreachable, with the cause, and when it recovers.
fn log_reachability(
    core: &Core,
    throttle: &LogThrottle<NodeId>,
    id: NodeId,
    error: Option<&CallError>,
) {
    let Some(error) = error else {
        if throttle.end(&id) {
            tracing::info!(peer = id, "peer reachable again");
        }
        return;
    };
    tracing::debug!(peer = id, %error, "status request to a peer failed");
    if matches!(error, CallError::Removed(_)) {
        return;
    }
    // A single lost or late response is not worth a warning.
    if core.is_silent(id)
        && let Some(questions) = throttle.note(id, std::time::Instant::now())
    {
        tracing::warn!(peer = id, %error, questions, "peer unreachable");
    }
}

/// Forgets everything about former members, so that churn leaves nothing behind. Returns the
/// other members.
fn follow_members(core: &Core, divergence: &Divergence) -> Vec<NodeId> {
    let others = core.other_members();
    let is_member = |id| others.binary_search(&id).is_ok();
    core.member_reports.follow(&others);
    core.timing.follow(&others, core.other_voters());
    // The bootstrap needs its connections before there is a membership.
    if core.is_formed() {
        core.peers.retain(is_member);
    }
    divergence.retain(|id| is_member(id) || id == core.node_id());
    others
}

/// Requests one member's status and stores the report. `limit` is stretched if necessary.
pub(crate) async fn poll(
    shared: &Shared,
    id: NodeId,
    limit: Duration,
) -> Result<Arc<Report>, CallError> {
    let core = &shared.core;
    let request = pb::StatusRequest {
        polls_voters: false,
        header: Some(core.identity.header(id)),
        stray_address: shared.reception.stray_address(core),
    };
    let mut client = core.member(id)?.control();
    let response = call(core.timing.for_call_to(id, limit), client.status(request)).await;
    let mut status = response.inspect_err(|error| membership::note_refusal(core, error))?;
    let stored = member_reports::store_relayed(
        core,
        &shared.divergence,
        std::mem::take(&mut status.learners),
    );
    let stored = stored.and_then(|()| {
        member_reports::store_status(core, &shared.divergence, id, status, Duration::ZERO)
    });
    stored.map_err(|error| CallError::Broken(error.to_string()))
}

/// Counts the terms that have started since the previous observation.
fn count_elections(
    core: &Core,
    scheduling_gap: &SchedulingGap,
    term: u64,
    observed: &mut Observed,
) {
    let Some(before) = observed.term.replace(term) else {
        return;
    };
    let starved = scheduling_gap.worst() > core.settings.election_timeout_min / 2;
    let label = if starved { "true" } else { "false" };
    core.metrics
        .raft_elections
        .with_label_values(&[label])
        .inc_by(term.saturating_sub(before));
    if starved && term > before && !core.tiers.is_learner(core.node_id()) {
        tracing::warn!(term, gap = ?scheduling_gap.worst(),
            "an election occurred while this process was starved of CPU time");
    }
}

/// Notifies the controllers if this node's role has changed.
fn publish_role(core: &Core, attached: &Attached) {
    let role = match core.leading_term() {
        Some(term) => Role::Leader { term },
        None if core.leader_with_quorum().is_some() => Role::Follower,
        None => Role::Leaderless,
    };
    attached
        .role
        .send_if_modified(|old| std::mem::replace(old, role) != role);
    core.metrics
        .raft_has_quorum
        .set(i64::from(role != Role::Leaderless));
}

/// Updates the role and the Prometheus metrics from the Raft state.
fn observe(shared: &Shared, raft: &Raft, observed: &mut Observed) {
    let core = &shared.core;
    publish_role(core, &shared.attached);
    // The agreement applies to the whole process, in which each test has its own time.
    if cfg!(not(test))
        && let Some(time) = shared.wall_clock.agreed_time(core)
    {
        clock::agree(time);
    }
    core.metrics
        .raft_timing_stretch
        .set((core.timing.factor() * 100.0) as i64);
    let stretch = core.timing.stretch();
    observed.is_stretched &= stretch.is_some();
    if let Some(stretch) = stretch.filter(|stretch| stretch.factor >= 2.0 && !observed.is_stretched)
    {
        observed.is_stretched = true;
        tracing::info!(slow = stretch.cause, "stretching the timeouts");
    }
    readmission::forget_exclusions(core, &shared.exclusions);
    reception::observe_reception(shared);
    troubles::publish_troubles(shared, &mut observed.troubles);
    let (term, last, applied, leader) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        (
            metrics.current_term,
            metrics.last_log_index.unwrap_or(0),
            applied,
            metrics.current_leader,
        )
    };
    count_elections(core, &shared.scheduling_gap, term, observed);
    if let Some(leader) = leader
        && observed.leader.replace((term, leader)) != Some((term, leader))
    {
        tracing::info!(leader, term, "the cluster has a leader");
    }
    let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    core.metrics.raft_term.set(gauge(term));
    core.metrics
        .raft_is_leader
        .set(i64::from(leader == Some(core.node_id())));
    core.metrics.raft_applied_index.set(gauge(applied));
    core.metrics.raft_diverged.set(i64::from(
        shared.divergence.diverged(core).summary.is_some(),
    ));
    core.metrics
        .raft_stands_aside
        .set(i64::from(shared.divergence.isolation_reason().is_some()));
    core.metrics.raft_apply_lag_entries.set(gauge(
        last.max(core.member_reports.applied_elsewhere())
            .saturating_sub(applied),
    ));
}

impl Core {
    /// Returns the IDs of all members except this node.
    pub(crate) fn other_members(&self) -> Vec<NodeId> {
        let membership = self.tiers.membership();
        let all = membership.nodes().map(|(id, _)| *id);
        all.filter(|&id| id != self.node_id()).collect()
    }

    /// Returns the leader that a quorum follows, as far as this node knows. Raft's own metrics
    /// cannot be used alone, because they keep reporting the term's leader even after it has died.
    pub(crate) fn leader_with_quorum(&self) -> Option<NodeId> {
        // The core learns of no new leader while it waits for its disk.
        if self.has_hung_disk(self.node_id()) {
            return self.reported_leader();
        }
        self.leader().filter(|&id| self.reports_leading(id))
    }

    /// Returns the voter that says that it leads, even if this node cannot follow it.
    pub(crate) fn reported_leader(&self) -> Option<NodeId> {
        let mut voters = self.leader().into_iter().chain(self.tiers.voters());
        voters.find(|&id| self.reports_leading(id))
    }

    fn reports_leading(&self, id: NodeId) -> bool {
        if id == self.node_id() {
            return self.leads_with_quorum();
        }
        let report = self.member_reports.report(id);
        report.is_some_and(|report| report.leads && report.is_fresh())
    }
}
