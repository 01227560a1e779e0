//! Swaps the peer addresses of two nodes, as seen from a third node.

use std::time::Duration;

use super::act::{Act, FaultError};
use crate::cluster::{Cluster, Direction, wait_for};

/// How long packets are rejected with a TCP reset. This spans many heartbeats, so all existing
/// connections are closed.
const RESET_TIME: Duration = Duration::from_millis(1500);
/// The time limit for a refusal to appear in the metrics. A node contacts its peers many times per
/// second, even if they refuse its messages.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The counter of messages that arrived at the wrong node.
const REFUSED: &str = "raftgate_raft_peer_refusals_total{reason=\"receiver\"}";

/// Sends each of two nodes the messages meant for the other. Both nodes must refuse and count these
/// messages, and nothing else may change.
pub(super) async fn swap(act: &mut Act<'_>) -> Result<(), FaultError> {
    let cluster = act.cluster();
    // Redirect the leader's messages, because the leader sends the most messages.
    let sender = act.leader().await?;
    let targets: Vec<u32> = act.shuffled(Some(sender)).into_iter().take(2).collect();
    let &[one, other] = targets.as_slice() else {
        return Err(FaultError::Missed("fewer than three members".to_owned()));
    };
    act.nodes = vec![sender, one, other];
    act.begin(format!(
        "the peer addresses of nodes {one} and {other} are swapped for node {sender}"
    ));
    let clusters = ids(cluster, &act.nodes).await;
    let before = refusals(cluster, &targets).await;
    cluster
        .network
        .direct(sender, (one, other), Direction::Reset)
        .await?;
    act.hold_for(RESET_TIME).await;
    cluster
        .network
        .direct(sender, (one, other), Direction::Swapped)
        .await?;
    let refused = wait_for(REFUSAL_TIMEOUT, || async {
        Some(refusals(cluster, &targets).await).filter(|now| all_grew(&before, now))
    });
    let refused = refused.await;
    if let Some(now) = &refused {
        act.took_effect(format!(
            "nodes {targets:?} refused messages meant for each other; refusal counts: {before:?} \
             before, {now:?} now"
        ));
        act.hold().await;
        act.heal();
    }
    cluster
        .network
        .direct(sender, (one, other), Direction::Reset)
        .await?;
    tokio::time::sleep(RESET_TIME).await;
    cluster
        .network
        .direct(sender, (one, other), Direction::Right)
        .await?;
    if refused.is_none() {
        return Err(FaultError::Missed(format!(
            "nodes {targets:?} did not count any new refusals: {before:?}"
        )));
    }
    let after = ids(cluster, &act.nodes).await;
    if after != clusters {
        return Err(FaultError::Product(format!(
            "cluster ids and members changed from {clusters:?} to {after:?} after the addresses \
             were swapped"
        )));
    }
    act.healed("the addresses are restored; cluster ids and members are unchanged");
    Ok(())
}

async fn refusals(cluster: &Cluster, nodes: &[u32]) -> Vec<f64> {
    let mut counts = Vec::new();
    for &id in nodes {
        // A labelled counter does not exist until its first increment.
        counts.push(cluster.metric(id, REFUSED).await.unwrap_or(0.0));
    }
    counts
}

/// Returns true if every count has increased.
fn all_grew(before: &[f64], now: &[f64]) -> bool {
    before.len() == now.len() && before.iter().zip(now).all(|(before, now)| now > before)
}

/// Describes each node's cluster ID, members and peer addresses. The values are empty for a node
/// that does not respond.
async fn ids(cluster: &Cluster, nodes: &[u32]) -> Vec<String> {
    let mut known = Vec::new();
    for &id in nodes {
        let status = wait_for(REFUSAL_TIMEOUT, || cluster.get(id, "/v1/cluster"))
            .await
            .unwrap_or_default();
        let members = status["members"].as_array().into_iter().flatten();
        let members: Vec<String> = members
            .map(|member| {
                format!(
                    "{} {} {}",
                    member["id"], member["role"], member["peerAddress"]
                )
            })
            .collect();
        known.push(format!(
            "node {id} of {}: {}",
            status["clusterId"],
            members.join(", ")
        ));
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_nodes_must_count_a_refusal() {
        assert!(all_grew(&[0.0, 3.0], &[1.0, 4.0]));
        assert!(!all_grew(&[0.0, 3.0], &[1.0, 3.0]));
        assert!(!all_grew(&[0.0, 3.0], &[1.0]));
    }
}
