//! The joining node's part of [`super::join`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use tokio::time::Instant;

use super::join::{JoinTarget, read_response, send_join};
use crate::error::MemberError;
use crate::health::troubles::{Trouble, TroubleKind};
use crate::peers::identity::PROTOCOL;
use crate::peers::{CallError, versions};
use crate::shared::Shared;
use crate::store::ClusterId;
use crate::{NOT_A_PEER_ADDRESS, membership};

/// The delay between join requests.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The interval at which an ephemeral node without a voter checks that it is still a member.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for a single join request on a fast link.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of join requests between log lines that explain the wait.
const ATTEMPTS_PER_LOG_LINE: usize = 25;

/// Sends join requests until this node is admitted, or returns the reason why it can never be
/// admitted. The caller must sync the identity and then start Raft.
pub(crate) async fn join(shared: &Arc<Shared>) -> Result<(ClusterId, NodeId), String> {
    let mut invitation = shared.formation.join_target.subscribe();
    let mut attempts = 0;
    loop {
        if invitation.borrow().is_none() {
            tracing::info!(
                "this node does not belong to a cluster and is waiting to be added (raftgate \
                 cluster add); alternatively, start it with --join ADDRESS or \
                 cluster.initial_members"
            );
        }
        let waited = invitation
            .wait_for(Option::is_some)
            .await
            .map(|invitation| invitation.clone());
        let Ok(Some(JoinTarget { address, node_id })) = waited else {
            return Err("this node is stopping".to_owned());
        };
        let addresses: Vec<&str> = address.split(',').map(str::trim).collect();
        let address = addresses[attempts % addresses.len()];
        let is_logged = attempts < addresses.len() || attempts % ATTEMPTS_PER_LOG_LINE == 0;
        match request_join(shared, address, node_id).await {
            Ok(joined) => return Ok(joined),
            // A former member is still serving its table, so it must not exit.
            Err(MemberError::Refused(reason)) if shared.formation.former_cluster.is_none() => {
                return Err(format!(
                    "the cluster at {address} refused to admit this node: {reason}"
                ));
            }
            Err(error) if is_logged => {
                tracing::info!(address, %error, "this node has not been admitted yet")
            }
            Err(_) => {}
        }
        attempts += 1;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Runs until the node stops, and detects a removal that no voter can report.
///
/// An ephemeral node may be removed before it has received a membership, may know only voters that
/// have been replaced, or may outlive its cluster. It then repeats its join request, which returns
/// another ID if it was removed, and another cluster if that succeeds its own.
pub(crate) async fn confirm_membership(shared: &Shared) {
    let core = &shared.core;
    let invitation = shared.formation.join_target.borrow().clone();
    let addresses = invitation.iter().flat_map(|it| it.address.split(','));
    let addresses: Vec<_> = addresses.map(str::trim).collect();
    loop {
        tokio::time::sleep(CONFIRM_INTERVAL).await;
        let own = core.node_id();
        let mut refusal = None;
        for address in &addresses {
            if own == 0 || core.member_reports.voter().is_some() {
                break;
            }
            let reason = match request_join(shared, address, None).await {
                Ok((cluster, _)) if Some(cluster) != core.identity.cluster_id() => {
                    tracing::warn!(%cluster, "this node's cluster has been recovered or restored");
                    format!("cluster {cluster} has succeeded this node's cluster")
                }
                Ok((_, id)) if id != own => format!("node {own} was removed from the cluster"),
                Ok(_) => break,
                Err(MemberError::Refused(reason)) => {
                    refusal = Some(refusal_trouble(own, address, &reason));
                    continue;
                }
                Err(_) => continue,
            };
            return membership::note_refusal(core, &CallError::Removed(reason));
        }
        shared.formation.other_cluster.send_replace(refusal);
    }
}

fn refusal_trouble(own: NodeId, address: &str, reason: &str) -> Trouble {
    let detail =
        format!("It keeps serving its last configuration. The node at {address} says: {reason}.");
    Trouble::new(TroubleKind::OtherCluster, own, detail)
}

pub(crate) async fn request_join(
    shared: &Shared,
    address: &str,
    node_id: Option<NodeId>,
) -> Result<(ClusterId, NodeId), MemberError> {
    let core = &shared.core;
    let own = Some(core.node_id()).filter(|&id| id != 0);
    let cluster = core
        .identity
        .cluster_id()
        .or(shared.formation.former_cluster);
    let request = |limit: Duration| pb::JoinRequest {
        node_id: own.or(node_id).unwrap_or(0),
        cluster_name: core.identity.cluster_name.to_string(),
        peer_address: core.identity.peer_address.clone(),
        admin_address: core.identity.admin_address.clone(),
        incarnation: Bytes::copy_from_slice(&core.identity.incarnation().0),
        protocol: PROTOCOL,
        forwarded: false,
        wait_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX),
        feature_level_max: FEATURE_LEVEL_MAX,
        cluster_id: cluster.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id.0)),
    };
    let is_valid = core.peers.at(address, None);
    is_valid.map_err(|error| MemberError::Refused(error.to_string()))?;
    let started = Instant::now();
    // An unresponsive member must not delay the attempt at the next address for long.
    let greeted = core.greet(address, None).await;
    if let (Ok((_, hello)), None) = (&greeted, core.identity.cluster_id()) {
        // An older cluster would admit this node, which then refuses its entries.
        versions::check_supported(hello.node_id, &hello.version)
            .map_err(|error| MemberError::Refused(error.to_string()))?;
    }
    let sent = async {
        let (peer, _) = greeted?;
        // The member forwards the request, and the leader greets this node and commits. Each of
        // these steps may take as long as this greeting.
        let limit = JOIN_TIMEOUT + started.elapsed() * 3;
        send_join(&peer, request(limit), core.tiers.is_own_ephemeral, limit).await
    };
    match sent.await {
        Err(CallError::Refused(reason)) if reason.starts_with(NOT_A_PEER_ADDRESS) => {
            Err(MemberError::Refused(reason))
        }
        response => read_response(response),
    }
}
