//! Renders JSON responses, resources and timestamps.

use std::borrow::Cow;
use std::io::{self, Write};
use std::time::SystemTime;

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use raftgate_api as api;
use raftgate_model::NodeId;
use raftgate_model::schema::walk::{mask, redact};
use raftgate_model::{Kind, Resource, Revision, Timestamp};
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::ser::Formatter;

use super::headers::REVISION;
use itertools::Itertools as _;

/// The result of a handler.
pub(crate) type Reply = Result<Response, super::problem::Problem>;

/// Works like [`json_at`], with the status 200.
pub(crate) fn ok_at(revision: Revision, body: &impl Serialize) -> Response {
    json_at(StatusCode::OK, revision, body)
}

/// Builds a JSON response with `revision` in its `Raftgate-Revision` header.
pub(crate) fn json_at(status: StatusCode, revision: Revision, body: &impl Serialize) -> Response {
    text_at(status, revision, sorted(body).to_string())
}

/// Converts a body to a JSON value, whose objects are sorted by key.
pub(crate) fn sorted(body: &impl Serialize) -> Value {
    // Serialization cannot fail, because all maps in `api` have string keys.
    serde_json::to_value(body).unwrap_or_default()
}

/// Text that is already JSON. [`text`] and [`append`] copy it without parsing it, which
/// serde_json's `RawValue` cannot do. It must not be passed to any other serializer.
#[derive(Debug)]
pub(crate) struct Verbatim<'a>(pub(crate) Cow<'a, str>);

impl Serialize for Verbatim<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.as_bytes())
    }
}

/// The compact JSON format, with support for [`Verbatim`].
struct VerbatimFormatter;

impl Formatter for VerbatimFormatter {
    fn write_byte_array<W: ?Sized + Write>(
        &mut self,
        output: &mut W,
        json: &[u8],
    ) -> io::Result<()> {
        output.write_all(json)
    }
}

/// Appends a body to `output` as JSON, with fields in the order of their declaration.
pub(crate) fn append(output: &mut Vec<u8>, body: &impl Serialize) {
    let mut serializer = serde_json::Serializer::with_formatter(output, VerbatimFormatter);
    // Neither writing to a vector nor serializing a type from `api` can fail.
    let _ = body.serialize(&mut serializer);
}

/// Like [`append`], but returns a new string.
pub(crate) fn text(body: &impl Serialize) -> String {
    let mut output = Vec::with_capacity(512);
    append(&mut output, body);
    String::from_utf8(output).unwrap_or_default()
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

/// The part of a spec that a client sees. Secrets are always replaced by their digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Full,
    /// The values that often contain credentials are hidden too.
    Masked,
}

/// Returns a spec for display. If nothing has to be hidden in its kind, the spec is returned exactly
/// as stored, without being reserialized.
pub(crate) fn shown(kind: Kind, spec: &[u8], detail: Detail) -> Verbatim<'_> {
    Verbatim(match (kind.secret_fields(), detail) {
        ([], Detail::Full) => String::from_utf8_lossy(spec),
        _ => Cow::Owned(shown_value(kind, spec, detail).to_string()),
    })
}

/// Like [`shown`], but returns a JSON value.
pub(crate) fn shown_value(kind: Kind, spec: &[u8], detail: Detail) -> Value {
    let mut document = serde_json::from_slice(spec).unwrap_or_default();
    redact(kind, &mut document);
    if detail == Detail::Masked {
        mask(kind, &mut document);
    }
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
pub(crate) fn created_change(
    before: Option<Revision>,
    after: Option<Revision>,
) -> Option<api::CreatedRevisions> {
    let before = before?;
    let after = after?;
    (before != after).then_some(api::CreatedRevisions { before, after })
}

/// Renders a resource as JSON.
pub(crate) fn resource_text(resource: &Resource, detail: Detail) -> String {
    text(&api::Resource {
        kind: resource.key.kind.as_str().to_owned(),
        name: resource.key.name.as_str().to_owned(),
        created_revision: resource.created_revision,
        revision: resource.revision,
        updated_at: time(resource.updated_at),
        spec: shown(resource.key.kind, &resource.spec, detail),
    })
}

/// Formats a timestamp as RFC 3339 with milliseconds.
pub(crate) fn time(at: Timestamp) -> String {
    at.rfc3339_millis()
}

/// Formats a system time as RFC 3339 with milliseconds.
pub(crate) fn system_time(at: SystemTime) -> String {
    Timestamp::of(at).rfc3339_millis()
}

pub(crate) use raftgate_base::clock::now;

/// Names members, as in `node 3` or `nodes 1, 2`.
pub(crate) fn node_list(ids: &[NodeId]) -> String {
    match ids {
        [id] => format!("node {id}"),
        _ => format!("nodes {}", ids.iter().format(", ")),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;
    use raftgate_model::{Name, ResourceKey};

    #[test]
    fn a_resource_is_valid_json_with_its_spec_as_stored() {
        let resource = Resource {
            key: ResourceKey::new(Kind::Route, Name::new("a.b_c-d").expect("a name")),
            created_revision: Revision(3),
            revision: Revision(7),
            updated_at: Timestamp(u64::MAX),
            spec: Bytes::from_static(b"{\"rules\":[]}"),
        };
        let value: Value =
            serde_json::from_str(&resource_text(&resource, Detail::Full)).expect("JSON");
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
