//! Keeps the other users of the machine out of an open API on loopback.
//!
//! The server attaches a [`Stranger`] to each request of such a user. It matters only for a client
//! without a credential, so a token works for every user.

use http::Extensions;
use raftgate_api::openapi::Right;
use raftgate_raft::local_user::Stranger;

use super::{Principal, Proof};
use crate::protocol::problem::Problem;

/// Refuses an anonymous client that is neither the node's own user nor root. The metrics stay open,
/// because a scraper usually has a user of its own.
pub(crate) fn check(
    client: &Principal,
    needed: Right,
    connection: &Extensions,
) -> Result<(), Problem> {
    match connection.get::<Stranger>() {
        Some(stranger) if client.proof == Proof::None && needed != Right::Metrics => {
            Err(Problem::unauthorized(format!(
                "without a token, this node admits only its own user and root, but {stranger}; use \
                 sudo, or have one of them run `raftgate access init` and give you a token"
            )))
        }
        _ => Ok(()),
    }
}
