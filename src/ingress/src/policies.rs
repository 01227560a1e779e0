//! Turns the guards of an Ingress into policies.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use serde_json::{Map, Value, json};

use crate::annotations::{AuthTarget, Basic, External};
use crate::model::managed::{ManagedBy, digest, validated};
use crate::model::{Kind, Name};
use crate::paths::Location;
use crate::planner::Planner;
use crate::{Finding, Ingress};

/// The maximum number of passwords of one consumer.
const PASSWORDS_MAX: usize = 64;

/// The names of an Ingress's policies.
#[derive(Default)]
pub(crate) struct Policies {
    /// The policies for all requests.
    pub(crate) general: Vec<Name>,
    /// The policies that need credentials, which an HTTP-01 challenge skips.
    pub(crate) logins: Vec<Name>,
    /// Whether the host requests certificates from clients.
    pub(crate) has_clients: bool,
}

impl<'a> Planner<'a, '_> {
    pub(crate) fn policies(
        &mut self,
        ingress: &'a Ingress,
        locations: &[Location<'a>],
    ) -> Result<Policies, String> {
        let guards = &ingress.options.guards;
        let mut policies = Policies::default();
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
        let Some(cluster) = self.context.cluster else {
            let text = format!(
                "`auth-secret` works only if the Secret {} has bcrypt hashes, as from `htpasswd -B`",
                basic.secret
            );
            self.note(ingress, Finding::differs(text));
            return Ok(None);
        };
        let entries = cluster
            .secret(namespace, &basic.secret)
            .ok_or_else(|| format!("the Secret {} does not exist", basic.secret))?;
        let mut passwords = Vec::new();
        for (username, hash) in users(&entries, basic.is_map) {
            match validated(Kind::Consumer, json!({"passwords": [{"username": username, "hash": hash}]})) {
                Ok(_) => passwords.push(json!({"username": username, "password": {"hash": hash, "secretDigest": digest(hash)}})),
                Err(_) => self.note(ingress, Finding::differs(format!("{username:?} cannot log in; create a bcrypt hash with `htpasswd -B`"))),
            }
        }
        if passwords.is_empty() {
            return Err(format!(
                "the Secret {} has no bcrypt hash; create one with `htpasswd -B`",
                basic.secret
            ));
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
        let spec = json!({"authentication": {"basic": {"realm": basic.realm}}, "access": {"allow": [{"consumers": consumers}]}});
        self.add(Kind::Policy, &ingress.owner, "_basic", spec)
            .map(Some)
    }

    fn external(
        &mut self,
        ingress: &'a Ingress,
        external: &External,
        locations: &[Location<'a>],
    ) -> Result<Name, String> {
        let mut fields = Map::new();
        let path = &external.path;
        let is_listed = |host: &String| self.context.settings.auth_hosts.contains(host);
        let service = match &external.target {
            AuthTarget::Service(namespace, name, port) => {
                if external.is_https {
                    fields.extend([
                        ("protocol".to_owned(), json!("https")),
                        ("tls".to_owned(), json!({"insecureSkipVerify": true})),
                    ]);
                }
                self.service(ingress, [namespace, name, &port.to_string()], &fields)?
            }
            AuthTarget::Host(host, port) if is_listed(host) => {
                let protocol = if external.is_https { "https" } else { "http1" };
                let spec = json!({"endpoints": [{"address": format!("{host}:{port}")}], "protocol": protocol, "hostHeader": "Endpoint"});
                let suffix = format!("_auth_{}", digest(&spec.to_string()));
                self.add(Kind::Service, &ingress.owner, &suffix, spec)?
            }
            AuthTarget::Host(host, _) if host != self.host => {
                return Err(format!(
                    "{host} is not in `ingress.authHosts`; add it, or write NAME.NAMESPACE.svc"
                ));
            }
            // The request would come back through the gateway, so it goes straight to that backend.
            AuthTarget::Host(..) | AuthTarget::OwnHost => {
                let without_query = path.split('?').next().unwrap_or_default();
                let is_plain = |it: &&Location<'a>| {
                    it.ingress.options.is_plain() && it.path.rewrite(it.ingress).is_none()
                };
                let location = locations
                    .iter()
                    .rfind(|it| it.matches(without_query))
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

/// Returns the hash of each user. As in nginx, the first line of a user counts.
fn users(entries: &BTreeMap<String, String>, is_map: bool) -> BTreeMap<&str, &str> {
    if is_map {
        return entries
            .iter()
            .map(|(name, hash)| (name.as_str(), hash.trim()))
            .collect();
    }
    let file = entries
        .get("auth")
        .map_or("", |it| it.trim_start_matches('\u{feff}'));
    let lines = file.lines().rev().filter(|it| !it.starts_with('#'));
    lines
        .filter_map(|line| line.trim().split(':').next_tuple())
        .collect()
}
