//! Translates all Ingresses of one host.

use itertools::Itertools as _;
use serde_json::{Map, Value, json};

use crate::annotations::{Clients, Refusal};
use crate::model::managed::{Budget, validated};
use crate::model::refusal::{Unserved, pattern_count, routes_of};
use crate::model::spec::Chain;
use crate::model::{Kind, Name, hostname};
use crate::paths::{self, Location};
use crate::planner::Planner;
use crate::{Context, Finding, Ingress, Plan, own_listeners};

/// Returns the refusals for a rule that may keep requests from a backend.
fn refusals(rule: &Value, has_room: bool) -> Vec<Value> {
    Unserved {
        kind: Kind::Route,
        is_guarded: true,
        has_room,
    }
    .rules(rule)
}

/// The settings that all Ingresses of a host share.
#[derive(Default)]
struct Server {
    listeners: Vec<String>,
    has_tls: bool,
    has_clients: bool,
    /// The policy that requires a client certificate, also from requests over HTTP.
    clients: Option<Name>,
}

/// Translates the paths on `host`, which is empty for all hosts. `members` returns the Ingresses
/// whose [`Ingress::hosts`] contain a host.
pub fn plan_host<'a>(
    context: Context<'_>,
    host: &str,
    members: impl Fn(&str) -> Vec<&'a Ingress>,
) -> Plan<'a> {
    // An alias has the paths and guards of a whole host, unless it is a host itself.
    let named = members(host);
    let source = match named.iter().min_by_key(|it| it.age()) {
        Some(oldest) if !named.iter().any(|it| it.paths.contains_key(host)) => {
            oldest.hosts().next()
        }
        _ => None,
    };
    let source = source.unwrap_or(host);
    let mut ingresses = members(source);
    ingresses.retain(|it| it.paths.contains_key(source));
    ingresses.sort_by_key(|it| it.age());
    let mut planner = Planner {
        context,
        host,
        plan: Plan::default(),
    };
    let locations = paths::merge(source, &ingresses, &mut planner.plan.findings);
    planner.find_certificate(&ingresses);
    let served = planner.server(&ingresses, &locations).and_then(|server| {
        ingresses
            .iter()
            .try_for_each(|it| planner.routes(it, &server, &locations))
    });
    if let Err(problem) = served {
        planner.refuse(&ingresses, &locations, &problem);
    }
    planner.plan
}

impl<'a> Planner<'a, '_> {
    fn listeners(&self) -> Vec<String> {
        let Context {
            discovery,
            settings,
            ..
        } = self.context;
        let own = own_listeners(discovery, settings)
            .into_iter()
            .map(|(name, _)| name);
        own.chain(settings.listeners.iter().map(Name::to_string))
            .collect()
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

    /// Selects the first Secret that covers the host. Entries that list the host come first.
    fn find_certificate(&mut self, ingresses: &[&'a Ingress]) {
        let Some(cluster) = self.context.cluster.filter(|_| !self.host.is_empty()) else {
            return;
        };
        let wildcard = hostname::wildcard_of(self.host);
        for (is_listed, ingress) in [true, false].into_iter().cartesian_product(ingresses) {
            for name in ingress.secrets(self.host, is_listed) {
                let namespace = &ingress.owner.namespace;
                let entries = cluster.secret(namespace, name);
                let problem = match entries
                    .map(|it| Chain::admit(it.get("tls.crt").map_or("", String::as_str)))
                {
                    Some(Ok(chain))
                        if chain
                            .hosts
                            .iter()
                            .any(|it| it == self.host || Some(it) == wildcard.as_ref()) =>
                    {
                        self.plan.certificate = Some((namespace, name));
                        return;
                    }
                    Some(Ok(_)) => format!("does not cover {}", self.host),
                    Some(Err(error)) => format!("has no valid tls.crt: {error}"),
                    None => "does not exist".to_owned(),
                };
                if is_listed {
                    self.note(
                        ingress,
                        Finding::differs(format!("the Secret {name} {problem}")),
                    );
                }
            }
        }
    }

    /// Applies the annotations that nginx applies to a whole server.
    fn server(
        &mut self,
        ingresses: &[&'a Ingress],
        locations: &[Location<'a>],
    ) -> Result<Server, String> {
        if let Some(refused) = ingresses
            .iter()
            .find(|it| it.options.refusal == Refusal::Hosts)
        {
            return Err(format!(
                "the Ingress {} has a guard for the whole host that is not supported",
                refused.label()
            ));
        }
        let mut server = Server {
            listeners: self.listeners(),
            has_tls: !self.host.is_empty() && ingresses.iter().any(|it| it.has_tls()),
            ..Server::default()
        };
        let clients = ingresses
            .iter()
            .find_map(|it| Some((*it, it.options.guards.clients.as_ref()?)));
        if let Some((ingress, clients)) = clients {
            if ingresses
                .iter()
                .flat_map(|it| &it.options.guards.clients)
                .any(|it| it != clients)
            {
                return Err(
                    "its Ingresses differ in `auth-tls-secret` or `auth-tls-verify-client`"
                        .to_owned(),
                );
            }
            self.verify_clients(ingress, clients, &mut server)
                .map_err(|it| format!("`auth-tls-secret` {it}"))?;
        }
        let is_passed = |it: &&Location<'a>| {
            it.ingress.options.is_passthrough && it.ingress.options.refusal == Refusal::None
        };
        if let Some(location) = locations.iter().find(is_passed) {
            if ingresses.iter().any(|it| !it.options.is_plain()) {
                return Err(
                    "`ssl-passthrough` would bypass the guards of another Ingress".to_owned(),
                );
            }
            self.pass_through(location)
                .map_err(|it| format!("`ssl-passthrough` {it}"))?;
        }
        Ok(server)
    }

    /// Plans a listener for only this host, on the port of HTTPS.
    fn host_listener(
        &mut self,
        ingress: &Ingress,
        protocol: &str,
        tls: Value,
    ) -> Result<Name, String> {
        if self.host.is_empty() || self.host.starts_with('*') {
            return Err("needs a host without a wildcard".to_owned());
        }
        let (_, mut spec) = own_listeners(self.context.discovery, self.context.settings)
            .pop()
            .unwrap_or_default();
        spec["hostname"] = self.host.into();
        spec["protocol"] = protocol.into();
        spec["tls"] = tls;
        if let Some(fields) = spec.as_object_mut().filter(|_| protocol == "TLS") {
            fields.remove("trustedProxies");
        }
        self.add(Kind::LISTENER, &ingress.owner, &self.host_suffix(), spec)
            .map_err(|it| format!("is not valid ({it})"))
    }

    fn verify_clients(
        &mut self,
        ingress: &Ingress,
        clients: &Clients,
        server: &mut Server,
    ) -> Result<(), String> {
        server.has_clients = true;
        let Some(cluster) = self.context.cluster else {
            return self.host_listener(ingress, "HTTPS", json!({})).map(drop);
        };
        let entries = cluster.secret(&clients.namespace, &clients.secret);
        let mut entries = entries.unwrap_or_default();
        if entries.contains_key("ca.crl") {
            return Err("has a ca.crl, and revocation lists are not supported".to_owned());
        }
        let bundle = entries
            .remove("ca.crt")
            .ok_or_else(|| format!("needs a Secret {} with ca.crt", clients.secret))?;
        let listener = self.host_listener(
            ingress,
            "HTTPS",
            json!({"clientCA": bundle, "clientAuth": clients.mode}),
        )?;
        server.listeners.pop();
        server.listeners.push(listener.to_string());
        if clients.mode == "Require" {
            server.clients = Some(self.add(
                Kind::Policy,
                &ingress.owner,
                "_clients",
                json!({"authentication": {"certificate": {}}}),
            )?);
        }
        Ok(())
    }

    fn pass_through(&mut self, location: &Location<'a>) -> Result<(), String> {
        let ingress = location.ingress;
        let listener = self.host_listener(ingress, "TLS", json!({"mode": "Passthrough"}))?;
        let service = self.backend(
            ingress,
            location.path,
            &Map::from_iter([("protocol".to_owned(), json!("tcp"))]),
        )?;
        let spec = json!({"hostnames": [self.host], "listeners": [listener], "rules": [{"backendRefs": [{"name": service}]}]});
        self.add(Kind::TLS_ROUTE, &ingress.owner, &self.host_suffix(), spec)
            .map(drop)
    }

    /// Plans the routes of one Ingress. An error concerns the whole host.
    fn routes(
        &mut self,
        ingress: &'a Ingress,
        server: &Server,
        all: &[Location<'a>],
    ) -> Result<(), String> {
        let own: Vec<_> = all
            .iter()
            .filter(|it| std::ptr::eq(it.ingress, ingress))
            .collect();
        let options = &ingress.options;
        let mut policies = None;
        if options.refusal == Refusal::None && !own.is_empty() {
            let planned = self.policies(ingress, all);
            policies = planned
                .map_err(|it| {
                    self.note(
                        ingress,
                        Finding::refused(format!("the paths respond with 500 because of {it}")),
                    )
                })
                .ok();
        }
        let mut rules = Vec::new();
        if let Some(policies) = &mut policies {
            policies.logins.extend(server.clients.clone());
            policies.has_clients = server.has_clients;
            if options.always_redirects || (options.redirects_with_tls && server.has_tls) {
                rules = self.to_https(&own);
            }
            rules.extend(self.app_root(options));
        }
        for location in &own {
            let Some(policies) = policies.as_ref().filter(|_| !location.is_blocked) else {
                rules.extend(refusals(&self.bare_rule(location), true));
                continue;
            };
            let built = self
                .rules(location, policies)
                .and_then(|it| validated(Kind::Route, json!({"rules": it})).map(|_| it));
            rules.extend(built.unwrap_or_else(|problem| {
                self.note(
                    ingress,
                    Finding::refused(format!(
                        "the path {} responds with 500: {problem}",
                        location.path.path
                    )),
                );
                refusals(&self.bare_rule(location), true)
            }));
        }
        let wanted = rules.iter().map(pattern_count).sum();
        if (self.context.room)(ingress, wanted) < wanted {
            let text = format!(
                "the paths on {} are not served, because {}",
                self.host_label(),
                Budget::PROBLEM
            );
            self.note(ingress, Finding::refused(text));
            let is_guarded = options.may_guard() || server.clients.is_some();
            let unserved = Unserved {
                kind: Kind::Route,
                is_guarded,
                has_room: false,
            };
            rules = own
                .iter()
                .flat_map(|it| unserved.rules(&self.bare_rule(it)))
                .collect();
        }
        self.add_routes(ingress, "", &server.listeners, rules)
    }
}
