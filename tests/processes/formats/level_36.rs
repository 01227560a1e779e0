//! Checks the fixture of feature level 36. A name or a message says whether it is in the snapshot or in the log.

use serde_json::{Value, json};

use super::{authorize, check, restore, unpack};
use crate::harness::Cluster;

/// Checks that the resources of level 36 whose names start with `place` apply to requests.
async fn check_requests_of_level_36(cluster: &Cluster, place: &str) {
    // The service has no endpoints, so a request that is allowed through gets a 503.
    for (route, body_bytes, status) in [
        ("moved", 0, 308),
        ("hidden", 0, 404),
        ("script", 0, 200),
        ("small", 1024, 503),
        ("small", 1025, 413),
        // The key's consumer is in the group `admins`, but counts only in its own namespace.
        ("inside", 0, 503),
        ("outside", 0, 401),
        ("admins", 0, 403),
    ] {
        let url = cluster.nodes[0].proxy(&format!("/{place}/{route}"));
        let request = cluster.client.post(&url).body("a".repeat(body_bytes));
        let request = request.header("x-api-key", format!("the-key-of-the-{place}-team"));
        let response = request.send().await.unwrap();
        assert_eq!(response.status().as_u16(), status, "{url}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_36_opens_with_its_trials_and_confined_identities() {
    let (mut cluster, expected) = unpack("level-36.tar.gz");
    authorize(&mut cluster);
    check(&mut cluster, &expected).await;
    check_requests_of_level_36(&cluster, "snapshot").await;
    check_requests_of_level_36(&cluster, "log").await;
    let trials = cluster.get(0, "/v1/trials").await.unwrap();
    let items = trials["items"].as_array().unwrap().iter();
    let verdicts: Vec<Value> = items
        .map(|it| json!([it["message"], it["state"], it["cause"], it["revision"]]))
        .collect();
    assert_eq!(
        verdicts,
        [
            json!(["log: leader", "aborted", "leader", null]),
            json!(["log: conflict", "aborted", "conflict", null]),
            json!(["log: aborted", "aborted", "manual", null]),
            json!(["log: promoted", "promoted", "manual", 11]),
            json!(["log: quiet", "aborted", "quiet", null]),
            json!(["log: worse", "aborted", "worse", null]),
            json!(["log: passed", "promoted", "passed", 10]),
            json!(["log: team", "aborted", "manual", null]),
            json!(["both: team", "promoted", "manual", 8]),
            json!(["snapshot: leader", "aborted", "leader", null]),
            json!(["snapshot: conflict", "aborted", "conflict", null]),
            json!(["snapshot: aborted", "aborted", "manual", null]),
            json!(["snapshot: promoted", "promoted", "manual", 4]),
            json!(["snapshot: quiet", "aborted", "quiet", null]),
            json!(["snapshot: worse", "aborted", "worse", null]),
            json!(["snapshot: passed", "promoted", "passed", 3]),
        ]
    );
    super::wait_for_raise(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_level_36_is_restored_with_its_confined_identities_but_without_trials() {
    let (mut cluster, expected) = unpack("level-36.tar.gz");
    authorize(&mut cluster);
    restore(&cluster);
    check(&mut cluster, &expected).await;
    check_requests_of_level_36(&cluster, "snapshot").await;
    check_requests_of_level_36(&cluster, "log").await;
    let trials = cluster.get(0, "/v1/trials").await.unwrap();
    assert_eq!(trials["items"], json!([]));
    // The history still names the team whose trial became this revision.
    let revision = cluster.get(0, "/v1/revisions/8").await.unwrap();
    assert_eq!(revision["actor"], "shop", "{revision}");
    super::wait_for_raise(&cluster).await;
}
