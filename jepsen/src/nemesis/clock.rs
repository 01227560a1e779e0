//! Makes a node's wall clock jump. The node reads its offset from a file through libfaketime.

use std::time::Duration;

use anyhow::Context as _;

use super::act::{Act, FaultError};
use super::processes::victims;
use crate::cluster::{Cluster, wait_for};

const JUMP_SECONDS: (i64, i64) = (60, 3600);
/// The maximum age of a node's table while writes are running.
const TOLERANCE_SECONDS: i64 = 5;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Moves a node's clock forward or back by up to an hour, and later resets it.
pub(super) async fn jump(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    let seconds =
        act.rng.i64(JUMP_SECONDS.0..=JUMP_SECONDS.1) * if act.rng.bool() { 1 } else { -1 };
    act.begin(format!("{seconds:+} s"));
    let cluster = act.cluster();
    let id = act.nodes[0];
    set(cluster, id, seconds)?;
    let seen = shows(cluster, id, seconds).await;
    if seen {
        act.took_effect(format!(
            "the node's table timestamps are offset by {seconds:+} s"
        ));
        act.hold().await;
        act.heal();
    }
    set(cluster, id, 0)?;
    if !seen {
        return Err(FaultError::Missed(
            "the node's table timestamps did not change".to_owned(),
        ));
    }
    if !shows(cluster, id, 0).await {
        return Err(FaultError::Missed(
            "the node's table timestamps are still offset".to_owned(),
        ));
    }
    act.healed("");
    Ok(())
}

fn set(cluster: &Cluster, id: u32, seconds: i64) -> anyhow::Result<()> {
    let directory = &cluster.node(id).directory;
    // Replace the file atomically, because a half-written offset would cause another jump.
    let new = directory.join("clock.new");
    std::fs::write(&new, format!("{seconds:+}\n"))?;
    std::fs::rename(new, directory.join("clock")).context("set the clock's file")
}

/// Waits until the node's table timestamps are offset by `seconds`. Returns false on timeout.
async fn shows(cluster: &Cluster, id: u32, seconds: i64) -> bool {
    let near = |offset: i64| (offset - seconds).abs() <= TOLERANCE_SECONDS;
    wait_for(TIMEOUT, || async {
        cluster
            .clock_offset(id)
            .await
            .filter(|&offset| near(offset))
    })
    .await
    .is_some()
}
