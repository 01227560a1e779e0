//! A worker's runtime state for the services to which it has sent requests.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use itertools::{Itertools as _, izip};

use super::addresses::{EndpointId, ResolvedEndpoint, resolve};
use super::balance::{Points, RoundRobin, choose};
use super::endpoint::idle::IdleBudget;
use super::endpoint::{Connects, Endpoint};
use super::monitor::health::Exclusion;
use super::monitor::host_name::HostName;
use super::monitor::registry::EndpointRegistry;
use super::overload::ServiceLoad;
use super::tls::TlsClients;
use crate::model::{Name, spec};
use crate::observe::CounterVec;
use crate::table::{Certificate, Service, Snapshot};

/// The maximum number of round-robin turns to skip in search of a usable endpoint. After that, all
/// endpoints are scanned.
const TURNS_SKIPPED_MAX: usize = 4;

/// All services of one worker.
#[derive(Debug)]
pub struct Upstreams {
    services: RefCell<HashMap<Name, Runtime, foldhash::fast::RandomState>>,
    budget: Rc<IdleBudget>,
    clients: Arc<TlsClients>,
    registry: Arc<EndpointRegistry>,
    /// Services with limits or a breaker.
    limited: RefCell<HashMap<Name, Arc<ServiceLoad>>>,
    /// The value of [`HostNames::changes`](super::monitor::host_name::HostNames::changes) when the
    /// names were last applied.
    names_seen: Cell<u64>,
    connects: CounterVec,
}

/// The runtime state of one service: the service it was built from, and its endpoints and weights
/// in spec order.
#[derive(Debug)]
struct Runtime {
    service: Arc<Service>,
    certificate: Option<Arc<Certificate>>,
    endpoints: Vec<Rc<Endpoint>>,
    weights: Vec<u32>,
    priorities: Vec<u32>,
    /// The host names from which some of the endpoints were resolved.
    names: Vec<Arc<HostName>>,
    /// The round robin over the endpoints with the lowest priority value.
    robin: RoundRobin,
    points: Points,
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
            names_seen: Cell::default(),
            connects,
        }
    }

    /// Returns the endpoint for a request's next attempt. `tried` lists the endpoints that the
    /// request has already tried, in order.
    ///
    /// Excluded endpoints are skipped if there is an alternative, and endpoints that were already
    /// tried come last. Connections present `certificate`, which must come from the same snapshot
    /// as `service`.
    ///
    /// # Errors
    ///
    /// Fails if no endpoint has a nonzero weight, or if all such endpoints are failing their health
    /// checks.
    pub fn endpoint(
        &self,
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        tried: &[Rc<Endpoint>],
    ) -> Result<Rc<Endpoint>, NoEndpoint> {
        let mut services = self.services.borrow_mut();
        let runtime = match services.get_mut(&service.id.name) {
            Some(runtime) => {
                runtime.follow(service, certificate, self);
                runtime
            }
            None => services
                .entry(service.id.name.clone())
                .or_insert(Runtime::new(service, certificate, &[], self)),
        };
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
        let next = &runtime.endpoints[runtime.robin.pick().ok_or(NoEndpoint::None)?];
        match next.is_excluded() {
            false => Ok(Rc::clone(next)),
            true => runtime.select(Rc::clone(next)).ok_or(NoEndpoint::Unhealthy),
        }
    }

    /// Records a failure that counts against `endpoint`. After too many failures, the endpoint is
    /// ejected if the service has other usable endpoints.
    #[cold]
    pub fn note_error(&self, service: &Service, endpoint: &Rc<Endpoint>, reason: &dyn ToString) {
        let policy = &service.spec.health_check().passive;
        let now = Instant::now();
        if !endpoint.health().note_error(policy, now) {
            return;
        }
        let services = self.services.borrow();
        let Some(runtime) = services
            .get(&service.id.name)
            .filter(|runtime| runtime.service.id == service.id)
        else {
            return;
        };
        let _one_at_a_time = self
            .registry
            .ejecting
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut all = 0_usize;
        let mut ejected = 1_usize;
        let mut others = 0_usize;
        for (_, other) in runtime.weighted() {
            all += 1;
            ejected += usize::from(other.exclusion() == Some(Exclusion::Ejected));
            others += usize::from(!other.is_excluded() && !Rc::ptr_eq(other, endpoint));
        }
        if others == 0 || ejected * 100 > all * policy.max_ejected_percent as usize {
            return;
        }
        if let Some(time) = endpoint
            .health()
            .eject(policy, reason, now, fastrand::f64())
        {
            let reason = reason.to_string();
            tracing::warn!(service = %service.id.name, endpoint = %endpoint.label, reason, ?time, "ejecting the endpoint after consecutive failed requests");
        }
    }

    /// Returns true if [`endpoint`](Upstreams::endpoint) would return an endpoint that is not in
    /// `tried`.
    pub fn has_untried(&self, service: &Service, tried: &[Rc<Endpoint>]) -> bool {
        let services = self.services.borrow();
        let is_new = |runtime: &Runtime| {
            let is_panic = runtime.is_panic();
            runtime
                .weighted()
                .any(|(_, endpoint)| !is_in(endpoint, tried) && may_be_chosen(endpoint, is_panic))
        };
        services.get(&service.id.name).is_some_and(is_new)
    }

    /// Returns the service's load across all workers, if the service has limits or a breaker.
    pub fn load(&self, service: &Service) -> Option<Arc<ServiceLoad>> {
        let known = self
            .services
            .borrow()
            .get(&service.id.name)
            .is_some_and(|runtime| runtime.service.id == service.id);
        let load = self
            .limited
            .borrow()
            .get(&service.id.name)
            .filter(|_| known)
            .cloned();
        load.or_else(|| self.registry.load(service))
    }

    /// Applies changes to the addresses of host names, and closes idle connections whose slots are
    /// needed by other requests. Called about every 100 ms.
    pub fn tick(&self) {
        self.follow_names();
        for name in self
            .limited
            .borrow()
            .iter()
            .filter(|(_, load)| load.wants_connections())
            .map(|(name, _)| name)
        {
            let services = self.services.borrow();
            services
                .get(name)
                .iter()
                .flat_map(|runtime| &runtime.endpoints)
                .for_each(|endpoint| endpoint.make_room());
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

    /// Forgets services that are not in `snapshot`, and closes connections that were idle for too
    /// long. Called about once per second.
    pub fn sweep(&self, snapshot: &Snapshot, now: Instant) {
        let mut services = self.services.borrow_mut();
        services.retain(|name, runtime| {
            let is_present = snapshot
                .service(name)
                .is_some_and(|present| present.id == runtime.service.id);
            if !is_present {
                runtime
                    .endpoints
                    .drain(..)
                    .for_each(|endpoint| endpoint.retire());
                self.registry.forget(&runtime.service.id);
                self.limited.borrow_mut().remove(name);
            }
            is_present
        });
        services
            .values()
            .flat_map(|runtime| &runtime.endpoints)
            .for_each(|endpoint| endpoint.sweep(now));
        self.budget.sweep(now);
    }
}

impl Runtime {
    fn new(
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        known: &[Rc<Endpoint>],
        all: &Upstreams,
    ) -> Runtime {
        let (resolved, names) = resolve(service.endpoints(), &all.registry.names);
        let protocol = service.spec.protocol;
        let client = service
            .spec
            .tls
            .as_ref()
            .map(|tls| all.clients.client(service, tls, certificate));
        let load = all.registry.load(service);
        match &load {
            Some(load) => drop(
                all.limited
                    .borrow_mut()
                    .insert(service.id.name.clone(), Arc::clone(load)),
            ),
            None => drop(all.limited.borrow_mut().remove(&service.id.name)),
        }
        let connections = load.as_ref().filter(|_| {
            service
                .spec
                .overload
                .as_ref()
                .is_some_and(|policy| policy.limits.max_connections.is_some())
        });
        let is_compatible = |endpoint: &&Rc<Endpoint>| {
            endpoint.protocol() == protocol
                && endpoint.is_secured_by(client.as_ref())
                && endpoint.is_limited() == connections.is_some()
        };
        let known: HashMap<&EndpointId, &Rc<Endpoint>, foldhash::fast::RandomState> = known
            .iter()
            .filter(is_compatible)
            .map(|endpoint| (endpoint.id(), endpoint))
            .collect();
        let count = |result| {
            all.connects
                .with_label_values(&[service.id.name.as_str(), result])
        };
        let connects = Connects {
            service: service.id.name.clone(),
            opened: count("opened"),
            failed: count("failed"),
        };
        let make = |new: &ResolvedEndpoint| {
            let health = all.registry.health(service, &new.id);
            Endpoint::new(
                new,
                protocol,
                client.as_ref(),
                &all.budget,
                &connects,
                health,
                connections.cloned(),
            )
        };
        let endpoints = resolved.iter().map(|new| {
            known
                .get(&new.id)
                .map_or_else(|| make(new), |known| Rc::clone(known))
        });
        let endpoints = endpoints.collect();
        let weights = resolved
            .iter()
            .map(|endpoint| endpoint.weight)
            .collect::<Vec<_>>();
        let priorities = resolved.iter().map(|endpoint| endpoint.priority).collect();
        let lowest = resolved
            .iter()
            .filter(|endpoint| endpoint.weight > 0)
            .map(|endpoint| endpoint.priority)
            .min();
        let preferred = resolved.iter().map(|endpoint| {
            if Some(endpoint.priority) == lowest {
                endpoint.weight
            } else {
                0
            }
        });
        let robin = RoundRobin::new(preferred.collect(), fastrand::u64(..));
        let points = Points::new(fastrand::u64(..));
        Runtime {
            service: Arc::clone(service),
            certificate: certificate.cloned(),
            endpoints,
            weights,
            priorities,
            names,
            robin,
            points,
        }
    }

    /// Switches to another version of the service or its certificate. Endpoints with the same
    /// address keep their state, unless the service was deleted and recreated.
    fn follow(
        &mut self,
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        all: &Upstreams,
    ) {
        let is_same_certificate =
            self.certificate.as_ref().map(Arc::as_ptr) == certificate.map(Arc::as_ptr);
        if Arc::ptr_eq(&self.service, service) && is_same_certificate {
            return;
        }
        let known = if self.service.id == service.id {
            self.endpoints.as_slice()
        } else {
            &[]
        };
        if self.service.spec.health_check().passive != service.spec.health_check().passive {
            known
                .iter()
                .for_each(|endpoint| endpoint.health().reset_ejections());
        }
        self.replace_by(Runtime::new(service, certificate, known, all));
    }

    /// Applies the current addresses of the endpoints' host names.
    fn resolve_again(&mut self, all: &Upstreams) {
        let next = Runtime::new(
            &self.service,
            self.certificate.as_ref(),
            &self.endpoints,
            all,
        );
        let is_same = next.endpoints.len() == self.endpoints.len()
            && next
                .endpoints
                .iter()
                .zip(&self.endpoints)
                .all(|(new, old)| Rc::ptr_eq(new, old));
        if !is_same {
            self.replace_by(next);
        }
    }

    fn replace_by(&mut self, next: Runtime) {
        let kept: HashSet<*const Endpoint> = next.endpoints.iter().map(Rc::as_ptr).collect();
        let old = std::mem::replace(self, next).endpoints;
        old.iter()
            .filter(|endpoint| !kept.contains(&Rc::as_ptr(endpoint)))
            .for_each(|endpoint| endpoint.retire());
    }

    /// Returns the weight, priority and handle of each endpoint with a nonzero weight.
    fn ranked(&self) -> impl Iterator<Item = (u32, u32, &Rc<Endpoint>)> {
        let all = izip!(
            self.weights.iter().copied(),
            self.priorities.iter().copied(),
            &self.endpoints
        );
        all.filter(|(weight, ..)| *weight > 0)
    }

    /// Returns the endpoints that are not held in reserve.
    fn listed(&self) -> impl Iterator<Item = &Rc<Endpoint>> {
        self.ranked()
            .filter(|(_, priority, _)| *priority != spec::Endpoint::RESERVE)
            .map(|(.., endpoint)| endpoint)
    }

    /// Returns the ranked endpoints. Reserve endpoints are omitted if any listed endpoint is
    /// usable.
    ///
    /// This also applies to retries, because another service may have taken over an address that is
    /// held in reserve.
    fn eligible(&self) -> impl Iterator<Item = (u32, u32, &Rc<Endpoint>)> {
        let needs_reserve = self.listed().all(|endpoint| endpoint.is_excluded());
        self.ranked()
            .filter(move |(_, priority, _)| needs_reserve || *priority != spec::Endpoint::RESERVE)
    }

    /// Returns the eligible endpoints with their weights.
    fn weighted(&self) -> impl Iterator<Item = (u32, &Rc<Endpoint>)> {
        self.eligible()
            .map(|(weight, _, endpoint)| (weight, endpoint))
    }

    /// Returns true if so few endpoints pass their checks that the failing endpoints also get
    /// requests (panic mode).
    fn is_panic(&self) -> bool {
        let percent = self.service.spec.health_check().panic_percent as usize;
        if percent == 0 {
            return false;
        }
        let healthy = self
            .weighted()
            .filter(|(_, endpoint)| endpoint.exclusion() != Some(Exclusion::Unhealthy));
        healthy.count() * 100 < self.weighted().count() * percent
    }

    /// Probes an unreachable endpoint if a probe is due.
    fn probe(&self, endpoint: &Rc<Endpoint>) {
        // An instance that is both unlisted and unreachable is considered gone until the registry
        // lists it again.
        if endpoint.exclusion() != Some(Exclusion::Unreachable)
            || !self.service.is_held(&endpoint.id().address)
        {
            endpoint.probe_if_due(self.service.spec.connect_timeout);
        }
    }

    /// Selects a replacement for `next`, an excluded endpoint that the round robin picked.
    #[cold]
    fn select(&mut self, mut next: Rc<Endpoint>) -> Option<Rc<Endpoint>> {
        let is_panic = self.is_panic();
        // Skipping turns preserves the shares of the other endpoints.
        for _ in 0..TURNS_SKIPPED_MAX {
            self.probe(&next);
            if gets_requests(&next, is_panic) {
                return Some(next);
            }
            next = Rc::clone(&self.endpoints[self.robin.pick()?]);
        }
        // Backup endpoints get no round-robin turns, so they are probed here.
        let lowest = self.ranked().map(|(_, priority, _)| priority).min();
        for (.., backup) in self
            .eligible()
            .filter(|(_, priority, _)| Some(*priority) != lowest)
        {
            self.probe(backup);
        }
        self.select_by_weight(&[])
    }

    /// Selects an endpoint by weight, preferring those that are not in `tried`.
    #[cold]
    fn select_by_weight(&mut self, tried: &[Rc<Endpoint>]) -> Option<Rc<Endpoint>> {
        let is_panic = self.is_panic();
        let point = self.points.next_point();
        let is_new = |endpoint: &Rc<Endpoint>| !is_in(endpoint, tried);
        let by_weight = |endpoints: Vec<(u32, &Rc<Endpoint>)>| {
            let index = choose(endpoints.iter().map(|(weight, _)| *weight), point)?;
            Some(Rc::clone(endpoints[index].1))
        };
        let usable = self
            .eligible()
            .filter(|(.., endpoint)| gets_requests(endpoint, is_panic) && is_new(endpoint));
        let preferred = usable.min_set_by_key(|(_, priority, _)| *priority);
        if let Some(chosen) = by_weight(
            preferred
                .into_iter()
                .map(|(weight, _, endpoint)| (weight, endpoint))
                .collect(),
        ) {
            return Some(chosen);
        }
        // Fall back to excluded endpoints, except those that fail their checks. Prefer the weakest
        // exclusion and, among unreachable endpoints, the one that worked most recently.
        let untried: Vec<_> = self
            .weighted()
            .filter(|(_, endpoint)| is_new(endpoint) && may_be_chosen(endpoint, is_panic))
            .collect();
        match untried
            .iter()
            .filter_map(|(_, endpoint)| endpoint.exclusion())
            .min()
        {
            Some(Exclusion::Unreachable | Exclusion::Unhealthy) => {
                let last = untried
                    .iter()
                    .max_by_key(|(_, endpoint)| endpoint.health().unreachable_since());
                last.map(|(_, endpoint)| Rc::clone(endpoint))
            }
            Some(weakest) => by_weight(
                untried
                    .into_iter()
                    .filter(|(_, endpoint)| endpoint.exclusion() == Some(weakest))
                    .collect(),
            ),
            // All candidates have been tried, so pick the least recently tried one.
            None => {
                let last_try = |endpoint: &&Rc<Endpoint>| {
                    tried.iter().rposition(|tried| Rc::ptr_eq(tried, endpoint))
                };
                let tried = self
                    .weighted()
                    .map(|(_, endpoint)| endpoint)
                    .filter(|endpoint| !is_new(endpoint));
                tried.min_by_key(last_try).cloned()
            }
        }
    }
}

/// Returns true if the endpoint takes part in normal load balancing.
fn gets_requests(endpoint: &Endpoint, is_panic: bool) -> bool {
    match endpoint.exclusion() {
        None => true,
        Some(Exclusion::Unhealthy) => is_panic,
        Some(_) => false,
    }
}

/// Returns true if the endpoint may be used as a fallback when all endpoints are excluded.
fn may_be_chosen(endpoint: &Endpoint, is_panic: bool) -> bool {
    is_panic || endpoint.exclusion() != Some(Exclusion::Unhealthy)
}

/// The reason why a service has no endpoint for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoEndpoint {
    /// No endpoint has a nonzero weight.
    None,
    /// All endpoints are failing their health checks.
    Unhealthy,
}

fn is_in(endpoint: &Rc<Endpoint>, list: &[Rc<Endpoint>]) -> bool {
    list.iter().any(|other| Rc::ptr_eq(other, endpoint))
}
