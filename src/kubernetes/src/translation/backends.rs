//! Translates references to Services, with their BackendTLSPolicies.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::certificates::authorities;
use super::fields::Read;
use super::objects::Reference;
use super::reader::{Checked, Fault, Reader, digest, validated};
use crate::endpoints::ServiceSpec;
use crate::model::{Kind, Name};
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
    pub(super) client_certificate: Option<&'a Checked<Name>>,
    /// Whether the gateway decrypts the connections of a TLSRoute.
    pub(super) terminates: bool,
    pub(super) policies: &'a mut BTreeMap<Id, PolicyReport>,
}

impl Backends<'_> {
    /// Plans the service for a reference.
    pub(super) fn service(&mut self, reference: &Reference) -> Checked<Name> {
        let service = self.reader.resolve(
            self.route,
            reference,
            ObjectKind::Service,
            "InvalidKind",
            "BackendNotFound",
        )?;
        let id = &service.id;
        let spec: ServiceSpec = service.spec();
        let number = reference.port.unwrap_or_default();
        let port = spec
            .port(Some(&number.to_string()))
            .map_err(|problem| Fault::new("BackendNotFound", format!("{id}: {problem}")))?;
        let kind = self.route.kind;
        let is_stream = matches!(kind, ObjectKind::TCPRoute | ObjectKind::TLSRoute);
        let tls = (!is_stream || self.terminates)
            .then(|| self.tls(id, &port.name))
            .flatten()
            .transpose()?;
        let app_protocol = port.app_protocol.to_ascii_lowercase();
        let is_http2 = matches!(
            app_protocol.as_str(),
            "kubernetes.io/h2c" | "h2c" | "http2" | "grpc"
        );
        if !is_stream
            && tls.is_none()
            && matches!(app_protocol.as_str(), "https" | "kubernetes.io/wss")
        {
            return Err(Fault::new(
                "UnsupportedProtocol",
                format!(
                    "port {number} of {id} has the `appProtocol` {app_protocol}, which needs a BackendTLSPolicy"
                ),
            ));
        }
        let (protocol, variant) = match (kind, is_http2, tls.is_some()) {
            (ObjectKind::HTTPRoute, false, false) => ("http1", ""),
            (ObjectKind::HTTPRoute, false, true) => ("https", ""),
            (_, _, false) if is_stream => ("tcp", "_tcp"),
            (_, _, true) if is_stream => ("https", "_tls"),
            (_, _, has_tls) => (
                if has_tls { "h2" } else { "h2c" },
                if is_http2 { "" } else { "_grpc" },
            ),
        };
        let mut suffix = format!("_{number}{variant}");
        let discovery = json!({"source": self.reader.settings.discovery, "service": format!("{}/{}:{number}", id.namespace, id.name)});
        let mut resource = json!({"protocol": protocol, "discovery": discovery, "managedBy": self.reader.owner(service)});
        if let Some(mut tls) = tls {
            if let Some(certificate) = self.client_certificate {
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
