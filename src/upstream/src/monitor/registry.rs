//! The state of endpoints, shared by the proxy's workers, the admin API and the monitor.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Instant, SystemTime};

use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_overload::Places;
use raftgate_table::{Service, ServiceId, Snapshot};
use tokio::sync::{mpsc, oneshot};

use super::health::{EndpointHealth, ExcludedEndpoints, ExclusionReport, Owner};
use super::host_name::{HostName, HostNames};
use super::probe::{Job, Probe};
use crate::addresses::host_of;
use crate::addresses::{EndpointId, ResolvedEndpoint, resolve};
use crate::census::{Census, Question, UseReport};
use crate::overload::ServiceLoad;
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;

/// The number of recent failures from which an endpoint can count as failing, and the most that a node reports.
const FAILURES_MIN: u64 = 10;
const FAILING_MAX: usize = 100;

/// The health records of one service's endpoints.
type Endpoints = HashMap<EndpointId, Weak<EndpointHealth>>;

fn system_time(at: Instant) -> SystemTime {
    time::wall() + at.saturating_duration_since(time::now())
}

/// The status of an endpoint on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointStatus {
    /// The ID of the endpoint.
    pub id: EndpointId,
    /// The weight in the spec, which all addresses of a hostname share.
    pub weight: u32,
    /// True if the endpoint was registered or discovered instead of listed in the spec.
    pub is_registered: bool,
    /// The reason why the endpoint gets no requests, if it is excluded.
    pub exclusion: Option<ExclusionReport>,
}

/// The health of endpoints, and the addresses of their hostnames.
///
/// Health is keyed by the service's identity (its name and creation revision) and the endpoint's
/// address, so it survives changes to any other field.
#[derive(Debug)]
pub struct EndpointRegistry {
    pub(crate) names: Arc<HostNames>,
    services: Mutex<HashMap<ServiceId, Endpoints>>,
    excluded: Arc<ExcludedEndpoints>,
    loads: Mutex<HashMap<ServiceId, Weak<ServiceLoad>>>,
    places: Arc<Places>,
    /// Held while an endpoint is being ejected, so that two workers cannot concurrently eject a
    /// service's last two endpoints.
    pub(crate) ejecting: Mutex<()>,
    /// The deadline of the first round of checks, while that round is in progress.
    first_round: Mutex<Option<Instant>>,
    /// The receiver of new hostnames, until the monitor takes it.
    pub(super) new_names: Mutex<Option<mpsc::UnboundedReceiver<Weak<HostName>>>>,
    /// The monitor's queue of probes.
    pub(super) prober: OnceLock<mpsc::Sender<Job>>,
    /// This process's proxy, and that of the old process during a restart.
    processes: Mutex<Vec<Weak<dyn Census>>>,
}

impl EndpointRegistry {
    /// Creates an empty registry.
    pub fn new() -> EndpointRegistry {
        let (new, new_names) = mpsc::unbounded_channel();
        EndpointRegistry {
            names: Arc::new(HostNames::new(new)),
            services: Mutex::default(),
            excluded: Arc::default(),
            loads: Mutex::default(),
            places: Arc::default(),
            ejecting: Mutex::default(),
            first_round: Mutex::default(),
            new_names: Mutex::new(Some(new_names)),
            prober: OnceLock::new(),
            processes: Mutex::default(),
        }
    }

    /// Returns the node's places, of services and of callers.
    pub fn places(&self) -> &Arc<Places> {
        &self.places
    }

    /// Includes a process in [`EndpointRegistry::census`], until it is dropped.
    pub fn add_process(&self, process: Weak<dyn Census>) {
        self.processes.lock().push(process);
    }

    /// Returns the report of all processes of this node, or `None` if one cannot count.
    pub async fn census(&self, question: Question) -> Option<UseReport> {
        let processes = Vec::from_iter(self.processes.lock().iter().filter_map(Weak::upgrade));
        let mut sum = UseReport::default();
        for process in processes {
            sum.add(process.ask(question.clone()).await?);
        }
        Some(sum)
    }

    /// Returns the sockets behind each address, as far as the lookups finish within `time`.
    pub async fn sockets_of(&self, addresses: &[&str], time: Duration) -> Vec<Vec<SocketAddr>> {
        let sockets = async |address: &str| {
            let Some((host, port)) = host_of(address) else {
                return Vec::from_iter(address.parse().ok());
            };
            let name = self.names.name(host);
            let found = tokio::time::timeout(time, name.resolved())
                .await
                .ok()
                .and_then(Result::ok);
            found
                .iter()
                .flat_map(|ips| ips.iter())
                .map(|ip| SocketAddr::new(*ip, port))
                .collect()
        };
        join_all(Vec::from_iter(
            addresses.iter().map(|address| sockets(address)),
        ))
        .await
    }

    /// Probes an endpoint on the monitor's thread. Returns the status if the probe accepts any below 500.
    ///
    /// # Errors
    ///
    /// Returns the reason why the endpoint is not ready.
    pub async fn probe(&self, probe: Probe) -> Result<Option<u16>, String> {
        let (sender, result) = oneshot::channel();
        let probed = async {
            self.prober.get()?.send((probe, sender)).await.ok()?;
            result.await.ok()
        };
        probed.await.ok_or("the node's proxy is not running")?
    }

    /// Sets the paths of the Unix sockets to which new connections may be opened.
    pub fn allow_sockets(&self, paths: std::collections::BTreeSet<String>) {
        self.names.sockets.send_replace(paths);
    }

    /// Returns true while a newly started node is waiting for its first health checks.
    pub fn awaits_first_checks(&self) -> bool {
        self.first_round
            .lock()
            .is_some_and(|deadline| time::now() < deadline)
    }

    pub(super) fn set_first_round(&self, deadline: Option<Instant>) {
        *self.first_round.lock() = deadline;
    }

    /// Returns the health of the endpoint `id` of a service. This takes a lock, so do not call it
    /// per request.
    pub(crate) fn health(&self, service: &Service, id: &EndpointId) -> Arc<EndpointHealth> {
        let mut services = self.services.lock();
        let endpoints = services.entry(service.id.clone()).or_default();
        if let Some(known) = endpoints.get(id).and_then(Weak::upgrade) {
            return known;
        }
        let has_healthy = service.spec.health_check().active.is_some()
            && endpoints
                .values()
                .filter_map(Weak::upgrade)
                .any(|health| health.is_checked_healthy());
        let new = EndpointHealth::of(&service.id, id, &self.excluded, self.load(&service.id));
        if has_healthy {
            new.await_check();
        }
        if endpoints.len() == endpoints.capacity() {
            endpoints.retain(|_, health| health.strong_count() > 0);
        }
        endpoints.insert(id.clone(), Arc::downgrade(&new));
        new
    }

    /// Records that a worker balances over these endpoints. Those that are new start slowly if any
    /// worker has used the service before.
    pub(crate) fn note_in_use<'a>(
        &self,
        service: &ServiceId,
        endpoints: impl Iterator<Item = &'a EndpointHealth>,
    ) {
        let services = self.services.lock();
        let known = services.get(service).into_iter().flat_map(HashMap::values);
        let was_in_use = known.filter_map(Weak::upgrade).any(|it| it.is_used());
        endpoints.for_each(|health| health.note_used(was_in_use));
    }

    /// Returns the number of requests that count against any endpoint.
    #[cfg(any(test, feature = "testing"))]
    pub fn requests_in_flight(&self) -> u32 {
        let services = self.services.lock();
        let all = services
            .values()
            .flat_map(HashMap::values)
            .filter_map(Weak::upgrade);
        all.map(|health| health.requests_in_flight()).sum()
    }

    /// Returns the load of a service. This takes a lock, so do not call it per request.
    pub fn load(&self, service: &ServiceId) -> Arc<ServiceLoad> {
        let mut loads = self.loads.lock();
        loads
            .get(service)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                if loads.len() == loads.capacity() {
                    loads.retain(|_, load| load.strong_count() > 0);
                }
                let new = Arc::new(ServiceLoad::new(service, &self.places));
                loads.insert(service.clone(), Arc::downgrade(&new));
                new
            })
    }

    /// Returns the loads of the services that this node uses.
    pub fn loads(&self) -> Vec<(ServiceId, Arc<ServiceLoad>)> {
        let loads = self.loads.lock();
        loads
            .iter()
            .filter_map(|(id, load)| Some((id.clone(), load.upgrade()?)))
            .collect()
    }

    /// Returns the time at which the service gets requests again, if its breaker is open.
    pub fn open_until(&self, service: &Service) -> Option<SystemTime> {
        service.spec.overload.as_ref()?.breaker.as_ref()?;
        self.load(&service.id).open_until().map(system_time)
    }

    /// Returns the services whose breaker is open, each with the time until which it stays open.
    pub fn open_breakers(&self) -> Vec<(Name, SystemTime)> {
        let loads = self.loads.lock();
        let open = |(id, load): (&ServiceId, &Weak<ServiceLoad>)| {
            Some((id.name.clone(), system_time(load.upgrade()?.open_until()?)))
        };
        let mut open: Vec<_> = loads.iter().filter_map(open).collect();
        open.sort();
        open
    }

    /// Returns the health of an endpoint if a record exists.
    pub(super) fn known_health(
        &self,
        service: &ServiceId,
        id: &EndpointId,
    ) -> Option<Arc<EndpointHealth>> {
        let services = self.services.lock();
        services.get(service)?.get(id)?.upgrade()
    }

    /// Returns the numbers of all requests to an endpoint and of failed ones.
    pub fn attempts(&self, service: &Service, id: &EndpointId) -> (u64, u64) {
        let health = self.known_health(&service.id, id);
        health.map_or((0, 0), |health| health.attempts())
    }

    /// Returns an endpoint's requests in the last 20 to 40 seconds.
    pub fn recent_requests(
        &self,
        service: &Service,
        id: &EndpointId,
    ) -> super::health::RecentRequests {
        let health = self.known_health(&service.id, id);
        health.map(|it| it.recent(time::now())).unwrap_or_default()
    }

    /// Returns the status of a service's endpoints on this node, in the order of its spec.
    pub fn endpoints(&self, service: &Service) -> Vec<EndpointStatus> {
        let now = time::now();
        let weights: HashMap<&str, u32> = service
            .endpoints()
            .iter()
            .map(|endpoint| (endpoint.address.as_str(), endpoint.weight))
            .collect();
        let in_spec: HashSet<&str> = service
            .spec
            .endpoints
            .iter()
            .map(|endpoint| endpoint.address.as_str())
            .collect();
        let status = |ResolvedEndpoint { id, .. }: ResolvedEndpoint| {
            let weight = weights.get(&*id.address).copied().unwrap_or_default();
            let exclusion = self
                .known_health(&service.id, &id)
                .and_then(|health| health.report(now));
            let is_registered = !in_spec.contains(&*id.address);
            EndpointStatus {
                id,
                weight,
                is_registered,
                exclusion,
            }
        };
        resolve(service.endpoints(), &self.names)
            .0
            .into_iter()
            .map(status)
            .collect()
    }

    /// Returns the excluded endpoints that have a nonzero weight in `table`, sorted by service and
    /// address.
    pub fn excluded(&self, table: &Snapshot) -> Vec<(Name, EndpointId, ExclusionReport)> {
        let now = time::now();
        let mut weighted_by_service: HashMap<ServiceId, HashSet<&str>> = HashMap::new();
        let mut has_weight = |service: &ServiceId, endpoint: &EndpointId| {
            let weighted = weighted_by_service
                .entry(service.clone())
                .or_insert_with(|| {
                    let current = table
                        .service(&service.name)
                        .filter(|current| current.id == *service);
                    let endpoints = current.into_iter().flat_map(|current| current.endpoints());
                    endpoints
                        .filter(|endpoint| endpoint.weight > 0)
                        .map(|endpoint| endpoint.address.as_str())
                        .collect()
                });
            weighted.contains(&*endpoint.address)
        };
        let report = |health: Arc<EndpointHealth>| {
            let Owner {
                service, endpoint, ..
            } = health
                .owner
                .as_ref()
                .filter(|owner| has_weight(&owner.service, &owner.endpoint))?;
            Some((service.name.clone(), endpoint.clone(), health.report(now)?))
        };
        let mut excluded: Vec<_> = self.excluded.all().into_iter().filter_map(report).collect();
        excluded.sort_by(|(one, first, _), (other, second, _)| (one, first).cmp(&(other, second)));
        excluded
    }

    /// Returns the addresses of endpoints in `table` that fail almost all of their requests with a response. That
    /// ejects none by default, but the balancing avoids them, so their routes have few errors.
    pub fn failing(&self, table: &Snapshot) -> Vec<(Name, String)> {
        let now = time::now();
        let mut all = Vec::new();
        for endpoints in self.services.lock().values() {
            all.extend(endpoints.values().filter_map(Weak::upgrade));
        }
        let failing = all.iter().filter(|health| {
            let recent = health.recent(now);
            let responded = recent
                .failures
                .saturating_sub(recent.requests.saturating_sub(recent.responses));
            responded >= FAILURES_MIN
                && 10 * responded >= 9 * recent.requests
                && !health.is_excluded()
        });
        let named = failing.take(FAILING_MAX).filter_map(|health| {
            let Owner {
                service, endpoint, ..
            } = health.owner.as_ref()?;
            let current = table
                .service(&service.name)
                .filter(|current| current.id == *service)?;
            let mut weighted = current
                .endpoints()
                .iter()
                .filter(|listed| listed.weight > 0);
            let listed = weighted.find(|listed| *listed.address == *endpoint.address)?;
            Some((service.name.clone(), listed.address.to_string()))
        });
        named.collect()
    }

    /// Forgets a service if none of its endpoints is in use.
    pub(crate) fn forget(&self, service: &ServiceId) {
        let mut services = self.services.lock();
        if services
            .get(service)
            .is_some_and(|endpoints| endpoints.values().all(|health| health.strong_count() == 0))
        {
            services.remove(service);
        }
    }
}

impl Default for EndpointRegistry {
    fn default() -> EndpointRegistry {
        EndpointRegistry::new()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use raftgate_model::spec::parse_service;
    use raftgate_model::{Name, Revision};

    #[test]
    fn health_is_kept_while_it_is_in_use() {
        let registry = EndpointRegistry::new();
        let spec =
            json!({"endpoints": [{"address": "a:1"}], "healthCheck": {"active": {"type": "TCP"}}});
        let service = |created| Service {
            id: ServiceId {
                name: Name::new("a").unwrap(),
                created_revision: Revision(created),
            },
            spec: parse_service(&spec).unwrap().spec,
            all_endpoints: None,
            held: Box::default(),
            awaits_registry: false,
        };
        let [first, second, third] = ["a:1", "a:2", "a:3"].map(|address| EndpointId {
            address: address.into(),
            ip: None,
        });
        let one = registry.health(&service(1), &first);
        let other = registry.health(&service(1), &first);
        assert!(
            Arc::ptr_eq(&one, &other) && !Arc::ptr_eq(&one, &registry.health(&service(1), &second))
        );
        assert!(
            !Arc::ptr_eq(&one, &registry.health(&service(2), &first)),
            "a recreated service starts from scratch"
        );
        // If a service has a healthy endpoint, a new endpoint waits for its first check.
        assert!(!registry.health(&service(1), &second).is_excluded());
        one.note_check(
            service(1).spec.health_check().active.as_ref().unwrap(),
            Ok(()),
        );
        let unchecked = registry.health(&service(1), &third);
        assert!(unchecked.is_excluded() && registry.excluded.all().len() == 1);
        drop(unchecked);
        assert!(registry.excluded.all().is_empty());
        assert!(registry.known_health(&service(1).id, &first).is_some());
        drop((one, other));
        assert!(registry.known_health(&service(1).id, &first).is_none());
        registry.forget(&service(1).id);
        assert_eq!(registry.services.lock().len(), 1);
    }
}
