//! Tests marks, and the nodes that make a drain unknown.

use rustix::process::Signal;

use super::*;
use crate::ephemeral::{FIRST, configure};
use crate::requests::shows;
use crate::restarts::{Ending, restart};

#[tokio::test(flavor = "multi_thread")]
async fn a_mark_survives_writes_and_restarts_and_ends_without_a_quorum() {
    let mut cluster = Cluster::start().await;
    let [marked, other] = [App::start().await, App::start().await];
    cluster.shop(&[&marked], json!({})).await;
    cluster.shop(&[&marked, &other], json!({})).await;
    cluster
        .says(
            &format!("endpoint drain shop {}", marked.address),
            0,
            &["gets requests again in 9m"],
        )
        .await;
    cluster
        .says(
            "status --check",
            0,
            &[&format!("does not use {}", marked.address)],
        )
        .await;
    cluster
        .says("deploy shop -- true", 1, &["endpoint resume shop"])
        .await;
    cluster.says("undo 3", 0, &[]).await;
    cluster.says("undo 4 --wait", 0, &[]).await;
    let audit = cluster.get(0, "/v1/audit").await.unwrap().to_string();
    assert!(
        audit.contains("/marks/") && !audit.contains("/v1/drains"),
        "{audit}"
    );
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.wait_ready(1).await;
    for _ in 0..4 {
        assert_eq!(cluster.send(1, "/page").await.unwrap(), 200);
    }
    assert_eq!(marked.requests(), 0);
    cluster
        .says("endpoint resume shop", 0, &["is resumed"])
        .await;

    cluster.says("endpoint drain shop --for 5s", 0, &[]).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    assert_eq!(cluster.send(0, "/page").await.unwrap(), 200);
    shows(
        &cluster,
        0,
        "requests",
        &["waiting in the service's queue took longest"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_member_and_a_removed_ephemeral_node_make_a_drain_unknown() {
    let mut cluster = Cluster::prepare();
    cluster
        .nodes
        .iter()
        .for_each(|node| configure(node, "ephemeral_timeout = \"5s\""));
    cluster.start_voters().await;
    let [old, new] = [App::start().await, App::start().await];
    cluster.shop(&[&old], json!({})).await;
    let proxy = cluster.prepare_ephemeral("");
    cluster.nodes[proxy].start();
    cluster.wait_ready(proxy).await;
    cluster.wait_ephemeral(&[FIRST]).await;

    cluster.nodes[proxy].signal(Signal::STOP);
    cluster
        .put(0, "/v1/services/shop", &json!({"endpoints": [new.address]}))
        .await;
    assert_eq!(cluster.drain_state(&old).await, "unknown");
    cluster.wait_ephemeral(&[]).await;
    let switch = format!("route set shop --to {} --drain", old.address);
    let advice = format!("--without-node {FIRST}");
    cluster
        .says(&switch, 1, &["removed for its silence", &advice])
        .await;
    cluster
        .says(&format!("undo 4 --drain {advice}"), 0, &["You can stop it"])
        .await;
    cluster.nodes[proxy].signal(Signal::CONT);
    eventually("drained", || async {
        (cluster.drain_state(&old).await == "drained").then_some(())
    })
    .await;

    let follower = if cluster.leader(0).await == 1 { 2 } else { 1 };
    cluster.nodes[follower].signal(Signal::STOP);
    assert_eq!(cluster.drain_state(&old).await, "unknown");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_process_of_a_restart_counts_and_releases_its_waiting_requests() {
    let cluster = Cluster::start_single("drain_timeout = '5m'\n").await;
    let _ending = Ending(cluster.nodes[0].config_file());
    let app = App::start().await;
    cluster
        .shop(&[&app], json!({"waitForEndpoint": "5m"}))
        .await;
    let held = app.hold(&cluster, 0).await;
    cluster
        .call(
            0,
            reqwest::Method::PUT,
            "/v1/services/shop/marks/all",
            &json!({}),
        )
        .await
        .unwrap();
    assert_eq!(cluster.drain_state(&app).await, "draining");
    let waiting = cluster.send(0, "/page");
    cluster.await_view(0, "waiting", json!(1)).await;
    restart(&cluster.nodes[0]).await;
    cluster.await_view(0, "waiting", json!(1)).await;
    assert_eq!(cluster.drain_state(&app).await, "draining");
    app.state.permits.add_permits(1);
    assert_eq!(held.await.unwrap(), 200);
    cluster
        .says("endpoint drain shop", 0, &["is drained"])
        .await;
    assert_eq!(app.requests(), 1);
    cluster.says("endpoint resume shop", 0, &[]).await;
    assert_eq!(waiting.await.unwrap(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_a_checked_backend_that_returns_on_its_port() {
    let cluster = Cluster::start_single("").await;
    let address = format!("{}:9001", cluster.host(50));
    let spec = json!({"endpoints": [address], "waitForEndpoint": "1m", "healthCheck": {"active": {"interval": "1h"}}});
    cluster.put(0, "/v1/services/shop", &spec).await;
    cluster.put(0, "/v1/routes/shop", &route("/", "shop")).await;
    let request = cluster.send(0, "/page");
    cluster.await_view(0, "waiting", json!(1)).await;
    let _backend = Backend::start_at(&address, "in").await;
    assert_eq!(request.await.unwrap(), 200);
}
