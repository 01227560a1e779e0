//! The calls with which a backend is replaced without losing a request.
//!
//! | module | purpose |
//! |---|---|
//! | `ready` | probes endpoints from every node, before a write or after a restart |
//! | `drain` | finds out whether any node can still send something to endpoints, and ends their streams |
//! | `sharing` | finds the other services that list a drained backend |
//! | `marks` | takes endpoints out of use without an edit |
//!
//! A probe and a drain are each one query to all members, which the caller repeats. The cluster stores only marks.

pub(crate) mod drain;
pub(crate) mod marks;
pub(crate) mod ready;
mod sharing;

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::{Kind, Name, NodeId, ResourceKey, Revision, State};
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::census::Place;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::Shared;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::write::scoped::check_replaced;

/// The number of endpoints that one call can probe or drain.
const ENDPOINTS_MAX: usize = 1000;
/// The time for which a member waits until it serves the state of a query.
const CATCH_UP_TIME: Duration = Duration::from_millis(500);
/// The pause between two rounds of a call that waits.
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// The versions that a member must serve before it reports.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Versions {
    revision: Revision,
    endpoints: u64,
    status: u64,
}

impl Versions {
    fn of(state: &State) -> Versions {
        Versions {
            revision: state.revision(),
            endpoints: state.endpoints().version(),
            status: state.status().version(),
        }
    }

    /// Returns the live table, once every new request gets at least these versions.
    async fn table(self, shared: &Shared) -> Result<Arc<Snapshot>, String> {
        let mut served = shared.served();
        let caught_up = served.wait_for(|served| {
            served.revision >= self.revision
                && served.endpoints_version >= self.endpoints
                && served.status_version >= self.status
        });
        let is_served = timeout(CATCH_UP_TIME, caught_up)
            .await
            .is_ok_and(|served| served.is_ok());
        is_served
            .then(|| shared.admin.live.load())
            .ok_or_else(|| "it does not serve the latest changes".to_owned())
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

fn place(service: &Name, address: &str) -> Place {
    Place {
        service: service.to_string(),
        address: address.to_owned(),
    }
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
