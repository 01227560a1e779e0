//! Tests that reads show only the scope, and that viewers see no credentials.

use super::*;

/// Creates resources of `shop`, and others whose names and values all contain `bank`.
async fn two_teams() -> Teams {
    let teams = Teams::new().await;
    let operations = [
        put_operation("Service", "shop-a", &shop_service(1)),
        put_operation("Route", "shop-a", &route_at("shop.example", "/a", "shop-a")),
        put_operation(
            "Service",
            "bank-a",
            &json!({"endpoints": ["bank.internal:80"]}),
        ),
    ];
    teams
        .ok(
            &teams.admin,
            "POST /v1/transactions",
            &json!({"operations": operations}),
        )
        .await;
    teams
        .put("routes/bank-fallback", &route("/fall", "shop-a"))
        .await;
    teams
        .put(
            "routes/bank-same",
            &route_at("shop.example", "/same", "bank-a"),
        )
        .await;
    teams
        .put("routes/bank-elsewhere", &json!({"listeners": ["bank"]}))
        .await;
    teams
        .put(
            "policies/bank-waf",
            &json!({"listeners": ["*"], "respond": {"body": "bank"}}),
        )
        .await;
    teams.put("discoveries/bank", &json!({"type": "DNS"})).await;
    teams.put("services/shopbank", &service(1)).await;
    teams
}

#[tokio::test]
async fn no_response_names_a_resource_outside_the_scope() {
    let teams = two_teams().await;
    let shop = teams.shop("editor").await;
    let explain = |path: &str| json!({"url": format!("http://shop.example{path}")});
    let nothing = json!({});
    for (call, body) in [
        ("GET /v1/routes", &nothing),
        ("GET /v1/services?prefix=b", &nothing),
        ("GET /v1/routes?hostname=shop.example", &nothing),
        ("GET /v1/services/shop-ank", &nothing),
        ("GET /v1/config", &nothing),
        ("GET /v1/revisions", &nothing),
        ("GET /v1/revisions?kind=Policy", &nothing),
        ("GET /v1/revisions/1", &nothing),
        ("GET /v1/revisions/0..7", &nothing),
        ("GET /v1/table", &nothing),
        ("GET /v1/registries", &nothing),
        ("POST /v1/explain", &explain("/a")),
        ("POST /v1/explain", &explain("/same")),
        ("POST /v1/explain", &explain("/fall")),
        ("POST /v1/explain", &explain("/nothing")),
        ("DELETE /v1/services/shop-a?dryRun", &nothing),
        ("DELETE /v1/services/shop-a?strict", &nothing),
        (
            "PUT /v1/config?prune&dryRun&kind=Service",
            &json!({"items": []}),
        ),
        (
            "PUT /v1/routes/shop-b?dryRun",
            &route_at("shop.example", "/same", "shop-a"),
        ),
        (
            "PUT /v1/routes/shop-b?dryRun",
            &route_at("shop.example", "/", "shop-ank"),
        ),
        (
            "PUT /v1/services/shop-ank/endpoints/1",
            &json!({"address": "10.4.2.1:80"}),
        ),
    ] {
        let of_admin = teams.call(&teams.admin, call, body).await;
        assert!(
            of_admin.text.contains("bank"),
            "{call} {body}: {of_admin:?}"
        );
        let of_team = teams.call(&shop, call, body).await;
        assert_eq!(of_team.status, of_admin.status, "{call}: {of_team:?}");
        assert!(
            !of_team.text.contains("bank"),
            "{call} {body}: {}",
            of_team.text
        );
    }
    let config = teams.ok(&shop, "GET /v1/config", &nothing).await;
    assert_eq!(names(&config["items"]), ["Route/shop-a", "Service/shop-a"]);
    let history = teams.ok(&shop, "GET /v1/revisions", &nothing).await;
    assert_eq!(history["items"].as_array().unwrap().len(), 1);
    assert_eq!(history["items"][0]["counts"]["created"], 2);
    for (call, body) in [
        ("GET /v1/services/bank-a", &nothing),
        ("GET /v1/services/absent", &nothing),
        ("GET /v1/services/bank-a/endpoints", &nothing),
        ("GET /v1/revisions/2", &nothing),
        (
            "POST /v1/explain",
            &json!({"url": "http://api.example/shop/../billing"}),
        ),
        (
            "POST /v1/explain",
            &json!({"url": "/", "headers": {"host": "billing.example"}}),
        ),
    ] {
        assert_problem(&teams.call(&shop, call, body).await, 403, "`scope.");
    }
    // A draining node ends each watch after its backlog.
    teams.api.phase.send_replace(Phase::Draining);
    let watch = teams
        .call(&shop, "GET /v1/watch?fromRevision=0", &nothing)
        .await;
    assert!(
        watch.text.contains("shop-a") && !watch.text.contains("bank"),
        "{watch:?}"
    );
}

#[tokio::test]
async fn a_viewer_sees_no_header_values_and_cannot_test_credentials() {
    let teams = Teams::new().await;
    let key = "a-key-that-is-long-enough-0123456789";
    let header = json!([{"name": "Authorization", "value": "s3cret"}]);
    let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": header}});
    let rule = json!({"filters": [filter], "backendRefs": ["shop-a"]});
    let guarded = json!({"hostnames": ["shop.example"], "policies": ["shop-p"], "rules": [rule]});
    teams.put("routes/shop-a", &guarded).await;
    teams
        .put(
            "services/shop-a",
            &json!({"healthCheck": {"active": {"headers": header}}}),
        )
        .await;
    teams
        .put(
            "policies/shop-p",
            &json!({"authentication": {"apiKey": {}}}),
        )
        .await;
    teams
        .put(
            "consumers/partner",
            &json!({"apiKeys": [{"name": "a", "key": key}]}),
        )
        .await;
    let viewer = teams.account("viewer", &json!({"role": "viewer"})).await;
    let editor = teams.account("editor", &json!({"role": "editor"})).await;
    let shop = teams.shop("editor").await;

    let request = json!({"url": "http://shop.example/", "headers": {"x-api-key": key}});
    for (token, verdict) in [
        (&viewer, "not checked"),
        (&shop, "not checked"),
        (&editor, "passes"),
    ] {
        let explained = teams.ok(token, "POST /v1/explain", &request).await;
        let found = explained["policies"][0]["verdict"].as_str().unwrap();
        assert!(found.starts_with(verdict), "{explained}");
    }
    let copy = teams.ok(&viewer, "GET /v1/config", &json!({})).await;
    assert_problem(
        &teams.call(&editor, "PUT /v1/config", &copy).await,
        422,
        "was hidden",
    );

    teams.api.phase.send_replace(Phase::Draining);
    for path in [
        "routes",
        "routes/shop-a",
        "services",
        "config",
        "revisions/1",
        "revisions/0..2",
        "watch?fromRevision=0",
    ] {
        let call = format!("GET /v1/{path}");
        let masked = teams.call(&viewer, &call, &json!({})).await.text;
        assert!(
            masked.contains("[hidden]") && !masked.contains("s3cret"),
            "{path}: {masked}"
        );
        assert!(
            teams
                .call(&editor, &call, &json!({}))
                .await
                .text
                .contains("s3cret"),
            "{path}"
        );
    }
}
