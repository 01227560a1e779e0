//! Restarts in place, with and without the death of one of the two processes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::time::timeout;

use super::Fault;
use super::act::{Act, FaultError, READY_TIMEOUT};
use crate::cluster::wait_for;

/// The longest delay of a kill after the new process has appeared.
const KILL_MS_MAX: u64 = 200;

pub(super) async fn restart(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = super::processes::victims(act).await?;
    act.claim(victims)?;
    let id = act.nodes[0];
    act.wait_ready(id).await?;
    act.begin("raftgate restart");
    let node = act.cluster().node(id);
    let file = node.config();
    let before = processes(&file);
    let kills = act.planned.fault == Fault::KillInPlace;
    let kills_old = act.rng.bool();
    let delay = Duration::from_millis(act.rng.u64(..KILL_MS_MAX));
    let kill = async {
        let new = || async {
            processes(&file)
                .into_iter()
                .find(|pid| !before.contains(pid))
        };
        let new = wait_for(READY_TIMEOUT, new).await.filter(|_| kills)?;
        tokio::time::sleep(delay).await;
        let victim = if kills_old { *before.first()? } else { new };
        kill_process(victim, Signal::KILL).ok()?;
        wait_for(READY_TIMEOUT, || async {
            (!processes(&file).contains(&victim)).then_some(())
        })
        .await
    };
    node.begin_overlap()?;
    let mut command = Command::new(&act.cluster().settings.binary);
    command
        .args(["restart", "--unsupervised", "--config"])
        .arg(&file)
        .kill_on_drop(true);
    let (output, killed) = tokio::join!(timeout(READY_TIMEOUT, command.output()), kill);
    let output = output
        .map_err(|_| FaultError::Product(format!("the restart of node {id} hangs")))?
        .context("raftgate restart")?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .trim()
        .to_owned();
    // A process that has lost the other may be about to end too, so the survivor must be ready.
    let settled = wait_for(READY_TIMEOUT, || async {
        let all = processes(&file);
        let is_old_ending = all == before && output.status.success();
        let is_settled = all.is_empty()
            || all.len() == 1 && !is_old_ending && act.cluster().get(id, "/readyz").await.is_some();
        is_settled.then(|| all.first().copied())
    });
    let survivor = settled
        .await
        .ok_or_else(|| FaultError::Product(format!("node {id} has not settled after: {said}")))?;
    node.end_overlap(survivor).await?;
    if killed.is_none() && !(output.status.success() && survivor.is_some()) {
        return Err(FaultError::Product(format!("node {id}: {said}")));
    }
    act.took_effect(said);
    act.heal();
    if survivor.is_none() {
        act.start(id).await?;
    }
    act.healed("");
    act.hold().await;
    Ok(())
}

/// Returns the living processes that were started with a node's file.
fn processes(file: &Path) -> Vec<Pid> {
    let words = format!("serve\0--config\0{}\0", file.display());
    let of_node = |entry: fs::DirEntry| {
        fs::read_to_string(entry.path().join("cmdline"))
            .ok()?
            .find(&words)?;
        Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)
    };
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(of_node)
        .collect()
}
