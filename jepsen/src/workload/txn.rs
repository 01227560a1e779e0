//! The `txn` workload. The two routes of a pair are always written together. They are read together
//! through the admin API, and individually through the proxies.

use super::drive::write_until_known;
use super::{Choice, KEYS, TestContext};
use crate::client::{Client, WriteSpec};
use crate::history::Key;

/// The percentage of operations that are reads.
const READS: u32 = 35;
const REQUESTS: u32 = 20;
/// The percentage of writes that are conditional.
const CONDITIONAL: u32 = 50;
const IDEMPOTENT: u32 = 25;

/// Reads and writes pairs until the test ends.
pub(super) async fn run(context: TestContext, mut client: Client, mut choice: Choice) {
    while !context.stopped() {
        let pair = choice.key(KEYS / 2) * 2;
        let keys: [Key; 2] = [pair, pair + 1];
        let Some(node) = choice.one_of(&context.cluster.members()) else {
            return;
        };
        if choice.percent(REQUESTS) {
            let key = choice.one_of(&keys).unwrap_or(pair);
            client.proxied(node, key).await;
        } else if choice.percent(READS * 100 / (100 - REQUESTS)) {
            client.read(node, &keys).await;
        } else {
            let value = choice.value();
            let mut write_spec = WriteSpec::blind(keys.map(|key| (key, value)).to_vec());
            write_spec.idempotency_key =
                choice.percent(IDEMPOTENT).then(|| choice.idempotency_key());
            if choice.percent(CONDITIONAL) {
                let Some(read) = client.read(node, &keys).await else {
                    continue;
                };
                let revision = |item: &Option<(u64, u64)>| item.map_or(0, |(revision, _)| revision);
                write_spec.preconditions = keys
                    .iter()
                    .zip(&read.items)
                    .map(|(key, item)| (*key, revision(item)))
                    .collect();
            }
            write_until_known(&context, &mut client, &mut choice, node, &write_spec).await;
        }
        context.pause(choice.think()).await;
    }
}
