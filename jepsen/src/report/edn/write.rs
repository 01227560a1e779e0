//! Converts events, tests and results to EDN.

use crate::edn::Edn;
use crate::history::{Delivery, Event, Kind, Op, Process, Stall, WatchEnd};
use crate::test::{Outcome, Results, Test, Verdict, Workload};

/// Builds one line of `history.edn`.
pub(crate) fn of_event(event: &Event) -> Edn {
    let kind = Edn::keyword(match event.kind {
        Kind::Invoke => "invoke",
        Kind::Ok => "ok",
        Kind::Fail => "fail",
        Kind::Info => "info",
    });
    let mut line = Line(Vec::with_capacity(12));
    line.put("index", event.index);
    line.put("time", event.time);
    match event.process {
        Process::Client(number) => {
            line.put("process", number);
            line.put("type", kind);
        }
        Process::Nemesis => {
            line.put("process", Edn::keyword("nemesis"));
            line.put("type", Edn::keyword("info"));
            line.put("phase", kind);
        }
    }
    let mut after = Line(Vec::new());
    let (f, value) = of_op(&event.op, &mut after);
    line.put("f", Edn::keyword(f));
    line.put("value", value);
    if let Some(error) = &event.error {
        line.put("error", error.as_str());
    }
    if let Some(node) = event.node {
        line.put("node", node);
    }
    line.0.append(&mut after.0);
    Edn::Map(line.0)
}

struct Line(Vec<(Edn, Edn)>);

impl Line {
    fn put(&mut self, name: &str, value: impl Into<Edn>) {
        self.0.push((Edn::keyword(name), value.into()));
    }
}

/// Returns an operation's `:f` and `:value`, and adds its other data to `line`.
fn of_op(op: &Op, line: &mut Line) -> (&'static str, Edn) {
    match op {
        Op::Read { keys, seen } => {
            let value = |place: usize| {
                seen.as_ref()
                    .and_then(|seen| *seen.items.get(place)?)
                    .map(|(_, value)| value)
            };
            if let Some(seen) = seen {
                line.put("revision", seen.revision);
                line.put(
                    "revisions",
                    Edn::vector(
                        seen.items
                            .iter()
                            .map(|item| item.map(|(revision, _)| revision)),
                    ),
                );
            }
            match keys.as_slice() {
                [key] => ("read", Edn::Vector(vec![(*key).into(), value(0).into()])),
                _ => (
                    "txn",
                    Edn::vector(
                        keys.iter()
                            .enumerate()
                            .map(|(place, key)| step("r", *key, value(place))),
                    ),
                ),
            }
        }
        Op::Write {
            writes,
            preconditions,
            idempotency_key,
            made,
        } => {
            if !preconditions.is_empty() {
                line.put(
                    "preconditions",
                    Edn::vector(
                        preconditions
                            .iter()
                            .map(|(key, revision)| pair(*key, *revision)),
                    ),
                );
            }
            if let Some(key) = idempotency_key {
                line.put("idempotency-key", key.as_str());
            }
            if let Some(made) = made {
                line.put("revision", made.revision);
                line.put("changed", made.changed);
            }
            match writes.as_slice() {
                [(key, value)] => ("write", pair(*key, *value)),
                _ => (
                    "txn",
                    Edn::vector(
                        writes
                            .iter()
                            .map(|(key, value)| step("w", *key, Some(*value))),
                    ),
                ),
            }
        }
        Op::ReadAll { seen: None } => ("read-all", Edn::Nil),
        Op::ReadAll { seen: Some(seen) } => {
            line.put("revision", seen.revision);
            let item = |(key, revision, value): &(u32, u64, u64)| {
                Edn::Vector(vec![(*key).into(), (*revision).into(), (*value).into()])
            };
            ("read-all", Edn::vector(seen.items.iter().map(item)))
        }
        Op::Poll { seen } => {
            let seen = seen.as_ref().map(|seen| {
                Edn::map([
                    ("revision", seen.revision.into()),
                    ("digest", seen.digest.as_str().into()),
                    ("life", seen.life.into()),
                ])
            });
            ("poll", seen.into())
        }
        Op::Watch { after, until, seen } => {
            line.put("after", *after);
            if let Some(until) = until {
                line.put("until", *until);
            }
            let Some(watched) = seen else {
                return ("watch", Edn::Nil);
            };
            let end = match watched.end {
                WatchEnd::Closed => "closed",
                WatchEnd::Gone => "gone",
                WatchEnd::Malformed => "malformed",
            };
            line.put("end", Edn::keyword(end));
            (
                "watch",
                Edn::vector(watched.deliveries.iter().map(of_delivery)),
            )
        }
        Op::Request { key, response } => {
            if let Some(response) = response {
                line.put("status", response.status);
                line.put("revision", response.revision);
                line.put("backend", response.backend.as_deref());
                line.put("proxy-status", response.proxy_status.as_deref());
                line.put("life", response.life);
            }
            let value = response.as_ref().and_then(|response| response.value);
            ("request", Edn::Vector(vec![(*key).into(), value.into()]))
        }
        Op::Status { seen: None } => ("status", Edn::Nil),
        Op::Status { seen: Some(seen) } => {
            line.put("term", seen.term);
            line.put("leader", seen.leader);
            (
                "status",
                Edn::vector(seen.problems.iter().map(String::as_str)),
            )
        }
        Op::Ready { life, id } => {
            line.put("life", *life);
            ("ready", (*id).into())
        }
        Op::Membership { change, leaves } => {
            if leaves.is_some() {
                line.put("leaves", *leaves);
            }
            ("membership", change.as_str().into())
        }
        Op::Fault {
            name,
            nodes,
            heals,
            detail,
        } => {
            let nodes = Edn::vector(nodes.iter().copied());
            let value = Edn::map([
                ("name", name.as_str().into()),
                ("nodes", nodes),
                ("detail", detail.as_str().into()),
            ]);
            (if *heals { "heal" } else { "fault" }, value)
        }
        Op::End {
            verdicts,
            stalls,
            seal,
        } => {
            let stall = |stall: &Stall| Edn::Vector(vec![stall.begin.into(), stall.length.into()]);
            let mut value = Line(Vec::with_capacity(4));
            value.put("verdicts", of_verdicts(verdicts));
            value.put("stalls", Edn::vector(stalls.iter().map(stall)));
            if let Some(seal) = seal {
                value.put("events", seal.events);
                value.put("crc32c", seal.crc32c);
            }
            ("end", Edn::Map(value.0))
        }
    }
}

fn of_delivery(delivery: &Delivery) -> Edn {
    let writes = Edn::vector(
        delivery
            .writes
            .iter()
            .map(|(key, value)| pair(*key, *value)),
    );
    Edn::Vector(vec![
        delivery.revision.into(),
        delivery.digest.as_str().into(),
        writes,
    ])
}

fn pair(key: u32, number: u64) -> Edn {
    Edn::Vector(vec![key.into(), number.into()])
}

fn step(action: &str, key: u32, value: Option<u64>) -> Edn {
    Edn::Vector(vec![Edn::keyword(action), key.into(), value.into()])
}

/// Builds `test.edn`, which contains the test's parameters.
pub(crate) fn of_test(test: &Test) -> Edn {
    Edn::map([
        ("workload", Edn::keyword(workload_name(test.workload))),
        (
            "nemeses",
            Edn::vector(test.nemeses.iter().map(String::as_str)),
        ),
        ("nodes", test.nodes.into()),
        ("seconds", test.seconds.into()),
        ("seed", test.seed.into()),
        ("isolation", test.isolation.as_str().into()),
        ("command", test.command.as_str().into()),
    ])
}

/// Builds `results.edn`, with Jepsen's `:valid?`, the verdicts, the statistics and the replay
/// command.
pub(crate) fn of_results(test: &Test, results: &Results) -> Edn {
    let valid = match crate::check::overall(results) {
        Outcome::Pass => true.into(),
        Outcome::Unknown => Edn::keyword("unknown"),
        Outcome::Fail | Outcome::NotTested => false.into(),
    };
    let numbers = results
        .numbers
        .iter()
        .map(|(name, number)| (Edn::Text(name.clone()), Edn::Float(*number)));
    Edn::map([
        ("valid?", valid),
        ("seed", test.seed.into()),
        ("replay", test.command.as_str().into()),
        ("test", of_test(test)),
        ("verdicts", of_verdicts(&results.verdicts)),
        ("numbers", Edn::Map(numbers.collect())),
    ])
}

/// Builds a map of verdicts by name.
fn of_verdicts(verdicts: &[Verdict]) -> Edn {
    let verdicts = verdicts.iter().map(|verdict| {
        let valid = match verdict.outcome {
            Outcome::Pass => true.into(),
            Outcome::Fail => false.into(),
            Outcome::Unknown => Edn::keyword("unknown"),
            Outcome::NotTested => Edn::keyword("not-tested"),
        };
        (
            Edn::keyword(&verdict.name),
            Edn::map([
                ("valid?", valid),
                ("detail", verdict.detail.as_str().into()),
            ]),
        )
    });
    Edn::Map(verdicts.collect())
}

/// Returns a workload's command-line name.
pub(crate) fn workload_name(workload: Workload) -> &'static str {
    match workload {
        Workload::Register => "register",
        Workload::Txn => "txn",
        Workload::Set => "set",
        Workload::Watch => "watch",
        Workload::Traffic => "traffic",
        Workload::Membership => "membership",
        Workload::Endpoints => "endpoints",
        Workload::Limits => "limits",
        Workload::Tokens => "tokens",
        Workload::Ephemeral => "ephemeral",
        Workload::Listeners => "listeners",
        Workload::Cache => "cache",
        Workload::Deploys => "deploys",
        Workload::Quotas => "quotas",
        Workload::Capacity => "capacity",
        Workload::Trials => "trials",
    }
}
