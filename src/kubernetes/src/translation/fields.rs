//! Compares the spec of an object with the fields that the translation understands.
//!
//! A later version of Gateway API may add a field that guards access, so an unknown field is a
//! [`Flaw`] that stops its part of the object. There are two exceptions: a default that the API
//! server has filled in, and a field that is listed in `ignoreFields`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::reader::{Checked, Fault};
use crate::server::{Defaults, Object};

static KNOWN: LazyLock<BTreeMap<String, Value>> = LazyLock::new(|| {
    serde_norway::from_str(include_str!("known_fields.yaml")).expect("the file is valid")
});

/// A field that is unknown, or whose value has the wrong type.
#[derive(Debug, Default)]
pub(super) struct Flaw {
    /// The place in the spec, such as `listeners[0].filters`.
    place: String,
    /// The place of the outermost list around the field, and the index in that list.
    element: Option<(String, usize)>,
    /// The field's name for `ignoreFields`, if it is unknown.
    pub(super) unknown: Option<String>,
}

impl Flaw {
    /// Returns the index of the element of `list` that contains the flaw.
    pub(super) fn index_in(&self, list: &str) -> Option<usize> {
        let (own, index) = self.element.as_ref()?;
        (own == list).then_some(*index)
    }

    pub(super) fn message(&self) -> String {
        let separator = if self.place.is_empty() { "" } else { "." };
        let place = format!("`spec{separator}{}`", self.place);
        match &self.unknown {
            Some(name) => format!(
                "{place} is not supported, and may guard access; remove it, or accept its loss \
                 with {name} in the Discovery's `ignoreFields`"
            ),
            None => format!("{place} has the wrong type; correct it"),
        }
    }
}

/// The spec of an object, with its flaws.
pub(super) struct Read<T> {
    /// The fields that have no flaw.
    pub(super) spec: T,
    /// The spec with its flaws, but without the fields that count as absent.
    pub(super) written: Value,
    pub(super) flaws: Vec<Flaw>,
}

impl<T> Read<T> {
    /// Fails with `reason` if any flaw is selected.
    pub(super) fn check(
        &self,
        reason: &'static str,
        is_selected: impl Fn(&Flaw) -> bool,
    ) -> Checked {
        let found = self.flaws.iter().find(|it| is_selected(it));
        found.map_or(Ok(()), |it| Err(Fault::new(reason, it.message())))
    }
}

/// Reads the spec of `object`. `ignored` is the setting `ignoreFields`.
pub(super) fn read<T: DeserializeOwned + Default>(
    object: &Object,
    defaults: &Defaults,
    ignored: &[String],
) -> Read<T> {
    let kind = object.id.kind.to_string();
    let known = KNOWN.get(&kind).unwrap_or(&Value::Null);
    let mut written: Value = object.spec();
    let mut sieve = Sieve {
        defaults,
        ignored,
        flaws: Vec::new(),
    };
    let readable = sieve.sift(&mut written, known, &format!("{kind}.spec"), "");
    let spec = readable.and_then(|it| T::deserialize(it).ok());
    if spec.is_none() {
        sieve.flaws.push(Flaw::default());
    }
    Read {
        spec: spec.unwrap_or_default(),
        written,
        flaws: sieve.flaws,
    }
}

struct Sieve<'a> {
    defaults: &'a Defaults,
    ignored: &'a [String],
    flaws: Vec<Flaw>,
}

impl Sieve<'_> {
    /// Removes the fields that count as absent from `value`, and returns a copy without flaws.
    fn sift(&mut self, value: &mut Value, known: &Value, name: &str, place: &str) -> Option<Value> {
        let is_valid = match (&mut *value, known) {
            (Value::Object(fields), Value::Object(known)) => {
                let mut readable = serde_json::Map::new();
                fields.retain(|key, value| {
                    let name = format!("{name}.{key}");
                    let place = if place.is_empty() {
                        key.clone()
                    } else {
                        format!("{place}.{key}")
                    };
                    match known.get(key) {
                        _ if value.is_null() => return false,
                        Some(known) => readable.extend(
                            self.sift(value, known, &name, &place)
                                .map(|it| (key.clone(), it)),
                        ),
                        None if self.ignored.contains(&name)
                            || self.defaults.explain(&name, value) =>
                        {
                            return false;
                        }
                        None => self.flaws.push(Flaw {
                            place,
                            element: None,
                            unknown: Some(name),
                        }),
                    }
                    true
                });
                return Some(readable.into());
            }
            (Value::Array(elements), Value::Array(known)) => {
                let known = known.first()?;
                let mut readable = Vec::new();
                for (index, element) in elements.iter_mut().enumerate() {
                    let earlier = self.flaws.len();
                    let copy = self.sift(element, known, name, &format!("{place}[{index}]"));
                    // The indexes of the other objects must not change.
                    readable.extend(copy.or_else(|| known.is_object().then(|| json!({}))));
                    for flaw in &mut self.flaws[earlier..] {
                        flaw.element = Some((place.to_owned(), index));
                    }
                }
                return Some(readable.into());
            }
            (value, known) => match known.as_str() {
                Some("text") => value.is_string(),
                Some("port") => value.as_u64().is_some_and(|it| u16::try_from(it).is_ok()),
                Some("map") => value
                    .as_object()
                    .is_some_and(|it| it.values().all(Value::is_string)),
                other => other == Some("any"),
            },
        };
        if !is_valid {
            self.flaws.push(Flaw {
                place: place.to_owned(),
                ..Flaw::default()
            });
        }
        is_valid.then(|| value.clone())
    }
}
