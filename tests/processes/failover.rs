//! Tests zones, fallbacks and credentials on real nodes.

use std::fs;

use itertools::Itertools as _;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;

use crate::harness::{Backend, Cluster, eventually, route};
use crate::secrets::{file_contains, files};

async fn bodies(cluster: &Cluster, node: usize, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    for _ in 0..count {
        let response = cluster
            .client
            .get(cluster.nodes[node].proxy("/"))
            .send()
            .await
            .unwrap();
        all.push(response.error_for_status().unwrap().text().await.unwrap());
    }
    all
}

async fn wait_for_status(cluster: &Cluster, text: &str) {
    eventually(text, || async {
        cluster
            .get(0, "/v1/status")
            .await?
            .to_string()
            .contains(text)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn requests_stay_in_their_zone_unless_that_overloads_it() {
    let mut cluster = Cluster::start().await;
    let mut backends = Vec::new();
    let mut endpoints = Vec::new();
    for name in ["0a", "1a", "2a", "1b", "1c", "1d", "2b", "2c", "2d"] {
        let backend = Backend::start(name).await;
        endpoints.push(json!({"address": backend.address, "zone": &name[..1], "ttl": "1h"}));
        backends.push(backend);
    }
    let first = json!({"address": backends[0].address, "zone": "0"});
    cluster
        .put(
            0,
            "/v1/services/s",
            &json!({"endpoints": [first], "loadBalancing": {"preferZone": true}}),
        )
        .await;
    cluster
        .put(0, "/v1/routes/r?wait=live", &route("/", "s"))
        .await;
    wait_for_status(&cluster, "has no zone").await;
    let texts = cluster
        .nodes
        .iter()
        .map(|node| fs::read_to_string(node.config_file()).unwrap())
        .collect_vec();
    let set_zone = |node: usize, zone: usize| {
        fs::write(
            cluster.nodes[node].config_file(),
            format!("zone = '{zone}'\n{}", texts[node]),
        )
        .unwrap();
        cluster.nodes[node].signal(Signal::HUP);
    };
    (0..3).for_each(|node| set_zone(node, node.min(1)));
    wait_for_status(&cluster, "zone 1 has 2 of 3 voters").await;
    set_zone(2, 2);
    for (index, endpoint) in endpoints.iter().enumerate().skip(1) {
        cluster
            .call(
                0,
                Method::PUT,
                &format!("/v1/services/s/endpoints/{index}?wait=live"),
                endpoint,
            )
            .await
            .unwrap();
        for node in (0..3).filter(|_| index == 2) {
            eventually("all requests stay local", || async {
                (bodies(&cluster, node, 100).await == vec![format!("{node}a"); 100]).then_some(())
            })
            .await;
        }
    }
    let mut all = Vec::new();
    for node in 0..3 {
        all.extend(bodies(&cluster, node, 300).await);
    }
    assert!(
        all.iter().counts().values().all(|count| *count <= 110),
        "{:?}",
        all.iter().counts()
    );
    assert!(all[300..600].iter().all(|body| body.starts_with('1')));
    drop(backends.remove(0));
    bodies(&cluster, 0, 50).await;
    cluster.nodes[0].kill();
    bodies(&cluster, 1, 50).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_is_sealed_and_cannot_be_sent_elsewhere() {
    const SECRET: &str = "Bearer 2tgWVCbXmd8Yf0RrUqTj";
    let mut cluster = Cluster::start().await;
    let echo = async |headers: http::HeaderMap| headers["authorization"].as_bytes().to_vec();
    let backend = Backend::serve("127.0.0.1:0", axum::Router::new().fallback(echo)).await;
    cluster
        .put(
            0,
            "/v1/services/t",
            &json!({"endpoints": [backend.address],
        "credentials": {"headers": {"Authorization": SECRET}}}),
        )
        .await;
    cluster
        .put(0, "/v1/services/s", &json!({"fallback": "t"}))
        .await;
    cluster
        .put(0, "/v1/routes/r?wait=live", &route("/", "s"))
        .await;
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.wait_ready(1).await;
    assert_eq!(bodies(&cluster, 1, 1).await, [SECRET]);
    wait_for_status(&cluster, "Service s uses its fallback").await;
    let mut all = Vec::new();
    files(cluster.path(), &mut all);
    assert!(
        !all.iter()
            .any(|file| file_contains(file, SECRET.as_bytes()))
    );
    let stored = cluster.get(0, "/v1/services/t").await.unwrap()["spec"].take();
    let digest = &stored["credentials"]["headers"]["Authorization"];
    assert_eq!(
        digest.as_object().unwrap().keys().collect_vec(),
        ["secretDigest"]
    );
    for (field, value, expected) in [
        ("endpoints", json!(["127.0.0.1:1"]), "cannot keep"),
        ("protocol", json!("h2c"), "cannot keep"),
        ("discovery", json!({"source": "consul"}), "cannot keep"),
        (
            "credentials",
            json!({"headers": {"Origin": digest}}),
            "cannot keep",
        ),
        (
            "credentials",
            json!({"headers": {"Authorization": digest}, "allowRegistrations": true}),
            "cannot keep",
        ),
        ("hostHeader", json!("Client"), "must be Endpoint"),
        ("protocol", json!("tcp"), "does not apply"),
        ("grpcWeb", json!(true), "h2c or h2"),
        ("fallback", json!("s"), "cycle"),
        ("connectTimeout", json!("2s"), r#""changed":true"#),
    ] {
        let mut spec = stored.clone();
        spec[field] = value;
        let (_, response) = cluster
            .call(0, Method::PUT, "/v1/services/t", &spec)
            .await
            .unwrap();
        assert!(
            response.to_string().contains(expected),
            "{spec}: {response}"
        );
    }
    let (status, _) = cluster
        .call(
            0,
            Method::PUT,
            "/v1/services/t/endpoints/a",
            &json!({"address": "127.0.0.1:1"}),
        )
        .await
        .unwrap();
    assert_eq!(status, 409);
}
