//! Tests the contents and timing of write responses.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::api::{Api, TestResponse, put_operation, route, service};
use super::certificates::raise;
use crate::Cluster as _;

/// Returns the name and change of each result.
fn changes(response: &TestResponse) -> Vec<(&str, &str)> {
    assert_eq!(response.status, 200, "{response:?}");
    let results = response.body["results"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    results
        .iter()
        .map(|result| {
            (
                result["name"].as_str().unwrap(),
                result["change"].as_str().unwrap(),
            )
        })
        .collect()
}

fn items(ports: &[(&str, u16)]) -> String {
    let items = ports
        .iter()
        .map(|(name, port)| json!({"kind": "Service", "name": name, "spec": service(*port)}));
    json!({"items": items.collect::<Vec<_>>()}).to_string()
}

#[tokio::test]
async fn each_result_reports_how_its_resource_changed() {
    let api = Api::open();
    api.send(
        "PUT /v1/config",
        &[],
        items(&[("a", 1), ("b", 1), ("c", 1)]),
    )
    .await;
    let operations = json!({"operations": [
        {"op": "delete", "kind": "Service", "name": "a"},
        put_operation("Service", "b", &service(1)),
        put_operation("Service", "c", &service(2)),
        put_operation("Service", "d", &service(1)),
    ]})
    .to_string();
    let expected = [
        ("a", "deleted"),
        ("b", "unchanged"),
        ("c", "updated"),
        ("d", "created"),
    ];
    assert_eq!(
        changes(
            &api.send("POST /v1/transactions?dryRun=true", &[], operations.clone())
                .await
        ),
        expected
    );
    let key = [("idempotency-key", "t")];
    assert_eq!(
        changes(
            &api.send("POST /v1/transactions", &key, operations.clone())
                .await
        ),
        expected
    );
    // A retry gets the same response, regardless of later writes.
    api.put("/v1/services/a", &service(3)).await;
    assert_eq!(
        changes(&api.send("POST /v1/transactions", &key, operations).await),
        expected
    );
    assert_eq!(
        changes(&api.send("DELETE /v1/services/a", &[], "").await),
        [("a", "deleted")]
    );
    assert_eq!(
        changes(&api.put("/v1/services/d", &service(2)).await),
        [("d", "updated")]
    );
}

#[tokio::test]
async fn uploads_and_rollbacks_report_deletions() {
    let api = Api::open();
    raise(&api, 3);
    api.send(
        "PUT /v1/config",
        &[],
        items(&[("a", 1), ("b", 1), ("c", 1)]),
    )
    .await;
    let key = [("idempotency-key", "config")];
    let wanted = items(&[("c", 2), ("d", 1)]);
    let expected = [
        ("c", "updated"),
        ("d", "created"),
        ("a", "deleted"),
        ("b", "deleted"),
    ];
    for (query, headers) in [
        ("?prune=true&dryRun=true", &[][..]),
        ("?prune=true", &key),
        ("?prune=true", &key),
    ] {
        let response = api
            .send(&format!("PUT /v1/config{query}"), headers, wanted.clone())
            .await;
        assert_eq!(changes(&response), expected, "{query}");
    }

    // The retry changes nothing and returns the same response as the first call.
    let expected = [
        ("a", "created"),
        ("b", "created"),
        ("c", "updated"),
        ("d", "deleted"),
    ];
    let key = [("idempotency-key", "rollback")];
    let back = json!({"toRevision": 1}).to_string();
    for (query, headers) in [("?dryRun=true", &[][..]), ("", &key), ("", &key)] {
        let response = api
            .send(&format!("POST /v1/rollback{query}"), headers, back.clone())
            .await;
        assert_eq!(changes(&response), expected, "{query}");
    }
    // A third call gets the same response, even though a resource that the first call updated has
    // since been deleted.
    api.send("DELETE /v1/services/c", &[], "").await;
    assert_eq!(
        changes(&api.send("POST /v1/rollback", &key, back).await),
        expected
    );
}

#[tokio::test]
async fn a_write_returns_once_its_node_serves_it() {
    let api = Api::open();
    api.put("/v1/services/a", &service(1)).await;
    let transaction =
        json!({"operations": [put_operation("Route", "t", &route("/t", "a"))]}).to_string();
    for (call, body) in [
        ("PUT /v1/routes/r", route("/", "a").to_string()),
        ("DELETE /v1/routes/r", String::new()),
        ("POST /v1/transactions", transaction),
        ("PUT /v1/config?prune=true", items(&[("a", 2)])),
        ("POST /v1/rollback", json!({"toRevision": 1}).to_string()),
    ] {
        api.cluster.is_late.store(true, Ordering::SeqCst);
        let revision = api.revision();
        let mut write = pin!(api.send(call, &[], body));
        let is_applied = async {
            while api.revision() == revision {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            biased;
            response = &mut write => panic!("{call}: answered before it is served: {response:?}"),
            () = is_applied => {}
        }
        api.cluster.publish();
        let response = write.await;
        assert!(
            response.status < 300 && response.body["live"] == Value::Null,
            "{call}: {response:?}"
        );
        assert_eq!(
            response.body["revision"],
            api.cluster.state().revision().0,
            "{call}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_not_served_in_time_reports_that_and_stays_committed() {
    let api = Api::open();
    let start = Instant::now();
    api.cluster.is_late.store(true, Ordering::SeqCst);
    let first = api.put("/v1/services/a", &service(1)).await;
    assert_eq!(
        (first.status, &first.body["live"]),
        (201, &json!(false)),
        "{first:?}"
    );
    assert!(
        start.elapsed() < Duration::from_secs(1),
        "a node without a table does not wait"
    );

    api.cluster.publish();
    api.cluster.is_late.store(true, Ordering::SeqCst);
    let start = Instant::now();
    let late = api
        .send(
            "PUT /v1/services/b",
            &[("raftgate-timeout", "3s")],
            service(1).to_string(),
        )
        .await;
    assert_eq!(
        (late.status, &late.body["live"], &late.body["changed"]),
        (201, &json!(false), &json!(true)),
        "{late:?}"
    );
    assert!(
        start.elapsed() >= Duration::from_secs(3),
        "it was waited for: {:?}",
        start.elapsed()
    );
    assert_eq!(late.header("etag"), Some("\"2\""));
}
