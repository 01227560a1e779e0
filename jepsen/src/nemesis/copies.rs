//! Starts nodes from copies of their data: an older one, or a clone at another address.

use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::act::{Act, FaultError, READY_TIMEOUT};
use super::files::{keep, restore};
use super::processes::victims;
use crate::check::reception::NOT_NAMED;
use crate::cluster::{Node, wait_for};

/// The time within which `status` must name a node that receives no changes (I13).
const NAMING_TIMEOUT: Duration = Duration::from_secs(10);
const READMISSION_TIMEOUT: Duration = Duration::from_secs(20);
/// The time in which a follower acknowledges the writes that it will forget.
const WRITING_TIME: Duration = Duration::from_secs(3);

/// Copies a follower's data, lets it acknowledge more writes, and restarts it from the copy. The leader
/// must demote it, and promote it again.
pub(super) async fn revert(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    act.begin("");
    let cluster = act.cluster();
    let id = act.nodes[0];
    let node = cluster.node(id);
    act.kill(id).await?;
    let kept = keep(&node.data()).await?;
    act.start(id).await?;
    act.hold().await;
    let term =
        || async { cluster.get(cluster.leader().await?, "/v1/cluster").await?["term"].as_u64() };
    let term_before = term().await;
    let leader = cluster.leader().await.filter(|leader| *leader != id);
    let leader = leader.map(|leader| (cluster.node(leader), cluster.node(leader).log_bytes()));
    let was_ready = cluster.get(id, "/readyz/control").await.is_some();
    act.kill(id).await?;
    restore(&kept, &node.data()).await?;
    act.start(id).await?;
    let Some((leader, log_start)) = leader.filter(|_| was_ready && !act.context.is_over()) else {
        return Err(FaultError::Missed(
            "the node may have acknowledged nothing new".to_owned(),
        ));
    };
    act.took_effect("the node has started from the copy");
    act.heal();
    let readmitted = wait_for(READMISSION_TIMEOUT, || async {
        let log = leader.log_after(log_start);
        let (_, after) = log.split_once(&format!("Demote({id})"))?;
        after.contains(&format!("Promote({id})")).then_some(())
    });
    match readmitted.await {
        Some(()) => act.healed("the leader has demoted and promoted the node"),
        None if term().await != term_before => act.healed("there was an election"),
        None => {
            return Err(FaultError::Product(format!(
                "the leader did not demote and promote node {id}, which had started from an old \
                 disk"
            )));
        }
    }
    Ok(())
}

/// Reverts a follower's disk while a minority is down, and restarts all nodes once the leader has
/// reported it. The nodes that lack writes start first. They are a majority, but must elect no leader.
pub(super) async fn revert_and_restart(act: &mut Act<'_>) -> Result<(), FaultError> {
    let cluster = act.cluster();
    let leader = act.leader().await?;
    let mut order = act.shuffled(Some(leader));
    order.push(leader);
    act.claim(order.clone())?;
    let (down, running) = order.split_at(order.len() / 2);
    let (outdated, current) = order.split_at(down.len() + 1);
    let reverted = running[0];
    let data = cluster.node(reverted).data();
    act.begin("");
    act.kill(reverted).await?;
    let kept = keep(&data).await?;
    act.start(reverted).await?;
    act.wait_ready(reverted).await?;
    for &id in down {
        act.kill(id).await?;
    }
    act.hold_for(WRITING_TIME).await;
    act.kill(reverted).await?;
    restore(&kept, &data).await?;
    act.start(reverted).await?;
    let reported = wait_for(NAMING_TIMEOUT, || {
        cluster.names(leader, reverted, "RaftgateOldDisk")
    });
    if reported.await.is_none() {
        for &id in down {
            act.start(id).await?;
        }
        return Err(FaultError::Missed(format!(
            "node {leader} did not report the old disk of node {reverted}"
        )));
    }
    for &id in running {
        act.kill(id).await?;
    }
    for &id in outdated {
        act.start(id).await?;
    }
    act.took_effect(format!(
        "only nodes {outdated:?} run, node {reverted} from an old disk"
    ));
    act.hold().await;
    act.heal();
    for &id in current {
        act.start(id).await?;
    }
    act.healed("");
    cluster
        .wait_following(READY_TIMEOUT)
        .await
        .map_err(FaultError::Product)
}

/// Runs a copy of a follower at other ports. Both the copy and the leader must name it.
pub(super) async fn clone(act: &mut Act<'_>) -> Result<(), FaultError> {
    let victims = victims(act).await?;
    act.claim(victims)?;
    let keeps_original = act.rng.bool();
    act.begin(if keeps_original {
        "next to the original"
    } else {
        "instead of the original"
    });
    let cluster = act.cluster();
    let id = act.nodes[0];
    act.kill(id).await?;
    let data = keep(&cluster.node(id).data()).await?;
    if keeps_original {
        act.start(id).await?;
    }
    let copy = cluster.node(id).copy_with(&data)?;
    copy.start(&cluster.settings.binary, &[], &[]).await?;
    let named = time_until_named(act, &copy).await;
    if let Some(time) = named {
        act.took_effect(format!("both sides named the copy after {time:.1?}"));
        act.hold().await;
        act.heal();
    }
    copy.kill().await?;
    std::fs::remove_dir_all(data).context("remove the clone's data")?;
    if !keeps_original {
        act.start(id).await?;
    }
    named.ok_or_else(|| FaultError::Product(format!("{NOT_NAMED}: a copy of node {id}")))?;
    act.healed("");
    Ok(())
}

async fn time_until_named(act: &Act<'_>, copy: &Node) -> Option<Duration> {
    let cluster = act.cluster();
    let started = Instant::now();
    let named = wait_for(NAMING_TIMEOUT, || async {
        cluster
            .names_at(copy, copy.id, "RaftgateNotReceiving")
            .await?;
        cluster
            .names(cluster.leader().await?, copy.id, "RaftgateSecondAddress")
            .await
    });
    named.await.map(|()| started.elapsed())
}
