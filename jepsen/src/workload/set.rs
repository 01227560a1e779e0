//! The `set` workload, which adds unique routes. At the end, every node must have and serve all
//! acknowledged routes.

use std::time::Duration;

use super::drive::write_until_known;
use super::{Choice, TestContext};
use crate::client::{Client, WriteSpec};

/// The total number of routes, chosen so that they all fit in one admin API page. Each client gets
/// its own share of the routes, so no route is created more than once.
const ROUTES_MAX: u32 = 960;
/// The percentage of operations that read all routes.
const READS: u32 = 8;
const REQUESTS: u32 = 20;
const IDEMPOTENT: u32 = 25;
/// The pause between operations, in addition to the usual think time.
const PAUSE: Duration = Duration::from_millis(250);

/// Adds routes until the test ends or this client has used up its share of the routes.
pub(super) async fn run(context: TestContext, mut client: Client, mut choice: Choice) {
    let clients = context.nodes * super::CLIENTS_PER_NODE;
    let share = ROUTES_MAX / clients;
    let first = choice.client() * share;
    let mut added = 0;
    while !context.stopped() {
        let Some(node) = choice.one_of(&context.cluster.members()) else {
            return;
        };
        if choice.percent(READS) || added == share {
            client.read_all(node).await;
        } else if added > 0 && choice.percent(REQUESTS) {
            let key = first + choice.key(added);
            client.proxied(node, key).await;
        } else {
            let key = first + added;
            added += 1;
            let idempotency_key = choice.percent(IDEMPOTENT).then(|| choice.idempotency_key());
            let write_spec = WriteSpec {
                writes: vec![(key, choice.value())],
                preconditions: vec![(key, 0)],
                idempotency_key,
            };
            if write_until_known(&context, &mut client, &mut choice, node, &write_spec)
                .await
                .is_some()
            {
                context.add(key);
            }
        }
        context.pause(PAUSE + choice.think()).await;
    }
}
