//! Process faults: kills, pauses and graceful restarts.

use std::path::Path;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::act::{Act, FaultError, READY_TIMEOUT};
use super::kind::Fault;
use crate::cluster::wait_for;
use crate::node_downtime::Down;

/// The time limit for a graceful stop. The gateway drains for at most 30 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);
/// How long to wait for a write to be in flight before killing a node.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for observing the effect of a signal from outside the process.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum and maximum length of a repeated pause, and of the time between two.
const PAUSE_MS: (u64, u64) = (80, 500);
const RUN_MS: (u64, u64) = (200, 1500);

/// Chooses the nodes that a fault affects.
pub(super) async fn victims(act: &mut Act<'_>) -> Result<Vec<u32>, FaultError> {
    Ok(match act.planned.fault {
        Fault::KillLeader
        | Fault::RestartLeader
        | Fault::PauseLeader
        | Fault::KillLeaderOnce
        | Fault::HungDiskLeader => vec![act.leader().await?],
        Fault::KillFollower
        | Fault::PauseFollower
        | Fault::OldDisk
        | Fault::Clone
        | Fault::HungDiskFollower => {
            let leader = act.leader().await?;
            act.shuffled(Some(leader)).into_iter().take(1).collect()
        }
        Fault::KillMajority
        | Fault::PauseMajority
        | Fault::PowerCutMajority
        | Fault::HungDiskMajority => act.majority(),
        Fault::KillAll | Fault::PowerCutAll => act.cluster().members(),
        _ => act.shuffled(None).into_iter().take(1).collect(),
    })
}

/// Kills nodes with SIGKILL, and restarts them after the planned duration.
pub(super) async fn kill(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    act.begin("SIGKILL");
    let cluster = act.cluster();
    for &id in &act.nodes {
        act.signal(id, Signal::KILL).await?;
    }
    for &id in &act.nodes {
        cluster.node(id).wait(STOP_TIMEOUT).await?;
        refuses_connections(act, id).await?;
    }
    act.took_effect("processes gone, connections refused");
    act.hold().await;
    act.heal();
    restart(act).await?;
    act.healed("");
    Ok(())
}

/// Starts all affected nodes, and then waits until they respond.
pub(super) async fn restart(act: &Act<'_>) -> Result<(), FaultError> {
    for &id in &act.nodes {
        act.cluster().start(id).await?;
    }
    for &id in &act.nodes {
        act.wait_alive(id).await?;
    }
    Ok(())
}

/// Kills the leader while writes are in flight, and restarts it before the other nodes notice.
pub(super) async fn restart_leader(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    act.begin("SIGKILL while writes are in flight, followed by an immediate restart");
    let cluster = act.cluster();
    let id = act.nodes[0];
    let recorder = &act.context.test.recorder;
    let in_flight = wait_for(WRITE_TIMEOUT, || async {
        Some(recorder.writes_in_flight()).filter(|&writes| writes > 0)
    })
    .await;
    let in_flight =
        in_flight.ok_or_else(|| FaultError::Missed("no write was in flight".to_owned()))?;
    act.kill(id).await?;
    let gone = Instant::now();
    cluster.start(id).await?;
    act.wait_alive(id).await?;
    act.took_effect(format!(
        "{in_flight} writes in flight; the node responded again after {} ms",
        gone.elapsed().as_millis()
    ));
    act.heal();
    act.healed("");
    act.hold().await;
    Ok(())
}

async fn refuses_connections(act: &Act<'_>, id: u32) -> Result<(), FaultError> {
    let address = act.cluster().node(id).admin;
    match timeout(SIGNAL_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Err(_)) => Ok(()),
        _ => Err(FaultError::Missed(format!(
            "the address {address} of node {id} still accepts connections"
        ))),
    }
}

/// Pauses nodes with SIGSTOP, and resumes them after the planned duration.
pub(super) async fn pause(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    act.begin("SIGSTOP");
    let cluster = act.cluster();
    for &id in &act.nodes {
        act.signal(id, Signal::STOP).await?;
    }
    let stopped = wait_for(SIGNAL_TIMEOUT, || async {
        for &id in &act.nodes {
            if !cluster.node(id).is_stopped().await {
                return None;
            }
        }
        Some(())
    });
    let stopped = stopped.await;
    if stopped.is_some() {
        act.took_effect("processes stopped");
        act.hold().await;
        act.heal();
    }
    for &id in &act.nodes {
        cluster.node(id).signal(Signal::CONT).await?;
    }
    if stopped.is_none() {
        return Err(FaultError::Missed("the processes did not stop".to_owned()));
    }
    act.healed("");
    Ok(())
}

/// Pauses every node repeatedly and independently until the fault phase ends.
pub(super) async fn pause_repeatedly(act: &mut Act<'_>) -> Result<(), FaultError> {
    act.nodes = act.cluster().members();
    act.begin("SIGSTOP");
    if !pause_for(act, act.nodes[0], PAUSE_MS.1).await {
        return Err(FaultError::Missed("the process did not stop".to_owned()));
    }
    act.took_effect("the first process stopped");
    let shared = &*act;
    let pause_node = |id: u32| async move {
        let mut rng = Rng::with_seed(shared.planned.seed ^ u64::from(id));
        let mut pauses = 0;
        while !shared.context.is_over() {
            let running = Duration::from_millis(rng.u64(RUN_MS.0..=RUN_MS.1));
            shared.hold_for(running).await;
            pauses += u32::from(pause_for(shared, id, rng.u64(PAUSE_MS.0..=PAUSE_MS.1)).await);
        }
        pauses
    };
    let pauses = join_all(act.nodes.clone().into_iter().map(pause_node)).await;
    act.heal();
    act.healed(format!("pauses per node: {pauses:?}"));
    Ok(())
}

/// Returns true if the process was seen to stop. Another fault may kill it at any time.
async fn pause_for(act: &Act<'_>, id: u32, millis: u64) -> bool {
    let node = act.cluster().node(id);
    let _ = node.signal(Signal::STOP).await;
    act.hold_for(Duration::from_millis(millis)).await;
    let was_stopped = node.is_stopped().await;
    let _ = node.signal(Signal::CONT).await;
    was_stopped
}

/// Restarts each node in turn with SIGTERM, and waits for each to be ready before restarting the
/// next.
pub(super) async fn rolling_restart(act: &mut Act<'_>) -> Result<(), FaultError> {
    let order = act.shuffled(None);
    act.claim(order)?;
    act.begin("SIGTERM to one node at a time");
    let downtimes = restart_one_by_one(act, &act.cluster().settings.binary).await?;
    act.took_effect(downtimes);
    act.heal();
    act.healed("");
    Ok(())
}

/// Performs a rolling restart onto another build, and later a second rolling restart back to the
/// original build.
pub(super) async fn rolling_upgrade(act: &mut Act<'_>) -> Result<(), FaultError> {
    let settings = &act.cluster().settings;
    let other = settings
        .other_binary
        .as_deref()
        .ok_or_else(|| FaultError::NotInjectable("there is no other build".to_owned()))?;
    let order = act.shuffled(None);
    act.claim(order)?;
    act.begin("SIGTERM to one node at a time, each restarted with another build");
    let downtimes = restart_one_by_one(act, other).await?;
    one_table(act).await?;
    act.took_effect(downtimes);
    act.hold().await;
    act.heal();
    let downtimes = restart_one_by_one(act, &settings.binary).await?;
    one_table(act).await?;
    act.healed(downtimes);
    Ok(())
}

/// Waits until all members have served the same revision and digest.
async fn one_table(act: &Act<'_>) -> Result<(), FaultError> {
    act.cluster()
        .wait_following(READY_TIMEOUT)
        .await
        .map_err(FaultError::Product)
}

/// Restarts each affected node with `program`. Returns a description of each node's downtime.
async fn restart_one_by_one(act: &Act<'_>, program: &Path) -> Result<String, FaultError> {
    let cluster = act.cluster();
    let recorder = &act.context.test.recorder;
    let now = || u64::try_from(recorder.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut downtimes = Vec::new();
    for id in act.nodes.clone() {
        let began = Instant::now();
        let begin = now();
        act.signal(id, Signal::TERM).await?;
        let code = cluster.node(id).wait(STOP_TIMEOUT).await;
        let stopped = began.elapsed();
        match code {
            Ok(Some(0)) => {}
            Ok(code) => {
                return Err(FaultError::Product(format!(
                    "node {id} exited with {code:?} after SIGTERM"
                )));
            }
            Err(error) => {
                act.kill(id).await?;
                act.start(id).await?;
                return Err(FaultError::Product(format!("SIGTERM: {error:#}")));
            }
        }
        cluster.start_program(id, program, &[]).await?;
        act.wait_alive(id).await?;
        if let Some(running) = cluster.node(id).program().await
            && running != program
        {
            return Err(FaultError::Missed(format!(
                "node {id} runs {}",
                running.display()
            )));
        }
        let ready = wait_for(READY_TIMEOUT, || cluster.get(id, "/readyz/control")).await;
        if ready.is_none() {
            return Err(FaultError::Product(format!(
                "node {id} was not ready within {READY_TIMEOUT:?} of its restart"
            )));
        }
        downtimes.push(format!(
            "{}, stopped after {} ms",
            Down {
                node: id,
                begin,
                end: now()
            },
            stopped.as_millis()
        ));
        act.hold_for(act.planned.length / 3).await;
    }
    Ok(downtimes.join("; "))
}
