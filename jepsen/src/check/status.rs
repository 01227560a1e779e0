//! Checks that a node's status names a problem if its writes have failed for 15 s (I15).
//!
//! A status request without a response names no problem. A node cannot know about writes that
//! failed while it was not running, so the 15 s begin again after a restart or a pause.

use super::Finding;
use super::fault::{Class, Faults};
use super::operation::Operation;
use super::recovery::seconds;
use crate::history::{Op, Status};

const FAILING_NANOS: u64 = 15_000_000_000;

/// A completed request for a node's status.
pub(super) struct Report<'a> {
    pub(super) node: u32,
    pub(super) begin: u64,
    pub(super) end: u64,
    pub(super) status: Option<&'a Status>,
}

/// Returns the status requests in the order in which they began.
pub(super) fn reports<'a>(operations: &[Operation<'a>]) -> Vec<Report<'a>> {
    let report = |operation: &Operation<'a>| match operation.op() {
        Op::Status { seen } => Some(Report {
            node: operation.node()?,
            begin: operation.invoke.time,
            end: operation.end?.time,
            status: seen.as_ref(),
        }),
        _ => None,
    };
    operations.iter().filter_map(report).collect()
}

/// Checks every status that was requested at least 15 s into an outage of its node.
pub(super) fn check(operations: &[Operation<'_>], faults: &Faults<'_>, nodes: u32) -> Finding {
    let reports = reports(operations);
    let mut checked = 0;
    let mut violations = Vec::new();
    for node in 1..=nodes {
        for (begin, end) in outages(operations, node) {
            let due = reports.iter().filter(|report| {
                report.node == node
                    && begin + FAILING_NANOS <= report.begin
                    && report.end <= end
                    && !was_stopped(faults, report)
            });
            for report in due {
                checked += 1;
                if report
                    .status
                    .is_none_or(|status| status.problems.is_empty())
                {
                    violations.push(format!(
                        "node {node} named no problem at {:.1} s, after {:.1} s of failed writes",
                        seconds(report.begin),
                        seconds(report.begin - begin)
                    ));
                }
            }
        }
    }
    let description = "status responses after 15 s of failed writes";
    Finding::of("I15", checked, description, &violations)
}

/// Returns the periods in which every write at `node` failed.
fn outages(operations: &[Operation<'_>], node: u32) -> Vec<(u64, u64)> {
    let mut writes: Vec<_> = operations
        .iter()
        .filter(|operation| operation.node() == Some(node))
        .filter(|operation| matches!(operation.op(), Op::Write { .. }))
        .filter_map(|write| Some((write.end?.time, write)))
        .collect();
    writes.sort_by_key(|(end, _)| *end);
    let mut outages = Vec::new();
    let mut current = None;
    let mut last_success = 0;
    for (end, write) in writes {
        // An unmet precondition is a correct response.
        let error = write.end.and_then(|event| event.error.as_deref());
        if write.is_ok() || error.is_some_and(|error| error.starts_with("412")) {
            outages.extend(current.take());
            last_success = end;
        } else {
            let begin = write.invoke.time.max(last_success);
            current.get_or_insert((begin, end)).1 = end;
        }
    }
    outages.extend(current);
    outages
}

/// Returns true if a fault may have stopped the node during the request, or in the 15 s before it.
fn was_stopped(faults: &Faults<'_>, report: &Report<'_>) -> bool {
    let since = report.begin - FAILING_NANOS;
    faults
        .windows
        .iter()
        .filter(|window| window.hits(report.node) && window.overlaps(since, report.end))
        .any(|window| match window.class {
            Class::Down | Class::Paused | Class::Restart | Class::Data | Class::Removed => true,
            Class::Disk => window.healing <= report.end,
            Class::Backend | Class::Other => false,
        })
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, status, write};
    use crate::history::Kind;
    use crate::test::Outcome;

    /// Builds a history in which the writes at node 1 fail for `seconds`, and again after `then`.
    fn outage(
        seconds: u64,
        then: impl Fn(&mut HistoryBuilder) -> &mut HistoryBuilder,
    ) -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        for value in 0..seconds {
            history
                .run(0, 1, Kind::Fail, write(&[(1, value)], 1))
                .wait(1_000);
        }
        then(&mut history).run(0, 1, Kind::Info, write(&[(1, seconds)], 1));
        history
    }

    fn no_problems(history: &mut HistoryBuilder) -> &mut HistoryBuilder {
        history.ok(1, status(1, 1, &[]))
    }

    #[test]
    fn a_problem_must_be_named_after_15_seconds() {
        outage(14, no_problems).is("I15", Outcome::NotTested, "");
        outage(15, no_problems).is("I15", Outcome::Fail, "node 1 named no problem at 15.0 s");
        let named = outage(15, |history| {
            history.ok(1, status(1, 1, &["RaftgateNoQuorum"]))
        });
        named.is("I15", Outcome::Pass, "1 status responses");
    }

    #[test]
    fn a_silent_node_names_no_problem() {
        let silent = outage(15, |history| {
            history.run(1, 1, Kind::Fail, status(1, 1, &[]))
        });
        silent.is("I15", Outcome::Fail, "");
    }

    #[test]
    fn only_a_success_at_the_same_node_ends_an_outage() {
        for (node, outcome) in [(1, Outcome::NotTested), (2, Outcome::Fail)] {
            let history = outage(15, |history| {
                no_problems(history.run(2, node, Kind::Ok, write(&[(2, 1)], 1)))
            });
            history.is("I15", outcome, "");
        }
    }

    #[test]
    fn an_unmet_precondition_is_no_failure() {
        let mut history = outage(15, no_problems);
        history.events[9].error = Some("412: the route has changed".to_owned());
        history.is("I15", Outcome::NotTested, "");
    }

    #[test]
    fn only_a_stopped_node_is_excused() {
        for (fault, node, outcome) in [
            ("kill-leader", 1, Outcome::NotTested),
            ("kill-leader", 2, Outcome::Fail),
            ("stuck-disk", 1, Outcome::Fail),
        ] {
            outage(15, |history| no_problems(history.fault(fault, &[node]))).is("I15", outcome, "");
        }
    }
}
