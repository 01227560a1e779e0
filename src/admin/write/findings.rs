//! Collects the references and warnings from the documents in a write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::Value;

use super::certificates::{Outline, Written, warnings};
use super::content::at;
use super::hostnames::with_ascii_hosts;
use super::limit_captures::LimitCaptures;
use super::missing_ports::MissingPorts;
use super::named_resources::NamedResources;
use super::placeholders::check_placeholders;
use super::sealing::Sealer;
use super::warnings::Warnings;
use super::write_warnings::unreached;
use crate::admin::cluster::Listener;
use crate::admin::protocol::problem::Problem;
use crate::model::limits::TRANSACTION_BYTES_MAX;
use crate::model::spec::{
    ALL_LISTENERS, FieldError, Protocol, RouteSpec, canonical, check_bundle, parse_consumer,
    parse_discovery, parse_grpc_route, parse_policy, parse_route, parse_service,
};
use crate::model::spelling::suggestion;
use crate::model::{Kind, Name, ResourceKey, State};
use crate::table::{Credential, RouteOutline, Snapshot, credentials};

/// The JSON pointer of the CA certificates in a service spec.
const CA_CERTIFICATES: &str = "/tls/caCertificates";

/// A reference to a service.
#[derive(Debug, Clone)]
struct Reference {
    place: String,
    service: Name,
    /// Whether the service receives gRPC calls.
    is_grpc: bool,
    /// Whether the service only receives mirrored requests.
    is_mirror: bool,
    /// Whether the service is used for external authorization.
    is_external_auth: bool,
}

/// A validated spec.
#[derive(Debug)]
pub(crate) struct Document {
    /// The spec as canonical JSON.
    pub(crate) bytes: Bytes,
    /// The warnings about the spec itself.
    warnings: Vec<String>,
    /// The references to services.
    references: Vec<Reference>,
    /// The parsed spec, if the resource is a route.
    route: Option<RouteSpec>,
    /// The listeners that the resource is bound to.
    listeners: Vec<String>,
    /// The number of regular expressions.
    pattern_count: usize,
    /// The protocol, if the resource is a service.
    protocol: Option<Protocol>,
    /// The references to other kinds, such as certificates and registries, with their JSON
    /// pointers.
    named: Vec<(String, ResourceKey)>,
    /// A certificate's hosts and default flag, used to detect overlaps.
    certificate: Option<Outline>,
    /// A consumer's credentials, used to detect duplicates.
    credentials: Vec<Credential>,
    limit_captures: LimitCaptures,
    missing_ports: MissingPorts,
    /// Whether the spec contained a plaintext secret.
    had_plain_secret: bool,
}

/// Validates a spec and seals its secrets. `pointer` is the spec's location in the request, such as
/// `/operations/3/spec`.
pub(crate) fn document(
    sealer: &Sealer,
    key: &ResourceKey,
    spec: &Value,
    pointer: &str,
) -> Result<Document, Vec<FieldError>> {
    let kind = key.kind;
    check_placeholders(kind, spec, pointer)?;
    let spec = &*with_ascii_hosts(kind, spec);
    let mut pattern_count = 0;
    let mut protocol = None;
    let mut named = Vec::new();
    let mut admitted = None;
    let mut route = None;
    let mut listeners = Vec::new();
    let mut sealed = None;
    let mut had_plain_secret = false;
    let mut shown_credentials = Vec::new();
    let mut limit_captures = LimitCaptures::default();
    let mut missing_ports = MissingPorts::default();
    let (warnings, references) = match kind {
        Kind::Route | Kind::GrpcRoute => {
            let is_grpc = kind == Kind::GrpcRoute;
            let parsed = if is_grpc {
                parse_grpc_route(spec)
            } else {
                parse_route(spec)
            };
            let parsed = parsed.map_err(|errors| under(pointer, errors))?;
            let references = parsed.spec.references().map(|named| Reference {
                place: format!("{pointer}{}", named.pointer),
                service: named.service.clone(),
                is_grpc,
                is_mirror: named.is_mirror,
                is_external_auth: false,
            });
            let references = references.collect();
            pattern_count = parsed.spec.pattern_count();
            limit_captures.add_route(key, &parsed.spec);
            named = parsed
                .spec
                .policies()
                .map(|(place, name)| (format!("{pointer}{place}"), policy_key(name)))
                .collect();
            listeners.clone_from(&parsed.spec.listeners);
            route = Some(parsed.spec);
            (parsed.warnings, references)
        }
        Kind::Service => {
            let parsed = parse_service(spec).map_err(|errors| under(pointer, errors))?;
            if let Some(Err(message)) = spec
                .pointer(CA_CERTIFICATES)
                .and_then(Value::as_str)
                .map(check_bundle)
            {
                return Err(vec![at(format!("{pointer}{CA_CERTIFICATES}"), message)]);
            }
            protocol = Some(parsed.spec.protocol);
            if let Some(discovery) = &parsed.spec.discovery {
                missing_ports.add_service(key, pointer, discovery);
            }
            let shown = parsed.spec.client_certificate().cloned();
            let shown = shown.map(|name| {
                (
                    format!("{pointer}/tls/clientCertificate"),
                    ResourceKey::new(Kind::Certificate, name),
                )
            });
            let source = parsed
                .spec
                .discovery
                .as_ref()
                .map(|discovery| discovery.source.clone());
            let source = source.map(|name| {
                (
                    format!("{pointer}/discovery/source"),
                    ResourceKey::new(Kind::Discovery, name),
                )
            });
            let policies = parsed.spec.policies.iter().enumerate();
            let policies = policies
                .map(|(index, name)| (format!("{pointer}/policies/{index}"), policy_key(name)));
            named.extend(shown.into_iter().chain(source).chain(policies));
            (parsed.warnings, Vec::new())
        }
        Kind::Certificate => {
            let certificate = sealer
                .certificate(key, spec)
                .map_err(|errors| under(pointer, errors))?;
            let warnings = warnings(&certificate, SystemTime::now());
            admitted = Some(certificate);
            (warnings, Vec::new())
        }
        Kind::Discovery => {
            let parsed = parse_discovery(spec).map_err(|errors| under(pointer, errors))?;
            missing_ports.add_registry(&key.name, &parsed.spec.registry);
            let admitted = sealer
                .discovery(key, spec, parsed)
                .map_err(|errors| under(pointer, errors))?;
            had_plain_secret = admitted.had_plain_secret;
            sealed = Some(admitted.document);
            (admitted.warnings, Vec::new())
        }
        Kind::Policy => {
            let parsed = parse_policy(spec).map_err(|errors| under(pointer, errors))?;
            limit_captures.add_policy(&key.name, &parsed.spec);
            let rules = parsed
                .spec
                .access
                .iter()
                .flat_map(|rules| rules.iter())
                .enumerate();
            let consumers = rules
                .flat_map(|(rule, access)| access.consumers.iter().map(move |name| (rule, name)));
            named.extend(consumers.map(|(rule, name)| {
                (
                    format!("{pointer}/access/allow/{rule}/consumers"),
                    ResourceKey::new(Kind::Consumer, name.clone()),
                )
            }));
            let issuers = parsed
                .spec
                .authentication
                .iter()
                .flat_map(|methods| &methods.jwt)
                .enumerate();
            named.extend(issuers.filter_map(|(index, issuer)| {
                let key = ResourceKey::new(
                    Kind::Certificate,
                    issuer.keys.tls()?.settings.client_certificate.clone()?,
                );
                Some((
                    format!("{pointer}/authentication/jwt/{index}/tls/clientCertificate"),
                    key,
                ))
            }));
            listeners = parsed
                .spec
                .listeners
                .iter()
                .filter(|name| *name != ALL_LISTENERS)
                .cloned()
                .collect();
            let auth_references = parsed.spec.external_auth.iter().map(|settings| Reference {
                place: format!("{pointer}/externalAuth/backendRef"),
                service: settings.service.clone(),
                is_grpc: false,
                is_mirror: false,
                is_external_auth: true,
            });
            (parsed.warnings, auth_references.collect())
        }
        Kind::Consumer => {
            let admitted = sealer
                .consumer(key, spec)
                .map_err(|errors| under(pointer, errors))?;
            had_plain_secret = admitted.had_plain_secret;
            let stored =
                parse_consumer(&admitted.document).map_err(|errors| under(pointer, errors))?;
            shown_credentials = credentials(&stored.spec).collect();
            sealed = Some(admitted.document);
            (admitted.warnings, Vec::new())
        }
        Kind::Unknown(_) => return Err(vec![at(pointer, "this kind is not supported yet")]),
    };
    let sealed = sealed
        .as_ref()
        .or(admitted.as_ref().map(|admitted| &admitted.document));
    let spec = sealed.unwrap_or(spec);
    let bytes = canonical(spec).map_err(|error| under(pointer, vec![error]))?;
    had_plain_secret |= admitted.as_ref().is_some_and(|admitted| admitted.was_plain);
    let certificate = admitted.as_ref().map(Outline::of);
    Ok(Document {
        bytes,
        warnings,
        references,
        route,
        listeners,
        pattern_count,
        protocol,
        named,
        certificate,
        credentials: shown_credentials,
        limit_captures,
        missing_ports,
        had_plain_secret,
    })
}

fn policy_key(name: &Name) -> ResourceKey {
    ResourceKey::new(Kind::Policy, name.clone())
}

fn under(pointer: &str, errors: Vec<FieldError>) -> Vec<FieldError> {
    errors
        .into_iter()
        .map(|error| FieldError {
            path: format!("{pointer}{}", error.path),
            message: error.message,
        })
        .collect()
}

/// The facts collected from all documents of a write.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The warnings about individual documents.
    warnings: Warnings,
    /// The warnings about routes that this node's listeners do not serve. They are computed early
    /// because a large upload does not keep the routes.
    left_out: Warnings,
    references: Vec<Reference>,
    /// Whether references were dropped because there were too many.
    is_truncated: bool,
    /// The location and listener name of each listener binding.
    bindings: Vec<(String, String)>,
    /// The route outlines. If there are more than [`OUTLINES_MAX`] routes, only those added since
    /// the last [`Findings::settle`] are kept.
    outlines: Vec<RouteOutline>,
    route_count: usize,
    /// The complete route specs. Empty if they do not fit in one transaction.
    pub(super) routes: Vec<(ResourceKey, RouteSpec)>,
    pub(super) route_bytes: usize,
    has_grpc: bool,
    /// The written services and their protocols.
    services: BTreeMap<Name, Option<Protocol>>,
    /// The references to kinds other than services.
    named: NamedResources,
    /// The number of regular expressions.
    pattern_count: usize,
    /// The written certificates, used to detect overlaps.
    pub(crate) certificates: Written,
    /// The credentials of the written consumers.
    credentials: Vec<(Name, Credential)>,
    pub(super) limit_captures: LimitCaptures,
    missing_ports: MissingPorts,
    /// Whether any document contained a plaintext secret.
    pub(crate) had_plain_secret: bool,
}

/// The maximum number of unresolved service references that are kept. References beyond this limit
/// produce no warning.
const REFERENCES_MAX: usize = 10_000;
/// The maximum number of routes that are checked for conflicts before a write. Larger writes are
/// checked against the resulting table.
const OUTLINES_MAX: usize = 10_000;
/// The maximum number of credentials per write that are checked for duplicates.
const CREDENTIALS_MAX: usize = 10_000;
/// The maximum number of regular expressions in the table. Each one uses several kilobytes on every
/// node. The check uses the receiving node's live table, so concurrent writes through different
/// nodes can exceed the limit.
pub(crate) const PATTERNS_MAX: usize = 10_000;

impl Findings {
    /// Records the document at `pointer` and returns its canonical form.
    pub(crate) fn add(&mut self, key: &ResourceKey, document: Document, pointer: &str) -> Bytes {
        self.warnings.add(
            document
                .warnings
                .iter()
                .map(|warning| format!("{key}: {warning}")),
        );
        let references = document.references.into_iter();
        self.references
            .extend(references.map(|reference| Reference {
                place: format!("{key}: {}", reference.place),
                ..reference
            }));
        let listeners = document.listeners.iter();
        self.bindings.extend(
            listeners.map(|listener| (format!("{key}: {pointer}/listeners"), listener.clone())),
        );
        if let Some(route) = document.route {
            self.outline(RouteOutline {
                key: key.clone(),
                hostnames: route.hostnames.clone(),
                listeners: document.listeners,
            });
            self.route_bytes += document.bytes.len();
            match self.is_large() || self.route_bytes > TRANSACTION_BYTES_MAX {
                true => self.routes.clear(),
                false => self.routes.push((key.clone(), route)),
            }
        }
        self.pattern_count += document.pattern_count;
        self.limit_captures.append(document.limit_captures);
        self.missing_ports.append(document.missing_ports);
        if key.kind == Kind::Service {
            self.services.insert(key.name.clone(), document.protocol);
        }
        for (place, named) in document.named {
            self.named.name(format!("{key}: {place}"), named);
        }
        let room = CREDENTIALS_MAX.saturating_sub(self.credentials.len());
        self.credentials.extend(
            document
                .credentials
                .into_iter()
                .take(room)
                .map(|shown| (key.name.clone(), shown)),
        );
        if matches!(
            key.kind,
            Kind::Certificate | Kind::Discovery | Kind::Policy | Kind::Consumer
        ) {
            self.named.write(key);
        }
        if let Some(outline) = document.certificate {
            self.certificates.add(&key.name, outline);
        }
        self.had_plain_secret |= document.had_plain_secret;
        document.bytes
    }

    fn outline(&mut self, outline: RouteOutline) {
        self.route_count += 1;
        self.has_grpc |= outline.key.kind == Kind::GrpcRoute;
        self.outlines.push(outline);
    }

    /// Returns the route outlines, or none if there are too many.
    pub(crate) fn outlines(&self) -> &[RouteOutline] {
        if self.is_large() { &[] } else { &self.outlines }
    }

    /// Returns true if there are more routes than [`OUTLINES_MAX`].
    pub(crate) fn is_large(&self) -> bool {
        self.route_count > OUTLINES_MAX
    }

    /// Returns true if the write contains a gRPC route.
    pub(crate) fn has_grpc(&self) -> bool {
        self.has_grpc
    }

    /// Returns all warnings for the response:
    ///
    /// - the documents' own warnings and those in `waiting`;
    /// - references to resources that are `gone`, or that exist neither in `state` nor in this
    ///   write;
    /// - routes that this node's `listeners` do not serve.
    pub(crate) fn warnings(
        &self,
        state: &State,
        gone: &BTreeSet<ResourceKey>,
        waiting: Vec<String>,
        listeners: &[Listener],
    ) -> Warnings {
        let reference_warnings = self.references.iter().filter_map(|reference| {
            let present =
                if gone.contains(&ResourceKey::new(Kind::Service, reference.service.clone())) {
                    None
                } else {
                    Some(state)
                };
            let service = self.service(&reference.service, present);
            Some((
                reference.warning(service)?,
                service.is_none().then_some(&reference.service),
            ))
        });
        let mut warnings = self.warnings.clone();
        warnings.add(waiting);
        warnings.add(self.missing_ports.warnings(state, gone));
        let mut missing = Warnings::default();
        missing.add_with(reference_warnings, |(warning, absent)| {
            let stored = state
                .resources_after(Kind::Service, None)
                .map(|service| &service.key)
                .filter(|key| !gone.contains(key));
            let known = self
                .services
                .keys()
                .chain(stored.map(|key| &key.name))
                .map(Name::as_str);
            Some(
                warning
                    + &absent
                        .map(|name| suggestion(name.as_str(), known))
                        .unwrap_or_default(),
            )
        });
        missing.add(self.named.warnings(state, gone));
        if self.is_truncated && missing != Warnings::default() {
            // Some retained references are unresolved, so some of the dropped references may also
            // be unresolved.
            missing.cut();
        }
        warnings.append(missing);
        warnings.append(self.left_out.clone());
        warnings.add(self.unbound(listeners));
        warnings.append(unreached(&self.outlines, listeners));
        warnings
    }

    /// Returns the warnings that do not depend on the cluster or the node.
    pub(super) fn own_warnings(&self) -> Warnings {
        let mut warnings = self.warnings.clone();
        warnings.add(
            self.missing_ports
                .warnings(&State::default(), &BTreeSet::new()),
        );
        warnings
    }

    /// Returns warnings about credentials that another consumer in `table` also has.
    pub(super) fn shared_credentials(&self, table: &Snapshot) -> Vec<String> {
        let shared = self.credentials.iter().filter_map(|(name, credential)| {
            let owner = table
                .consumers()
                .find(credential)
                .filter(|owner| owner.name != *name)?;
            let what = match credential {
                Credential::ApiKey(_) => "API key",
                Credential::Username(_) => "user name",
                Credential::Certificate(_) => "certificate",
                Credential::Token(_) => "token subject",
            };
            Some(format!(
                "Consumer {:?}: consumer {:?} has the same {what}; the older consumer is used",
                name.as_str(),
                owner.name.as_str()
            ))
        });
        shared.collect()
    }

    fn unbound(&self, listeners: &[Listener]) -> impl Iterator<Item = String> {
        self.bindings.iter().filter(|(_, name)| !has_listener(name, listeners)).map(|(place, name)| {
            format!("{place}: listener {name:?} does not exist on this node; the route is served on \
                 that listener only by nodes that have it")
        })
    }

    /// Drops findings that cannot produce a warning, and findings beyond the limits, to bound the
    /// memory use of a large upload. `present` is the existing state, or `None` if that state is
    /// being pruned.
    pub(crate) fn settle(&mut self, present: Option<&State>, listeners: &[Listener]) {
        let mut references = std::mem::take(&mut self.references);
        references.retain(|reference| {
            reference
                .warning(self.service(&reference.service, present))
                .is_some()
        });
        let is_truncated = references.len() > REFERENCES_MAX;
        references.truncate(REFERENCES_MAX);
        self.references = references;
        self.is_truncated |= self.named.settle(present) || is_truncated;
        let mut left_out = std::mem::take(&mut self.left_out);
        left_out.add(self.unbound(listeners));
        self.bindings.clear();
        if self.is_large() {
            left_out.append(unreached(&std::mem::take(&mut self.outlines), listeners));
        }
        self.left_out = left_out;
    }

    /// Rejects the write if the table would exceed [`PATTERNS_MAX`]. `replaced` is the number of
    /// regular expressions in `table` that the write replaces.
    pub(crate) fn check_patterns(&self, table: &Snapshot, replaced: usize) -> Result<(), Problem> {
        let count = table.pattern_count().saturating_sub(replaced) + self.pattern_count;
        if self.pattern_count == 0 || count <= PATTERNS_MAX {
            return Ok(());
        }
        Err(Problem::too_large(format!(
            "the table would contain {count} regular expressions, but the limit is \
             {PATTERNS_MAX}; PathPrefix and PathTemplate matches do not count toward the limit"
        )))
    }

    #[cfg(test)]
    pub(crate) fn claim_patterns(&mut self, count: usize) {
        self.pattern_count = count;
    }

    /// Returns the protocol of a service, or `None` if the service does not exist. Returns
    /// `Some(None)` if its stored spec cannot be parsed, in which case any protocol is assumed to
    /// work.
    fn service(&self, name: &Name, present: Option<&State>) -> Option<Option<Protocol>> {
        let written = self.services.get(name).copied();
        written.or_else(|| {
            Some(protocol_of(
                &present?
                    .get(&ResourceKey::new(Kind::Service, name.clone()))?
                    .spec,
            ))
        })
    }
}

fn has_listener(name: &str, listeners: &[Listener]) -> bool {
    listeners.iter().any(|listener| listener.name == name)
}

impl Reference {
    /// Returns the warning for this reference, if any. `service` is the result of
    /// [`Findings::service`].
    fn warning(&self, service: Option<Option<Protocol>>) -> Option<String> {
        let Reference {
            place,
            service: name,
            is_grpc,
            is_mirror,
            is_external_auth,
        } = self;
        let name = name.as_str();
        let status = if *is_grpc { "UNAVAILABLE" } else { "500" };
        let Some(protocol) = service else {
            let effect = match is_mirror {
                _ if *is_external_auth => "requests get a 503 response".to_owned(),
                true => "nothing is mirrored to it".to_owned(),
                false => format!("its share of requests gets {status}"),
            };
            return Some(format!(
                "{place}: service {name:?} does not exist; {effect} until it does"
            ));
        };
        let refused = *is_grpc && !protocol.is_none_or(Protocol::carries_grpc);
        let effect = if *is_mirror {
            "no call is mirrored to it"
        } else {
            "its share of requests gets UNAVAILABLE"
        };
        refused.then(|| {
            format!(
                "{place}: service {name:?} uses HTTP/1.1, which does not support gRPC: {effect}"
            )
        })
    }
}

/// Returns the protocol of a service, if this version can parse its spec.
fn protocol_of(spec: &Bytes) -> Option<Protocol> {
    let document = serde_json::from_slice(spec).ok()?;
    parse_service(&document)
        .ok()
        .map(|parsed| parsed.spec.protocol)
}
