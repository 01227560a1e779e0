//! `POST /v1/drains`, and the parameter `wait=drained` of a write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use raftgate_api::{self as api, DrainState, MissingNode};
use raftgate_controllers::drains::{drain, place, running};
use raftgate_model::access::Scope;
use raftgate_model::{Kind, Name, NodeId, ResourceKey, Revision, State, units};
use raftgate_table::Snapshot;
use raftgate_upstream::census::{Closing, Place};

use super::{check_any_node, check_count, sharing, skipped_nodes};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::body::offload;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};
use crate::write::scoped::check_replaced;
use itertools::Itertools as _;

const GRACE_MAX: Duration = Duration::from_secs(3600);

/// The parameters of a drain.
#[derive(Debug)]
pub(crate) struct DrainOptions {
    closing: Closing,
    skipped: Vec<NodeId>,
}

impl DrainOptions {
    fn read(call: &Call) -> Result<DrainOptions, Problem> {
        let parse = |text| {
            units::duration(text)
                .filter(|grace| *grace <= GRACE_MAX)
                .ok_or_else(|| {
                    Problem::malformed(format!(
                        "query parameter \"grace\" must be a duration of up to 1h, not {text:?}"
                    ))
                })
        };
        let grace = call.parameters.get("grace").map(parse).transpose()?;
        let closing = Closing {
            grace,
            is_forced: call.parameters.flag("force")?,
        };
        Ok(DrainOptions {
            closing,
            skipped: skipped_nodes(call)?,
        })
    }

    /// Parses `wait`. Returns whether the call waits for all members, and the options if it also waits for a drain.
    pub(crate) fn of_write(call: &Call) -> Result<(bool, Option<DrainOptions>), Problem> {
        let parameters = &call.parameters;
        let waits = match parameters.get("wait") {
            None | Some("commit") => false,
            Some("live") => true,
            Some("drained") => return Ok((true, Some(DrainOptions::read(call)?))),
            Some(other) => {
                let message = format!(
                    "query parameter \"wait\" must be commit, live or drained, not {other:?}"
                );
                return Err(Problem::malformed(message));
            }
        };
        let probes = parameters.flag("ready")?;
        let is_idle =
            |name: &&str| parameters.get(name).is_some() && !(probes && *name == "without");
        match ["grace", "force", "without"].into_iter().find(is_idle) {
            Some(name) => Err(Problem::malformed(format!(
                "query parameter {name:?} needs wait=drained"
            ))),
            None => Ok((waits, None)),
        }
    }

    /// Drains until nothing is open or the call's time is over. The write before it has succeeded, so a failure is
    /// an unknown state and no error.
    pub(crate) async fn after_write(
        &self,
        shared: &Shared,
        call: &Call,
        subject: Subject,
    ) -> api::Drain {
        let (mut drain, failure) = match subject.places(shared, call).await {
            Ok(places) => drain::repeat(call.deadline, || self.round(shared, call, &places)).await,
            Err(problem) => (api::Drain::default(), Some(problem)),
        };
        if let Some(problem) = failure {
            drain.state = DrainState::Unknown;
            let id = shared.admin.cluster.status().node_id;
            drain.missing.push(MissingNode {
                id,
                reason: problem.detail().to_owned(),
            });
        }
        drain
    }

    /// Queries all members once, and leaves the unfinished drains to the cluster.
    async fn round(
        &self,
        shared: &Shared,
        call: &Call,
        places: &[Place],
    ) -> Result<api::Drain, Problem> {
        check_any_node(shared, &self.skipped)?;
        if places.is_empty() {
            return Ok(api::Drain::joined(Vec::new()));
        }
        let state = call.read(shared).await?;
        let client = &call.principal;
        let may_name = |route: &str| client.sees(route) && client.services.is_none();
        let order = drain::Order::new(&state, places.to_vec(), Some(self.closing));
        let mut drain = drain::round(&shared.members, order, &self.skipped, may_name).await;
        let unstored = running::unstored(state.status(), &drain, self.closing);
        running::store(&shared.members, &unstored, self.closing, call.deadline)
            .await
            .map_err(|error| {
                Problem::unavailable(format!("the drain cannot be stored: {error}"))
            })?;
        add_sharing(shared, client, places, &mut drain).await?;
        Ok(drain)
    }
}

/// Adds the other services that list the backends of `places`, which are the endpoints of `drain`.
pub(super) async fn add_sharing(
    shared: &Shared,
    client: &Principal,
    places: &[Place],
    drain: &mut api::Drain,
) -> Result<(), Problem> {
    let listers = sharing::listers(shared, places).await?;
    for (endpoint, names) in drain.endpoints.iter_mut().zip(listers) {
        let shown = names.iter().map(|name| {
            if check_own(client, name.as_str()).is_ok() {
                name.as_str()
            } else {
                "of another team"
            }
        });
        endpoint.shared_with = shown.unique().map(str::to_owned).collect();
    }
    Ok(())
}

/// The endpoints to drain.
pub(crate) enum Subject {
    /// The endpoints that a revision has taken out of use.
    Revision(Revision),
    /// The same for an earlier revision that a write has repeated, if the history still has it.
    Repeated(Revision),
    Places(Vec<Place>),
}

impl Subject {
    async fn places(self, shared: &Shared, call: &Call) -> Result<Vec<Place>, Problem> {
        let revision = match self {
            Subject::Places(places) => return Ok(places),
            Subject::Repeated(revision)
                if shared.admin.cluster.state().history_at(revision).is_none() =>
            {
                return Ok(Vec::new());
            }
            Subject::Revision(revision) | Subject::Repeated(revision) => revision,
        };
        let state = call.read(shared).await?;
        let live = shared.admin.live.load();
        let client = Arc::clone(&call.principal);
        offload(usize::MAX, move || {
            let state_at = |revision| {
                let past = state.at(revision)?;
                Some(past.with_endpoints(state.endpoints().clone()))
            };
            let before = revision.0.checked_sub(1).map(Revision).and_then(state_at);
            let (before, after) = before.zip(state_at(revision)).ok_or_else(|| {
                let advice = "name the endpoints instead";
                Problem::not_found(format!(
                    "the history does not have the changes of revision {revision}; {advice}"
                ))
            })?;
            Ok(withdrawn(&live, &before, &after, &client))
        })
        .await
    }
}

/// Returns the endpoints of `client` that the change from `before` to `after` takes out of use.
pub(crate) fn withdrawn(
    live: &Snapshot,
    before: &State,
    after: &State,
    client: &Principal,
) -> Vec<Place> {
    let old_table = live.with_resources_of(before);
    let new_table = live.with_resources_of(after);
    let mut former = old_table.endpoints_in_use();
    // Requests may still be open at a service whose last route an earlier revision has deleted.
    let changed = after.changes_since(before).filter_map(|(old, _)| old);
    for service in changed.filter(|resource| resource.key.kind == Kind::Service) {
        let name = &service.key.name;
        former.extend(&listed(&old_table, name) - &listed(&new_table, name));
    }
    let unused = &former - &new_table.endpoints_in_use();
    unused
        .into_iter()
        .filter(|(service, _)| check_own(client, service.as_str()).is_ok())
        .map(|(service, address)| place(service, address))
        .collect()
}

/// Returns the endpoints that a service lists, whether or not a route leads to them.
fn listed<'t>(table: &'t Snapshot, name: &'t Name) -> BTreeSet<(&'t Name, &'t str)> {
    let endpoints = table
        .service(name)
        .into_iter()
        .flat_map(|service| service.endpoints());
    endpoints
        .map(|endpoint| (name, endpoint.address.as_str()))
        .collect()
}

fn check_own(client: &Principal, service: &str) -> Result<(), Problem> {
    client.check_name(Kind::Service, service)?;
    if client
        .services
        .as_ref()
        .is_some_and(|own| own.iter().all(|own| own.as_str() != service))
    {
        return Err(Problem::forbidden(format!(
            "the token may not drain endpoints of service {service:?}"
        )));
    }
    Ok(())
}

/// Fails if an endpoint cannot have existed under this name, because a mistyped one would look drained.
fn check_named(
    state: &State,
    api::EndpointRef { service, address }: &api::EndpointRef,
) -> Result<(), Problem> {
    if address.contains("://")
        || address
            .split_once(':')
            .is_none_or(|(host, _)| host.is_empty())
    {
        let message = format!("{address:?} must be HOST:PORT, as the service lists it");
        return Err(Problem::invalid_at("/endpoints", message));
    }
    let is_known = match Name::new(service).map(|name| ResourceKey::new(Kind::Service, name)) {
        Ok(key) => {
            let mut changes = state.history().rev().flat_map(|entry| &entry.changes);
            state.get(&key).is_some() || changes.any(|change| change.key == key)
        }
        // The history has no generated services.
        Err(_) => Name::in_effect(service).is_ok(),
    };
    is_known.then_some(()).ok_or_else(|| {
        Problem::not_found(format!(
            "there is no service {service:?}; see `raftgate get services`"
        ))
    })
}

/// Fails unless a team may edit the service of `places`, and each address is one that the service lists or that the
/// team could add. Otherwise it could guess the addresses of other teams.
fn check_in_scope(
    scope: &Scope,
    state: &State,
    table: &Snapshot,
    places: &[Place],
) -> Result<(), Problem> {
    let name = places
        .first()
        .and_then(|place| Name::in_effect(&place.service).ok());
    let mut listed = BTreeSet::new();
    if let Some(service) = name.and_then(|name| table.service(&name)) {
        check_replaced(
            scope,
            state,
            &ResourceKey::new(Kind::Service, service.id.name.clone()),
        )?;
        listed.extend(service.endpoints().iter().map(|endpoint| &endpoint.address));
    }
    for place in places
        .iter()
        .filter(|place| !listed.contains(&place.address))
    {
        scope.check_address(&place.address)?;
    }
    Ok(())
}

/// `POST /v1/drains`
pub(crate) async fn post(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let options = DrainOptions::read(&call)?;
    let body: api::DrainRequest = read(&shared, &call, request).await?;
    let subject = match (body.revision, body.endpoints) {
        (Some(revision), None) => Subject::Revision(revision),
        (None, Some(endpoints)) => {
            endpoints
                .iter()
                .try_for_each(|endpoint| check_own(&call.principal, &endpoint.service))?;
            let state = call.read(&shared).await?;
            endpoints
                .iter()
                .try_for_each(|endpoint| check_named(&state, endpoint))?;
            let places = endpoints
                .into_iter()
                .map(|api::EndpointRef { service, address }| Place { service, address });
            let places = Vec::from_iter(BTreeSet::from_iter(places));
            check_count(&places)?;
            Subject::Places(places)
        }
        _ => {
            return Err(Problem::invalid_at(
                "",
                "set either `revision` or `endpoints`",
            ));
        }
    };
    let places = subject.places(&shared, &call).await?;
    if let Some(scope) = &call.principal.scope {
        let (state, table) = (shared.admin.cluster.state(), shared.admin.live.load());
        places
            .chunk_by(|one, other| one.service == other.service)
            .try_for_each(|places| check_in_scope(scope, &state, &table, places))?;
    }
    let drain = options.round(&shared, &call, &places).await?;
    // The change that has taken the endpoints out of use is audited, so only the cutting of requests is new.
    let mut cut = drain
        .endpoints
        .iter()
        .filter(|endpoint| options.closing.is_forced && endpoint.open.requests > 0);
    match cut.next() {
        Some(endpoint) => {
            call.trail.resource(Kind::Service, &endpoint.service);
            call.trail.endpoint(&endpoint.address);
        }
        None => call.trail.poll(),
    }
    Ok(ok_at(shared.admin.cluster.state().revision(), &drain))
}
