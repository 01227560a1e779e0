//! Tests slow and failing disk syncs, which are injected by an `LD_PRELOAD` library.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::{
    Backend, Cluster, Load, Node, Traffic, Turn, eventually, expect_body, large_transaction, route,
    wait_for_responses,
};
use crate::writer::{Writer, check_nothing_lost};

const SHIM: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_enabled(const char *what) {
    char path[4096];
    const char *directory = getenv("SYNC_SHIM");
    if (!directory) return 0;
    snprintf(path, sizeof path, "%s/%s", directory, what);
    return access(path, F_OK) == 0;
}

static int act(void) {
    if (is_enabled("slow")) usleep(200000);
    if (is_enabled("fail")) { errno = EIO; return -1; }
    return 0;
}

int fsync(int fd) { return act() ? -1 : (int)syscall(SYS_fsync, fd); }
int fdatasync(int fd) { return act() ? -1 : (int)syscall(SYS_fdatasync, fd); }
"#;

/// Compiles C code into a shared library and returns its path.
pub(crate) fn shim(directory: &Path, code: &str) -> PathBuf {
    let source = directory.join("shim.c");
    let library = directory.join("shim.so");
    fs::write(&source, code).unwrap();
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-o"])
        .arg(&library)
        .arg(&source)
        .status();
    assert!(built.expect("cc is installed").success());
    library
}

/// Starts three nodes with the shim preloaded, and a route to a backend.
async fn with_shim() -> (Cluster, Backend) {
    let mut cluster = Cluster::prepare();
    let library = shim(cluster.path(), SHIM);
    for node in &mut cluster.nodes {
        node.environment = vec![
            ("LD_PRELOAD", library.clone()),
            ("SYNC_SHIM", node.dir.clone()),
        ];
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    for index in 0..3 {
        cluster.wait_ready(index).await;
    }
    let backend = Backend::start("backend").await;
    cluster
        .put(0, "/v1/services/backend", &backend.service())
        .await;
    let revision = cluster
        .put(1, "/v1/routes/steady", &route("/steady", "backend"))
        .await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    (cluster, backend)
}

async fn terms(cluster: &Cluster) -> Vec<Option<u64>> {
    let mut terms = Vec::new();
    for index in 0..3 {
        terms.push(
            cluster
                .get(index, "/v1/cluster")
                .await
                .and_then(|status| status["term"].as_u64()),
        );
    }
    terms
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn the_largest_transaction_commits_without_an_election_while_every_sync_takes_200_ms() {
    let _turn = Turn::take(Load::Alone);
    let (cluster, _backend) = with_shim().await;
    let before = terms(&cluster).await;
    for node in &cluster.nodes {
        fs::write(node.dir.join("slow"), "").unwrap();
    }
    // This is just below the size limit for a transaction.
    let transaction = large_transaction(66, 0);
    let bytes = transaction.to_string().len();
    assert!(bytes > 4_000_000, "{bytes}");
    let url = cluster.nodes[(cluster.leader(0).await + 1) % 3].admin("/v1/transactions");
    let started = std::time::Instant::now();
    let response = cluster
        .client
        .post(url)
        .header("raftgate-timeout", "20s")
        .json(&transaction)
        .send()
        .await
        .unwrap();
    let status = response.status();
    let body: Value = response.json().await.unwrap();
    assert_eq!(status, StatusCode::OK, "{body}");
    eprintln!(
        "a transaction of {bytes} bytes with syncs of 200 ms: {:?}",
        started.elapsed()
    );
    cluster
        .wait_agreement(&[0, 1, 2], body["revision"].as_u64().unwrap())
        .await;
    assert_eq!(terms(&cluster).await, before, "an election took place");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_failed_sync_permanently_stops_raft_on_the_leader() {
    let (mut cluster, _backend) = with_shim().await;
    let failing = cluster.leader(0).await;
    let rest: Vec<usize> = (0..3).filter(|&index| index != failing).collect();
    let traffic: Vec<Traffic> = (0..3)
        .map(|index| {
            Traffic::start(
                cluster.nodes[index].proxy("/steady"),
                expect_body("backend"),
            )
        })
        .collect();
    let writer = Writer::start((0..3).map(|index| cluster.nodes[index].admin("")).collect());
    writer.wait_for(20).await;
    fs::write(cluster.nodes[failing].dir.join("fail"), "").unwrap();
    eventually("the others have a leader", || async {
        let leader = cluster.get(rest[0], "/v1/cluster").await?["leader"].as_u64()?;
        (leader != failing as u64 + 1).then_some(())
    })
    .await;
    // An unrelated election may precede the failed sync.
    eventually("the sync has failed", || async {
        let request = cluster
            .client
            .get(cluster.nodes[failing].admin("/readyz/control"));
        let control = request.send().await.ok()?.text().await.ok()?;
        control.contains("storage failed").then_some(())
    })
    .await;
    // The disk recovers, but the process cannot know which writes were lost, so Raft stays stopped.
    fs::remove_file(cluster.nodes[failing].dir.join("fail")).unwrap();
    wait_for_responses(&traffic, 100).await;
    writer.wait_for(30).await;
    let control = cluster
        .client
        .get(cluster.nodes[failing].admin("/readyz/control"))
        .send()
        .await
        .unwrap();
    let control = control.text().await.unwrap();
    assert!(control.contains("storage failed"), "{control}");
    let (status, refused) = cluster
        .call(
            failing,
            Method::PUT,
            "/v1/routes/late",
            &route("/late", "backend"),
        )
        .await
        .unwrap();
    assert_eq!(
        (status, &refused["outcome"]),
        (StatusCode::SERVICE_UNAVAILABLE, &json!("notApplied")),
        "{refused}"
    );
    let acknowledged = writer.finish().await;
    for traffic in traffic {
        let (good, failures) = traffic.finish().await;
        assert!(
            failures.is_empty(),
            "{} of {good} failed: {:?}",
            failures.len(),
            failures.first()
        );
    }
    cluster.nodes[failing].kill();
    cluster.nodes[failing].start();
    cluster.wait_ready(failing).await;
    let last = *acknowledged.revisions.iter().max().unwrap();
    cluster.wait_agreement(&[0, 1, 2], last).await;
    check_nothing_lost(&cluster, &[0, 1, 2], &acknowledged).await;
}
