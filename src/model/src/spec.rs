//! Specs: the typed content of documents, validated before they are proposed.
//!
//! [`parse_route`] and its siblings convert JSON into the types in this module. They collect
//! *every* error as a JSON pointer (RFC 6901) and a message: unknown fields, wrong types, values
//! out of range, and fields that this version does not implement ("not supported yet").
//! [`canonical`] then produces the document for the log. A node parses documents from the log with
//! the same functions. If a node cannot parse a document, it keeps the document and reports the
//! error.
//!
//! The items are defined in [`kinds`](super::kinds) and [`schema`](super::schema).

pub use super::kinds::acme_issuer::parse_acme_issuer;
pub use super::kinds::acme_issuer::spec::*;
pub use super::kinds::certificate::chain::{CertificateError, Chain, chain_end};
pub use super::kinds::certificate::spec::*;
pub use super::kinds::certificate::{parse_certificate, parse_certificate_resource};
pub use super::kinds::consumer::expiry::{Expiries, expiries, parse as parse_expiry, with_colon};
pub use super::kinds::consumer::parse_consumer;
pub use super::kinds::consumer::signing_key::{SigningKey, VerifyingKey};
pub use super::kinds::consumer::spec::*;
pub use super::kinds::discovery::docker::DockerSpec;
pub use super::kinds::discovery::eureka::Eureka;
pub use super::kinds::discovery::ingress::{IngressSettings, StatusWrites};
pub use super::kinds::discovery::instance::{Instance, InstanceStatus};
pub use super::kinds::discovery::kubernetes::{
    ApiAccess, Front, GatewayMode, GatewaySettings, KubernetesSpec, Via,
};
pub use super::kinds::discovery::spec::*;
pub use super::kinds::discovery::{
    parse_discovery, parse_docker, parse_kubernetes, route_template_of,
};
pub use super::kinds::grpc_route::{parse_grpc_route, read_grpc_route};
pub use super::kinds::listener::parse_listener;
pub use super::kinds::listener::revocation::RevocationLists;
pub use super::kinds::listener::spec::*;
pub use super::kinds::policy::allowed_hosts::{AllowedHosts, HostAddresses, is_public_address};
pub use super::kinds::policy::auth_options::AuthStyle;
pub use super::kinds::policy::cache::{CacheSettings, is_never_cached};
pub use super::kinds::policy::cache_key::{KeySettings, NameFilter};
pub use super::kinds::policy::compression::{Compression, ContentCoding};
pub use super::kinds::policy::error_pages::ErrorPage;
pub use super::kinds::policy::fairness::{Concurrency, Priorities, Priority};
pub use super::kinds::policy::guard::{Guard, may_be_guard};
pub use super::kinds::policy::jwk::{Jwk, JwkError, KeyMaterial};
pub use super::kinds::policy::jwt::*;
pub use super::kinds::policy::login::{ClientAuthentication, Login, Renewal, issuer_of_tenant};
pub use super::kinds::policy::networks::{Networks, canonical_network, client_network};
pub use super::kinds::policy::parse_policy;
pub use super::kinds::policy::place::{Place, is_below};
pub use super::kinds::policy::quota::{Cost, QuotaSettings};
pub use super::kinds::policy::script::{
    Example, ExampleMessage, PeerCertificate, SCRIPT_BODY_BYTES_MAX, Script,
};
pub use super::kinds::policy::shared_secret::SharedSecret;
pub use super::kinds::policy::spec::*;
pub use super::kinds::policy::telemetry::{Logged, PerMillion, Telemetry};
pub use super::kinds::policy::token_methods::{ConsumerJwt, Introspection, TokenMethods, Verifier};
pub use super::kinds::route::cors::*;
pub use super::kinds::route::edits::*;
pub use super::kinds::route::mirror::{Reference, RequestMirror, Share};
pub use super::kinds::route::parse::lookalikes::path_warning;
pub use super::kinds::route::pattern::{PATTERN_BYTES_MAX, Pattern};
pub use super::kinds::route::session::SESSION_KEY;
pub use super::kinds::route::session::{SessionCarrier, SessionPersistence};
pub use super::kinds::route::spec::*;
pub use super::kinds::route::subject::Subject;
pub use super::kinds::route::variable::{HeaderTemplate, TemplatePart, Variable};
pub use super::kinds::route::{parse_route, read_route};
pub use super::kinds::service::balancing::{BalancingPolicy, LoadBalancing};
pub use super::kinds::service::buffering::Buffering;
pub use super::kinds::service::credentials::BackendCredentials;
pub use super::kinds::service::failover::Failover;
pub use super::kinds::service::health_check::*;
pub use super::kinds::service::options::{Fallback, Files, ProxyVersion, socket_path};
pub use super::kinds::service::overload::{
    BreakerPolicy, Capacity, Limits, OverloadPolicy, Workers,
};
pub use super::kinds::service::parse::tls::check_bundle;
pub use super::kinds::service::registration::Registration;
pub use super::kinds::service::schemes::split_url;
pub use super::kinds::service::spec::{Endpoint, Protocol, ServiceSpec};
pub use super::kinds::service::tls::{Authorities, ServiceTls, TlsVersion};
pub use super::kinds::service::{REGISTRATION, parse_registration, parse_service};
pub use super::kinds::stream_route::parse_stream_route;
pub use super::schema::document::{Document, Fields, canonical};
pub use super::schema::duration::{format_duration, parse_duration};
pub use super::schema::host::hostname_or_wildcard;
pub use super::schema::report::{FieldError, Parsed};
pub use super::schema::secret::{SealedSecret, Secret};
pub use super::schema::size::parse_size;
pub use super::schema::walk::redact;
