//! Tests the error responses to invalid writes and reads.

use serde_json::{Value, json};

use super::api::{Api, put_operation, route, service};
use crate::protocol::body::BODY_BYTES_MAX;

/// The call, headers and body, followed by the expected status and a substring of the problem.
type Row<'a> = (&'a str, &'a [(&'a str, &'a str)], String, u16, &'a str);

#[tokio::test]
async fn invalid_writes_are_explained_and_change_nothing() {
    let api = Api::open();
    assert_eq!(api.put("/v1/services/a", &service(1)).await.status, 201);
    let spec = service(2).to_string();
    let good_route = route("/", "a").to_string();
    let long = format!("PUT /v1/services/{}", "x".repeat(254));
    let many: Vec<Value> = (0..10_001)
        .map(|n| put_operation("Service", &format!("s{n}"), &service(1)))
        .collect();
    let many = json!({"operations": many}).to_string();
    let bulky: Vec<Value> = (0..30)
        .map(|n| put_operation("Route", &format!("r{n}"), &bulky_route()))
        .collect();
    let bulky = json!({"operations": bulky}).to_string();
    let huge = "x".repeat(BODY_BYTES_MAX + 1);
    let duplicate = json!({"operations": [put_operation("Service", "b", &service(1)),
        put_operation("Service", "b", &service(2))]});
    let unknown = json!({"operations": [
        put_operation("Service", "b", &service(1)),
        put_operation("Route", "c", &json!({"rules": [{"matchs": []}]})),
    ]});
    let delete_missing = json!({"operations": [{"op": "delete", "kind": "Route", "name": "none"}]});
    let stale = json!({"preconditions": [{"kind": "Service", "name": "a", "revision": 9}],
        "operations": [put_operation("Service", "a", &service(3))]});
    let not_served = json!({"operations": [put_operation("Pod", "p", &json!({}))]});
    let twice = json!({"items": [{"kind": "Service", "name": "s", "spec": service(1)},
        {"kind": "Service", "name": "s", "spec": service(1)}]});
    let bad_item = json!({"items": [{"kind": "Service", "name": "s", "spec": {"endpoint": []}}]});
    let double_match =
        json!({"rules": [{"matches": [{"method": "GET", "method2": 1}]}]}).to_string();
    let none: &[(&str, &str)] = &[];
    let rows: Vec<Row<'_>> = vec![
        (
            "PUT /v1/services/a",
            none,
            "{\"endpoints\":\n [".to_owned(),
            400,
            "line 2 column",
        ),
        (
            "PUT /v1/services/a",
            none,
            "{\"endpoints\":[],\"endpoints\":[]}".to_owned(),
            400,
            "duplicate key",
        ),
        (
            "PUT /v1/services/a",
            none,
            "{\"endpoint\":[]}".to_owned(),
            422,
            "/endpoint",
        ),
        ("PUT /v1/services/a", none, "[]".to_owned(), 422, "object"),
        (
            "PUT /v1/services/a",
            none,
            "{\"endpoints\":[{\"address\":\"nowhere\"}]}".to_owned(),
            422,
            "/endpoints/0/address",
        ),
        (
            "PUT /v1/services/a",
            none,
            "{\"endpoints\":[{\"address\":1}]}".to_owned(),
            422,
            "/endpoints/0/address",
        ),
        (
            "PUT /v1/services/a",
            none,
            "{\"endpoints\":[],\"loadBalancing\":{\"policy\":\"Random\"}}".to_owned(),
            422,
            "valid values are LeastOpen",
        ),
        (
            "PUT /v1/routes/a",
            none,
            route("orders", "a").to_string(),
            422,
            "/rules/0/matches/0/path/value",
        ),
        (
            "PUT /v1/routes/a",
            none,
            double_match,
            422,
            "/rules/0/matches/0/method2",
        ),
        (&long, none, spec.clone(), 422, "253"),
        ("PUT /v1/services/UPPER", none, spec.clone(), 422, "'U'"),
        ("PUT /v1/services/%ff", none, spec.clone(), 400, "UTF-8"),
        ("PUT /v1/services/a", none, huge.clone(), 413, "limit"),
        ("POST /v1/transactions", none, many, 413, "10001 operations"),
        ("POST /v1/transactions", none, bulky, 413, "bytes"),
        ("POST /v1/transactions", none, huge, 413, "limit"),
        (
            "POST /v1/transactions",
            none,
            duplicate.to_string(),
            422,
            "/operations/1",
        ),
        (
            "POST /v1/transactions",
            none,
            unknown.to_string(),
            422,
            "/operations/1/spec/rules/0/matchs",
        ),
        (
            "POST /v1/transactions",
            none,
            delete_missing.to_string(),
            404,
            "/operations/0",
        ),
        (
            "POST /v1/transactions",
            none,
            stale.to_string(),
            412,
            "\"presentRevision\":1",
        ),
        (
            "POST /v1/transactions",
            none,
            not_served.to_string(),
            422,
            "/operations/0/kind",
        ),
        (
            "POST /v1/transactions",
            &[("if-match", "\"1\"")],
            stale.to_string(),
            400,
            "if-match",
        ),
        (
            "PUT /v1/services/a",
            &[("if-match", "\"9\"")],
            spec.clone(),
            412,
            "\"presentRevision\":1",
        ),
        (
            "PUT /v1/services/b",
            &[("if-match", "\"9\"")],
            spec.clone(),
            412,
            "\"presentRevision\":null",
        ),
        (
            "PUT /v1/services/b",
            &[("if-match", "*")],
            spec.clone(),
            412,
            "does not exist",
        ),
        (
            "PUT /v1/services/a",
            &[("if-none-match", "*")],
            spec.clone(),
            412,
            "\"presentRevision\":1",
        ),
        (
            "DELETE /v1/services/a",
            &[("if-match", "\"9\"")],
            String::new(),
            412,
            "\"presentRevision\":1",
        ),
        (
            "PUT /v1/services/a",
            &[("if-match", "1")],
            spec.clone(),
            400,
            "if-match",
        ),
        (
            "PUT /v1/services/a",
            &[("raftgate-timeout", "1h")],
            spec.clone(),
            400,
            "raftgate-timeout",
        ),
        (
            "PUT /v1/services/a",
            &[("raftgate-min-revision", "x")],
            spec.clone(),
            400,
            "raftgate-min-revision",
        ),
        (
            "PUT /v1/services/a",
            &[("raftgate-cluster", "c2")],
            spec.clone(),
            409,
            "c2",
        ),
        (
            "PUT /v1/services/a",
            &[("idempotency-key", "")],
            spec.clone(),
            400,
            "idempotency-key",
        ),
        (
            "PUT /v1/services/a",
            &[("content-type", "text/plain")],
            spec.clone(),
            415,
            "text/plain",
        ),
        (
            "PUT /v1/services/a?dryrun=true",
            none,
            spec.clone(),
            400,
            "dryrun",
        ),
        (
            "PUT /v1/services/a?dryRun=maybe",
            none,
            spec.clone(),
            400,
            "maybe",
        ),
        (
            "PUT /v1/services/a?wait=forever",
            none,
            spec.clone(),
            400,
            "forever",
        ),
        ("DELETE /v1/services/none", none, String::new(), 404, "none"),
        (
            "POST /v1/services",
            none,
            spec.clone(),
            405,
            "POST /v1/services",
        ),
        ("PUT /v1/nothing/a", none, spec.clone(), 404, "nothing"),
        (
            "POST /v1/rollback",
            none,
            "{}".to_owned(),
            422,
            "/toRevision: expected a revision",
        ),
        (
            "POST /v1/rollback",
            none,
            "{\"toRevision\":1,\"to\":1}".to_owned(),
            422,
            "/to: unknown field",
        ),
        (
            "POST /v1/rollback",
            none,
            "{\"toRevision\":2}".to_owned(),
            404,
            "there is no revision 2 yet; the latest revision is 1",
        ),
        (
            "POST /v1/rollback",
            &[("if-match", "\"7\"")],
            "{\"toRevision\":0}".to_owned(),
            412,
            "\"presentRevision\":1",
        ),
        (
            "POST /v1/cluster/members",
            none,
            "{}".to_owned(),
            422,
            "/peerAddress: this field is required",
        ),
        (
            "POST /v1/cluster/members",
            none,
            "{\"peerAddress\":\"h\"}".to_owned(),
            422,
            "\\\"h\\\" is not host:port",
        ),
        (
            "POST /v1/cluster/members",
            none,
            "{\"peerAddress\":\"h:1\",\"id\":0}".to_owned(),
            422,
            "/id: expected a member id",
        ),
        (
            "POST /v1/cluster/members",
            none,
            "{\"peerAddress\":\"h:2\"}".to_owned(),
            422,
            "belongs to a cluster already",
        ),
        (
            "PATCH /v1/cluster/members/2",
            none,
            "{\"role\":\"leader\"}".to_owned(),
            422,
            "/role: expected",
        ),
        (
            "PATCH /v1/cluster/members/3",
            none,
            "{\"role\":\"voter\"}".to_owned(),
            409,
            "node 3 does not answer",
        ),
        (
            "PATCH /v1/cluster/members/02",
            none,
            "{\"role\":\"voter\"}".to_owned(),
            404,
            "is not a member id",
        ),
        (
            "DELETE /v1/cluster/members/9",
            none,
            String::new(),
            404,
            "node 9 is not a member",
        ),
        (
            "DELETE /v1/cluster/members/2?now=1",
            none,
            String::new(),
            400,
            "now",
        ),
        (
            "POST /v1/cluster/feature-level",
            none,
            "{\"level\":-1}".to_owned(),
            422,
            "/level: expected a non-negative integer",
        ),
        (
            "POST /v1/cluster/feature-level",
            none,
            "{\"level\":7}".to_owned(),
            422,
            "supports feature levels up to 0, not 7",
        ),
        (
            "POST /v1/cluster/leader",
            none,
            "{\"id\":\"2\"}".to_owned(),
            422,
            "/id: expected a member id",
        ),
        (
            "PUT /v1/services/nobody/endpoints/1",
            none,
            "{\"address\":\"a:1\"}".to_owned(),
            404,
            "create the service first",
        ),
        (
            "PUT /v1/services/a/endpoints/1",
            none,
            "{}".to_owned(),
            422,
            "is required",
        ),
        ("PUT /v1/config", none, twice.to_string(), 422, "/items/1"),
        (
            "PUT /v1/config",
            none,
            bad_item.to_string(),
            422,
            "Service \\\"s\\\"",
        ),
        (
            "PUT /v1/config",
            &[("content-type", "application/yaml")],
            "items: [".to_owned(),
            400,
            "YAML",
        ),
        (
            "PUT /v1/config?prune=true",
            &[("content-type", "application/yaml")],
            String::new(),
            422,
            "no document",
        ),
        (
            "PUT /v1/config?prune=true",
            &[("content-type", "application/yaml")],
            "---\n# cut off\n".to_owned(),
            422,
            "no document",
        ),
        (
            "PUT /v1/config",
            &[("content-type", "text/csv")],
            String::new(),
            415,
            "text/csv",
        ),
        (
            "PUT /v1/config?prun=true",
            none,
            "{\"items\":[]}".to_owned(),
            400,
            "prun",
        ),
        (
            "PUT /v1/config",
            &[("if-match", "\"7\"")],
            "{\"items\":[]}".to_owned(),
            412,
            "\"presentRevision\":1",
        ),
        (
            "PUT /v1/routes/a",
            &[("raftgate-min-revision", "2"), ("raftgate-timeout", "5ms")],
            good_route,
            503,
            "revision 1",
        ),
    ];
    for (call, headers, body, status, part) in rows {
        let response = api.send(call, headers, body).await;
        let call = &call[..call.len().min(60)];
        assert_eq!(response.status, status, "{call} {part}: {}", response.text);
        assert!(
            response.text.contains(part),
            "{call}: {part} not in {}",
            response.text
        );
        assert_eq!(
            response.header("content-type"),
            Some("application/problem+json"),
            "{call} {part}"
        );
        assert_eq!(response.body["status"], status, "{call}");
        assert_eq!(
            response.body["outcome"], "notApplied",
            "{call} {part}: {}",
            response.text
        );
        assert_eq!(
            response.header("raftgate-revision"),
            Some("1"),
            "{call} {part}"
        );
        assert_eq!(
            response.header("retry-after").is_some(),
            status == 503,
            "{call} {part}"
        );
    }
    assert_eq!(api.revision(), 1);
    assert_eq!(api.get("/v1/services/a").await.body["spec"], service(1));
}

/// Returns a valid spec that is larger than 150 kB.
fn bulky_route() -> Value {
    let hostnames: Vec<String> = (0..16)
        .map(|n| format!("{}{n}.example", "x".repeat(50)))
        .collect();
    let value = "v".repeat(4000);
    let set: Vec<Value> = (0..15)
        .map(|n| json!({"name": format!("x-{n}"), "value": value}))
        .collect();
    let filters = json!([{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": set}}]);
    let rule = |n: usize| {
        json!({"matches": [{"path": {"type": "Exact", "value": format!("/{n}")}}],
        "filters": filters})
    };
    json!({"hostnames": hostnames, "rules": [rule(0), rule(1), rule(2)]})
}

#[tokio::test]
async fn invalid_reads_are_explained() {
    let api = Api::open();
    for (call, status, part) in [
        ("GET /v1/routes/none", 404, "none"),
        ("GET /v1/routes?limit=0", 400, "limit"),
        ("GET /v1/routes?hostnam=a", 400, "hostnam"),
        ("GET /v1/services?hostname=a", 400, "hostname"),
        ("GET /v1/routes?continue=%2F", 400, "continue"),
        ("GET /v1/routes?continue=zzz", 400, "continue"),
        ("GET /v1/routes?consistency=stale", 400, "stale"),
        ("GET /v1/unknown", 404, "/v1/unknown"),
        ("GET /v2", 404, "/v2"),
        ("GET /v1/revisions?continue=x", 400, "continue"),
        ("GET /v1/revisions/x", 400, "/v1/revisions/N"),
        ("GET /v1/revisions/1..", 400, "/v1/revisions/A..B"),
        ("GET /v1/revisions/+1", 400, "/v1/revisions/A..B"),
        ("GET /v1/revisions/%ff", 400, "UTF-8"),
        (
            "GET /v1/revisions/0",
            404,
            "revision 0 is the empty configuration",
        ),
        (
            "GET /v1/revisions/1",
            404,
            "there is no revision 1 yet; the latest revision is 0",
        ),
        ("GET /v1/revisions/1..0", 404, "there is no revision 1 yet"),
        ("GET /v1/backup?kind=Route", 400, "kind"),
        ("GET /v1/watch?fromRevision=x", 400, "fromRevision"),
        (
            "GET /v1/watch?kind=Pod",
            400,
            "must be one of Route, Service, GRPCRoute, Certificate, Discovery, Policy, Consumer, \
             ACMEIssuer, Listener, TCPRoute, TLSRoute, UDPRoute, not",
        ),
        ("GET /v1/traffic?range=2h", 400, "5m, 1h or 24h"),
        ("GET /v1/traffic?node=9", 404, "node 9 is not a member"),
        ("GET /v1/tail?status=5", 400, "a class such as 5xx"),
        ("GET /v1/tail?minDuration=3", 400, "such as 250ms"),
        ("GET /v1/search?uses=orders", 400, "KIND/NAME"),
        ("GET /v1/search?continue=x", 400, "continue"),
        ("GET /v1/routes/none/path", 404, "does not exist"),
    ] {
        let response = api.send(call, &[], "").await;
        assert_eq!(response.status, status, "{call}: {}", response.text);
        assert!(response.text.contains(part), "{call}: {}", response.text);
        assert_eq!(
            response.header("content-type"),
            Some("application/problem+json"),
            "{call}"
        );
        assert_eq!(response.header("raftgate-revision"), Some("0"), "{call}");
        assert!(response.body.get("outcome").is_none(), "{call}");
    }
}
