//! `GET /v1/audit`: the latest audit lines of all members.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use http::StatusCode;

use super::members::{Query, Reports};
use crate::Shared;
use crate::api::{AuditLine, AuditLines};
use crate::handlers::reads::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::observe::AuditEntry;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::protocol::render::json_at;

/// `GET /v1/audit?limit=`
pub(crate) async fn list(
    State(shared): State<Arc<Shared>>,
    Extension(call): Extension<Call>,
) -> Result<Response, Problem> {
    let limit = (call.parameters).number("limit", PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX)?;
    let reports = Reports::<Vec<AuditEntry>>::of_all(&shared, &Query::Audit(limit)).await;
    let mut items = Vec::new();
    for (node, entries) in reports.received {
        items.extend(entries.into_iter().map(|entry| AuditLine { node, entry }));
    }
    items.sort_by(|one, other| other.entry.time.cmp(&one.entry.time));
    items.truncate(limit);
    let missing = reports.missing;
    let revision = shared.admin.cluster.state().revision();
    Ok(json_at(
        StatusCode::OK,
        revision,
        &AuditLines { items, missing },
    ))
}
