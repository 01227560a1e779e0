//! The `register` workload: conditional writes, blind writes and linearizable reads of single
//! routes, at random nodes.

use std::collections::BTreeMap;

use super::drive::write_until_known;
use super::{Choice, KEYS, TestContext};
use crate::client::{Client, WriteSpec};
use crate::history::Key;

/// The percentage of operations that are reads.
const READS: u32 = 45;
/// The percentage of writes that are conditional.
const CONDITIONAL: u32 = 60;
const IDEMPOTENT: u32 = 25;

/// Reads and writes until the test ends.
pub(super) async fn run(context: TestContext, mut client: Client, mut choice: Choice) {
    // The last revision that this client saw for each key.
    let mut revisions: BTreeMap<Key, u64> = BTreeMap::new();
    while !context.stopped() {
        let key = choice.key(KEYS);
        let members = context.cluster.members();
        let Some(node) = choice.one_of(&members) else {
            return;
        };
        if choice.percent(READS) {
            if let Some(read) = client.read(node, &[key]).await {
                revisions.insert(key, read.items[0].map_or(0, |(revision, _)| revision));
            }
        } else {
            let write_spec = write_spec(&mut choice, key, revisions.get(&key).copied());
            if let Some(revision) =
                write_until_known(&context, &mut client, &mut choice, node, &write_spec).await
            {
                revisions.insert(key, revision);
            }
        }
        context.pause(choice.think()).await;
    }
}

fn write_spec(choice: &mut Choice, key: Key, known: Option<u64>) -> WriteSpec {
    let conditional = choice.percent(CONDITIONAL);
    let idempotency_key = choice.percent(IDEMPOTENT).then(|| choice.idempotency_key());
    let preconditions = known
        .filter(|_| conditional)
        .map(|revision| (key, revision))
        .into_iter()
        .collect();
    WriteSpec {
        writes: vec![(key, choice.value())],
        preconditions,
        idempotency_key,
    }
}
