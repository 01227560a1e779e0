//! Names and validates the resources that a controller derives.

use serde_json::Value;

use crate::limits::NAME_CHARS_MAX;
use crate::schema::report::FieldError;
use crate::schema::respell::respelled;
use crate::{Digest, Kind, Name};

/// The first error in a derived resource.
#[derive(Debug, Default, thiserror::Error)]
#[error("{path}: {message}")]
pub struct InvalidField {
    /// The JSON pointer to the field.
    pub path: String,
    /// The problem, without the field.
    pub message: String,
}

/// Returns the name for a resource of an object. A name that is too long ends with a hash.
pub fn resource_name(
    discovery: &Name,
    namespace: &str,
    name: &str,
    suffix: &str,
) -> Result<Name, String> {
    let mut text = format!("{discovery}_{namespace}_{name}{suffix}");
    if text.len() > NAME_CHARS_MAX {
        let end = digest(&text);
        text.truncate(text.floor_char_boundary(NAME_CHARS_MAX - end.len() - 1));
        text = format!("{text}_{end}");
    }
    Name::new(&text).map_err(|error| error.to_string())
}

/// Returns a spec in the spelling that is stored, or its first error.
pub fn validated(kind: Kind, spec: Value) -> Result<Value, InvalidField> {
    let info = kind.info();
    if (info.validate)(&spec).is_ok() {
        return Ok(spec);
    }
    let spec = respelled(info.spec(), &spec).unwrap_or(spec);
    let Err(errors) = (info.validate)(&spec) else {
        return Ok(spec);
    };
    let mut errors = errors.into_iter();
    let first = errors
        .next()
        .map(|FieldError { path, message }| InvalidField { path, message });
    Err(first.unwrap_or_default())
}

/// Returns 16 hexadecimal digits that depend on `text`.
pub fn digest(text: &str) -> String {
    hex::encode(&Digest::of_parts([text.as_bytes()]).0[..8])
}
