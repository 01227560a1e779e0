//! A resource as the cluster holds it, for commands that change a part of one.

use serde_json::Value;

use super::client::{CallError, Client};

/// The resource `name` of the kind that the admin API's paths call `plural`. `None`: it does not exist.
pub(super) async fn find(
    client: &Client,
    plural: &str,
    name: &str,
) -> Result<Option<Value>, CallError> {
    find_at(client, &format!("/v1/{plural}/{}", segment(name))).await
}

/// What the admin API has at `path`. `None`: nothing.
pub(super) async fn find_at(client: &Client, path: &str) -> Result<Option<Value>, CallError> {
    match client.get(path).await {
        Ok(resource) => Ok(Some(resource)),
        Err(CallError::Refused(problem)) if problem.status == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

/// A text as one segment of a path.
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
