//! The demo's check. It verifies that all three nodes serve a change sent to any of them, and that
//! they all use a backend that registers itself.

use std::time::Duration;

use anyhow::Context;
use raftgate_api::{Registration, RegistrationResult, WriteResult};
use raftgate_identity::tls::ClientFiles;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::backend::Backend;
use super::nodes::{Node, Nodes};
use super::screen::Screen;
use crate::client::{self, Client};
use crate::output::print::{BAD, GOOD, STRONG, or_dash, styled};

/// The time for one step, which allows for an overloaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The relevant parts of a proxy's response.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProxyResponse {
    status: u16,
    revision: Option<u64>,
    path: Option<String>,
}

/// Sends one change to each node, and queries all three proxies before and after each change.
/// Returns true if every response was correct.
pub(super) async fn run(
    screen: &Screen,
    nodes: &Nodes,
    [backend, registering]: [&Backend; 2],
) -> anyhow::Result<bool> {
    let http = client::builder(&ClientFiles::default())?
        .timeout(TIMEOUT)
        .build()?;
    let service = json!({"endpoints": [{"address": backend.address.to_string()}]});
    let first = nodes.node(0).client()?;
    first
        .write(Method::PUT, "/v1/services/echo?wait=live", &service)
        .await
        .context("cannot create the service")?;
    screen.say(format!(
        "\n{}",
        styled(
            STRONG,
            "Sending one change to each node and checking the responses of all three proxies:"
        )
    ));
    let mut all_passed = true;
    for node in nodes.iter() {
        all_passed &= change(screen, &http, nodes, node).await?;
    }
    all_passed &= register(screen, &http, nodes, registering).await?;
    let verdict = if all_passed {
        styled(GOOD, "every change is served by all three nodes")
    } else {
        styled(BAD, "a change is missing")
    };
    screen.say(format!("  {verdict}"));
    Ok(all_passed)
}

/// Sends a new route to `node`, and returns true if all proxies start serving it.
async fn change(
    screen: &Screen,
    http: &reqwest::Client,
    nodes: &Nodes,
    node: &Node,
) -> anyhow::Result<bool> {
    let path = format!("/from-node-{}", node.id);
    let before = query_proxies(http, nodes, &path).await?;
    let was_absent = before.iter().all(|response| response.status == 404);
    let started = Instant::now();
    let written = put_route(&node.client()?, node.id, &path)
        .await
        .with_context(|| format!("cannot apply the change through node {}", node.id))?;
    let took = started.elapsed();
    let revision = written.revision.0;
    let live = written.live == Some(true);
    let after = query_proxies(http, nodes, &path).await?;
    let is_correct = |response: &ProxyResponse| {
        response.status == 200
            && response.revision == Some(revision)
            && response.path.as_deref() == Some(path.as_str())
    };
    let cells: Vec<String> = after
        .iter()
        .zip(nodes.iter())
        .map(|(response, at)| cell(response, at, is_correct(response)))
        .collect();
    let spent = format!("live everywhere in {:.1} ms", took.as_secs_f64() * 1000.0);
    screen.say(format!(
        "  PUT {path} at node {}: revision {revision}, {spent}   {}",
        node.id,
        cells.join("  ")
    ));
    Ok(was_absent && live && after.iter().all(is_correct))
}

/// Registers the backend at the second node, and returns true if all proxies start using it.
async fn register(
    screen: &Screen,
    http: &reqwest::Client,
    nodes: &Nodes,
    backend: &Backend,
) -> anyhow::Result<bool> {
    let node = nodes.node(1);
    let path = "/registered";
    let client = node.client()?;
    client
        .write(
            Method::PUT,
            "/v1/services/registered",
            &json!({"endpoints": []}),
        )
        .await?;
    let rule =
        json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "registered"}]});
    client
        .write(
            Method::PUT,
            "/v1/routes/registered?wait=live",
            &json!({"rules": [rule]}),
        )
        .await?;
    let registration = Registration {
        address: backend.address.to_string(),
        ttl: Some("24h".to_owned()),
        ..Registration::default()
    };
    let deadline = Instant::now() + TIMEOUT;
    let mut started = Instant::now();
    // A new cluster may need a moment to enable all features that its version supports.
    while let Err(error) = client
        .change::<RegistrationResult>(
            Method::PUT,
            "/v1/services/registered/endpoints/backend",
            &registration,
        )
        .await
    {
        anyhow::ensure!(
            Instant::now() < deadline,
            "registering the backend at node {}: {error}",
            node.id
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
        started = Instant::now();
    }
    let mut are_served = false;
    while !are_served && Instant::now() < deadline {
        are_served = query_proxies(http, nodes, path)
            .await?
            .iter()
            .all(|response| response.status == 200);
    }
    let took = started.elapsed().as_secs_f64() * 1000.0;
    let (style, mark) = if are_served {
        (GOOD, "ok")
    } else {
        (BAD, "MISSING")
    };
    screen.say(format!(
        "  a backend that registers itself at node {}: used by all proxies after {took:.1} ms {}",
        node.id,
        styled(style, mark)
    ));
    Ok(are_served)
}

async fn put_route(client: &Client, id: u64, path: &str) -> anyhow::Result<WriteResult> {
    let spec = json!({"rules": [{
        "matches": [{"path": {"type": "PathPrefix", "value": path}}],
        "backendRefs": [{"name": "echo"}],
    }]});
    Ok(client
        .write(
            Method::PUT,
            &format!("/v1/routes/from-node-{id}?wait=live"),
            &spec,
        )
        .await?)
}

fn cell(response: &ProxyResponse, at: &Node, is_right: bool) -> String {
    let revision = or_dash(response.revision);
    let (style, mark) = if is_right {
        (GOOD, "ok")
    } else {
        (BAD, "WRONG")
    };
    format!(
        "proxy {}: {} rev {revision} {}",
        at.id,
        response.status,
        styled(style, mark)
    )
}

async fn query_proxies(
    http: &reqwest::Client,
    nodes: &Nodes,
    path: &str,
) -> anyhow::Result<Vec<ProxyResponse>> {
    let mut responses = Vec::new();
    for node in nodes.iter() {
        let url = format!("http://{}{path}", node.proxy);
        let response = http
            .get(&url)
            .send()
            .await
            .with_context(|| format!("GET {url}"))?;
        let revision = response
            .headers()
            .get("raftgate-revision")
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let status = response.status().as_u16();
        let body: Value = response.json().await.unwrap_or(Value::Null);
        responses.push(ProxyResponse {
            status,
            revision,
            path: body.get("path").and_then(Value::as_str).map(str::to_owned),
        });
    }
    Ok(responses)
}
