//! Checks that the run is meaningful: each requested fault took effect, enough operations succeeded
//! before, during and after the faults, and the proxies received requests during the faults.

use std::collections::BTreeSet;

use super::Finding;
use super::fault::Faults;
use super::operation::Operation;
use crate::history::{Op, Process};
use crate::nemesis::MIX;
use crate::test::{Outcome, Test, Workload};

/// The minimum number of successful client operations in each phase of a test.
const SUCCESSES_MIN: u64 = 10;

/// The minimum number of distinct fault kinds that must take effect in a `mix` run.
const MIX_EFFECTIVE_MIN: usize = 2;

/// The names of the phases that need proxied requests.
const ALL: &str = "in all";
const DURING: &str = "during them";

/// Checks that each requested fault took effect at least once, and that every attempt to heal a
/// fault succeeded.
///
/// `mix` chooses faults at random, and a fault may be skipped because another lane is using its
/// nodes. For the run to count as a mix, at least half of the chosen fault kinds, and no fewer than
/// two, must take effect. Fault kinds that never took effect are listed even if the check passes.
pub(crate) fn faults(test: &Test, faults: &Faults<'_>) -> Finding {
    let requested: Vec<&str> = test
        .nemeses
        .iter()
        .map(String::as_str)
        .filter(|name| *name != "none")
        .collect();
    let drawn: BTreeSet<&str> = faults.windows.iter().map(|window| window.name).collect();
    let effective: BTreeSet<&str> = faults
        .windows
        .iter()
        .filter(|window| window.effect.is_some())
        .map(|window| window.name)
        .collect();
    let took_effect = |requested: &str| {
        if requested == MIX {
            return effective.len() >= MIX_EFFECTIVE_MIN.max(drawn.len().div_ceil(2));
        }
        let same = |name: &str| {
            name == requested
                || name
                    .strip_prefix(requested)
                    .is_some_and(|rest| rest.starts_with('-'))
        };
        faults
            .windows
            .iter()
            .any(|window| window.effect.is_some() && same(window.name))
    };
    let idle = drawn
        .difference(&effective)
        .copied()
        .collect::<Vec<_>>()
        .join(", ");
    let mixed = format!(
        "the mix chose {} fault kinds, of which {} took effect",
        drawn.len(),
        effective.len()
    );
    let describe = |name: &&str| match *name {
        MIX => format!("{mixed}, never {idle}"),
        name => format!("{name} never took effect"),
    };
    let mut never: Vec<String> = requested
        .iter()
        .filter(|name| !took_effect(name))
        .map(describe)
        .collect();
    let unhealed = faults
        .windows
        .iter()
        .filter(|window| window.healing < u64::MAX && window.end == u64::MAX);
    never.extend(unhealed.map(|window| format!("{} was not healed", window.name)));
    let mut finding = Finding::of(
        "coverage",
        requested.len() as u64,
        "requested faults took effect",
        &never,
    );
    if requested.contains(&MIX) && never.is_empty() {
        let idle = if idle.is_empty() {
            String::new()
        } else {
            format!(", never {idle}")
        };
        finding.detail.push_str(&format!(" ({mixed}{idle})"));
    }
    finding
}

/// Checks that enough operations succeeded before the first fault, during the faults, and after the
/// last fault was healed.
pub(crate) fn operations(
    test: &Test,
    operations: &[Operation<'_>],
    faults: &Faults<'_>,
) -> Finding {
    let counted = operations
        .iter()
        .filter(|operation| counts(test, operation));
    let parts = parts(
        counted.map(|operation| operation.invoke.time).collect(),
        faults,
    );
    let enough = parts.iter().all(|(_, count)| *count >= SUCCESSES_MIN);
    let needed = if enough {
        String::new()
    } else {
        format!("; each phase needs at least {SUCCESSES_MIN}")
    };
    let outcome = if enough { Outcome::Pass } else { Outcome::Fail };
    Finding::new(
        "operations",
        outcome,
        format!("succeeded: {}{needed}", describe(&parts)),
    )
}

/// Checks that enough proxied requests were sent during the faults, regardless of their outcome. I6
/// cannot be checked without such requests.
pub(crate) fn traffic(operations: &[Operation<'_>], faults: &Faults<'_>) -> Finding {
    let sent = operations
        .iter()
        .filter(|operation| matches!(operation.invoke.op, Op::Request { .. }));
    let parts = parts(
        sent.map(|operation| operation.invoke.time).collect(),
        faults,
    );
    let enough = parts
        .iter()
        .all(|(part, count)| !matches!(*part, ALL | DURING) || *count >= SUCCESSES_MIN);
    let needed = if enough {
        String::new()
    } else {
        format!("; {SUCCESSES_MIN} are needed {DURING} to judge I6")
    };
    let outcome = if enough { Outcome::Pass } else { Outcome::Fail };
    Finding::new(
        "coverage",
        outcome,
        format!("proxied requests: {}{needed}", describe(&parts)),
    )
}

/// Counts how many of the timestamps fall before, during and after the faults. Returns only the
/// total if there were no faults.
fn parts(times: Vec<u64>, faults: &Faults<'_>) -> Vec<(&'static str, u64)> {
    let count = |from: u64, to: u64| {
        times
            .iter()
            .filter(|time| (from..to).contains(time))
            .count() as u64
    };
    let first = faults
        .windows
        .iter()
        .filter(|window| window.effect.is_some())
        .map(|window| window.begin)
        .min();
    match (first, faults.last_heal()) {
        (None, _) => vec![(ALL, count(0, u64::MAX))],
        (Some(first), None) => vec![
            ("before the faults", count(0, first)),
            (DURING, count(first, u64::MAX)),
        ],
        (Some(first), Some(healed)) => {
            vec![
                ("before the faults", count(0, first)),
                (DURING, count(first, healed)),
                ("after them", count(healed, u64::MAX)),
            ]
        }
    }
}

fn describe(parts: &[(&str, u64)]) -> String {
    parts
        .iter()
        .map(|(part, count)| format!("{count} {part}"))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns true if the operation shows that the cluster works. Polls and background requests only
/// show that one node or its proxy responds.
fn counts(test: &Test, operation: &Operation<'_>) -> bool {
    let client = matches!(operation.invoke.process, Process::Client(_));
    let works = match operation.op() {
        Op::Poll { .. }
        | Op::Status { .. }
        | Op::Ready { .. }
        | Op::Watch { .. }
        | Op::Membership { .. } => false,
        Op::Request { .. } => test.workload == Workload::Traffic,
        _ => true,
    };
    client && operation.is_ok() && works
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, read, refused, register, verdict};
    use crate::history::Kind;
    use crate::test::{Outcome, Test, Workload};

    fn reads(history: &mut HistoryBuilder, count: u64) {
        for _ in 0..count {
            history.ok(0, read(1, 0, None));
        }
    }

    fn requests(history: &mut HistoryBuilder, count: u64) {
        for _ in 0..count {
            history.ok(1, refused(1, 404, Some(0)));
        }
    }

    #[test]
    fn proxies_must_receive_requests_during_faults() {
        for (counts, outcome, words) in [
            (
                [10, 10, 10],
                Outcome::Pass,
                "proxied requests: 10 before the faults, 10 during them, 10 after them",
            ),
            ([0, 10, 0], Outcome::Pass, "0 before the faults"),
            (
                [10, 9, 10],
                Outcome::Fail,
                "9 during them, 10 after them; 10 are needed during them to judge I6",
            ),
        ] {
            let mut history = HistoryBuilder::new();
            requests(&mut history, counts[0]);
            history.fault("kill", &[1]);
            requests(&mut history, counts[1]);
            history.heal("kill", &[1]);
            requests(&mut history, counts[2]);
            history.is("coverage", outcome, words);
        }
    }

    #[test]
    fn background_requests_do_not_count_as_operations() {
        let mut history = HistoryBuilder::new();
        requests(&mut history, 20);
        history.is("operations", Outcome::Fail, "0 in all");
        let traffic = Test {
            workload: Workload::Traffic,
            ..register()
        };
        assert_eq!(
            verdict(
                &crate::check::judge(&traffic, &history.events),
                "operations"
            )
            .0,
            Outcome::Pass
        );
    }

    #[test]
    fn each_requested_fault_must_take_effect() {
        let test = Test {
            nemeses: vec!["kill".to_owned(), "partition".to_owned()],
            ..register()
        };
        let judged = |history: &HistoryBuilder| {
            verdict(&crate::check::judge(&test, &history.events), "coverage")
        };
        let mut history = HistoryBuilder::new();
        requests(&mut history, 10);
        history.fault("kill-leader", &[1]);
        requests(&mut history, 10);
        history
            .heal("kill-leader", &[1])
            .nemesis("partition", &[1], false, Kind::Fail);
        history.nemesis("partitioned", &[1], false, Kind::Ok);
        let (outcome, detail) = judged(&history);
        assert!(
            outcome == Outcome::Fail && detail.contains("partition never took effect"),
            "{detail}"
        );
        history.fault("partition", &[1]);
        requests(&mut history, 10);
        assert_eq!(judged(&history).0, Outcome::Pass);
        let (outcome, detail) = judged(history.nemesis("partition", &[1], true, Kind::Fail));
        assert!(
            outcome == Outcome::Fail && detail.contains("partition was not healed"),
            "{detail}"
        );
    }

    #[test]
    fn enough_succeeds_before_during_and_after() {
        for (counts, outcome) in [
            ([10, 10, 10], Outcome::Pass),
            ([9, 10, 10], Outcome::Fail),
            ([10, 9, 10], Outcome::Fail),
            ([10, 10, 9], Outcome::Fail),
        ] {
            let mut history = HistoryBuilder::new();
            reads(&mut history, counts[0]);
            history.fault("kill", &[1]);
            reads(&mut history, counts[1]);
            history.heal("kill", &[1]);
            reads(&mut history, counts[2]);
            history.is("operations", outcome, &format!("{} after them", counts[2]));
        }
        let mix = Test {
            nemeses: vec!["mix".to_owned()],
            ..register()
        };
        let mut history = HistoryBuilder::new();
        requests(&mut history, 10);
        for (fault, outcome) in [
            ("kill-all", Outcome::Fail),
            ("kill-all", Outcome::Fail),
            ("loss", Outcome::Pass),
        ] {
            history.fault(fault, &[1]);
            requests(&mut history, 10);
            history.heal(fault, &[1]);
            requests(&mut history, 10);
            assert_eq!(
                verdict(&crate::check::judge(&mix, &history.events), "coverage").0,
                outcome
            );
        }
        // Two fault kinds out of five is less than half, but three is enough.
        for missed in ["kill-majority", "pause-leader", "stuck-disk"] {
            history.nemesis(missed, &[1], false, Kind::Fail);
        }
        let judged = |history: &HistoryBuilder| {
            verdict(&crate::check::judge(&mix, &history.events), "coverage")
        };
        let (outcome, detail) = judged(&history);
        assert!(
            outcome == Outcome::Fail
                && detail.contains("never kill-majority, pause-leader, stuck-disk"),
            "{detail}"
        );
        history.fault("stuck-disk", &[1]);
        requests(&mut history, 10);
        let (outcome, detail) = judged(history.heal("stuck-disk", &[1]));
        let named = "the mix chose 5 fault kinds, of which 3 took effect, never kill-majority, \
                     pause-leader";
        assert!(
            outcome == Outcome::Pass && detail.contains(named),
            "{detail}"
        );
        let mut history = HistoryBuilder::new();
        reads(&mut history, 3);
        history.is(
            "operations",
            Outcome::Fail,
            "3 in all; each phase needs at least 10",
        );
    }
}
