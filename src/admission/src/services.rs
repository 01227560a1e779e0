//! Checks where the credentials of a `Service` are sent.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::at;
use crate::discoveries::not_kept;
use crate::model::schema::escaped;
use crate::model::spec::FieldError;

fn addresses(spec: &Value) -> BTreeSet<Option<&str>> {
    spec["endpoints"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|endpoint| endpoint["address"].as_str())
        .collect()
}

/// Refuses to keep a secret of the `stored` spec if `written` would send it elsewhere.
pub(crate) fn check_kept_credentials(
    written: &Value,
    stored: impl FnOnce() -> Option<Value>,
) -> Result<(), Vec<FieldError>> {
    let Some(headers) = written["credentials"]["headers"].as_object() else {
        return Ok(());
    };
    let Some(stored) = stored() else {
        return Ok(());
    };
    let registers = |spec: &Value| spec["credentials"]["allowRegistrations"] == true;
    let changed = ["discovery", "protocol", "tls", "hostHeader"]
        .into_iter()
        .find(|field| stored[field] != written[field])
        .or((!addresses(written).is_subset(&addresses(&stored))).then_some("endpoints"))
        .or((registers(written) && !registers(&stored)).then_some("allowRegistrations"));
    for (name, secret) in headers.iter().filter(|(_, secret)| !secret.is_string()) {
        // A backend may echo another header.
        let is_moved =
            stored["credentials"]["headers"][name]["secretDigest"] != secret["secretDigest"];
        if let Some(field) = changed.or(is_moved.then_some("credentials.headers")) {
            return Err(vec![at(
                format!("/credentials/headers/{}", escaped(name)),
                not_kept(field),
            )]);
        }
    }
    Ok(())
}
