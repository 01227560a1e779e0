//! A worker's runtime state for the services to which it has sent requests.

mod hanging;
mod in_flight;
pub(super) mod marks;
mod outage;
mod policy;
mod runtime;
mod starts;
#[cfg(test)]
mod tests;
mod zones;

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::trial::TrialId;
use raftgate_observe::CounterVec;
use raftgate_overload::Pool;
use raftgate_table::{Certificate, Service, ServiceId, Snapshot};

pub use self::in_flight::InFlight;

use self::in_flight::RecentFailures;
use self::runtime::{Runtime, is_in, may_be_chosen};
use super::census::Place;
use super::endpoint::Endpoint;
use super::endpoint::idle::IdleBudget;
use super::monitor::health::Exclusion;
use super::monitor::registry::EndpointRegistry;
use super::overload::ServiceLoad;
use super::tls::TlsClients;

type Map<K, V> = HashMap<K, V, foldhash::fast::RandomState>;

/// The reference to the version keeps its address from being reused.
type PoolOfVersion = (Arc<Service>, Arc<Pool>);

/// The name of a service, and the trial if it is a trial's version. A service that is recreated has
/// the same key, and so replaces its predecessor.
pub(super) type Key = (Name, Option<TrialId>);

#[inline]
pub(super) fn key_of(service: &ServiceId) -> Key {
    (service.name.clone(), service.trial())
}

/// All services of one worker.
#[derive(Debug)]
pub struct Upstreams {
    services: RefCell<Map<Key, Runtime>>,
    budget: Rc<IdleBudget>,
    clients: Arc<TlsClients>,
    registry: Arc<EndpointRegistry>,
    /// The services with a capacity, limits or a breaker.
    limited: RefCell<HashSet<Key>>,
    /// The pools of the versions that were used since the last sweep, by each version's address in memory.
    pools: RefCell<Map<usize, PoolOfVersion>>,
    /// The value of [`HostNames::changes`](super::monitor::host_name::HostNames::changes) when the
    /// names were last applied.
    names_seen: Cell<u64>,
    connects: CounterVec,
    failures: RecentFailures,
    marks: marks::Marks,
}

impl Upstreams {
    /// Creates an empty set. A service is added on its first request. All workers share the TLS
    /// `clients` and the `registry`. `connects` counts connection attempts by service and result.
    pub fn new(
        clients: Arc<TlsClients>,
        registry: Arc<EndpointRegistry>,
        connects: CounterVec,
    ) -> Upstreams {
        Upstreams {
            services: RefCell::default(),
            budget: Rc::default(),
            clients,
            registry,
            limited: RefCell::default(),
            pools: RefCell::default(),
            names_seen: Cell::default(),
            connects,
            failures: RecentFailures::default(),
            marks: marks::Marks::default(),
        }
    }

    /// Returns the endpoint for a request's next attempt. `tried` lists the endpoints that the
    /// request has already tried, in order.
    ///
    /// Excluded endpoints are skipped if there is an alternative, and endpoints that were already
    /// tried come last. Connections present `certificate`, which must come from the same snapshot
    /// as `service`. `key` is the hash of the request's key, for consistent hashing.
    ///
    /// # Errors
    ///
    /// Fails if no endpoint has a nonzero weight, or if all such endpoints are failing their health
    /// checks.
    pub fn endpoint(
        &self,
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        key: Option<u64>,
        tried: &[Rc<Endpoint>],
    ) -> Result<Rc<Endpoint>, NoEndpoint> {
        self.with_runtime(service, certificate, |runtime| {
            if runtime.has_outage() {
                return runtime.last_resort(tried);
            } else if let Some(endpoint) = runtime.after_failures(tried) {
                return Ok(endpoint);
            }
            let chosen = service
                .spec
                .load_balancing
                .as_ref()
                .and_then(|settings| match key {
                    Some(key) => runtime.choose_by_key(key, tried),
                    None => {
                        let now = time::now();
                        runtime
                            .choose_by_zone(settings, tried, now)
                            .or_else(|| runtime.choose(settings, tried, now))
                    }
                });
            if let Some(chosen) = chosen {
                return Ok(chosen);
            }
            if !tried.is_empty() {
                // A retry does not use a round-robin turn. Otherwise the next request would start at
                // the endpoint that just failed.
                let first = runtime
                    .weighted()
                    .next()
                    .map(|(_, endpoint)| Rc::clone(endpoint))
                    .ok_or(NoEndpoint::None)?;
                return Ok(runtime.select_by_weight(tried).unwrap_or(first));
            }
            let turn = runtime.robin.pick().ok_or(NoEndpoint::None)?;
            if !runtime.endpoints[turn].is_excluded() {
                return Ok(Rc::clone(
                    &runtime.endpoints[runtime.least_open(turn, None)],
                ));
            }
            runtime.select(turn).ok_or(NoEndpoint::Unhealthy)
        })
    }

    /// Returns the endpoint of a session by its [`Endpoint::hash`], unless it is gone or excluded.
    pub fn pinned(
        &self,
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        hash: u64,
    ) -> Option<Rc<Endpoint>> {
        self.with_runtime(service, certificate, |runtime| runtime.pinned(hash))
    }

    /// Switches to this version of a service, for the calls that only name it.
    pub fn follow(&self, service: &Arc<Service>, certificate: Option<&Arc<Certificate>>) {
        self.with_runtime(service, certificate, |_| ());
    }

    fn with_runtime<T>(
        &self,
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        work: impl FnOnce(&mut Runtime) -> T,
    ) -> T {
        let mut services = self.services.borrow_mut();
        let runtime = match services.get_mut(&key_of(&service.id)) {
            Some(runtime) => {
                runtime.follow(service, certificate, self);
                runtime
            }
            None => services.entry(key_of(&service.id)).or_insert(Runtime::new(
                service,
                certificate,
                &[],
                self,
            )),
        };
        work(runtime)
    }

    /// Keeps counting a request that has failed after `elapsed` for another second.
    pub fn note_failed_request(&self, request: InFlight, elapsed: Duration) {
        self.failures.add(request, elapsed, time::now());
    }

    /// Returns true if a service has a fallback that is not known to be down.
    pub fn has_usable_fallback(&self, table: &Snapshot, service: &Service) -> bool {
        let services = self.services.borrow();
        table.with_fallbacks(service).skip(1).any(|fallback| {
            let has_files = fallback.spec.files.is_some();
            let runtime = services
                .get(&key_of(&fallback.id))
                .filter(|runtime| std::ptr::eq(&*runtime.service, fallback));
            has_files
                || runtime.map_or_else(
                    || {
                        fallback.endpoints().iter().any(|endpoint| {
                            self.marked_for(fallback.id.name.as_str(), &endpoint.address)
                                .is_none()
                        })
                    },
                    |runtime| {
                        if runtime.has_outage() {
                            runtime.probe_next();
                            return false;
                        }
                        runtime.weighted().any(|(_, endpoint)| {
                            runtime.probe(endpoint);
                            !endpoint.is_excluded()
                        })
                    },
                )
        })
    }

    /// Records a failure that counts against `endpoint`. After too many failures, the endpoint is
    /// ejected if the service has other usable endpoints or `has_fallback`.
    #[cold]
    pub fn note_error(
        &self,
        service: &Service,
        endpoint: &Rc<Endpoint>,
        reason: &dyn ToString,
        has_fallback: bool,
    ) {
        let policy = &service.spec.health_check().passive;
        if endpoint.health().note_error(policy, time::now()) {
            self.eject(service, endpoint, reason, has_fallback);
        }
    }

    /// Ejects an endpoint, unless the service needs it.
    fn eject(
        &self,
        service: &Service,
        endpoint: &Rc<Endpoint>,
        reason: &dyn ToString,
        has_fallback: bool,
    ) {
        let policy = &service.spec.health_check().passive;
        let now = time::now();
        let services = self.services.borrow();
        let Some(runtime) = services
            .get(&key_of(&service.id))
            .filter(|runtime| runtime.service.id == service.id)
        else {
            return;
        };
        if !has_fallback && runtime.has_outage() {
            return;
        }
        let _one_at_a_time = self.registry.ejecting.lock();
        let mut all = 0_usize;
        let mut ejected = 1_usize;
        let mut others = 0_usize;
        for (_, other) in runtime.weighted() {
            all += 1;
            ejected += usize::from(other.exclusion() == Some(Exclusion::Ejected));
            others += usize::from(!other.is_excluded() && !Rc::ptr_eq(other, endpoint));
        }
        let is_needed = others == 0 || ejected * 100 > all * policy.max_ejected_percent as usize;
        if is_needed && !(has_fallback && policy.max_ejected_percent > 0) {
            return;
        }
        if let Some(time) = endpoint
            .health()
            .eject(policy, reason, now, fastrand::f64())
        {
            let reason = reason.to_string();
            tracing::warn!(service = %service.id.name, endpoint = %endpoint.label, reason, ?time,
                "ejecting the endpoint after consecutive failed requests");
        }
    }

    /// Returns true if [`endpoint`](Upstreams::endpoint) would return an endpoint that is not in
    /// `tried`.
    pub fn has_untried(&self, service: &Service, tried: &[Rc<Endpoint>]) -> bool {
        let services = self.services.borrow();
        let is_new = |runtime: &Runtime| {
            if runtime.has_outage() {
                return runtime.has_untried_last_resort(tried);
            }
            let is_panic = runtime.is_panic();
            runtime
                .weighted()
                .any(|(_, endpoint)| !is_in(endpoint, tried) && may_be_chosen(endpoint, is_panic))
        };
        tried.len() < outage::TRIED_MAX && services.get(&key_of(&service.id)).is_some_and(is_new)
    }

    /// Returns true if a usable endpoint is neither `current` nor in `tried`.
    pub fn has_alternative(
        &self,
        service: &Service,
        current: &Rc<Endpoint>,
        tried: &[Rc<Endpoint>],
    ) -> bool {
        let is_other = |(_, endpoint): (u32, &Rc<Endpoint>)| {
            !Rc::ptr_eq(endpoint, current) && !is_in(endpoint, tried) && !endpoint.is_excluded()
        };
        self.services
            .borrow()
            .get(&key_of(&service.id))
            .is_some_and(|runtime| !runtime.has_outage() && runtime.weighted().any(is_other))
    }

    /// Returns the service's load across all workers.
    pub fn load(&self, service: &Service) -> Arc<ServiceLoad> {
        let services = self.services.borrow();
        let runtime = services
            .get(&key_of(&service.id))
            .filter(|runtime| runtime.service.id == service.id);
        runtime.map_or_else(
            || self.registry.load(&service.id),
            |runtime| Arc::clone(&runtime.load),
        )
    }

    /// Returns a service's pool, after making sure that it has the limits of this version.
    #[inline]
    pub fn pool(&self, table: &Snapshot, service: &Arc<Service>) -> Arc<Pool> {
        let mut pools = self.pools.borrow_mut();
        let configured = || (Arc::clone(service), self.configure_pool(table, service));
        let (_, pool) = pools
            .entry(Arc::as_ptr(service).addr())
            .or_insert_with(configured);
        Arc::clone(pool)
    }

    #[cold]
    fn configure_pool(&self, table: &Snapshot, service: &Arc<Service>) -> Arc<Pool> {
        if let Ok(certificate) = table.client_certificate(service) {
            self.follow(service, certificate);
        }
        Arc::clone(self.load(service).pool())
    }

    /// Applies changes to the addresses of hostnames, lets limits follow the usable endpoints, and closes idle
    /// connections whose slots are needed by other requests. Called about every 100 ms.
    pub fn tick(&self, snapshot: &Snapshot) {
        self.follow_names();
        self.failures.expire(time::now());
        let limited = Vec::from_iter(self.limited.borrow().iter().cloned());
        let mut services = self.services.borrow_mut();
        for key in limited {
            let Some(runtime) = services.get_mut(&key) else {
                continue;
            };
            runtime.follow_table(snapshot, self);
            runtime.configure_queue();
            if runtime.load.wants_connections() {
                runtime
                    .endpoints
                    .iter()
                    .for_each(|endpoint| endpoint.make_room());
            }
        }
    }

    fn follow_names(&self) {
        let changes = self.registry.names.changes();
        if self.names_seen.replace(changes) == changes {
            return;
        }
        for runtime in self
            .services
            .borrow_mut()
            .values_mut()
            .filter(|runtime| !runtime.names.is_empty())
        {
            runtime.resolve_again(self);
        }
    }

    /// Closes the connection that has been idle longest. Returns false if there is none.
    pub fn close_idle(&self) -> bool {
        self.budget.close_oldest()
    }

    /// Closes the connections that no request uses at the places that `is_drained` selects. HTTP/2 connections
    /// close a moment later, in their own tasks.
    pub fn close_unused(&self, is_drained: impl Fn(&Place) -> bool) {
        self.budget.close_unused(is_drained);
    }

    /// Returns the numbers of connections, whether they are busy, idle, opening or closing. A place appears once for
    /// each of its IP addresses and each version of its settings.
    pub fn connections(&self) -> Vec<(Rc<Place>, u64)> {
        self.budget.connections()
    }

    /// Forgets services that are not in `snapshot`, and closes connections that were idle for too
    /// long. Called about once per second.
    pub fn sweep(&self, snapshot: &Snapshot, now: Instant) {
        self.pools.borrow_mut().clear();
        let mut services = self.services.borrow_mut();
        services.retain(|key, runtime| {
            // A change must begin a slow start and close the connections of former endpoints, even if no request
            // follows it.
            let is_present = runtime.follow_table(snapshot, self);
            if !is_present {
                runtime
                    .endpoints
                    .drain(..)
                    .for_each(|endpoint| endpoint.retire());
                self.registry.forget(&runtime.service.id);
                self.limited.borrow_mut().remove(key);
            }
            is_present
        });
        services
            .values()
            .flat_map(|runtime| runtime.endpoints.iter().zip(&runtime.weights))
            .for_each(|(endpoint, weight)| endpoint.sweep(now, *weight > 0));
        self.budget.sweep(now);
    }
}

/// The reason why a service has no endpoint for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoEndpoint {
    /// No endpoint has a nonzero weight.
    None,
    /// All endpoints are failing their health checks.
    Unhealthy,
}
