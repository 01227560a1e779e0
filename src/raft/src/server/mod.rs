//! The gRPC service that handles requests from peers.

mod appends;
pub(crate) mod snapshots;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use openraft::raft::VoteRequest;
use prost::Message as _;
use raftgate_base::pb::peer as pb;
use raftgate_base::pb::peer::peer_server::{Peer, PeerServer};
use raftgate_base::pb::peer::snapshot_request::Part;
use raftgate_model::{NodeId, Revision};
use tokio::time::Instant;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use self::snapshots::{install_durably, next_part};
use super::ephemeral::roster::Change;
use super::ephemeral::{LEAVE_TIMEOUT, logouts};
use super::membership::join;
use super::node_core::Raft;
use super::peers::transport::{Connection, Proved, Transport};
use super::peers::watchdog::{PING_TIMEOUT_MAX, Watchdog};
use super::peers::wire::{self, WireError};
use super::peers::{MESSAGE_BYTES_MAX, wire_outcome};
use super::proposals::batches::BATCH_COUNT_MAX;
use super::proposals::deadline_of;
use super::proposals::wait_live::Awaited;
use super::rate_limits::KEYS_MAX;
use super::renewals::{RENEWALS_MAX, read_renewal};
use super::shared::Shared;
use crate::health::{exchange, report};
use crate::membership::{checks, requests};
use crate::proposals::wait_live;
use crate::store::{Snapshot, TypeConfig};
use crate::upkeep::enrolment;
use crate::{election, proposals};

/// The maximum number of concurrent calls on one connection.
const STREAMS_MAX: u32 = 8192;
/// The maximum number of calls that a peer may cancel before this node has accepted them.
///
/// If a node stalls for several seconds, every call that its peers made in the meantime has been
/// cancelled by the time it resumes. Exceeding the limit closes the connection, which leaves the
/// outcome of forwarded proposals unknown.
const PENDING_RESETS_MAX: usize = STREAMS_MAX as usize;
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// The maximum time that a peer may ask this node to wait for a table to be published.
const PUBLISHED_WAIT_MAX: Duration = Duration::from_secs(1);
/// The maximum size of a learner's status, so that those of all learners fit into one message.
const STATUS_BYTES_MAX: usize = 8 * 1024;
/// The time that a stopping node waits for its peers to close their connections. A frozen peer
/// never does.
const STOP_GRACE: Duration = Duration::from_secs(1);
const FURTHER_WRITES: &str = "this node has committed entries that the leader lacks";
/// The version that this node reports.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Serves peers until the node stops, and then lets calls in flight finish.
pub(super) async fn run(transport: Transport, shared: Arc<Shared>) {
    let core = &shared.core;
    let grace = async {
        core.stopping.cancelled().await;
        tokio::time::sleep(STOP_GRACE).await;
    };
    tokio::select! {
        served = serve(transport.incoming(&core.metrics, enrolment::start(&shared)), &shared) =>
            if let Err(error) = served {
            tracing::error!(address = core.identity.peer_address, %error, "the peer server has stopped");
        },
        () = grace => {}
    }
}

async fn serve(
    incoming: impl Stream<Item = io::Result<Connection>>,
    shared: &Arc<Shared>,
) -> Result<(), tonic::transport::Error> {
    let service = PeerServer::new(PeerService {
        shared: Arc::clone(shared),
    })
    .max_decoding_message_size(MESSAGE_BYTES_MAX)
    .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let watch =
        |connection: Connection| connection.watched(Watchdog::new(PING_INTERVAL, || PING_TIMEOUT));
    let incoming = futures_util::TryStreamExt::map_ok(incoming, watch);
    Server::builder()
        .max_concurrent_streams(Some(STREAMS_MAX))
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(PING_TIMEOUT_MAX))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .add_service(service)
        .serve_with_incoming_shutdown(incoming, shared.core.stopping.cancelled())
        .await
}

#[derive(Clone)]
struct PeerService {
    shared: Arc<Shared>,
}

fn malformed(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Splits a request into its message and its authenticated sender.
fn split_request<T>(request: Request<T>) -> (T, Proved) {
    let sender = request
        .extensions()
        .get::<Proved>()
        .copied()
        .unwrap_or_default();
    (request.into_inner(), sender)
}

fn sender_of(header: Option<&pb::Header>) -> NodeId {
    header.map_or(0, |header| header.sender)
}

/// Returns the status for a request that was refused without any effect.
fn refused(reason: impl Into<String>) -> Status {
    Status::failed_precondition(reason)
}

fn disk_failed(error: io::Error) -> Status {
    Status::internal(error.to_string())
}

fn core_failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

impl PeerService {
    /// Checks that a peer's message may be processed, and returns the Raft core.
    fn admit(&self, header: Option<&pb::Header>, sender: Proved) -> Result<Raft, Status> {
        self.shared.core.identity.admit(header, sender)?;
        self.core()
    }

    /// Like `admit`, but for the calls that ephemeral nodes may make too.
    fn admit_any(&self, header: Option<&pb::Header>, sender: Proved) -> Result<Raft, Status> {
        self.shared.core.identity.admit_any(header, sender)?;
        self.core()
    }

    fn core(&self) -> Result<Raft, Status> {
        let core = &self.shared.core;
        if let Some(reason) = core.storage_failure() {
            return Err(refused(format!(
                "storage failed on node {}: {reason}",
                core.node_id()
            )));
        }
        if core.removed.borrow().is_some() {
            return Err(refused(format!(
                "node {} was removed from the cluster",
                core.node_id()
            )));
        }
        core.raft()
            .ok_or_else(|| refused(format!("node {} is starting", core.node_id())))
    }

    /// Like `admit`, but also checks that the message's vote belongs to its sender.
    fn admit_voter(
        &self,
        header: Option<&pb::Header>,
        vote: Option<&pb::VoteState>,
        sender: Proved,
    ) -> Result<Raft, Status> {
        let raft = self.admit(header, sender)?;
        self.shared.core.identity.check_vote(header, vote)?;
        Ok(raft)
    }

    /// Admits and decodes the request for a vote or a pre-vote.
    fn admit_candidate(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<(Raft, VoteRequest<TypeConfig>), Status> {
        let (request, sender) = split_request(request);
        let raft = self.admit_voter(request.header.as_ref(), request.vote.as_ref(), sender)?;
        let request = wire::read_vote_request(&request).map_err(malformed)?;
        if !election::may_vote_for(&self.shared, &request) {
            return Err(refused("this node's log or disk forbids it to vote"));
        }
        Ok((raft, request))
    }
}

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Peer for PeerService {
    async fn append(&self, request: Request<pb::AppendRequest>) -> Reply<pb::AppendResponse> {
        let (request, sender) = split_request(request);
        self.admit_append(request, sender).await.map(Response::new)
    }

    type AppendsStream = appends::Responses;

    async fn appends(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Reply<Self::AppendsStream> {
        let (requests, sender) = split_request(request);
        Ok(Response::new(self.receive_stream(requests, sender).await?))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Reply<pb::VoteResponse> {
        let (raft, request) = self.admit_candidate(request)?;
        let response = election::vote(&self.shared, &raft, request)
            .await
            .map_err(core_failed)?;
        Ok(Response::new(wire::vote_response(&response)))
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Reply<pb::VoteResponse> {
        let (raft, request) = self.admit_candidate(request)?;
        let response = election::pre_vote(
            &self.shared.core,
            &self.shared.election_timer,
            &raft,
            request,
        )
        .await
        .map_err(core_failed)?;
        Ok(Response::new(wire::vote_response(&response)))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotRequest>>,
    ) -> Reply<pb::SnapshotResponse> {
        let (mut parts, sender) = split_request(request);
        let Some(Part::Head(head)) = next_part(&mut parts).await? else {
            return Err(Status::invalid_argument(
                "a snapshot must begin with its header",
            ));
        };
        let raft = self.admit_voter(head.header.as_ref(), head.vote.as_ref(), sender)?;
        let vote = wire::read_vote(head.vote.as_ref()).map_err(malformed)?;
        let meta = wire::read_snapshot_meta(&head).map_err(malformed)?;
        if self
            .shared
            .divergence
            .has_further_writes(&self.shared.core, &raft, vote, meta.last_log_id)
            .await
        {
            return Err(refused(FURTHER_WRITES));
        }
        let _permit = self
            .shared
            .snapshots
            .receiving
            .try_acquire()
            .map_err(|_| refused("another snapshot is already being received"))?;
        let snapshot = self.receive(parts, head.byte_count, head.crc32c).await?;
        if *snapshot.meta() != meta {
            return Err(Status::invalid_argument(
                "the snapshot's metadata does not match its header",
            ));
        }
        let vote = install_durably(&raft, vote, Snapshot { meta, snapshot }).await?;
        Ok(Response::new(pb::SnapshotResponse {
            vote: Some(wire::vote(&vote)),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Reply<pb::TransferLeaderResponse> {
        let (request, sender) = split_request(request);
        let raft = self.admit_voter(request.header.as_ref(), request.from.as_ref(), sender)?;
        let request = wire::read_transfer_request(&request).map_err(malformed)?;
        if let Some(reason) = self
            .shared
            .divergence
            .isolation_reason()
            .filter(|_| *request.to_node_id() == self.shared.core.node_id())
        {
            return Ok(Response::new(pb::TransferLeaderResponse {
                refused: format!("it has diverged: {reason}"),
            }));
        }
        self.shared.election_timer.note_election();
        let taken = raft
            .handle_transfer_leader(request)
            .await
            .map_err(core_failed)?;
        let refused = taken
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        Ok(Response::new(pb::TransferLeaderResponse { refused }))
    }

    async fn propose(&self, request: Request<pb::ProposeRequest>) -> Reply<pb::ProposeResponse> {
        let (mut request, sender) = split_request(request);
        let (identity, header) = (&self.shared.core.identity, request.header.as_ref());
        let state = self.shared.core.applied.borrow().state.clone();
        // Only an ephemeral node needs this exception, so other writes are not decoded twice.
        let is_usage = header
            .is_some_and(|header| raftgate_model::EPHEMERAL_IDS.contains(&header.sender))
            && !request.proposals.is_empty()
            && request.proposals.iter().all(logouts::is_usage_report);
        match (
            logouts::requested(&request.proposals, &state),
            request.proposals.first_mut(),
        ) {
            (Some(logout), Some(only)) => {
                identity.admit_any(header, sender)?;
                only.command = logouts::command(&logout, &state);
            }
            _ if is_usage => {
                identity.admit_any(header, sender)?;
            }
            _ => identity.admit(header, sender)?,
        }
        if request.proposals.len() > BATCH_COUNT_MAX {
            return Err(refused(format!(
                "a call may contain at most {BATCH_COUNT_MAX} proposals (got {})",
                request.proposals.len()
            )));
        }
        let proposals = request.proposals.iter();
        let proposals = proposals
            .map(|proposal| {
                (
                    wire::own(&proposal.command).0,
                    deadline_of(proposal.wait_ms),
                )
            })
            .collect();
        let results = proposals::propose_for_peer(&self.shared, proposals)
            .await
            .into_iter()
            .map(wire_outcome::propose_result)
            .collect();
        Ok(Response::new(pb::ProposeResponse { results }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Reply<pb::ReadIndexResponse> {
        use pb::read_index_response::Result;
        let (request, sender) = split_request(request);
        self.admit_any(request.header.as_ref(), sender)?;
        let round = self.shared.reads.leader_rounds.join();
        let result = match tokio::time::timeout_at(deadline_of(request.wait_ms), round).await {
            Ok(Ok(id)) => Result::ReadLogId(wire::log_id(id)),
            Ok(Err(reason)) => Result::Unavailable(reason),
            Err(_) => Result::Unavailable("no quorum confirmed the read in time".to_owned()),
        };
        Ok(Response::new(pb::ReadIndexResponse {
            result: Some(result),
        }))
    }

    async fn hello(&self, request: Request<pb::HelloRequest>) -> Reply<pb::HelloResponse> {
        let (request, sender) = split_request(request);
        // A node that has no ID yet sends 0.
        self.shared
            .core
            .identity
            .check_claim(Some(request.sender).filter(|&id| id != 0), sender)?;
        Ok(Response::new(
            self.shared.formation.hello(&self.shared.core),
        ))
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Reply<pb::JoinResponse> {
        let core = &self.shared.core;
        let (request, sender) = split_request(request);
        core.identity.check_numbered(None, sender)?;
        // A forwarded request names the joining node, not its sender.
        if request.forwarded {
            core.identity.check_not_removed(sender)?;
        }
        core.identity
            .check_claim(Some(request.node_id).filter(|_| !request.forwarded), sender)?;
        let deadline = deadline_of(request.wait_ms);
        Ok(Response::new(join::response(
            join::admit(&self.shared, request, false, deadline).await,
        )))
    }

    async fn join_ephemeral(&self, request: Request<pb::JoinRequest>) -> Reply<pb::JoinResponse> {
        let (request, sender) = split_request(request);
        self.shared.core.identity.check_not_removed(sender)?;
        let deadline = deadline_of(request.wait_ms);
        let admitted = join::admit(&self.shared, request, true, deadline).await;
        Ok(Response::new(join::response(admitted)))
    }

    async fn leave(&self, request: Request<pb::LeaveRequest>) -> Reply<pb::LeaveResponse> {
        let (request, sender) = split_request(request);
        self.admit_any(request.header.as_ref(), sender)?;
        let id = sender_of(request.header.as_ref());
        if !self.shared.core.tiers.is_ephemeral(id) {
            return Err(refused("only an ephemeral node can leave by itself"));
        }
        if !self.shared.core.leads_with_quorum() {
            return Err(refused("this node is not the leader"));
        }
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        let left = self.shared.roster.submit(Change::Leave(id), deadline).await;
        left.map_err(core_failed)?;
        Ok(Response::new(pb::LeaveResponse {}))
    }

    async fn exchange_status(
        &self,
        request: Request<pb::ExchangeStatusRequest>,
    ) -> Reply<pb::ExchangeStatusResponse> {
        let (request, sender) = split_request(request);
        let raft = self.admit_any(request.header.as_ref(), sender)?;
        if self
            .shared
            .core
            .tiers
            .is_learner(self.shared.core.node_id())
        {
            return Err(refused("this node is not a voter"));
        }
        if request.encoded_len() > STATUS_BYTES_MAX {
            return Err(refused(format!(
                "a status may have at most {STATUS_BYTES_MAX} bytes"
            )));
        }
        let learner = sender_of(request.header.as_ref());
        let response = exchange::respond_to_learner(&self.shared, &raft, learner, request).await;
        response.map(Response::new).map_err(refused)
    }

    async fn invite(&self, request: Request<pb::InviteRequest>) -> Reply<pb::InviteResponse> {
        let core = &self.shared.core;
        let (request, sender) = split_request(request);
        core.identity.check_numbered(None, sender)?;
        core.identity.check_not_removed(sender)?;
        Ok(Response::new(join::accept_invitation(
            core,
            &self.shared.formation,
            &request,
        )))
    }

    async fn change_member(
        &self,
        request: Request<pb::ChangeMemberRequest>,
    ) -> Reply<pb::ChangeMemberResponse> {
        let (request, sender) = split_request(request);
        self.shared
            .core
            .identity
            .admit(request.header.as_ref(), sender)?;
        let changed =
            requests::change_as_requested(&self.shared, &request, deadline_of(request.wait_ms))
                .await;
        Ok(Response::new(wire_outcome::change_response(changed)))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        let core = &self.shared.core;
        let (request, sender) = split_request(request);
        let raft = self.admit(request.header.as_ref(), sender)?;
        self.shared.reception.note_stray(
            core,
            sender_of(request.header.as_ref()),
            &request.stray_address,
        );
        let mut status = report::own_status(&self.shared, &raft);
        status.learners = core.relay(&core.member_reports.attached());
        if request.polls_voters {
            status.unreached = checks::unreached_voters(&self.shared).await;
        }
        Ok(Response::new(status))
    }

    async fn await_published(
        &self,
        request: Request<pb::AwaitPublishedRequest>,
    ) -> Reply<pb::AwaitPublishedResponse> {
        let (request, sender) = split_request(request);
        self.shared
            .core
            .identity
            .admit(request.header.as_ref(), sender)?;
        let deadline =
            Instant::now() + Duration::from_millis(request.wait_ms).min(PUBLISHED_WAIT_MAX);
        let awaited = Awaited {
            revision: Revision(request.revision),
            endpoints_version: request.endpoints_version,
            status_version: request.status_version,
        };
        let published = wait_live::confirmed_table(&self.shared, awaited, deadline).await;
        let digest = Bytes::copy_from_slice(&published.digest.0);
        Ok(Response::new(pb::AwaitPublishedResponse {
            revision: published.revision.0,
            digest,
            endpoints_version: Some(published.endpoints_version),
            status_version: published.status_version,
        }))
    }

    async fn renew_endpoints(
        &self,
        request: Request<pb::RenewEndpointsRequest>,
    ) -> Reply<pb::RenewEndpointsResponse> {
        let (request, sender) = split_request(request);
        self.admit(request.header.as_ref(), sender)?;
        if !self.shared.core.leads_with_quorum() {
            return Err(refused("this node is not the leader"));
        }
        if request.renewed.len() > RENEWALS_MAX {
            return Err(refused(format!(
                "a call may contain at most {RENEWALS_MAX} renewals"
            )));
        }
        self.shared
            .leases
            .extend(request.renewed.into_iter().filter_map(read_renewal));
        Ok(Response::new(pb::RenewEndpointsResponse {}))
    }

    async fn share_counts(
        &self,
        request: Request<pb::ShareCountsRequest>,
    ) -> Reply<pb::ShareCountsResponse> {
        let (request, sender) = split_request(request);
        self.shared
            .core
            .identity
            .admit_any(request.header.as_ref(), sender)?;
        if request.keys.len() > KEYS_MAX {
            return Err(refused(format!(
                "a call may contain at most {KEYS_MAX} keys"
            )));
        }
        let sharing = self
            .shared
            .attached
            .count_sharing
            .get()
            .ok_or_else(|| refused("this node is not counting rate limits yet"))?;
        let sender = sender_of(request.header.as_ref());
        Ok(Response::new(sharing.take(sender, &request)))
    }

    async fn share_places(
        &self,
        request: Request<pb::SharePlacesRequest>,
    ) -> Reply<pb::SharePlacesResponse> {
        let (request, sender) = split_request(request);
        self.shared
            .core
            .identity
            .admit_any(request.header.as_ref(), sender)?;
        let sharing = self.shared.attached.place_sharing.get();
        let sharing = sharing.ok_or_else(|| refused("this node is not sharing places yet"))?;
        sharing.take(sender_of(request.header.as_ref()), request);
        Ok(Response::new(pb::SharePlacesResponse {}))
    }

    async fn share_authority(
        &self,
        request: Request<pb::ShareAuthorityRequest>,
    ) -> Reply<pb::ShareKeyResponse> {
        let (request, sender) = split_request(request);
        self.admit(request.header.as_ref(), sender)?;
        self.shared
            .ca
            .receive_authority(&self.shared.core, request)
            .await
            .map_err(disk_failed)?;
        Ok(Response::new(pb::ShareKeyResponse {}))
    }

    async fn share_key(
        &self,
        request: Request<pb::ShareKeyRequest>,
    ) -> Reply<pb::ShareKeyResponse> {
        let (request, sender) = split_request(request);
        self.admit(request.header.as_ref(), sender)?;
        let sharing = self
            .shared
            .attached
            .keys
            .sharing
            .get()
            .ok_or_else(|| refused("this node is not accepting keys yet"))?;
        let keys = Arc::clone(&sharing.keys);
        self.shared
            .core
            .blocking
            .run(move || keys.add_generation(&request.key, request.generation))
            .await
            .map_err(disk_failed)?;
        Ok(Response::new(pb::ShareKeyResponse {}))
    }

    async fn inspect(&self, request: Request<pb::InspectRequest>) -> Reply<pb::InspectResponse> {
        let (request, sender) = split_request(request);
        // A node whose storage has failed must still report that.
        let identity = &self.shared.core.identity;
        let inspector = if request.is_for_proxy {
            identity.admit_any(request.header.as_ref(), sender)?;
            self.shared.attached.proxy_inbox.get()
        } else {
            identity.admit(request.header.as_ref(), sender)?;
            self.shared.attached.inspector.get()
        };
        let inspector = inspector.ok_or_else(|| refused("it is starting"))?;
        let report = inspector.report(request.query).await.map_err(refused)?;
        Ok(Response::new(pb::InspectResponse { report }))
    }
}
