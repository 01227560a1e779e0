//! Validates one spec and prepares it for the log.
//!
//! Spelling, references and encryption follow from the kind's declaration. Only the checks that
//! need keys or a clock, and the facts for warnings across resources, are specific to a kind.

pub(crate) mod acme;
mod consumers;
mod discoveries;
mod issuer_keys;
pub(crate) mod placeholders;
pub(crate) mod scripts;
pub(crate) mod sealing;

use std::time::SystemTime;

use bytes::Bytes;
use serde::Deserialize as _;
use serde_json::Value;

use self::acme::check_kept_token;
use self::issuer_keys::check_issuer_keys;
use self::placeholders::{check_placeholders, check_unmasked};
use self::sealing::Sealer;
use super::content::at;
use super::warnings::certificates::{self, Outline};
use super::warnings::limit_captures::LimitCaptures;
use super::warnings::missing_backends::MissingBackends;
use super::warnings::missing_ports::MissingPorts;
use super::warnings::streams::Streams;
use crate::model::managed::ManagedBy;
use crate::model::schema::respell::respelled;
use crate::model::schema::walk::{FoundReference, references, secrets};
use crate::model::spec::{
    self, ALL_LISTENERS, AcmeIssuerSpec, FieldError, Protocol, RouteSpec, canonical, check_bundle,
    parse_acme_issuer, parse_certificate_resource, parse_consumer, parse_discovery, parse_policy,
    parse_service,
};
use crate::model::{Kind, ResourceKey};
use crate::table::{Credential, credentials};

/// The JSON pointer of the CA certificates in a service spec.
const CA_CERTIFICATES: &str = "/tls/caCertificates";

/// A validated spec.
#[derive(Debug, Default)]
pub(crate) struct Document {
    /// The spec as canonical JSON.
    pub(crate) bytes: Bytes,
    /// The warnings about the spec itself.
    pub(super) warnings: Vec<String>,
    /// The references to other resources, with their locations in the request.
    pub(super) references: Vec<FoundReference>,
    /// The parsed spec, if the resource is a route.
    pub(super) route: Option<RouteSpec>,
    /// The listeners that the resource is bound to.
    pub(super) listeners: Vec<String>,
    /// The protocol, if the resource is a service.
    pub(super) protocol: Option<Protocol>,
    /// A certificate's hosts and default flag, used to detect overlaps.
    pub(super) certificate: Option<Outline>,
    /// The parsed spec, if the resource is an issuer.
    pub(super) acme_issuer: Option<AcmeIssuerSpec>,
    /// A consumer's credentials, used to detect duplicates.
    pub(super) credentials: Vec<Credential>,
    pub(super) limit_captures: LimitCaptures,
    pub(super) missing_backends: MissingBackends,
    pub(super) missing_ports: MissingPorts,
    pub(super) streams: Streams,
    /// Whether the spec contained a plaintext secret.
    pub(super) had_plain_secret: bool,
}

/// Validates a spec and seals its secrets. `pointer` is the spec's location in the request, such as
/// `/operations/3/spec`.
pub(crate) fn document(
    sealer: &Sealer,
    key: &ResourceKey,
    spec: &Value,
    pointer: &str,
) -> Result<Document, Vec<FieldError>> {
    let admit = |spec: &Value| admit(sealer, key, spec, pointer);
    // A spec that is valid as written is stored as written.
    let admitted = admit(spec).or_else(|errors| match respelled(key.kind.info().spec(), spec) {
        Some(spec) => admit(&spec),
        None => Err(errors),
    });
    admitted.map_err(|errors| under(pointer, errors))
}

/// Validates a spec as it is. The paths of the errors do not include `pointer`.
fn admit(
    sealer: &Sealer,
    key: &ResourceKey,
    spec: &Value,
    pointer: &str,
) -> Result<Document, Vec<FieldError>> {
    check_placeholders(key.kind, spec)?;
    let borrowed = spec::Document::from(spec);
    let mut document = Document::default();
    // The stored form, if the kind protects its secrets itself.
    let mut protected = None;
    document.warnings = match key.kind {
        kind if let Some(read) = kind.settings_reader() => {
            let parsed = read(&borrowed)?;
            document.missing_backends.add_route(key, &parsed.spec);
            let route = parsed.spec.spec;
            document.limit_captures.add_route(key, &route);
            document.streams.add_requests(key, &route);
            document.listeners.clone_from(&route.listeners);
            document.route = Some(route);
            parsed.warnings
        }
        kind if kind.is_stream_route() => {
            let parsed = spec::parse_stream_route(kind, &borrowed)?;
            document.listeners.clone_from(&parsed.spec.listeners);
            document.streams.add_route(key, parsed.spec);
            parsed.warnings
        }
        Kind::LISTENER => {
            let parsed = spec::parse_listener(spec)?;
            document.streams.add_listener(&key.name, parsed.spec);
            parsed.warnings
        }
        Kind::Service => {
            let parsed = parse_service(spec)?;
            if let Some(bundle) = spec.pointer(CA_CERTIFICATES).and_then(Value::as_str) {
                check_bundle(bundle).map_err(|message| vec![at(CA_CERTIFICATES, message)])?;
            }
            document.protocol = Some(parsed.spec.protocol);
            document.streams.add_service(
                &key.name,
                &parsed.spec.policies,
                spec["protocol"] == "tcp",
            );
            if let Some(discovery) = &parsed.spec.discovery {
                document.missing_ports.add_service(key, pointer, discovery);
            }
            parsed.warnings
        }
        Kind::Certificate => {
            let resource = parse_certificate_resource(spec)?.spec;
            let admitted = resource
                .own
                .as_ref()
                .map(|_| sealer.certificate(key, spec))
                .transpose()?;
            document.certificate = Some(Outline::of(resource, admitted.as_ref()));
            let warnings = admitted
                .as_ref()
                .map(|it| certificates::warnings(it, SystemTime::now()));
            protected = admitted.map(|admitted| admitted.document);
            warnings.unwrap_or_default()
        }
        Kind::AcmeIssuer => {
            let parsed = parse_acme_issuer(spec)?;
            check_kept_token(spec, sealer.stored_document(key))?;
            document.acme_issuer = Some(parsed.spec);
            parsed.warnings
        }
        Kind::Discovery if let Some(parsed) = spec::parse_kubernetes(spec) => {
            let mut parsed = parsed?;
            let stored = sealer.stored_document(key);
            parsed.warnings.extend(discoveries::check_access(
                &parsed.spec.access,
                spec,
                stored,
            )?);
            parsed.warnings
        }
        Kind::Discovery => {
            let mut parsed = parse_discovery(spec)?;
            let registry = &parsed.spec.registry;
            discoveries::check_kept_secrets(registry, sealer.stored_document(key))?;
            document.missing_ports.add_registry(&key.name, registry);
            parsed.warnings.extend(discoveries::warning(registry));
            parsed.warnings
        }
        Kind::Policy => {
            let mut parsed = parse_policy(spec)?;
            let has_script = spec["script"].is_object();
            let stored = sealer.stored_document(key).unwrap_or_default();
            parsed.warnings.extend(check_issuer_keys(spec, &stored)?);
            document
                .missing_backends
                .add_policy(&key.name, has_script || parsed.spec.respond.is_some());
            document
                .streams
                .add_policy(&key.name, &parsed.spec, has_script);
            document.limit_captures.add_policy(&key.name, &parsed.spec);
            let listeners = parsed.spec.listeners.iter();
            let named = listeners.filter(|name| *name != ALL_LISTENERS);
            document.listeners = named.cloned().collect();
            parsed.warnings
        }
        Kind::Consumer => {
            let (hashed, warnings) = sealer.consumer(key, spec)?;
            document.credentials = credentials(&parse_consumer(&hashed)?.spec).collect();
            protected = Some(hashed);
            warnings
        }
        kind => (kind.info().validate)(spec)?,
    };
    if let Some(Err(error)) = spec.get("managedBy").map(ManagedBy::deserialize) {
        return Err(vec![at(
            "/managedBy",
            format!("{error}; remove the field, because only the controller sets it"),
        )]);
    }
    let secrets = secrets(key.kind, spec);
    // A password's `hash` is the only secret field whose text is not the secret itself.
    document.had_plain_secret = secrets.iter().any(|secret| {
        !secret.pointer.ends_with("/hash")
            && spec.pointer(&secret.pointer).is_some_and(Value::is_string)
    });
    if protected.is_none() && !secrets.is_empty() {
        protected = Some(sealer.seal_all(key, spec, &secrets)?);
    }
    document.bytes = canonical(protected.as_ref().unwrap_or(spec)).map_err(|error| vec![error])?;
    check_unmasked(key.kind, &borrowed, &document.bytes)?;
    if key.kind == Kind::Policy && spec["script"].is_object() {
        let warnings = scripts::check_script(
            &key.name,
            protected.as_ref().unwrap_or(spec),
            &sealer.keyring,
            &sealer.script_micros,
        )?;
        document.warnings.extend(warnings);
    }
    document.references = references(key.kind, &borrowed);
    for reference in &mut document.references {
        reference.pointer.insert_str(0, pointer);
    }
    Ok(document)
}

/// Prefixes the paths of `errors` with `pointer`.
pub(super) fn under(pointer: &str, mut errors: Vec<FieldError>) -> Vec<FieldError> {
    for error in &mut errors {
        error.path.insert_str(0, pointer);
    }
    errors
}
