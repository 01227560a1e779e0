//! Tests the findings about the usage of quotas, and a health check that needs credentials.

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::harness::{Cluster, eventually};
use crate::impact::{BRISK, Shop};
use crate::verify::expect;

#[tokio::test(flavor = "multi_thread")]
async fn estimates_and_a_renaming_are_reported() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let cluster = &shop.cluster;
    let key = "Zr8sLq2vXw9pKd4nTy7bQm3c";
    cluster
        .put(
            0,
            "/v1/consumers/acme",
            &json!({"apiKeys": [{"name": "a", "key": key}]}),
        )
        .await;
    for name in ["old", "new"] {
        cluster.write(
            &format!("{name}.yaml"),
            &format!(
                "{{kind: Route, name: m, spec: {{hostnames: [m.test], policies: [{name}], rules: \
                 [{{backendRefs: [api]}}]}}}}"
            ),
        );
        cluster
            .put(
                0,
                &format!("/v1/policies/{name}"),
                &json!({"authentication": {"apiKey": {}}, "quota": {"cost": {"tokens": {}}}}),
            )
            .await;
    }
    shop.succeed("apply -f old.yaml").await;
    let request = cluster
        .client
        .post(cluster.nodes[0].proxy("/"))
        .header("host", "m.test")
        .header("x-api-key", key);
    request
        .body(r#"{"background": true}"#)
        .send()
        .await
        .unwrap();
    shop.prints("status", "100% of the usage of policy old is estimated")
        .await;
    expect(
        &shop,
        &[
            ("apply -f new.yaml", 0, "[usage-left"),
            ("delete consumer acme", 0, "[usage-left"),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_health_check_gets_the_credentials_only_with_the_option() {
    let cluster = Cluster::start_single("").await;
    for sends in [false, true] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let credentials = json!({"headers": {"x-key": "secret"}, "forHealthCheck": sends});
        let service = json!({"endpoints": [listener.local_addr().unwrap()], "credentials": credentials,
            "healthCheck": {"active": {"path": "/"}}});
        cluster.put(0, "/v1/services/s", &service).await;
        let head = eventually("a check", || async {
            let mut stream = BufReader::new(listener.accept().await.ok()?.0);
            Some(String::from_utf8_lossy(stream.fill_buf().await.ok()?).into_owned())
                .filter(|head| !head.is_empty())
        })
        .await;
        assert_eq!(head.contains("x-key: secret"), sends, "{head}");
    }
}
