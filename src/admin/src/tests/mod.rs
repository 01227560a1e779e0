//! Tests of the admin API's bodies, statuses and headers, on an in-memory cluster.

mod access;
mod acme;
mod api;
mod certificate_warnings;
mod certificates;
mod configuration;
mod conformance;
mod console;
mod corpus;
mod departures;
mod discoveries;
mod domains;
mod generated;
mod guards;
mod invalid_input;
mod judge;
mod machines;
mod openapi;
mod openings;
mod overview;
mod pages;
mod registration;
mod revisions;
mod routes;
mod search;
mod secured;
mod trials;
mod upkeep;
mod waiting;
mod writes;

use std::sync::atomic::Ordering;
use std::time::Duration;

use http::StatusCode;
use raftgate_identity::tls::{ClientFiles, client_config};
use raftgate_model::Revision;
use raftgate_observe::{Counter, Metrics};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use self::api::{Api, Fault, put_operation, route, service};
use super::protocol::body::BODY_BYTES_MAX;
use super::{Callers, Cluster as _, Phase, serve};

#[tokio::test]
async fn a_resource_is_created_read_updated_and_deleted() {
    let api = Api::open();
    let created = api.put("/v1/services/orders", &service(9001)).await;
    assert_eq!(
        (created.status, created.body["revision"].as_u64()),
        (201, Some(1)),
        "{created:?}"
    );
    assert_eq!(
        created.body["results"],
        json!([{"kind": "Service", "name": "orders", "revision": 1, "created": true, "change": "created"}])
    );
    assert_eq!(
        (
            created.header("raftgate-revision"),
            created.header("raftgate-cluster")
        ),
        (Some("1"), Some("c1"))
    );
    assert_eq!(created.header("etag"), Some("\"1\""));
    let again = api.put("/v1/services/orders", &service(9001)).await;
    assert_eq!(
        (
            again.status,
            &again.body["changed"],
            again.body["revision"].as_u64()
        ),
        (200, &json!(false), Some(1))
    );
    let changed = api.put("/v1/services/orders", &service(9002)).await;
    assert_eq!(
        (changed.status, &changed.body["changed"]),
        (200, &json!(true))
    );
    let read = api.get("/v1/services/orders").await;
    assert_eq!(
        (
            read.status,
            read.header("etag"),
            read.header("raftgate-revision")
        ),
        (200, Some("\"2\""), Some("2"))
    );
    assert_eq!(
        (&read.body["createdRevision"], &read.body["revision"]),
        (&json!(1), &json!(2))
    );
    assert_eq!(
        (&read.body["kind"], &read.body["name"], &read.body["spec"]),
        (&json!("Service"), &json!("orders"), &service(9002))
    );
    assert!(
        read.body["updatedAt"]
            .as_str()
            .is_some_and(|time| time.ends_with('Z'))
    );
    let known = api
        .send("GET /v1/services/orders", &[("if-none-match", "\"2\"")], "")
        .await;
    assert_eq!((known.status, known.text.as_str()), (304, ""));
    let gone = api.send("DELETE /v1/services/orders", &[], "").await;
    assert_eq!(
        (gone.status, gone.body["revision"].as_u64()),
        (200, Some(3))
    );
    assert_eq!(api.get("/v1/services/orders").await.status, 404);
    let list = api.get("/v1/services").await;
    assert_eq!((list.status, &list.body), (200, &json!({"items": []})));
}

#[tokio::test]
async fn members_are_added_changed_and_removed() {
    let api = Api::open();
    for (call, body, status) in [
        (
            "POST /v1/cluster/members",
            json!({"peerAddress": "h:1"}),
            201,
        ),
        (
            "POST /v1/cluster/members",
            json!({"peerAddress": "h:1", "id": 4}),
            201,
        ),
        ("PATCH /v1/cluster/members/4", json!({"role": "voter"}), 200),
        ("POST /v1/cluster/leader", json!({"id": 4}), 200),
        (
            "PATCH /v1/cluster/members/4",
            json!({"role": "learner"}),
            200,
        ),
    ] {
        let response = api.send(call, &[], body.to_string()).await;
        assert_eq!(
            (response.status, &response.body["id"]),
            (status, &json!(4)),
            "{call}: {response:?}"
        );
    }
    let removed = api.send("DELETE /v1/cluster/members/4", &[], "").await;
    assert_eq!(
        (removed.status, &removed.body["id"]),
        (200, &Value::Null),
        "{removed:?}"
    );
    let unknown = api
        .send(
            "PATCH /v1/cluster/members/3",
            &[],
            json!({"role": "learner"}).to_string(),
        )
        .await;
    assert_eq!(
        (unknown.status, &unknown.body["outcome"]),
        (504, &json!("unknown")),
        "{unknown:?}"
    );
}

#[tokio::test]
async fn a_failed_write_says_whether_it_may_have_happened() {
    let api = Api::open();
    api.fail(Fault::NoLeader);
    for call in ["PUT /v1/services/a", "PUT /v1/services/a?dryRun=true"] {
        let response = api.send(call, &[], service(1).to_string()).await;
        assert_eq!(
            (response.status, &response.body["outcome"]),
            (503, &json!("notApplied")),
            "{call}"
        );
        assert!(
            response.header("retry-after").is_some() && response.text.contains("no leader"),
            "{response:?}"
        );
    }
    let read = api.get("/v1/services").await;
    assert_eq!((read.status, read.body.get("outcome")), (503, None));
    assert_eq!(api.get("/v1/services?consistency=local").await.status, 200);
    api.fail(Fault::ResponseLost);
    let lost = api.put("/v1/services/a", &service(1)).await;
    assert_eq!(
        (
            lost.status,
            &lost.body["outcome"],
            lost.header("retry-after")
        ),
        (504, &json!("unknown"), None)
    );
    assert_eq!(api.revision(), 1);
}

#[tokio::test]
async fn a_retried_write_is_applied_once() {
    let api = Api::open();
    let key = [("idempotency-key", "k1")];
    let put = |body: Value| api.send("PUT /v1/services/a", &key, body.to_string());
    assert_eq!(put(service(1)).await.status, 201);
    assert_eq!(api.put("/v1/services/a", &service(2)).await.status, 200);
    let retried = put(service(1)).await;
    assert_eq!(
        (retried.status, retried.body["revision"].as_u64()),
        (201, Some(1))
    );
    assert_eq!(api.get("/v1/services/a").await.body["spec"], service(2));
    let reused = put(service(3)).await;
    assert_eq!(
        (reused.status, &reused.body["outcome"]),
        (422, &json!("notApplied"))
    );
    assert!(reused.text.contains("Idempotency-Key"), "{reused:?}");
    assert_eq!(api.revision(), 2);
}

#[tokio::test]
async fn a_dry_run_reports_changes_without_applying_them() {
    let api = Api::open();
    api.put("/v1/services/a", &service(1)).await;
    let tried = api.put("/v1/services/a?dryRun=true", &service(2)).await;
    assert_eq!(
        (
            tried.status,
            tried.body["revision"].as_u64(),
            &tried.body["changed"]
        ),
        (200, Some(1), &json!(true))
    );
    let change = json!({"kind": "Service", "name": "a", "change": "updated", "before": service(1),
        "after": service(2)});
    assert_eq!(
        (&tried.body["changes"], &tried.body["dryRun"]),
        (&json!([change]), &json!(true))
    );
    let created = api.put("/v1/services/b?dryRun=true", &service(2)).await;
    assert_eq!(
        (created.status, &created.body["changes"][0]["change"]),
        (200, &json!("created"))
    );
    let refused = api
        .send(
            "PUT /v1/services/a?dryRun=true",
            &[("if-match", "\"9\"")],
            service(2).to_string(),
        )
        .await;
    assert_eq!(refused.status, 412);
    assert_eq!(api.revision(), 1);
}

#[tokio::test]
async fn waiting_for_live_lists_every_member() {
    let api = Api::open();
    let all = api.put("/v1/services/a?wait=live", &service(1)).await;
    assert_eq!((all.status, &all.body["live"]), (201, &json!(true)));
    api.fail(Fault::OneNotLive);
    let some = api.put("/v1/services/a?wait=live", &service(2)).await;
    assert_eq!((some.status, &some.body["live"]), (200, &json!(false)));
    assert_eq!(
        some.body["members"][1],
        json!({"id": 2, "revision": 0, "live": false, "reason": "no answer for 1s", "silent": false})
    );
}

#[tokio::test]
async fn a_call_waits_for_its_minimum_revision() {
    let api = Api::open();
    let headers = [("raftgate-min-revision", "1"), ("raftgate-cluster", "c1")];
    let waiting = api.send("GET /v1/table", &headers, "");
    let spec = service(1);
    let (table, _) = tokio::join!(waiting, api.put("/v1/services/a", &spec));
    assert_eq!(
        (table.status, table.header("raftgate-revision")),
        (200, Some("1"))
    );
    let other = api
        .send(
            "GET /v1/table",
            &[("raftgate-min-revision", "1"), ("raftgate-cluster", "c2")],
            "",
        )
        .await;
    assert_eq!(other.status, 409);
}

#[tokio::test]
async fn the_configuration_round_trips_in_json_and_yaml() {
    let api = Api::open();
    for n in 0..200 {
        api.cluster.write_concurrently(n);
    }
    api.put("/v1/routes/shop", &route("/", "intruder-1")).await;
    let digest = api.cluster.state().digest();
    for language in ["application/json", "application/yaml"] {
        let whole = api
            .send("GET /v1/config", &[("accept", language)], "")
            .await;
        assert_eq!(
            (
                whole.status,
                whole.header("content-type"),
                whole.header("etag")
            ),
            (200, Some(language), Some("\"201\""))
        );
        let same = api
            .send(
                "PUT /v1/config?prune=true",
                &[("content-type", language)],
                whole.text,
            )
            .await;
        assert_eq!(
            (same.status, &same.body["changed"]),
            (200, &json!(false)),
            "{same:?}"
        );
    }
    assert_eq!(api.cluster.state().digest(), digest);
    let documents = format!(
        "kind: Service\nname: intruder-1\nspec: {}\n---\nkind: Service\nname: new\nspec: {}\n---\n",
        json!({"endpoints": []}),
        service(1)
    );
    let yaml = [("content-type", "application/yaml")];
    let added = api.send("PUT /v1/config", &yaml, documents.clone()).await;
    assert_eq!(
        (added.status, added.body["results"].as_array().map(Vec::len)),
        (200, Some(1)),
        "{added:?}"
    );
    let pruned = api
        .send("PUT /v1/config?prune=true", &yaml, documents)
        .await;
    assert_eq!(
        (pruned.status, pruned.body["revision"].as_u64()),
        (200, Some(203)),
        "{pruned:?}"
    );
    assert_eq!(api.cluster.state().len(), 2);
    let empty = api
        .send("PUT /v1/config?prune=true", &[], "{\"items\":[]}")
        .await;
    assert_eq!((empty.status, api.cluster.state().len()), (200, 0));
    assert_eq!(api.get("/v1/config").await.body, json!({"items": []}));
    let yaml = api
        .send("GET /v1/config", &[("accept", "application/yaml")], "")
        .await;
    assert_eq!(yaml.text, "items: []\n");
}

#[tokio::test]
async fn the_configuration_is_computed_again_when_others_write() {
    let api = Api::open();
    api.cluster.concurrent_writes.store(2, Ordering::SeqCst);
    let document =
        json!({"items": [{"kind": "Service", "name": "a", "spec": service(1)}]}).to_string();
    let key = [("idempotency-key", "k")];
    let created = api
        .send("PUT /v1/config?prune=true", &key, document.clone())
        .await;
    assert_eq!(
        (created.status, created.body["revision"].as_u64()),
        (200, Some(3)),
        "{created:?}"
    );
    assert_eq!(api.cluster.state().len(), 1);
    api.cluster.write_concurrently(7);
    let retried = api.send("PUT /v1/config?prune=true", &key, document).await;
    assert_eq!(
        (retried.status, retried.body["revision"].as_u64()),
        (200, Some(3)),
        "{retried:?}"
    );
    assert_eq!(api.cluster.state().len(), 2);
}

#[tokio::test]
async fn health_distinguishes_proxy_and_control_plane() {
    let api = Api::open();
    for path in ["/livez", "/readyz", "/readyz/control"] {
        assert_eq!(api.get(path).await.status, 200, "{path}");
    }
    api.fail(Fault::NoLeader);
    let ready = api.get("/readyz").await;
    assert_eq!(
        (ready.status, &ready.body["warnings"]),
        (200, &json!(["no leader", "no quorum"]))
    );
    let control = api.get("/readyz/control").await;
    assert_eq!(
        (control.status, &control.body["reasons"]),
        (503, &json!(["no leader", "no quorum"]))
    );
    for phase in [Phase::Starting, Phase::Draining] {
        api.phase.send_replace(phase);
        let ready = api.get("/readyz").await;
        assert_eq!(
            (ready.status, &ready.body["ready"]),
            (503, &json!(false)),
            "{phase:?}"
        );
    }
    let metrics = api.get("/metrics").await;
    assert!(metrics.text.contains("raftgate_table_revision"));
}

#[tokio::test(start_paused = true)]
async fn a_voter_waits_for_its_leader_once_and_for_a_minute_at_most() {
    let [early, late] = [Api::open(), Api::open()];
    assert_eq!(early.get("/readyz/voter").await.status, 200);
    early.fail(Fault::NoLeader);
    late.fail(Fault::NoLeader);
    assert_eq!(early.get("/readyz/voter").await.status, 200);
    for (seconds, status) in [(59, 503), (1, 200)] {
        tokio::time::advance(std::time::Duration::from_secs(seconds)).await;
        assert_eq!(late.get("/readyz/voter").await.status, status);
    }
    early.phase.send_replace(Phase::Draining);
    assert_eq!(early.get("/readyz/voter").await.status, 503);
}

#[tokio::test]
async fn a_token_is_required_except_for_health_checks() {
    let api = Api::new(Callers::new(
        [("ci".to_owned(), "s3cret".to_owned())],
        false,
    ));
    for (path, status) in [
        ("/livez", 200),
        ("/readyz", 200),
        ("/readyz/control", 200),
        ("/readyz/voter", 200),
        ("/metrics", 401),
        ("/v1/table", 401),
    ] {
        assert_eq!(api.get(path).await.status, status, "{path}");
    }
    let refused = api.put("/v1/services/a", &service(1)).await;
    assert_eq!(
        (refused.status, &refused.body["outcome"]),
        (401, &json!("notApplied"))
    );
    assert!(
        refused
            .header("www-authenticate")
            .is_some_and(|value| value.starts_with("Bearer"))
    );
    let headers = [("authorization", "Bearer s3cret")];
    assert_eq!(
        api.send("PUT /v1/services/a", &headers, service(1).to_string())
            .await
            .status,
        201
    );
    let state = api.cluster.state();
    assert_eq!(
        state
            .history_at(Revision(1))
            .map(|entry| entry.actor.as_str()),
        Some("ci")
    );
}

/// Returns a counter for evicted connections.
fn dismissed() -> Counter {
    Metrics::new().admin_connections_dismissed
}

#[tokio::test]
async fn connections_are_served_and_drained() {
    let api = Api::open();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/v1", listener.local_addr().expect("an address"));
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = tokio::spawn(serve(
        listener,
        None,
        api.router.clone(),
        dismissed(),
        async move { drop(stopped.await) },
    ));
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(client_config(&ClientFiles::default()).expect("no files"));
    let client = client.build().expect("a client");
    let large = vec![b' '; BODY_BYTES_MAX * 2];
    let refused = client
        .put(format!("{url}/services/a"))
        .body(large)
        .send()
        .await
        .expect("an answer to a body over the limit");
    assert_eq!(refused.status(), StatusCode::PAYLOAD_TOO_LARGE);
    let waiting = client
        .get(format!("{url}/table"))
        .header("raftgate-min-revision", "1")
        .send();
    let waiting = tokio::spawn(waiting);
    assert_eq!(
        client
            .get(format!("{url}/table"))
            .send()
            .await
            .expect("an answer")
            .status(),
        StatusCode::OK
    );
    let created = client
        .put(format!("{url}/services/a"))
        .body(service(1).to_string())
        .send()
        .await
        .expect("an answer");
    assert_eq!(created.status(), StatusCode::CREATED);
    let waited = waiting.await.expect("a task").expect("an answer");
    assert_eq!(waited.status(), StatusCode::OK);
    stop.send(()).expect("serving");
    tokio::time::timeout(Duration::from_secs(5), serving)
        .await
        .expect("drained in time")
        .expect("no panic");
    assert!(client.get(format!("{url}/table")).send().await.is_err());
}
