//! The checkers, which turn a history into verdicts.
//!
//! Events are paired into operations ([`operation`]). Writes are grouped and assigned their
//! revisions ([`effect`]), then placed on one timeline per route ([`timeline`]). Each checker
//! reports one [`Finding`] per invariant that it covers. If several checkers cover an invariant,
//! the worst finding becomes the verdict.
//!
//! The history contains every write to the test's routes, starting from an empty table, so reading
//! a value that was never written is a violation. Operations are ordered by the positions of their
//! events in the history. The runner records an invocation before it sends the request, and a
//! completion after it receives the response.

mod availability;
mod complete;
mod coverage;
mod effect;
mod ephemeral;
pub(crate) mod fault;
#[cfg(test)]
pub(crate) mod history_builder;
pub(crate) mod limits;
mod linear;
mod node;
mod numbers;
pub(crate) mod operation;
mod order;
mod progress;
pub(crate) mod reception;
mod recovery;
mod replay;
mod retry;
mod set;
#[cfg(test)]
mod simulation;
mod status;
mod table;
mod timeline;
pub(crate) mod tokens;
pub(crate) mod trials;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use effect::Effects;
use fault::Faults;
use timeline::Timeline;

use crate::history::Event;
use crate::report;
use crate::test::{Outcome, Results, Test, Verdict, Workload};

/// The maximum number of violations listed in a verdict. The rest are only counted.
const SHOWN_MAX: usize = 5;

/// The total time limit for the linearizability search across all routes.
const LINEAR_TIMEOUT: Duration = Duration::from_secs(60);

/// The verdicts that can fail merely because the history was truncated.
const NEED_THE_END: [&str; 3] = ["I8", "coverage", "operations"];

/// The invariants that every test must cover, because every test polls each node, writes and reads
/// every route, and sends requests to each proxy.
const IN_EVERY_TEST: [&str; 6] = ["I1", "I2", "I3", "I4", "I5", "I7"];
/// The invariants that a test must also cover if a fault took effect.
const IN_EVERY_FAULT: [&str; 1] = ["I6"];
/// The text appended to a verdict's detail if a required invariant had no events to check.
const UNJUDGED: &str =
    "in this history, although every test should have some; this invariant was not checked";

/// One checker's result for one invariant.
#[derive(Debug, Clone, PartialEq)]
struct Finding {
    /// The invariant (such as `I1`), or the name of a check on the run itself.
    invariant: &'static str,
    outcome: Outcome,
    detail: String,
}

impl Finding {
    fn new(invariant: &'static str, outcome: Outcome, detail: impl Into<String>) -> Finding {
        Finding {
            invariant,
            outcome,
            detail: detail.into(),
        }
    }

    /// Builds a finding that fails and lists the first few violations, if there are any. Otherwise,
    /// the finding passes, or is `NotTested` if nothing was checked.
    fn of(
        invariant: &'static str,
        checked: u64,
        description: &str,
        violations: &[String],
    ) -> Finding {
        match (violations.len(), checked) {
            (0, 0) => Finding::new(invariant, Outcome::NotTested, format!("no {description}")),
            (0, _) => Finding::new(invariant, Outcome::Pass, format!("{checked} {description}")),
            (count, _) => {
                let shown = violations
                    .iter()
                    .take(SHOWN_MAX)
                    .map(String::as_str)
                    .collect::<Vec<_>>()
                    .join("; ");
                let more = if count > SHOWN_MAX {
                    format!("; and {} more", count - SHOWN_MAX)
                } else {
                    String::new()
                };
                Finding::new(
                    invariant,
                    Outcome::Fail,
                    format!("{count} violations: {shown}{more}"),
                )
            }
        }
    }
}

/// Checks a history, and adds the verdicts that the runner recorded.
pub(crate) fn judge(test: &Test, history: &[Event]) -> Results {
    let (operations, mut wrong) = operation::pair(history);
    let effects = Effects::gather(&operations);
    wrong.extend_from_slice(&effects.wrong);
    let timeline = Timeline::build(&effects);
    let faults = Faults::gather(&operations);
    let left = operation::left(&operations);
    let nodes: Vec<u32> = faults
        .survivors(test.nodes)
        .into_iter()
        .filter(|node| !left.contains(node))
        .collect();
    let (lost_of_routes, replayed) = replay::check(&operations, &effects, &timeline);
    let set = set::check(test, &operations, &effects, &nodes);
    let mut availability = availability::check(&operations, &effects, &faults);
    for finding in availability
        .findings
        .iter_mut()
        .filter(|finding| finding.outcome == Outcome::Fail)
    {
        // Stalls are reported for information only. They do not excuse a failure.
        finding.detail.push_str(&complete::describe_worst_stall(
            complete::stalls(history).iter(),
        ));
    }
    let recovery = recovery::check(&operations, &faults, &nodes, complete::stalls(history));
    let numbers = numbers::of(
        &operations,
        &effects,
        &faults,
        &availability,
        &recovery,
        lost_of_routes + set.lost,
    );
    let mut findings = vec![
        Finding::of("history", history.len() as u64, "events", &wrong),
        complete::check(history),
        linear::check(&operations, &effects, LINEAR_TIMEOUT),
        set.finding,
        node::served(&operations, &faults),
        node::digests(&operations),
        table::check(&operations, &effects, &timeline),
        retry::check(&effects),
        watch::check(&operations, &effects, &faults),
        status::check(&operations, &faults, test.nodes),
        recovery.finding,
        recovery.rolling,
        coverage::faults(test, &faults),
        coverage::operations(test, &operations, &faults),
        coverage::traffic(&operations, &faults),
    ];
    findings.extend(order::check(&operations, &effects, &faults));
    findings.extend(replayed);
    findings.extend(progress::check(&operations, &faults, test.nodes));
    findings.extend(reception::check(&operations));
    if test.workload == Workload::Ephemeral {
        findings.push(ephemeral::check(test, &operations));
    }
    findings.extend(availability.findings);
    let mut verdicts = verdicts(findings);
    verdicts.extend(complete::own_verdicts(test, history));
    if complete::check(history).outcome == Outcome::Pass {
        require_own_invariant(&mut verdicts, test.workload);
        must_be_judged(
            &mut verdicts,
            faults.windows.iter().any(|window| window.effect.is_some()),
        );
    }
    Results { verdicts, numbers }
}

/// Checks a history that may be truncated. Verdicts that can fail because of missing events become
/// unknown, and the others are unchanged.
pub(crate) fn judge_again(test: &Test, history: &[Event]) -> Results {
    let mut results = judge(test, history);
    if complete::check(history).outcome != Outcome::Pass {
        let needs_more_events = |verdict: &&mut Verdict| {
            verdict.outcome == Outcome::Fail && NEED_THE_END.contains(&verdict.name.as_str())
        };
        results
            .verdicts
            .iter_mut()
            .filter(needs_more_events)
            .for_each(|verdict| verdict.outcome = Outcome::Unknown);
    }
    results
}

/// Fails the verdict for the workload's main invariant if the history did not test that invariant.
fn require_own_invariant(verdicts: &mut [Verdict], workload: Workload) {
    let own = match workload {
        Workload::Register => "I2",
        Workload::Txn => "I5",
        Workload::Set => "I1",
        Workload::Watch => "I10",
        Workload::Traffic => "I7",
        Workload::Membership => report::MEMBERSHIP,
        // This verdict covers the endpoints, listeners and purges, and fails if none was checked.
        Workload::Endpoints
        | Workload::Listeners
        | Workload::Cache
        | Workload::Deploys
        | Workload::Capacity
        | Workload::Quotas => report::FINAL,
        Workload::Limits => report::LIMITS,
        Workload::Tokens => report::TOKENS,
        Workload::Trials => report::TRIALS,
        Workload::Ephemeral => ephemeral::EPHEMERAL,
    };
    for verdict in verdicts
        .iter_mut()
        .filter(|verdict| verdict.name == own && verdict.outcome == Outcome::NotTested)
    {
        verdict.outcome = Outcome::Fail;
        verdict.detail.push_str("; this workload must test it");
    }
}

/// Marks required invariants as unknown if they were not tested. This is only needed for a complete
/// history, because a truncated history can never pass.
fn must_be_judged(verdicts: &mut [Verdict], had_faults: bool) {
    let must = |name: &str| {
        IN_EVERY_TEST.contains(&name) || (had_faults && IN_EVERY_FAULT.contains(&name))
    };
    for verdict in verdicts
        .iter_mut()
        .filter(|verdict| verdict.outcome == Outcome::NotTested && must(&verdict.name))
    {
        verdict.outcome = Outcome::Unknown;
        verdict.detail = format!("{} {UNJUDGED}", verdict.detail);
    }
}

/// Merges the findings into one verdict per invariant, with the worst outcome and all details.
fn verdicts(findings: Vec<Finding>) -> Vec<Verdict> {
    let mut by_name: BTreeMap<(usize, &str), Vec<Finding>> = BTreeMap::new();
    for finding in findings {
        // Sort numerically (I2 before I10), with checks on the run itself last.
        let order = finding
            .invariant
            .strip_prefix('I')
            .and_then(|number| number.parse().ok())
            .unwrap_or(usize::MAX);
        by_name
            .entry((order, finding.invariant))
            .or_default()
            .push(finding);
    }
    let verdict = |((_, name), mut findings): ((usize, &str), Vec<Finding>)| {
        findings.sort_by_key(|finding| rank(finding.outcome));
        let detail = findings
            .iter()
            .map(|finding| finding.detail.as_str())
            .collect::<Vec<_>>()
            .join(". ");
        Verdict {
            name: name.to_owned(),
            outcome: findings[0].outcome,
            detail,
        }
    };
    by_name.into_iter().map(verdict).collect()
}

/// Returns a sort key that puts the worst outcome first.
fn rank(outcome: Outcome) -> u8 {
    match outcome {
        Outcome::Fail => 0,
        Outcome::Unknown => 1,
        Outcome::Pass => 2,
        Outcome::NotTested => 3,
    }
}

/// Returns the worst outcome. A run passes if all verdicts are `Pass` or `NotTested`, and at least
/// one is `Pass`.
pub(crate) fn overall(results: &Results) -> Outcome {
    results
        .verdicts
        .iter()
        .map(|verdict| verdict.outcome)
        .min_by_key(|outcome| rank(*outcome))
        .unwrap_or(Outcome::NotTested)
}
