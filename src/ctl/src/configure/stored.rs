//! Fetches stored resources and writes them back, for commands that edit part of a resource.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_api::{Op, Operation, Precondition, Resource, Transaction};
use raftgate_model::Revision;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::{CallError, Client};

/// Returns the resource `name`, or `None` if it does not exist. `plural` is the kind as it appears
/// in admin API paths.
pub(crate) async fn find(
    client: &Client,
    plural: &str,
    name: &str,
) -> Result<Option<Resource>, CallError> {
    find_at(client, &format!("/v1/{plural}/{}", segment(name))).await
}

/// Sends a `GET` for `path`, and returns `None` on a 404 response.
pub(crate) async fn find_at<T: DeserializeOwned>(
    client: &Client,
    path: &str,
) -> Result<Option<T>, CallError> {
    match client.get(path).await {
        Ok(resource) => Ok(Some(resource)),
        Err(CallError::Refused(problem)) if problem.status == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the operation that creates or replaces a resource.
pub(crate) fn put(kind: &str, name: &str, spec: Value) -> Operation {
    Operation {
        op: Op::Put,
        kind: kind.to_owned(),
        name: name.to_owned(),
        spec: Some(spec),
    }
}

/// Adds `operation` to `transaction`, with the precondition that its resource is still at the
/// `stored` revision, or still does not exist.
pub(crate) fn add_if_unchanged(
    transaction: &mut Transaction,
    operation: Operation,
    stored: Option<&Resource>,
) {
    transaction.preconditions.push(Precondition {
        kind: operation.kind.clone(),
        name: operation.name.clone(),
        revision: stored.map_or(Revision::ZERO, |stored| stored.revision),
    });
    transaction.operations.push(operation);
}

/// Percent-encodes `text` as a single path segment.
pub(crate) fn segment(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_their_segment() {
        assert_eq!(segment("a/../b?x"), "a%2F%2E%2E%2Fb%3Fx");
    }
}
