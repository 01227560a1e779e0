//! Builds a list of conditions on top of the stored one.

use std::time::SystemTime;

use raftgate_model::Timestamp;
use serde_json::{Value, json};

use crate::translation::{Checked, Fault};

/// The maximum length of a message, which may quote users' text.
const MESSAGE_CHARS_MAX: usize = 1024;
/// The length to which Gateway API limits a list.
const CONDITIONS_MAX: usize = 8;

/// The conditions of one generation. Those of other types stay, because other controllers own them.
pub(super) struct Conditions {
    all: Vec<Value>,
    generation: u64,
}

pub(super) fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl Conditions {
    /// Starts from the field `conditions` of `stored`.
    pub(super) fn new(stored: &Value, generation: u64) -> Conditions {
        Conditions {
            all: elements(&stored["conditions"]).to_vec(),
            generation,
        }
    }

    pub(super) fn set(&mut self, name: &str, status: &str, reason: &str, message: &str) {
        let position = self.all.iter().position(|it| it["type"] == name);
        let unchanged = position
            .map(|it| &self.all[it])
            .filter(|it| it["status"] == status);
        let now = || json!(Timestamp::of(SystemTime::now()).rfc3339());
        let condition = json!({
            "type": name,
            "status": status,
            "reason": reason,
            "message": message.chars().take(MESSAGE_CHARS_MAX).collect::<String>(),
            "observedGeneration": self.generation,
            "lastTransitionTime": unchanged.map_or_else(now, |it| it["lastTransitionTime"].clone()),
        });
        match position {
            Some(position) => self.all[position] = condition,
            None => self.all.push(condition),
        }
    }

    /// Sets a condition whose reason is its own name if it is met.
    pub(super) fn check(&mut self, name: &str, result: &Checked) {
        match result {
            Ok(()) => self.set(name, "True", name, ""),
            Err(fault) => self.set(name, "False", fault.reason, &fault.message),
        }
    }

    /// Works like [`Conditions::check`], but waits with `True` while there is a `pending` reason.
    /// A condition that was true for this generation stays so.
    pub(super) fn check_served(&mut self, name: &str, result: &Checked, pending: Option<&Fault>) {
        let was_true = self.all.iter().any(|it| {
            it["type"] == name
                && it["status"] == "True"
                && it["observedGeneration"] == self.generation
        });
        match pending.filter(|_| result.is_ok() && !was_true) {
            Some(pending) => self.set(name, "Unknown", pending.reason, &pending.message),
            None => self.check(name, result),
        }
    }

    /// Returns true if a condition was met by this or an earlier generation.
    pub(super) fn was_met(&self, name: &str) -> bool {
        self.all
            .iter()
            .any(|condition| condition["type"] == name && condition["status"] == "True")
    }

    /// Sets a condition that exists only while it is true.
    pub(super) fn flag(&mut self, name: &str, cause: Option<&Fault>) {
        match cause {
            Some(cause) => self.set(name, "True", cause.reason, &cause.message),
            None => self.all.retain(|it| it["type"] != name),
        }
    }

    /// Sets a condition that exists only while it is false.
    pub(super) fn warn(&mut self, name: &str, result: &Checked) {
        match result {
            Ok(()) => self.flag(name, None),
            Err(_) => self.check(name, result),
        }
    }

    /// Sets a condition that exists only while it is unknown, and there is room for it.
    pub(super) fn wait_for(&mut self, name: &str, pending: Option<&Fault>) {
        let others = self
            .all
            .iter()
            .filter(|condition| condition["type"] != name)
            .count();
        match pending.filter(|_| others < CONDITIONS_MAX) {
            Some(pending) => self.set(name, "Unknown", pending.reason, &pending.message),
            None => self.flag(name, None),
        }
    }

    pub(super) fn finish(self) -> Value {
        self.all.into()
    }
}
