//! Names and validates the resources that a controller derives.

use serde_json::Value;

use crate::limits::NAME_CHARS_MAX;
use crate::schema::respell::respelled;
use crate::{Digest, Kind, Name};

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
pub fn validated(kind: Kind, spec: Value) -> Result<Value, String> {
    let info = kind.info();
    if (info.validate)(&spec).is_ok() {
        return Ok(spec);
    }
    let spec = respelled(info.spec(), &spec).unwrap_or(spec);
    match (info.validate)(&spec) {
        Ok(_) => Ok(spec),
        Err(errors) => Err(errors
            .iter()
            .take(1)
            .map(|it| format!("{}: {}", it.path, it.message))
            .collect()),
    }
}

/// Returns 16 hexadecimal digits that depend on `text`.
pub fn digest(text: &str) -> String {
    Digest::of_parts([text.as_bytes()])
        .0
        .iter()
        .take(8)
        .map(|it| format!("{it:02x}"))
        .collect()
}
