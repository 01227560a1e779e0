//! Checks the fixture of version 0.7.0. A resource's name says whether it is in the snapshot or in the log.

use reqwest::Method;
use serde_json::{Value, json};

use super::{authorize, check, restore, unpack};
use crate::harness::Cluster;

const PLACES: [&str; 2] = ["snapshot", "log"];

/// Starts a node from the fixture's data or from its backup, and checks what both must have.
async fn open(is_restored: bool) -> Cluster {
    let (mut cluster, expected) = unpack("level-52.tar.gz");
    authorize(&mut cluster);
    if is_restored {
        restore(&cluster);
    }
    check(&mut cluster, &expected).await;
    let table = cluster.get(0, "/v1/table").await.unwrap();
    assert_eq!(table["notCompiled"], json!([]));
    let status = cluster.get(0, "/v1/cluster").await.unwrap();
    assert_eq!(status["featureLevel"], 52, "{status}");
    for place in PLACES {
        let account = cluster.get(0, &format!("/v1/accounts/{place}")).await;
        assert_eq!(account.unwrap()["spec"]["scope"]["hostnames"], json!(["*"]));
        check_requests(&cluster, place, expected["tokens"][place].as_str().unwrap()).await;
    }
    cluster
}

/// Checks that the consumer's signing key and the new conditions of a match apply.
async fn check_requests(cluster: &Cluster, place: &str, token: &str) {
    let client = reqwest::Client::builder().no_proxy();
    let client = client.redirect(reqwest::redirect::Policy::none());
    let client = client.build().unwrap();
    for (method, prefix, model, token, status) in [
        (Method::PUT, "/", "large", token, 301),
        (Method::PUT, "/", "small", token, 302),
        (Method::PATCH, "/", "large", token, 302),
        // The service has no endpoints, so a request that is allowed through gets a 503.
        (Method::PUT, "/signed-", "large", token, 503),
        (Method::PUT, "/signed-", "large", "wrong", 401),
    ] {
        let request = client.request(method, cluster.nodes[0].proxy(&format!("{prefix}{place}")));
        let request = request.body(json!({"model": model}).to_string());
        let response = request.bearer_auth(token).send().await.unwrap();
        assert_eq!(response.status(), status, "{place}");
    }
}

/// Returns the marks of the service with this name.
async fn marks(cluster: &Cluster, service: &str) -> Value {
    let path = format!("/v1/services/{service}/endpoints");
    cluster.get(0, &path).await.unwrap()["marks"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_opens_with_its_marks_silenced_nodes_and_waiting_hosts() {
    let cluster = open(false).await;
    for place in PLACES {
        assert_eq!(marks(&cluster, place).await[0]["owner"], place);
        // The stored records remain until a new check fails, because the issuer's resolver is gone.
        let path = format!("/v1/domains/{place}.example.com");
        let domain = cluster.get(0, &path).await.unwrap();
        assert!(
            domain["found"][0]["value"] == "203.0.113.9" || domain["state"] == "Failed",
            "{domain}"
        );
    }
    let endpoints = json!({"endpoints": [{"service": "log", "address": "127.0.0.1:2"}]});
    let drain = cluster.call(0, Method::POST, "/v1/drains", &endpoints);
    let (_, drain) = drain.await.unwrap();
    assert_eq!(drain["missing"].as_array().unwrap().len(), 2, "{drain}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_with_its_signing_keys_but_without_marks() {
    let cluster = open(true).await;
    for place in PLACES {
        assert_eq!(marks(&cluster, place).await, json!([]));
    }
}
