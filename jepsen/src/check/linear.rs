//! Checks that each route is linearizable (I2). The search uses `porcupine-rs`, an implementation
//! of Wing and Gong's algorithm with Lowe's cache.
//!
//! Each route is modelled as a register with revisions. This check overlaps with the revision-order
//! check, but it considers only one route at a time and relies on real-time order, so it works even
//! if the global revision is wrong.
//!
//! A write with an unknown outcome is omitted if no read saw it. The write may have happened, but
//! in that case a valid order also exists without it, because values are unique and no client can
//! use an unseen revision as a precondition. (If a client did use one, such writes are kept.) If a
//! write was seen, it must have happened before the end of the first read that saw it.
//!
//! As a result, no operation stays open indefinitely, and a route's history can be split into
//! pieces wherever no operation is in flight. Splitting bounds memory usage, because each search
//! step stores one bit per operation in the piece.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use porcupine_rs::{CheckResult, Model, Operation as Call, check_operations_timeout};

use super::Finding;
use super::effect::Effects;
use super::operation::Operation;
use crate::history::{Key, Op, Value};
use crate::test::Outcome;

/// The minimum number of operations in a piece before the history is split.
const PIECE_MIN: usize = 1_000;

/// The maximum number of operations in a piece. Searching a piece of this size uses about 100 MB if
/// the first order tried is valid.
const PIECE_MAX: usize = 30_000;

/// The memory budget for searching one piece.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// The maximum number of search steps stored per second, and the size of a step excluding its bit
/// set. Both values were measured and rounded up.
const STEPS_PER_SECOND: usize = 500_000;
const STEP_BYTES: usize = 150;

/// The state of a route: its value and, if known, its revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct RouteState {
    /// The route's revision, or 0 if the route does not exist.
    revision: Option<u64>,
    value: Option<Value>,
}

#[derive(Debug, Clone)]
enum Step {
    /// Sets the initial state to the final state of the previous piece.
    Begin(RouteState),
    Read(Option<(u64, Value)>),
    Write {
        value: Value,
        revision: Option<u64>,
        precondition: Option<u64>,
        certain: bool,
    },
}

#[derive(Debug, Clone)]
struct Register;

impl Model for Register {
    type State = RouteState;
    type Op = Step;
    type Metadata = ();

    fn init() -> RouteState {
        RouteState {
            revision: Some(0),
            value: None,
        }
    }

    fn step(state: &RouteState, step: &Step) -> (bool, RouteState) {
        match step {
            Step::Begin(begin) => (true, begin.clone()),
            Step::Read(None) => (state.value.is_none(), state.clone()),
            Step::Read(Some((revision, value))) => {
                let agrees = state.value == Some(*value)
                    && state.revision.is_none_or(|known| known == *revision);
                (
                    agrees,
                    RouteState {
                        revision: Some(*revision),
                        value: Some(*value),
                    },
                )
            }
            Step::Write {
                value,
                revision,
                precondition,
                certain,
            } => {
                let allowed = match (state.revision, precondition) {
                    (Some(present), Some(expected)) => present == *expected,
                    _ => true,
                };
                let grows = match (state.revision, revision) {
                    (Some(present), Some(made)) => made > &present,
                    _ => true,
                };
                match (allowed && grows, certain) {
                    (true, _) => (
                        true,
                        RouteState {
                            revision: *revision,
                            value: Some(*value),
                        },
                    ),
                    // The write is unconfirmed, so assume that it did not happen in this order.
                    (false, false) => (true, state.clone()),
                    (false, true) => (false, state.clone()),
                }
            }
        }
    }
}

/// One operation on one route.
#[derive(Debug, Clone)]
struct Timed {
    begin: u64,
    end: u64,
    step: Step,
    /// The operation's location in the history, for messages.
    place: String,
}

/// Searches for a linearization of each route's operations. `timeout` is the total time limit for
/// all routes.
pub(crate) fn check(
    operations: &[Operation<'_>],
    effects: &Effects<'_>,
    timeout: Duration,
) -> Finding {
    let deadline = Instant::now() + timeout;
    let mut checked = 0;
    let mut violations = Vec::new();
    let mut unknown = Vec::new();
    for (key, mut history) in by_route(operations, effects) {
        if !history
            .iter()
            .any(|timed| matches!(timed.step, Step::Read(_)))
        {
            continue;
        }
        checked += history.len() as u64;
        history.sort_by_key(|timed| timed.begin);
        match route(&history, deadline) {
            Ok(()) => {}
            Err(Stop::Illegal(place)) => violations.push(format!(
                "route {key}: no order explains its operations up to {place}"
            )),
            Err(Stop::Unknown(why)) => unknown.push(format!("route {key}: {why}")),
        }
    }
    if violations.is_empty() && !unknown.is_empty() {
        return Finding::new(
            "I2",
            Outcome::Unknown,
            format!(
                "linearizability of {} routes: {}",
                unknown.len(),
                unknown[0]
            ),
        );
    }
    Finding::of(
        "I2",
        checked,
        "operations on single routes in a linear order",
        &violations,
    )
}

fn by_route(operations: &[Operation<'_>], effects: &Effects<'_>) -> BTreeMap<Key, Vec<Timed>> {
    let mut routes: BTreeMap<Key, Vec<Timed>> = BTreeMap::new();
    let mut revisions: HashSet<(Key, u64)> = HashSet::new();
    for operation in operations.iter().filter(|operation| operation.is_ok()) {
        if let Op::Read {
            keys,
            seen: Some(seen),
        } = operation.op()
        {
            for (key, item) in keys.iter().zip(&seen.items) {
                revisions.extend(item.map(|(own, _)| (*key, own)));
                let begin = operation.begin();
                let end = operation.finish();
                routes.entry(*key).or_default().push(Timed {
                    begin,
                    end,
                    step: Step::Read(*item),
                    place: operation.place(),
                });
            }
        }
    }
    for effect in &effects.all {
        revisions.extend(
            effect
                .writes
                .iter()
                .filter_map(|(key, _)| Some((*key, effect.revision?))),
        );
    }
    let expected = effects
        .all
        .iter()
        .filter(|effect| effect.happened())
        .flat_map(|effect| effect.preconditions);
    let guessed: HashSet<Key> = expected
        .filter(|expected| expected.1 > 0 && !revisions.contains(expected))
        .map(|(key, _)| *key)
        .collect();
    for effect in effects
        .all
        .iter()
        .filter(|effect| effect.possible || effect.happened())
    {
        for &(key, value) in effect.writes {
            let certain = effect.acknowledged || effect.revision.is_some();
            if !certain && !guessed.contains(&key) {
                continue;
            }
            let precondition = effect
                .preconditions
                .iter()
                .find(|(expected, _)| *expected == key)
                .map(|(_, revision)| *revision);
            let step = Step::Write {
                value,
                revision: effect.revision,
                precondition,
                certain,
            };
            routes.entry(key).or_default().push(Timed {
                begin: effect.begin,
                end: effect.end,
                step,
                place: effect.first.place(),
            });
        }
    }
    routes
}

enum Stop {
    /// The location of the first operation that no order explains.
    Illegal(String),
    Unknown(String),
}

/// Searches for a valid order of one route's operations, piece by piece. `history` must be sorted
/// by start time.
fn route(history: &[Timed], deadline: Instant) -> Result<(), Stop> {
    let mut state = Register::init();
    let mut from = 0;
    while from < history.len() {
        let to = cut(history, from);
        let piece = &history[from..to];
        if piece.len() > PIECE_MAX {
            return Err(Stop::Unknown(format!(
                "{} overlapping operations are too many to search",
                piece.len()
            )));
        }
        match search(&state, piece, deadline) {
            CheckResult::Ok => {}
            CheckResult::Unknown => {
                return Err(Stop::Unknown("the search timed out".to_owned()));
            }
            CheckResult::Illegal => return Err(Stop::Illegal(first(&state, piece, deadline))),
        }
        state = piece.iter().fold(state, after);
        from = to;
    }
    Ok(())
}

/// Returns the end of the piece that starts at `from`. No operation is in flight at that point.
fn cut(history: &[Timed], from: usize) -> usize {
    let mut open_until = 0;
    for (at, timed) in history.iter().enumerate().skip(from) {
        if at - from >= PIECE_MIN && timed.begin > open_until {
            return at;
        }
        // The state after a piece is known only if all of its writes have a known revision.
        let open = matches!(timed.step, Step::Write { revision: None, .. });
        open_until = open_until.max(if open { u64::MAX } else { timed.end });
    }
    history.len()
}

/// Returns the route's state after applying an operation from a valid piece. Revisions only
/// increase, so the highest revision wins.
fn after(state: RouteState, timed: &Timed) -> RouteState {
    match timed.step {
        Step::Write {
            value,
            revision: Some(revision),
            ..
        }
        | Step::Read(Some((revision, value)))
            if Some(revision) > state.revision =>
        {
            RouteState {
                revision: Some(revision),
                value: Some(value),
            }
        }
        _ => state,
    }
}

fn search(state: &RouteState, piece: &[Timed], deadline: Instant) -> CheckResult {
    let left = deadline
        .saturating_duration_since(Instant::now())
        .min(search_timeout(piece.len()));
    if left.is_zero() {
        return CheckResult::Unknown;
    }
    let call = |begin: u64, end: u64, step: &Step| Call::<Register> {
        client_id: None,
        call_time: i64::try_from(begin).unwrap_or(i64::MAX),
        return_time: i64::try_from(end).unwrap_or(i64::MAX),
        op: step.clone(),
        metadata: None,
    };
    let mut calls = Vec::with_capacity(piece.len() + 1);
    calls.push(Call::<Register> {
        call_time: -2,
        return_time: -1,
        ..call(0, 0, &Step::Begin(state.clone()))
    });
    calls.extend(
        piece
            .iter()
            .map(|timed| call(timed.begin, timed.end, &timed.step)),
    );
    check_operations_timeout(&calls, left)
}

/// Returns the time limit for searching a piece. `porcupine-rs` cannot limit its memory usage, so
/// the time limit is derived from the memory budget instead. If a valid order exists, the search
/// finds it well within this limit.
fn search_timeout(operations: usize) -> Duration {
    let seconds = MEMORY_BYTES_MAX / (STEPS_PER_SECOND * (STEP_BYTES + operations / 8));
    Duration::from_secs(u64::try_from(seconds).unwrap_or(u64::MAX).max(1))
}

/// Returns the location of the first operation that no order explains. Every prefix of a
/// linearizable history is linearizable, so a binary search can find that operation.
fn first(state: &RouteState, piece: &[Timed], deadline: Instant) -> String {
    let mut ends: Vec<(u64, &str)> = piece
        .iter()
        .map(|timed| (timed.end, timed.place.as_str()))
        .collect();
    ends.sort_unstable();
    let legal =
        |end: &(u64, &str)| search(state, &until(piece, end.0), deadline) != CheckResult::Illegal;
    let at = ends.partition_point(legal);
    ends.get(at)
        .or(ends.last())
        .map(|(_, place)| (*place).to_owned())
        .unwrap_or_default()
}

/// Returns the history as it was at `point`. Operations that ended later have an unknown outcome.
fn until(piece: &[Timed], point: u64) -> Vec<Timed> {
    let known = piece.iter().filter(|timed| timed.begin <= point);
    let cut = known.filter_map(|timed| match &timed.step {
        _ if timed.end <= point => Some(timed.clone()),
        Step::Write {
            value,
            revision,
            precondition,
            ..
        } => {
            let step = Step::Write {
                value: *value,
                revision: *revision,
                precondition: *precondition,
                certain: false,
            };
            Some(Timed {
                end: u64::MAX,
                step,
                ..timed.clone()
            })
        }
        _ => None,
    });
    cut.collect()
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, read, write, write_if};
    use super::*;
    use crate::check::operation::pair;
    use crate::history::Kind;

    fn judge(history: &HistoryBuilder) -> Finding {
        let (operations, wrong) = pair(&history.events);
        assert_eq!(wrong, Vec::<String>::new());
        check(
            &operations,
            &Effects::gather(&operations),
            Duration::from_secs(10),
        )
    }

    #[test]
    fn an_order_is_found() {
        let mut history = HistoryBuilder::new();
        history
            .begin(0, 1, &write(&[(1, 10)], 1))
            .ok(1, read(1, 0, None))
            .ok(1, read(1, 1, Some((1, 10))));
        history
            .end(0, 1, Kind::Ok, write(&[(1, 10)], 1))
            .ok(2, write_if(&[(1, 11)], &[(1, 1)], 2));
        history.run(3, 1, Kind::Info, write(&[(1, 12)], 0)).run(
            4,
            1,
            Kind::Info,
            write(&[(1, 13)], 0),
        );
        history
            .ok(1, read(1, 2, Some((2, 11))))
            .ok(1, read(1, 4, Some((4, 13))))
            .run(1, 1, Kind::Fail, write(&[(1, 14)], 0));
        assert_eq!(judge(&history).outcome, Outcome::Pass);
    }

    #[test]
    fn no_order_is_found_and_its_first_event_is_named() {
        let stale = |history: &mut HistoryBuilder| {
            history
                .ok(0, write(&[(1, 10)], 1))
                .ok(0, write(&[(1, 11)], 2))
                .ok(1, read(1, 2, Some((1, 10))));
        };
        let skipped = |history: &mut HistoryBuilder| {
            history
                .ok(0, write(&[(1, 10)], 1))
                .ok(0, write(&[(1, 11)], 2))
                .ok(0, write_if(&[(1, 12)], &[(1, 1)], 3));
        };
        let back_and_forth = |history: &mut HistoryBuilder| {
            history
                .begin(0, 1, &write(&[(1, 10)], 1))
                .ok(1, read(1, 1, Some((1, 10))))
                .ok(1, read(1, 1, None));
        };
        for (name, build) in [
            ("stale", &stale as &dyn Fn(&mut HistoryBuilder)),
            ("skipped", &skipped),
            ("back and forth", &back_and_forth),
        ] {
            let mut history = HistoryBuilder::new();
            build(&mut history);
            let wrong = history.events.last().expect("the history has events").index;
            let found = history
                .ok(7, write(&[(1, 90)], 9))
                .ok(7, read(1, 9, Some((9, 90))));
            let found = judge(found);
            assert_eq!(found.outcome, Outcome::Fail, "{name}");
            assert!(
                found.detail.contains(&format!("-{wrong}, process")),
                "{name}: {}",
                found.detail
            );
        }
    }

    #[test]
    fn a_revision_that_only_an_unseen_write_can_have_made() {
        let mut history = HistoryBuilder::new();
        history
            .run(0, 1, Kind::Info, write(&[(1, 10)], 0))
            .ok(1, write_if(&[(1, 11)], &[(1, 4)], 5))
            .ok(1, read(1, 5, Some((5, 11))));
        assert_eq!(judge(&history).outcome, Outcome::Pass);
        let mut history = HistoryBuilder::new();
        history
            .ok(1, write_if(&[(1, 11)], &[(1, 4)], 5))
            .ok(1, read(1, 5, Some((5, 11))));
        assert_eq!(judge(&history).outcome, Outcome::Fail);
    }

    #[test]
    fn long_histories_are_judged_in_pieces() {
        let mut history = HistoryBuilder::new();
        for revision in 1..=2_500 {
            history
                .ok(0, write(&[(1, revision)], revision))
                .ok(1, read(1, revision, Some((revision, revision))));
        }
        assert_eq!(judge(&history).outcome, Outcome::Pass);
        history.ok(1, read(1, 2_500, Some((2_499, 2_499))));
        assert_eq!(judge(&history).outcome, Outcome::Fail);
        let state = history.ok(1, read(1, 2_500, None));
        assert_eq!(judge(state).outcome, Outcome::Fail);
    }

    #[test]
    fn zero_timeout_is_unknown() {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .ok(1, read(1, 1, Some((1, 10))));
        let (operations, _) = pair(&history.events);
        assert_eq!(
            check(&operations, &Effects::gather(&operations), Duration::ZERO).outcome,
            Outcome::Unknown
        );
    }

    /// The history has 40 writes with unknown outcomes, some of which must have happened, and a
    /// read that no order explains. There are too many orders to try.
    #[test]
    fn endless_search_times_out() {
        let mut history = HistoryBuilder::new();
        for process in 0..40 {
            history.run(process, 1, Kind::Info, write(&[(1, process.into())], 0));
        }
        history
            .ok(50, write_if(&[(1, 90)], &[(1, 4)], 5))
            .ok(50, write_if(&[(1, 91)], &[(1, 4)], 6))
            .ok(50, read(1, 7, None));
        let (operations, _) = pair(&history.events);
        let began = Instant::now();
        let found = check(
            &operations,
            &Effects::gather(&operations),
            Duration::from_millis(500),
        );
        assert_eq!(found.outcome, Outcome::Unknown, "{}", found.detail);
        assert!(
            began.elapsed() < Duration::from_secs(5),
            "{:?}",
            began.elapsed()
        );
        assert_eq!(
            (search_timeout(1_000), search_timeout(30_000)),
            (Duration::from_secs(7), Duration::from_secs(1))
        );
    }
}
