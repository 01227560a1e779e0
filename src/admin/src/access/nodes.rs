//! Refuses the certificate of a node that was removed from the cluster.
//!
//! A node's certificate is an admin credential if the same CA signs the clients' certificates.

use std::sync::{Arc, OnceLock};

use super::Principal;
use crate::Shared;
use crate::model::{NodeId, State};
use crate::protocol::problem::Problem;
use crate::tls::node_of;

/// The verified certificate of a connection, and the node that it names.
#[derive(Debug, Clone)]
pub(crate) struct ClientCertificate(Arc<(Vec<u8>, OnceLock<Option<ClientNode>>)>);

/// The node whose certificate a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientNode {
    id: NodeId,
    is_own: bool,
}

impl ClientCertificate {
    pub(crate) fn new(der: &[u8]) -> ClientCertificate {
        ClientCertificate(Arc::new((der.to_vec(), OnceLock::new())))
    }

    /// Returns the node that the certificate names, if it is of this cluster.
    pub(super) fn node(&self, shared: &Shared) -> Result<Option<ClientNode>, Problem> {
        let (der, node) = &*self.0;
        let node = *node.get_or_init(|| {
            let status = shared.admin.cluster.status();
            let id = node_of(&der.as_slice().into(), &status.cluster_name).ok()?;
            Some(ClientNode {
                id,
                is_own: id == status.node_id,
            })
        });
        match node {
            // A node does not receive the entry that removes it.
            Some(node) if node.is_own && shared.admin.cluster.status().removed.is_some() => {
                Err(node.refusal())
            }
            node => Ok(node),
        }
    }
}

impl ClientNode {
    pub(super) fn check(self, state: &State) -> Result<(), Problem> {
        state
            .removed_member(self.id)
            .map_or(Ok(()), |_| Err(self.refusal()))
    }

    fn refusal(self) -> Problem {
        let id = self.id;
        Problem::unauthorized(format!(
            "the certificate belongs to node {id}, which was removed from the cluster"
        ))
        .about(format!("certificate of node {id}"))
    }
}

impl Principal {
    /// Returns true if the client has another node's certificate, whose removal this node may have
    /// missed. The leader itself refuses the changes that a removed node forwards.
    pub(crate) fn is_other_node(&self) -> bool {
        self.node.is_some_and(|node| !node.is_own)
    }
}
