//! Makes hundreds of changes per second.

use std::time::Instant;

use tokio::task::JoinSet;

use super::act::{Act, FaultError};
use crate::client::WriteSpec;
use crate::history::Kind;
use crate::test::Workload;
use crate::workload::Choice;

const WRITERS: u32 = 12;
/// The lowest client number for storm writers. It is higher than the numbers of all other clients.
const FIRST_NUMBER: u32 = 10_000;
/// The minimum rate of acknowledged changes that counts as a storm.
const CHANGES_PER_SECOND_MIN: f64 = 100.0;

/// Runs many writers without pauses between their writes.
pub(super) async fn swap(act: &mut Act<'_>) -> Result<(), FaultError> {
    let test = &act.context.test;
    let keys = test.keys();
    let together = test.workload == Workload::Txn;
    act.nodes = test.cluster.members();
    act.begin(format!("{WRITERS} writers without pauses"));
    let began = Instant::now();
    let deadline = began + act.planned.length;
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let mut client = test.client()?;
        let number = FIRST_NUMBER + act.rng.u32(..1 << 24);
        let mut choice = Choice::new(act.planned.seed, number);
        let keys = keys.clone();
        let members = act.nodes.clone();
        let context = act.context.clone();
        writers.spawn(async move {
            let mut made = 0u32;
            while Instant::now() < deadline && !context.is_over() {
                let (Some(key), Some(node)) = (choice.one_of(&keys), choice.one_of(&members))
                else {
                    break;
                };
                let value = choice.value();
                let pair = [(key & !1, value), (key | 1, value)];
                let write_spec = WriteSpec::blind(if together {
                    pair.to_vec()
                } else {
                    vec![(key, value)]
                });
                made += u32::from(client.write(node, &write_spec).await.0 == Kind::Ok);
            }
            made
        });
    }
    let made: u32 = writers.join_all().await.into_iter().sum();
    let rate = f64::from(made) / began.elapsed().as_secs_f64();
    if rate < CHANGES_PER_SECOND_MIN {
        return Err(FaultError::Missed(format!(
            "{made} changes, {rate:.0} a second"
        )));
    }
    act.took_effect(format!("{made} changes, {rate:.0} a second"));
    act.heal();
    act.healed("");
    Ok(())
}
