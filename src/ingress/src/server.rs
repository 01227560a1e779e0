//! Applies the settings that all Ingresses of a host share: its certificate and its listeners.

use itertools::Itertools as _;
use raftgate_model::spec::Chain;
use raftgate_model::{Kind, Name, hostname};
use serde_json::{Map, Value, json};

use crate::annotations::{Clients, HeaderEdit, Refusal};
use crate::locations::{Location, Role};
use crate::planner::Planner;
use crate::{Finding, Ingress, Known, own_listeners};

/// The settings that all Ingresses of a host share.
#[derive(Default)]
pub(crate) struct Server<'a> {
    pub(crate) listeners: Vec<String>,
    pub(crate) has_tls: bool,
    /// Whether the host requests certificates from clients.
    pub(crate) has_clients: bool,
    /// The policy that requires a client certificate, also from requests over HTTP.
    pub(crate) clients: Option<Name>,
    /// The directives of the oldest `server-snippet`.
    pub(crate) edits: &'a [HeaderEdit],
}

/// Returns the root to which `ssl-passthrough` applies. ingress-nginx reads it only from the oldest Ingress.
fn passed_root<'l, 'a>(
    ingresses: &[&Ingress],
    locations: &'l [Location<'a>],
) -> Option<&'l Location<'a>> {
    let oldest = &ingresses
        .iter()
        .find(|it| it.options.canary.is_none())?
        .options;
    let root = locations.iter().find(|it| {
        it.path.path == "/" && it.path.backend.is_some() && matches!(it.role, Role::Serves)
    });
    root.filter(|_| oldest.asks_for_passthrough && oldest.refusal == Refusal::None)
}

impl<'a> Planner<'a, '_> {
    pub(crate) fn listeners(&self) -> Vec<String> {
        let crate::Context {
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

    /// Selects the first Secret that covers the host. Entries that list the host come first.
    pub(crate) fn find_certificate(&mut self, ingresses: &[&'a Ingress]) {
        if self.host.is_empty() {
            return;
        }
        let wildcard = hostname::wildcard_of(self.host);
        for (is_listed, ingress) in [true, false].into_iter().cartesian_product(ingresses) {
            for name in ingress.secrets(self.host, is_listed) {
                let namespace = &ingress.owner.namespace;
                let chain = match self.context.cluster.secret(namespace, name) {
                    Known::Present(entries) => Some(Chain::admit(
                        entries.get("tls.crt").map_or("", String::as_str),
                    )),
                    Known::Missing => None,
                    Known::Unknown => continue,
                };
                let covers = |it: &String| it == self.host || Some(it) == wildcard.as_ref();
                let problem = match chain {
                    Some(Ok(chain)) if chain.hosts.iter().any(covers) => {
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
    pub(crate) fn server(
        &mut self,
        ingresses: &[&'a Ingress],
        locations: &[Location<'a>],
    ) -> Result<Server<'a>, String> {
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
            edits: ingresses
                .iter()
                .map(|it| &it.options.server_edits[..])
                .find(|it| !it.is_empty())
                .unwrap_or_default(),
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
                return Err("its Ingresses differ in `auth-tls-secret` or \
                            `auth-tls-verify-client`"
                    .to_owned());
            }
            self.verify_clients(ingress, clients, &mut server)
                .map_err(|it| format!("`auth-tls-secret` {it}"))?;
        }
        let root = passed_root(ingresses, locations);
        // ingress-nginx uses TLS to this backend for all requests, even without its flag.
        self.tls_backend =
            root.and_then(|it| Some((it.ingress.owner.namespace.as_str(), it.path.service()?)));
        if let Some(location) = root.filter(|_| self.context.settings.allows_passthrough) {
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
            fields.remove("hideNames");
        }
        self.add(Kind::Listener, &ingress.owner, &self.host_suffix(), spec)
            .map_err(|it| format!("is not valid ({it})"))
    }

    fn verify_clients(
        &mut self,
        ingress: &Ingress,
        clients: &Clients,
        server: &mut Server<'a>,
    ) -> Result<(), String> {
        server.has_clients = true;
        let mut entries = match self
            .context
            .cluster
            .secret(&clients.namespace, &clients.secret)
        {
            Known::Present(entries) => entries,
            Known::Missing => Default::default(),
            Known::Unknown => return self.host_listener(ingress, "HTTPS", json!({})).map(drop),
        };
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
        let spec = json!({"hostnames": [self.host], "listeners": [listener],
            "rules": [{"backendRefs": [{"name": service}]}]});
        self.add(Kind::TlsRoute, &ingress.owner, &self.host_suffix(), spec)
            .map(drop)
    }
}
