//! Builds the witnesses of the affected matches, alone and where they overlap with another.

mod backend;
mod pages;
mod requests;
mod rewrites;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use itertools::Itertools as _;
use raftgate_model::spec::{ALL_LISTENERS, PathMatch, PathMatchType, Subject};
use raftgate_model::{Name, ResourceKey};

use super::changes::{Area, Changes, all_areas, common_host};
use super::directory::{Directory, SharedDirectory};
use super::finding::{Class, Finding, Findings};
use super::language::{FILLER, Solver, prefix};
use super::monitor::Monitor;
use super::nearby::ByHost;
use super::openings::Openings;
use super::page::{path_rewrites, rewrites};
use super::request::{FileListener, Site, Witness};
use raftgate_table::decision::CALL_TYPE;
use raftgate_table::index::accepts;
use raftgate_table::samples::RouteId;
use raftgate_table::{AttachedPolicy, Matched, Snapshot};

/// The budget of a write, in the units of [`Solver`].
pub(super) const WRITE_BUDGET: usize = 5_000_000;
/// The further budget of a visit to the whole table, for each of its matches.
const AREA_BUDGET: usize = 10 * WITNESS_COST;
/// The number of probes that one call returns.
const PROBES_MAX: usize = 20_000;
const WITNESS_COST: usize = 50;
pub(super) const FINDINGS_MAX: usize = 1_000;
/// The number of other rules that the search for one witness gets around.
const AVOIDED_MAX: usize = 8;
/// The methods for matches that name none. A later one is used if another rule takes the earlier.
static METHODS: [Method; 6] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::DELETE,
    Method::PATCH,
    Method::OPTIONS,
];
/// The forms of a call in gRPC-Web and Connect. Their types mark a call whatever its path.
const OTHER_CALLS: [(Method, &str); 3] = [
    (Method::POST, "application/grpc-web"),
    (Method::POST, "application/connect+proto"),
    (Method::GET, "application/connect+proto"),
];

/// Returns the holes and losses on the hosts that differ between two tables.
pub fn examine(old: &Arc<Snapshot>, new: &Arc<Snapshot>, listeners: &[FileListener]) -> Findings {
    Monitor::default().examine(old, new, listeners)
}

/// Returns the two tables with their listeners.
pub(super) fn sites<'t>(
    tables: [&'t Arc<Snapshot>; 2],
    listeners: &[FileListener],
) -> [Site<'t>; 2] {
    let is_resource = |name: &str| {
        Name::in_effect(name).is_ok_and(|name| {
            tables
                .iter()
                .any(|table| table.listeners.contains_key(&name))
        })
    };
    let of_file = Vec::from_iter(
        listeners
            .iter()
            .filter(|listener| !is_resource(listener.open.name()))
            .cloned(),
    );
    let mut named = BTreeSet::from_iter(tables.iter().flat_map(|table| table.named_listeners()));
    named.retain(|name| *name != ALL_LISTENERS && !is_resource(name));
    let is_unknown = of_file.is_empty() && tables.iter().all(|table| table.listeners.is_empty());
    named.extend((is_unknown && named.is_empty()).then_some(""));
    tables.map(|table| Site::new(table, &of_file, named.iter().copied()))
}

/// Works like [`examine`], and also examines the routes in `suspects`.
pub(super) fn examine_with(
    [old, new]: [&Arc<Snapshot>; 2],
    directory: &SharedDirectory,
    listeners: &[FileListener],
    suspects: &BTreeSet<ResourceKey>,
    budget: usize,
) -> Findings {
    if !old.may_have_guards() && !new.may_have_guards() && !new.has_places() {
        directory.clear();
        return Findings::default();
    }
    let directory = directory.of(old);
    let changes = Changes::between(old, new, suspects);
    let [old, new] = sites([old, new], listeners);
    let solver = Solver::new(budget);
    let mut search = Search {
        old: &old,
        new: &new,
        changes: &changes,
        solver: &solver,
        found: BTreeMap::new(),
        openings: None,
    };
    let are_urls_complete = search.run(&directory).is_some();
    let distinct = [old.distinct(&new), new.distinct(&old)];
    [search.old, search.new] = distinct.each_ref();
    let is_complete = are_urls_complete && search.follow_pages(&directory).is_some();
    Findings {
        unserved: changes
            .policies
            .iter()
            .flat_map(|policy| search.unserved(policy))
            .collect(),
        unattached: changes.unattached().cloned().collect(),
        since: old.table.revision,
        until: new.table.revision,
        all: search.found.into_values().collect(),
        is_incomplete: !is_complete || solver.is_incomplete(),
    }
}

/// Returns the rules that pass a stranger's request to a backend, and whether there may be more.
pub fn openings(table: &Arc<Snapshot>, listeners: &[FileListener]) -> (Openings, bool) {
    visit_all(table, listeners, |search, area| search.try_overlap(&[area]))
}

fn visit_all(
    table: &Arc<Snapshot>,
    listeners: &[FileListener],
    mut visit: impl for<'a> FnMut(&mut Search<'a>, Area<'a>) -> Option<()>,
) -> (Openings, bool) {
    let suspects = BTreeSet::new();
    let changes = Changes::between(table, table, &suspects);
    let [site, _] = sites([table; 2], listeners);
    let solver = Solver::new(4 * WRITE_BUDGET + AREA_BUDGET * all_areas(table).count());
    let mut search = Search {
        old: &site,
        new: &site,
        changes: &changes,
        solver: &solver,
        found: BTreeMap::new(),
        openings: Some(Openings::new()),
    };
    let end = all_areas(table).try_for_each(|area| visit(&mut search, area));
    (
        search.openings.unwrap_or_default(),
        end.is_none() || solver.is_incomplete(),
    )
}

/// Returns the witnesses of the routes that pass `is_wanted`, with host patterns, and whether there may be more.
pub fn probes(table: &Arc<Snapshot>, is_wanted: impl Fn(&Name) -> bool) -> (Vec<Witness>, bool) {
    let mut all = Vec::new();
    let (_, is_incomplete) = visit_all(table, &[], |search, area| {
        let is_included = !area.is_stream && is_wanted(&area.rule.route);
        if let Some(mut witness) = search.conditions(&[area]).filter(|_| is_included) {
            area.host.clone_into(&mut witness.host);
            for border in search.borders(&[area])?.iter().chain([area.path()]) {
                let written = border.pattern.is_none()
                    && !border.value.contains('{')
                    && accepts(area.path(), &border.value);
                let paths = if written {
                    vec![border.value.to_string()]
                } else {
                    search.solver.paths(&[area.path(), border], &[])
                };
                all.extend(paths.into_iter().take(1).map(|path| Witness {
                    path,
                    ..witness.clone()
                }));
            }
        }
        (all.len() < PROBES_MAX).then_some(())
    });
    (all, is_incomplete)
}

/// One examination. Its methods return `None` once it has reached a limit.
struct Search<'a> {
    old: &'a Site<'a>,
    new: &'a Site<'a>,
    changes: &'a Changes<'a>,
    solver: &'a Solver,
    found: BTreeMap<(Class, Name, RouteId, u32, RouteId), Finding>,
    /// The rules that strangers pass, if the search is for those.
    openings: Option<Openings>,
}

/// Returns the methods other than GET that `access` may treat differently.
fn other_methods<'p>(policies: impl Iterator<Item = &'p AttachedPolicy>) -> Vec<Method> {
    let rules = policies
        .filter_map(|attached| attached.spec()?.access.as_deref())
        .flatten();
    let mut named = rules.flat_map(|rule| &rule.methods).unique().collect_vec();
    named.extend(
        METHODS[1..]
            .iter()
            .find(|method| !named.is_empty() && !named.contains(method)),
    );
    named
        .into_iter()
        .filter(|method| *method != Method::GET)
        .cloned()
        .collect()
}

fn rewrites_path(area: &Area<'_>) -> bool {
    path_rewrites(area.rule).next().is_some()
}

impl<'a> Search<'a> {
    fn run(&mut self, directory: &Directory) -> Option<()> {
        let changes = self.changes;
        let has_outer_guards = changes.has_outer_guards();
        // A rewrite can lead into a place, so such a rule's guards differ from those of its neighbours.
        // A rule's conditions can decide whether a neighbour gets another spelling of a place.
        let is_special = |area: &Area<'_>| {
            changes.is_guarded(area.rule)
                || (has_outer_guards && rewrites(area.rule).next().is_some())
                || (!changes.places.is_empty() && area.has_conditions())
        };
        let mut special = ByHost::default();
        let mut plain = ByHost::default();
        let mut seen = HashSet::new();
        let affected = changes.affected();
        for &area in &affected {
            if is_special(&area) || has_outer_guards {
                self.try_overlap(&[area])?;
            }
            if is_special(&area) {
                special.add(area)
            } else {
                plain.add(area)
            }
        }
        if special.is_empty() && plain.is_empty() {
            return Some(());
        }
        let needs_all = !special.is_empty() || has_outer_guards;
        let others = changes
            .changed_areas()
            .chain(directory.neighbours(self.old.table, &affected));
        for other in others.filter(|other| needs_all || changes.is_guarded(other.rule)) {
            let of_plain = (!plain.is_empty() && is_special(&other)).then(|| plain.near(other));
            for area in special.near(other).chain(of_plain.into_iter().flatten()) {
                self.solver.spend(1)?;
                let may_overlap =
                    area.is_stream == other.is_stream && !std::ptr::eq(area.rule, other.rule);
                if may_overlap
                    && common_host(area.host, other.host).is_some()
                    && seen.insert([area.id().min(other.id()), area.id().max(other.id())])
                {
                    self.try_overlap(&[*area, other])?;
                }
            }
        }
        self.compare_rewrites(directory, &affected)
    }

    /// Judges the witnesses that all of `areas` match.
    fn try_overlap(&mut self, areas: &[Area<'a>]) -> Option<()> {
        let paths = areas.iter().map(Area::path).collect_vec();
        let examples = self.solver.paths(&paths, &[]);
        let Some(request) = examples.first().and_then(|_| self.conditions(areas)) else {
            return self.solver.spend(5);
        };
        let borders = self.borders(areas)?;
        let has_expression = paths.iter().any(|path| path.pattern.is_some());
        for (entrance, host) in self.destinations(areas) {
            let mut witness = Witness {
                entrance,
                host,
                ..request.clone()
            };

            for area in areas
                .iter()
                .filter(|area| self.changes.is_guarded(area.rule))
            {
                witness.path.clone_from(&examples[0]);
                self.try_other_values(area, &witness)?;
                self.try_near_misses(area, &witness)?;
            }
            for border in [None].into_iter().chain(borders.iter().map(Some)) {
                let wanted = [&paths[..], border.as_slice()].concat();
                // The filler avoids the inner borders by itself, but an expression may have to be steered.
                let is_inner = |inner: &&PathMatch| {
                    has_expression
                        && border
                            .is_none_or(|outer| outer != *inner && accepts(outer, &inner.value))
                };
                self.try_paths(
                    areas,
                    &wanted,
                    borders.iter().filter(is_inner).cloned().collect(),
                    &mut witness,
                )?;
            }
            if areas.len() == 1 || areas.iter().any(Area::has_conditions) {
                witness.method.clone_from(&request.method);
                for area in areas {
                    self.try_spellings(area, &borders, &mut witness)?;
                }
            }
        }
        Some(())
    }

    /// Records the losses of the borders in upper case, and with a doubled slash. A place covers those
    /// spellings too, and `area` gets them even if a narrower rule takes the path as it is written.
    fn try_spellings(
        &mut self,
        area: &Area<'_>,
        borders: &[PathMatch],
        witness: &mut Witness,
    ) -> Option<()> {
        let rests = borders
            .iter()
            .filter_map(|border| border.value.strip_prefix(area.start));
        let spellings = rests
            .filter(|rest| rest.contains(char::is_lowercase))
            .flat_map(|rest| [rest.to_ascii_uppercase(), format!("/{rest}")]);
        for rest in spellings {
            self.solver.spend(WITNESS_COST)?;
            witness.path = [area.start, &rest].concat();
            let both = self.old.receive(witness).zip(self.new.receive(witness));
            if let Some((before, after)) = both {
                for loss in after.losses(&after.decisions(), &before, self.solver) {
                    self.record(loss, witness)?;
                }
            }
        }
        Some(())
    }

    /// Judges a witness whose path meets `wanted`, but not `avoided`. If a rule outside `areas` takes it,
    /// other methods and paths are tried.
    fn try_paths(
        &mut self,
        areas: &[Area<'_>],
        wanted: &[&PathMatch],
        mut avoided: Vec<PathMatch>,
        witness: &mut Witness,
    ) -> Option<()> {
        let has_method = areas
            .iter()
            .any(|area| area.conditions.method.is_some() || area.rule.is_grpc || area.is_stream);
        let methods = if has_method {
            vec![witness.method.clone()]
        } else {
            METHODS.to_vec()
        };
        let has_expression = wanted.iter().any(|path| path.pattern.is_some());
        for _ in 0..AVOIDED_MAX {
            let count = avoided.len();
            for path in self.solver.paths(wanted, &avoided.iter().collect_vec()) {
                witness.path = path;
                for method in &methods {
                    witness.method.clone_from(method);
                    let Some(winners) = self.judge(witness)? else {
                        break;
                    };
                    let matches = winners.iter().flatten().map(Matched::route_match);
                    let others = matches
                        .filter(|own| areas.iter().all(|area| area.conditions != *own))
                        .collect_vec();
                    if others.is_empty() {
                        return Some(());
                    }
                    if others.iter().all(|other| other.method.is_none()) {
                        // A rule that matches all these paths cannot be avoided, and may be the one that matters.
                        for other in others
                            .iter()
                            .filter(|other| has_expression || other.path.pattern.is_some())
                        {
                            if !avoided.contains(&other.path)
                                && !self.solver.paths(wanted, &[&other.path]).is_empty()
                            {
                                avoided.push(other.path.clone());
                            }
                        }
                        break;
                    }
                }
            }
            if avoided.len() == count {
                break;
            }
        }
        Some(())
    }

    /// Records the findings of one witness, and returns its rules in both tables, unless its path
    /// is refused as ambiguous.
    fn judge(&mut self, witness: &Witness) -> Option<Option<[Option<Matched>; 2]>> {
        if witness.headers.get(CONTENT_TYPE) == Some(&CALL_TYPE) {
            // A gRPC rule also guards the same call in other protocols.
            for (method, media_type) in OTHER_CALLS {
                let mut other = Witness {
                    method,
                    ..witness.clone()
                };
                other
                    .headers
                    .insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
                self.judge(&other)?;
            }
        }
        self.solver.spend(WITNESS_COST)?;
        let before = self.old.receive(witness);
        let after = self.new.receive(witness);
        if let (Some(after), Some(openings)) = (&after, &mut self.openings) {
            after.note_openings(openings);
        } else if let Some(after) = &after {
            let decisions = after.decisions();
            let mut findings = self.new.holes_at(witness, after, &decisions, self.solver);
            if !findings.is_empty() {
                let former = self.old.holes(witness, self.solver);
                for hole in &mut findings {
                    hole.is_new = !former
                        .iter()
                        .any(|old| old.class == hole.class && old.policy == hole.policy);
                }
            }
            findings.extend(
                before
                    .iter()
                    .flat_map(|before| after.losses(&decisions, before, self.solver)),
            );
            findings
                .into_iter()
                .try_for_each(|finding| self.record(finding, witness))?;
            // `access` can refuse a caller only some methods.
            if let Some(before) = before.as_ref().filter(|_| witness.method == Method::GET) {
                let all = [before.decisions(), decisions];
                for method in
                    other_methods(all.iter().flatten().flat_map(|decision| &decision.policies))
                {
                    self.judge(&Witness {
                        method,
                        ..witness.clone()
                    })?;
                }
            }
        }
        let both = [before, after];
        let is_clear = both
            .iter()
            .flatten()
            .all(|arrival| arrival.matched.bypass(&arrival.request).is_none());
        Some(is_clear.then(|| both.map(|arrival| Some(arrival?.matched))))
    }

    fn record(&mut self, mut finding: Finding, witness: &Witness) -> Option<()> {
        let key = finding.identity();
        if self
            .found
            .get(&key)
            .is_none_or(|known| finding.is_new && !known.is_new)
        {
            finding.witness = Some(witness.clone());
            self.found.insert(key, finding);
        }
        (self.found.len() < FINDINGS_MAX).then_some(())
    }

    /// Judges bodies that miss the conditions of a guarded match, although a backend may read them alike.
    fn try_other_values(&mut self, area: &Area<'_>, inside: &Witness) -> Option<()> {
        for name in area.conditions.fields() {
            let value = inside.headers.get(name).and_then(Subject::decode)?;
            let respelled = match &*value {
                b"true" | b"1" => "yes".to_owned(),
                b"false" | b"0" => "no".to_owned(),
                other => format!("{} ", String::from_utf8_lossy(other)),
            };
            for text in [respelled.as_str(), FILLER] {
                let mut outside = inside.clone();
                if area.conditions.method.is_none() && outside.method == Method::GET {
                    outside.method = Method::POST;
                }
                outside.headers.insert(name, Subject::encode(Some(text)));
                self.judge(&outside)?;
            }
        }
        Some(())
    }

    /// Tries the requests that a reader would expect a guarded match to include, although it does not.
    fn try_near_misses(&mut self, area: &Area<'_>, inside: &Witness) -> Option<()> {
        let mut near = Vec::new();
        if !area.conditions.headers.is_empty() || !area.conditions.query_params.is_empty() {
            let headers =
                HeaderMap::from_iter(area.rule.is_grpc.then_some((CONTENT_TYPE, CALL_TYPE)));
            near.push(Witness {
                headers,
                query: None,
                ..inside.clone()
            });
        }
        if matches!(
            area.path().match_type,
            PathMatchType::PathTemplate | PathMatchType::RegularExpression
        ) && !area.rule.is_grpc
        {
            let is_open_ended = accepts(area.path(), &format!("{}/{FILLER}", inside.path));
            let parent = inside
                .path
                .rsplit_once('/')
                .map(|(parent, _)| parent.to_owned());
            let child = inside
                .path
                .ends_with('/')
                .then(|| format!("{}{FILLER}", inside.path));
            let path = if is_open_ended { parent } else { child };
            let path = path.filter(|path| !path.is_empty() && !accepts(area.path(), path));
            near.extend(path.map(|path| Witness {
                path,
                ..inside.clone()
            }));
        }
        for outside in near {
            self.solver.spend(WITNESS_COST)?;
            if let Some(finding) = self.new.near_miss(inside, &outside)
                && self.old.near_miss(inside, &outside).is_none()
            {
                self.record(finding, &outside)?;
            }
        }
        Some(())
    }

    /// Returns the hosts and paths of a policy's place that no rule serves.
    fn unserved(&self, policy: &Name) -> Vec<(Name, String)> {
        let table = self.new.table;
        let Some(place) = table.place_of(policy) else {
            return Vec::new();
        };
        let any_area = |test: &dyn Fn(&Area<'_>) -> bool| {
            all_areas(table).any(|area| self.solver.spend(1).is_none() || test(&area))
        };
        let has_host = |area: &Area<'_>, host: &str| common_host(area.host, host).is_some();
        let mut unserved = place
            .hostnames
            .iter()
            .filter(|host| !any_area(&|area| has_host(area, host)))
            .collect_vec();
        let has_path = |area: &Area<'_>, path: &str| {
            let is_on_host = place.hostnames.is_empty()
                || place.hostnames.iter().any(|host| has_host(area, host));
            is_on_host
                && !area.is_stream
                && (rewrites_path(area)
                    || (area.may_start_with(path)
                        && !self
                            .solver
                            .paths(&[area.path(), &prefix(path)], &[])
                            .is_empty()))
        };
        if unserved.is_empty() {
            unserved.extend(
                place
                    .paths
                    .iter()
                    .filter(|path| !path.is_empty() && !any_area(&|area| has_path(area, path))),
            );
        }
        unserved
            .into_iter()
            .map(|entry| (policy.clone(), entry.clone()))
            .collect()
    }
}
