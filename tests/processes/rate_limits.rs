//! Tests a rate limit that is shared by three nodes.

use reqwest::Method;
use serde_json::json;

use crate::harness::{Backend, Cluster, eventually, route};

pub(crate) async fn wait_for_verdict(cluster: &Cluster, index: usize, verdict: &str) {
    let explain = format!(
        "explain {} --source-address 127.0.0.1",
        cluster.nodes[index].proxy("/")
    );
    eventually(verdict, || async {
        cluster
            .command(index, &explain)
            .await
            .1
            .contains(verdict)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_is_cluster_wide_and_persists_across_a_restart() {
    let mut cluster = Cluster::start().await;
    let backend = Backend::start("in").await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster
        .put(
            0,
            "/v1/policies/daily",
            &json!({"listeners": ["*"], "rateLimit": {"requests": 30, "per": "24h"}}),
        )
        .await;
    let revision = cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    let client = cluster.client.clone();
    let get = async |url: String| client.get(url).send().await.unwrap();
    for (index, left) in [(0, 30), (1, 20), (2, 10)] {
        let verdict = format!("{left} of 30 left for address 127.0.0.1");
        for node in 0..3 {
            wait_for_verdict(&cluster, node, &verdict).await;
        }
        cluster.nodes[index].kill();
        cluster.nodes[index].start();
        cluster.wait_ready(index).await;
        wait_for_verdict(&cluster, index, &verdict).await;
        for _ in 0..10 {
            assert_eq!(get(cluster.nodes[index].proxy("/")).await.status(), 200);
        }
        let metrics = get(cluster.nodes[index].admin("/metrics"))
            .await
            .text()
            .await
            .unwrap();
        for (name, value) in [
            ("keys", 1),
            ("remaining_min", left - 10),
            ("exhausted_keys", i32::from(left == 10)),
        ] {
            assert!(
                metrics.contains(&format!(
                    "raftgate_rate_limit_{name}{{policy=\"daily\"}} {value}\n"
                )),
                "{name}: {metrics}"
            );
        }
    }
    for index in 0..3 {
        wait_for_verdict(&cluster, index, "no requests left for address 127.0.0.1").await;
        assert_eq!(get(cluster.nodes[index].proxy("/")).await.status(), 429);
    }

    // Keying the limit on a path parameter that the route does not have triggers a warning.
    cluster
        .put(
            0,
            "/v1/policies/tenants",
            &json!({"rateLimit": {"requests": 1, "per": "1s", "by": ["capture:tenant"]}}),
        )
        .await;
    for (path, warns) in [("/t/{id}", true), ("/t/{tenant}", false)] {
        let rule = json!({"matches": [{"path": {"type": "PathTemplate", "value": path}}],
            "backendRefs": [{"name": "s"}]});
        let spec = json!({"policies": ["tenants"], "rules": [rule]});
        let (_, response) = cluster
            .call(0, Method::PUT, "/v1/routes/t", &spec)
            .await
            .unwrap();
        assert_eq!(
            response.to_string().contains("counts by capture:tenant"),
            warns,
            "{response}"
        );
    }
}
