//! Translates all Ingresses of one host.

use std::collections::BTreeMap;

use raftgate_model::Kind;
use raftgate_model::managed::Budget;
use raftgate_model::refusal::{Unserved, pattern_count, routes_of};
use serde_json::{Value, json};

use crate::annotations::{Refusal, valid_rule};
use crate::locations::{self, Location, Role, Written};
use crate::object::PathType;
use crate::planner::Planner;
use crate::policies::Policies;
use crate::server::Server;
use crate::{Context, Finding, Ingress, Ingresses, Plan};

/// Returns the refusals for a rule that may keep requests from a backend.
fn refusals(rule: &Value, has_room: bool) -> Vec<Value> {
    Unserved {
        kind: Kind::Route,
        is_guarded: true,
        has_room,
    }
    .rules(rule)
}

/// Translates the paths on `host`, which is empty for all hosts.
pub fn plan_host<'a>(context: Context<'_>, host: &str, all: &'a Ingresses) -> Plan<'a> {
    let mut planner = Planner {
        context,
        host,
        all,
        tls_backend: None,
        plan: Plan::default(),
    };
    let is_own = |it: &Ingress| it.paths.contains_key(host) && it.options.canary.is_none();
    // An alias has the paths and guards of a whole host, unless it is a host itself.
    let others = all.of_host(host).filter(|it| !it.paths.contains_key(host));
    let oldest = others.min_by_key(|it| (it.redirected.contains_key(host), it.age()));
    match oldest.filter(|_| !all.of_host(host).any(is_own)) {
        Some(ingress) if let Some(target) = ingress.redirected.get(host) => {
            planner.redirect_to(ingress, target)
        }
        Some(ingress) => planner.serve(ingress.hosts().next().unwrap_or(host)),
        None => planner.serve(host),
    }
    planner.plan
}

impl<'a> Planner<'a, '_> {
    /// Returns true if the Ingress or the Service of a path may keep requests from its backend.
    fn is_guarded(&self, location: &Location<'_>) -> bool {
        let namespace = &location.ingress.owner.namespace;
        let has_policies = location.path.service().is_some_and(|service| {
            let port = self
                .port(namespace, &service.name, &service.port())
                .unwrap_or(service.port());
            let fields = self
                .context
                .cluster
                .service_fields(namespace, &service.name, &port);
            fields.map_or(true, |fields| fields.contains_key("policies"))
        });
        has_policies || location.ingress.options.may_guard()
    }

    /// Plans the paths that the Ingresses have for `source`.
    fn serve(&mut self, source: &str) {
        let ingresses = self.all.with_rules_for(source);
        let written = locations::written_paths(source, &ingresses);
        let mut guarded = locations::guarded_prefixes(source, &ingresses, &written);
        guarded.retain(|_| self.context.settings.keeps_guarded_prefixes);
        self.note_conflicts(source, &ingresses, &written, &guarded);
        let mut locations = locations::locations(&written, &guarded);
        locations.retain(|it| {
            let Some(problem) = &it.problem else {
                return true;
            };
            self.note(
                it.ingress,
                Finding::refused(format!(
                    "the path {} is not served: {problem}",
                    it.path.path
                )),
            );
            self.is_guarded(it)
        });
        self.find_certificate(&ingresses);
        let served = self
            .server(&ingresses, &locations)
            .and_then(|server| self.all_routes(&ingresses, &server, &locations));
        if let Err(problem) = served {
            self.refuse(&ingresses, &locations, &problem);
        }
    }

    /// Plans `from-to-www-redirect`.
    fn redirect_to(&mut self, ingress: &'a Ingress, target: &str) {
        self.find_certificate(&self.all.with_rules_for(target));
        let rule = self.redirect_to_host(target);
        if let Err(problem) = self.add_routes(ingress, "", &self.listeners(), vec![rule]) {
            self.note(
                ingress,
                Finding::refused(format!("{} is not redirected: {problem}", self.host)),
            );
        }
    }

    /// Reports the paths that an older Ingress has, and the canaries that get no requests.
    fn note_conflicts(
        &mut self,
        host: &str,
        ingresses: &[&'a Ingress],
        written: &[Written<'a>],
        guarded: &[Written<'a>],
    ) {
        let owners =
            BTreeMap::from_iter(written.iter().map(|(ingress, path)| (path.key(), *ingress)));
        for (ingress, path) in locations::main_paths(host, ingresses) {
            if let Some(older) = owners
                .get(&path.key())
                .filter(|it| it.owner != ingress.owner)
            {
                if path.path_type == PathType::Prefix
                    && guarded.iter().any(|(_, it)| std::ptr::eq(*it, path))
                {
                    let text = format!(
                        "{host}{} is served only because it is guarded; ingress-nginx prefers the \
                         older Ingress {}",
                        path.path,
                        older.label()
                    );
                    self.note(ingress, Finding::differs(text));
                    continue;
                }
                let text = format!(
                    "{host}{} is not served, and its annotations do not apply, because the older \
                     Ingress {} has it; remove the path from one of them",
                    path.path,
                    older.label()
                );
                self.note(ingress, Finding::refused(text));
            }
        }
        for (ingress, path, main) in locations::canary_paths(host, ingresses, written) {
            let cause = match main.and_then(|it| self.all.canary(&ingress.owner.namespace, it)) {
                Some((canary, own))
                    if canary.owner == ingress.owner && own.service() == path.service() =>
                {
                    continue;
                }
                Some((canary, own)) => format!(
                    "its main Service already has the canary of {} for {}",
                    canary.label(),
                    own.path
                ),
                None => "no Ingress in its namespace has that path".to_owned(),
            };
            self.note(
                ingress,
                Finding::refused(format!(
                    "the canary for {host}{} is not served, because {cause}",
                    path.path
                )),
            );
        }
    }

    fn host_label(&self) -> &str {
        if self.host.is_empty() {
            "rules without a host"
        } else {
            self.host
        }
    }

    /// Replaces the plan with refusals of all paths.
    fn refuse(&mut self, ingresses: &[&'a Ingress], locations: &[Location<'a>], problem: &str) {
        self.plan.resources.clear();
        let host = self.host_label().to_owned();
        for ingress in ingresses
            .iter()
            .filter(|it| it.options.refusal != Refusal::Hosts)
        {
            self.note(
                ingress,
                Finding::refused(format!(
                    "all paths of {host} respond with 500, because {problem}"
                )),
            );
        }
        // The locations keep their precedence over the routes of other writers.
        let rules = locations
            .iter()
            .map(|it| self.bare_rule(it))
            .chain([json!({})]);
        let rules = Vec::from_iter(rules.flat_map(|it| refusals(&it, false)));
        if let Some(oldest) = ingresses.first() {
            // This fails only for a host that no request can have.
            let _ = self.add_routes(oldest, "_refused", &self.listeners(), rules);
        }
    }

    fn add_routes(
        &mut self,
        ingress: &Ingress,
        suffix: &str,
        listeners: &[String],
        rules: Vec<Value>,
    ) -> Result<(), String> {
        for (index, rules) in routes_of(rules).into_iter().enumerate() {
            let mut spec = json!({"listeners": listeners, "rules": rules});
            if !self.host.is_empty() {
                spec["hostnames"] = json!([self.host]);
            }
            // The names keep the order of the rules.
            let part = if index == 0 {
                String::new()
            } else {
                format!("_{index:04}")
            };
            self.add(
                Kind::Route,
                &ingress.owner,
                &format!("{}{suffix}{part}", self.host_suffix()),
                spec,
            )?;
        }
        Ok(())
    }

    /// Plans the routes of each Ingress. An error concerns the whole host.
    fn all_routes(
        &mut self,
        ingresses: &[&'a Ingress],
        server: &Server<'a>,
        all: &[Location<'a>],
    ) -> Result<(), String> {
        let mut owned: BTreeMap<String, Vec<&Location<'a>>> = BTreeMap::new();
        all.iter()
            .for_each(|it| owned.entry(it.ingress.label()).or_default().push(it));
        let mut policies = BTreeMap::new();
        for ingress in ingresses
            .iter()
            .filter(|it| it.options.refusal == Refusal::None && owned.contains_key(&it.label()))
        {
            match self.policies(ingress, all) {
                Ok(planned) => drop(policies.insert(ingress.label(), planned)),
                Err(problem) => self.note(
                    ingress,
                    Finding::refused(format!("the paths respond with 500 because of {problem}")),
                ),
            }
        }
        for ingress in ingresses {
            let own = owned.remove(&ingress.label()).unwrap_or_default();
            let rules = self.rules_of(ingress, &own, server, &policies);
            let rules = self.within_budget(ingress, &own, server, rules);
            self.add_routes(ingress, "", &server.listeners, rules)?;
        }
        Ok(())
    }

    /// Returns the rules for the locations of one Ingress. `policies` lacks the Ingresses that are refused.
    fn rules_of(
        &mut self,
        ingress: &'a Ingress,
        own: &[&Location<'a>],
        server: &Server<'a>,
        policies: &BTreeMap<String, Policies>,
    ) -> Vec<Value> {
        let of_ingress = policies.get(&ingress.label());
        let mut rules = of_ingress.map_or(Vec::new(), |_| self.to_https(own, server));
        for location in own {
            let mut guards = vec![of_ingress];
            if let Role::Extends(Some(enclosing)) = location.role
                && !location.is_of(enclosing)
            {
                guards.push(policies.get(&enclosing.label()));
            }
            let guards: Option<Vec<&Policies>> = guards.into_iter().collect();
            let built = guards.filter(|_| location.problem.is_none()).map(|guards| {
                let built = self.rules(location, server, &guards)?;
                built
                    .into_iter()
                    .map(valid_rule)
                    .collect::<Result<Vec<_>, String>>()
            });
            if let Some(Err(problem)) = &built {
                self.note(
                    ingress,
                    Finding::refused(format!(
                        "the path {} responds with 500: {problem}",
                        location.path.path
                    )),
                );
            }
            rules.extend(
                built
                    .and_then(Result::ok)
                    .unwrap_or_else(|| refusals(&self.bare_rule(location), true)),
            );
        }
        rules
    }

    /// Returns `rules`, or their refusals if there is no room for their expressions.
    fn within_budget(
        &mut self,
        ingress: &'a Ingress,
        own: &[&Location<'a>],
        server: &Server<'a>,
        rules: Vec<Value>,
    ) -> Vec<Value> {
        let wanted = rules.iter().map(pattern_count).sum();
        if (self.context.room)(ingress, wanted) >= wanted {
            return rules;
        }
        let text = format!(
            "the paths on {} are not served, because {}",
            self.host_label(),
            Budget::PROBLEM
        );
        self.note(ingress, Finding::refused(text));
        let refuse = |location: &&Location<'a>| {
            // A root keeps its host's requests from wider hosts.
            let is_guarded =
                self.is_guarded(location) || server.clients.is_some() || location.path.is_default;
            Unserved {
                kind: Kind::Route,
                is_guarded,
                has_room: false,
            }
            .rules(&self.bare_rule(location))
        };
        own.iter().flat_map(refuse).collect()
    }
}
