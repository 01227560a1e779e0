//! Stores the default of `introspection.clientAsCaller` in a new policy.
//!
//! A stored policy without this field lets `client_id` name the caller, and its machines would lose their consumers
//! if that changed. The safe default of a new policy must therefore be explicit.

use serde_json::Value;

const SECTION: &str = "/authentication/introspection";
const FIELD: &str = "clientAsCaller";

/// Adds `clientAsCaller: false` to `spec`, unless it has the field, or the `stored` policy relies on its absence.
pub(crate) fn add_default(spec: &mut Value, stored: Option<&Value>, is_upgraded: bool) {
    let stored = stored.and_then(|stored| stored.pointer(SECTION));
    let is_relied_on = stored.is_some_and(|section| section.get(FIELD).is_none());
    if let Some(Value::Object(section)) = spec.pointer_mut(SECTION)
        && is_upgraded
        && !is_relied_on
    {
        section.entry(FIELD).or_insert(false.into());
    }
}
