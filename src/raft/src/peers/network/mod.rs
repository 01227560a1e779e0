//! Implements openraft's network traits using the peer gRPC service.
//!
//! Entries and snapshots use raftgate's own timeouts. openraft sets an append's time to live to the
//! heartbeat interval, which would cause a 4 MiB entry to be resent forever to a peer with a slow
//! disk. Batches are truncated to what the link carries in about a second, and openraft resumes after
//! the last accepted entry.

pub(crate) mod snapshots;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{
    RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use prost::Message as _;
use raftgate_base::backoff::Backoff;
use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::append_stream::AppendStream;
use super::exclusions::{Exclusions, Standing};
use super::identity::Identity;
use super::large::{SMALL_BYTES_MAX, time_for};
use super::learner_link::LearnerLink;
use super::wire::{self, WireError};
use super::{CallError, Peer, Peers, call};
use crate::election::ElectionTimer;
use crate::election::timing::Timing;
use crate::health::reception::Reception;
use crate::store::delay::ROUND_TRIP_MAX;
use crate::store::{
    Blocking, Entry, Member, Snapshot, SnapshotFile, SnapshotTrigger, TypeConfig, Vote,
};
use crate::tiers::Tiers;

/// The maximum total size of the entries in one append. A single larger entry is sent alone.
const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The first limit on that size, before the link's speed is known.
const APPEND_BYTES_START: usize = 256 * 1024;
/// The duration above which appends become smaller, so that a failure wastes little.
const APPEND_DURATION_GOAL: Duration = Duration::from_secs(1);
/// The timeout for an append that carries entries, without the transfer of a large one.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The first delay between attempts to reach an unreachable peer. It doubles up to a maximum that
/// is short, because a refused connection is cheap, and a restarted peer should not have to wait.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const VOTER_RETRY_DELAY_MAX: Duration = Duration::from_millis(100);
const LEARNER_RETRY_DELAY_MAX: Duration = Duration::from_millis(800);
/// The maximum number of learners of one kind that receive a snapshot at the same time.
pub(crate) const LEARNER_SNAPSHOTS_MAX: usize = 4;

type AppendResults<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Creates a [`Network`] for each peer.
#[derive(Debug, Clone)]
pub(crate) struct NetworkFactory {
    pub(crate) identity: Arc<Identity>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) blocking: Blocking,
    pub(crate) timing: Arc<Timing>,
    pub(crate) election_timer: Arc<ElectionTimer>,
    pub(crate) tiers: Tiers,
    pub(crate) exclusions: Arc<Exclusions>,
    pub(crate) reception: Arc<Reception>,
    pub(crate) snapshot_trigger: SnapshotTrigger,
    /// One permit per learner that is receiving a snapshot. Numbered and ephemeral nodes have
    /// separate permits, so that a crowd of proxies cannot delay the replacement of a voter.
    pub(crate) transfers: Arc<[Semaphore; 2]>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: NodeId, member: &Member) -> Network {
        Network {
            node: self.clone(),
            target,
            member: member.clone(),
            is_for_heartbeats: false,
            link: LearnerLink::default(),
            streams: Default::default(),
            append_bytes: APPEND_BYTES_START,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, member: &Member) -> Network {
        Network {
            is_for_heartbeats: true,
            ..self.new_client(target, member).await
        }
    }
}

/// Sends openraft's messages to one peer.
#[derive(Debug)]
pub(crate) struct Network {
    node: NetworkFactory,
    target: NodeId,
    member: Member,
    is_for_heartbeats: bool,
    link: LearnerLink,
    /// The streams on the connections for control and for entries.
    streams: [AppendStream; 2],
    /// The current limit on the size of an append.
    append_bytes: usize,
}

impl Network {
    fn is_learner(&self) -> bool {
        self.node.tiers.is_learner(self.target)
    }

    fn peer(&self) -> Result<Arc<Peer>, RPCError<TypeConfig>> {
        let version = self.node.identity.check_version(self.target);
        version.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        // openraft keeps a client when its member moves.
        let membership = self.node.tiers.membership();
        let address = &membership
            .get_node(&self.target)
            .unwrap_or(&self.member)
            .peer_address;
        let peer = self.node.peers.get(self.target, address, self.is_learner());
        peer.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    /// Fails if a learner needs entries that are due to be purged.
    ///
    /// openraft does not purge while it streams such entries, which a slow learner could prolong
    /// without a limit. After the failure it purges, and sends a snapshot instead.
    fn check_lag(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RPCError<TypeConfig>> {
        let purge_upto = self.node.snapshot_trigger.advice().purge_upto;
        match !rpc.entries.is_empty() && rpc.prev_log_id < purge_upto {
            true => Err(withheld(
                "the learner is too far behind, and gets a snapshot",
            )),
            false => Ok(()),
        }
    }

    /// Returns the connections for an election, unless this node must stay out of it.
    fn elector(&self, rpc: &VoteRequest<TypeConfig>) -> Result<Arc<Peer>, RPCError<TypeConfig>> {
        if !self.node.exclusions.allows(rpc) || self.node.reception.is_clone() {
            return Err(withheld("this node may not campaign"));
        }
        self.peer()
    }

    /// Fails if the target's responses must not count.
    fn check_standing(&self) -> Result<(), RPCError<TypeConfig>> {
        match self.node.exclusions.standing(self.target) {
            Standing::Ignored => Err(withheld("the voter has lost entries")),
            _ => Ok(()),
        }
    }

    /// Sends an append on the connection that suits its size.
    async fn send_append(
        &mut self,
        peer: &Arc<Peer>,
        request: pb::AppendRequest,
    ) -> Result<pb::AppendResponse, CallError> {
        let timing = &self.node.timing;
        if request.entries.is_empty() {
            let limit = if self.is_learner() {
                // A busy learner would otherwise miss a commit until its next heartbeat.
                APPEND_TIMEOUT
            } else {
                // A response that is too late for the lease shows how long the lease must be.
                timing.lease().max(ROUND_TRIP_MAX)
            };
            let append = call(limit, self.streams[0].send(peer, peer.control(), request));
            return if self.is_for_heartbeats {
                timing.measure(self.target, append).await
            } else {
                append.await
            };
        }
        let progress = &self.node.tiers.progress;
        let limit = timing.for_commit_at(self.target, APPEND_TIMEOUT);
        let byte_count = request.encoded_len();
        if byte_count <= SMALL_BYTES_MAX {
            let append = call(limit, self.streams[1].send(peer, peer.bulk(), request));
            return progress.track(self.target, append).await;
        }
        let _congestion = (byte_count > 8 * SMALL_BYTES_MAX).then(|| timing.expect_congestion());
        let due = Instant::now() + timing.for_commit_at(self.target, APPEND_DURATION_GOAL);
        let append = peer.call_large(
            limit + time_for(byte_count as u64),
            |mut client| async move { client.append(request).await },
        );
        let response = progress.track(self.target, append).await;
        let next = if response.is_ok() && Instant::now() <= due {
            self.append_bytes.max(byte_count * 2)
        } else {
            self.append_bytes / 2
        };
        self.append_bytes = next.clamp(2 * SMALL_BYTES_MAX, APPEND_BYTES_MAX);
        response
    }

    fn header(&self) -> pb::Header {
        self.node
            .identity
            .header_to(self.target, self.member.incarnation)
    }

    /// Converts a call error to an openraft error. `Unreachable` makes openraft back off, whereas a
    /// broken connection is retried immediately.
    fn rpc_error(&self, action: RPCTypes, error: CallError) -> RPCError<TypeConfig> {
        match error {
            CallError::Timeout(timeout) => RPCError::Timeout(Timeout {
                action,
                id: self.node.identity.node_id(),
                target: self.target,
                timeout,
            }),
            CallError::Broken(_) | CallError::Unimplemented => {
                RPCError::Network(NetworkError::new(&error))
            }
            CallError::NotSent(_) | CallError::Refused(_) | CallError::Removed(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
        }
    }
}

fn withheld(reason: &str) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&CallError::NotSent(reason.to_owned())))
}

fn malformed(error: WireError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

/// Returns how many entries fit into one append. The first entry is always included.
fn count_fitting(entries: &[Entry], limit: usize) -> usize {
    let mut bytes = 0;
    let count = entries.iter().take_while(|entry| {
        bytes += wire::entry_bytes(entry);
        bytes <= limit
    });
    count.count().max(1).min(entries.len())
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotFile;

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        if self.is_for_heartbeats && self.is_learner() && !self.link.take_heartbeat(Instant::now())
        {
            // openraft counts an empty stream as no response.
            return std::future::ready(Ok(stream::empty().boxed())).boxed();
        }
        stream_append_sequential(self, input, option)
    }

    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let is_learner = self.is_learner();
        if is_learner && !self.is_for_heartbeats {
            self.check_lag(&rpc)?;
            self.link.pace(self.node.tiers.learner_count()).await;
        }
        let standing = self.node.exclusions.standing(self.target);
        let count = match standing {
            // The same entries would be sent repeatedly.
            Standing::Ignored => 0,
            _ => count_fitting(&rpc.entries, self.append_bytes),
        };
        // openraft sends the other entries again.
        rpc.entries.truncate(count);
        let peer = self.peer()?;
        let timing = &self.node.timing;
        let lacks_quorum = !self.node.tiers.leads(timing);

        let previous = rpc.prev_log_id;
        let last = rpc.entries.last().map(|entry| entry.log_id).or(previous);
        if self.is_for_heartbeats {
            self.link.note_matched(previous);
        }
        let is_numbered = !self.node.tiers.is_ephemeral(self.target);
        let was_matched = is_numbered
            && (self.is_for_heartbeats || previous <= self.node.tiers.matched(self.target));
        let request = pb::AppendRequest {
            was_matched,
            is_excluded: standing.order(),
            last_log_index: self.node.exclusions.floor_index(self.target),
            allowance_ms: timing.own_allowance().as_millis() as u64,
            lacks_quorum,
            ..wire::append_request(self.header(), rpc)
        };
        let response = self.send_append(&peer, request).await;
        let response = response.map_err(|error| self.rpc_error(RPCTypes::AppendEntries, error))?;
        let is_excluded = is_numbered && response.is_excluded;
        let response = wire::read_append_response(response, previous, last).map_err(malformed)?;
        let is_conflict = matches!(response, Err(AppendError::Conflict { .. }));
        // An older version does not exclude itself.
        if is_excluded || (is_conflict && was_matched) {
            self.node.exclusions.exclude(self.target);
        } else if standing == Standing::CaughtUp && response.is_ok() {
            self.node.exclusions.clear(self.target);
        }
        if standing == Standing::Ignored && response.is_ok() {
            return Err(withheld("the voter has lost entries"));
        }
        // A conflict of entries makes openraft forget the member's acknowledgements.
        if response.is_ok() || (is_conflict && self.is_for_heartbeats) {
            self.check_standing()?;
        }
        if is_learner && matches!(response, Err(AppendError::Conflict { .. })) {
            // Snapshots are acknowledged on another stream.
            self.link.note_matched(self.node.tiers.matched(self.target));
        }
        if self.node.tiers.is_ephemeral(self.target) && !self.link.is_harmless(&response, previous)
        {
            return Err(withheld("ignoring the response of an ephemeral node"));
        }
        if self.is_for_heartbeats {
            self.link.note_heartbeat_response(Instant::now());
        } else if response.is_ok() {
            self.link.note_matched(last);
        }
        Ok(response)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.elector(&rpc)?.control();
        let request = wire::vote_request(self.header(), &rpc);
        self.node.election_timer.note_election();
        let response = call(option.hard_ttl(), client.vote(request))
            .await
            .map_err(|error| self.rpc_error(RPCTypes::Vote, error))?;
        wire::read_vote_response(&response).map_err(malformed)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.elector(&rpc)?.control();
        let request = wire::vote_request(self.header(), &rpc);
        let response = call(option.hard_ttl(), client.pre_vote(request))
            .await
            .map_err(|error| self.rpc_error(RPCTypes::Vote, error))?;
        wire::read_vote_response(&response).map_err(malformed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.node.tiers.progress.track(self.target, self.send_snapshot(vote, snapshot)) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.peer()?.control();
        let request = wire::transfer_request(self.header(), &rpc);
        let response = call(option.hard_ttl(), client.transfer_leader(request))
            .await
            .map_err(|error| self.rpc_error(RPCTypes::TransferLeader, error))?;
        if !response.refused.is_empty() {
            tracing::warn!(
                target = self.target,
                reason = response.refused,
                "the target refused to take over leadership"
            );
        }
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<openraft::network::Backoff> {
        let longest = match self.is_learner() {
            true => LEARNER_RETRY_DELAY_MAX,
            false => VOTER_RETRY_DELAY_MAX,
        };
        let delays = Backoff::new(RETRY_DELAY, longest).delays();
        Some(openraft::network::Backoff::new(delays))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::store::{LeaderId, LogId, Proposal};

    #[test]
    fn appends_are_cut_by_bytes_and_never_empty() {
        let entry = |index, bytes| {
            let id = LogId {
                leader_id: LeaderId {
                    term: 1,
                    node_id: 1,
                },
                index,
            };
            Entry::new(
                id,
                EntryPayload::Normal(Proposal(Bytes::from(vec![0; bytes]))),
            )
        };
        let mib = 1024 * 1024;
        let count_fitting = |entries: &[Entry]| count_fitting(entries, 4 * mib);
        assert_eq!(count_fitting(&[]), 0);
        assert_eq!(count_fitting(&[entry(1, 10), entry(2, 10)]), 2);
        assert_eq!(count_fitting(&[entry(1, 5 * mib), entry(2, 10)]), 1);
        assert_eq!(
            count_fitting(&[entry(1, 2 * mib), entry(2, mib), entry(3, 2 * mib)]),
            2
        );
    }
}
