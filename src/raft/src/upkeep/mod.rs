//! The work that spares an operator's: [`enrolment`] admits invited machines, [`voters`] keeps the
//! number of voters, [`authority`] spreads the CA's key, and [`rotation`] replaces it.
//!
//! Their shared state is in [`raftgate_model::upkeep`]. None of it contains a secret.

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

use crate::error::MemberError;
use crate::health::troubles::TroubleKind;
use crate::node::Node;
use crate::shared::Shared;

/// A step for the audit log.
#[derive(Debug, Default)]
pub struct Event {
    /// The step, such as `enrol`.
    pub action: &'static str,
    /// The members and invitations that it concerns, such as `Node/3`.
    pub subjects: Vec<String>,
    /// The address of the machine that requested it.
    pub address: Option<String>,
    /// The reason why it was refused.
    pub refusal: Option<String>,
}

/// The parts of the process around a Raft node.
pub trait Host: Debug + Send + Sync {
    /// Returns the node's `zone`.
    fn zone(&self) -> Option<String>;
    /// Returns the problems that the other members should report too, with their details.
    fn troubles(&self) -> Vec<(TroubleKind, String)>;
    /// Writes a line to the audit log.
    fn audit(&self, event: Event);
}

impl Node {
    /// Connects the node to its process. Later calls have no effect.
    #[doc(hidden)]
    pub fn set_host(&self, host: Box<dyn Host>) {
        let _ = self.shared().host.set(host);
    }
}

impl Shared {
    pub(crate) fn state(&self) -> State {
        self.states.borrow().clone()
    }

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

    /// Returns the IDs of the members that are not ephemeral, including this one.
    fn permanent_members(&self) -> Vec<NodeId> {
        let membership = self.tiers.membership();
        membership
            .nodes()
            .map(|(id, _)| *id)
            .filter(|&id| !self.tiers.is_ephemeral(id))
            .collect()
    }

    /// Writes documents, unless a leader after that of `term` has written any.
    pub(crate) async fn write_documents(
        self: &Arc<Self>,
        term: Option<u64>,
        documents: Vec<(String, Option<Bytes>)>,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        let command = Command {
            proposed_at: raftgate_base::clock::now(),
            actor: "raftgate".to_owned(),
            body: CommandBody::ChangeStatus(StatusChanges { term, documents }),
        };
        self.propose(command, deadline).await?;
        Ok(())
    }
}
