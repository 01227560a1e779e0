//! Tests ambiguous and invalid requests. The tests check both the status and how many requests
//! reach a backend.

use std::io::Write;

use raftgate_model::Kind::{Route, Service};
use serde_json::{Value, json};

use super::gateway::{Backend, Gateway, OK, block_until, service, status};
use crate::ListenerOptions;

#[test]
fn bad_requests_never_reach_a_backend() {
    let long = format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "x".repeat(65_472));
    let many = format!(
        "GET / HTTP/1.1\r\nHost: a\r\n{}\r\n",
        "X: 1\r\n".repeat(120)
    );
    let wide = format!(
        "GET / HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n",
        "x".repeat(70_000)
    );
    let table = [
        ("GET / HTTP/1.1\r\n\r\n", 400),
        ("GET / HTTP/1.0\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a, b\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: u@b/c\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: \r\n\r\n", 400),
        ("GET http://u@a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("GET https://a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("GET foo HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("GET * HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("get / HTTP/1.1\r\nHost: a\r\n\r\n", 501),
        ("Brew / HTTP/1.1\r\nHost: a\r\n\r\n", 501),
        ("CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n", 405),
        ("GET /a%2fb HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("GET /a%5Cb HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("GET /a%00 HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("GET /a%zz HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
            501,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: \
             chunked\r\n\r\n0\r\n\r\n",
            400,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
            400,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\nabcd",
            400,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +3\r\n\r\nabc",
            400,
        ),
        ("GET / HTTP/1.1\r\nHost: a\r\nExpect: y\r\n\r\n", 417),
        ("GET / HTTP/1.1\r\nHost: a\r\nX(Z: 1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a\r\n folded: 1\r\n\r\n", 400),
        ("nonsense\r\n\r\n", 400),
        (&long, 414),
        (&many, 431),
        (&wide, 431),
    ];
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    for (request, expected) in table {
        let response = gateway.request(request);
        assert_eq!(
            status(&response),
            expected,
            "{:?}: {response}",
            &request[..request.len().min(90)]
        );
    }
    assert_eq!(backend.seen(), []);
    // Confirm that the gateway does not simply refuse everything.
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(
        status(&gateway.request("OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n")),
        200
    );
    let seen = backend.seen();
    assert_eq!(seen.len(), 2);
    assert!(
        seen[1].bytes.starts_with("OPTIONS * HTTP/1.1\r\n"),
        "{seen:?}"
    );
}

#[test]
fn unregistered_methods_are_forwarded_and_never_retried() {
    // The backend closes the connection instead of responding to `/lost`.
    let backend = Backend::with(|_, seen, stream| {
        !seen.bytes.contains("/lost") && stream.write_all(OK.as_bytes()).is_ok()
    });
    let gateway = Gateway::to(&backend);
    for method in ["PURGE", "BAN", "LIST", "NOTIFY", "M-SEARCH"] {
        assert_eq!(
            status(&gateway.request(&format!("{method} /x HTTP/1.1\r\nHost: a\r\n\r\n"))),
            200,
            "{method}"
        );
        assert!(
            backend
                .seen()
                .last()
                .unwrap()
                .bytes
                .starts_with(&format!("{method} /x HTTP/1.1\r\n")),
            "{method}"
        );
    }
    // The request may have taken effect and may not be idempotent, so it is not retried.
    assert_eq!(
        status(&gateway.request("PURGE /lost HTTP/1.1\r\nHost: a\r\n\r\n")),
        502
    );
    assert_eq!(
        backend
            .seen()
            .iter()
            .filter(|seen| seen.bytes.contains("/lost"))
            .count(),
        1
    );
    let counted = ["other", "PURGE"].map(|method| {
        let labels = ["Route", "r", "s", method, "200"];
        gateway.metrics.requests.with_label_values(&labels).get()
    });
    assert_eq!(counted, [5, 0]);
}

#[test]
fn a_kept_escaped_slash_is_one_element() {
    let backend = Backend::responding(OK);
    let escaped_slashes = raftgate_model::path::EscapedSlashes::Keep;
    let gateway = Gateway::with(
        ListenerOptions {
            escaped_slashes,
            ..ListenerOptions::default()
        },
        &backend,
    );
    assert_eq!(status(&gateway.get("/a%2fb")), 200);
    assert!(
        backend.seen()[0]
            .bytes
            .starts_with("GET /a%2Fb HTTP/1.1\r\n")
    );
}

#[test]
fn a_rules_body_limit_overrides_the_listeners() {
    let backend = Backend::responding(OK);
    let rule = |path: &str, limits: Value| {
        json!({"matches": [{"path": {"value": path}}],
        "backendRefs": [{"name": "s"}], "limits": limits})
    };
    let rules = [
        rule("/small", json!({"maxRequestBody": 2})),
        rule("/large", json!({"maxRequestBody": "1KiB"})),
        rule("/", json!({})),
    ];
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", json!({"rules": rules})),
    ];
    let options = ListenerOptions {
        body_bytes_max: Some(4),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::start(options, &documents);
    for (path, bytes, expected) in [
        ("/small", 2, 200),
        ("/small", 3, 413),
        ("/large", 1024, 200),
        ("/large", 1025, 413),
        ("/other", 4, 200),
        ("/other", 5, 413),
        ("/small", 0, 200),
    ] {
        let body = "x".repeat(bytes);
        let known =
            format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {bytes}\r\n\r\n{body}");
        assert_eq!(status(&gateway.request(&known)), expected, "{path} {bytes}");
        let chunk = if bytes == 0 {
            String::new()
        } else {
            format!("{bytes:x}\r\n{body}\r\n")
        };
        let chunked = format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}0\r\n\r\n"
        );
        assert_eq!(
            status(&gateway.request(&chunked)),
            expected,
            "{path} {bytes} in chunks"
        );
    }
}

#[test]
fn bodies_over_the_limit_are_refused() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::with(
        ListenerOptions {
            body_bytes_max: Some(4),
            ..ListenerOptions::default()
        },
        &backend,
    );
    let fits = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nabcd";
    assert_eq!(status(&gateway.request(fits)), 200);
    let known = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nabcde";
    assert_eq!(status(&gateway.request(known)), 413);
    assert_eq!(backend.seen().len(), 1);
    let chunked = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \
                   chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
    assert_eq!(status(&gateway.request(chunked)), 413);
    assert_eq!(
        gateway
            .metrics
            .requests_refused
            .with_label_values(&["body_size"])
            .get(),
        2
    );
    block_until("the upstream request to be aborted", || {
        backend.connections() == 1 || backend.seen().len() == 2
    });
    assert!(
        backend.seen().iter().skip(1).all(|seen| !seen.is_whole),
        "{:?}",
        backend.seen()
    );
}

#[test]
fn a_target_may_be_almost_as_long_as_the_headers() {
    let backend = Backend::responding(OK);
    for (header_bytes_max, longest) in [(4096, 4032), (65_536, 65_472), (1 << 20, 65_472)] {
        let options = ListenerOptions {
            header_bytes_max,
            ..ListenerOptions::default()
        };
        let gateway = Gateway::with(options, &backend);
        for (length, expected) in [(longest, 200), (longest + 1, 414)] {
            for unit in ["a", "a/", "a&"] {
                let target = &format!("/{}", unit.repeat(length))[..length];
                let request = format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n");
                assert_eq!(status(&gateway.request(&request)), expected, "{length}");
            }
        }
        assert_eq!(status(&gateway.get(&"/|".repeat(17_000))), 414);
    }
}
