//! Predicts which routes a write will deactivate because of a conflict
//! ([`crate::conflicts`]), before the write is proposed.
//!
//! The prediction uses the current table. If another write is committed first, `/v1/table` shows
//! the actual result. If a write has too many routes to check in advance, its conflicts are read
//! from the table afterwards.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use raftgate_model::spec::{RouteSpec, Rule};
use raftgate_model::{Resource, ResourceKey, Timestamp};

use crate::compile::compile_route;
use crate::conflicts::{Conflict, RouteConflicts};
use crate::index::rule::CompiledRoute;
use crate::snapshot::Snapshot;

/// The parts of an HTTP or gRPC route that determine its conflicts.
#[derive(Debug, Clone)]
pub struct RouteOutline {
    /// The route's kind and name.
    pub key: ResourceKey,
    /// The hostnames from the route's spec.
    pub hostnames: Vec<String>,
    /// The listeners from the route's spec.
    pub listeners: Vec<String>,
}

impl RouteOutline {
    /// Returns the outline of a stored document, or `None` if it is not a valid route.
    pub fn of_document(key: &ResourceKey, document: &[u8]) -> Option<RouteOutline> {
        let document = serde_json::from_slice(document).ok()?;
        let spec = key.kind.route_reader()?(&document).ok()?.spec;
        Some(RouteOutline {
            key: key.clone(),
            hostnames: spec.hostnames,
            listeners: spec.listeners,
        })
    }
}

/// The effect of a write on the routes that it does not create or replace.
#[derive(Debug, Clone, Copy)]
pub enum Others<'a> {
    /// The other routes are kept, except for the listed ones.
    StayBut(&'a [ResourceKey]),
    /// All other routes are deleted.
    Go,
}

impl Snapshot {
    /// Returns true if `written` contains the table's first gRPC route, in which case
    /// [`Snapshot::waiting_after`] must scan every route.
    pub fn opens_contest(&self, written: &[RouteOutline]) -> bool {
        !self.conflicts.is_open() && written.iter().any(|outline| outline.key.kind.is_grpc())
    }

    /// Returns the routes that would be inactive after `written` is applied, each with the reason.
    ///
    /// The routes of `written` come first, in order. They are followed by the existing routes that
    /// the write would deactivate.
    pub fn waiting_after(
        &self,
        written: &[RouteOutline],
        others: Others<'_>,
    ) -> Vec<(ResourceKey, String)> {
        let conflicts = self.conflicts_after(written, others).into_iter();
        conflicts
            .map(|(route, conflict)| (route, conflict.text()))
            .collect()
    }

    /// Works like [`Snapshot::waiting_after`], but keeps the names apart from the text.
    pub fn conflicts_after(
        &self,
        written: &[RouteOutline],
        others: Others<'_>,
    ) -> Vec<(ResourceKey, Conflict)> {
        if !self.conflicts.is_open() && !self.opens_contest(written) {
            return Vec::new();
        }
        match others {
            Others::Go => self.judged(RouteConflicts::default(), written, &|_| false),
            Others::StayBut(removed) => {
                let mut conflicts = self.conflicts.clone();
                let gone = removed.iter().filter_map(|key| self.routes.get(key));
                for route in gone {
                    conflicts.leave(route);
                }
                let touched: BTreeSet<&ResourceKey> = written
                    .iter()
                    .map(|outline| &outline.key)
                    .chain(removed)
                    .collect();
                self.judged(conflicts, written, &|key| !touched.contains(key))
            }
        }
    }

    /// Returns true if a gRPC route has ever been added, which makes conflicts possible.
    pub fn has_contest(&self) -> bool {
        self.conflicts.is_open()
    }

    /// Returns the inactive routes that were just written or have become inactive since `before`,
    /// oldest first.
    pub fn waiting_since<'t>(
        &'t self,
        before: &'t Snapshot,
        is_written: impl Fn(&ResourceKey) -> bool + 't,
    ) -> impl Iterator<Item = &'t ResourceKey> {
        let new: BTreeSet<&ResourceKey> = self
            .conflicts
            .waiting_unlike(&before.conflicts)
            .map(|route| &route.key)
            .collect();
        self.conflicts
            .waiting()
            .map(|route| &route.key)
            .filter(move |key| is_written(key) || new.contains(key))
    }

    /// Returns the reason why a route is inactive, or `None` if it has no conflict.
    pub fn reason_waiting(&self, key: &ResourceKey) -> Option<String> {
        self.conflict_of(key).map(Conflict::text)
    }

    /// Works like [`Snapshot::reason_waiting`], but keeps the names apart from the text.
    pub fn conflict_of(&self, key: &ResourceKey) -> Option<Conflict> {
        self.conflicts.reason(self.routes.get(key)?)
    }

    /// Adds `written` to the conflict state of the remaining routes, and returns the routes that
    /// become inactive.
    fn judged(
        &self,
        mut conflicts: RouteConflicts,
        written: &[RouteOutline],
        is_untouched: &dyn Fn(&ResourceKey) -> bool,
    ) -> Vec<(ResourceKey, Conflict)> {
        // No routes are tracked before the first gRPC route, so in that case all must be added.
        let is_open = conflicts.is_open();
        let mut judged = Vec::with_capacity(written.len());
        let mut entering = Vec::new();
        for outline in written {
            let old = self.routes.get(&outline.key);
            let new = self.outlined(outline, old);
            let old = old.filter(|_| is_open);
            if old.is_none_or(|old| !new.claims_same(old)) {
                if let Some(old) = old {
                    conflicts.leave(old);
                }
                entering.push(Arc::clone(&new));
            }
            judged.push(new);
        }
        for (index, route) in entering.iter().enumerate() {
            let untouched = self
                .routes
                .values()
                .filter(|route| is_untouched(&route.key));
            conflicts.enter(route, untouched.chain(&entering[..index]));
        }
        let of_written = judged.iter().filter(|route| conflicts.waits(route));
        let displaced = conflicts
            .waiting_unlike(&self.conflicts)
            .filter(|route| is_untouched(&route.key));
        let waiting = of_written.chain(displaced);
        waiting
            .filter_map(|route| Some((route.key.clone(), conflicts.reason(route)?)))
            .collect()
    }

    /// Builds a minimal route from `outline`. `old` is the route that it replaces, if any.
    fn outlined(
        &self,
        outline: &RouteOutline,
        old: Option<&Arc<CompiledRoute>>,
    ) -> Arc<CompiledRoute> {
        let hostnames = outline.hostnames.clone();
        let listeners = outline.listeners.clone();
        self.as_written(
            &outline.key,
            RouteSpec {
                hostnames,
                listeners,
                rules: vec![Rule::default()],
                ..RouteSpec::default()
            },
            old,
        )
    }

    /// Compiles a route as if it had been written in the next revision.
    pub(super) fn as_written(
        &self,
        key: &ResourceKey,
        spec: RouteSpec,
        old: Option<&Arc<CompiledRoute>>,
    ) -> Arc<CompiledRoute> {
        let created = old
            .and_then(|old| old.rules.first())
            .map(|rule| rule.created_revision);
        let revision = self.revision.next();
        let resource = Resource {
            key: key.clone(),
            created_revision: created.unwrap_or(revision),
            revision,
            updated_at: Timestamp(0),
            spec: Bytes::new(),
        };
        Arc::new(compile_route(&resource, spec))
    }
}
