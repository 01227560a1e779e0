//! Pairs invocation and completion events into operations.
//!
//! Events that cannot be paired indicate a bug in the suite, not in the gateway, and make the other
//! checks meaningless. Such errors are reported separately, in the `history` verdict.

use std::collections::{BTreeSet, HashMap};

use crate::history::{Event, Kind, Op, Process};

/// An invocation and its completion.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Operation<'a> {
    pub(crate) invoke: &'a Event,
    /// The completion, or `None` if the history ends first.
    pub(crate) end: Option<&'a Event>,
}

impl<'a> Operation<'a> {
    /// Returns the outcome, which is unknown (`Info`) if the operation never completed.
    pub(crate) fn outcome(&self) -> Kind {
        self.end.map_or(Kind::Info, |end| end.kind)
    }

    /// Returns true if the operation definitely succeeded.
    pub(crate) fn is_ok(&self) -> bool {
        self.outcome() == Kind::Ok
    }

    /// Returns the operation, including its result if it succeeded.
    pub(crate) fn op(&self) -> &'a Op {
        match self.end {
            Some(end) if end.kind == Kind::Ok => &end.op,
            _ => &self.invoke.op,
        }
    }

    /// Returns the node that received the request.
    pub(crate) fn node(&self) -> Option<u32> {
        self.invoke.node.or(self.end.and_then(|end| end.node))
    }

    /// Returns the history index of the invocation.
    pub(crate) fn begin(&self) -> u64 {
        self.invoke.index
    }

    /// Returns the history index of the completion, or `u64::MAX` if the outcome is unknown.
    pub(crate) fn finish(&self) -> u64 {
        match self.end {
            Some(end) if end.kind != Kind::Info => end.index,
            _ => u64::MAX,
        }
    }

    /// Describes the operation's location in the history, such as
    /// `events 4-9, process 2 at node 1`.
    pub(crate) fn place(&self) -> String {
        let process = match self.invoke.process {
            Process::Client(number) => format!("process {number}"),
            Process::Nemesis => "the nemesis".to_owned(),
        };
        let node = self
            .node()
            .map(|node| format!(" at node {node}"))
            .unwrap_or_default();
        match self.end {
            Some(end) => format!(
                "events {}-{}, {process}{node}",
                self.invoke.index, end.index
            ),
            None => format!(
                "event {}, {process}{node}, never completed",
                self.invoke.index
            ),
        }
    }
}

/// Pairs the events into operations. Also returns a list of errors, which is empty for a
/// well-formed history.
pub(crate) fn pair(history: &[Event]) -> (Vec<Operation<'_>>, Vec<String>) {
    let mut operations: Vec<Operation<'_>> = Vec::with_capacity(history.len() / 2 + 1);
    let mut open: HashMap<Process, usize> = HashMap::new();
    let mut faults: Vec<usize> = Vec::new();
    let mut retired: HashMap<Process, u64> = HashMap::new();
    let mut errors = Vec::new();
    let mut last: Option<(u64, u64)> = None;
    for event in history {
        if let Some((index, time)) = last
            && (event.index <= index || event.time < time)
        {
            errors.push(format!(
                "event {} does not come after event {index} in index and time",
                event.index
            ));
        }
        last = Some((event.index, event.time));
        if matches!(event.op, Op::End { .. }) {
            continue;
        }
        let fault = matches!(event.op, Op::Fault { .. });
        if event.kind == Kind::Invoke {
            if let Some(at) = retired.get(&event.process) {
                errors.push(format!(
                    "event {}: its process must not continue after the unknown outcome of event \
                     {at}",
                    event.index
                ));
            }
            if fault {
                faults.push(operations.len());
            } else if let Some(before) = open.insert(event.process, operations.len()) {
                errors.push(format!(
                    "event {}: its process is still busy with event {}",
                    event.index,
                    operations[before].begin()
                ));
            }
            operations.push(Operation {
                invoke: event,
                end: None,
            });
            continue;
        }
        // Faults overlap and share one process, so a completion is matched with the oldest open
        // fault that affects the same nodes.
        let begun = if fault {
            faults
                .iter()
                .position(|&at| same_fault(&operations[at].invoke.op, &event.op))
                .map(|place| faults.remove(place))
        } else {
            open.remove(&event.process)
        };
        match begun {
            Some(at) if same_request(&operations[at].invoke.op, &event.op) => {
                operations[at].end = Some(event)
            }
            Some(at) => errors.push(format!(
                "event {} does not match its invocation, event {}",
                event.index,
                operations[at].begin()
            )),
            None => errors.push(format!("event {} has no invocation", event.index)),
        }
        if event.kind == Kind::Ok && !has_result(&event.op) {
            errors.push(format!("event {} is ok but has no result", event.index));
        }
        if event.kind == Kind::Info && matches!(event.process, Process::Client(_)) {
            retired.insert(event.process, event.index);
        }
    }
    (operations, errors)
}

fn same_fault(begun: &Op, ended: &Op) -> bool {
    match (begun, ended) {
        (
            Op::Fault {
                name, nodes, heals, ..
            },
            Op::Fault {
                name: name_ended,
                nodes: nodes_ended,
                heals: heals_ended,
                ..
            },
        ) => {
            // A fault's target (the leader, for example) may be known only after it takes effect.
            name == name_ended && heals == heals_ended && (nodes == nodes_ended || nodes.is_empty())
        }
        _ => false,
    }
}

fn same_request(begun: &Op, ended: &Op) -> bool {
    match (begun, ended) {
        (Op::Read { keys, .. }, Op::Read { keys: ended, .. }) => keys == ended,
        (
            Op::Write {
                writes,
                preconditions,
                ..
            },
            Op::Write {
                writes: ended,
                preconditions: preconditions_ended,
                ..
            },
        ) => writes == ended && preconditions == preconditions_ended,
        (Op::Request { key, .. }, Op::Request { key: ended, .. }) => key == ended,
        (
            Op::Watch { after, until, .. },
            Op::Watch {
                after: ended,
                until: until_ended,
                ..
            },
        ) => after == ended && until == until_ended,
        (Op::ReadAll { .. }, Op::ReadAll { .. })
        | (Op::Poll { .. }, Op::Poll { .. })
        | (Op::Status { .. }, Op::Status { .. })
        | (Op::Ready { .. }, Op::Ready { .. })
        | (Op::Membership { .. }, Op::Membership { .. })
        | (Op::Fault { .. }, Op::Fault { .. }) => true,
        _ => false,
    }
}

fn has_result(op: &Op) -> bool {
    match op {
        Op::Read { keys, seen } => seen
            .as_ref()
            .is_some_and(|seen| seen.items.len() == keys.len()),
        Op::Write { made, .. } => made.is_some(),
        Op::ReadAll { seen } => seen.is_some(),
        Op::Poll { seen } => seen.is_some(),
        Op::Status { seen } => seen.is_some(),
        Op::Watch { seen, .. } => seen.is_some(),
        Op::Request { response, .. } => response.is_some(),
        Op::Ready { .. } | Op::Membership { .. } | Op::Fault { .. } | Op::End { .. } => true,
    }
}

/// Returns the nodes that were, or may have been, removed from the cluster.
pub(crate) fn left(operations: &[Operation<'_>]) -> BTreeSet<u32> {
    let leaves = |operation: &Operation<'_>| match operation.op() {
        Op::Membership { leaves, .. } if operation.outcome() != Kind::Fail => *leaves,
        _ => None,
    };
    operations.iter().filter_map(leaves).collect()
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, poll, read, write, write_once};
    use super::*;
    use crate::test::Outcome;

    #[test]
    fn an_operation_has_an_end_or_none() {
        let mut history = HistoryBuilder::new();
        history
            .begin(0, 1, &read(1, 0, None))
            .begin(1, 2, &write(&[(1, 10)], 1))
            .end(0, 1, Kind::Ok, read(1, 0, None));
        let (operations, errors) = pair(&history.events);
        assert_eq!(errors, Vec::<String>::new());
        assert_eq!(
            operations.iter().map(Operation::place).collect::<Vec<_>>(),
            [
                "events 0-2, process 0 at node 1",
                "event 1, process 1 at node 2, never completed"
            ]
        );
        assert_eq!(
            (operations[1].outcome(), operations[1].finish()),
            (Kind::Info, u64::MAX)
        );
    }

    #[test]
    fn possibly_removed_nodes_are_not_members_at_the_end() {
        let change = |leaves| Op::Membership {
            change: String::new(),
            leaves,
        };
        let mut history = HistoryBuilder::new();
        history
            .run(0, 1, Kind::Ok, change(Some(1)))
            .run(1, 1, Kind::Info, change(Some(2)))
            .run(2, 1, Kind::Fail, change(Some(3)));
        history.run(3, 1, Kind::Ok, change(None));
        assert_eq!(left(&pair(&history.events).0), BTreeSet::from([1, 2]));
    }

    #[test]
    fn faults_overlap() {
        let mut history = HistoryBuilder::new();
        history
            .fault("kill", &[1])
            .fault("kill", &[2])
            .heal("kill", &[1])
            .heal("kill", &[2]);
        assert!(pair(&history.events).0.iter().all(Operation::is_ok));
    }

    #[test]
    fn unpaired_events_fail_the_history_verdict() {
        let mut busy = HistoryBuilder::new();
        busy.begin(0, 1, &poll(1, "a", 1))
            .begin(0, 1, &poll(1, "a", 1));
        busy.is(
            "history",
            Outcome::Fail,
            "event 1: its process is still busy with event 0",
        );
        let mut nothing = HistoryBuilder::new();
        nothing.end(0, 1, Kind::Ok, poll(1, "a", 1)).is(
            "history",
            Outcome::Fail,
            "event 0 has no invocation",
        );
        let mut other = HistoryBuilder::new();
        other
            .begin(0, 1, &poll(1, "a", 1))
            .end(0, 1, Kind::Ok, read(1, 0, None))
            .is(
                "history",
                Outcome::Fail,
                "does not match its invocation, event 0",
            );
        let mut retired = HistoryBuilder::new();
        retired
            .run(0, 1, Kind::Info, poll(1, "a", 1))
            .begin(0, 1, &poll(1, "a", 1))
            .is("history", Outcome::Fail, "unknown outcome of event 1");
        let mut unanswered = HistoryBuilder::new();
        unanswered
            .ok(0, Op::Poll { seen: None })
            .is("history", Outcome::Fail, "has no result");
        let mut disordered = HistoryBuilder::new();
        disordered.ok(0, poll(1, "a", 1)).events[1].index = 0;
        disordered.is(
            "history",
            Outcome::Fail,
            "event 0 does not come after event 0",
        );
        let mut twice = HistoryBuilder::new();
        twice
            .ok(0, write(&[(1, 10)], 1))
            .ok(0, write(&[(1, 10)], 2))
            .is("history", Outcome::Fail, "1=10");
        let mut changed = HistoryBuilder::new();
        changed
            .ok(0, write_once("a", (1, 10), 1))
            .ok(0, write_once("a", (1, 11), 2))
            .is("history", Outcome::Fail, "writes different values");
    }
}
