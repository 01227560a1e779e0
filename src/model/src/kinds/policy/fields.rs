//! Declares the fields of a `Policy`, and of the references to policies.

use serde_json::json;

use super::jwt::SignatureAlgorithm;
use super::parse::CODINGS;
use super::parse::jwt::ENCODINGS;
use super::{error_pages, modifiers, token_methods};
use crate::Kind;
use crate::intent::{self, Intent};
use crate::kinds::route::fields::{backend, capitalise, cors, methods};

use crate::kinds::service::fields::tls;
use crate::schema::{Field, Protection, Reach, Type};

/// The maximum number of entries in a list, except in lists of networks.
pub(super) const ENTRIES_MAX: usize = 64;
const TEXT: Type = Type::Text(1..=256);
const LONG_TEXT: Type = Type::Text(1..=1024);
const REQUESTS: Type = Type::Integer(1..=1_000_000_000);

pub(super) fn spec() -> Type {
    Type::object([
        Field::new(
            "enabled",
            Type::Bool,
            "If `false`, the policy is disabled everywhere.",
        )
        .harmless()
        .or(true),
        Field::new(
            "listeners",
            TEXT.list(ENTRIES_MAX),
            "The listeners to whose requests the policy applies; `*` means all.",
        )
        .reach(Reach::Cluster(
            "the policy would apply to the requests of all teams",
        )),
        super::place::field(),
        Field::new(
            "addresses",
            addresses(),
            "The client addresses that are allowed.",
        )
        .harmless(),
        Field::new(
            "respond",
            respond(),
            "A fixed response, such as a maintenance page.",
        )
        .harmless(),
        Field::new(
            "rateLimit",
            rate_limit(),
            "A limit on requests that all nodes share.",
        )
        .harmless(),
        super::fairness::concurrency_field(),
        super::fairness::priority_field(),
        super::quota::field(),
        Field::new(
            "authentication",
            authentication(),
            "The accepted kinds of credentials. A request needs one of them.",
        )
        .harmless(),
        Field::new(
            "externalAuth",
            external_auth(),
            "A service that decides whether to allow each request.",
        )
        .reach(Reach::PastGuards),
        Field::new("access", access(), "The callers that are allowed.").harmless(),
        modifiers::limits_field(),
        super::script::field(),
        super::cache::field(),
        Field::new(
            "cors",
            cors(),
            "The cross-origin requests that browsers may send.",
        )
        .harmless(),
        Field::new(
            "securityHeaders",
            security_headers(),
            "Response headers that protect browsers.",
        )
        .harmless(),
        Field::new(
            "compression",
            compression(),
            "Settings for compressing responses.",
        )
        .harmless(),
        error_pages::field(),
        modifiers::request_field(),
        modifiers::response_field(),
        super::telemetry::field(),
        intent::field(Intent::OF_POLICIES).harmless(),
        crate::managed::offers_field(),
        crate::managed::field(),
    ])
}

fn networks(name: &'static str, doc: &'static str) -> Field {
    Field::new(name, TEXT.list(10_000), doc).harmless()
}

fn addresses() -> Type {
    Type::object([
        networks(
            "allow",
            "The allowed networks or addresses. Defaults to all.",
        ),
        networks(
            "deny",
            "The refused networks or addresses. They take precedence over `allow`.",
        ),
    ])
}

fn respond() -> Type {
    let doc = "If `true`, other spellings of the rule's path may reach a backend, instead of \
               getting 400.";
    Type::object([
        Field::new("hidesNothing", Type::Bool, doc)
            .harmless()
            .or(false),
        Field::new("statusCode", Type::Integer(200..=599), "The status.")
            .harmless()
            .or(503),
        Field::new("contentType", TEXT, "The media type.")
            .harmless()
            .or("text/plain; charset=utf-8"),
        Field::new("body", Type::Text(0..=64 * 1024), "The body, up to 64 KiB.")
            .harmless()
            .or(""),
        Field::new(
            "retryAfter",
            Type::duration("1s", "8760h"),
            "The value of `Retry-After`.",
        )
        .harmless(),
        networks(
            "exemptAddresses",
            "The networks that bypass this section, such as your office.",
        ),
    ])
}

/// Returns the field `by` of a limit.
pub(super) fn limit_keys(doc: &'static str) -> Field {
    Field::new("by", TEXT.list(8), doc)
        .harmless()
        .or(["address"])
}

/// Returns the field `reportOnly` of a limit.
pub(super) fn report_only() -> Field {
    let doc = "Whether the section only counts the requests that it would refuse. It then refuses none, sends no \
               headers, and is no guard.";
    Field::new("reportOnly", Type::Bool, doc)
        .harmless()
        .or(false)
        .since(crate::limits::LEVEL_OF_0_8)
}

fn rate_limit() -> Type {
    let requests = Field::required(
        "requests",
        REQUESTS,
        "The number of requests allowed per interval.",
    )
    .harmless();
    let burst = Field::new(
        "burst",
        REQUESTS,
        "The number of requests that are allowed together after an idle period. Defaults to \
         `requests`.",
    )
    .harmless();
    Type::object([
        requests.clone(),
        Field::required(
            "per",
            Type::duration("1s", "24h"),
            "The length of the interval, in whole seconds.",
        )
        .harmless(),
        burst.clone(),
        limit_keys(
            "The attributes to count by: `address`, `consumer`, `host`, `route`, `header:NAME`, \
             `capture:NAME` or `claim:NAME`. Each combination of values has its own bucket. With \
             `[]`, all requests share one bucket.",
        ),
        Field::new(
            "groups",
            Type::object([requests, burst]).map(ENTRIES_MAX),
            "Separate limits for groups of consumers or tokens, by name. A caller in several \
             groups gets the highest of their limits.",
        )
        .harmless(),
        report_only(),
    ])
}

fn authentication() -> Type {
    Type::object([
        Field::new("apiKey", api_key(), "Accepts the API keys of consumers.").harmless(),
        Field::new("basic", basic(), "Accepts the passwords of consumers.").harmless(),
        Field::new(
            "jwt",
            issuer().list(16),
            "Accepts the tokens of these issuers.",
        )
        .reach(Reach::Cluster(
            "the issuer's tokens would pass the `access` rules of all teams; refer to a shared \
             policy",
        ))
        .confined(),
        token_methods::consumer_field(),
        token_methods::introspection_field(),
        super::login::field().confined(),
        super::allowed_hosts::field(),
        super::bearer::metadata_field(),
        Field::new(
            "certificate",
            Type::object([]),
            "Accepts any client certificate from the listener's CA. Write `{}`.",
        )
        .harmless(),
        Field::new(
            "anonymous",
            Type::Bool,
            "Whether requests without credentials are allowed.",
        )
        .harmless()
        .or(false),
        networks(
            "exemptAddresses",
            "The networks whose clients need no credentials.",
        ),
        Field::new(
            "exemptPreflights",
            Type::Bool,
            "Whether CORS preflights need no credentials, for backends that handle CORS \
             themselves.",
        )
        .harmless()
        .or(false),
    ])
}

fn api_key() -> Type {
    Type::object([
        Field::new(
            "header",
            TEXT,
            "The header that carries the key. In `Authorization`, the key must follow `Bearer`.",
        )
        .harmless()
        .or("X-API-Key"),
        super::bearer::headers_field(),
        Field::new(
            "queryParam",
            TEXT,
            "A query parameter that may carry the key instead.",
        )
        .harmless(),
        Field::new(
            "forward",
            Type::Bool,
            "Whether the key is forwarded to the backend.",
        )
        .harmless()
        .or(false),
    ])
}

fn basic() -> Type {
    Type::object([
        Field::new("realm", TEXT, "The realm in `WWW-Authenticate`.")
            .harmless()
            .or("raftgate"),
        Field::new(
            "forward",
            Type::Bool,
            "Whether the password is forwarded to the backend.",
        )
        .harmless()
        .or(false),
    ])
}

fn issuer() -> Type {
    let algorithms = SignatureAlgorithm::NAMES;
    let key_list = Field::required(
        "keys",
        Type::Json.list(ENTRIES_MAX),
        "The keys, as in RFC 7517.",
    );
    let own = [
        Field::new(
            "issuer",
            LONG_TEXT,
            "The value of `iss`. Required without `withoutIssuer`.",
        ),
        Field::new(
            "withoutIssuer",
            Type::Bool,
            "If `true`, the entry is for tokens without `iss`. Needs `jwksUrl`, `keys` or \
             `secret`.",
        )
        .or(false),
        Field::new(
            "jwksUrl",
            LONG_TEXT,
            "The URL of the issuer's keys, for issuers that do not support OpenID Connect \
             Discovery.",
        )
        .reach(Reach::Cluster("the gateway would connect to any address"))
        .confined(),
        Field::new(
            "keys",
            Type::object([key_list]),
            "Inline public keys in JWKS format. The write returns a warning if none of them is \
             usable.",
        ),
        Field::new(
            "secret",
            Type::Secret(Protection::Sealed),
            "The secret of an issuer that signs with `HS256`, `HS384` or `HS512`, instead of \
             public keys. It must have at least 32 bytes.",
        ),
        Field::new(
            "secretEncoding",
            Type::choice(&ENCODINGS),
            "`Base64` if the issuer decodes the secret before it signs.",
        )
        .or("Text"),
        Field::new(
            "tls",
            tls("the issuer's keys cannot be fetched until it does"),
            "The TLS settings for fetching keys, such as `caCertificates` for a private CA. \
             `hostname` applies only to the configured host.",
        ),
        Field::new(
            "algorithms",
            Type::choice(&algorithms).list(algorithms.len()),
            "The accepted algorithms. Defaults to all that match the keys.",
        ),
        token_methods::leeway_field(),
    ];
    Type::object(
        own.into_iter()
            .chain(token_methods::claim_fields())
            .chain(token_methods::place_fields()),
    )
}

fn external_auth() -> Type {
    let service = Type::reference(Kind::Service, "requests get a 503 response until it does");
    let http = Type::object([
        Field::new(
            "path",
            Type::Text(0..=256),
            "A prefix to add to the client's path.",
        )
        .harmless(),
        Field::new(
            "pathOverride",
            Type::Text(0..=256),
            "A fixed path, which the gateway requests with GET exactly as written. Without it, \
             the client's method and path are used.",
        )
        .harmless(),
        Field::new(
            "allowedHeaders",
            TEXT.list(ENTRIES_MAX),
            "The headers to send in addition to `Host`, `Authorization`, `Cookie` and \
             `X-Forwarded-*`. Defaults to all.",
        )
        .harmless(),
        Field::new(
            "allowedResponseHeaders",
            TEXT.list(ENTRIES_MAX),
            "The headers to copy from the service's response into the backend request.",
        )
        .harmless(),
        super::auth_options::headers_field(),
    ]);
    Type::object([
        Field::new(
            "protocol",
            Type::choice(&[("HTTP", ())]).planned(&["GRPC"]),
            "The protocol of the authorization service.",
        )
        .harmless()
        .or("HTTP"),
        Field::required("backendRef", backend(service), "The authorization service.").harmless(),
        Field::new("http", http, "The form of the authorization request.")
            .harmless()
            .or(json!({})),
        Field::new(
            "timeout",
            Type::duration("10ms", "1m"),
            "The time limit for the service's response.",
        )
        .harmless()
        .or("1s"),
        super::auth_options::style_field(),
        super::auth_options::sign_in_field(),
    ])
    .planned(&["grpc", "forwardBody"])
}

fn access() -> Type {
    let if_missing = "no client is allowed under that name until it does";
    let rule = Type::object([
        Field::new(
            "groups",
            TEXT.list(ENTRIES_MAX),
            "The caller must be in one of these groups.",
        )
        .harmless(),
        Field::new(
            "consumers",
            Type::reference(Kind::Consumer, if_missing).list(ENTRIES_MAX),
            "The caller must be one of these consumers.",
        ),
        methods("methods", "The request must have one of these methods."),
        Field::new(
            "claims",
            TEXT.list(ENTRIES_MAX).map(ENTRIES_MAX),
            "Each of these claims must have one of the listed values, as in `{scope: \
             [\"orders:write\"]}`.",
        )
        .harmless(),
    ])
    .respelled_by(|rule| capitalise(rule.get_mut("methods")));
    Type::object([Field::required(
        "allow",
        rule.list(ENTRIES_MAX),
        "A request must meet all the conditions of at least one entry.",
    )
    .harmless()])
}

fn security_headers() -> Type {
    Type::object([
        Field::new(
            "strictTransportSecurity",
            Type::duration("0s", "87600h"),
            "The `max-age` of `Strict-Transport-Security`, which is sent only over HTTPS; `0s` \
             omits the header.",
        )
        .harmless()
        .or("8760h"),
        Field::new(
            "includeSubDomains",
            Type::Bool,
            "Whether that header also covers subdomains.",
        )
        .harmless()
        .or(false),
    ])
}

fn compression() -> Type {
    Type::object([
        Field::new(
            "encodings",
            Type::choice(&CODINGS).planned(&["br"]).list(CODINGS.len()),
            "The encodings, in order of preference.",
        )
        .harmless()
        .or(CODINGS.map(|(name, _)| name)),
        Field::new(
            "minSize",
            Type::Size,
            "The minimum size of a response that is compressed.",
        )
        .harmless()
        .or("1KiB"),
        Field::new(
            "contentTypes",
            TEXT.list(ENTRIES_MAX),
            "The media types to compress, such as `text/*`. Defaults to text, JSON, XML, \
             JavaScript, SVG and WebAssembly.",
        )
        .harmless(),
    ])
}

fn reference() -> Type {
    Type::reference(
        Kind::Policy,
        "the requests get a 500 response until it does",
    )
}

/// Returns the `policies` field of a route or a service.
pub(crate) fn policies(doc: &'static str) -> Field {
    Field::new("policies", reference().list(16), doc)
}

/// Returns the type of a `Policy` filter's settings.
pub(crate) fn filter() -> Type {
    Type::object([
        Field::required("name", reference(), "The policy."),
        Field::new(
            "enabled",
            Type::Bool,
            "If `false`, the policy is switched off for this rule, wherever it is attached.",
        )
        .harmless()
        .or(true),
    ])
    .shorthand("name")
}
