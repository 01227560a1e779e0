//! Specs: the typed content of documents, validated before they are proposed.
//!
//! [`parse_route`] and its siblings convert JSON into the types in this module. They collect
//! *every* error as a JSON pointer (RFC 6901) and a message: unknown fields, wrong types, values
//! out of range, and fields that this version does not implement ("not supported yet").
//! [`canonical`] then produces the document for the log. A node parses documents from the log with
//! the same functions. If a node cannot parse a document, it keeps the document and reports the
//! error.

mod certificate;
mod compression;
mod consumer;
mod cors;
mod discovery;
mod document;
mod duration;
mod health_check;
mod instance;
mod jwk;
mod jwt;
mod level;
mod mirror;
mod networks;
mod overload;
mod parse;
mod pattern;
mod policy;
mod registration;
mod route;
mod secret;
mod service;
mod size;
mod tls;

pub use certificate::{CertificateSpec, other_section};
pub use compression::{Compression, ContentCoding};
pub use consumer::{
    ApiKey, CertificateName, ConsumerSpec, HashedSecret, Password, TokenSubject, is_group,
};
pub use cors::{Cors, Listed, Origin, OriginHost, OriginPattern, Origins};
pub use discovery::{
    Consul, DiscoverySpec, Dns, DnsKey, DropGuard, Etcd, EtcdFormat, Nacos, Registry,
    RegistryServers, RouteTemplate, ServerAddress, ServiceDiscovery,
};
pub use document::{Document, Fields};
pub use duration::*;
pub use health_check::{ActiveCheck, CheckRequest, HealthCheck, PassiveCheck};
pub use instance::{Instance, InstanceStatus};
pub(crate) use jwk::{Jwk, KeyMaterial};
pub use jwt::{ClaimPath, IssuerTls, JwtMethod, KeySource, SignatureAlgorithm};
pub use level::feature_level;
pub use mirror::{Reference, RequestMirror, Share};
pub use networks::{Networks, canonical_network, client_network};
pub use overload::{BreakerPolicy, Limits, OverloadPolicy};
pub use parse::{
    FieldError, Parsed, canonical, check_bundle, hostname_or_wildcard, parse_certificate,
    parse_consumer, parse_discovery, parse_grpc_route, parse_policy, parse_registration,
    parse_route, parse_service, read_grpc_route, read_route,
};
pub use pattern::{PATTERN_BYTES_MAX, Pattern};
pub use policy::{
    ALL_LISTENERS, AccessRule, AddressRules, ApiKeyMethod, Authentication, BasicMethod, ClaimRule,
    ExternalAuth, FixedResponse, LimitKey, PolicyRef, PolicySpec, Quota, RateLimit,
    SecurityHeaders,
};
pub use registration::Registration;
pub use route::{
    BackendRef, Filter, HeaderMatch, HeaderModifier, HeaderValue, MostlyOne, PathMatch,
    PathMatchType, PathModifier, QueryMatch, RedirectScheme, RequestRedirect, Retry, RouteMatch,
    RouteSpec, Rule, RuleLimits, Timeouts, UrlRewrite, ValueMatch,
};
pub use secret::{SealedSecret, Secret, redact};
pub use service::{Endpoint, Protocol, ServiceSpec};
pub use size::parse_size;
pub use tls::{Authorities, ServiceTls, TlsVersion};
