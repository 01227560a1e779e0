//! Disk faults: power cuts and full, frozen or slow disks.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::act::{Act, DEATH_TIMEOUT, FaultError};
use super::confirmation::Confirmation;
use super::kind::Fault;
use super::processes::{restart, victims};
use crate::cluster::{Switch, Throttle, slow_syncs, wait_for};

/// The maximum time between cutting the first and last disk for the cuts to count as a single power
/// cut.
const SPREAD_MAX: Duration = Duration::from_millis(50);
/// How long a fault waits for a write to be in flight.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const SLOW_WRITES_PER_SECOND: (u32, u32) = (5, 40);

/// The maximum number of attempts to cut the power to all disks within `SPREAD_MAX`.
const TRIES: u32 = 3;

/// Cuts the power to one node, a majority or all nodes simultaneously, while writes are in flight.
/// If the cuts were too far apart, records a failed fault and tries again.
pub(super) async fn power_cut(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    for _ in 1..TRIES {
        match cut_and_restart(act).await? {
            None => return Ok(()),
            Some(apart) if act.context.is_over() => return Err(FaultError::Missed(apart)),
            Some(apart) => act.missed(&apart),
        }
    }
    cut_and_restart(act)
        .await?
        .map_or(Ok(()), |apart| Err(FaultError::Missed(apart)))
}

/// Makes one attempt and restarts the nodes. Returns an explanation if the cuts were not
/// simultaneous.
async fn cut_and_restart(act: &mut Act<'_>) -> Result<Option<String>, FaultError> {
    act.begin("EXT4_IOC_SHUTDOWN without flushing the journal");
    let cluster = act.cluster();
    let recorder = &act.context.test.recorder;
    let mut switches = Vec::new();
    for &id in &act.nodes {
        switches.push(cluster.node(id).disk.switch()?);
    }
    let in_flight = wait_for(WRITE_TIMEOUT, || async {
        Some(recorder.writes_in_flight()).filter(|&writes| writes > 0)
    })
    .await;
    let in_flight =
        in_flight.ok_or_else(|| FaultError::Missed("no write was in flight".to_owned()))?;
    let confirmation = if act.planned.fault == Fault::PowerCutAll {
        Some(Confirmation::obtain(act).await?)
    } else {
        None
    };
    let spread = spread(&cut_all(switches)?);
    for &id in &act.nodes {
        act.signal(id, Signal::KILL).await?;
    }
    let mut alive = Vec::new();
    for &id in &act.nodes {
        cluster.node(id).wait(DEATH_TIMEOUT).await?;
        if !cluster.node(id).disk.is_dead() {
            alive.push(id);
        }
    }
    let apart = apart(act.nodes.len(), spread);
    let is_effective = alive.is_empty() && apart.is_none();
    if is_effective {
        act.took_effect(format!(
            "spread {} us, {in_flight} writes in flight; disks dead, processes gone",
            spread.as_micros()
        ));
        act.hold().await;
    }
    for &id in &act.nodes {
        cluster.node(id).disk.unmount().await?;
        cluster.node(id).disk.mount().await?;
    }
    if let Some(confirmation) = confirmation {
        // The nodes must also restart if this check cannot run.
        let broken = confirmation
            .broken(cluster)
            .await
            .unwrap_or_else(|error| vec![format!("{error:#}")]);
        for text in broken {
            act.context
                .note(act.planned.fault, &FaultError::Product(text));
        }
    }
    if is_effective {
        act.heal();
    }
    restart(act).await?;
    if !alive.is_empty() {
        return Err(FaultError::Missed(format!(
            "the disks of nodes {alive:?} still accept writes"
        )));
    }
    if apart.is_none() {
        act.healed("");
    }
    Ok(apart)
}

/// The earliest and latest time at which a disk may have lost power.
type Cut = (Instant, Instant);

/// Cuts the power to all disks simultaneously. Each disk needs its own thread, because a cut waits
/// for pending I/O.
fn cut_all(switches: Vec<Switch>) -> anyhow::Result<Vec<Cut>> {
    let gate = std::sync::Barrier::new(switches.len());
    std::thread::scope(|scope| {
        let cut = |switch: Switch| {
            gate.wait();
            let begin = Instant::now();
            switch.cut().map(|()| (begin, Instant::now()))
        };
        let threads: Vec<_> = switches
            .into_iter()
            .map(|switch| scope.spawn(move || cut(switch)))
            .collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, anyhow::Result<Cut>>| {
            thread
                .join()
                .map_err(|_| anyhow::anyhow!("a power-cut thread panicked"))?
        };
        threads.into_iter().map(join).collect()
    })
}

/// Returns the longest possible time between two cuts. The timestamps are taken by the threads that
/// perform the cuts, because the thread that joins them may be scheduled late.
fn spread(cuts: &[Cut]) -> Duration {
    let first = cuts.iter().map(|(begin, _)| *begin).min();
    let last = cuts.iter().map(|(_, end)| *end).max();
    first
        .zip(last)
        .map_or(Duration::ZERO, |(first, last)| last - first)
}

/// Returns an explanation if the cuts of several nodes were too far apart to count as one.
fn apart(nodes: usize, spread: Duration) -> Option<String> {
    (nodes > 1 && spread > SPREAD_MAX).then(|| {
        format!(
            "the cuts were {} ms apart, more than {} ms",
            spread.as_millis(),
            SPREAD_MAX.as_millis()
        )
    })
}

/// Fills a disk. Healing frees the space and restarts the node.
pub(super) async fn fill(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    act.begin("");
    let cluster = act.cluster();
    let id = act.nodes[0];
    let disk = &cluster.node(id).disk;
    let filled = disk.fill().await;
    if filled.is_ok() {
        act.took_effect("the disk has no free blocks");
        act.hold().await;
        act.heal();
    }
    let failed = cluster
        .get(id, "/v1/cluster")
        .await
        .map(|status| !status["storageFailed"].is_null());
    disk.empty()?;
    filled?;
    // A storage failure lasts until the process restarts.
    act.kill(id).await?;
    act.start(id).await?;
    act.healed(format!(
        "space freed and node restarted; storage failure reported before the restart: {failed:?}"
    ));
    Ok(())
}

/// Freezes disks, so that writes block instead of failing.
pub(super) async fn freeze(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    act.begin("fsfreeze");
    let cluster = act.cluster();
    let mut frozen = Ok(());
    let mut is_frozen = true;
    for &id in &act.nodes {
        let disk = &cluster.node(id).disk;
        frozen = frozen.and(disk.freeze().await);
        is_frozen &= disk.is_frozen().await;
    }
    if is_frozen {
        act.took_effect("the file system is frozen");
        act.hold().await;
        act.heal();
    }
    for &id in &act.nodes {
        frozen = frozen.and(cluster.node(id).disk.thaw().await);
    }
    frozen?;
    if !is_frozen {
        return Err(FaultError::Missed(
            "the file system was not frozen".to_owned(),
        ));
    }
    act.healed("");
    Ok(())
}

/// Limits a node to a few disk writes per second.
pub(super) async fn slow(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    let rate = act
        .rng
        .u32(SLOW_WRITES_PER_SECOND.0..=SLOW_WRITES_PER_SECOND.1);
    act.begin(format!("{rate} writes a second"));
    let throttle = Throttle::limit(act.cluster().node(act.nodes[0]), rate).await?;
    let served = wait_for(WRITE_TIMEOUT, || async {
        Some(throttle.served()).filter(|&served| served > 0)
    })
    .await;
    if served.is_none() {
        return Err(FaultError::Missed("no write was throttled".to_owned()));
    }
    act.took_effect(format!("{rate} writes a second"));
    act.hold().await;
    act.heal();
    let served = throttle.served();
    drop(throttle);
    act.healed(format!("{served} writes completed while throttled"));
    Ok(())
}

/// Delays every sync of every node, including nodes that restart.
pub(super) async fn delay_syncs(act: &mut Act<'_>, millis: usize) -> Result<(), FaultError> {
    let settings = &act.cluster().settings;
    act.nodes = act.cluster().members();
    act.begin("");
    slow_syncs::set_delay(settings, millis)?;
    let delayed = wait_for(WRITE_TIMEOUT, || async {
        (slow_syncs::count(settings) > 0).then_some(())
    })
    .await;
    if delayed.is_some() {
        act.took_effect(format!("each sync takes {millis} ms longer"));
        act.hold().await;
        act.heal();
    }
    slow_syncs::set_delay(settings, 0)?;
    delayed.ok_or_else(|| FaultError::Missed("no sync was delayed".to_owned()))?;
    act.healed(format!(
        "{} syncs were delayed",
        slow_syncs::count(settings)
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_that_are_too_far_apart_are_not_one() {
        let start = Instant::now();
        let cut = |begin, end| {
            (
                start + Duration::from_millis(begin),
                start + Duration::from_millis(end),
            )
        };
        for (cuts, apart_ms) in [
            (vec![cut(0, 3), cut(1, 50), cut(2, 9)], None),
            (vec![cut(0, 3), cut(48, 51)], Some(51)),
            // One thread started late, after the others had finished.
            (vec![cut(70, 75), cut(0, 1), cut(0, 1)], Some(75)),
            // A single cut is valid however long it takes.
            (vec![cut(0, 400)], None),
        ] {
            let expected =
                apart_ms.map(|ms: u64| format!("the cuts were {ms} ms apart, more than 50 ms"));
            assert_eq!(apart(cuts.len(), spread(&cuts)), expected);
        }
    }
}
