//! Tests a cluster that mixes nodes of this version and the next.

use std::path::{Path, PathBuf};

use raftgate_model::limits::FEATURE_LEVEL_MAX;
use reqwest::{Method, StatusCode};
use serde_json::json;

use crate::harness::{Cluster, eventually, route};

/// The feature level that the next version introduces.
const NEXT_LEVEL: u32 = FEATURE_LEVEL_MAX + 1;

/// Returns the executable of the next version, which `.ci/long` builds next to the current one.
fn next_version() -> PathBuf {
    let next = PathBuf::from(env!("CARGO_BIN_EXE_raftgate")).with_file_name("raftgate-next");
    assert!(
        next.exists(),
        "{} is missing: build raftgate with --features next-format, and copy it there",
        next.display()
    );
    next
}

/// Stops a node and restarts it as another version.
async fn upgrade(cluster: &mut Cluster, index: usize, program: &Path) {
    assert_eq!(cluster.nodes[index].stop(), Some(0));
    start_as(cluster, index, program);
    cluster.wait_ready(index).await;
}

/// Starts a stopped node as another version.
fn start_as(cluster: &mut Cluster, index: usize, program: &Path) {
    cluster.nodes[index].program = program.to_owned();
    cluster.nodes[index].start();
}

/// Sends the next version's command, which takes no idempotency key.
async fn put_note(cluster: &Cluster, index: usize) -> (StatusCode, serde_json::Value) {
    let request = cluster
        .client
        .request(Method::PUT, cluster.nodes[index].admin("/v1/note"));
    let response = request
        .json(&json!({"text": "hello"}))
        .send()
        .await
        .unwrap();
    (response.status(), response.json().await.unwrap())
}

/// Waits until all nodes have the same state digest at the same log index.
async fn wait_for_same_state(cluster: &Cluster) {
    eventually("one state digest", || async {
        let mut digests = Vec::new();
        for index in 0..3 {
            let status = cluster.get(index, "/v1/cluster").await?;
            assert_eq!(status["diverged"], serde_json::Value::Null, "{status}");
            digests.push((
                status["appliedIndex"].as_u64()?,
                status["stateDigest"].as_str()?.to_owned(),
            ));
        }
        digests
            .windows(2)
            .all(|pair| pair[0] == pair[1])
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs raftgate-next, a second build"]
async fn two_versions_agree_until_all_support_the_next_level() {
    let next = next_version();
    let mut cluster = Cluster::start().await;
    for number in 0..30 {
        cluster
            .put(
                number % 3,
                &format!("/v1/routes/r{number}"),
                &route(&format!("/r/{number}"), "none"),
            )
            .await;
    }
    let new = cluster.leader(0).await;
    let old = (new + 1) % 3;
    upgrade(&mut cluster, new, &next).await;
    for number in 0..30 {
        cluster
            .put(
                number % 3,
                &format!("/v1/routes/s{number}"),
                &route(&format!("/s/{number}"), "none"),
            )
            .await;
    }
    wait_for_same_state(&cluster).await;

    // Even an upgraded node refuses the new command until the feature level is raised, which
    // requires all members to support it.
    let (status, problem) = put_note(&cluster, new).await;
    assert_eq!(
        (status, &problem["outcome"]),
        (StatusCode::CONFLICT, &json!("notApplied")),
        "{problem}"
    );
    assert!(
        problem["detail"]
            .to_string()
            .contains(&format!("raise-feature-level {NEXT_LEVEL}")),
        "{problem}"
    );
    let (code, text) = cluster
        .command(new, &format!("cluster raise-feature-level {NEXT_LEVEL}"))
        .await;
    assert!(
        code == Some(1) && text.contains("upgrade it first"),
        "{text}"
    );
    let (code, text) = cluster
        .command(old, &format!("cluster raise-feature-level {NEXT_LEVEL}"))
        .await;
    assert!(
        code == Some(1)
            && text.contains(&format!(
                "supports feature levels up to {FEATURE_LEVEL_MAX}"
            )),
        "{text}"
    );
    wait_for_same_state(&cluster).await;

    // An ephemeral node of the old version does not block the raise, even if it is silent.
    let proxy = cluster.prepare_ephemeral("");
    cluster.nodes[proxy].start();
    cluster.wait_ready(proxy).await;
    cluster.nodes[proxy].kill();
    for index in (0..3).filter(|&index| index != new) {
        upgrade(&mut cluster, index, &next).await;
    }
    let (code, text) = cluster
        .command(old, &format!("cluster raise-feature-level {NEXT_LEVEL}"))
        .await;
    assert!(
        code == Some(0) && text.contains(&format!("feature level {NEXT_LEVEL}")),
        "{text}"
    );
    let (status, response) = put_note(&cluster, old).await;
    assert_eq!(status, StatusCode::OK, "{response}");
    wait_for_same_state(&cluster).await;
    let status = cluster.get(new, "/v1/cluster").await.unwrap();
    assert_eq!(
        (&status["note"], &status["featureLevel"]),
        (&json!("hello"), &json!(NEXT_LEVEL))
    );

    // A downgraded node that does not support the feature level reports the problem, keeps serving
    // its last table, and stops voting.
    assert_eq!(cluster.nodes[old].stop(), Some(0));
    start_as(&mut cluster, old, Path::new(env!("CARGO_BIN_EXE_raftgate")));
    eventually("the old version reports why it cannot follow", || async {
        let control = cluster
            .client
            .get(cluster.nodes[old].admin("/readyz/control"))
            .send()
            .await
            .ok();
        let message = match control {
            Some(response) => response.text().await.ok()?,
            None => cluster.nodes[old].log(),
        };
        let refusal = format!(
            "the cluster is at feature level {NEXT_LEVEL}, but this version supports up to \
             {FEATURE_LEVEL_MAX}: run a later version"
        );
        message.contains(&refusal).then_some(())
    })
    .await;
    cluster.nodes[old].kill();
    start_as(&mut cluster, old, &next);
    cluster.wait_ready(old).await;
    wait_for_same_state(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_serves_the_kinds_of_the_highest_common_level() {
    let cluster = Cluster::start().await;
    let calls = json!({"rules": [{"matches": [{"method": {"service": "shop.Orders"}}],
        "backendRefs": [{"name": "none"}]}]});
    eventually("the highest feature level", || async {
        (cluster.get(2, "/v1/cluster").await?["featureLevel"] == json!(FEATURE_LEVEL_MAX))
            .then_some(())
    })
    .await;
    let revision = cluster.put(1, "/v1/grpcroutes/calls", &calls).await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    let (code, text) = cluster.command(2, "get grpcroutes").await;
    assert!(code == Some(0) && text.contains("calls"), "{text}");
    let response = cluster
        .client
        .post(cluster.nodes[0].proxy("/shop.Orders/Get"))
        .header("content-type", "application/grpc");
    let response = response.send().await.unwrap();
    assert_eq!(
        (response.status(), &response.headers()["grpc-status"]),
        (StatusCode::OK, &"14".parse().unwrap())
    );
    wait_for_same_state(&cluster).await;
}
