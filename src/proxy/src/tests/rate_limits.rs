//! Tests the rate limits of one node: which requests share a bucket, and the responses that clients
//! get.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raftgate_model::Kind::{Policy, Route};
use serde_json::{Value, json};

use super::gateway::{Backend, Gateway, OK, field, status};
use super::policies::{KEY, gateway};
use crate::ListenerOptions;

fn limit(requests: u32, by: &[&str]) -> Value {
    json!({"rateLimit": {"requests": requests, "per": "24h", "by": by}})
}

/// Sends a GET. `request` is `HOST/PATH`, optionally followed by a space and one header.
fn send(gateway: &Gateway, request: &str) -> String {
    let (url, header) = request.split_once(' ').unwrap_or((request, "Accept: */*"));
    let (host, path) = url.split_once('/').unwrap();
    gateway.request(&format!(
        "GET /{path} HTTP/1.1\r\nHost: {host}\r\n{header}\r\n\r\n"
    ))
}

#[test]
pub(super) fn each_key_has_its_own_bucket() {
    let backend = Backend::responding(OK);
    // The first two requests share a bucket, but the third uses a different one.
    for (by, requests) in [
        (
            &["address"][..],
            [
                "a/ X-Forwarded-For: 192.0.2.1",
                "b/ X-Forwarded-For: 192.0.2.9, 192.0.2.1",
                "a/",
            ],
        ),
        (
            &["address"],
            [
                "a/ X-Forwarded-For: 2001:db8::1",
                "a/ X-Forwarded-For: 2001:db8::2",
                "a/ X-Forwarded-For: 2001:db8:1::1",
            ],
        ),
        (&["host"], ["a/", "A.:80/x", "b/"]),
        (&["route"], ["a/", "b/x", "a/t/1"]),
        (
            &["header:X-Team"],
            ["a/ X-Team: 1", "b/ x-team: 1", "a/ X-Team: 2"],
        ),
        (
            &["header:X-Team"],
            ["a/", "b/", "a/ X-Forwarded-For: 192.0.2.1"],
        ),
        (&["capture:tenant"], ["a/t/a", "b/t/%61", "a/t/b"]),
        (
            &["host", "capture:tenant"],
            ["a/t/bc", "a/t/bc?x", "ab/t/c"],
        ),
    ] {
        let options = ListenerOptions {
            trusted_proxies: vec![("127.0.0.1".parse().unwrap(), 32)],
            ..ListenerOptions::default()
        };
        let mut gateway = gateway(options, &backend, &[("limit", limit(1, by))]);
        let rule = json!({"matches": [{"path": {"type": "PathTemplate", "value": "/t/{tenant}"}}],
            "backendRefs": [{"name": "s"}]});
        gateway.put(&[(
            Route,
            "tenants",
            json!({"policies": ["limit"], "rules": [rule]}),
        )]);
        assert_eq!(
            requests.map(|request| status(&send(&gateway, request))),
            [200, 429, 200],
            "{by:?} {requests:?}"
        );
    }
}

#[test]
pub(super) fn a_consumer_has_the_highest_quota_of_its_groups() {
    let backend = Backend::responding(OK);
    let mut policy = limit(1, &["consumer"]);
    policy["authentication"] = json!({"apiKey": {}, "anonymous": true});
    policy["rateLimit"]["groups"] =
        json!({"eu": {"requests": 2}, "gold": {"requests": 3}, "other": {"requests": 9}});
    let gateway = gateway(ListenerOptions::default(), &backend, &[("limit", policy)]);
    let passed = |request: &str| {
        (0..5)
            .filter(|_| status(&send(&gateway, request)) == 200)
            .count()
    };
    assert_eq!(
        (passed(&format!("a/ X-API-Key: {KEY}")), passed("a/")),
        (3, 1)
    );
    assert!(
        gateway
            .metrics
            .render()
            .contains(r#"{consumer="acme",policy="limit",section="rateLimit"} 2"#)
    );
}

#[test]
pub(super) fn tokens_with_one_claim_share_a_bucket() {
    let backend = Backend::responding(OK);
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let mut policy = limit(1, &["claim:/org/id"]);
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key())}]});
    policy["authentication"] = json!({"jwt": [{"issuer": "https://login.example", "keys": keys}]});
    let gateway = gateway(ListenerOptions::default(), &backend, &[("limit", policy)]);
    let statuses = [("a", 1), ("b", 1), ("a", 2)].map(|(subject, org)| {
        let claims = json!({"iss": "https://login.example", "exp": u32::MAX, "sub": subject, "org": {"id": org}});
        let signed = [json!({"alg": "EdDSA"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()));
        status(&send(&gateway, &format!("a/ Authorization: Bearer {signed}.{signature}")))
    });
    assert_eq!(statuses, [200, 429, 200]);
}

#[test]
pub(super) fn guessing_is_limited_before_credentials_are_checked() {
    let backend = Backend::responding(OK);
    let policies = [
        ("login", json!({"authentication": {"apiKey": {}}})),
        ("limit", limit(1, &["address"])),
    ];
    let gateway = gateway(ListenerOptions::default(), &backend, &policies);
    assert_eq!(
        [0, 1].map(|_| status(&send(&gateway, "a/ X-API-Key: guess"))),
        [401, 429]
    );
}

#[test]
pub(super) fn buckets_are_reset_only_when_the_limit_changes() {
    let backend = Backend::responding(OK);
    let mut policy = limit(1, &[]);
    let mut gateway = gateway(
        ListenerOptions::default(),
        &backend,
        &[("limit", policy.clone())],
    );
    assert_eq!(status(&gateway.get("/")), 200);
    policy["securityHeaders"] = json!({});
    gateway.put(&[(Policy, "limit", policy.clone())]);
    assert_eq!(status(&gateway.get("/")), 429);
    policy["rateLimit"]["per"] = json!("1h");
    gateway.put(&[(Policy, "limit", policy)]);
    assert_eq!([0, 1].map(|_| status(&gateway.get("/"))), [200, 429]);
}

/// Returns one parameter of each item in a structured header (RFC 9651).
fn parameter(response: &str, header: &str, key: &str) -> Vec<(String, i64)> {
    let list: sfv::List = sfv::Parser::new(field(response, header).unwrap())
        .parse()
        .unwrap();
    let read = |entry| {
        let sfv::ListEntry::Item(item) = entry else {
            panic!("{response}")
        };
        let value = item
            .params
            .get(sfv::key_ref(key))
            .unwrap()
            .as_integer()
            .unwrap();
        (
            item.bare_item.as_string().unwrap().as_str().to_owned(),
            value.into(),
        )
    };
    list.into_iter().map(read).collect()
}

#[test]
pub(super) fn responses_report_the_remaining_quota_and_the_retry_time() {
    let backend = Backend::responding(OK);
    let gateway = gateway(
        ListenerOptions::default(),
        &backend,
        &[("wide", limit(10, &[])), ("narrow", limit(1, &[]))],
    );
    let passed = gateway.get("/");
    for (header, key, wide, narrow) in [
        ("ratelimit-policy", "q", 10, 1),
        ("ratelimit-policy", "w", 86_400, 86_400),
        ("ratelimit", "r", 9, 0),
        ("ratelimit", "a", 9, 0),
        ("ratelimit", "t", 8_640, 86_400),
        ("ratelimit", "w", 8_640, 86_400),
    ] {
        assert_eq!(
            parameter(&passed, header, key),
            [("wide".to_owned(), wide), ("narrow".to_owned(), narrow)],
            "{passed}"
        );
    }
    let refused = gateway.get("/");
    assert_eq!(
        parameter(&refused, "ratelimit", "r")[0].1,
        9,
        "what one limit refuses costs the other nothing"
    );
    assert_eq!(
        field(&refused, "retry-after").unwrap().parse(),
        Ok(parameter(&refused, "ratelimit", "t")[1].1)
    );
    assert!(
        refused.contains(r#""violated-policies":["narrow"]"#)
            && refused.contains("#quota-exceeded"),
        "{refused}"
    );
    let call =
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nContent-Length: 0\r\n\r\n";
    assert_eq!(field(&gateway.request(call), "grpc-status"), Some("8"));
    assert_eq!(backend.seen().len(), 1);
}
