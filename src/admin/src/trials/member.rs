//! Follows the leader's orders on this member, and reports the result.

use std::time::{Duration, Instant};

use raftgate_model::trial::Tally;
use raftgate_model::trial::TrialId;
use raftgate_table::Snapshot;
use raftgate_upstream::Exclusion;
use serde::{Deserialize, Serialize};

use crate::Shared;
use crate::cluster::Phase;
use crate::protocol::render::now;

/// The time for which a trial waits for a new issuer. After that, its requests show the failure.
const KEYS_TIMEOUT: Duration = Duration::from_secs(5);

/// The leader's query about one trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) trial: TrialId,
    pub(crate) slow_after: Duration,
    /// The process that is to compile the trial. A restarted node therefore does not crash twice.
    pub(crate) process: Option<u64>,
    /// The percentage for each group, and the time in the member's previous report.
    pub(crate) grant: Option<(u8, u64)>,
}

/// A member's response to an [`Order`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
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
    pub(crate) fn follow(&self, shared: &Shared) -> Report {
        let live = &shared.admin.live;
        let process = live.trials().process;
        let is_serving = *shared.admin.phase.borrow() == Phase::Serving
            && live.held().is_none()
            && !shared.options.running.is_closed();
        let is_ordered = self.process == Some(process);
        let state = match (is_ordered, is_serving, live.has_publisher_failed()) {
            (true, _, true) => MemberState::Failed("its publisher has panicked".to_owned()),
            (true, true, false) => self.take_part(shared),
            (false, true, false) => {
                let recent = shared.admin.metrics.traffic_at(now()).recent();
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
    fn lacks_keys(&self, shared: &Shared) -> bool {
        let current = shared.admin.live.load();
        let tables = current
            .with_trials()
            .filter(|table| table.trial() == Some(self.trial));
        tables.flat_map(Snapshot::token_issuers).any(|source| {
            source.url().is_some()
                && shared.admin.issuer_keys.get(source).is_none()
                && current.token_issuers().all(|known| known != source)
        })
    }

    /// Describes a new endpoint that this node no longer uses. The service's other endpoints hide that from the counts.
    fn hidden_failure(&self, shared: &Shared) -> Option<String> {
        let current = shared.admin.live.load();
        let tried = current
            .trial_tables()
            .iter()
            .find(|tried| tried.trial.id == self.trial)?;
        let registry = &shared.admin.endpoints;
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

    fn take_part(&self, shared: &Shared) -> MemberState {
        let now = Instant::now();
        let trials = shared.admin.live.trials();
        let trial = trials.request(self.trial, self.slow_after, now);
        match trial.report() {
            Err(reason) => MemberState::Failed(reason),
            Ok(None) => MemberState::Compiling,
            Ok(_) if now < trial.ordered_at + KEYS_TIMEOUT && self.lacks_keys(shared) => {
                MemberState::Compiling
            }
            Ok(_) if let Some(reason) = self.hidden_failure(shared) => MemberState::Failed(reason),
            Ok(Some((time, tally))) => {
                if let Some((share, reported)) = self.grant {
                    trial.grant(share, reported, now);
                }
                MemberState::Ready(time, tally)
            }
        }
    }
}
