//! Determines the feature level that a spec requires.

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

/// The feature level required for services that use TLS.
const TLS_LEVEL: u32 = 2;
/// The feature level required for `RequestRedirect` as a backend filter.
const BACKEND_REDIRECT_LEVEL: u32 = 4;
/// The feature level required for a service's `healthCheck`.
const HEALTH_CHECK_LEVEL: u32 = 5;
/// The feature level required for a service's `limits` and `breaker`.
const OVERLOAD_LEVEL: u32 = 6;
/// The type name of the redirect filter.
const REDIRECT: &str = "RequestRedirect";
/// The type name of the filter that refers to a policy.
const POLICY: &str = "Policy";
/// A substring of both the filter type `Policy` and the route field `policies`.
const POLICY_PART: &str = "olic";

/// The fields of a service that were added after the first version.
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

/// The fields of a policy that were added after its first version.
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

/// The fields of a `Discovery` that were added after its first version.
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

/// The fields of a route that were added after the first version.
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

/// Returns the feature level required to write a resource of `kind` with this document. A member
/// that does not recognise one of the document's fields would store the resource, but respond to
/// its requests with 500.
pub fn feature_level(kind: Kind, document: &[u8]) -> u32 {
    let document_level = match kind {
        Kind::Service => level_of_service(document),
        Kind::Route => level_of_route(document),
        // gRPC routes have no redirect filters.
        Kind::GrpcRoute if level_of_route(document) == POLICY_LEVEL => POLICY_LEVEL,
        Kind::Policy => level_of_policy(document),
        Kind::Discovery => level_of_discovery(document),
        _ => 0,
    };
    kind.feature_level().max(document_level)
}

fn level_of_service(document: &[u8]) -> u32 {
    // Admission has already rejected documents that fail to parse here.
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
    // A substring search is much cheaper than parsing each of a million routes. A `\u` escape could
    // hide a letter in one of the names, so such an escape also triggers parsing.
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
    fn newer_fields_require_a_higher_level() {
        let backend_redirect = r#"{"rules":[{},{"backendRefs":[{"name":"a"},{"name":"b","filters":[{"type":"URLRewrite"},{"type":"RequestRedirect"}]}]}]}"#;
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
            (Kind::Route, backend_redirect, 4),
            (
                Kind::Route,
                &backend_redirect.replace("Redirect", "R\\u0065direct"),
                4,
            ),
            (
                Kind::Route,
                &backend_redirect.replace("RequestRedirect", "URLRewrite"),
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
            (Kind::GrpcRoute, backend_redirect, 1),
            (Kind::Service, backend_redirect, 0),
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
