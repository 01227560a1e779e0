//! Tests the reports of holes and losses, in the responses of writes and in `status`.

use super::*;

fn rule(path: &str, policies: &[&str]) -> Value {
    let mut spec = route_at("shop.example", path, "shop-a");
    if path.contains('{') {
        spec["rules"][0]["matches"][0]["path"]["type"] = json!("PathTemplate");
    }
    spec["policies"] = json!(policies);
    spec
}

async fn guarded() -> Teams {
    let teams = Teams::new().await;
    teams.put("services/shop-a", &shop_service(1)).await;
    teams
        .put(
            "policies/bank-keys",
            &json!({"authentication": {"apiKey": {}}}),
        )
        .await;
    teams
        .put("routes/bank-a", &rule("/users/bank", &["bank-keys"]))
        .await;
    teams
}

async fn notices(teams: &Teams, token: &str) -> Vec<Value> {
    let status = teams.ok(token, "GET /v1/status", &Value::Null).await;
    let problems = status["problems"].as_array().unwrap().iter();
    problems
        .filter(|problem| problem["name"] == "RaftgateGuardSkipped")
        .cloned()
        .collect()
}

/// Stores a route with a hole, as an undo can.
async fn restore_hole(teams: &Teams) -> Value {
    let open = rule("/users/{id}", &[]);
    let mut stated = open.clone();
    stated["rules"][0]["bypasses"] = json!(["bank-keys"]);
    teams.put("routes/shop-a", &stated).await;
    let operations = [
        json!({"op": "delete", "kind": "Route", "name": "bank-a"}),
        put_operation("Route", "shop-a", &open),
    ];
    let body = json!({"operations": operations});
    let call = "POST /v1/transactions?allowGuardLoss=true";
    let revision = &teams.ok(&teams.admin, call, &body).await["revision"];
    let earlier = revision.as_u64().unwrap() - 1;
    let back = json!({"toRevision": earlier, "resources": [{"kind": "Route", "name": "bank-a"}]});
    teams.ok(&teams.admin, "POST /v1/rollback", &back).await
}

#[tokio::test]
async fn a_stored_hole_is_a_problem_until_it_is_dismissed() {
    let teams = guarded().await;
    let admin = &teams.admin;
    let restored = restore_hole(&teams).await;
    assert!(
        restored["warnings"]
            .to_string()
            .contains("/users/bank` reaches")
    );
    let mut open = rule("/users/{id}", &[]);
    open["rules"][0]["timeouts"] = json!({"request": "5s"});
    let revision = teams.put("routes/shop-a?strict=true", &open).await;
    let found = notices(&teams, admin).await;
    assert!(
        found.len() == 1 && found[0]["severity"] == "warning" && found[0]["dismissal"] == revision,
        "{found:?}"
    );
    teams
        .ok(admin, "POST /v1/dismissals", &json!({"revision": revision}))
        .await;
    assert!(notices(&teams, admin).await.is_empty());
}

#[tokio::test]
async fn a_loss_is_reported_without_traffic_until_it_is_undone() {
    let teams = guarded().await;
    let admin = &teams.admin;
    assert!(notices(&teams, admin).await.is_empty());
    let result = teams
        .ok(
            admin,
            "PUT /v1/routes/bank-a?strict=true&allowGuardLoss=true",
            &rule("/users/bank", &[]),
        )
        .await;
    assert!(
        result["lostGuards"][0]
            .as_str()
            .unwrap()
            .contains("bank-keys")
    );
    assert_eq!(
        notices(&teams, admin).await[0]["revision"],
        result["revision"]
    );
    let undone = teams
        .ok(
            admin,
            "POST /v1/rollback",
            &json!({"revert": result["revision"]}),
        )
        .await;
    assert!(notices(&teams, admin).await.is_empty());
    let again = teams
        .ok(
            admin,
            "POST /v1/rollback?dryRun=true",
            &json!({"revert": undone["revision"]}),
        )
        .await;
    assert_eq!(again["lostGuards"], result["lostGuards"]);
}

#[tokio::test]
async fn a_team_learns_nothing_about_the_rule_that_it_opens() {
    let teams = guarded().await;
    let shop = teams.shop("editor").await;
    let refused = teams
        .call(&shop, "PUT /v1/routes/shop-a", &rule("/users/{id}", &[]))
        .await;
    assert_eq!(refused.status, 422);
    restore_hole(&teams).await;
    for text in [
        refused.text,
        json!(notices(&teams, &shop).await).to_string(),
    ] {
        assert!(
            text.contains("without a policy") && !text.contains("bank"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_near_miss_is_a_note_and_explain_shows_the_place() {
    let teams = guarded().await;
    let admin = &teams.admin;
    let mut site = rule("/", &[]);
    let rewrite = json!({"hostname": "inner", "path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/v2"}});
    site["rules"][0]["filters"] = json!([{"type": "URLRewrite", "urlRewrite": rewrite}]);
    teams.put("routes/site", &site).await;
    let result = teams
        .ok(
            admin,
            "PUT /v1/routes/admin?strict=true",
            &rule("/admin/{*rest}", &["bank-keys"]),
        )
        .await;
    assert!(result["notes"][0].as_str().unwrap().contains("appliesTo"));
    let staff = json!({"listeners": ["*"], "appliesTo": {"paths": ["/v2/a"]}, "authentication": {"apiKey": {}}});
    teams.put("policies/staff", &staff).await;
    for (path, verdict) in [("/a", "refuses"), ("/b", "outside `appliesTo`")] {
        let report = teams
            .ok(
                admin,
                "POST /v1/explain",
                &json!({"url": format!("http://shop.example{path}")}),
            )
            .await;
        assert!(report["policies"].to_string().contains(verdict), "{report}");
        assert_eq!(report["backends"][0]["host"], "inner");
        assert_eq!(report["backends"][0]["path"], format!("/v2{path}"));
    }
}

#[tokio::test]
async fn the_findings_of_a_team_name_nothing_of_another() {
    let teams = guarded().await;
    let shop = teams.shop("editor").await;
    teams.put("services/shoq-b", &shop_service(2)).await;
    restore_hole(&teams).await;
    let calls =
        json!({"hostnames": ["shop.example"], "rules": [{"backendRefs": [{"name": "shop-b"}]}]});
    for (call, body, code) in [
        (
            "PUT /v1/routes/shop-a",
            rule("/users/{*rest}", &[]),
            "guard-hole",
        ),
        (
            "PUT /v1/routes/shop-b",
            rule("/users/bank", &[]),
            "route-shadowed",
        ),
        ("PUT /v1/grpcroutes/shop-c", calls, "route-inactive"),
        ("GET /v1/status", Value::Null, "not-served"),
        ("DELETE /v1/services/shop-a", Value::Null, "still-used"),
    ] {
        let text = teams.call(&shop, call, &body).await.text;
        assert!(
            text.contains(code) && !text.contains("bank") && !text.contains("shoq"),
            "{call}: {text}"
        );
    }
}
