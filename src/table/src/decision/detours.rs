//! Refuses a request that belongs to a guarded rule which cannot take it, if another rule would send it
//! to the same backend without the guard.
//!
//! A gRPC rule cannot take the same call in gRPC-Web or Connect. The rules of a Kubernetes route that
//! has lost its listener cannot take any request.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method};
use imbl::OrdMap;
use raftgate_model::ResourceKey;
use raftgate_model::folding::{lower_case, readings, toggle_last_slash};

use super::{Decision, Facts, Obstacle};
use crate::bypass::{compare_paths, host_specificity};
use crate::guards::folded_candidates;
use crate::index::Index;
use crate::index::accepts;
use crate::index::conditions::first_failure;
use crate::index::rule::{Candidate, CompiledRoute};
use crate::{Matched, RequestView};

/// The `Content-Type` of a gRPC call.
pub const CALL_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// The routes that have lost their listeners, and are stored only for their guards. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub struct Detached {
    /// The routes by key.
    pub routes: OrdMap<ResourceKey, Arc<CompiledRoute>>,
    written: Index,
    folded: Index,
}

impl Detached {
    pub(crate) fn insert(&mut self, route: Arc<CompiledRoute>) {
        route
            .candidates()
            .for_each(|candidate| self.written.insert(candidate));
        let folded = route.rules.iter().flat_map(|rule| folded_candidates(rule));
        folded.for_each(|candidate| self.folded.insert(candidate));
        self.routes.insert(route.key.clone(), route);
    }

    pub(crate) fn remove(&mut self, key: &ResourceKey) -> Option<Arc<CompiledRoute>> {
        let route = self.routes.remove(key)?;
        route
            .candidates()
            .for_each(|candidate| self.written.remove(&candidate));
        let folded = route.rules.iter().flat_map(|rule| folded_candidates(rule));
        folded.for_each(|candidate| self.folded.remove(&candidate));
        Some(route)
    }
}

/// Returns the paths as which a backend may read `path`, starting with itself.
pub fn spellings(path: &str) -> Vec<Cow<'_, str>> {
    let mut all = Vec::new();
    for reading in readings(path).unwrap_or_default() {
        let toggled = toggle_last_slash(&reading.path).map(Cow::Owned);
        for path in [reading.path].into_iter().chain(toggled) {
            let lower = lower_case(&path).into_owned();
            all.extend([path, lower.into()]);
        }
    }
    all.dedup();
    all
}

/// Returns true if a gRPC rule's match on `request` shows that it is a call, and not a page of a site.
fn is_call(candidate: &Candidate, request: &RequestView<'_>) -> bool {
    let names_service = match (&candidate.route_match().path.pattern, candidate.pattern()) {
        (Some(pattern), _) => pattern.literal().len() > 1,
        (None, (_, path)) => !path.starts_with("/{") && !path.is_empty(),
    };
    let media_type = request
        .headers
        .get(CONTENT_TYPE)
        .map(|value| value.as_bytes().to_ascii_lowercase());
    let has_call_type = media_type.is_some_and(|own| {
        own.starts_with(b"application/grpc") || own.starts_with(b"application/connect+")
    });
    let is_name = |name: &str| {
        name.starts_with(|first: char| !first.is_ascii_digit())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let has_call_form = |(service, method): (&str, &str)| {
        // Pages such as `/example.com/about` have that form too.
        let is_page = super::reads(request.method)
            && !request
                .query
                .is_some_and(|query| query.contains("encoding="))
            && !service.contains(char::is_uppercase);
        service.contains('.') && service.split('.').all(is_name) && is_name(method) && !is_page
    };
    let parts = request
        .path
        .strip_prefix('/')
        .and_then(|path| path.split_once('/'));
    names_service || has_call_type || parts.is_some_and(has_call_form)
}

impl Matched {
    /// Returns the same lookup as if `candidate` had won for `path`.
    pub fn rival(&self, candidate: &Candidate, path: &str) -> Matched {
        Matched::new(
            Arc::clone(&self.snapshot),
            Arc::clone(&candidate.rule),
            candidate.match_index.into(),
            self.routes,
            path,
        )
    }

    /// Returns the reason to refuse a request that `own` would send around a guard.
    pub(super) fn detour(
        &self,
        request: &RequestView<'_>,
        own: &Decision<'_>,
    ) -> Option<Obstacle<'_>> {
        let table = &*self.snapshot;
        let has_detached = !table.detached.routes.is_empty();
        let has_calls = table.guards.cover_calls(request.host);
        own.reached().filter(|_| has_detached || has_calls)?;
        let may_be_call = has_calls && !request.is_grpc() && request.method != Method::OPTIONS;
        let headers = may_be_call.then(|| {
            let mut headers = request.headers.clone();
            headers.insert(CONTENT_TYPE, CALL_TYPE);
            headers
        });
        spellings(request.path).iter().find_map(|path| {
            let read = RequestView { path, ..*request };
            let call = headers.as_ref().map(|headers| RequestView {
                method: &Method::POST,
                headers,
                ..read
            });
            let get = (request.method == Method::HEAD).then_some(RequestView {
                method: &Method::GET,
                ..read
            });
            let is_own_path = *path == request.path;
            let forms = [Some(read), get, call];
            let mut forms = forms.iter().flatten().filter(|_| has_detached);
            let detached =
                forms.find_map(|form| self.detached_guard(&read, form, own, is_own_path));
            detached.or_else(|| self.call_guard(&read, &call?, own))
        })
    }

    fn call_guard(
        &self,
        request: &RequestView<'_>,
        call: &RequestView<'_>,
        own: &Decision<'_>,
    ) -> Option<Obstacle<'_>> {
        let table = &*self.snapshot;
        let check = |candidate: &Candidate| {
            let other = (candidate.rule.is_grpc && is_call(candidate, request))
                .then(|| self.rival(candidate, call.path))?;
            if other.rule.rule.backend_refs.is_empty() {
                return self.skipped_guard(
                    &own.policies,
                    &other.policies_for(call, &Facts::default(), None),
                );
            }
            self.way_around(own, &other, call)
        };
        table.check_winners(self.routes, call, |winner| {
            Some(Obstacle::GuardedCall(&winner.rule, check(winner)?))
        })
    }

    /// Checks the first rule of each detached route that matches this `form` of the request.
    fn detached_guard(
        &self,
        request: &RequestView<'_>,
        form: &RequestView<'_>,
        own: &Decision<'_>,
        is_own_path: bool,
    ) -> Option<Obstacle<'_>> {
        let detached = &self.snapshot.detached;
        let is_as_call = form.is_grpc() && !request.is_grpc();
        let is_ours = is_own_path
            || accepts(&self.route_match().path, form.path)
            || toggle_last_slash(form.path)
                .is_some_and(|path| accepts(&self.route_match().path, &path));
        // A more specific rule had the request before the route was detached, too.
        let precedes = |other: &Candidate| {
            let by_host = host_specificity(&other.rule, form.host)
                .cmp(&host_specificity(&self.rule, form.host));
            is_ours
                && by_host
                    .then(compare_paths(
                        &self.route_match().path,
                        &other.route_match().path,
                    ))
                    .is_lt()
        };
        [&detached.written, &detached.folded]
            .into_iter()
            .find_map(|index| {
                let mut seen = Vec::new();
                let found = index.walk(form.host, form.path, &mut |candidate| {
                    let rule = &*candidate.rule;
                    let is_match = first_failure(candidate, form).is_none()
                        && (!is_as_call || (rule.is_grpc && is_call(candidate, request)));
                    if !is_match || seen.contains(&&rule.route) || precedes(candidate) {
                        return ControlFlow::Continue(());
                    }
                    seen.push(&rule.route);
                    let policy = self.way_around(own, &self.rival(candidate, form.path), form);
                    policy.map_or(ControlFlow::Continue(()), |policy| {
                        ControlFlow::Break(Obstacle::Detached(rule, policy))
                    })
                });
                found.break_value()
            })
    }
}
