//! Tests that a confirmation by all nodes is given only if it is true, and outlasts a crash.

use rustix::process::Signal;
use serde_json::json;

use crate::harness::{Backend, Cluster, Load, Node, eventually};

/// Creates a route that needs a key, and returns ada's key, whose name is `first`.
async fn guard_a_route(cluster: &Cluster, backend: &Backend) -> String {
    let service = json!({"endpoints": [backend.address.to_string()]});
    cluster.put(0, "/v1/services/s", &service).await;
    let policy = json!({"authentication": {"apiKey": {}}});
    cluster.put(0, "/v1/policies/keys", &policy).await;
    let route = json!({"policies": ["keys"], "rules": [{"backendRefs": ["s"]}]});
    cluster.put(0, "/v1/routes/r", &route).await;
    let (_, text) = cluster
        .command(0, "consumer key ada --name first --wait")
        .await;
    let key = text.lines().find(|line| line.starts_with("rg_"));
    key.expect(&text).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_alone_refuses_a_key_whose_revocation_it_has_confirmed() {
    let mut cluster = Cluster::start().await;
    let backend = Backend::start("s").await;
    let key = guard_a_route(&cluster, &backend).await;
    let status = async |cluster: &Cluster, index: usize| {
        let request = cluster.client.get(cluster.nodes[index].proxy("/"));
        Some(
            request
                .header("x-api-key", &key)
                .send()
                .await
                .ok()?
                .status(),
        )
    };
    assert_eq!(status(&cluster, 2).await.unwrap(), 200);
    let revoke = "/v1/consumers/ada?revoke=true&wait=live";
    let revision = cluster.put(0, revoke, &json!({"apiKeys": []})).await;
    cluster
        .nodes
        .iter()
        .for_each(|node| node.signal(Signal::STOP));
    cluster.nodes.iter_mut().for_each(Node::kill);
    for index in 0..3 {
        cluster.nodes[index].start();
        let first = eventually("the node serves", || status(&cluster, index)).await;
        let (served, _) = cluster.table(index).await.unwrap();
        assert_eq!(
            (first.as_u16(), served),
            (401, revision),
            "node {}",
            index + 1
        );
        cluster.nodes[index].kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_that_waits_fails_for_a_paused_node_unless_it_is_skipped() {
    let cluster = Cluster::start_steady(Load::Cluster).await;
    let backend = Backend::start("s").await;
    guard_a_route(&cluster, &backend).await;
    cluster
        .put(0, "/v1/policies/cache", &json!({"cache": {}}))
        .await;
    let cached = json!({"hostnames": ["c.test"], "policies": ["cache", "keys"], "rules": [{"backendRefs": ["s"]}]});
    cluster.put(0, "/v1/routes/cached", &cached).await;
    let leader = cluster.leader(0).await;
    let paused = &cluster.nodes[(leader + 1) % 3];
    paused.signal(Signal::STOP);
    let flag = format!("--without-node {}", paused.id);
    for (round, skips) in [(0, false), (1, true)] {
        let file = cluster.path().join("service.yaml");
        cluster.write(
            "service.yaml",
            &format!("{{kind: Service, name: t{round}, spec: {{}}}}"),
        );
        for command in [
            format!("apply -f {} --wait", file.display()),
            format!("route set u{round} --host u{round}.test --to t{round} --yes --wait"),
            format!("delete route u{round} --yes --wait"),
            format!("endpoint set t{round} a --address 127.0.0.1:1 --wait"),
            format!("endpoint delete t{round} a --wait"),
            format!("consumer key ada --name k{round} --wait"),
            format!("consumer revoke ada k{round}"),
            "cache purge cached --wait".to_owned(),
        ] {
            let command = if skips {
                format!("{command} {flag}")
            } else {
                command
            };
            let (code, text) = cluster.command(leader, &command).await;
            assert_eq!(code, Some(i32::from(!skips)), "{command}: {text}");
            let node = format!("node {}: ", paused.id);
            let explains = ["is stored", &node, &flag]
                .iter()
                .all(|part| text.contains(part));
            assert!(skips || explains, "{command}: {text}");
        }
    }
}
