//! The parameter `drain` of a mark, and `GET /v1/services/{service}/drains`.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::Request;
use raftgate_api::{self as api, DrainState, MissingNode};
use raftgate_controllers::drains::drain;
use raftgate_controllers::drains::running::{self, Running};
use raftgate_model::drain::{ALL, DEPLOY};
use raftgate_model::{Kind, Name, State, Stored as _};
use raftgate_table::Snapshot;
use raftgate_upstream::census::{Closing, Place};
use tokio::time::Instant;

use super::drain::add_sharing;
use super::marks;
use crate::protocol::call::Admitted;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};
use crate::protocol::target::Segments;

/// `PUT /v1/services/{service}/marks/{target}?drain=`
pub(crate) async fn mark(
    Admitted(shared, call): Admitted,
    Segments((service, target)): Segments<(String, String)>,
    request: Request,
) -> Reply {
    let admitted = Admitted(Arc::clone(&shared), call.clone());
    let marked = marks::put(
        admitted,
        Segments((service.clone(), target.clone())),
        request,
    );
    if !call.parameters.flag("drain")? {
        return marked.await;
    }
    // A client that disconnects, such as a page that is reloaded, must not leave the mark without its drain.
    let task = tokio::spawn(async move {
        let response = marked.await?;
        let places = covered(&shared.admin.live.load(), &service, &target);
        let stored = running::store(&shared.members, &places, Closing::default(), call.deadline);
        stored.await.map(|()| response).map_err(|error| {
            Problem::unknown_outcome(format!(
                "the mark is set, but its drain may not be stored: {error}"
            ))
        })
    });
    task.await
        .map_err(|_| Problem::internal("the mark's task has failed"))?
}

/// Returns the endpoints that a mark with this target takes out of use.
fn covered(table: &Snapshot, service: &str, target: &str) -> Vec<Place> {
    let place = |address: &str| Place {
        service: service.to_owned(),
        address: address.to_owned(),
    };
    match target {
        DEPLOY => Vec::new(),
        ALL => {
            let found = Name::in_effect(service)
                .ok()
                .and_then(|name| table.service(&name));
            let endpoints = found.into_iter().flat_map(|found| found.endpoints());
            endpoints.map(|endpoint| place(&endpoint.address)).collect()
        }
        address => vec![place(address)],
    }
}

/// Returns the endpoints of a service that are marked, or whose drains are stored.
fn watched(state: &State, table: &Snapshot, service: &str) -> Vec<Place> {
    let marks = marks::of_service(state.status(), service);
    let marked = marks
        .iter()
        .flat_map(|mark| covered(table, service, &mark.target));
    let stored = Running::all(state.status()).map(|(_, running)| running.place);
    let places = marked.chain(stored.filter(|place| place.service == service));
    Vec::from_iter(BTreeSet::from_iter(places))
}

/// `GET /v1/services/{service}/drains`: queries all members, and closes nothing.
pub(crate) async fn list(
    Admitted(shared, call): Admitted,
    Segments(service): Segments<String>,
) -> Reply {
    call.principal.check_name(Kind::Service, &service)?;
    let cluster = &shared.admin.cluster;
    // The other half of the time remains for the members.
    let half = call.deadline.saturating_duration_since(Instant::now()) / 2;
    let read = cluster.read(Instant::now() + half).await.ok();
    let has_quorum = read.is_some();
    let state = read.unwrap_or_else(|| cluster.state());
    let places = watched(&state, &shared.admin.live.load(), &service);
    if places.is_empty() && !exists(&shared.admin.live.load(), &service) {
        let message = format!("there is no service {service:?}; see `raftgate get services`");
        return Err(Problem::not_found(message));
    }
    let order = drain::Order::new(&state, places.clone(), None);
    let mut drain = drain::round(&shared.members, order, &[], |_| false).await;
    add_sharing(&shared, &call.principal, &places, &mut drain).await?;
    for endpoint in &mut drain.endpoints {
        // A viewer may not see the addresses of clients.
        endpoint.examples.clear();
        if !has_quorum {
            endpoint.state = endpoint.state.max(DrainState::Unknown);
        }
    }
    if !has_quorum && drain.missing.is_empty() {
        drain.missing.push(MissingNode {
            id: cluster.status().node_id,
            reason: "it has no quorum, so it may not know all members and drains".to_owned(),
        });
    }
    let body = api::ServiceDrains {
        endpoints: drain.endpoints,
        missing: drain.missing,
    };
    Ok(ok_at(state.revision(), &body))
}

fn exists(table: &Snapshot, service: &str) -> bool {
    Name::in_effect(service).is_ok_and(|name| table.service(&name).is_some())
}
