//! Tests health checks, and how a node reports endpoints that receive no requests.

use std::time::Duration;

use axum::Router;
use axum::routing::get;
use http::StatusCode;
use serde_json::json;

use crate::harness::{Backend, Cluster, eventually, route};

#[tokio::test(flavor = "multi_thread")]
async fn an_excluded_endpoint_is_reported_everywhere() {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("health", "");
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let good = Backend::start("good").await;
    let gone = Backend::start("gone").await;
    let dead = gone.address.clone();
    drop(gone);
    let spec = json!({
        "endpoints": [{"address": good.address}, {"address": dead, "weight": 3}],
        "healthCheck": {"active": {"type": "TCP", "interval": "100ms"}},
    });
    cluster.put(0, "/v1/services/orders", &spec).await;
    cluster
        .put(0, "/v1/routes/orders", &route("/", "orders"))
        .await;

    let endpoint = eventually("the dead endpoint is unhealthy", || async {
        let response = cluster.get(0, "/v1/services/orders/endpoints").await?;
        assert_eq!(response["endpoints"][0]["healthy"], true, "{response}");
        let endpoint = response["endpoints"][1].clone();
        (endpoint["exclusion"] == "unhealthy").then_some(endpoint)
    });
    let endpoint = endpoint.await;
    assert!(
        endpoint["address"] == dead.as_str()
            && endpoint["weight"] == 3
            && endpoint["since"].is_string(),
        "{endpoint}"
    );
    assert!(
        endpoint["reason"].as_str().unwrap().contains("refused"),
        "{endpoint}"
    );
    let (code, text) = cluster.command(0, "get service orders").await;
    assert!(
        code == Some(0) && text.contains("unhealthy") && text.contains("refused"),
        "{text}"
    );
    let (_, text) = cluster.command(0, "explain http://a.example/").await;
    assert!(
        text.contains(&format!("{}, {dead} (unhealthy: ", good.address)),
        "{text}"
    );
    let ready = cluster
        .client
        .get(cluster.nodes[0].admin("/readyz"))
        .send()
        .await
        .unwrap();
    assert_eq!(ready.status(), 200);
    let ready = ready.text().await.unwrap();
    assert!(
        ready.contains(&format!(
            "service orders: endpoint {dead} is unhealthy since"
        )),
        "{ready}"
    );
    let metrics = cluster
        .client
        .get(cluster.nodes[0].admin("/metrics"))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    let labels = format!("{{endpoint=\"{dead}\",reason=\"unhealthy\",service=\"orders\"}}");
    assert!(
        metrics.contains(&format!(
            "raftgate_endpoint_excluded_timestamp_seconds{labels} "
        )),
        "{metrics}"
    );

    let _back = Backend::start_at(&dead, "back").await;
    eventually("the warning disappears", || async {
        let text = cluster
            .client
            .get(cluster.nodes[0].admin("/readyz"))
            .send()
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        (!text.contains("orders")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn a_check_that_times_out_while_the_node_is_paused_does_not_count() {
    let cluster = Cluster::start_single("").await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let active = json!({"interval": "3s", "timeout": "3s", "unhealthyAfter": 1});
    let service = json!({"endpoints": [{"address": listener.local_addr().unwrap()}],
        "healthCheck": {"active": active}});
    cluster.put(0, "/v1/services/s", &service).await;
    let is_unhealthy = || cluster.nodes[0].log().contains("the endpoint is unhealthy");
    let _first = listener.accept().await.unwrap();
    cluster
        .expect(
            &format!(
                "kill -STOP {0}; sleep 5; kill -CONT {0}",
                cluster.nodes[0].pid()
            ),
            0,
            &[],
        )
        .await;
    let second = listener.accept().await.unwrap();
    cluster.wait_ready(0).await;
    assert!(!is_unhealthy());
    drop(second);
    eventually("a check that fails by itself counts", || async {
        is_unhealthy().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_is_ready_without_the_endpoint_that_fails_its_first_check() {
    let mut cluster = Cluster::start_single("").await;
    let start = async |name: &'static str, status: StatusCode, delay: u64| {
        let check = get(move || async move {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            status
        });
        Backend::serve(
            "127.0.0.1:0",
            Router::new()
                .route("/healthz", check)
                .fallback(move || async move { name }),
        )
        .await
    };
    // In one service the failing check finishes before the passing check, and in the other it
    // finishes later.
    let mut backends = Vec::new();
    for (name, good_delay, bad_delay) in [("early", 150, 0), ("late", 0, 150)] {
        let good = start("good", StatusCode::OK, good_delay).await;
        let bad = start("bad", StatusCode::INTERNAL_SERVER_ERROR, bad_delay).await;
        let endpoints = json!([{"address": good.address}, {"address": bad.address}]);
        let spec = json!({"endpoints": endpoints, "healthCheck": {"active": {"path": "/healthz", "interval": "1h"}}});
        cluster.put(0, &format!("/v1/services/{name}"), &spec).await;
        cluster
            .put(
                0,
                &format!("/v1/routes/{name}"),
                &route(&format!("/{name}"), name),
            )
            .await;
        backends.extend([good, bad]);
    }
    for has_silent_endpoint in [false, true] {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        if has_silent_endpoint {
            let endpoints = json!([{"address": silent.local_addr().unwrap()}]);
            cluster
                .put(
                    0,
                    "/v1/services/silent",
                    &json!({"endpoints": endpoints, "healthCheck": {"active": {"timeout": "10m"}}}),
                )
                .await;
        }
        cluster.nodes[0].stop();
        cluster.nodes[0].start();
        let url = cluster.nodes[0].admin("/readyz");
        eventually("the node is ready", || async {
            cluster
                .client
                .get(&url)
                .send()
                .await
                .ok()?
                .error_for_status()
                .ok()
        })
        .await;
        for path in ["/early", "/late"].repeat(4) {
            let response = cluster
                .client
                .get(cluster.nodes[0].proxy(path))
                .send()
                .await
                .unwrap();
            assert_eq!(response.text().await.unwrap(), "good", "{path}");
        }
    }
}
