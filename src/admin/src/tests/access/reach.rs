//! Tests of changes with a limited reach: selective pruning, undo, partial rollback and messages.

use rcgen::date_time_ymd;

use super::*;
use crate::tests::certificates::TestCertificate;

const KEY: &str = "a-key-that-is-long-enough-0123456789";

async fn stored(teams: &Teams) -> Vec<String> {
    names(&teams.ok(&teams.admin, "GET /v1/config", &json!({})).await["items"])
}

#[tokio::test]
async fn pruning_deletes_only_the_selected_resources() {
    let teams = Teams::new().await;
    for name in ["a-1", "a-2", "ab", "b-1"] {
        teams.put(&format!("services/{name}"), &service(1)).await;
        teams
            .put(
                &format!("routes/{name}"),
                &route(&format!("/{name}"), "a-2"),
            )
            .await;
    }
    let files = json!({"items": [item("Service", "a-1", &service(1))]});
    for (query, status, part) in [
        ("prefix=b-", 422, "outside the selection: prefix \"b-\""),
        ("kind=Route", 422, "outside the selection: kind Route"),
        ("prefix=", 400, "must not be empty"),
        ("prefix=a-,", 400, "must not be empty"),
        ("kind=Rout", 400, "must be one of"),
    ] {
        let call = format!("PUT /v1/config?prune&{query}");
        assert_problem(&teams.call(&teams.admin, &call, &files).await, status, part);
    }
    // A resource that another client creates meanwhile is outside the selection too.
    teams
        .api
        .cluster
        .concurrent_writes
        .store(1, Ordering::SeqCst);
    let call = "PUT /v1/config?prune&prefix=a-,b-&kind=services";
    let result = teams.ok(&teams.admin, call, &files).await;
    assert_eq!(names(&result["results"]), ["Service/a-2", "Service/b-1"]);
    assert!(
        result["warnings"][0]
            .as_str()
            .unwrap()
            .contains("refer to it"),
        "{result}"
    );
    assert_eq!(
        stored(&teams).await[4..],
        ["Service/a-1", "Service/ab", "Service/intruder-1"]
    );
}

#[tokio::test]
async fn undo_and_a_partial_rollback_keep_other_changes() {
    let teams = Teams::new().await;
    let admin = &teams.admin;
    teams.put("routes/a", &route("/", "v1")).await;
    let canary = teams.put("routes/a", &route("/", "v2")).await;
    teams.put("consumers/new", &json!({})).await;
    let undo = json!({"revert": canary});
    let bearer = format!("Bearer {admin}");
    let headers = [("authorization", bearer.as_str()), ("idempotency-key", "k")];
    for _retry in 0..2 {
        let undone = teams
            .api
            .send("POST /v1/rollback", &headers, undo.to_string())
            .await;
        assert_eq!(
            (&undone.body["revision"], &undone.body["changed"]),
            (&json!(4), &json!(true))
        );
    }
    assert_eq!(
        teams.ok(admin, "POST /v1/rollback", &undo).await["changed"],
        false
    );
    teams.put("routes/a", &route("/", "v3")).await;
    assert_problem(
        &teams.call(admin, "POST /v1/rollback", &undo).await,
        409,
        "Route \"a\"; undo those first, or discard them with `raftgate rollback 1 Route/a`, which \
         deletes",
    );

    let partial = json!({"toRevision": 1, "resources": ["Route/a"]});
    teams.ok(admin, "POST /v1/rollback", &partial).await;
    assert_eq!(
        teams.ok(admin, "GET /v1/routes/a", &undo).await["spec"],
        route("/", "v1")
    );
    assert_eq!(stored(&teams).await, ["Route/a", "Consumer/new"]);
    for (body, status, part) in [
        (json!({"toRevision": 1, "resources": []}), 422, "/resources"),
        (
            json!({"toRevision": 1, "resources": null}),
            422,
            "/resources",
        ),
        (
            json!({"toRevision": 1, "resources": ["Route/b"]}),
            404,
            "Route \"b\"",
        ),
        (
            json!({"toRevision": 1, "revert": 1}),
            422,
            "cannot be combined",
        ),
        (json!({"revert": 99}), 404, "no revision 99"),
    ] {
        assert_problem(
            &teams.call(admin, "POST /v1/rollback", &body).await,
            status,
            part,
        );
    }
}

#[tokio::test]
async fn risks_of_a_prune_or_rollback_are_named_and_refused_if_strict() {
    let teams = Teams::new().await;
    let issued = |year| {
        let certificate = TestCertificate::with(&["a.example"], |it| {
            it.not_before = date_time_ymd(year, 1, 1)
        });
        certificate.spec()
    };
    let old = issued(2020);
    let with_key = json!({"apiKeys": [{"name": "leaked", "key": KEY}]});
    let presenting = json!({"protocol": "https", "tls": {"clientCertificate": "site"}});
    teams.put("certificates/site", &old).await;
    teams.put("services/s", &presenting).await;
    let before = teams.put("consumers/partner", &with_key).await;
    teams.put("certificates/site", &issued(2021)).await;
    teams
        .put("consumers/partner", &json!({"apiKeys": []}))
        .await;
    teams.put("consumers/newer", &json!({})).await;

    let service = item("Service", "s", &presenting);
    let from_git = [
        item("Certificate", "site", &old),
        item("Consumer", "partner", &with_key),
        service.clone(),
    ];
    let older = "Certificate \"site\": this brings back an older certificate";
    let deleted = "Consumer \"newer\": this deletes it";
    let revived = "Consumer \"partner\": this brings back credentials that were removed since: \
                   key \"leaked\"";
    for (call, body, expected) in [
        (
            "POST /v1/rollback?",
            json!({"toRevision": before}),
            vec![older, deleted, revived],
        ),
        (
            "POST /v1/rollback?",
            json!({"revert": before + 2}),
            vec![revived],
        ),
        (
            "PUT /v1/config?prune&",
            json!({"items": from_git}),
            vec![older, revived, deleted],
        ),
        (
            "PUT /v1/config?prune&",
            json!({"items": [service]}),
            vec![
                "Certificate \"site\": this deletes it, although the HTTPS listeners of other \
                 nodes",
                "Certificate \"site\": Service \"s\" refers",
                deleted,
                "Consumer \"partner\": this deletes",
            ],
        ),
    ] {
        let preview = teams
            .ok(&teams.admin, &format!("{call}dryRun"), &body)
            .await;
        let risks = preview["risks"].as_array().unwrap();
        assert_eq!(risks.len(), expected.len(), "{risks:?}");
        for (risk, start) in risks.iter().zip(&expected) {
            assert!(risk.as_str().unwrap().starts_with(start), "{risk}");
            assert!(preview["warnings"].as_array().unwrap().contains(risk));
        }
        let strict = teams
            .call(&teams.admin, &format!("{call}strict"), &body)
            .await;
        assert_problem(&strict, 422, expected[0]);
    }
    assert_eq!(teams.api.revision(), before + 3);
}

#[tokio::test]
async fn the_history_keeps_messages_and_is_filtered() {
    let teams = Teams::new().await;
    let ci = teams.account("ci", &json!({"role": "editor"})).await;
    teams.put("services/a", &service(1)).await;
    let bearer = format!("Bearer {ci}");
    let write = async |message: &str| {
        let headers = [
            ("authorization", bearer.as_str()),
            ("raftgate-message", message),
        ];
        teams
            .api
            .send("PUT /v1/routes/a", &headers, route("/", "a").to_string())
            .await
    };
    assert_problem(&write(&"x".repeat(257)).await, 400, "the limit is 256");
    assert_eq!(write(&format!("Grüße, 50% <b> {ci}")).await.status, 201);
    teams.put("routes/b", &route("/b", "a")).await;
    for (query, expected) in [
        ("actor=ci", &[2][..]),
        ("actor=c", &[]),
        ("name=a", &[2, 1]),
        ("kind=Route", &[3, 2]),
        ("kind=Route&name=a&actor=admin", &[]),
    ] {
        let page = teams
            .ok(&ci, &format!("GET /v1/revisions?{query}"), &json!({}))
            .await;
        let items = page["items"].as_array().unwrap().iter();
        assert_eq!(
            items
                .map(|it| it["revision"].as_u64().unwrap())
                .collect::<Vec<_>>(),
            expected,
            "{query}"
        );
    }
    let revision = teams.ok(&ci, "GET /v1/revisions/2", &json!({})).await;
    assert_eq!(revision["message"], "Grüße, 50% <b> [hidden]");
}

#[tokio::test]
async fn an_exported_consumer_can_be_renamed() {
    let teams = Teams::new().await;
    let key = json!({"name": "ci", "key": "0123456789abcdef0123456789abcdef"});
    teams.put("consumers/old", &json!({"apiKeys": [key]})).await;
    let read = async |name: &str| {
        let call = format!("GET /v1/consumers/{name}");
        teams.ok(&teams.admin, &call, &json!({})).await["spec"].take()
    };
    let exported = read("old").await;
    let digest = &exported["apiKeys"][0]["key"];
    let as_password = json!({"passwords": [{"username": "u", "password": digest}]});
    let call = "PUT /v1/consumers/other";
    let response = teams.call(&teams.admin, call, &as_password).await;
    assert_eq!(response.status, 422, "{response:?}");

    let files = json!({"items": [item("Consumer", "new", &exported)]});
    let call = "PUT /v1/config?prune=true";
    teams.ok(&teams.admin, call, &files).await;
    assert_eq!(stored(&teams).await, ["Consumer/new"]);
    assert_eq!(read("new").await, exported);
}

#[tokio::test]
async fn a_revocation_outlasts_rollbacks_and_old_files() {
    let teams = Teams::new().await;
    let admin = &teams.admin;
    let kept = json!({"name": "kept", "key": "another-key-that-is-long-enough-0123456789"});
    let old = json!({"apiKeys": [{"name": "leaked", "key": KEY}, kept]});
    let reduced = json!({"apiKeys": [kept]});
    let key_count = async || {
        let stored = teams.ok(admin, "GET /v1/consumers/ada", &json!({})).await;
        stored["spec"]["apiKeys"].as_array().unwrap().len()
    };
    let first = teams.put("consumers/ada", &old).await;
    let back = json!({"toRevision": first});

    // Neither a plain removal, nor a revocation that is previewed or refused, prevents an undo.
    teams
        .ok(admin, "PUT /v1/consumers/ada?revoke&dryRun", &reduced)
        .await;
    let outdated = json!({"preconditions": [{"kind": "Consumer", "name": "ada", "revision": 0}],
        "operations": [put_operation("Consumer", "ada", &reduced)]});
    let response = teams
        .call(admin, "POST /v1/transactions?revoke", &outdated)
        .await;
    assert_eq!(response.status, 412, "{response:?}");
    teams.put("consumers/ada", &reduced).await;
    teams.ok(admin, "POST /v1/rollback", &back).await;
    assert_eq!(key_count().await, 2);

    let revocation = teams.put("consumers/ada?revoke", &reduced).await;
    for body in [&json!({"revert": revocation}), &back] {
        let result = teams.ok(admin, "POST /v1/rollback", body).await;
        assert!(
            result["warnings"].to_string().contains("not restored"),
            "{result}"
        );
        assert_eq!(key_count().await, 1);
    }
    teams
        .ok(admin, "DELETE /v1/consumers/ada", &json!({}))
        .await;
    for (call, body) in [
        ("PUT /v1/consumers/ada", old.clone()),
        ("PUT /v1/consumers/bob", old.clone()),
        (
            "PUT /v1/config?prune",
            json!({"items": [item("Consumer", "ada", &old)]}),
        ),
    ] {
        assert_problem(
            &teams.call(admin, call, &body).await,
            422,
            "this key was revoked",
        );
    }
    teams.ok(admin, "POST /v1/rollback", &back).await;
    assert_eq!(key_count().await, 1);
}
