//! Checks that a node can serve requests and shut down even if its output is not being read, and
//! that it writes only whole lines.

use std::fs;
use std::io::Write as _;
use std::process::{Output, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::Child;
use tokio::time::timeout;

use crate::harness::{Cluster, WAIT_TIMEOUT, bare, eventually};

/// Starts a single-node cluster that writes trace logs and an access log to pipes.
fn start(cluster: &Cluster) -> Child {
    let node = &cluster.nodes[0];
    let config = format!(
        "node_id = 1\ndata_dir = {:?}\nlog = \"trace\"\n[cluster]\nname = \"test\"\npeer_address \
         = \"{host}:7081\"\ninitial_members = {{ 1 = \"{host}:7081\" }}\n[admin]\naddress = \
         \"{host}:9081\"\n[[listener]]\naddress = \"{host}:8081\"\n[access_log]\npath = \"-\"\n",
        node.data_dir(),
        host = node.host,
    );
    fs::write(node.config_file(), config).unwrap();
    let mut command = tokio::process::Command::from(bare(&node.program));
    command
        .args(["serve", "--config"])
        .arg(node.config_file())
        .kill_on_drop(true);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn terminate(child: &Child) {
    let pid = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
}

async fn counted(cluster: &Cluster, name: &str) -> Option<u64> {
    let text = cluster
        .client
        .get(cluster.nodes[0].admin("/metrics"))
        .send()
        .await
        .ok()?
        .text()
        .await
        .ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

fn check_whole(output: &Output) {
    let entries = String::from_utf8_lossy(&output.stdout);
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(
        entries
            .lines()
            .all(|line| serde_json::from_str::<Value>(line).is_ok()),
        "{entries}"
    );
    let begins = |line: &str| line.starts_with("20") && line.as_bytes().get(10) == Some(&b'T');
    let cut = log.lines().find(|line| !begins(line));
    assert!(cut.is_none() && log.ends_with('\n'), "{cut:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_node_serves_and_stops_while_its_output_is_not_read() {
    let cluster = Cluster::prepare();
    let mut child = start(&cluster);
    cluster.wait_ready(0).await;
    let url = cluster.nodes[0].proxy("/nothing");
    // The buffers fill after a number of requests, however long a busy machine takes for them.
    for round in 0.. {
        assert!(round < 1_000, "no output is dropped");
        // Few connections suffice, and a new one costs more than a request.
        let requests = async |_| {
            for _ in 0..64 {
                assert_eq!(cluster.client.get(&url).send().await.unwrap().status(), 404);
            }
        };
        if counted(&cluster, "raftgate_access_log_dropped_total").await <= Some(0) {
            join_all((0..8).map(requests)).await;
        }
        // An idle node logs little, even at the most verbose level.
        let is_log_full = counted(&cluster, "raftgate_log_dropped_total").await > Some(0);
        for _ in (0..20).filter(|_| !is_log_full) {
            cluster
                .put(0, "/v1/routes/r", &crate::harness::route("/r", "s"))
                .await;
        }
        let log = counted(&cluster, "raftgate_log_dropped_total").await;
        let entries = counted(&cluster, "raftgate_access_log_dropped_total").await;
        if log > Some(0) && entries > Some(0) {
            break;
        }
    }
    terminate(&child);
    let status = timeout(Duration::from_secs(15), child.wait())
        .await
        .expect("it stops without a reader")
        .unwrap();
    assert_eq!(status.code(), Some(0));
    // The output buffered in the pipes consists of whole lines.
    check_whole(&child.wait_with_output().await.unwrap());

    // If the output is being read, it is complete up to the last line.
    let child = start(&cluster);
    let pid = child.id().unwrap();
    let reading = tokio::spawn(child.wait_with_output());
    cluster.wait_ready(0).await;
    let last = cluster
        .client
        .get(cluster.nodes[0].proxy("/last"))
        .send()
        .await
        .unwrap();
    assert_eq!(last.status(), 404);
    kill_process(
        Pid::from_raw(pid.try_into().unwrap()).unwrap(),
        Signal::TERM,
    )
    .unwrap();
    let output = timeout(WAIT_TIMEOUT, reading)
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert_eq!(output.status.code(), Some(0));
    check_whole(&output);
    assert!(
        String::from_utf8_lossy(&output.stdout)
            .trim_end()
            .lines()
            .last()
            .unwrap()
            .contains("/last")
    );
    assert!(String::from_utf8_lossy(&output.stderr).contains("stopped"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_demo_stops_and_cleans_up_while_its_output_is_not_read() {
    let cluster = Cluster::prepare();
    let (reader, mut full) = std::io::pipe().unwrap();
    let stdout = full.try_clone().unwrap();
    // This thread fills the pipe and blocks until the reader is dropped.
    let filling = std::thread::spawn(move || full.write_all(&[b'\n'; 4 << 20]));
    let mut command = tokio::process::Command::from(bare(&cluster.nodes[0].program));
    command
        .arg("demo")
        .env("TMPDIR", cluster.path())
        .kill_on_drop(true)
        .stdin(Stdio::null())
        .stdout(stdout);
    let mut child = command.stderr(Stdio::null()).spawn().unwrap();
    drop(command);
    let directories = || {
        let entries = fs::read_dir(cluster.path())
            .unwrap()
            .map(|entry| entry.unwrap().path());
        entries
            .filter(|path| path.to_string_lossy().contains("raftgate-demo-"))
            .collect::<Vec<_>>()
    };
    eventually("a node of the demo is ready", || async {
        let log = fs::read_to_string(directories().first()?.join("node1.log")).ok()?;
        log.contains("ready").then_some(())
    })
    .await;
    terminate(&child);
    let status = timeout(WAIT_TIMEOUT, child.wait())
        .await
        .expect("it stops without a reader")
        .unwrap();
    assert_eq!((status.code(), directories()), (Some(0), Vec::new()));
    drop(reader);
    assert!(filling.join().unwrap().is_err());
}
