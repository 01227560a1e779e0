//! Tests that build tables from documents: compilation, errors and explanations.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method};
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, Revision, State, Timestamp,
    Transaction,
};
use serde_json::{Value, json};

use super::{TestRequest, matched_rule};
use crate::{CANDIDATES_MAX, CLOSEST_MAX, Live, Snapshot};

pub(super) fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub(crate) fn apply(state: &mut State, operations: Vec<Operation>) {
    let body = CommandBody::Transaction(Transaction {
        operations,
        ..Transaction::default()
    });
    state.apply(&Command {
        proposed_at: Timestamp(1),
        actor: "test".to_owned(),
        body,
    });
}

pub(super) fn put_bytes(kind: Kind, resource: &str, spec: &[u8]) -> Operation {
    Operation::Put {
        key: ResourceKey::new(kind, name(resource)),
        spec: Bytes::copy_from_slice(spec),
    }
}

pub(crate) fn put(kind: Kind, resource: &str, spec: &Value) -> Operation {
    put_bytes(kind, resource, spec.to_string().as_bytes())
}

fn state_of(operations: Vec<Operation>) -> State {
    let mut state = State::default();
    operations
        .into_iter()
        .for_each(|operation| apply(&mut state, vec![operation]));
    state
}

pub(super) fn get(host: &str, path: &str) -> TestRequest {
    TestRequest {
        listener: "default".to_owned(),
        host: host.to_owned(),
        path: path.to_owned(),
        query: None,
        method: Method::GET,
        headers: HeaderMap::new(),
    }
}

pub(super) fn grpc(host: &str, path: &str) -> TestRequest {
    let mut request = TestRequest {
        method: Method::POST,
        ..get(host, path)
    };
    request.add_header("content-type", "application/grpc");
    request
}

/// Builds a `GRPCRoute` document for one method.
pub(super) fn call(backend: &str, service: &str, method: &str) -> Value {
    json!({"rules": [{"matches": [{"method": {"service": service, "method": method}}],
        "backendRefs": [{"name": backend}]}]})
}

pub(super) fn to(service: &str, path_type: &str, path: &str) -> Value {
    json!({"rules": [{"matches": [{"path": {"type": path_type, "value": path}}], "backendRefs": [{"name": service}]}]})
}

pub(super) fn service(address: &str) -> Value {
    json!({"endpoints": [{"address": address}]})
}

#[test]
fn a_request_keeps_the_revision_that_it_matched() {
    let mut state = state_of(vec![
        put(Kind::Service, "users", &service("127.0.0.1:1")),
        put(
            Kind::Route,
            "users",
            &to("users", "PathTemplate", "/users/{id}"),
        ),
    ]);
    let live = Live::new();
    live.store(Arc::new(Snapshot::build(&state)));
    let found = live.load().find(&get("h", "/users/7").view()).unwrap();
    assert_eq!(found.captures().get("id"), Some("7"));
    let before = state.clone();
    let gone = |kind| Operation::Delete {
        key: ResourceKey::new(kind, name("users")),
    };
    apply(&mut state, vec![gone(Kind::Route), gone(Kind::Service)]);
    live.store(Arc::new(live.load().updated(&before, &state)));
    assert!(live.load().find(&get("h", "/users/7").view()).is_none());
    assert!(live.load().service(&name("users")).is_none());
    let kept = found
        .snapshot
        .service(&found.rule.rule.backend_refs[0].name)
        .unwrap();
    assert_eq!(
        (kept.id.created_revision, found.snapshot.revision),
        (Revision(1), Revision(2))
    );
}

#[test]
fn a_recreated_service_has_a_new_identity() {
    let mut state = state_of(vec![put(Kind::Service, "s", &service("127.0.0.1:1"))]);
    let first = Snapshot::build(&state);
    let before = state.clone();
    apply(
        &mut state,
        vec![put(Kind::Service, "s", &service("127.0.0.1:2"))],
    );
    let changed = first.updated(&before, &state);
    assert_eq!(
        first.service(&name("s")).unwrap().id,
        changed.service(&name("s")).unwrap().id
    );
    let before = state.clone();
    apply(
        &mut state,
        vec![Operation::Delete {
            key: ResourceKey::new(Kind::Service, name("s")),
        }],
    );
    apply(
        &mut state,
        vec![put(Kind::Service, "s", &service("127.0.0.1:2"))],
    );
    let again = changed.updated(&before, &state);
    assert_ne!(
        changed.service(&name("s")).unwrap().id,
        again.service(&name("s")).unwrap().id
    );
}

#[test]
fn watchers_are_notified_after_the_table_is_published() {
    let live = Live::new();
    let mut published = live.published();
    assert_eq!(published.borrow_and_update().revision, Revision::ZERO);
    assert_eq!(live.load().published_at(), None);
    let state = state_of(vec![put(Kind::Service, "s", &service("127.0.0.1:1"))]);
    live.store(Arc::new(Snapshot::build(&state)));
    assert!(published.has_changed().unwrap());
    assert_eq!(*published.borrow_and_update(), live.load().identity());
    assert_eq!(
        (live.load().revision, live.load().digest),
        (state.revision(), state.digest())
    );
    assert!(live.load().published_at().is_some());
}

#[test]
fn an_invalid_route_is_reported_and_refuses_its_requests() {
    let later = json!({
        "hostnames": ["a.com"],
        "rules": [
            {"matches": [{"path": {"type": "Exact", "value": "/x"}, "method": "GET"}], "ofALaterVersion": true},
            {"matches": [{"path": {"type": "OfALaterVersion", "value": "/y"}}]},
        ],
    });
    let state = state_of(vec![
        put(Kind::Route, "later", &later),
        put(Kind::Route, "under", &to("s", "PathPrefix", "/")),
    ]);
    let snapshot = Arc::new(Snapshot::build(&state));
    assert_eq!(
        matched_rule(&snapshot, &get("a.com", "/other")),
        "later/1/0",
        "the rule's paths are unknown, so it matches every path"
    );
    assert_eq!(matched_rule(&snapshot, &get("b.com", "/x")), "under/0/0");
    let found = snapshot.find(&get("a.com", "/x").view()).unwrap();
    let reason = found.rule.unservable().unwrap();
    assert!(reason.contains("ofALaterVersion"), "{reason}");
    assert!(found.rule.rule.backend_refs.is_empty());
    assert_eq!(
        snapshot.reason_not_compiled(&ResourceKey::new(Kind::Route, name("later"))),
        Some(reason)
    );
    assert_eq!(snapshot.counts().not_compiled, 1);
}

#[test]
fn a_rule_with_unreadable_matches_precedes_all_rules_of_its_hosts() {
    let later = json!({"hostnames": ["a.com"], "rules": [{"matches": "of a later version"}]});
    let mut known = to("s", "Exact", "/x");
    known["hostnames"] = json!(["a.com", "b.com"]);
    let state = state_of(vec![
        put(Kind::Route, "known", &known),
        put(Kind::Route, "later", &later),
    ]);
    let snapshot = Arc::new(Snapshot::build(&state));
    assert_eq!(matched_rule(&snapshot, &get("a.com", "/x")), "later/0/0");
    assert_eq!(matched_rule(&snapshot, &get("b.com", "/x")), "known/0/0");
}

#[test]
fn every_unreadable_document_is_reported() {
    let state = state_of(vec![
        put_bytes(Kind::Route, "text", b"not json"),
        put(
            Kind::Route,
            "hosts",
            &json!({"hostnames": {"of": "a later version"}, "rules": [{}]}),
        ),
        put(Kind::Service, "service", &json!({"endpoints": 7})),
        put(Kind::Unknown(99), "thing", &json!({})),
    ]);
    let snapshot = Arc::new(Snapshot::build(&state));
    assert_eq!(matched_rule(&snapshot, &get("a.com", "/")), "hosts/0/0");
    let reported: Vec<String> = snapshot
        .not_compiled()
        .map(|(key, _)| key.name.to_string())
        .collect();
    assert_eq!(reported, ["hosts", "text", "service", "thing"]);
    assert!(
        snapshot
            .not_compiled()
            .all(|(_, reason)| !reason.is_empty())
    );
    assert_eq!(
        (snapshot.counts().routes, snapshot.counts().services),
        (1, 0)
    );
}

#[test]
fn dangling_references_are_named_once() {
    let state = state_of(vec![put(Kind::Service, "here", &service("127.0.0.1:1"))]);
    let document = json!({"rules": [
        {"backendRefs": [{"name": "z"}, {"name": "here"}],
         "filters": [{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "shadow"}}},
                     {"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "here"}}}]},
        {"matches": [{"path": {"value": "/x"}}], "backendRefs": [{"name": "a"}, {"name": "z"}]},
    ]});
    let spec = raftgate_model::spec::parse_route(&document).unwrap().spec;
    assert_eq!(
        Snapshot::build(&state).dangling(&spec),
        [name("a"), name("shadow"), name("z")]
    );
}

#[test]
fn an_explanation_lists_skipped_candidates_with_reasons() {
    let mut narrow = to("s", "Exact", "/x");
    narrow["rules"][0]["matches"][0]["method"] = json!("POST");
    narrow["rules"][0]["name"] = json!("write");
    let state = state_of(vec![
        put(Kind::Route, "narrow", &narrow),
        put(Kind::Route, "wide", &to("s", "PathPrefix", "/x")),
        put(Kind::Route, "wider", &to("s", "PathPrefix", "/")),
    ]);
    let snapshot = Snapshot::build(&state);
    let explained = serde_json::to_value(snapshot.explain(&get("a.com", "/x").view())).unwrap();
    assert_eq!(explained["revision"], 3);
    assert_eq!(explained["outcome"]["route"], "wide");
    assert_eq!(explained["hostLevels"], json!(["*"]));
    let actual = [
        ("narrow", json!("method")),
        ("wide", Value::Null),
        ("wider", json!("precedence")),
    ];
    for (candidate, (route, condition)) in explained["candidates"]
        .as_array()
        .unwrap()
        .iter()
        .zip(actual)
    {
        assert_eq!(
            (&candidate["route"], &candidate["passedOver"]["condition"]),
            (&json!(route), &condition)
        );
    }
    assert_eq!(explained["candidates"][0]["ruleName"], "write");
    let state = state_of(vec![put(Kind::Route, "narrow", &narrow)]);
    let explained =
        serde_json::to_value(Snapshot::build(&state).explain(&get("a.com", "/y").view())).unwrap();
    assert_eq!(explained["outcome"], Value::Null);
    assert_eq!(
        explained["candidates"][0]["passedOver"]["condition"],
        "path"
    );
    assert!(
        explained["unmatched"]
            .as_str()
            .is_some_and(|sentence| sentence.starts_with("host matched, no path matched"))
    );
}

#[test]
fn an_explanation_reports_truncation() {
    let explained = |count: usize, path: &str| {
        let mut rule = to("s", "PathPrefix", "/x")["rules"][0].clone();
        let values = (0..count).map(|value| {
            rule["matches"][0]["headers"] = json!([{"name": "x", "value": value.to_string()}]);
            json!({"rules": [rule.clone()]})
        });
        let routes = values
            .enumerate()
            .map(|(index, route)| put(Kind::Route, &format!("r{index}"), &route));
        let actual =
            Snapshot::build(&state_of(routes.collect())).explain(&get("a.com", path).view());
        (actual.candidates.len(), actual.truncated)
    };
    for (path, max) in [("/x", CANDIDATES_MAX), ("/y", CLOSEST_MAX)] {
        assert_eq!(explained(max, path), (max, false), "{path}");
        assert_eq!(explained(max + 1, path), (max, true), "{path}");
    }
}

#[test]
fn an_invalid_grpc_route_keeps_its_readable_matches() {
    let mut later = call("s", "a.B", "C");
    later["hostnames"] = json!(["a.com"]);
    later["rules"][0]["ofALaterVersion"] = json!(true);
    let state = state_of(vec![put(Kind::GrpcRoute, "later", &later)]);
    let snapshot = Arc::new(Snapshot::build(&state));
    let found = snapshot.find(&grpc("a.com", "/a.B/C").view()).unwrap();
    assert_eq!(found.rule.kind(), Kind::GrpcRoute);
    assert!(
        found
            .rule
            .unservable()
            .is_some_and(|reason| reason.contains("ofALaterVersion"))
    );
    for other in [
        grpc("a.com", "/a.B/D"),
        grpc("b.com", "/a.B/C"),
        get("a.com", "/a.B/C"),
    ] {
        assert_eq!(matched_rule(&snapshot, &other), "404");
    }
    assert!(
        snapshot
            .reason_not_compiled(&ResourceKey::new(Kind::GrpcRoute, name("later")))
            .is_some()
    );
}

#[test]
fn a_conflicting_route_is_reported_and_activates_when_the_conflict_ends() {
    let mut of_host = call("s", "a.B", "C");
    of_host["hostnames"] = json!(["x.a.com"]);
    let mut state = state_of(vec![
        put(Kind::Route, "web", &to("s", "PathPrefix", "/")),
        put(Kind::GrpcRoute, "calls", &of_host),
    ]);
    let mut snapshot = Arc::new(Snapshot::build(&state));
    let key = ResourceKey::new(Kind::GrpcRoute, name("calls"));
    let actual: Vec<_> = snapshot.waiting().collect();
    assert_eq!(actual[0].0, key);
    let reason = &actual[0].1;
    assert!(
        reason.starts_with("Route \"web\" is older, or first by name, and has hostname \"*\""),
        "{reason}"
    );
    assert_eq!(
        (
            snapshot.counts().routes,
            snapshot.counts().not_compiled,
            actual.len()
        ),
        (1, 1, 1)
    );
    assert_eq!(
        matched_rule(&snapshot, &grpc("x.a.com", "/a.B/C")),
        "web/0/0"
    );

    // A change to the HTTP route that keeps its hostnames takes effect, and the gRPC route stays
    // inactive.
    let mut change = |operation: Operation| {
        let before = state.clone();
        apply(&mut state, vec![operation]);
        snapshot = Arc::new(snapshot.updated(&before, &state));
        Arc::clone(&snapshot)
    };
    let narrower = change(put(Kind::Route, "web", &to("s", "PathPrefix", "/web")));
    assert_eq!(
        (
            matched_rule(&narrower, &get("x.a.com", "/web")),
            narrower.waiting().count()
        ),
        ("web/0/0".to_owned(), 1)
    );
    assert_eq!(matched_rule(&narrower, &get("x.a.com", "/")), "404");
    // The gRPC route also stays inactive when it is the route that changes.
    of_host["rules"][0]["matches"][0]["method"]["method"] = json!("D");
    assert_eq!(
        change(put(Kind::GrpcRoute, "calls", &of_host))
            .waiting()
            .count(),
        1
    );
    // With different hostnames, both routes are active. When the overlap returns, the HTTP route is
    // still the older one.
    let mut elsewhere = to("s", "PathPrefix", "/");
    elsewhere["hostnames"] = json!(["y.a.com"]);
    let both = change(put(Kind::Route, "web", &elsewhere));
    assert_eq!(matched_rule(&both, &grpc("x.a.com", "/a.B/D")), "calls/0/0");
    assert_eq!(
        (
            matched_rule(&both, &get("y.a.com", "/")),
            both.counts().not_compiled
        ),
        ("web/0/0".to_owned(), 0)
    );
    assert_eq!(
        change(put(Kind::Route, "web", &to("s", "PathPrefix", "/")))
            .waiting()
            .count(),
        1
    );
    let alone = change(Operation::Delete {
        key: ResourceKey::new(Kind::Route, name("web")),
    });
    assert_eq!(
        (
            matched_rule(&alone, &grpc("x.a.com", "/a.B/D")),
            alone.waiting().count()
        ),
        ("calls/0/0".to_owned(), 0)
    );
}

#[test]
fn an_explanation_reports_a_non_grpc_request() {
    let state = state_of(vec![put(Kind::GrpcRoute, "calls", &call("s", "a.B", "C"))]);
    let explained =
        serde_json::to_value(Snapshot::build(&state).explain(&get("h", "/a.B/C").view())).unwrap();
    let candidate = &explained["candidates"][0];
    assert_eq!(
        (&candidate["kind"], &candidate["passedOver"]["condition"]),
        (&json!("GRPCRoute"), &json!("grpc"))
    );
    assert_eq!(explained["outcome"], Value::Null);
}

#[test]
fn unreadable_listeners_policies_and_stream_routes_keep_their_places() {
    let state = state_of(vec![
        put(
            Kind::Listener,
            "admin",
            &json!({"port": 443, "hostname": "a.com", "tls": {"later": 1},
                "trustedProxies": ["10.0.0.0/8"], "proxyProtocol": true}),
        ),
        put(
            Kind::Policy,
            "office",
            &json!({"listeners": ["public"], "later": 1}),
        ),
        put(
            Kind::Policy,
            "packing",
            &json!({"listeners": ["public"], "compression": 1}),
        ),
        put(
            Kind::Service,
            "s",
            &json!({"policies": ["office"], "later": 1}),
        ),
        put(
            Kind::TlsRoute,
            "vault",
            &json!({"hostnames": ["a.com"], "later": 1}),
        ),
    ]);
    let snapshot = Snapshot::build(&state);
    assert_eq!(snapshot.counts().not_compiled, 5);
    assert_eq!(snapshot.check(&state, None, 10), Ok(None));
    let (closed, listener) = snapshot.listener_resources().get_min().unwrap();
    assert_eq!(closed.as_str(), "admin:closed");
    assert!(
        listener.spec.role.is_named
            && listener.spec.role.stream.is_some()
            && listener.spec.proxy_protocol
    );
    let office = &snapshot.policy(&name("office")).unwrap().spec;
    assert_eq!(office.respond.as_ref().unwrap().status_code, 500);
    assert!(snapshot.policy(&name("packing")).is_none());
    assert!(
        !snapshot
            .service(&name("s"))
            .unwrap()
            .spec
            .policies
            .is_empty()
    );
    let vault = snapshot
        .stream_claimants(Kind::TlsRoute, "a.com")
        .next()
        .unwrap();
    assert!(vault.rule.backend_refs.is_empty());
    let emptied = snapshot.updated(&state, &state_of(Vec::new()));
    assert!(emptied.listener_resources().is_empty());
}
