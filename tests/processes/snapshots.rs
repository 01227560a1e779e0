//! A node that was away for so long that the log is gone: it gets a snapshot, and proxies with what it has meanwhile.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::time::{Duration, Instant};

use crate::harness::{
    Cluster, Load, PATIENCE, Traffic, eventually, expect_body, large_transaction,
};
use crate::writer::{wait_for_traffic, with_backend};

/// The names of a node's snapshot files with this suffix: `tmp` while one arrives, `snapshot` once it is complete.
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

async fn index_of(cluster: &Cluster, node: usize, what: &str) -> u64 {
    cluster
        .get(node, "/v1/cluster")
        .await
        .expect("the cluster's status")[what]
        .as_u64()
        .unwrap()
}

/// Changes of 500 kB, until the leader's log no longer has what the node lacks.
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

/// Leaves `away` dead with a part of a snapshot. Gives the last index of its log, and the revision that it lacks.
async fn kill_during_transfer(cluster: &mut Cluster, leader: usize, away: usize) -> (u64, u64) {
    // The transfer is short, and may be over before a busy machine lets the test see it.
    for _ in 0..5 {
        let had = index_of(cluster, away, "lastLogIndex").await;
        cluster.nodes[away].kill();
        let revision = write_past(cluster, leader, had).await;
        let complete = snapshot_files(cluster, away, "snapshot");
        cluster.nodes[away].start();
        let start = Instant::now();
        while snapshot_files(cluster, away, "tmp").is_empty()
            && snapshot_files(cluster, away, "snapshot") == complete
        {
            assert!(start.elapsed() < PATIENCE, "no snapshot arrives");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.nodes[away].kill();
        if snapshot_files(cluster, away, "snapshot") == complete {
            return (had, revision);
        }
        cluster.nodes[away].start();
        cluster.wait_agreement(&[0, 1, 2], revision).await;
    }
    panic!("every transfer was complete before the node was killed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_killed_while_a_snapshot_arrives_gets_it_anew_and_proxies_all_the_while() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let leader = cluster.leader(0).await;
    let away = (leader + 1) % 3;
    // What is committed is written down within moments; the node shall serve it before it hears of anything later.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (had, revision) = kill_during_transfer(&mut cluster, leader, away).await;
    assert!(index_of(&cluster, leader, "purgedIndex").await > had);

    cluster.nodes[away].start();
    let url = cluster.nodes[away].proxy("/steady");
    eventually("it proxies", || async {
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
        index_of(&cluster, away, "snapshotIndex").await > had,
        "it can only have come by a snapshot"
    );
    eventually("nothing is left of the broken one", || async {
        snapshot_files(&cluster, away, "tmp")
            .is_empty()
            .then_some(())
    })
    .await;
    // It counts again: with the leader gone, its vote is needed.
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
            away,
            "/v1/routes/after",
            &crate::harness::route("/after", "backend"),
        )
        .await;
    let other = (0..3)
        .find(|&index| index != leader && index != away)
        .unwrap();
    cluster.wait_agreement(&[away, other], revision).await;
}
