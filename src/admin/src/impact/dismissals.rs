//! `POST /v1/dismissals`: records that the effect of a revision is intended.

use axum::extract::Request;
use raftgate_admission::at;
use raftgate_api as api;
use raftgate_checks::judge::dismissals::{Dismissed, id};
use raftgate_model::{Revision, Stored};

use crate::protocol::call::Admitted;
use crate::protocol::consistency::current_state;
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};
use crate::write::proposal::write_status;

/// The number of dismissals that are kept. A node follows far fewer revisions at one time.
const KEPT_MAX: usize = 256;

/// `POST /v1/dismissals`
pub(crate) async fn post(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body: api::Dismissal = read(&shared, &call, request).await?;
    let (revision, expected_share) = (body.revision, body.expected_share.unwrap_or(1.0));
    if !(0.0..=1.0).contains(&expected_share) {
        return Err(Problem::invalid(vec![at(
            "/expectedShare",
            "must be between 0 and 1",
        )]));
    }
    let state = current_state(&shared, &call).await?;
    if revision == Revision::ZERO || revision > state.revision() {
        return Err(Problem::not_found(format!(
            "revision {revision} does not exist; see `raftgate history`"
        )));
    }
    let is_own = state.history_at(revision).is_some_and(|entry| {
        entry.omitted.is_none()
            && entry
                .changes
                .iter()
                .all(|change| call.principal.sees(change.key.name.as_str()))
    });
    if !is_own {
        call.principal
            .check_unscoped("dismiss a revision that has changed other resources than its own")?;
    }
    let kept = Vec::from_iter(Dismissed::all(state.status()).map(|(id, _)| id));
    let oldest = kept
        .iter()
        .rev()
        .skip(KEPT_MAX - 1)
        .filter(|old| **old != id(revision));
    let mut documents = Vec::from_iter(oldest.map(|old| Dismissed::remove(old)));
    let covers_guards = body.expected_share.is_none();
    documents.push(
        Dismissed {
            expected_share,
            covers_guards,
        }
        .put(&id(revision)),
    );
    Ok(ok_at(write_status(&shared, &call, documents).await?, &body))
}
