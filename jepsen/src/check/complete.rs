//! Checks that the history is complete. A truncated history may lack the events that would reveal
//! data loss, so it must not pass.
//!
//! A run records an end event after the final read of every key at every node. The end event
//! contains the number of preceding events, a checksum of their lines, and the verdicts that only
//! the runner can determine. If any of these is missing, the result is unknown.

use super::Finding;
use super::recovery::seconds;
use crate::history::{Event, Op, Stall};
use crate::report;
use crate::test::{Outcome, Test, Verdict, Workload};

/// The verdicts that the runner must record in every test.
pub(super) const REQUIRED: [&str; 3] = [report::FINAL, report::NODES, report::PHASES];

/// Checks that the last event is the end event, and that its count and checksum match the preceding
/// events.
pub(crate) fn check(history: &[Event]) -> Finding {
    let unknown = |detail: String| Finding::new("complete", Outcome::Unknown, detail);
    let Some((
        Event {
            index,
            op: Op::End { seal, .. },
            ..
        },
        before,
    )) = history.split_last()
    else {
        let count = history.len();
        return unknown(format!(
            "the history was cut short: after {count} events, the end event is missing"
        ));
    };
    let count = before.len() as u64;
    let missing = index.saturating_sub(count);
    let Some(named) = seal else {
        return unknown("the end event has no event count or checksum".to_owned());
    };
    if missing > 0 {
        return unknown(format!("{missing} events are missing before the end"));
    }
    if named.events != count {
        return unknown(format!(
            "the end event does not match: it records {} events, but there are {count}",
            named.events
        ));
    }
    let found = report::seal(before).crc32c;
    if named.crc32c != found {
        let named = named.crc32c;
        return unknown(format!(
            "the end event does not match: it records the checksum {named:08x}, but the actual \
             checksum is {found:08x}"
        ));
    }
    Finding::new(
        "complete",
        Outcome::Pass,
        format!("{count} events, followed by the end event"),
    )
}

/// Returns the verdicts that the runner recorded in the end event. A required verdict that is
/// missing is reported as unknown.
pub(crate) fn own_verdicts(test: &Test, history: &[Event]) -> Vec<Verdict> {
    let Some(Op::End { verdicts, .. }) = history.last().map(|last| &last.op) else {
        return Vec::new();
    };
    let mut own = verdicts.clone();
    let membership = (test.workload == Workload::Membership).then_some(report::MEMBERSHIP);
    let limits = (test.workload == Workload::Limits).then_some(report::LIMITS);
    let tokens = (test.workload == Workload::Tokens).then_some(report::TOKENS);
    let trials = (test.workload == Workload::Trials).then_some(report::TRIALS);
    let of_workload = membership.or(limits).or(tokens).or(trials);
    for name in REQUIRED.into_iter().chain(of_workload) {
        let recorded = verdicts.iter().find(|verdict| verdict.name == name);
        if recorded.is_none_or(|recorded| {
            recorded.outcome == Outcome::NotTested && REQUIRED.contains(&name)
        }) {
            own.retain(|verdict| verdict.name != name);
            let detail = "this verdict is required, but missing from the end event".to_owned();
            own.push(Verdict {
                name: name.to_owned(),
                outcome: Outcome::Unknown,
                detail,
            });
        }
    }
    own
}

/// Returns the periods in which the operating system did not schedule the suite's process.
pub(crate) fn stalls(history: &[Event]) -> &[Stall] {
    match history.last().map(|last| &last.op) {
        Some(Op::End { stalls, .. }) => stalls,
        _ => &[],
    }
}

/// Describes the longest of `stalls`, as a suffix for a finding's detail.
pub(super) fn describe_worst_stall<'a>(stalls: impl Iterator<Item = &'a Stall>) -> String {
    let Some(worst) = stalls.max_by_key(|stall| stall.length) else {
        return String::new();
    };
    let length = seconds(worst.length) * 1e3;
    let begin = seconds(worst.begin);
    format!("; the suite was not scheduled for up to {length:.0} ms (at {begin:.1} s)")
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{
        HistoryBuilder, poll, read, refused, register, request, verdict, write,
    };
    use super::*;
    use crate::history::Kind;

    #[test]
    fn a_history_without_its_end_does_not_pass() {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .ok(0, read(1, 1, Some((1, 10))));
        history.is("complete", Outcome::Unknown, "cut short: after 4 events");
        history.over().is(
            "complete",
            Outcome::Pass,
            "4 events, followed by the end event",
        );
        // A history with events after the end event, or with missing events, is not complete.
        let mut longer = HistoryBuilder::new();
        longer.over().ok(0, write(&[(1, 10)], 1)).is(
            "complete",
            Outcome::Unknown,
            "the end event is missing",
        );
        history.events.remove(1);
        history.is("complete", Outcome::Unknown, "1 events are missing");
    }

    #[test]
    fn truncated_history_is_unknown_unless_it_shows_a_violation() {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .fault("kill-leader", &[1]);
        let judged = |history: &HistoryBuilder| {
            crate::check::overall(&crate::check::judge_again(&register(), &history.events))
        };
        assert_eq!(judged(&history), Outcome::Unknown);
        history.ok(1, read(1, 0, None));
        assert_eq!(judged(&history), Outcome::Fail);
        // A complete history with too few operations fails.
        let mut whole = HistoryBuilder::new();
        assert_eq!(
            judged(whole.ok(0, write(&[(1, 10)], 1)).over()),
            Outcome::Fail
        );
    }

    #[test]
    fn verdicts_of_the_runner_count() {
        let mut history = HistoryBuilder::new();
        let own = Verdict {
            name: "nodes".to_owned(),
            outcome: Outcome::Fail,
            detail: "node 2 has ended".to_owned(),
        };
        history
            .ok(0, write(&[(1, 10)], 1))
            .over_with(vec![own], Vec::new())
            .is("nodes", Outcome::Fail, "node 2");
    }

    /// Builds a history that passes.
    fn sound() -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        history
            .begin(0, 1, &write(&[(1, 10)], 1))
            .ok(1, refused(1, 404, Some(0)))
            .end(0, 1, Kind::Ok, write(&[(1, 10)], 1));
        history
            .ok(2, poll(1, "a", 1))
            .run(2, 2, Kind::Ok, poll(1, "a", 1));
        for _ in 0..12 {
            history
                .ok(0, read(1, 1, Some((1, 10))))
                .ok(1, request(1, 1, 10));
        }
        history
    }

    #[test]
    fn missing_required_verdict_is_unknown() {
        let membership = Test {
            workload: Workload::Membership,
            ..register()
        };
        let mut whole = sound();
        whole.over();
        assert_eq!(
            crate::check::overall(&crate::check::judge_again(&register(), &whole.events)),
            Outcome::Pass
        );
        for (test, names) in [
            (register(), REQUIRED.to_vec()),
            (membership, [&REQUIRED[..], &[report::MEMBERSHIP]].concat()),
        ] {
            for name in names {
                for recorded in [None, Some(Outcome::NotTested)] {
                    // An untested membership verdict counts as a failure. That case is checked
                    // below.
                    if name == report::MEMBERSHIP && recorded.is_some() {
                        continue;
                    }
                    let mut history = HistoryBuilder::new();
                    history.events.clone_from(&whole.events);
                    let Some(Op::End { verdicts, .. }) =
                        history.events.last_mut().map(|last| &mut last.op)
                    else {
                        panic!("no end")
                    };
                    verdicts.retain(|verdict| verdict.name != name);
                    verdicts.extend(recorded.map(|outcome| Verdict {
                        name: name.to_owned(),
                        outcome,
                        detail: String::new(),
                    }));
                    let results = crate::check::judge_again(&test, &history.events);
                    let (outcome, detail) = verdict(&results, name);
                    assert!(
                        outcome == Outcome::Unknown
                            && detail.contains("missing from the end event"),
                        "{name}: {detail}"
                    );
                    assert_eq!(
                        results
                            .verdicts
                            .iter()
                            .filter(|verdict| verdict.name == name)
                            .count(),
                        1
                    );
                }
            }
        }
    }

    #[test]
    fn the_workload_tokens_is_unknown_without_its_verdict() {
        let test = Test {
            workload: Workload::Tokens,
            ..register()
        };
        let results = crate::check::judge(&test, &sound().over().events);
        assert_eq!(verdict(&results, report::TOKENS).0, Outcome::Unknown);
    }

    #[test]
    fn the_workload_membership_fails_without_a_change_of_members() {
        let untested = Verdict {
            name: report::MEMBERSHIP.to_owned(),
            outcome: Outcome::NotTested,
            detail: String::new(),
        };
        let mut history = sound();
        history.over_with(vec![untested], Vec::new());
        let results = crate::check::judge(
            &Test {
                workload: Workload::Membership,
                ..register()
            },
            &history.events,
        );
        assert_eq!(verdict(&results, report::MEMBERSHIP).0, Outcome::Fail);
    }

    type Chosen = fn(&Op) -> bool;

    #[test]
    fn required_invariant_without_relevant_events_is_unknown() {
        let polls = |op: &Op| matches!(op, Op::Poll { .. });
        let requests = |op: &Op| matches!(op, Op::Request { .. });
        let reads = |op: &Op| matches!(op, Op::Read { .. });
        let without: [(Chosen, &str, &str); 4] = [
            (polls, "I4", "no digests compared"),
            (requests, "I5", "no proxied responses"),
            (requests, "I7", "no requests served while the table changed"),
            (reads, "I1", "no "),
        ];
        for (left_out, name, words) in without {
            let mut history = sound();
            history.events.retain(|event| !left_out(&event.op));
            history
                .events
                .iter_mut()
                .zip(0..)
                .for_each(|(event, index)| event.index = index);
            history.is(name, Outcome::NotTested, words);
            history.over().is("complete", Outcome::Pass, "");
            history.is(name, Outcome::Unknown, words);
        }
        // I6 is required only if a fault took effect.
        let mut history = sound();
        history.over().is("I6", Outcome::NotTested, "");
        let mut history = sound();
        history.fault("loss", &[1]).heal("loss", &[1]).over().is(
            "I6",
            Outcome::Unknown,
            "no requests served during faults",
        );
    }
}
