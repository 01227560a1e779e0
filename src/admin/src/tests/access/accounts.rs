//! Tests of roles, tokens and their revocation.

use raftgate_model::access::token_id;

use super::*;
use crate::calls::descriptions;
use crate::tests::openapi::filled;

/// Returns the roles that may make a call. This repeats the manual, independently of the code.
fn allowed(method: &str, path: &str) -> &'static str {
    let is_of = |start: &str| path.starts_with(start);
    match (method, path) {
        (_, "/v1/whoami") => "metrics endpoints viewer editor admin",
        (_, "/metrics") => "metrics viewer editor admin",
        _ if !is_of("/v1/") => "nobody metrics endpoints viewer editor admin",
        _ if is_of("/v1/acc") || is_of("/v1/cluster/") => "admin",
        (_, "/v1/backup" | "/v1/note" | "/v1/audit") => "admin",
        (_, "/v1/tail" | "/v1/requests" | "/v1/open-requests" | "/v1/callers" | "/v1/blocks") => {
            "editor admin"
        }
        ("GET", _) if path.ends_with("/endpoints") => "endpoints viewer editor admin",
        _ if path.contains("/endpoints/") || path == "/v1/drains" => "endpoints editor admin",
        ("GET", _) | (_, "/v1/explain") => "viewer editor admin",
        _ => "editor admin",
    }
}

#[tokio::test]
async fn every_call_by_every_role_is_allowed_or_refused_and_audited() {
    let teams = Teams::new().await;
    let mut refusals = Vec::new();
    for role in ["metrics", "endpoints", "viewer", "editor", "admin"] {
        let token = teams
            .account(&format!("as-{role}"), &json!({"role": role}))
            .await;
        for call in descriptions() {
            // An unknown parameter ends an admitted call before it has an effect.
            let line = format!("{} {}", call.method, filled(&call.path, "a"));
            let response = teams.call(&token, &format!("{line}?x"), &json!({})).await;
            let allowed = allowed(call.method.as_str(), &call.path);
            if allowed.contains(role) {
                assert!(
                    matches!(response.status, 200 | 400),
                    "{role}: {line}: {response:?}"
                );
            } else {
                let needed = allowed.replace(' ', " or ");
                assert_problem(&response, 403, &format!("needs the role {needed}"));
                refusals.push(json!([format!("as-{role}"), line]));
            }
            let stranger = teams.api.send(&line, &[], "").await;
            assert_eq!(stranger.status != 401, allowed.contains("nobody"), "{line}");
        }
    }
    let lines = teams
        .api
        .expect_audit(&json!({"account": "as-admin"}))
        .await;
    let audited = lines.iter().filter(|line| line["status"] == 403);
    let audited: Vec<_> = audited
        .map(|line| json!([line["account"], line["call"]]))
        .collect();
    assert_eq!(audited, refusals);
}

#[tokio::test]
async fn a_revoked_token_stays_revoked_after_a_rollback_and_ends_its_watch() {
    let teams = Teams::new().await;
    let token = teams.account("ci", &json!({"role": "editor"})).await;
    teams.ok(&token, "PUT /v1/services/a", &service(1)).await;
    let path = format!(
        "DELETE /v1/accounts/ci/tokens/{}",
        token_id(&token).unwrap()
    );
    let nothing = json!({});
    let (watch, _) = tokio::join!(
        biased;
        teams.call(&token, "GET /v1/watch?fromRevision=0", &nothing),
        async {
            teams.api.expect_audit(&json!({"call": "PUT /v1/services/a"})).await;
            teams.ok(&teams.admin, &path, &nothing).await;
            teams.put("services/later", &service(1)).await;
        }
    );
    assert!(
        watch.text.contains("\"a\"") && !watch.text.contains("later"),
        "{watch:?}"
    );
    teams
        .ok(&teams.admin, "POST /v1/rollback", &json!({"toRevision": 0}))
        .await;
    teams
        .ok(&teams.admin, "PUT /v1/config?prune", &json!({"items": []}))
        .await;
    let refused = teams.call(&token, "GET /v1/routes", &nothing).await;
    assert_problem(&refused, 401, "revoked");
    let credential = format!("token:{}", token_id(&token).unwrap());
    teams
        .api
        .expect_audit(&json!({"credential": credential, "status": 401, "count": 1}))
        .await;
    let history = teams.ok(&teams.admin, "GET /v1/access", &nothing).await;
    assert_eq!(history["changes"][0]["change"], "token revoked");
    assert_eq!(history["changes"][0]["actor"], "admin");
}

#[tokio::test]
async fn without_a_leader_an_account_reads_but_gets_no_backup() {
    let teams = Teams::new().await;
    teams.api.fail(Fault::NoLeader);
    let nothing = json!({});
    teams
        .ok(&teams.admin, "GET /v1/routes?consistency=local", &nothing)
        .await;
    for call in [
        "GET /v1/backup?consistency=local",
        "DELETE /v1/cluster/members/4",
    ] {
        assert_problem(
            &teams.call(&teams.admin, call, &nothing).await,
            503,
            "admin.tokens",
        );
    }
}

#[tokio::test]
async fn wrong_expired_and_mistyped_tokens_are_refused() {
    let teams = Teams::new().await;
    let nothing = json!({});
    let id = token_id(&teams.admin).unwrap();
    for token in [
        &format!("rgt_{id}_{}", "0".repeat(64)),
        id,
        &sha256(&teams.admin).to_string(),
    ] {
        assert_problem(
            &teams.call(token, "GET /v1/whoami", &nothing).await,
            401,
            "not known",
        );
    }
    let new = raftgate_identity::secrets::new_token().unwrap();
    let path = format!("PUT /v1/accounts/admin/tokens/{}", new.id);
    let hash = sha256(&new.text).to_string();
    for (body, part) in [
        (json!({"sha256": new.text}), "64 hexadecimal digits"),
        (json!({"sha256": sha256("").to_string()}), "empty token"),
        (json!({"sha256": hash, "expiresIn": "0s"}), "/expiresIn"),
    ] {
        assert_problem(&teams.call(&teams.admin, &path, &body).await, 422, part);
    }
    teams
        .ok(
            &teams.admin,
            &path,
            &json!({"sha256": hash, "expiresIn": "1s"}),
        )
        .await;
    let expired = async {
        while teams
            .call(&new.text, "GET /v1/whoami", &nothing)
            .await
            .status
            == 200
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), expired)
        .await
        .unwrap();
    assert_problem(
        &teams.call(&new.text, "GET /v1/whoami", &nothing).await,
        401,
        "expired at",
    );
    // A token in the place of its ID reaches neither the response nor the audit log.
    let mistake = format!("DELETE /v1/accounts/admin/tokens/{}", new.text);
    assert_problem(
        &teams.call(&teams.admin, &mistake, &nothing).await,
        422,
        "ID",
    );
    let call = "DELETE /v1/accounts/admin/tokens/[hidden]";
    teams.api.expect_audit(&json!({"call": call})).await;
}

#[tokio::test]
async fn an_account_is_replaced_only_at_the_expected_version() {
    let teams = Teams::new().await;
    teams.shop("editor").await;
    let bearer = format!("Bearer {}", teams.admin);
    let read = teams
        .call(&teams.admin, "GET /v1/accounts/shop", &json!({}))
        .await;
    let tag = read.header("etag").unwrap();
    for (condition, status) in [
        (("if-none-match", "*"), 412),
        (("if-match", tag), 200),
        (("if-match", tag), 412),
    ] {
        let headers = [("authorization", bearer.as_str()), condition];
        let response = teams
            .api
            .send("PUT /v1/accounts/shop", &headers, r#"{"role":"viewer"}"#);
        assert_eq!(response.await.status, status, "{condition:?}");
    }
}

#[tokio::test]
async fn the_audit_log_has_writes_and_backups_but_no_reads_or_renewals() {
    let teams = Teams::new().await;
    teams.put("services/a", &service(1)).await;
    for _ in 0..3 {
        teams
            .put("services/a/endpoints/1", &json!({"address": "127.0.0.1:2"}))
            .await;
        teams.ok(&teams.admin, "GET /v1/services", &json!({})).await;
        teams.api.get("/v1/services").await;
    }
    let bearer = format!("Bearer {}", teams.admin);
    teams
        .api
        .fetch("GET /v1/backup", &[("authorization", &bearer)], "")
        .await;
    let lines = teams
        .api
        .expect_audit(&json!({"call": "GET /v1/backup"}))
        .await;
    let calls: Vec<_> = lines
        .iter()
        .map(|line| format!("{} {}", line["call"], line["status"]))
        .collect();
    assert_eq!(
        calls,
        [
            r#""POST /v1/access" 200"#,
            r#""PUT /v1/services/a" 201"#,
            r#""PUT /v1/services/a/endpoints/1" 201"#,
            r#""GET /v1/services" 401"#,
            r#""GET /v1/backup" 200"#,
        ]
    );
    assert_eq!(lines[1]["resources"], json!(["Service/a"]));
    assert_eq!(lines[1]["created"], json!(["Service/a"]));
    assert_eq!(lines[1]["revision"], 1);
}

#[tokio::test]
async fn an_admin_cannot_lock_everybody_out() {
    let teams = Teams::new().await;
    teams
        .put("accounts/second", &json!({"role": "admin"}))
        .await;
    let call = "DELETE /v1/accounts/admin";
    let response = teams.call(&teams.admin, call, &json!({})).await;
    assert_problem(&response, 409, "token create");
    teams.account("second", &json!({"role": "admin"})).await;
    teams.ok(&teams.admin, call, &json!({})).await;
}

#[tokio::test]
async fn a_flood_of_invented_tokens_does_not_silence_the_audit_log() {
    let teams = Teams::new().await;
    for _ in 0..300 {
        let token = raftgate_identity::secrets::new_token().unwrap().text;
        teams.call(&token, "GET /v1/routes", &json!({})).await;
    }
    teams.put("services/last", &service(1)).await;
    teams
        .ok(&teams.admin, "DELETE /v1/services/last", &json!({}))
        .await;
    let deletion = json!({"deleted": ["Service/last"]});
    let lines = teams.api.expect_audit(&deletion).await;
    // The last refusal stands for all that exceed the 256 tracked credentials.
    assert_eq!(lines.iter().filter(|it| it["status"] == 401).count(), 257);
}
