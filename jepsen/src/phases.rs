//! Limits the duration of each phase of a test, so that the test always ends and reports which
//! phase timed out.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::report;
use crate::test::{Outcome, Verdict};

/// The durations and timeouts of the phases so far.
#[derive(Debug, Default)]
pub(crate) struct Phases {
    ended: String,
    late: Vec<String>,
}

impl Phases {
    /// Runs a phase. If the phase exceeds its time limit, it is cancelled and `None` is returned.
    pub(crate) async fn run<T>(
        &mut self,
        name: &str,
        time_limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let began = Instant::now();
        match timeout(time_limit, work).await {
            Ok(done) => {
                let comma = if self.ended.is_empty() { "" } else { ", " };
                // Writing to a string cannot fail.
                let _ = write!(
                    self.ended,
                    "{comma}{name} {:.1} s",
                    began.elapsed().as_secs_f64()
                );
                Some(done)
            }
            Err(_) => {
                self.was_late(name, time_limit, "");
                None
            }
        }
    }

    /// Records that a phase exceeded its time limit, along with the unmet condition.
    pub(crate) fn was_late(&mut self, name: &str, time_limit: Duration, missing: &str) {
        let colon = if missing.is_empty() { "" } else { ": " };
        self.late.push(format!(
            "{name} did not end within {time_limit:?}{colon}{missing}"
        ));
    }

    /// Returns a verdict that lists the duration of each phase, or the phases that timed out.
    pub(crate) fn verdict(&self) -> Verdict {
        let (outcome, detail) = if self.late.is_empty() {
            (Outcome::Pass, self.ended.clone())
        } else {
            (Outcome::Fail, self.late.join("; "))
        };
        Verdict {
            name: report::PHASES.to_owned(),
            outcome,
            detail,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn late_phase_is_cancelled_and_reported() {
        let mut phases = Phases::default();
        assert_eq!(
            phases
                .run("setup", Duration::from_secs(5), async { 7 })
                .await,
            Some(7)
        );
        let verdict = phases.verdict();
        assert!(
            verdict.outcome == Outcome::Pass && verdict.detail.starts_with("setup 0."),
            "{verdict:?}"
        );
        assert_eq!(
            phases
                .run(
                    "heal",
                    Duration::from_millis(10),
                    std::future::pending::<()>()
                )
                .await,
            None
        );
        phases.was_late("recovery", Duration::from_secs(60), "no leader");
        let verdict = phases.verdict();
        assert_eq!(verdict.outcome, Outcome::Fail);
        assert_eq!(
            verdict.detail,
            "heal did not end within 10ms; recovery did not end within 60s: no leader"
        );
    }
}
