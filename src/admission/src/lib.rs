//! Validates one spec and prepares it for the log. The admin API and the controller for Kubernetes
//! share this crate, so that both accept the same resources.
//!
//! Spelling, references and encryption follow from the kind's declaration. Only the checks that
//! need keys, stored secrets or a script's result are specific to a kind. Warnings that concern
//! several resources are left to the caller, which gets the parsed [`Content`] for them.

mod acme;
mod consumers;
mod discoveries;
mod introspection;
mod issuer_keys;
mod placeholders;
mod scripts;
mod sealing;
mod services;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use raftgate_model::managed::ManagedBy;
use raftgate_model::schema::respell::respelled;
use raftgate_model::schema::walk::{self, FoundReference, references};
use raftgate_model::spec::{
    self, AcmeIssuerSpec, CertificateResource, FieldError, ListenerSpec, PolicySpec, Registry,
    RouteSpec, ServiceSpec, canonical, check_bundle, parse_acme_issuer, parse_certificate_resource,
    parse_consumer, parse_discovery, parse_policy,
};
use raftgate_model::{Kind, ResourceKey};
use raftgate_table::{Credential, credentials};
use serde::Deserialize as _;
use serde_json::Value;

use self::acme::check_kept_token;
use self::issuer_keys::check_issuer_keys;
pub use self::placeholders::check_placeholders;
use self::placeholders::check_unmasked;
pub use self::scripts::may_have_script;
pub use self::sealing::{Sealer, ValidCertificate};

/// The JSON pointer of the CA certificates in a service spec.
const CA_CERTIFICATES: &str = "/tls/caCertificates";

/// A validated spec.
#[derive(Debug)]
pub struct Document {
    /// The spec as canonical JSON.
    pub bytes: Bytes,
    /// The warnings about the spec itself.
    pub warnings: Vec<String>,
    /// The references to other resources, with their locations in the request.
    pub references: Vec<FoundReference>,
    /// The parsed spec.
    pub content: Content,
    /// Whether the spec contained a plaintext secret.
    pub had_plain_secret: bool,
}

/// The parts of a spec that concern other resources.
#[derive(Debug)]
pub enum Content {
    /// A route for requests.
    Route(RouteSpec),
    /// A route for whole connections.
    Stream(RouteSpec),
    /// A listener.
    Listener(Box<ListenerSpec>),
    /// A service.
    Service(Box<ServiceSpec>),
    /// A certificate, and its own chain if it has one.
    Certificate(CertificateResource, Option<Box<ValidCertificate>>),
    /// An issuer of certificates.
    AcmeIssuer(Box<AcmeIssuerSpec>),
    /// A registry.
    Registry(Box<Registry>),
    /// A policy.
    Policy(Box<PolicySpec>),
    /// The credentials of a consumer.
    Consumer(Vec<Credential>),
    /// Any other resource.
    Other,
}

/// Creates an error at `path`.
pub fn at(path: impl Into<String>, message: impl Into<String>) -> FieldError {
    FieldError {
        path: path.into(),
        message: message.into(),
    }
}

/// Validates a spec and seals its secrets. `pointer` is the spec's location in the request, such as
/// `/operations/3/spec`.
///
/// # Errors
///
/// Returns the errors of the spec, whose paths start with `pointer`.
pub fn document(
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
    // The stored form, if the kind protects its secrets itself.
    let mut protected = None;
    let (content, mut warnings) = match key.kind {
        kind if let Some(read) = kind.route_reader() => {
            let parsed = read(&borrowed)?;
            (Content::Route(parsed.spec), parsed.warnings)
        }
        kind if kind.is_stream_route() => {
            let parsed = spec::parse_stream_route(kind, &borrowed)?;
            (Content::Stream(parsed.spec), parsed.warnings)
        }
        Kind::Listener => {
            let parsed = spec::parse_listener(spec)?;
            (Content::Listener(Box::new(parsed.spec)), parsed.warnings)
        }
        Kind::Service => {
            let parsed = spec::parse_service(spec)?;
            services::check_kept_credentials(spec, || sealer.stored_document(key))?;
            if let Some(bundle) = spec.pointer(CA_CERTIFICATES).and_then(Value::as_str) {
                check_bundle(bundle).map_err(|message| vec![at(CA_CERTIFICATES, message)])?;
            }

            (Content::Service(Box::new(parsed.spec)), parsed.warnings)
        }
        Kind::Certificate => {
            let resource = parse_certificate_resource(spec)?.spec;
            let own = resource.own.as_ref().map(|_| sealer.certificate(key, spec));
            let mut admitted = own.transpose()?.map(Box::new);
            protected = admitted.as_mut().map(|it| it.document.take());
            (Content::Certificate(resource, admitted), Vec::new())
        }
        Kind::AcmeIssuer => {
            let parsed = parse_acme_issuer(spec)?;
            check_kept_token(spec, sealer.stored_document(key))?;
            (Content::AcmeIssuer(Box::new(parsed.spec)), parsed.warnings)
        }
        Kind::Discovery => {
            let mut parsed = parse_discovery(spec)?;
            let registry = parsed.spec.registry;
            discoveries::check_kept_secrets(&registry, sealer.stored_document(key))?;
            parsed.warnings.extend(discoveries::warning(&registry));
            (Content::Registry(Box::new(registry)), parsed.warnings)
        }
        Kind::Policy => {
            let mut parsed = parse_policy(spec)?;
            let stored = sealer.stored_document(key).unwrap_or_default();
            parsed.warnings.extend(check_issuer_keys(spec, &stored)?);
            (Content::Policy(Box::new(parsed.spec)), parsed.warnings)
        }
        Kind::Consumer => {
            let (hashed, warnings) = sealer.consumer(key, spec)?;
            let credentials = credentials(&parse_consumer(&hashed)?.spec).collect();
            protected = Some(hashed);
            (Content::Consumer(credentials), warnings)
        }
        kind => (Content::Other, (kind.info().validate)(spec)?),
    };
    if let Some(Err(error)) = spec.get("managedBy").map(ManagedBy::deserialize) {
        return Err(vec![at(
            "/managedBy",
            format!("{error}; remove the field, because only the controller sets it"),
        )]);
    }
    let secrets = walk::secrets(key.kind, spec);
    // A password's `hash` is the only secret field whose text is not the secret itself.
    let had_plain_secret = secrets.iter().any(|secret| {
        !secret.pointer.ends_with("/hash")
            && spec.pointer(&secret.pointer).is_some_and(Value::is_string)
    });
    if protected.is_none() && !secrets.is_empty() {
        protected = Some(sealer.seal_all(key, spec, &secrets)?);
    }
    // A policy with `introspection` always has a secret.
    if let Some(policy) = protected.as_mut().filter(|_| key.kind == Kind::Policy) {
        let stored = sealer.stored_document(key);
        introspection::add_default(policy, stored.as_ref(), sealer.state.is_upgraded());
    }
    let stored = protected.as_ref().unwrap_or(spec);
    let bytes = canonical(stored).map_err(|error| vec![error])?;
    check_unmasked(key.kind, &borrowed, &bytes)?;
    if key.kind == Kind::Policy && spec["script"].is_object() {
        let (keyring, spent) = (&sealer.keyring, &sealer.script_micros);
        warnings.extend(scripts::check_script(&key.name, stored, keyring, spent)?);
    }
    let mut references = references(key.kind, &borrowed);
    for reference in &mut references {
        reference.pointer.insert_str(0, pointer);
    }
    Ok(Document {
        bytes,
        warnings,
        references,
        content,
        had_plain_secret,
    })
}

/// Prefixes the paths of `errors` with `pointer`.
pub fn under(pointer: &str, mut errors: Vec<FieldError>) -> Vec<FieldError> {
    for error in &mut errors {
        error.path.insert_str(0, pointer);
    }
    errors
}
