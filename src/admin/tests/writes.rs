//! What the response to a write says of its resources, and when it is sent.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::api::{Answer, Api, put_operation, route, service};
use super::certificates::raise;
use crate::admin::Cluster as _;

/// Name and change of each result.
fn changes(answer: &Answer) -> Vec<(&str, &str)> {
    assert_eq!(answer.status, 200, "{answer:?}");
    let results = answer.body["results"]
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
async fn a_result_tells_what_became_of_its_resource() {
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
    // Sent again it is the same response, whatever happened since.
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
async fn what_a_configuration_or_a_rollback_deletes_is_told_as_deleted() {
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
        let answer = api
            .send(&format!("PUT /v1/config{query}"), headers, wanted.clone())
            .await;
        assert_eq!(changes(&answer), expected, "{query}");
    }

    // The second call finds nothing to do, and the response of the first.
    let expected = [
        ("a", "created"),
        ("b", "created"),
        ("c", "updated"),
        ("d", "deleted"),
    ];
    let key = [("idempotency-key", "rollback")];
    let back = json!({"toRevision": 1}).to_string();
    for (query, headers) in [("?dryRun=true", &[][..]), ("", &key), ("", &key)] {
        let answer = api
            .send(&format!("POST /v1/rollback{query}"), headers, back.clone())
            .await;
        assert_eq!(changes(&answer), expected, "{query}");
    }
    // A third one would restore a resource that the first one updated and somebody deleted since.
    api.send("DELETE /v1/services/c", &[], "").await;
    assert_eq!(
        changes(&api.send("POST /v1/rollback", &key, back).await),
        expected
    );
}

#[tokio::test]
async fn a_write_is_answered_once_its_node_serves_it() {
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
            answer = &mut write => panic!("{call}: answered before it is served: {answer:?}"),
            () = is_applied => {}
        }
        api.cluster.publish();
        let answer = write.await;
        assert!(
            answer.status < 300 && answer.body["live"] == Value::Null,
            "{call}: {answer:?}"
        );
        assert_eq!(
            answer.body["revision"],
            api.cluster.state().revision().0,
            "{call}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_not_served_in_time_says_so_and_stays_done() {
    let api = Api::open();
    let begun = Instant::now();
    api.cluster.is_late.store(true, Ordering::SeqCst);
    let first = api.put("/v1/services/a", &service(1)).await;
    assert_eq!(
        (first.status, &first.body["live"]),
        (201, &json!(false)),
        "{first:?}"
    );
    assert!(
        begun.elapsed() < Duration::from_secs(1),
        "a node that serves no table yet waits for none"
    );

    api.cluster.publish();
    api.cluster.is_late.store(true, Ordering::SeqCst);
    let begun = Instant::now();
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
        begun.elapsed() >= Duration::from_secs(3),
        "it was waited for: {:?}",
        begun.elapsed()
    );
    assert_eq!(late.header("etag"), Some("\"2\""));
}
