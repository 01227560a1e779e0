//! Validates the documents in a write and converts them into operations.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

use super::document::document;
use super::warnings::findings::Findings;
use crate::admission::Sealer;
pub(crate) use crate::admission::at;
use crate::model::access::{Scope, ScopeError};
use crate::model::limits::{DOCUMENT_BYTES_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use crate::model::schema::escaped;
use crate::model::spec::FieldError;
use crate::model::{Kind, Name, Operation, ResourceKey};
use crate::protocol::problem::Problem;
use crate::table::Snapshot;

/// A builder that validates operations one at a time and collects all errors.
#[derive(Debug, Default)]
pub(crate) struct Draft {
    content: Content,
    errors: Vec<FieldError>,
    too_large: Option<String>,
    /// Whether error messages start with the resource's name. This is used when the path alone
    /// would not identify the resource clearly.
    naming: bool,
    sealer: Sealer,
    scope: Option<Arc<Scope>>,
    /// The first operation that exceeds the scope.
    forbidden: Option<ScopeError>,
}

/// The validated result of a [`Draft`].
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// The operations in request order.
    pub(crate) operations: Vec<Operation>,
    /// The facts collected from the documents, used for warnings and limit checks.
    pub(crate) findings: Findings,
}

impl Draft {
    /// Creates a draft whose secrets are sealed by `sealer`.
    pub(crate) fn new(sealer: Sealer) -> Draft {
        Draft {
            sealer,
            ..Draft::default()
        }
    }

    /// Creates a draft whose error messages name the resource.
    pub(crate) fn naming(sealer: Sealer) -> Draft {
        Draft {
            naming: true,
            sealer,
            ..Draft::default()
        }
    }

    /// Allows only the operations and documents that `scope` covers.
    pub(crate) fn within(self, scope: Option<Arc<Scope>>) -> Draft {
        Draft { scope, ..self }
    }

    /// Returns true if there is no scope, or if `check` passes.
    fn allows(&mut self, check: impl FnOnce(&Scope) -> Result<(), ScopeError>) -> bool {
        let error = self.scope.as_deref().and_then(|scope| check(scope).err());
        let is_allowed = error.is_none();
        self.forbidden = self.forbidden.take().or(error);
        is_allowed
    }

    /// Validates `spec` and adds an operation that creates or replaces the resource.
    pub(crate) fn put(&mut self, key: ResourceKey, spec: &Value, pointer: &str) {
        // Validation errors can reveal facts about the stored resource.
        if !self.allows(|scope| scope.check_key(&key)) {
            return;
        }
        // A team's script must not even be compiled unless its scope allows scripts.
        if key.kind == Kind::Policy
            && spec["script"].is_object()
            && !self.allows(|scope| scope.check_document(&key, br#"{"script":{}}"#))
        {
            return;
        }
        match document(&self.sealer, &key, spec, pointer) {
            Err(errors) if self.naming => {
                self.errors.extend(
                    errors
                        .into_iter()
                        .map(|error| at(error.path, format!("{key}: {}", error.message))),
                );
            }
            Err(errors) => self.errors.extend(errors),
            Ok(document) if !self.allows(|scope| scope.check_document(&key, &document.bytes)) => {}
            Ok(document) => {
                if document.bytes.len() > DOCUMENT_BYTES_MAX {
                    let bytes = document.bytes.len();
                    self.too_large.get_or_insert(format!(
                        "the spec of {key} is {bytes} bytes, but the limit is \
                         {DOCUMENT_BYTES_MAX}"
                    ));
                }
                let spec = self.content.findings.add(&key, document, pointer);
                self.content.operations.push(Operation::Put { key, spec });
            }
        }
    }

    /// Adds an operation that deletes the resource.
    pub(crate) fn delete(&mut self, key: ResourceKey) {
        if self.allows(|scope| scope.check_key(&key)) {
            self.content.operations.push(Operation::Delete { key });
        }
    }

    /// Records validation errors.
    pub(crate) fn errors(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        self.errors.extend(errors);
    }

    /// Returns the number of errors so far.
    pub(crate) fn error_count(&self) -> usize {
        self.errors.len() + usize::from(self.too_large.is_some() || self.forbidden.is_some())
    }

    /// Returns the content collected so far, so the caller can drain it incrementally.
    pub(crate) fn content(&mut self) -> &mut Content {
        &mut self.content
    }

    /// Returns the content, or a problem that lists all errors.
    pub(crate) fn finish(self) -> Result<Content, Problem> {
        if let Some(error) = self.forbidden {
            return Err(error.into());
        }
        if !self.errors.is_empty() {
            return Err(Problem::invalid(self.errors));
        }
        match self.too_large {
            Some(detail) => Err(Problem::too_large(detail)),
            None => Ok(self.content),
        }
    }
}

impl Content {
    /// Rejects the write if `table` would end up with too many regular expressions.
    pub(crate) fn check_patterns(&self, table: &Snapshot) -> Result<(), Problem> {
        let replaced = self
            .operations
            .iter()
            .map(|operation| table.pattern_count_of(operation.key()))
            .sum();
        self.findings.check_patterns(table, replaced)
    }
}

/// Returns the resources that `operations` delete and that other resources can refer to.
pub(crate) fn gone(operations: &[Operation]) -> BTreeSet<ResourceKey> {
    let removed = |operation: &Operation| match operation {
        Operation::Delete { key } if is_referred_to(key.kind) => Some(key.clone()),
        Operation::Put { .. } | Operation::Delete { .. } | Operation::Restore { .. } => None,
    };
    operations.iter().filter_map(removed).collect()
}

/// Returns true if other resources can refer to resources of `kind`.
pub(crate) fn is_referred_to(kind: Kind) -> bool {
    kind.info().if_deleted.is_some()
}

/// Checks the transaction size limits early, before the transaction is sent to the leader.
pub(crate) fn check_limits(operations: &[Operation]) -> Result<(), Problem> {
    let count = operations.len();
    if count > TRANSACTION_OPERATIONS_MAX {
        return Err(Problem::too_large(format!(
            "the transaction has {count} operations, but the limit is \
             {TRANSACTION_OPERATIONS_MAX}; use PUT /v1/config for a larger configuration"
        )));
    }
    let bytes: usize = operations.iter().map(Operation::byte_count).sum();
    if bytes > TRANSACTION_BYTES_MAX {
        return Err(Problem::too_large(format!(
            "the transaction is {bytes} bytes, but the limit is {TRANSACTION_BYTES_MAX}; use \
             PUT /v1/config for a larger configuration"
        )));
    }
    Ok(())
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
    use bytes::Bytes;
    use serde_json::json;

    use super::super::warnings::findings::PATTERNS_MAX;
    use super::*;
    use crate::model::{Command, CommandBody, State, Timestamp, Transaction};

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

    #[test]
    fn limits_are_checked_before_proposing() {
        let key =
            |n: usize| ResourceKey::new(Kind::Route, Name::new(&format!("r{n}")).expect("a name"));
        let many: Vec<Operation> = (0..=TRANSACTION_OPERATIONS_MAX)
            .map(|n| Operation::Delete { key: key(n) })
            .collect();
        assert!(
            check_limits(&many)
                .expect_err("too many")
                .detail()
                .contains("10001 operations")
        );
        assert!(check_limits(&many[1..]).is_ok());
        let large = Operation::Put {
            key: key(0),
            spec: Bytes::from(vec![b'x'; TRANSACTION_BYTES_MAX]),
        };
        assert!(
            check_limits(&[large])
                .expect_err("too large")
                .detail()
                .contains("bytes")
        );
    }

    #[test]
    fn expressions_of_the_whole_table_are_bounded() {
        let mut state = State::default();
        let route = |expression: &str| {
            let mut draft = Draft::default();
            let path = json!({"type": "RegularExpression", "value": expression});
            let key = ResourceKey::new(Kind::Route, Name::new("r").expect("a name"));
            draft.put(key, &json!({"rules": [{"matches": [{"path": path}]}]}), "");
            draft.finish().expect("content")
        };
        let transaction = Transaction {
            operations: route("/a.*").operations,
            ..Transaction::default()
        };
        let body = CommandBody::Transaction(transaction);
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
        let table = Snapshot::build(&state);
        assert_eq!(table.pattern_count(), 1);
        let mut content = route("/b.*");
        content.findings.claim_patterns(PATTERNS_MAX);
        content
            .check_patterns(&table)
            .expect("it replaces the one that is there");
        assert!(content.check_patterns(&Snapshot::empty()).is_ok());
        content.operations.clear();
        assert!(
            content
                .check_patterns(&table)
                .expect_err("too many")
                .detail()
                .contains("10001 regular expressions")
        );
    }
}
