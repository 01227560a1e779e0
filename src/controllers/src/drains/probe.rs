//! Probes endpoints from every node: the new ones of a write, or those that a service lists.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use raftgate_api as api;
use raftgate_base::clock::now;
use raftgate_model::drain::Mark;
use raftgate_model::spec::format_duration;
use raftgate_model::{Kind, Name, NodeId, Operation, State};
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::Probe;
use raftgate_upstream::census::Place;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::hosts::{Host, HostsByService};
use super::{CATCH_UP_TIME, Member, ROUND_PAUSE, Versions, place};
use crate::members::Members;

/// The number of probes that a member runs at a time for one call.
const CONCURRENCY: usize = 64;
/// The number of a service's former endpoints with which its new ones are compared.
const FORMER_MAX: usize = 3;

/// The result of one probe: the status of `GET /` if any below 500 passes, or the reason for the failure.
pub type Probed = Result<Option<u16>, String>;

/// Repeats `round` until all endpoints are ready or no time is left, and returns the last result.
pub async fn repeat<E, F>(end: Instant, round: impl Fn() -> F) -> Result<api::ProbeResults, E>
where
    F: Future<Output = Result<api::ProbeResults, E>>,
{
    let mut probes = round().await?;
    let mut round_time = Duration::ZERO;
    // A round that is cut short would replace the real reason by a timeout.
    while !probes.obstacles().is_empty() && Instant::now() + 2 * ROUND_PAUSE + round_time < end {
        sleep(ROUND_PAUSE).await;
        let started = Instant::now();
        probes = round().await?;
        round_time = started.elapsed();
    }
    Ok(probes)
}

/// Has all members except the `skipped` ones probe once.
pub async fn round(
    members: &Members,
    order: Order,
    skipped: &[NodeId],
    end: Instant,
) -> api::ProbeResults {
    if order.places.is_empty() {
        return api::ProbeResults::default();
    }
    let time = end.saturating_duration_since(Instant::now());
    let query = super::Probe(Order { time, ..order });
    let reports = members.slow(&query, skipped, time.max(CATCH_UP_TIME)).await;
    let Order { places, hosts, .. } = query.0;
    let endpoints = places.into_iter().enumerate().map(|(index, place)| {
        let mut endpoint = api::EndpointProbe {
            host: hosts.get(&place.service).and_then(|host| host.name.clone()),
            service: place.service,
            address: place.address,
            ..api::EndpointProbe::default()
        };
        for &(node, ref results) in &reports.received {
            let result = results.get(index).cloned();
            match result.unwrap_or(Err("it was not probed".to_owned())) {
                Ok(None) => {}
                Ok(Some(status)) => endpoint.responses.push(api::ProbeResponse { node, status }),
                Err(reason) => endpoint.failures.push(api::ProbeFailure { node, reason }),
            }
        }
        endpoint.ready = endpoint.failures.is_empty() && reports.missing.is_empty();
        endpoint
    });
    api::ProbeResults {
        endpoints: endpoints.collect(),
        nodes: reports.received.len(),
        missing: reports.missing,
    }
}

fn find<'t>(table: &'t Snapshot, service: &str) -> Option<&'t Arc<Service>> {
    table.service(&Name::in_effect(service).ok()?)
}

/// Returns the endpoints that can get requests only after a write, or that its services newly list or reach in
/// another way.
pub fn new_endpoints(before: &Snapshot, after: &Snapshot, operations: &[Operation]) -> Vec<Place> {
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

/// Returns some endpoints that serve the services of `new` before a write, and so show their usual responses.
pub fn former_endpoints(before: &Snapshot, new: &[Place]) -> Vec<Place> {
    let names = BTreeSet::from_iter(new.iter().map(|place| place.service.as_str()));
    let services = names.into_iter().filter_map(|name| find(before, name));
    let former = services.flat_map(|service| {
        let name = &service.id.name;
        let is_unmarked = |address: &&str| {
            Mark::covering(before.status(), name.as_str(), address, now()).is_none()
        };
        let serving = weighted(service).into_iter().filter(is_unmarked);
        serving.take(FORMER_MAX).map(|address| place(name, address))
    });
    former.collect()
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

/// One round of probes, for a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    at_least: Versions,
    /// The services and client certificates that a write is about to store.
    operations: Vec<Operation>,
    places: Vec<Place>,
    path: Option<String>,
    /// Whether a write is about to rely on the endpoints, so that a marked one is not ready.
    is_for_write: bool,
    /// The time limit for all probes.
    time: Duration,
    #[serde(default)]
    hosts: HostsByService,
    /// Whether the caller can read statuses in the report, which a member of 0.7.0 cannot.
    #[serde(default)]
    wants_statuses: bool,
}

impl Order {
    /// Creates an order that each member follows once it serves `state`. `path` is the path to request.
    pub fn new(state: &State, places: Vec<Place>, path: Option<String>) -> Order {
        Order {
            at_least: Versions::of(state),
            operations: Vec::new(),
            places,
            path,
            is_for_write: false,
            time: Duration::ZERO,
            hosts: HostsByService::new(),
            wants_statuses: true,
        }
    }

    /// Gives the probes the hosts of real requests.
    #[must_use]
    pub fn with_hosts(self, hosts: HostsByService) -> Order {
        Order { hosts, ..self }
    }

    /// Turns the order into one for the new `places` of a write, whose `operations` lead to the table `after`.
    #[must_use]
    pub fn for_write(
        self,
        mut operations: Vec<Operation>,
        places: Vec<Place>,
        after: &Snapshot,
    ) -> Order {
        let names = BTreeSet::from_iter(places.iter().map(|place| place.service.as_str()));
        let services = names.iter().filter_map(|name| find(after, name));
        let certificates =
            BTreeSet::from_iter(services.filter_map(|service| service.spec.client_certificate()));
        operations.retain(|operation| match operation.key() {
            key if key.kind == Kind::Service => names.contains(key.name.as_str()),
            key => key.kind == Kind::Certificate && certificates.contains(&key.name),
        });
        Order {
            operations,
            places,
            is_for_write: true,
            ..self
        }
    }

    /// Returns the endpoints to probe.
    pub fn places(&self) -> &[Place] {
        &self.places
    }

    /// Probes the endpoints, and returns the result for each.
    pub async fn follow(self, member: &Member<'_>) -> Result<Vec<Probed>, String> {
        let end = Instant::now() + self.time;
        let table = self
            .at_least
            .table(member)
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
            let Host { name, is_https } = self.hosts.get(&service).cloned().unwrap_or_default();
            let probed = member.endpoints.probe(Probe {
                service: Arc::clone(found),
                certificate: certificate.cloned(),

                path: self.path.clone(),
                host: name,
                is_https,
                is_marked,
                hanging: None,
                address,
            });
            let seconds = Duration::from_secs(self.time.as_secs().max(1));
            let status = timeout_at(end, probed)
                .await
                .map_err(|_| format!("no response within {}", format_duration(seconds)))??;
            Ok(status.filter(|_| self.wants_statuses))
        };
        let probes = Vec::from_iter(self.places.iter().cloned().map(&probe));
        Ok(stream::iter(probes).buffered(CONCURRENCY).collect().await)
    }
}
