//! Tests `raftgate requests`, and the settings that belong to it.

use std::cell::RefCell;
use std::io::Write as _;
use std::net::TcpStream;

use raftgate_testing::wait::{TIMEOUT, within};
use rustix::process::Signal;
use serde_json::json;

use crate::harness::{Cluster, eventually, route};

const KEY: &str = "rg_0123456789abcdef0123456789abcdef";

/// Waits until the output of a command has all `parts`.
pub(crate) async fn shows(
    cluster: &Cluster,
    index: usize,
    command: &str,
    parts: &[&str],
) -> String {
    let last = RefCell::new(String::new());
    let found = within(TIMEOUT, || async {
        let (_, output) = cluster.command(index, command).await;
        last.replace(output.clone());
        parts
            .iter()
            .all(|part| output.contains(part))
            .then_some(output)
    });
    found
        .await
        .unwrap_or_else(|| panic!("{command} lacks {parts:?}: {}", last.borrow()))
}

async fn send(cluster: &Cluster, index: usize, path: &str, id: &str) -> u16 {
    let request = cluster
        .client
        .get(cluster.nodes[index].proxy(path))
        .header("x-api-key", KEY)
        .header("x-request-id", id);
    request.send().await.unwrap().status().as_u16()
}

async fn configure(cluster: &Cluster) -> u64 {
    cluster
        .put(0, "/v1/services/s", &json!({"endpoints": ["127.0.0.1:1"]}))
        .await;
    cluster
        .put(
            0,
            "/v1/consumers/acme",
            &json!({"apiKeys": [{"name": "main", "key": KEY}]}),
        )
        .await;
    let mut revision = 0;
    for (name, policy) in [
        ("keys", json!({"authentication": {"apiKey": {}}})),
        (
            "staff",
            json!({"authentication": {"apiKey": {}}, "access": {"allow": [{"groups": ["staff"]}]}}),
        ),
        ("office", json!({"addresses": {"allow": ["192.0.2.0/24"]}})),
    ] {
        cluster
            .put(0, &format!("/v1/policies/{name}"), &policy)
            .await;
        let mut spec = route(&format!("/{name}"), "s");
        spec["policies"] = json!([name]);
        revision = cluster.put(0, &format!("/v1/routes/{name}"), &spec).await;
    }
    revision
}

/// Reloads the first node with further top-level keys in front of its `file`.
fn reload(cluster: &Cluster, keys: &str, file: &str) {
    std::fs::write(cluster.nodes[0].config_file(), format!("{keys}\n{file}")).unwrap();
    cluster.nodes[0].signal(Signal::HUP);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_customers_failure_is_found_from_any_node_after_a_flood() {
    let mut cluster = Cluster::start().await;
    let file = std::fs::read_to_string(cluster.nodes[0].config_file()).unwrap();
    reload(&cluster, "requests.memory = \"64KiB\"", &file);
    cluster
        .wait_agreement(&[0, 1, 2], configure(&cluster).await)
        .await;
    assert_eq!(send(&cluster, 0, "/keys?hidden", "order-1").await, 502);
    assert_eq!(send(&cluster, 1, "/office", "order-2").await, 403);
    for number in 0..400 {
        assert_eq!(send(&cluster, 0, &format!("/{number}"), "scan").await, 404);
    }
    let causes = [
        "refused (endpoint 127.0.0.1:1)",
        "policy office: address 127.",
    ];
    for (index, filter) in ["--consumer acme", "order-", "--client 127.0.0.0/8 -o json"]
        .iter()
        .enumerate()
    {
        let output = shows(&cluster, index, &format!("requests {filter}"), &causes).await;
        assert!(!output.contains("hidden") && !output.contains(KEY));
        // A dropped request may have had that ID, but not that consumer.
        assert_eq!(output.contains("left out"), *filter == "order-");
    }
    shows(
        &cluster,
        2,
        "requests order-1",
        &["policies  keys", "127.0.0.1:1 of s: connection refused"],
    )
    .await;
    shows(
        &cluster,
        2,
        "requests",
        &["shown: 40 of", "left out before that"],
    )
    .await;
    shows(&cluster, 2, "requests --client 192.0.2.1", &["no failed"]).await;

    let traffic = async {
        loop {
            send(&cluster, 1, "/other", "scan").await;
            send(&cluster, 1, "/office", "live").await;
        }
    };
    tokio::select! {
    (_, output) = cluster.command(0, "tail --consumer acme -n 2 -o json") =>
        assert_eq!(output.matches("\"live\"").count(), 2, "{output}"),
    _ = traffic => {}
    }

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    shows(
        &cluster,
        0,
        "requests order",
        &[causes[0], "on node 1;", "node 2 is not included"],
    )
    .await;
    cluster.nodes[1].start();
    shows(&cluster, 0, "requests order-2", &["no failed", "node 2 at"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_switches_the_records_off_and_the_access_log_on() {
    let cluster = Cluster::start_single("").await;
    let file = std::fs::read_to_string(cluster.nodes[0].config_file()).unwrap();
    cluster
        .wait_agreement(&[0], configure(&cluster).await)
        .await;
    let log = cluster.path().join("access.log");
    reload(
        &cluster,
        &format!("shapes = false\naccess_log.path = {log:?}"),
        &file,
    );
    shows(
        &cluster,
        0,
        "requests",
        &["set `requests.memory`", "error: no responding node"],
    )
    .await;
    send(&cluster, 0, "/keys", "logged").await;
    eventually("the line and the example", || async {
        let errors = cluster.get(0, "/v1/errors").await?;
        let has_example = errors["requests"][0]["request"]
            .as_str()?
            .ends_with("/keys");
        (has_example && std::fs::read_to_string(&log).ok()?.contains("logged")).then_some(())
    })
    .await;
    assert!(!cluster.command(0, "status").await.1.contains("access_log"));

    reload(
        &cluster,
        &format!("access_log.path = {:?}", log.join("x")),
        &file,
    );
    shows(
        &cluster,
        0,
        "status",
        &["reload was refused", "access_log.path"],
    )
    .await;
    let secure = format!("{}:8443", cluster.host(1));
    reload(
        &cluster,
        "shapes = false\nrequests.memory = \"1MiB\"",
        &format!("{file}\n[[listener]]\nname = \"secure\"\naddress = \"{secure}\"\ntls = {{}}"),
    );
    shows(&cluster, 0, "requests", &["no failed"]).await;
    send(&cluster, 0, "/staff", "later").await;
    shows(
        &cluster,
        0,
        "requests later",
        &["it allows group staff", "none is kept"],
    )
    .await;
    shows(&cluster, 0, "requests --consumer acmee", &["did you mean"]).await;
    TcpStream::connect(&secure)
        .unwrap()
        .write_all(b"?")
        .unwrap();
    shows(
        &cluster,
        0,
        "requests",
        &["later", "the handshake failed: the client did not start"],
    )
    .await;
    assert!(!std::fs::read_to_string(&log).unwrap().contains("later"));
}
