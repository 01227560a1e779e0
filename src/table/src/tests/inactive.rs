//! Tests that a route that loses a conflict does not leave its guarded requests to an open rule.

use std::sync::Arc;

use raftgate_model::{Kind, Operation, ResourceKey, State};
use serde_json::{Value, json};

use super::TestRequest;
use super::documents::{apply, get, grpc, name, put};
use crate::Snapshot;

/// Returns the route that serves the request, or the status of its refusal.
fn outcome(table: &Arc<Snapshot>, request: &TestRequest) -> String {
    let view = request.view();
    let explained = table.explain(&view).outcome;
    let Some(matched) = table.find(&view) else {
        return "404".to_owned();
    };
    assert_eq!(
        explained.unwrap().unservable.as_deref(),
        matched.rule.unservable()
    );
    match (matched.rule.unservable(), matched.bypass(&view)) {
        (Some(_), _) => "500".to_owned(),
        (None, Some(_)) => "400".to_owned(),
        (None, None) => matched.rule.route.to_string(),
    }
}

/// Applies each write to the previous table, and returns the outcomes of `requests` after each.
fn outcomes(writes: Vec<Vec<Operation>>, requests: &[TestRequest]) -> Vec<String> {
    let mut state = State::default();
    let mut table = Arc::new(Snapshot::empty());
    let after = |operations| {
        let old = state.clone();
        apply(&mut state, operations);
        table = Arc::new(table.updated(&old, &state));
        let [updated, rebuilt] = [&table, &Arc::new(Snapshot::build(&state))].map(|table| {
            Vec::from_iter(requests.iter().map(|request| outcome(table, request))).join(" ")
        });
        assert_eq!(updated, rebuilt);
        updated
    };
    writes.into_iter().map(after).collect()
}

fn basics() -> Vec<Operation> {
    vec![
        put(
            Kind::Policy,
            "login",
            &json!({"authentication": {"basic": {}}}),
        ),
        put(Kind::Policy, "gzip", &json!({"compression": {}})),
        put(Kind::Service, "s", &json!({})),
        put(Kind::Service, "vault", &json!({})),
    ]
}

fn route(hosts: &[&str], path: &str, service: &str, policies: &[&str]) -> Value {
    let rule = json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": service}]});
    json!({"hostnames": hosts, "policies": policies, "rules": [rule]})
}

fn calls(host: &str, policies: &[&str]) -> Value {
    json!({"hostnames": [host], "policies": policies, "rules": [{"backendRefs": [{"name": "s"}]}]})
}

#[test]
fn an_inactive_route_refuses_only_its_guarded_requests() {
    let both = ["shop.test", "api.test"];
    let mut first = basics();
    first.extend([
        put(Kind::GrpcRoute, "a-calls", &calls("other.test", &[])),
        put(Kind::Route, "open", &route(&both[..1], "/", "s", &[])),
        put(
            Kind::Route,
            "admin",
            &route(&both, "/admin", "s", &["login"]),
        ),
        put(Kind::Route, "docs", &route(&both, "/docs", "s", &["gzip"])),
        put(Kind::Route, "keys", &route(&both, "/keys", "vault", &[])),
    ]);
    let key = ResourceKey::new(Kind::GrpcRoute, name("a-calls"));
    let writes = vec![
        first,
        vec![put(Kind::GrpcRoute, "a-calls", &calls("api.test", &[]))],
        vec![put(Kind::Service, "vault", &json!({"policies": ["login"]}))],
        vec![Operation::Delete { key }],
    ];
    let requests = ["/admin/x", "/ADMIN/x", "/docs", "/keys"].map(|path| get("shop.test", path));
    assert_eq!(
        outcomes(writes, &requests),
        [
            "admin 400 docs keys",
            "500 400 open open",
            "500 400 open 500",
            "admin 400 docs keys"
        ]
    );
}

#[test]
fn a_guarded_grpc_route_keeps_its_calls_from_an_older_route() {
    let mut first = basics();
    first.push(put(
        Kind::Route,
        "web",
        &route(&["shop.test"], "/", "s", &[]),
    ));
    let writes = vec![
        first,
        vec![put(Kind::GrpcRoute, "calls", &calls("shop.test", &[]))],
        vec![put(
            Kind::GrpcRoute,
            "calls",
            &calls("shop.test", &["login"]),
        )],
    ];
    let requests = [grpc("shop.test", "/s/M"), get("shop.test", "/s/M")];
    assert_eq!(
        outcomes(writes, &requests),
        ["web web", "web web", "500 web"]
    );
}
