//! Decides whether one witness shows a finding.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::witness::Gate;
use http::{HeaderMap, HeaderName, Method};
use itertools::iproduct;
use raftgate_model::Name;
use raftgate_model::spec::{
    PathMatch, PathMatchType, PathModifier, StreamMode, Subject, ValueMatch,
};

use super::finding::{Class, Finding};
use super::language::{FILLER, Solver};
use super::page::{path_rewrites, rewrites, rewritten_pages};
use super::request::{Arrival, Site, Witness};
use raftgate_table::decision::{Decision, Facts, Obstacle};
use raftgate_table::host_specificity;
use raftgate_table::samples::RouteId;
use raftgate_table::{AttachedPolicy, CompiledRule, Matched, RequestView, Snapshot};

/// Returns a host that a pattern matches, and that no other route is likely to name.
pub(super) fn example_host(pattern: &str) -> String {
    match pattern.strip_prefix('*') {
        Some("") => format!("{FILLER}.localhost"),
        Some(suffix) => format!("{FILLER}{suffix}"),
        None => pattern.to_owned(),
    }
}

/// Returns true if a client can get to the backend, if it passes the guards.
pub(super) fn is_open(decision: &Decision<'_>) -> bool {
    decision.reached().is_some() && !Snapshot::stops_all(&decision.policies)
}

fn service_of<'t>(decision: &Decision<'t>) -> Option<&'t Name> {
    decision.target.map(|target| &target.service.id.name)
}

impl Arrival<'_> {
    pub(super) fn gate<'a>(&'a self, policies: &'a [AttachedPolicy]) -> Gate<'a> {
        Gate {
            table: &self.matched.snapshot,
            policies,
        }
    }

    /// Describes the request as a finding, unless its rule is meant to get around the policy.
    pub(super) fn finding(
        &self,
        class: Class,
        policy: &Name,
        decision: &Decision<'_>,
        guarded: &CompiledRule,
    ) -> Option<Finding> {
        if self.matched.rule.rule.bypasses(policy) {
            return None;
        }
        let id = |rule: &CompiledRule| RouteId {
            kind: self
                .listener
                .open
                .role
                .stream
                .map_or(rule.kind(), StreamMode::route_kind),
            name: rule.route.to_string(),
        };
        Some(Finding {
            class,
            policy: policy.clone(),
            open: id(&self.matched.rule),
            rule: self.matched.rule.rule_index,
            guarded: id(guarded),
            service: service_of(decision)
                .map(Name::to_string)
                .unwrap_or_default(),
            command: self.to_string(),
            revision: self.matched.snapshot.revision,
            is_new: true,
            witness: None,
            twin: None,
            page: None,
        })
    }

    /// Returns the guards that the witness passed in the `former` table, and now does not.
    pub(super) fn losses(
        &self,
        decisions: &[Decision<'_>],
        former: &Arrival<'_>,
        solver: &Solver,
    ) -> Vec<Finding> {
        let before = former.decisions();
        let mut findings = Vec::new();
        for after in decisions {
            let class = match after.obstacle() {
                Some(Obstacle::Detached(..)) => Class::Detached,
                _ if is_open(after) => Class::Loss,
                _ => continue,
            };
            // Each backend of a rule can have its own guards.
            let is_same = |decision: &&Decision<'_>| service_of(decision) == service_of(after);
            let same = before
                .iter()
                .find(is_same)
                .filter(|decision| decision.reached().is_some());
            let is_kept = |decision: &Decision<'_>| {
                decisions
                    .iter()
                    .any(|own| service_of(own) == service_of(decision))
            };
            for decision in before
                .iter()
                .filter(|decision| same.is_none() || is_same(decision) || !is_kept(decision))
            {
                if decision.meets_guards {
                    let lost = former.gate(&decision.policies).lost(
                        self.gate(&after.policies),
                        self.request.method,
                        &|| solver.spend(1).is_some(),
                    );
                    findings.extend(lost.into_iter().filter_map(|policy| {
                        self.finding(class, policy, after, &former.matched.rule)
                    }));
                } else if let Some(
                    Obstacle::Detached(rule, policy) | Obstacle::GuardedCall(rule, policy),
                ) = decision.obstacle()
                    && class == Class::Loss
                {
                    let has_new_guard = after.policies.iter().any(|attached| {
                        self.matched.snapshot.can_refuse(attached)
                            && !decision.policies.contains(attached)
                    });
                    let gate = self.gate(&after.policies);
                    if !has_new_guard || former.is_opened_by(gate, rule, policy, solver) {
                        findings.extend(self.finding(class, policy, after, rule));
                    }
                }
            }
        }
        findings
    }

    /// Returns true if `after` admits a caller whom a policy of `rule` refuses in this table.
    fn is_opened_by(
        &self,
        after: Gate<'_>,
        rule: &CompiledRule,
        policy: &Name,
        solver: &Solver,
    ) -> bool {
        let table = &self.matched.snapshot;
        let mut policies = table.policy_chains(rule, self.request.listener).concat();
        policies.retain(|attached| attached.name == *policy);
        let spend = || solver.spend(1).is_some();
        let opened = self
            .gate(&policies)
            .opened(after, self.request.method, &spend);
        !opened.is_empty()
    }

    /// Returns a guard that `own` lacks, and that `twin` passes with the decision `other` to get the same page.
    fn guard_of_page(
        &self,
        own: &Decision<'_>,
        twin: &Arrival<'_>,
        other: &Decision<'_>,
    ) -> Option<Name> {
        let target = own.reached()?;
        let guarded = other.reached()?;
        let table = &self.matched.snapshot;
        let is_same = table.is_same_backend(guarded.service, target.service)
            && twin.matched.path_for(&guarded, twin.request.path)
                == self.matched.path_for(&target, self.request.path);
        is_same.then(|| self.matched.skipped_guard(&own.policies, &other.policies))?
    }

    /// Returns the witness's headers with a body whose fields may have any value, because backends read `1` or
    /// `"yes"` as true. Only a field whose exact value the witness's rule names is certain.
    fn as_backends_read_it(&self) -> HeaderMap {
        let conditions = &self.matched.route_match().headers;
        let is_certain = |name: &HeaderName| {
            conditions
                .iter()
                .any(|own| own.name == name && matches!(own.value, ValueMatch::Exact(_)))
        };
        let mut headers = self.request.headers.clone();
        for name in self.request.headers.keys() {
            if Subject::is_field(name) && !is_certain(name) {
                headers.remove(name);
            }
        }
        Subject::mark_body(&mut headers);
        headers
    }

    /// Returns the guarded rules that match the witness, but from which an open rule takes it.
    fn outranked(&self, decision: &Decision<'_>, solver: &Solver) -> Vec<Finding> {
        let matched = &self.matched;
        let headers = self.as_backends_read_it();
        let request = &RequestView {
            headers: &headers,
            ..self.request
        };
        let table = &matched.snapshot;
        let mut findings = Vec::new();
        let _: ControlFlow<()> = table
            .index
            .walk(request.host, request.path, &mut |candidate| {
                if solver.spend(1).is_none() {
                    return ControlFlow::Break(());
                }
                let is_own = Arc::ptr_eq(&candidate.rule, &matched.rule);
                if is_own
                    || !table.guards.may_have_guards(&candidate.rule)
                    || table.failure(candidate, matched.routes, request).is_some()
                {
                    return ControlFlow::Continue(());
                }
                let guarded = matched.rival(candidate, request.path);
                let overlap = Overlap {
                    open: matched,
                    guarded: &guarded,
                    paths: [matched, &guarded].map(|rule| &rule.route_match().path),
                    host: request.host,
                    solver,
                };
                let found = match matched.way_around(decision, &guarded, request) {
                    Some(policy) => Some((Class::Hole, policy)),
                    None => {
                        let wanted = guarded.policies_for(request, &Facts::default(), None);
                        let policy = matched.skipped_guard(&decision.policies, &wanted);
                        // A rule that only refuses guards its paths on any backend.
                        let only_refuses = guarded.rule.rule.backend_refs.is_empty()
                            && !guarded.rule.is_unservable
                            && Snapshot::stops_all(&wanted);
                        let class = if only_refuses {
                            Class::Hole
                        } else {
                            Class::Shadow
                        };
                        // Another backend does not act on the fields that the guarded rule tests.
                        let is_literal = guarded.route_match().fields().next().is_none();
                        policy
                            .filter(|_| only_refuses || (is_literal && overlap.takes_all()))
                            .map(|policy| (class, policy))
                    }
                };
                if let Some((class, policy)) = found.filter(|_| !overlap.is_deliberate()) {
                    findings.extend(self.finding(class, &policy, decision, &guarded.rule));
                }
                ControlFlow::Continue(())
            });
        findings
    }
}

/// An open rule, and a guarded rule that it precedes.
struct Overlap<'a> {
    open: &'a Matched,
    guarded: &'a Matched,
    /// The paths of the two rules, or their pages if a rewrite causes the overlap.
    paths: [&'a PathMatch; 2],
    host: &'a str,
    solver: &'a Solver,
}

impl Overlap<'_> {
    fn has_narrower_host(&self) -> bool {
        host_specificity(&self.open.rule, self.host)
            > host_specificity(&self.guarded.rule, self.host)
    }

    /// Returns true if the open rule adds no condition on a header or a parameter.
    fn adds_no_condition(&self) -> bool {
        let open = self.open.route_match();
        let guarded = self.guarded.route_match();
        open.headers
            .iter()
            .all(|header| guarded.headers.contains(header))
            && open
                .query_params
                .iter()
                .all(|parameter| guarded.query_params.contains(parameter))
    }

    fn takes_all(&self) -> bool {
        let open = self.open.route_match();
        !self.has_narrower_host()
            && self.adds_no_condition()
            && open.method.is_none()
            && self.open.rule.is_grpc == self.guarded.rule.is_grpc
            && self
                .solver
                .includes(&open.path, &self.guarded.route_match().path)
    }

    /// Returns true if the open rule has the form of an intended exception. It lies strictly inside the
    /// guarded rule, differs only by its method, or serves other listeners.
    fn is_deliberate(&self) -> bool {
        let open = self.open.route_match();
        let guarded = self.guarded.route_match();
        let own_listeners = self.open.rule.listeners();
        let listeners = self.guarded.rule.listeners();
        if listeners.is_empty() && !own_listeners.is_empty() {
            return true;
        }
        // A client chooses the path and the method of its body, so only a method without a body is an exception.
        if guarded.fields().next().is_some() {
            return matches!(
                open.method,
                Some(&Method::GET | &Method::HEAD | &Method::OPTIONS)
            ) && guarded.method.is_none();
        }
        let has_fewer_listeners =
            !own_listeners.is_empty() && listeners.iter().any(|name| !own_listeners.contains(name));
        let has_own_method = open.method.is_some() && guarded.method.is_none();
        let [own_paths, guarded_paths] = self.paths;
        self.solver.includes(guarded_paths, own_paths)
            && (self.has_narrower_host()
                || ((has_own_method || has_fewer_listeners) && self.adds_no_condition())
                || !self.solver.includes(own_paths, guarded_paths))
    }
}

impl Site<'_> {
    /// Returns the holes and shadows that a witness shows in this table.
    pub(super) fn holes(&self, witness: &Witness, solver: &Solver) -> Vec<Finding> {
        let arrival = self.receive(witness);
        arrival.map_or_else(Vec::new, |arrival| {
            self.holes_at(witness, &arrival, &arrival.decisions(), solver)
        })
    }

    /// Works like [`Site::holes`], for a witness that is already resolved.
    pub(super) fn holes_at(
        &self,
        witness: &Witness,
        arrival: &Arrival<'_>,
        decisions: &[Decision<'_>],
        solver: &Solver,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        for decision in decisions
            .iter()
            .filter(|decision| is_open(decision) && !arrival.is_connection())
        {
            findings.extend(arrival.outranked(decision, solver));
            let places = self
                .table
                .policies
                .placed
                .iter()
                .take_while(|_| solver.spend(2).is_some());
            findings.extend(
                places.filter_map(|policy| {
                    self.other_host(witness, arrival, decision, policy, solver)
                }),
            );
        }
        findings
    }

    /// Returns a hole if `policy` guards the same path of the same backend under another host.
    fn other_host(
        &self,
        witness: &Witness,
        arrival: &Arrival<'_>,
        decision: &Decision<'_>,
        policy: &Name,
        solver: &Solver,
    ) -> Option<Finding> {
        let place = self
            .table
            .place_of(policy)
            .filter(|place| !place.has_host(&witness.host))?;
        let target = decision.reached()?;
        let sent = arrival.matched.path_for(&target, &witness.path);
        let mut paths = vec![&*witness.path, &*sent];
        paths.dedup();
        paths.retain(|path| place.has_path(path));
        let mut twins = place
            .hostnames
            .iter()
            .flat_map(|host| paths.iter().map(move |path| (host, path)));
        twins.find_map(|(host, path)| {
            solver.spend(20)?;
            let twin = Witness {
                host: example_host(host),
                path: (*path).to_owned(),
                ..witness.clone()
            };
            let covered = self.receive(&twin)?;
            let is_skipped = |mut other: Decision<'_>| {
                other.policies.retain(|attached| {
                    attached.name == *policy || decision.policies.contains(attached)
                });
                arrival.guard_of_page(decision, &covered, &other).is_some()
            };
            let is_hole = covered.decisions().into_iter().any(is_skipped);
            is_hole.then(|| {
                arrival.finding(Class::OtherHost, policy, decision, &covered.matched.rule)
            })?
        })
    }

    /// Returns a hole if `inside` meets a guard, and `outside` gets the same page under another path without it.
    pub(super) fn other_path(
        &self,
        outside: &Witness,
        inside: &Witness,
        solver: &Solver,
    ) -> Option<Finding> {
        (outside.path != inside.path).then_some(())?;
        let open = self.receive(outside)?;
        let guarded = self.receive(inside)?;
        let both = [&open.matched, &guarded.matched];
        let [own_hosts, guarded_hosts] = both.map(|matched| {
            Vec::from_iter(rewrites(&matched.rule).filter_map(|rewrite| rewrite.hostname.as_ref()))
        });
        // A rule that names one page is meant to publish it.
        let names_page = open.matched.route_match().path.match_type == PathMatchType::Exact
            || path_rewrites(&open.matched.rule).any(
                |modifier| matches!(modifier, PathModifier::ReplaceFullPath(text) if !text.contains('{')),
            );
        (own_hosts == guarded_hosts && !names_page).then_some(())?;
        let others = guarded.decisions();
        let decisions = open.decisions();
        let mut pairs = iproduct!(decisions.iter().filter(|own| is_open(own)), &others);
        let mut hole = pairs.find_map(|(own, other)| {
            let policy = open.guard_of_page(own, &guarded, other)?;
            open.finding(Class::Hole, &policy, own, &guarded.matched.rule)
        })?;
        let pages = both.map(|matched| {
            let rewritten = rewritten_pages(&matched.rule, "").next();
            rewritten.unwrap_or_else(|| matched.route_match().path.clone())
        });
        let overlap = Overlap {
            open: &open.matched,
            guarded: &guarded.matched,
            paths: pages.each_ref(),
            host: &outside.host,
            solver,
        };
        hole.twin = Some(inside.clone());
        (!overlap.is_deliberate()).then_some(hole)
    }

    /// Returns a finding if `inside` meets a guard, and `outside` reaches the same backend without it.
    pub(super) fn near_miss(&self, inside: &Witness, outside: &Witness) -> Option<Finding> {
        let guarded = self.receive(inside)?;
        let open = self.receive(outside)?;
        // An exact match shows that the request is meant to be open.
        let is_named = open.matched.route_match().path.match_type == PathMatchType::Exact
            && inside.path != outside.path;
        open.decisions()
            .iter()
            .filter(|_| !is_named)
            .find_map(|decision| {
                let policy =
                    open.matched
                        .way_around(decision, &guarded.matched, &guarded.request)?;
                let is_attached = decision
                    .policies
                    .iter()
                    .any(|attached| attached.name == policy);
                (!is_attached).then(|| {
                    open.finding(Class::NearMiss, &policy, decision, &guarded.matched.rule)
                })?
            })
    }
}
