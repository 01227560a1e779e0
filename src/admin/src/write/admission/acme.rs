//! Checks an `ACMEIssuer` against its stored version.

use serde_json::Value;

use crate::model::spec::FieldError;
use crate::write::content::at;

/// Refuses to keep the webhook's stored token if `written` would send it to another server.
pub(crate) fn check_kept_token(
    written: &Value,
    stored: Option<Value>,
) -> Result<(), Vec<FieldError>> {
    let stored = stored.unwrap_or_default();
    let [written, stored] = [written, &stored].map(|spec| &spec["dns"]["webhook"]);
    let changed = ["url", "tls"]
        .into_iter()
        .find(|field| written[field] != stored[field]);
    match changed.filter(|_| written["token"].is_object() && stored["token"].is_object()) {
        None => Ok(()),
        Some(field) => Err(vec![at(
            "/dns/webhook/token",
            super::discoveries::not_kept(field),
        )]),
    }
}
