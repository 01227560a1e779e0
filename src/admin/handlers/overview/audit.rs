//! `GET /v1/audit`: the latest audit lines of all members.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use http::StatusCode;

use super::members::{Query, Reports};
use crate::admin::Shared;
use crate::admin::handlers::reads::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::admin::protocol::call::Call;
use crate::admin::protocol::problem::Problem;
use crate::admin::protocol::render::json_at;
use crate::api::{AuditLine, AuditLines};
use crate::observe::AuditEntry;

/// `GET /v1/audit?limit=`
pub(in crate::admin) async fn list(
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
