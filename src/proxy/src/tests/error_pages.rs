//! Tests error pages, and errors without internal names.

use raftgate_model::Kind::{Policy, Route, Service};
use serde_json::json;

use super::gateway::{Backend, Gateway, OK, field, refusing, route_to, service, status};
use super::policies::gateway;
use crate::ListenerOptions;

const BROWSER: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";

fn get(gateway: &Gateway, accept: &str) -> String {
    gateway.request(&format!(
        "GET / HTTP/1.1\r\nHost: a\r\nAccept: {accept}\r\nX-Request-Id: <b>1\r\n\r\n"
    ))
}

fn body(response: &str) -> &str {
    response.split_once("\r\n\r\n").unwrap().1
}

#[test]
pub(super) fn only_clients_that_prefer_html_get_the_built_in_page() {
    let documents = [
        (Service, "internal", service(&[])),
        (Route, "r", route_to("internal")),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for (accept, is_html) in [
        (BROWSER, true),
        ("TEXT/HTML", true),
        ("text/*", true),
        ("*/*", false),
        ("application/json, text/html", false),
        ("text/html;q=0.5, */*", false),
        ("image/webp,image/*,*/*;q=0.8", false),
        (",;q=", false),
    ] {
        let response = get(&gateway, accept);
        let expected = if is_html {
            "text/html; charset=utf-8"
        } else {
            "application/problem+json"
        };
        let headers = ["content-type", "retry-after", "vary"].map(|name| field(&response, name));
        assert_eq!(headers, [expected, "1", "accept"].map(Some), "{accept}");
        assert_eq!(body(&response).contains("internal"), !is_html);
        assert_eq!(body(&response).contains("&#60;b&#62;1"), is_html);
    }
}

#[test]
pub(super) fn a_listener_can_hide_names() {
    let options = ListenerOptions {
        hide_names: true,
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::start(options, &[(Route, "r", route_to("internal"))]);
    let call = "POST /a/b HTTP/1.1\r\nHost: a\r\nContent-Type: \
                application/grpc\r\nContent-Length: 0\r\n\r\n";
    let mut responses = vec![gateway.get("/"), gateway.request(call)];
    gateway.put(&[(Service, "internal", service(&[refusing()]))]);
    responses.push(gateway.get("/"));
    for response in responses {
        assert!(
            field(&response, "proxy-status").is_some() && !response.contains("internal"),
            "{response}"
        );
    }
}

#[test]
pub(super) fn a_listener_has_pages_for_requests_without_a_route() {
    let pages = json!([
        {"statusCodes": [404], "body": "<p>{status} {reason} {requestId}"},
        {"statusCodes": ["400-499"], "contentType": "application/json", "body": "{\"code\": {status}}"},
    ]);
    let policy = json!({"listeners": ["*"], "errorPages": pages});
    let mut gateway = Gateway::start(
        ListenerOptions::default(),
        &[(Policy, "pages", policy.clone())],
    );
    assert_eq!(
        body(&get(&gateway, BROWSER)),
        "<p>404 Not Found &#60;b&#62;1"
    );
    assert_eq!(body(&get(&gateway, "*/*")), "{\"code\": 404}");
    assert!(body(&get(&gateway, "application/problem+json")).contains("no route"));
    gateway.put(&[(
        Policy,
        "pages",
        json!({"enabled": false, "listeners": ["*"], "errorPages": pages}),
    )]);
    assert!(body(&get(&gateway, BROWSER)).starts_with("<!doctype html>"));
}

#[test]
pub(super) fn a_refusal_keeps_its_status_and_headers() {
    let backend = Backend::responding(OK);
    let pages =
        json!({"errorPages": [{"statusCodes": ["400-599"], "body": "page", "fromBackend": true}]});
    for (guard, expected, header, text) in [
        (
            json!({"rateLimit": {"requests": 1, "per": "1h"}}),
            429,
            "retry-after",
            "page",
        ),
        (
            json!({"authentication": {"basic": {}}}),
            401,
            "www-authenticate",
            "page",
        ),
        (
            json!({"respond": {"retryAfter": "1m"}}),
            503,
            "retry-after",
            "page",
        ),
        (
            json!({"respond": {"body": "maintenance"}}),
            503,
            "content-type",
            "maintenance",
        ),
    ] {
        let gateway = gateway(
            ListenerOptions::default(),
            &backend,
            &[("guard", guard), ("pages", pages.clone())],
        );
        gateway.get("/");
        let response = get(&gateway, BROWSER);
        assert_eq!((status(&response), body(&response)), (expected, text));
        assert!(field(&response, header).is_some(), "{response}");
    }
}

#[test]
pub(super) fn the_error_of_a_backend_is_replaced_only_on_request_and_with_its_encoding() {
    let backend = Backend::responding(
        "HTTP/1.1 500 No\r\nContent-Encoding: gzip\r\nETag: \"1\"\r\nContent-Length: \
         5\r\n\r\ntrace",
    );
    for (from_backend, accept, text) in [
        (false, BROWSER, "trace"),
        (true, "*/*", "trace"),
        (true, BROWSER, "a long page"),
    ] {
        let pages = json!({"errorPages": [{"statusCodes": [500], "body": "a long page", "fromBackend": from_backend}]});
        let response = get(
            &gateway(ListenerOptions::default(), &backend, &[("pages", pages)]),
            accept,
        );
        assert_eq!((status(&response), body(&response)), (500, text));
        let kept = ["content-encoding", "etag"].map(|name| field(&response, name).is_some());
        assert_eq!(kept, [text == "trace"; 2]);
    }
}

#[test]
pub(super) fn the_headers_of_a_replaced_body_go_with_it() {
    let backend = Backend::responding(
        "HTTP/1.1 404 No\r\nContent-Security-Policy: default-src 'none'\r\nLink: </a.css>; \
         rel=preload\r\nContent-MD5: x\r\nSet-Cookie: a=1\r\nContent-Length: 2\r\n\r\n{}",
    );
    let page = json!({"statusCodes": [404], "body": "<style></style>", "fromBackend": true});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (
            Policy,
            "p",
            json!({"listeners": ["*"], "errorPages": [page]}),
        ),
        (Route, "r", route_to("s")),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for (accept, is_replaced) in [(BROWSER, true), ("application/json", false)] {
        let response = get(&gateway, accept);
        for name in ["content-security-policy", "link", "content-md5"] {
            assert_eq!(field(&response, name).is_none(), is_replaced, "{response}");
        }
        assert_eq!(field(&response, "set-cookie"), Some("a=1"));
    }
}
