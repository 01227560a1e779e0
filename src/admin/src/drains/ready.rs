//! Probes endpoints from every node: the new ones of a write, or those that a service lists.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use futures_util::{StreamExt as _, stream};
use http::uri::PathAndQuery;
use raftgate_api as api;
use raftgate_model::drain::Mark;
use raftgate_model::spec::format_duration;
use raftgate_model::{Kind, Name, NodeId, Operation, State, Transaction};
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::Probe;
use raftgate_upstream::census::Place;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    CATCH_UP_TIME, ROUND_PAUSE, Versions, check_any_node, check_count, check_listed, own_service,
    place, skipped_nodes,
};
use crate::protocol::body::offload;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, now, ok_at};
use crate::protocol::target::Segments;
use crate::write::failure::Shape;
use crate::write::proposal::preview;
use crate::write::scoped::check_replaced;
use crate::{Shared, queries};

/// The number of probes that a member runs at a time for one call.
const CONCURRENCY: usize = 64;
const PATH_BYTES_MAX: usize = 2048;

/// The parameters of probes.
#[derive(Debug)]
pub(crate) struct ProbeOptions {
    path: Option<String>,
    skipped: Vec<NodeId>,
}

impl ProbeOptions {
    fn read(call: &Call) -> Result<ProbeOptions, Problem> {
        let path = call.parameters.get("check");
        let is_valid = |path: &str| {
            path.starts_with('/')
                && path.len() <= PATH_BYTES_MAX
                && path
                    .parse::<PathAndQuery>()
                    .is_ok_and(|parsed| parsed == path)
        };
        if !path.is_none_or(is_valid) {
            return Err(Problem::malformed(
                "query parameter \"check\" must be a path such as /healthz",
            ));
        }
        Ok(ProbeOptions {
            path: path.map(str::to_owned),
            skipped: skipped_nodes(call)?,
        })
    }

    /// Returns the options if a write has the parameter `ready`.
    pub(crate) fn of_write(call: &Call) -> Result<Option<ProbeOptions>, Problem> {
        match (call.parameters.flag("ready")?, call.parameters.get("check")) {
            (true, _) => ProbeOptions::read(call).map(Some),
            (false, Some(_)) => Err(Problem::malformed(
                "query parameter \"check\" needs ready=true",
            )),
            (false, None) => Ok(None),
        }
    }

    /// Waits until every node finds the new endpoints of admitted `operations` ready. A third of the call's time
    /// remains for the write.
    pub(crate) async fn before_write(
        &self,
        shared: &Shared,
        call: &Call,
        operations: &[Operation],
    ) -> Result<api::ProbeResults, Problem> {
        let end = Instant::now() + call.deadline.saturating_duration_since(Instant::now()) * 2 / 3;
        let order = self.order_of_write(shared, call, operations).await?;
        let mut probes = self.round(shared, order.clone(), end).await?;
        let mut round_time = Duration::ZERO;
        // A round that is cut short would replace the real reason by a timeout.
        while !probes.obstacles().is_empty() && Instant::now() + 2 * ROUND_PAUSE + round_time < end
        {
            sleep(ROUND_PAUSE).await;
            let started = Instant::now();
            probes = self.round(shared, order.clone(), end).await?;
            round_time = started.elapsed();
        }
        if probes.obstacles().is_empty() {
            Ok(probes)
        } else {
            Err(Problem::not_ready(&probes))
        }
    }

    /// Previews the operations, which must pass the checks of the write itself, and finds their new endpoints.
    async fn order_of_write(
        &self,
        shared: &Shared,
        call: &Call,
        operations: &[Operation],
    ) -> Result<Order, Problem> {
        let state = call.read(shared).await?;
        if let Some(scope) = &call.principal.scope {
            operations
                .iter()
                .try_for_each(|operation| check_replaced(scope, &state, operation.key()))?;
        }
        // A retry of a write that was applied must get its recorded result, so the preview must not refuse it.
        let is_effective = |operation: &&Operation| {
            operation.spec() != state.get(operation.key()).map(|old| &old.spec)
        };
        let mut operations = Vec::from_iter(operations.iter().filter(is_effective).cloned());
        let order = self.order(&state, Vec::new());
        if operations.is_empty() {
            return Ok(order);
        }
        let transaction = Transaction {
            preconditions: Vec::new(),
            operations: operations.clone(),
            idempotency: None,
        };
        let (_, changed) = preview(shared, call, transaction, state.clone(), Shape::Single).await?;
        let live = shared.admin.live.load();
        let client = Arc::clone(&call.principal);
        offload(usize::MAX, move || {
            let after = live.with_resources_of(&changed);
            let mut places = new_endpoints(&live.with_resources_of(&state), &after, &operations);
            // A team's route may lead to a shared service, which the team must not probe with paths of its choice.
            places.retain(|place| client.sees(&place.service));
            if let Some(scope) = &client.scope {
                places
                    .iter()
                    .try_for_each(|place| scope.check_address(&place.address))?;
            }
            let names = BTreeSet::from_iter(places.iter().map(|place| place.service.as_str()));
            let services = names.iter().filter_map(|name| find(&after, name));
            let certificates = BTreeSet::from_iter(
                services.filter_map(|service| service.spec.client_certificate()),
            );
            operations.retain(|operation| match operation.key() {
                key if key.kind == Kind::Service => names.contains(key.name.as_str()),
                key => key.kind == Kind::Certificate && certificates.contains(&key.name),
            });
            Ok(Order {
                operations,
                places,
                is_for_write: true,
                ..order
            })
        })
        .await
    }

    fn order(&self, state: &State, places: Vec<Place>) -> Order {
        Order {
            at_least: Versions::of(state),
            operations: Vec::new(),
            places,
            path: self.path.clone(),
            is_for_write: false,
            time: Duration::ZERO,
        }
    }

    /// Has all members probe once.
    async fn round(
        &self,
        shared: &Shared,
        order: Order,
        end: Instant,
    ) -> Result<api::ProbeResults, Problem> {
        check_count(&order.places)?;
        check_any_node(shared, &self.skipped)?;
        if order.places.is_empty() {
            return Ok(api::ProbeResults::default());
        }
        let time = end.saturating_duration_since(Instant::now());
        let query = queries::Probe(Order { time, ..order });
        let reports = shared
            .members
            .slow(&query, &self.skipped, time.max(CATCH_UP_TIME))
            .await;
        let endpoints =
            query
                .0
                .places
                .into_iter()
                .enumerate()
                .map(|(index, Place { service, address })| {
                    let failures =
                        Vec::from_iter(reports.received.iter().filter_map(|(node, results)| {
                            let result = results
                                .get(index)
                                .cloned()
                                .unwrap_or(Err("it was not probed".to_owned()));
                            Some(api::ProbeFailure {
                                node: *node,
                                reason: result.err()?,
                            })
                        }));
                    api::EndpointProbe {
                        service,
                        address,
                        ready: failures.is_empty() && reports.missing.is_empty(),
                        failures,
                    }
                });
        Ok(api::ProbeResults {
            endpoints: endpoints.collect(),
            nodes: reports.received.len(),
            missing: reports.missing,
        })
    }
}

fn find<'t>(table: &'t Snapshot, service: &str) -> Option<&'t Arc<Service>> {
    table.service(&Name::in_effect(service).ok()?)
}

/// Returns the endpoints that can get requests only after a write, or that its services newly list or reach in
/// another way.
fn new_endpoints(before: &Snapshot, after: &Snapshot, operations: &[Operation]) -> Vec<Place> {
    let mut new = &after.endpoints_in_use() - &before.endpoints_in_use();
    let written = operations
        .iter()
        .map(Operation::key)
        .filter(|key| key.kind == Kind::Service);
    for service in written.filter_map(|key| after.service(&key.name)) {
        let name = &service.id.name;
        let old = before
            .service(name)
            .filter(|old| after.successor_of(old).is_some());
        let known = old.map(|old| weighted(old)).unwrap_or_default();
        new.extend(
            weighted(service)
                .difference(&known)
                .map(|address| (name, *address)),
        );
    }
    new.into_iter()
        .map(|(service, address)| place(service, address))
        .collect()
}

fn weighted(service: &Service) -> BTreeSet<&str> {
    let endpoints = service
        .endpoints()
        .iter()
        .filter(|endpoint| endpoint.weight > 0);
    endpoints
        .map(|endpoint| endpoint.address.as_str())
        .collect()
}

/// `POST /v1/services/{service}/probes`
pub(crate) async fn post(
    Admitted(shared, call): Admitted,
    Segments(service): Segments<String>,
    request: Request,
) -> Reply {
    let options = ProbeOptions::read(&call)?;
    let body: api::ProbeRequest = read(&shared, &call, request).await?;
    let state = call.read(&shared).await?;
    let table = Versions::of(&state).table(&shared).await;
    let table = table
        .map_err(|_| Problem::unavailable("this node does not serve the latest changes yet"))?;
    let service = own_service(&call, &state, &table, &service)?;
    if body.addresses.is_empty() {
        return Err(Problem::invalid_at(
            "/addresses",
            "must have at least one address",
        ));
    }
    let places = Vec::from_iter(
        body.addresses
            .iter()
            .map(|address| place(&service.id.name, address)),
    );
    check_count(&places)?;
    for address in &body.addresses {
        check_listed(service, address)?;
        call.principal
            .scope
            .iter()
            .try_for_each(|scope| scope.check_address(address))?;
    }
    let probes = options
        .round(&shared, options.order(&state, places), call.deadline)
        .await?;
    call.trail.poll();
    Ok(ok_at(state.revision(), &probes))
}

/// One round of probes, for a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    at_least: Versions,
    /// The services and client certificates that a write is about to store.
    operations: Vec<Operation>,
    places: Vec<Place>,
    path: Option<String>,
    /// Whether a write is about to rely on the endpoints, so that a marked one is not ready.
    is_for_write: bool,
    /// The time limit for all probes.
    time: Duration,
}

impl Order {
    /// Probes the endpoints, and returns the result for each.
    pub(crate) async fn follow(self, shared: &Shared) -> Result<Vec<Result<(), String>>, String> {
        let end = Instant::now() + self.time;
        let table = self
            .at_least
            .table(shared)
            .await?
            .with_resources(&self.operations);
        let probe = async |Place { service, address }| {
            let found = find(&table, &service).ok_or("the node does not have the service")?;
            let is_marked = Mark::covering(table.status(), &service, &address, now()).is_some();
            if is_marked && self.is_for_write {
                return Err(format!(
                    "a mark keeps it out of use; run `raftgate endpoint resume {service}`"
                ));
            }
            let certificate = table.client_certificate(found);
            let certificate =
                certificate.map_err(|name| format!("the client certificate {name} is missing"))?;
            let probed = shared.admin.endpoints.probe(Probe {
                service: Arc::clone(found),
                certificate: certificate.cloned(),

                path: self.path.clone(),
                is_marked,
                hanging: None,
                address,
            });
            let seconds = Duration::from_secs(self.time.as_secs().max(1));
            timeout_at(end, probed)
                .await
                .map_err(|_| format!("no response within {}", format_duration(seconds)))?
        };
        let probes = Vec::from_iter(self.places.iter().cloned().map(&probe));
        Ok(stream::iter(probes).buffered(CONCURRENCY).collect().await)
    }
}
