//! Translates the listeners of a Gateway or a ListenerSet.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_model::spec::GatewayMode;
use raftgate_model::{Kind, Name, ResourceKey, hostname};
use serde::Deserialize;
use serde_json::{Value, json};

use super::attachments::Attached;
use super::certificates::{Sealed, authorities};
use super::objects::{Allowed, Reference};
use super::ports::Claims;
use super::reader::{Checked, Fault, Reader};
use crate::server::{Id, Object, ObjectKind};

/// The entry in `tls.options` that names an `ACMEIssuer`.
const ISSUER_OPTION: &str = "raftgate.internal/acme-issuer";
const PROTOCOL_CONFLICT: &str = "ProtocolConflict";
const HOSTNAME_CONFLICT: &str = "HostnameConflict";
const INSECURE: &str = "AllowInsecureFallback";

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ListenerSpec {
    name: String,
    hostname: Option<String>,
    port: u16,
    protocol: String,
    tls: Tls,
    allowed_routes: Allowed,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Tls {
    mode: String,
    certificate_refs: Vec<Reference>,
    options: BTreeMap<String, String>,
}

/// The field `tls.frontend` of a Gateway.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Frontend {
    default: Clients,
    per_port: Vec<PortClients>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PortClients {
    port: u16,
    tls: Clients,
}

#[derive(Default, Deserialize)]
struct Clients {
    validation: Option<Validation>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Validation {
    mode: String,
    ca_certificate_refs: Vec<Reference>,
}

impl Frontend {
    pub(super) fn is_insecure(&self) -> bool {
        let all = self
            .per_port
            .iter()
            .map(|it| &it.tls)
            .chain([&self.default]);
        all.flat_map(|it| &it.validation)
            .any(|it| it.mode == INSECURE)
    }

    fn of_port(&self, port: u16) -> Option<&Validation> {
        let own = self.per_port.iter().find(|it| it.port == port);
        own.map_or(&self.default, |it| &it.tls).validation.as_ref()
    }
}

/// A translated listener.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Listener {
    pub(crate) name: String,
    pub(super) port: u16,
    pub(super) bind_port: Option<u16>,
    pub(super) hostname: Option<String>,
    pub(super) protocol: String,
    pub(super) allowed: Allowed,
    /// Whether the gateway runs the TLS handshake.
    pub(super) terminates: bool,
    /// The kinds of routes that can attach.
    pub(crate) kinds: Vec<ObjectKind>,
    pub(crate) accepted: Checked,
    pub(crate) resolved: Checked,
    /// The `Listener` resource, if the listener is served.
    pub(crate) resource: Option<ResourceKey>,
    pub(crate) certificates: Vec<Name>,
    /// The policies for its routes, including those of its Gateway.
    pub(super) policies: Vec<Attached>,
}

/// The objects that a listener belongs to.
pub(super) struct Context<'a> {
    pub(super) gateway: &'a Id,
    pub(super) frontend: &'a Frontend,
    /// The Gateway or ListenerSet that lists it.
    pub(super) parent: &'a Object,
    pub(super) is_accepted: bool,
}

/// An earlier listener on a port.
struct Occupant {
    gateway: Id,
    protocol: String,
    hostname: Option<String>,
}

/// Translates listeners in the order of their precedence.
pub(super) struct Builder<'a> {
    reader: &'a Reader<'a>,
    pub(super) claims: Claims<'a>,
    pub(super) sealed: &'a mut Sealed,
    occupants: BTreeMap<u16, Vec<Occupant>>,
}

fn route_kinds(protocol: &str) -> &'static [ObjectKind] {
    match protocol {
        "HTTP" | "HTTPS" => &[ObjectKind::HTTPRoute, ObjectKind::GRPCRoute],
        "TLS" => &[ObjectKind::TLSRoute],
        "TCP" => &[ObjectKind::TCPRoute],
        "UDP" => &[ObjectKind::UDPRoute],
        _ => &[],
    }
}

/// Returns the reason why a listener cannot share its port with one that has `protocol` and
/// `hostname`, and belongs to the same Gateway or to an older one.
fn conflict(
    spec: &ListenerSpec,
    protocol: &str,
    hostname: Option<&str>,
    older_gateway: Option<&Id>,
) -> Checked {
    let port = spec.port;
    if (spec.protocol == "UDP") != (protocol == "UDP") {
        return Ok(());
    }
    let can_share = matches!(
        (spec.protocol.as_str(), protocol),
        ("HTTP", "HTTP") | ("HTTPS" | "TLS", "HTTPS" | "TLS")
    );
    if !can_share {
        return Err(Fault::new(
            PROTOCOL_CONFLICT,
            format!("another listener has port {port} with the protocol {protocol}"),
        ));
    }
    let own = spec.hostname.as_deref();
    let overlaps = own
        .zip(hostname)
        .is_none_or(|(one, other)| hostname::intersect(one, other));
    match (older_gateway, own == hostname, overlaps) {
        (None, true, _) => Err(Fault::new(
            HOSTNAME_CONFLICT,
            format!("another listener has port {port} with the same hostname"),
        )),
        (Some(older), _, true) => Err(Fault::new(
            HOSTNAME_CONFLICT,
            format!("the older {older} has port {port} with an overlapping hostname"),
        )),
        _ => Ok(()),
    }
}

/// Returns the end of the names of a listener's resources.
fn suffix(parent: &Object, listener: &str) -> String {
    let is_of_set = parent.id.kind == ObjectKind::ListenerSet;
    format!("_{listener}{}", if is_of_set { "_set" } else { "" })
}

/// Plans a listener without routes for each one that is not served, if a broader listener of the same
/// Gateway would otherwise take its host, without its guards. Each listener comes with its object.
pub(super) fn keep_hosts(reader: &Reader<'_>, all: &[(&Object, &Listener)]) {
    let served = || {
        all.iter()
            .map(|(_, it)| it)
            .filter(|it| it.resource.is_some())
    };
    let mut taken = BTreeSet::from_iter(served().map(|it| (it.port, it.hostname.as_ref())));
    for (owner, stopped) in all {
        let Some(host) = &stopped.hostname else {
            continue;
        };
        let covers = |it: &&&Listener| {
            it.port == stopped.port
                && !matches!(it.protocol.as_str(), "TCP" | "UDP")
                && hostname::specificity(it.hostname.as_deref(), host).is_some()
        };
        let Some(broader) = served()
            .find(covers)
            .filter(|_| taken.insert((stopped.port, Some(host))))
        else {
            continue;
        };
        let mut resource = json!({"port": broader.port, "bindPort": broader.bind_port, "protocol":
            "HTTP", "hostname": host, "routes": "Named", "managedBy": reader.owner(owner)});
        if broader.protocol != "HTTP" {
            resource["protocol"] = "TLS".into();
            resource["tls"] = json!({"mode": "Passthrough"});
        }
        reader.settings.gateway.front.write(&mut resource);
        let key = reader.key(
            Kind::Listener,
            &owner.id,
            &format!("{}_closed", suffix(owner, &stopped.name)),
        );
        // This fails only for a host that no request can have.
        let _ = key.and_then(|key| reader.plan(&key, resource));
    }
}

impl Listener {
    fn of(spec: &ListenerSpec) -> Listener {
        let possible = route_kinds(&spec.protocol);
        let listed = &spec.allowed_routes.kinds;
        let is_listed =
            |kind: &ObjectKind| listed.is_empty() || listed.iter().any(|it| it.is(*kind, *kind));
        let unknown = listed
            .iter()
            .find(|it| !possible.iter().any(|kind| it.is(*kind, *kind)));
        let protocol = &spec.protocol;
        Listener {
            name: spec.name.clone(),
            port: spec.port,
            bind_port: None,
            hostname: spec.hostname.clone(),
            protocol: protocol.clone(),
            allowed: spec.allowed_routes.clone(),
            terminates: matches!(protocol.as_str(), "HTTPS" | "TLS")
                && spec.tls.mode != "Passthrough",
            kinds: possible.iter().copied().filter(is_listed).collect(),
            accepted: match possible {
                [] => Err(Fault::new(
                    "UnsupportedProtocol",
                    format!(
                        "{protocol} is not supported; valid values are HTTP, HTTPS, TLS, TCP and UDP"
                    ),
                )),
                _ => Ok(()),
            },
            resolved: unknown.map_or(Ok(()), |it| {
                Err(Fault::new(
                    "InvalidRouteKinds",
                    format!(
                        "{} is not supported for {protocol}",
                        it.kind.as_deref().unwrap_or_default()
                    ),
                ))
            }),
            resource: None,
            certificates: Vec::new(),
            policies: Vec::new(),
        }
    }

    /// Returns the conflict with another listener, if that is why this one is not accepted.
    pub(crate) fn conflict(&self) -> Option<&Fault> {
        let fault = self.accepted.as_ref().err()?;
        matches!(fault.reason, PROTOCOL_CONFLICT | HOSTNAME_CONFLICT).then_some(fault)
    }

    /// Records a reference that cannot be resolved, unless an earlier one could not either.
    fn keep<T>(&mut self, result: Checked<T>) -> Option<T> {
        result
            .map_err(|fault| self.resolved = self.resolved.clone().and(Err(fault)))
            .ok()
    }
}

impl<'a> Builder<'a> {
    pub(super) fn new(
        reader: &'a Reader<'a>,
        claims: Claims<'a>,
        sealed: &'a mut Sealed,
    ) -> Builder<'a> {
        Builder {
            reader,
            claims,
            sealed,
            occupants: BTreeMap::new(),
        }
    }

    /// Translates listeners. `flaw` checks the fields of the one with an index.
    pub(super) fn build(
        &mut self,
        context: &Context<'_>,
        specs: &[ListenerSpec],
        flaw: impl Fn(usize) -> Checked,
    ) -> Vec<Listener> {
        let mut listeners: Vec<Listener> = specs.iter().map(Listener::of).collect();
        let mut candidates = Vec::new();
        for (spec, listener) in specs.iter().zip(&mut listeners) {
            if listener.accepted.is_ok() && spec.port != 0 {
                listener.bind_port = self.bind_port(context.gateway, spec.port);
                listener.accepted = self.check_port(context.gateway, spec, listener.bind_port);
                candidates.extend(listener.accepted.is_ok().then_some(spec));
            }
        }
        for (index, (spec, listener)) in specs.iter().zip(&mut listeners).enumerate() {
            if let (Ok(()), Some(bind_port)) = (&listener.accepted, listener.bind_port) {
                // Within one object, no listener wins a conflict.
                let mut siblings = candidates
                    .iter()
                    .filter(|it| it.name != spec.name && it.port == spec.port);
                listener.accepted = siblings
                    .try_for_each(|it| conflict(spec, &it.protocol, it.hostname.as_deref(), None))
                    .and_then(|()| {
                        self.occupy(context.gateway, spec, bind_port);
                        flaw(index)?;
                        self.serve(context, spec, bind_port, listener)
                    });
            }
            listener.accepted = flaw(index).and(listener.accepted.clone());
        }
        listeners
    }

    /// Checks that the listeners of earlier objects leave room for this one.
    fn check_port(&self, gateway: &Id, spec: &ListenerSpec, bind_port: Option<u16>) -> Checked {
        let used_up = || {
            Fault::new(
                "PortUnavailable",
                "all of the Discovery's `gateway.ports` are in use",
            )
        };
        let mut occupants = self
            .occupants
            .get(&bind_port.ok_or_else(used_up)?)
            .into_iter()
            .flatten();
        occupants.try_for_each(|it| {
            conflict(
                spec,
                &it.protocol,
                it.hostname.as_deref(),
                Some(&it.gateway).filter(|it| *it != gateway),
            )
        })
    }

    fn bind_port(&mut self, gateway: &Id, port: u16) -> Option<u16> {
        match &self.reader.settings.gateway.mode {
            GatewayMode::Shared(_) => Some(port),
            GatewayMode::Service { ports, .. } => self.claims.claim(gateway, port, ports),
        }
    }

    /// Reserves a host, even if its listener cannot be served, so that no younger Gateway takes it.
    fn occupy(&mut self, gateway: &Id, spec: &ListenerSpec, bind_port: u16) {
        self.occupants.entry(bind_port).or_default().push(Occupant {
            gateway: gateway.clone(),
            protocol: spec.protocol.clone(),
            hostname: spec.hostname.clone(),
        });
    }

    /// Plans the resource, unless a reference is missing. An error is that of the condition `Accepted`.
    fn serve(
        &mut self,
        context: &Context<'_>,
        spec: &ListenerSpec,
        bind_port: u16,
        listener: &mut Listener,
    ) -> Checked {
        let settings = &self.reader.settings.gateway;
        let parent = context.parent;
        let suffix = suffix(parent, &spec.name);
        let mut resource = json!({"port": spec.port, "bindPort": bind_port, "protocol": spec.protocol,
            "routes": "Named", "managedBy": self.reader.owner(parent)});
        if let Some(hostname) = &spec.hostname {
            resource["hostname"] = json!(hostname);
        }
        // A load balancer sends no PROXY header over UDP.
        if spec.protocol != "UDP" {
            settings.front.write(&mut resource);
        }
        if listener.terminates {
            resource["tls"] = self.tls(context, spec, &suffix, listener)?;
        } else if spec.protocol == "TLS" {
            resource["tls"] = json!({"mode": "Passthrough"});
        }
        // Without `certificateRefs`, the resource would serve all certificates.
        let lacks_certificate = listener.terminates && listener.certificates.is_empty();
        if context.is_accepted && !listener.kinds.is_empty() && !lacks_certificate {
            let key = self.reader.key(Kind::Listener, &parent.id, &suffix)?;
            self.reader.plan(&key, resource)?;
            listener.resource = Some(key);
        }
        Ok(())
    }

    fn tls(
        &mut self,
        context: &Context<'_>,
        spec: &ListenerSpec,
        suffix: &str,
        listener: &mut Listener,
    ) -> Checked<Value> {
        const INVALID: &str = "InvalidCertificateRef";
        let parent = context.parent;
        if let Some(option) = spec
            .tls
            .options
            .keys()
            .find(|it| it.starts_with("raftgate.internal/") && *it != ISSUER_OPTION)
        {
            return Err(Fault::unsupported(format!(
                "the option {option} is unknown; the only one is {ISSUER_OPTION}"
            )));
        }
        let issued = spec.tls.options.get(ISSUER_OPTION).map(|issuer| {
            let issuer = self
                .reader
                .offered(Kind::AcmeIssuer, issuer, &parent.id.namespace)?;
            let host = spec.hostname.as_ref().ok_or_else(|| {
                Fault::new(INVALID, format!("{ISSUER_OPTION} needs a `hostname`"))
            })?;
            let key = self.reader.key(Kind::Certificate, &parent.id, suffix)?;
            self.reader.plan(
                &key,
                json!({"acme": {"issuer": issuer, "hosts": [host]},
                "managedBy": self.reader.owner(parent)}),
            )?;
            Ok((key.name, Ok(())))
        });
        let own = spec.tls.certificate_refs.iter().map(|it| {
            self.sealed
                .certificate(self.reader, &parent.id, it, INVALID)
        });
        for certificate in issued.into_iter().chain(own) {
            if let Some((name, is_current)) = listener.keep(certificate) {
                listener.certificates.push(name);
                listener.keep(is_current);
            }
        }
        if listener.certificates.is_empty() {
            listener.keep::<()>(Err(Fault::new(
                INVALID,
                "the listener needs `tls.certificateRefs`",
            )));
        }
        let references: Vec<Value> = listener
            .certificates
            .iter()
            .map(|name| json!({"name": name}))
            .collect();
        let mut tls = json!({"certificateRefs": references});
        if let Some(validation) = context.frontend.of_port(spec.port) {
            let (bundle, resolved) = authorities(
                self.reader,
                context.gateway,
                &validation.ca_certificate_refs,
                "InvalidCACertificateKind",
            );
            listener.keep(resolved);
            tls["clientCA"] = bundle
                .ok_or_else(|| {
                    Fault::new(
                        "NoValidCACertificate",
                        "no CA for client certificates is valid",
                    )
                })?
                .into();
            tls["clientAuth"] = if validation.mode == INSECURE {
                "InsecureFallback"
            } else {
                "Require"
            }
            .into();
        }
        Ok(tls)
    }
}
