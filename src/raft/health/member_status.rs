//! The latest status report from each of the other members.
//!
//! One task polls every member once per [`POLL_INTERVAL`]. The reports are shown in `/v1/cluster`
//! and used to compare digests ([`super::divergence`]). They also tell a leader whether a transfer
//! target is alive, and tell a follower whether there is a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use crate::model::{Digest, NodeId, Revision};
use crate::observe::LogThrottle;
use crate::pb::peer as pb;
use crate::raft::membership::cluster_keys::KeyReport;
use crate::raft::peers::wire::{self, WireError};
use crate::raft::peers::{CallError, call};
use crate::raft::reports::{self, RegistryStatus};
use crate::raft::shared::Shared;
use crate::store::{LogId, Sample};

/// The interval between status requests to one member.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for a single status request.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a member is considered reachable after its last response.
const REACHABLE_FOR: Duration = Duration::from_secs(1);
/// The maximum number of samples read from one response.
const SAMPLES_MAX: usize = 64;
/// The maximum stored length of a peer's isolation reason, in characters.
const REASON_CHARS_MAX: usize = 500;

/// The latest status that a member reported.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub(crate) answered_at: Instant,
    pub(crate) leads: bool,
    pub(crate) revision: Revision,
    pub(crate) digest: Digest,
    pub(crate) applied: Option<LogId>,
    /// The digests of the member's state at recent log IDs.
    pub(crate) samples: Vec<Sample>,
    /// The reason why the member has isolated itself, if it has.
    pub(crate) stands_aside: Option<String>,
    pub(crate) published: Revision,
    pub(crate) version: String,
    pub(crate) admin_address: String,
    pub(crate) feature_level_max: u32,
    pub(crate) keys: KeyReport,
    /// The status of the service registries. Only the leader reports it.
    pub(crate) registries: Vec<RegistryStatus>,
}

impl Report {
    fn read(message: pb::StatusResponse) -> Result<Report, WireError> {
        let revision = Revision(message.revision);
        let digest = wire::read_digest(&message.digest)?;
        let applied = wire::read_optional_log_id(message.applied.as_ref())?;
        let state_digest = wire::read_digest(&message.state_digest)?;
        let mut samples = message
            .samples
            .iter()
            .take(SAMPLES_MAX)
            .map(wire::read_sample)
            .collect::<Result<Vec<_>, _>>()?;
        samples.extend(applied.map(|log_id| Sample {
            log_id,
            state_digest,
            revision,
            digest,
        }));
        let reason = Some(message.stands_aside).filter(|reason| !reason.is_empty());
        Ok(Report {
            answered_at: Instant::now(),
            leads: message.leads,
            revision,
            digest,
            applied,
            samples,
            stands_aside: reason.map(|reason| reason.chars().take(REASON_CHARS_MAX).collect()),
            published: Revision(message.published_revision),
            version: message.version,
            admin_address: message.admin_address,
            feature_level_max: message.feature_level_max,
            keys: KeyReport {
                takes_keys: message.takes_keys,
                is_configured: message.key_is_configured,
                keys: message.keys,
                shared_keys: message.shared_keys,
            },
            registries: reports::read(message.registries),
        })
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.answered_at.elapsed() <= REACHABLE_FOR
    }
}

/// The latest report from each member.
#[derive(Debug, Default)]
pub(crate) struct MemberReports {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    reports: BTreeMap<NodeId, Report>,
    /// The time when each member was first polled.
    first_polled_at: BTreeMap<NodeId, Instant>,
    /// The term at the previous observation.
    term: Option<u64>,
    /// The most recently observed term and its leader.
    last_leader: Option<(u64, NodeId)>,
}

impl MemberReports {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn reports(&self) -> BTreeMap<NodeId, Report> {
        self.inner().reports.clone()
    }

    /// Returns the highest log index that another member reports as applied.
    ///
    /// A node that the leader cannot reach does not learn about commits through Raft, but it can
    /// still poll the other members.
    pub(crate) fn applied_elsewhere(&self) -> u64 {
        self.inner()
            .reports
            .values()
            .filter_map(|report| report.applied)
            .map(|id| id.index)
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn report(&self, id: NodeId) -> Option<Report> {
        self.inner().reports.get(&id).cloned()
    }

    /// Returns the time of a member's last response, or of the first poll if it has never
    /// responded. Returns `None` if it has not been polled yet.
    pub(crate) fn silent_since(&self, id: NodeId) -> Option<Instant> {
        let inner = self.inner();
        inner
            .reports
            .get(&id)
            .map(|report| report.answered_at)
            .or_else(|| inner.first_polled_at.get(&id).copied())
    }

    /// Records a member's published revision that was learned from a call other than the status
    /// poll.
    pub(crate) fn note_published(&self, id: NodeId, published: Revision) {
        if let Some(report) = self.inner().reports.get_mut(&id) {
            report.published = published;
        }
    }
}

/// Polls all members until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut polls = JoinSet::new();
    let mut in_flight = BTreeSet::new();
    let throttle = LogThrottle::default();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = shared.stopping.cancelled() => return,
            _ = ticks.tick() => {
                shared.observe();
                for id in shared.other_members() {
                    if in_flight.insert(id) {
                        let shared = Arc::clone(&shared);
                        polls.spawn(async move { (id, shared.poll(id, POLL_TIMEOUT).await) });
                    }
                }
            }
            Some(polled) = polls.join_next() => match polled {
                Ok((id, response)) => {
                    in_flight.remove(&id);
                    shared.log_reachability(&throttle, id, response.err().as_ref());
                }
                Err(error) => {
                    // The error does not identify the member, so allow new polls of all members.
                    tracing::error!(%error, "failed to poll a peer");
                    in_flight.clear();
                }
            }
        }
    }
}

impl Shared {
    /// Logs when a member becomes unreachable, with the cause, and when it recovers.
    fn log_reachability(
        &self,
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
        // A single lost or late response is not worth a warning.
        let is_unreachable = self
            .member_reports
            .silent_since(id)
            .is_none_or(|since| since.elapsed() > REACHABLE_FOR);
        if is_unreachable && let Some(questions) = throttle.note(id, std::time::Instant::now()) {
            tracing::warn!(peer = id, %error, questions, "peer unreachable");
        }
    }

    /// Returns the IDs of all members except this node.
    pub(crate) fn other_members(&self) -> Vec<NodeId> {
        let raft = self.raft.borrow();
        let Some(raft) = raft.as_ref() else {
            return Vec::new();
        };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .nodes()
            .map(|(id, _)| *id)
            .filter(|&id| id != self.node_id())
            .collect()
    }

    /// Requests one member's status and stores the report.
    pub(crate) async fn poll(&self, id: NodeId, limit: Duration) -> Result<Report, CallError> {
        self.member_reports
            .inner()
            .first_polled_at
            .entry(id)
            .or_insert_with(Instant::now);
        let peer = self.member(id)?;
        let request = pb::StatusRequest {
            header: Some(self.identity.header(id)),
        };
        let mut client = peer.control();
        let response = call(limit, client.status(request))
            .await
            .inspect_err(|error| {
                if let CallError::Removed(reason) = error {
                    self.note_removed(reason);
                }
            })?;
        let report =
            Report::read(response).map_err(|error| CallError::Broken(error.to_string()))?;
        self.compare(id, &report.samples);
        self.member_reports
            .inner()
            .reports
            .insert(id, report.clone());
        Ok(report)
    }

    /// Returns the leader that a quorum follows, as far as this node knows. Raft's own metrics
    /// cannot be used alone, because they keep reporting the term's leader even after it has died.
    pub(crate) fn leader_with_quorum(&self) -> Option<NodeId> {
        self.leader().filter(|&id| {
            if id == self.node_id() {
                self.leads_with_quorum()
            } else {
                self.member_reports
                    .report(id)
                    .is_some_and(|report| report.leads && report.is_fresh())
            }
        })
    }

    /// Counts the terms that have started since the previous observation.
    fn count_elections(&self, term: u64) {
        let Some(before) = self.member_reports.inner().term.replace(term) else {
            return;
        };
        let starved = self.scheduling_gap.worst() > self.settings.election_timeout_min / 2;
        let label = if starved { "true" } else { "false" };
        self.metrics
            .raft_elections
            .with_label_values(&[label])
            .inc_by(term.saturating_sub(before));
        if starved && term > before {
            tracing::warn!(term, gap = ?self.scheduling_gap.worst(), "an election occurred while this process was starved of CPU time");
        }
    }

    /// Updates the Prometheus metrics from the Raft state.
    fn observe(&self) {
        let Some(raft) = self.raft() else { return };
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
        self.count_elections(term);
        if let Some(leader) = leader
            && self
                .member_reports
                .inner()
                .last_leader
                .replace((term, leader))
                != Some((term, leader))
        {
            tracing::info!(leader, term, "the cluster has a leader");
        }
        let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        self.metrics.raft_term.set(gauge(term));
        self.metrics
            .raft_is_leader
            .set(i64::from(leader == Some(self.node_id())));
        self.metrics
            .raft_has_quorum
            .set(i64::from(self.leader_with_quorum().is_some()));
        self.metrics.raft_applied_index.set(gauge(applied));
        self.metrics
            .raft_diverged
            .set(i64::from(self.diverged().summary.is_some()));
        self.metrics
            .raft_stands_aside
            .set(i64::from(self.divergence.isolation_reason().is_some()));
        self.metrics.raft_apply_lag_entries.set(gauge(
            last.max(self.member_reports.applied_elsewhere())
                .saturating_sub(applied),
        ));
    }
}
