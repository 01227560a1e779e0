//! Tests `kill -9` of the leader, a follower and all nodes, and a cold start without a quorum. No
//! acknowledged write may be lost, and traffic must continue.

use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::harness::{Load, Traffic, eventually, expect_body, route};
use crate::writer::{Writer, admin_bases, check_nothing_lost, wait_for_phase, with_backend};

/// Kills a node while traffic and writes are running, and prints the longest pause in writes.
/// `pick` chooses the node, given the leader's index.
async fn kill_one(pick: impl Fn(usize) -> usize) {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let leader = cluster.leader(0).await;
    let victim = pick(leader);
    let survivors: Vec<usize> = (0..3).filter(|&index| index != victim).collect();
    let traffic: Vec<Traffic> = survivors
        .iter()
        .map(|&index| {
            Traffic::start(
                cluster.nodes[index].proxy("/steady"),
                expect_body("backend"),
            )
        })
        .collect();
    let writer = Writer::start(admin_bases(&cluster));
    // Send requests and writes before the kill, while the node is down, and after its restart.
    wait_for_phase(&traffic, &writer).await;
    let killed_at = Instant::now();
    cluster.nodes[victim].kill();
    wait_for_phase(&traffic, &writer).await;
    cluster.nodes[victim].start();
    cluster.wait_ready(victim).await;
    wait_for_phase(&traffic, &writer).await;
    let acknowledged = writer.finish().await;
    let gap = acknowledged.longest_gap_after(killed_at);
    let last = *acknowledged.revisions.iter().max().unwrap();
    let (revision, digest) = cluster.wait_agreement(&[0, 1, 2], last).await;
    check_nothing_lost(&cluster, &[0, 1, 2], &acknowledged).await;
    for (index, traffic) in survivors.iter().zip(traffic) {
        let (good, failures) = traffic.finish().await;
        assert!(
            failures.is_empty(),
            "node {}: {} of {good} failed: {:?}",
            index + 1,
            failures.len(),
            &failures[..failures.len().min(5)]
        );
    }
    eprintln!(
        "killed node {} (leader was {}): {} writes acknowledged, {} not applied, {} unknown; gap \
         {gap:?}; revision {revision} digest {digest}",
        victim + 1,
        leader + 1,
        acknowledged.routes.len(),
        acknowledged.refused,
        acknowledged.unknown,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_loses_nothing_and_writes_continue() {
    kill_one(|leader| leader).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_killed_follower_does_not_stop_writes_and_catches_up() {
    kill_one(|leader| (leader + 1) % 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_all_nodes_loses_no_acknowledged_write() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let writer = Writer::start(admin_bases(&cluster));
    // Kill the nodes while writes are in flight.
    writer.wait_for(50).await;
    cluster
        .nodes
        .iter_mut()
        .for_each(crate::harness::Node::kill);
    let acknowledged = writer.finish().await;
    cluster
        .nodes
        .iter_mut()
        .for_each(crate::harness::Node::start);
    for index in 0..3 {
        cluster.wait_ready(index).await;
    }
    let last = *acknowledged.revisions.iter().max().unwrap();
    cluster.wait_agreement(&[0, 1, 2], last).await;
    check_nothing_lost(&cluster, &[0, 1, 2], &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_node_restarted_without_a_quorum_serves_its_committed_table() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    for number in 0..50 {
        cluster
            .put(
                number % 3,
                &format!("/v1/routes/r{number}"),
                &route(&format!("/r/{number}"), "backend"),
            )
            .await;
    }
    let (revision, digest) = cluster.wait_agreement(&[0, 1, 2], 52).await;
    // After one idle second, every node has persisted its commit index.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster
        .nodes
        .iter_mut()
        .for_each(crate::harness::Node::kill);
    cluster.nodes[1].start();
    let url = cluster.nodes[1].proxy("/r/49");
    eventually("the lone node proxies", || async {
        let response = cluster.client.get(&url).send().await.ok()?;
        (response.status() == StatusCode::OK).then_some(())
    })
    .await;
    assert_eq!(cluster.table(1).await, Some((revision, digest)));

    let ready = cluster
        .get(1, "/readyz")
        .await
        .expect("/readyz returns 200");
    assert!(!ready["warnings"].as_array().unwrap().is_empty(), "{ready}");
    let control = cluster
        .client
        .get(cluster.nodes[1].admin("/readyz/control"))
        .send()
        .await
        .unwrap();
    assert_eq!(control.status(), StatusCode::SERVICE_UNAVAILABLE);
    let control: Value = control.json().await.unwrap();
    assert!(
        control["reasons"].to_string().contains("quorum")
            || control["reasons"].to_string().contains("leader"),
        "{control}"
    );
    let metrics = cluster
        .client
        .get(cluster.nodes[1].admin("/metrics"))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    assert!(metrics.contains("raftgate_raft_has_quorum 0"), "{metrics}");

    let url = cluster.nodes[1].admin("/v1/routes/late");
    let response = cluster
        .client
        .put(url)
        .header("raftgate-timeout", "1s")
        .json(&route("/late", "backend"))
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(response.headers().contains_key("retry-after"));
    let body: Value = response.json().await.unwrap();
    assert_eq!(body["outcome"], "notApplied", "{body}");
    let (status, _) = cluster
        .call(
            1,
            Method::GET,
            "/v1/routes/late?consistency=local",
            &Value::Null,
        )
        .await
        .unwrap();
    assert_eq!(status, StatusCode::NOT_FOUND);
}
