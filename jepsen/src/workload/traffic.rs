//! Sends requests at a fixed rate through every member's proxy during every workload, so that each
//! test checks I5, I6 and I7. The `traffic` workload uses a higher rate, and its writers only move
//! routes between backends.
//!
//! The rate does not depend on the responses, so a stalled proxy receives as many requests as a
//! healthy one.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::drive::write_until_known;
use super::{Choice, KEYS, TestContext};
use crate::client::{Client, WriteSpec};
use crate::test::Workload;

/// The interval between requests to one node in the `traffic` workload.
const INTERVAL: Duration = Duration::from_millis(20);
/// The request interval in the other workloads, which need most of the CPU time for their own
/// operations.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between readiness checks of a node that may join.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of requests in flight per node. Further requests are skipped.
const OPEN_MAX: usize = 300;
/// The first client number for senders. It is higher than the numbers of all writers.
const SENDERS: u32 = 500;
/// The percentage of writes that have an idempotency key.
const IDEMPOTENT: u32 = 25;

/// Sends requests to one node's proxy until the test ends, while the node is a member.
pub(super) async fn run(context: TestContext, node: u32) {
    let mut choice = Choice::new(context.seed, SENDERS + node);
    // A node that joins later must serve requests as soon as it reports ready.
    while node > context.nodes
        && !context.stopped()
        && context.cluster.get(node, "/readyz").await.is_none()
    {
        context.pause(POLL_INTERVAL).await;
    }
    let idle: Arc<Mutex<Vec<Client>>> = Arc::default();
    let mut open = JoinSet::new();
    let mut ticks = tokio::time::interval(if context.workload == Workload::Traffic {
        INTERVAL
    } else {
        BACKGROUND_INTERVAL
    });
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while !context.stopped() {
        ticks.tick().await;
        while open.try_join_next().is_some() {}
        let Some(key) = context.existing_key(&mut choice) else {
            continue;
        };
        if open.len() >= OPEN_MAX || !context.cluster.members().contains(&node) {
            continue;
        }
        let rested = idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let Some(mut client) = rested.or_else(|| context.client().ok()) else {
            continue;
        };
        let idle = Arc::clone(&idle);
        open.spawn(async move {
            client.proxied(node, key).await;
            idle.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(client);
        });
    }
    while open.join_next().await.is_some() {}
}

/// Moves routes between backends through random nodes until the test ends.
pub(super) async fn write(context: TestContext, mut client: Client, mut choice: Choice) {
    while !context.stopped() {
        let Some(node) = choice.one_of(&context.cluster.members()) else {
            return;
        };
        move_route(&context, &mut client, &mut choice, node).await;
        context.pause(choice.think() * 3).await;
    }
}

/// Moves routes between backends through one node until the test ends.
///
/// A starting node delays writes until it knows the leader. If all writers chose random nodes, they
/// could all end up waiting there, and the history would show a gap although the other nodes accept
/// writes.
pub(super) async fn write_at(
    context: TestContext,
    mut client: Client,
    mut choice: Choice,
    node: u32,
) {
    while !context.stopped() {
        move_route(&context, &mut client, &mut choice, node).await;
        context.pause(choice.think()).await;
    }
}

async fn move_route(context: &TestContext, client: &mut Client, choice: &mut Choice, node: u32) {
    let mut write_spec = WriteSpec::blind(vec![(choice.key(KEYS), choice.value())]);
    write_spec.idempotency_key = choice.percent(IDEMPOTENT).then(|| choice.idempotency_key());
    write_until_known(context, client, choice, node, &write_spec).await;
}
