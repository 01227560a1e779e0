//! Tests recovery after the loss of a majority, in which a surviving node starts a new cluster with
//! all of its data.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use reqwest::StatusCode;
use serde_json::Value;

use crate::harness::{Load, Node, Traffic, bare, eventually, expect_body, route};
use crate::writer::{Writer, admin_bases, check_nothing_lost, wait_for_traffic, with_backend};

/// Runs `raftgate recover` on a node's files, with `typed` as stdin.
pub(crate) fn recover(node: &Node, arguments: &[&str], typed: &str) -> (Option<i32>, String) {
    let mut command = bare(env!("CARGO_BIN_EXE_raftgate"));
    command
        .args(["recover", "--config"])
        .arg(node.config_file())
        .args(arguments);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The command may exit without reading its input.
    let _ = child.stdin.take().unwrap().write_all(typed.as_bytes());
    let output = child.wait_with_output().unwrap();
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn member_ids(status: &Value) -> Vec<u64> {
    status["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|member| member["id"].as_u64().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_survivor_becomes_a_new_cluster_with_all_acknowledged_writes() {
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let writer = Writer::start(admin_bases(&cluster));
    writer.wait_for(50).await;
    let acknowledged = writer.finish().await;
    let last = *acknowledged.revisions.iter().max().unwrap();
    let (revision, _) = cluster.wait_agreement(&[0, 1, 2], last).await;
    let survivor = (cluster.leader(0).await + 1) % 3;
    let returning = (survivor + 1) % 3;
    let lost = (survivor + 2) % 3;
    let old_id = cluster.get(survivor, "/v1/cluster").await.unwrap()["clusterId"]
        .as_str()
        .unwrap()
        .to_owned();

    let (code, text) = recover(&cluster.nodes[survivor], &["--yes"], "");
    assert_eq!(code, Some(1), "{text}");
    assert!(
        text.contains("another process is using it"),
        "a running node must not be recovered: {text}"
    );

    // One member's disk reappears later, and the other's is lost permanently.
    for index in [survivor, returning, lost] {
        cluster.nodes[index].kill();
    }
    let data = cluster.nodes[returning].data_dir();
    let aside = cluster.path().join("aside");
    fs::rename(&data, &aside).unwrap();
    fs::remove_dir_all(cluster.nodes[lost].data_dir()).unwrap();

    for typed in ["", "no\n", "y\n"] {
        let (code, text) = recover(&cluster.nodes[survivor], &[], typed);
        assert_eq!(code, Some(1), "{text}");
        assert!(
            text.contains("nothing was changed") && text.contains("had not received are lost"),
            "{text}"
        );
        assert!(
            text.contains(&format!("revision:        {revision} with")),
            "{text}"
        );
    }
    let (code, text) = recover(&cluster.nodes[survivor], &[], "yes\n");
    assert_eq!(code, Some(0), "{text}");
    assert!(
        text.contains("recovered as cluster") && text.contains("kept as"),
        "{text}"
    );
    let kept = cluster.nodes[survivor]
        .dir
        .join(format!("data.before-recovery-{old_id}"));
    assert!(kept.join("log").is_dir(), "{text}");
    let (code, text) = recover(&cluster.nodes[survivor], &["--yes"], "");
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("is the only voter"), "{text}");

    cluster.nodes[survivor].start();
    cluster.wait_ready(survivor).await;
    let status = cluster.get(survivor, "/v1/cluster").await.unwrap();
    assert_ne!(status["clusterId"].as_str(), Some(old_id.as_str()));
    assert_eq!(
        (member_ids(&status), &status["members"][0]["role"]),
        (vec![survivor as u64 + 1], &Value::from("voter"))
    );
    check_nothing_lost(&cluster, &[survivor], &acknowledged).await;
    let after = cluster
        .put(survivor, "/v1/routes/after", &route("/after", "backend"))
        .await;
    assert_eq!(after, revision + 1);
    // A write can be acknowledged before it is published.
    cluster.wait_agreement(&[survivor], after).await;
    let traffic = [Traffic::start(
        cluster.nodes[survivor].proxy("/after"),
        expect_body("backend"),
    )];
    wait_for_traffic(&traffic).await;

    // An old member restarts. It must neither join nor disrupt the new cluster.
    fs::rename(&aside, &data).unwrap();
    cluster.nodes[returning].start();
    eventually("the old member is refused", || async {
        let metrics = cluster
            .client
            .get(cluster.nodes[survivor].admin("/metrics"))
            .send()
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        let refused = metrics.lines().find(|line| {
            line.starts_with("raftgate_raft_peer_refusals_total{reason=\"cluster\"}")
        })?;
        refused
            .rsplit_once(' ')?
            .1
            .parse::<u64>()
            .ok()
            .filter(|&count| count > 3)
    })
    .await;
    let control = cluster
        .client
        .get(cluster.nodes[returning].admin("/readyz/control"))
        .send()
        .await
        .unwrap();
    assert_eq!(control.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(cluster.nodes[returning].stop(), Some(0));

    // New nodes can join the recovered cluster.
    let new = cluster.join(survivor);
    cluster.wait_ready(new).await;
    let id = cluster.get(new, "/v1/cluster").await.unwrap()["nodeId"]
        .as_u64()
        .unwrap();
    let (code, text) = cluster.command(new, &format!("cluster promote {id}")).await;
    assert_eq!(code, Some(0), "{text}");
    let last = cluster
        .put(new, "/v1/routes/joined", &route("/joined", "backend"))
        .await;
    cluster.wait_agreement(&[survivor, new], last).await;
    check_nothing_lost(&cluster, &[survivor, new], &acknowledged).await;
    for traffic in traffic {
        let (good, failures) = traffic.finish().await;
        assert!(
            failures.is_empty(),
            "{} of {good} failed: {:?}",
            failures.len(),
            failures.first()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_recovery_and_a_restore_as_root_leave_the_files_to_the_nodes_user() {
    const NOBODY: u32 = 65_534;
    let (mut cluster, _backend) = with_backend(Load::Cluster).await;
    cluster.wait_agreement(&[0, 1, 2], 1).await;
    let backup = cluster.path().join("gate.backup");
    cluster
        .command(0, &format!("backup {}", backup.display()))
        .await;
    cluster.nodes.iter_mut().for_each(Node::kill);
    let dirs = [0, 1].map(|index| cluster.nodes[index].data_dir());
    fs::remove_dir_all(&dirs[1]).unwrap();
    fs::create_dir(&dirs[1]).unwrap();
    let changed = Command::new("chown")
        .args(["-R", &NOBODY.to_string()])
        .args(&dirs)
        .status();
    assert!(changed.unwrap().success());
    assert_eq!(recover(&cluster.nodes[0], &["--yes"], "").0, Some(0));
    assert_eq!(
        crate::backup::restore(&cluster.nodes[1].config_file(), &backup).0,
        Some(0)
    );
    let of_root = Command::new("find")
        .args(&dirs)
        .args(["-uid", "0"])
        .output()
        .unwrap();
    assert!(
        of_root.status.success() && of_root.stdout.is_empty(),
        "{of_root:?}"
    );
}

/// A tmpfs mount that is unmounted on drop.
struct Mount(PathBuf);

impl Mount {
    fn at(path: PathBuf) -> Result<Mount, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("this user is not root".to_owned());
        }
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "tmpfs"])
            .arg(&path)
            .output();
        let output = output.map_err(|error| format!("mount: {error}"))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(Mount(path))
        } else {
            Err(stderr.trim().to_owned())
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// These cases correspond to container volumes and to the state directories that systemd creates
/// for a service.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mount and root"]
async fn a_mount_point_and_a_directory_with_a_read_only_parent_are_recovered_in_place() {
    const NOBODY: u32 = 65_534;
    let (mut cluster, _backend) = with_backend(Load::Busy).await;
    let (revision, _) = cluster.wait_agreement(&[0, 1, 2], 1).await;
    let old_id = cluster.get(0, "/v1/cluster").await.unwrap()["clusterId"]
        .as_str()
        .unwrap()
        .to_owned();
    cluster.nodes.iter_mut().for_each(Node::kill);

    let mounted = cluster.nodes[0].data_dir();
    let owned = cluster.nodes[1].data_dir();
    let aside = cluster.path().join("aside");
    fs::rename(&mounted, &aside).unwrap();
    fs::create_dir(&mounted).unwrap();
    let _mount = Mount::at(mounted.clone()).unwrap();
    let copied = Command::new("cp")
        .arg("-a")
        .arg(aside.join("."))
        .arg(&mounted)
        .status()
        .unwrap();
    assert!(copied.success());
    let (code, text) = recover(&cluster.nodes[0], &["--yes"], "");
    assert_eq!(code, Some(0), "{text}");
    let kept = mounted.join(format!("before-recovery-{old_id}"));
    assert!(
        kept.join("log").is_dir() && text.contains(&format!("kept as {}", kept.display())),
        "{text}"
    );

    // Recover the second node as a user who can write to the data directory but not to its parent.
    let changed = Command::new("chown")
        .args(["-R", &NOBODY.to_string()])
        .arg(&owned)
        .status()
        .unwrap();
    assert!(changed.success());
    for directory in [cluster.path(), &cluster.nodes[1].dir] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let program = cluster.path().join("raftgate");
    fs::copy(env!("CARGO_BIN_EXE_raftgate"), &program).unwrap();
    let mut command = bare(&program);
    command
        .args(["recover", "--yes", "--config"])
        .arg(cluster.nodes[1].config_file())
        .uid(NOBODY)
        .gid(NOBODY);
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(
        owned
            .join(format!("before-recovery-{old_id}"))
            .join("log")
            .is_dir(),
        "{text}"
    );

    for index in [0, 1] {
        let (code, text) = recover(&cluster.nodes[index], &["--yes"], "");
        assert!(
            code == Some(1) && text.contains("is the only voter"),
            "{text}"
        );
        cluster.nodes[index].start();
        cluster.wait_ready(index).await;
        let status = cluster.get(index, "/v1/cluster").await.unwrap();
        assert_ne!(status["clusterId"].as_str(), Some(old_id.as_str()));
        cluster.wait_agreement(&[index], revision).await;
        // The two nodes are now separate clusters, which the second one would report.
        cluster.nodes[index].kill();
    }
}
