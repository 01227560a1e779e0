//! Converts internationalized host names to ASCII before they are stored. Clients send the ASCII
//! form, and members running any version can read it.

use serde_json::Value;

use super::Type;
use crate::model::hostname::to_ascii;

/// Returns `spec` in the spelling that is stored, or `None` if it already has that spelling.
pub fn respelled(ty: &Type, spec: &Value) -> Option<Value> {
    let mut copy = spec.clone();
    respell(ty, &mut copy);
    (copy != *spec).then_some(copy)
}

fn respell(ty: &Type, value: &mut Value) {
    match (ty, value) {
        (Type::Host, Value::String(text)) => *text = to_ascii(text).into_owned(),
        (Type::List(element, _), Value::Array(values)) => {
            values.iter_mut().for_each(|value| respell(element, value));
        }
        (Type::Object(_), Value::Object(fields)) => {
            for (name, value) in fields {
                if let Some(field) = ty.field(name) {
                    respell(&field.ty, value);
                }
            }
        }
        _ => {}
    }
}
