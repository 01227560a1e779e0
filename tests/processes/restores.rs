//! Tests what outlives a restore, a recovery or a move: settings, ephemeral nodes and watches.

use std::fs::{self, File};
use std::path::PathBuf;

use reqwest::StatusCode;
use serde_json::json;

use crate::backup::restore;
use crate::harness::{
    Backend, Cluster, Traffic, bare, eventually, expect_body, route, wait_for_responses,
};
use crate::recovery::recover;

impl Cluster {
    /// Starts a cluster that serves `/`, and returns it with a backup of revision 2.
    async fn with_backup(backend: &Backend) -> (Cluster, PathBuf) {
        let cluster = Cluster::start().await;
        cluster.put(0, "/v1/services/s", &backend.service()).await;
        cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
        let file = cluster.path().join("gate.backup");
        let (code, text) = cluster
            .command(0, &format!("backup {}", file.display()))
            .await;
        assert_eq!(code, Some(0), "{text}");
        (cluster, file)
    }

    fn wipe_voters(&mut self) {
        self.nodes[..3].iter_mut().for_each(|node| node.kill());
        for node in &self.nodes[..3] {
            fs::remove_dir_all(node.data_dir()).unwrap();
        }
    }

    /// Prepares node 4, which has `--join` with the first node's address.
    fn prepare_fourth(&mut self) -> usize {
        let index = self.prepare_joining(0);
        let file = self.nodes[index].config_file();
        fs::write(
            &file,
            format!("node_id = 4\n{}", fs::read_to_string(&file).unwrap()),
        )
        .unwrap();
        index
    }

    fn restore_and_start(&mut self, index: usize, backup: &std::path::Path) {
        let (code, text) = restore(&self.nodes[index].config_file(), backup);
        assert_eq!(code, Some(0), "{text}");
        self.nodes[index].start();
    }

    /// Waits until `/readyz/control` fails with `reason`, and returns the response.
    async fn wait_obstacle(&self, index: usize, reason: &str) -> String {
        eventually(reason, || async {
            let response = reqwest::get(self.nodes[index].admin("/readyz/control"))
                .await
                .ok()?;
            let has_failed = response.status() == StatusCode::SERVICE_UNAVAILABLE;
            response
                .text()
                .await
                .ok()
                .filter(|text| has_failed && text.contains(reason))
        })
        .await
    }

    async fn wait_status(&self, index: usize, expected: &str) -> String {
        eventually(expected, || async {
            Some(self.command(index, "status").await.1).filter(|text| text.contains(expected))
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_on_every_node_is_reported_with_its_fix() {
    let backend = Backend::start("in").await;
    let (mut cluster, backup) = Cluster::with_backup(&backend).await;
    cluster.wipe_voters();
    cluster.restore_and_start(0, &backup);
    cluster.wait_ready(0).await;
    cluster.wait_status(0, "no problems").await;

    cluster.restore_and_start(1, &backup);
    let joining = cluster.prepare_fourth();
    cluster.restore_and_start(joining, &backup);
    for (index, setting) in [(1, "cluster.initial_members"), (joining, "--join")] {
        let text = cluster.wait_obstacle(index, "other cluster: ").await;
        assert!(
            text.contains(setting) && text.contains("empty data directory"),
            "{text}"
        );
        cluster
            .wait_status(index, "belongs to another cluster")
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn an_ephemeral_node_follows_a_restore_and_a_recovery_but_no_other_cluster() {
    let backend = Backend::start("in").await;
    let (mut cluster, backup) = Cluster::with_backup(&backend).await;
    let proxy = cluster.prepare_ephemeral("");
    cluster.nodes[proxy].start();
    cluster.wait_ready(proxy).await;
    let pause = std::time::Duration::from_millis(20);
    let traffic = [Traffic::start_paced(
        cluster.nodes[proxy].proxy("/"),
        pause,
        expect_body("in"),
    )];

    cluster.nodes[..3].iter_mut().for_each(|node| node.kill());
    let (code, text) = recover(&cluster.nodes[0], &["--yes"], "");
    assert_eq!(code, Some(0), "{text}");
    cluster.nodes[0].start();
    cluster.wait_status(0, "live on 2 of 2").await;
    let (code, text) = cluster
        .command(0, &format!("backup {}", backup.display()))
        .await;
    assert_eq!(code, Some(0), "{text}");
    for name in ["a", "b", "c"] {
        cluster
            .put(0, &format!("/v1/routes/{name}"), &route("/lost", "missing"))
            .await;
    }
    cluster.wait_agreement(&[0, proxy], 5).await;
    cluster.nodes[1..3].iter_mut().for_each(|node| node.start());
    let watch = reqwest::get(cluster.nodes[proxy].admin("/v1/watch"))
        .await
        .unwrap();

    cluster.wipe_voters();
    cluster.nodes[..3].iter_mut().for_each(|node| node.start());
    cluster
        .wait_obstacle(proxy, "was not recovered or restored")
        .await;
    eventually("the log has the cause", || async {
        cluster.nodes[proxy]
            .log()
            .contains("was not recovered or restored")
            .then_some(())
    })
    .await;
    assert_eq!(cluster.table(proxy).await.unwrap().0, 5);

    cluster.wipe_voters();
    cluster.restore_and_start(0, &backup);
    eventually("the node serves the restored revision", || async {
        cluster
            .table(proxy)
            .await
            .filter(|(revision, _)| *revision == 2)
    })
    .await;
    let lost = reqwest::get(cluster.nodes[proxy].proxy("/lost"))
        .await
        .unwrap();
    assert_eq!(lost.text().await.unwrap(), "in");
    assert!(watch.text().await.unwrap().contains("restored"));

    cluster.wait_status(0, "live on 2 of 2").await;
    wait_for_responses(&traffic, 10).await;
    let [traffic] = traffic;
    assert_eq!(traffic.finish().await.1, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_the_cause_after_a_restore() {
    let backend = Backend::start("in").await;
    let (mut cluster, backup) = Cluster::with_backup(&backend).await;
    let restored = cluster.prepare_fourth();
    cluster
        .put(0, "/v1/routes/lost", &route("/lost", "s"))
        .await;
    let output = cluster.path().join("watch.txt");
    let file = File::create(&output).unwrap();
    let servers = [0, restored]
        .map(|index| cluster.nodes[index].admin(""))
        .join(",");
    let mut watch = bare(env!("CARGO_BIN_EXE_raftgate"));
    watch.args(["watch", "--from", "0", "--server", &servers]);
    let mut watch = watch
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .spawn()
        .unwrap();
    let printed = || fs::read_to_string(&output).unwrap();
    eventually("the last revision", || async {
        printed().contains("lost").then_some(())
    })
    .await;

    cluster.restore_and_start(restored, &backup);
    cluster
        .wait_status(restored, "belongs to another cluster")
        .await;
    let future = reqwest::get(cluster.nodes[restored].admin("/v1/watch?fromRevision=3"))
        .await
        .unwrap();
    assert_eq!(future.status(), StatusCode::GONE);
    assert!(future.text().await.unwrap().contains("in the future"));
    // The numbers alone no longer show the restore.
    for name in ["a", "b"] {
        cluster
            .put(restored, &format!("/v1/routes/{name}"), &route("/new", "s"))
            .await;
    }
    cluster.nodes[0].stop();
    let status = eventually("the watch ends", || {
        std::future::ready(watch.try_wait().unwrap())
    })
    .await;
    assert!(
        !status.success() && printed().contains("another cluster"),
        "{}",
        printed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_moves_with_one_command() {
    let mut cluster = Cluster::start().await;
    let other = cluster.leader(0).await;
    let moved = (other + 1) % 3;
    let address = format!("{}:7082", cluster.nodes[moved].host);
    let file = cluster.nodes[moved].config_file();
    let old = format!("peer_address = \"{}:7081\"", cluster.nodes[moved].host);
    let text = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        text.replace(&old, &format!("peer_address = {}", json!(address))),
    )
    .unwrap();
    cluster.nodes[moved].stop();
    let revision = cluster.put(other, "/v1/routes/r", &route("/", "s")).await;
    cluster.nodes[moved].start();
    cluster.wait_obstacle(moved, "does not reach it").await;
    let text = cluster.wait_status(moved, "receives no changes").await;
    assert!(text.contains("revision 1 is live on 2 of 3"), "{text}");
    cluster
        .wait_status(other, &format!("It runs at {address}"))
        .await;
    let (code, text) = cluster
        .command(other, &format!("cluster move {} {address}", moved + 1))
        .await;
    assert!(code == Some(0) && text.contains("has moved"), "{text}");
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    for index in 0..3 {
        cluster.wait_status(index, "no problems").await;
    }
}
