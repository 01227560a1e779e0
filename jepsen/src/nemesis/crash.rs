//! Crashes a node at named points in the middle of an operation.
//!
//! The program must be built with the `crash-points` feature. The fault restarts a node with one
//! crash point armed, drives the node to that point, waits for it to exit, and starts it again with
//! no points armed. Points are used in rotation, so a long enough test covers them all.

use std::path::Path;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use super::act::{Act, DEATH_TIMEOUT, FaultError};
use super::splits::{fill_log, isolate, without};
use crate::cluster::{Cluster, wait_for};

/// The time limit for reaching a crash point.
const TIMEOUT: Duration = Duration::from_secs(8);
/// A frequently reached crash point is passed a random number of times before it triggers. That
/// number is below this limit.
const PASSES_MAX: u32 = 20;
/// How long an isolated leader accepts writes that will later be truncated.
const CUT_OFF: Duration = Duration::from_millis(1_200);
const SETTLED: Duration = Duration::from_millis(500);
const LOST_TRIES: u32 = 3;
const LOST_WRITES: u32 = 10;
const LOST_WRITE: Duration = Duration::from_millis(30);
const FILLS: u32 = 3;
const CRASH_POLL: Duration = Duration::from_millis(100);
/// A message that is logged at startup only if the program was built with crash points.
const BUILT: &str = "built with crash points";

/// The activity that makes a node reach a crash point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trigger {
    /// Normal client traffic.
    Work,
    /// A leader change.
    Vote,
    /// Log growth until a snapshot is due.
    Grow,
    /// The installation of a snapshot from another node.
    Install,
    /// Writes to an isolated leader.
    Truncate,
    /// A membership change.
    Members,
}

const POINTS: [(&str, Trigger); 23] = [
    ("vote-begun", Trigger::Vote),
    ("append-queued", Trigger::Work),
    ("snapshot-written", Trigger::Grow),
    ("append-applied", Trigger::Work),
    ("install-begun", Trigger::Install),
    ("append-synced", Trigger::Work),
    ("truncate-marked", Trigger::Truncate),
    ("append-marked", Trigger::Work),
    ("vote-once", Trigger::Vote),
    ("committed-queued", Trigger::Work),
    ("purge-noted", Trigger::Grow),
    ("apply-begun", Trigger::Work),
    ("install-kept", Trigger::Install),
    ("apply-published", Trigger::Work),
    ("truncate-half", Trigger::Truncate),
    ("table-built", Trigger::Work),
    ("snapshot-renamed", Trigger::Grow),
    ("table-published", Trigger::Work),
    ("vote-synced", Trigger::Vote),
    ("forward-begun", Trigger::Work),
    ("purge-half", Trigger::Grow),
    ("forward-answered", Trigger::Work),
    ("members-joint", Trigger::Members),
];

/// Returns an explanation if `program` was built without crash points. This is detected by
/// searching the executable for the startup message.
pub(super) fn refusal(program: &Path) -> Option<String> {
    // An unreadable program is reported later, when it fails to start.
    let bytes = std::fs::read(program).ok()?;
    let has_points = bytes
        .windows(BUILT.len())
        .any(|window| window == BUILT.as_bytes());
    (!has_points).then(|| {
        let program = program.display();
        format!(
            "{program} was built without crash points: cargo build --features crash-points \
             --target-dir target/crash-points, and --binary target/crash-points/debug/raftgate"
        )
    })
}

/// Restarts a node with the next point armed, waits until it crashes there, and starts it again.
pub(super) async fn crash(act: &mut Act<'_>) -> Result<(), FaultError> {
    let leader = act.leader().await?;
    let victim = act.shuffled(Some(leader))[0];
    act.claim(vec![victim])?;
    let (point, trigger) = POINTS[act.context.next_crash() % POINTS.len()];
    act.begin(point);
    if trigger == Trigger::Install {
        fall_behind(act, victim).await?;
    }
    act.kill(victim).await?;
    let later = if trigger == Trigger::Work {
        act.rng.u32(..PASSES_MAX)
    } else {
        0
    };
    let action = if later == 0 {
        "return".to_owned()
    } else {
        format!("{later}*off->return")
    };
    let cluster = act.cluster();
    let log_start = cluster.node(victim).log_bytes();
    cluster
        .start_armed(victim, &format!("{point}={action}"))
        .await?;
    let passed = pass(act, victim, trigger).await;
    let ended = wait_for(TIMEOUT, || async {
        (!cluster.node(victim).runs().await).then_some(())
    })
    .await
    .is_some();
    let log = cluster.node(victim).log_after(log_start);
    if ended {
        cluster.node(victim).wait(DEATH_TIMEOUT).await?;
    } else {
        act.kill(victim).await?;
    }
    let at_point = log.contains(&format!("crash point {point}"));
    if at_point {
        act.took_effect(format!("crashed at {point} after passing it {later} times"));
        act.hold().await;
        act.heal();
    }
    let words = cluster.node(victim).log_tail();
    act.start(victim).await?;
    if !log.contains(BUILT) {
        return Err(FaultError::NotInjectable(
            "this program was built without crash points".to_owned(),
        ));
    }
    if ended && !at_point {
        return Err(FaultError::Ended(format!(
            "node {victim} exited unexpectedly instead of crashing at {point}: {words}"
        )));
    }
    passed?;
    if !at_point {
        return Err(FaultError::Missed(format!(
            "{point} was not reached within {TIMEOUT:?}"
        )));
    }
    act.healed("");
    Ok(())
}

/// Drives the node to its crash point. A failed step means that the point is not reached.
async fn pass(act: &mut Act<'_>, victim: u32, trigger: Trigger) -> Result<(), FaultError> {
    let cluster = act.cluster();
    let up = wait_for(TIMEOUT, || async {
        let is_ready = cluster.get(victim, "/readyz/control").await.is_some();
        (is_ready || !cluster.node(victim).runs().await).then_some(())
    });
    up.await.ok_or_else(|| {
        FaultError::Missed(format!("node {victim} was not ready within {TIMEOUT:?}"))
    })?;
    match trigger {
        Trigger::Work | Trigger::Install => Ok(()),
        Trigger::Vote => {
            let others = act.shuffled(Some(victim));
            lead(act, others[0]).await?;
            lead(act, others[1]).await
        }
        Trigger::Grow => grow(act, victim).await,
        Trigger::Truncate => {
            for _ in 0..LOST_TRIES {
                lead(act, victim).await?;
                // A new leader rejects writes until it has heard from a quorum.
                act.hold_for(SETTLED).await;
                // Write while the node is being isolated, so that some entries exist only in its
                // log.
                let (token, ()) =
                    tokio::join!(isolate(cluster, victim), write_uncommitted(cluster, victim));
                act.hold_for(CUT_OFF).await;
                cluster.network.restore(token?).await?;
                if wait_for(SETTLED, || async {
                    (!cluster.node(victim).runs().await).then_some(())
                })
                .await
                .is_some()
                {
                    break;
                }
            }
            Ok(())
        }
        Trigger::Members => {
            let target = act.shuffled(Some(victim))[0];
            lead(act, target).await?;
            for role in ["learner", "voter"] {
                let other = act
                    .shuffled(Some(target))
                    .into_iter()
                    .find(|&id| id != victim)
                    .unwrap_or(victim);
                let path = format!("/v1/cluster/members/{other}");
                // Ignore errors, because the response may depend on the node that crashes.
                let _ = act
                    .cluster()
                    .call(target, Method::PATCH, &path, &json!({"role": role}))
                    .await;
            }
            Ok(())
        }
    }
}

/// Fills the log until the node crashes, or until its current entries have been purged.
async fn grow(act: &Act<'_>, victim: u32) -> Result<(), FaultError> {
    let cluster = act.cluster();
    let others = without(&cluster.members(), &[victim]);
    let fill = async {
        for _ in (0..FILLS).take_while(|_| !act.context.is_over()) {
            fill_log(cluster, victim, &others).await?;
        }
        Ok(())
    };
    let crash = async {
        while cluster.node(victim).runs().await {
            tokio::time::sleep(CRASH_POLL).await;
        }
    };
    // The others purge one snapshot after the crash, which can take longer than a fill may.
    tokio::select! {
        filled = fill => if cluster.node(victim).runs().await { filled } else { Ok(()) },
        () = crash => Ok(()),
    }
}

async fn write_uncommitted(cluster: &Cluster, id: u32) {
    let nothing = json!({"endpoints": []});
    for number in 0..LOST_WRITES {
        let path = format!("/v1/services/of-a-lost-leader-{number}");
        let _ =
            tokio::time::timeout(LOST_WRITE, cluster.call(id, Method::PUT, &path, &nothing)).await;
    }
}

/// Transfers leadership to a node, unless it is already the leader.
async fn lead(act: &Act<'_>, id: u32) -> Result<(), FaultError> {
    let cluster = act.cluster();
    let led = wait_for(TIMEOUT, || async {
        let leader = cluster.leader().await?;
        if leader == id {
            return Some(());
        }
        let _ = cluster
            .call(
                leader,
                Method::POST,
                "/v1/cluster/leader",
                &json!({"id": id}),
            )
            .await;
        // A node that has crashed at its point cannot become the leader.
        (!cluster.node(id).runs().await).then_some(())
    });
    led.await.ok_or_else(|| {
        FaultError::Missed(format!(
            "node {id} did not become the leader within {TIMEOUT:?}"
        ))
    })
}

/// Isolates the node until the other nodes have purged the log entries that it is missing.
async fn fall_behind(act: &Act<'_>, victim: u32) -> Result<(), FaultError> {
    let cluster = act.cluster();
    let others = without(&cluster.members(), &[victim]);
    let token = isolate(cluster, victim).await?;
    let purged = fill_log(cluster, victim, &others).await;
    cluster.network.restore(token).await?;
    purged.map(drop)
}
