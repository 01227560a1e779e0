//! Detects requests that could bypass a guard because a backend interprets their path differently.
//!
//! Each possible interpretation ("reading") of the path ([`raftgate_model::folding`]) is looked up as
//! written and in lower case, with and without a trailing slash. A rule found this way counts only
//! if it takes precedence over the matched rule, whose own path is folded in the same way. A rule
//! that explicitly names a particular spelling therefore still handles requests with that spelling.

use std::cmp::Ordering;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use http::Method;
use raftgate_model::Name;
use raftgate_model::folding::{
    Folding, READINGS_MAX, Reading, lower_case, readings, toggle_last_slash,
};
use raftgate_model::spec::{BackendRef, Files, Filter, PathMatch, PathMatchType};

use super::index::conditions::RequestView;
use super::index::key::{HostPattern, depth, suffixes};
use super::index::rule::{Candidate, CompiledRule};
use super::index::shard::fits;
use super::request::Matched;
use crate::{Service, aliases};

/// The reason why a request's path is ambiguous.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bypass {
    /// Another reading of the path has a guard that the matched rule lacks.
    Guarded {
        /// The other reading.
        path: String,
        /// The route that matches it.
        route: Name,
        /// The index of the rule in that route.
        rule: u32,
        /// The policy with the guard, or `None` if the rule cannot be served.
        policy: Option<Name>,
    },
    /// The rule rewrites the path, and a hidden `..` could escape the rewritten prefix.
    LeavesRewrite,
    /// The path has too many possible readings to check.
    TooManyReadings,
}

impl fmt::Display for Bypass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, route, rule, policy) = match self {
            Bypass::Guarded {
                path,
                route,
                rule,
                policy,
            } => (path, route, rule, policy),
            Bypass::LeavesRewrite => {
                return write!(
                    f,
                    "backends may read `..` in the path, which would leave the rewritten path"
                );
            }
            Bypass::TooManyReadings => {
                return write!(
                    f,
                    "backends may read the path in more than {READINGS_MAX} ways"
                );
            }
        };
        write!(
            f,
            "backends may read the request as {path}, which rule {rule} of route {route} "
        )?;
        match policy {
            Some(policy) => write!(f, "guards with policy {policy}"),
            None => write!(f, "matches; that rule cannot be served"),
        }
    }
}

impl Matched {
    /// Returns true if the rules that match a request for `host` may have different guards.
    pub fn is_on_guarded_host(&self, host: &str) -> bool {
        self.snapshot.guards.cover(host)
    }

    /// Checks whether `request`, which matched this rule, could bypass the guard of another rule.
    pub fn bypass(&self, request: &RequestView<'_>) -> Option<Bypass> {
        let reaches_backend = !self.rule.rule.backend_refs.is_empty();
        if !reaches_backend
            || !request.path.starts_with('/')
            || !self.is_on_guarded_host(request.host)
        {
            return None;
        }
        let Some(readings) = readings(request.path) else {
            return Some(Bypass::TooManyReadings);
        };
        let climbs = |reading: &Reading<'_>| reading.path.split('/').any(|element| element == "..");
        if readings.len() > 1 && self.rewrites_path() && readings.iter().any(climbs) {
            return Some(Bypass::LeavesRewrite);
        }
        if request.method == Method::HEAD
            && self.route_match().method.is_none()
            && let Some(bypass) = self.bypass_as_get(request)
        {
            return Some(bypass);
        }
        let last_slash_matters = self.snapshot.index.has_more_than_prefixes(request.host);
        readings.iter().find_map(|reading| {
            let search = Search {
                matched: self,
                request,
                own_path: self.own_path(reading),
            };
            let toggled = last_slash_matters
                .then(|| toggle_last_slash(&reading.path))
                .flatten();
            search
                .in_any_case(&reading.path)
                .or_else(|| search.in_any_case(&toggled?))
        })
    }

    /// Checks a HEAD request as if it were a GET, because backends serve both methods with the same
    /// handler.
    fn bypass_as_get(&self, head_request: &RequestView<'_>) -> Option<Bypass> {
        let request = &RequestView {
            method: &Method::GET,
            ..*head_request
        };
        let search = Search {
            matched: self,
            request,
            own_path: None,
        };
        let direct = self.snapshot.check_winners(self.routes, request, |winner| {
            search.bypassed(winner, &format!("GET {}", request.path))
        });
        direct.or_else(|| {
            self.snapshot
                .winner(self.routes, request)
                .and_then(|_| self.bypass(request))
        })
    }

    /// Returns a guard that only another path of the same file has. A rule counts if it names that
    /// path, and leads to one of `services`.
    pub fn guarded_alias(
        &self,
        request: &RequestView<'_>,
        files: &Files,
        services: &[&Service],
    ) -> Option<Bypass> {
        let check = |other: &Candidate, path: &String| {
            let names_alias = match other.pattern() {
                (PathMatchType::Exact, _) => true,
                _ if files.extensions.is_empty() => false,
                (PathMatchType::PathPrefix, prefix) => prefix == without_last_slash(path),
                _ => true,
            };
            let is_own = |backend: &BackendRef| {
                services
                    .iter()
                    .any(|service| service.id.name == backend.name)
            };
            // The guards of the rule's own fallback do not apply to its files under any path.
            let is_same_rule = Arc::ptr_eq(&other.rule, &self.rule);
            if !names_alias || is_same_rule || !other.rule.rule.backend_refs.iter().any(is_own) {
                return None;
            }
            Some(Bypass::Guarded {
                policy: Some(self.lacking_guard(&other.rule, request.listener)?),
                path: path.clone(),
                route: other.rule.route.clone(),
                rule: other.rule.rule_index,
            })
        };
        aliases::of(request.path, files).iter().find_map(|path| {
            self.snapshot
                .check_winners(self.routes, &RequestView { path, ..*request }, |other| {
                    check(other, path)
                })
        })
    }

    /// Returns a guard that applies to at least one request for `other`, but not to every request
    /// for this rule.
    pub fn lacking_guard(&self, other: &CompiledRule, listener: &str) -> Option<Name> {
        let snapshot = &self.snapshot;
        let own_chains = snapshot.policy_chains(&self.rule, listener);
        let is_passed = |name: &Name| {
            own_chains.iter().all(|chain| {
                chain
                    .iter()
                    .any(|own| own.name == *name && snapshot.can_refuse(own))
            })
        };
        let others = snapshot
            .policy_chains(other, listener)
            .into_iter()
            .flatten();
        others
            .filter(|attached| snapshot.can_refuse(attached))
            .filter(|attached| {
                !attached
                    .spec()
                    .is_some_and(|sections| sections.hides_nothing())
            })
            .map(|attached| attached.name)
            .find(|name| !is_passed(name))
    }

    /// Returns true if both rules are from Ingresses, and have no Kubernetes Service in common. ingress-nginx
    /// serves such a request, and it cannot reach the guarded backend.
    fn leads_to_other_services(&self, other: &CompiledRule, path: &str) -> bool {
        // nginx merges slashes and decodes escapes before it matches, so it may apply the guard.
        if path.contains('%') || path.contains("//") {
            return false;
        }
        let services = |rule: &CompiledRule| -> Option<Vec<&str>> {
            let without_port = |it: &BackendRef| {
                let discovery = self.snapshot.service(&it.name)?.spec.discovery.as_ref()?;
                discovery.service.as_deref()?.split(':').next()
            };
            let is_known = rule.scope.is_of_ingress
                && (!rule.rule.backend_refs.is_empty() || rule.rule.is_not_found());
            is_known.then(|| rule.rule.backend_refs.iter().map(without_port).collect())?
        };
        let both = services(&self.rule).zip(services(other));
        both.is_some_and(|(own, others)| !own.iter().any(|it| others.contains(it)))
    }

    fn rewrites_path(&self) -> bool {
        let rule = &self.rule.rule;
        let mut filters = rule.filters.iter().chain(
            rule.backend_refs
                .iter()
                .flat_map(|backend| &backend.filters),
        );
        filters
            .any(|filter| matches!(filter, Filter::UrlRewrite(rewrite) if rewrite.path.is_some()))
    }

    /// Returns the rule's own path, folded like `reading`, if it still matches that reading.
    fn own_path(&self, reading: &Reading<'_>) -> Option<PathMatch> {
        let written = &self.route_match().path;
        if reading.folding == Folding::NONE {
            return Some(written.clone());
        }
        let folded = reading.folding.apply(&written.value);
        let still_matches = match (&written.pattern, written.match_type) {
            (Some(pattern), _) => {
                let names_the_spelling =
                    *folded != *written.value && !reading.folding.resolves_dots();
                names_the_spelling || pattern.matches(reading.path.as_bytes())
            }
            (None, PathMatchType::PathTemplate) => fits(&folded, &reading.path),
            (None, PathMatchType::PathPrefix) => {
                let rest = reading.path.strip_prefix(without_last_slash(&folded));
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            (None, _) => true,
        };
        still_matches.then(|| PathMatch {
            value: folded.as_ref().into(),
            ..written.clone()
        })
    }
}

/// The search for guarded rules under one reading of a request's path.
struct Search<'a> {
    matched: &'a Matched,
    request: &'a RequestView<'a>,
    /// The folded path of the matched rule, or `None` if the reading no longer matches that rule.
    own_path: Option<PathMatch>,
}

impl Search<'_> {
    fn in_any_case(&self, path: &str) -> Option<Bypass> {
        let lower = lower_case(path);
        self.among_written_rules(path)
            .or_else(|| {
                (lower != path)
                    .then(|| self.among_written_rules(&lower))
                    .flatten()
            })
            .or_else(|| self.among_folded_rules(&lower))
    }

    fn among_written_rules(&self, path: &str) -> Option<Bypass> {
        if path == self.request.path {
            return None;
        }
        let request = RequestView {
            path,
            ..*self.request
        };
        self.matched
            .snapshot
            .check_winners(self.matched.routes, &request, |winner| {
                self.bypassed(winner, path)
            })
    }

    /// Checks every folded rule that matches, because they may represent different spellings.
    fn among_folded_rules(&self, path: &str) -> Option<Bypass> {
        let snapshot = &self.matched.snapshot;
        let found = snapshot
            .guards
            .folded_rules
            .walk(self.request.host, path, &mut |candidate| {
                if snapshot
                    .failure(candidate, self.matched.routes, self.request)
                    .is_some()
                {
                    return ControlFlow::Continue(());
                }
                self.bypassed(candidate, path)
                    .map_or(ControlFlow::Continue(()), ControlFlow::Break)
            });
        found.break_value()
    }

    fn bypassed(&self, other: &Candidate, path: &str) -> Option<Bypass> {
        if Arc::ptr_eq(&other.rule, &self.matched.rule) || !self.yields_to(other) {
            return None;
        }
        let rule = &other.rule;
        let snapshot = &self.matched.snapshot;
        let policy = if snapshot
            .unservable_on(rule, self.request.listener)
            .is_some()
        {
            None
        } else if self
            .matched
            .leads_to_other_services(rule, self.request.path)
        {
            return None;
        } else {
            Some(self.matched.lacking_guard(rule, self.request.listener)?)
        };
        Some(Bypass::Guarded {
            path: path.to_owned(),
            route: rule.route.clone(),
            rule: rule.rule_index,
            policy,
        })
    }

    /// Returns true if `other` takes precedence over the matched rule based on host and path.
    fn yields_to(&self, other: &Candidate) -> bool {
        let Some(own_path) = &self.own_path else {
            return true;
        };
        let host = self.request.host;
        let by_host =
            host_specificity(&self.matched.rule, host).cmp(&host_specificity(&other.rule, host));
        by_host
            .then(false.cmp(&other.precedes_all()))
            .then_with(|| compare_paths(&other.route_match().path, own_path))
            .is_lt()
    }
}

/// Returns the rank of the rule's most specific host pattern that matches `host`. A higher rank
/// takes precedence.
pub fn host_specificity(rule: &CompiledRule, host: &str) -> usize {
    let ranks = rule
        .scope
        .hostnames
        .iter()
        .map(|hostname| match HostPattern::parse(hostname) {
            HostPattern::Exact(name) if name == host => usize::MAX,
            HostPattern::Wildcard(name) if suffixes(host).any(|(_, suffix)| suffix == name) => {
                name.len()
            }
            _ => 0,
        });
    ranks.max().unwrap_or(0)
}

/// Orders two paths that match the same request. The path that sorts first takes precedence.
pub(super) fn compare_paths(other: &PathMatch, own: &PathMatch) -> Ordering {
    other
        .match_type
        .cmp(&own.match_type)
        .then_with(|| match (&other.pattern, &own.pattern) {
            // If two expressions have the same length, either may win, so assume that `other` does.
            (Some(other), Some(own)) if !other.text().eq_ignore_ascii_case(own.text()) => {
                own.lengths().cmp(&other.lengths()).then(Ordering::Less)
            }
            _ if own.match_type == PathMatchType::PathTemplate => {
                element_ranks(&other.value).cmp(element_ranks(&own.value))
            }
            _ if own.match_type == PathMatchType::PathPrefix => {
                depth(without_last_slash(&own.value)).cmp(&depth(without_last_slash(&other.value)))
            }
            _ => Ordering::Equal,
        })
}

/// Ranks each element of a template: literals first, then parameters, then rest parameters.
fn element_ranks(template: &str) -> impl Iterator<Item = u8> {
    let elements = without_last_slash(template).split('/');
    elements.map(|element| u8::from(element.starts_with('{')) + u8::from(element.starts_with("{*")))
}

fn without_last_slash(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}
