//! The status that a member reports about itself.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use raftgate_base::pb::peer as pb;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::{Digest, NodeId, Revision, Timestamp};
use tokio::time::Instant;

use crate::health::{compaction, troubles};
use crate::membership::cluster_keys::{KeyReport, KeySharing};
use crate::node_core::Raft;
use crate::peers::wire::{self, WireError};
use crate::reports::{self, RegistryStatus};
use crate::server::VERSION;
use crate::shared::Shared;
use crate::store::delay::ROUND_TRIP_MAX;
use crate::store::{LogId, Sample};

/// The maximum number of samples read from one response.
const SAMPLES_MAX: usize = 64;
/// The maximum stored length of a peer's isolation reason or problem, in characters.
const REASON_CHARS_MAX: usize = 500;

/// The latest status that a member reported.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub(crate) answered_at: Instant,
    /// The time for which the report shows that the member is reachable.
    fresh_for: Duration,
    /// The message, for passing it on.
    message: pb::StatusResponse,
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
    pub(super) fn read(
        message: pb::StatusResponse,
        age: Duration,
        fresh_for: Duration,
    ) -> Result<Report, WireError> {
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
        let reason = Some(&message.stands_aside).filter(|reason| !reason.is_empty());
        Ok(Report {
            answered_at: ago(age),
            fresh_for,
            leads: message.leads,
            revision,
            digest,
            applied,
            samples,
            stands_aside: reason.map(|reason| reason.chars().take(REASON_CHARS_MAX).collect()),
            published: Revision(message.published_revision),
            version: message.version.clone(),
            admin_address: message.admin_address.clone(),
            feature_level_max: message.feature_level_max,
            keys: KeyReport {
                takes_keys: message.takes_keys,
                is_configured: message.key_is_configured,
                keys: message.keys.clone(),
                shared_keys: message.shared_keys.clone(),
                usage: message.key_use.clone(),
            },
            registries: reports::read(message.registries.clone()),
            message,
        })
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.answered_at.elapsed() <= self.fresh_for
    }

    /// Returns what the member's wall clock shows now, unless the report is old or lacks it.
    pub(super) fn clock(&self) -> Option<Timestamp> {
        let time = Timestamp(self.message.wall_ms).plus_millis(millis_since(self.answered_at));
        (self.message.wall_ms != 0 && self.is_fresh()).then_some(time)
    }

    /// Returns the details of the member's own problem of this kind.
    pub(super) fn trouble(&self, kind: &str) -> Option<String> {
        let detail = self.message.troubles.get(kind)?;
        Some(detail.chars().take(REASON_CHARS_MAX).collect())
    }

    /// Returns the voters that do not respond to the member.
    pub(super) fn unreached(&self) -> &[NodeId] {
        &self.message.unreached
    }

    /// Returns the round trip between the member and the voters.
    pub(super) fn round_trip(&self) -> Duration {
        Duration::from_millis(self.message.round_trip_ms).min(ROUND_TRIP_MAX)
    }

    pub(super) fn compacted_index(&self) -> u64 {
        self.message.compacted_index
    }

    pub(crate) fn zone(&self) -> &str {
        &self.message.zone
    }

    pub(crate) fn signing(&self) -> Option<&pb::Signing> {
        self.message.signing.as_ref()
    }

    pub(super) fn strays(&self) -> &HashMap<NodeId, String> {
        &self.message.strays
    }

    /// Returns the message that passes this report on. Only voters' samples decide a divergence, so
    /// those of a learner are omitted.
    pub(super) fn relayed(&self, node_id: NodeId, is_voter: bool) -> pb::RelayedStatus {
        let mut status = self.message.clone();
        if !is_voter {
            status.samples.clear();
        }
        pb::RelayedStatus {
            node_id,
            age_ms: millis_since(self.answered_at),
            status: Some(status),
        }
    }
}

/// Returns the time `age` ago, or a later one if the clock cannot represent that time.
pub(super) fn ago(age: Duration) -> Instant {
    let now = Instant::now();
    let mut ages = std::iter::successors(Some(age), |age| Some(*age / 2));
    ages.find_map(|age| now.checked_sub(age)).unwrap_or(now)
}

pub(super) fn millis_since(time: Instant) -> u64 {
    u64::try_from(time.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Builds this node's own status.
pub(crate) fn own_status(shared: &Shared, raft: &Raft) -> pb::StatusResponse {
    let core = &shared.core;
    let (term, last_log_index) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_term, metrics.last_log_index.unwrap_or(0))
    };
    let applied = core.applied.borrow().clone();
    let published = *core.published.borrow();
    let keys = shared
        .attached
        .keys
        .sharing
        .get()
        .map(KeySharing::report)
        .unwrap_or_default();
    let registries = reports::own_registries(&shared.attached)
        .into_iter()
        .map(reports::message);
    pb::StatusResponse {
        term,
        leads: core.leads_with_quorum(),
        revision: applied.state.revision().0,
        digest: Bytes::copy_from_slice(&applied.state.digest().0),
        applied: applied.log_id.map(wire::log_id),
        state_digest: Bytes::copy_from_slice(&applied.state.state_digest().0),
        published_revision: published.revision.0,
        published_digest: Bytes::copy_from_slice(&published.digest.0),
        last_log_index,
        version: VERSION.to_owned(),
        admin_address: core.identity.admin_address.clone(),
        feature_level_max: FEATURE_LEVEL_MAX,
        samples: core.samples.told().iter().map(wire::sample).collect(),
        stands_aside: shared.divergence.isolation_reason().unwrap_or_default(),
        takes_keys: keys.takes_keys,
        key_is_configured: keys.is_configured,
        keys: keys.keys,
        shared_keys: keys.shared_keys,
        key_use: keys.usage,
        registries: registries.collect(),
        learners: Vec::new(),
        wall_ms: shared.wall_clock.read().0,
        troubles: troubles::told_troubles(shared),
        strays: shared.reception.strays(core),
        zone: shared.attached.zone(),
        round_trip_ms: core.timing.round_trip().as_millis() as u64,
        compacted_index: compaction::compacted_index(shared, raft),
        signing: shared.ca.signing_of(core, core.node_id()),
        unreached: core
            .other_voters()
            .into_iter()
            .filter(|&id| core.is_silent(id))
            .collect(),
    }
}
