//! Tests the refusal of writes that let somebody in, and the consent to a lost guard.

use raftgate_model::limits::{FEATURE_LEVEL_MAX, LEVEL_OF_0_8, TRANSACTION_OPERATIONS_MAX};

use super::access::{Teams, assert_problem};
use super::certificates::raise;
use super::guards::write_each_way;
use super::*;
use crate::check_resources;

fn any_audience() -> Value {
    json!({"authentication": {"jwt": [{"issuer": "https://127.0.0.1:1"}]}})
}

fn images(bypasses: &[&str]) -> Value {
    let path = json!({"type": "RegularExpression", "value": r".*\.png"});
    let mut rule = json!({"matches": [{"path": path}], "backendRefs": [{"name": "app"}]});
    if !bypasses.is_empty() {
        rule["bypasses"] = json!(bypasses);
    }
    json!({"rules": [rule]})
}

/// Returns an API at a feature level, whose route for `/admin` has the policy `staff`.
async fn guarded(level: u32) -> Api {
    let api = Api::with_keys(&[1]);
    raise(&api, level);
    let mut admin = route("/admin", "app");
    admin["policies"] = json!(["staff"]);
    for (path, spec) in [
        ("services/app", service(1)),
        ("policies/staff", json!({"authentication": {"apiKey": {}}})),
        ("routes/admin", admin),
    ] {
        assert_eq!(api.put(&format!("/v1/{path}"), &spec).await.status, 201);
    }
    api
}

async fn problems(api: &Api) -> Vec<String> {
    let status = api.get("/v1/status").await.body;
    let all = status["findings"].as_array().into_iter().flatten();
    all.filter(|finding| {
        finding["alert"] == "RaftgateGuardSkipped" && finding["level"] == "warning"
    })
    .map(|finding| format!("{} {}", finding["text"], finding["detail"]))
    .collect()
}

#[tokio::test]
async fn no_call_and_no_parameter_lets_an_opening_pass() {
    let api = guarded(FEATURE_LEVEL_MAX).await;
    let revision = api.cluster.state().revision();
    for query in ["", "?dryRun=true", "?allowGuardLoss=true", "?trial=10s"] {
        for (kind, plural, spec, parts) in [
            (
                "Route",
                "routes",
                images(&[]),
                ["/admin/.png", "`appliesTo`", "`bypasses: [staff]`"],
            ),
            (
                "Policy",
                "policies",
                any_audience(),
                ["`curl ", "`audiences`", "`intended: [any-audience]`"],
            ),
        ] {
            for response in write_each_way(&api, kind, plural, &spec, query).await {
                assert_eq!(response.body["type"], "urn:raftgate:problem:opening");
                for part in parts {
                    assert_problem(&response, 422, part);
                }
            }
        }
    }
    assert_eq!(api.cluster.state().revision(), revision);

    let resource = json!({"kind": "Policy", "name": "x", "spec": any_audience()});
    assert!(check_resources(&mut [resource].into_iter()).is_err());

    let mut policy = any_audience();
    policy["intended"] = json!(["any-audience"]);
    for (path, spec) in [("routes", images(&["staff"])), ("policies", policy)] {
        let response = api.put(&format!("/v1/{path}/x?strict=true"), &spec).await;
        assert_eq!(response.status, 201, "{response:?}");
    }
    assert_eq!(problems(&api).await, [""; 0]);
}

#[tokio::test]
async fn stored_openings_block_nothing_and_are_problems() {
    let api = guarded(LEVEL_OF_0_8 - 1).await;
    for (path, spec) in [("routes", images(&[])), ("policies", any_audience())] {
        let path = format!("/v1/{path}/x?allowGuardLoss=true");
        let response = api.put(&path, &spec).await;
        assert_eq!(response.status, 201, "{response:?}");
        assert_eq!(response.body["warnings"].as_array().unwrap().len(), 1);
    }
    let before = api.cluster.state().revision();
    raise(&api, LEVEL_OF_0_8);
    let listed = problems(&api).await;
    assert!(
        listed.len() == 2
            && listed.concat().contains("bypasses")
            && listed.concat().contains("any-audience"),
        "{listed:?}"
    );

    let mut config = api.get("/v1/config").await.body;
    let other = json!({"kind": "Service", "name": "other", "spec": service(2)});
    config["items"].as_array_mut().unwrap().push(other);
    let response = api.put("/v1/config?prune=true&strict=true", &config).await;
    assert_eq!(response.status, 200, "{response:?}");
    for response in write_each_way(&api, "Policy", "policies", &any_audience(), "").await {
        assert_eq!(response.status, 200, "{response:?}");
    }

    for plural in ["routes", "policies"] {
        let response = api.send(&format!("DELETE /v1/{plural}/x"), &[], "").await;
        assert_eq!(response.status, 200, "{response:?}");
    }
    assert_eq!(problems(&api).await, [""; 0]);
    let back = json!({"toRevision": before}).to_string();
    let response = api
        .send("POST /v1/rollback?allowGuardLoss=true", &[], back)
        .await;
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(problems(&api).await.len(), 2);
}

#[tokio::test]
async fn a_lost_guard_needs_consent() {
    let api = guarded(FEATURE_LEVEL_MAX).await;
    let open = route("/admin", "app");
    let item = json!({"kind": "Route", "name": "admin", "spec": open});
    let site = route("/", "app");
    assert_eq!(api.put("/v1/routes/site", &site).await.status, 201);
    let mut guarded = open.clone();
    guarded["policies"] = json!(["staff"]);
    let operations = json!({"operations": [put_operation("Route", "admin", &open)]});
    for (call, body) in [
        ("PUT /v1/routes/admin", open.to_string()),
        ("POST /v1/transactions", operations.to_string()),
        ("PUT /v1/config", json!({"items": [item]}).to_string()),
        ("DELETE /v1/routes/admin", String::new()),
        ("POST /v1/rollback", json!({"revert": 0}).to_string()),
    ] {
        let revision = api.cluster.state().revision();
        let body = body.replace(r#""revert":0"#, &format!(r#""revert":{revision}"#));
        let send = async |query: &str| api.send(&format!("{call}{query}"), &[], body.clone()).await;
        let refused = send("").await;
        assert_problem(&refused, 409, "allowGuardLoss=true");
        assert_problem(&refused, 409, "/admin");
        assert_eq!(send("?dryRun=true").await.status, 200);
        assert_eq!(api.cluster.state().revision(), revision, "{call}");
        let accepted = send("?allowGuardLoss=true").await;
        assert_eq!(accepted.body["changed"], true, "{accepted:?}");
        assert!(api.put("/v1/routes/admin", &guarded).await.status < 300);
    }
}

#[tokio::test]
async fn a_team_states_only_its_own_intents() {
    let teams = Teams::new().await;
    let scope = json!({"prefixes": ["shop-"], "hostnames": ["shop.test"], "use": ["Policy/staff"]});
    let account = json!({"role": "editor", "scope": scope});
    let token = teams.account("shop", &account).await;
    let route = |policy| json!({"hostnames": ["shop.test"], "rules": [{"bypasses": [policy]}]});
    let call = "PUT /v1/routes/shop-a";
    let refused = teams.call(&token, call, &route("staff")).await;
    assert_problem(&refused, 403, "only the owner");
    teams.ok(&token, call, &route("shop-staff")).await;
    let service = json!({"intended": ["own-port"]});
    let refused = teams
        .call(&token, "PUT /v1/services/shop-a", &service)
        .await;
    assert_problem(&refused, 403, "admin API");
}

#[tokio::test]
async fn an_endpoint_cannot_be_registered_at_a_member() {
    let api = guarded(FEATURE_LEVEL_MAX).await;
    let members = api.get("/v1/cluster").await.body;
    let endpoint = json!({"address": members["members"][0]["adminAddress"]});
    let refused = api.put("/v1/services/app/endpoints/a", &endpoint).await;
    assert_problem(&refused, 422, "own-port");
    let mut spec = service(1);
    spec["intended"] = json!(["own-port"]);
    assert_eq!(api.put("/v1/services/app", &spec).await.status, 200);
    let accepted = api.put("/v1/services/app/endpoints/a", &endpoint).await;
    assert!(accepted.status < 300, "{accepted:?}");
}

#[tokio::test]
async fn a_shared_key_is_found_in_an_upload_of_any_size() {
    let api = guarded(FEATURE_LEVEL_MAX).await;
    let count = TRANSACTION_OPERATIONS_MAX + 2;
    let consumer = |number: usize| {
        let key = format!("{:032}", number % (count - 1));
        let spec = json!({"apiKeys": [{"name": "a", "key": key}]});
        json!({"kind": "Consumer", "name": format!("c{number}"), "spec": spec})
    };
    let items = Vec::from_iter((0..count).map(consumer));
    let refused = api.put("/v1/config", &json!({"items": items})).await;
    assert_problem(&refused, 422, "consumer \"c0\" has the same API key");
}

#[tokio::test]
async fn a_hole_is_found_in_a_write_that_exceeds_a_transaction() {
    let api = guarded(FEATURE_LEVEL_MAX).await;
    let item = |name: String, spec| json!({"kind": "Route", "name": name, "spec": spec});
    let others = (0..TRANSACTION_OPERATIONS_MAX)
        .map(|number| item(format!("r{number}"), route(&format!("/{number}"), "app")));
    let items = Vec::from_iter(
        [item("images".to_owned(), images(&[]))]
            .into_iter()
            .chain(others),
    );
    let revision = api.revision();
    let refused = api.put("/v1/config", &json!({"items": items})).await;
    assert_problem(&refused, 422, "/admin/.png");
    assert_eq!(api.revision(), revision);
    let accepted = api.put("/v1/config", &json!({"items": items[1..]})).await;
    assert_eq!(accepted.status, 200, "{accepted:?}");
}

#[tokio::test]
async fn a_rewrite_around_a_guard_is_refused_and_a_stored_one_is_a_problem() {
    let mut stripping = route("/api", "app");
    let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"});
    stripping["rules"][0]["filters"] =
        json!([{"type": "URLRewrite", "urlRewrite": {"path": path}}]);
    let call = "/v1/routes/api?allowGuardLoss=true";
    let api = guarded(FEATURE_LEVEL_MAX).await;
    assert_problem(&api.put(call, &stripping).await, 422, "/api/admin");

    let api = guarded(LEVEL_OF_0_8 - 1).await;
    assert_eq!(api.put(call, &stripping).await.status, 201);
    assert_eq!(api.put("/v1/services/other", &service(2)).await.status, 201);
    assert!(problems(&api).await.concat().contains("/api/admin"));
    stripping["policies"] = json!(["staff"]);
    assert_eq!(api.put(call, &stripping).await.status, 200);
    assert_eq!(problems(&api).await, [""; 0]);
}
