//! Collects the references and warnings from the documents in a write.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Warnings;
use super::certificates::Written;
use super::limit_captures::LimitCaptures;
use super::missing_backends::MissingBackends;
use super::missing_ports::MissingPorts;
use super::references::References;
use super::streams::Streams;
use super::write_warnings::unreached;
use crate::listeners::Listener;
use crate::model::limits::TRANSACTION_BYTES_MAX;
use crate::model::spec::RouteSpec;
use crate::model::{Name, ResourceKey, State};
use crate::protocol::problem::Problem;
use crate::table::{Credential, RouteOutline, Snapshot};
use crate::write::document::Document;

/// The facts collected from all documents of a write.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The warnings about individual documents.
    warnings: Warnings,
    /// The warnings about routes that this node's listeners do not serve. They are computed early
    /// because a large upload does not keep the routes.
    left_out: Warnings,
    references: References,
    /// The location and listener name of each listener binding.
    bindings: Vec<(String, String)>,
    /// The route outlines. If there are more than [`OUTLINES_MAX`] routes, only those added since
    /// the last [`Findings::settle`] are kept.
    outlines: Vec<RouteOutline>,
    route_count: usize,
    /// The complete route specs. Empty if they do not fit in one transaction.
    pub(crate) routes: Vec<(ResourceKey, RouteSpec)>,
    pub(crate) route_bytes: usize,
    has_grpc: bool,
    /// The number of regular expressions.
    pattern_count: usize,
    /// The written certificates, used to detect overlaps.
    pub(crate) certificates: Written,
    /// The credentials of the written consumers.
    credentials: Vec<(Name, Credential)>,
    pub(crate) limit_captures: LimitCaptures,
    pub(crate) missing_backends: MissingBackends,
    missing_ports: MissingPorts,
    pub(crate) streams: Streams,
    /// The first service that uses each root of files.
    pub(crate) roots: std::collections::BTreeMap<String, ResourceKey>,
    /// The routes that name listeners, and the TLS routes, however many there are.
    claims: Vec<RouteOutline>,
    /// Whether any document contained a plaintext secret.
    pub(crate) had_plain_secret: bool,
}

/// The maximum number of routes that are checked for conflicts before a write. Larger writes are
/// checked against the resulting table.
const OUTLINES_MAX: usize = 10_000;
/// The maximum number of roots of files that are checked.
const ROOTS_MAX: usize = 100;
/// The maximum number of credentials per write that are checked for duplicates.
const CREDENTIALS_MAX: usize = 10_000;
/// The maximum number of regular expressions in the table. Each one uses several kilobytes on every
/// node. The check uses the receiving node's live table, so concurrent writes through different
/// nodes can exceed the limit.
pub(crate) const PATTERNS_MAX: usize = 10_000;

impl Findings {
    /// Records the document at `pointer` and returns its canonical form.
    pub(crate) fn add(&mut self, key: &ResourceKey, document: Document, pointer: &str) -> Bytes {
        self.warnings.add(
            document
                .warnings
                .iter()
                .map(|warning| format!("{key}: {warning}")),
        );
        self.references
            .add(key, document.protocol, document.references);
        let listeners = document.listeners.iter();
        self.bindings.extend(
            listeners.map(|listener| (format!("{key}: {pointer}/listeners"), listener.clone())),
        );
        if let Some(route) = document.streams.route().or(document.route.as_ref())
            && (key.kind.is_stream_route() || !route.listeners.is_empty())
        {
            // Only a TLSRoute's hosts are checked, and a large upload must stay small.
            let hostnames = route
                .hostnames
                .iter()
                .filter(|_| key.kind.is_stream_route());
            self.claims.push(RouteOutline {
                key: key.clone(),
                hostnames: hostnames.cloned().collect(),
                listeners: route.listeners.clone(),
            });
        }
        if key.kind == crate::model::Kind::Service
            && self.roots.len() < ROOTS_MAX
            && document.bytes.windows(7).any(|part| part == b"\"files\"")
            && let Ok(spec) = serde_json::from_slice::<serde_json::Value>(&document.bytes)
            && let Some(root) = spec["files"]["root"].as_str()
        {
            self.roots
                .entry(root.to_owned())
                .or_insert_with(|| key.clone());
        }
        self.streams.append(document.streams);
        if let Some(route) = document.route {
            self.outline(RouteOutline {
                key: key.clone(),
                hostnames: route.hostnames.clone(),
                listeners: document.listeners,
            });
            self.pattern_count += route.pattern_count();
            self.route_bytes += document.bytes.len();
            match self.is_large() || self.route_bytes > TRANSACTION_BYTES_MAX {
                true => self.routes.clear(),
                false => self.routes.push((key.clone(), route)),
            }
        }
        self.limit_captures.append(document.limit_captures);
        self.missing_backends.append(document.missing_backends);
        self.missing_ports.append(document.missing_ports);
        let room = CREDENTIALS_MAX.saturating_sub(self.credentials.len());
        self.credentials.extend(
            document
                .credentials
                .into_iter()
                .take(room)
                .map(|shown| (key.name.clone(), shown)),
        );
        if let Some(outline) = document.certificate {
            self.certificates.add(&key.name, outline);
        }
        self.certificates
            .issuers
            .extend(document.acme_issuer.map(|spec| (key.name.clone(), spec)));
        self.had_plain_secret |= document.had_plain_secret;
        document.bytes
    }

    fn outline(&mut self, outline: RouteOutline) {
        self.route_count += 1;
        self.has_grpc |= outline.key.kind.is_grpc();
        self.outlines.push(outline);
    }

    /// Returns the route outlines, or none if there are too many.
    pub(crate) fn outlines(&self) -> &[RouteOutline] {
        if self.is_large() { &[] } else { &self.outlines }
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = &RouteOutline> {
        self.claims.iter()
    }

    /// Keeps the listeners that `exist` from being reported as missing.
    pub(crate) fn forget_bindings(&mut self, exist: impl Fn(&str) -> bool) {
        self.bindings.retain(|(_, name)| !exist(name));
    }

    /// Returns true if there are more routes than [`OUTLINES_MAX`].
    pub(crate) fn is_large(&self) -> bool {
        self.route_count > OUTLINES_MAX
    }

    /// Returns true if the write contains a gRPC route.
    pub(crate) fn has_grpc(&self) -> bool {
        self.has_grpc
    }

    /// Returns all warnings for the response:
    ///
    /// - the documents' own warnings and those in `waiting`;
    /// - references to resources that are `gone`, or that exist neither in `state` nor in this
    ///   write;
    /// - routes that this node's `listeners` do not serve.
    pub(crate) fn warnings(
        &self,
        state: &State,
        gone: &BTreeSet<ResourceKey>,
        waiting: Vec<String>,
        listeners: &[Listener],
    ) -> Warnings {
        let mut warnings = self.warnings.clone();
        warnings.add(waiting);
        warnings.add(self.missing_ports.warnings(state, gone));
        warnings.append(self.references.warnings(state, gone));
        warnings.append(self.left_out.clone());
        warnings.add(self.unbound(listeners));
        warnings.append(unreached(&self.outlines, listeners));
        warnings
    }

    /// Returns the warnings that do not depend on the cluster or the node.
    pub(crate) fn own_warnings(&self) -> Warnings {
        let mut warnings = self.warnings.clone();
        warnings.add(
            self.missing_ports
                .warnings(&State::default(), &BTreeSet::new()),
        );
        warnings
    }

    /// Returns warnings about credentials that another consumer in `table` also has.
    pub(crate) fn shared_credentials(&self, table: &Snapshot) -> Vec<String> {
        let shared = self.credentials.iter().filter_map(|(name, credential)| {
            let owner = table
                .consumers()
                .find(credential)
                .filter(|owner| owner.name != *name)?;
            let what = match credential {
                Credential::ApiKey(_) => "API key",
                Credential::Username(_) => "username",
                Credential::Certificate(_) => "certificate",
                Credential::Token(_) => "token subject",
            };
            Some(format!(
                "Consumer {:?}: consumer {:?} has the same {what}; the older consumer is used",
                name.as_str(),
                owner.name.as_str()
            ))
        });
        shared.collect()
    }

    fn unbound(&self, listeners: &[Listener]) -> impl Iterator<Item = String> {
        self.bindings.iter().filter(|(_, name)| !has_listener(name, listeners) && !self.streams.has_listener(name)).map(|(place, name)| {
            format!("{place}: listener {name:?} does not exist on this node; the route is served on \
                 that listener only by nodes that have it")
        })
    }

    /// Drops findings that cannot produce a warning, and findings beyond the limits, to bound the
    /// memory use of a large upload. `present` is the existing state, or `None` if that state is
    /// being pruned.
    pub(crate) fn settle(&mut self, present: Option<&State>, listeners: &[Listener]) {
        self.references.settle(present);
        let mut left_out = std::mem::take(&mut self.left_out);
        left_out.add(self.unbound(listeners));
        self.bindings.clear();
        if self.is_large() {
            left_out.append(unreached(&std::mem::take(&mut self.outlines), listeners));
        }
        self.left_out = left_out;
    }

    /// Rejects the write if the table would exceed [`PATTERNS_MAX`]. `replaced` is the number of
    /// regular expressions in `table` that the write replaces.
    pub(crate) fn check_patterns(&self, table: &Snapshot, replaced: usize) -> Result<(), Problem> {
        let count = table.pattern_count().saturating_sub(replaced) + self.pattern_count;
        if self.pattern_count <= replaced || count <= PATTERNS_MAX {
            return Ok(());
        }
        Err(Problem::too_large(format!(
            "the table would contain {count} regular expressions, but the limit is \
             {PATTERNS_MAX}; PathPrefix and PathTemplate matches do not count toward the limit"
        )))
    }

    #[cfg(test)]
    pub(crate) fn claim_patterns(&mut self, count: usize) {
        self.pattern_count = count;
    }
}

fn has_listener(name: &str, listeners: &[Listener]) -> bool {
    listeners.iter().any(|listener| listener.name == name)
}
