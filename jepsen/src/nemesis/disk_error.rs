//! Makes every write and sync on a disk fail while the process keeps running.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use super::act::{Act, FaultError};
use super::processes::{restart, victims};
use crate::cluster::{Cluster, wait_for};

/// The time limit for a node to report the failure. A node writes many times per second, and a
/// single error is enough to trigger the report.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks of a node whose storage has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Shuts down the file system under a running node. Healing kills the node, remounts the disk and
/// restarts the node.
pub(super) async fn fail(act: &mut Act<'_>) -> Result<(), FaultError> {
    // Pick the leader half of the time, because a leader must also step down.
    let victims = if act.rng.bool() {
        vec![act.leader().await?]
    } else {
        victims(act).await?
    };
    act.claim(victims)?;
    // Wait for readiness, because a process is allowed to exit if its disk fails during startup.
    act.wait_ready(act.nodes[0]).await?;
    act.begin("EXT4_IOC_SHUTDOWN while the process keeps running");
    let cluster = act.cluster();
    let id = act.nodes[0];
    cluster.node(id).disk.switch()?.cut()?;
    let seen = check_failure(act).await;
    // The process must still be running, regardless of what the checks found.
    let seen = act.ended().await.map_or(seen, Err);
    if seen.is_ok() {
        act.heal();
    }
    if cluster.node(id).runs().await {
        act.kill(id).await?;
    }
    cluster.node(id).disk.unmount().await?;
    cluster.node(id).disk.mount().await?;
    restart(act).await?;
    seen?;
    act.healed("ended, mounted again, started");
    Ok(())
}

/// Waits until the node reports a storage failure, and checks that it stays in that state for the
/// duration of the fault.
async fn check_failure(act: &mut Act<'_>) -> Result<(), FaultError> {
    let cluster = act.cluster();
    let id = act.nodes[0];
    if !cluster.node(id).disk.is_dead() {
        return Err(FaultError::Missed(format!(
            "the disk of node {id} still accepts writes"
        )));
    }
    let noticed = wait_for(NOTICE_TIMEOUT, || async {
        match failed_status(cluster, id).await {
            None if !cluster.node(id).runs().await => Some(None),
            failed_status => failed_status.map(Some),
        }
    });
    let Some(first) = noticed.await.flatten() else {
        return Err(FaultError::Product(format!(
            "node {id} did not report a storage failure within {NOTICE_TIMEOUT:?}"
        )));
    };
    act.took_effect(format!(
        "the disk has failed; node {id} reports {:?}",
        first.reason
    ));
    let deadline = tokio::time::Instant::now() + act.planned.length;
    while tokio::time::Instant::now() < deadline && !act.context.is_over() {
        let now = failed_status(cluster, id).await;
        wrong(id, &first, now.as_ref()).map_or(Ok(()), |wrong| Err(FaultError::Product(wrong)))?;
        let (status, body) = cluster
            .call(
                id,
                Method::PUT,
                "/v1/services/of-a-dead-disk",
                &json!({"endpoints": []}),
            )
            .await?;
        if status != 503 || body["outcome"] != "notApplied" {
            return Err(FaultError::Product(format!(
                "node {id} responded to a write with {status} {body} after its storage had failed"
            )));
        }
        let (status, body) = cluster
            .call(id, Method::GET, "/readyz/control", &json!(null))
            .await?;
        if status != 503 || !body.to_string().contains("storage failed") {
            return Err(FaultError::Product(format!(
                "/readyz/control on node {id} returned {status} {body} although its disk has \
                 failed"
            )));
        }
        act.hold_for(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The status of a node whose storage has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FailedStatus {
    reason: String,
    /// The last log index that the node reports.
    last_log_index: Option<u64>,
}

/// Returns the node's status, or `None` if it does not report a storage failure.
async fn failed_status(cluster: &Cluster, id: u32) -> Option<FailedStatus> {
    let status = cluster.get(id, "/v1/cluster?consistency=local").await?;
    let reason = status["storageFailed"].as_str()?.to_owned();
    Some(FailedStatus {
        reason,
        last_log_index: status["lastLogIndex"].as_u64(),
    })
}

/// Returns a violation if the node no longer reports the failure, or if its log has grown since the
/// failure.
fn wrong(id: u32, first: &FailedStatus, now: Option<&FailedStatus>) -> Option<String> {
    let Some(now) = now else {
        return Some(format!(
            "node {id} reported a storage failure but no longer does"
        ));
    };
    if now.last_log_index > first.last_log_index {
        let first = first.last_log_index;
        let now = now.last_log_index;
        return Some(format!(
            "the log of node {id} grew from {first:?} to {now:?} after its storage had failed"
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::kind::Fault;
    use crate::nemesis::rehearsal;

    /// The fault does not touch a node's disk if the node is not ready.
    #[tokio::test]
    async fn fault_begins_only_at_a_ready_node() {
        let directory = tempfile::tempdir().unwrap();
        let unused_address = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let context = rehearsal::context(
            rehearsal::cluster(directory.path(), unused_address).await,
            true,
        );
        // Find a seed that does not target the leader, because this cluster has no leader.
        let seed = (0..)
            .find(|&seed| !fastrand::Rng::with_seed(seed).bool())
            .unwrap();
        let mut act = Act::new(&context, rehearsal::planned(Fault::DiskError, seed));
        let Err(FaultError::Missed(why)) = fail(&mut act).await else {
            panic!("the fault was not skipped")
        };
        assert!(why.starts_with("node 1 was not ready"), "{why}");
        assert_eq!(
            (act.nodes, context.test.recorder.events()),
            (vec![1], Vec::new())
        );
    }

    #[test]
    fn node_with_failed_storage_must_not_advance() {
        let first = FailedStatus {
            reason: "EIO".to_owned(),
            last_log_index: Some(7),
        };
        assert_eq!(wrong(2, &first, Some(&first)), None);
        assert!(wrong(2, &first, None).is_some_and(|wrong| wrong.contains("no longer")));
        let on = FailedStatus {
            last_log_index: Some(8),
            ..first.clone()
        };
        assert!(wrong(2, &first, Some(&on)).is_some_and(|wrong| wrong.contains("grew from")));
    }
}
