//! Checks that revisions are consistent with real-time order (I2), and that a restarted node's
//! reads include all acknowledged writes (I3).
//!
//! A revision is a write's position in the total order that all nodes agree on, so no two writes
//! share a revision. After a response at revision R, every new write must get a higher revision,
//! and every new read must see R or later. This verifies strict serializability to the extent that
//! revisions reveal it, and requires only a single sort.

use std::collections::HashMap;

use super::Finding;
use super::effect::Effects;
use super::fault::Faults;
use super::operation::Operation;
use crate::history::Op;

/// The highest revision in any response so far, and the index of its operation.
type Floor = Option<(u64, usize)>;

/// Checks that revisions are unique and increase in real time.
pub(crate) fn check(
    operations: &[Operation<'_>],
    effects: &Effects<'_>,
    faults: &Faults<'_>,
) -> [Finding; 2] {
    let mut found = Found {
        restarts: faults.first_restarts(),
        violations: repeated(effects),
        ..Found::default()
    };
    sweep(operations, effects, &mut found);
    [
        Finding::of(
            "I2",
            found.checked,
            "responses in revision order",
            &found.violations,
        ),
        Finding::of(
            "I3",
            found.after_restart,
            "admin reads of restarted nodes up to date",
            &found.stale_after_restart,
        ),
    ]
}

#[derive(Default)]
struct Found {
    /// The time of each node's first restart.
    restarts: HashMap<u32, u64>,
    checked: u64,
    violations: Vec<String>,
    /// The number of reads from nodes that had been restarted.
    after_restart: u64,
    stale_after_restart: Vec<String>,
}

impl Found {
    /// Records a read, or a write that changed nothing. `stale` describes the violation, if any.
    fn read(&mut self, operation: &Operation<'_>, stale: Option<String>) {
        let restarted = operation.node().and_then(|node| self.restarts.get(&node));
        if restarted.is_some_and(|restarted| *restarted <= operation.invoke.time) {
            self.after_restart += 1;
            self.stale_after_restart.extend(stale.clone());
        }
        self.violations.extend(stale);
    }
}

fn repeated(effects: &Effects<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    let mut made: HashMap<u64, usize> = HashMap::new();
    for (at, effect) in effects.all.iter().enumerate() {
        let Some(revision) = effect.revision else {
            continue;
        };
        if let Some(before) = made.insert(revision, at) {
            violations.push(format!(
                "revision {revision} was created twice, by {} and by {}",
                effects.all[before].name(),
                effect.name()
            ));
        }
    }
    violations
}

/// Scans the history once, tracking the highest revision in any response so far.
fn sweep(operations: &[Operation<'_>], effects: &Effects<'_>, found: &mut Found) {
    let mut marks: Vec<(u64, bool, usize)> = Vec::with_capacity(operations.len() * 2);
    for (at, operation) in operations.iter().enumerate() {
        marks.push((operation.begin(), false, at));
        if operation.is_ok() && response_revision(operation.op()).is_some() {
            marks.push((operation.finish(), true, at));
        }
    }
    marks.sort_unstable();
    let mut floor: Floor = None;
    let mut at_begin: Vec<Floor> = vec![None; operations.len()];
    let mut of_writes: HashMap<u64, Floor> = HashMap::new();
    for (index, ended, at) in marks {
        let operation = &operations[at];
        if !ended {
            at_begin[at] = floor;
            if matches!(operation.invoke.op, Op::Write { .. }) {
                of_writes.insert(index, floor);
            }
            continue;
        }
        let Some((revision, changed)) = response_revision(operation.op()) else {
            continue;
        };
        found.checked += 1;
        // Writes that change the table are checked below. That check uses the write's first
        // attempt, because a retry returns the original revision.
        if !changed {
            let stale = at_begin[at]
                .filter(|(least, _)| revision < *least)
                .map(|(least, by)| {
                    let place = operation.place();
                    let before = operations[by].place();
                    format!(
                        "stale: {place} completed at revision {revision}, after {before} was at \
                         {least}"
                    )
                });
            found.read(operation, stale);
        }
        floor = floor.max(Some((revision, at)));
    }
    for effect in &effects.all {
        if let Some(revision) = effect.revision
            && let Some(Some((least, by))) = of_writes.get(&effect.begin)
            && revision <= *least
        {
            found.violations.push(format!(
                "{} began after {} was at revision {least}",
                effect.name(),
                operations[*by].place()
            ));
        }
    }
}

/// Returns the revision of a response, and whether the operation created that revision. Returns
/// `None` for polls and proxied requests, which are served from local state that may be stale.
fn response_revision(op: &Op) -> Option<(u64, bool)> {
    match op {
        Op::Read {
            seen: Some(seen), ..
        } => Some((seen.revision, false)),
        Op::ReadAll { seen: Some(seen) } => Some((seen.revision, false)),
        Op::Write {
            made: Some(made), ..
        } => Some((made.revision, made.changed)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, read, write};
    use crate::history::Kind;
    use crate::test::Outcome;

    #[test]
    fn overlapping_operations_may_come_in_any_order() {
        let mut history = HistoryBuilder::new();
        history
            .begin(0, 1, &write(&[(1, 10)], 2))
            .begin(1, 2, &write(&[(1, 11)], 1));
        history
            .begin(2, 3, &read(1, 0, None))
            .end(0, 1, Kind::Ok, write(&[(1, 10)], 2));
        history
            .end(1, 2, Kind::Ok, write(&[(1, 11)], 1))
            .end(2, 3, Kind::Ok, read(1, 0, None));
        history
            .ok(3, read(1, 2, Some((2, 10))))
            .is("I2", Outcome::Pass, "4 responses");
    }

    #[test]
    fn read_is_not_older_than_an_earlier_response() {
        let mut history = HistoryBuilder::new();
        history.ok(0, write(&[(1, 10)], 4)).ok(1, read(2, 3, None));
        history.is(
            "I2",
            Outcome::Fail,
            "stale: events 2-3, process 1 at node 1 completed at revision 3, after events 0-1",
        );
        let mut history = HistoryBuilder::new();
        history
            .ok(0, read(1, 5, None))
            .ok(1, read(2, 4, None))
            .is("I2", Outcome::Fail, "stale");
    }

    #[test]
    fn restarted_node_reads_all_acknowledged_writes() {
        for (read_at, outcome) in [(4, Outcome::Pass), (3, Outcome::Fail)] {
            let mut history = HistoryBuilder::new();
            history
                .ok(0, write(&[(1, 10)], 4))
                .fault("power-cut-one", &[2])
                .heal("power-cut-one", &[2]);
            history.run(1, 1, Kind::Ok, read(2, 4, None)).is(
                "I3",
                Outcome::NotTested,
                "no admin reads of restarted nodes",
            );
            history
                .run(1, 2, Kind::Ok, read(2, read_at, None))
                .is("I3", outcome, "");
        }
    }

    #[test]
    fn write_gets_a_higher_revision_than_an_earlier_response() {
        let mut history = HistoryBuilder::new();
        history.ok(0, read(2, 5, None)).ok(1, write(&[(1, 10)], 5));
        history.is(
            "I2",
            Outcome::Fail,
            "began after events 0-1, process 0 at node 1 was at revision 5",
        );
    }

    #[test]
    fn no_two_writes_make_one_revision() {
        let mut history = HistoryBuilder::new();
        history
            .begin(0, 1, &write(&[(1, 10)], 1))
            .begin(1, 1, &write(&[(2, 11)], 1));
        history
            .end(0, 1, Kind::Ok, write(&[(1, 10)], 1))
            .end(1, 1, Kind::Ok, write(&[(2, 11)], 1));
        history.is("I2", Outcome::Fail, "revision 1 was created twice");
    }

    #[test]
    fn write_with_unknown_outcome_is_ordered_too() {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, read(2, 5, None))
            .run(1, 1, Kind::Info, write(&[(1, 10)], 0))
            .ok(0, read(1, 7, Some((6, 10))));
        history.is("I2", Outcome::Pass, "");
        let mut history = HistoryBuilder::new();
        history
            .ok(0, read(2, 5, None))
            .run(1, 1, Kind::Info, write(&[(1, 10)], 0))
            .ok(0, read(1, 7, Some((4, 10))));
        history.is("I2", Outcome::Fail, "began after");
    }
}
