//! Groups write attempts into effects. An effect is a single change to the table, no matter how
//! many times the client retried it.
//!
//! Attempts that share an idempotency key form one effect. The effect's revision comes from an
//! acknowledgement that reports a change, or from a read that returned the written value together
//! with the route's revision. This works because every write in a test uses a unique value. An
//! effect that was neither acknowledged nor read may or may not have happened, so it neither
//! explains nor contradicts other events.

use std::collections::HashMap;

use super::operation::Operation;
use crate::history::{Key, Kind, Op, Value};

/// A write to one or more routes, with all of its attempts.
#[derive(Debug, Clone)]
pub(crate) struct Effect<'a> {
    /// The first attempt, which identifies the effect in messages.
    pub(crate) first: Operation<'a>,
    pub(crate) writes: &'a [(Key, Value)],
    pub(crate) preconditions: &'a [(Key, u64)],
    pub(crate) idempotency_key: Option<&'a str>,
    pub(crate) attempts: u32,
    /// The history index at which the first attempt began.
    pub(crate) begin: u64,
    /// The history index by which the write had definitely happened. This is the index of its first
    /// acknowledgement, or of the end of the first read that saw it.
    pub(crate) end: u64,
    pub(crate) acknowledged: bool,
    /// False if every attempt definitely failed.
    pub(crate) possible: bool,
    /// The revision that the write created, if known.
    pub(crate) revision: Option<u64>,
    /// A revision by which the write had definitely happened, or `u64::MAX` if none is known.
    pub(crate) latest: u64,
    /// Other revisions reported for this write, each with its location in the history. Any entry
    /// here means that the write was applied more than once.
    pub(crate) again: Vec<(u64, String)>,
}

impl Effect<'_> {
    /// Returns true if the write definitely happened.
    pub(crate) fn happened(&self) -> bool {
        self.acknowledged || self.revision.is_some() || self.latest != u64::MAX
    }

    /// Describes the effect, for example `the write of 3=12 (events 4-9, process 2 at node 1)`.
    pub(crate) fn name(&self) -> String {
        let writes = self
            .writes
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect::<Vec<_>>()
            .join(" ");
        let revision = self
            .revision
            .map(|revision| format!(", revision {revision}"))
            .unwrap_or_default();
        format!("the write of {writes} ({}{revision})", self.first.place())
    }

    fn learn(&mut self, revision: u64, end: u64, place: impl FnOnce() -> String) {
        self.end = self.end.min(end);
        match self.revision {
            None => self.revision = Some(revision),
            Some(known) if known == revision => {}
            Some(_) if self.again.iter().any(|(known, _)| *known == revision) => {}
            Some(_) => self.again.push((revision, place())),
        }
        self.latest = self.latest.min(revision);
    }
}

/// All effects of a history, indexed by the values that they wrote.
#[derive(Debug)]
pub(crate) struct Effects<'a> {
    pub(crate) all: Vec<Effect<'a>>,
    by_value: HashMap<(Key, Value), usize>,
    /// Violations of the rule that every write uses a unique value, which the checkers rely on.
    pub(crate) wrong: Vec<String>,
}

impl<'a> Effects<'a> {
    /// Collects the writes, and infers their revisions from acknowledgements and reads.
    pub(crate) fn gather(operations: &[Operation<'a>]) -> Effects<'a> {
        let mut effects = Effects {
            all: Vec::new(),
            by_value: HashMap::new(),
            wrong: Vec::new(),
        };
        let mut by_idempotency: HashMap<&str, usize> = HashMap::new();
        for operation in operations {
            if let Op::Write {
                writes,
                preconditions,
                idempotency_key,
                ..
            } = &operation.invoke.op
            {
                let key = idempotency_key.as_deref();
                let known = key.and_then(|key| by_idempotency.get(key).copied());
                let at =
                    known.unwrap_or_else(|| effects.add(*operation, writes, preconditions, key));
                if let Some(key) = key {
                    by_idempotency.insert(key, at);
                }
                effects.attempt(at, operation, writes);
            }
        }
        for operation in operations.iter().filter(|operation| operation.is_ok()) {
            effects.see(operation);
        }
        effects
    }

    /// Returns the index of the effect that wrote `value` to a route.
    pub(crate) fn writer(&self, key: Key, value: Value) -> Option<usize> {
        self.by_value.get(&(key, value)).copied()
    }

    fn add(
        &mut self,
        first: Operation<'a>,
        writes: &'a [(Key, Value)],
        preconditions: &'a [(Key, u64)],
        key: Option<&'a str>,
    ) -> usize {
        let at = self.all.len();
        for write in writes {
            if let Some(before) = self.by_value.insert(*write, at) {
                let (key, value) = write;
                self.wrong.push(format!(
                    "{} was written before by {}: {key}={value}",
                    first.place(),
                    self.all[before].name()
                ));
            }
        }
        self.all.push(Effect {
            first,
            writes,
            preconditions,
            idempotency_key: key,
            attempts: 0,
            begin: first.begin(),
            end: u64::MAX,
            acknowledged: false,
            possible: false,
            revision: None,
            latest: u64::MAX,
            again: Vec::new(),
        });
        at
    }

    fn attempt(&mut self, at: usize, operation: &Operation<'a>, writes: &[(Key, Value)]) {
        let effect = &mut self.all[at];
        if effect.writes != writes {
            self.wrong.push(format!(
                "{} reuses the idempotency key of {} but writes different values",
                operation.place(),
                effect.name()
            ));
            return;
        }
        effect.attempts += 1;
        effect.begin = effect.begin.min(operation.begin());
        effect.possible |= operation.outcome() != Kind::Fail;
        if let Op::Write {
            made: Some(made), ..
        } = operation.op()
            && operation.is_ok()
        {
            effect.acknowledged = true;
            effect.latest = effect.latest.min(made.revision);
            effect.end = effect.end.min(operation.finish());
            if made.changed {
                effect.learn(made.revision, operation.finish(), || operation.place());
            }
        }
    }

    fn see(&mut self, operation: &Operation<'a>) {
        match operation.op() {
            Op::Read {
                keys,
                seen: Some(seen),
            } => {
                for (key, item) in keys.iter().zip(&seen.items) {
                    if let Some((revision, value)) = item {
                        self.learn(*key, *value, *revision, operation);
                    }
                }
            }
            Op::ReadAll { seen: Some(seen) } => {
                for (key, revision, value) in &seen.items {
                    self.learn(*key, *value, *revision, operation);
                }
            }
            Op::Request {
                key,
                response: Some(response),
            } => {
                if let (Some(value), Some(revision)) = (response.value, response.revision)
                    && let Some(at) = self.writer(*key, value)
                {
                    self.all[at].latest = self.all[at].latest.min(revision);
                }
            }
            _ => {}
        }
    }

    fn learn(&mut self, key: Key, value: Value, revision: u64, operation: &Operation<'a>) {
        if let Some(at) = self.writer(key, value) {
            self.all[at].learn(revision, operation.finish(), || operation.place());
        }
    }
}
