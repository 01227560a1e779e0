//! Turns the guards of an Ingress into policies.

use raftgate_model::managed::{ManagedBy, digest};
use raftgate_model::{Kind, Name};
use serde_json::{Map, Value, json};

use crate::annotations::{AuthTarget, Basic, External, unverified_tls};
use crate::locations::{Location, Role};
use crate::passwords::{Format, users};
use crate::planner::Planner;
use crate::{Finding, Ingress, Known};

/// The maximum number of passwords of one consumer.
const PASSWORDS_MAX: usize = 64;
const REHASH: &str = "create a bcrypt hash with `htpasswd -B`";

/// The names of an Ingress's policies.
#[derive(Default)]
pub(crate) struct Policies {
    /// The policies for all requests.
    pub(crate) general: Vec<Name>,
    /// The policies that need credentials, which an HTTP-01 challenge skips.
    pub(crate) logins: Vec<Name>,
}

impl<'a> Planner<'a, '_> {
    pub(crate) fn policies(
        &mut self,
        ingress: &'a Ingress,
        locations: &[Location<'a>],
    ) -> Result<Policies, String> {
        let guards = &ingress.options.guards;
        let mut policies = Policies::default();
        policies.general.clone_from(&guards.attached);
        let addresses = guards.addresses.iter().map(|it| ("addresses", it));
        for (name, spec) in addresses.chain(guards.rate_limits.iter().map(|(name, it)| (*name, it)))
        {
            policies.general.push(self.add(
                Kind::Policy,
                &ingress.owner,
                &format!("_{name}"),
                spec.clone(),
            )?);
        }
        if let Some(basic) = &guards.basic {
            policies.logins.extend(
                self.basic(ingress, basic)
                    .map_err(|it| format!("`auth-secret`: {it}"))?,
            );
        }
        if let Some(external) = &guards.external {
            policies.logins.push(
                self.external(ingress, external, locations)
                    .map_err(|it| format!("`auth-url`: {it}"))?,
            );
        }
        Ok(policies)
    }

    fn basic(&mut self, ingress: &'a Ingress, basic: &Basic) -> Result<Option<Name>, String> {
        let namespace = &ingress.owner.namespace;
        let secret = &basic.secret;
        let entries = match self.context.cluster.secret(namespace, secret) {
            Known::Present(entries) => entries,
            Known::Missing => return Err(format!("the Secret {secret} does not exist")),
            Known::Unknown => {
                let text = format!(
                    "`auth-secret` works only if the Secret {secret} has bcrypt, apr1 or \
                     SHA-crypt hashes; pass it to the check"
                );
                self.note(ingress, Finding::differs(text));
                return Ok(None);
            }
        };
        let mut passwords = Vec::new();
        for (username, hash) in users(&entries, basic.is_map) {
            match Format::of(username, hash) {
                Some(format) => {
                    passwords.push(json!({"username": username,
                        "password": {"hash": hash, "secretDigest": digest(hash)}}));
                    if format == Format::Md5 {
                        self.note(
                            ingress,
                            Finding::unchanged(format!(
                                "the Secret {secret} has apr1 or MD5 hashes, which are weak; \
                                 {REHASH}"
                            )),
                        );
                    }
                }
                None => {
                    self.note(
                        ingress,
                        Finding::differs(format!("{username:?} cannot log in; {REHASH}")),
                    );
                }
            }
        }
        if passwords.is_empty() {
            return Err(format!("the Secret {secret} has no usable hash; {REHASH}"));
        }
        let owner = ManagedBy::new(self.context.discovery, "Secret", namespace, &basic.secret);
        let form = if basic.is_map { "map" } else { "file" };
        let consumer = |(index, passwords)| {
            self.add(
                Kind::Consumer,
                &owner,
                &format!("_{form}{index}"),
                json!({"passwords": passwords}),
            )
        };
        let consumers: Vec<Name> = passwords
            .chunks(PASSWORDS_MAX)
            .enumerate()
            .map(consumer)
            .collect::<Result<_, _>>()?;
        let spec = json!({"authentication": {"basic": {"realm": basic.realm}},
            "access": {"allow": [{"consumers": consumers}]}});
        self.add(Kind::Policy, &ingress.owner, "_basic", spec)
            .map(Some)
    }

    /// Returns the name and namespace of a Service, if `host` stands for one.
    fn short_name<'h>(
        &mut self,
        ingress: &'a Ingress,
        host: &'h str,
        port: u16,
    ) -> Result<(&'h str, &'h str), String> {
        let outside = || {
            format!(
                "{host} is neither a Service nor in `ingress.authHosts`; add it there, or write \
                 NAME.NAMESPACE.svc"
            )
        };
        let (name, namespace) = host
            .split_once('.')
            .filter(|(_, it)| !it.contains('.'))
            .ok_or_else(outside)?;
        match self.context.cluster.service(namespace, name) {
            Known::Present(_) => {}
            Known::Unknown if port != 443 => {
                let text = format!(
                    "`auth-url` works only if {host} is a Service or in `ingress.authHosts`; pass \
                     the Services to the check"
                );
                self.note(ingress, Finding::differs(text));
            }
            Known::Missing | Known::Unknown => return Err(outside()),
        }
        Ok((name, namespace))
    }

    fn external(
        &mut self,
        ingress: &'a Ingress,
        external: &External,
        locations: &[Location<'a>],
    ) -> Result<Name, String> {
        let fields = if external.is_https {
            unverified_tls("https")
        } else {
            Map::new()
        };
        let path = &external.path;
        let is_listed = |host: &String| self.context.settings.auth_hosts.contains(host);
        let service = match &external.target {
            AuthTarget::Service(namespace, name, port) => {
                self.service(ingress, namespace, name, &port.to_string(), &fields)?
            }
            AuthTarget::Host(host, port) if is_listed(host) => {
                let protocol = if external.is_https { "https" } else { "http1" };
                let spec = json!({"endpoints": [{"address": format!("{host}:{port}")}],
                    "protocol": protocol, "hostHeader": "Endpoint"});
                let suffix = format!("_auth_{}", digest(&spec.to_string()));
                self.add(Kind::Service, &ingress.owner, &suffix, spec)?
            }
            AuthTarget::Host(host, port) if host != self.host => {
                let (name, namespace) = self.short_name(ingress, host, *port)?;
                self.service(ingress, namespace, name, &port.to_string(), &fields)?
            }
            // The request would come back through the gateway, so it goes straight to that backend.
            AuthTarget::Host(..) | AuthTarget::OwnHost => {
                let without_query = path.split('?').next().unwrap_or_default();
                let is_plain = |it: &&Location<'a>| {
                    matches!(it.role, Role::Serves)
                        && it.ingress.options.is_plain()
                        && it.path.rewrite(it.ingress).is_none()
                };
                let ranked = locations
                    .iter()
                    .filter_map(|it| Some((it.condition.rank_for(without_query)?, it)));
                let location = ranked
                    .max_by_key(|(rank, _)| *rank)
                    .map(|(_, it)| it)
                    .filter(is_plain);
                let location = location.ok_or_else(|| {
                    format!(
                        "no Ingress serves {}{without_query} without a guard or a rewrite",
                        self.host
                    )
                })?;
                if location.path.path == "/" {
                    return Err(format!(
                        "{}{without_query} needs a path of its own",
                        self.host
                    ));
                }
                self.backend(
                    location.ingress,
                    location.path,
                    &location.ingress.options.service,
                )?
            }
        };
        let mut section: Value = external.section.clone();
        section["backendRef"] = json!({"name": service});
        section["http"]["pathOverride"] = json!(path);
        self.add(
            Kind::Policy,
            &ingress.owner,
            &format!("{}_login", self.host_suffix()),
            json!({"externalAuth": section}),
        )
    }
}
