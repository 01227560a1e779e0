//! Refuses the certificate of a node that is not a member of the cluster.
//!
//! A node's certificate is an admin credential if the same CA signs the clients' certificates.

use std::sync::{Arc, OnceLock};

use raftgate_identity::tls::{Validity, node_of};
use raftgate_model::{NodeId, State, Timestamp};

use super::Principal;
use crate::Shared;
use crate::protocol::problem::Problem;

/// The verified certificate of a connection, and the node that it names.
#[derive(Debug, Clone)]
pub(crate) struct ClientCertificate(Arc<(Vec<u8>, OnceLock<Option<ClientNode>>)>);

/// The node whose certificate a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientNode {
    pub(crate) id: NodeId,
    is_own: bool,
}

impl ClientCertificate {
    pub(crate) fn new(der: &[u8]) -> ClientCertificate {
        ClientCertificate(Arc::new((der.to_vec(), OnceLock::new())))
    }

    /// Returns the end of the certificate's validity.
    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        let validity = Validity::of(&self.0.0.as_slice().into()).ok()?;
        Some(Timestamp::of_seconds(validity.ends_at))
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
            Some(ClientNode { id, is_own: false }) if is_stranger(shared, id) => {
                Err(Problem::unauthorized(format!(
                    "the certificate belongs to node {id}, which is not a member"
                )))
            }
            node => Ok(node),
        }
    }
}

/// Refuses a certificate of the old CA during a rotation, because a removed node can forge one.
pub(crate) fn check_authority(
    shared: &Shared,
    client: &Principal,
    certificate: Option<&ClientCertificate>,
) -> Result<(), Problem> {
    let key = shared
        .admin
        .cluster
        .node()
        .and_then(|node| node.signing_key());
    let is_retired =
        |(key, certificate): (Arc<raftgate_identity::tls::SigningKey>, &ClientCertificate)| {
            key.retires(&certificate.0.0)
        };
    if shared.options.shares_cluster_ca
        && matches!(client.proof, super::Proof::Certificate(_))
        && key.zip(certificate).is_some_and(is_retired)
    {
        return Err(Problem::forbidden(
            "the certificate's CA is being replaced, so it cannot change members, accounts or \
             invitations; use a token, or run the command on a node",
        ));
    }
    Ok(())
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

/// Returns true for a node that is neither a member nor known as removed. It may only be invited, or
/// belong to the cluster from which this one was recovered or restored.
fn is_stranger(shared: &Shared, id: NodeId) -> bool {
    let cluster = &shared.admin.cluster;
    let members = cluster.status().members;
    // Until a cluster has formed, no node knows the members.
    !members.is_empty()
        && members.iter().all(|member| member.id != id)
        && cluster.state().removed_member(id).is_none()
}
