//! An index of a table's matches and services, so that the search visits only the neighbours of a change.
//!
//! Requests do not need it, so it is not part of a snapshot. The tables of a node share one directory. It is built
//! by the first search, and each later search applies the differences to its own table.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use itertools::{Itertools as _, iproduct};
use parking_lot::Mutex;
use raftgate_model::{Name, ResourceKey};
use smol_str::SmolStr;

use super::changes::{Area, route_of};
use super::language::literal_start;
use super::page::{identities, mirrors, own_pages, page_of, path_rewrites};
use raftgate_table::index::ANY_HOST;
use raftgate_table::index::by_key::{Routes, Services};
use raftgate_table::index::rule::CompiledRoute;
use raftgate_table::references;
use raftgate_table::{Service, Snapshot};

/// The way in which a rule uses a service.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Use {
    WithoutPolicies,
    WithPolicies,
    Mirror,
    /// The rule changes the path. It is also listed with or without policies.
    WithRewrite,
}

/// A list of matches, ordered by the text with which their paths start.
#[derive(Clone, Copy, Hash)]
pub(super) enum List<'a> {
    All,
    /// The matches of one host. Those of wildcards are listed under [`ANY_HOST`].
    Host(&'a str),
    /// The matches of the rules that name a service, by the paths that the service gets.
    Service(&'a Name, Use),
    /// The same for all services.
    Pages,
}

/// One match of a rule under one of its hosts.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// The start of its paths, without trailing slashes.
    start: SmolStr,
    /// The result of [`likeness`].
    likeness: u64,
    /// The route, and the indexes of the rule, the host and the match. Only the bounds of ranges have none.
    position: Option<(ResourceKey, [u32; 3])>,
}

/// An entry with the hash of its list. A collision only adds candidates, which the search checks anyway.
type Listed = (u64, Arc<Entry>);

/// The index of one table. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub(super) struct Directory {
    routes: Routes,
    streams: OrdMap<ResourceKey, Arc<CompiledRoute>>,
    services: Services,
    entries: OrdSet<Listed>,
    /// The hashes of each service's [`identities`].
    identities: OrdMap<Name, Vec<u64>>,
    by_identity: OrdSet<(u64, Option<Name>)>,
    /// The services whose directory or fallback changes the paths of their rules.
    pub(super) moving: OrdSet<Name>,
}

/// The directory of the table that was examined last.
#[derive(Debug, Default)]
pub(super) struct SharedDirectory(Mutex<Directory>);

impl SharedDirectory {
    /// Returns the directory of a table. Takes O(changes) time, except for a node's first table.
    pub(super) fn of(&self, table: &Snapshot) -> Directory {
        let mut shared = self.0.lock();
        shared.follow(table);
        shared.clone()
    }

    /// Frees the directory, and the table that it refers to.
    pub(super) fn clear(&self) {
        *self.0.lock() = Directory::default();
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

fn host_list(host: &str) -> List<'_> {
    List::Host(if host.starts_with('*') {
        ANY_HOST
    } else {
        host
    })
}

/// Returns a hash that two matches share if they lead to the same pages through the same policies, whatever
/// their hosts.
fn likeness(area: &Area<'_>) -> u64 {
    let rule = area.rule;
    let policies = references(rule).map(|(_, policy)| (&policy.name, policy.enabled));
    let backends = rule
        .rule
        .backend_refs
        .iter()
        .map(|backend| (&backend.name, backend.weight > 0));
    let pages = own_pages(area, "");
    hash((
        (
            area.is_stream,
            area.start,
            &area.conditions.method,
            rule.listeners(),
        ),
        pages
            .iter()
            .map(|page| (page.match_type, &page.value))
            .collect_vec(),
        (
            policies.collect_vec(),
            backends.collect_vec(),
            mirrors(rule).collect_vec(),
        ),
    ))
}

fn entries_of(route: &CompiledRoute) -> Vec<Listed> {
    let mut all = Vec::new();
    for (rule, rule_index) in route.rules.iter().zip(0..) {
        let usage = if rule.has_policies {
            Use::WithPolicies
        } else {
            Use::WithoutPolicies
        };
        let uses = [usage]
            .into_iter()
            .chain(path_rewrites(rule).next().map(|_| Use::WithRewrite));
        let backends = iproduct!(rule.rule.backend_refs.iter(), uses)
            .map(|(backend, usage)| List::Service(&backend.name, usage));
        let services = backends
            .chain(mirrors(rule).map(|name| List::Service(name, Use::Mirror)))
            .chain([List::Pages])
            .map(hash)
            .collect_vec();
        let hosts = 0..rule.scope.hostnames.len() as u32;
        for (host, conditions) in iproduct!(hosts, 0..rule.rule.matches.len() as u32) {
            let indexes = [rule_index, host, conditions];
            let Some(area) = Area::at(route, indexes) else {
                continue;
            };
            let likeness = likeness(&area);
            let entry = |start: &str| {
                let position = Some((route.key.clone(), indexes));
                Arc::new(Entry {
                    start: start.trim_end_matches('/').into(),
                    likeness,
                    position,
                })
            };
            let own = entry(area.start);
            all.extend(
                [List::All, host_list(area.host)].map(|list| (hash(list), Arc::clone(&own))),
            );
            for page in own_pages(&area, "") {
                let start = literal_start(&page);
                let entry = if start == area.start {
                    Arc::clone(&own)
                } else {
                    entry(start)
                };
                all.extend(services.iter().map(|list| (*list, Arc::clone(&entry))));
            }
        }
    }
    all
}

/// Returns a value that precedes all entries with this start and likeness.
fn bound(list: u64, start: &str, likeness: u64) -> Listed {
    (
        list,
        Arc::new(Entry {
            start: start.into(),
            likeness,
            position: None,
        }),
    )
}

impl Directory {
    fn follow(&mut self, table: &Snapshot) {
        let routes = std::mem::replace(&mut self.routes, table.routes.clone());
        let streams = std::mem::replace(&mut self.streams, table.streams.all.clone());
        let mut removed = routes.difference(&table.routes).collect_vec();
        let mut added = table.routes.difference(&routes).collect_vec();
        for item in streams.diff(&table.streams.all) {
            match item {
                DiffItem::Add(_, route) => added.push(route),
                DiffItem::Remove(_, route) => removed.push(route),
                DiffItem::Update { old, new } => {
                    removed.push(old.1);
                    added.push(new.1);
                }
            }
        }
        for entry in removed.into_iter().flat_map(|route| entries_of(route)) {
            self.entries.remove(&entry);
        }
        self.entries
            .extend(added.into_iter().flat_map(|route| entries_of(route)));

        let services = std::mem::replace(&mut self.services, table.services.clone());
        for service in services.difference(&table.services) {
            let name = &service.id.name;
            self.moving.remove(name);
            for identity in self.identities.remove(name).unwrap_or_default() {
                self.by_identity.remove(&(identity, Some(name.clone())));
            }
        }
        for service in table.services.difference(&services) {
            let name = &service.id.name;
            if !page_of(table, name, "").is_empty() || service.spec.fallback_with_prefix().is_some()
            {
                self.moving.insert(name.clone());
            }
            let hashes = identities(service).iter().map(hash).collect_vec();
            self.by_identity.extend(
                hashes
                    .iter()
                    .map(|identity| (*identity, Some(name.clone()))),
            );
            self.identities.insert(name.clone(), hashes);
        }
    }

    /// Returns the services that have this one of their [`identities`].
    pub(super) fn services_with(&self, identity: &str) -> impl Iterator<Item = &Arc<Service>> {
        let wanted = hash(identity);
        let listed = self.by_identity.range((wanted, None)..);
        listed
            .take_while(move |(own, _)| *own == wanted)
            .filter_map(|(_, name)| self.services.get(name.as_ref()?))
    }

    /// Returns a test of whether a service has one of these [`identities`].
    pub(super) fn sharing(&self, identities: &[String]) -> impl Fn(&Name) -> bool + use<'_> {
        let wanted = BTreeSet::from_iter(identities.iter().map(hash));
        move |name| {
            self.identities
                .get(name)
                .is_some_and(|own| own.iter().any(|identity| wanted.contains(identity)))
        }
    }

    /// Returns true if a list has any match.
    pub(super) fn has(&self, list: List<'_>) -> bool {
        self.first_from(hash(list), "", 0).is_some()
    }

    fn first_from(&self, list: u64, start: &str, likeness: u64) -> Option<&Entry> {
        let (own, entry) = self.entries.get_next(&bound(list, start, likeness))?;
        (*own == list).then_some(entry)
    }

    /// Returns the starts in a list that are prefixes of `path`, shortest first.
    pub(super) fn starts_above(&self, list: List<'_>, mut path: &str) -> Vec<&str> {
        let list = hash(list);
        let mut starts = Vec::new();
        while let Some((own, entry)) = self.entries.get_prev(&bound(list, &format!("{path}\0"), 0))
            && *own == list
        {
            let common = path
                .bytes()
                .zip(entry.start.bytes())
                .take_while(|(one, other)| one == other)
                .count();
            let is_prefix = common == entry.start.len();
            starts.extend(is_prefix.then_some(entry.start.as_str()));
            let Some(end) = common.checked_sub(usize::from(is_prefix)) else {
                break;
            };
            path = &path[..path.floor_char_boundary(end)];
        }
        starts.reverse();
        starts
    }

    /// Returns the starts in a list whose paths may also start with `text`.
    pub(super) fn starts_near(&self, list: List<'_>, text: &str) -> Vec<&str> {
        let text = text.trim_end_matches('/');
        let mut starts = self.starts_above(list, text);
        let mut last = text;
        while let Some(entry) = self.first_from(hash(list), &format!("{last}\0"), 0)
            && entry.start.starts_with(text)
        {
            last = &entry.start;
            starts.push(&entry.start);
        }
        starts
    }

    /// Returns the matches of a list that have one start, in groups of equal [`likeness`]. `table` is the directory's.
    pub(super) fn groups<'a, 't>(
        &'a self,
        table: &'t Snapshot,
        list: List<'_>,
        start: &'a str,
    ) -> impl Iterator<Item = impl Iterator<Item = Area<'t>> + use<'a, 't>> + use<'a, 't> {
        let list = hash(list);
        let from = move |likeness| {
            self.first_from(list, start, likeness)
                .filter(|entry| entry.start == start)
        };
        let firsts =
            std::iter::successors(from(0), move |entry| from(entry.likeness.checked_add(1)?));
        firsts.map(move |first| {
            let later = self
                .entries
                .range((Included(bound(list, start, first.likeness)), Unbounded));
            let alike = later.take_while(move |(own, entry)| {
                *own == list && entry.start == start && entry.likeness == first.likeness
            });
            alike.filter_map(move |(_, entry)| {
                let (key, indexes) = entry.position.as_ref()?;
                Area::at(route_of(table, key)?, *indexes)
            })
        })
    }

    /// Returns the matches that may have a request in common with one of `areas`. `table` is the directory's.
    pub(super) fn neighbours<'t>(&self, table: &'t Snapshot, areas: &[Area<'_>]) -> Vec<Area<'t>> {
        let mut asked = BTreeSet::new();
        let mut visited = BTreeSet::new();
        let mut found = Vec::new();
        for area in areas {
            let lists: &[List<'_>] = if area.host.starts_with('*') {
                &[List::All]
            } else {
                &[List::Host(area.host), List::Host(ANY_HOST)]
            };
            for list in lists
                .iter()
                .filter(|list| asked.insert((hash(list), area.start)))
            {
                for start in self.starts_near(*list, area.start) {
                    if visited.insert((hash(list), start)) {
                        found.extend(self.groups(table, *list, start).flatten());
                    }
                }
            }
        }
        found
    }
}
