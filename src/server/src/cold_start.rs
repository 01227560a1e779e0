//! Decides when a node that has just started may serve its table.
//!
//! The node first attempts a linearizable read, which proves that the table is up to date. That
//! read cannot succeed without a quorum, so after `cold_start_wait` the node serves the committed
//! state on its disk. A slightly stale table is better than none.
//!
//! The state on disk can be far behind, though. A joining node receives the log from its beginning
//! and would return 404 for routes created later. The disk is therefore used only if its state
//! lists this node as a member. A node that belongs to no cluster has no committed state and keeps
//! waiting, and so does an ephemeral node, which has no earlier state.

use std::time::Duration;

use raftgate_model::NodeId;
use raftgate_raft::Node;
use raftgate_raft::store::AppliedState;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// The pause before a failed read is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The longest wait for the addresses of containers, which change if Docker restarts.
const CONTAINERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until the table may be published.
pub(super) async fn wait(
    node: &Node,
    cold_start_wait: Duration,
    containers_settled: CancellationToken,
) {
    if node.is_ephemeral() {
        // A voter sends the keys for secrets before it shows a leader.
        while !node.has_leader() {
            sleep(RETRY_INTERVAL).await;
        }
        node.load_limits().await;
        return up_to_date(node).await;
    }
    let deadline = Instant::now() + cold_start_wait;
    tokio::select! {
        () = up_to_date(node) => info!("recovered: the table is up to date"),
        () = from_disk(node, deadline) => warn!("no quorum yet: serving the committed state from disk"),
    }
    if node.has_leader()
        && timeout(CONTAINERS_TIMEOUT, containers_settled.cancelled())
            .await
            .is_err()
    {
        warn!("serving before the addresses of this machine's containers are confirmed");
    }
}

async fn up_to_date(node: &Node) {
    loop {
        let deadline = Instant::now() + Duration::from_secs(1);
        match timeout_at(deadline, node.read(deadline)).await {
            Ok(Ok(_)) => return,
            Ok(Err(_)) | Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Waits until `deadline` has passed and the applied state lists this node as a member. Never
/// completes for a removed node, because its disk contains neither the removal nor any later
/// change.
async fn from_disk(node: &Node, deadline: Instant) {
    sleep_until(deadline).await;
    if node.status().removed.is_some() {
        warn!(
            "no table: this node was removed from the cluster, so its listeners refuse connections"
        );
        return std::future::pending().await;
    }
    let mut applied = node.applied();
    if !has_member(&applied.borrow(), node.node_id()) {
        info!(
            "no table yet: the listeners refuse connections until this node is a member of a \
             cluster"
        );
    }
    if applied
        .wait_for(|applied| has_member(applied, node.node_id()))
        .await
        .is_err()
    {
        std::future::pending::<()>().await;
    }
}

fn has_member(applied: &AppliedState, id: NodeId) -> bool {
    applied.membership.membership().get_node(&id).is_some()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raftgate_raft::store::{Member, Membership, StoredMembership};

    use super::*;

    #[test]
    fn a_state_from_before_the_node_joined_is_not_served() {
        let members = BTreeMap::from([(1, Member::default()), (2, Member::default())]);
        let membership = Membership::new(vec![[1].into()], members).unwrap();
        let applied = AppliedState {
            membership: StoredMembership::new(None, membership),
            ..AppliedState::default()
        };
        assert!(
            [1, 2].into_iter().all(|id| has_member(&applied, id)),
            "voters and learners"
        );
        assert!(!has_member(&applied, 3));
        assert!(!has_member(&AppliedState::default(), 1));
    }
}
