//! The state of certificates, and requests to renew one.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State as Shares};
use axum::response::Response;
use http::StatusCode;

use super::reads::state_for;
use crate::Shared;
use crate::api::{self, CertificateState, field_names};
use crate::model::acme::{Order, RenewalRequest, Schedule, Stored as _, recent_orders};
use crate::model::{CommandBody, Kind, ResourceKey, State, StatusChanges, Timestamp, hostname};
use crate::protocol::body::{Received, offload};
use crate::protocol::call::{Call, wait_published};
use crate::protocol::problem::Problem;
use crate::protocol::render::{json_at, now, time};
use crate::table::acme::Wanted;
use crate::table::{Certificate, Snapshot};
use crate::write::content::Fields;
use crate::write::{Shape, propose, result_of};

/// `GET /v1/certificate-states`
pub(crate) async fn list(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(call): Extension<Call>,
) -> Result<Response, Problem> {
    let state = state_for(&shared, &call).await?;
    let table = table_of(&shared, &call, &state).await?;
    offload(usize::MAX, move || {
        let prefix = call.parameters.get("prefix").unwrap_or_default();
        let mut items = states(&state, &table);
        items.retain(|item| {
            item.name.starts_with(prefix) && call.principal.sees_certificate(&item.name)
        });
        let body = api::CertificateStates { items };
        Ok(json_at(StatusCode::OK, state.revision(), &body))
    })
    .await
}

/// `POST /v1/renewals`
pub(crate) async fn renew(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(call): Extension<Call>,
    request: Request,
) -> Result<Response, Problem> {
    call.principal
        .check_unscoped("renew certificates, because all teams share the CA's limits")?;
    let (parts, body) = request.into_parts();
    let received = Received::read(&parts, body, &shared.bodies, call.deadline).await?;
    let (body, _share) = received.json().await?;
    let fields =
        Fields::read(&body, "", field_names::<api::Renewal>()).map_err(Problem::invalid)?;
    let name = fields
        .string("name")
        .map_err(|error| Problem::invalid(vec![error]))?;
    let name = hostname::to_ascii(name).to_ascii_lowercase();
    let state = call.read(&shared).await?;
    let table = table_of(&shared, &call, &state).await?;
    let all = offload(usize::MAX, move || Ok(table.wanted_certificates())).await?;
    let is_named =
        |it: &&Wanted| it.name.as_str() == name || it.name.as_str().ends_with(&format!(":{name}"));
    let wanted = all.iter().find(is_named).ok_or_else(|| {
        Problem::not_found(format!(
            "{name:?} is neither a Certificate with `acme` nor a host that an ACMEIssuer's `routes` \
             selects; see `raftgate get certificates`"
        ))
    })?;
    let (_, id) = wanted.source.clone().map_err(Problem::conflict)?;
    let changes = StatusChanges {
        term: None,
        documents: vec![RenewalRequest {}.put(&id)],
    };
    let outcome = propose(&shared, &call, CommandBody::ChangeStatus(changes)).await?;
    result_of(outcome, Shape::Single)?;
    let schedule = Schedule::read(state.status(), &id).unwrap_or_default();
    let body = api::RenewalResult {
        name: wanted.name.to_string(),
        next_attempt_at: time(schedule.retry_after.max(now())),
    };
    Ok(json_at(StatusCode::ACCEPTED, state.revision(), &body))
}

/// Returns a table that is at least as new as `state`.
async fn table_of(shared: &Shared, call: &Call, state: &State) -> Result<Arc<Snapshot>, Problem> {
    let published = wait_published(shared, state.revision(), call.deadline).await;
    published
        .map_err(|_| Problem::unavailable("this node does not serve the latest revision yet"))?;
    Ok(shared.admin.live.load())
}

fn states(state: &State, table: &Snapshot) -> Vec<CertificateState> {
    let wanted = table.wanted_certificates().into_iter();
    let mut wanted: BTreeMap<_, _> = wanted.map(|it| (it.name.clone(), it)).collect();
    let schedules: Vec<Schedule> = Schedule::all(table.status()).map(|(_, it)| it).collect();
    let orders = recent_orders(schedules.iter(), now());
    let mut items = Vec::new();
    for resource in state.resources_after(Kind::Certificate, None) {
        let name = &resource.key.name;
        let spec: serde_json::Value = serde_json::from_slice(&resource.spec).unwrap_or_default();
        items.push(CertificateState {
            revision: Some(resource.revision),
            updated_at: Some(time(resource.updated_at)),
            default: spec["default"] == true,
            ..match wanted.remove(name) {
                Some(wanted) => automatic(table, &wanted, &orders),
                None => manual(table, &resource.key),
            }
        });
    }
    items.extend(wanted.values().map(|it| automatic(table, it, &orders)));
    items
}

fn manual(table: &Snapshot, key: &ResourceKey) -> CertificateState {
    let certificate = table.certificate(&key.name);
    CertificateState {
        name: key.name.to_string(),
        hosts: certificate.map(|it| it.hosts.clone()).unwrap_or_default(),
        state: certificate.map_or("Unusable", |it| validity(it)).to_owned(),
        expires_at: certificate.map(|it| expiry(it)),
        message: table.reason_not_compiled(key).map(str::to_owned),
        ..CertificateState::default()
    }
}

/// Describes an automatic certificate. `orders` has the number of recent orders by CA.
fn automatic(
    table: &Snapshot,
    wanted: &Wanted,
    orders: &BTreeMap<String, usize>,
) -> CertificateState {
    let certificate = table.certificate_of(wanted);
    let mut item = CertificateState {
        name: wanted.name.to_string(),
        hosts: wanted.hosts.clone(),
        issuer: Some(wanted.issuer_name.to_string()),
        expires_at: certificate.map(|it| expiry(it)),
        message: wanted.source.clone().err(),
        ..CertificateState::default()
    };
    let mut unusable = None;
    let mut is_delayed = false;
    if let Ok((issuer, id)) = &wanted.source {
        let schedule = Schedule::read(table.status(), id).unwrap_or_default();
        let is_requested = RenewalRequest::read(table.status(), id).is_some();
        let due = schedule.due(issuer.revision.0, is_requested);
        let count = orders.get(&issuer.spec.server).copied().unwrap_or(0);
        is_delayed = due <= now()
            && count >= issuer.spec.orders_per_hour_max
            && Order::read(table.status(), id).is_none();
        unusable = table.issued_error(id).map(str::to_owned);
        item.updated_at = schedule.validity.map(|(issued_at, _)| time(issued_at));
        item.next_attempt_at = Some(time(if due == Timestamp::default() {
            now()
        } else {
            due
        }));
        item.message = unusable.clone().or(schedule.message);
    }
    let state = match certificate {
        Some(certificate) => validity(certificate),
        None if unusable.is_some() => "Unusable",
        None if item.message.is_some() => "Failed",
        None => "Pending",
    };
    state.clone_into(&mut item.state);
    if is_delayed {
        item.message = Some("waits, because the issuer has reached `maxOrdersPerHour`".to_owned());
    }
    item
}

/// Returns the state of a certificate that this node can serve.
pub(super) fn validity(certificate: &Certificate) -> &'static str {
    match now().seconds() {
        now if certificate.is_valid_at(now) => "Valid",
        now if now < certificate.not_before => "NotYetValid",
        _ => "Expired",
    }
}

pub(super) fn expiry(certificate: &Certificate) -> String {
    time(Timestamp::of_seconds(certificate.not_after))
}
