//! Tests the health checks of nodes that have just started.

use std::fs;

use crate::harness::{Cluster, Node, eventually};

fn edit(node: &Node, old: &str, new: &str) {
    let text = fs::read_to_string(node.config_file()).unwrap();
    assert!(text.contains(old), "{text}");
    fs::write(node.config_file(), text.replace(old, new)).unwrap();
}

async fn status(cluster: &Cluster, index: usize, path: &str) -> Option<u16> {
    let response = cluster
        .client
        .get(cluster.nodes[index].admin(path))
        .send()
        .await;
    Some(response.ok()?.status().as_u16())
}

async fn wait_until_ok(cluster: &Cluster, index: usize, path: &str) {
    eventually(path, || async {
        (status(cluster, index, path).await? == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_no_peer_reaches_serves_but_is_not_ready_as_a_voter() {
    let mut cluster = Cluster::start().await;
    for index in 0..3 {
        wait_until_ok(&cluster, index, "/readyz/voter").await;
    }
    // The others still send to its former socket, as they do while their DNS is out of date.
    let [own, moved] =
        [7081, 7082].map(|port| format!("peer_address = \"{}:{port}\"", cluster.nodes[2].host));
    // A killed node may lose its last 200 ms, which here include the founding of the cluster.
    assert_eq!(cluster.nodes[2].stop(), Some(0));
    // The others have a leader, so the moved node cannot win an election.
    cluster
        .put(0, "/v1/services/first", &serde_json::json!({}))
        .await;
    edit(&cluster.nodes[2], &own, &moved);
    cluster.nodes[2].start();
    wait_until_ok(&cluster, 2, "/readyz").await;
    assert_eq!(status(&cluster, 2, "/readyz/voter").await, Some(503));

    cluster.nodes[2].kill();
    edit(&cluster.nodes[2], &moved, &own);
    let revision = cluster
        .put(0, "/v1/services/later", &serde_json::json!({}))
        .await;
    cluster.nodes[2].start();
    wait_until_ok(&cluster, 2, "/readyz/voter").await;
    cluster.nodes[0].kill();
    assert!(
        cluster
            .put(2, "/v1/services/last", &serde_json::json!({}))
            .await
            > revision
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_is_live_while_it_cannot_find_the_voters() {
    let mut cluster = Cluster::prepare_light();
    let index = cluster.prepare_joining(0);
    let (voter, node) = (&cluster.nodes[0].host, &cluster.nodes[index]);
    // An IPv4 socket has no route to this address, which has the same effect as an unknown name.
    edit(
        node,
        &format!("join = \"{voter}:7081\""),
        "join = \"[::1]:7081\"\nephemeral = true",
    );
    edit(
        node,
        &format!("peer_address = \"{}:7081\"", node.host),
        "peer_address = \"0.0.0.0:0\"",
    );
    edit(node, "data_dir =", "insecure = true\ndata_dir =");
    cluster.nodes[index].start();
    eventually("the search for a route fails", || async {
        let log = cluster.nodes[index].log();
        log.contains("cannot find a route").then_some(())
    })
    .await;
    assert_eq!(status(&cluster, index, "/livez").await, Some(200));
    assert_eq!(status(&cluster, index, "/readyz").await, Some(503));
}
