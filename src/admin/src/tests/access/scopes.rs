//! Tests that each rule of a scope applies to every kind of write.

use raftgate_model::Kind;

use super::*;

/// Returns documents that exceed the scope of `shop`, each with a part of its refusal.
fn excesses() -> Vec<(&'static str, &'static str, Value, &'static str)> {
    let own = |rule: Value| json!({"hostnames": ["shop.example"], "rules": [rule]});
    let on_api = |path: Value| {
        json!({"hostnames": ["api.example"],
        "rules": [{"matches": [{"path": {"value": "/shop"}}, {"path": path}]}]})
    };
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": "billing"}});
    let off = json!({"type": "Policy", "policy": {"name": "login", "enabled": false}});
    let at = |address: &str| json!({"endpoints": ["10.4.2.1:80", address]});
    let from = |source: &str, name: &str| json!({"discovery": {"source": source, "service": name, "port": 80}});
    let jwt =
        |issuer: Value| json!({"authentication": {"jwt": [issuer]}, "intended": ["any-audience"]});
    let lacks_billing = "`scope.use` lacks \"Service/billing\"";
    let to_shared =
        |filter: Value| own(json!({"filters": [filter], "backendRefs": [{"name": "auth"}]}));
    let forged = json!({"set": [{"name": "X-Consumer", "value": "bank"}]});
    let rewrite = json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/admin"}});
    let past_guards = "the shared Service \"auth\"";
    vec![
        (
            "Policy",
            "shop-x",
            jwt(json!({"issuer": "https://login.example", "secret": "a".repeat(40)})),
            "rules of all teams",
        ),
        (
            "Policy",
            "shop-x",
            json!({"externalAuth": {"backendRef": "auth", "http": {"path": "/check"}}}),
            past_guards,
        ),
        (
            "Route",
            "shop-x",
            to_shared(json!({"type": "Policy", "policy": {"name": "shop-p"}})),
            past_guards,
        ),
        (
            "Route",
            "shop-x",
            to_shared(json!({"type": "RequestHeaderModifier", "requestHeaderModifier": forged})),
            past_guards,
        ),
        (
            "Route",
            "shop-x",
            to_shared(json!({"type": "URLRewrite", "urlRewrite": rewrite})),
            past_guards,
        ),
        (
            "Route",
            "shop-x",
            own(
                json!({"filters": [{"type": "RequestMirror", "requestMirror": {"backendRef": "auth"}}]}),
            ),
            past_guards,
        ),
        (
            "Route",
            "shop-x",
            own(
                json!({"filters": [{"type": "Policy", "policy": {"name": "shop-p", "enabled": false}}]}),
            ),
            "switch off",
        ),
        (
            "Route",
            "billing",
            route_at("shop.example", "/", "shop-a"),
            "`scope.prefixes`",
        ),
        (
            "Route",
            "shop-x",
            route("/admin", "shop-a"),
            "/hostnames: is required",
        ),
        (
            "Route",
            "shop-x",
            route_at("billing.example", "/pay/long", "shop-a"),
            "`scope.hostnames`",
        ),
        (
            "Route",
            "shop-x",
            route_at("*.example", "/", "shop-a"),
            "`scope.hostnames`",
        ),
        (
            "Route",
            "shop-x",
            route_at("myshop.example", "/", "shop-a"),
            "`scope.hostnames`",
        ),
        (
            "GRPCRoute",
            "shop-x",
            json!({"rules": [{}]}),
            "/hostnames: is required",
        ),
        (
            "GRPCRoute",
            "shop-x",
            json!({"hostnames": ["api.example"], "rules": [{"matches": [{"method": {"service": "shop"}}]}]}),
            "needs all of",
        ),
        (
            "Route",
            "shop-x",
            json!({"hostnames": ["api.example"]}),
            "\"api.example/\"",
        ),
        (
            "Route",
            "shop-x",
            on_api(json!({"value": "/shopping"})),
            "\"api.example/shopping\"",
        ),
        (
            "Route",
            "shop-x",
            on_api(json!({"type": "PathTemplate", "value": "/{team}/x"})),
            "`scope.hostnames`",
        ),
        (
            "Route",
            "shop-x",
            on_api(json!({"type": "RegularExpression", "value": "/shop/a|/billing"})),
            "an expression",
        ),
        (
            "Route",
            "shop-x",
            route_at("shop.example", "/", "billing"),
            lacks_billing,
        ),
        (
            "Route",
            "shop-x",
            own(json!({"backendRefs": [{"name": "billing", "weight": 0}]})),
            lacks_billing,
        ),
        (
            "Route",
            "shop-x",
            own(json!({"filters": [mirror]})),
            lacks_billing,
        ),
        (
            "Route",
            "shop-x",
            json!({"hostnames": ["shop.example"], "policies": ["billing"]}),
            "\"Policy/billing\"",
        ),
        (
            "Route",
            "shop-x",
            own(json!({"filters": [off]})),
            "switch off",
        ),
        (
            "Policy",
            "shop-x",
            json!({"listeners": ["*"], "compression": {}}),
            "/listeners/0",
        ),
        (
            "Policy",
            "shop-x",
            json!({"externalAuth": {"backendRef": "billing", "http": {"path": "/check"}}}),
            lacks_billing,
        ),
        (
            "Policy",
            "shop-x",
            json!({"access": {"allow": [{"consumers": ["bank"]}]}}),
            "\"Consumer/bank\"",
        ),
        (
            "Policy",
            "shop-x",
            jwt(json!({"issuer": "http://127.0.0.1:9081"})),
            "rules of all teams",
        ),
        (
            "Policy",
            "shop-x",
            jwt(json!({"issuer": "a", "jwksUrl": "http://127.0.0.1:9081/"})),
            "rules of all teams",
        ),
        (
            "Consumer",
            "shop-x",
            json!({"groups": ["billing"]}),
            "may write this kind",
        ),
        (
            "Discovery",
            "shop-x",
            json!({"type": "DNS"}),
            "may write this kind",
        ),
        (
            "Service",
            "shop-x",
            at("127.0.0.1:9000"),
            "`scope.networks`",
        ),
        (
            "Service",
            "shop-x",
            at("http://10.4.3.1:80"),
            "`scope.networks`",
        ),
        (
            "Service",
            "shop-x",
            at("10.4.2.1.example:80"),
            "`scope.networks`",
        ),
        (
            "Service",
            "shop-x",
            json!({"protocol": "https", "tls": {"clientCertificate": "bank"}}),
            "\"Certificate/bank\"",
        ),
        (
            "Service",
            "shop-x",
            from("nacos", "shop-a"),
            "Discovery/nacos/shop-a",
        ),
        (
            "Service",
            "shop-x",
            from("consul", "billing"),
            "Discovery/consul/billing",
        ),
        (
            "Service",
            "shop-x",
            from("consul", "shop-a.attacker.example"),
            "without dots",
        ),
        (
            "Service",
            "shop-x",
            from("consul", "shop-@@billing"),
            "Discovery/consul/",
        ),
        (
            "Service",
            "shop-x",
            from("dns", "shop-a"),
            "Discovery/dns/shop-a",
        ),
        (
            "Service",
            "shop-x.attacker.example",
            json!({"discovery": "consul"}),
            "without dots",
        ),
    ]
}

#[tokio::test]
async fn every_rule_applies_to_new_and_stored_documents_in_every_kind_of_write() {
    let teams = Teams::new().await;
    let shop = teams.shop("editor").await;
    let mut refusals = 0;
    for (kind, name, spec, part) in excesses() {
        let path = format!("{}/{name}", kind.parse::<Kind>().unwrap().plural());
        let mut refused = async |call: &str, body: Value| {
            let revision = teams.api.revision();
            let response = teams.call(&shop, call, &body).await;
            assert_problem(&response, 403, part);
            assert_eq!(teams.api.revision(), revision, "{call} {body}");
            refusals += 1;
        };
        let transaction = json!({"operations": [put_operation(kind, name, &spec)]});
        let upload = json!({"items": [item("Service", "shop-a", &shop_service(1)), item(kind, name, &spec)]});
        refused(&format!("PUT /v1/{path}"), spec.clone()).await;
        refused(&format!("PUT /v1/{path}?dryRun&strict"), spec.clone()).await;
        refused("POST /v1/transactions", transaction).await;
        refused("PUT /v1/config", upload).await;

        // An admin stores the document, and the team tries to remove it.
        let created = teams.put(&path, &spec).await;
        refused(&format!("DELETE /v1/{path}"), json!({})).await;
        refused(&format!("DELETE /v1/{path}?dryRun"), json!({})).await;
        refused("POST /v1/rollback", json!({"revert": created})).await;
        if name.starts_with("shop-") && !matches!(kind, "Consumer" | "Discovery") {
            refused("PUT /v1/config?prune", json!({"items": []})).await;
        }

        // The admin deletes it, and the team tries to bring it back.
        teams
            .ok(&teams.admin, &format!("DELETE /v1/{path}"), &json!({}))
            .await;
        refused("POST /v1/rollback", json!({"revert": created + 1})).await;
        let resources = [json!({"kind": kind, "name": name})];
        refused(
            "POST /v1/rollback",
            json!({"toRevision": created, "resources": resources}),
        )
        .await;
    }
    teams.put("services/last", &service(1)).await;
    let lines = teams
        .api
        .expect_audit(&json!({"call": "PUT /v1/services/last"}))
        .await;
    let is_refusal = |line: &&Value| line["status"] == 403 && line["refusal"].is_string();
    assert_eq!(lines.iter().filter(is_refusal).count(), refusals);
}

#[tokio::test]
async fn a_team_can_do_its_own_work() {
    let teams = Teams::new().await;
    let shop = teams.shop("editor").await;
    let mut shared = route_at("b.shop.example", "/", "auth");
    shared["policies"] = json!(["login"]);
    let mut guarded = route_at("a.shop.example", "/", "shop-a");
    guarded["policies"] = json!(["login", "shop-p"]);
    let template = json!({"type": "PathTemplate", "value": "/shop/{id}"});
    let items = [
        item(
            "Service",
            "shop-a",
            &json!({"endpoints": ["http://10.4.2.7:80"], "healthCheck": {"active": {"host": "a.example"}}}),
        ),
        item("Service", "shop-b", &json!({"discovery": "consul"})),
        item(
            "Service",
            "shop-db",
            &json!({"discovery": {"source": "dns", "service": "db.internal", "port": 1}}),
        ),
        item(
            "Policy",
            "shop-p",
            &json!({"authentication": {"apiKey": {}},
                "externalAuth": {"backendRef": "shop-a", "http": {"path": "/check"}}}),
        ),
        item("Route", "shop-a", &guarded),
        item("Route", "shop-shared", &shared),
        item(
            "Route",
            "shop-b",
            &json!({"hostnames": ["api.example", "shop.example"], "rules": [{"matches": [{"path": template}]}]}),
        ),
        item(
            "GRPCRoute",
            "shop-c",
            &json!({"hostnames": ["*.grpc.shop.example"], "rules": [{}]}),
        ),
    ];
    teams
        .ok(&shop, "PUT /v1/config?prune", &json!({"items": items}))
        .await;
    teams
        .ok(
            &shop,
            "PUT /v1/services/shop-a/endpoints/1",
            &json!({"address": "10.4.2.9:80"}),
        )
        .await;
    teams
        .ok(&shop, "DELETE /v1/routes/shop-a", &json!({}))
        .await;
    let undone = teams
        .ok(&shop, "POST /v1/rollback", &json!({"revert": 2}))
        .await;
    assert_eq!(names(&undone["results"]), ["Route/shop-a"]);
}

#[tokio::test]
async fn other_calls_stay_inside_the_scope() {
    let teams = Teams::new().await;
    let shop = teams.shop("editor").await;
    teams.put("services/billing", &service(1)).await;
    teams.put("services/shop-a", &shop_service(1)).await;
    let foreign = json!({"address": "10.9.9.9:80"});
    teams
        .put("services/shop-a/endpoints/admins", &foreign)
        .await;
    let own = put_operation("Service", "shop-a", &shop_service(2));
    let probe = json!({"kind": "Service", "name": "billing", "revision": 0});
    for (call, body, part) in [
        (
            "PUT /v1/services/shop-a/endpoints/admins",
            json!({"address": "10.4.2.1:80"}),
            "`scope.networks`",
        ),
        (
            "DELETE /v1/services/shop-a/endpoints/admins",
            json!({}),
            "`scope.networks`",
        ),
        (
            "PUT /v1/services/billing/endpoints/1",
            json!({"address": "10.4.2.1:80"}),
            "`scope.prefixes`",
        ),
        (
            "DELETE /v1/services/billing/endpoints/1",
            json!({}),
            "`scope.prefixes`",
        ),
        (
            "PUT /v1/services/shop-a/endpoints/1",
            json!({"address": "127.0.0.1:9081"}),
            "`scope.networks`",
        ),
        (
            "PUT /v1/services/shop-a/endpoints/1",
            json!({"address": "localhost:9081"}),
            "`scope.networks`",
        ),
        (
            "POST /v1/transactions",
            json!({"preconditions": [probe], "operations": [own]}),
            "`scope.prefixes`",
        ),
        (
            "POST /v1/rollback",
            json!({"toRevision": 1}),
            "without a scope",
        ),
        (
            "PUT /v1/config?prune&prefix=billing",
            json!({"items": []}),
            "without a scope",
        ),
        (
            "PUT /v1/certificates/shop-a",
            json!({}),
            "may write this kind",
        ),
        ("GET /metrics", json!({}), "without a scope"),
    ] {
        assert_problem(&teams.call(&shop, call, &body).await, 403, part);
    }
    assert_eq!(teams.api.revision(), 2);
}

#[tokio::test]
async fn an_old_route_cannot_be_changed_to_deactivate_a_route_of_others() {
    let teams = Teams::new().await;
    let shop = teams.shop("editor").await;
    let grpc = |host: &str| json!({"hostnames": [host], "rules": [{}]});
    teams
        .ok(&shop, "PUT /v1/grpcroutes/shop-g", &grpc("shop.example"))
        .await;
    teams
        .ok(&shop, "PUT /v1/grpcroutes/shop-g", &grpc("a.shop.example"))
        .await;
    let both = json!({"hostnames": ["shop.example", "billing.example"]});
    teams.put("routes/platform", &both).await;
    for (call, body) in [
        ("PUT /v1/grpcroutes/shop-g", grpc("shop.example")),
        ("POST /v1/rollback", json!({"revert": 2})),
    ] {
        assert_problem(&teams.call(&shop, call, &body).await, 403, "deactivate");
    }
}

#[tokio::test]
async fn a_stored_document_is_checked_again_after_a_concurrent_write() {
    // The fake cluster's other writer creates the service `intruder-1`.
    let teams = Teams::new().await;
    let scope = json!({"prefixes": ["intruder-"], "networks": ["10.4.2.0/24"]});
    let token = teams
        .account("team", &json!({"role": "editor", "scope": scope}))
        .await;
    teams
        .api
        .cluster
        .concurrent_writes
        .store(1, Ordering::SeqCst);
    let result = teams
        .ok(&token, "PUT /v1/services/intruder-1", &shop_service(1))
        .await;
    assert_eq!(result["results"][0]["change"], "updated");
    let lines = teams.api.expect_audit(&json!({"account": "team"})).await;
    assert_eq!(
        lines.last().unwrap()["resources"],
        json!(["Service/intruder-1"])
    );
}

#[tokio::test]
async fn a_team_cannot_register_with_a_service_that_exceeds_its_scope() {
    let teams = Teams::new().await;
    let token = teams.shop("editor").await;
    teams.put("services/shop-locked", &shop_service(1)).await;
    let path = |id| format!("/v1/services/shop-locked/endpoints/{id}");
    let body = json!({"address": "10.4.2.9:80", "weight": 1_000_000});
    teams.ok(&token, &format!("PUT {}", path("a")), &body).await;
    let outside = json!({"endpoints": ["10.9.9.9:80"]});
    teams.put("services/shop-locked", &outside).await;
    for (method, id) in [("PUT", "b"), ("PUT", "a"), ("DELETE", "a")] {
        let response = teams
            .call(&token, &format!("{method} {}", path(id)), &body)
            .await;
        assert_problem(&response, 403, "exceeds the scope");
    }
}
