//! Work that only the leader does, and the one runner that starts and cancels it.
//!
//! ```text
//! Replica::role -> run -> Controller::run(Leadership) -> write_* (with the term)         -> log
//!                                                     -> report (by controller name)     -> Reports
//! ```
//!
//! To add such work, implement [`Controller`], and put its [`task`] into the server's list.
//! Nothing in `raft` changes. [`leases`] is the smallest example, and `discovery`
//! also works without a leader.
//!
//! This module knows Raft only through [`Replica`]. It is therefore in a layer below `raft`, which
//! lets every Raft node run [`leases`] by itself. A controller that needs the network or the
//! routing table is a module in a higher layer, and `server` starts it.
//!
//! Cancellation is not instant, so two nodes may briefly run the same controller. The term in each
//! write protects the replicated state, but it does not protect an external system.

mod leadership;
pub(crate) mod leases;
mod reports;
mod runner;
mod session_key;
#[cfg(test)]
mod tests;

use std::error::Error;

use futures_util::future::BoxFuture;
use raftgate_model::{Command, State};
use tokio::sync::watch;
use tokio::time::Instant;

pub use leadership::{Leadership, WriteError};
pub use reports::Reports;
pub use runner::{run, task};
pub use session_key::SessionKey;

/// Work that one node does on behalf of the cluster.
///
/// The runner cancels a method by dropping its future, so the future must own the tasks that it
/// spawns. A method that returns is not called again until the node's [`Role`] changes.
#[expect(async_fn_in_trait, reason = "controllers stay on one thread")]
pub trait Controller {
    /// The name under which the controller's report is stored. It must be unique.
    const NAME: &'static str;

    /// Starts when this node becomes the leader, and is cancelled when the node loses the term or
    /// the quorum. If the quorum recovers, it may start again in the same term.
    async fn run(&self, leader: Leadership);

    /// Starts when this node knows of no leader with a quorum, and is cancelled when there is one.
    /// This includes startup and every election. Does nothing by default.
    async fn run_without_leader(&self) {}
}

/// A node's relation to the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// This node is the leader and has a quorum.
    Leader {
        /// The term in which it was elected.
        term: u64,
    },
    /// Another node is the leader and has a quorum.
    Follower,
    /// This node knows of no leader with a quorum.
    #[default]
    Leaderless,
}

/// The reason why a proposal is not known to be committed.
pub type ProposalFailure = Box<dyn Error + Send + Sync>;

/// The parts of a Raft node that the runner needs.
pub trait Replica: Send + Sync + 'static {
    /// Returns the node's current role.
    fn role(&self) -> Role;

    /// Waits until the node's role is not `role`.
    fn role_changed(&self, role: Role) -> BoxFuture<'_, ()>;

    /// Returns the latest term that the node has seen, or `None` if Raft is not running.
    fn term(&self) -> Option<u64>;

    /// Subscribes to the node's state.
    fn states(&self) -> watch::Receiver<State>;

    /// Proposes `command` and waits until it is committed or `deadline` passes.
    fn commit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ProposalFailure>>;

    /// Waits until every responsive member serves `version` of the status documents.
    fn wait_status_live(&self, version: u64, deadline: Instant) -> BoxFuture<'_, ()>;

    /// Returns the reports of the node's controllers.
    fn reports(&self) -> &Reports;
}
