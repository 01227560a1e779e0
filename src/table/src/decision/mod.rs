//! Decides how a request ends. [`Matched::resolve`] is the only place that does.
//!
//! ```text
//! request -> Snapshot::answer_among -> Matched::resolve -> the policies, and one Ending
//! ```
//!
//! The proxy executes a [`Decision`], `explain` prints it, `impact` compares two, and `witness`
//! examines many. Whatever is random or needs the disk is an input, in [`Facts`]. The decision lists
//! the guards, but does not evaluate them. It allocates only for a request that has policies.
//!
//! | module | purpose |
//! |---|---|
//! | `obstacle` | lists the reasons for a refusal |
//! | `literal` | applies `literalPath` |
//! | `places` | applies `appliesTo` |
//! | `protection` | compares the guards and the backends of two rules of one table |
//! | `detours` | refuses a request that belongs to a guarded rule which cannot take it |

mod detours;
mod literal;
mod obstacle;
mod places;
mod protection;

use std::borrow::Cow;
use std::sync::Arc;

use http::Method;
use http::header::{ACCEPT, CONTENT_LENGTH};
use itertools::Itertools as _;
use raftgate_model::Name;
use raftgate_model::accept::prefers_html;
use raftgate_model::path::{check_slashes, has_dot_segment};
use raftgate_model::spec::{BackendRef, Failover, Files, Filter, PathModifier, RequestRedirect};

pub use self::detours::{CALL_TYPE, Detached, spellings};
pub use self::obstacle::Obstacle;

use crate::preflight::is_preflight;
use crate::rewrite::url_rewrite;
use crate::{
    AttachedPolicy, Bypass, Certificate, FALLBACK_CHAIN_MAX, Matched, RequestView, Service,
};

/// The inputs of a decision, in addition to the parts of the request that rules match.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts<'r> {
    /// The path as the client has sent it, if that is not the normalised one.
    pub sent_path: Option<&'r str>,
    /// Whether the path has a `%2F` that is forwarded only if its decoded form is safe.
    pub has_checked_slash: bool,
    /// The listener's limit for a body.
    pub body_bytes_max: Option<u64>,
    /// The index of the backend that the weights or the session have chosen.
    pub backend: Option<usize>,
    /// The number of services that have lacked the file, or have failed.
    pub passed: usize,
    /// Whether this is a connection to a TCP or TLS listener.
    pub is_connection: bool,
}

/// The way of one request through the gateway.
#[derive(Debug)]
pub struct Decision<'t> {
    /// The attached policies, closest first. Those whose place the request is outside are switched off.
    pub policies: Vec<AttachedPolicy>,
    /// Whether the guards come before the ending. Otherwise the policies only shape the response.
    pub meets_guards: bool,
    /// Whether other paths of the host may have other guards.
    pub is_path_sensitive: bool,
    /// The chosen service, if it can be used.
    pub target: Option<Target<'t>>,
    /// The end of a request that no guard stops. The section `respond` is such a guard.
    pub ending: Ending<'t>,
}

/// The end of a request.
#[derive(Debug)]
pub enum Ending<'t> {
    /// The gateway responds with an error.
    Refused(Box<Obstacle<'t>>),
    /// The gateway responds to a CORS preflight.
    Preflight,
    /// The gateway responds with the redirect of the rule or the backend.
    Redirect(&'t RequestRedirect),
    /// The gateway redirects a browser to the path with a slash, so that relative links keep the prefix.
    AddsSlash,
    /// The target's files respond.
    Files(&'t Files),
    /// One of the target's endpoints responds.
    Endpoints,
}

/// The service that gets a request.
#[derive(Debug, Clone, Copy)]
pub struct Target<'t> {
    /// The rule's backend, which names the first service.
    pub reference: &'t BackendRef,
    /// The service.
    pub service: &'t Arc<Service>,

    /// The client certificate for the service's endpoints.
    pub certificate: Option<&'t Arc<Certificate>>,
    /// The number of services that have passed the request on.
    pub passed: usize,
    /// Whether the endpoints of one of those have failed.
    pub has_failed_over: bool,
}

impl<'t> From<Obstacle<'t>> for Ending<'t> {
    #[cold]
    fn from(obstacle: Obstacle<'t>) -> Ending<'t> {
        Ending::Refused(Box::new(obstacle))
    }
}

impl<'t> Decision<'t> {
    fn before_guards(ending: Ending<'t>, policies: Vec<AttachedPolicy>) -> Decision<'t> {
        Decision {
            policies,
            meets_guards: false,
            is_path_sensitive: false,
            target: None,
            ending,
        }
    }

    /// Returns the reason if the ending is a refusal.
    pub fn obstacle(&self) -> Option<&Obstacle<'t>> {
        match &self.ending {
            Ending::Refused(obstacle) => Some(obstacle),
            _ => None,
        }
    }

    /// Returns the target if it gets the requests that pass the guards.
    pub fn reached(&self) -> Option<Target<'t>> {
        self.target
            .filter(|_| matches!(self.ending, Ending::Files(_) | Ending::Endpoints))
    }

    /// Returns the fallback of the endpoints that get the request.
    #[inline]
    pub fn failover(&self) -> Option<&'t Failover> {
        self.target?
            .service
            .spec
            .failover
            .as_deref()
            .filter(|_| matches!(self.ending, Ending::Endpoints))
    }

    /// Returns the target's files, if a missing one leads to another service and another decision.
    #[inline]
    pub fn files_with_fallback(&self) -> Option<&'t Files> {
        let spec = &self.target?.service.spec;
        spec.fallback_service().and(spec.files.as_deref())
    }
}

impl Matched {
    /// Decides how `request`, which has matched this rule, ends.
    #[inline]
    pub fn resolve(&self, request: &RequestView<'_>, facts: &Facts<'_>) -> Decision<'_> {
        let is_on_guarded_host = !facts.is_connection && self.is_on_guarded_host(request.host);
        if let Err(obstacle) = self.check_match(request, facts, is_on_guarded_host) {
            return Decision::before_guards(obstacle.into(), Vec::new());
        }
        if let Some(ending) = self.ending_of_rule(request, facts) {
            return Decision::before_guards(ending, self.policies_for(request, facts, None));
        }
        let (target, ending) = match self.target(request, facts) {
            Ok(target) => (
                Some(target),
                self.ending_at(&target, request, is_on_guarded_host),
            ),
            Err(obstacle) => (None, obstacle.into()),
        };
        let mut decision = Decision {
            policies: Vec::new(),
            meets_guards: true,
            is_path_sensitive: is_on_guarded_host,
            target,
            ending,
        };
        let has_policies =
            |target: Target<'_>| target.passed > 0 || !target.service.spec.policies.is_empty();
        if self.has_policies() || target.is_some_and(has_policies) {
            self.add_policies(&mut decision, request, facts);
        }
        if is_on_guarded_host && let Some(obstacle) = self.detour(request, &decision) {
            decision.meets_guards = false;
            decision.ending = obstacle.into();
        }
        if self.has_literal_path() && !self.keeps_all_readings(request, facts, &decision) {
            return Decision::before_guards(Obstacle::Literal.into(), Vec::new());
        }
        decision
    }

    /// Returns the decisions for each backend that can be chosen, and for each of its fallbacks.
    pub fn resolve_all(&self, request: &RequestView<'_>, facts: &Facts<'_>) -> Vec<Choice<'_>> {
        let rule = &self.rule.rule;
        let total: u32 = rule.backend_refs.iter().map(|backend| backend.weight).sum();
        // Existing sessions also reach a backend without a weight.
        let weights = rule
            .backend_refs
            .iter()
            .map(|backend| backend.weight)
            .enumerate();
        let possible =
            weights.filter(|(_, weight)| *weight > 0 || rule.session_persistence().is_some());
        let shares = possible
            .map(|(index, weight)| (Some(index), f64::from(weight) / f64::from(total.max(1))));
        let choice = |(backend, share)| {
            let resolve = |passed| {
                self.resolve(
                    request,
                    &Facts {
                        backend,
                        passed,
                        ..*facts
                    },
                )
            };
            let next = |decision: &Decision<'_>| {
                let may_pass = decision.files_with_fallback().is_some()
                    || (decision.failover().is_some() && !facts.is_connection);
                Some(resolve(decision.target.filter(|_| may_pass)?.passed + 1))
            };
            Choice {
                share,
                decisions: std::iter::successors(Some(resolve(0)), next).collect(),
            }
        };
        shares
            .chain((total == 0).then_some((None, 1.0)))
            .map(choice)
            .collect()
    }

    /// Returns the path that `target` gets for a normalised path, unless a script changes it.
    pub fn path_for<'a>(&'a self, target: &Target<'a>, path: &'a str) -> Cow<'a, str> {
        let mut lists = self.filter_lists(Some(target));
        let first = lists
            .find_map(|filters| self.rewritten_path(filters, path))
            .unwrap_or(path.into());
        self.prefixes_to(target)
            .into_iter()
            .fold(first, |path, failover| {
                failover.path_for(&path).map_or(path, Cow::Owned)
            })
    }

    /// Returns the fallbacks on the way to `target` that replace a prefix.
    pub fn prefixes_to(&self, target: &Target<'_>) -> Vec<&Failover> {
        if target.passed == 0 {
            return Vec::new();
        }
        let passed = self.services_to(target).into_iter().take(target.passed);
        passed
            .filter_map(|service| service.spec.fallback_with_prefix())
            .collect()
    }

    /// Returns the filters of the backend, and those of the rule, which they override.
    fn filter_lists<'a>(
        &'a self,
        target: Option<&Target<'a>>,
    ) -> impl Iterator<Item = &'a [Filter]> + use<'a> {
        let of_backend = target.map(|target| &*target.reference.filters);
        of_backend.into_iter().chain([&*self.rule.rule.filters])
    }

    /// Returns the services that a request passes on its way to `target`, including that one.
    pub fn services_to(&self, target: &Target<'_>) -> Vec<&Service> {
        let first = self.snapshot.service(&target.reference.name);
        let all = first
            .into_iter()
            .flat_map(|first| self.snapshot.with_fallbacks(first));
        all.take(target.passed + 1).collect()
    }

    /// Checks that the rule can be served, and that no backend reads the path as another rule's.
    #[inline]
    fn check_match(
        &self,
        request: &RequestView<'_>,
        facts: &Facts<'_>,
        is_on_guarded_host: bool,
    ) -> Result<(), Obstacle<'_>> {
        if let Some(reason) = self.rule.unservable() {
            return Err(Obstacle::Unservable(&self.rule.route, reason));
        }
        if facts.has_checked_slash && !self.has_literal_path() {
            check_slashes(request.path).map_err(Obstacle::Slash)?;
        }
        if facts.has_checked_slash && self.leads_elsewhere(request) {
            return Err(Obstacle::EscapedSlash(self.foreign_reading(request)));
        }
        let preserves_path = self.rule.rule.preserves_path() && !self.has_literal_path();
        if preserves_path && has_dot_segment(facts.sent_path.unwrap_or(request.path)) {
            return Err(Obstacle::PreservedDots);
        }
        if is_on_guarded_host && let Some(bypass) = self.bypass(request) {
            return Err(Obstacle::Ambiguous(bypass));
        }
        Ok(())
    }

    /// Returns an ending that depends on neither the backend nor the guards.
    #[inline]
    fn ending_of_rule(&self, request: &RequestView<'_>, facts: &Facts<'_>) -> Option<Ending<'_>> {
        let rule = &self.rule.rule;
        if exceeds(request, rule.max_request_body().or(facts.body_bytes_max)) {
            return Some(Obstacle::TooLarge.into());
        }
        rule.filters.first()?;
        let redirect = redirect(&rule.filters);
        let has_cors = || {
            rule.filters
                .iter()
                .any(|filter| matches!(filter, Filter::Cors(_)))
                || (redirect.is_some() && has_cors(&self.policies_for(request, facts, None)))
        };
        if is_preflight(request) && has_cors() {
            return Some(Ending::Preflight);
        }
        redirect.map(Ending::Redirect)
    }

    #[inline]
    fn target(
        &self,
        request: &RequestView<'_>,
        facts: &Facts<'_>,
    ) -> Result<Target<'_>, Obstacle<'_>> {
        let references = &self.rule.rule.backend_refs;
        let Some(reference) = facts.backend.and_then(|index| references.get(index)) else {
            return Err(match &references[..] {
                _ if self.rule.rule.is_not_found() => Obstacle::NotFound,
                [] => Obstacle::Unservable(&self.rule.route, "the rule has no backends"),
                _ => Obstacle::Unservable(&self.rule.route, "no backend has a weight"),
            });
        };
        let table = &*self.snapshot;
        let mut name: &Name = &reference.name;
        let mut has_failed_over = false;
        for passed in 0..FALLBACK_CHAIN_MAX {
            let Some(service) = table.service(name) else {
                return Err(Obstacle::MissingService(name));
            };
            if self.rule.is_grpc && !service.spec.protocol.carries_grpc() {
                return Err(Obstacle::NoGrpc(name));
            }
            let certificate = table
                .client_certificate(service)
                .map_err(|missing| Obstacle::MissingCertificate(name, missing))?;
            let spec = &service.spec;
            if spec.protocol.is_stream() && !facts.is_connection {
                return Err(Obstacle::OnlyConnections(name));
            }
            match spec.fallback_service() {
                Some(next)
                    if passed < facts.passed
                        || (!reads(request.method) && spec.files.is_some()) =>
                {
                    name = next;
                    has_failed_over |= spec.failover.is_some();
                }
                _ => {
                    return Ok(Target {
                        reference,
                        service,
                        certificate,
                        passed,
                        has_failed_over,
                    });
                }
            }
        }
        Err(Obstacle::TooManyFallbacks(name))
    }

    #[inline]
    fn ending_at<'t>(
        &'t self,
        target: &Target<'t>,
        request: &RequestView<'_>,
        is_on_guarded_host: bool,
    ) -> Ending<'t> {
        let has_filters =
            !self.rule.rule.filters.is_empty() || !target.reference.filters.is_empty();
        if has_filters && let Some(ending) = self.ending_of_filters(target, request) {
            return ending;
        }
        let Some(files) = target.service.spec.files.as_deref() else {
            return Ending::Endpoints;
        };
        if !reads(request.method) {
            return Obstacle::FileMethod.into();
        }
        let alias = is_on_guarded_host
            .then(|| self.guarded_alias(request, files, &self.services_to(target)));
        alias.flatten().map_or(Ending::Files(files), |bypass| {
            Obstacle::Ambiguous(bypass).into()
        })
    }

    fn ending_of_filters<'t>(
        &'t self,
        target: &Target<'t>,
        request: &RequestView<'_>,
    ) -> Option<Ending<'t>> {
        if let Some(redirect) = redirect(&target.reference.filters) {
            return Some(Ending::Redirect(redirect));
        }
        let lists = || self.filter_lists(Some(target));
        let rewrite = lists()
            .filter_map(url_rewrite)
            .find(|rewrite| rewrite.path.is_some())?;
        let matched = &self.route_match().path;
        let is_root = rewrite.restore_prefix
            && request.path == matched.value.trim_end_matches('/')
            && matches!(&rewrite.path,
                Some(PathModifier::ReplacePrefixMatch(new)) if new.trim_end_matches('/').is_empty());
        if is_root && request.method == Method::GET && prefers_html(request.headers.get(ACCEPT)) {
            return Some(Ending::AddsSlash);
        }
        // A group can capture a part of an element, as in `/files../secret` for `/files(.*)`.
        let mut paths = lists().filter_map(|filters| self.rewritten_path(filters, request.path));
        let leaves = matched.pattern.is_some() && paths.any(|path| has_dot_segment(&path));
        leaves.then(|| Obstacle::Ambiguous(Bypass::LeavesRewrite).into())
    }

    /// Adds the policies, which can end a request by `cors` or `limits`.
    fn add_policies<'t>(
        &'t self,
        decision: &mut Decision<'t>,
        request: &RequestView<'_>,
        facts: &Facts<'_>,
    ) {
        let table = &self.snapshot;
        let policies = self.policies_for(request, facts, decision.target.as_ref());
        if is_preflight(request) && has_cors(&policies) {
            decision.meets_guards = false;
            decision.ending = Ending::Preflight;
        } else if exceeds(request, table.body_limit(&policies)) {
            decision.ending = Obstacle::TooLarge.into();
        }
        decision.is_path_sensitive |= policies.iter().any(AttachedPolicy::is_outside);
        decision.policies = policies;
    }
}

/// The ways of the requests for which one backend is chosen.
#[derive(Debug)]
pub struct Choice<'t> {
    /// The backend's share of new requests, from 0 to 1.
    pub share: f64,
    /// The decision for its service, followed by that for each fallback. Never empty.
    pub decisions: Vec<Decision<'t>>,
}

impl<'t> Choice<'t> {
    /// Returns the decisions that requests meet while all endpoints work.
    pub fn usual(&self) -> Vec<&Decision<'t>> {
        let is_empty = |target: Target<'_>| {
            target
                .service
                .endpoints()
                .iter()
                .all(|endpoint| endpoint.weight == 0)
        };
        let is_skipped = |decision: &Decision<'_>| {
            self.decisions.len() > 1
                && decision.failover().is_some()
                && decision.target.is_some_and(is_empty)
        };
        let met = self
            .decisions
            .iter()
            .filter(|decision| !is_skipped(decision));
        met.take_while_inclusive(|decision| decision.failover().is_none())
            .collect()
    }
}

impl Target<'_> {
    /// Returns true if `Host` is the endpoint's address, whatever the filters say.
    pub fn fixes_host(&self) -> bool {
        let spec = &self.service.spec;
        spec.credentials.is_some() || (spec.sends_endpoint_host && self.has_failed_over)
    }
}

fn reads(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

fn redirect(filters: &[Filter]) -> Option<&RequestRedirect> {
    filters.iter().find_map(|filter| match filter {
        Filter::RequestRedirect(redirect) => Some(redirect),
        _ => None,
    })
}

fn has_cors(policies: &[AttachedPolicy]) -> bool {
    let mut specs = policies.iter().filter_map(AttachedPolicy::spec);
    specs.any(|spec| spec.cors.is_some())
}

/// Returns true if a request declares a body that is larger than `limit`.
#[inline]
fn exceeds(request: &RequestView<'_>, limit: Option<u64>) -> bool {
    limit.is_some() && declared_length(request) > limit
}

pub(crate) fn declared_length(request: &RequestView<'_>) -> Option<u64> {
    request
        .headers
        .get(CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}
