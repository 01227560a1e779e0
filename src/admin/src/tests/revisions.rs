//! Tests of the history, watches, rollbacks and backups.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use raftgate_model::limits::HISTORY_REVISIONS_MAX;
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, Timestamp, Transaction,
};
use raftgate_raft::store::Backup;

use super::certificates::{TestCertificate, raise};
use super::*;

#[tokio::test]
async fn history_records_the_author_and_changes() {
    let api = Api::new(Callers::new(
        [
            ("ci".to_owned(), "one".to_owned()),
            ("ops".to_owned(), "two".to_owned()),
        ],
        false,
    ));
    let ci = [("authorization", "Bearer one")];
    let ops = [("authorization", "Bearer two")];
    let get = async |path: &str| api.send(&format!("GET {path}"), &ops, "").await;
    let both = json!({"operations": [put_operation("Service", "a", &service(2)),
        put_operation("Route", "r", &route("/", "a"))]});
    for (call, caller, body, status) in [
        ("PUT /v1/services/a", &ops, service(1).to_string(), 201),
        ("POST /v1/transactions", &ci, both.to_string(), 200),
        ("DELETE /v1/routes/r", &ci, String::new(), 200),
        ("PUT /v1/services/a", &ops, service(1).to_string(), 200),
    ] {
        assert_eq!(api.send(call, caller, body).await.status, status, "{call}");
    }

    let list = get("/v1/revisions").await;
    let items = list.body["items"].as_array().expect("items");
    let reported: Vec<_> = items
        .iter()
        .map(|item| (item["revision"].as_u64(), item["actor"].as_str()))
        .collect();
    let ci = Some("ci");
    let ops = Some("ops");
    assert_eq!(
        reported,
        [(Some(4), ops), (Some(3), ci), (Some(2), ci), (Some(1), ops)],
        "{list:?}"
    );
    let changes = json!([
        {"kind": "Service", "name": "a", "change": "updated"},
        {"kind": "Route", "name": "r", "change": "created"},
    ]);
    assert_eq!(
        (&items[2]["changes"], &items[2]["counts"]),
        (&changes, &json!({"created": 1, "updated": 1, "deleted": 0}))
    );
    assert_eq!(items[0]["digest"], get("/v1/table").await.body["digest"]);
    assert!(
        items[0]["at"].as_str().is_some_and(|at| at.ends_with('Z')),
        "{list:?}"
    );
    let pages = [
        ("limit=3", 3, Some("2")),
        ("limit=3&continue=2", 1, None),
        ("limit=1&continue=3", 1, Some("2")),
    ];
    for (query, count, next) in pages {
        let page = get(&format!("/v1/revisions?{query}")).await;
        let found = (
            page.body["items"].as_array().map(Vec::len),
            page.body["continue"].as_str(),
        );
        assert_eq!(found, (Some(count), next), "{query}: {page:?}");
    }

    let change = |kind, name, change, before, after| {
        json!({"kind": kind, "name": name,
        "change": change, "before": before, "after": after})
    };
    let made = change("Route", "r", "created", Value::Null, route("/", "a"));
    let updated =
        |before, after| change("Service", "a", "updated", service(before), service(after));
    let one = get("/v1/revisions/2").await;
    assert_eq!(
        (one.status, &one.body["changes"]),
        (200, &json!([updated(1, 2), made])),
        "{one:?}"
    );
    assert_eq!(
        (&one.body["actor"], one.header("raftgate-revision")),
        (&json!("ci"), Some("4"))
    );
    for (range, expected) in [
        ("1..2", json!([made, updated(1, 2)])),
        (
            "2..1",
            json!([
                change("Route", "r", "deleted", route("/", "a"), Value::Null),
                updated(2, 1)
            ]),
        ),
        ("1..4", json!([])),
        (
            "0..1",
            json!([change("Service", "a", "created", Value::Null, service(1))]),
        ),
        ("3..3", json!([])),
    ] {
        let between = get(&format!("/v1/revisions/{range}")).await;
        assert_eq!(
            (between.status, &between.body["changes"]),
            (200, &expected),
            "{range}: {between:?}"
        );
        assert_eq!(
            format!("{}..{}", between.body["from"], between.body["to"]),
            range
        );
    }
}

#[tokio::test]
async fn a_revision_that_is_too_large_to_be_kept_is_counted() {
    let api = Api::open();
    raise(&api, 1);
    let items: Vec<Value> = (0..10_001)
        .map(|n| json!({"kind": "Service", "name": format!("s{n}"), "spec": service(1)}))
        .collect();
    assert_eq!(
        api.put("/v1/config", &json!({"items": items})).await.status,
        200
    );
    assert_eq!(api.put("/v1/services/s1", &service(2)).await.status, 200);
    let one = api.get("/v1/revisions/1").await;
    let counts = json!({"created": 10_001, "updated": 0, "deleted": 0});
    assert_eq!(
        (one.status, &one.body["counts"], &one.body["changes"]),
        (200, &counts, &Value::Null),
        "{one:?}"
    );
    assert_eq!(
        api.get("/v1/revisions").await.body["items"][1]["changes"],
        Value::Null
    );
    for (range, status) in [("1..2", 200), ("0..2", 410), ("2..0", 410)] {
        let between = api.get(&format!("/v1/revisions/{range}")).await;
        assert_eq!(between.status, status, "{range}: {}", between.text);
    }
}

#[tokio::test]
async fn a_private_key_is_in_neither_history_nor_backup() {
    let api = Api::with_keys(&[1]);
    raise(&api, 2);
    let first = TestCertificate::new(&["a.com"]);
    let second = TestCertificate::new(&["a.com"]);
    for made in [&first, &second] {
        assert!(api.put("/v1/certificates/a", &made.spec()).await.status < 300);
    }
    for path in [
        "/v1/revisions",
        "/v1/revisions/1",
        "/v1/revisions/2",
        "/v1/revisions/0..2",
        "/v1/revisions/2..1",
    ] {
        let response = api.get(path).await;
        let has_key = [&first, &second]
            .into_iter()
            .any(|made| response.text.contains(made.body()));
        assert!(
            response.status == 200 && !has_key && !response.text.contains("\"sealed\""),
            "{path}: {}",
            response.text
        );
        assert_eq!(
            response.text.contains("secretDigest"),
            path != "/v1/revisions",
            "{path}: {}",
            response.text
        );
    }

    let (parts, bytes) = api.fetch("GET /v1/backup", &[], "").await;
    assert_eq!(
        parts.headers["content-disposition"],
        "attachment; filename=\"raftgate-2.backup\""
    );
    let contains = |text: &str| {
        bytes
            .windows(text.len())
            .any(|window| window == text.as_bytes())
    };
    assert!(
        contains("\"sealed\"")
            && ![&first, &second]
                .into_iter()
                .any(|made| contains(made.body()))
    );
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("b");
    std::fs::write(&path, &bytes).expect("a file");
    let backup = Backup::read(&path).expect("a backup");
    assert_eq!(backup.state().digest(), api.cluster.state().digest());
}

#[tokio::test]
async fn a_rollback_is_a_new_revision_with_the_old_resources() {
    let api = Api::with_keys(&[1]);
    raise(&api, 2);
    let made = TestCertificate::new(&["a.com"]);
    assert_eq!(
        api.put("/v1/certificates/c", &made.spec()).await.status,
        201
    );
    assert_eq!(api.put("/v1/services/a", &service(1)).await.status, 201);
    let then = api.get("/v1/config").await.body;
    assert_eq!(api.put("/v1/services/a", &service(2)).await.status, 200);
    assert_eq!(api.put("/v1/routes/r", &route("/", "a")).await.status, 201);
    assert_eq!(
        api.send("DELETE /v1/certificates/c", &[], "").await.status,
        200
    );
    let back = |query: &str| format!("POST /v1/rollback{query}");
    let body = json!({"toRevision": 2}).to_string();
    let dry = api.send(&back("?dryRun=true"), &[], body.clone()).await;
    assert_eq!(
        (
            dry.status,
            dry.body["changes"].as_array().map(Vec::len),
            api.revision()
        ),
        (200, Some(3), 5),
        "{dry:?}"
    );
    assert_ne!(api.get("/v1/config").await.body, then);

    // If other writes land between the read and the proposal, the rollback starts over and also
    // reverts those writes.
    api.cluster.concurrent_writes.store(2, Ordering::SeqCst);
    let key = [("idempotency-key", "k")];
    let rolled_back = api.send(&back(""), &key, body.clone()).await;
    assert_eq!(
        (rolled_back.status, &rolled_back.body["revision"]),
        (200, &json!(8)),
        "{rolled_back:?}"
    );
    assert_eq!(api.get("/v1/config").await.body, then);
    assert!(
        api.live.load().certificate_for(Some("a.com")).is_some(),
        "the private key is restored"
    );
    assert_eq!(api.put("/v1/services/a", &service(3)).await.status, 200);
    let again = api.send(&back(""), &key, body.clone()).await;
    assert_eq!(
        (&again.body["revision"], api.revision()),
        (&json!(8), 9),
        "the same request takes effect once: {again:?}"
    );
    assert_eq!(
        api.send(&back(""), &[], body.clone()).await.body["revision"],
        10
    );
    assert_eq!(api.send(&back(""), &[], body).await.body["changed"], false);
}

/// Returns the name of the route that wins in the live table.
async fn responding(api: &Api) -> Value {
    let explained = api
        .send(
            "POST /v1/explain",
            &[],
            json!({"url": "http://a.example/"}).to_string(),
        )
        .await;
    explained.body["outcome"]["route"].clone()
}

#[tokio::test]
async fn a_rollback_restores_the_winning_route() {
    let api = Api::open();
    raise(&api, 2);
    // Both routes match every request. The newer one sorts first by name.
    for name in ["z-older", "a-younger"] {
        assert_eq!(
            api.put(&format!("/v1/routes/{name}"), &route("/", "s"))
                .await
                .status,
            201
        );
    }
    assert_eq!(responding(&api).await, "z-older");
    api.send("DELETE /v1/routes/z-older", &[], "").await;
    assert_eq!(responding(&api).await, "a-younger");

    let back = json!({"toRevision": 2}).to_string();
    let ages = async || {
        let route = api.get("/v1/routes/z-older").await.body;
        (route["createdRevision"].clone(), route["revision"].clone())
    };
    // The route is created again, as the newest one.
    api.put("/v1/routes/z-older", &route("/", "s")).await;
    assert_eq!(
        (ages().await, responding(&api).await),
        ((json!(4), json!(4)), json!("a-younger"))
    );

    // The rollback restores the route's age, even though the spec is unchanged.
    let dry = api
        .send("POST /v1/rollback?dryRun=true", &[], back.clone())
        .await;
    assert_eq!(
        dry.body["changes"][0]["createdRevision"],
        json!({"before": 4, "after": 1}),
        "{dry:?}"
    );
    let rolled_back = api.send("POST /v1/rollback", &[], back.clone()).await;
    assert_eq!(
        (
            &rolled_back.body["warnings"],
            &rolled_back.body["results"][0]["change"]
        ),
        (&json!([]), &json!("updated")),
        "{rolled_back:?}"
    );
    assert_eq!(
        (ages().await, responding(&api).await),
        ((json!(1), json!(5)), json!("z-older"))
    );
    let reported = api.get("/v1/revisions/5").await.body["changes"].clone();
    assert_eq!(
        (&reported[0]["change"], &reported[0]["createdRevision"]),
        (&json!("updated"), &json!({"before": 4, "after": 1})),
        "{reported}"
    );
    assert_eq!(
        api.send("POST /v1/rollback", &[], back.clone()).await.body["changed"],
        false
    );

    // A deleted route is restored with its original age.
    api.send("DELETE /v1/routes/z-older", &[], "").await;
    let rolled_back = api.send("POST /v1/rollback", &[], back).await;
    assert_eq!(
        (
            &rolled_back.body["warnings"],
            &rolled_back.body["results"][0]["created"]
        ),
        (&json!([]), &json!(true)),
        "{rolled_back:?}"
    );
    assert_eq!(
        (ages().await, responding(&api).await),
        ((json!(1), json!(7)), json!("z-older"))
    );
}

#[tokio::test]
#[ignore = "long: .ci/run runs it"]
async fn a_large_rollback_restores_the_order_of_routes_as_well() {
    let api = Api::open();
    raise(&api, 3);
    api.put("/v1/routes/z-older", &route("/", "s")).await;
    let puts = |part: usize| {
        let put = |n| put_operation("Service", &format!("s{part}-{n}"), &service(1));
        json!({"operations": (0..6_000).map(put).collect::<Vec<_>>()}).to_string()
    };
    api.put("/v1/routes/a-younger", &route("/", "s")).await;
    api.send("DELETE /v1/routes/z-older", &[], "").await;
    for part in 0..2 {
        assert_eq!(
            api.send("POST /v1/transactions", &[], puts(part))
                .await
                .status,
            200
        );
    }
    let rolled_back = api
        .send(
            "POST /v1/rollback",
            &[],
            json!({"toRevision": 2}).to_string(),
        )
        .await;
    assert_eq!(
        (rolled_back.status, &rolled_back.body["operations"]),
        (200, &json!({"put": 1, "delete": 12_000})),
        "{rolled_back:?}"
    );
    let route = api.get("/v1/routes/z-older").await.body;
    assert_eq!(
        (&route["createdRevision"], &route["revision"]),
        (&json!(1), &json!(6))
    );
    assert_eq!(responding(&api).await, "z-older");
}

#[tokio::test]
async fn a_large_rollback_takes_one_revision_as_well() {
    let api = Api::open();
    raise(&api, 1);
    for part in 0..3 {
        let puts = (0..6_000)
            .map(|n| put_operation("Service", &format!("s{part}-{n}"), &service(1)))
            .collect::<Vec<_>>();
        assert_eq!(
            api.send(
                "POST /v1/transactions",
                &[],
                json!({"operations": puts}).to_string()
            )
            .await
            .status,
            200
        );
    }
    let rolled_back = api
        .send(
            "POST /v1/rollback",
            &[],
            json!({"toRevision": 0}).to_string(),
        )
        .await;
    assert_eq!(
        (rolled_back.status, &rolled_back.body["operations"]),
        (200, &json!({"put": 0, "delete": 18_000})),
        "{rolled_back:?}"
    );
    assert_eq!(
        (api.revision(), api.get("/v1/services").await.body),
        (4, json!({"items": []}))
    );
    // The rollback is too large to keep in the history, so it cannot be undone.
    assert_eq!(
        api.send(
            "POST /v1/rollback",
            &[],
            json!({"toRevision": 3}).to_string()
        )
        .await
        .status,
        410
    );
}

/// Returns the output of a watch that runs during `work` and ends when the node drains.
async fn watched(
    api: &Api,
    call: &str,
    headers: &[(&str, &str)],
    work: impl Future<Output = ()>,
) -> String {
    let working = async {
        work.await;
        api.phase.send_replace(Phase::Draining);
    };
    let ((parts, bytes), ()) = tokio::join!(api.fetch(call, headers, ""), working);
    api.phase.send_replace(Phase::Serving);
    assert_eq!(parts.status, StatusCode::OK);
    String::from_utf8(bytes.to_vec()).expect("text")
}

#[tokio::test]
async fn a_watch_sends_each_revision_once_and_in_order() {
    let api = Api::open();
    let write = async |range: std::ops::Range<u16>| {
        for port in range {
            assert!(api.put("/v1/services/a", &service(port)).await.status < 300);
            tokio::task::yield_now().await;
        }
    };
    write(1..11).await;
    let lines = [("accept", "application/x-ndjson")];
    let text = watched(&api, "GET /v1/watch?fromRevision=3", &lines, write(11..41)).await;
    let reported: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    assert!(
        reported
            .iter()
            .map(|reported| reported["revision"].as_u64())
            .eq((4..=40).map(Some)),
        "{text}"
    );
    assert_eq!(reported[0], api.get("/v1/revisions/4").await.body);

    // By default, a watch starts at the current revision and sends events. It can filter by kind.
    let text = watched(&api, "GET /v1/watch", &[], write(41..43)).await;
    assert!(
        text.starts_with("id: 41\nevent: revision\ndata: {\"revision\":41,")
            && text.contains("\n\nid: 42\n"),
        "{text}"
    );
    let route = async { assert_eq!(api.put("/v1/routes/r", &route("/", "a")).await.status, 201) };
    let text = watched(
        &api,
        "GET /v1/watch?fromRevision=1&kind=Route",
        &[("last-event-id", "40")],
        route,
    )
    .await;
    assert!(
        text.starts_with("id: 43\n") && text.matches("id: ").count() == 1,
        "{text}"
    );
}

#[tokio::test]
async fn a_watch_that_falls_behind_the_history_is_notified() {
    let api = Api::open();
    let change = |n: usize| {
        let mut state = api.cluster.state.lock().expect("the state");
        let operation = put_operation_of(n);
        let body = CommandBody::Transaction(Transaction {
            operations: vec![operation],
            ..Transaction::default()
        });
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
    };
    (0..HISTORY_REVISIONS_MAX + 5).for_each(change);
    for (from, status) in [(0, 410), (4, 410)] {
        let response = api.get(&format!("/v1/watch?fromRevision={from}")).await;
        assert_eq!(
            (
                response.status,
                response.text.contains("starts at revision 6")
            ),
            (status, true),
            "{response:?}"
        );
    }
    // This watch falls behind while it is open.
    let text = watched(&api, "GET /v1/watch?fromRevision=5", &[], async {
        (0..10).for_each(change);
        assert!(api.put("/v1/services/last", &service(1)).await.status < 300);
    });
    let text = text.await;
    assert!(
        text.ends_with("}\n\n") && text.contains("event: gone\ndata: {\"gone\":true"),
        "{text}"
    );
}

fn put_operation_of(n: usize) -> Operation {
    let key = ResourceKey::new(Kind::Service, Name::new("a").expect("a name"));
    Operation::Put {
        key,
        spec: Bytes::from(service(u16::try_from(n % 60_000).expect("a port")).to_string()),
    }
}
