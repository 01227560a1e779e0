//! Self-registration of service endpoints.
//!
//! The same call registers and renews an endpoint. Only calls that change something are written to
//! the log.

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::StatusCode;
use raftgate_api::Drain;
use raftgate_api::RegistrationResult;
use raftgate_model::spec::{canonical, format_duration, parse_registration};
use raftgate_model::{
    CommandBody, ENDPOINT_ID_BYTES_MAX, ENDPOINTS_MAX, ENDPOINTS_PER_SOURCE_MAX, EndpointChange,
    EndpointChanges, EndpointSource, Kind, Name, Outcome, ResourceKey, State as Resources,
};
use raftgate_raft::ReadError;
use raftgate_upstream::census::Place;
use serde_json::Value;
use tokio::time::timeout_at;

use crate::Shared;
use crate::drains::drain::{DrainOptions, Subject};
use crate::impact::openings::own_ports;
use crate::protocol::body::Received;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, json_at};
use crate::protocol::target::Segments;
use crate::write::Gate;
use crate::write::proposal::propose;
use crate::write::scoped::check_replaced;
use crate::write::write_result::Served;

/// The number of endpoints in the cluster up to which teams may register more.
const TEAM_ENDPOINTS_MAX: usize = ENDPOINTS_MAX / 10 * 9;

/// `PUT /v1/services/{service}/endpoints/{id}`: registers an endpoint, or renews its registration.
pub(crate) async fn put(
    Admitted(shared, call): Admitted,
    Segments((service, id)): Segments<(String, String)>,
    request: Request,
) -> Reply {
    let (parts, body) = request.into_parts();
    let (waits, drain) = DrainOptions::of_write(&call)?;
    call.principal.check_name(Kind::Service, &service)?;
    check_id(&id)?;
    let (document, _) = Received::read(&parts, body, &shared.budgets.bodies, call.deadline)
        .await?
        .json()
        .await?;
    let registration = parse_registration(&document)
        .map_err(Problem::invalid)?
        .spec;
    call.trail.endpoint(&registration.address);
    if let Some(scope) = &call.principal.scope {
        scope.check_address(&registration.address)?;
    }
    let (mut state, source) = source_of(&shared, &call, &service).await?;
    check_own_port(&shared, &call, &state, &service, &registration.address).await?;
    let document = checked_document(
        &shared,
        &service,
        registration.document(),
        document.get("zone"),
    )?;
    let key = (source.clone(), id.clone());
    let is_scoped_change =
        call.principal.scope.is_some() && state.endpoints().get(&key) != Some(&document);
    if waits || is_scoped_change {
        // The local state may not yet reflect a recent change or removal made through another node.
        state = shared
            .admin
            .cluster
            .read(call.deadline)
            .await
            .map_err(not_read)?;
    }
    let present = state.endpoints().get(&key);
    check_scope(&call, &state, &service, present)?;
    let mut status = StatusCode::OK;
    let mut change = Change::none(&state);
    if present != Some(&document) {
        let is_new = present.is_none();
        if is_new {
            check_room(&call, &state, &source)?;
        }
        // The local state may have been stale, so use the write's outcome to decide whether the
        // endpoint is new.
        change = write(&shared, &call, source, vec![(id, document)], Vec::new()).await?;
        if is_new && change.is_made {
            status = StatusCode::CREATED;
        }
    }
    let unconfirmed = shared.admin.cluster.renew_endpoint(key);
    // Report a problem once half the TTL has passed without confirmation, so that the service still
    // has time to renew at another node.
    let is_confirmed = unconfirmed < registration.ttl / 2;
    let body = RegistrationResult {
        ttl: Some(format_duration(registration.ttl)),
        confirmed: Some(is_confirmed),
        warning: registration
            .is_draining
            .then(|| still_listed(&state, &service, &registration.address))
            .flatten(),
        drain: await_drain(
            &shared,
            &call,
            drain,
            service,
            Some(registration.address.clone()),
        )
        .await,
        ..RegistrationResult::default()
    };
    Ok(respond(&shared, &call, change, waits, status, body).await)
}

/// Refuses a new endpoint if its service or the cluster has too many.
fn check_room(call: &Call, state: &Resources, source: &EndpointSource) -> Result<(), Problem> {
    let is_full = state.endpoints().count_of(source) >= ENDPOINTS_PER_SOURCE_MAX
        || state.endpoints().count() >= ENDPOINTS_MAX;
    if is_full {
        let detail = format!(
            "a service can have at most {ENDPOINTS_PER_SOURCE_MAX} registered endpoints, and \
             the cluster at most {ENDPOINTS_MAX}"
        );
        return Err(Problem::conflict(detail));
    }
    if state.endpoints().count() >= TEAM_ENDPOINTS_MAX {
        call.principal.check_unscoped(&format!(
            "add to a cluster that has {TEAM_ENDPOINTS_MAX} endpoints"
        ))?;
    }
    Ok(())
}

/// Returns the document to store for a registration, if the service accepts it.
fn checked_document(
    shared: &Shared,
    service: &str,
    mut stored: Value,
    zone: Option<&Value>,
) -> Result<Bytes, Problem> {
    if let Some(zone) = zone.filter(|zone| !zone.is_null()) {
        stored["zone"] = zone
            .as_str()
            .map_or_else(|| zone.to_string(), str::to_owned)
            .into();
    }
    let document = canonical(&stored).map_err(|error| Problem::invalid(vec![error]))?;
    if Name::new(service).is_ok_and(|name| {
        shared
            .admin
            .live
            .load()
            .service(&name)
            .is_some_and(|service| service.spec.refuses_registrations())
    }) {
        return Err(Problem::conflict(format!(
            "the endpoint would get the credentials of service {service}; set \
             `credentials.allowRegistrations` to allow that"
        )));
    }
    Ok(document)
}

/// `DELETE /v1/services/{service}/endpoints/{id}`: returns 200 even if the endpoint does not exist,
/// so that a service that is shutting down does not need to handle that case.
pub(crate) async fn delete(
    Admitted(shared, call): Admitted,
    Segments((service, id)): Segments<(String, String)>,
) -> Reply {
    let (waits, drain) = DrainOptions::of_write(&call)?;
    call.principal.check_name(Kind::Service, &service)?;
    check_id(&id)?;
    let (_, source) = source_of(&shared, &call, &service).await?;
    // The local state may not yet reflect a recent registration made through another node.
    let state = shared
        .admin
        .cluster
        .read(call.deadline)
        .await
        .map_err(not_read)?;
    let present = state.endpoints().get(&(source.clone(), id.clone()));
    check_scope(&call, &state, &service, present)?;
    let change = if let Some(stored) = present {
        call.trail.endpoint(&address_of(stored));
        write(&shared, &call, source, Vec::new(), vec![id]).await?
    } else {
        call.trail.unchanged();
        Change::none(&state)
    };
    let body = RegistrationResult {
        warning: present.and_then(|stored| still_listed(&state, &service, &address_of(stored))),
        drain: await_drain(
            &shared,
            &call,
            drain,
            service,
            present.map(|stored| address_of(stored)),
        )
        .await,
        ..RegistrationResult::default()
    };
    Ok(respond(&shared, &call, change, waits, StatusCode::OK, body).await)
}

/// Drains the endpoint of a registration, if the call waits for that.
async fn await_drain(
    shared: &Shared,
    call: &Call,
    options: Option<DrainOptions>,
    service: String,
    address: Option<String>,
) -> Option<Drain> {
    let subject = Subject::Places(vec![Place {
        service,
        address: address?,
    }]);
    Some(Box::pin(options?.after_write(shared, call, subject)).await)
}

/// Rejects a new endpoint that is a member's admin or peer port. A registered one can still be renewed.
async fn check_own_port(
    shared: &Shared,
    call: &Call,
    state: &Resources,
    service: &str,
    address: &str,
) -> Result<(), Problem> {
    let Ok(name) = Name::new(service) else {
        return Ok(());
    };
    let key = ResourceKey::new(Kind::Service, name);
    let own = own_ports(shared, [address].into_iter()).await;
    let table = shared.admin.live.load();
    let found = own.of_new_endpoint(state, &table, &key, address);
    Gate::of(call)?.check(&found.into_iter().collect(), state, &call.principal)
}

/// Rejects a call if the client's scope does not cover both the service and the `stored`
/// registration. An admin may have written either.
fn check_scope(
    call: &Call,
    state: &Resources,
    service: &str,
    stored: Option<&Bytes>,
) -> Result<(), Problem> {
    let (Some(scope), Ok(name)) = (&call.principal.scope, Name::new(service)) else {
        return Ok(());
    };
    check_replaced(scope, state, &ResourceKey::new(Kind::Service, name))?;
    Ok(stored.map_or(Ok(()), |it| scope.check_address(&address_of(it)))?)
}

/// Returns a warning if the service's own `endpoints` keep sending requests to `address`.
fn still_listed(state: &Resources, service: &str, address: &str) -> Option<String> {
    let resource = state.get(&ResourceKey::new(Kind::Service, Name::new(service).ok()?))?;
    let spec: Value = serde_json::from_slice(&resource.spec).ok()?;
    let mut endpoints = spec["endpoints"].as_array()?.iter();
    endpoints.find(|listed| listed["address"] == address && listed["weight"] != 0)?;
    Some(format!(
        "{address} still gets requests; also remove it from the `endpoints` of service {service}"
    ))
}

fn address_of(registration: &[u8]) -> String {
    let registration: Value = serde_json::from_slice(registration).unwrap_or_default();
    registration["address"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

fn check_id(id: &str) -> Result<(), Problem> {
    let is_valid = !id.is_empty()
        && id.len() <= ENDPOINT_ID_BYTES_MAX
        && id.bytes().all(|byte| byte.is_ascii_graphic());
    let message = format!(
        "an endpoint id must consist of 1 to {ENDPOINT_ID_BYTES_MAX} visible ASCII characters"
    );
    if is_valid {
        Ok(())
    } else {
        Err(Problem::malformed(message))
    }
}

/// Returns a state that contains the service, and the source under which its registrations are
/// stored.
async fn source_of(
    shared: &Shared,
    call: &Call,
    service: &str,
) -> Result<(Resources, EndpointSource), Problem> {
    let name = Name::new(service).map_err(|error| {
        let reason = if service.contains(':') {
            "such names are generated by a registry's `routes`".to_owned()
        } else {
            error.to_string()
        };
        Problem::not_found(format!(
            "service {service:?} cannot accept registrations: {reason}"
        ))
    })?;
    let source = |state: &Resources| {
        let resource = state.get(&ResourceKey::new(Kind::Service, name.clone()))?;
        Some(EndpointSource::Registration {
            service: name.clone(),
            created_revision: resource.created_revision,
        })
    };
    let local = shared.admin.cluster.state();
    if let Some(source) = source(&local) {
        return Ok((local, source));
    }
    // The service may have just been created through another node.
    let state = shared
        .admin
        .cluster
        .read(call.deadline)
        .await
        .map_err(not_read)?;
    let Some(source) = source(&state) else {
        let suggestion = call.principal.suggest(&name, Kind::Service, &state);
        let advice = if suggestion.is_empty() {
            ": create the service first (it does not need any endpoints)"
        } else {
            &suggestion
        };
        return Err(Problem::not_found(format!(
            "there is no service {service:?}{advice}"
        )));
    };
    Ok((state, source))
}

fn not_read(error: ReadError) -> Problem {
    Problem::unavailable(format!(
        "nothing was changed: the cluster currently has no leader ({error})"
    ))
}

/// The effect of a call on the registrations.
struct Change {
    is_made: bool,
    /// An endpoints version that includes the result, or `None` if this node did not learn the
    /// version in time.
    version: Option<u64>,
}

impl Change {
    /// Returns the result for a call that changes nothing in `state`.
    fn none(state: &Resources) -> Change {
        Change {
            is_made: false,
            version: Some(state.endpoints().version()),
        }
    }
}

async fn write(
    shared: &Shared,
    call: &Call,
    source: EndpointSource,
    put: Vec<(String, bytes::Bytes)>,
    remove: Vec<String>,
) -> Result<Change, Problem> {
    let change = EndpointChange {
        source,
        base: None,
        put,
        remove,
    };
    let body = CommandBody::ChangeEndpoints(EndpointChanges {
        term: None,
        changes: vec![change],
    });
    let is_made = matches!(
        propose(shared, call, body).await?,
        Outcome::Applied { changed: true, .. }
    );
    // The change is committed, even if this read times out.
    let state = shared.admin.cluster.read(call.deadline).await.ok();
    Ok(Change {
        is_made,
        version: state.map(|state| state.endpoints().version()),
    })
}

/// Responds once this node serves the change. If `waits` is set, waits until every member serves
/// it.
async fn respond(
    shared: &Shared,
    call: &Call,
    change: Change,
    waits: bool,
    status: StatusCode,
    body: RegistrationResult,
) -> Response {
    let served = match change.version {
        Some(version) if waits => Served::By(
            shared
                .admin
                .cluster
                .wait_endpoints_live(version, call.deadline)
                .await,
        ),
        Some(version) if !change.is_made || is_served_in_time(shared, call, version).await => {
            Served::Here
        }
        _ => Served::NotHere,
    };
    let body = RegistrationResult {
        changed: change.is_made,
        endpoints_version: change.version,
        live: served.live(),
        members: served.members(),
        ..body
    };
    json_at(status, shared.admin.cluster.state().revision(), &body)
}

/// Waits until this node serves endpoints version `version`. Returns false on timeout, or
/// immediately if the node has no table yet.
async fn is_served_in_time(shared: &Shared, call: &Call, version: u64) -> bool {
    let mut published = shared.served();
    let served = published.wait_for(|published| published.endpoints_version >= version);
    shared.admin.live.load().published_at().is_some()
        && timeout_at(call.deadline, served)
            .await
            .is_ok_and(|served| served.is_ok())
}
