//! Keeps the parsed documents of a write. A large upload passes through in bounded memory.

use std::collections::{BTreeMap, BTreeSet};

use crate::witness::FileListener;
use bytes::Bytes;
use raftgate_admission::{self as admission, Content};
use raftgate_model::intent::Intent;
use raftgate_model::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::{ALL_LISTENERS, RouteSpec, ServiceSpec};
use raftgate_model::{Kind, ResourceKey, State, hostname};
use raftgate_table::RouteOutline;

use crate::codes;
use crate::findings::Findings;
use crate::openings::credentials::Owner;
use crate::references::References;

/// A written resource.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) key: ResourceKey,
    /// The spec's location in the request.
    pub(crate) pointer: String,
    pub(crate) content: Content,
    /// The spec as it is stored.
    pub(crate) bytes: Bytes,
}

/// The documents of a write, including those that change nothing.
#[derive(Debug, Default)]
pub struct Written {
    /// The findings that need no table.
    pub own: Findings,
    /// The documents. Of a numerous kind, only as many are kept as fit in a transaction.
    pub(crate) documents: Vec<Document>,
    /// The number and the size of the documents of each kind.
    totals: BTreeMap<Kind, (usize, usize)>,
    pub(crate) lacks_routes: bool,
    pub(crate) references: References,
    /// The consumers, however many there are.
    pub(crate) consumers: Vec<Owner>,
    /// The resource, its pointer and the listener of each binding.
    bindings: Vec<(ResourceKey, String, String)>,
    /// The HTTP routes. A large write has only those since the last [`Written::settle`].
    outlines: Vec<RouteOutline>,
    route_count: usize,
    /// The routes that name listeners, and the TLS routes, however many there are.
    pub claims: Vec<RouteOutline>,
    /// The number of regular expressions.
    pub pattern_count: usize,
    /// Whether any document contained a plaintext secret.
    pub had_plain_secret: bool,
}

impl Written {
    /// Returns true for the kinds of which a write may have a million.
    pub fn is_numerous(kind: Kind) -> bool {
        matches!(
            kind,
            Kind::Route | Kind::GrpcRoute | Kind::Service | Kind::Consumer
        )
    }

    /// Records the document at `pointer` and returns its canonical form.
    pub fn add(
        &mut self,
        key: &ResourceKey,
        document: admission::Document,
        pointer: &str,
    ) -> Bytes {
        let mut content = document.content;
        if let Content::Consumer(credentials) = &mut content {
            self.consumers.push(Owner {
                name: key.name.clone(),
                credentials: std::mem::take(credentials),
                may_share: Intent::SharedCredential.is_stated_in(&document.bytes),
                namespace: ManagedBy::of(&document.bytes).and_then(|source| source.confinement()),
            });
        }
        self.own.add(
            document
                .warnings
                .iter()
                .map(|message| codes::field_warning(key, message)),
        );
        self.had_plain_secret |= document.had_plain_secret;
        self.references.add(key, &content, document.references);
        let outline = |hostnames: &[String], listeners: &[String]| RouteOutline {
            key: key.clone(),
            hostnames: hostnames.to_vec(),
            listeners: listeners.to_vec(),
        };
        let listeners: &[String] = match &content {
            Content::Route(spec) => {
                self.route_count += 1;
                self.pattern_count += spec.pattern_count();
                self.outlines
                    .push(outline(&spec.hostnames, &spec.listeners));
                self.claims
                    .extend((!spec.listeners.is_empty()).then(|| outline(&[], &spec.listeners)));
                &spec.listeners
            }
            Content::Stream(spec) => {
                self.claims.push(outline(&spec.hostnames, &spec.listeners));
                &spec.listeners
            }
            Content::Policy(spec) => &spec.listeners,
            _ => &[],
        };
        let named = listeners.iter().filter(|name| *name != ALL_LISTENERS);
        self.bindings
            .extend(named.map(|name| (key.clone(), pointer.to_owned(), name.clone())));

        let (count, bytes) = self.totals.entry(key.kind).or_default();
        *count += 1;
        *bytes += document.bytes.len();
        if !Written::is_numerous(key.kind)
            || (*count <= TRANSACTION_OPERATIONS_MAX && *bytes <= TRANSACTION_BYTES_MAX)
        {
            self.documents.push(Document {
                key: key.clone(),
                pointer: pointer.to_owned(),
                content,
                bytes: document.bytes.clone(),
            });
        } else {
            self.lacks_routes |= key.kind.is_route();
        }
        document.bytes
    }

    pub(crate) fn routes(&self) -> impl Iterator<Item = (&ResourceKey, &RouteSpec)> + Clone {
        self.documents
            .iter()
            .filter_map(|document| match &document.content {
                Content::Route(route) => Some((&document.key, route)),
                _ => None,
            })
    }

    /// Returns the services.
    pub fn services(&self) -> impl Iterator<Item = (&ResourceKey, &ServiceSpec)> {
        self.documents
            .iter()
            .filter_map(|document| match &document.content {
                Content::Service(spec) => Some((&document.key, &**spec)),
                _ => None,
            })
    }

    /// Returns the names of the documents of a kind.
    pub(crate) fn names(&self, kind: Kind) -> BTreeSet<&str> {
        let keys = self.documents.iter().map(|document| &document.key);
        keys.filter(|key| key.kind == kind)
            .map(|key| key.name.as_str())
            .collect()
    }

    /// Returns true if there is a document of this kind.
    pub fn has(&self, kind: Kind) -> bool {
        self.totals.contains_key(&kind)
    }

    /// Returns true if there are too many routes to predict their conflicts.
    pub fn is_large(&self) -> bool {
        self.route_count > TRANSACTION_OPERATIONS_MAX
    }

    /// Returns the HTTP routes, or none if there are too many.
    pub fn outlines(&self) -> &[RouteOutline] {
        if self.is_large() { &[] } else { &self.outlines }
    }

    /// Estimates the work of the checks, in bytes of documents.
    pub fn cost(&self) -> usize {
        self.totals
            .values()
            .map(|(count, bytes)| 1024 * count + bytes)
            .sum()
    }

    /// Reports the bindings to listeners that neither `exist` nor are written.
    pub(crate) fn check_bindings(&self, exist: impl Fn(&str) -> bool, found: &mut Findings) {
        let written = std::cell::LazyCell::new(|| self.names(Kind::Listener));
        let missing = self
            .bindings
            .iter()
            .filter(|(.., name)| !exist(name) && !written.contains(name.as_str()));
        found.add(missing.map(|(key, pointer, name)| codes::missing_listener(key, pointer, name)));
    }

    /// Reports the routes whose listeners accept none of their hosts (`NoMatchingListenerHostname` in Gateway API).
    pub(crate) fn check_hosts(&self, listeners: &[FileListener], found: &mut Findings) {
        for route in self
            .outlines
            .iter()
            .filter(|route| !route.hostnames.is_empty())
        {
            let accepts = |pattern: &String| {
                route
                    .hostnames
                    .iter()
                    .any(|host| hostname::intersect(host, pattern))
            };
            let mut bound = listeners
                .iter()
                .filter(|listener| listener.open.serves(&route.listeners))
                .peekable();
            if bound.peek().is_some()
                && !bound.any(|listener| listener.open.hostname.as_ref().is_none_or(accepts))
            {
                found.push(codes::host_not_accepted(&route.key));
            }
        }
    }

    /// Checks and drops the facts that grow with an upload. `present` is `None` if the state is being pruned.
    pub fn settle(&mut self, present: Option<&State>, listeners: &[FileListener]) {
        self.references.settle(present);
        let mut found = Findings::default();
        self.check_bindings(
            |name| {
                listeners
                    .iter()
                    .any(|listener| listener.open.name() == name)
            },
            &mut found,
        );
        self.bindings.clear();
        if self.is_large() {
            self.check_hosts(listeners, &mut found);
            self.outlines.clear();
        }
        self.own.append(found);
    }
}
