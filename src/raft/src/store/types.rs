//! The openraft type configuration, and aliases for use in the rest of the program.

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias;
use raftgate_model::{NodeId, Outcome};
use serde::{Deserialize, Serialize};

use super::runtime::Runtime;
use super::snapshot::SnapshotFile;

openraft::declare_raft_types!(
    /// openraft's type configuration.
    pub TypeConfig:
        D = Proposal,
        R = Answer,
        NodeId = NodeId,
        Node = Member,
        AsyncRuntime = Runtime,
);

/// The term, leader and index of a log entry.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// The candidate that a node voted for, and whether a quorum has granted that candidate's vote
/// request.
pub type Vote = alias::VoteOf<TypeConfig>;
/// One entry of the log.
pub type Entry = alias::EntryOf<TypeConfig>;
/// The term and node ID of a leader, as used in log IDs.
pub type LeaderId = alias::LeaderIdOf<TypeConfig>;
/// The payload of a log entry.
pub type Payload = openraft::EntryPayload<Proposal, Membership>;
/// The voters and learners of a cluster.
pub type Membership = openraft::Membership<NodeId, Member>;
/// A membership with the log ID of its entry.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// The last log ID and the membership that a snapshot covers.
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// A snapshot's metadata and file.
pub type Snapshot = alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// The result of applying an entry: an outcome for a command, or `None` for a blank or membership
/// entry.
pub type Answer = Option<Outcome>;

/// An encoded command (see [`super::encode_command`]), which is opaque to openraft and the log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal(pub Bytes);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.0.len())
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A node's entry in the membership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Member {
    /// The address that peers connect to, as `host:port`.
    pub peer_address: String,
    /// The address of the node's admin API, as `host:port`.
    pub admin_address: String,
    /// The ID of the node's data directory, which changes if the node is wiped.
    pub incarnation: Incarnation,
}

/// The random ID of a cluster, generated at bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

/// The random ID of a data directory, generated at a node's first start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Incarnation(pub [u8; 16]);

macro_rules! random_id {
    ($name:ident) => {
        impl $name {
            /// Generates a random ID (UUID version 4).
            pub fn random() -> $name {
                $name(uuid::Uuid::new_v4().into_bytes())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                uuid::Uuid::from_bytes(self.0).fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

random_id!(ClusterId);
random_id!(Incarnation);

impl ClusterId {
    /// Generates an ID that sorts after those of earlier clusters, so that the names of backups do too.
    ///
    /// It has 16 ones, which put it after the random IDs of earlier versions, then the time in
    /// milliseconds, and 64 random bits. If a clock was wrong, it still follows the origins of `state`.
    pub(crate) fn after(state: &raftgate_model::State) -> ClusterId {
        let origins = state.origins().flat_map(uuid::Uuid::parse_str);
        let time = 0xffff << 48 | raftgate_base::clock::now().0;
        let order = origins.fold(time, |order, origin| {
            order.max(origin.as_u64_pair().0.saturating_add(1))
        });
        let (_, random) = uuid::Uuid::new_v4().as_u64_pair();
        ClusterId(uuid::Uuid::from_u64_pair(order, random).into_bytes())
    }
}
