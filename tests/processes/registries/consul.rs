//! Tests Consul snapshots, tokens, TLS, datacenters and many services, and a node that queries
//! Consul without a quorum.

use std::fs;
use std::net::SocketAddr;

use reqwest::Method;
use serde_json::json;

use super::scenario::{Scenario, pause};
use super::server::{Kind, Registry};
use crate::harness::{Backend, Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs consul"]
async fn a_node_without_a_leader_queries_the_registry_itself() {
    let (mut scenario, first) =
        Scenario::start(Kind::Consul, 1, json!({"guard": {"hold": "0s"}})).await;
    let second = Backend::start("second").await;
    scenario.kill_leader().await;
    let other = scenario.nodes[0];
    let last = scenario.nodes[1];
    scenario.leave_out(other).await;
    scenario.cluster.nodes[other].kill();
    scenario.registry.add(&second).await;
    scenario.registry.remove(&first).await;
    scenario.stays(20).await;
    scenario.wait_for([&second]).await;
    assert_eq!(
        scenario.cluster.get(last, "/v1/table").await.unwrap()["endpointsFrom"],
        "local"
    );

    // Once there is a leader, the node switches back to the cluster's endpoints without a gap.
    scenario.cluster.nodes[other].start();
    eventually("the cluster's endpoints are used", || async {
        assert!(scenario.weights(last).await?.contains_key(&second.address));
        (scenario.cluster.get(last, "/v1/table").await?["endpointsFrom"] == "cluster").then_some(())
    })
    .await;
    scenario.take_back(other).await;
    scenario.wait_for([&second]).await;
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs consul"]
async fn instances_without_a_port_or_address_and_with_ipv6_are_read() {
    let mut scenario = Scenario::prepare(Kind::Consul, 1).await;
    scenario.registry.start().await;
    let services = [
        json!({"Service": "orders", "ID": "a"}),
        json!({"Service": "orders", "ID": "b", "Address": "127.0.0.3"}),
        json!({"Service": "orders", "ID": "c", "Address": "::1", "Port": 2}),
    ];
    for service in services {
        let entry = json!({"Node": "n", "Address": "127.0.0.2", "Service": service});
        scenario
            .registry
            .call(Method::PUT, "/v1/catalog/register", &entry)
            .await
            .unwrap();
    }
    scenario.follow(json!({})).await;
    scenario
        .wait_until(|weights| weights.keys().eq(["[::1]:2"]))
        .await;
    scenario
        .cluster
        .put(
            0,
            "/v1/services/orders",
            &json!({"discovery": {"source": "registry", "port": 1}}),
        )
        .await;
    scenario
        .wait_until(|weights| weights.keys().eq(["127.0.0.2:1", "127.0.0.3:1", "[::1]:1"]))
        .await;
    scenario.finish().await;
}

/// A Consul agent accepts only 200 connections per client.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs consul"]
async fn more_services_than_consul_accepts_connections() {
    let mut cluster = Cluster::start_single("").await;
    let mut registry = Registry::new(Kind::Consul, 1, &cluster);
    registry.start().await;
    for number in 0..250 {
        registry
            .set(
                &format!("s{number}"),
                &format!("127.0.0.1:{}", 1000 + number),
                Some(1),
            )
            .await;
    }
    let discovery =
        json!({"type": "Consul", "addresses": [registry.url(0)], "routes": {"include": ["s*"]}});
    cluster.put(0, "/v1/discoveries/registry", &discovery).await;
    for _ in 0..2 {
        eventually("all services are read", || async {
            let status = &cluster.get(0, "/v1/registries").await?["registries"][0];
            (status["instances"].as_u64()? >= 250 && status["failedServices"] == 0).then_some(())
        })
        .await;
        cluster
            .expect(
                &format!("curl -fsS {}/v1/status/leader; echo", registry.url(0)),
                0,
                &[":8300"],
            )
            .await;
        cluster.nodes[0].kill();
        cluster.nodes[0].start();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs consul"]
async fn a_restored_snapshot_is_followed() {
    let (mut scenario, first) = Scenario::start(Kind::Consul, 1, json!({})).await;
    let second = Backend::start("second").await;
    let url = scenario.registry.url(0);
    scenario
        .cluster
        .expect(
            &format!("consul snapshot save -http-addr {url} saved"),
            0,
            &[],
        )
        .await;
    for _ in 0..2 {
        scenario.registry.add(&second).await;
        scenario.wait_for([&first, &second]).await;
        scenario
            .cluster
            .expect(
                &format!("consul snapshot restore -http-addr {url} saved"),
                0,
                &[],
            )
            .await;
        eprintln!(
            "a restored snapshot reached all nodes after {:.1?}",
            scenario.wait_for([&first]).await
        );
    }
    scenario.finish().await;
}

/// Consul, not raftgate, decides between the two addresses of an instance in another datacenter.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs consul"]
async fn another_datacenter_is_reached_at_the_address_that_consul_returns() {
    let mut scenario = Scenario::prepare(Kind::Consul, 1).await;
    let at_lan = Backend::start("lan").await;
    let at_wan = Backend::start("wan").await;
    let mut remote = Registry::apart(Kind::Consul, &scenario.cluster);
    remote.arguments = vec![
        "-datacenter=dc2".into(),
        format!("-retry-join-wan={}", scenario.registry.hosts[0]),
    ];
    scenario.registry.start().await;
    remote.start().await;
    let [lan, wan] =
        [&at_lan, &at_wan].map(|backend| backend.address.parse::<SocketAddr>().unwrap());
    let tagged = json!({"wan": {"Address": wan.ip(), "Port": wan.port()}});
    let service = json!({"Service": "orders", "Address": lan.ip(), "Port": lan.port(), "TaggedAddresses": tagged});
    let instance = json!({"Node": "far", "Address": lan.ip(), "Service": service});
    remote
        .call(Method::PUT, "/v1/catalog/register", &instance)
        .await
        .unwrap();
    scenario
        .follow(json!({"datacenter": "dc2", "guard": {"hold": "0s"}}))
        .await;
    scenario.wait_for([&at_lan]).await;
    scenario.start_traffic().await;

    scenario.registry.kill();
    scenario.registry.arguments = vec![
        "-hcl=translate_wan_addrs=true".into(),
        format!("-retry-join-wan={}", remote.hosts[0]),
    ];
    scenario.registry.start().await;
    scenario.wait_for([&at_wan]).await;
    scenario.finish().await;
}

/// In Consul, any catalog change wakes the blocking query for a service that has no instances.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs consul"]
async fn changes_of_other_services_cause_at_most_one_query_per_second() {
    // Use a single node, because each new leader would read everything again.
    let cluster = Cluster::start_single("").await;
    let mut registry = Registry::new(Kind::Consul, 1, &cluster);
    registry.arguments.push("-log-level=debug".into());
    registry.start().await;
    let start = std::time::Instant::now();
    cluster
        .put(0, "/v1/discoveries/registry", &registry.discovery())
        .await;
    for service in ["orders", "probe"] {
        cluster
            .put(
                0,
                &format!("/v1/services/{service}"),
                &json!({"discovery": {"source": "registry"}}),
            )
            .await;
    }
    for port in 1000..1300 {
        registry
            .set("other", &format!("127.0.0.2:{port}"), Some(1))
            .await;
        registry
            .set("other", &format!("127.0.0.2:{port}"), None)
            .await;
        if port % 20 == 0 {
            pause(1).await;
        }
    }
    let log = fs::read_to_string(cluster.path().join("registry/0/log")).unwrap();
    let [empty, filled] = ["orders", "probe"].map(|service| {
        log.matches(&format!("/v1/health/service/{service}"))
            .count() as u64
    });
    eprintln!(
        "600 changes in {:.0?}: {empty} queries for a service without instances, {filled} for one \
         with",
        start.elapsed()
    );
    assert!((1..=start.elapsed().as_secs() + 7).contains(&empty) && (1..=3).contains(&filled));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs consul"]
async fn tokens_and_tls() {
    let mut scenario = Scenario::prepare(Kind::Consul, 1).await;
    let first = Backend::start("first").await;
    let tls = scenario.certify();
    let settings = json!({
        "acl": {"enabled": true, "default_policy": "deny", "tokens": {"master": "root"}}, "primary_datacenter": "dc1",
        "ports": {"https": 8501}, "cert_file": "../../tls/node.pem", "key_file": "../../tls/node-key.pem",
    });
    scenario.cluster.write("consul.json", &settings.to_string());
    let registry = &mut scenario.registry;
    registry.arguments = vec!["-config-file=../../consul.json".into()];
    registry.token = Some("root");
    registry.start().await;
    registry.add(&first).await;
    let policy = json!({"Name": "read",
        "Rules": r#"service_prefix "" {policy = "read"} node_prefix "" {policy = "read"}"#});
    eventually("a policy", || {
        registry.call(Method::PUT, "/v1/acl/policy", &policy)
    })
    .await;
    let reader = registry
        .call(
            Method::PUT,
            "/v1/acl/token",
            &json!({"Policies": [{"Name": "read"}]}),
        )
        .await
        .unwrap();
    let without_rights = registry
        .call(Method::PUT, "/v1/acl/token", &json!({}))
        .await
        .unwrap();
    let addresses = [format!("https://{}:8501", registry.hosts[0])];

    scenario
        .follow(json!({"addresses": addresses, "tls": tls, "token": reader["SecretID"]}))
        .await;
    scenario.wait_for([&first]).await;
    scenario.start_traffic().await;
    let mistakes = [
        (&json!({}), &reader["SecretID"], "certificate"),
        (&tls, &json!("unknown"), "ACL not found"),
        (&tls, &without_rights["SecretID"], "(guard)"),
    ];
    for (tls, token, report) in mistakes {
        scenario
            .follow(json!({"addresses": addresses, "tls": tls, "token": token}))
            .await;
        scenario.wait_for_report(report).await;
        scenario.stays(1).await;
    }
    scenario.finish().await;
}
