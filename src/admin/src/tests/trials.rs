//! Tests which writes become trials, and who may end them.

use serde_json::{Value, json};

use super::access::{Teams, assert_problem};
use super::certificates::raise;
use super::*;

fn route_of(host: &str, path: &str) -> Value {
    json!({"hostnames": [host], "rules": [{"matches": [{"path": {"value": path}}]}]})
}

/// Starts a trial of one route, and returns its path.
async fn start(teams: &Teams, token: &str, name: &str, spec: &Value) -> String {
    let started = teams
        .call(token, &format!("PUT /v1/routes/{name}?trial=1h"), spec)
        .await;
    assert_eq!(started.status, 202, "{started:?}");
    format!(
        "/v1/trials/{}",
        started.body["trial"]["id"].as_str().unwrap()
    )
}

async fn team(teams: &Teams, name: &str) -> String {
    let scope = json!({"prefixes": [format!("{name}-")], "hostnames": [format!("{name}.test")]});
    teams
        .account(name, &json!({"role": "editor", "scope": scope}))
        .await
}

#[tokio::test]
async fn a_write_that_cannot_be_judged_is_refused_and_changes_nothing() {
    let teams = Teams::new().await;
    let endpoints = json!({"endpoints": [{"address": "127.0.0.1:1"}]});
    teams.put("services/db", &endpoints).await;
    let of_stream = json!({"listeners": ["db"], "rules": [{"backendRefs": [{"name": "db"}]}]});
    let revision = teams.put("tcproutes/db", &of_stream).await;
    let login =
        json!({"authentication": {"oidc": {"issuer": "https://a.example", "clientId": "a"}}});
    let route = route_of("a.test", "/");
    for (call, spec, status, part) in [
        (
            "PUT /v1/consumers/a?trial=5m",
            &json!({}),
            422,
            "Consumer \"a\" cannot be tried",
        ),
        (
            "PUT /v1/consumers/a?trial=5m&dryRun",
            &json!({}),
            422,
            "without a trial",
        ),
        ("PUT /v1/policies/a?trial=5m", &login, 422, "a login spans"),
        (
            "PUT /v1/services/a?trial=5m",
            &json!({"discovery": {"source": "a"}}),
            422,
            "`discovery`",
        ),
        (
            "DELETE /v1/services/db?trial=5m",
            &json!({}),
            422,
            "a TCP, TLS or UDP route uses it",
        ),
        (
            "PUT /v1/routes/a?trial=20s&slowAfter=30s",
            &route,
            400,
            "a fifth",
        ),
        ("PUT /v1/routes/a?trial=5s", &route, 400, "from 10s to 1h"),
        (
            "PUT /v1/routes/a?trial=5m&expect=200",
            &route,
            400,
            "from 300 to 599",
        ),
        (
            "PUT /v1/routes/a?trial=5m&tolerance=1",
            &route,
            400,
            "percentage",
        ),
        (
            "PUT /v1/routes/a?trial=5m&wait=live",
            &route,
            400,
            "no revision yet",
        ),
        (
            "PUT /v1/routes/a?expect=404",
            &route,
            400,
            "requires \"trial\"",
        ),
    ] {
        assert_problem(&teams.call(&teams.admin, call, spec).await, status, part);
    }
    let same = teams
        .call(&teams.admin, "PUT /v1/services/db?trial=5m", &endpoints)
        .await;
    assert_eq!((same.status, &same.body["changed"]), (200, &json!(false)));
    assert_eq!(same.body["revision"], revision);
    assert_eq!(
        teams.ok(&teams.admin, "GET /v1/trials", &json!({})).await["items"],
        json!([])
    );
}

#[tokio::test]
async fn a_repeated_request_finds_its_trial() {
    let api = Api::with_keys(&[1]);
    let body = route_of("a.test", "/").to_string();
    let send = async |call| {
        api.send(call, &[("idempotency-key", "a")], body.clone())
            .await
    };
    raise(&api, 52);
    let first = send("PUT /v1/routes/a?trial=1h").await.body["trial"].clone();
    let id = first["id"].as_str().unwrap();
    assert_eq!(
        send("PUT /v1/routes/a?trial=1h").await.body["trial"]["id"],
        id
    );
    assert_eq!(send("PUT /v1/routes/b?trial=1h").await.status, 422);
    assert_eq!(api.get("/v1/routes/a").await.status, 404);
    api.send(&format!("POST /v1/trials/{id}/promote"), &[], "")
        .await;
    assert_eq!(
        send("PUT /v1/routes/a?trial=1h").await.body["trial"]["state"],
        "promoted"
    );
}

#[tokio::test]
async fn teams_have_one_trial_each_and_see_only_their_own() {
    let teams = Teams::new().await;
    let (shop, blog, none) = (
        team(&teams, "shop").await,
        team(&teams, "blog").await,
        json!({}),
    );
    let own = start(&teams, &shop, "shop-a", &route_of("shop.test", "/")).await;
    for (name, host, status, part) in [
        ("shop-b", "shop.test", 409, "one trial at a time"),
        (
            "shop-a",
            "shop.test",
            409,
            "already changes Route \"shop-a\"",
        ),
        ("shop-b", "blog.test", 403, "scope.hostnames"),
    ] {
        let call = format!("PUT /v1/routes/{name}?trial=1h");
        assert_problem(
            &teams.call(&shop, &call, &route_of(host, "/b")).await,
            status,
            part,
        );
    }
    start(&teams, &blog, "blog-a", &route_of("blog.test", "/")).await;
    assert_eq!(
        teams.ok(&blog, "GET /v1/trials", &none).await["items"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    for call in [
        format!("GET {own}"),
        format!("POST {own}/abort"),
        format!("POST {own}/promote"),
    ] {
        assert_problem(
            &teams.call(&blog, &call, &none).await,
            404,
            "there is no trial",
        );
    }
    let of_admin = start(&teams, &teams.admin, "shop-c", &route_of("bank.test", "/")).await;
    assert_problem(
        &teams
            .call(&shop, &format!("POST {of_admin}/promote"), &none)
            .await,
        403,
        "scope.hostnames",
    );

    let promoted = teams
        .ok(&teams.admin, &format!("POST {own}/promote"), &none)
        .await;
    assert!(
        promoted["warnings"][0]
            .as_str()
            .unwrap()
            .contains("not judged"),
        "{promoted}"
    );
    let entry = teams
        .ok(
            &shop,
            &format!("GET /v1/revisions/{}", promoted["revision"]),
            &none,
        )
        .await;
    assert_eq!(
        (&entry["actor"], &entry["message"]),
        (&json!("shop"), &json!(format!("Trial {}", &own[11..])))
    );
    assert_problem(
        &teams.call(&shop, &format!("POST {own}/abort"), &none).await,
        409,
        "raftgate undo",
    );
}

#[tokio::test]
async fn a_promotion_repeats_the_checks_of_its_author() {
    let teams = Teams::new().await;
    let (spec, none) = (route_of("shop.test", "/"), json!({}));
    let shop = team(&teams, "shop").await;
    let refuses = async |trial: String, reason: &str| {
        let promoted = teams
            .call(&teams.admin, &format!("POST {trial}/promote"), &none)
            .await;
        assert_problem(&promoted, 409, reason);
        assert_eq!(
            teams.ok(&teams.admin, &format!("GET {trial}"), &none).await["state"],
            "aborted"
        );
    };
    let trial = start(&teams, &shop, "shop-a", &spec).await;
    let revision = teams
        .put("routes/shop-a", &route_of("shop.test", "/other"))
        .await;
    refuses(trial, "another write has changed Route \"shop-a\"").await;

    let trial = start(&teams, &shop, "shop-a", &spec).await;
    let narrower = json!({"role": "editor",
        "scope": {"prefixes": ["shop-"], "hostnames": ["shop.test"], "limits": {"resources": 2}}});
    teams
        .ok(&teams.admin, "PUT /v1/accounts/shop", &narrower)
        .await;
    refuses(trial, "the author's rights have changed").await;

    let trial = start(&teams, &shop, "shop-b", &spec).await;
    teams.put("routes/shop-c", &spec).await;
    refuses(trial, "`scope.limits.resources` is 2").await;

    let trial = start(&teams, &shop, "shop-a", &spec).await;
    teams
        .ok(&teams.admin, "DELETE /v1/accounts/shop", &none)
        .await;
    refuses(trial, "revoked").await;
    assert_eq!(teams.api.cluster.state().revision().0, revision + 1);
}
