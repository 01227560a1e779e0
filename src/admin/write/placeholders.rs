//! Rejects placeholders in secret fields. The check runs on writes rather than in the parser,
//! because stored resources must always load.

use serde_json::Value;

use super::content::at;
use crate::model::Kind;
use crate::model::schema::walk::secrets;
use crate::model::secret_text::{PLACEHOLDER_ERROR, is_placeholder};
use crate::model::spec::FieldError;

/// Checks every secret field of `spec`.
pub(super) fn check_placeholders(kind: Kind, spec: &Value) -> Result<(), Vec<FieldError>> {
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
