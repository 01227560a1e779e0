//! `Policy`: what a request has to pass on its way from a match to a backend, and what is done to its response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, StatusCode};

use super::compression::Compression;
use super::cors::Cors;
use super::jwt::{ClaimPath, JwtMethod};
use super::networks::Networks;
use super::route::{Filter, RouteSpec};
use crate::model::Name;

/// The name that stands for every listener in [`PolicySpec::listeners`].
pub const ALL_LISTENERS: &str = "*";

/// A bundle of settings. Sections that are absent do nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicySpec {
    /// False: it holds nowhere.
    pub enabled: bool,
    /// Names of the listeners that it holds for by itself; [`ALL_LISTENERS`] is all.
    pub listeners: Box<[String]>,
    /// Who may come, by address.
    pub addresses: Option<Box<AddressRules>>,
    /// The response, made by the gateway.
    pub respond: Option<Arc<FixedResponse>>,
    /// How often somebody may ask.
    pub rate_limit: Option<Box<RateLimit>>,
    /// Who is asking.
    pub authentication: Option<Box<Authentication>>,
    /// A service that decides.
    pub external_auth: Option<Box<ExternalAuth>>,
    /// Which of those may ask.
    pub access: Option<Box<[AccessRule]>>,
    /// Who may read the responses from a page of another origin.
    pub cors: Option<Box<Cors>>,
    /// Header fields that browsers take advice from.
    pub security_headers: Option<SecurityHeaders>,
    /// How responses are compressed.
    pub compression: Option<Arc<Compression>>,
}

/// A place where a rule, a route or a service names a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyRef {
    /// The policy.
    pub name: Name,
    /// False: it is switched off here, wherever else it is attached.
    pub enabled: bool,
    /// Whether the route names it, and not the rule.
    pub is_of_route: bool,
}

/// Networks of clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressRules {
    /// Those that may; `None`: all.
    pub allow: Option<Networks>,
    /// Those that may not, whatever `allow` says.
    pub deny: Networks,
}

/// A response that no backend gives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FixedResponse {
    /// 200 to 599.
    pub status_code: StatusCode,
    /// `Content-Type`, if there is a body.
    pub content_type: HeaderValue,
    /// Its content.
    pub body: Bytes,
    /// `Retry-After`.
    pub retry_after: Option<Duration>,
    /// Clients whose requests go on.
    pub exempt_addresses: Networks,
}

/// How many requests pass, counted over the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// For everybody who is in none of the groups.
    pub quota: Quota,
    /// The time in which `requests` come back.
    pub per: Duration,
    /// What has a bucket of its own; empty: there is one for all requests.
    pub by: Box<[LimitKey]>,
    /// Other quotas for groups of consumers. Of several the highest holds.
    pub groups: Box<[(Box<str>, Quota)]>,
}

/// How much one bucket gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quota {
    /// Requests each `per`.
    pub requests: u64,
    /// Requests at once, after a pause.
    pub burst: u64,
}

/// A part of what names a bucket. Where the request lacks it, the client's address stands in its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitKey {
    /// The client's address; of IPv6 its /64.
    Address,
    /// The consumer.
    Consumer,
    /// The host that is asked.
    Host,
    /// The route.
    Route,
    /// The value of a header.
    Header(HeaderName),
    /// What a template of the rule's path captured.
    Capture(Box<str>),
    /// What a token says.
    Claim(ClaimPath),
}

impl RateLimit {
    /// Whether it has to be known who asks.
    pub fn needs_caller(&self) -> bool {
        !self.groups.is_empty()
            || self
                .by
                .iter()
                .any(|key| matches!(key, LimitKey::Consumer | LimitKey::Claim(_)))
    }
}

/// How clients say who they are. One of the methods has to succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authentication {
    /// By a key of a consumer.
    pub api_key: Option<ApiKeyMethod>,
    /// By a user name and password of a consumer (RFC 7617).
    pub basic: Option<BasicMethod>,
    /// By a token of one of these issuers.
    pub jwt: Box<[Arc<JwtMethod>]>,
    /// By the certificate that the client showed to a listener with `client_ca`.
    pub certificate: bool,
    /// Whether who shows nothing passes too.
    pub anonymous: bool,
    /// Clients that need not show anything.
    pub exempt_addresses: Networks,
    /// Whether CORS preflights pass without a credential, for backends that respond to them.
    pub exempt_preflights: bool,
}

/// Where an API key stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKeyMethod {
    /// This header.
    pub header: HeaderName,
    /// Or this query parameter.
    pub query_param: Option<Box<str>>,
    /// Whether the backend sees the key.
    pub forward: bool,
}

/// Basic authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasicMethod {
    /// What browsers show when they ask for the password.
    pub realm: Box<str>,
    /// Whether the backend sees user name and password.
    pub forward: bool,
}

/// An authorization service, which is asked over HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalAuth {
    /// The `Service`.
    pub service: Name,
    /// What stands before the request's own path; may be empty.
    pub path: Box<str>,
    /// The whole path, asked for with GET.
    pub path_override: Option<Box<str>>,
    /// Headers of the client that are sent beside those that are always; `None`: all.
    pub allowed_headers: Option<Box<[HeaderName]>>,
    /// Headers of a response that lets the request pass, for the backend. No client can set them.
    pub allowed_response_headers: Box<[HeaderName]>,
    /// Of the whole exchange.
    pub timeout: Duration,
}

/// All that is given has to hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRule {
    /// One of the consumer's groups is among these; empty: any.
    pub groups: Box<[Box<str>]>,
    /// The consumer is among these; empty: any.
    pub consumers: Box<[Name]>,
    /// The request's method is among these; empty: any.
    pub methods: Box<[Method]>,
    /// Each of these claims has one of its values; empty: any.
    pub claims: Box<[ClaimRule]>,
}

impl AccessRule {
    /// Returns true if only an authenticated caller can match the rule.
    pub fn needs_caller(&self) -> bool {
        !(self.groups.is_empty() && self.consumers.is_empty() && self.claims.is_empty())
    }
}

/// A claim that a token has to have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimRule {
    /// Which claim.
    pub claim: ClaimPath,
    /// It is one of these, or lists one.
    pub values: Box<[Box<str>]>,
}

/// Advice to browsers, each only if the response has no such field yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecurityHeaders {
    /// How long browsers use TLS alone (`Strict-Transport-Security`), said over TLS; zero: nothing is said.
    pub strict_transport_security: Duration,
    /// Whether that holds for hosts below this one too.
    pub include_subdomains: bool,
}

impl RouteSpec {
    /// Every policy that has to be there for the route, with the JSON pointer of the place that names it.
    pub fn policies(&self) -> impl Iterator<Item = (String, &Name)> {
        let of_route = self
            .policies
            .iter()
            .enumerate()
            .map(|(index, name)| (format!("/policies/{index}"), name));
        let of_rules = self.rules.iter().enumerate().flat_map(|(rule, spec)| {
            spec.filters
                .iter()
                .enumerate()
                .filter_map(move |(index, filter)| match filter {
                    Filter::Policy(reference) if reference.enabled => Some((
                        format!("/rules/{rule}/filters/{index}/policy"),
                        &reference.name,
                    )),
                    _ => None,
                })
        });
        of_route.chain(of_rules)
    }
}

impl PolicySpec {
    /// Whether it is attached to the listener of this name.
    pub fn holds_for_listener(&self, listener: &str) -> bool {
        self.listeners
            .iter()
            .any(|name| name == ALL_LISTENERS || name == listener)
    }
}
