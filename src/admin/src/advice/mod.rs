//! Advice about settings that are valid, but probably unintended.
//!
//! A [`Rule`] is a pure check of one resource within a [`Config`]. `lint` runs all rules. A write runs those
//! whose inputs it changes, before and after, and reports the difference. Advice never fails a write.

pub(crate) mod calls;
mod config;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::config::{Config, contains};
use self::rules::RULES;
use crate::access::Principal;
use crate::api::Advice;
use crate::model::{Kind, Operation, ResourceKey, Revision, State, Stored};

/// The resources of a kind whose specs contain a text. It spares the others from being parsed.
type Selector = (Kind, &'static str);

struct Rule {
    name: &'static str,
    /// The effect and the fix, with `{}` for the result of `check`.
    text: &'static str,
    /// The resources that are checked.
    subjects: &'static [Selector],
    /// The other resources on which the result depends.
    inputs: &'static [Selector],
    check: fn(&Subject<'_>) -> Option<String>,
}

/// A resource that a rule checks.
struct Subject<'a> {
    key: &'a ResourceKey,
    /// The spec, or null if the write deletes the resource.
    spec: Value,
    config: &'a Config<'a>,
}

/// The status document of a dismissal. Its ID is `RULE/KIND/NAME`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Dismissed {
    /// The revision that created the resource. A later one with the same name gets the advice again.
    created_revision: Revision,
}

impl Stored for Dismissed {
    const PREFIX: &'static str = "advice/";
}

impl Rule {
    fn id(&self, key: &ResourceKey) -> String {
        format!("{}/{}/{}", self.name, key.kind, key.name)
    }

    fn advise(&self, config: &Config<'_>, key: &ResourceKey) -> Option<Advice> {
        let detail = (self.check)(&Subject {
            key,
            spec: config.get(key),
            config,
        })?;
        let dismissed =
            Dismissed::read(config.state.status(), &self.id(key)).zip(config.state.get(key));
        dismissed
            .is_none_or(|(dismissed, stored)| dismissed.created_revision != stored.created_revision)
            .then(|| Advice {
                rule: self.name.to_owned(),
                kind: key.kind.to_string(),
                name: key.name.to_string(),
                text: self.text.replace("{}", &detail),
            })
    }
}

/// Returns all advice about `state` with these further `operations`.
pub(crate) fn all(state: &State, operations: &[Operation]) -> Vec<Advice> {
    let config = &Config::new(state, operations);
    RULES
        .iter()
        .flat_map(|rule| {
            config
                .keys(rule.subjects)
                .filter_map(|key| rule.advise(config, key))
        })
        .collect()
}

/// Returns the changed resources that a selector includes, before or after.
fn changed<'a>(
    state: &'a State,
    operations: &'a [Operation],
    selectors: &'a [Selector],
) -> impl Iterator<Item = &'a ResourceKey> {
    let selected = operations.iter().filter(|operation| {
        let key = operation.key();
        selectors
            .iter()
            .filter(|(kind, _)| *kind == key.kind)
            .any(|(_, text)| {
                let stored = state.get(key).map(|stored| &stored.spec);
                operation
                    .spec()
                    .into_iter()
                    .chain(stored)
                    .any(|spec| contains(spec, text))
            })
    });
    selected.map(Operation::key)
}

/// Returns the advice that `operations` newly cause.
fn new(state: &State, operations: &[Operation]) -> Vec<Advice> {
    let before = Config::new(state, &[]);
    let after = Config::new(state, operations);
    let mut advice = Vec::new();
    for rule in RULES {
        let mut keys = BTreeSet::from_iter(changed(state, operations, rule.subjects));
        if changed(state, operations, rule.inputs).next().is_some() {
            keys.extend(after.keys(rule.subjects));
        }
        advice.extend(keys.into_iter().filter_map(|key| {
            rule.advise(&after, key)
                .filter(|_| rule.advise(&before, key).is_none())
        }));
    }
    advice
}

/// Returns the computation of a write's advice, unless there can be none.
pub(crate) fn of_write(
    state: &State,
    operations: &[Operation],
    client: &Arc<Principal>,
) -> Option<impl FnOnce() -> Vec<Advice> + use<>> {
    RULES.iter().find(|rule| {
        let has_subjects = || {
            rule.subjects
                .iter()
                .any(|(kind, _)| state.resources_after(*kind, None).next().is_some())
        };
        changed(state, operations, rule.subjects).next().is_some()
            || (changed(state, operations, rule.inputs).next().is_some() && has_subjects())
    })?;
    let state = state.clone();
    let operations = operations.to_vec();
    let client = Arc::clone(client);
    Some(move || visible(new(&state, &operations), &client))
}

/// Removes the resources and names that a client may not see.
fn visible(all: Vec<Advice>, client: &Principal) -> Vec<Advice> {
    let own = all.into_iter().filter(|advice| client.sees(&advice.name));
    own.map(|advice| Advice {
        text: client.censor(&advice.text),
        ..advice
    })
    .collect()
}
