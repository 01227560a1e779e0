//! `POST /v1/transactions`: several operations that take effect together or not at all.

use std::sync::Arc;

use axum::extract::Request;
use bytes::Bytes;
use http::StatusCode;
use raftgate_admission::{at, may_have_script};
use raftgate_api::{self as api, field_names};
use raftgate_model::access::Scope;
use raftgate_model::limits::TRANSACTION_OPERATIONS_MAX;
use raftgate_model::spec::FieldError;
use raftgate_model::{Precondition, Revision};
use serde_json::Value;

use crate::protocol::body::{Received, offload};
use crate::protocol::call::Admitted;
use crate::protocol::document::read_json;
use crate::protocol::fields::{Fields, type_of};
use crate::protocol::headers::no_conditions;
use crate::protocol::problem::Problem;
use crate::protocol::render::Reply;
use crate::write::content::{Content, Draft};
use crate::write::failure::Shape;
use crate::write::secret_use::{SecretUse, sealer_for, secret_use};
use crate::write::{WriteOptions, transact};

/// `POST /v1/transactions`
pub(crate) async fn post(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let (parts, body) = request.into_parts();
    no_conditions(&parts.headers)?;
    let received = Received::read(&parts, body, &shared.budgets.bodies, call.deadline).await?;
    let options = WriteOptions::read(&parts, &call, &received.bytes)?;
    let Received {
        bytes,
        share: _share,
    } = received;
    let scope = call.principal.scope.clone();
    let cost = if may_have_script(&bytes) {
        usize::MAX
    } else {
        bytes.len()
    };
    let (preconditions, content) = match offload(cost, move || parse(&bytes, scope)).await? {
        Parsed::Whole(parts) => *parts,
        Parsed::Unsealed { body, secrets } => {
            let sealer = sealer_for(&shared, &call, secrets).await?;
            let draft = Draft::new(sealer).within(call.principal.scope.clone());
            // Password hashing is slow regardless of the size of the body.
            offload(usize::MAX, move || read(&body, draft)).await?
        }
    };
    let (result, warnings) = transact(
        &shared,
        &call,
        content,
        preconditions,
        options,
        Shape::Transaction,
    )
    .await?;
    Ok(result.response(StatusCode::OK, warnings, &call.principal))
}

/// The result of the first pass over a body.
enum Parsed {
    Whole(Box<(Vec<Precondition>, Content)>),
    /// The body contains secrets, which need a sealer before parsing can finish.
    Unsealed {
        body: Value,
        secrets: SecretUse,
    },
}

/// Parses a body, and finishes the parsing immediately if the body contains no secrets. Parsed JSON
/// values use much more memory than their text, so finishing here frees them before the offload
/// permit is released.
fn parse(bytes: &Bytes, scope: Option<Arc<Scope>>) -> Result<Parsed, Problem> {
    let body = read_json(bytes)?;
    let secrets = secret_use(&body);
    if secrets != SecretUse::Nothing {
        return Ok(Parsed::Unsealed { body, secrets });
    }
    read(&body, Draft::default().within(scope)).map(|read| Parsed::Whole(Box::new(read)))
}

fn read(body: &Value, mut draft: Draft) -> Result<(Vec<Precondition>, Content), Problem> {
    let fields =
        Fields::read(body, "", field_names::<api::Transaction>()).map_err(Problem::invalid)?;
    let lists = fields
        .list("preconditions")
        .and_then(|first| Ok((first, fields.list("operations")?)));
    let (preconditions, operations) = lists.map_err(|error| Problem::invalid(vec![error]))?;
    if operations.is_empty() {
        return Err(Problem::invalid_at(
            "/operations",
            "a transaction must have at least one operation",
        ));
    }
    for (what, count) in [
        ("preconditions", preconditions.len()),
        ("operations", operations.len()),
    ] {
        if count > TRANSACTION_OPERATIONS_MAX {
            let detail = format!(
                "the transaction has {count} {what}, but the limit is {TRANSACTION_OPERATIONS_MAX}"
            );
            return Err(Problem::too_large(detail));
        }
    }
    let mut read_preconditions = Vec::with_capacity(preconditions.len());
    for (index, value) in preconditions.iter().enumerate() {
        match precondition(value, &format!("/preconditions/{index}")) {
            Ok(precondition) => read_preconditions.push(precondition),
            Err(errors) => draft.errors(errors),
        }
    }
    for (index, value) in operations.iter().enumerate() {
        if let Err(errors) = operation(&mut draft, value, &format!("/operations/{index}")) {
            draft.errors(errors);
        }
    }
    Ok((read_preconditions, draft.finish()?))
}

/// Parses `{"kind", "name", "revision"}`. Revision 0 means that the resource must not exist.
fn precondition(value: &Value, pointer: &str) -> Result<Precondition, Vec<FieldError>> {
    let fields = Fields::read(value, pointer, field_names::<api::Precondition>())?;
    let key = fields.key()?;
    let revision = fields.required("revision").map_err(|error| vec![error])?;
    let revision = revision.as_u64().ok_or_else(|| {
        let message = format!(
            "expected a revision, or 0 for \"does not exist\"; found {}",
            type_of(revision)
        );
        vec![at(fields.path("revision"), message)]
    })?;
    Ok(Precondition::Revision {
        key,
        revision: Revision(revision),
    })
}

/// Parses `{"op", "kind", "name", "spec"}` and adds the operation to `draft`.
fn operation(draft: &mut Draft, value: &Value, pointer: &str) -> Result<(), Vec<FieldError>> {
    let fields = Fields::read(value, pointer, field_names::<api::Operation>())?;
    let op = fields.string("op").map_err(|error| vec![error])?;
    let key = fields.key()?;
    match op {
        "put" => {
            let spec = fields.required("spec").map_err(|error| vec![error])?;
            draft.put(key, spec, &fields.path("spec"));
        }
        "delete" if fields.get("spec").is_some() => {
            return Err(vec![at(
                fields.path("spec"),
                "a delete operation must not have a spec",
            )]);
        }
        "delete" => draft.delete(key),
        other => {
            return Err(vec![at(
                fields.path("op"),
                format!("expected \"put\" or \"delete\", found {other:?}"),
            )]);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_name_their_location() {
        for (body, place) in [
            (json!([]), "expected an object"),
            (json!({"operation": []}), "/operation: unknown field"),
            (
                json!({}),
                "/operations: a transaction must have at least one",
            ),
            (json!({"operations": {}}), "/operations: expected a list"),
            (
                json!({"operations": [1]}),
                "/operations/0: expected an object",
            ),
            (
                json!({"operations": [{"kind": "Route", "name": "a"}]}),
                "/operations/0/op: this field is required",
            ),
            (
                json!({"operations": [{"op": "put", "kind": "Rout", "name": "a"}]}),
                "/operations/0/kind: unknown kind \"Rout\"",
            ),
            (
                json!({"operations": [{"op": "put", "kind": "Route", "name": "A"}]}),
                "/operations/0/name: a name may contain only",
            ),
            (
                json!({"operations": [{"op": "put", "kind": "Route", "name": "a"}]}),
                "/operations/0/spec: this field is required",
            ),
            (
                json!({"operations": [{"op": "move", "kind": "Route", "name": "a"}]}),
                "/operations/0/op: expected",
            ),
            (
                json!({"operations": [{"op": "delete", "kind": "Route", "name": "a", "spec": {}}]}),
                "/operations/0/spec: a delete operation must not have a spec",
            ),
            (
                json!({"preconditions": [{"kind": "Route", "name": "a", "revision": -1}], "operations": [{}]}),
                "/preconditions/0/revision: expected a revision",
            ),
        ] {
            let problem = read(&body, Draft::default()).expect_err(place);
            assert!(problem.detail().contains(place), "{problem:?}");
        }
    }

    #[test]
    fn a_valid_transaction_keeps_its_order() {
        let body = json!({
            "preconditions": [{"kind": "Route", "name": "a", "revision": 0}],
            "operations": [{"op": "delete", "kind": "Route", "name": "b"},
                {"op": "delete", "kind": "Route", "name": "a"}],
        });
        let (preconditions, content) = read(&body, Draft::default()).expect("a transaction");
        assert!(matches!(
            preconditions.as_slice(),
            [Precondition::Revision {
                revision: Revision::ZERO,
                ..
            }]
        ));
        let names: Vec<&str> = content
            .operations
            .iter()
            .map(|operation| operation.key().name.as_str())
            .collect();
        assert_eq!(names, ["b", "a"]);
    }
}
