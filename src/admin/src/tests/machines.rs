//! Tests of a node that is short of resources, or has lost members.

use super::access::Teams;
use super::*;

#[tokio::test(start_paused = true)]
async fn lost_audit_lines_are_a_problem_and_later_a_notice() {
    let api = Api::open();
    api.metrics.audit_log_dropped.inc();
    for (hours, expected) in [
        (0, json!("warning")),
        (1, json!("notice")),
        (24, Value::Null),
    ] {
        tokio::time::advance(Duration::from_secs(hours * 3600)).await;
        // Reports are shared for a second of real time.
        let started = std::time::Instant::now();
        while api.get("/v1/status").await.body["problems"][0]["severity"] != expected {
            assert!(
                started.elapsed() < raftgate_testing::wait::TIMEOUT,
                "{expected}"
            );
        }
    }
}

#[tokio::test]
async fn a_removed_member_leaves_a_gap_in_the_audit_lines() {
    let api = Api::open();
    assert_eq!(api.get("/v1/audit").await.body["gaps"], json!([]));
    api.cluster
        .state
        .lock()
        .unwrap()
        .remember_removed_member(3, [3; 16]);
    let gaps = &api.get("/v1/audit").await.body["gaps"];
    assert_eq!(gaps[0]["node"], 3);
    assert_eq!(gaps[0]["reason"], "it was removed from the cluster");
}

#[tokio::test(start_paused = true)]
async fn no_expiry_comes_from_a_disputed_clock() {
    let teams = Teams::new().await;
    teams.api.fail(Fault::DisputedClock);
    let call = "PUT /v1/accounts/admin/tokens/0123456789abcdef";
    let token = |lifetime| json!({"sha256": "ab".repeat(32), "expiresIn": lifetime});
    let refused = teams.call(&teams.admin, call, &token("1h")).await;
    assert_eq!(refused.status, 503);
    assert!(
        refused.text.contains("synchronise the clocks"),
        "{refused:?}"
    );
    teams.ok(&teams.admin, call, &token("never")).await;
}
