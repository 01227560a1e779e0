//! Tests that a route or a listener that loses a conflict does not lose its guard.

use raftgate_testing::ports::reserve_port;
use serde_json::json;

use crate::harness::{Backend, Cluster, eventually, route};

/// Waits until a request for `/admin` gets the `expected` status.
async fn expect_status(cluster: &Cluster, address: &str, host: &str, expected: u16) {
    eventually(&format!("{host} responds with {expected}"), || async {
        let request = cluster.client.get(format!("http://{address}/admin"));
        let response = request.header("host", host).send().await.ok()?;
        (response.status() == expected).then_some(())
    })
    .await;
}

async fn open_site(cluster: &Cluster) -> Backend {
    let backend = Backend::start("site").await;
    cluster
        .put(0, "/v1/services/site", &backend.service())
        .await;
    let mut open = route("/", "site");
    open["hostnames"] = json!(["shop.test", "www.test"]);
    cluster.put(0, "/v1/routes/open", &open).await;
    backend
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guarded_route_that_loses_its_host_refuses_on_all_nodes() {
    let cluster = Cluster::start().await;
    let _backend = open_site(&cluster).await;
    let calls = |host| json!({"hostnames": [host], "rules": [{"backendRefs": [{"name": "site"}]}]});
    cluster
        .put(0, "/v1/grpcroutes/calls", &calls("calls.test"))
        .await;
    cluster
        .put(
            0,
            "/v1/policies/keys",
            &json!({"authentication": {"apiKey": {}}}),
        )
        .await;
    let mut admin = route("/admin", "site");
    admin["hostnames"] = json!(["shop.test", "api.test"]);
    admin["policies"] = json!(["keys"]);
    cluster.put(0, "/v1/routes/admin", &admin).await;
    for (host, expected) in [("calls.test", 401), ("api.test", 500), ("calls.test", 401)] {
        cluster.put(1, "/v1/grpcroutes/calls", &calls(host)).await;
        for node in &cluster.nodes {
            expect_status(
                &cluster,
                &format!("{}:8081", node.host),
                "shop.test",
                expected,
            )
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guarded_listener_that_loses_its_port_keeps_its_host_closed() {
    let address = reserve_port();
    let (ip, port) = (address.ip(), address.port());
    let section = format!("[listener_resources]\naddress = '{ip}'\nallowed_ports = [{port}]\n");
    let cluster = Cluster::start_single(&section).await;
    let _backend = open_site(&cluster).await;
    let address = address.to_string();
    cluster
        .put(0, "/v1/listeners/any", &json!({"port": port}))
        .await;
    let mut shop = json!({"port": port, "hostname": "shop.test", "idleTimeout": "7s"});
    cluster.put(0, "/v1/listeners/shop", &shop).await;
    expect_status(&cluster, &address, "shop.test", 200).await;

    let keys = json!({"listeners": ["shop"], "authentication": {"apiKey": {}}});
    cluster.put(0, "/v1/policies/keys", &keys).await;
    expect_status(&cluster, &address, "shop.test", 404).await;
    expect_status(&cluster, &address, "www.test", 200).await;
    let (_, status) = cluster.command(0, "status").await;
    assert!(
        status.contains("no route serves its host on that port"),
        "{status}"
    );

    shop.as_object_mut().unwrap().remove("idleTimeout");
    cluster.put(0, "/v1/listeners/shop", &shop).await;
    expect_status(&cluster, &address, "shop.test", 401).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_that_has_just_failed_is_not_shown_as_programmed() {
    let address = reserve_port();
    let (ip, port) = (address.ip(), address.port());
    let section = format!("[listener_resources]\naddress = '{ip}'\nallowed_ports = [{port}]\n");
    let cluster = Cluster::start_single(&section).await;
    // Each round lets the node keep a report for the next one.
    for (port, state) in [
        (port, "node 1: Programmed"),
        (1, "node 1: web is NotAllowed"),
    ]
    .repeat(3)
    {
        cluster
            .put(0, "/v1/listeners/web", &json!({"port": port}))
            .await;
        let (_, output) = cluster.command(0, "get listeners").await;
        assert!(output.contains(state), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_listeners_of_a_file_are_listed_and_only_resources_are_not_allowed() {
    let cluster = Cluster::start_single("").await;
    let (_, output) = cluster.command(0, "get listeners").await;
    assert!(output.contains("serves HTTP on 127."), "{output}");
    assert!(!output.contains("NotAllowed"), "{output}");

    cluster
        .put(0, "/v1/listeners/web", &json!({"port": 1}))
        .await;
    let (_, output) = cluster.command(0, "get listeners").await;
    assert!(output.contains("node 1: NotAllowed"), "{output}");
}
