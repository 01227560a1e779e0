//! Finds the TCP or TLS route of a connection, and the UDP route of a flow.
//!
//! A `TCPRoute` or `UDPRoute` claims listeners, and a `TLSRoute` claims host patterns. The most specific pattern
//! wins, and then the oldest route.

use std::ops::ControlFlow;
use std::sync::Arc;

use imbl::OrdMap;
use raftgate_model::hostname::specificity;
use raftgate_model::{Kind, Name, ResourceKey, Revision};

use super::index::key::{ANY_HOST, HostPattern, suffixes};
use super::index::rule::{CompiledRoute, CompiledRule};
use super::{Matched, OpenListener, Snapshot};

type Ranked = OrdMap<(Revision, Name), Arc<CompiledRule>>;

/// All TCP and TLS routes. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub struct Streams {
    pub all: OrdMap<ResourceKey, Arc<CompiledRoute>>,
    by_claim: OrdMap<(Kind, String), Ranked>,
}

/// Returns the claims of a route, each with the rule and its rank.
fn claims(
    route: &CompiledRoute,
) -> impl Iterator<Item = ((Kind, String), (Revision, Name), &Arc<CompiledRule>)> {
    let kind = route.key.kind;
    route.rules.iter().flat_map(move |rule| {
        let texts: Vec<String> = match kind {
            Kind::TcpRoute | Kind::UdpRoute => rule
                .scope
                .listeners
                .iter()
                .map(ToString::to_string)
                .collect(),
            _ => rule
                .scope
                .hostnames
                .iter()
                .map(ToString::to_string)
                .collect(),
        };
        texts.into_iter().map(move |text| {
            (
                (kind, text),
                (rule.created_revision, rule.route.clone()),
                rule,
            )
        })
    })
}

impl Streams {
    pub(super) fn insert(&mut self, route: &Arc<CompiledRoute>) {
        for (claim, rank, rule) in claims(route) {
            self.by_claim
                .entry(claim)
                .or_default()
                .insert(rank, Arc::clone(rule));
        }
        self.all.insert(route.key.clone(), Arc::clone(route));
    }

    pub(super) fn remove(&mut self, key: &ResourceKey) {
        for (claim, rank, _) in self.all.remove(key).iter().flat_map(|it| claims(it)) {
            let rest = self
                .by_claim
                .remove(&claim)
                .unwrap_or_default()
                .without(&rank);
            self.by_claim
                .extend((!rest.is_empty()).then_some((claim, rest)));
        }
    }
}

impl Snapshot {
    /// Returns the routes of a kind that claim exactly this listener or pattern, oldest first.
    pub fn stream_claimants(
        &self,
        kind: Kind,
        claim: &str,
    ) -> impl Iterator<Item = &Arc<CompiledRule>> + use<'_> {
        let ranked = self.streams.by_claim.get(&(kind, claim.to_owned()));
        ranked.into_iter().flat_map(OrdMap::values)
    }

    /// Returns all TCP and TLS routes, each with its only rule.
    pub fn stream_routes(&self) -> impl Iterator<Item = (&ResourceKey, &Arc<CompiledRule>)> {
        self.streams
            .all
            .iter()
            .filter_map(|(key, route)| Some((key, route.rules.first()?)))
    }

    /// Returns the rule for a connection, and the pattern that matches its server name.
    pub(super) fn stream_rule(
        &self,
        listener: &OpenListener,
        host: &str,
    ) -> Option<(&Arc<CompiledRule>, String)> {
        let kind = listener.role.stream?.route_kind();
        if kind.claims_listeners() {
            let oldest = self.stream_claimants(kind, listener.name()).next();
            return oldest.map(|rule| (rule, ANY_HOST.to_owned()));
        }
        let wildcards = suffixes(host).map(|(_, suffix)| format!("*.{suffix}"));
        let mut patterns = [host.to_owned()]
            .into_iter()
            .chain(wildcards)
            .chain([ANY_HOST.to_owned()]);
        patterns.find_map(|pattern| {
            let mut rules = self.stream_claimants(Kind::TlsRoute, &pattern);
            Some((
                rules.find(|it| listener.serves(&it.scope.listeners))?,
                pattern,
            ))
        })
    }

    /// Returns the route for a connection to a TCP or TLS listener, and its host pattern. `host` is
    /// the server name in lower case, or empty.
    pub fn find_stream(
        self: &Arc<Self>,
        listener: &OpenListener,
        host: &str,
    ) -> Option<(Matched, String)> {
        let (rule, pattern) = self.stream_rule(listener, host)?;
        Some((
            Matched::new(
                Arc::clone(self),
                Arc::clone(rule),
                0,
                listener.routes(),
                "/",
            ),
            pattern,
        ))
    }

    /// Returns the TCP or TLS listener among those of one port that takes a server name.
    ///
    /// The most specific `hostname` wins. If a TLS and an HTTPS listener have the same one, the
    /// most specific route wins, and then the `TLSRoute`.
    pub fn stream_listener<'l>(
        &self,
        sharing: &'l [OpenListener],
        host: &str,
    ) -> Option<&'l OpenListener> {
        let best = |is_stream: bool| {
            let all = sharing
                .iter()
                .filter(|it| it.role.stream.is_some() == is_stream);
            let ranked =
                all.filter_map(|it| Some((specificity(it.hostname.as_deref(), host)?, it)));
            ranked.max_by_key(|(rank, _)| *rank)
        };
        let (rank, listener) = best(true)?;
        let wins = match best(false) {
            Some((other, _)) if other == rank => {
                self.stream_rule(listener, host)
                    .is_some_and(|(_, pattern)| {
                        pattern != ANY_HOST
                            && specificity(Some(&pattern), host) >= self.specificity_of_routes(host)
                    })
            }
            Some((other, _)) => rank > other,
            None => true,
        };
        wins.then_some(listener)
    }

    /// Returns the rank of the best pattern with which an HTTP route matches `host`.
    fn specificity_of_routes(&self, host: &str) -> Option<(bool, usize)> {
        let best = self
            .index
            .hosts()
            .levels(host, &mut |level| ControlFlow::Break(level.pattern));
        Some(match best.break_value()? {
            HostPattern::Exact(name) => (true, name.len()),
            HostPattern::Wildcard(suffix) => (false, "*.".len() + suffix.len()),
            HostPattern::Any => (false, 0),
        })
    }

    /// Returns true if an HTTP route has exactly this host or wildcard.
    pub fn names_host(&self, pattern: &str) -> bool {
        self.index.hosts().contains(pattern)
    }

    /// Returns true if an HTTP route whose name passes `test` has exactly this host or wildcard.
    pub fn has_route_for(&self, pattern: &str, test: impl Fn(&Name) -> bool) -> bool {
        let mut rules = self.routes.values().filter_map(|route| route.rules.first());
        self.index.hosts().contains(pattern)
            && rules.any(|it| test(&it.route) && it.hostnames().any(|it| it == pattern))
    }
}
