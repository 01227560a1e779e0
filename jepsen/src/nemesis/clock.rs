//! Makes wall clocks jump. A node reads its offset from a file through libfaketime.

use std::time::Duration;

use anyhow::Context as _;

use super::act::{Act, FaultError};
use super::processes::victims;
use crate::cluster::{Cluster, wait_for};
use crate::{http, routes};

const DAY: i64 = 86_400;
const JUMP_SECONDS: [i64; 5] = [60, 3600, 40 * DAY, 365 * DAY, 365 * DAY];
const IDLE_SECONDS: i64 = 7200;
/// The writes between one with an idempotency key and its retry.
const LATER_WRITES: usize = 12;
/// The maximum age of a node's table while writes are running.
const TOLERANCE_SECONDS: i64 = 5;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Moves a node's clock forward or back by up to a year, and later resets it.
pub(super) async fn jump(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    let size = JUMP_SECONDS[act.rng.usize(..JUMP_SECONDS.len())];
    let seconds = if act.rng.bool() { size } else { -size };
    act.begin(format!("{seconds:+} s"));
    let cluster = act.cluster();
    let id = act.nodes[0];
    set(cluster, id, seconds)?;
    let seen = shows(cluster, id, seconds).await;
    let is_named = wait_for(TIMEOUT, || cluster.names(id, id, "RaftgateClockSkew")).await;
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
    if is_named.is_none() {
        return Err(FaultError::Product(format!(
            "the status of node {id} did not report that its clock was off by {seconds:+} s"
        )));
    }
    act.healed("");
    Ok(())
}

/// Moves all clocks ahead, and checks that a new idempotency key outlasts the writes that follow.
///
/// The writes change nothing, because the history must explain every revision.
pub(super) async fn skip_hours(act: &mut Act<'_>) -> Result<(), FaultError> {
    let cluster = act.cluster();
    let id = act.leader().await?;
    let file = std::fs::read_to_string(cluster.node(id).directory.join("clock"));
    let before: i64 = file
        .context("read the clock's file")?
        .trim()
        .parse()
        .context("an offset")?;
    let seconds = before + IDLE_SECONDS;
    act.begin(format!("{seconds:+} s"));
    for node in &cluster.nodes {
        set(cluster, node.id, seconds)?;
    }
    let key = format!("idle-{seconds}");
    let services: Vec<_> = routes::services().collect();
    let first = rewrite(cluster, id, &services[0], Some(&key)).await;
    if first != Some(200) || !shows(cluster, id, seconds).await {
        return Err(FaultError::Missed(
            "the first write failed, or the clocks did not change".to_owned(),
        ));
    }
    act.took_effect(format!("the table timestamps are offset by {seconds:+} s"));
    for _ in 0..LATER_WRITES {
        rewrite(cluster, id, &services[0], None).await;
    }
    act.hold().await;
    act.heal();
    // Another request with a remembered key is refused.
    if rewrite(cluster, id, &services[1], Some(&key)).await == Some(200) {
        return Err(FaultError::Product(
            "an idempotency key was forgotten within seconds (I9)".to_owned(),
        ));
    }
    act.healed("the key is still remembered");
    Ok(())
}

/// Writes a service as it is, and returns the response's status.
async fn rewrite(cluster: &Cluster, id: u32, service: &str, key: Option<&str>) -> Option<u16> {
    let path = format!("/v1/services/{service}");
    let stored = cluster.get(id, &path).await?;
    let url = format!("http://{}{path}", cluster.node(id).admin);
    let client = http::builder(TIMEOUT, TIMEOUT).build().ok()?;
    let mut request = client.put(url).json(&stored["spec"]);
    if let Some(key) = key {
        request = request.header("idempotency-key", key);
    }
    Some(request.send().await.ok()?.status().as_u16())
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
