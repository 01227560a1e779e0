//! Connects the node to the controller runner.

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use raftgate_model::{Command, State};
use tokio::sync::watch;
use tokio::time::Instant;

use super::node::Node;
use crate::controller::{self, ProposalFailure, Replica, Reports, Role};

/// Runs the lease controller until the node stops. Every node runs it, because every node accepts
/// renewals ([`Node::renew_endpoint`]).
pub(super) async fn run_leases(node: Node) {
    let shared = node.shared();
    let runner = controller::run(node, &shared.leases);
    shared.core.stopping.run_until_cancelled(runner).await;
}

impl Replica for Node {
    fn role(&self) -> Role {
        *self.shared().attached.role.borrow()
    }

    fn role_changed(&self, role: Role) -> BoxFuture<'_, ()> {
        let mut roles = self.shared().attached.role.subscribe();
        // The wait cannot fail, because `self` keeps the sender alive.
        Box::pin(async move { drop(roles.wait_for(|new| *new != role).await) })
    }

    fn term(&self) -> Option<u64> {
        Some(
            self.shared()
                .core
                .raft()?
                .metrics()
                .borrow_watched()
                .current_term,
        )
    }

    fn states(&self) -> watch::Receiver<State> {
        Node::states(self)
    }

    fn commit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ProposalFailure>> {
        Box::pin(async move {
            let now = Instant::now();
            self.propose(command, now + self.stretched(deadline - now))
                .await?;
            Ok(())
        })
    }

    fn wait_status_live(&self, version: u64, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move { drop(self.wait_status_served(version, deadline).await) })
    }

    fn reports(&self) -> &Reports {
        &self.reports
    }
}
