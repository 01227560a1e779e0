//! Follows the leader's orders on this member, and reports the result.

use std::time::{Duration, Instant};

use raftgate_base::clock::now;
use raftgate_model::trial::Tally;
use raftgate_model::trial::TrialId;
use raftgate_observe::Metrics;
use raftgate_table::policy::IssuerKeys;
use raftgate_table::{Live, Snapshot};
use raftgate_upstream::{EndpointRegistry, Exclusion};
use serde::{Deserialize, Serialize};

/// The time for which a trial waits for a new issuer. After that, its requests show the failure.
const KEYS_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of this node that take part in a trial.
pub struct Member<'a> {
    /// The table that the node serves.
    pub live: &'a Live,
    /// The metrics, which count the node's recent requests.
    pub metrics: &'a Metrics,
    /// The node's view of endpoint health.
    pub endpoints: &'a EndpointRegistry,
    /// The keys that the node has fetched from token issuers.
    pub issuer_keys: &'a IssuerKeys,
    /// Whether the node has started, and is neither stopping nor restarting.
    pub is_serving: bool,
}

/// The leader's query about one trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub(super) trial: TrialId,
    pub(super) slow_after: Duration,
    /// The process that is to compile the trial. A restarted node therefore does not crash twice.
    pub(super) process: Option<u64>,
    /// The percentage for each group, and the time in the member's previous report.
    pub(super) grant: Option<(u8, u64)>,
}

/// A member's response to an [`Order`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub(super) process: u64,
    pub(super) state: MemberState,
}

/// A member's part in a trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum MemberState {
    /// The member is starting or draining, or serves an old revision.
    Unavailable,
    /// The member could take part, and has had this many recent requests.
    Available(u64),
    Compiling,
    /// The member's workers have counted up to this time on its clock.
    Ready(u64, Tally),
    Failed(String),
}

impl Order {
    /// Follows the order on this node.
    pub fn follow(&self, member: &Member<'_>) -> Report {
        let live = member.live;
        let process = live.trials().process;
        let is_serving = member.is_serving && live.held().is_none();
        let is_ordered = self.process == Some(process);
        let state = match (is_ordered, is_serving, live.has_publisher_failed()) {
            (true, _, true) => MemberState::Failed("its publisher has panicked".to_owned()),
            (true, true, false) => self.take_part(member),
            (false, true, false) => {
                let recent = member.metrics.traffic_at(now()).recent();
                MemberState::Available(recent.all.requests())
            }
            (true, false, false) => {
                // A draining node must not serve requests that the leader no longer counts.
                let now = Instant::now();
                let trial = live.trials().request(self.trial, self.slow_after, now);
                trial.grant(0, 0, now);
                MemberState::Unavailable
            }
            (false, ..) => MemberState::Unavailable,
        };
        Report { process, state }
    }

    /// Returns true if the trial adds an issuer whose keys have not arrived yet.
    fn lacks_keys(&self, member: &Member<'_>) -> bool {
        let current = member.live.load();
        let tables = current
            .with_trials()
            .filter(|table| table.trial() == Some(self.trial));
        tables.flat_map(Snapshot::token_issuers).any(|source| {
            source.url().is_some()
                && member.issuer_keys.get(source).is_none()
                && current.token_issuers().all(|known| known != source)
        })
    }

    /// Describes a new endpoint that this node no longer uses. The service's other endpoints hide that from the counts.
    fn hidden_failure(&self, member: &Member<'_>) -> Option<String> {
        let current = member.live.load();
        let tried = current
            .trial_tables()
            .iter()
            .find(|tried| tried.trial.id == self.trial)?;
        let registry = member.endpoints;
        let excluded = registry.excluded(&tried.table);
        tried.services().find_map(|service| {
            let name = &service.id.name;
            let former = current
                .service(name)
                .map(|former| registry.endpoints(former))
                .unwrap_or_default();
            let mut own = excluded.iter().filter(|(service, ..)| service == name);
            let has_others = own.clone().count() < registry.endpoints(service).len();
            let (_, id, report) = own.find(|(_, id, report)| {
                has_others
                    && report.exclusion != Exclusion::Unchecked
                    && former.iter().all(|endpoint| endpoint.id != *id)
            })?;
            Some(format!(
                "the new endpoint {id} of Service {name} is {}",
                report.exclusion.as_str()
            ))
        })
    }

    fn take_part(&self, member: &Member<'_>) -> MemberState {
        let now = Instant::now();
        let trials = member.live.trials();
        let trial = trials.request(self.trial, self.slow_after, now);
        match trial.report() {
            Err(reason) => MemberState::Failed(reason),
            Ok(None) => MemberState::Compiling,
            Ok(_) if now < trial.ordered_at + KEYS_TIMEOUT && self.lacks_keys(member) => {
                MemberState::Compiling
            }
            Ok(_) if let Some(reason) = self.hidden_failure(member) => MemberState::Failed(reason),
            Ok(Some((time, tally))) => {
                if let Some((share, reported)) = self.grant {
                    trial.grant(share, reported, now);
                }
                MemberState::Ready(time, tally)
            }
        }
    }
}
