//! Error responses.

use raftgate_model::Revision;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};

/// The start of every problem's `type`.
pub const PROBLEM_TYPE_PREFIX: &str = "urn:raftgate:problem:";
/// The end of the `type` of a write that is refused because it lacks [`ALLOW_GUARD_LOSS`].
pub const GUARD_LOSS: &str = "guard-loss";
/// The query parameter with which a client accepts that requests lose a guard.
pub const ALLOW_GUARD_LOSS: &str = "allowGuardLoss";

/// An error, in the format of RFC 9457.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Problem {
    /// The kind of problem: `urn:raftgate:problem:` followed by a name such as `not-found`.
    pub r#type: String,
    /// A short summary that is the same for all problems of this type.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// An explanation of this occurrence.
    pub detail: String,
    /// The invalid fields, at most 100.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<FieldError>,
    /// The current revision after a failed precondition, or null if the resource does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "present")]
    #[schemars(schema_with = "revision_or_null")]
    pub present_revision: Option<Option<Revision>>,
    /// Whether a failed write may have been applied. Absent for reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<WriteOutcome>,
}

/// An error in one field of a request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FieldError {
    /// The JSON pointer (RFC 6901) of the field, or an empty string for the whole request.
    pub path: String,
    /// A description of the problem and its fix.
    pub message: String,
}

/// The effect of a write that returned an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum WriteOutcome {
    /// The write was not applied, so it is safe to retry.
    NotApplied,
    /// The write may have been applied, or may still be. Retry it with the same `Idempotency-Key`.
    #[serde(other)]
    Unknown,
}

/// Distinguishes a field that is null from one that is absent.
fn present<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Option<Revision>>, D::Error> {
    Option::deserialize(input).map(Some)
}

/// Uses `oneOf`, because the OpenAPI document removes `null` from other optional fields.
fn revision_or_null(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({"oneOf": [generator.subschema_for::<Revision>(), {"type": "null"}]})
}
