//! Translates references to Services, with their BackendTLSPolicies and the [other policies](service_policies).

use std::collections::BTreeMap;

use raftgate_model::{Kind, Name};
use serde::Deserialize;
use serde_json::{Value, json};

use super::attachments::{self, Use};
use super::certificates::authorities;
use super::fields::Read;
use super::objects::Reference;
use super::reader::{Checked, Fault, Reader, digest, validated};
use super::service_policies::{self, PortSettings};
use crate::endpoints::UDP_SUFFIX;
use crate::server::{Id, Object, ObjectKind};

/// The facts for the status of a BackendTLSPolicy.
#[derive(Debug, Clone)]
pub(crate) struct PolicyReport {
    pub(crate) generation: u64,
    pub(crate) accepted: Checked,
    pub(crate) resolved: Checked,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PolicySpec {
    target_refs: Vec<Reference>,
    validation: Validation,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Validation {
    hostname: String,
    ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    well_known: String,
    subject_alt_names: Vec<BTreeMap<String, String>>,
}

/// The backends of one route, as seen from the listeners that present the same certificate.
pub(super) struct Backends<'a> {
    pub(super) reader: &'a Reader<'a>,
    pub(super) route: &'a Id,
    /// The kind of route whose protocol the services must have.
    pub(super) kind: ObjectKind,
    pub(super) client_certificate: Option<&'a Checked<Name>>,
    /// Whether the gateway decrypts the connections of a TLSRoute.
    pub(super) terminates: bool,
    pub(super) policies: &'a mut BTreeMap<Id, PolicyReport>,
    /// The services of other namespaces that have policies.
    pub(super) shared: Vec<Name>,
    /// The first policy of a service that cannot be resolved.
    pub(super) resolved: Checked,
}

impl<'a> Backends<'a> {
    /// Returns the backends for the requests that a policy of `object` sends.
    pub(super) fn of_calls(
        reader: &'a Reader<'a>,
        object: &'a Id,
        policies: &'a mut BTreeMap<Id, PolicyReport>,
    ) -> Backends<'a> {
        Backends {
            reader,
            route: object,
            kind: ObjectKind::HTTPRoute,
            client_certificate: None,
            terminates: false,
            policies,
            shared: Vec::new(),
            resolved: Ok(()),
        }
    }

    /// Works like [`Backends::service`] for a policy's own requests, which skip the service's policies.
    pub(super) fn callee(&mut self, reference: &Reference) -> Checked<Name> {
        let kind = std::mem::replace(&mut self.kind, ObjectKind::HTTPRoute);
        let found = self.service(reference);
        self.kind = kind;
        let name = found?;
        if self.shared.contains(&name) {
            let id = reference.id(ObjectKind::Service, self.route);
            return Err(Fault::new(
                "RefNotPermitted",
                format!("{id} has policies, which a call from another namespace would skip"),
            ));
        }
        Ok(name)
    }

    /// Returns true if the Service of a reference has a RequestPolicy.
    pub(super) fn has_policies(&self, reference: &Reference) -> bool {
        let service = self
            .reader
            .resolve(self.route, reference, ObjectKind::Service, "", "");
        service.is_ok_and(|service| attachments::exist(self.reader, service))
    }

    /// Plans the service for a reference.
    pub(super) fn service(&mut self, reference: &Reference) -> Checked<Name> {
        let service = self.reader.resolve(
            self.route,
            reference,
            ObjectKind::Service,
            "InvalidKind",
            "BackendNotFound",
        )?;
        let number = reference.port.unwrap_or_default();
        let settings = service_policies::of(self.reader, service, &self.port_name(number))?;
        self.resolved = self.resolved.clone().and(settings.resolved.clone());
        let is_shared = service.id.namespace != self.route.namespace
            && settings.fields.contains_key("policies");
        let usage = settings.usage.clone();
        let planned = self.plan(service, number, settings);
        if let Some((fault, usage)) = planned.clone().err().zip(usage) {
            self.reader.note_use(Use {
                fault: Some(fault),
                ..usage
            });
        }
        self.shared
            .extend(planned.clone().ok().filter(|_| is_shared));
        planned
    }

    /// Returns the name by which discovery finds a port.
    fn port_name(&self, number: u16) -> String {
        format!(
            "{number}{}",
            if self.kind == ObjectKind::UDPRoute {
                UDP_SUFFIX
            } else {
                ""
            }
        )
    }

    fn plan(&mut self, service: &Object, number: u16, settings: PortSettings) -> Checked<Name> {
        let PortSettings {
            port,
            mut fields,
            usage,
            ..
        } = settings;
        let (id, kind) = (&service.id, self.kind);
        let is_stream = matches!(
            kind,
            ObjectKind::TCPRoute | ObjectKind::TLSRoute | ObjectKind::UDPRoute
        );
        let written = fields.remove("protocol");
        let written = written.as_ref().and_then(Value::as_str);
        // The connections that a TLSRoute passes through are already encrypted.
        let may_encrypt = kind != ObjectKind::TLSRoute || self.terminates;
        let of_policy = fields
            .remove("tls")
            .or(matches!(written, Some("https" | "h2")).then(|| json!({})));
        let tls = (!is_stream || self.terminates)
            .then(|| self.tls(id, &port.name))
            .flatten()
            .transpose()?
            .or(of_policy.filter(|_| may_encrypt));
        let app_protocol = written.map_or(port.app_protocol.to_ascii_lowercase(), str::to_owned);
        let is_http2 = matches!(
            app_protocol.as_str(),
            "kubernetes.io/h2c" | "h2c" | "http2" | "grpc"
        ) || written == Some("h2")
            || (written.is_none() && fields.get("grpcWeb") == Some(&json!(true)));
        let unsupported = |problem| {
            Err(Fault::new(
                "UnsupportedProtocol",
                format!("port {number} of {id} {problem}"),
            ))
        };
        if !is_stream
            && tls.is_none()
            && matches!(app_protocol.as_str(), "https" | "kubernetes.io/wss")
        {
            return unsupported(format!(
                "has the `appProtocol` {app_protocol}, which needs a BackendTLSPolicy"
            ));
        }
        if !is_stream && written == Some("tcp") {
            return unsupported(
                "has a BackendPolicy with the `protocol` tcp, so it cannot get requests".to_owned(),
            );
        }
        let (protocol, variant) = match (kind, is_http2, tls.is_some()) {
            (ObjectKind::HTTPRoute, false, false) => ("http1", ""),
            (ObjectKind::HTTPRoute, false, true) => ("https", ""),
            (ObjectKind::UDPRoute, _, false) => ("udp", "_udp"),
            (ObjectKind::UDPRoute, _, true) => {
                return unsupported("has a BackendPolicy with TLS, which UDP lacks".to_owned());
            }
            (_, _, false) if is_stream => ("tcp", "_tcp"),
            (ObjectKind::TCPRoute, _, true) => ("https", "_tcp_tls"),
            (_, _, true) if is_stream => ("https", "_tls"),
            (_, _, has_tls) => (
                if has_tls { "h2" } else { "h2c" },
                if is_http2 { "" } else { "_grpc" },
            ),
        };
        let mut suffix = format!("_{number}{variant}");
        let mut resource = Value::Object(fields);
        resource["protocol"] = protocol.into();
        resource["managedBy"] = self.reader.owner(service);
        if let Some(policy) = usage.and_then(|it| self.reader.get(&it.policy)) {
            resource["managedBy"]["policy"] = self.reader.owner(policy);
        }
        if resource["endpoints"].is_null() {
            resource["discovery"] = json!({"source": self.reader.settings.discovery,
                "service": format!("{}/{}:{}", id.namespace, id.name, self.port_name(number))});
        }
        if let Some(mut tls) = tls {
            if let Some(certificate) = self
                .client_certificate
                .filter(|_| tls["clientCertificate"].is_null())
            {
                let unusable = |_| {
                    Fault::new(
                        "InvalidBackendTLS",
                        "the Gateway's client certificate is not valid",
                    )
                };
                let certificate = certificate.as_ref().map_err(unusable)?;
                suffix = format!("{suffix}_{}", digest(certificate.as_str()));
                tls["clientCertificate"] = json!(certificate);
            }
            resource["tls"] = tls;
        }
        let key = self.reader.key(Kind::Service, id, &suffix)?;
        self.reader.plan(&key, resource)?;
        Ok(key.name)
    }

    /// Returns the field `tls` for a port of a Service, or `None` if no policy selects it.
    fn tls(&mut self, service: &Id, port: &str) -> Option<Checked<Value>> {
        let all = self
            .reader
            .all(ObjectKind::BackendTLSPolicy, &service.namespace);
        let all: Vec<(&Object, Read<PolicySpec>)> = all
            .into_iter()
            .map(|it| (it, self.reader.read(it)))
            .collect();
        let mut best = None;
        for (index, (policy, read)) in all.iter().enumerate() {
            let spec = &read.spec;
            let targets = spec.target_refs.iter().filter(|it| {
                it.is(ObjectKind::Service, ObjectKind::Service) && it.name == service.name
            });
            let selecting =
                targets.filter(|it| it.section_name.as_deref().is_none_or(|it| it == port));
            let Some(names_port) = selecting.map(|it| it.section_name.is_some()).max() else {
                continue;
            };
            let (tls, resolved) = settings(self.reader, &policy.id, &spec.validation);
            let tls = read.check("Invalid", |_| true).and(tls);
            let older = all[..index].iter().find(|(_, other)| {
                other
                    .spec
                    .target_refs
                    .iter()
                    .any(|it| spec.target_refs.contains(it))
            });
            let accepted = match older {
                Some((older, _)) => Err(Fault::new(
                    "Conflicted",
                    format!("the older {} has the same target", older.id),
                )),
                None => tls.clone().map(drop),
            };
            self.policies.insert(
                policy.id.clone(),
                PolicyReport {
                    generation: policy.metadata.generation,
                    accepted,
                    resolved,
                },
            );
            if best.as_ref().is_none_or(|(rank, _)| names_port && !rank) {
                best = Some((
                    names_port,
                    tls.map_err(|it| {
                        Fault::new(
                            "InvalidBackendTLS",
                            format!("{}: {}", policy.id, it.message),
                        )
                    }),
                ));
            }
        }
        best.map(|(_, tls)| tls)
    }
}

/// Returns the field `tls` for a policy, and whether all of its references are resolved.
fn settings(
    reader: &Reader<'_>,
    policy: &Id,
    validation: &Validation,
) -> (Checked<Value>, Checked) {
    let (bundle, resolved) = authorities(
        reader,
        policy,
        &validation.ca_certificate_refs,
        "InvalidKind",
    );
    let mut tls = json!({"hostname": validation.hostname});
    match (bundle, validation.well_known.as_str()) {
        (Some(bundle), _) => tls["caCertificates"] = bundle.into(),
        (None, "System") => {}
        (None, _) => {
            return (
                Err(Fault::new("NoValidCACertificate", "no CA is valid")),
                resolved,
            );
        }
    }
    if !validation.subject_alt_names.is_empty() {
        tls["subjectAltNames"] = validation
            .subject_alt_names
            .iter()
            .map(|it| json!(it.get("hostname").or(it.get("uri"))))
            .collect();
    }
    let checked = validated(Kind::Service, json!({"protocol": "https", "tls": tls}));
    let checked = checked.map_err(|error| Fault::new("Invalid", error));
    (checked.map(|_| tls), resolved)
}
