//! Reports the failures of scripts in the log, the metrics and `status`.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::{LogThrottle, Metrics};
use crate::model::{Name, Revision};

/// The time for which a failure is a problem.
const RECENT: Duration = Duration::from_secs(60);

/// The time and the cause of each script's last failure.
pub(super) type FailingScripts = Mutex<BTreeMap<Name, (Instant, String)>>;

impl Metrics {
    /// Records that the script of `policy` has failed in this revision.
    #[doc(hidden)]
    pub fn note_script_failure(
        &self,
        policy: &Name,
        revision: Revision,
        line: Option<usize>,
        cause: String,
    ) {
        static LOGGED: LazyLock<LogThrottle<(Name, Option<usize>)>> =
            LazyLock::new(LogThrottle::default);
        let now = Instant::now();
        if let Some(times) = LOGGED.note((policy.clone(), line), now) {
            tracing::warn!(%policy, %revision, cause, times, "a script failed");
        }
        self.script_failures
            .with_label_values(&[policy.as_str()])
            .inc();
        let mut failing = self
            .failing_scripts
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        failing.insert(policy.clone(), (now, cause));
    }

    /// Returns the scripts that have failed in the last minute, each with its last cause.
    #[doc(hidden)]
    pub fn failing_scripts(&self) -> Vec<(Name, String)> {
        let mut failing = self
            .failing_scripts
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        failing.retain(|_, (at, _)| at.elapsed() < RECENT);
        failing
            .iter()
            .map(|(name, (_, cause))| (name.clone(), cause.clone()))
            .collect()
    }
}
