//! Steps shared by all workloads: the initial writes, polling of nodes, and the final check of
//! every key.

use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::{Choice, TestContext};
use crate::client::{Client, WriteSpec};
use crate::history::{Kind, Value};
use crate::test::Workload;

/// The client number for the initial writes. Workloads never use this number or the number for the
/// final writes.
const FIRST_WRITER: u32 = 1_000;
const LAST_WRITER: u32 = 2_000;
/// The maximum number of attempts for a write with an idempotency key.
const ATTEMPTS_MAX: u32 = 5;
/// The delay between attempts.
const RETRY_AFTER: Duration = Duration::from_millis(300);
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Writes every key once, in pairs. Returns a description of the first write that fails.
pub(crate) async fn initial_writes(context: &TestContext) -> anyhow::Result<Option<String>> {
    let mut client = context.client()?;
    let mut choice = Choice::new(context.seed, FIRST_WRITER);
    for pair in context.keys().chunks(2) {
        let value = choice.value();
        let write_spec = WriteSpec::blind(pair.iter().map(|&key| (key, value)).collect());
        let (kind, _) = client.write(1, &write_spec).await;
        if kind != Kind::Ok {
            return Ok(Some(format!(
                "the first write of keys {pair:?} ended as {kind:?} before any fault was injected"
            )));
        }
    }
    Ok(None)
}

/// Polls a node's table until the test ends.
pub(super) async fn poll(context: TestContext, mut client: Client, node: u32, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !context.stopped() {
        ticks.tick().await;
        client.poll(node).await;
    }
}

/// Polls a node's status until the test ends.
pub(super) async fn poll_status(context: TestContext, mut client: Client, node: u32) {
    while !context.stopped() {
        tokio::join!(client.status(node), context.pause(STATUS_INTERVAL));
    }
}

/// Sends a write and returns its revision. If the outcome is unknown and the write has an
/// idempotency key, the write is retried at random nodes.
pub(super) async fn write_until_known(
    context: &TestContext,
    client: &mut Client,
    choice: &mut Choice,
    node: u32,
    write_spec: &WriteSpec,
) -> Option<u64> {
    let (mut kind, mut made) = client.write(node, write_spec).await;
    for _ in 1..ATTEMPTS_MAX {
        if kind != Kind::Info || write_spec.idempotency_key.is_none() || context.stopped() {
            break;
        }
        context.pause(RETRY_AFTER).await;
        let node = choice.one_of(&context.cluster.members()).unwrap_or(node);
        (kind, made) = client.write(node, write_spec).await;
    }
    made.map(|made| made.revision)
}

/// Writes and linearizably reads every key at each node of the healed cluster. Returns the
/// failures.
pub(crate) async fn check_each_key(context: &TestContext) -> anyhow::Result<Vec<String>> {
    let mut client = context.client()?;
    let mut choice = Choice::new(context.seed, LAST_WRITER);
    let mut failures = Vec::new();
    for node in context.cluster.members() {
        for pair in context.keys().chunks(2) {
            let value: Value = choice.value();
            let write_specs: Vec<WriteSpec> = match context.workload {
                Workload::Txn => vec![WriteSpec::blind(
                    pair.iter().map(|&key| (key, value)).collect(),
                )],
                _ => pair
                    .iter()
                    .map(|&key| {
                        WriteSpec::blind(vec![(
                            key,
                            if key == pair[0] {
                                value
                            } else {
                                choice.value()
                            },
                        )])
                    })
                    .collect(),
            };
            for write_spec in write_specs {
                let (kind, _) = client.write(node, &write_spec).await;
                if kind != Kind::Ok {
                    failures.push(format!(
                        "a write of {:?} through node {node} ended as {kind:?}",
                        write_spec.writes
                    ));
                }
            }
            let reads: Vec<&[u32]> = if context.workload == Workload::Txn {
                vec![pair]
            } else {
                pair.chunks(1).collect()
            };
            for keys in reads {
                if client.read(node, keys).await.is_none() {
                    failures.push(format!("a read of {keys:?} through node {node} failed"));
                }
            }
        }
        if context.workload == Workload::Set && client.read_all(node).await.is_none() {
            failures.push(format!("a read of all routes through node {node} failed"));
        }
    }
    Ok(failures)
}

/// Polls every node, and requests every key through its proxy. Returns the failures.
pub(crate) async fn check_each_node(context: &TestContext) -> anyhow::Result<Vec<String>> {
    let mut client = context.client()?;
    let mut failures = Vec::new();
    for node in context.cluster.members() {
        if client.poll(node).await.is_none() {
            failures.push(format!("node {node} did not report its table"));
        }
        for key in context.keys() {
            let response = client.proxied(node, key).await;
            if response
                .as_ref()
                .is_none_or(|response| response.status != 200)
            {
                failures.push(format!(
                    "the proxy of node {node} returned {response:?} for key {key}"
                ));
            }
        }
    }
    Ok(failures)
}
