//! Checks recovery (I8). After all faults are healed, the cluster must accept writes and every node
//! must serve linearizable reads within a time limit.
//!
//! Faults may overlap, so recovery is measured from the moment when no fault is active. A recovery
//! is skipped if the next fault began before the recovery was complete. The last recovery is always
//! checked.

use std::collections::BTreeSet;

use super::fault::{Faults, Window};
use super::operation::Operation;
use super::{Finding, complete};
use crate::history::{Key, Op, Stall};

/// The maximum recovery time, in nanoseconds.
const RECOVERY_NANOS_MAX: u64 = 30_000_000_000;

/// The maximum time without a successful write during a rolling restart.
const ROLLING_GAP_SECONDS_MAX: f64 = 0.2;

/// The findings and timings of the recovery check. Times are in seconds and are sorted.
pub(crate) struct Recovery {
    pub(super) finding: Finding,
    /// For each recovery, the time from the end of the faults until a write had succeeded and every
    /// node had served a read.
    pub(crate) times: Vec<f64>,
    /// The longest time without a successful write around each period of faults.
    pub(crate) write_gaps: Vec<f64>,
    /// The longest write gap during any rolling restart or upgrade, or `None` if there was none.
    pub(crate) rolling_gap: Option<f64>,
    pub(super) rolling: Finding,
}

/// Measures each recovery, and checks that it was fast enough and that the last one completed.
pub(crate) fn check(
    operations: &[Operation<'_>],
    faults: &Faults<'_>,
    nodes: &[u32],
    stalls: &[Stall],
) -> Recovery {
    let spans = spans(faults);
    let is_read_or_write =
        |op: &Op| matches!(op, Op::Read { .. } | Op::ReadAll { .. } | Op::Write { .. });
    let succeeded = operations
        .iter()
        .filter(|operation| operation.is_ok() && is_read_or_write(operation.op()));
    let mut responses: Vec<(u64, &Operation<'_>)> = succeeded
        .filter_map(|operation| Some((operation.end?.time, operation)))
        .collect();
    responses.sort_by_key(|(time, _)| *time);
    let mut violations = Vec::new();
    let mut times = Vec::new();
    for (at, (_, healed)) in spans.iter().enumerate() {
        let next = spans.get(at + 1).map(|(begin, _)| *begin);
        match recovered(&responses, nodes, *healed, next) {
            Ok(when) => {
                let took = when - healed;
                times.push(seconds(took));
                if took > RECOVERY_NANOS_MAX {
                    violations.push(format!(
                        "{:.1} s from the end of the faults at {:.1} s",
                        seconds(took),
                        seconds(*healed)
                    ));
                }
            }
            Err(missing) if next.is_none() => {
                violations.push(format!(
                    "after the last fault, healed at {:.1} s: {missing}",
                    seconds(*healed)
                ));
            }
            Err(_) => {}
        }
    }
    violations.extend(unread(
        operations,
        spans.last().map_or(u64::MAX, |(_, healed)| *healed),
    ));
    let finding = Finding::of("I8", times.len() as u64, "recoveries in time", &violations);
    times.sort_by(f64::total_cmp);
    let write_gaps = write_gaps(operations, &spans);
    let (rolling_gap, rolling) = rolling_restarts(operations, faults, stalls);
    Recovery {
        finding,
        times,
        write_gaps,
        rolling_gap,
        rolling,
    }
}

/// Checks that writes continue during rolling restarts that do not overlap another fault. Writes
/// should continue because each node transfers leadership before it stops. Scheduling stalls are
/// reported, but do not excuse a gap.
fn rolling_restarts(
    operations: &[Operation<'_>],
    faults: &Faults<'_>,
    stalls: &[Stall],
) -> (Option<f64>, Finding) {
    let rolling =
        |window: &&Window<'_>| window.effect.is_some() && window.name.starts_with("rolling");
    let alone = |window: &&Window<'_>| {
        !faults
            .windows
            .iter()
            .any(|other| other.begin != window.begin && other.overlaps(window.begin, window.end))
    };
    let ended = faults
        .windows
        .iter()
        .filter(rolling)
        .filter(alone)
        .filter(|window| window.end < u64::MAX);
    let spans: Vec<(u64, u64)> = ended.map(|window| (window.begin, window.end)).collect();
    let gaps = write_gaps(operations, &spans);
    let too_long = gaps.iter().filter(|gap| **gap > ROLLING_GAP_SECONDS_MAX);
    let too_long: Vec<String> = too_long
        .map(|gap| format!("no write for {:.0} ms", gap * 1e3))
        .collect();
    let mut finding = Finding::of(
        "rolling",
        gaps.len() as u64,
        "rolling restarts with writes going on",
        &too_long,
    );
    if let Some(greatest) = gaps.last() {
        finding.detail.push_str(&format!(
            ", longest time without a write {:.0} ms",
            greatest * 1e3
        ));
    }
    let meets = |stall: &&Stall| {
        spans.iter().any(|(begin, end)| {
            stall.begin <= *end && *begin <= stall.begin.saturating_add(stall.length)
        })
    };
    finding
        .detail
        .push_str(&complete::describe_worst_stall(stalls.iter().filter(meets)));
    (gaps.last().copied(), finding)
}

/// Returns the disjoint periods in which any fault was active. A fault that needs no healing, such
/// as a leader transfer, ends when it takes effect.
fn spans(faults: &Faults<'_>) -> Vec<(u64, u64)> {
    let mut on: Vec<(u64, u64)> = faults
        .windows
        .iter()
        .filter_map(|window| {
            Some((
                window.begin,
                if window.end == u64::MAX {
                    window.effect?
                } else {
                    window.end
                },
            ))
        })
        .collect();
    on.sort_unstable();
    let mut spans: Vec<(u64, u64)> = Vec::new();
    for (begin, end) in on {
        match spans.last_mut() {
            Some((_, last)) if begin <= *last => *last = end.max(*last),
            _ => spans.push((begin, end)),
        }
    }
    spans
}

/// Returns the time by which a write had succeeded and every node had served a read, counting only
/// operations that began after `healed`. The error lists the operations that were still missing
/// when the `next` fault began or the history ended. `responses` must be sorted by time.
fn recovered(
    responses: &[(u64, &Operation<'_>)],
    nodes: &[u32],
    healed: u64,
    next: Option<u64>,
) -> Result<u64, String> {
    let mut waited: BTreeSet<u32> = nodes.iter().copied().collect();
    let mut wrote = false;
    let from = responses.partition_point(|(time, _)| *time < healed);
    let until_next = responses[from..]
        .iter()
        .take_while(|(time, _)| next.is_none_or(|next| *time <= next));
    for (time, operation) in until_next.filter(|(_, operation)| operation.invoke.time >= healed) {
        match (operation.op(), operation.node()) {
            (Op::Write { .. }, _) => wrote = true,
            (_, Some(node)) => {
                waited.remove(&node);
            }
            _ => {}
        }
        if wrote && waited.is_empty() {
            return Ok(*time);
        }
    }
    let mut missing: Vec<String> = waited
        .iter()
        .map(|node| format!("no read at node {node}"))
        .collect();
    if !wrote {
        missing.insert(0, "no write".to_owned());
    }
    Err(format!("{} succeeded", missing.join(", ")))
}

/// Returns a violation if any route was read earlier in the test but was never read successfully
/// after the last fault.
fn unread(operations: &[Operation<'_>], healed: u64) -> Option<String> {
    let mut requested: BTreeSet<Key> = BTreeSet::new();
    let mut succeeded: BTreeSet<Key> = BTreeSet::new();
    for operation in operations {
        match operation.op() {
            Op::Read { keys, .. } if operation.invoke.time >= healed && operation.is_ok() => {
                succeeded.extend(keys)
            }
            Op::Read { keys, .. } => requested.extend(keys),
            Op::ReadAll { seen: Some(_) } if operation.invoke.time >= healed => return None,
            _ => {}
        }
    }
    let missing: Vec<String> = requested
        .difference(&succeeded)
        .map(Key::to_string)
        .collect();
    let lacks = healed < u64::MAX && !missing.is_empty();
    lacks.then(|| {
        format!(
            "after the last fault, no read succeeded for route {}",
            missing.join(", ")
        )
    })
}

/// Returns the longest time without a successful write for each span. Skips spans that have no gap
/// to measure.
fn write_gaps(operations: &[Operation<'_>], spans: &[(u64, u64)]) -> Vec<f64> {
    let is_write = |operation: &&Operation<'_>| {
        operation.is_ok() && matches!(operation.op(), Op::Write { .. })
    };
    let mut ends: Vec<u64> = operations
        .iter()
        .filter(is_write)
        .filter_map(|operation| Some(operation.end?.time))
        .collect();
    ends.sort_unstable();
    let gap = |&(begin, end): &(u64, u64)| {
        let from = ends.partition_point(|time| *time < begin).saturating_sub(1);
        let to = (ends.partition_point(|time| *time <= end) + 1).min(ends.len());
        ends.get(from..to)?
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .map(seconds)
    };
    let mut gaps: Vec<f64> = spans.iter().filter_map(gap).collect();
    gaps.sort_by(f64::total_cmp);
    gaps
}

/// Converts nanoseconds to seconds.
#[expect(
    clippy::cast_precision_loss,
    reason = "a test's times are far below a thousand times 2^53 ns"
)]
pub(super) fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, read, register, write};
    use crate::history::{Kind, Stall};
    use crate::test::Outcome;

    /// Builds a history with a write and a 2 s fault. `after` adds events once the fault is healed.
    fn after_a_fault(after: impl Fn(&mut HistoryBuilder)) -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .ok(0, read(1, 1, Some((1, 10))))
            .wait(1_000)
            .fault("kill", &[1])
            .wait(2_000)
            .heal("kill", &[1]);
        after(&mut history);
        history
    }

    fn number(history: &HistoryBuilder, name: &str) -> Option<f64> {
        let results = crate::check::judge(&register(), &history.events);
        results
            .numbers
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, number)| *number)
    }

    #[test]
    fn recovery_lasts_until_a_write_and_a_read_at_every_node() {
        let history = after_a_fault(|history| {
            history.wait(100).ok(1, write(&[(1, 20)], 2)).wait(300);
            for node in 1..=3 {
                history.run(2, node, Kind::Ok, read(1, 2, Some((2, 20))));
            }
        });
        history.is("I8", Outcome::Pass, "1 recoveries in time");
        let close = |name: &str, seconds: f64| {
            let measured = number(&history, name).expect("measured");
            assert!((measured - seconds).abs() < 0.02, "{name}: {measured}");
        };
        close("recovery p50 s", 0.4);
        close("write gap max s", 3.1);
    }

    #[test]
    fn missing_or_late_recovery_fails() {
        after_a_fault(|_| ()).is(
            "I8",
            Outcome::Fail,
            "no write, no read at node 1, no read at node 2, no read at node 3 succeeded",
        );
        let one_node_short = after_a_fault(|history| {
            history
                .ok(1, write(&[(1, 20)], 2))
                .run(2, 1, Kind::Ok, read(1, 2, Some((2, 20))))
                .run(2, 2, Kind::Ok, read(1, 2, Some((2, 20))));
            history.run(2, 3, Kind::Fail, read(1, 2, None));
        });
        one_node_short.is("I8", Outcome::Fail, ": no read at node 3 succeeded");
        let late = after_a_fault(|history| {
            history.wait(31_000).ok(1, write(&[(1, 20)], 2));
            (1..=3).for_each(|node| {
                history.run(2, node, Kind::Ok, read(1, 2, Some((2, 20))));
            });
        });
        late.is(
            "I8",
            Outcome::Fail,
            "31.0 s from the end of the faults at 3.0 s",
        );
    }

    #[test]
    fn writes_go_on_in_a_rolling_restart() {
        let restart = |fault: &str, millis: u64| {
            let mut history = HistoryBuilder::new();
            history
                .ok(0, write(&[(1, 10)], 1))
                .fault(fault, &[1])
                .wait(millis)
                .ok(0, write(&[(1, 20)], 2))
                .heal(fault, &[1]);
            history.ok(0, write(&[(1, 30)], 3));
            history
        };
        restart("rolling-restart", 150).is(
            "rolling",
            Outcome::Pass,
            "1 rolling restarts with writes going on, longest",
        );
        restart("rolling-upgrade", 250).is("rolling", Outcome::Fail, "no write for 254 ms");
        restart("kill", 250).is("rolling", Outcome::NotTested, "");
        assert_eq!(
            number(&restart("rolling-restart", 150), "write gap rolling max s"),
            Some(0.154)
        );
        // A scheduling stall is reported, but does not excuse the gap.
        let mut starved = restart("rolling-upgrade", 250);
        let stall = |begin: u64, length: u64| Stall {
            begin: begin * 1_000_000,
            length: length * 1_000_000,
        };
        starved.over_with(Vec::new(), vec![stall(10, 240), stall(900, 400)]);
        starved.is(
            "rolling",
            Outcome::Fail,
            "was not scheduled for up to 240 ms (at 0.0 s)",
        );
        // A leader that is killed during the restart cannot transfer its leadership.
        let mut mixed = restart("rolling-restart", 250);
        mixed.events.truncate(4);
        mixed
            .fault("kill", &[2])
            .heal("kill", &[2])
            .wait(250)
            .ok(0, write(&[(1, 20)], 2))
            .heal("rolling-restart", &[1]);
        mixed.is("rolling", Outcome::NotTested, "");
    }

    #[test]
    fn every_route_is_read_again() {
        let forgotten = after_a_fault(|history| {
            history.ok(1, write(&[(2, 20)], 2));
            (1..=3).for_each(|node| {
                history.run(2, node, Kind::Ok, read(2, 2, Some((2, 20))));
            });
        });
        forgotten.is(
            "I8",
            Outcome::Fail,
            "after the last fault, no read succeeded for route 1",
        );
    }

    #[test]
    fn unhealed_fault_fails_recovery() {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .is("I8", Outcome::NotTested, "");
        history
            .fault("partition", &[1])
            .nemesis("partition", &[1], true, Kind::Fail)
            .is("I8", Outcome::Fail, "");
    }
}
