//! Tests the limits of scopes, and the parts of shared limits that are reserved for admins.

use super::*;

async fn limited(teams: &Teams, limits: Value) -> String {
    let scope = json!({"prefixes": ["shop-"], "hostnames": ["*.shop.example"], "limits": limits});
    teams
        .account("shop", &json!({"role": "editor", "scope": scope}))
        .await
}

/// Returns a route with its own host, and this many expressions.
fn numbered(number: usize, expressions: usize) -> Value {
    let path = |n| json!({"path": {"type": "RegularExpression", "value": format!("/{n}.*")}});
    let rules = [json!({"matches": (0..expressions).map(path).collect::<Vec<_>>()})];
    json!({"hostnames": [format!("h{number}.shop.example")], "rules": rules})
}

#[tokio::test]
async fn every_write_path_refuses_growth_past_a_limit_and_nothing_else() {
    for (name, limit) in [
        ("resources", 1),
        ("expressions", 1),
        ("bytes", 200),
        ("acmeHosts", 1),
    ] {
        let teams = Teams::new().await;
        let issuer =
            json!({"server": "https://ca.example/dir", "agreeToTerms": true, "routes": {}});
        teams.put("acmeissuers/ca", &issuer).await;
        let mut deleted = 0;
        for number in 1..=4 {
            deleted = 1 + teams
                .put(&format!("routes/shop-{number}"), &numbered(number, 1))
                .await;
        }
        let token = limited(&teams, json!({name: limit})).await;
        // The scope is above its limit, but can still change and shrink.
        teams
            .ok(&token, "DELETE /v1/routes/shop-4", &json!({}))
            .await;
        teams
            .ok(&token, "PUT /v1/routes/shop-3", &numbered(9, 1))
            .await;
        let new = item("Route", "shop-4", &numbered(4, 1));
        let put = put_operation("Route", "shop-4", &new["spec"]);
        let revision = teams.api.revision();
        for (call, body) in [
            ("PUT /v1/routes/shop-4", new["spec"].clone()),
            ("PUT /v1/routes/shop-4?dryRun", new["spec"].clone()),
            ("PUT /v1/config", json!({"items": [new]})),
            ("POST /v1/transactions", json!({"operations": [put]})),
            ("POST /v1/rollback", json!({"revert": deleted})),
        ] {
            let response = teams.call(&token, call, &body).await;
            assert_problem(&response, 403, &format!("`scope.limits.{name}` is {limit}"));
        }
        assert_eq!(teams.api.revision(), revision);
        teams
            .ok(&token, "PUT /v1/config?prune", &json!({"items": [new]}))
            .await;
    }
}

#[tokio::test]
async fn expressions_are_reserved_for_admins_and_small_teams() {
    let teams = Teams::new().await;
    let token = limited(&teams, json!({})).await;
    let items: Vec<_> = (0..160)
        .map(|n| item("Route", &format!("shop-{n}"), &numbered(n, 50)))
        .collect();
    let bearer = format!("Bearer {token}");
    let headers = [
        ("authorization", bearer.as_str()),
        ("raftgate-timeout", "30s"),
    ];
    let written = teams
        .api
        .send(
            "PUT /v1/config",
            &headers,
            json!({"items": items}).to_string(),
        )
        .await;
    assert_eq!(written.status, 200, "{written:?}");
    let response = teams
        .call(&token, "PUT /v1/routes/shop-x", &numbered(99, 1))
        .await;
    assert_problem(&response, 413, "reserved");
    teams.put("routes/other", &numbered(99, 1)).await;
    let scope = json!({"prefixes": ["pay-"], "hostnames": ["*.example"]});
    let small = teams
        .account("pay", &json!({"role": "editor", "scope": scope}))
        .await;
    teams
        .ok(&small, "PUT /v1/routes/pay-a", &numbered(999, 1))
        .await;
    teams
        .ok(&token, "PUT /v1/routes/shop-0", &numbered(0, 49))
        .await;
}

#[tokio::test]
async fn the_later_fields_of_an_account_need_their_level_and_are_validated() {
    let teams = Teams::new().await;
    let scope =
        |limits: Value| json!({"role": "editor", "scope": {"prefixes": ["a-"], "limits": limits}});
    for (spec, part) in [
        (scope(json!({"routes": 1})), "unknown field `routes`"),
        (scope(json!({"tails": -1})), "/scope/limits/tails"),
        (
            json!({"role": "viewer", "subjectPatterns": ["*:*"]}),
            "any user",
        ),
        (
            json!({"role": "viewer", "subjectPatterns": ["repo:**"]}),
            "no `**`",
        ),
    ] {
        assert_problem(
            &teams.call(&teams.admin, "PUT /v1/accounts/a", &spec).await,
            422,
            part,
        );
    }
}

#[tokio::test]
async fn a_team_sees_the_problems_of_its_hosts_and_cannot_use_all_certificates() {
    let teams = Teams::new().await;
    let routes = json!({"maxCertificates": 10});
    let issuer =
        json!({"server": "https://ca.example/dir", "agreeToTerms": true, "routes": routes});
    teams.put("acmeissuers/ca", &issuer).await;
    let token = limited(&teams, json!({})).await;
    let hosts: Vec<String> = (10..22).map(|n| format!("h{n}.shop.example")).collect();
    teams
        .ok(
            &token,
            "PUT /v1/routes/shop-a",
            &json!({"hostnames": hosts}),
        )
        .await;
    let states = teams
        .ok(&token, "GET /v1/certificate-states", &json!({}))
        .await;
    assert!(
        states["items"][9]["message"]
            .as_str()
            .unwrap()
            .contains("nine tenths"),
        "{states}"
    );
    teams
        .put("routes/own", &json!({"hostnames": ["z.example"]}))
        .await;
    for (token, sees_others) in [(&token, false), (&teams.admin, true)] {
        let problems = teams.ok(token, "GET /v1/status", &json!({})).await["problems"].to_string();
        assert!(problems.contains("ca:h10.shop.example"), "{problems}");
        assert_eq!(problems.contains("z.example"), sees_others, "{problems}");
    }
}
