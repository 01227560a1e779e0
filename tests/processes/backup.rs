//! Tests backups, restoring into a new cluster, watching revisions, and rollbacks.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::harness::{
    Backend, Cluster, Traffic, bare, eventually, expect_body, route, wait_for_responses,
};
use crate::writer::{Writer, admin_bases};

/// Runs `raftgate restore` with a node's configuration.
pub(crate) fn restore(config: &Path, backup: &Path) -> (Option<i32>, String) {
    let output = bare(env!("CARGO_BIN_EXE_raftgate"))
        .arg("restore")
        .arg(backup)
        .arg("--config")
        .arg(config)
        .output()
        .unwrap();
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

/// Returns the field `key` of the admin API's response for `path`.
async fn admin_field(cluster: &Cluster, index: usize, path: &str, key: &str) -> Value {
    cluster.get(index, path).await.unwrap()[key].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_is_consistent_and_restores_into_a_new_cluster() {
    let cluster = Cluster::start().await;
    let backend = Backend::start("backend").await;
    cluster
        .put(0, "/v1/services/backend", &backend.service())
        .await;
    cluster
        .put(0, "/v1/routes/kept", &route("/kept", "backend"))
        .await;
    // If two routes have the same path, the older one wins, so the backup must preserve their
    // creation order.
    cluster
        .put(0, "/v1/routes/z-older", &route("/same", "backend"))
        .await;
    cluster
        .put(0, "/v1/routes/a-younger", &route("/same", "missing"))
        .await;
    let writer = Writer::start(admin_bases(&cluster));
    writer.wait_for(30).await;
    let file = cluster.path().join("all.backup");
    let (code, text) = cluster
        .command(1, &format!("backup {}", file.display()))
        .await;
    assert!(code == Some(0) && text.contains("revision "), "{text}");
    writer.wait_for(30).await;
    let acknowledged = writer.finish().await;
    let last = *acknowledged.revisions.iter().max().unwrap();
    cluster.wait_agreement(&[0, 1, 2], last).await;
    let revision: u64 = text
        .rsplit("revision ")
        .next()
        .unwrap()
        .split(',')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    assert!(revision < last, "{revision}, {last}");
    let entry = cluster
        .get(2, &format!("/v1/revisions/{revision}"))
        .await
        .unwrap();

    // Two concurrent backups written through an existing symlink must produce one complete file and
    // leave the link intact.
    let link = cluster.path().join("link");
    let device = cluster.path().join("device");
    std::os::unix::fs::symlink("same.backup", &link).unwrap();
    std::os::unix::fs::symlink("/dev/null", &device).unwrap();
    let into = |file: &Path| format!("backup {}", file.display());
    let first = into(&link);
    let second = into(&link);
    let both = tokio::join!(cluster.command(0, &first), cluster.command(1, &second));
    assert_eq!((both.0.0, both.1.0), (Some(0), Some(0)), "{both:?}");
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    let metadata = fs::metadata(cluster.path().join("same.backup")).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert!(raftgate_raft::store::Backup::read(&link).is_ok());
    assert_eq!(cluster.command(0, &into(&device)).await.0, Some(0));
    assert!(
        !fs::metadata("/dev/null").unwrap().is_file(),
        "a device must not be replaced by a file"
    );
    assert_eq!(
        cluster.command(0, &into(cluster.path())).await.0,
        Some(1),
        "a directory is not a valid target"
    );
    let names: Vec<_> = fs::read_dir(cluster.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert!(
        !names
            .iter()
            .any(|name| name.to_string_lossy().ends_with(".part")),
        "{names:?}"
    );

    // A restore rejects a non-empty data directory and a truncated backup.
    let (code, text) = restore(&cluster.nodes[0].config_file(), &file);
    assert!(
        code == Some(1) && text.contains("it is not empty"),
        "{text}"
    );
    let mut new = Cluster::prepare();
    let bytes = fs::read(&file).unwrap();
    let half = new.path().join("half.backup");
    fs::write(&half, &bytes[..bytes.len() - 1]).unwrap();
    let (code, text) = restore(&new.nodes[0].config_file(), &half);
    assert!(
        code == Some(1) && text.contains("half.backup") && text.contains("the file is truncated"),
        "{text}"
    );
    assert!(!new.nodes[0].data_dir().exists());

    let (code, text) = restore(&new.nodes[0].config_file(), &file);
    assert!(
        code == Some(0) && text.contains(&format!("at revision {revision} with")),
        "{text}"
    );
    new.nodes[0].start();
    new.wait_ready(0).await;
    let table = new.wait_agreement(&[0], revision).await;
    assert_eq!(
        table,
        (revision, entry["digest"].as_str().unwrap().to_owned()),
        "the digest must match the old cluster's at that revision"
    );
    assert_ne!(
        admin_field(&new, 0, "/v1/cluster", "clusterId").await,
        admin_field(&cluster, 0, "/v1/cluster", "clusterId").await
    );
    assert_eq!(
        new.get(0, &format!("/v1/revisions/{revision}"))
            .await
            .unwrap(),
        entry,
        "the history must be restored too"
    );

    // Another node joins, and both nodes serve the old cluster's routes.
    let joined = new.join(0);
    new.wait_ready(joined).await;
    let after = new
        .put(joined, "/v1/routes/after", &route("/after", "backend"))
        .await;
    assert_eq!(after, revision + 1);
    new.wait_agreement(&[0, joined], after).await;
    let paths = [
        (0, "/kept"),
        (0, "/same"),
        (joined, "/kept"),
        (joined, "/same"),
        (joined, "/after"),
    ];
    let traffic = paths
        .map(|(index, path)| Traffic::start(new.nodes[index].proxy(path), expect_body("backend")));
    wait_for_responses(&traffic, 20).await;
    for traffic in traffic {
        let (good, failures) = traffic.finish().await;
        assert!(
            failures.is_empty(),
            "{} of {good} failed: {:?}",
            failures.len(),
            failures.first()
        );
    }
    // The restored cluster also restarts from its own disks.
    assert_eq!(
        [joined, 0].map(|index| new.nodes[index].stop()),
        [Some(0); 2]
    );
    new.nodes[0].start();
    new.nodes[joined].start();
    new.wait_ready(0).await;
    new.wait_agreement(&[0, joined], after).await;

    // Without a quorum, a node can still back up its local state.
    let mut cluster = cluster;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let request = cluster
        .client
        .get(cluster.nodes[0].admin("/v1/backup"))
        .header("raftgate-timeout", "1s");
    let refused = request.send().await.unwrap();
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(refused.text().await.unwrap().contains("consistency=local"));
    let (code, text) = cluster
        .command(0, &format!("backup --local {}", half.display()))
        .await;
    assert!(
        code == Some(0) && text.contains(&format!("revision {last}, ")),
        "{text}"
    );
    assert_eq!(
        json!(last),
        admin_field(
            &cluster,
            0,
            "/v1/revisions?consistency=local&limit=1",
            "items"
        )
        .await[0]["revision"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_on_another_node_and_a_rollback_reaches_all_nodes() {
    let mut cluster = Cluster::start().await;
    cluster
        .put(1, "/v1/services/a", &json!({"endpoints": []}))
        .await;
    let (_, first) = cluster.wait_agreement(&[0, 1, 2], 1).await;
    let printed = cluster.path().join("watched");
    let servers = format!(
        "{},{}",
        cluster.nodes[0].admin(""),
        cluster.nodes[1].admin("")
    );
    let mut command = bare(env!("CARGO_BIN_EXE_raftgate"));
    command
        .args(["watch", "--from", "0", "-o", "json", "--server", &servers])
        .stdin(Stdio::null());
    let mut watching = command
        .stdout(File::create(&printed).unwrap())
        .spawn()
        .unwrap();
    let revisions = || -> Vec<u64> {
        let text = fs::read_to_string(&printed).unwrap();
        text.lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok()?["revision"].as_u64())
            .collect()
    };
    let mut last = 1;
    for number in 0..60 {
        if number == 30 {
            eventually("the watch prints revisions", || async {
                (revisions().len() > 10).then_some(())
            })
            .await;
            assert_eq!(cluster.nodes[0].stop(), Some(0));
        }
        last = cluster
            .put(1, &format!("/v1/routes/r{number}"), &route("/x", "a"))
            .await;
    }
    eventually("the watch prints the last revision", || async {
        (revisions().last() == Some(&last)).then_some(())
    })
    .await;
    watching.kill().unwrap();
    watching.wait().unwrap();
    assert!(
        revisions().into_iter().eq(1..=last),
        "each once, in order: {:?}",
        revisions()
    );

    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let (code, text) = cluster.command(0, "rollback 1 --wait").await;
    assert!(code == Some(0) && text.contains("live on 3 of 3"), "{text}");
    let (revision, now) = cluster.wait_agreement(&[0, 1, 2], last + 1).await;
    assert_eq!(
        (revision, now),
        (last + 1, first),
        "the resources are those of revision 1, to the byte"
    );
    let (code, text) = cluster
        .command(2, &format!("history {}..{}", last + 1, 1))
        .await;
    assert_eq!(
        (code, text.trim()),
        (Some(0), format!("from revision {} to 1", last + 1).as_str())
    );
}
