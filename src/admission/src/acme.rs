//! Checks an `ACMEIssuer` against its stored version.

use raftgate_model::spec::FieldError;
use serde_json::Value;

use crate::at;

/// The servers below `dns` that receive a secret, each with the secret's field.
const RECEIVERS: [(&str, &str); 3] = [
    ("webhook", "token"),
    ("cloudflare", "token"),
    ("route53", "secretAccessKey"),
];

/// Refuses to keep a stored secret if `written` would send it to another server.
pub(crate) fn check_kept_token(
    written: &Value,
    stored: Option<Value>,
) -> Result<(), Vec<FieldError>> {
    let stored = stored.unwrap_or_default();
    for (receiver, secret) in RECEIVERS {
        let [written, stored] = [written, &stored].map(|spec| &spec["dns"][receiver]);
        let mut fields = ["url", "tls"].into_iter();
        if let Some(changed) = fields.find(|field| written[field] != stored[field])
            && written[secret].is_object()
            && stored[secret].is_object()
        {
            let path = format!("/dns/{receiver}/{secret}");
            return Err(vec![at(&path, crate::discoveries::not_kept(changed))]);
        }
    }
    Ok(())
}
