//! A position in a JSON document: a value, its declared type and the pointer to it.
//!
//! A parser names a field, and the cursor applies the declared range, length and default. A parser
//! that reads an undeclared field, or reads a field as another type, has a bug. Tests panic on such
//! a bug, and other builds report an error.
//!
//! Every node parses every document at least once, and errors are rare, so a pointer is only
//! formatted when it is reported.

mod object;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

pub(crate) use self::object::Object;
use super::document::Document;
use super::duration::{format_duration, parse_duration};
use super::host::ADDRESS_BYTES_MAX;
use super::report::{FieldError, Parsed, Report, shown};
use super::size::parse_size;
use super::{Type, escaped};
use crate::Name;
use crate::spelling::suggestion;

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
pub(crate) struct Pointer {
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
        #[cfg(any(test, strict))]
        assert!(self.depth < STEPS_MAX, "a spec grew deeper than STEPS_MAX");
        if let Some(place) = self.steps.get_mut(self.depth) {
            *place = step;
            self.depth += 1;
        }
        self
    }

    /// Formats the pointer to a field whose name comes from the document and needs escaping.
    fn unknown_field(&self, name: &str) -> String {
        format!("{self}/{}", escaped(name))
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

/// A value, its declared type and its JSON pointer.
#[derive(Debug, Clone)]
pub(crate) struct Cursor<'a> {
    value: &'a Document<'a>,
    ty: &'static Type,
    path: Pointer,
}

/// Runs `parser` on a document of type `ty`, and returns the spec or up to 64 errors.
pub(crate) fn parse<T>(
    ty: &'static Type,
    document: &Document<'_>,
    parser: impl FnOnce(&Cursor<'_>, &mut Report) -> Option<T>,
) -> Result<Parsed<T>, Vec<FieldError>> {
    let root = Cursor {
        value: document,
        ty,
        path: Pointer::ROOT,
    };
    let mut report = Report::default();
    let spec = parser(&root, &mut report);
    report.finish(spec)
}

impl<'a> Cursor<'a> {
    /// Returns a cursor that reads the same value as another type.
    pub(crate) fn as_type(&self, ty: &'static Type) -> Cursor<'a> {
        Cursor { ty, ..*self }
    }

    fn child(&self, step: Step, value: &'a Document<'a>, ty: &'static Type) -> Cursor<'a> {
        Cursor {
            value,
            ty,
            path: self.path.then(step),
        }
    }

    /// Reports that the parser and the declaration disagree.
    fn misdeclared<T>(&self, report: &mut Report) -> Option<T> {
        let message = format!("is declared as {}, but read as another type", self.ty);
        if cfg!(any(test, strict)) {
            panic!("{}: {message}", self.path);
        }
        self.fail(report, message);
        None
    }

    pub(crate) fn path(&self) -> Pointer {
        self.path
    }

    /// Reports an error at this value.
    pub(crate) fn fail(&self, report: &mut Report, message: impl Into<String>) {
        report.error(self.path, message);
    }

    /// Returns the value of `result`, or reports its error at this position.
    pub(crate) fn check<T>(
        &self,
        report: &mut Report,
        result: Result<T, impl ToString>,
    ) -> Option<T> {
        result
            .map_err(|error| self.fail(report, error.to_string()))
            .ok()
    }

    /// Returns true if the value's type has this field.
    pub(crate) fn declares(&self, name: &str) -> bool {
        self.ty.field(name).is_some()
    }

    /// Returns true if the value is a string. Used for fields that accept several types.
    pub(crate) fn is_string(&self) -> bool {
        matches!(self.value, Document::String(_))
    }

    /// Returns true if the value is an object. Used for fields that accept several types.
    pub(crate) fn is_object(&self) -> bool {
        matches!(self.value, Document::Object(_))
    }

    /// Returns true if the value is a list without elements.
    pub(crate) fn is_empty_list(&self) -> bool {
        matches!(self.value, Document::Array(values) if values.is_empty())
    }

    /// Reads an object, and reports its undeclared fields.
    pub(crate) fn object(&self, report: &mut Report) -> Option<Object<'a>> {
        let Type::Object(shape) = self.ty else {
            return self.misdeclared(report);
        };
        let Document::Object(fields) = self.value else {
            return self.wrong_type("an object", report);
        };
        let declared = || shape.fields.iter().map(|field| field.name);
        for name in fields.names() {
            if declared().any(|known| known == name) {
                continue;
            }
            if report.is_full() {
                break;
            }
            // In `{secret:VALUE}`, YAML reads the value as part of the name. It may be a secret.
            if let Some((start, _)) = name.split_once(':')
                && declared().any(|known| known == start)
            {
                report.error(
                    self.path.unknown_field(start),
                    "needs a space after the colon",
                );
                continue;
            }
            let message = if shape.planned.contains(&name) {
                format!("field {name:?} is not supported yet")
            } else {
                let mut nearest = suggestion(name, declared());
                if nearest.is_empty() && !shape.fields.is_empty() {
                    let valid: Vec<&str> = declared().collect();
                    nearest = format!("; valid fields are {}", valid.join(", "));
                }
                format!("unknown field {}{nearest}", shown(name))
            };
            report.error(self.path.unknown_field(name), message);
        }
        Some(Object {
            fields,
            shape,
            path: self.path,
        })
    }

    /// Returns a field of an object without checking the object's other fields.
    pub(crate) fn peek(&self, name: &'static str) -> Option<Cursor<'a>> {
        let (Document::Object(fields), Type::Object(shape)) = (self.value, self.ty) else {
            return None;
        };
        let path = self.path;
        Object {
            fields,
            shape,
            path,
        }
        .get(name)
    }

    /// Returns the elements of a list. If there are too many, reports an error and omits the rest.
    pub(crate) fn list(&self, report: &mut Report) -> Option<Vec<Cursor<'a>>> {
        let Type::List(ty, max) = self.ty else {
            return self.misdeclared(report);
        };
        let Document::Array(values) = self.value else {
            return self.wrong_type("an array", report);
        };
        if values.len() > *max {
            self.fail(
                report,
                format!("must have at most {max} elements, found {}", values.len()),
            );
        }
        let at = |(index, value)| self.child(Step::Index(index), value, ty);
        Some(values.iter().take(*max).enumerate().map(at).collect())
    }

    /// Returns the members of a map, which must not be empty. Errors in a member are reported at
    /// the map's position.
    pub(crate) fn members(&self, report: &mut Report) -> Option<Vec<(&'a str, Cursor<'a>)>> {
        let Type::Map(ty, max) = self.ty else {
            return self.misdeclared(report);
        };
        let Document::Object(fields) = self.value else {
            return self.wrong_type("an object", report);
        };
        let path = self.path;
        let members: Vec<_> = fields
            .iter()
            .map(|(name, value)| (name, Cursor { value, ty, path }))
            .collect();
        if members.is_empty() || members.len() > *max {
            self.fail(report, format!("must have 1 to {max} fields"));
            return None;
        }
        Some(members)
    }

    /// Reads a map of strings.
    pub(crate) fn texts(&self, report: &mut Report) -> Option<BTreeMap<String, String>> {
        let (Type::Map(_, max), Type::Text(bytes)) = (self.ty, self.ty.element()) else {
            return self.misdeclared(report);
        };
        let bytes_max = *bytes.end();
        let Document::Object(fields) = self.value else {
            return self.wrong_type("an object", report);
        };
        if fields.names().count() > *max {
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
    pub(crate) fn text(&self) -> String {
        self.value.to_json().to_string()
    }

    /// Reads a string of the declared length.
    pub(crate) fn string(&self, report: &mut Report) -> Option<&'a str> {
        let range = match self.ty {
            Type::Text(range) => range.clone(),
            Type::Host => 1..=usize::MAX,
            Type::Address => 1..=ADDRESS_BYTES_MAX,
            Type::Name
            | Type::Reference(_)
            | Type::Choice(_)
            | Type::Duration(_)
            | Type::Status
            | Type::Secret(_) => 0..=usize::MAX,
            _ => return self.misdeclared(report),
        };
        self.string_within(range, report)
    }

    /// Reads a string whose length in bytes is in `range`, for types that declare no length.
    pub(crate) fn string_within(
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

    /// Reads a string, and converts it with `read`.
    pub(crate) fn read<T, E: ToString>(
        &self,
        read: impl FnOnce(&str) -> Result<T, E>,
        report: &mut Report,
    ) -> Option<T> {
        let text = self.string(report)?;
        self.check(report, read(text))
    }

    /// Reads a name or a reference.
    pub(crate) fn name(&self, report: &mut Report) -> Option<Name> {
        self.read(Name::new, report)
    }

    /// Reads a duration in the declared range.
    pub(crate) fn duration(&self, report: &mut Report) -> Option<Duration> {
        let Type::Duration(range) = self.ty else {
            return self.misdeclared(report);
        };
        if !self.is_string() {
            return self.wrong_type("a string such as \"5s\" or \"250ms\"", report);
        }
        let duration = self.read(parse_duration, report)?;
        if !range.contains(&duration) {
            let [min, max, found] = [*range.start(), *range.end(), duration].map(format_duration);
            self.fail(
                report,
                format!("must be from {min} to {max}, found {found}"),
            );
            return None;
        }
        Some(duration)
    }

    /// Reads a port or a status, whose declared range must fit in 16 bits.
    pub(crate) fn short(&self, report: &mut Report) -> Option<u16> {
        let number = u16::try_from(self.integer(report)?);
        number.ok().or_else(|| self.misdeclared(report))
    }

    /// Reads an integer in the declared range.
    pub(crate) fn integer(&self, report: &mut Report) -> Option<u32> {
        let range = match self.ty {
            Type::Integer(range) => range.clone(),
            Type::Status => 100..=599,
            _ => return self.misdeclared(report),
        };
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
    pub(crate) fn size(&self, report: &mut Report) -> Option<u64> {
        let Type::Size = self.ty else {
            return self.misdeclared(report);
        };
        let bytes = match self.value {
            Document::Number(number) => number.as_u64(),
            Document::String(text) => parse_size(text),
            _ => return self.wrong_type("a size", report),
        };
        if bytes.is_none() {
            let message = format!(
                "must be a number of bytes, or a size such as \"64KiB\" or \"10MB\", found {}",
                self.value
            );
            self.fail(report, message);
        }
        bytes
    }

    /// Returns `None` and reports an error if a secret refers to a variable or a file. A node never
    /// reads either, because that would let a client read the node's files.
    pub(crate) fn refuse_indirection(&self, report: &mut Report) -> Option<()> {
        let Document::Object(fields) = self.value else {
            return Some(());
        };
        let is_written = |name: &&str| fields.names().any(|field| field.eq_ignore_ascii_case(name));
        let Some(name) = ["fromEnv", "fromFile"].into_iter().find(is_written) else {
            return Some(());
        };
        let message = match fields.get(name) {
            Some(_) => {
                format!("`{name}` is resolved only by `raftgate apply`: send the secret as text")
            }
            None => format!("field names are case-sensitive: write `{name}`"),
        };
        self.fail(report, message);
        None
    }

    /// Reads a boolean.
    pub(crate) fn boolean(&self, report: &mut Report) -> Option<bool> {
        let Type::Bool = self.ty else {
            return self.misdeclared(report);
        };
        let Document::Bool(value) = self.value else {
            return self.wrong_type("a boolean", report);
        };
        Some(*value)
    }

    /// Reads one of the `served` names, and returns its value.
    pub(crate) fn choice<T: Copy>(&self, served: &[(&str, T)], report: &mut Report) -> Option<T> {
        let Type::Choice(choices) = self.ty else {
            return self.misdeclared(report);
        };
        let text = self.string(report)?;
        let found = served
            .iter()
            .find(|(name, _)| *name == text)
            .map(|(_, value)| *value);
        if found.is_none() {
            let problem = match choices.planned.contains(&text) {
                true => format!("{text:?} is not supported yet"),
                false => format!("unknown value {}", shown(text)),
            };
            let valid: Vec<&str> = served.iter().map(|(name, _)| *name).collect();
            self.fail(
                report,
                format!("{problem}; valid values are {}", valid.join(", ")),
            );
        }
        found
    }

    pub(crate) fn wrong_type<T>(&self, expected: &str, report: &mut Report) -> Option<T> {
        let found = match self.value {
            Document::Null => "null",
            Document::Bool(_) => "a boolean",
            Document::Number(_) => "a number",
            Document::String(_) => "a string",
            Document::Array(_) => "an array",
            Document::Object(_) => "an object",
        };
        let is_scalar = matches!(self.value, Document::Bool(_) | Document::Number(_));
        let fix = if is_scalar && expected == "a string" {
            ": put it in quotes"
        } else {
            ""
        };
        self.fail(report, format!("expected {expected}, found {found}{fix}"));
        None
    }
}
