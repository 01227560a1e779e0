//! The `limits` workload. While the `traffic` writers run, some clients stay under a rate limit and
//! others exceed it, sending requests to all nodes. [`crate::check::limits`] checks the responses.
//!
//! Each client has at most one request in flight, so that a paused node does not receive an
//! unintended burst when it resumes.

use std::sync::PoisonError;
use std::time::Duration;

use anyhow::Context as _;
use reqwest::{Client, Method, StatusCode};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::TestContext;
use crate::check::limits::{self, FLOOD_BURST, FLOOD_CLIENTS, RATE, Role, SETTLES_WITHIN, Sample};
use crate::cluster::{Cluster, wait_for};
use crate::history::backend_of;
use crate::routes::BACKEND_HEADER;
use crate::test::Verdict;

const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of requests that the polite client sends to one node before it moves to the next.
const STAY: u32 = 40;
/// The daily quota. It is larger than the number of requests that the quota's client can send to a
/// node during the grace period for a restart.
const QUOTA: u32 = 50;

fn name(role: Role) -> &'static str {
    match role {
        Role::Polite => "polite",
        Role::Flood => "flood",
        Role::Spent => "spent",
    }
}

/// Creates a policy and a route for each role, and exhausts the daily quota.
pub(crate) async fn set_up(cluster: &Cluster) -> anyhow::Result<()> {
    for (role, limit) in [
        (Role::Polite, json!({"requests": RATE, "per": "1s"})),
        (
            Role::Flood,
            json!({"requests": RATE, "per": "1s", "burst": FLOOD_BURST}),
        ),
        (
            Role::Spent,
            json!({"requests": 1, "per": "24h", "burst": QUOTA}),
        ),
    ] {
        let name = name(role);
        let route = json!({"hostnames": [name], "policies": [name],
            "rules": [{"backendRefs": [{"name": backend_of(0)}]}]});
        for (kind, spec) in [("policies", json!({"rateLimit": limit})), ("routes", route)] {
            let path = format!("/v1/{kind}/{name}");
            let put = || async {
                cluster
                    .call(1, Method::PUT, &path, &spec)
                    .await
                    .ok()
                    .filter(|(status, _)| *status < 300)
            };
            wait_for(SETUP_TIMEOUT, put)
                .await
                .with_context(|| format!("PUT {path}"))?;
        }
    }
    let client = client()?;
    for node in cluster.members() {
        let drain = || async {
            for _ in 0..=QUOTA {
                if !passes(&client, cluster, node, Role::Spent).await? {
                    return Some(());
                }
            }
            None
        };
        wait_for(SETUP_TIMEOUT, drain)
            .await
            .with_context(|| format!("use up the daily quota at node {node}"))?;
    }
    Ok(())
}

fn client() -> reqwest::Result<Client> {
    crate::http::builder(REQUEST_TIMEOUT, REQUEST_TIMEOUT).build()
}

/// Sends a request. Returns `Some(true)` if it reaches the backend, `Some(false)` if it is rejected
/// with 429, and `None` otherwise.
async fn passes(client: &Client, cluster: &Cluster, node: u32, role: Role) -> Option<bool> {
    let response = client
        .get(format!("http://{}/", cluster.node(node).proxy))
        .header("host", name(role))
        .send()
        .await
        .ok()?;
    let status = response.status();
    let passed = response.headers().contains_key(BACKEND_HEADER);
    // Read the body only so that the connection can be reused.
    let _ = response.bytes().await;
    (passed || status == StatusCode::TOO_MANY_REQUESTS).then_some(passed)
}

/// Starts the clients of all roles.
pub(super) fn start(context: &TestContext, clients: &mut JoinSet<()>) -> anyhow::Result<()> {
    clients.spawn(run(
        context.clone(),
        client()?,
        Role::Polite,
        None,
        RATE * 8 / 10,
    ));
    for node in 1..=context.nodes {
        for _ in 0..FLOOD_CLIENTS {
            clients.spawn(run(
                context.clone(),
                client()?,
                Role::Flood,
                Some(node),
                RATE * 13 / 10 / FLOOD_CLIENTS,
            ));
        }
        clients.spawn(run(context.clone(), client()?, Role::Spent, Some(node), 2));
    }
    Ok(())
}

/// Sends at most `rate` requests per second, either to one node or to each node in turn.
async fn run(context: TestContext, client: Client, role: Role, node: Option<u32>, rate: u32) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut count = 0;
    while !context.stopped() {
        ticks.tick().await;
        let node = node.unwrap_or(1 + count / STAY % context.nodes);
        let Some(passed) = passes(&client, &context.cluster, node, role).await else {
            count += STAY;
            continue;
        };
        count += 1;
        let mut samples = context
            .limits
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        samples.push(Sample {
            role,
            node,
            time: context.recorder.elapsed().as_secs_f64(),
            passed,
        });
    }
}

/// Runs the clients again after healing, so that every test has a fault-free period, and then
/// checks all responses.
pub(crate) async fn conclude(context: &TestContext) -> anyhow::Result<Verdict> {
    let (stopping, stop) = watch::channel(false);
    let mut clients = JoinSet::new();
    start(
        &TestContext {
            stop,
            ..context.clone()
        },
        &mut clients,
    )?;
    tokio::time::sleep(Duration::from_secs_f64(SETTLES_WITHIN)).await;
    stopping.send_replace(true);
    clients.join_all().await;
    Ok(limits::check(
        &context
            .limits
            .lock()
            .unwrap_or_else(PoisonError::into_inner),
        &context.recorder.events(),
        context.nodes,
    ))
}
