//! Checks watches (I10): every revision arrives exactly once and in order, and a stream can be
//! resumed.
//!
//! A stream must begin immediately after the revision that the client specified, and must have no
//! gaps or duplicates. Each revision must have the same digest as in other streams and polls, and
//! must contain the changes made by the write that created it. The invariant counts as tested only
//! if the history contains a resumed stream.

use std::collections::HashMap;

use super::Finding;
use super::effect::{Effect, Effects};
use super::fault::Faults;
use super::operation::Operation;
use crate::history::{Delivery, Op, Process, WatchEnd, Watched};
use crate::nemesis::Fault;
use crate::test::Outcome;

/// The number of recent revisions from which a watch must be resumable. Nodes keep up to 10,000,
/// but fewer if the revisions are large.
const KEPT_REVISIONS_MIN: u64 = 1_000;

/// Checks all streams of a history.
pub(super) fn check(
    operations: &[Operation<'_>],
    effects: &Effects<'_>,
    faults: &Faults<'_>,
) -> Finding {
    let mut contents = Contents::new(operations, effects);
    let mut violations = Vec::new();
    let mut delivered = 0;
    for operation in operations {
        let Op::Watch { after, until, seen } = operation.op() else {
            continue;
        };
        let mut problems = Vec::new();
        if let Some(watched) = seen {
            delivered += watched.deliveries.len() as u64;
            problems.extend(check_order(*after, watched));
            problems.extend(
                watched
                    .deliveries
                    .iter()
                    .filter_map(|delivery| contents.check(delivery)),
            );
        }
        let last = seen
            .as_ref()
            .and_then(|watched| watched.deliveries.last())
            .map_or(*after, |last| last.revision);
        match seen.as_ref().map(|watched| watched.end) {
            Some(WatchEnd::Malformed) => {
                problems.push(format!("sent a malformed message after revision {last}"))
            }
            Some(WatchEnd::Gone) if may_be_gone(last, operation, effects, faults) => {}
            Some(WatchEnd::Gone) => {
                problems.push(format!("cannot continue after the recent revision {last}"))
            }
            Some(WatchEnd::Closed) | None => {
                problems.extend(
                    until
                        .filter(|until| last < *until)
                        .map(|until| format!("did not deliver revision {until}")),
                );
            }
        }
        let place = operation.place();
        violations.extend(
            problems
                .iter()
                .map(|problem| format!("the watch after revision {after} ({place}) {problem}")),
        );
    }
    let (resumed, across_faults) = count_resumptions(operations, faults);
    let description = format!(
        "revisions delivered by watches, which resumed {resumed} times, {across_faults} times \
         across a fault"
    );
    let had_faults = faults.windows.iter().any(|window| window.effect.is_some());
    let is_tested = if had_faults {
        across_faults > 0
    } else {
        resumed > 0
    };
    if violations.is_empty() && !is_tested {
        let detail = if delivered == 0 {
            "no watch delivered a revision".to_owned()
        } else {
            format!("{delivered} {description}")
        };
        return Finding::new("I10", Outcome::NotTested, detail);
    }
    Finding::of("I10", delivered, &description, &violations)
}

/// Returns the first gap, repetition or reordering in a stream.
fn check_order(after: u64, watched: &Watched) -> Option<String> {
    let mut previous = after;
    for delivery in &watched.deliveries {
        if previous.checked_add(1) != Some(delivery.revision) {
            return Some(format!(
                "delivered revision {} after {previous}",
                delivery.revision
            ));
        }
        previous = delivery.revision;
    }
    None
}

/// Returns true if the node may have dropped the revision after `last` from its history.
fn may_be_gone(
    last: u64,
    watch: &Operation<'_>,
    effects: &Effects<'_>,
    faults: &Faults<'_>,
) -> bool {
    // The history also has a size limit in bytes, but only this fault reaches that limit.
    let had_huge_change = faults
        .windows
        .iter()
        .any(|window| window.name == Fault::HugeChange.name());
    let earlier = effects
        .all
        .iter()
        .filter(|effect| effect.begin < watch.finish());
    let newest = earlier
        .filter_map(|effect| effect.revision)
        .max()
        .unwrap_or(0);
    had_huge_change || newest.saturating_sub(last) > KEPT_REVISIONS_MIN
}

/// Returns the number of times clients resumed a stream, and how many of those resumptions spanned
/// a fault.
fn count_resumptions(operations: &[Operation<'_>], faults: &Faults<'_>) -> (u64, u64) {
    // The start time and last revision of each client's previous stream.
    let mut previous: HashMap<Process, (u64, u64)> = HashMap::new();
    let mut resumed = 0;
    let mut across_faults = 0;
    for operation in operations {
        let Op::Watch {
            after,
            until: None,
            seen: Some(watched),
        } = operation.op()
        else {
            continue;
        };
        let Some(last) = watched.deliveries.last() else {
            continue;
        };
        let now = operation.invoke.time;
        if let Some((began, position)) =
            previous.insert(operation.invoke.process, (now, last.revision))
            && position == *after
        {
            let mut effective = faults
                .windows
                .iter()
                .filter(|window| window.effect.is_some());
            resumed += 1;
            across_faults +=
                u64::from(effective.any(|window| window.begin <= now && began <= window.end));
        }
    }
    (resumed, across_faults)
}

/// The known digest and write of each revision.
struct Contents<'a> {
    digests: HashMap<u64, &'a str>,
    writes: HashMap<u64, &'a Effect<'a>>,
    effects: &'a Effects<'a>,
}

impl<'a> Contents<'a> {
    fn new(operations: &[Operation<'a>], effects: &'a Effects<'a>) -> Contents<'a> {
        let digests = operations
            .iter()
            .filter_map(|operation| match operation.op() {
                Op::Poll { seen: Some(polled) } => Some((polled.revision, polled.digest.as_str())),
                _ => None,
            });
        let writes = effects
            .all
            .iter()
            .filter_map(|effect| Some((effect.revision?, effect)));
        Contents {
            digests: digests.collect(),
            writes: writes.collect(),
            effects,
        }
    }

    /// Describes how a delivery contradicts the rest of the history, or returns `None` if it is
    /// consistent.
    fn check(&mut self, delivery: &'a Delivery) -> Option<String> {
        let Delivery {
            revision,
            digest,
            writes,
        } = delivery;
        let known = *self.digests.entry(*revision).or_insert(digest);
        if known != digest {
            return Some(format!(
                "delivered revision {revision} with digest {digest} instead of {known}"
            ));
        }
        if let Some(effect) = self.writes.get(revision)
            && (effect.writes.len() != writes.len()
                || !effect.writes.iter().all(|write| writes.contains(write)))
        {
            return Some(format!(
                "delivered revision {revision} with {writes:?} instead of {}",
                effect.name()
            ));
        }
        let is_possible = |key, value| {
            self.effects
                .writer(key, value)
                .is_some_and(|at| self.effects.all[at].possible)
        };
        let (key, value) = writes
            .iter()
            .find(|(key, value)| !is_possible(*key, *value))?;
        Some(format!(
            "delivered revision {revision} with {key}={value}, which no write can have stored"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, poll, register, verdict, write};
    use super::*;
    use crate::history::Kind;
    use crate::test::{Test, Workload};

    fn delivery(revision: u64) -> Delivery {
        Delivery {
            revision,
            digest: format!("d{revision}"),
            writes: vec![(1, revision * 10)],
        }
    }

    fn stream(after: u64, until: Option<u64>, deliveries: Vec<Delivery>, end: WatchEnd) -> Op {
        Op::Watch {
            after,
            until,
            seen: Some(Watched { deliveries, end }),
        }
    }

    fn watch(after: u64, revisions: &[u64]) -> Op {
        stream(
            after,
            None,
            revisions.iter().copied().map(delivery).collect(),
            WatchEnd::Closed,
        )
    }

    /// Returns a history of four writes and a stream that delivered the first two.
    fn history() -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        for revision in 1..=4 {
            history.ok(0, write(&[(1, revision * 10)], revision));
        }
        history.ok(0, poll(3, "d3", 1)).ok(1, watch(0, &[1, 2]));
        history
    }

    #[test]
    fn a_resumed_stream_continues_exactly() {
        let only = |delivery| stream(2, None, vec![delivery], WatchEnd::Closed);
        for (op, outcome, words) in [
            (
                watch(2, &[3, 4]),
                Outcome::Pass,
                "4 revisions delivered by watches, which resumed 1 times",
            ),
            (watch(2, &[]), Outcome::NotTested, "resumed 0 times"),
            (watch(2, &[4]), Outcome::Fail, "revision 4 after 2"),
            (watch(2, &[2, 3]), Outcome::Fail, "revision 2 after 2"),
            (watch(2, &[3, 4, 3]), Outcome::Fail, "revision 3 after 4"),
            (watch(2, &[3, 4, 5]), Outcome::Fail, "1=50, which no write"),
            (
                only(Delivery {
                    digest: "x".to_owned(),
                    ..delivery(3)
                }),
                Outcome::Fail,
                "digest x instead of d3",
            ),
            (
                only(Delivery {
                    writes: Vec::new(),
                    ..delivery(3)
                }),
                Outcome::Fail,
                "with [] instead of the write of 1=30",
            ),
            (
                stream(2, Some(4), vec![delivery(3)], WatchEnd::Closed),
                Outcome::Fail,
                "did not deliver revision 4",
            ),
            (
                stream(2, None, Vec::new(), WatchEnd::Gone),
                Outcome::Fail,
                "recent revision 2",
            ),
            (
                stream(2, None, Vec::new(), WatchEnd::Malformed),
                Outcome::Fail,
                "malformed",
            ),
        ] {
            history().ok(1, op).is("I10", outcome, words);
        }
        let refused = stream(2, Some(4), Vec::new(), WatchEnd::Closed);
        history().run(1, 1, Kind::Fail, refused).is(
            "I10",
            Outcome::Fail,
            "did not deliver revision 4",
        );
    }

    #[test]
    fn an_old_revision_may_be_gone() {
        let mut history = history();
        history
            .ok(1, watch(2, &[3]))
            .ok(0, write(&[(1, 7)], 20_000));
        history
            .ok(1, stream(3, None, Vec::new(), WatchEnd::Gone))
            .is("I10", Outcome::Pass, "");
    }

    #[test]
    fn a_test_with_faults_needs_a_resumption_across_one() {
        let mut history = history();
        history
            .ok(1, watch(2, &[3]))
            .fault("kill", &[1])
            .heal("kill", &[1]);
        history.is("I10", Outcome::NotTested, "0 times across a fault");
        history
            .ok(1, watch(3, &[4]))
            .is("I10", Outcome::Pass, "1 times across a fault");
    }

    #[test]
    fn a_workload_fails_if_its_own_invariant_was_not_tested() {
        let mut history = HistoryBuilder::new();
        history.over();
        for (workload, name) in [
            (Workload::Watch, "I10"),
            (Workload::Register, "I2"),
            (Workload::Txn, "I5"),
            (Workload::Traffic, "I7"),
        ] {
            let results = crate::check::judge(
                &Test {
                    workload,
                    ..register()
                },
                &history.events,
            );
            let (outcome, detail) = verdict(&results, name);
            assert!(
                outcome == Outcome::Fail && detail.contains("must test"),
                "{name}: {detail}"
            );
        }
        history.is("I10", Outcome::NotTested, "no watch");
    }
}
