//! One resource as YAML, in the format of the files for `raftgate apply`.

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_api::documents::{Form, Limits, ReadError, ResourceLocation, Sink, read_yaml};
use raftgate_api::{self as api, field_names};
use raftgate_model::{Kind, Resource, ResourceKey};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use super::body::BODY_BYTES_MAX;
use super::document::VALUES_MAX;
use super::problem::Problem;
use super::render::{Detail, shown_value};

/// The size limits for a single resource and a single YAML document.
pub(crate) const LIMITS: Limits = Limits {
    resource_bytes_max: 4 * 1024 * 1024,
    document_bytes_max: BODY_BYTES_MAX,
    values_max: VALUES_MAX,
};

/// Renders a resource without its revisions.
pub(crate) fn resource_yaml(resource: &Resource, detail: Detail) -> Result<String, Problem> {
    let spec = shown_value(resource.key.kind, &resource.spec, detail);
    let item = api::ConfigItem {
        kind: resource.key.kind.to_string(),
        name: resource.key.name.to_string(),
        spec: NamesFirst(&spec),
    };
    serde_norway::to_string(&item).map_err(|error| Problem::internal(error.to_string()))
}

/// A value whose objects start with `name` and `type`, as people write them.
struct NamesFirst<'a>(&'a Value);

impl Serialize for NamesFirst<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(NamesFirst)),
            Value::Object(fields) => {
                let fields = fields.iter().map(|(key, value)| (key, NamesFirst(value)));
                let is_later = |key: &str| !matches!(key, "name" | "type");
                serializer.collect_map(fields.sorted_by_key(|(key, _)| is_later(key)))
            }
            scalar => scalar.serialize(serializer),
        }
    }
}

/// Converts the YAML body for the resource `key` to its spec in JSON. The body is either the spec
/// or a whole resource.
pub(crate) fn spec_as_json(body: &[u8], key: &ResourceKey) -> Result<Bytes, Problem> {
    let mut only = OnlyResource(None);
    read_yaml(body, &mut only, &LIMITS).map_err(|error| match error {
        ReadError::Sink(problem) => problem,
        ReadError::TooLarge { message, .. } => Problem::too_large(message),
        ReadError::Syntax { message, .. } => {
            Problem::malformed(format!("the body is not valid YAML: {message}"))
        }
        ReadError::Io(error) => Problem::malformed(error.to_string()),
    })?;
    let spec = match only.0 {
        None => return Err(Problem::malformed("the body has no YAML document")),
        Some(Value::Object(fields)) if fields.contains_key("spec") => spec_of(fields, key)?,
        Some(spec) => spec,
    };
    Ok(spec.to_string().into())
}

fn spec_of(mut fields: Map<String, Value>, key: &ResourceKey) -> Result<Value, Problem> {
    for (field, value) in &fields {
        let text = value.as_str().map_or_else(|| value.to_string(), Into::into);
        let message = match field.as_str() {
            "kind" if Kind::from_typed(&text) != Some(key.kind) => {
                format!("is {text:?}, but this call writes a {}", key.kind)
            }
            "name" if text != key.name.as_str() => format!(
                "is {text:?}, but this call writes {key}; to rename a resource, create a new one"
            ),
            known if field_names::<api::Resource>().contains(&known) => continue,
            _ => "is unknown; a resource has `kind`, `name` and `spec`".to_owned(),
        };
        return Err(Problem::invalid_at(format!("/{field}"), message));
    }
    Ok(fields.remove("spec").unwrap_or_default())
}

/// A receiver that accepts one resource.
struct OnlyResource(Option<Value>);

fn too_many() -> Problem {
    Problem::malformed("the body must be one resource; use PUT /v1/config for several")
}

impl Sink for OnlyResource {
    type Error = Problem;

    fn resource(&mut self, _: ResourceLocation, value: Value) -> Result<(), Problem> {
        self.0.replace(value).map_or(Ok(()), |_| Err(too_many()))
    }

    fn envelope(&mut self, _: usize, _: Form, _: Map<String, Value>) -> Result<(), Problem> {
        Err(too_many())
    }
}
