//! One service's endpoints on one worker, its round robin, and the fallbacks for excluded endpoints.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use itertools::{Itertools as _, izip};
use raftgate_model::spec;
use raftgate_table::{Certificate, Service, Snapshot};

use super::outage::Outage;
use super::policy::Tier;
use super::starts::Starts;
use super::zones::Zones;
use super::{Upstreams, key_of};
use crate::addresses::{EndpointId, ResolvedEndpoint, resolve};
use crate::balance::{Points, RoundRobin, choose};
use crate::endpoint::{Connects, Endpoint};
use crate::monitor::health::Exclusion;
use crate::monitor::host_name::HostName;
use crate::overload::ServiceLoad;

/// The maximum number of round-robin turns to skip in search of a usable endpoint. After that, all
/// endpoints are scanned.
const TURNS_SKIPPED_MAX: usize = 4;

/// The runtime state of one service: the service it was built from, and its endpoints and weights
/// in spec order.
#[derive(Debug)]
pub(super) struct Runtime {
    pub(super) service: Arc<Service>,
    certificate: Option<Arc<Certificate>>,
    pub(super) endpoints: Vec<Rc<Endpoint>>,
    pub(super) weights: Vec<u32>,
    pub(super) priorities: Vec<u32>,
    /// The hostnames from which some of the endpoints were resolved.
    pub(super) names: Vec<Arc<HostName>>,
    /// The round robin over the endpoints with the lowest priority value.
    pub(super) robin: RoundRobin,
    pub(super) points: Points,
    /// The endpoints by priority, if the service has `loadBalancing` or is large.
    pub(super) tiers: Vec<Tier>,
    pub(super) starts: Starts,
    pub(super) zones: Option<Box<Zones>>,
    pub(super) outage: Outage,
    pub(super) load: Arc<ServiceLoad>,
}

impl Runtime {
    pub(super) fn new(
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,
        known: &[Rc<Endpoint>],
        all: &Upstreams,
    ) -> Runtime {
        let (mut resolved, names) = resolve(service.endpoints(), &all.registry.names);
        for endpoint in &mut resolved {
            if all
                .marked_for(service.id.name.as_str(), &endpoint.id.address)
                .is_some()
            {
                endpoint.weight = 0;
                endpoint.priority |= spec::Endpoint::UNREADY;
            }
        }
        let load = all.registry.load(&service.id);
        let endpoints = endpoints_for(&resolved, service, certificate, known, all);
        let healths = endpoints.iter().map(|endpoint| endpoint.health());
        all.registry.note_in_use(&service.id, healths);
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
        let mut runtime = Runtime {
            service: Arc::clone(service),
            certificate: certificate.cloned(),
            endpoints,
            weights,
            priorities,
            names,
            robin,
            points,
            tiers: Vec::new(),
            starts: Starts::default(),
            zones: None,
            outage: Outage::default(),
            load,
        };
        if service.spec.load_balancing.is_some() || runtime.is_large() {
            runtime.tiers = runtime.group_by_priority();
        }
        if service.spec.capacity().is_some() {
            let counts = runtime
                .endpoints
                .iter()
                .map(|endpoint| (endpoint.hash(), Arc::clone(&endpoint.health().in_flight)));
            runtime.load.pool().set_endpoints(counts.collect());
        }
        runtime.configure_queue();
        runtime
    }

    /// Applies the limits of the service to its queue. Only the usable endpoints of the best priority get requests.
    pub(super) fn configure_queue(&self) {
        self.load.configure(&self.service.spec, || {
            let is_panic = self.is_panic();
            let usable = self
                .eligible()
                .filter(|(.., endpoint)| gets_requests(endpoint, is_panic));
            usable.min_set_by_key(|(_, priority, _)| *priority).len() as u32
        });
    }

    /// Switches to the version of the service in `snapshot`. Returns false if there is none.
    pub(super) fn follow_table(&mut self, snapshot: &Snapshot, all: &Upstreams) -> bool {
        let table = snapshot.table_of(&self.service.id);
        let present = table
            .service(&self.service.id.name)
            .filter(|service| service.id == self.service.id);
        if let Some(service) = present.filter(|service| !Arc::ptr_eq(service, &self.service))
            && let Ok(certificate) = table.client_certificate(service)
        {
            self.follow(service, certificate, all);
        }
        present.is_some()
    }

    /// Switches to another version of the service or its certificate. Endpoints with the same
    /// address keep their state, unless the service was deleted and recreated.
    pub(super) fn follow(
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

    /// Applies the current addresses of the endpoints' hostnames.
    pub(super) fn resolve_again(&mut self, all: &Upstreams) {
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

    /// Applies the current marks. An unused endpoint may have been replaced, so its idle connections close.
    pub(super) fn rebuild(&mut self, all: &Upstreams) {
        let unused = izip!(&self.weights, &self.endpoints).filter(|(weight, _)| **weight == 0);
        unused.for_each(|(_, endpoint)| endpoint.close_all_idle());
        self.replace_by(Runtime::new(
            &self.service,
            self.certificate.as_ref(),
            &self.endpoints,
            all,
        ));
    }

    fn replace_by(&mut self, mut next: Runtime) {
        next.starts = std::mem::take(&mut self.starts);
        if next.service.spec.slow_start().is_some() {
            let unused = izip!(&self.weights, &self.endpoints).filter(|(weight, _)| **weight == 0);
            let unused: HashSet<_> = unused.map(|(_, endpoint)| Rc::as_ptr(endpoint)).collect();
            let resumed = next
                .ranked()
                .filter(|(.., it)| unused.contains(&Rc::as_ptr(it)));
            resumed.for_each(|(.., endpoint)| endpoint.health().note_recovered());
        }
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
    pub(super) fn weighted(&self) -> impl Iterator<Item = (u32, &Rc<Endpoint>)> {
        self.eligible()
            .map(|(weight, _, endpoint)| (weight, endpoint))
    }

    /// Returns true if so few endpoints pass their checks that the failing endpoints also get
    /// requests (panic mode).
    pub(super) fn is_panic(&self) -> bool {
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
    pub(super) fn probe(&self, endpoint: &Rc<Endpoint>) {
        // An instance that is both unlisted and unreachable is considered gone until the registry
        // lists it again.
        if endpoint.exclusion() != Some(Exclusion::Unreachable)
            || !self.service.is_held(&endpoint.id().address)
        {
            endpoint.probe_if_due(self.service.spec.connect_timeout);
        }
    }

    /// Selects a replacement for the excluded endpoint whose `turn` it is.
    #[cold]
    pub(super) fn select(&mut self, mut turn: usize) -> Option<Rc<Endpoint>> {
        let is_panic = self.is_panic();
        // Skipping turns preserves the shares of the other endpoints.
        for _ in 0..TURNS_SKIPPED_MAX {
            self.probe(&self.endpoints[turn]);
            if gets_requests(&self.endpoints[turn], is_panic) {
                return Some(Rc::clone(&self.endpoints[self.least_open(turn, None)]));
            }
            turn = self.robin.pick()?;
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
    pub(super) fn select_by_weight(&mut self, tried: &[Rc<Endpoint>]) -> Option<Rc<Endpoint>> {
        if let Some(drawn) = self.draw_among_many(tried) {
            return Some(drawn);
        }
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

/// Returns an endpoint for each address. It reuses the `known` ones whose connections still suit the service.
fn endpoints_for(
    resolved: &[ResolvedEndpoint],
    service: &Arc<Service>,
    certificate: Option<&Arc<Certificate>>,
    known: &[Rc<Endpoint>],
    all: &Upstreams,
) -> Vec<Rc<Endpoint>> {
    let protocol = service.spec.protocol;
    let client = service
        .spec
        .tls
        .as_ref()
        .map(|tls| all.clients.client(service, tls, certificate));
    let policy = service.spec.overload.as_ref();
    if policy.is_some() {
        all.limited.borrow_mut().insert(key_of(&service.id));
    } else {
        all.limited.borrow_mut().remove(&key_of(&service.id));
    }
    let load = all.registry.load(&service.id);
    let connections_max = policy.and_then(|policy| policy.limits.max_connections);
    load.limit_connections(connections_max);
    let connections = connections_max.and(Some(&load));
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
        Endpoint::new(
            new,
            protocol,
            client.as_ref(),
            &all.budget,
            &connects,
            all.registry.health(service, &new.id),
            connections.cloned(),
        )
    };
    let endpoints = resolved.iter().map(|new| {
        known
            .get(&new.id)
            .map_or_else(|| make(new), |known| Rc::clone(known))
    });
    endpoints.collect()
}

/// Returns true if the endpoint takes part in normal load balancing.
pub(super) fn gets_requests(endpoint: &Endpoint, is_panic: bool) -> bool {
    match endpoint.exclusion() {
        None => true,
        Some(Exclusion::Unhealthy) => is_panic,
        Some(_) => false,
    }
}

/// Returns true if the endpoint may be used as a fallback when all endpoints are excluded.
pub(super) fn may_be_chosen(endpoint: &Endpoint, is_panic: bool) -> bool {
    is_panic || endpoint.exclusion() != Some(Exclusion::Unhealthy)
}

pub(super) fn is_in(endpoint: &Rc<Endpoint>, list: &[Rc<Endpoint>]) -> bool {
    list.iter().any(|other| Rc::ptr_eq(other, endpoint))
}
