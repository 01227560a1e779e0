//! Admits one spec, and collects its facts for the warnings across resources.

use std::time::SystemTime;

use bytes::Bytes;
use serde_json::Value;

use super::warnings::certificates::{self, Outline};
use super::warnings::limit_captures::LimitCaptures;
use super::warnings::missing_backends::MissingBackends;
use super::warnings::missing_ports::MissingPorts;
use super::warnings::streams::Streams;
use crate::admission::{self, Content, Sealer};
use crate::model::ResourceKey;
use crate::model::schema::walk::FoundReference;
use crate::model::spec::{ALL_LISTENERS, AcmeIssuerSpec, FieldError, Protocol, RouteSpec};
use crate::table::Credential;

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

/// Works like [`admission::document`], and adds the facts.
pub(crate) fn document(
    sealer: &Sealer,
    key: &ResourceKey,
    spec: &Value,
    pointer: &str,
) -> Result<Document, Vec<FieldError>> {
    let admitted = admission::document(sealer, key, spec, pointer)?;
    let mut document = Document {
        bytes: admitted.bytes,
        warnings: admitted.warnings,
        references: admitted.references,
        had_plain_secret: admitted.had_plain_secret,
        ..Document::default()
    };
    let name = &key.name;
    match admitted.content {
        Content::Route(settings) => {
            document.missing_backends.add_route(key, &settings);
            let route = settings.spec;
            document.limit_captures.add_route(key, &route);
            document.streams.add_requests(key, &route);
            document.listeners.clone_from(&route.listeners);
            document.route = Some(route);
        }
        Content::Stream(route) => {
            document.listeners.clone_from(&route.listeners);
            document.streams.add_route(key, route);
        }
        Content::Listener(listener) => document.streams.add_listener(name, *listener),
        Content::Service(service) => {
            let protocol = spec["protocol"].as_str();
            let is_tcp = protocol.is_some_and(|it| it.eq_ignore_ascii_case("tcp"));
            document.protocol = Some(service.protocol);
            document
                .streams
                .add_service(name, &service.policies, is_tcp);
            if let Some(discovery) = &service.discovery {
                document.missing_ports.add_service(key, pointer, discovery);
            }
        }
        Content::Certificate(resource, own) => {
            let warnings = own
                .iter()
                .flat_map(|it| certificates::warnings(it, SystemTime::now()));
            document.warnings.extend(warnings);
            document.certificate = Some(Outline::of(resource, own.as_deref()));
        }
        Content::AcmeIssuer(issuer) => document.acme_issuer = Some(*issuer),
        Content::Registry(registry) => document.missing_ports.add_registry(name, &registry),
        Content::Policy(policy) => {
            let has_script = spec["script"].is_object();
            let may_respond = has_script || policy.respond.is_some();
            document.missing_backends.add_policy(name, may_respond);
            let hosts = serde_json::from_value(spec["appliesTo"]["hostnames"].clone());
            document
                .streams
                .add_policy(name, &policy, has_script, hosts.unwrap_or_default());
            document.limit_captures.add_policy(name, &policy);
            let named = policy.listeners.iter().filter(|it| *it != ALL_LISTENERS);
            document.listeners = named.cloned().collect();
        }
        Content::Consumer(credentials) => document.credentials = credentials,
        Content::Other => {}
    }
    Ok(document)
}
