//! Tests Eureka with a mock. The scenario `eureka` has the real server.

use std::ops::Not as _;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::routing::get;
use http::{HeaderMap, Method};
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, eventually};

fn instance(backend: &Backend, overridden: &str) -> Value {
    let port = json!({"$": backend.address.rsplit(':').next(), "@enabled": "true"});
    json!({"hostName": "127.0.0.1", "status": "UP", "overriddenStatus": overridden, "port": port,
        "securePort": {"$": 443, "@enabled": "false"}})
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_follow_statuses_and_outlast_an_empty_registry() {
    let cluster = Cluster::start().await;
    let [one, two] = [Backend::start("one").await, Backend::start("two").await];
    let listed = Arc::new(Mutex::new(Value::Null));
    let list = |applications: Value| {
        *listed.lock().unwrap() = json!({"applications": {"application": applications}})
    };
    let shared = Arc::clone(&listed);
    let respond = async move |headers: HeaderMap| {
        assert_eq!(headers["authorization"], "Basic YTpi");
        shared.lock().unwrap().to_string()
    };
    let server = Backend::serve(
        "127.0.0.1:0",
        Router::new().route("/eureka/v2/apps", get(respond)),
    )
    .await;
    // The first server is not Eureka.
    let addresses = [&one, &server].map(|server| format!("http://{}/eureka/v2/", server.address));
    let spec = json!({"type": "Eureka", "addresses": addresses, "username": "a", "password": "b",
        "routes": {"include": ["ORD*"]}});
    cluster.put(0, "/v1/discoveries/e", &spec).await;
    let page = async || {
        let response = cluster
            .client
            .get(cluster.nodes[1].proxy("/orders"))
            .send()
            .await;
        response.unwrap().text().await.unwrap()
    };
    for (up, out, name) in [(&one, &two, "one"), (&two, &one, "two")] {
        list(
            json!([{"name": "ORDERS", "instance": [instance(up, "UNKNOWN"), instance(out, "OUT_OF_SERVICE")]}]),
        );
        eventually(name, || async { (page().await == name).then_some(()) }).await;
        for _ in 0..6 {
            assert_eq!(page().await, name);
        }
    }
    list(json!([]));
    eventually("the instance is held", || async {
        cluster
            .get(0, "/v1/registries")
            .await?
            .to_string()
            .contains(r#""held":0"#)
            .not()
            .then_some(())
    })
    .await;
    assert_eq!(page().await, "two");

    let mut moved = cluster.get(0, "/v1/discoveries/e").await.unwrap()["spec"].take();
    moved["addresses"] = json!([format!("http://{}", two.address)]);
    let (_, refusal) = cluster
        .call(0, Method::PUT, "/v1/discoveries/e", &moved)
        .await
        .unwrap();
    assert!(
        refusal
            .to_string()
            .contains("cannot keep the stored secret"),
        "{refusal}"
    );
}

/// Each application has a form that has broken another gateway.
#[tokio::test(flavor = "multi_thread")]
async fn unusual_applications_are_served_or_reported() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::start("one").await;
    let port: u16 = backend.address.rsplit(':').next().unwrap().parse().unwrap();
    let cases = [
        ("USER_SERVICE", "status", json!("UP")),
        ("UPPER", "hostName", json!("LOCALHOST")),
        (
            "NESTED",
            "metadata",
            json!({"a": {"b": [null]}, "weight": "heavy"}),
        ),
        ("MANAGED", "metadata", json!({"management.port": "1"})),
        ("UNQUOTED", "port", json!({"$": port, "@enabled": true})),
        ("COM.EXAMPLE", "vipAddress", Value::Null),
        ("PARENT POM", "status", json!("UP")),
        ("DEV/PLANNER", "status", json!("UP")),
        ("RANDOM", "port", json!({"$": 0, "@enabled": "true"})),
    ];
    let applications = cases.clone().map(|(name, field, value)| {
        let mut instance = instance(&backend, "UNKNOWN");
        instance[field] = value;
        json!({"name": name, "instance": instance})
    });
    let list = json!({"applications": {"application": applications}}).to_string();
    let server = Backend::serve(
        "127.0.0.1:0",
        Router::new().route("/eureka/apps", get(list)),
    )
    .await;
    let mut spec = json!({"type": "Eureka", "addresses": [format!("http://{}", server.address)],
        "routes": {"include": ["*"]}});
    cluster.put(0, "/v1/discoveries/e", &spec).await;
    for (name, ..) in &cases[..7] {
        let url = cluster.nodes[0].proxy(&format!("/{}", name.to_lowercase()));
        eventually(name, || async {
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
    }
    for part in ["dev/planner", "without a host or a port"] {
        eventually(part, || async {
            cluster
                .get(0, "/v1/registries")
                .await?
                .to_string()
                .contains(part)
                .then_some(())
        })
        .await;
    }

    spec["addresses"] = json!([format!("http://a:b@{}/eureka/", server.address)]);
    let (_, refusal) = cluster
        .call(0, Method::PUT, "/v1/discoveries/e", &spec)
        .await
        .unwrap();
    assert!(refusal.to_string().contains("credentials"), "{refusal}");
}
