//! Tests the commands that change routes, on nodes with a Kubernetes-like environment.

use std::fs;

use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, Node, eventually};

/// The variables that Kubernetes sets in each container if Services named `raftgate` and
/// `raftgate-admin` exist.
const SERVICE_LINKS: [(&str, &str); 9] = [
    ("RAFTGATE_SERVICE_HOST", "10.0.0.11"),
    ("RAFTGATE_SERVICE_PORT", "9081"),
    ("RAFTGATE_SERVICE_PORT_ADMIN", "9081"),
    ("RAFTGATE_PORT", "tcp://10.0.0.11:9081"),
    ("RAFTGATE_PORT_9081_TCP", "tcp://10.0.0.11:9081"),
    ("RAFTGATE_PORT_9081_TCP_PROTO", "tcp"),
    ("RAFTGATE_PORT_9081_TCP_PORT", "9081"),
    ("RAFTGATE_PORT_9081_TCP_ADDR", "10.0.0.11"),
    ("RAFTGATE_ADMIN_PORT", "tcp://10.0.0.12:9081"),
];

/// Starts three nodes with [`SERVICE_LINKS`] and waits for a leader.
async fn start() -> Cluster {
    let mut cluster = Cluster::prepare();
    for node in &mut cluster.nodes {
        node.environment = SERVICE_LINKS
            .iter()
            .map(|(name, value)| (*name, value.into()))
            .collect();
        node.start();
    }
    for index in 0..3 {
        cluster.wait_ready(index).await;
    }
    cluster
}

async fn succeeds(cluster: &Cluster, arguments: &str) -> String {
    let (code, text) = cluster.command(0, arguments).await;
    assert_eq!(code, Some(0), "{arguments}: {text}");
    text
}

async fn spec(cluster: &Cluster, path: &str) -> Value {
    cluster
        .get(0, path)
        .await
        .unwrap_or_else(|| panic!("{path} does not exist"))["spec"]
        .clone()
}

/// Waits until `node` responds to a host and path with the expected status and body.
async fn serves(
    cluster: &Cluster,
    node: &Node,
    host: &str,
    path: &str,
    expected: (StatusCode, &str),
) {
    eventually(&format!("{host}{path} is {expected:?}"), || async {
        let response = cluster
            .client
            .get(node.proxy(path))
            .header("host", host)
            .send()
            .await
            .ok()?;
        let status = response.status();
        let text = response.text().await.ok()?;
        (status == expected.0 && (text == expected.1 || !status.is_success())).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn route_set_changes_only_the_given_fields() {
    let cluster = start().await;
    let java = Backend::start("java").await;
    let py = Backend::start("py").await;
    succeeds(
        &cluster,
        &format!(
            "route set orders --host shop.test --path /orders --to {}",
            java.address
        ),
    )
    .await;
    cluster.put(0, "/v1/services/py", &py.service()).await;
    let text = succeeds(&cluster, "route set orders --to py").await;
    assert!(
        text.contains("path: /orders (unchanged)") && text.contains("service: orders -> py"),
        "{text}"
    );
    for node in &cluster.nodes {
        serves(
            &cluster,
            node,
            "shop.test",
            "/orders/1",
            (StatusCode::OK, "py"),
        )
        .await;
        serves(
            &cluster,
            node,
            "shop.test",
            "/users",
            (StatusCode::NOT_FOUND, ""),
        )
        .await;
        serves(
            &cluster,
            node,
            "other.test",
            "/orders/1",
            (StatusCode::NOT_FOUND, ""),
        )
        .await;
    }

    // Passing an address replaces the service's endpoints but keeps its other settings.
    cluster
        .put(
            0,
            "/v1/services/orders",
            &json!({"endpoints": [{"address": java.address}], "connectTimeout": "3s"}),
        )
        .await;
    succeeds(
        &cluster,
        &format!("route set orders --to {} --any-host --wait", py.address),
    )
    .await;
    assert_eq!(
        spec(&cluster, "/v1/services/orders").await,
        json!({"endpoints": [{"address": py.address}], "connectTimeout": "3s"})
    );
    serves(
        &cluster,
        &cluster.nodes[1],
        "other.test",
        "/orders/1",
        (StatusCode::OK, "py"),
    )
    .await;

    for (arguments, code, words) in [
        ("route set orders", 2, "--to"),
        (
            "route set new --path /new",
            1,
            "route new does not exist; to create it, pass --to",
        ),
    ] {
        let (found, text) = cluster.command(0, arguments).await;
        assert!(
            found == Some(code) && text.contains(words),
            "{arguments}: {found:?} {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_of_two_gateways_are_bound_to_their_listeners() {
    let cluster = start().await;
    let route = |name: &str, gateway: &str, year: u16| {
        format!(
            "---\napiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata:\n  name: \
             {name}\n  creationTimestamp: \"{year}-01-01T00:00:00Z\"\nspec:\n  parentRefs: \
             [{{name: {gateway}}}]\n  rules:\n  - backendRefs: [{{name: {name}, port: 80}}]\n"
        )
    };
    let file = cluster.path().join("routes.yaml");
    fs::write(
        &file,
        route("admin", "internal", 2023) + &route("shop", "external", 2024),
    )
    .unwrap();
    let apply = format!("apply -f {}", file.display());
    let (code, text) = cluster.command(0, &apply).await;
    assert!(
        code == Some(1) && text.contains("--gateway default/internal=LISTENER"),
        "{code:?} {text}"
    );
    assert_eq!(
        cluster.get(0, "/v1/routes").await.unwrap()["items"],
        json!([])
    );
    let (code, text) = cluster
        .command(0, &format!("{apply} --gateway internl=private"))
        .await;
    assert!(
        code == Some(1) && text.contains("--gateway selects none of [\"internal\"]"),
        "{code:?} {text}"
    );
    succeeds(
        &cluster,
        &format!("{apply} --gateway internal=private --gateway external=public"),
    )
    .await;
    assert_eq!(
        spec(&cluster, "/v1/routes/admin").await["listeners"],
        json!(["private"])
    );
    assert_eq!(
        spec(&cluster, "/v1/routes/shop").await["listeners"],
        json!(["public"])
    );

    // If two routes match the same requests, the older one must win, as in Kubernetes.
    let old = route("z-old", "external", 2023);
    let young = route("a-new", "external", 2026);
    let apply = format!("{apply} --gateway external=other");
    // The error names the oldest route first, because routes must be applied in that order.
    fs::write(
        &file,
        format!("{young}{}{old}", route("m-middle", "external", 2025)),
    )
    .unwrap();
    let (_, text) = cluster.command(0, &apply).await;
    let first = text
        .lines()
        .find(|line| line.contains("match the same requests"))
        .unwrap();
    assert!(first.contains("default/z-old (created 2023"), "{text}");
    fs::write(&file, format!("{young}{old}")).unwrap();
    let (code, text) = cluster.command(0, &apply).await;
    assert!(
        code == Some(1) && text.contains("apply -f - --gateway external=other`"),
        "{code:?} {text}"
    );
    let first = cluster.path().join("first.yaml");
    fs::write(&first, old).unwrap();
    succeeds(
        &cluster,
        &format!("apply -f {} --gateway external=other", first.display()),
    )
    .await;
    let text = succeeds(&cluster, &apply).await;
    assert!(!text.contains("created 20"), "{text}");
}
