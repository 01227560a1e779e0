//! Tests that a client cannot forge the headers that filters set, and cannot read those that policies
//! set.

use raftgate_model::Kind::{Policy, Route, Service};
use serde_json::{Value, json};

use super::gateway::{Backend, Gateway, OK, block_until, field, service};
use crate::ListenerOptions;

fn rule(path: &str, service: &str, filters: &[Value]) -> Value {
    json!({"matches": [{"path": {"value": path}}], "filters": filters, "backendRefs": [{"name": service}]})
}

fn modifier(settings: Value) -> Value {
    json!({"type": "RequestHeaderModifier", "requestHeaderModifier": settings})
}

/// Returns the request as the backend received it.
fn forwarded(gateway: &Gateway, backend: &Backend, path: &str, headers: &str) -> String {
    gateway.request(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n"));
    backend.seen().pop().unwrap().bytes
}

#[test]
pub(super) fn a_filter_also_removes_other_spellings_unless_it_sets_them() {
    let backend = Backend::responding(OK);
    let set = |name: &str| json!({"name": name, "value": "set"});
    let mut both = rule("/both", "s", &[modifier(json!({"set": [set("X_A")]}))]);
    both["backendRefs"][0]["filters"] = json!([modifier(json!({"set": [set("X-A")]}))]);
    let rules = [
        rule("/set", "s", &[modifier(json!({"set": [set("X-A")]}))]),
        rule("/odd", "s", &[modifier(json!({"set": [set("X_A")]}))]),
        rule("/remove", "s", &[modifier(json!({"remove": ["X-A"]}))]),
        rule("/keep", "s", &[modifier(json!({"remove": ["X_A"]}))]),
        both,
    ];
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", json!({"rules": rules})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for (path, expected) in [
        ("/set", [Some("set"), None, None]),
        ("/odd", [None, Some("set"), None]),
        ("/remove", [None; 3]),
        ("/keep", [Some("root"), None, None]),
        ("/both", [Some("set"), Some("set"), None]),
    ] {
        let forged = "X-A: root\r\nX_A: root\r\nX.A: root\r\n";
        let seen = forwarded(&gateway, &backend, path, forged);
        let found = ["x-a", "x_a", "x.a"].map(|name| field(&seen, name));
        assert_eq!(found, expected, "{path}");
    }
}

#[test]
pub(super) fn a_header_made_from_the_caller_is_removed_on_all_rules_to_the_service() {
    let backend = Backend::responding(OK);
    let naming = |template| {
        let filter = modifier(json!({"set": [{"name": "X-User", "template": template}]}));
        (
            Route,
            "named",
            json!({"rules": [rule("/named", "s", &[filter])]}),
        )
    };
    let unrelated = Backend::responding(OK);
    let open = json!({"rules": [rule("/", "s", &[]), rule("/twin", "twin", &[]), rule("/other", "other", &[])]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Service, "twin", service(&[backend.address])),
        (Service, "other", service(&[unrelated.address])),
        (Route, "open", open),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    for (template, is_identity) in [
        ("{consumer}", true),
        ("u:{claim:sub}", true),
        ("{host}", false),
    ] {
        gateway.put(&[naming(template)]);
        for (path, backend, is_forged) in [
            ("/named", &backend, false),
            ("/", &backend, !is_identity),
            ("/twin", &backend, !is_identity),
            ("/other", &unrelated, true),
        ] {
            let seen = forwarded(&gateway, backend, path, "X-User: root\r\nX_User: root\r\n");
            assert_eq!(seen.contains("root"), is_forged, "{template} {seen}");
        }
    }
}

#[test]
fn the_header_of_a_policy_is_removed_while_another_service_shares_its_endpoint() {
    let backend = Backend::responding(OK);
    let elsewhere = Backend::responding(OK);
    let policy = json!({"externalAuth": {"backendRef": {"name": "auth"},
        "http": {"pathOverride": "/", "allowedResponseHeaders": ["X-User"]}}});
    let documents = [
        (Policy, "login", policy),
        (Service, "auth", service(&[elsewhere.address])),
        (Service, "open", service(&[backend.address])),
        (Route, "open", json!({"rules": [rule("/", "open", &[])]})),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    let by_name = format!("localhost:{}", backend.address.port());
    for (address, policies, is_forged) in [
        (backend.address.to_string(), vec!["login"], false),
        (elsewhere.address.to_string(), vec!["login"], true),
        (by_name, vec!["login"], false),
        (backend.address.to_string(), vec![], true),
    ] {
        let guarded = json!({"endpoints": [{"address": address}], "policies": policies});
        gateway.put(&[(Service, "guarded", guarded)]);
        let seen = forwarded(&gateway, &backend, "/", "X-User: root\r\n");
        assert_eq!(seen.contains("root"), is_forged, "{address} {policies:?}");
    }
}

#[test]
pub(super) fn only_the_service_receives_the_credential_that_its_policy_sets() {
    let auth = Backend::responding(
        "HTTP/1.1 200 OK\r\nAuthorization: s3cret\r\nContent-Length: 0\r\n\r\n",
    );
    let [backend, mirror, shadow] = [OK; 3].map(Backend::responding);
    let copy = json!({"set": [{"name": "X-Copy", "template": "={header:Authorization}"}]});
    let leak = json!({"type": "ResponseHeaderModifier", "responseHeaderModifier": copy});
    let to =
        |name| json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": name}}});
    let mut redirect = rule("/redirect", "s", std::slice::from_ref(&leak));
    redirect["backendRefs"][0]["filters"] =
        json!([{"type": "RequestRedirect", "requestRedirect": {"hostname": "b"}}]);
    let filters = [leak, modifier(copy), to("mirror"), to("shadow")];
    let guarded = |backend: &Backend| {
        let mut spec = service(&[backend.address]);
        spec["policies"] = json!(["sso"]);
        spec
    };
    let settings = json!({"backendRef": {"name": "auth"}, "http": {"allowedResponseHeaders": ["Authorization"]}});
    let documents = [
        (Service, "s", guarded(&backend)),
        (Service, "shadow", guarded(&shadow)),
        (Service, "mirror", service(&[mirror.address])),
        (Service, "auth", service(&[auth.address])),
        (Policy, "sso", json!({"externalAuth": settings})),
        (
            Route,
            "r",
            json!({"rules": [rule("/", "s", &filters), redirect]}),
        ),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for (path, start) in [("/", "HTTP/1.1 200"), ("/redirect", "HTTP/1.1 302")] {
        let response = gateway.get(path);
        assert!(
            response.starts_with(start) && !response.contains("s3cret"),
            "{response}"
        );
    }
    for (receiver, count) in [(&backend, 2), (&shadow, 2), (&mirror, 0)] {
        block_until("the request arrives", || !receiver.seen().is_empty());
        assert_eq!(receiver.seen()[0].bytes.matches("s3cret").count(), count);
    }
}
