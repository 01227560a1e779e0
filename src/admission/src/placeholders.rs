//! Rejects placeholders in secret fields. The check runs on writes rather than in the parser,
//! because stored resources must always load.

use raftgate_model::Kind;
use raftgate_model::schema::walk::{confidential, secrets};
use raftgate_model::secret_text::{HIDDEN, PLACEHOLDER_ERROR, is_placeholder};
use raftgate_model::spec::{Document, FieldError};
use serde_json::Value;

use crate::at;

/// Rejects the values that a viewer's copy has in place of the real ones.
pub(crate) fn check_unmasked(
    kind: Kind,
    spec: &Document<'_>,
    stored: &[u8],
) -> Result<(), Vec<FieldError>> {
    // Most documents need no walk.
    if memchr::memmem::find(stored, HIDDEN.as_bytes()).is_none() {
        return Ok(());
    }
    let message = "this value was hidden when a viewer read the resource; read it as an editor";
    match confidential(kind, spec)
        .into_iter()
        .find(|(_, text)| *text == HIDDEN)
    {
        Some((pointer, _)) => Err(vec![at(pointer, message)]),
        None => Ok(()),
    }
}

/// Checks every secret field of `spec`.
///
/// # Errors
///
/// Returns an error for each placeholder.
pub fn check_placeholders(kind: Kind, spec: &Value) -> Result<(), Vec<FieldError>> {
    let errors: Vec<FieldError> = secrets(kind, spec)
        .into_iter()
        .filter(|secret| {
            let text = spec.pointer(&secret.pointer).and_then(Value::as_str);
            text.is_some_and(is_placeholder)
        })
        .map(|secret| at(secret.pointer, PLACEHOLDER_ERROR))
        .collect();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors)
    }
}
