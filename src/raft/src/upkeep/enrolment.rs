//! Serves the machines that redeem an invitation ([`raftgate_identity::tls::enrolment`]).
//!
//! Any member that has the CA's key can check an invitation's secret. The leader then connects to the
//! machine, and commits the invitation's use together with a new node ID. Only after that does the member
//! sign a short-lived certificate, with which the new node joins like any other. A machine that never
//! starts its node therefore never becomes a member.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use raftgate_base::clock;
use raftgate_base::pb::peer::ChangeMemberRequest;
use raftgate_base::pb::peer::change_member_request::Change;
use raftgate_identity::tls::enrolment::{self, EnrolmentRequest, EnrolmentResponse, NodeSetup};
use raftgate_identity::tls::{
    Accepted, HandshakeError, HandshakeLimit, HandshakePermit, InvitationCode, Subject,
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
use crate::health::reception;
use crate::membership::levels;
use crate::membership::{MemberChange, requests};
use crate::node_core::Core;
use crate::peers::port::Applicants;
use crate::peers::wire;
use crate::shared::Shared;
use crate::store::delay::ROUND_TRIP_MAX;
use crate::{membership, upkeep};

/// The limit on connections that have shown no valid secret. A further connection closes the oldest.
const STRANGERS_MAX: usize = 16;
const DIALOGUE_TIMEOUT: Duration = Duration::from_secs(15);
const CALLBACK_TIMEOUT: Duration = ROUND_TRIP_MAX.saturating_mul(2);
const CLOCK_MILLIS_MAX: u64 = 60_000;
const REVOKED: &str = "was revoked, or its author's rights have ended";

/// Starts to serve enrolments, if this node can sign certificates.
pub(crate) fn start(shared: &Arc<Shared>) -> Option<Applicants> {
    shared.ca.signer()?;
    let (applicants, mut queue) = mpsc::channel(STRANGERS_MAX);
    let own = Arc::clone(shared);
    shared.core.spawn(async move {
        let mut dialogues = JoinSet::new();
        let mut strangers = HandshakeLimit::default();
        let throttle = Arc::new(LogThrottle::default());
        while let Some(Some(accepted)) = own.core.stopping.run_until_cancelled(queue.recv()).await {
            while dialogues.try_join_next().is_some() {}
            let limit = own
                .core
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
            let application: EnrolmentRequest = enrolment::receive(&mut stream)
                .await
                .map_err(HandshakeError::Broken)?;
            let invitation = find_invitation(&shared, &application).await;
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
    let decision = match async { enrol(&shared, &application, invitation?, deadline).await }.await {
        Ok(admission) => {
            event.subjects.push(format!("Node/{}", admission.node_id));
            EnrolmentResponse::Admitted(admission)
        }
        Err(MemberError::Refused(reason)) => {
            EnrolmentResponse::Refused(event.refusal.insert(reason).clone())
        }
        Err(error) => {
            return enrolment::send(&mut stream, &EnrolmentResponse::Later(error.to_string()))
                .await;
        }
    };
    if let Some(host) = shared.attached.host.get()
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

/// Returns the node ID that the machine with `key` has received for `invitation`.
fn enrolled_id(state: &State, invitation: &str, key: Digest) -> Option<NodeId> {
    let mut found = Enrolment::by_node(state)
        .filter(|(_, enrolment)| enrolment.invitation == invitation && enrolment.key == key);
    found.next().map(|(id, _)| id)
}

/// Returns the invitation `id` if the machine with `key` may use it.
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
        "the leader cannot reach this machine at {address}; open that port to the other nodes, or \
         name another address with --host"
    )))
}

/// Returns the ID of the invitation whose secret the machine knows.
async fn find_invitation(
    shared: &Shared,
    application: &EnrolmentRequest,
) -> Result<String, MemberError> {
    let state = shared
        .reads
        .latest_state(&shared.core)
        .await
        .map_err(later)?;
    let authority = shared
        .ca
        .signing_key()
        .ok_or_else(|| later("this node lacks the CA's key"))?
        .id;
    let (id, hash) = InvitationCode::identify(&application.secret);
    let stored = Invitation::read(state.status(), &id)
        .filter(|stored| stored.hash == hash && stored.authority == authority);
    stored.map(|_| id).ok_or_else(|| invalid(REVOKED))
}

async fn enrol(
    shared: &Arc<Shared>,
    application: &EnrolmentRequest,
    invitation: String,
    deadline: Instant,
) -> Result<NodeSetup, MemberError> {
    let core = &shared.core;
    let state = core.state();
    usable(&state, &invitation, application.key())?;
    levels::check_invited(application, &state)?;
    let skew = application.time.0.abs_diff(clock::now().0);
    if skew > CLOCK_MILLIS_MAX {
        return Err(MemberError::Refused(format!(
            "this machine's clock differs from the cluster's by {} seconds; set the clocks, for \
             example with NTP",
            skew / 1000
        )));
    }
    let key = shared
        .ca
        .signing_key()
        .ok_or_else(|| later("this node lacks the CA's key"))?;
    let end = UNIX_EPOCH + Duration::from_millis(clock::now().0) + Invitation::LIFETIME;
    let certify = |id| {
        let subject = Subject::Node {
            cluster: &core.identity.cluster_name,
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
    requests::request_change(shared, &request, deadline).await?;
    let state = shared.reads.latest_state(core).await.map_err(later)?;
    usable(&state, &request.invitation, application.key())?;
    let node_id = enrolled_id(&state, &request.invitation, application.key())
        .ok_or_else(|| later("the leader has changed"))?;
    Ok(NodeSetup {
        node_id,
        cluster_name: core.identity.cluster_name.to_string(),
        authority: key.certificate(),
        certificate: certify(node_id)?,
        voters: core
            .tiers
            .voters()
            .into_iter()
            .filter_map(|id| reception::registered_address(core, id))
            .collect(),
        members: core
            .permanent_members()
            .into_iter()
            .filter(|&id| id == core.node_id() || core.is_reachable(id))
            .filter_map(|id| Some((id, reception::registered_address(core, id)?)))
            .collect(),
    })
}

/// Commits one use of an invitation, as the leader.
pub(crate) async fn enrol_here(
    shared: &Arc<Shared>,
    request: &ChangeMemberRequest,
    deadline: Instant,
) -> Result<u64, MemberError> {
    let core = &shared.core;
    let key =
        wire::read_digest(&request.key).map_err(|error| MemberError::Refused(error.to_string()))?;
    let address = &request.peer_address;
    let invitation = usable(&core.state(), &request.invitation, key)?;
    let replaces = invitation.replaces;
    let replaces_learner = match replaces.filter(|old| core.permanent_members().contains(old)) {
        Some(old) => !core.tiers.voters().contains(&old),
        None => invitation.replaces_learner,
    };
    call_back(address, key).await?;
    match core
        .permanent_members()
        .into_iter()
        .find(|&id| reception::registered_address(core, id).as_ref() == Some(address))
    {
        None => {}
        // The new machine has responded at this address, so the old member no longer runs there.
        Some(old) if Some(old) == replaces => {
            membership::change_here(shared, MemberChange::Remove(old), deadline).await?;
            shared.attached.audit("remove a replaced member", [old]);
        }
        Some(old) => {
            return Err(MemberError::Refused(format!(
                "{address} is the address of node {old}; use an invitation from `raftgate cluster \
                 invite --replace {old}`"
            )));
        }
    }
    let turn = timeout_at(deadline, shared.turns.queue.lock()).await;
    let _turn = turn.map_err(|_| later("the members are being changed"))?;
    let term = Some(
        core.leading_term()
            .ok_or_else(|| later("the leader has changed"))?,
    );
    // An empty write commits all earlier uses of the invitation, including those that former leaders
    // have proposed and those whose calls have timed out.
    upkeep::write_documents(shared, term, Vec::new(), deadline).await?;
    let state = shared.reads.latest_state(core).await.map_err(later)?;
    usable(&state, &request.invitation, key)?;
    if enrolled_id(&state, &request.invitation, key).is_none() {
        let used = Enrolment::by_node(&state)
            .map(|(id, _)| id)
            .chain(core.permanent_members())
            .chain(state.last_removed_member());
        let id = used.max().unwrap_or(0) + 1;
        let enrolment = Enrolment {
            invitation: request.invitation.clone(),
            key,
            replaces,
            replaces_learner,
        };
        upkeep::write_documents(shared, term, vec![enrolment.put(&id.to_string())], deadline)
            .await?;
    }
    Ok(core.tiers.last_log_index())
}

/// Refuses the join of node `id` during a rotation, or if its invitation was revoked after its use.
pub(crate) fn check_invited(core: &Core, id: NodeId) -> Result<(), MemberError> {
    let state = core.state();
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
