//! Tests that the OpenAPI document describes every call, and that every call has a test.

use std::collections::BTreeSet;

use http::{HeaderMap, HeaderValue, Method, header};
use itertools::Itertools as _;
use raftgate_api::openapi::{Location, Right, document};
use raftgate_model::access::token_id;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::{Kind, Name};

use super::certificates::{TestCertificate, raise};
use super::conformance::{Checker, STRICT};
use super::*;
use crate::calls::descriptions;

/// Returns a valid spec. Kinds that have no required fields need no entry.
fn example(kind: Kind) -> Value {
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "a"}}});
    let examples = json!({
        "Route": {"policies": ["a"], "rules": [{"backendRefs": [{"name": "a"}], "filters": [mirror]}]},
        "GRPCRoute": {"hostnames": ["grpc.example"], "rules": [{"backendRefs": [{"name": "a"}]}]},
        "Service": service(9001),
        "Certificate": TestCertificate::new(&["a.example"]).spec(),
        "Discovery": {"type": "Consul", "addresses": ["http://127.0.0.1:8500"], "token": "t0ken"},
        "ACMEIssuer": {"server": "https://ca.example/dir", "agreeToTerms": true, "routes": {}},
        "Policy": {"addresses": {"deny": ["192.0.2.0/24"]}},
        "Consumer": {"apiKeys": [{"name": "a", "key": "a-key-that-is-long-enough-0123456789"}]},
        "Listener": {"port": 5000, "protocol": "TCP"},
        "TCPRoute": {"listeners": ["a"], "rules": [{"backendRefs": [{"name": "a"}]}]},
        "TLSRoute": {"rules": [{"backendRefs": [{"name": "a"}]}]},
        "UDPRoute": {"listeners": ["b"], "rules": [{"backendRefs": [{"name": "a"}]}]},
    });
    examples.get(kind.as_str()).cloned().unwrap_or(json!({}))
}

#[tokio::test]
async fn every_described_response_of_every_call_occurs() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    let any_tag = [("if-none-match", "*")];
    for kind in Kind::ALL {
        let path = format!("/v1/{}/a", kind.plural());
        let spec = example(kind);
        let created = api.put(&path, &spec).await;
        assert_eq!(created.status, 201, "{created:?}");
        api.send(&format!("DELETE {path}?dryRun"), &[], "").await;
        api.put(&format!("{path}?wait=live"), &spec).await;
        api.get(&path).await;
        api.get(&format!("/v1/{}", kind.plural())).await;
        api.send(&format!("GET {path}"), &any_tag, "").await;
    }
    let tried = async |call: &str, body: Value, action: &str| {
        let started = api
            .send(&format!("{call}?trial=1h"), &[], body.to_string())
            .await;
        let path = format!(
            "/v1/trials/{}",
            started.body["trial"]["id"].as_str().unwrap()
        );
        api.get(&path).await;
        api.send(&format!("POST {path}/{action}"), &[], "").await;
        api.get("/v1/trials").await;
    };
    let registration = json!({"address": "127.0.0.1:9002"});
    let operations = [put_operation("Service", "b", &service(1))];
    for (call, body) in [
        (
            "PUT /v1/certificates/b",
            json!({"acme": {"issuer": "a", "hosts": ["b.example"]}}),
        ),
        (
            "PUT /v1/policies/b",
            json!({"listeners": ["x"], "access": {"allow": [{"methods": ["PROPFND"]}]},
                "authentication": {"oidc": {"issuer": "https://login.test", "clientId": "a"}}}),
        ),
        (
            "POST /v1/logouts?wait=live",
            json!({"policy": "b", "subject": "ada"}),
        ),
        (
            "POST /v1/blocks",
            json!({"addresses": ["192.0.2.0/24"], "for": "1h"}),
        ),
        ("GET /v1/blocks", json!(null)),
        ("POST /v1/unblocks", json!({"addresses": ["192.0.2.0/24"]})),
        ("GET /v1/callers?by=consumer", json!(null)),
        ("GET /v1/open-requests", json!(null)),
        ("GET /v1/policies/b/report", json!(null)),
        ("POST /v1/purges", json!({"route": "a", "prefix": "/a"})),
        (
            "POST /v1/dismissals",
            json!({"revision": 1, "expectedShare": 0.5}),
        ),
        ("DELETE /v1/policies/b?dryRun=true&impact=1h", json!(null)),
        ("POST /v1/renewals", json!({"name": "b"})),
        ("POST /v1/acme-accounts", json!({"issuer": "a"})),
        ("POST /v1/explain", json!({"url": "http://a.example/"})),
        ("PUT /v1/services/a/endpoints/1", registration.clone()),
        ("PUT /v1/services/a/marks/all", json!({"for": "5s"})),
        (
            "POST /v1/drains",
            json!({"endpoints": [{"service": "a", "address": "127.0.0.1:9002"}]}),
        ),
        (
            "POST /v1/services/a/probes",
            json!({"addresses": ["127.0.0.1:9002"]}),
        ),
        ("GET /v1/services/a/drains", Value::Null),
        ("DELETE /v1/services/a/marks/all", Value::Null),
        ("GET /v1/revisions/1/live", Value::Null),
        ("GET /v1/advice", Value::Null),
        ("GET /v1/exposure", Value::Null),
        ("GET /v1/probes", Value::Null),
        ("GET /v1/usage", Value::Null),
        ("POST /v1/usage/resets", json!({"caller": "a"})),
        ("GET /v1/services/a/users", Value::Null),
        (
            "POST /v1/advice/dismissals",
            json!({"rule": "unknown-method", "kind": "Policy", "name": "b"}),
        ),
        ("PUT /v1/services/a/endpoints/1?wait=live", registration),
        ("POST /v1/transactions", json!({"operations": operations})),
        ("PUT /v1/config", api.get("/v1/config").await.body),
        (
            "POST /v1/rollback?allowGuardLoss=true",
            json!({"toRevision": Kind::ALL.len()}),
        ),
        ("POST /v1/cluster/members", json!({"peerAddress": "h:1"})),
        ("PATCH /v1/cluster/members/4", json!({"role": "voter"})),
        (
            "PUT /v1/cluster/members/4/address",
            json!({"peerAddress": "h:2"}),
        ),
        ("POST /v1/cluster/leader", json!({"id": 4})),
        ("POST /v1/cluster/feature-level", json!({"level": 0})),
        #[cfg(feature = "next-format")]
        ("PUT /v1/note", json!({"text": "a"})),
    ] {
        api.send(call, &[], body.to_string()).await;
    }
    for kind in Kind::ALL.into_iter().filter(|kind| kind.can_be_tried()) {
        let path = format!("/v1/{}/tried", kind.plural());
        tried(&format!("PUT {path}"), example(kind), "promote").await;
        tried(&format!("DELETE {path}"), json!(null), "abort").await;
    }
    let item = json!({"kind": "Service", "name": "c", "spec": service(1)});
    let operations = [put_operation("Service", "c", &service(1))];
    for (call, body) in [
        ("POST /v1/transactions", json!({"operations": operations})),
        ("PUT /v1/config", json!({"items": [item]})),
        (
            "POST /v1/rollback",
            json!({"revert": api.cluster.state().revision()}),
        ),
    ] {
        tried(call, body, "abort").await;
    }
    for call in [
        "GET /v1/services/a/endpoints",
        "DELETE /v1/services/a/endpoints/1",
        "DELETE /v1/cluster/members/4",
        "GET /v1/revisions",
        "GET /v1/revisions/1",
        "GET /v1/revisions/1/verdict",
        "GET /v1/revisions/0..7",
        "GET /v1/backup",
        "GET /v1/certificate-states",
        "GET /v1/domains/grpc.example",
        "GET /v1/registries",
        "GET /v1/status",
        "GET /v1/traffic",
        "GET /v1/audit",
        "GET /v1/errors",
        "GET /v1/requests",
        "GET /v1/consumers/a/use",
        "GET /v1/ports",
        "GET /v1/kinds",
        "GET /v1/search",
        "GET /v1/routes/a/path",
        "GET /v1/routes/a/cache",
        "GET /v1/grpcroutes/a/path",
        "GET /v1/cluster",
        "GET /v1/table",
        "GET /v1/table/publications",
        "GET /metrics",
        "GET /livez",
        "GET /readyz",
        "GET /readyz/control",
        "GET /readyz/voter",
        "GET /openapi.json",
        "GET /schema.json",
    ] {
        api.fetch(call, &[], "").await;
    }
    api.send("GET /v1/config", &any_tag, "").await;
    // A draining node is not ready, and ends each watch after its backlog.
    api.phase.send_replace(Phase::Draining);
    for path in [
        "/readyz",
        "/readyz/control",
        "/readyz/voter",
        "/v1/watch?fromRevision=0",
        "/v1/tail",
    ] {
        api.get(path).await;
    }

    let teams = super::access::Teams::new().await;
    let token = teams.account("a", &json!({"role": "viewer"})).await;
    let token = format!("/v1/accounts/a/tokens/{}", token_id(&token).unwrap());
    for call in [
        "GET /v1/whoami",
        "GET /v1/access",
        "GET /v1/accounts",
        "GET /v1/accounts/a",
        &format!("GET {token}"),
        &format!("DELETE {token}"),
        "DELETE /v1/accounts/a",
    ] {
        teams.ok(&teams.admin, call, &json!({})).await;
    }
    let with_accounts = teams.api.seen.lock().unwrap().clone();
    api.seen.lock().unwrap().extend(with_accounts);
    let of_upkeep = super::upkeep::make_each_call()
        .await
        .seen
        .lock()
        .unwrap()
        .clone();
    api.seen
        .lock()
        .unwrap()
        .extend(of_upkeep.into_iter().filter(|(_, status)| *status < 400));

    let mut described = BTreeSet::new();
    for call in descriptions() {
        assert!(!call.replies.is_empty(), "{} has no response", call.id);
        described.extend(
            call.replies
                .iter()
                .map(|reply| (call.id.clone(), reply.status)),
        );
    }
    assert_eq!(
        described,
        *api.seen.lock().unwrap(),
        "described and tested responses differ"
    );
}

#[tokio::test]
async fn the_checker_rejects_undescribed_fields_statuses_headers_and_calls() {
    let api = Api::open();
    api.put("/v1/services/a", &service(1)).await;
    let read = api.get("/v1/services/a").await;
    let path = "/v1/services/{name}";
    let check = |checker: &Checker, status, headers: &HeaderMap, body: &Value| {
        checker.check(
            &Method::GET,
            path,
            status,
            headers,
            body.to_string().as_bytes(),
        )
    };
    assert_eq!(check(&STRICT, 200, &read.headers, &read.body), Ok(()));

    let published = Checker::new(api.get("/openapi.json").await.body);
    for pointer in ["", "/spec", "/spec/endpoints/0"] {
        let mut body = read.body.clone();
        body.pointer_mut(pointer).unwrap()["later"] = json!(1);
        let error = check(&STRICT, 200, &read.headers, &body).unwrap_err();
        assert!(error.contains("later"), "{error}");
        assert_eq!(check(&published, 200, &read.headers, &body), Ok(()));
    }

    let error = check(&STRICT, 202, &read.headers, &read.body).unwrap_err();
    assert_eq!(error, "status 202 is not described");
    let mut headers = read.headers.clone();
    headers.insert(header::LOCATION, HeaderValue::from_static("/"));
    let error = check(&STRICT, 200, &headers, &read.body).unwrap_err();
    assert_eq!(error, "header location is not described");
    let error = STRICT
        .check(&Method::POST, path, 200, &read.headers, b"{}")
        .unwrap_err();
    assert_eq!(error, "an undescribed call returned 200");
}

#[tokio::test]
async fn a_token_for_endpoints_in_the_file_may_call_nothing_else() {
    let tokens = [("registrar".to_owned(), "s3cret".to_owned())];
    let callers = Callers::new(tokens, false).restrict("registrar", vec![Name::new("a").unwrap()]);
    let api = Api::new(callers);
    let token = [("authorization", "Bearer s3cret")];
    for call in descriptions() {
        let line = format!("{} {}", call.method, filled(&call.path, "a"));
        let anonymous = api.send(&line, &[], "").await;
        assert_eq!(
            anonymous.status == 401,
            call.right != Right::Public,
            "{line}"
        );
        let registrar = api.send(&line, &token, "").await;
        let is_allowed = matches!(call.right, Right::Public | Right::Identity)
            || line.contains("/endpoints")
            || call.path == "/v1/drains";
        assert_eq!(registrar.status != 403, is_allowed, "{line}");
    }
}

#[tokio::test]
async fn a_path_that_is_not_utf8_is_a_problem() {
    let api = Api::open();
    for call in descriptions().iter().filter(|call| call.path.contains('{')) {
        let line = format!("{} {}", call.method, filled(&call.path, "%ff"));
        let response = api.send(&line, &[], "").await;
        assert_eq!(response.body["status"], 400, "{line}");
    }
}

/// Replaces each parameter of a path with `value`.
pub(super) fn filled(path: &str, value: &str) -> String {
    let segment = |segment| {
        if str::starts_with(segment, '{') {
            value
        } else {
            segment
        }
    };
    path.split('/').map(segment).join("/")
}

#[test]
fn names_are_unique_and_everything_has_a_description() {
    let calls = descriptions();
    assert!(calls.iter().map(|call| &call.id).all_unique());
    for call in &calls {
        let in_path = call
            .path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let described = call
            .parameters
            .iter()
            .filter(|one| one.location == Location::Path);
        assert!(in_path.eq(described.map(|one| one.name)), "{}", call.id);
        assert!(
            call.parameters.iter().map(|one| one.name).all_unique(),
            "{}",
            call.id
        );
    }
    for (name, schema) in document(&calls)["components"]["schemas"]
        .as_object()
        .unwrap()
    {
        assert!(schema["description"].is_string(), "{name}");
        for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
            assert!(schema["description"].is_string(), "{name}.{field}");
        }
    }
}
