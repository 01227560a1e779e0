//! Tests a node that was down for so long that the log entries it needs have been purged. The node
//! receives a snapshot, and serves its old table in the meantime.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::time::Duration;

use crate::harness::{Cluster, Load, Traffic, eventually, expect_body, large_transaction};
use crate::writer::{wait_for_traffic, with_backend};

/// Returns the names of a node's snapshot files with this suffix: `tmp` while a snapshot is being
/// received, and `snapshot` once it is complete.
fn snapshot_files(cluster: &Cluster, index: usize, suffix: &str) -> BTreeSet<OsString> {
    let files = fs::read_dir(cluster.nodes[index].data_dir().join("snapshots"))
        .into_iter()
        .flatten()
        .flatten();
    files
        .filter(|file| file.path().extension() == Some(suffix.as_ref()))
        .map(|file| file.file_name())
        .collect()
}

async fn index_of(cluster: &Cluster, node: usize, field: &str) -> u64 {
    cluster
        .get(node, "/v1/cluster")
        .await
        .expect("the cluster's status")[field]
        .as_u64()
        .unwrap()
}

/// Writes 500 kB transactions until the leader has purged its log past `index`. Returns the last
/// revision.
async fn write_past(cluster: &Cluster, leader: usize, index: u64) -> u64 {
    let mut number = 0;
    loop {
        number += 1;
        let revision = cluster.commit(leader, &large_transaction(8, number)).await;
        if index_of(cluster, leader, "purgedIndex").await > index {
            return revision;
        }
        assert!(number < 400, "the log is never purged");
    }
}

/// Kills `lagging` in the middle of a snapshot transfer. Returns the last index of its log, and the
/// revision that it lacks.
async fn kill_during_transfer(cluster: &mut Cluster, leader: usize, lagging: usize) -> (u64, u64) {
    // Retry, because on a busy machine the short transfer may finish before the test sees it.
    for _ in 0..5 {
        let last_index = index_of(cluster, lagging, "lastLogIndex").await;
        cluster.nodes[lagging].kill();
        let revision = write_past(cluster, leader, last_index).await;
        let complete = snapshot_files(cluster, lagging, "snapshot");
        cluster.nodes[lagging].start();
        let deadline = raftgate_testing::wait::Deadline::default();
        while snapshot_files(cluster, lagging, "tmp").is_empty()
            && snapshot_files(cluster, lagging, "snapshot") == complete
        {
            assert!(!deadline.has_passed(), "no snapshot arrives");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.nodes[lagging].kill();
        if snapshot_files(cluster, lagging, "snapshot") == complete {
            return (last_index, revision);
        }
        cluster.nodes[lagging].start();
        cluster.wait_agreement(&[0, 1, 2], revision).await;
    }
    panic!("every transfer was complete before the node was killed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_node_killed_during_a_snapshot_transfer_receives_it_again_and_keeps_serving() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let leader = cluster.leader(0).await;
    let lagging = (leader + 1) % 3;
    // Let the node persist its commit index, so that it can serve that state right after a restart.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (last_index, revision) = kill_during_transfer(&mut cluster, leader, lagging).await;
    assert!(index_of(&cluster, leader, "purgedIndex").await > last_index);

    cluster.nodes[lagging].start();
    let url = cluster.nodes[lagging].proxy("/steady");
    eventually("the restarted node proxies", || async {
        cluster
            .client
            .get(&url)
            .send()
            .await
            .ok()?
            .error_for_status()
            .ok()
    })
    .await;
    let traffic = [Traffic::start(url, expect_body("backend"))];
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    wait_for_traffic(&traffic).await;
    assert!(
        index_of(&cluster, lagging, "snapshotIndex").await > last_index,
        "the node must have caught up through a snapshot"
    );
    eventually("the partial snapshot is deleted", || async {
        snapshot_files(&cluster, lagging, "tmp")
            .is_empty()
            .then_some(())
    })
    .await;
    // The node is a full voter again: without the leader, its vote is needed for a quorum.
    let [traffic] = traffic;
    let (good, failures) = traffic.finish().await;
    assert!(
        failures.is_empty(),
        "{} of {good} failed: {:?}",
        failures.len(),
        failures.first()
    );
    cluster.nodes[leader].kill();
    let revision = cluster
        .put(
            lagging,
            "/v1/routes/after",
            &crate::harness::route("/after", "backend"),
        )
        .await;
    let other = (0..3)
        .find(|&index| index != leader && index != lagging)
        .unwrap();
    cluster.wait_agreement(&[lagging, other], revision).await;
}
