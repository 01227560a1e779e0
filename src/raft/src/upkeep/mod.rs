//! Maintains the cluster without an operator. [`enrolment`] admits invited machines, [`voters`] keeps
//! the number of voters, [`authority`] distributes the CA's key, and [`rotation`] replaces that key.
//!
//! The replicated state of these modules is in [`raftgate_model::upkeep`], and contains no secret.
//! The CA's modules are in this crate because they use the peer connections and the members' reports.

pub(crate) mod authority;
pub(crate) mod enrolment;
mod plan;
pub(crate) mod rotation;
pub(crate) mod voters;

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use raftgate_model::{Command, CommandBody, NodeId, State, StatusChanges};
use tokio::time::Instant;

pub use self::rotation::{RotationProgress, RotationStep};

use crate::attached::Attached;
use crate::error::MemberError;
use crate::health::troubles::TroubleKind;
use crate::node::Node;
use crate::node_core::Core;
use crate::proposals;
use crate::shared::Shared;

/// An automatic action, as the audit log records it.
#[derive(Debug, Default)]
pub struct Event {
    /// The action, such as `enrol`.
    pub action: &'static str,
    /// The members and invitations that the action concerns, such as `Node/3`.
    pub subjects: Vec<String>,
    /// The address of the machine that requested the action.
    pub address: Option<String>,
    /// The reason why the action was refused.
    pub refusal: Option<String>,
}

/// The services that a Raft node needs from the program that runs it.
pub trait Host: Debug + Send + Sync {
    /// Returns the node's `zone`.
    fn zone(&self) -> Option<String>;
    /// Returns the program's own problems with their details, so that all members can report them.
    fn troubles(&self) -> Vec<(TroubleKind, String)>;
    /// Writes a line to the audit log.
    fn audit(&self, event: Event);
}

impl Node {
    /// Connects the node to its process. Later calls have no effect.
    pub fn set_host(&self, host: Box<dyn Host>) {
        let _ = self.shared().attached.host.set(host);
    }
}

impl Core {
    pub(crate) fn state(&self) -> State {
        self.states.borrow().clone()
    }

    /// Returns the IDs of the members that are not ephemeral, including this one.
    fn permanent_members(&self) -> Vec<NodeId> {
        let membership = self.tiers.membership();
        membership
            .nodes()
            .map(|(id, _)| *id)
            .filter(|&id| !self.tiers.is_ephemeral(id))
            .collect()
    }
}

impl Attached {
    pub(crate) fn zone(&self) -> String {
        self.host
            .get()
            .and_then(|host| host.zone())
            .unwrap_or_default()
    }

    pub(crate) fn audit(&self, action: &'static str, nodes: impl IntoIterator<Item = NodeId>) {
        if let Some(host) = self.host.get() {
            let subjects = nodes.into_iter().map(|id| format!("Node/{id}")).collect();
            host.audit(Event {
                action,
                subjects,
                ..Event::default()
            });
        }
    }
}

/// Writes status documents. The write fails if the leader of a later term than `term` has written one.
pub(crate) async fn write_documents(
    shared: &Arc<Shared>,
    term: Option<u64>,
    documents: Vec<(String, Option<Bytes>)>,
    deadline: Instant,
) -> Result<(), MemberError> {
    proposals::propose(shared, own_command(term, documents), deadline).await?;
    Ok(())
}

/// Returns a command that writes status documents in the node's own name.
pub(crate) fn own_command(term: Option<u64>, documents: Vec<(String, Option<Bytes>)>) -> Command {
    Command {
        proposed_at: raftgate_base::clock::now(),
        actor: "raftgate".to_owned(),
        body: CommandBody::ChangeStatus(StatusChanges { term, documents }),
    }
}
