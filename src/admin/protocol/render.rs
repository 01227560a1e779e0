//! Renders JSON responses, resources and timestamps.

use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use serde_json::{Value, json};

use super::headers::REVISION;
use crate::model::spec::redact;
use crate::model::{Kind, Resource, ResourceKey, Revision, Timestamp};

/// Builds a JSON response with `revision` in its `Raftgate-Revision` header.
pub(crate) fn json_at(status: StatusCode, revision: Revision, body: &Value) -> Response {
    text_at(status, revision, body.to_string())
}

/// Like [`json_at`], but for a body that is already serialized.
pub(crate) fn text_at(status: StatusCode, revision: Revision, body: String) -> Response {
    let mut response = (status, body + "\n").into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(REVISION, HeaderValue::from(revision.0));
    response
}

/// Returns a spec for display, with secrets replaced by their digests. If the kind has no secret
/// fields, the spec is returned exactly as stored, without being reserialized.
pub(crate) fn shown(kind: Kind, spec: &[u8]) -> Cow<'_, str> {
    match kind.secret_fields() {
        [] => String::from_utf8_lossy(spec),
        _ => Cow::Owned(shown_value(kind, spec).to_string()),
    }
}

/// Like [`shown`], but returns a JSON value.
pub(crate) fn shown_value(kind: Kind, spec: &[u8]) -> Value {
    let mut document = serde_json::from_slice(spec).unwrap_or_default();
    redact(kind, &mut document);
    document
}

/// Returns "created", "updated" or "deleted", depending on whether the resource existed before and
/// after a change.
pub(crate) fn change_word(existed: bool, exists: bool) -> &'static str {
    match (existed, exists) {
        (false, _) => "created",
        (true, false) => "deleted",
        (true, true) => "updated",
    }
}

/// Returns the `createdRevision` values from before and after a change, if both exist and they
/// differ. If the spec is unchanged, these values are the only visible difference.
pub(crate) fn created_change(before: Option<Revision>, after: Option<Revision>) -> Option<Value> {
    let before = before?;
    let after = after?;
    (before != after).then(|| json!({"before": before, "after": after}))
}

/// Renders a resource as JSON.
pub(crate) fn resource_text(resource: &Resource) -> String {
    // Kinds, names and times never need JSON escaping, and a stored spec is canonical JSON.
    format!(
        r#"{{"kind":"{}","name":"{}","createdRevision":{},"revision":{},"updatedAt":"{}","spec":{}}}"#,
        resource.key.kind,
        resource.key.name,
        resource.created_revision,
        resource.revision,
        time(resource.updated_at),
        shown(resource.key.kind, &resource.spec),
    )
}

/// Renders a resource key as `{"kind", "name"}`.
pub(crate) fn key_value(key: &ResourceKey) -> Value {
    json!({"kind": key.kind.as_str(), "name": key.name.as_str()})
}

/// Formats a timestamp as RFC 3339 with milliseconds.
pub(crate) fn time(at: Timestamp) -> String {
    // RFC 3339 cannot represent years after 9999.
    let latest = Duration::from_secs(253_402_300_799);
    system_time(UNIX_EPOCH + Duration::from_millis(at.0).min(latest))
}

/// Formats a system time as RFC 3339 with milliseconds.
pub(crate) fn system_time(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at).to_string()
}

/// Returns this node's wall-clock time.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::model::Name;

    #[test]
    fn a_resource_is_valid_json_with_its_spec_as_stored() {
        let resource = Resource {
            key: ResourceKey::new(Kind::Route, Name::new("a.b_c-d").expect("a name")),
            created_revision: Revision(3),
            revision: Revision(7),
            updated_at: Timestamp(u64::MAX),
            spec: Bytes::from_static(b"{\"rules\":[]}"),
        };
        let value: Value = serde_json::from_str(&resource_text(&resource)).expect("JSON");
        assert_eq!(value["updatedAt"], "9999-12-31T23:59:59.000Z");
        assert_eq!(value["spec"], json!({"rules": []}));
        assert_eq!(
            (
                value["createdRevision"].as_u64(),
                value["revision"].as_u64()
            ),
            (Some(3), Some(7))
        );
        assert_eq!(time(Timestamp(1_500)), "1970-01-01T00:00:01.500Z");
    }
}
