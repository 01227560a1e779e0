//! Translates all Ingresses of one host.

use itertools::Itertools as _;
use serde_json::{Map, Value, json};

use crate::annotations::{Clients, Refusal};
use crate::model::managed::validated;
use crate::model::spec::Chain;
use crate::model::{Kind, Name, hostname};
use crate::paths::{self, Location};
use crate::planner::Planner;
use crate::rules::count_patterns;
use crate::{Context, Finding, Ingress, Plan, own_listeners};

/// The maximum number of rules in a route.
const RULES_MAX: usize = 16;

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
        for ingress in &ingresses {
            planner.routes(ingress, &server, &locations)?;
        }
        planner.plan.lacks_patterns = planner.plan.patterns > context.patterns_max;
        match planner.plan.lacks_patterns {
            true => Err("all routes together have too many regular expressions".to_owned()),
            false => Ok(()),
        }
    });
    if let Err(problem) = served {
        planner.refuse(&ingresses, &problem);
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

    /// Replaces the plan with one route that responds to every request with 500.
    fn refuse(&mut self, ingresses: &[&'a Ingress], problem: &str) {
        self.plan.resources.clear();
        self.plan.patterns = 0;
        let host = if self.host.is_empty() {
            "rules without a host"
        } else {
            self.host
        };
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
        if let Some(oldest) = ingresses.first() {
            // This fails only for a host or a name that no route can have.
            let _ = self.route(oldest, 0, &self.listeners(), &[json!({})]);
        }
    }

    fn route(
        &mut self,
        ingress: &Ingress,
        index: usize,
        listeners: &[String],
        rules: &[Value],
    ) -> Result<(), String> {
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
        self.plan.patterns += rules.iter().map(count_patterns).sum::<usize>();
        self.add(
            Kind::Route,
            &ingress.owner,
            &format!("{}{part}", self.host_suffix()),
            spec,
        )
        .map(drop)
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
        for location in own {
            let Some(policies) = policies.as_ref().filter(|_| !location.is_blocked) else {
                rules.push(self.failing(location));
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
                vec![self.failing(location)]
            }));
        }
        rules
            .chunks(RULES_MAX)
            .enumerate()
            .try_for_each(|(index, rules)| self.route(ingress, index, &server.listeners, rules))
    }
}
