//! Tests backup endpoints, from a service's spec and from SRV records.

use std::collections::BTreeSet;

use axum::Router;
use serde_json::json;

use super::scenario::Scenario;
use super::server::Kind;
use crate::harness::{Backend, Cluster, eventually, route};

/// Starts a backend that closes every connection, so that it becomes unreachable as soon as it is
/// dropped.
async fn backend(address: &str, name: &'static str) -> Backend {
    Backend::serve(
        address,
        Router::new().fallback(async move || ([("connection", "close")], name)),
    )
    .await
}

/// Returns the distinct responses to ten POST requests.
async fn responses(cluster: &Cluster) -> Vec<String> {
    let mut bodies = BTreeSet::new();
    for _ in 0..10 {
        bodies.insert(
            cluster
                .client
                .post(cluster.nodes[0].proxy("/"))
                .send()
                .await
                .unwrap()
                .text()
                .await
                .unwrap(),
        );
    }
    bodies.into_iter().collect()
}

/// Checks that the backup gets requests only while `first` is down.
async fn check_failover(cluster: &Cluster, first: Backend) {
    assert_eq!(responses(cluster).await, ["first"]);
    let address = first.address.clone();
    drop(first);
    eventually("the first backend is gone", || async {
        tokio::net::TcpStream::connect(&address).await.err()
    })
    .await;
    assert_eq!(responses(cluster).await, ["backup"]);
    let _first = backend(&address, "first").await;
    eventually("the first backend is used again", || async {
        (responses(cluster).await == ["first"]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lowest_priority_with_a_usable_endpoint_gets_all_requests() {
    let cluster = Cluster::start_single("").await;
    let address = format!("{}:0", cluster.host(20));
    let first = backend(&address, "first").await;
    let backup = backend(&address, "backup").await;
    let last = backend(&address, "last").await;
    let endpoints = [(&last, 30), (&first, 10), (&backup, 20)];
    let endpoints = endpoints
        .map(|(backend, priority)| json!({"address": backend.address, "priority": priority}));
    cluster
        .put(0, "/v1/services/s", &json!({"endpoints": endpoints}))
        .await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    check_failover(&cluster, first).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dnsmasq"]
async fn srv_records_of_a_higher_priority_are_backups() {
    let mut scenario = Scenario::prepare(Kind::Dns, 1).await;
    let host = scenario.cluster.host(20);
    let first = backend(&format!("{host}:9001"), "first").await;
    let backup = backend(&format!("{host}:9002"), "backup").await;
    scenario.registry.arguments = vec![
        format!("--host-record=host.test,{host}"),
        "--srv-host=orders.test,host.test,9001,10,0".to_owned(),
        "--srv-host=orders.test,host.test,9002,20,0".to_owned(),
    ];
    scenario.registry.start().await;
    scenario.follow(json!({"records": "SRV"})).await;
    scenario
        .cluster
        .put(
            0,
            "/v1/services/orders",
            &json!({"discovery": {"source": "registry", "service": "orders.test"}}),
        )
        .await;
    scenario.wait_for([&first, &backup]).await;
    check_failover(&scenario.cluster, first).await;
}
