//! A position in a JSON document: a value and the pointer to it.
//!
//! Every node parses every document at least once, and errors are rare, so a pointer is only
//! formatted when it is reported.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use super::report::{Report, shown};
use crate::model::spec::document::{Document, Fields};
use crate::model::spec::size::parse_size;
use crate::model::spelling::suggestion;

/// The maximum depth of a pointer. The deepest pointer in a spec,
/// `/rules/0/filters/0/requestHeaderModifier/set/0/name`, has 8 steps.
const STEPS_MAX: usize = 12;

/// One segment of a pointer.
#[derive(Debug, Clone, Copy)]
enum Step {
    Field(&'static str),
    Index(usize),
}

/// A JSON pointer (RFC 6901) made of known field names and array indexes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pointer {
    steps: [Step; STEPS_MAX],
    depth: usize,
}

impl Pointer {
    const ROOT: Pointer = Pointer {
        steps: [Step::Index(0); STEPS_MAX],
        depth: 0,
    };

    /// Appends a step. The depth is bounded by the parsers' code and does not depend on the
    /// document.
    fn then(mut self, step: Step) -> Pointer {
        #[cfg(test)]
        assert!(self.depth < STEPS_MAX, "a spec grew deeper than STEPS_MAX");
        if let Some(place) = self.steps.get_mut(self.depth) {
            *place = step;
            self.depth += 1;
        }
        self
    }

    /// Formats the pointer to a field whose name comes from the document and needs escaping.
    fn unknown_field(&self, name: &str) -> String {
        format!("{self}/{}", name.replace('~', "~0").replace('/', "~1"))
    }
}

impl fmt::Display for Pointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps[..self.depth]
            .iter()
            .try_for_each(|step| match step {
                Step::Field(name) => write!(f, "/{name}"),
                Step::Index(index) => write!(f, "/{index}"),
            })
    }
}

/// A value and its JSON pointer.
#[derive(Debug, Clone)]
pub(super) struct Cursor<'a> {
    value: &'a Document<'a>,
    path: Pointer,
}

/// An object whose field names were checked.
#[derive(Debug)]
pub(super) struct Object<'a> {
    fields: &'a Fields<'a>,
    path: Pointer,
}

impl<'a> Cursor<'a> {
    pub(super) fn root(value: &'a Document<'a>) -> Cursor<'a> {
        Cursor {
            value,
            path: Pointer::ROOT,
        }
    }

    pub(super) fn path(&self) -> Pointer {
        self.path
    }

    /// Reports an error at this value.
    pub(super) fn fail(&self, report: &mut Report, message: impl Into<String>) {
        report.error(self.path, message);
    }

    /// Returns the value of `result`, or reports its error at this position.
    pub(super) fn check<T>(
        &self,
        report: &mut Report,
        result: Result<T, impl ToString>,
    ) -> Option<T> {
        result
            .map_err(|error| self.fail(report, error.to_string()))
            .ok()
    }

    /// Returns true if the value is a string. Used for fields that accept several types.
    pub(super) fn is_string(&self) -> bool {
        matches!(self.value, Document::String(_))
    }

    /// Returns true if the value is an object. Used for fields that accept several types.
    pub(super) fn is_object(&self) -> bool {
        matches!(self.value, Document::Object(_))
    }

    /// Reads an object that may only have the `served` fields. Fields in `not_yet` are reported as
    /// not supported yet.
    pub(super) fn object(
        &self,
        served: &[&str],
        not_yet: &[&str],
        report: &mut Report,
    ) -> Option<Object<'a>> {
        let Document::Object(fields) = self.value else {
            return self.wrong_type("an object", report);
        };
        for name in fields.names().filter(|name| !served.contains(name)) {
            if report.is_full() {
                break;
            }
            let message = if not_yet.contains(&name) {
                format!("field {name:?} is not supported yet")
            } else {
                let mut nearest = suggestion(name, served.iter().copied());
                if nearest.is_empty() && !served.is_empty() {
                    nearest = format!("; valid fields are {}", served.join(", "));
                }
                format!("unknown field {}{nearest}", shown(name))
            };
            report.error(self.path.unknown_field(name), message);
        }
        Some(Object {
            fields,
            path: self.path,
        })
    }

    /// Returns a field of an object without checking the object's other fields.
    pub(super) fn peek(&self, name: &'static str) -> Option<Cursor<'a>> {
        let Document::Object(fields) = self.value else {
            return None;
        };
        fields.get(name).map(|value| Cursor {
            value,
            path: self.path.then(Step::Field(name)),
        })
    }

    /// Returns the elements of an array. If there are more than `max`, reports an error and returns
    /// the first `max`.
    pub(super) fn list(&self, max: usize, report: &mut Report) -> Option<Vec<Cursor<'a>>> {
        let Document::Array(values) = self.value else {
            return self.wrong_type("an array", report);
        };
        if values.len() > max {
            self.fail(
                report,
                format!("must have at most {max} elements, found {}", values.len()),
            );
        }
        let at = |(index, value)| Cursor {
            value,
            path: self.path.then(Step::Index(index)),
        };
        Some(values.iter().take(max).enumerate().map(at).collect())
    }

    /// Returns the members of an object with user-defined keys, which must have 1 to `max` members.
    /// Errors in a member are reported at the object's position.
    pub(super) fn members(
        &self,
        max: usize,
        report: &mut Report,
    ) -> Option<Vec<(&'a str, Cursor<'a>)>> {
        let Document::Object(fields) = self.value else {
            return self.wrong_type("an object", report);
        };
        let members: Vec<_> = fields
            .iter()
            .map(|(name, value)| {
                (
                    name,
                    Cursor {
                        value,
                        path: self.path,
                    },
                )
            })
            .collect();
        if members.is_empty() || members.len() > max {
            self.fail(report, format!("must have 1 to {max} fields"));
            return None;
        }
        Some(members)
    }

    /// Reads an object that contains at most `max` strings, each at most `bytes_max` bytes long.
    pub(super) fn texts(
        &self,
        max: usize,
        bytes_max: usize,
        report: &mut Report,
    ) -> Option<BTreeMap<String, String>> {
        let Document::Object(fields) = self.value else {
            return self.wrong_type("an object", report);
        };
        if fields.names().count() > max {
            self.fail(report, format!("at most {max} fields"));
            return None;
        }
        let text = |name: &str| match fields.get(name) {
            Some(Document::String(text)) if text.len() <= bytes_max => {
                Ok(text.clone().into_owned())
            }
            Some(Document::String(_)) => Err(format!("at most {bytes_max} bytes")),
            _ => Err("expected a string: put the value in quotes".to_owned()),
        };
        let mut texts = BTreeMap::new();
        for name in fields.names() {
            match text(name) {
                Ok(text) => drop(texts.insert(name.to_owned(), text)),
                Err(message) => report.error(self.path.unknown_field(name), message),
            }
        }
        (texts.len() == fields.names().count()).then_some(texts)
    }

    /// Returns the value as JSON text.
    pub(super) fn text(&self) -> String {
        self.value.to_json().to_string()
    }

    /// Reads a string whose length in bytes is in `range`.
    pub(super) fn string(
        &self,
        range: RangeInclusive<usize>,
        report: &mut Report,
    ) -> Option<&'a str> {
        let Document::String(text) = self.value else {
            return self.wrong_type("a string", report);
        };
        if text.len() < *range.start() {
            self.fail(report, "must not be empty");
            return None;
        }
        if text.len() > *range.end() {
            self.fail(
                report,
                format!(
                    "must be at most {} bytes, found {}",
                    range.end(),
                    text.len()
                ),
            );
            return None;
        }
        Some(text)
    }

    /// Reads a string whose length in bytes is in `range`, and converts it with `read`.
    pub(super) fn read<T, E: ToString>(
        &self,
        range: RangeInclusive<usize>,
        read: impl FnOnce(&str) -> Result<T, E>,
        report: &mut Report,
    ) -> Option<T> {
        let text = self.string(range, report)?;
        self.check(report, read(text))
    }

    /// Reads an integer in `range`.
    pub(super) fn integer(&self, range: RangeInclusive<u32>, report: &mut Report) -> Option<u32> {
        let Document::Number(number) = self.value else {
            return self.wrong_type("an integer", report);
        };
        let number = number
            .as_u64()
            .and_then(|number| u32::try_from(number).ok())
            .filter(|number| range.contains(number));
        if number.is_none() {
            let (min, max) = range.into_inner();
            self.fail(
                report,
                format!(
                    "must be an integer from {min} to {max}, found {}",
                    self.value
                ),
            );
        }
        number
    }

    /// Reads a size in bytes, given as a number or as a string with a unit.
    pub(super) fn size(&self, report: &mut Report) -> Option<u64> {
        let bytes = match self.value {
            Document::Number(number) => number.as_u64(),
            Document::String(text) => parse_size(text),
            _ => return self.wrong_type("a size", report),
        };
        if bytes.is_none() {
            let message = format!(
                "must be a number of bytes, or a size in KiB, MiB or GiB such as \"64KiB\", \
                 found {}",
                self.value
            );
            self.fail(report, message);
        }
        bytes
    }

    /// Reads a boolean.
    pub(super) fn boolean(&self, report: &mut Report) -> Option<bool> {
        let Document::Bool(value) = self.value else {
            return self.wrong_type("a boolean", report);
        };
        Some(*value)
    }

    /// Reads one of the `served` names. Names in `not_yet` are reported as not supported yet.
    pub(super) fn choice<T: Copy>(
        &self,
        served: &[(&str, T)],
        not_yet: &[&str],
        report: &mut Report,
    ) -> Option<T> {
        let text = self.string(0..=usize::MAX, report)?;
        let found = served
            .iter()
            .find(|(name, _)| *name == text)
            .map(|(_, value)| *value);
        if found.is_none() && not_yet.contains(&text) {
            self.fail(report, format!("{text:?} is not supported yet"));
        } else if found.is_none() {
            let known: Vec<&str> = served
                .iter()
                .map(|(name, _)| *name)
                .chain(not_yet.iter().copied())
                .collect();
            self.fail(
                report,
                format!(
                    "unknown value {}; valid values are {}",
                    shown(text),
                    known.join(", ")
                ),
            );
        }
        found
    }

    pub(super) fn wrong_type<T>(&self, expected: &str, report: &mut Report) -> Option<T> {
        let found = match self.value {
            Document::Null => "null",
            Document::Bool(_) => "a boolean",
            Document::Number(_) => "a number",
            Document::String(_) => "a string",
            Document::Array(_) => "an array",
            Document::Object(_) => "an object",
        };
        self.fail(report, format!("expected {expected}, found {found}"));
        None
    }
}

impl<'a> Object<'a> {
    pub(super) fn path(&self) -> Pointer {
        self.path
    }

    /// Returns the field if it is present.
    pub(super) fn get(&self, name: &'static str) -> Option<Cursor<'a>> {
        self.fields.get(name).map(|value| Cursor {
            value,
            path: self.path.then(Step::Field(name)),
        })
    }

    /// Returns a cursor for an absent field, with `value` as its default.
    pub(super) fn assume(&self, name: &'static str, value: &'a Document<'a>) -> Cursor<'a> {
        Cursor {
            value,
            path: self.path.then(Step::Field(name)),
        }
    }

    /// Returns the field, or reports that it is missing.
    pub(super) fn require(&self, name: &'static str, report: &mut Report) -> Option<Cursor<'a>> {
        let field = self.get(name);
        if field.is_none() {
            report.error(self.path.then(Step::Field(name)), "is required");
        }
        field
    }

    /// Returns the elements of an array field, or an empty list if the field is absent.
    pub(super) fn list(
        &self,
        name: &'static str,
        max: usize,
        report: &mut Report,
    ) -> Vec<Cursor<'a>> {
        self.get(name)
            .and_then(|field| field.list(max, report))
            .unwrap_or_default()
    }
}
