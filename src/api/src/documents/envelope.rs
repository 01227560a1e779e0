//! Converts other spellings of a resource's kind and name to `{kind, name, spec}`.

use raftgate_model::Kind;
use serde_json::{Map, Value};
use thiserror::Error;

/// A `metadata` field that cannot be converted to a name.
#[derive(Debug, Error)]
pub enum MetadataError {
    /// The field is not an object.
    #[error("`metadata` must be an object with a `name`")]
    NotAnObject,
    /// The object has a field other than `name`.
    #[error(
        "`metadata.{0}` is not supported; remove it, or add `apiVersion` if this is a Kubernetes \
         manifest"
    )]
    Unsupported(String),
    /// The resource has two different names.
    #[error("`name` and `metadata.name` differ; remove one of them")]
    TwoNames,
}

/// Rewrites `kind: service` as `kind: Service`, and `metadata: {name: a}` as `name: a`. Leaves
/// Kubernetes manifests and unknown kinds unchanged.
pub fn normalize_envelope(fields: &mut Map<String, Value>) -> Result<(), MetadataError> {
    if fields.contains_key("apiVersion") {
        return Ok(());
    }
    if let Some(Value::String(typed)) = fields.get_mut("kind")
        && let Some(kind) = Kind::from_typed(typed)
    {
        kind.as_str().clone_into(typed);
    }
    let mut metadata = match fields.remove("metadata") {
        None => return Ok(()),
        Some(Value::Object(metadata)) => metadata,
        Some(_) => return Err(MetadataError::NotAnObject),
    };
    if let Some(name) = metadata.remove("name")
        && *fields.entry("name").or_insert_with(|| name.clone()) != name
    {
        return Err(MetadataError::TwoNames);
    }
    match metadata.into_iter().next() {
        Some((field, _)) => Err(MetadataError::Unsupported(field)),
        None => Ok(()),
    }
}
