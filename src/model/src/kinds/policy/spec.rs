//! The spec of a `Policy`: the checks that a matched request must pass, and the processing of its
//! response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, StatusCode};

use crate::Name;
use crate::spec::{
    AllowedHosts, AuthStyle, CacheSettings, Concurrency, HeaderEdits, Login, Place, Priorities,
    QuotaSettings, Script, Telemetry, TokenMethods,
};
use crate::spec::{
    ClaimPath, Compression, Cors, ErrorPage, Filter, JwtMethod, Networks, RouteSpec,
};

/// The entry of [`PolicySpec::listeners`] that selects every listener.
pub const ALL_LISTENERS: &str = "*";

/// A named set of policy sections. Absent sections have no effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicySpec {
    /// Whether the policy is active. A disabled policy applies nowhere.
    pub enabled: bool,
    /// The listeners on which the policy applies to all requests, without having to be referenced.
    /// [`ALL_LISTENERS`] selects every listener.
    pub listeners: Box<[String]>,
    /// The allowed and denied client addresses.
    pub addresses: Option<Box<AddressRules>>,
    /// A fixed response that the gateway sends instead of forwarding the request.
    pub respond: Option<Arc<FixedResponse>>,
    /// The limit on the request rate.
    pub rate_limit: Option<Box<RateLimit>>,
    /// The limit on open requests.
    pub concurrency: Option<Box<Concurrency>>,
    /// The ranks of requests in a service's queue.
    pub priority: Option<Box<Priorities>>,
    /// The methods that identify the caller.
    pub authentication: Option<Box<Authentication>>,
    /// An external service that authorizes each request.
    pub external_auth: Option<Box<ExternalAuth>>,
    /// The access rules. A request must match at least one of them.
    pub access: Option<Box<[AccessRule]>>,
    /// The settings for cross-origin requests.
    pub cors: Option<Box<Cors>>,
    /// The security headers to add to responses.
    pub security_headers: Option<SecurityHeaders>,
    /// The settings for compressing responses.
    pub compression: Option<Arc<Compression>>,
    /// The bodies of error responses.
    pub error_pages: Box<[Arc<ErrorPage>]>,
    /// The header modifiers, as filters.
    pub filters: Vec<Filter>,
    /// The edits of the response modifier.
    pub edits: HeaderEdits,
    /// The field `authentication.oidc`.
    pub login: Option<Box<Login>>,
    /// The fields `authentication.consumerJwt` and `authentication.introspection`.
    pub tokens: TokenMethods,
    /// The section `script`.
    pub script: Option<Arc<Script>>,
    /// The section `cache`.
    pub cache: Option<Arc<CacheSettings>>,
    /// The section `quota`.
    pub quota: Option<Arc<QuotaSettings>>,
    /// The section `telemetry`.
    pub telemetry: Option<Telemetry>,
    /// The field `appliesTo`.
    pub place: Option<Place>,
    /// The field `limits.maxRequestBody`.
    pub body_bytes_max: Option<u64>,
    /// The field `authentication.allowedHosts`.
    pub allowed_hosts: Option<AllowedHosts>,
    /// The [prefix](crate::managed::ManagedBy::confinement) of the namespace to which the policy's callers
    /// are confined.
    pub namespace: Option<Arc<str>>,
    /// The field `authentication.apiKey.headers`.
    pub key_headers: Vec<HeaderName>,
    /// The field `respond.hidesNothing`.
    pub hides_nothing: bool,
    /// The scopes of `authentication.resourceMetadata`, if the policy has that field.
    pub published_scopes: Option<Vec<String>>,
}

/// A reference to a policy from a rule, a route or a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyRef {
    /// The name of the policy.
    pub name: Name,
    /// Whether the policy applies. If false, the policy is disabled here even if it is attached
    /// elsewhere.
    pub enabled: bool,
    /// Whether the reference belongs to the route rather than the rule.
    pub is_of_route: bool,
}

/// The client networks that are allowed and denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressRules {
    /// The allowed networks. `None` allows all.
    pub allow: Option<Networks>,
    /// The denied networks, which take precedence over `allow`.
    pub deny: Networks,
}

impl AddressRules {
    /// Returns true if a client with this address passes.
    pub fn allows(&self, address: std::net::IpAddr) -> bool {
        !self.deny.contains(address)
            && self
                .allow
                .as_ref()
                .is_none_or(|allow| allow.contains(address))
    }
}

/// A response that the gateway sends without contacting a backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FixedResponse {
    /// The status, from 200 to 599.
    pub status_code: StatusCode,
    /// The `Content-Type`, which is sent if there is a body.
    pub content_type: HeaderValue,
    /// The response body.
    pub body: Bytes,
    /// The value of the `Retry-After` header.
    pub retry_after: Option<Duration>,
    /// The networks of clients whose requests are forwarded as usual.
    pub exempt_addresses: Networks,
}

/// A cluster-wide limit on the request rate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// The quota for callers that do not belong to any group in `groups`.
    pub quota: Quota,
    /// The period over which `requests` tokens are refilled.
    pub per: Duration,
    /// The keys that select a bucket. If empty, all requests share one bucket.
    pub by: Box<[LimitKey]>,
    /// Quotas for specific consumer groups. If several apply, the highest is used.
    pub groups: Box<[(Box<str>, Quota)]>,
    /// Whether the limit only counts the requests that it would refuse.
    pub is_report_only: bool,
}

/// The refill rate and capacity of one bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quota {
    /// The number of requests allowed in each `per` period.
    pub requests: u64,
    /// The number of requests allowed in a burst after an idle period.
    pub burst: u64,
}

/// One component of a bucket's key. If the request has no value for the component, the client's
/// address is used instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitKey {
    /// The client's IP address, or its /64 for IPv6.
    Address,
    /// The authenticated consumer.
    Consumer,
    /// The requested host.
    Host,
    /// The matched route.
    Route,
    /// The value of a header.
    Header(HeaderName),
    /// A parameter captured by the rule's path template.
    Capture(Box<str>),
    /// A claim of the caller's token.
    Claim(ClaimPath),
}

impl LimitKey {
    /// Returns true if the value depends on the authenticated caller.
    pub fn needs_caller(&self) -> bool {
        matches!(self, LimitKey::Consumer | LimitKey::Claim(_))
    }
}

impl RateLimit {
    /// Returns true if the limit depends on the authenticated caller.
    pub fn needs_caller(&self) -> bool {
        !self.groups.is_empty() || self.by.iter().any(LimitKey::needs_caller)
    }
}

/// The methods that clients can authenticate with. One of them must succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authentication {
    /// Authentication by a consumer's API key.
    pub api_key: Option<ApiKeyMethod>,
    /// Authentication by a consumer's username and password (RFC 7617).
    pub basic: Option<BasicMethod>,
    /// Authentication by a token from one of these issuers.
    pub jwt: Box<[Arc<JwtMethod>]>,
    /// Whether clients may authenticate with a certificate, on a listener that has `client_ca`.
    pub certificate: bool,
    /// Whether requests without credentials are also allowed.
    pub anonymous: bool,
    /// The networks of clients that need no credentials.
    pub exempt_addresses: Networks,
    /// Whether CORS preflights are allowed without a credential, for backends that handle
    /// preflights themselves.
    pub exempt_preflights: bool,
}

/// The settings for API key authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKeyMethod {
    /// The header that carries the key.
    pub header: HeaderName,
    /// A query parameter that may carry the key instead of the header.
    pub query_param: Option<Box<str>>,
    /// Whether the key is forwarded to the backend.
    pub forward: bool,
}

/// The settings for HTTP Basic authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasicMethod {
    /// The realm, which browsers show in their password prompt.
    pub realm: Box<str>,
    /// Whether the username and password are forwarded to the backend.
    pub forward: bool,
}

/// An authorization service that is queried over HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalAuth {
    /// The name of the `Service` to query.
    pub service: Name,
    /// A prefix for the request's path. May be empty.
    pub path: Box<str>,
    /// A fixed path that is requested with GET instead of the request's own path.
    pub path_override: Option<Box<str>>,
    /// The client headers to send in addition to those that are always sent. `None` sends all
    /// headers.
    pub allowed_headers: Option<Box<[HeaderName]>>,
    /// The headers that are copied from an approving response to the backend request. Clients
    /// cannot set these headers.
    pub allowed_response_headers: Box<[HeaderName]>,
    /// The time limit for the whole exchange.
    pub timeout: Duration,
    /// The conventions of the service.
    pub style: AuthStyle,
    /// The URL to which a 401 is redirected, with placeholders.
    pub sign_in_url: Option<String>,
    /// The headers for the service, with placeholders. An empty value removes the header.
    pub headers: Vec<(HeaderName, String)>,
}

/// A rule that allows a request if all its non-empty conditions are met.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRule {
    /// The allowed groups. The caller must belong to at least one. An empty list matches any
    /// caller.
    pub groups: Box<[Box<str>]>,
    /// The allowed consumers. An empty list matches any caller.
    pub consumers: Box<[Name]>,
    /// The allowed request methods. An empty list matches any method.
    pub methods: Box<[Method]>,
    /// The conditions on the token's claims, which must all be met.
    pub claims: Box<[ClaimRule]>,
}

impl AccessRule {
    /// Returns true if only an authenticated caller can match the rule.
    pub fn needs_caller(&self) -> bool {
        !(self.groups.is_empty() && self.consumers.is_empty() && self.claims.is_empty())
    }
}

/// A condition on a token claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimRule {
    /// The claim to check.
    pub claim: ClaimPath,
    /// The accepted values. The claim must equal one of them, or be a list that contains one.
    pub values: Box<[Box<str>]>,
}

/// Security headers for browsers. Each is added only if the response does not already have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecurityHeaders {
    /// The `max-age` of `Strict-Transport-Security`, which is only sent over TLS. Zero omits the
    /// header.
    pub strict_transport_security: Duration,
    /// Whether `Strict-Transport-Security` also covers subdomains.
    pub include_subdomains: bool,
}

impl RouteSpec {
    /// Returns every policy that the route requires, with the JSON pointer of each reference.
    pub fn policies(&self) -> impl Iterator<Item = (String, &Name)> {
        let route_policies = self
            .policies
            .iter()
            .enumerate()
            .map(|(index, name)| (format!("/policies/{index}"), name));
        let rule_policies = self.rules.iter().enumerate().flat_map(|(rule, spec)| {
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
        route_policies.chain(rule_policies)
    }
}

impl PolicySpec {
    /// Returns the keys by which the sections `rateLimit` and `concurrency` count.
    pub fn limit_keys(&self) -> impl Iterator<Item = &LimitKey> {
        let of_rate = self.rate_limit.iter().flat_map(|limit| &limit.by);
        of_rate.chain(self.concurrency.iter().flat_map(|limit| &limit.by))
    }

    /// Returns the groups that have their own limit or priority.
    pub fn groups_with_settings(&self) -> impl Iterator<Item = &str> {
        let of_rate = self.rate_limit.iter().flat_map(|limit| &limit.groups);
        let of_concurrency = self.concurrency.iter().flat_map(|limit| &limit.groups);
        let of_priority = self.priority.iter().flat_map(|section| &section.groups);
        of_rate
            .map(|(name, _)| &**name)
            .chain(of_concurrency.map(|(name, _)| &**name))
            .chain(of_priority.map(|(name, _)| &**name))
    }

    /// Returns true if the policy has a header modifier, a script or a cache.
    pub fn shapes_messages(&self) -> bool {
        !self.filters.is_empty() || self.script.is_some() || self.cache.is_some()
    }

    /// Returns true if the policy is attached to the listener with this name.
    pub fn holds_for_listener(&self, listener: &str) -> bool {
        self.listeners
            .iter()
            .any(|name| name == ALL_LISTENERS || name == listener)
    }
}
