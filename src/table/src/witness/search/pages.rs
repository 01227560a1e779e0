//! Finds the new URLs of pages that were guarded under all their former URLs.
//!
//! A page is what a backend gets: its endpoints or its directory, and the path. A rewrite is reversed by
//! trying each end of that path, and a real decision then shows where the URL leads.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use http::Method;
use itertools::{Itertools as _, iproduct};
use raftgate_model::Name;
use raftgate_model::spec::{Filter, PathMatch, PathModifier};

use super::{Search, WITNESS_COST, other_methods, rewrites};
use crate::decision::{Decision, Gate};
use crate::index::accepts;
use crate::witness::changes::{Area, areas_of};
use crate::witness::finding::Class;
use crate::witness::judge::is_open;
use crate::witness::language::{FILLER, literal_start, prefix};
use crate::witness::nearby::ByStart;
use crate::witness::request::{Arrival, Witness};
use crate::{AttachedPolicy, CompiledRule, Service, Snapshot};

/// The policies of each former URL of a page, with one rule that had them.
type Gates<'t> = Rc<Vec<(Vec<AttachedPolicy>, &'t CompiledRule)>>;

/// The ways of the old table to the backend of one service.
#[derive(Default)]
struct Backend<'t> {
    /// The old services that lead to it.
    services: BTreeSet<&'t Name>,
    ways: ByStart<Area<'t>>,
    /// The pages at which a guard may begin, each with the method and the policies of its rule.
    guarded: ByStart<(PathMatch, Option<Method>, Vec<Name>)>,
    gates: HashMap<(String, Method), Gates<'t>>,
}

/// Returns texts of which two services share one if they have the same backend.
fn identities(table: &Snapshot, service: &Service) -> Vec<String> {
    let name = &service.id.name;
    if let Some(files) = table
        .service_options(name)
        .and_then(|options| options.files.as_ref())
    {
        return vec![format!("files {}", files.root)];
    }
    let discovered = service.spec.discovery.iter().map(|discovery| {
        format!(
            "{} {} {:?}",
            discovery.source,
            discovery.service_name(name),
            discovery.port
        )
    });
    let addresses = service
        .endpoints()
        .iter()
        .map(|endpoint| endpoint.address.clone());
    addresses
        .chain(discovered)
        .chain([format!("service {name}")])
        .collect()
}

/// Returns the page for the path that a service gets. That of a file starts at its root.
fn page_of(table: &Snapshot, service: &Name, path: &str) -> String {
    let files = table
        .service_options(service)
        .and_then(|options| options.files.as_ref());
    match files.map(|files| files.path.trim_matches('/')) {
        None | Some("") => path.to_owned(),
        Some(directory) => format!("/{directory}{path}"),
    }
}

fn mirrors(rule: &CompiledRule) -> impl Iterator<Item = &Name> {
    let of_backends = rule
        .rule
        .backend_refs
        .iter()
        .flat_map(|backend| &backend.filters);
    rule.rule
        .filters
        .iter()
        .chain(of_backends)
        .filter_map(|filter| match filter {
            Filter::RequestMirror(mirror) => Some(&mirror.service),
            _ => None,
        })
}

/// Returns the rule's backends, their fallbacks, and its mirrors.
fn services_of<'t>(
    table: &'t Snapshot,
    rule: &'t CompiledRule,
) -> impl Iterator<Item = &'t Service> {
    let firsts = rule
        .rule
        .backend_refs
        .iter()
        .filter_map(|backend| table.service(&backend.name));
    firsts
        .flat_map(|first| table.with_fallbacks(first))
        .chain(mirrors(rule).filter_map(|name| Some(&**table.service(name)?)))
}

fn replaced_prefixes<'t>(
    table: &'t Snapshot,
    rule: &'t CompiledRule,
) -> impl Iterator<Item = &'t [String; 2]> {
    services_of(table, rule)
        .filter_map(|service| table.prefix_of_fallback(service)?.prefixes.as_ref())
}

/// Returns the policies that a rule and its service apply on every listener.
fn named_policies(table: &Snapshot, rule: &CompiledRule, service: &Service) -> Vec<Name> {
    let backend = Some(service).filter(|_| !mirrors(rule).contains(&service.id.name));
    let chain = table.policy_chain(rule, "", backend).into_iter();
    chain
        .filter(|attached| table.can_refuse(attached))
        .map(|attached| attached.name)
        .collect()
}

/// Returns patterns that include all pages of `service` to which an area leads.
fn pages_of(table: &Snapshot, area: &Area<'_>, service: &Name) -> Vec<PathMatch> {
    let literal = |text: &str| {
        let end = text
            .find('{')
            .map_or(text.len(), |end| text[..end].rfind('/').unwrap_or(0));
        prefix(page_of(table, service, &text[..end]).trim_end_matches('/'))
    };
    let own = if page_of(table, service, "").is_empty() {
        area.path().clone()
    } else {
        literal(area.start)
    };
    let rewritten = rewrites(area).filter_map(|rewrite| match rewrite.path.as_ref()? {
        PathModifier::ReplaceFullPath(text) | PathModifier::ReplacePrefixMatch(text) => {
            Some(literal(text))
        }
    });
    let of_fallbacks = replaced_prefixes(table, area.rule).map(|[_, new]| literal(new));
    rewritten.chain(of_fallbacks).chain([own]).collect()
}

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
            table.service(name).is_some_and(|service| {
                identities(table, service)
                    .iter()
                    .any(|own| backend.contains(own))
            })
        };
        self.decisions()
            .iter()
            .flat_map(|decision| self.pages(decision))
            .any(|(name, own)| own == *page && is_same(name))
    }

    /// Returns the policies of each decision that leads to the page at one of the `services`.
    fn gates_to(&self, services: &BTreeSet<&Name>, page: &str) -> Vec<Vec<AttachedPolicy>> {
        let leads = |decision: &Decision<'_>| {
            self.pages(decision)
                .iter()
                .any(|(name, own)| services.contains(name) && own == page)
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
    pub(super) fn follow_pages(&mut self) -> Option<()> {
        let new = self.new.table;
        if !self.old.table.may_have_guards() {
            return Some(());
        }
        let is_uniform = !self.old.table.policies.guard_listeners()
            && !new.has_places()
            && self.changes.policies.is_empty();
        let doors = self.changes.new_urls(self.new);
        let mut backends = self.former_ways(&doors)?;
        for door in &doors {
            for service in services_of(new, door.rule) {
                let name = &service.id.name;
                let Some(backend) = backends.get_mut(name) else {
                    continue;
                };
                // The policies that the door keeps everywhere, and those whose loss has its example.
                let mut settled = named_policies(new, door.rule, service);
                settled.retain(|_| is_uniform);
                let mut tried = HashSet::new();
                for own in pages_of(new, door, name) {
                    for (guarded, method, policies) in backend
                        .guarded
                        .near(literal_start(&own))
                        .cloned()
                        .collect_vec()
                    {
                        self.solver.spend(5)?;
                        if !policies.is_empty()
                            && policies.iter().all(|policy| settled.contains(policy))
                        {
                            continue;
                        }
                        for page in self
                            .solver
                            .paths(&[&own, &guarded], &[])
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

    /// Indexes the old table's ways to the backends of `doors`.
    fn former_ways(&self, doors: &[Area<'a>]) -> Option<HashMap<&'a Name, Backend<'a>>> {
        let [old, new] = [self.old.table, self.new.table];
        let services = doors
            .iter()
            .flat_map(|door| services_of(new, door.rule))
            .unique_by(|service| &service.id.name);
        let wanted = services
            .flat_map(|service| {
                identities(new, service)
                    .into_iter()
                    .map(|identity| (identity, &service.id.name))
            })
            .into_group_map();
        let heirs_of = |service: &Service| {
            BTreeSet::from_iter(
                identities(old, service)
                    .iter()
                    .filter_map(|identity| wanted.get(identity))
                    .flatten()
                    .copied(),
            )
        };
        let has_outer_guards = old.policies.guard_listeners();
        let mut guarded = old
            .guards
            .guarded_services()
            .filter_map(|name| old.service(name))
            .flat_map(|first| old.with_fallbacks(first));
        let mut backends: HashMap<_, Backend<'_>> = HashMap::new();
        if wanted.is_empty()
            || !(has_outer_guards || guarded.any(|service| !heirs_of(service).is_empty()))
        {
            return Some(backends);
        }
        let mut heirs = HashMap::new();
        for area in areas_of(old.routes.values().chain(old.streams.all.values()), |_| {
            true
        }) {
            for service in services_of(old, area.rule) {
                let name = &service.id.name;
                for heir in &*heirs.entry(name).or_insert_with(|| heirs_of(service)) {
                    self.solver.spend(1)?;
                    let backend = backends.entry(*heir).or_default();
                    backend.services.insert(name);
                    let mut patterns = pages_of(old, &area, name);
                    patterns
                        .iter()
                        .for_each(|pattern| backend.ways.at(literal_start(pattern)).push(area));
                    if !has_outer_guards && !old.guards.may_have_guards(area.rule) {
                        continue;
                    }
                    patterns.extend(self.placed_pages(&area, name)?);
                    for pattern in patterns {
                        let known = backend.guarded.at(literal_start(&pattern));
                        let entry = (
                            pattern,
                            area.conditions.method.cloned(),
                            named_policies(old, area.rule, service),
                        );
                        known.extend((!known.contains(&entry)).then_some(entry));
                    }
                }
            }
        }
        Some(backends)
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
        let paths = paths
            .into_iter()
            .filter(|path| !path.is_empty() && accepts(area.path(), path))
            .unique();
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
        let mut gates: Vec<(Vec<AttachedPolicy>, _)> = Vec::new();
        'ways: for area in backend.ways.above(page) {
            for witness in self
                .urls(self.old.table, area, page, Some(method))
                .iter()
                .filter(|witness| witness.method == method)
            {
                self.solver.spend(WITNESS_COST)?;
                let arrival = self
                    .old
                    .receive(witness)
                    .filter(|arrival| std::ptr::eq(&*arrival.matched.rule, area.rule));
                for policies in arrival
                    .iter()
                    .flat_map(|arrival| arrival.gates_to(&backend.services, page))
                {
                    if !policies
                        .iter()
                        .any(|attached| self.old.table.can_refuse(attached))
                    {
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
                .is_some_and(|former| !former.gates_to(&backend.services, &page).is_empty())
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
            if let Some([(policy, rule), ..]) = opened.collect::<Option<Vec<_>>>().as_deref() {
                let mut finding = arrival.finding(Class::Loss, policy, decision, rule);
                finding.service = service.to_string();
                let former = backend
                    .services
                    .iter()
                    .filter_map(|name| self.old.table.service(name))
                    .filter(|former| {
                        services_of(self.old.table, rule).any(|own| own.id == former.id)
                    });
                finding.page = Some((
                    former
                        .flat_map(|former| identities(self.old.table, former))
                        .collect(),
                    page,
                ));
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
