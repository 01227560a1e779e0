//! Distributes the CA's key among the permanent members, and follows a rotation on this node.
//!
//! The key travels only on connections that the sender opens to a member's recorded address, and only
//! to a member that has `cluster.tls.ca_key`. No call can request the key.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raftgate_base::pb::peer as pb;
use raftgate_identity::tls::{FileError, LastRenewal, PeerTls, Signer, SigningKey};
use raftgate_model::upkeep::{NewAuthority, Rotation, SoleAuthority};
use raftgate_model::{NodeId, Stored as _};

use crate::health::member_status;
use crate::health::troubles::{Trouble, TroubleKind};
use crate::node::Node;
use crate::node_core::Core;
use crate::peers::{CallError, call};
use crate::shared::Shared;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's access to the cluster's CA.
#[derive(Debug)]
pub(crate) struct ClusterCa {
    pub(crate) tls: Option<Arc<PeerTls>>,
    pub(crate) started_at: Instant,
}

pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    let work = async {
        let throttle = raftgate_observe::LogThrottle::default();
        loop {
            if let Err(error) = shared.ca.follow_rotation(core).await
                && throttle.note((), std::time::Instant::now()).is_some()
            {
                tracing::error!(%error, "this node cannot follow the rotation of the CA");
            }
            if let Some(key) = shared.ca.signing_key() {
                let others = core
                    .permanent_members()
                    .into_iter()
                    .filter(|&id| id != core.node_id());
                // The next round repeats a failed call, and `status` names the member.
                join_all(others.map(|id| offer_authority(&shared, id, &key))).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    core.stopping.run_until_cancelled(work).await;
}

impl Node {
    /// Returns the CA with which this node signs.
    pub fn signing_key(&self) -> Option<Arc<SigningKey>> {
        self.shared().ca.signing_key()
    }

    /// Returns the members that would keep their private key in a rotation, because their version is
    /// too old or they cannot write their files.
    pub fn members_keeping_key(&self) -> Vec<NodeId> {
        let shared = self.shared();
        let mut members = shared.core.permanent_members();
        members.retain(|&id| {
            shared
                .ca
                .signing_of(&shared.core, id)
                .is_some_and(|signing| !signing.replaces_key)
        });
        members
    }

    /// Returns the permanent members that are known to lack `cluster.tls.ca_key`.
    pub fn members_without_signer(&self) -> Vec<NodeId> {
        let shared = self.shared();
        let core = &shared.core;
        let mut members = core.permanent_members();
        members.retain(|&id| {
            shared.ca.signing_of(core, id).is_none()
                && (id == core.node_id() || core.member_reports.report(id).is_some())
        });
        members
    }
}

impl ClusterCa {
    pub(crate) fn signer(&self) -> Option<&Signer> {
        self.tls.as_ref()?.signer()
    }

    pub(super) fn signing_key(&self) -> Option<Arc<SigningKey>> {
        self.signer()?.key()
    }

    /// Returns the CA with which member `id` signs, according to that member's last report.
    pub(crate) fn signing_of(&self, core: &Core, id: NodeId) -> Option<pb::Signing> {
        if id != core.node_id() {
            return core.member_reports.report(id)?.signing().cloned();
        }
        let LastRenewal { key, problem } = self.signer()?.last_renewal();
        Some(pb::Signing {
            is_rotating: key.as_ref().is_some_and(|key| key.is_rotating()),
            authority: key.map_or_else(Bytes::new, |key| Bytes::copy_from_slice(&key.id.0)),
            replaces_key: problem.is_none(),
        })
    }

    /// Changes the signer's files, and uses the result for new connections.
    pub(super) async fn change_signer<T: Send + 'static>(
        &self,
        core: &Core,
        change: impl FnOnce(&Signer) -> Result<T, FileError> + Send + 'static,
    ) -> io::Result<T> {
        let tls = self.tls.clone();
        core.blocking
            .run(move || {
                let found = tls.as_ref().and_then(|tls| Some((tls, tls.signer()?)));
                let (tls, signer) = found
                    .ok_or_else(|| io::Error::other("this node has no `cluster.tls.ca_key`"))?;
                let result = change(signer).map_err(io::Error::other)?;
                tls.renew().map_err(io::Error::other)?;
                Ok(result)
            })
            .await
    }

    async fn follow_rotation(&self, core: &Core) -> io::Result<()> {
        let state = core.state();
        let Some(NewAuthority { id, .. }) = NewAuthority::read(state.status(), "") else {
            return Ok(());
        };
        match self.signing_key().filter(|key| key.id == id) {
            None => {
                self.change_signer(core, move |signer| signer.adopt_staged(id))
                    .await
            }
            Some(key)
                if key.is_rotating()
                    && SoleAuthority::read(state.status(), "") == Some(SoleAuthority(id)) =>
            {
                self.change_signer(core, move |signer| signer.finish(id))
                    .await
            }
            Some(_) => Ok(()),
        }
    }

    pub(crate) async fn receive_authority(
        &self,
        core: &Core,
        request: pb::ShareAuthorityRequest,
    ) -> io::Result<()> {
        self.change_signer(core, move |signer| {
            if request.is_staged {
                signer.stage(&request.key).map(drop)
            } else {
                signer.adopt(&request.key)
            }
        })
        .await
    }

    pub(crate) fn renewal_trouble(&self, core: &Core) -> Option<Trouble> {
        let signer = self.signer()?;
        let detail = match signer.problem() {
            Some(problem) => format!("The {problem}."),
            None if signer.key().is_none()
                && self.started_at.elapsed() > core.timing.for_commit(5 * CALL_TIMEOUT) =>
            {
                "The file `cluster.tls.ca_key` is missing, and no member has delivered it. Copy it \
                 there, and check that the node can write to that directory."
                    .to_owned()
            }
            None => return None,
        };
        Some(Trouble::new(
            TroubleKind::RenewalFailing,
            core.node_id(),
            detail,
        ))
    }
}

/// Returns true if member `id` was at its present address when the operator began the rotation.
pub(super) fn is_confirmed(core: &Core, id: NodeId) -> bool {
    let confirmed = Rotation::read(core.state().status(), "")
        .and_then(|mut rotation| rotation.members.remove(&id));
    core.tiers
        .membership()
        .get_node(&id)
        .is_some_and(|member| Some(&member.peer_address) == confirmed.as_ref())
}

async fn offer_authority(shared: &Shared, id: NodeId, key: &SigningKey) -> Result<(), CallError> {
    let core = &shared.core;
    if key.is_rotating() || Rotation::read(core.state().status(), "").is_some() {
        if !is_confirmed(core, id) {
            return Ok(());
        }
        // A learner whose certificate is from the old CA cannot send its status, so this node requests it.
        member_status::poll(shared, id, CALL_TIMEOUT).await?;
    }
    let lacks_it = |signing: pb::Signing| {
        signing.authority.is_empty() || (key.is_rotating() && signing.authority[..] != key.id.0)
    };
    if core.is_reachable(id) && shared.ca.signing_of(core, id).is_some_and(lacks_it) {
        send_authority(core, id, &key.text, false).await?;
        shared.attached.audit("send the CA's key", [id]);
        member_status::poll(shared, id, CALL_TIMEOUT).await?;
    }
    Ok(())
}

pub(super) async fn send_authority(
    core: &Core,
    id: NodeId,
    key: &str,
    is_staged: bool,
) -> Result<(), CallError> {
    let request = pb::ShareAuthorityRequest {
        header: Some(core.identity.header(id)),
        key: key.to_owned(),
        is_staged,
    };
    let mut client = core.member(id)?.bulk();
    call(
        core.timing.for_commit(CALL_TIMEOUT),
        client.share_authority(request),
    )
    .await
    .map(drop)
}
