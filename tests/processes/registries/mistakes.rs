//! Checks that the CLI reports the cause if a `Discovery` or a service is misconfigured.

use axum::Router;
use axum::response::Html;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::server::{Kind, Registry};
use crate::harness::{Backend, Cluster, eventually};

/// Follows `service` in a registry with this spec, and waits until `command` prints `expected`.
async fn expect_cause(
    cluster: &Cluster,
    spec: Value,
    service: &str,
    command: &str,
    expected: &str,
) {
    cluster
        .put(
            0,
            "/v1/services/orders",
            &json!({"discovery": {"source": "r", "service": service}}),
        )
        .await;
    cluster.put(0, "/v1/discoveries/r", &spec).await;
    let script = format!(
        "named() {{ raftgate {command} | tee last | grep -F -e \"$1\"; }}; (soon named \
         '{expected}') || cat last"
    );
    cluster.expect(&script, 0, &["!never:"]).await;
}

/// Responds to every connection with 400, like an HTTP/1.1 server that receives gRPC.
async fn refuse_all(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_address_is_reported_with_the_service_and_leaves_no_metrics() {
    let cluster = Cluster::start_single("").await;
    let host = cluster.host(9);
    let page = Router::new()
        .fallback(async || (StatusCode::NOT_FOUND, Html("<html>\n<h1>Not found</h1>")));
    let _web_server = Backend::serve(&format!("{host}:8000"), page).await;
    tokio::spawn(refuse_all(
        TcpListener::bind(format!("{host}:2000")).await.unwrap(),
    ));
    let at = |kind: &str, port: u16| json!({"type": kind, "addresses": [format!("http://{host}:{port}")]});
    let dns = json!({"type": "DNS", "servers": [format!("{host}:5353")]});
    for (spec, service, expected) in [
        (
            at("Consul", 8500),
            "orders",
            &*format!("{host}:8500: Connection refused"),
        ),
        (at("Consul", 8000), "orders", "404 Not Found: a web page"),
        (
            at("Etcd", 2000),
            "orders",
            ":2000 does not respond with gRPC: use the etcd client port",
        ),
        (
            at("Nacos", 1000),
            "orders",
            ":1000 does not respond with gRPC: use the Nacos HTTP port",
        ),
        (
            dns.clone(),
            "web.test:9001",
            "not a DNS name: a port belongs in",
        ),
        (dns, "web.test", &format!("web.test: {host}:5353: ")),
    ] {
        expect_cause(&cluster, spec, service, "get service orders", expected).await;
    }
    cluster
        .expect(
            "raftgate endpoint delete ordrs a",
            1,
            &["did you mean", "!create the service"],
        )
        .await;

    let has_metrics = || async {
        let text = cluster
            .client
            .get(cluster.nodes[0].admin("/metrics"))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        text.contains("source=\"r\"")
    };
    assert!(has_metrics().await);
    cluster
        .expect(
            "raftgate delete service orders; raftgate delete discovery r",
            0,
            &[],
        )
        .await;
    eventually("the registry's metrics are removed", || async {
        (!has_metrics().await).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn settings_that_match_nothing_in_the_registry_are_reported() {
    let cluster = Cluster::start_single("").await;
    let mut registry = Registry::new(Kind::Etcd, 1, &cluster);
    registry.start().await;
    registry.set("orders", "127.0.0.1:1000", Some(1)).await;
    let mut spec = registry.discovery();
    spec["prefix"] = json!("services");
    expect_cause(
        &cluster,
        spec,
        "orders",
        "endpoint list orders",
        r#"no key begins with "servicesorders/""#,
    )
    .await;
    let mut spec = registry.discovery();
    spec["routes"] = json!({"include": ["ordrs"]});
    expect_cause(
        &cluster,
        spec,
        "orders",
        "get discovery",
        "includes none of the names",
    )
    .await;
    cluster
        .put(
            0,
            "/v1/services/tagged",
            &json!({"discovery": {"source": "r", "service": "orders", "tags": ["v2"]}}),
        )
        .await;
    expect_cause(
        &cluster,
        registry.discovery(),
        "orders",
        "get discovery",
        "service tagged: none of the 1 instances",
    )
    .await;
}
