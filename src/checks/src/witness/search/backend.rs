//! Finds the ways of the old table to the backend of one service.
//!
//! Many services can share a backend. The search then begins at the rules near a page, so that it does not visit
//! every service.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::rc::Rc;

use http::Method;
use itertools::{Itertools as _, iproduct};
use raftgate_model::Name;
use raftgate_model::spec::PathMatch;
use raftgate_table::{AttachedPolicy, CompiledRule, Service, Snapshot};

use crate::witness::changes::Area;
use crate::witness::directory::{Directory, List, Use};
use crate::witness::nearby::ByStart;
use crate::witness::page::{identities, mirrors, page_of};

/// The number of a backend's services up to which a lookup visits all.
const VISITED_MAX: usize = 8;
/// The number of unlike rules near a page, or of services that move pages, above which the services are indexed.
const NEAR_MAX: usize = 256;
/// The uses of a service. An open way ends the search for a page's guards, so those come first.
const USES: [Use; 3] = [Use::WithoutPolicies, Use::WithPolicies, Use::Mirror];

/// The policies of each former URL of a page, with one rule that had them.
pub(super) type Gates<'t> = Rc<Vec<(Vec<AttachedPolicy>, &'t CompiledRule)>>;

/// The pages at which a guard may begin, each with the method and the policies of its rule.
pub(super) type Guarded = Rc<Vec<(PathMatch, Option<Method>, Vec<Name>)>>;

/// The ways of the old table to the backend of one service.
pub(super) struct Backend<'t> {
    old: &'t Snapshot,
    pub(super) directory: &'t Directory,
    identities: Vec<String>,
    /// Returns true for the old services that have this backend.
    pub(super) has: Box<dyn Fn(&Name) -> bool + 't>,
    /// All entries, if few services have the backend.
    few: Option<Vec<Entry<'t>>>,
    /// All entries by the starts of their pages, once a lookup has needed them.
    by_start: OnceCell<ByStart<Entry<'t>>>,
    /// The known results of `guarded_pages` and `former_gates`.
    pub(super) guarded: HashMap<String, Guarded>,
    pub(super) gates: HashMap<(String, Method), Gates<'t>>,
}

/// A service that rules name to reach a backend, directly or through fallbacks.
#[derive(Clone, Copy)]
pub(super) struct Entry<'t> {
    first: &'t Name,
    last: &'t Service,
    /// Whether the directory lists the rules by their pages. A file's directory or a fallback can change these.
    keeps_paths: bool,
}

impl<'t> Backend<'t> {
    /// Returns the ways of `old` to the backend of a new service, unless it is known that none can have a guard.
    pub(super) fn find(
        old: &'t Snapshot,
        directory: &'t Directory,
        service: &Service,
    ) -> Option<Backend<'t>> {
        let identities = identities(service);
        let mut backend = Backend {
            old,
            directory,
            has: Box::new(directory.sharing(&identities)),
            identities,
            few: None,
            by_start: OnceCell::new(),
            guarded: HashMap::new(),
            gates: HashMap::new(),
        };
        if backend.services().nth(VISITED_MAX).is_none() {
            backend.few = Some(backend.all_entries()?);
        }
        Some(backend)
    }

    fn services(&self) -> impl Iterator<Item = &'t Service> {
        let same = self
            .identities
            .iter()
            .flat_map(|identity| self.directory.services_with(identity));
        same.map(|service| &**service)
            .unique_by(|service| &service.id.name)
    }

    fn chain(&self, first: &Name) -> impl Iterator<Item = &'t Service> + use<'t> {
        let old = self.old;
        old.service(first)
            .into_iter()
            .flat_map(move |first| old.with_fallbacks(first))
    }

    fn entry(&self, first: &'t Name, last: &'t Service) -> Entry<'t> {
        let keeps_paths = page_of(self.old, &last.id.name, "").is_empty()
            && self
                .chain(first)
                .all(|service| service.spec.fallback_with_prefix().is_none());
        Entry {
            first,
            last,
            keeps_paths,
        }
    }

    /// Returns all entries, unless none of them can have a guard.
    fn all_entries(&self) -> Option<Vec<Entry<'t>>> {
        let entries = Vec::from_iter(self.services().flat_map(|last| {
            let firsts = [&last.id.name]
                .into_iter()
                .chain(self.old.fronts_of(&last.id.name));
            firsts.map(move |first| self.entry(first, last))
        }));
        let may_have_guards = |entry: &Entry<'_>| {
            self.old.guards.has_service(entry.first)
                || [Use::WithPolicies, Use::Mirror]
                    .into_iter()
                    .any(|usage| self.directory.has(List::Service(entry.first, usage)))
        };
        (self.old.policies.guard_listeners() || entries.iter().any(may_have_guards))
            .then_some(entries)
    }

    /// Returns the entries that may lead to a page with this start.
    pub(super) fn entries_near(&self, start: &str) -> Vec<Entry<'t>> {
        if let Some(all) = &self.few {
            return all.clone();
        }
        let of_rules = self
            .by_start
            .get()
            .is_none()
            .then(|| self.entries_of_rules(start))
            .flatten();
        let mut near = of_rules.unwrap_or_else(|| {
            self.by_start
                .get_or_init(|| self.indexed())
                .near(start)
                .copied()
                .collect()
        });
        let names = |entry: &Entry<'t>| (&entry.last.id.name, entry.first);
        near.sort_by_key(names);
        near.dedup_by_key(|entry| names(entry));
        near
    }

    /// Finds the entries through the rules near `start`, unless there are too many of those.
    fn entries_of_rules(&self, start: &str) -> Option<Vec<Entry<'t>>> {
        let (old, directory) = (self.old, self.directory);
        let starts = directory.starts_near(List::Pages, start).into_iter();
        let groups = starts.flat_map(|start| directory.groups(old, List::Pages, start));
        let areas = Vec::from_iter(
            groups
                .filter_map(|mut alike| alike.next())
                .take(NEAR_MAX + 1),
        );
        if areas.len().max(directory.moving.len()) > NEAR_MAX {
            return None;
        }
        let named = areas.iter().flat_map(|area| {
            area.rule
                .rule
                .backend_refs
                .iter()
                .map(|backend| &backend.name)
                .chain(mirrors(area.rule))
        });
        let moving = directory
            .moving
            .iter()
            .flat_map(|name| [name].into_iter().chain(old.fronts_of(name)));
        let entries = named.chain(moving).flat_map(|first| {
            let lasts = self.chain(first).filter(|last| (self.has)(&last.id.name));
            lasts.map(move |last| self.entry(first, last))
        });
        Some(entries.collect())
    }

    fn indexed(&self) -> ByStart<Entry<'t>> {
        let mut all = ByStart::default();
        for (entry, usage) in iproduct!(self.all_entries().unwrap_or_default(), USES) {
            for start in self
                .directory
                .starts_near(List::Service(entry.first, usage), "")
            {
                all.at(if entry.keeps_paths { start } else { "" })
                    .push(entry);
            }
        }
        all
    }

    /// Returns groups of alike areas, each with its service. `starts` selects them from one list of the directory.
    pub(super) fn ways(
        &self,
        entries: Vec<Entry<'t>>,
        starts: impl Fn(List<'_>) -> Vec<&'t str>,
    ) -> impl Iterator<Item = (&'t Service, impl Iterator<Item = Area<'t>>)> {
        let Backend { old, directory, .. } = *self;
        iproduct!(USES, entries).flat_map(move |(usage, entry)| {
            let list = List::Service(entry.first, usage);
            let starts = if entry.keeps_paths {
                starts(list)
            } else {
                directory.starts_near(list, "")
            };
            let groups = starts
                .into_iter()
                .flat_map(move |start| directory.groups(old, list, start));
            groups.map(move |group| (entry.last, group))
        })
    }
}
