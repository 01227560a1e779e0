//! Tests on machines that are slow, or short of descriptors, memory or disk space.

use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::interval;

use crate::harness::{
    Backend, Cluster, Deadline, PROGRAM, bare, eventually, large_transaction, route,
};

/// Starts a single node after running the shell command `setup`.
async fn single(setup: &str) -> Cluster {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("test", "");
    let script = format!("{setup} && exec \"$0\" \"$@\"");
    cluster.nodes[0].wrapper = ["sh", "-c", &script].map(str::to_owned).to_vec();
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    cluster
}

/// Waits until `status` at the first node prints `expected`, and returns its output.
async fn expect_status(cluster: &Cluster, expected: &str) -> String {
    let deadline = Deadline::default();
    loop {
        let (_, text) = cluster.command(0, "status").await;
        if text.contains(expected) {
            return text;
        }
        deadline.pause(format!("{expected}: {text}")).await;
    }
}

#[tokio::test]
async fn no_port_uses_up_the_reserved_descriptors() {
    let cluster = single("ulimit -n 256").await;
    let node = &cluster.nodes[0];
    let backend = Backend::start("a").await;
    cluster.put(0, "/v1/services/a", &backend.service()).await;
    cluster
        .put(0, "/v1/routes/a?wait=live", &route("/", "a"))
        .await;
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n".as_slice();
    let mut clients = Vec::new();
    // Keep-alive clients, silent peers, and peers that begin their preface.
    for (port, sent) in [(8081, request), (7081, b""), (7081, b"PRI")] {
        for _ in 0..270 {
            let mut client = TcpStream::connect((node.host.as_str(), port))
                .await
                .unwrap();
            if client.write_all(sent).await.is_ok() && !sent.is_empty() {
                // A refused client gets an error or the end of the stream.
                let _ = client.read(&mut [0; 1024]).await;
            }
            clients.push(client);
        }
        let open = std::fs::read_dir(format!("/proc/{}/fd", node.pid()))
            .unwrap()
            .count();
        assert!(open <= 220, "{open} descriptors after port {port}");
    }
    cluster.put(0, "/v1/routes/b", &route("/b", "a")).await;
    expect_status(&cluster, "its peer port was full").await;
    drop(clients);
    let status = expect_status(&cluster, "ran out of file descriptors").await;
    assert!(!status.contains("storage"), "{status}");
}

#[tokio::test]
#[ignore = "long: .ci/run runs it"]
async fn slow_readers_of_a_list_are_refused_and_then_make_room() {
    let cluster = single("true").await;
    for operations in large_transaction(60, 0)["operations"]
        .as_array()
        .unwrap()
        .chunks(6)
    {
        cluster.commit(0, &json!({"operations": operations})).await;
    }
    let address = format!("{}:9081", cluster.nodes[0].host);
    let mut readers = Vec::new();
    let mut status_line = [0; 12];
    while !status_line.ends_with(b"503") && !cluster.nodes[0].log().contains("read too slowly") {
        assert!(readers.len() < 100, "the node keeps every response");
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut reader = socket.connect(address.parse().unwrap()).await.unwrap();
        let request = format!("GET /v1/routes HTTP/1.1\r\nhost: {address}\r\n\r\n");
        reader.write_all(request.as_bytes()).await.unwrap();
        reader.read_exact(&mut status_line).await.unwrap();
        readers.push(reader);
    }
    assert!(cluster.get(0, "/v1/status").await.is_some());
    let list = eventually("a whole list", || cluster.get(0, "/v1/routes")).await;
    assert_eq!(list["items"].as_array().unwrap().len(), 60);
}

#[tokio::test]
async fn a_full_audit_disk_is_a_problem() {
    let cluster = single("export RAFTGATE_AUDIT_LOG__PATH=/dev/full").await;
    expect_status(&cluster, "no problems").await;
    cluster
        .put(0, "/v1/services/a", &json!({"endpoints": []}))
        .await;
    expect_status(&cluster, "warning: Node 1 has lost lines of its audit log").await;
}

#[tokio::test]
async fn status_says_how_many_failures_the_cluster_survives() {
    let mut cluster = Cluster::start().await;
    expect_status(&cluster, "survives the failure of 1 voter").await;
    assert_eq!(cluster.command(0, "cluster demote 3").await.0, Some(0));
    let status = expect_status(&cluster, "notice: Promoting node 3").await;
    assert!(status.contains("survives no failure"), "{status}");
    assert_eq!(cluster.command(0, "cluster promote 3").await.0, Some(0));
    expect_status(&cluster, "no problems").await;
    cluster.nodes[2].kill();
    expect_status(&cluster, "survives no failure").await;

    cluster.nodes[1].kill();
    expect_status(&cluster, "has no quorum").await;
    let server = cluster.nodes[0].admin("");
    let output = bare(PROGRAM)
        .args(["get", "routes", "--server", &server])
        .output()
        .unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(
        text.starts_with(&format!("waiting for {server}, which ")),
        "{text}"
    );
}

#[tokio::test]
async fn paused_processes_elect_a_leader_and_name_the_scheduler() {
    let mut cluster = Cluster::start().await;
    assert_eq!(cluster.command(0, "cluster transfer 3").await.0, Some(0));
    cluster.nodes[2].kill();
    let pauses = async {
        // The two nodes never run at the same time.
        let mut turns = interval(Duration::from_millis(190));
        for running in [0, 1].into_iter().cycle() {
            turns.tick().await;
            cluster.nodes[1 - running].signal(Signal::STOP);
            cluster.nodes[running].signal(Signal::CONT);
        }
    };
    let checks = async {
        let spec = json!({"endpoints": []});
        let write = || async {
            let (status, _) = cluster
                .call(0, Method::PUT, "/v1/services/a", &spec)
                .await?;
            status.is_success().then_some(())
        };
        eventually("a write", write).await;
        expect_status(&cluster, "because its scheduler is slow").await;
    };
    tokio::select! {
        () = pauses => unreachable!(),
        () = checks => {}
    }
}

#[tokio::test]
async fn a_backup_is_recorded_and_checked_without_a_cluster() {
    let mut cluster = single("true").await;
    // This is the node's first write, so it may precede the first key.
    let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
    let spec =
        json!({"certificate": made.cert.pem(), "privateKey": made.signing_key.serialize_pem()});
    let items = json!({"items": [{"kind": "Certificate", "name": "a", "spec": spec}]});
    cluster.put(0, "/v1/config", &items).await;
    assert_eq!(
        cluster.get(0, "/v1/status").await.unwrap()["lastBackup"],
        Value::Null
    );
    let file = cluster.path().join("nightly.backup");
    let (code, text) = cluster
        .command(0, &format!("backup {}", file.display()))
        .await;
    assert_eq!(code, Some(0), "{text}");
    cluster.nodes[0].stop();

    let whole = std::fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let check = || {
        let output = std::process::Command::new(PROGRAM)
            .arg("check")
            .arg(&file)
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let (code, text) = check();
    assert_eq!(code, Some(0), "{text}");
    assert!(
        text.contains("a valid backup of revision 1") && text.contains("need the key"),
        "{text}"
    );
    for damaged in [&whole[..whole.len() - 1], &flipped, &[]] {
        std::fs::write(&file, damaged).unwrap();
        let (code, text) = check();
        assert!(code == Some(1) && text.contains("error: backup "), "{text}");
    }

    cluster.nodes[0].start();
    expect_status(&cluster, "last backup: 20").await;
    let metrics = cluster
        .client
        .get(cluster.nodes[0].admin("/metrics"))
        .send()
        .await
        .unwrap();
    let metrics = metrics.text().await.unwrap();
    let time = metrics
        .lines()
        .find_map(|line| line.strip_prefix("raftgate_last_backup_timestamp_seconds "));
    assert_ne!(time.unwrap(), "0");
}
