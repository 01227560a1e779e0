//! The status documents with which a cluster looks after its own members and keys.
//!
//! A status write has no precondition, so each document has one writer: an admin, or the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::access::Credential;
pub use crate::history::Rewrite;
use crate::{Digest, NodeId, State, Stored, Timestamp};

/// The number of voters that the leader maintains. Without it, only operators change voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterGoal {
    /// 3 or 5.
    pub count: usize,
    /// The time for which a voter must be out of order before a spare takes its place.
    pub exchange_after: Duration,
}

impl Default for VoterGoal {
    fn default() -> VoterGoal {
        VoterGoal {
            count: 3,
            exchange_after: Duration::from_secs(300),
        }
    }
}

impl Stored for VoterGoal {
    const PREFIX: &'static str = "voter-goal";
}

/// The mark of a member that an operator has demoted, by its ID.
#[derive(Debug, Serialize, Deserialize)]
pub struct Demoted {}

impl Stored for Demoted {
    const PREFIX: &'static str = "transient/demoted/";
}

/// A permission to join, by its ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The hash of its secret.
    pub hash: Digest,
    /// The hash of the CA that it names. It ends with that CA.
    pub authority: Digest,
    /// The end of its validity.
    pub expires_at: Timestamp,
    /// The number of nodes that may use it.
    pub uses: usize,
    /// The member whose place the new node takes.
    pub replaces: Option<NodeId>,
    /// Whether that member was a learner when the invitation was created.
    #[serde(default)]
    pub replaces_learner: bool,
    /// The name of its author.
    pub author: String,
    /// The author's credential.
    pub credential: Credential,
    /// The node whose certificate or file has authenticated the author.
    pub node: Option<NodeId>,
    /// The fingerprint of the author's token, if it is in that node's file.
    pub file_token: Option<Digest>,
}

impl Stored for Invitation {
    const PREFIX: &'static str = "transient/invitation/";
}

impl Invitation {
    /// The default time for which an invitation is valid.
    pub const LIFETIME: Duration = Duration::from_secs(3600);

    /// Returns the invitation `id`, unless it was revoked or its author's rights have ended.
    pub fn unrevoked(state: &State, id: &str) -> Option<Invitation> {
        Invitation::read(state.status(), id).filter(|invitation| {
            state.access().check(&invitation.credential).is_ok()
                && invitation
                    .node
                    .is_none_or(|node| state.removed_member(node).is_none())
        })
    }

    /// Returns the number of nodes that may still use this invitation, whose ID is `id`.
    pub fn uses_left(&self, state: &State, id: &str) -> usize {
        let used = Enrolment::by_node(state).filter(|(_, enrolment)| enrolment.invitation == id);
        self.uses.saturating_sub(used.count())
    }
}

/// One use of an invitation, by the ID that the node has received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    /// The invitation's ID.
    pub invitation: String,
    /// The hash of the node's public key.
    pub key: Digest,
    /// The member whose place the node takes.
    pub replaces: Option<NodeId>,
    /// Whether that member was last known as a learner, so that the node gets no vote in its place.
    #[serde(default)]
    pub replaces_learner: bool,
}

impl Stored for Enrolment {
    const PREFIX: &'static str = "transient/enrolment/";
}

impl Enrolment {
    /// Returns all enrolments with their node's ID.
    pub fn by_node(state: &State) -> impl Iterator<Item = (NodeId, Enrolment)> {
        Enrolment::all(state.status())
            .filter_map(|(id, enrolment)| Some((id.parse().ok()?, enrolment)))
    }
}

/// An operator's request for a new CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The peer addresses of the only members that may receive it.
    pub members: BTreeMap<NodeId, String>,
}

impl Stored for Rotation {
    const PREFIX: &'static str = "transient/rotation/request";
}

/// The CA that the leader has chosen, once a majority has stored its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAuthority {
    /// Its hash.
    pub id: Digest,
    /// Whether the leader has found it in use, and so does not know who has its key.
    pub is_inherited: bool,
    /// Whether it has certified only new keys of the members. Version 0.6.0 certified their old ones.
    #[serde(default)]
    pub has_only_new_keys: bool,
}

impl Stored for NewAuthority {
    const PREFIX: &'static str = "transient/rotation/authority";
}

/// An operator's request to trust only the CA with this hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoleAuthority(pub Digest);

impl Stored for SoleAuthority {
    const PREFIX: &'static str = "transient/rotation/finish";
}

/// The IDs of the encryption keys that existed while the old CA was trusted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExposedKeys(pub BTreeSet<String>);

impl Stored for ExposedKeys {
    const PREFIX: &'static str = "transient/rotation/keys";
}

/// The leader's request that all members delete the log entries and snapshots with a retired encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compaction {
    /// The ID of the key that has replaced the others.
    pub key: String,
    /// A log index at which the state had no secret under a retired key.
    pub index: u64,
}

impl Stored for Compaction {
    const PREFIX: &'static str = "transient/rotation/compaction";
}

/// The reason why no notice asks for the export of an encryption key, by the key's ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyExport {
    /// The key was written to a file.
    Done,
    /// An operator has dismissed the notice.
    Dismissed,
}

impl Stored for KeyExport {
    const PREFIX: &'static str = "key-export/";
}
