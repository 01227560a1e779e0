//! The calls with which a backend is replaced without losing a request.
//!
//! | module | purpose |
//! |---|---|
//! | `ready` | selects and checks the endpoints to probe, before a write or after a restart |
//! | `drain` | selects and checks the endpoints to drain |
//! | `running` | starts a drain together with a mark, and shows the drains of a service |
//! | `sharing` | finds the other services that list a drained backend |
//! | `marks` | takes endpoints out of use without an edit |
//!
//! [`raftgate_controllers::drains`] runs the probes and drains. The cluster stores marks and
//! unfinished drains.

pub(crate) mod drain;
pub(crate) mod marks;
pub(crate) mod ready;
pub(crate) mod running;
mod sharing;

use std::sync::Arc;

use raftgate_controllers::drains::{Member, Versions};
use raftgate_model::{Kind, Name, NodeId, ResourceKey, State};
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::census::Place;

use crate::Shared;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::write::scoped::check_replaced;

/// The number of endpoints that one call can probe, or name for a drain.
const ENDPOINTS_MAX: usize = raftgate_api::DrainRequest::ENDPOINTS_MAX;

/// Returns the live table, once it has at least the versions of `state`. A lookup need not wait for the old process of
/// a restart, which may keep its table for some seconds.
async fn current_table(shared: &Shared, state: &State) -> Result<Arc<Snapshot>, Problem> {
    let own = Member {
        served: shared.admin.live.published(),
        ..member(shared)
    };
    let table = Versions::of(state).table(&own).await;
    table.map_err(|_| Problem::unavailable("this node does not serve the latest changes yet"))
}

/// Returns the parts of this node that probe and drain.
pub(crate) fn member(shared: &Shared) -> Member<'_> {
    Member {
        live: &shared.admin.live,
        served: shared.served(),
        endpoints: &shared.admin.endpoints,
        node: shared.admin.cluster.node(),
    }
}

/// Parses the parameter `without`, which lists the nodes that are not queried.
fn skipped_nodes(call: &Call) -> Result<Vec<NodeId>, Problem> {
    let ids = call
        .parameters
        .get("without")
        .into_iter()
        .flat_map(|list| list.split(','));
    ids.map(str::parse).collect::<Result<_, _>>().map_err(|_| {
        Problem::malformed("query parameter \"without\" must be a list of node IDs, such as 2,3")
    })
}

/// Fails if `without` leaves no node, because an empty set of reports would prove nothing.
fn check_any_node(shared: &Shared, skipped: &[NodeId]) -> Result<(), Problem> {
    let status = shared.admin.cluster.status();
    let mut ids = status
        .members
        .iter()
        .map(|member| member.id)
        .chain([status.node_id]);
    if ids.all(|id| skipped.contains(&id)) {
        return Err(Problem::malformed(
            "at least one node must take part, but all are to be skipped",
        ));
    }
    Ok(())
}

fn check_count(places: &[Place]) -> Result<(), Problem> {
    if places.len() > ENDPOINTS_MAX {
        return Err(Problem::too_large(format!(
            "this concerns {} endpoints, but one call can probe or drain only {ENDPOINTS_MAX}; split it",
            places.len()
        )));
    }
    Ok(())
}

/// Returns a service that the client may edit.
fn own_service<'t>(
    call: &Call,
    state: &State,
    table: &'t Snapshot,
    name: &str,
) -> Result<&'t Service, Problem> {
    call.principal.check_name(Kind::Service, name)?;
    let found = Name::in_effect(name)
        .ok()
        .and_then(|name| table.service(&name));
    let service = found.ok_or_else(|| {
        Problem::not_found(format!(
            "there is no service {name:?}; see `raftgate get services`"
        ))
    })?;
    if let Some(scope) = &call.principal.scope {
        check_replaced(
            scope,
            state,
            &ResourceKey::new(Kind::Service, service.id.name.clone()),
        )?;
    }
    Ok(service)
}

/// Fails unless the service lists `address`, because a mistyped one would look drained.
fn check_listed(service: &Service, address: &str) -> Result<(), Problem> {
    if service
        .endpoints()
        .iter()
        .any(|endpoint| endpoint.address == address)
    {
        return Ok(());
    }
    let name = &service.id.name;
    Err(Problem::not_found(format!(
        "service {name} has no endpoint {address:?}; see `raftgate endpoint list {name}`"
    )))
}
