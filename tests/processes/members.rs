//! Tests membership changes while writes and traffic are running: joining, replacing a lost disk,
//! and a rolling restart.

use std::fs;
use std::time::Instant;

use crate::harness::{Cluster, Load, Traffic, eventually, expect_body, start_and_fail};
use crate::writer::{
    Writer, admin_bases, check_nothing_lost, wait_for_phase, wait_for_traffic, with_backend,
};

/// Runs a command that must succeed.
async fn run_ok(cluster: &Cluster, index: usize, arguments: &str) -> String {
    let (code, text) = cluster.command(index, arguments).await;
    assert_eq!(code, Some(0), "{arguments}: {text}");
    text
}

async fn no_failures(traffic: Vec<Traffic>) {
    for traffic in traffic {
        let (good, failures) = traffic.finish().await;
        let first = &failures[..failures.len().min(5)];
        assert!(
            failures.is_empty(),
            "{} of {good} failed: {first:?}",
            failures.len()
        );
    }
}

fn start_traffic(cluster: &Cluster, indexes: &[usize]) -> Vec<Traffic> {
    indexes
        .iter()
        .map(|&index| {
            Traffic::start(
                cluster.nodes[index].proxy("/steady"),
                expect_body("backend"),
            )
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_lost_disk_is_replaced_by_a_new_node_while_writes_continue() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let lost = cluster.leader(0).await;
    let rest: Vec<usize> = (0..3).filter(|&index| index != lost).collect();
    let traffic = start_traffic(&cluster, &rest);
    let writer = Writer::start(
        rest.iter()
            .map(|&index| cluster.nodes[index].admin(""))
            .collect(),
    );
    wait_for_phase(&traffic, &writer).await;
    cluster.nodes[lost].kill();
    fs::remove_dir_all(cluster.nodes[lost].data_dir()).unwrap();
    wait_for_phase(&traffic, &writer).await;

    // The node must not rejoin under its old ID, and its error message explains the steps to take.
    let (code, text) = start_and_fail(&cluster.nodes[lost].config_file());
    assert_eq!(code, Some(1), "{text}");
    assert!(
        text.contains("remove it first") && text.contains("--join"),
        "{text}"
    );
    let removed = run_ok(
        &cluster,
        rest[0],
        &format!("cluster remove {} --yes", lost + 1),
    )
    .await;
    assert!(removed.contains("never be reused"), "{removed}");
    let new = cluster.join(rest[1]);
    cluster.wait_ready(new).await;
    run_ok(&cluster, new, "cluster promote 4").await;
    let (revision, _) = cluster.table(rest[0]).await.unwrap();
    eventually("the new node serves the current revision", || async {
        cluster
            .table(new)
            .await
            .filter(|(served, _)| *served >= revision)
            .map(|_| ())
    })
    .await;
    let status = run_ok(&cluster, rest[0], "cluster status").await;
    let voters = status
        .lines()
        .skip(1)
        .filter(|line| line.contains(" voter ") || line.contains(" leader "))
        .count();
    assert_eq!(voters, 3, "{status}");

    // The new node counts towards the quorum, so one of the other two may fail.
    let more = start_traffic(&cluster, &[new]);
    tokio::join!(wait_for_phase(&traffic, &writer), wait_for_traffic(&more));
    let acknowledged = writer.finish().await;
    no_failures(traffic).await;
    no_failures(more).await;
    cluster.nodes[rest[0]].kill();
    let members = [rest[1], new];
    let revision = cluster
        .put(
            new,
            "/v1/routes/after",
            &crate::harness::route("/after", "backend"),
        )
        .await;
    cluster.wait_agreement(&members, revision).await;
    check_nothing_lost(&cluster, &members, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_rolling_restart_fails_no_request_and_loses_no_write() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let mut gaps = Vec::new();
    for _ in 0..3 {
        // Always stop the leader, so that it hands over leadership.
        let index = cluster.leader(0).await;
        let rest: Vec<usize> = (0..3).filter(|&other| other != index).collect();
        let traffic = start_traffic(&cluster, &rest);
        let writer = Writer::start_idempotent(
            rest.iter()
                .map(|&index| cluster.nodes[index].admin(""))
                .collect(),
        );
        wait_for_phase(&traffic, &writer).await;
        let stopped_at = Instant::now();
        assert_eq!(cluster.nodes[index].stop(), Some(0));
        wait_for_phase(&traffic, &writer).await;
        cluster.nodes[index].start();
        cluster.wait_ready(index).await;
        wait_for_phase(&traffic, &writer).await;
        let acknowledged = writer.finish().await;
        no_failures(traffic).await;
        gaps.push(acknowledged.longest_gap_after(stopped_at));
        assert_eq!(
            (acknowledged.refused, acknowledged.unknown),
            (0, 0),
            "of {} writes",
            acknowledged.routes.len()
        );
        let last = *acknowledged.revisions.iter().max().unwrap();
        cluster.wait_agreement(&[0, 1, 2], last).await;
        check_nothing_lost(&cluster, &[0, 1, 2], &acknowledged).await;
    }
    eprintln!(
        "rolling restart of the leader, three times: longest time without an acknowledged write \
         {gaps:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn leadership_moves_on_request_and_a_removed_node_reports_its_removal() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let writer = Writer::start_idempotent(admin_bases(&cluster));
    writer.wait_for(20).await;
    let mut moves = Vec::new();
    for _ in 0..6 {
        let leader = cluster.leader(0).await;
        let next = (leader + 1) % 3;
        let started = Instant::now();
        let moved = run_ok(&cluster, leader, &format!("cluster transfer {}", next + 1)).await;
        assert!(moved.contains("leads"), "{moved}");
        eventually("the new leader is seen", || async {
            (cluster.leader(leader).await == next).then_some(())
        })
        .await;
        moves.push(started);
    }
    let acknowledged = writer.finish().await;
    assert_eq!(
        (acknowledged.refused, acknowledged.unknown),
        (0, 0),
        "of {} writes",
        acknowledged.routes.len()
    );
    let gap = moves
        .iter()
        .map(|moved| acknowledged.longest_gap_after(*moved))
        .max();
    eprintln!(
        "{} leader transfers: longest time without an acknowledged write {gap:?}",
        moves.len()
    );

    let new = cluster.join(0);
    cluster.wait_ready(new).await;
    cluster
        .wait_agreement(
            &[0, 1, 2, new],
            *acknowledged.revisions.iter().max().unwrap(),
        )
        .await;
    run_ok(&cluster, 0, "cluster remove 4").await;
    eventually("the removed node reports its removal", || async {
        let response = cluster
            .client
            .get(cluster.nodes[new].admin("/readyz/control"))
            .send()
            .await
            .ok()?;
        let text = response.text().await.ok()?;
        text.contains("node 4 was removed from the cluster")
            .then_some(())
    })
    .await;
    // The removed node keeps serving its last table.
    let traffic = start_traffic(&cluster, &[new]);
    wait_for_traffic(&traffic).await;
    no_failures(traffic).await;
    assert_eq!(cluster.nodes[new].stop(), Some(0));
    // After a restart the node has no table, so it refuses connections and fails port checks.
    cluster.nodes[new].start();
    eventually("the removed node starts", || async {
        cluster.nodes[new]
            .log()
            .contains("no table: this")
            .then_some(())
    })
    .await;
    let refused = std::net::TcpStream::connect((&*cluster.nodes[new].host, 8081)).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    assert_eq!(cluster.nodes[new].stop(), Some(0));
}
