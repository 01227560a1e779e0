//! Tests `status`, `top`, `tail` and the traffic rings on three nodes.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, eventually, route};

/// Starts a cluster whose route `r` responds to `/N` with the status N.
async fn cluster_with_statuses() -> (Cluster, Backend) {
    let cluster = Cluster::start().await;
    let respond = async |Path(status): Path<u16>| StatusCode::from_u16(status).unwrap();
    let backend = Backend::serve("127.0.0.1:0", Router::new().route("/{n}", get(respond))).await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    let revision = cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    (cluster, backend)
}

fn sums(traffic: &Value, field: &str) -> Vec<u64> {
    let mut sums = BTreeMap::new();
    for slot in traffic["slots"].as_array().unwrap() {
        for (index, count) in slot[field].as_array().unwrap().iter().enumerate() {
            *sums.entry(index).or_default() += count.as_u64().unwrap();
        }
    }
    sums.into_values().collect()
}

/// Sends 100 requests of known statuses per round, and compares the rings with them.
async fn rings_count(rounds: u64) {
    let (cluster, _backend) = cluster_with_statuses().await;
    let http = cluster.client.clone();
    let statuses = [200, 200, 200, 200, 204, 304, 304, 404, 429, 501];
    let send = async |(client, status): (usize, u16)| {
        let url = cluster.nodes[client % 3].proxy(&format!("/{status}"));
        for _ in 0..10 * rounds {
            assert_eq!(http.get(&url).send().await.unwrap().status(), status);
        }
    };
    join_all(statuses.into_iter().enumerate().map(send)).await;
    let expected = [50, 20, 20, 10].map(|percent| percent * rounds);
    for query in ["range=1h", "range=24h&route=r", "range=1h&service=s"] {
        eventually(query, || async {
            let traffic = cluster.get(1, &format!("/v1/traffic?{query}")).await?;
            let timed: u64 = sums(&traffic, "buckets").iter().sum();
            (sums(&traffic, "statuses") == expected && timed == 100 * rounds).then_some(())
        })
        .await;
    }
    let views = cluster.get(2, "/v1/services/s/endpoints?nodes=all").await;
    let nodes = views.as_ref().unwrap()["nodes"].as_array().unwrap().iter();
    let requests = nodes.map(|node| node["endpoints"][0]["requests"].as_u64().unwrap());
    let expected = [40, 30, 30].map(|percent| percent * rounds);
    assert_eq!(requests.collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rings_count_every_request_of_every_node() {
    rings_count(3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn the_rings_count_100_000_requests() {
    rings_count(1_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_show_requests_and_problems_of_other_nodes() {
    let (mut cluster, _backend) = cluster_with_statuses().await;
    let backends = json!([{"name": "s", "weight": 90}, {"name": "t", "weight": 10}]);
    let split = json!({"hostnames": ["split.test"], "rules": [{"backendRefs": backends}]});
    cluster.put(0, "/v1/routes/split", &split).await;
    let http = cluster.client.clone();
    let prints = async |cluster: &Cluster, command: &str, part: &str| {
        eventually(part, || async {
            let (_, output) = cluster.command(0, command).await;
            output.contains(part).then_some(())
        })
        .await;
    };
    let requests = async {
        loop {
            for path in ["/200", "/503?secret"] {
                http.get(cluster.nodes[2].proxy(path)).send().await.unwrap();
            }
        }
    };
    let commands = async {
        let (status, tail) = cluster.command(0, "tail --status 5xx -n 5").await;
        assert_eq!(status, Some(0), "{tail}");
        assert_eq!(tail.matches("/503").count(), 5, "{tail}");
        assert!(!tail.contains("/200") && !tail.contains("secret"), "{tail}");
        prints(&cluster, "status", "critical: Route r fails").await;
        // Blaming a revision takes more failures than `tail` has waited for.
        prints(&cluster, "status", "raftgate undo 2").await;
    };
    tokio::select! {
        () = commands => {}
        () = requests => unreachable!(),
    }
    prints(&cluster, "top --errors", "\nr  ").await;
    prints(&cluster, "get services", "1/1").await;
    prints(&cluster, "get route split", "s=90,t=10").await;

    cluster.nodes[2].kill();
    prints(&cluster, "status", "warning: Node 3 is unreachable").await;
    prints(&cluster, "top", "node 3 is not included").await;
    let metrics = http.get(cluster.nodes[0].admin("/metrics")).send().await;
    let metrics = metrics.unwrap().text().await.unwrap();
    for series in [
        "raftgate_member_reachable{member=\"3\",role=\"voter\"} 0",
        "raftgate_member_reachable{member=\"2\",role=\"voter\"} 1",
        "raftgate_node_id 1",
        "raftgate_build_info{",
        "process_resident_memory_bytes ",
    ] {
        assert!(metrics.contains(series), "{series}");
    }
    let readiness = cluster.get(0, "/readyz").await.unwrap();
    assert!(readiness["warnings"].to_string().contains("node 3 at"));
    cluster.nodes[1].kill();
    prints(&cluster, "status", "critical: Node 1 has no quorum").await;
}
