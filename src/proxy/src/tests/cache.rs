//! Tests which requests share a cached response.

use std::io::Write as _;

use raftgate_model::Kind::{Consumer, Policy, Route, Service};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::gateway::{Backend, Gateway, OK, service};
use crate::ListenerOptions;

/// Starts a backend whose responses have `headers`, and are numbered from 1.
fn counting(headers: &str) -> Backend {
    let headers = headers.replace('\n', "\r\n");
    let count = std::sync::atomic::AtomicUsize::new(1);
    Backend::with(move |_, _, stream| {
        let number = count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        write!(
            stream,
            "HTTP/1.1 200 OK\r\n{headers}Content-Length: 1\r\n\r\n{number}"
        )
        .is_ok()
    })
}

/// Returns the numbers of the responses to requests with each of `callers` as a header.
fn responses(policy: &Value, headers: &str, callers: &[&str]) -> String {
    let (backend, authorizer) = (counting(headers), Backend::responding(OK));
    let consumer = |key: &str| {
        let hash: String = Sha256::digest(key)
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect();
        json!({"apiKeys": [{"name": "k", "key": {"hash": hash, "secretDigest": key}}]})
    };
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[
            (Service, "s", service(&[backend.address])),
            (Service, "authorizer", service(&[authorizer.address])),
            (Consumer, "ada", consumer("ada")),
            (Consumer, "bob", consumer("bob")),
            (Policy, "p", policy.clone()),
            (
                Route,
                "r",
                json!({"policies": ["p"], "rules": [{"backendRefs": [{"name": "s"}]}]}),
            ),
        ],
    );
    let mut client = gateway.connect();
    let number = |header: &&str| {
        client.send(&format!("GET / HTTP/1.1\r\nHost: a\r\n{header}\r\n\r\n"));
        client.response().pop().unwrap()
    };
    callers.iter().map(number).collect()
}

#[test]
pub(super) fn varying_by_a_credential_or_an_identity_means_per_caller() {
    let callers = [
        "X-Pass: ada",
        "X-Pass: bob",
        "Accept: */*",
        "X-Pass: ada",
        "X-Pass: bob",
        "Accept: */*",
    ];
    for is_per_caller in [false, true] {
        let policy = json!({"authentication": {"apiKey": {"header": "X-Pass"}, "anonymous": true},
            "cache": {"perCaller": is_per_caller}});
        for (vary, expected) in [
            ("X-Pass", "123123"),
            ("x_consumer", "123123"),
            ("X-Consumer-Groups", "123123"),
            ("X-Version", "111111"),
        ] {
            let headers = format!("Cache-Control: s-maxage=60\nVary: {vary}\n");
            assert_eq!(responses(&policy, &headers, &callers), expected, "{vary}");
            // The copy of an anonymous request is not for callers either.
            assert_eq!(
                responses(&policy, &headers, &callers[2..])[..3],
                expected[..3],
                "{vary}"
            );
        }
    }
    let authorized = json!({"externalAuth": {"backendRef": {"name": "authorizer"}}, "cache": {}});
    let sessions = ["Cookie: s=ada", "Cookie: s=bob", "Cookie: s=ada"];
    assert_eq!(
        responses(
            &authorized,
            "Cache-Control: s-maxage=60\nVary: X-Consumer\n",
            &sessions
        ),
        "121"
    );
}

#[test]
pub(super) fn a_header_that_a_script_has_read_may_identify_the_caller() {
    let script = |body: &str| {
        json!({"script": {"source": format!(
        "function envoy_on_request(h) {body} end")}, "cache": {"defaultTtl": "60s"}})
    };
    let callers = ["X-Client-Id: ada", "X-Client-Id: bob"];
    for (body, expected) in [
        (r#"h:headers():get("X-Client-Id")"#, "12"),
        (r#"h:headers():getAtIndex("x-client-id", 0)"#, "12"),
        ("for _ in pairs(h:headers()) do end", "12"),
        (
            r#"h:headers():get("x-other") h:headers():get(":path") h:headers():get("host")"#,
            "11",
        ),
    ] {
        assert_eq!(responses(&script(body), "", &callers), expected, "{body}");
    }
    let plain = json!({"cache": {"defaultTtl": "60s"}});
    assert_eq!(
        responses(
            &plain,
            "",
            &["X-Scope-OrgID: a", "X-Scope-OrgID: b", "X-Org: a"]
        ),
        "123"
    );
}
