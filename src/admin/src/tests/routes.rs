//! Tests references between routes and services, and request explanations.

use serde_json::{Value, json};

use super::api::{Api, put_operation, route, service};

#[tokio::test]
async fn a_dangling_reference_is_a_warning() {
    let api = Api::open();
    let created = api.put("/v1/routes/shop", &route("/", "missing")).await;
    assert_eq!(created.status, 201, "{created:?}");
    assert!(
        created.body["warnings"][0]
            .as_str()
            .is_some_and(|warning| warning.contains("missing")),
        "{created:?}"
    );
    let mut mirrored = route("/m", "missing");
    mirrored["rules"][0]["filters"] =
        json!([{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "shadow"}}}]);
    let created = api.put("/v1/routes/mirrored", &mirrored).await;
    let place = "/rules/0/filters/0/requestMirror/backendRef: service \"shadow\" does not exist; \
                 nothing is mirrored";
    assert!(
        created.body["warnings"][1]
            .as_str()
            .is_some_and(|warning| warning.contains(place)),
        "{created:?}"
    );
    let operations = json!([
        put_operation("Route", "a", &route("/a", "new")),
        put_operation("Service", "new", &service(1))
    ]);
    let both = api
        .send(
            "POST /v1/transactions",
            &[],
            json!({"operations": operations}).to_string(),
        )
        .await;
    assert_eq!(
        (both.status, &both.body["warnings"]),
        (200, &json!([])),
        "{both:?}"
    );
}

#[tokio::test]
async fn a_service_over_tls_needs_a_level_and_its_certificate() {
    let api = Api::open();
    let spec = json!({
        "endpoints": [{"address": "10.0.0.1:443"}], "protocol": "https",
        "tls": {"hostname": "orders.internal", "clientCertificate": "gateway", "insecureSkipVerify": true},
    });
    let created = api.put("/v1/services/orders", &spec).await;
    let warnings = created.body["warnings"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let has_warning = |part: &str| {
        warnings
            .iter()
            .any(|warning| warning.to_string().contains(part))
    };
    assert_eq!((created.status, warnings.len()), (201, 2), "{created:?}");
    assert!(
        has_warning("/tls/insecureSkipVerify: endpoint certificates are not verified"),
        "{created:?}"
    );
    assert!(
        has_warning("/tls/clientCertificate: certificate \\\"gateway\\\" does not exist"),
        "{created:?}"
    );

    api.put("/v1/routes/shop", &route("/", "orders")).await;
    let request = json!({"method": "GET", "url": "http://a.example/"}).to_string();
    let found = api.send("POST /v1/explain", &[], request).await;
    let backend = &found.body["backends"][0];
    assert_eq!(backend["protocol"], "https", "{found:?}");
    assert_eq!(
        backend["clientCertificate"],
        json!({"name": "gateway", "served": false}),
        "{found:?}"
    );
}

#[tokio::test]
async fn a_grpc_route_is_a_resource_like_any_other() {
    let api = Api::open();
    let spec = json!({"hostnames": ["a.com"], "rules": [{
        "matches": [{"method": {"service": "shop.Orders", "method": "Get"}}], "backendRefs": [{"name": "orders"}]}]});
    let put = json!({"operations": [put_operation("GRPCRoute", "calls", &spec),
        put_operation("Service", "orders", &service(1))]});
    let transaction = ("POST /v1/transactions?dryRun=true", put.to_string());
    let dry = api.send(transaction.0, &[], transaction.1.clone()).await;
    assert_eq!(dry.status, 200, "{dry:?}");

    let created = api.put("/v1/grpcroutes/calls", &spec).await;
    assert_eq!(
        (created.status, &created.body["results"][0]["kind"]),
        (201, &json!("GRPCRoute")),
        "{created:?}"
    );
    let warning = created.body["warnings"][0].as_str().unwrap_or_default();
    assert!(
        warning.contains("\"orders\" does not exist") && warning.contains("UNAVAILABLE"),
        "{created:?}"
    );
    let changed = api
        .send("POST /v1/transactions", &[], put.to_string())
        .await;
    let warning = "GRPCRoute \"calls\": /operations/0/spec/rules/0/backendRefs/0: service \
                   \"orders\" uses HTTP/1.1, which does not support gRPC: its share of requests \
                   gets UNAVAILABLE";
    assert_eq!(
        (changed.status, &changed.body["warnings"]),
        (200, &json!([warning])),
        "{changed:?}"
    );
    let again = api.put("/v1/grpcroutes/calls", &spec).await;
    assert!(
        again.text.contains("which does not support gRPC"),
        "the service is now stored: {again:?}"
    );
    let list = api.get("/v1/grpcroutes?hostname=a.com").await;
    assert_eq!(
        (list.status, &list.body["items"][0]["spec"]),
        (200, &spec),
        "{list:?}"
    );

    let explain = |host: &str, path: &str, content_type: &str| {
        let url = format!("http://{host}{path}");
        json!({"url": url, "method": "POST", "headers": {"content-type": content_type}}).to_string()
    };
    for (host, path, content_type, outcome, is_grpc) in [
        (
            "a.com",
            "/shop.Orders/Get",
            "application/grpc",
            json!("GRPCRoute"),
            true,
        ),
        (
            "a.com",
            "/shop.Orders/List",
            "application/grpc",
            Value::Null,
            true,
        ),
        (
            "a.com",
            "/shop.Orders/Get",
            "application/json",
            Value::Null,
            false,
        ),
        (
            "b.com",
            "/shop.Orders/Get",
            "application/grpc",
            Value::Null,
            true,
        ),
    ] {
        let reported = api
            .send("POST /v1/explain", &[], explain(host, path, content_type))
            .await;
        assert_eq!(
            (&reported.body["outcome"]["kind"], &reported.body["grpc"]),
            (&outcome, &json!(is_grpc)),
            "{reported:?}"
        );
    }

    // The route conflicts with an older route for the same host, and the table reports the
    // conflict.
    assert_eq!(
        api.put("/v1/routes/web", &route("/", "orders"))
            .await
            .status,
        201
    );
    let table = api.get("/v1/table").await;
    assert_eq!(
        (&table.body["routes"], &table.body["notCompiledCount"]),
        (&json!(1), &json!(1)),
        "{table:?}"
    );
    assert_eq!(
        table.body["listeners"],
        json!(["public", "inner"]),
        "{table:?}"
    );
    let waiting = &table.body["notCompiled"][0];
    assert_eq!(
        (&waiting["kind"], &waiting["name"]),
        (&json!("Route"), &json!("web")),
        "{table:?}"
    );
    assert!(
        waiting["reason"]
            .as_str()
            .is_some_and(|reason| reason.contains("GRPCRoute \"calls\"")),
        "{table:?}"
    );
    let config = api.get("/v1/config").await;
    let kinds: Vec<&Value> = config.body["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|item| &item["kind"])
        .collect();
    assert_eq!(kinds, ["Route", "Service", "GRPCRoute"]);
    assert_eq!(
        api.send("DELETE /v1/grpcroutes/calls", &[], "")
            .await
            .status,
        200
    );
    assert_eq!(api.get("/v1/table").await.body["notCompiled"], json!([]));
}

#[tokio::test]
async fn a_route_to_a_listener_of_other_nodes_is_kept_and_reported() {
    let api = Api::open();
    let mut spec = route("/", "none");
    for (listeners, reported) in [
        (json!(["nolist"]), 1),
        (json!(["public"]), 0),
        (json!(["public", "nolist"]), 1),
    ] {
        spec["listeners"] = listeners;
        let written = api.put("/v1/routes/bound", &spec).await;
        let is_warned = |response: &Value| {
            response["warnings"]
                .to_string()
                .contains("/listeners: listener \\\"nolist\\\" does not exist")
        };
        assert_eq!(is_warned(&written.body), reported == 1, "{written:?}");
        let operations = json!({"operations": [put_operation("Route", "bound", &spec)]});
        let items = json!({"items": [{"kind": "Route", "name": "bound", "spec": spec}]});
        for (call, body) in [
            ("POST /v1/transactions", operations),
            ("PUT /v1/config", items),
        ] {
            let response = api.send(call, &[], body.to_string()).await;
            assert_eq!(
                (response.status, is_warned(&response.body)),
                (200, reported == 1),
                "{call}: {response:?}"
            );
        }
        let revision = written.body["revision"].to_string();
        let table = api
            .send(
                "GET /v1/table",
                &[("raftgate-min-revision", revision.as_str())],
                "",
            )
            .await
            .body;
        assert_eq!(table["notCompiledCount"], reported, "{table}");
        assert_eq!(
            table["notCompiled"]
                .to_string()
                .contains("listener \\\"nolist\\\" does not exist"),
            reported == 1,
            "{table}"
        );
    }
}

#[tokio::test]
async fn a_request_is_explained_by_the_live_table() {
    let api = Api::open();
    api.put("/v1/services/a", &service(1)).await;
    api.put("/v1/routes/shop", &route("/shop", "a")).await;
    let explain = |url: &str| {
        api.send(
            "POST /v1/explain",
            &[],
            json!({"method": "GET", "url": url}).to_string(),
        )
    };
    let found = explain("http://any.example/shop/cart?x=1").await;
    assert_eq!(
        (found.status, &found.body["outcome"]["route"]),
        (200, &json!("shop")),
        "{found:?}"
    );
    assert_eq!(
        found.body["backends"][0]["endpoints"][0]["address"],
        "127.0.0.1:1"
    );
    assert_eq!(found.body["backends"][0]["redirects"], false);
    assert_eq!(found.header("raftgate-revision"), Some("2"));
    let missed = explain("/other").await;
    assert_eq!(
        (missed.status, &missed.body["outcome"]),
        (200, &Value::Null)
    );
    assert_eq!(missed.body["refused"], Value::Null);
    let found = api
        .send(
            "POST /v1/explain",
            &[],
            json!({"method": "PURGE", "url": "/shop"}).to_string(),
        )
        .await;
    assert_eq!(
        (&found.body["refused"], &found.body["outcome"]["route"]),
        (&Value::Null, &json!("shop"))
    );
    for (method, status) in [("Purge", 501), ("get", 501), ("CONNECT", 405)] {
        let question = json!({"method": method, "url": "/shop"});
        let refused = api
            .send("POST /v1/explain", &[], question.to_string())
            .await;
        assert_eq!(
            (refused.status, &refused.body["refused"]["status"]),
            (200, &json!(status)),
            "{refused:?}"
        );
        let reported = [
            &refused.body["outcome"],
            &refused.body["candidates"],
            &refused.body["backends"],
        ];
        assert_eq!(
            reported,
            [&Value::Null, &json!([]), &json!([])],
            "{refused:?}"
        );
    }
    // Past revisions can be explained, but future ones cannot.
    api.put("/v1/routes/shop", &route("/store", "a")).await;
    let at = |revision: u64| {
        let question = json!({"url": "/shop/cart", "revision": revision});
        api.send("POST /v1/explain", &[], question.to_string())
    };
    for (revision, expected) in [(1, Value::Null), (2, json!("shop")), (3, Value::Null)] {
        let past = at(revision).await;
        let route = past.body["outcome"]
            .get("route")
            .cloned()
            .unwrap_or_default();
        assert_eq!(
            (past.status, &past.body["revision"], &route),
            (200, &json!(revision), &expected),
            "{past:?}"
        );
        assert_eq!(
            past.header("raftgate-revision"),
            Some(revision.to_string().as_str())
        );
    }
    assert_eq!(at(4).await.status, 404);
    let bad = api.send("POST /v1/explain", &[], "{\"uri\":\"/\"}").await;
    assert_eq!((bad.status, bad.body.get("outcome")), (422, None));
}
