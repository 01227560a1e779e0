//! The services that one worker has sent requests to.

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

/// Turns that pass to find an endpoint that gets requests, before all endpoints are looked at.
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
    /// [`HostNames::changes`](super::monitor::host_name::HostNames::changes) when they were followed last.
    names_seen: Cell<u64>,
    connects: CounterVec,
}

/// One service: what it was compiled from, and its endpoints in the order of its spec, each with its weight.
#[derive(Debug)]
struct Runtime {
    service: Arc<Service>,
    certificate: Option<Arc<Certificate>>,
    endpoints: Vec<Rc<Endpoint>>,
    weights: Vec<u32>,
    priorities: Vec<u32>,
    /// Where some endpoints come from.
    names: Vec<Arc<HostName>>,
    /// The order among the endpoints of the lowest priority.
    robin: RoundRobin,
    points: Points,
}

impl Upstreams {
    /// No services yet; they come with the first request to each. All workers share `clients`, by which they go over TLS, and `registry`.
    /// `connects` counts the connections that are opened, by service and result.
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

    /// The endpoint for the next try of a request that was at the endpoints `tried`, in this order. Those that are excluded are left out as long
    /// as there is another one, and what was tried comes last. Its connections show `certificate`, which is that of the snapshot that `service`
    /// is of.
    ///
    /// # Errors
    ///
    /// No endpoint has a weight, or all that have one fail their checks.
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
            // No turn is used up, or the next request would begin with the endpoint that this one comes from.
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

    /// A request to `endpoint` failed for `reason`, which says something against the endpoint. It is ejected if too many did, as long as the
    /// service has others.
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
            tracing::warn!(service = %service.id.name, endpoint = %endpoint.label, reason, ?time, "requests failed one after another: the endpoint is ejected");
        }
    }

    /// Whether [`endpoint`](Upstreams::endpoint) would give one that was not tried.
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

    /// The load of a service that has limits or a breaker, as all workers count it.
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

    /// Takes over new addresses of host names, and closes idle connections for which others wait. Called every tenth of a second or so.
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

    /// Closes the connection that stands idle for longest; whether there was one.
    pub fn close_idle(&self) -> bool {
        self.budget.close_oldest()
    }

    /// Forgets services that `snapshot` lacks and closes connections that were idle for too long. Called every second or so.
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
        let speaks_same = |endpoint: &&Rc<Endpoint>| {
            endpoint.protocol() == protocol
                && endpoint.is_secured_by(client.as_ref())
                && endpoint.is_limited() == connections.is_some()
        };
        let known: HashMap<&EndpointId, &Rc<Endpoint>, foldhash::fast::RandomState> = known
            .iter()
            .filter(speaks_same)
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

    /// Takes over another version of the service, or of its certificate. What belongs to an endpoint stays with its address; a service that was made anew
    /// starts with nothing.
    fn follow(
        &mut self,
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        all: &Upstreams,
    ) {
        let shows_same = self.certificate.as_ref().map(Arc::as_ptr) == certificate.map(Arc::as_ptr);
        if Arc::ptr_eq(&self.service, service) && shows_same {
            return;
        }
        let known = if self.service.id == service.id {
            self.endpoints.as_slice()
        } else {
            &[]
        };
        if self.service.spec.health_check().passive != service.spec.health_check().passive {
            known.iter().for_each(|endpoint| endpoint.health().pardon());
        }
        self.replace_by(Runtime::new(service, certificate, known, all));
    }

    /// Takes over what the names of its endpoints lead to now.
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

    /// Returns the weight, priority and handle of each endpoint that has a weight.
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

    /// Returns the ranked endpoints, without the reserve if any listed endpoint is usable.
    ///
    /// This applies to retries too, because another service may have taken over a held address.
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

    /// Returns true if so few endpoints pass their checks that the others get requests too.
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

    /// Tries to connect to an unreachable endpoint, if the time for that has come.
    fn probe(&self, endpoint: &Rc<Endpoint>) {
        // An unlisted and unreachable instance is gone, until the registry lists it again.
        if endpoint.exclusion() != Some(Exclusion::Unreachable)
            || !self.service.is_held(&endpoint.id().address)
        {
            endpoint.probe_if_due(self.service.spec.connect_timeout);
        }
    }

    /// An endpoint for who cannot just take `next`, whose turn it is: it is excluded.
    #[cold]
    fn select(&mut self, mut next: Rc<Endpoint>) -> Option<Rc<Endpoint>> {
        let is_panic = self.is_panic();
        // To skip turns keeps the shares of the others.
        for _ in 0..TURNS_SKIPPED_MAX {
            self.probe(&next);
            if gets_requests(&next, is_panic) {
                return Some(next);
            }
            next = Rc::clone(&self.endpoints[self.robin.pick()?]);
        }
        // Backups have no turns, so they are probed here.
        let lowest = self.ranked().map(|(_, priority, _)| priority).min();
        for (.., backup) in self
            .eligible()
            .filter(|(_, priority, _)| Some(*priority) != lowest)
        {
            self.probe(backup);
        }
        self.select_by_weight(&[])
    }

    /// An endpoint that is not in `tried`, by weight, if there is one.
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
        // But for those that fail their checks, the last endpoint of a service is never left out. The weakest reason counts least, and of several
        // unreachable ones it is the one that worked last.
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
            // Of those that were tried it is the one whose try was longest ago.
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

/// Whether an endpoint gets requests as others do.
fn gets_requests(endpoint: &Endpoint, is_panic: bool) -> bool {
    match endpoint.exclusion() {
        None => true,
        Some(Exclusion::Unhealthy) => is_panic,
        Some(_) => false,
    }
}

/// Whether an endpoint may be chosen if there is none without an exclusion.
fn may_be_chosen(endpoint: &Endpoint, is_panic: bool) -> bool {
    is_panic || endpoint.exclusion() != Some(Exclusion::Unhealthy)
}

/// Why a service has no endpoint for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoEndpoint {
    /// None has a weight.
    None,
    /// All fail their checks.
    Unhealthy,
}

fn is_in(endpoint: &Rc<Endpoint>, list: &[Rc<Endpoint>]) -> bool {
    list.iter().any(|other| Rc::ptr_eq(other, endpoint))
}
