//! The `quotas` workload. While the `traffic` writers run, each node serves its own consumer.
//!
//! A total must not exceed the requests that may have reached a backend. It may lack only those that a node served
//! shortly before it stopped responding.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use reqwest::{Client, Method};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::TestContext;
use crate::cluster::wait_for;
use crate::history::backend_of;
use crate::routes::BACKEND_HEADER;

const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);
/// The time whose counts a crash may lose, and in which all reports arrive.
const REPORT_TIME: Duration = Duration::from_secs(10);

/// The possible totals of each node's consumer.
pub(crate) type QuotaLog = BTreeMap<u32, RangeInclusive<u64>>;

pub(super) fn start(context: &TestContext, clients: &mut JoinSet<()>) -> anyhow::Result<()> {
    for node in 1..=context.nodes {
        clients.spawn(run(
            context.clone(),
            crate::http::builder(TIMEOUT, TIMEOUT).build()?,
            node,
        ));
    }
    Ok(())
}

async fn run(context: TestContext, http: Client, node: u32) {
    let key = format!("Zr8sLq2vXw9pKd4nTy7b{node}");
    let items = [
        (
            "Consumer",
            format!("at-{node}"),
            json!({"apiKeys": [{"name": "a", "key": key}]}),
        ),
        (
            "Policy",
            "metered".to_owned(),
            json!({"authentication": {"apiKey": {}}, "quota": {}}),
        ),
        (
            "Route",
            "metered".to_owned(),
            json!({"hostnames": ["metered"], "policies": ["metered"],
                "rules": [{"backendRefs": [{"name": backend_of(0)}]}]}),
        ),
    ];
    let body = json!({"operations": items.map(|(kind, name,
        spec)| json!({"op": "put", "kind": kind, "name": name, "spec": spec}))});
    let write = || async {
        context
            .cluster
            .call(node, Method::POST, "/v1/transactions", &body)
            .await
            .ok()
            .filter(|(status, _)| *status < 300)
    };
    if wait_for(TIMEOUT, write).await.is_none() {
        return;
    }
    let url = format!("http://{}/", context.cluster.node(node).proxy);
    let mut certain: Vec<Instant> = Vec::new();
    let mut possible = 0;
    while !context.stopped() {
        match http
            .get(&url)
            .header("host", "metered")
            .header("x-api-key", &key)
            .send()
            .await
        {
            Ok(response) => {
                certain.extend(
                    response
                        .headers()
                        .contains_key(BACKEND_HEADER)
                        .then(Instant::now),
                );
                possible += u64::from(!response.status().is_client_error());
                // The body is read only so that the connection can be reused.
                let _ = response.bytes().await;
            }
            Err(error) => {
                certain.retain(|at| at.elapsed() > REPORT_TIME);
                possible += u64::from(!error.is_connect());
            }
        }
        context.pause(PAUSE).await;
    }
    context
        .quotas
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .insert(node, certain.len() as u64..=possible);
}

/// Returns the violations, after the clients have stopped and the cluster has healed.
pub(crate) async fn conclude(context: &TestContext) -> Vec<String> {
    tokio::time::sleep(REPORT_TIME).await;
    let log = context
        .quotas
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone();
    let mut wrong = Vec::new();
    for node in 1..=context.nodes {
        let page = context
            .cluster
            .call(
                node,
                Method::GET,
                &format!("/v1/usage?caller=at-{node}"),
                &Value::Null,
            )
            .await
            .map(|(_, page)| page)
            .unwrap_or_default();
        let total: u64 = page["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|item| item["used"].as_u64())
            .sum();
        let expected = log.get(&node);
        if total == 0 || expected.is_none_or(|range| !range.contains(&total)) {
            wrong.push(format!(
                "the consumer of node {node} has a total of {total}, but its requests allow \
                 {expected:?}"
            ));
        }
    }
    wrong
}
