//! Finds the new URLs of pages that were guarded under all their former URLs.
//!
//! A rewrite is reversed by trying each end of the page's path, and a real decision then shows where the URL leads.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use crate::witness::Gate;
use http::Method;
use itertools::{Itertools as _, iproduct};
use raftgate_model::Name;
use raftgate_model::spec::PathMatch;

use super::backend::{Backend, Gates, Guarded};
use super::{Search, WITNESS_COST, other_methods};
use crate::witness::changes::Area;
use crate::witness::directory::Directory;
use crate::witness::finding::Class;
use crate::witness::judge::is_open;
use crate::witness::language::{FILLER, literal_start, prefix};
use crate::witness::nearby::ByStart;
use crate::witness::page::{
    identities, mirrors, named_policies, page_of, pages_of, replaced_prefixes, services_of,
};
use crate::witness::request::{Arrival, Witness};
use raftgate_table::decision::Decision;
use raftgate_table::index::accepts;
use raftgate_table::{AttachedPolicy, Snapshot};

impl Arrival<'_> {
    /// Returns the services to which a decision leads, each with its page.
    fn pages<'d>(&'d self, decision: &Decision<'d>) -> Vec<(&'d Name, String)> {
        let Some(target) = decision.reached() else {
            return Vec::new();
        };
        let path = self.matched.path_for(&target, self.request.path);
        let names = [&target.service.id.name]
            .into_iter()
            .chain(mirrors(&self.matched.rule));
        names
            .map(|name| (name, page_of(&self.matched.snapshot, name, &path)))
            .collect()
    }

    /// Returns true if the request reaches the page of a finding.
    pub(in crate::witness) fn leads_to(&self, (backend, page): &(Vec<String>, String)) -> bool {
        let table = &self.matched.snapshot;
        let is_same = |name| {
            table
                .service(name)
                .is_some_and(|service| identities(service).iter().any(|own| backend.contains(own)))
        };
        self.decisions()
            .iter()
            .flat_map(|decision| self.pages(decision))
            .any(|(name, own)| own == *page && is_same(name))
    }

    /// Returns the policies of each decision that leads to the page at a service of the `backend`.
    fn gates_to(&self, backend: &Backend<'_>, page: &str) -> Vec<Vec<AttachedPolicy>> {
        let leads = |decision: &Decision<'_>| {
            self.pages(decision)
                .iter()
                .any(|(name, own)| (backend.has)(name) && own == page)
        };
        self.decisions()
            .into_iter()
            .filter(leads)
            .map(|decision| decision.policies)
            .collect()
    }
}

impl<'a> Search<'a> {
    /// Records a loss for each new URL that admits a caller whom all former URLs of its page refused.
    pub(super) fn follow_pages(&mut self, directory: &'a Directory) -> Option<()> {
        let new = self.new.table;
        if !self.old.table.may_have_guards() {
            return Some(());
        }
        let is_uniform = !self.old.table.policies.guard_listeners()
            && !new.has_places()
            && self.changes.policies.is_empty();
        let doors = self.changes.new_urls(self.new);
        let mut backends = HashMap::new();
        for door in &doors {
            for service in services_of(new, door.rule) {
                let name = &service.id.name;
                let find = || Backend::find(self.old.table, directory, service);
                let Some(backend) = backends.entry(identities(service)).or_insert_with(find) else {
                    continue;
                };
                // The policies that the door keeps everywhere, and those whose loss has its example.
                let mut settled = named_policies(new, door.rule, service);
                settled.retain(|_| is_uniform);
                let mut tried = HashSet::new();
                for own in pages_of(new, door, name) {
                    for (guarded, method, policies) in
                        self.guarded_pages(backend, literal_start(&own))?.iter()
                    {
                        self.solver.spend(5)?;
                        if !policies.is_empty()
                            && policies.iter().all(|policy| settled.contains(policy))
                        {
                            continue;
                        }
                        for page in self
                            .solver
                            .paths(&[&own, guarded], &[])
                            .into_iter()
                            .take(2)
                            .filter(|page| tried.insert((page.clone(), method.clone())))
                        {
                            for witness in self.urls(new, door, &page, method.as_ref()) {
                                self.judge_url(&witness, name, backend, &mut settled)?;
                            }
                        }
                    }
                }
            }
        }
        Some(())
    }

    /// Returns the guarded pages of the old table whose paths may have this start.
    fn guarded_pages(&self, backend: &mut Backend<'a>, start: &str) -> Option<Guarded> {
        if let Some(known) = backend.guarded.get(start) {
            return Some(Rc::clone(known));
        }
        let old = self.old.table;
        let entries = backend.entries_near(start);
        self.solver.spend(entries.len())?;
        let mut guarded = ByStart::default();
        for (service, mut alike) in
            backend.ways(entries, |list| backend.directory.starts_near(list, start))
        {
            self.solver.spend(1)?;
            let is_guarded = |area: &Area<'_>| {
                old.policies.guard_listeners() || old.guards.may_have_guards(area.rule)
            };
            let Some(area) = alike.next().filter(is_guarded) else {
                continue;
            };
            let name = &service.id.name;
            for pattern in pages_of(old, &area, name)
                .into_iter()
                .chain(self.placed_pages(&area, name)?)
            {
                let known = guarded.at(literal_start(&pattern));
                let entry = (
                    pattern,
                    area.conditions.method.cloned(),
                    named_policies(old, area.rule, service),
                );
                known.extend((!known.contains(&entry)).then_some(entry));
            }
        }
        let near = Rc::new(guarded.near(start).cloned().collect_vec());
        backend.guarded.insert(start.to_owned(), Rc::clone(&near));
        Some(near)
    }

    /// Returns the pages of an old area at which a place begins.
    fn placed_pages(&self, area: &Area<'_>, service: &Name) -> Option<Vec<PathMatch>> {
        let borders = self.borders(&[*area])?;
        let patterns = pages_of(self.old.table, area, service);
        let pages = iproduct!(&borders, &patterns).map(|(border, pattern)| {
            let rest = border
                .value
                .strip_prefix(area.start.trim_end_matches('/'))
                .unwrap_or_default();
            prefix(&[literal_start(pattern).trim_end_matches('/'), rest].concat())
        });
        Some(pages.collect())
    }

    /// Returns the paths of an area that may lead to a page.
    pub(super) fn paths_to(&self, table: &Snapshot, area: &Area<'_>, page: &str) -> Vec<String> {
        let mut paths = vec![page.to_owned()];
        paths.extend(
            replaced_prefixes(table, area.rule)
                .filter_map(|[old, new]| Some([old, page.strip_prefix(new)?].concat())),
        );
        let has_directory = services_of(table, area.rule)
            .any(|service| !page_of(table, &service.id.name, "").is_empty());
        if has_directory || super::rewrites_path(area) {
            let start = area.start.trim_end_matches('/');
            let ends = page
                .match_indices('/')
                .map(|(index, _)| &page[index..])
                .chain(["", "/"]);
            paths.extend(
                ends.flat_map(|end| [format!("{start}{end}"), format!("{start}/{FILLER}{end}")]),
            );
            paths.extend(self.solver.paths(&[area.path()], &[]).into_iter().take(1));
        }
        paths
            .into_iter()
            .filter(|path| !path.is_empty() && accepts(area.path(), path))
            .unique()
            .collect()
    }

    /// Returns the requests of an area that may lead to a page.
    fn urls(
        &self,
        table: &Snapshot,
        area: &Area<'_>,
        page: &str,
        method: Option<&Method>,
    ) -> Vec<Witness> {
        let Some(mut request) = self.conditions(&[*area]) else {
            return Vec::new();
        };
        if let Some(method) =
            method.filter(|_| request.method == Method::GET && area.conditions.method.is_none())
        {
            request.method.clone_from(method);
        }
        let paths = self.paths_to(table, area, page);
        self.solver.spend(self.new.entrances.len());
        let destinations = self.destinations(&[*area]);
        iproduct!(paths, &destinations)
            .map(|(path, (entrance, host))| Witness {
                entrance: entrance.clone(),
                host: host.clone(),
                path,
                ..request.clone()
            })
            .collect()
    }

    /// Returns the policies of each URL through which an old area leads to a page.
    fn gates_through(
        &self,
        area: &Area<'_>,
        backend: &Backend<'_>,
        page: &str,
        method: &Method,
    ) -> Option<Vec<Vec<AttachedPolicy>>> {
        let mut gates = Vec::new();
        let urls = self.urls(self.old.table, area, page, Some(method));
        for witness in urls.iter().filter(|witness| witness.method == method) {
            self.solver.spend(WITNESS_COST)?;
            let arrival = self
                .old
                .receive(witness)
                .filter(|arrival| std::ptr::eq(&*arrival.matched.rule, area.rule));
            gates.extend(
                arrival
                    .iter()
                    .flat_map(|arrival| arrival.gates_to(backend, page)),
            );
        }
        Some(gates)
    }

    /// Returns the policies of all former URLs of a page, or nothing if one of them had no guard.
    fn former_gates(
        &self,
        backend: &mut Backend<'a>,
        page: &str,
        method: &Method,
    ) -> Option<Gates<'a>> {
        let key = (page.to_owned(), method.clone());
        if let Some(known) = backend.gates.get(&key) {
            return Some(Rc::clone(known));
        }
        let old = self.old.table;
        let entries = backend.entries_near(page);
        self.solver.spend(entries.len())?;
        let hosts_differ = self
            .changes
            .places
            .iter()
            .any(|place| !place.hostnames.is_empty())
            || (old.policies.guard_listeners()
                && old
                    .listeners
                    .values()
                    .any(|listener| listener.spec.hostname.is_some()));
        let mut gates: Vec<(Vec<AttachedPolicy>, _)> = Vec::new();
        'ways: for (service, alike) in
            backend.ways(entries, |list| backend.directory.starts_above(list, page))
        {
            for area in alike {
                self.solver.spend(1)?;
                let patterns = pages_of(old, &area, &service.id.name);
                if !patterns
                    .iter()
                    .any(|pattern| page.starts_with(literal_start(pattern)))
                {
                    break;
                }
                let found = self.gates_through(&area, backend, page, method)?;
                let is_group_settled = !found.is_empty() && !hosts_differ;
                for policies in found {
                    if !policies.iter().any(|attached| old.can_refuse(attached)) {
                        gates.clear();
                        break 'ways;
                    }
                    gates.extend(
                        gates
                            .last()
                            .is_none_or(|(last, _)| *last != policies)
                            .then_some((policies, area.rule)),
                    );
                }
                if is_group_settled {
                    break;
                }
            }
        }
        Some(Rc::clone(backend.gates.entry(key).or_insert(gates.into())))
    }

    fn judge_url(
        &mut self,
        witness: &Witness,
        service: &Name,
        backend: &mut Backend<'a>,
        settled: &mut Vec<Name>,
    ) -> Option<()> {
        self.solver.spend(WITNESS_COST)?;
        let Some(arrival) = self.new.receive(witness) else {
            return Some(());
        };
        for decision in arrival
            .decisions()
            .iter()
            .filter(|decision| is_open(decision))
        {
            let Some((_, page)) = arrival
                .pages(decision)
                .into_iter()
                .find(|(name, _)| *name == service)
            else {
                continue;
            };
            // The same URL is compared elsewhere.
            if self
                .old
                .receive(witness)
                .is_some_and(|former| !former.gates_to(backend, &page).is_empty())
            {
                continue;
            }
            let gates = self.former_gates(backend, &page, &witness.method)?;
            let opened = gates.iter().map(|(policies, rule)| {
                let former = Gate {
                    table: self.old.table,
                    policies,
                };
                let opened =
                    former.opened(arrival.gate(&decision.policies), &witness.method, &|| {
                        self.solver.spend(1).is_some()
                    });
                Some((*opened.first()?, *rule))
            });
            if let Some([(policy, rule), ..]) = opened.collect::<Option<Vec<_>>>().as_deref()
                && let Some(mut finding) = arrival.finding(Class::Loss, policy, decision, rule)
            {
                finding.service = service.to_string();
                let former =
                    services_of(self.old.table, rule).filter(|own| (backend.has)(&own.id.name));
                let former = former
                    .sorted_by_key(|own| &own.id.name)
                    .unique_by(|own| &own.id.name);
                finding.page = Some((former.flat_map(identities).collect(), page));
                settled.push(finding.policy.clone());
                self.record(finding, witness)?;
            } else if witness.method == Method::GET {
                for method in other_methods(
                    gates
                        .iter()
                        .flat_map(|(policies, _)| policies)
                        .chain(&decision.policies),
                ) {
                    self.judge_url(
                        &Witness {
                            method,
                            ..witness.clone()
                        },
                        service,
                        backend,
                        settled,
                    )?;
                }
            }
        }
        Some(())
    }
}
