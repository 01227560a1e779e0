//! `POST /v1/dismissals`: records that the effect of a revision is intended.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State as Shares};
use axum::response::Response;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admission::at;
use crate::model::{CommandBody, Revision, State, StatusChanges, Stored};
use crate::protocol::call::Call;
use crate::protocol::consistency::current_state;
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::json_at;
use crate::write::failure::Shape;
use crate::write::proposal::{propose, result_of};
use crate::{Shared, api};

/// The number of dismissals that are kept. A node follows far fewer revisions at one time.
const KEPT_MAX: usize = 256;

/// The status document of a dismissed revision. Older nodes store it without reading it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Dismissed {
    expected_share: f64,
    #[serde(default)]
    covers_guards: bool,
}

impl Stored for Dismissed {
    const PREFIX: &'static str = "transient/dismissed/";
}

/// Returns the ID of a revision's document. The IDs sort like the revisions.
fn id(revision: Revision) -> String {
    format!("{:020}", revision.0)
}

/// Returns true if the revision is dismissed, and its harm is not clearly larger than was expected.
pub(crate) fn is_dismissed(state: &State, revision: Revision, share: f64, samples: f64) -> bool {
    // A share of few requests is imprecise.
    let tolerance = 0.05 + 1.5 / samples.max(1.0).sqrt();
    let dismissed = Dismissed::read(state.status(), &id(revision));
    dismissed.is_some_and(|dismissed| share.min(1.0) <= 1.25 * dismissed.expected_share + tolerance)
}

/// Returns true if a person has dismissed the revision itself, and not only confirmed its predicted harm.
pub(super) fn is_wholly_dismissed(state: &State, revision: Revision) -> bool {
    Dismissed::read(state.status(), &id(revision)).is_some_and(|dismissed| dismissed.covers_guards)
}

/// `POST /v1/dismissals`
pub(crate) async fn post(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(call): Extension<Call>,
    request: Request,
) -> Result<Response, Problem> {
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
    let changes = StatusChanges {
        term: None,
        documents,
    };
    let outcome = propose(&shared, &call, CommandBody::ChangeStatus(changes)).await?;
    Ok(json_at(
        StatusCode::OK,
        result_of(outcome, Shape::Single)?.revision,
        &body,
    ))
}
