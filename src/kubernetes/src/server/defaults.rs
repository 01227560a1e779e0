//! The values that the API server fills in, from its OpenAPI documents.
//!
//! An object does not show which of its fields are defaults. Every account may read these documents,
//! unlike the custom resource definitions.

use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use serde_json::Value;

use super::{ApiError, Call, Client, ObjectKind, Store};

/// The maximum depth of a field, because schemas can refer to themselves.
const DEPTH_MAX: usize = 24;

/// The default of each field, by a name such as `Gateway.spec.addresses.type`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Defaults(BTreeMap<String, Value>);

impl Defaults {
    /// Reads the defaults of the kinds that are installed. A server that does not publish them has none.
    pub(crate) async fn fetch(client: &Client, store: &Store) -> Result<Defaults, ApiError> {
        let kinds = ObjectKind::OF_GATEWAYS
            .into_iter()
            .chain(ObjectKind::OF_INGRESSES);
        let kinds = kinds.filter(|it| !it.group().is_empty());
        let groups =
            BTreeSet::from_iter(kinds.filter_map(|it| Some((it.group(), store.version(it)?))));
        let mut defaults = Defaults::default();
        for (group, version) in groups {
            let body = match client
                .fetch(Call::get(format!("/openapi/v3/apis/{group}/{version}")))
                .await
            {
                Err(error)
                    if error.is(StatusCode::NOT_FOUND) || error.is(StatusCode::FORBIDDEN) =>
                {
                    continue;
                }
                body => body?,
            };
            let document = serde_json::from_slice(&body);
            defaults
                .add_document(&document.map_err(|_| {
                    ApiError::Failed("the OpenAPI document is not JSON".to_owned())
                })?);
        }
        Ok(defaults)
    }

    pub(crate) fn add_document(&mut self, document: &Value) {
        let schemas = document["components"]["schemas"]
            .as_object()
            .into_iter()
            .flat_map(|it| it.values());
        for schema in schemas {
            if let Some(kind) = schema["x-kubernetes-group-version-kind"][0]["kind"].as_str() {
                self.add(
                    document,
                    &schema["properties"]["spec"],
                    &format!("{kind}.spec"),
                    0,
                );
            }
        }
    }

    fn add(&mut self, document: &Value, schema: &Value, name: &str, depth: usize) {
        if depth > DEPTH_MAX {
            return;
        }
        let target = schema["$ref"]
            .as_str()
            .and_then(|it| document.pointer(it.strip_prefix('#')?));
        for inner in [target, schema["allOf"].get(0), schema.get("items")]
            .into_iter()
            .flatten()
        {
            self.add(document, inner, name, depth + 1);
        }
        for (key, field) in schema["properties"].as_object().into_iter().flatten() {
            let name = format!("{name}.{key}");
            self.add(document, field, &name, depth + 1);
            self.0
                .extend(field.get("default").map(|it| (name, it.clone())));
        }
    }

    /// Returns true if the API server would fill in exactly `value` for the field `name`.
    pub(crate) fn explain(&self, name: &str, value: &Value) -> bool {
        self.0
            .get(name)
            .is_some_and(|default| self.completes(name, default, value))
    }

    /// Returns true if `value` is `default` with the defaults of its own fields.
    fn completes(&self, name: &str, default: &Value, value: &Value) -> bool {
        match (default, value) {
            (Value::Object(default), Value::Object(fields)) => {
                let is_filled_in = |(key, value): (&String, &Value)| match default.get(key) {
                    Some(default) => self.completes(&format!("{name}.{key}"), default, value),
                    None => self.explain(&format!("{name}.{key}"), value),
                };
                default.keys().all(|it| fields.contains_key(it)) && fields.iter().all(is_filled_in)
            }
            (Value::Array(default), Value::Array(elements)) => {
                let mut pairs = default.iter().zip(elements);
                default.len() == elements.len()
                    && pairs.all(|(default, value)| self.completes(name, default, value))
            }
            _ => default == value,
        }
    }
}
