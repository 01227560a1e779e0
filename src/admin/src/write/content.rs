//! Validates the documents in a write and converts them into operations.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftgate_admission::{Sealer, at, document};
use raftgate_checks::Written;
use raftgate_model::access::{Scope, ScopeError};
use raftgate_model::limits::{
    DOCUMENT_BYTES_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX,
};
use raftgate_model::spec::FieldError;
use raftgate_model::{Kind, Operation, ResourceKey};
use raftgate_table::Snapshot;
use serde_json::Value;

use crate::protocol::problem::Problem;

/// The maximum number of regular expressions in the table. Each one uses several kilobytes on every
/// node. The check uses the receiving node's live table, so concurrent writes through different
/// nodes can exceed the limit.
pub(crate) const PATTERNS_MAX: usize = 10_000;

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
    /// The parsed documents.
    pub(crate) written: Written,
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
                        "the spec of {key} is {bytes} bytes, but the limit is {DOCUMENT_BYTES_MAX}"
                    ));
                }
                let spec = self.content.written.add(&key, document, pointer);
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
        check_patterns(&self.written, table, replaced)
    }
}

/// Rejects a write after which `table` would exceed [`PATTERNS_MAX`]. It removes `replaced` expressions.
pub(crate) fn check_patterns(
    written: &Written,
    table: &Snapshot,
    replaced: usize,
) -> Result<(), Problem> {
    let count = table.pattern_count().saturating_sub(replaced) + written.pattern_count;
    if written.pattern_count <= replaced || count <= PATTERNS_MAX {
        return Ok(());
    }
    Err(Problem::too_large(format!(
        "the table would contain {count} regular expressions, but the limit is {PATTERNS_MAX}; \
         PathPrefix and PathTemplate matches do not count toward the limit"
    )))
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
            "the transaction is {bytes} bytes, but the limit is {TRANSACTION_BYTES_MAX}; use PUT \
             /v1/config for a larger configuration"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;
    use raftgate_model::{Command, CommandBody, Name, State, Timestamp, Transaction};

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
        content.written.pattern_count = PATTERNS_MAX;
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
