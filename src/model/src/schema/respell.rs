//! Converts other spellings of a value to one that is stored.
//!
//! People write `1d`, `"8080"`, `get` or `path: /api`. If only one meaning is possible, the node
//! that admits the write converts the value to a spelling that members of every version can read.
//! Anything else is left as it is, for the parser to report.

use serde_json::{Value, json};

use super::Type;
use super::duration::{format_duration, parse_duration};
use super::size::parse_size;
use crate::hostname::{to_ascii, without_dot};
use crate::units;

/// Returns `spec` in the spelling that is stored, or `None` if it already has that spelling.
pub fn respelled(ty: &Type, spec: &Value) -> Option<Value> {
    let mut copy = spec.clone();
    respell(ty, &mut copy);
    (copy != *spec).then_some(copy)
}

fn respell(ty: &Type, value: &mut Value) {
    if let Some(converted) = converted(ty, value) {
        *value = converted;
    }
    match (ty, value) {
        (Type::List(element, _), Value::Array(values)) => {
            values.iter_mut().for_each(|value| respell(element, value));
        }
        (Type::Map(element, _), Value::Object(members)) => {
            members
                .values_mut()
                .for_each(|value| respell(element, value));
        }
        (Type::Object(shape), Value::Object(fields)) => {
            for (name, value) in fields.iter_mut() {
                if let Some(field) = ty.field(name) {
                    respell(&field.ty, value);
                }
            }
            if let Some(across_fields) = shape.respell {
                across_fields(fields);
            }
        }
        _ => {}
    }
}

/// Converts one value, without the values inside it.
fn converted(ty: &Type, value: &Value) -> Option<Value> {
    match (ty, value) {
        (Type::Bool, Value::String(text)) => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Some(true.into()),
            "false" | "no" | "off" => Some(false.into()),
            _ => None,
        },
        (Type::Integer(_) | Type::Count, Value::String(text)) => {
            integer(text.trim()).map(Value::from)
        }
        (Type::Integer(_) | Type::Count | Type::Status, Value::Number(number)) => {
            integer(number.to_string().strip_suffix(".0")?).map(Value::from)
        }
        (Type::Duration(_), Value::String(text)) if parse_duration(text).is_err() => duration(text),
        (Type::Duration(_), Value::Number(number)) => duration(&number.to_string()),
        (Type::Size, Value::String(text)) if parse_size(text).is_none() => {
            units::size(text).map(|bytes| size(bytes).into())
        }
        (Type::Host, Value::String(text)) => {
            Some(without_dot(&to_ascii(text)).to_ascii_lowercase().into())
        }
        (Type::Choice(choices), Value::String(_) | Value::Number(_)) => {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let own = choices.names().map(|name| (name, name));
            let mut names = own.chain(choices.aliases.iter().copied());
            let found = names.find(|(written, _)| written.eq_ignore_ascii_case(&text));
            found.map(|(_, stored)| stored.into())
        }
        (Type::List(..), _) if is_single_element(value) => Some(json!([value])),
        (Type::Object(shape), Value::String(_)) => Some(json!({shape.shorthand?: value})),
        _ => None,
    }
}

/// Parses decimal digits. A leading zero is refused, because YAML 1.1 reads such numbers as octal.
fn integer(text: &str) -> Option<u32> {
    let number: u32 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

/// Returns the stored spelling of a duration, if it expresses the duration exactly.
fn duration(text: &str) -> Option<Value> {
    let duration = units::duration(text)?;
    let stored = format_duration(duration);
    (parse_duration(&stored) == Ok(duration)).then(|| stored.into())
}

/// Formats a size with the largest unit that expresses it exactly.
fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let exact = |(shift, _): &(u32, &str)| bytes > 0 && bytes.trailing_zeros() >= *shift;
    let (shift, unit) = units.into_iter().find(exact).unwrap_or((0, "B"));
    format!("{}{unit}", bytes >> shift)
}

/// Returns true if a value in place of a list can only mean a list with that one element.
fn is_single_element(value: &Value) -> bool {
    match value {
        // `a, b` and `a b` may be meant as two elements.
        Value::String(text) => !text.is_empty() && !text.contains([',', ' ']),
        Value::Number(_) => true,
        Value::Object(fields) => !fields.is_empty(),
        Value::Null | Value::Bool(_) | Value::Array(_) => false,
    }
}
