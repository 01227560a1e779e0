//! Serves the machines that redeem an invitation ([`raftgate_identity::tls::enrolment`]).
//!
//! Any member with the CA's key checks the secret. The leader calls the machine back, and commits the
//! use with a new ID. Only then does the member sign a short-lived certificate, with which the node
//! makes an ordinary join. A machine that never starts therefore leaves no member.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use raftgate_base::clock;
use raftgate_base::pb::peer::ChangeMemberRequest;
use raftgate_base::pb::peer::change_member_request::Change;
use raftgate_identity::tls::enrolment::{self, Admission, Application, Decision};
use raftgate_identity::tls::{
    Accepted, HandshakeError, HandshakeLimit, HandshakePermit, Subject, Ticket,
};
use raftgate_model::upkeep::{Enrolment, Invitation, Rotation};
use raftgate_model::{Digest, NodeId, State, Stored as _};
use raftgate_observe::LogThrottle;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::Event;
use crate::error::{MemberError, NotAppliedKind};
use crate::membership::MemberChange;
use crate::peers::port::Applicants;
use crate::peers::wire;
use crate::proposals::reads;
use crate::shared::Shared;
use crate::store::delay::ROUND_TRIP_MAX;

/// The limit on connections that have shown no valid secret. A new one evicts the oldest.
const STRANGERS_MAX: usize = 16;
const DIALOGUE_TIMEOUT: Duration = Duration::from_secs(15);
const CALLBACK_TIMEOUT: Duration = ROUND_TRIP_MAX.saturating_mul(2);
const CLOCK_MILLIS_MAX: u64 = 60_000;
const REVOKED: &str = "was revoked, or its author's rights have ended";

/// Starts to serve enrolments, if this node can sign.
pub(crate) fn start(shared: &Arc<Shared>) -> Option<Applicants> {
    shared.signer()?;
    let (applicants, mut queue) = mpsc::channel(STRANGERS_MAX);
    let own = Arc::clone(shared);
    shared.spawn(async move {
        let mut dialogues = JoinSet::new();
        let mut strangers = HandshakeLimit::default();
        let throttle = Arc::new(LogThrottle::default());
        while let Some(Some(accepted)) = own.stopping.run_until_cancelled(queue.recv()).await {
            while dialogues.try_join_next().is_some() {}
            let limit = own
                .timing
                .for_slow_call()
                .unwrap_or_default()
                .max(DIALOGUE_TIMEOUT);
            let dialogue = serve(
                Arc::clone(&own),
                accepted,
                strangers.begin_within(STRANGERS_MAX),
                Arc::clone(&throttle),
                Instant::now() + limit,
            );
            dialogues.spawn(timeout(limit + CALLBACK_TIMEOUT, dialogue));
        }
    });
    Some(applicants)
}

async fn serve(
    shared: Arc<Shared>,
    accepted: Accepted,
    permit: HandshakePermit,
    throttle: Arc<LogThrottle<()>>,
    deadline: Instant,
) -> std::io::Result<()> {
    let mut stream = accepted.stream;
    let address = stream.get_ref().0.peer_addr()?.ip().to_canonical();
    let (application, invitation) = permit
        .hold(async {
            let application: Application = enrolment::receive(&mut stream)
                .await
                .map_err(HandshakeError::Broken)?;
            let invitation = shared.find_invitation(&application).await;
            Ok((application, invitation))
        })
        .await?;
    let mut event = Event {
        action: "enrol",
        address: Some(address.to_string()),
        subjects: invitation
            .iter()
            .map(|id| format!("Invitation/{id}"))
            .collect(),
        refusal: None,
    };
    let is_known = invitation.is_ok();
    let decision = match async { shared.enrol(&application, invitation?, deadline).await }.await {
        Ok(admission) => {
            event.subjects.push(format!("Node/{}", admission.node_id));
            Decision::Admitted(admission)
        }
        Err(MemberError::Refused(reason)) => {
            Decision::Refused(event.refusal.insert(reason).clone())
        }
        Err(error) => {
            return enrolment::send(&mut stream, &Decision::Later(error.to_string())).await;
        }
    };
    if let Some(host) = shared.host.get()
        && (is_known || throttle.note((), std::time::Instant::now()).is_some())
    {
        host.audit(event);
    }
    enrolment::send(&mut stream, &decision).await
}

fn invalid(problem: &str) -> MemberError {
    MemberError::Refused(format!(
        "the invitation {problem}; create another with `raftgate cluster invite`"
    ))
}

fn later(reason: impl Into<String>) -> MemberError {
    MemberError::not_applied(NotAppliedKind::NoLeader, reason.into())
}

/// Returns the ID that `key` has received for `invitation`.
fn enrolled_id(state: &State, invitation: &str, key: Digest) -> Option<NodeId> {
    let mut found = Enrolment::by_node(state)
        .filter(|(_, enrolment)| enrolment.invitation == invitation && enrolment.key == key);
    found.next().map(|(id, _)| id)
}

/// Returns the invitation `id` if `key` may use it.
fn usable(state: &State, id: &str, key: Digest) -> Result<Invitation, MemberError> {
    let invitation =
        Invitation::unrevoked(state, id).filter(|_| Rotation::read(state.status(), "").is_none());
    let invitation = invitation.ok_or_else(|| invalid(REVOKED))?;
    if invitation.uses_left(state, id) == 0 && enrolled_id(state, id, key).is_none() {
        Err(invalid("has been used"))
    } else if invitation.expires_at <= clock::now() {
        Err(invalid("has expired"))
    } else {
        Ok(invitation)
    }
}

/// Checks that the machine with `key` responds at `address`.
async fn call_back(address: &str, key: Digest) -> Result<(), MemberError> {
    let mut greeting = Digest::default();
    let call = async {
        TcpStream::connect(address)
            .await?
            .read_exact(&mut greeting.0)
            .await
    };
    if timeout(CALLBACK_TIMEOUT, call).await.is_ok() && greeting == key {
        return Ok(());
    }
    Err(MemberError::Refused(format!(
        "the leader cannot reach this machine at {address}; open that port to the other nodes, or name another address with --host"
    )))
}

impl Shared {
    /// Returns the ID of the invitation whose secret the machine knows.
    async fn find_invitation(&self, application: &Application) -> Result<String, MemberError> {
        let state = self.latest_state().await?;
        let authority = self
            .signing_key()
            .ok_or_else(|| later("this node lacks the CA's key"))?
            .id;
        let (id, hash) = Ticket::identify(&application.secret);
        let stored = Invitation::read(state.status(), &id)
            .filter(|stored| stored.hash == hash && stored.authority == authority);
        stored.map(|_| id).ok_or_else(|| invalid(REVOKED))
    }

    async fn latest_state(&self) -> Result<State, MemberError> {
        let rounds = if self.leader() == Some(self.node_id()) {
            &self.leader_rounds
        } else {
            &self.follower_rounds
        };
        let read = rounds.join().await.map_err(later)?;
        reads::wait_applied(self.applied.clone(), read)
            .await
            .ok_or_else(|| later("this node is stopping"))
    }

    async fn enrol(
        self: &Arc<Self>,
        application: &Application,
        invitation: String,
        deadline: Instant,
    ) -> Result<Admission, MemberError> {
        let state = self.state();
        usable(&state, &invitation, application.key())?;
        if application.feature_level_max < state.feature_level() {
            return Err(MemberError::Refused(format!(
                "this program is too old for the cluster's feature level {}; install the version of the other nodes",
                state.feature_level()
            )));
        }
        let skew = application.time.0.abs_diff(clock::now().0);
        if skew > CLOCK_MILLIS_MAX {
            return Err(MemberError::Refused(format!(
                "this machine's clock differs from the cluster's by {} seconds; set the clocks, for example with NTP",
                skew / 1000
            )));
        }
        let key = self
            .signing_key()
            .ok_or_else(|| later("this node lacks the CA's key"))?;
        let end = UNIX_EPOCH + Duration::from_millis(clock::now().0) + Invitation::LIFETIME;
        let certify = |id| {
            let subject = Subject::Node {
                cluster: &self.cluster_name,
                id,
                hosts: &application.hosts,
            };
            key.authority
                .certify(subject, &application.public_key, end)
                .map_err(|error| MemberError::Refused(error.to_string()))
        };
        // An invalid host must not use the invitation up.
        certify(NodeId::MAX)?;
        let request = ChangeMemberRequest {
            change: Change::Enrol.into(),
            peer_address: application.peer_address.clone(),
            invitation,
            key: Bytes::copy_from_slice(&application.key().0),
            ..ChangeMemberRequest::default()
        };
        self.request_change(&request, deadline).await?;
        let state = self.latest_state().await?;
        usable(&state, &request.invitation, application.key())?;
        let node_id = enrolled_id(&state, &request.invitation, application.key())
            .ok_or_else(|| later("the leader has changed"))?;
        Ok(Admission {
            node_id,
            cluster_name: self.cluster_name.to_string(),
            authority: key.certificate(),
            certificate: certify(node_id)?,
            voters: self
                .tiers
                .voters()
                .into_iter()
                .filter_map(|id| self.registered_address(id))
                .collect(),
            members: self
                .permanent_members()
                .into_iter()
                .filter(|&id| id == self.node_id() || self.is_reachable(id))
                .filter_map(|id| Some((id, self.registered_address(id)?)))
                .collect(),
        })
    }

    /// Commits one use of an invitation, as the leader.
    pub(crate) async fn enrol_here(
        self: &Arc<Self>,
        request: &ChangeMemberRequest,
        deadline: Instant,
    ) -> Result<u64, MemberError> {
        let key = wire::read_digest(&request.key)
            .map_err(|error| MemberError::Refused(error.to_string()))?;
        let address = &request.peer_address;
        let invitation = usable(&self.state(), &request.invitation, key)?;
        let replaces = invitation.replaces;
        let replaces_learner = match replaces.filter(|old| self.permanent_members().contains(old)) {
            Some(old) => !self.tiers.voters().contains(&old),
            None => invitation.replaces_learner,
        };
        call_back(address, key).await?;
        match self
            .permanent_members()
            .into_iter()
            .find(|&id| self.registered_address(id).as_ref() == Some(address))
        {
            None => {}
            // The call has shown that the member no longer runs there.
            Some(old) if Some(old) == replaces => {
                self.change_here(MemberChange::Remove(old), deadline)
                    .await?;
                self.audit("remove a replaced member", [old]);
            }
            Some(old) => {
                return Err(MemberError::Refused(format!(
                    "{address} is the address of node {old}; use an invitation from `raftgate cluster invite --replace {old}`"
                )));
            }
        }
        let turn = timeout_at(deadline, self.membership_queue.lock()).await;
        let _turn = turn.map_err(|_| later("the members are being changed"))?;
        let term = Some(
            self.leading_term()
                .ok_or_else(|| later("the leader has changed"))?,
        );
        // This applies earlier uses, including those of former leaders and those that timed out.
        self.write_documents(term, Vec::new(), deadline).await?;
        let state = self.latest_state().await?;
        usable(&state, &request.invitation, key)?;
        if enrolled_id(&state, &request.invitation, key).is_none() {
            let used = Enrolment::by_node(&state)
                .map(|(id, _)| id)
                .chain(self.permanent_members())
                .chain(state.last_removed_member());
            let id = used.max().unwrap_or(0) + 1;
            let enrolment = Enrolment {
                invitation: request.invitation.clone(),
                key,
                replaces,
                replaces_learner,
            };
            self.write_documents(term, vec![enrolment.put(&id.to_string())], deadline)
                .await?;
        }
        Ok(self.tiers.last_log_index())
    }

    /// Refuses the join of node `id` during a rotation, or if its invitation was revoked after its use.
    pub(crate) fn check_invited(&self, id: NodeId) -> Result<(), MemberError> {
        let state = self.state();
        match Enrolment::read(state.status(), &id.to_string()) {
            Some(enrolment) if Invitation::unrevoked(&state, &enrolment.invitation).is_none() => {
                Err(invalid(REVOKED))
            }
            _ if Rotation::read(state.status(), "").is_some() => Err(MemberError::Refused(
                "the CA is being replaced; run `raftgate cluster rotate --finish` first".to_owned(),
            )),
            _ => Ok(()),
        }
    }
}
