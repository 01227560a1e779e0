//! Reads the fields of a JSON body, and reports each error with its path.

use axum::extract::Request;
use raftgate_admission::at;
use raftgate_api::field_names;
use raftgate_model::schema::escaped;
use raftgate_model::spec::FieldError;
use raftgate_model::{Kind, Name, ResourceKey};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::body::Received;
use super::call::Call;
use super::problem::Problem;
use crate::Shared;

pub(crate) async fn read<T: DeserializeOwned>(
    shared: &Shared,
    call: &Call,
    request: Request,
) -> Result<T, Problem> {
    let (parts, body) = request.into_parts();
    let received = Received::read(&parts, body, &shared.budgets.bodies, call.deadline).await?;
    let (body, _share) = received.json().await?;
    Fields::read(&body, "", field_names::<T>()).map_err(Problem::invalid)?;
    T::deserialize(&body).map_err(|error| Problem::invalid(vec![at("", error.to_string())]))
}

/// Parses a kind, reporting errors at `path`.
pub(crate) fn kind_at(text: &str, path: &str) -> Result<Kind, FieldError> {
    text.parse().map_err(|()| {
        let known = Kind::ALL.map(Kind::as_str).join(", ");
        at(
            path,
            format!("unknown kind {text:?}; valid kinds are {known}"),
        )
    })
}

/// Parses a name, reporting errors at `path`.
pub(crate) fn name_at(text: &str, path: &str) -> Result<Name, FieldError> {
    Name::new(text).map_err(|error| at(path, error.to_string()))
}

/// Typed access to a JSON object's fields, used to parse the object that wraps a spec.
pub(crate) struct Fields<'a> {
    object: &'a serde_json::Map<String, Value>,
    pointer: String,
}

impl<'a> Fields<'a> {
    /// Wraps the object at `pointer`. Every field must be in `known`.
    pub(crate) fn read(
        value: &'a Value,
        pointer: &str,
        known: &[&str],
    ) -> Result<Fields<'a>, Vec<FieldError>> {
        let object = value.as_object().ok_or_else(|| {
            vec![at(
                pointer,
                format!("expected an object, found {}", type_of(value)),
            )]
        })?;
        let unknown: Vec<FieldError> = object
            .keys()
            .filter(|key| !known.contains(&key.as_str()))
            .map(|key| {
                at(
                    format!("{pointer}/{}", escaped(key)),
                    format!("unknown field; valid fields are {}", known.join(", ")),
                )
            })
            .collect();
        if unknown.is_empty() {
            Ok(Fields {
                object,
                pointer: pointer.to_owned(),
            })
        } else {
            Err(unknown)
        }
    }

    /// Returns the JSON pointer of a field.
    pub(crate) fn path(&self, field: &str) -> String {
        format!("{}/{field}", self.pointer)
    }

    /// Returns a field, if present.
    pub(crate) fn get(&self, field: &str) -> Option<&'a Value> {
        self.object.get(field)
    }

    /// Returns a required field.
    pub(crate) fn required(&self, field: &str) -> Result<&'a Value, FieldError> {
        self.get(field)
            .ok_or_else(|| at(self.path(field), "this field is required"))
    }

    /// Returns a required string field.
    pub(crate) fn string(&self, field: &str) -> Result<&'a str, FieldError> {
        let value = self.required(field)?;
        value.as_str().ok_or_else(|| {
            at(
                self.path(field),
                format!("expected a string, found {}", type_of(value)),
            )
        })
    }

    /// Returns a list field, or an empty list if the field is absent.
    pub(crate) fn list(&self, field: &str) -> Result<&'a [Value], FieldError> {
        match self.get(field) {
            None => Ok(&[]),
            Some(Value::Array(items)) => Ok(items),
            Some(other) => Err(at(
                self.path(field),
                format!("expected a list, found {}", type_of(other)),
            )),
        }
    }

    /// Parses the `kind` and `name` fields.
    pub(crate) fn key(&self) -> Result<ResourceKey, Vec<FieldError>> {
        let kind = self
            .string("kind")
            .and_then(|text| kind_at(text, &self.path("kind")));
        let name = self
            .string("name")
            .and_then(|text| name_at(text, &self.path("name")));
        match (kind, name) {
            (Ok(kind), Ok(name)) => Ok(ResourceKey::new(kind, name)),
            (kind, name) => Err(kind.err().into_iter().chain(name.err()).collect()),
        }
    }
}

/// Describes the JSON type of a value for error messages.
pub(crate) fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

#[cfg(test)]
mod tests {

    use serde_json::json;

    use super::*;

    #[test]
    fn envelopes_report_every_error() {
        let value = json!({"kind": "Pod", "name": "-x"});
        let fields = Fields::read(&value, "/operations/3", &["kind", "name"])
            .map_err(|errors| format!("{errors:?}"))
            .expect("fields");
        let errors = fields.key().expect_err("two faults");
        assert!(
            errors[0].path == "/operations/3/kind"
                && errors[0].message.contains("valid kinds are Route, Service"),
            "{errors:?}"
        );
        assert_eq!(errors[1].path, "/operations/3/name");
        let unknown = json!({"kind": "Route", "na/me": 1});
        let errors = Fields::read(&unknown, "/items/0", &["kind"])
            .err()
            .expect("unknown");
        assert_eq!(errors[0].path, "/items/0/na~1me");
    }
}
