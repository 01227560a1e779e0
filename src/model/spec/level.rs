//! What a cluster must know before a spec may be written.

use std::borrow::Cow;

use memchr::memmem;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::service::Protocol;
use crate::model::Kind;
use crate::model::limits::{
    DEPLOY_OPTIONS_LEVEL, DISCOVERY_LEVEL, LOGIN_OPTIONS_LEVEL, POLICY_LEVEL, RATE_LIMIT_LEVEL,
    SECURED_DNS_LEVEL,
};

/// The level of services over TLS.
const TLS_LEVEL: u32 = 2;
/// The level of a `RequestRedirect` as a filter of a backend.
const BACKEND_REDIRECT_LEVEL: u32 = 4;
/// The level of `healthCheck` of a service.
const HEALTH_CHECK_LEVEL: u32 = 5;
/// The level of `limits` and `breaker` of a service.
const OVERLOAD_LEVEL: u32 = 6;
/// The type of that filter.
const REDIRECT: &str = "RequestRedirect";
/// The type of the filter that names a policy.
const POLICY: &str = "Policy";
/// Stands in that, and in the name of the field of a route that names policies.
const POLICY_PART: &str = "olic";

/// Those parts of a service that came after the first version.
#[derive(Deserialize)]
struct Outline<'a> {
    #[serde(borrow, default)]
    protocol: Option<Cow<'a, str>>,
    #[serde(default)]
    tls: Option<IgnoredAny>,
    #[serde(default, rename = "healthCheck")]
    health_check: Option<Value>,
    #[serde(default)]
    endpoints: Option<Vec<EndpointOutline>>,
    #[serde(default)]
    discovery: Option<IgnoredAny>,
    #[serde(default)]
    limits: Option<IgnoredAny>,
    #[serde(default)]
    breaker: Option<IgnoredAny>,
    #[serde(default)]
    policies: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct EndpointOutline {
    #[serde(default)]
    priority: Option<IgnoredAny>,
}

/// Those parts of a policy that came after its first version.
#[derive(Deserialize)]
struct PolicyOutline {
    #[serde(default, rename = "rateLimit")]
    rate_limit: Option<IgnoredAny>,
    #[serde(default)]
    authentication: Option<AuthenticationOutline>,
}

#[derive(Deserialize)]
struct AuthenticationOutline {
    #[serde(default, rename = "exemptPreflights")]
    exempt_preflights: Option<IgnoredAny>,
    #[serde(default)]
    jwt: Option<Vec<JwtOutline>>,
}

#[derive(Deserialize)]
struct JwtOutline {
    #[serde(default)]
    tls: Option<IgnoredAny>,
    #[serde(default, rename = "queryParam")]
    query_param: Option<IgnoredAny>,
}

/// Those parts of a `Discovery` that came after its first version.
#[derive(Deserialize)]
struct DiscoveryOutline<'a> {
    #[serde(borrow, rename = "type")]
    registry_type: Cow<'a, str>,
    #[serde(default)]
    tls: Option<IgnoredAny>,
    #[serde(default, rename = "keyName")]
    key_name: Option<IgnoredAny>,
    #[serde(default)]
    records: Option<IgnoredAny>,
    #[serde(default)]
    routes: Value,
}

/// Those parts of a route that came after the first version.
#[derive(Deserialize)]
struct RouteOutline<'a> {
    #[serde(default)]
    policies: Option<IgnoredAny>,
    #[serde(borrow, default)]
    rules: Vec<RuleOutline<'a>>,
}

#[derive(Deserialize)]
struct RuleOutline<'a> {
    #[serde(borrow, default)]
    filters: Vec<FilterOutline<'a>>,
    #[serde(borrow, default, rename = "backendRefs")]
    backend_refs: Vec<BackendOutline<'a>>,
}

#[derive(Deserialize)]
struct BackendOutline<'a> {
    #[serde(borrow, default)]
    filters: Vec<FilterOutline<'a>>,
}

#[derive(Deserialize)]
struct FilterOutline<'a> {
    #[serde(borrow, default, rename = "type")]
    filter_type: Option<Cow<'a, str>>,
}

/// The feature level that the cluster must have been raised to before a resource of `kind` with this document may be written: a member
/// that does not know a field of it would keep it, and answer 500 for it.
pub fn feature_level(kind: Kind, document: &[u8]) -> u32 {
    let of_document = match kind {
        Kind::Service => level_of_service(document),
        Kind::Route => level_of_route(document),
        // None of these has redirects.
        Kind::GrpcRoute if level_of_route(document) == POLICY_LEVEL => POLICY_LEVEL,
        Kind::Policy => level_of_policy(document),
        Kind::Discovery => level_of_discovery(document),
        _ => 0,
    };
    kind.feature_level().max(of_document)
}

fn level_of_service(document: &[u8]) -> u32 {
    // What is not a service here was not admitted here either.
    let Ok(outline) = serde_json::from_slice::<Outline<'_>>(document) else {
        return 0;
    };
    let is_over_tls = [Protocol::Https, Protocol::H2]
        .iter()
        .any(|over_tls| outline.protocol.as_deref() == Some(over_tls.as_str()));
    let has_check_options = |check: &Value| {
        !check["active"]["headers"].is_null() || !check["passive"]["statuses"].is_null()
    };
    let has_priorities = outline
        .endpoints
        .iter()
        .flatten()
        .any(|endpoint| endpoint.priority.is_some());
    match outline {
        _ if has_priorities || outline.health_check.as_ref().is_some_and(has_check_options) => {
            DEPLOY_OPTIONS_LEVEL
        }
        Outline {
            policies: Some(_), ..
        } => POLICY_LEVEL,
        Outline {
            discovery: Some(_), ..
        } => DISCOVERY_LEVEL,
        Outline {
            limits: Some(_), ..
        }
        | Outline {
            breaker: Some(_), ..
        } => OVERLOAD_LEVEL,
        Outline {
            health_check: Some(_),
            ..
        } => HEALTH_CHECK_LEVEL,
        Outline { tls: Some(_), .. } => TLS_LEVEL,
        _ if is_over_tls => TLS_LEVEL,
        _ => 0,
    }
}

fn level_of_policy(document: &[u8]) -> u32 {
    let Ok(outline) = serde_json::from_slice::<PolicyOutline>(document) else {
        return 0;
    };
    let has_login_options = outline.authentication.is_some_and(|methods| {
        let mut issuers = methods.jwt.iter().flatten();
        methods.exempt_preflights.is_some()
            || issuers.any(|issuer| issuer.tls.is_some() || issuer.query_param.is_some())
    });
    if has_login_options {
        return LOGIN_OPTIONS_LEVEL;
    }
    if outline.rate_limit.is_some() {
        RATE_LIMIT_LEVEL
    } else {
        0
    }
}

fn level_of_discovery(document: &[u8]) -> u32 {
    let Ok(outline) = serde_json::from_slice::<DiscoveryOutline<'_>>(document) else {
        return 0;
    };
    if outline.records.is_some()
        || !outline.routes["tags"].is_null()
        || !outline.routes["metadata"].is_null()
    {
        return DEPLOY_OPTIONS_LEVEL;
    }
    if outline.registry_type == "DNS" && (outline.tls.is_some() || outline.key_name.is_some()) {
        return SECURED_DNS_LEVEL;
    }
    level_of_service(outline.routes["service"].to_string().as_bytes())
}

fn level_of_route(document: &[u8]) -> u32 {
    // A search costs much less than reading each of a million routes. An escape may stand for a letter of the name.
    let names = [REDIRECT, POLICY_PART, "\\u"];
    if !names
        .iter()
        .any(|name| memmem::find(document, name.as_bytes()).is_some())
    {
        return 0;
    }
    let Ok(outline) = serde_json::from_slice::<RouteOutline<'_>>(document) else {
        return 0;
    };
    let is_policy = |filter: &FilterOutline<'_>| filter.filter_type.as_deref() == Some(POLICY);
    if outline.policies.is_some()
        || outline
            .rules
            .iter()
            .flat_map(|rule| &rule.filters)
            .any(is_policy)
    {
        return POLICY_LEVEL;
    }
    let backends = outline.rules.iter().flat_map(|rule| &rule.backend_refs);
    let redirects = backends
        .flat_map(|backend| &backend.filters)
        .any(|filter| filter.filter_type.as_deref() == Some(REDIRECT));
    if redirects { BACKEND_REDIRECT_LEVEL } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_later_needs_a_later_level() {
        let of_backend = r#"{"rules":[{},{"backendRefs":[{"name":"a"},{"name":"b","filters":[{"type":"URLRewrite"},{"type":"RequestRedirect"}]}]}]}"#;
        let table = [
            (Kind::Service, r#"{"endpoints":[{"address":"a:1"}]}"#, 0),
            (Kind::Service, r#"{"protocol":"h2c"}"#, 0),
            (
                Kind::Service,
                r#"{"endpoints":[{"address":"a:1"}],"protocol":"https"}"#,
                2,
            ),
            (Kind::Service, r#"{"protocol":"h\u0032"}"#, 2),
            (Kind::Service, r#"{"protocol":"http1","tls":{}}"#, 2),
            (Kind::Service, r#"{"protocol":5}"#, 0),
            (Kind::Service, r#"{"protocol":"h2","healthCheck":{}}"#, 5),
            (Kind::Service, r#"{"healthCheck":{},"limits":{}}"#, 6),
            (Kind::Service, r#"{"breaker":{}}"#, 6),
            (Kind::Service, r#"{"breaker":{},"discovery":{}}"#, 8),
            (Kind::Discovery, "{}", 8),
            (Kind::Discovery, r#"{"type":"Consul","tls":{}}"#, 8),
            (Kind::Discovery, r#"{"type":"DNS"}"#, 8),
            (Kind::Discovery, r#"{"type":"DNS","tls":{}}"#, 11),
            (Kind::Discovery, r#"{"type":"DNS","keyName":"a"}"#, 11),
            (Kind::Discovery, r#"{"type":"DNS","records":"SRV"}"#, 13),
            (
                Kind::Discovery,
                r#"{"type":"Consul","routes":{"tags":["a"]}}"#,
                13,
            ),
            (
                Kind::Discovery,
                r#"{"type":"Consul","routes":{"service":{"policies":["a"]}}}"#,
                9,
            ),
            (
                Kind::Service,
                r#"{"endpoints":[{"address":"a:1","priority":1}],"policies":["a"]}"#,
                13,
            ),
            (
                Kind::Service,
                r#"{"healthCheck":{"active":{"headers":{}}}}"#,
                13,
            ),
            (
                Kind::Service,
                r#"{"healthCheck":{"passive":{"statuses":[]}}}"#,
                13,
            ),
            (Kind::Policy, "{}", 9),
            (Kind::Policy, r#"{"addresses":{},"rateLimit":{}}"#, 10),
            (
                Kind::Policy,
                r#"{"authentication":{"apiKey":{"queryParam":"k"},"jwt":[{"issuer":"a"}]}}"#,
                9,
            ),
            (
                Kind::Policy,
                r#"{"authentication":{"jwt":[{},{"tls":{}}]},"rateLimit":{}}"#,
                12,
            ),
            (
                Kind::Policy,
                r#"{"authentication":{"jwt":[{"queryParam":"t"}]}}"#,
                12,
            ),
            (
                Kind::Policy,
                r#"{"authentication":{"exemptPreflights":false}}"#,
                12,
            ),
            (Kind::Consumer, "{}", 9),
            (Kind::Service, r#"{"policies":["a"]}"#, 9),
            (Kind::Route, r#"{"policies":["a"],"rules":[]}"#, 9),
            (Kind::GrpcRoute, r#"{"policies":["a"],"rules":[]}"#, 9),
            (
                Kind::Route,
                r#"{"rules":[{"filters":[{"type":"Policy","policy":{"name":"a"}}]}]}"#,
                9,
            ),
            (
                Kind::Route,
                r#"{"rules":[{"backendRefs":[{"name":"policies"}]}]}"#,
                0,
            ),
            (Kind::Service, "no json", 0),
            (Kind::Route, r#"{"protocol":"https"}"#, 0),
            (Kind::Route, of_backend, 4),
            (
                Kind::Route,
                &of_backend.replace("Redirect", "R\\u0065direct"),
                4,
            ),
            (
                Kind::Route,
                &of_backend.replace("RequestRedirect", "URLRewrite"),
                0,
            ),
            (
                Kind::Route,
                r#"{"rules":[{"filters":[{"type":"RequestRedirect","requestRedirect":{"port":1}}]}]}"#,
                0,
            ),
            (
                Kind::Route,
                r#"{"rules":[{"backendRefs":[{"name":"RequestRedirect"}]}]}"#,
                0,
            ),
            (Kind::Route, "RequestRedirect", 0),
            (Kind::GrpcRoute, of_backend, 1),
            (Kind::Service, of_backend, 0),
            (Kind::GrpcRoute, "{}", 1),
            (Kind::Unknown(99), r#"{"protocol":"https"}"#, 0),
        ];
        for (kind, document, expected) in table {
            assert_eq!(
                feature_level(kind, document.as_bytes()),
                expected,
                "{kind} {document}"
            );
        }
    }
}
