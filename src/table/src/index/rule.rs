//! Compiled rules, routes and services, and the precedence of candidates.

use std::cmp::{Ordering, Reverse};

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use itertools::Itertools as _;
use raftgate_model::refusal::precedes_all;
use raftgate_model::spec::{Endpoint, PathMatchType, RouteMatch, Rule, ServiceSpec};
use raftgate_model::{Kind, Name, ResourceKey, Revision};
use raftgate_observe::RequestMetrics;
use smol_str::SmolStr;

use super::key::ANY_HOST;

/// One compiled rule of a route.
///
/// The field order is fixed. A lookup reads the rule's first match, so that match is placed at the
/// start of the struct, where it lies within one pair of cache lines.
#[derive(Debug, Clone, PartialEq, Eq)]
#[repr(C)]
pub struct CompiledRule {
    /// The rule's matches, filters and backends.
    pub rule: Rule,
    /// The name of the rule's route.
    pub route: Name,
    /// The revision that created the route. The older of two otherwise equal candidates wins.
    pub created_revision: Revision,
    /// The rule's index in the route, starting at 0.
    pub rule_index: u32,
    /// Whether the route is a `GRPCRoute`, which handles only gRPC requests. The flag is stored
    /// here so that requests do not have to read the scope.
    pub is_grpc: bool,
    /// Whether the route does not compile, or the rule is a refusal. The flag is stored here
    /// so that requests do not have to read the scope.
    pub is_unservable: bool,
    /// Whether the rule or its route names any policies.
    pub has_policies: bool,
    pub(crate) recorded: RecordedMinute,
    /// The settings of its route.
    pub scope: Arc<Scope>,
    /// The cached request metrics for the rule's most common case. Without the cache, looking up
    /// the metrics in a table with ten thousand rules would cost three more cache misses.
    pub usual_counter: UsualCounter,
}

/// A cache for a rule's request metrics. It is not part of the rule's value: a clone starts empty,
/// and comparisons ignore it.
#[derive(Debug, Default)]
pub struct UsualCounter(OnceLock<Box<RequestMetrics>>);

impl UsualCounter {
    /// Returns the cached metrics, if they have been set.
    pub fn get(&self) -> Option<&RequestMetrics> {
        self.0.get().map(AsRef::as_ref)
    }

    /// Caches the metrics, unless another thread has already done so.
    pub fn keep(&self, found: RequestMetrics) {
        let _ = self.0.set(Box::new(found));
    }
}

impl Clone for UsualCounter {
    fn clone(&self) -> UsualCounter {
        UsualCounter::default()
    }
}

impl PartialEq for UsualCounter {
    fn eq(&self, _: &UsualCounter) -> bool {
        true
    }
}

impl Eq for UsualCounter {}

/// The last minute in which a rule's request was recorded as a shape, or 0. Like [`UsualCounter`], it
/// is not part of the rule's value.
#[derive(Debug, Default)]
pub(crate) struct RecordedMinute(AtomicU8);

impl Clone for RecordedMinute {
    fn clone(&self) -> RecordedMinute {
        RecordedMinute::default()
    }
}

impl PartialEq for RecordedMinute {
    fn eq(&self, _: &RecordedMinute) -> bool {
        true
    }
}

impl Eq for RecordedMinute {}

impl CompiledRule {
    /// Returns true for the rule's first request in `minute`, which must not be 0.
    #[inline]
    pub fn is_first_in(&self, minute: u8) -> bool {
        let recorded = &self.recorded.0;
        recorded.load(Relaxed) != minute && recorded.swap(minute, Relaxed) != minute
    }

    /// Returns the kind of the rule's route.
    pub fn kind(&self) -> Kind {
        if self.is_grpc {
            Kind::GrpcRoute
        } else {
            Kind::Route
        }
    }

    /// Returns true if the rule matches only gRPC calls.
    pub fn is_grpc(&self) -> bool {
        self.is_grpc
    }

    /// Returns the host patterns of the rule's route. There are none if it matches every host.
    pub fn hostnames(&self) -> impl Iterator<Item = &str> {
        let hostnames = self.scope.hostnames.iter().map(SmolStr::as_str);
        hostnames.filter(|host| *host != ANY_HOST)
    }

    /// Returns the listeners that the rule's route names.
    pub fn listeners(&self) -> &[Box<str>] {
        &self.scope.listeners
    }

    /// Returns true if the rule's route accepts the requests of `listener`.
    pub fn is_bound_to(&self, listener: &str) -> bool {
        let listeners = &self.scope.listeners;
        listeners.is_empty() || listeners.iter().any(|it| **it == *listener)
    }

    /// Returns the reason if this node cannot compile the rule's route, or if a controller could not
    /// translate the rule. Such a rule has no backends, and its requests get a 500 response.
    pub fn unservable(&self) -> Option<&str> {
        match self.is_unservable.then(|| self.scope.error.as_deref())? {
            Some(reason) => Some(reason),
            None => Some(
                "the rule cannot be served; the status or the Events of its Kubernetes object say \
                 why",
            ),
        }
    }
}

/// The settings that all rules of a route share.
#[derive(Debug, PartialEq, Eq)]
pub struct Scope {
    /// The distinct hostnames, or [`ANY_HOST`] for a route without hostnames.
    pub hostnames: Box<[SmolStr]>,
    /// The listeners that the route is bound to. An empty list means all listeners.
    pub(crate) listeners: Box<[Box<str>]>,
    /// The compilation error, if this node cannot serve the route. The box keeps the field small.
    pub(crate) error: Option<Box<SmolStr>>,
    /// Whether the route is derived from an Ingress.
    pub(crate) is_of_ingress: bool,
    /// Whether the route is derived from any Kubernetes object.
    pub(crate) is_managed: bool,
}

/// A route's compiled rules, with the key that is needed to remove them again.
#[derive(Debug, PartialEq, Eq)]
pub struct CompiledRoute {
    /// The route's kind and name.
    pub key: ResourceKey,
    /// The rules. The list is empty if this node cannot parse any of them.
    pub rules: Box<[Arc<CompiledRule>]>,
}

impl CompiledRoute {
    /// Returns each listener that the route names, paired with the route's key. A route that
    /// applies to all listeners names none.
    pub(crate) fn bindings(&self) -> impl Iterator<Item = (&str, ResourceKey)> {
        let listeners = self
            .rules
            .first()
            .into_iter()
            .flat_map(|rule| &rule.scope.listeners);
        listeners.map(|listener| (listener.as_ref(), self.key.clone()))
    }

    /// Returns true if both routes have the same hostnames, listeners, age and compilation error.
    pub(crate) fn claims_same(&self, other: &CompiledRoute) -> bool {
        match (self.rules.first(), other.rules.first()) {
            (Some(one), Some(other)) => {
                one.created_revision == other.created_revision && one.scope == other.scope
            }
            (None, None) => true,
            _ => false,
        }
    }

    /// Reuses the scope of `old`, which must have the same claims. This prevents a route update
    /// from leaving freed allocations behind in the heap.
    pub(crate) fn share_scope(&mut self, old: &CompiledRoute) {
        let Some(scope) = old.rules.first().map(|rule| &rule.scope) else {
            return;
        };
        // The route was just compiled, so its rules are not shared yet.
        self.rules
            .iter_mut()
            .filter_map(Arc::get_mut)
            .for_each(|rule| rule.scope = Arc::clone(scope));
    }

    /// Returns true if the candidates of both routes have the same patterns and precedence. The
    /// routes must have the same claims.
    pub(crate) fn has_same_positions(&self, other: &CompiledRoute) -> bool {
        let same = |one: Candidate, other: Candidate| {
            one == other
                && one.pattern() == other.pattern()
                && one.precedes_all() == other.precedes_all()
        };
        self.candidates()
            .zip_longest(other.candidates())
            .all(|pair| pair.both().is_some_and(|(one, other)| same(one, other)))
    }

    /// Returns the number of regular expressions in the route.
    pub(crate) fn pattern_count(&self) -> usize {
        self.rules
            .iter()
            .map(|rule| rule.rule.pattern_count())
            .sum()
    }

    /// Returns one candidate for each combination of hostname and match.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = Candidate> {
        self.rules.iter().flat_map(Candidate::all_of)
    }
}

/// The identity of a service. A service that is deleted and recreated gets a new identity, so it
/// never inherits runtime state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServiceId {
    /// The service's name.
    pub name: Name,
    /// The revision that created the service.
    pub created_revision: Revision,
}

/// A backend service, as of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The service's identity.
    pub id: ServiceId,
    /// The service's settings and static endpoints.
    pub spec: ServiceSpec,
    /// The static and dynamic endpoints together, or `None` if there are no dynamic ones.
    pub all_endpoints: Option<Arc<[Endpoint]>>,
    /// The sorted addresses of endpoints that the registry no longer lists, but that the removal
    /// guard keeps in use.
    pub held: Box<[String]>,
    /// Whether the service has no endpoints because its registry has not reported a list for it
    /// yet.
    pub awaits_registry: bool,
}

impl Service {
    /// Returns all static and dynamic endpoints.
    pub fn endpoints(&self) -> &[Endpoint] {
        self.all_endpoints
            .as_deref()
            .unwrap_or(&self.spec.endpoints)
    }

    /// Returns true if `address` is in [`held`](Service::held).
    pub fn is_held(&self, address: &str) -> bool {
        self.held
            .binary_search_by(|held| held.as_str().cmp(address))
            .is_ok()
    }
}

/// One match of one rule under one of its route's hostnames.
///
/// Candidates with the same pattern (host, path type and path) are ordered by precedence, and the
/// one that sorts first wins. The order follows Gateway API (HTTPRouteRule `matches`). A route's
/// age is determined by its creation revision, and the position within the route breaks any
/// remaining ties.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// The rule.
    pub rule: Arc<CompiledRule>,
    /// The index of the match in the rule.
    pub match_index: u16,
    pub(crate) host_index: u16,
    /// Whether the route accepts both HTTP and gRPC requests on every listener. If so, a lookup
    /// does not have to read the scope.
    pub(crate) is_unrestricted: bool,
}

impl Candidate {
    /// Returns one candidate for each hostname and match of a rule.
    pub(crate) fn all_of(rule: &Arc<CompiledRule>) -> impl Iterator<Item = Candidate> {
        let is_unrestricted = !rule.is_grpc && rule.scope.listeners.is_empty();
        (0..rule.scope.hostnames.len()).flat_map(move |host| {
            (0..rule.rule.matches.len()).map(move |index| Candidate {
                rule: Arc::clone(rule),
                match_index: index as u16,
                host_index: host as u16,
                is_unrestricted,
            })
        })
    }

    /// Returns the candidate's match.
    pub fn route_match(&self) -> &RouteMatch {
        &self.rule.rule.matches[usize::from(self.match_index)]
    }

    /// Returns the candidate's host pattern.
    pub(crate) fn host(&self) -> &str {
        &self.rule.scope.hostnames[usize::from(self.host_index)]
    }

    /// Returns the match type and path under which the candidate is indexed. A prefix loses its
    /// trailing slash, so `/` becomes the empty prefix, which matches every path.
    pub(crate) fn pattern(&self) -> (PathMatchType, &str) {
        let path = &self.route_match().path;
        match path.match_type {
            PathMatchType::PathPrefix => (
                path.match_type,
                path.value.strip_suffix('/').unwrap_or(&path.value),
            ),
            other => (other, &path.value),
        }
    }

    /// Returns false if the candidate has a regular expression that does not match `path`. The
    /// index checks all other path types.
    pub(crate) fn pattern_matches(&self, path: &str) -> bool {
        self.route_match()
            .path
            .pattern
            .as_ref()
            .is_none_or(|pattern| pattern.matches(path.as_bytes()))
    }

    /// Returns true for a refusal whose original precedence is unknown.
    pub(crate) fn precedes_all(&self) -> bool {
        self.rule.is_unservable
            && self
                .route_match()
                .path
                .pattern
                .as_deref()
                .is_some_and(precedes_all)
    }

    fn rank(&self) -> impl Ord + '_ {
        let conditions = self.route_match();
        let computed = conditions.computed_count();
        (
            // Different expressions are ranked against each other. The longer expression comes
            // first, and for gRPC, the one with the longer service name. For all other path types,
            // only candidates with the same pattern are compared.
            Reverse(
                conditions
                    .path
                    .pattern
                    .as_ref()
                    .map_or((0, 0), |pattern| pattern.lengths()),
            ),
            Reverse(conditions.method.is_some()),
            Reverse(conditions.headers.len() - computed),
            Reverse(conditions.query_params.len()),
            Reverse(computed),
            // A gRPC rule has one more condition than an HTTP rule with the same match.
            Reverse(self.rule.is_grpc),
            self.rule.created_revision,
            &self.rule.route,
            self.rule.rule_index,
            self.match_index,
            self.host_index,
        )
    }
}

impl Ord for Candidate {
    fn cmp(&self, other: &Candidate) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Candidate) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Candidate) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Candidate {}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a million routes, each byte of a rule costs a megabyte.
    #[test]
    fn a_rule_with_its_counts_fits_256_bytes() {
        let counts = 2 * size_of::<usize>();
        assert!(
            size_of::<CompiledRule>() + counts <= 256,
            "{}",
            size_of::<CompiledRule>()
        );
    }
}
