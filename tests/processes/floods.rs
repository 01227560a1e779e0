//! Checks that floods of admin API calls cause neither an election nor unbounded memory use, and
//! that a dead peer does not flood the log.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raftgate_identity::tls::ClientFiles;
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::certificates::builder;
use crate::harness::{Cluster, Load, eventually};

/// The number of services used by the list calls and transactions.
const SERVICES: usize = 3000;

fn put(name: usize, note_bytes: usize) -> Value {
    let hosts: Vec<Value> = (0..1 + note_bytes / 32)
        .map(|host| json!({"address": format!("10.1.{}.{}:8080", host / 250, host % 250)}))
        .collect();
    json!({"op": "put", "kind": "Service", "name": format!("s{name}"), "spec": {"endpoints": hosts}})
}

async fn fill(cluster: &Cluster, index: usize) {
    for first in (0..SERVICES).step_by(500) {
        let operations: Vec<Value> = (first..first + 500).map(|name| put(name, 0)).collect();
        let (status, body) = cluster
            .call(
                index,
                Method::POST,
                "/v1/transactions",
                &json!({"operations": operations}),
            )
            .await
            .unwrap();
        assert_eq!(status, StatusCode::OK, "{body}");
    }
}

/// Returns the number of elections not caused by CPU starvation, summed over all nodes.
async fn elections(cluster: &Cluster) -> u64 {
    let mut count = 0;
    for node in &cluster.nodes {
        let text = cluster
            .client
            .get(node.admin("/metrics"))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        let counted = text.lines().find_map(|line| {
            line.strip_prefix("raftgate_raft_elections_total{starved=\"false\"} ")
        });
        count += counted.map_or(0, |counted| counted.parse::<u64>().unwrap());
    }
    count
}

/// The responses to a flood. Calls that got no response are not counted.
#[derive(Debug, Default)]
struct Responses {
    statuses: Vec<StatusCode>,
    without_retry_after: usize,
}

impl Responses {
    fn count(&self, wanted: StatusCode) -> usize {
        self.statuses
            .iter()
            .filter(|status| **status == wanted)
            .count()
    }
}

/// Makes `calls` calls per round, with `concurrency` of them in flight. `RAFTGATE_FLOOD_ROUNDS`
/// sets the number of rounds.
async fn flood(
    url: &str,
    method: Method,
    body: &str,
    concurrency: usize,
    calls: usize,
) -> Responses {
    let total = calls
        * std::env::var("RAFTGATE_FLOOD_ROUNDS")
            .map_or(1, |rounds| rounds.parse().expect("a number of rounds"));
    let client: Client = builder(&ClientFiles::default())
        .timeout(std::time::Duration::from_secs(60))
        .build()
        .unwrap();
    let made = Arc::new(AtomicUsize::new(0));
    let body = bytes::Bytes::copy_from_slice(body.as_bytes());
    let mut callers = JoinSet::new();
    for _ in 0..concurrency {
        let client = client.clone();
        let made = Arc::clone(&made);
        let url = url.to_owned();
        let method = method.clone();
        let body = body.clone();
        callers.spawn(async move {
            let mut responses = Responses::default();
            while made.fetch_add(1, Ordering::Relaxed) < total {
                let request = client
                    .request(method.clone(), &url)
                    .header("content-type", "application/json")
                    .body(body.clone());
                let Ok(response) = request.send().await else {
                    continue;
                };
                let is_refused = response.status() == StatusCode::SERVICE_UNAVAILABLE;
                responses.without_retry_after +=
                    usize::from(is_refused && !response.headers().contains_key("retry-after"));
                responses.statuses.push(response.status());
                // Read the body, so that the node has to write all of it.
                let _ = response.bytes().await;
            }
            responses
        });
    }
    let mut all = Responses::default();
    while let Some(responses) = callers.join_next().await {
        let responses = responses.unwrap();
        all.statuses.extend(responses.statuses);
        all.without_retry_after += responses.without_retry_after;
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn floods_of_calls_to_the_leader_cause_no_election() {
    let cluster = Cluster::start_with(Load::Alone).await;
    let leader = cluster.leader(0).await;
    fill(&cluster, leader).await;
    let leader = cluster.leader(leader).await;
    let before = elections(&cluster).await;
    let node = &cluster.nodes[leader];
    let lists = flood(
        &node.admin("/v1/services?limit=200"),
        Method::GET,
        "",
        200,
        400,
    )
    .await;
    assert!(lists.count(StatusCode::OK) > 0, "{lists:?}");
    // Every operation in this transaction is invalid.
    let wrong: Vec<Value> = (0..1000)
        .map(|name| {
            json!({"op": "put", "kind": "Service", "name": format!("s{name}"),
            "spec": {"x": 1}})
        })
        .collect();
    let wrong = json!({"operations": wrong}).to_string();
    let refused = flood(
        &node.admin("/v1/transactions"),
        Method::POST,
        &wrong,
        200,
        200,
    )
    .await;
    assert!(
        refused.count(StatusCode::UNPROCESSABLE_ENTITY) > 0,
        "{refused:?}"
    );
    // Elections that the scheduling monitor attributes to CPU starvation are not counted.
    assert_eq!(
        elections(&cluster).await,
        before,
        "an election took place; the leader's log:\n{}",
        node.log()
    );
}

/// Returns the peak resident memory of a process, in MiB.
fn memory_peak_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}

/// Sends 59 MB of request bodies concurrently, which is more than a node accepts at once.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn many_large_transactions_are_served_or_refused_in_bounded_memory() {
    const PEAK_MIB_MAX: u64 = 500;
    let cluster = Cluster::start_with(Load::Alone).await;
    let leader = cluster.leader(0).await;
    fill(&cluster, leader).await;
    let operations: Vec<Value> = (0..60).map(|name| put(name, 1450)).collect();
    let body = json!({"operations": operations}).to_string();
    assert!(
        (80_000..120_000).contains(&body.len()),
        "{} bytes",
        body.len()
    );
    let node = &cluster.nodes[leader];
    let responses = flood(
        &node.admin("/v1/transactions"),
        Method::POST,
        &body,
        600,
        600,
    )
    .await;
    let served = responses.count(StatusCode::OK);
    let refused = responses.count(StatusCode::SERVICE_UNAVAILABLE);
    let peak = memory_peak_mib(node.pid());
    eprintln!(
        "{served} served, {refused} refused, {} in all; peak {peak} MiB",
        responses.statuses.len()
    );
    assert!(served > 0, "{:?}", responses.statuses);
    assert_eq!(responses.without_retry_after, 0);
    assert!(peak < PEAK_MIB_MAX, "the node held {peak} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_peer_is_logged_once_and_again_when_it_recovers() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader(0).await;
    let dead = (leader + 1) % 3;
    cluster.nodes[dead].kill();
    let lines = |cluster: &Cluster, part: &str| {
        cluster.nodes[leader]
            .log()
            .lines()
            .filter(|line| line.contains(part))
            .count()
    };
    let warned = lines(&cluster, " WARN ");
    eventually("the dead peer is logged", || async {
        (lines(&cluster, "peer unreachable") > 0).then_some(())
    })
    .await;
    // Each write causes another failed append to the dead peer.
    for number in 0..100 {
        cluster
            .put(
                leader,
                &format!("/v1/services/s{number}"),
                &json!({"endpoints": [{"address": "10.0.0.1:80"}]}),
            )
            .await;
    }
    assert_eq!(
        lines(&cluster, "peer unreachable"),
        1,
        "{}",
        cluster.nodes[leader].log()
    );
    let more = lines(&cluster, " WARN ") - warned;
    assert!(
        more <= 10,
        "{more} warnings:\n{}",
        cluster.nodes[leader].log()
    );
    cluster.nodes[dead].start();
    eventually("the peer's recovery is logged", || async {
        (lines(&cluster, "peer reachable again") == 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn idle_clients_do_not_exhaust_file_descriptors() {
    const FILES: usize = 512;
    let mut cluster = Cluster::prepare();
    for node in &mut cluster.nodes {
        // Set the hard open-file limit to `FILES`, and the soft limit to half of that.
        let limits = format!(
            "ulimit -Sn {} && ulimit -Hn {FILES} && exec \"$0\" \"$@\"",
            FILES / 2
        );
        node.wrapper = ["sh", "-c", &limits].map(str::to_owned).to_vec();
        node.start();
    }
    cluster.wait_ready(0).await;
    let leader = cluster.leader(0).await;
    let address = format!("{}:8081", cluster.nodes[leader].host);
    let mut idle = Vec::new();
    for _ in 0..FILES + 100 {
        idle.push(tokio::net::TcpStream::connect(&address).await.unwrap());
    }
    let refused = || async {
        let text = cluster
            .client
            .get(cluster.nodes[leader].admin("/metrics"))
            .send()
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        let counted = text.lines().find_map(|line| {
            line.strip_prefix("raftgate_connections_refused_total{reason=\"open_files\"} ")
        })?;
        counted.parse::<u64>().ok().filter(|count| *count >= 100)
    };
    eventually("excess clients are refused", refused).await;
    // The Raft log opens new files as it grows.
    fill(&cluster, leader).await;
    cluster.wait_ready(leader).await;
    assert!(
        !cluster.nodes[leader].log().contains("Too many open files"),
        "{}",
        cluster.nodes[leader].log()
    );
    drop(idle);
    eventually("the proxy responds", || async {
        let response = cluster
            .client
            .get(format!("http://{address}/"))
            .send()
            .await
            .ok()?;
        (response.status() == StatusCode::NOT_FOUND).then_some(())
    })
    .await;
}
