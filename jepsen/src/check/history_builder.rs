//! Builds histories event by event for the checkers' tests.

use super::complete::REQUIRED;
use super::{judge, overall};
use crate::history::{
    Event, Key, Kind, Op, Polled, Process, ProxyResponse, Read, ReadAll, Stall, Status, Value,
    Written, backend_of,
};
use crate::test::{Outcome, Results, Test, Verdict, Workload};

/// A history under construction. Consecutive events are one millisecond apart.
#[derive(Debug, Default)]
pub(crate) struct HistoryBuilder {
    pub(crate) events: Vec<Event>,
    millis: u64,
}

impl HistoryBuilder {
    pub(crate) fn new() -> HistoryBuilder {
        HistoryBuilder::default()
    }

    /// Advances the clock.
    pub(crate) fn wait(&mut self, millis: u64) -> &mut HistoryBuilder {
        self.millis += millis;
        self
    }

    pub(crate) fn begin(&mut self, process: u32, node: u32, op: &Op) -> &mut HistoryBuilder {
        self.add(
            Process::Client(process),
            Kind::Invoke,
            Some(node),
            invocation(op),
        )
    }

    pub(crate) fn end(
        &mut self,
        process: u32,
        node: u32,
        kind: Kind,
        op: Op,
    ) -> &mut HistoryBuilder {
        let op = if kind == Kind::Ok {
            op
        } else {
            invocation(&op)
        };
        self.add(Process::Client(process), kind, Some(node), op)
    }

    /// Adds an invocation, immediately followed by its completion.
    pub(crate) fn run(
        &mut self,
        process: u32,
        node: u32,
        kind: Kind,
        op: Op,
    ) -> &mut HistoryBuilder {
        self.begin(process, node, &op).end(process, node, kind, op)
    }

    pub(crate) fn ok(&mut self, process: u32, op: Op) -> &mut HistoryBuilder {
        self.run(process, 1, Kind::Ok, op)
    }

    pub(crate) fn fault(&mut self, name: &str, nodes: &[u32]) -> &mut HistoryBuilder {
        self.nemesis(name, nodes, false, Kind::Ok)
    }

    /// Adds a fault with a detail string.
    pub(crate) fn fault_with_detail(
        &mut self,
        name: &str,
        nodes: &[u32],
        detail: &str,
    ) -> &mut HistoryBuilder {
        self.nemesis_with_detail(name, nodes, false, Kind::Ok, detail)
    }

    pub(crate) fn heal(&mut self, name: &str, nodes: &[u32]) -> &mut HistoryBuilder {
        self.nemesis(name, nodes, true, Kind::Ok)
    }

    pub(crate) fn heal_with_detail(
        &mut self,
        name: &str,
        nodes: &[u32],
        detail: &str,
    ) -> &mut HistoryBuilder {
        self.nemesis_with_detail(name, nodes, true, Kind::Ok, detail)
    }

    pub(crate) fn nemesis(
        &mut self,
        name: &str,
        nodes: &[u32],
        heals: bool,
        kind: Kind,
    ) -> &mut HistoryBuilder {
        self.nemesis_with_detail(name, nodes, heals, kind, "")
    }

    fn nemesis_with_detail(
        &mut self,
        name: &str,
        nodes: &[u32],
        heals: bool,
        kind: Kind,
        detail: &str,
    ) -> &mut HistoryBuilder {
        let fault = Op::Fault {
            name: name.to_owned(),
            nodes: nodes.to_vec(),
            heals,
            detail: detail.to_owned(),
        };
        self.add(Process::Nemesis, Kind::Invoke, None, fault.clone())
            .add(Process::Nemesis, kind, None, fault)
    }

    /// Adds the end event, with passing verdicts from the runner.
    pub(crate) fn over(&mut self) -> &mut HistoryBuilder {
        self.over_with(Vec::new(), Vec::new())
    }

    /// Adds the end event with the given verdicts and stalls. Required verdicts default to a pass.
    pub(crate) fn over_with(
        &mut self,
        verdicts: Vec<Verdict>,
        stalls: Vec<Stall>,
    ) -> &mut HistoryBuilder {
        let op = end_of(&self.events, verdicts, stalls);
        self.add(Process::Nemesis, Kind::Ok, None, op)
    }

    fn add(
        &mut self,
        process: Process,
        kind: Kind,
        node: Option<u32>,
        op: Op,
    ) -> &mut HistoryBuilder {
        let time = self.millis * 1_000_000;
        self.millis += 1;
        self.events.push(Event {
            index: self.events.len() as u64,
            time,
            process,
            kind,
            node,
            op,
            error: None,
        });
        self
    }

    /// Returns the outcome and detail of a verdict.
    pub(crate) fn verdict(&self, name: &str) -> (Outcome, String) {
        verdict(&judge(&register(), &self.events), name)
    }

    /// Asserts that a verdict has this outcome and that its detail contains `words`.
    #[track_caller]
    pub(crate) fn is(&self, name: &str, outcome: Outcome, words: &str) {
        let (found, detail) = self.verdict(name);
        assert_eq!(found, outcome, "{name}: {detail}");
        assert!(detail.contains(words), "{name}: {detail}");
    }
}

/// Builds the end event of a complete history.
pub(crate) fn end_of(before: &[Event], mut verdicts: Vec<Verdict>, stalls: Vec<Stall>) -> Op {
    for name in REQUIRED {
        if verdicts.iter().all(|verdict| verdict.name != name) {
            verdicts.push(Verdict {
                name: name.to_owned(),
                outcome: Outcome::Pass,
                detail: String::new(),
            });
        }
    }
    Op::End {
        verdicts,
        stalls,
        seal: Some(crate::report::seal(before)),
    }
}

/// Returns a three-node register test without faults.
pub(crate) fn register() -> Test {
    Test {
        workload: Workload::Register,
        nemeses: Vec::new(),
        nodes: 3,
        seconds: 60,
        seed: 7,
        isolation: "loopback".to_owned(),
        command: "raftgate-jepsen test --seed 7".to_owned(),
    }
}

pub(crate) fn verdict(results: &Results, name: &str) -> (Outcome, String) {
    let found = results
        .verdicts
        .iter()
        .find(|verdict| verdict.name == name)
        .expect("each invariant has a verdict");
    (found.outcome, found.detail.clone())
}

/// Returns an error that lists the failed and unknown verdicts, unless the results pass.
pub(crate) fn sound(results: &Results) -> Result<(), String> {
    let wrong = results
        .verdicts
        .iter()
        .filter(|verdict| matches!(verdict.outcome, Outcome::Fail | Outcome::Unknown));
    let wrong: Vec<String> = wrong
        .map(|verdict| format!("{}: {}", verdict.name, verdict.detail))
        .collect();
    match overall(results) {
        Outcome::Pass => Ok(()),
        _ => Err(wrong.join("\n")),
    }
}

/// Returns the operation without its result, as it appears in an invocation.
pub(crate) fn invocation(op: &Op) -> Op {
    let mut op = op.clone();
    match &mut op {
        Op::Read { seen, .. } => *seen = None,
        Op::Write { made, .. } => *made = None,
        Op::ReadAll { seen } => *seen = None,
        Op::Poll { seen } => *seen = None,
        Op::Status { seen } => *seen = None,
        Op::Watch { seen, .. } => *seen = None,
        Op::Request { response, .. } => *response = None,
        Op::Ready { id, .. } => *id = None,
        Op::Membership { .. } | Op::Fault { .. } | Op::End { .. } => {}
    }
    op
}

pub(crate) fn read(key: Key, revision: u64, item: Option<(u64, Value)>) -> Op {
    read_all_of(&[key], revision, &[item])
}

pub(crate) fn read_all_of(keys: &[Key], revision: u64, items: &[Option<(u64, Value)>]) -> Op {
    Op::Read {
        keys: keys.to_vec(),
        seen: Some(Read {
            revision,
            items: items.to_vec(),
        }),
    }
}

pub(crate) fn write(writes: &[(Key, Value)], revision: u64) -> Op {
    write_if(writes, &[], revision)
}

pub(crate) fn write_if(writes: &[(Key, Value)], preconditions: &[(Key, u64)], revision: u64) -> Op {
    let made = Some(Written {
        revision,
        changed: true,
    });
    Op::Write {
        writes: writes.to_vec(),
        preconditions: preconditions.to_vec(),
        idempotency_key: None,
        made,
    }
}

/// Builds a single-route write with an idempotency key.
pub(crate) fn write_once(idempotency_key: &str, write: (Key, Value), revision: u64) -> Op {
    let made = Some(Written {
        revision,
        changed: true,
    });
    Op::Write {
        writes: vec![write],
        preconditions: Vec::new(),
        idempotency_key: Some(idempotency_key.to_owned()),
        made,
    }
}

pub(crate) fn read_all(revision: u64, items: &[(Key, u64, Value)]) -> Op {
    Op::ReadAll {
        seen: Some(ReadAll {
            revision,
            items: items.to_vec(),
        }),
    }
}

pub(crate) fn poll(revision: u64, digest: &str, life: u32) -> Op {
    Op::Poll {
        seen: Some(Polled {
            revision,
            digest: digest.to_owned(),
            life,
        }),
    }
}

pub(crate) fn status(term: u64, leader: u64, problems: &[&str]) -> Op {
    Op::Status {
        seen: Some(Status {
            term,
            leader: Some(leader),
            problems: problems.iter().map(|&name| name.to_owned()).collect(),
        }),
    }
}

/// Builds a proxied request with a response from a backend.
pub(crate) fn request(key: Key, revision: u64, value: Value) -> Op {
    let backend = Some(backend_of(value));
    let response = ProxyResponse {
        status: 200,
        revision: Some(revision),
        value: Some(value),
        backend,
        proxy_status: None,
        life: 1,
    };
    Op::Request {
        key,
        response: Some(response),
    }
}

/// Builds a proxied request with a response from the gateway itself.
pub(crate) fn refused(key: Key, status: u16, revision: Option<u64>) -> Op {
    let response = ProxyResponse {
        status,
        revision,
        value: None,
        backend: None,
        proxy_status: None,
        life: 1,
    };
    Op::Request {
        key,
        response: Some(response),
    }
}

/// Builds a proxied request for which the gateway returned an error that blames a backend.
pub(crate) fn failed_upstream(
    key: Key,
    status: u16,
    revision: u64,
    error: &str,
    backend: &str,
) -> Op {
    let proxy_status = Some(format!(
        "raftgate; error={error}; details=\"service {backend}: it broke\""
    ));
    let response = ProxyResponse {
        status,
        revision: Some(revision),
        value: None,
        backend: None,
        proxy_status,
        life: 1,
    };
    Op::Request {
        key,
        response: Some(response),
    }
}
