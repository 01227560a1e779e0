//! Fetches stored resources for commands that edit part of a resource.

use serde_json::Value;

use super::client::{CallError, Client};

/// Returns the resource `name`, or `None` if it does not exist. `plural` is the kind as it appears
/// in admin API paths.
pub(super) async fn find(
    client: &Client,
    plural: &str,
    name: &str,
) -> Result<Option<Value>, CallError> {
    find_at(client, &format!("/v1/{plural}/{}", segment(name))).await
}

/// Sends a `GET` for `path`, and returns `None` on a 404 response.
pub(super) async fn find_at(client: &Client, path: &str) -> Result<Option<Value>, CallError> {
    match client.get(path).await {
        Ok(resource) => Ok(Some(resource)),
        Err(CallError::Refused(problem)) if problem.status == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

/// Percent-encodes `text` as a single path segment.
pub(super) fn segment(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_their_segment() {
        assert_eq!(segment("a/../b?x"), "a%2F%2E%2E%2Fb%3Fx");
    }
}
