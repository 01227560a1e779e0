//! Tests the feature levels of documents.

use crate::Kind;
use crate::spec::feature_level;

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
