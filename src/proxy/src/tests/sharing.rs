//! Tests CORS preflights and the headers on cross-origin responses.

use raftgate_model::Kind::{Route, Service};
use serde_json::{Value, json};

use super::gateway::{Backend, Gateway, OK, field, service, status};
use crate::ListenerOptions;

/// Starts a gateway with this CORS filter on two rules: `/`, and `/missing`, whose service does not
/// exist.
fn gateway(backend: &Backend, cors: Value) -> Gateway {
    let rule = |path: &str, service: &str| {
        json!({"matches": [{"path": {"value": path}}],
        "filters": [{"type": "CORS", "cors": cors}], "backendRefs": [{"name": service}]})
    };
    let documents = [
        (Service, "s", service(&[backend.address])),
        (
            Route,
            "r",
            json!({"rules": [rule("/", "s"), rule("/missing", "none")]}),
        ),
    ];
    Gateway::start(ListenerOptions::default(), &documents)
}

fn preflight(gateway: &Gateway, origin: &str) -> String {
    gateway.request(&format!(
        "OPTIONS / HTTP/1.1\r\nHost: a\r\nOrigin: {origin}\r\nAccess-Control-Request-Method: \
         PUT\r\nAccess-Control-Request-Headers: x-one,x-two\r\n\r\n"
    ))
}

fn actual(gateway: &Gateway, path: &str, origin: &str) -> String {
    gateway.request(&format!(
        "GET {path} HTTP/1.1\r\nHost: a\r\nOrigin: {origin}\r\n\r\n"
    ))
}

/// Returns a response's `vary` header and its CORS headers, with their common prefix removed.
fn fields(response: &str) -> Vec<(String, String)> {
    let lines = response
        .split("\r\n\r\n")
        .next()
        .unwrap()
        .lines()
        .filter_map(|line| line.split_once(": "));
    let named = lines.filter(|(name, _)| name.starts_with("access-control-") || *name == "vary");
    let mut fields: Vec<_> = named
        .map(|(name, value)| {
            (
                name.trim_start_matches("access-control-").to_owned(),
                value.to_owned(),
            )
        })
        .collect();
    fields.sort();
    fields
}

#[track_caller]
fn assert_fields(response: &str, expected: &[(&str, &str)]) {
    let expected: Vec<_> = expected
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    assert_eq!(fields(response), expected, "{response}");
}

#[test]
fn a_preflight_is_answered_by_the_gateway() {
    let backend = Backend::responding(OK);
    let listed = json!({
        "allowOrigins": ["https://*.example.com", "http://localhost:3000"], "allowMethods": ["GET", "PUT"],
        "allowHeaders": ["X-One"], "exposeHeaders": ["X-Seen"], "maxAge": 60
    });
    let gateway = gateway(&backend, listed);
    let response = preflight(&gateway, "https://app.example.com");
    assert_eq!(status(&response), 204);
    assert_fields(
        &response,
        &[
            ("allow-headers", "x-one"),
            ("allow-methods", "GET, PUT"),
            ("allow-origin", "https://app.example.com"),
            ("expose-headers", "x-seen"),
            ("max-age", "60"),
            ("vary", "Origin"),
        ],
    );
    for denied in [
        "https://example.com",
        "http://app.example.com",
        "null",
        "http://localhost",
    ] {
        let response = preflight(&gateway, denied);
        assert_eq!(status(&response), 204, "{denied}");
        assert_fields(&response, &[("vary", "Origin")]);
    }
    assert!(backend.seen().is_empty(), "a preflight went on");
    // A request without a requested method or without an origin is not a preflight.
    for rest in [
        "Origin: https://app.example.com\r\n",
        "Access-Control-Request-Method: PUT\r\n",
        "",
    ] {
        assert_eq!(
            status(&gateway.request(&format!("OPTIONS / HTTP/1.1\r\nHost: a\r\n{rest}\r\n"))),
            200,
            "{rest}"
        );
    }
    assert_eq!(backend.seen().len(), 3);
}

#[test]
fn wildcards_are_sent_if_credentials_are_not_allowed() {
    let backend = Backend::responding(OK);
    let all = json!({"allowOrigins": ["*"], "allowMethods": ["*"], "allowHeaders": ["*"], "exposeHeaders": ["*"]});
    let gateway = gateway(&backend, all);
    assert_fields(
        &preflight(&gateway, "https://a.example"),
        &[
            ("allow-headers", "*"),
            ("allow-methods", "*"),
            ("allow-origin", "*"),
            ("expose-headers", "*"),
            ("max-age", "5"),
        ],
    );
    assert_fields(
        &actual(&gateway, "/", "https://a.example"),
        &[("allow-origin", "*"), ("expose-headers", "*")],
    );
    assert_fields(&gateway.get("/"), &[]);
}

#[test]
fn with_credentials_the_headers_echo_the_request() {
    let backend = Backend::responding(
        "HTTP/1.1 200 OK\r\nX-Seen: 1\r\nSet-Cookie: a\r\nContent-Length: 2\r\n\r\nok",
    );
    let all = json!({
        "allowOrigins": ["*"], "allowMethods": ["*"], "allowHeaders": ["*"], "exposeHeaders": ["*"],
            "allowCredentials": true
    });
    let gateway = gateway(&backend, all);
    assert_fields(
        &preflight(&gateway, "https://a.example"),
        &[
            ("allow-credentials", "true"),
            ("allow-headers", "x-one,x-two"),
            ("allow-methods", "PUT"),
            ("allow-origin", "https://a.example"),
            ("max-age", "5"),
            ("vary", "Origin"),
        ],
    );
    assert_fields(
        &actual(&gateway, "/", "https://a.example"),
        &[
            ("allow-credentials", "true"),
            ("allow-origin", "https://a.example"),
            ("expose-headers", "x-seen, content-length, vary"),
            ("vary", "Origin"),
        ],
    );
    let two = "GET / HTTP/1.1\r\nHost: a\r\nOrigin: https://a.example\r\nOrigin: https://b.example\r\n\r\n";
    assert_fields(&gateway.request(two), &[("vary", "Origin")]);
}

#[test]
fn the_backends_cors_headers_are_replaced() {
    let backend = Backend::responding(
        "HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\nAccess-Control-Allow-Credentials: \
         true\r\nAccess-Control-Expose-Headers: x-secret\r\nVary: Accept\r\nContent-Length: \
         2\r\n\r\nok",
    );
    let gateway = gateway(
        &backend,
        json!({"allowOrigins": ["https://a.example"], "exposeHeaders": ["X-Seen"]}),
    );
    assert_fields(
        &actual(&gateway, "/", "https://a.example"),
        &[
            ("allow-origin", "https://a.example"),
            ("expose-headers", "x-seen"),
            ("vary", "Accept"),
            ("vary", "Origin"),
        ],
    );
    assert_fields(
        &actual(&gateway, "/", "https://b.example"),
        &[("vary", "Accept"), ("vary", "Origin")],
    );
    // A cache must not reuse the response to a request without `Origin` for a request that has that
    // header.
    assert_fields(&gateway.get("/"), &[("vary", "Accept"), ("vary", "Origin")]);
}

#[test]
fn a_vary_that_names_the_origin_stays_as_it_is() {
    for vary in ["*", "Accept, origin"] {
        let backend = Backend::responding(&format!(
            "HTTP/1.1 200 OK\r\nVary: {vary}\r\nContent-Length: 2\r\n\r\nok"
        ));
        let gateway = gateway(&backend, json!({"allowOrigins": ["https://a.example"]}));
        assert_fields(&gateway.get("/"), &[("vary", vary)]);
    }
}

#[test]
fn the_gateways_own_responses_get_cors_headers_too() {
    let gateway = gateway(
        &Backend::responding(OK),
        json!({"allowOrigins": ["https://a.example"]}),
    );
    let response = actual(&gateway, "/missing", "https://a.example");
    assert_eq!(status(&response), 500);
    assert_fields(
        &response,
        &[
            ("allow-origin", "https://a.example"),
            ("vary", "Origin"),
            ("vary", "accept"),
        ],
    );
    assert!(field(&response, "proxy-status").is_some());
}
