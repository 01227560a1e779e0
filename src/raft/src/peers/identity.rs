//! Builds the identity header of every peer message, and checks the headers of incoming messages.
//!
//! A message is refused only if:
//!
//! - its sender differs from the node in the TLS certificate;
//! - its cluster, receiver or protocol version is wrong;
//! - its sender is an ephemeral node, and the call is not meant for one;
//! - its sender was removed from the cluster;
//! - its sender is known under a different incarnation, because its data directory was wiped;
//! - it is addressed to a different incarnation of this node;
//! - it carries a vote that is not its sender's own; or
//! - it carries a vote, and its sender is [too old](super::versions).
//!
//! A sender that is missing from the membership is accepted, because this node's membership may be
//! stale.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use raftgate_base::pb::peer::{Header, VoteState};
use raftgate_identity::tls::ANY_EPHEMERAL;
use raftgate_model::{EPHEMERAL_IDS, NodeId};
use raftgate_observe::{KnownBug, LogThrottle, Metrics};
use tokio::sync::watch;
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::transport::Proved;
use super::versions::{VersionError, Versions};
use super::wire;
use crate::options::NodeOptions;
use crate::store::{AppliedState, ClusterId, Incarnation};

/// The version of the messages in `proto/peer.proto`. A node refuses all other versions.
pub(crate) const PROTOCOL: u32 = 1;

/// The refusal reason for a removed member. It is sent in the response metadata so that the member
/// learns of its removal.
const REMOVED: &str = "removed";

/// The metadata key of a machine-readable refusal reason.
const REFUSAL: &str = "raftgate-refusal";

/// The refusal reason used while this node has not yet joined a cluster.
const NOT_JOINED: &str = "not_joined";

/// The identity that this node sends with all its messages.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) cluster_name: Arc<str>,
    /// The peer address that this node advertises when it joins a cluster.
    pub(crate) peer_address: String,
    pub(crate) admin_address: String,
    /// A random ID that tells a node from its clone, and an ephemeral node's memberships apart.
    pub(crate) process: u64,
    /// The node ID. It is set once, either at startup or when the cluster assigns it.
    node_id: OnceLock<NodeId>,
    incarnation: Incarnation,
    incarnation_bytes: Bytes,
    /// The cluster. It is set once, after the node has stored the cluster ID on disk.
    cluster: OnceLock<Cluster>,
    applied: watch::Receiver<AppliedState>,
    versions: Versions,
    metrics: Metrics,
    /// The throttle for logging refusals, keyed by reason and claimed sender.
    refused: LogThrottle<(&'static str, Option<NodeId>)>,
}

#[derive(Debug)]
struct Cluster {
    id: ClusterId,
    bytes: Bytes,
    text: Arc<str>,
}

impl Identity {
    pub(crate) fn new(options: &NodeOptions) -> Identity {
        let known = options.opened.identity.get();
        let node_id = known.map(|known| known.node_id).or(options.node_id);
        let incarnation = known.map_or_else(Incarnation::random, |known| known.incarnation);
        let incarnation_bytes = Bytes::copy_from_slice(&incarnation.0);
        let node_id = node_id.map_or_else(OnceLock::new, OnceLock::from);
        Identity {
            node_id,
            incarnation,
            incarnation_bytes,
            cluster: OnceLock::new(),
            applied: options.opened.applied.clone(),
            versions: Versions::new(known.is_some()),
            metrics: options.metrics.clone(),
            cluster_name: Arc::from(&*options.cluster_name),
            peer_address: options.peer_address.clone(),
            admin_address: options.admin_address.clone(),
            process: fastrand::u64(1..),
            refused: LogThrottle::default(),
        }
    }

    /// Returns this node's ID, or 0 if it has none yet.
    pub(crate) fn node_id(&self) -> NodeId {
        self.node_id.get().copied().unwrap_or(0)
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Records that this node belongs to cluster `id` as `node_id`. Later calls have no effect.
    pub(crate) fn join(&self, id: ClusterId, node_id: NodeId) {
        let _ = self.node_id.set(node_id);
        let text = Arc::from(id.to_string());
        let _ = self.cluster.set(Cluster {
            id,
            bytes: Bytes::copy_from_slice(&id.0),
            text,
        });
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.get().map(|cluster| cluster.id)
    }

    pub(crate) fn cluster_text(&self) -> Option<Arc<str>> {
        self.cluster.get().map(|cluster| Arc::clone(&cluster.text))
    }

    /// Builds the header of a message to `receiver`. Until this node belongs to a cluster, the
    /// cluster ID is empty and every receiver refuses the message.
    pub(crate) fn header(&self, receiver: NodeId) -> Header {
        Header {
            cluster_id: self
                .cluster
                .get()
                .map(|cluster| cluster.bytes.clone())
                .unwrap_or_default(),
            sender: self.node_id(),
            incarnation: self.incarnation_bytes.clone(),
            receiver,
            protocol: PROTOCOL,
            receiver_incarnation: Bytes::new(),
        }
    }

    /// Builds a header that is addressed to a specific `incarnation` of the receiver.
    ///
    /// This is used for requests whose response grants a vote or confirms that data is on disk. A
    /// node with the same ID but a different data directory must not respond, because it has no
    /// record of the promises that the member has made.
    pub(crate) fn header_to(&self, receiver: NodeId, incarnation: Incarnation) -> Header {
        let is_known = incarnation != Incarnation::default();
        let receiver_incarnation = if is_known {
            Bytes::copy_from_slice(&incarnation.0)
        } else {
            Bytes::new()
        };
        Header {
            receiver_incarnation,
            ..self.header(receiver)
        }
    }

    /// Checks an incoming header against the authenticated `sender`. If the message is refused, the
    /// refusal is counted and the returned status explains why.
    pub(crate) fn admit(&self, header: Option<&Header>, sender: Proved) -> Result<(), Status> {
        self.check_numbered(header.map(|header| header.sender), sender)?;
        self.admit_any(header, sender)
    }

    /// Checks that neither the certificate nor the `claimed` ID is that of an ephemeral node.
    pub(crate) fn check_numbered(
        &self,
        claimed: Option<NodeId>,
        sender: Proved,
    ) -> Result<(), Status> {
        let is_ephemeral = |id| self.applied.borrow().state.is_ephemeral(id);
        if sender.0 == Some(ANY_EPHEMERAL) || claimed.is_some_and(is_ephemeral) {
            let detail =
                "an ephemeral node may only join, leave, read, and report its status and counts";
            return Err(self.refuse("ephemeral", detail.to_owned(), claimed));
        }
        Ok(())
    }

    /// Like [`Identity::admit`], but for the calls that ephemeral nodes may make too.
    pub(crate) fn admit_any(&self, header: Option<&Header>, sender: Proved) -> Result<(), Status> {
        self.check_claim(header.map(|header| header.sender), sender)?;
        match self.refusal(header) {
            None => Ok(()),
            Some((reason, detail)) => {
                Err(self.refuse(reason, detail, header.map(|header| header.sender)))
            }
        }
    }

    /// Checks that the sender named in a message is the authenticated sender.
    pub(crate) fn check_claim(
        &self,
        claimed: Option<NodeId>,
        sender: Proved,
    ) -> Result<(), Status> {
        match (claimed, sender.0) {
            (Some(claimed), Some(ANY_EPHEMERAL)) if EPHEMERAL_IDS.contains(&claimed) => Ok(()),
            (Some(claimed), Some(ANY_EPHEMERAL)) => {
                let detail = format!(
                    "the message is from node {claimed}, but the certificate is for ephemeral \
                     nodes"
                );
                Err(self.refuse("certificate", detail, Some(claimed)))
            }
            (Some(claimed), Some(proved)) if claimed != proved => {
                let detail = format!(
                    "the message is from node {claimed}, but the certificate belongs to node \
                     {proved}"
                );
                Err(self.refuse("certificate", detail, Some(claimed)))
            }
            _ => Ok(()),
        }
    }

    /// Records the version that member `id` has reported.
    pub(crate) fn note_version(&self, id: NodeId, version: &str) {
        self.versions.note(id, version, &self.applied.borrow());
    }

    /// Fails if this node must not exchange votes and entries with member `id`.
    pub(crate) fn check_version(&self, id: NodeId) -> Result<(), VersionError> {
        self.versions.check(id, &self.applied.borrow())
    }

    /// Returns the outdated version that keeps member `id` from replicating: its own, or for this node a voter's.
    pub(crate) fn outdated_version(&self, id: NodeId, is_own: bool) -> Option<VersionError> {
        let applied = self.applied.borrow();
        let voters = applied.membership.voter_ids().filter(|_| is_own);
        voters
            .chain([id])
            .filter_map(|id| self.versions.check(id, &applied).err())
            .find(|error| matches!(error, VersionError::TooOld { .. }))
    }

    /// Works like [`Identity::check_version`] for the sender of a message, and counts a refusal.
    fn admit_version(&self, header: Option<&Header>) -> Result<(), Status> {
        let sender = header.map(|header| header.sender);
        let checked = sender.map_or(Ok(()), |id| self.check_version(id));
        checked.map_err(|error| {
            let reason = match error {
                VersionError::TooOld { .. } => "protocol",
                VersionError::Unreported(_) => NOT_JOINED,
            };
            self.refuse(reason, error.to_string(), sender)
        })
    }

    /// Checks that a vote belongs to its sender, because a leader or candidate may act only for
    /// itself, and that the sender's version may take part. A missing vote is rejected later, when
    /// the message is parsed.
    pub(crate) fn check_vote(
        &self,
        header: Option<&Header>,
        vote: Option<&VoteState>,
    ) -> Result<(), Status> {
        let sender = header.map(|header| header.sender);
        match vote
            .and_then(|vote| vote.leader.as_ref())
            .map(|leader| leader.node_id)
        {
            Some(voter) if sender != Some(voter) => {
                let detail = format!(
                    "the message is from node {}, but its vote belongs to node {voter}",
                    sender.unwrap_or(0)
                );
                Err(self.refuse("vote", detail, sender))
            }
            _ => self.admit_version(header),
        }
    }

    /// Refuses the certificate of a removed node, for calls that have no header.
    pub(crate) fn check_not_removed(&self, sender: Proved) -> Result<(), Status> {
        let removed = sender
            .0
            .filter(|&id| self.applied.borrow().state.removed_member(id).is_some());
        removed.map_or(Ok(()), |id| {
            let detail = format!(
                "node {id} was removed, and its id cannot be reused: issue a certificate for a \
                 new id"
            );
            Err(self.refuse("certificate", detail, removed))
        })
    }

    fn refuse(&self, reason: &'static str, detail: String, sender: Option<NodeId>) -> Status {
        self.metrics
            .raft_peer_refusals
            .with_label_values(&[reason])
            .inc();
        if [NOT_JOINED, REMOVED].contains(&reason) {
            // These refusals are expected. Peers retry until this node knows its cluster, and a
            // removed node retries until it learns of its removal.
            tracing::debug!(reason, detail, sender, "peer message refused");
        } else if let Some(count) = self
            .refused
            .note((reason, sender.map(kind_of)), Instant::now())
        {
            tracing::warn!(reason, detail, sender, count, "peer messages refused");
        }
        let mut status = Status::failed_precondition(detail);
        if reason == REMOVED {
            status
                .metadata_mut()
                .insert(REFUSAL, MetadataValue::from_static(REMOVED));
        }
        status
    }

    fn refusal(&self, header: Option<&Header>) -> Option<(&'static str, String)> {
        let Some(header) = header else {
            return Some(("no_header", "no header".to_owned()));
        };
        if header.protocol != PROTOCOL {
            return Some((
                "protocol",
                format!(
                    "the sender uses protocol {}, but this node uses {PROTOCOL}",
                    header.protocol
                ),
            ));
        }
        let Some(cluster) = self.cluster.get() else {
            return Some((NOT_JOINED, format!("node {} is starting", self.node_id())));
        };
        if header.cluster_id != cluster.bytes {
            return Some((
                "cluster",
                format!(
                    "node {} belongs to cluster {}",
                    self.node_id(),
                    cluster.text
                ),
            ));
        }
        if header.receiver != self.node_id() {
            return Some((
                "receiver",
                format!(
                    "a message for node {} arrived at node {}",
                    header.receiver,
                    self.node_id()
                ),
            ));
        }
        let is_for_this_incarnation = header.receiver_incarnation.is_empty()
            || header.receiver_incarnation == self.incarnation_bytes;
        if !is_for_this_incarnation && !KnownBug::IdReuse.is_on() {
            let detail = format!(
                "node {} is a member with a different data directory: remove that member and add \
                 this node under a new id",
                self.node_id()
            );
            return Some(("incarnation", detail));
        }
        let incarnation = match wire::read_incarnation(&header.incarnation) {
            Ok(incarnation) => incarnation,
            Err(error) => return Some(("malformed", error.to_string())),
        };
        let applied = self.applied.borrow();
        let known = applied.membership.membership().get_node(&header.sender);
        let has_left = known.is_none()
            && (EPHEMERAL_IDS.start..applied.state.next_ephemeral_id()).contains(&header.sender);
        let removed = applied.state.removed_member(header.sender);
        match removed.or(has_left.then_some(incarnation.0)) {
            Some(removed) if removed == incarnation.0 => {
                return Some((
                    REMOVED,
                    format!("node {} was removed from the cluster", header.sender),
                ));
            }
            Some(_) if !KnownBug::IdReuse.is_on() => {
                let detail = format!(
                    "node {} was removed, and its id cannot be reused: add this node under a new \
                     id",
                    header.sender
                );
                return Some(("incarnation", detail));
            }
            _ => {}
        }
        let known = known?;
        let detail = || {
            format!(
                "node {} is known with a different data directory: remove that member and add \
                 this node under a new id",
                header.sender
            )
        };
        let is_other = known.incarnation != incarnation && !KnownBug::IdReuse.is_on();
        is_other.then(|| ("incarnation", detail()))
    }
}

/// Maps all ephemeral IDs to one, so that churn cannot fill the log.
fn kind_of(sender: NodeId) -> NodeId {
    if EPHEMERAL_IDS.contains(&sender) {
        ANY_EPHEMERAL
    } else {
        sender
    }
}

/// Returns true if a peer's refusal indicates that this node was removed from the cluster.
pub(crate) fn says_removed(status: &Status) -> bool {
    status
        .metadata()
        .get(REFUSAL)
        .is_some_and(|refusal| refusal == REMOVED)
}
