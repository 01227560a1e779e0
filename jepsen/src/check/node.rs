//! Checks the tables that nodes serve: equal revisions have equal digests (I4), and the served
//! revision never decreases (I3).
//!
//! A *life* is one run of a node's process, from start to exit.

use std::collections::HashMap;

use super::Finding;
use super::fault::{Class, Faults};
use super::operation::Operation;
use crate::history::TWO_LIVES;
use crate::history::{Event, Op};

/// A node that restarts without a quorum may be missing the commits made within this many
/// nanoseconds before it stopped.
const UNSAVED_NANOS: u64 = 200_000_000;

/// Checks that equal revisions have equal digests, across all nodes and restarts (I4).
pub(crate) fn digests(operations: &[Operation<'_>]) -> Finding {
    let mut first: HashMap<u64, (&str, &Operation<'_>)> = HashMap::new();
    let mut compared = 0;
    let mut violations = Vec::new();
    for operation in operations.iter().filter(|operation| operation.is_ok()) {
        let Op::Poll { seen: Some(seen) } = operation.op() else {
            continue;
        };
        match first.get(&seen.revision) {
            None => {
                first.insert(seen.revision, (&seen.digest, operation));
            }
            Some((digest, by)) => {
                compared += 1;
                if *digest != seen.digest {
                    let one = by.place();
                    let other = operation.place();
                    violations.push(format!(
                        "revision {} has digest {digest} ({one}) and {} ({other})",
                        seen.revision, seen.digest
                    ));
                }
            }
        }
    }
    Finding::of(
        "I4",
        compared,
        "digests compared at equal revisions",
        &violations,
    )
}

/// The revisions that a node served between two restarts.
#[derive(Debug, Clone, Copy)]
struct Life {
    /// The highest revision served. `place` is the history index of that response.
    revision: u64,
    place: u64,
    /// The time of the last response.
    last: u64,
    /// The highest revision served at least [`UNSAVED_NANOS`] before the last response.
    saved: u64,
}

/// A response that shows which revision a node serves.
struct Served<'a> {
    begin: &'a Event,
    end: &'a Event,
    node: u32,
    life: u32,
    revision: u64,
    operation: &'a Operation<'a>,
}

/// Checks that a node's served revision never decreases (I3). After a restart, the node must serve
/// at least the revision that it served 200 ms before it stopped, unless its data was damaged or
/// wiped.
pub(crate) fn served(operations: &[Operation<'_>], faults: &Faults<'_>) -> Finding {
    let responses: Vec<Served<'_>> = operations.iter().filter_map(served_by).collect();
    let mut violations = Vec::new();
    within_lives(&responses, &mut violations);
    across_lives(&responses, faults, &mut violations);
    Finding::of(
        "I3",
        responses.len() as u64,
        "served revisions that never went back",
        &violations,
    )
}

fn served_by<'a>(operation: &'a Operation<'a>) -> Option<Served<'a>> {
    let (life, revision) = match operation.op() {
        Op::Poll { seen: Some(seen) } => (seen.life, seen.revision),
        // An error response may have been sent before the node had a table.
        Op::Request {
            response: Some(response),
            ..
        } if response.status < 500 => (response.life, response.revision?),
        _ => return None,
    };
    if life == TWO_LIVES {
        return None;
    }
    let end = operation.end.filter(|_| operation.is_ok())?;
    Some(Served {
        begin: operation.invoke,
        end,
        node: operation.node()?,
        life,
        revision,
        operation,
    })
}

fn within_lives(responses: &[Served<'_>], violations: &mut Vec<String>) {
    let mut marks: Vec<(u64, bool, usize)> = Vec::with_capacity(responses.len() * 2);
    for (at, response) in responses.iter().enumerate() {
        marks.push((response.begin.index, false, at));
        marks.push((response.end.index, true, at));
    }
    marks.sort_unstable();
    let mut greatest: HashMap<(u32, u32), (u64, usize)> = HashMap::new();
    let mut at_begin: Vec<Option<(u64, usize)>> = vec![None; responses.len()];
    for (_, ended, at) in marks {
        let response = &responses[at];
        let life = (response.node, response.life);
        if !ended {
            at_begin[at] = greatest.get(&life).copied();
            continue;
        }
        if let Some((revision, by)) = at_begin[at]
            && response.revision < revision
        {
            violations.push(format!(
                "{} was served revision {}, after {} was served {revision} in the same life",
                response.operation.place(),
                response.revision,
                responses[by].operation.place()
            ));
        }
        let known = greatest.entry(life).or_insert((response.revision, at));
        *known = (*known).max((response.revision, at));
    }
}

fn across_lives(responses: &[Served<'_>], faults: &Faults<'_>, violations: &mut Vec<String>) {
    let mut lives: HashMap<(u32, u32), Life> = HashMap::new();
    let mut ended: Vec<&Served<'_>> = responses.iter().collect();
    ended.sort_by_key(|response| response.end.index);
    for response in &ended {
        let new = Life {
            revision: 0,
            place: 0,
            last: 0,
            saved: 0,
        };
        let life = lives.entry((response.node, response.life)).or_insert(new);
        life.last = life.last.max(response.end.time);
        if response.revision > life.revision {
            life.revision = response.revision;
            life.place = response.end.index;
        }
    }
    for response in &ended {
        if let Some(life) = lives.get_mut(&(response.node, response.life))
            && response.end.time + UNSAVED_NANOS <= life.last
        {
            life.saved = life.saved.max(response.revision);
        }
    }
    for response in &ended {
        let before = response
            .life
            .checked_sub(1)
            .and_then(|life| lives.get(&(response.node, life)));
        let Some(before) = before.filter(|_| !faults.ever_hit(response.node, Class::Data)) else {
            continue;
        };
        if response.revision < before.saved {
            violations.push(format!(
                "{} was served revision {} in life {}, but life {} had already served {} more \
                 than 200 ms before it ended",
                response.operation.place(),
                response.revision,
                response.life,
                response.life - 1,
                before.saved
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, poll, request, write};
    use crate::history::Kind;
    use crate::test::Outcome;

    #[test]
    fn equal_revisions_have_equal_digests() {
        let mut history = HistoryBuilder::new();
        history
            .run(0, 1, Kind::Ok, poll(1, "a", 1))
            .run(0, 2, Kind::Ok, poll(2, "b", 1))
            .is("I4", Outcome::NotTested, "");
        history
            .run(0, 3, Kind::Ok, poll(1, "a", 2))
            .is("I4", Outcome::Pass, "1 digests");
        history.run(0, 3, Kind::Ok, poll(2, "c", 2));
        history.is(
            "I4",
            Outcome::Fail,
            "revision 2 has digest b (events 2-3, process 0 at node 2) and c (events 6-7",
        );
    }

    #[test]
    fn served_revision_never_decreases_within_a_life() {
        let mut history = HistoryBuilder::new();
        history
            .run(0, 1, Kind::Ok, poll(5, "a", 1))
            .run(0, 2, Kind::Ok, poll(4, "b", 1));
        history
            .begin(1, 1, &poll(6, "c", 1))
            .run(0, 1, Kind::Ok, poll(7, "d", 1))
            .end(1, 1, Kind::Ok, poll(6, "c", 1));
        history.is("I3", Outcome::Pass, "4 served revisions");
        history.run(0, 1, Kind::Ok, poll(6, "c", 1)).is(
            "I3",
            Outcome::Fail,
            "was served revision 6, after",
        );
        let mut history = HistoryBuilder::new();
        history
            .ok(3, write(&[(1, 10)], 5))
            .run(0, 1, Kind::Ok, poll(6, "a", 1))
            .run(0, 1, Kind::Ok, request(1, 5, 10));
        history.is("I3", Outcome::Fail, "in the same life");
    }

    #[test]
    fn a_new_life_may_miss_the_last_200_ms() {
        let lives = |fault: &str, served: u64| {
            let mut history = HistoryBuilder::new();
            history
                .run(0, 1, Kind::Ok, poll(5, "a", 1))
                .wait(300)
                .run(0, 1, Kind::Ok, poll(9, "b", 1))
                .fault(fault, &[1])
                .heal(fault, &[1]);
            history.run(0, 1, Kind::Ok, poll(served, "", 2));
            history
        };
        lives("kill", 9).is("I3", Outcome::Pass, "");
        lives("kill", 6).is("I3", Outcome::Pass, "");
        lives("kill", 4).is(
            "I3",
            Outcome::Fail,
            "but life 1 had already served 5 more than 200 ms before it ended",
        );
        lives("truncate", 4).is("I3", Outcome::Pass, "");
    }
}
