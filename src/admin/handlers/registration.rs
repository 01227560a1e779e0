//! Services that register their own endpoints.
//!
//! The same call registers and renews. Only what changes something goes through the log.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use http::{StatusCode, Uri};
use serde_json::{Value, json};
use tokio::time::timeout_at;

use crate::admin::Shared;
use crate::admin::protocol::body::Received;
use crate::admin::protocol::call::Call;
use crate::admin::protocol::problem::Problem;
use crate::admin::protocol::query::Parameters;
use crate::admin::protocol::render::json_at;
use crate::admin::write::propose;
use crate::admin::write::write_result::Served;
use crate::model::spec::{canonical, format_duration, parse_registration};
use crate::model::spelling::suggested_resource;
use crate::model::{
    CommandBody, ENDPOINT_ID_BYTES_MAX, ENDPOINTS_MAX, ENDPOINTS_PER_SOURCE_MAX, EndpointChange,
    EndpointChanges, EndpointSource, Kind, Name, Outcome, ResourceKey, State as Resources,
};
use crate::raft::ReadError;

/// `PUT /v1/services/{service}/endpoints/{id}`: registers an endpoint, or renews its registration.
pub(crate) async fn put(
    State(shared): State<Arc<Shared>>,
    Extension(call): Extension<Call>,
    Path((service, id)): Path<(String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let waits = waits_for_all(&parts.uri)?;
    check_id(&id)?;
    let (document, _) = Received::read(&parts, body, &shared.bodies, call.deadline)
        .await?
        .json()
        .await?;
    let registration = parse_registration(&document)
        .map_err(Problem::invalid)?
        .spec;
    let document =
        canonical(&registration.document()).map_err(|error| Problem::invalid(vec![error]))?;
    let (mut state, source) = source_of(&shared, &call, &service).await?;
    if waits {
        // Another node may have removed or changed it a moment ago.
        state = shared
            .admin
            .cluster
            .read(call.deadline)
            .await
            .map_err(not_read)?;
    }
    let key = (source.clone(), id.clone());
    let present = state.endpoints().get(&key);
    let mut status = StatusCode::OK;
    let mut change = Change::none(&state);
    if present != Some(&document) {
        let is_full = present.is_none()
            && (state.endpoints().count_of(&source) >= ENDPOINTS_PER_SOURCE_MAX
                || state.endpoints().count() >= ENDPOINTS_MAX);
        if is_full {
            let detail = format!(
                "a service has at most {ENDPOINTS_PER_SOURCE_MAX} registered endpoints, and the cluster {ENDPOINTS_MAX}"
            );
            return Err(Problem::conflict(detail));
        }
        let is_new = present.is_none();
        // This node may have been behind.
        change = write(&shared, &call, source, vec![(id, document)], Vec::new()).await?;
        if is_new && change.is_made {
            status = StatusCode::CREATED;
        }
    }
    let unconfirmed = shared.admin.cluster.renew_endpoint(key);
    // Half of its time: the service can still renew at another node.
    let is_confirmed = unconfirmed < registration.ttl / 2;
    let body = json!({"ttl": format_duration(registration.ttl), "confirmed": is_confirmed});
    Ok(respond(&shared, &call, change, waits, status, body).await)
}

/// `DELETE /v1/services/{service}/endpoints/{id}`: 200 also if there is none, for a service that stops must not have to care.
pub(crate) async fn delete(
    State(shared): State<Arc<Shared>>,
    Extension(call): Extension<Call>,
    Path((service, id)): Path<(String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    let waits = waits_for_all(request.uri())?;
    check_id(&id)?;
    let (_, source) = source_of(&shared, &call, &service).await?;
    // Another node may have registered it a moment ago.
    let state = shared
        .admin
        .cluster
        .read(call.deadline)
        .await
        .map_err(not_read)?;
    let is_there = state
        .endpoints()
        .get(&(source.clone(), id.clone()))
        .is_some();
    let change = if is_there {
        write(&shared, &call, source, Vec::new(), vec![id]).await?
    } else {
        Change::none(&state)
    };
    Ok(respond(&shared, &call, change, waits, StatusCode::OK, json!({})).await)
}

fn waits_for_all(uri: &Uri) -> Result<bool, Problem> {
    Parameters::read(uri, &["wait"])?.choice("wait", "live", "commit")
}

fn check_id(id: &str) -> Result<(), Problem> {
    let is_good = !id.is_empty()
        && id.len() <= ENDPOINT_ID_BYTES_MAX
        && id.bytes().all(|byte| byte.is_ascii_graphic());
    let message = format!(
        "the id of an endpoint has 1 to {ENDPOINT_ID_BYTES_MAX} characters of visible ASCII"
    );
    if is_good {
        Ok(())
    } else {
        Err(Problem::malformed(message))
    }
}

/// A State that knows the service, and where its registrations stand there.
async fn source_of(
    shared: &Shared,
    call: &Call,
    service: &str,
) -> Result<(Resources, EndpointSource), Problem> {
    let name = Name::new(service).map_err(|error| {
        let reason = if service.contains(':') {
            "a registry's `routes` generate such names".to_owned()
        } else {
            error.to_string()
        };
        Problem::not_found(format!(
            "{service:?} is no service that takes registrations: {reason}"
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
    // Another node may have made it a moment ago.
    let state = shared
        .admin
        .cluster
        .read(call.deadline)
        .await
        .map_err(not_read)?;
    let Some(source) = source(&state) else {
        let meant = suggested_resource(&name, Kind::Service, &state);
        let advice = if meant.is_empty() {
            ": create it first, endpoints are optional"
        } else {
            &meant
        };
        return Err(Problem::not_found(format!(
            "there is no service {service:?}{advice}"
        )));
    };
    Ok((state, source))
}

fn not_read(error: ReadError) -> Problem {
    Problem::unavailable(format!(
        "nothing was changed: the cluster has no leader at present ({error})"
    ))
}

/// What a call did to the registrations.
struct Change {
    is_made: bool,
    /// A version of the endpoints that has the result; `None` if this node did not learn it in time.
    version: Option<u64>,
}

impl Change {
    /// They are as wanted at `state`.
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
    // It is done, whether this node hears of it in time or not.
    let state = shared.admin.cluster.read(call.deadline).await.ok();
    Ok(Change {
        is_made,
        version: state.map(|state| state.endpoints().version()),
    })
}

/// Responds once this node serves the change; if the caller `waits`, once every member does.
async fn respond(
    shared: &Shared,
    call: &Call,
    change: Change,
    waits: bool,
    status: StatusCode,
    mut body: Value,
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
    served.add_to(&mut body);
    body["changed"] = json!(change.is_made);
    body["endpointsVersion"] = json!(change.version);
    json_at(status, shared.admin.cluster.state().revision(), &body)
}

/// A node that serves no table yet does not wait.
async fn is_served_in_time(shared: &Shared, call: &Call, version: u64) -> bool {
    let mut published = shared.admin.live.published();
    let served = published.wait_for(|published| published.endpoints_version >= version);
    shared.admin.live.load().published_at().is_some()
        && timeout_at(call.deadline, served)
            .await
            .is_ok_and(|served| served.is_ok())
}
