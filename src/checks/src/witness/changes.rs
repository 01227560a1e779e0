//! Lists the matches whose requests a change may affect, and those that can overlap with them.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftgate_model::hostname::intersect;
use raftgate_model::spec::{PathMatch, Place, RouteMatch};
use raftgate_model::{Kind, Name, ResourceKey};

use super::language::literal_start;
use super::request::Site;
use raftgate_table::index::ANY_HOST;
use raftgate_table::index::rule::CompiledRoute;
use raftgate_table::references;
use raftgate_table::{CompiledRule, Snapshot};

/// One match of a rule under one of its hosts, from either table.
#[derive(Clone, Copy)]
pub(super) struct Area<'t> {
    pub(super) rule: &'t CompiledRule,
    pub(super) conditions: &'t RouteMatch,
    pub(super) host: &'t str,
    pub(super) is_stream: bool,
    /// The text with which all of its paths start.
    pub(super) start: &'t str,
}

/// Returns the narrower of two host patterns, if they have a host in common.
pub(super) fn common_host<'h>(one: &'h str, other: &'h str) -> Option<&'h str> {
    let is_shared = one == other || one == ANY_HOST || other == ANY_HOST || intersect(one, other);
    is_shared.then(|| std::cmp::max_by_key(one, other, |host| (!host.starts_with('*'), host.len())))
}

impl<'t> Area<'t> {
    pub(super) fn all_of(rule: &'t CompiledRule, kind: Kind) -> impl Iterator<Item = Area<'t>> {
        let is_stream = kind.is_stream_route();
        rule.scope.hostnames.iter().flat_map(move |host| {
            rule.rule.matches.iter().map(move |conditions| Area {
                rule,
                conditions,
                host,
                is_stream,
                start: literal_start(&conditions.path),
            })
        })
    }

    /// Returns the area of a route that has these indexes of the rule, the host and the match.
    pub(super) fn at(route: &'t CompiledRoute, indexes: [u32; 3]) -> Option<Area<'t>> {
        let [rule, host, conditions] = indexes.map(|index| index as usize);
        let rule = route.rules.get(rule)?;
        let conditions = rule.rule.matches.get(conditions)?;
        Some(Area {
            rule,
            conditions,
            host: rule.scope.hostnames.get(host)?,
            is_stream: route.key.kind.is_stream_route(),
            start: literal_start(&conditions.path),
        })
    }

    /// Returns a value that differs for all areas of both tables.
    pub(super) fn id(&self) -> (*const RouteMatch, *const u8) {
        (std::ptr::from_ref(self.conditions), self.host.as_ptr())
    }

    pub(super) fn path(&self) -> &'t PathMatch {
        &self.conditions.path
    }

    /// Returns true if the match also requires a method, a header or a query parameter.
    pub(super) fn has_conditions(&self) -> bool {
        self.conditions.method.is_some()
            || !self.conditions.headers.is_empty()
            || !self.conditions.query_params.is_empty()
    }

    /// Returns false if none of its paths starts with this text.
    pub(super) fn may_start_with(&self, text: &str) -> bool {
        self.start.starts_with(text) || text.starts_with(self.start)
    }
}

/// The differences between two tables that can matter to guards.
pub(super) struct Changes<'t> {
    /// The old and the new table.
    tables: [&'t Snapshot; 2],
    routes: BTreeSet<&'t ResourceKey>,
    services: BTreeSet<&'t Name>,
    pub(super) policies: BTreeSet<&'t Name>,
    /// The listeners on the ports that have changed.
    listeners: BTreeSet<&'t str>,
    /// Whether a policy has changed that can concern rules which do not name it.
    concerns_all: bool,
    /// The places of the guards in both tables.
    pub(super) places: Vec<&'t Place>,
    /// The routes to examine, although they may not have changed.
    suspects: &'t BTreeSet<ResourceKey>,
}

pub(super) fn route_of<'t>(
    table: &'t Snapshot,
    key: &ResourceKey,
) -> Option<&'t Arc<CompiledRoute>> {
    table
        .routes
        .get(key)
        .or_else(|| table.streams.all.get(key))
        .or_else(|| table.detached.routes.get(key))
}

fn is_same_policy(tables: [&Snapshot; 2], name: &Name) -> bool {
    let [Some(old), Some(new)] = tables.map(|table| table.policy_spec(name)) else {
        return false;
    };
    old.guards_like(new)
        && old.enabled == new.enabled
        && old.listeners == new.listeners
        && tables[0].place_of(name) == tables[1].place_of(name)
}

impl<'t> Changes<'t> {
    pub(super) fn between(
        old: &'t Snapshot,
        new: &'t Snapshot,
        suspects: &'t BTreeSet<ResourceKey>,
    ) -> Changes<'t> {
        let tables = [old, new];
        let mut changes = Changes {
            tables,
            routes: suspects.iter().collect(),
            services: BTreeSet::new(),
            policies: BTreeSet::new(),
            listeners: BTreeSet::new(),
            concerns_all: false,
            places: Vec::new(),
            suspects,
        };
        let mut ports = BTreeSet::new();
        for key in new.changes_since(old) {
            let name = &key.name;
            match key.kind {
                Kind::Service => _ = changes.services.insert(name),
                Kind::Policy if !is_same_policy(tables, name) => _ = changes.policies.insert(name),
                Kind::Listener => ports.extend(
                    tables
                        .iter()
                        .filter_map(|table| Some(table.listeners.get(name)?.spec.bind_port)),
                ),
                kind if kind.is_route() || kind.is_stream_route() => _ = changes.routes.insert(key),
                _ => {}
            }
        }
        for (index, table) in tables.into_iter().enumerate() {
            let sharing = table
                .listeners
                .iter()
                .filter(|(_, listener)| ports.contains(&listener.spec.bind_port));
            changes
                .listeners
                .extend(sharing.map(|(name, _)| name.as_str()));
            let guard = |name| table.policy(name).filter(|policy| policy.spec.has_guard());
            let placed = table.policies.placed.iter().filter(|name| {
                (index == 0 || changes.policies.contains(name)) && guard(name).is_some()
            });
            changes
                .places
                .extend(placed.filter_map(|name| table.place_of(name)));
            // A new guard of a whole listener can neither be lost nor have a hole.
            changes.concerns_all |=
                changes
                    .policies
                    .iter()
                    .filter_map(|name| guard(name))
                    .any(|policy| {
                        table.place_of(&policy.name).is_some()
                            || (index == 0 && !policy.spec.listeners.is_empty())
                    });
        }
        changes
    }

    /// Returns the changed policies that have a place, but no listener, rule or service.
    pub(super) fn unattached(&self) -> impl Iterator<Item = &Name> {
        let [_, table] = self.tables;
        self.policies.iter().copied().filter(move |name| {
            let mut rules = table
                .routes
                .values()
                .chain(table.streams.all.values())
                .flat_map(|route| &route.rules);
            table.place_of(name).is_some()
                && table
                    .policy(name)
                    .is_some_and(|policy| policy.spec.listeners.is_empty())
                && !table
                    .services()
                    .any(|service| service.spec.policies.contains(name))
                && !rules.any(|rule| references(rule).any(|(_, policy)| policy.name == **name))
        })
    }

    /// Returns true if a rule has policies of its own in either table.
    pub(super) fn is_guarded(&self, rule: &CompiledRule) -> bool {
        self.tables
            .iter()
            .any(|table| table.guards.may_have_guards(rule))
    }

    /// Returns true if the guards of requests can differ, even though their rules name none.
    pub(super) fn has_outer_guards(&self) -> bool {
        self.concerns_all
            || !self.places.is_empty()
            || (!self.listeners.is_empty() && self.tables[0].policies.guard_listeners())
    }

    /// Returns the areas whose requests may have another decision, on hosts that may have guards.
    pub(super) fn affected(&self) -> Vec<Area<'t>> {
        let mut areas = Vec::new();
        let has_outer_guards = self.has_outer_guards();
        let has_guards = |area: &Area<'_>| {
            has_outer_guards
                || area.is_stream
                || area.host.starts_with('*')
                || self
                    .tables
                    .iter()
                    .any(|table| table.guards.cover(area.host))
        };
        let mut add = |rule: &'t CompiledRule, kind| {
            areas.extend(Area::all_of(rule, kind).filter(has_guards))
        };
        // Other hosts become a hole if a covered host starts to use their service.
        let mut services = self.services.clone();
        let has_covered_hosts = self.places.iter().any(|place| !place.hostnames.is_empty());
        for key in &self.routes {
            let [old, new] = self
                .tables
                .map(|table| route_of(table, key).map_or(&[][..], |route| &route.rules));
            let [was_detached, is_detached] = self
                .tables
                .map(|table| table.detached.routes.contains_key(*key));
            for (own, others) in [(old, new), (new, old)] {
                for (index, rule) in own.iter().enumerate() {
                    if others.get(index) != Some(rule)
                        || was_detached != is_detached
                        || self.suspects.contains(key)
                    {
                        add(rule, key.kind);
                    }
                }
            }
            let backends = |rules: &'t [Arc<CompiledRule>]| {
                rules
                    .iter()
                    .flat_map(|rule| rule.rule.backend_refs.iter())
                    .map(|backend| &backend.name)
            };
            if has_covered_hosts
                && new
                    .iter()
                    .flat_map(|rule| Area::all_of(rule, key.kind))
                    .any(|area| self.is_near_place(&area))
            {
                services.extend(
                    backends(new).filter(|name| !backends(old).any(|former| former == *name)),
                );
            }
        }
        if !(services.is_empty() && self.policies.is_empty() && self.listeners.is_empty()) {
            let [old, _] = self.tables;
            for route in old
                .routes
                .values()
                .chain(old.streams.all.values())
                .chain(old.detached.routes.values())
            {
                let users = route
                    .rules
                    .iter()
                    .filter(|rule| self.concerns(rule, &services));
                users.for_each(|rule| add(rule, route.key.kind));
            }
        }
        areas
    }

    /// Returns the areas of the new table that may give a backend's pages a new URL.
    pub(super) fn new_urls(&self, site: &Site<'_>) -> Vec<Area<'t>> {
        let [old, new] = self.tables;
        let mut areas = Vec::new();
        for key in &self.routes {
            let [before, after] = self
                .tables
                .map(|table| route_of(table, key).map_or(&[][..], |route| &route.rules));
            let changed = after
                .iter()
                .enumerate()
                .filter(|(index, rule)| before.get(*index) != Some(rule));
            areas.extend(changed.flat_map(|(_, rule)| Area::all_of(rule, key.kind)));
        }
        let has_moved = |name: &&&Name| {
            let [before, after] = [old, new].map(|table| Some(&table.service(name)?.spec));
            after.is_some() && before != after
        };
        let moved = BTreeSet::from_iter(
            self.services
                .iter()
                .filter(has_moved)
                .flat_map(|name| new.fronts_of(name).into_iter().chain([*name])),
        );
        let open = site
            .entrances
            .values()
            .flatten()
            .map(|listener| &listener.open);
        let changed =
            Vec::from_iter(open.filter(|listener| self.listeners.contains(listener.name())));
        if !moved.is_empty() || !changed.is_empty() {
            areas.extend(all_areas(new).filter(|area| {
                changed.iter().any(|listener| {
                    listener.role.stream.is_some() == area.is_stream
                        && listener.serves(area.rule.listeners())
                }) || area
                    .rule
                    .rule
                    .backend_refs
                    .iter()
                    .any(|backend| moved.contains(&backend.name))
            }));
        }
        areas
    }

    /// Returns true if some requests of an area may be in a place that has hostnames.
    fn is_near_place(&self, area: &Area<'_>) -> bool {
        self.places.iter().any(|place| {
            place
                .hostnames
                .iter()
                .any(|host| common_host(host, area.host).is_some())
                && (place.paths.is_empty()
                    || place.paths.iter().any(|path| area.may_start_with(path)))
        })
    }

    /// Returns true if a rule uses a changed listener or policy, or one of `services`.
    fn concerns(&self, rule: &CompiledRule, services: &BTreeSet<&Name>) -> bool {
        let [old, _] = self.tables;
        let has_changed = |name: &Name| {
            let mut passed = old
                .service(name)
                .into_iter()
                .flat_map(|first| old.with_fallbacks(first));
            services.contains(name)
                || passed.any(|service| {
                    let fallback = service.spec.fallback_service();
                    fallback.is_some_and(|name| services.contains(name))
                        || service
                            .spec
                            .policies
                            .iter()
                            .any(|policy| self.policies.contains(policy))
                })
        };
        self.concerns_all
            || self
                .listeners
                .iter()
                .any(|listener| rule.is_bound_to(listener))
            || references(rule).any(|(_, policy)| self.policies.contains(&policy.name))
            || rule
                .rule
                .backend_refs
                .iter()
                .any(|backend| has_changed(&backend.name))
    }

    /// Returns the areas of the changed routes, from both tables.
    pub(super) fn changed_areas(&self) -> impl Iterator<Item = Area<'t>> {
        let [old, new] = self.tables;
        let current = self
            .routes
            .iter()
            .filter_map(move |key| new.routes.get(key).or_else(|| new.streams.all.get(*key)));
        areas_of(current.chain(self.routes.iter().filter_map(move |key| route_of(old, key))))
    }
}

/// Returns the areas of a table.
pub(super) fn all_areas(table: &Snapshot) -> impl Iterator<Item = Area<'_>> {
    areas_of(table.routes.values().chain(table.streams.all.values()))
}

fn areas_of<'t>(
    routes: impl Iterator<Item = &'t Arc<CompiledRoute>>,
) -> impl Iterator<Item = Area<'t>> {
    routes.flat_map(|route| {
        route
            .rules
            .iter()
            .flat_map(|rule| Area::all_of(rule, route.key.kind))
    })
}
