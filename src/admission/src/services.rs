//! Checks where the credentials of a `Service` are sent.

use std::collections::BTreeSet;

use raftgate_model::schema::escaped;
use raftgate_model::spec::FieldError;
use serde_json::Value;

use crate::at;
use crate::discoveries::not_kept;

fn addresses(spec: &Value) -> BTreeSet<Option<&str>> {
    spec["endpoints"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|endpoint| endpoint["address"].as_str())
        .collect()
}

/// Returns the settings of the health check's request, if that has the credentials.
fn check_request(spec: &Value) -> Option<Vec<(&String, &Value)>> {
    let fields = spec["healthCheck"]["active"]
        .as_object()
        .filter(|_| spec["credentials"]["forHealthCheck"] == true)?;
    let of_result = [
        "interval",
        "timeout",
        "healthyAfter",
        "unhealthyAfter",
        "expectedStatuses",
        "expectedBody",
    ];
    Some(
        fields
            .iter()
            .filter(|(name, _)| !of_result.contains(&name.as_str()))
            .collect(),
    )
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
        .or((registers(written) && !registers(&stored)).then_some("allowRegistrations"))
        .or(check_request(written)
            .filter(|new| check_request(&stored).as_ref() != Some(new))
            .map(|_| "healthCheck"));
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

#[cfg(test)]
mod tests {

    #[test]
    fn a_check_needs_the_secret_again_if_it_gets_it_or_has_another_path() {
        let spec = |sends: bool, path: &str, interval: &str| {
            serde_json::json!({
                "credentials": {"headers": {"a": {"secretDigest": "d"}}, "forHealthCheck": sends},
                "healthCheck": {"active": {"path": path, "interval": interval}},
            })
        };
        for (stored, is_kept) in [
            (spec(false, "/a", "1s"), false),
            (spec(true, "/b", "1s"), false),
            (spec(true, "/a", "2s"), true),
        ] {
            assert_eq!(
                super::check_kept_credentials(&spec(true, "/a", "1s"), || Some(stored)).is_ok(),
                is_kept
            );
        }
    }
}
