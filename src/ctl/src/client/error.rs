//! The ways in which a call of the admin API fails.

use raftgate_api::Problem;
use thiserror::Error;

use super::problem;

/// An error from an admin API call.
#[derive(Debug, Error)]
pub(crate) enum CallError {
    /// No server responded.
    #[error("no server responded:{}", lines(.0))]
    Unreachable(Vec<String>),
    /// A server rejected the call.
    #[error("{}", problem::Shown(.0))]
    Refused(Problem),
    /// The response did not come from an admin API.
    #[error("{server}: {message}")]
    InvalidResponse {
        /// The server that responded.
        server: String,
        /// The problem with the response.
        message: String,
    },
    /// A successful response does not have the expected structure.
    #[error(
        "the call succeeded, but its response cannot be read: {0}; use the same version of \
         raftgate as the node"
    )]
    Unreadable(#[from] serde_json::Error),
    /// An upload ended without a response.
    #[error("{server}: {message}\n  {}", after_upload(*.is_sent))]
    Aborted {
        /// The server that the upload was sent to.
        server: String,
        /// The cause of the failure.
        message: String,
        /// Whether the server may have received the complete body.
        is_sent: bool,
    },
}

fn after_upload(is_sent: bool) -> String {
    if is_sent {
        format!("it may have been applied anyway; {RETRY_ADVICE}")
    } else {
        UPLOAD_ABORTED.to_owned()
    }
}

/// The message for an upload that did not complete.
pub(crate) const UPLOAD_ABORTED: &str = "the upload was aborted, and nothing was applied";

/// The advice for an upload that may have been applied.
pub(crate) const RETRY_ADVICE: &str =
    "it is safe to run the same command again, because unchanged resources are skipped";

fn lines(reasons: &[String]) -> String {
    reasons
        .iter()
        .map(|reason| format!("\n  {reason}"))
        .collect()
}
