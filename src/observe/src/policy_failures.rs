//! Reports the failures of scripts and logins in the log, the metrics and `status`.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::{Name, Revision};

use super::{LogThrottle, Metrics};

/// The time for which a failure is a problem.
const RECENT: Duration = Duration::from_secs(60);

/// The time and the cause of each policy's last failure.
#[derive(Debug, Default)]
pub(super) struct FailingPolicies(Mutex<BTreeMap<Name, (Instant, String)>>);

impl FailingPolicies {
    fn note(&self, policy: &Name, cause: String) {
        let mut failing = self.0.lock();
        failing.insert(policy.clone(), (time::now(), cause));
    }

    fn recent(&self) -> Vec<(Name, String)> {
        let mut failing = self.0.lock();
        failing.retain(|_, (at, _)| time::since(*at) < RECENT);
        let recent = failing.iter();
        recent
            .map(|(name, (_, cause))| (name.clone(), cause.clone()))
            .collect()
    }
}

impl Metrics {
    /// Records that the script of `policy` has failed in this revision.
    pub fn note_script_failure(
        &self,
        policy: &Name,
        revision: Revision,
        line: Option<usize>,
        cause: String,
    ) {
        static LOGGED: LazyLock<LogThrottle<(Name, Option<usize>)>> =
            LazyLock::new(LogThrottle::default);
        let now = time::now();
        if let Some(times) = LOGGED.note((policy.clone(), line), now) {
            tracing::warn!(%policy, %revision, cause, times, "a script failed");
        }
        self.script_failures
            .with_label_values(&[policy.as_str()])
            .inc();
        self.failing_scripts.note(policy, cause);
    }

    /// Returns the scripts that have failed in the last minute, each with its last cause.
    pub fn failing_scripts(&self) -> Vec<(Name, String)> {
        self.failing_scripts.recent()
    }

    /// Records that a renewal or a logout of `policy` has failed, and that an admin may have to act.
    pub fn note_login_failure(&self, policy: &Name, problem: &'static str, cause: &str) {
        static LOGGED: LazyLock<LogThrottle<(Name, &str)>> = LazyLock::new(LogThrottle::default);
        if let Some(times) = LOGGED.note((policy.clone(), problem), time::now()) {
            tracing::warn!(%policy, cause, times, "{problem}");
        }
        self.login_failures
            .with_label_values(&[policy.as_str()])
            .inc();
        self.failing_logins
            .note(policy, format!("{problem}: {cause}"));
    }

    /// Returns the logins that have failed in the last minute, each with its last cause.
    pub fn failing_logins(&self) -> Vec<(Name, String)> {
        self.failing_logins.recent()
    }
}
