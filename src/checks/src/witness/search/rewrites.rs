//! Finds the holes that a rewrite causes: two paths of one host lead to the same page, and only one has a guard.

use std::collections::{BTreeSet, HashMap, HashSet};

use itertools::{Itertools as _, iproduct};
use raftgate_model::Name;

use super::{Search, WITNESS_COST, rewrites_path};
use crate::witness::changes::{Area, common_host};
use crate::witness::directory::{Directory, List, Use};
use crate::witness::language::literal_start;
use crate::witness::nearby::ByHost;
use crate::witness::page::{identities, own_pages};
use crate::witness::request::Witness;
use raftgate_table::Snapshot;

/// Numbers the backends, so that two services share a number if they share one of their [`identities`].
struct Backends<'t> {
    table: &'t Snapshot,
    by_identity: HashMap<String, usize>,
    by_service: HashMap<&'t Name, BTreeSet<usize>>,
}

impl<'t> Backends<'t> {
    /// Returns the numbers of the backends of an area's rule.
    fn of(&mut self, area: &Area<'t>) -> BTreeSet<usize> {
        let mut numbers = BTreeSet::new();
        for backend in area.rule.rule.backend_refs.iter() {
            let next = self.by_service.len();
            let own = self.by_service.entry(&backend.name).or_insert_with(|| {
                let service = self.table.service(&backend.name).into_iter();
                service
                    .flat_map(|service| identities(service))
                    .map(|identity| *self.by_identity.entry(identity).or_insert(next))
                    .collect()
            });
            numbers.extend(own.iter());
        }
        numbers
    }
}

fn page_starts(area: &Area<'_>) -> Vec<String> {
    let pages = own_pages(area, "");
    let starts = pages.iter().map(|page| literal_start(page).to_owned());
    starts.dedup().collect()
}

impl<'a> Search<'a> {
    /// Pairs each affected area with those that may lead to the same pages, if one of the two has a rewrite.
    pub(super) fn compare_rewrites(
        &mut self,
        directory: &Directory,
        affected: &[Area<'a>],
    ) -> Option<()> {
        let mut backends = Backends {
            table: self.new.table,
            by_identity: HashMap::new(),
            by_service: HashMap::new(),
        };
        let stored = self.stored_near(directory, affected)?;
        let others = self.changes.changed_areas().chain(stored).collect_vec();
        if !others.iter().chain(affected).any(rewrites_path) {
            return Some(());
        }
        let mut by_backend: HashMap<(usize, bool), ByHost<'a>> = HashMap::new();
        for other in others {
            for (number, start) in iproduct!(backends.of(&other).iter(), page_starts(&other)) {
                let key = (*number, rewrites_path(&other));
                by_backend.entry(key).or_default().add_at(other, &start);
            }
        }
        let mut seen = HashSet::new();
        for area in affected {
            let kinds = [true].into_iter();
            let kinds = kinds.chain(rewrites_path(area).then_some(false));
            let numbers = backends.of(area);
            for (number, rewrites, start) in iproduct!(&numbers, kinds, page_starts(area)) {
                let same_backend = by_backend.get(&(*number, rewrites)).into_iter();
                for other in same_backend.flat_map(|all| all.near_at(area.host, &start)) {
                    self.solver.spend(1)?;
                    for [open, guarded] in [[area, other], [other, area]] {
                        if self.changes.is_guarded(guarded.rule)
                            && !std::ptr::eq(open.rule, guarded.rule)
                            && common_host(open.host, guarded.host).is_some()
                            && seen.insert([open.id(), guarded.id()])
                        {
                            self.try_same_page(*open, *guarded)?;
                        }
                    }
                }
            }
        }
        Some(())
    }

    /// Returns the areas of the old table that may share pages with one of `areas` through a rewrite.
    fn stored_near(&self, directory: &Directory, areas: &[Area<'_>]) -> Option<Vec<Area<'a>>> {
        let new = self.new.table;
        let mut namesakes = HashMap::new();
        let mut asked = HashSet::new();
        let mut visited = HashSet::new();
        let mut found = Vec::new();
        for area in areas {
            let uses: &[Use] = if rewrites_path(area) {
                &[Use::WithoutPolicies, Use::WithPolicies]
            } else {
                &[Use::WithRewrite]
            };
            for backend in area.rule.rule.backend_refs.iter() {
                let names = namesakes.entry(&backend.name).or_insert_with(|| {
                    let own = new.service(&backend.name).into_iter();
                    let own = own.flat_map(|service| identities(service));
                    let same =
                        own.flat_map(|identity| directory.services_with(&identity).collect_vec());
                    BTreeSet::from_iter(same.map(|service| &service.id.name).chain([&backend.name]))
                });
                for (usage, page) in iproduct!(uses, page_starts(area)) {
                    if !asked.insert((&backend.name, *usage, page.clone())) {
                        continue;
                    }
                    self.solver.spend(names.len())?;
                    for name in names.iter() {
                        let list = List::Service(name, *usage);
                        for start in directory.starts_near(list, &page) {
                            if visited.insert((*name, *usage, start)) {
                                found.extend(
                                    directory.groups(self.old.table, list, start).flatten(),
                                );
                            }
                        }
                    }
                }
            }
        }
        Some(found)
    }

    /// Judges the requests of `open` whose pages `guarded` has under another path.
    fn try_same_page(&mut self, open: Area<'a>, guarded: Area<'a>) -> Option<()> {
        self.solver.spend(5)?;
        let areas = [open, guarded];
        let Some(request) = self.conditions(&areas) else {
            return Some(());
        };
        let table = self.new.table;
        let [own, others] = areas.map(|area| own_pages(&area, ""));
        let examples = iproduct!(&own, &others).flat_map(|(own, other)| {
            let shared = self.solver.paths(&[own, other], &[]);
            shared.into_iter().take(2)
        });
        let pages = examples.unique().collect_vec();
        for (page, (entrance, host)) in iproduct!(&pages, &self.destinations(&areas)) {
            let at = |path| Witness {
                entrance: entrance.clone(),
                host: host.clone(),
                path,
                ..request.clone()
            };
            let [outer, inner] = areas.map(|area| self.paths_to(table, &area, page));
            for (outside, inside) in iproduct!(outer, inner) {
                self.solver.spend(WITNESS_COST / 5)?;
                let outside = at(outside);
                let inside = at(inside);
                if let Some(mut hole) = self.new.other_path(&outside, &inside, self.solver) {
                    let former = self.old.other_path(&outside, &inside, self.solver);
                    hole.is_new = former.is_none_or(|former| former.policy != hole.policy);
                    self.record(hole, &outside)?;
                }
            }
        }
        Some(())
    }
}
