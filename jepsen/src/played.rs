//! The runner's own observations of a test, and the verdicts that follow from them.

use std::time::Duration;

use crate::history::{Event, Kind, Op};
use crate::nemesis::Fault;
use crate::report;
use crate::test::{Outcome, Verdict, Workload};

/// The runner's own observations of a test.
#[derive(Debug, Default)]
pub(crate) struct Played {
    /// The time from the end of healing until all nodes agreed on a leader and a table.
    pub(crate) recovery: Option<Duration>,
    /// Incorrect gateway behaviour that the runner or a fault observed.
    pub(crate) wrong: Vec<String>,
    /// Unexplained node exits and refusals to start, with their last log lines.
    pub(crate) ended: Vec<String>,
    pub(crate) not_injectable: Vec<(Fault, String)>,
    /// The reason why the membership workload could not make changes.
    pub(crate) no_changes: Option<String>,
    /// The verdict on I11 or I12, if the workload tests one of them.
    pub(crate) invariant: Option<Verdict>,
}

impl Played {
    /// Returns the verdict for the runner's final checks.
    pub(crate) fn verdict(&self) -> Verdict {
        let (outcome, detail) = match (self.wrong.as_slice(), self.recovery) {
            ([], Some(recovery)) => (
                Outcome::Pass,
                format!(
                    "recovered in {} ms; every key can be used at every node",
                    recovery.as_millis()
                ),
            ),
            ([], None) => (
                Outcome::Fail,
                "the test did not reach the final writes and reads".to_owned(),
            ),
            (wrong, _) => (Outcome::Fail, wrong.join("; ")),
        };
        Verdict {
            name: report::FINAL.to_owned(),
            outcome,
            detail,
        }
    }

    /// Returns a verdict that fails if any node exited unexpectedly.
    pub(crate) fn nodes(&self) -> Verdict {
        let (outcome, detail) = match self.ended.as_slice() {
            [] => (Outcome::Pass, "no node exited unexpectedly".to_owned()),
            ended => (Outcome::Fail, ended.join("; ")),
        };
        Verdict {
            name: report::NODES.to_owned(),
            outcome,
            detail,
        }
    }

    /// Returns true if the runner observed no failure.
    pub(crate) fn passed(&self) -> bool {
        self.verdict().outcome == Outcome::Pass && self.ended.is_empty()
    }

    /// For the `membership` workload, returns a verdict that requires at least one successful
    /// change.
    pub(crate) fn membership(&self, workload: Workload, history: &[Event]) -> Option<Verdict> {
        let changes = history
            .iter()
            .filter(|event| matches!(event.op, Op::Membership { .. }));
        let (ok, unknown): (Vec<&Event>, Vec<&Event>) = changes
            .filter(|event| event.kind != Kind::Invoke)
            .partition(|event| event.kind == Kind::Ok);
        let errors = unknown
            .iter()
            .filter_map(|event| event.error.as_deref())
            .collect::<Vec<_>>()
            .join("; ");
        let (outcome, detail) = match &self.no_changes {
            Some(reason) => (Outcome::NotTested, reason.clone()),
            None if ok.is_empty() => (
                Outcome::Fail,
                format!("no membership change was made: {errors}"),
            ),
            None => (
                Outcome::Pass,
                format!(
                    "{} changes made, {} not read back: {errors}",
                    ok.len(),
                    unknown.len()
                ),
            ),
        };
        (workload == Workload::Membership).then(|| Verdict {
            name: report::MEMBERSHIP.to_owned(),
            outcome,
            detail,
        })
    }
}
