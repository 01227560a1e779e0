//! Automatic voters, invitations, and the rotation of the CA.

use raftgate_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of voters that the leader maintains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct VoterGoal {
    /// 3 or 5. Without it, only operators change voters.
    pub count: Option<usize>,
    /// The time after which a spare replaces a failed voter, from `10s` to `24h`. The default is `5m`.
    pub exchange_after: Option<String>,
}

/// A request for an invitation that works once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct NewInvitation {
    /// The time for which it is valid, up to `7d`. The default is `1h`.
    pub expires_in: Option<String>,
    /// The member that is removed once the new node has taken its place.
    pub replaces: Option<NodeId>,
}

/// An invitation that can still be used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Invitation {
    /// Its ID, which is no secret.
    pub id: String,
    /// The client that created it.
    pub author: String,
    /// The end of its validity.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: String,
    /// The number of nodes that may still use it.
    pub uses_left: usize,
    /// The nodes that have used it and can still join, unless it is revoked.
    pub pending: Vec<NodeId>,
    /// The member that the new node replaces.
    pub replaces: Option<NodeId>,
    /// The secret argument of `raftgate cluster join`, only when it is created.
    pub text: Option<String>,
}

/// A list of invitations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Invitations {
    /// The invitations that can still be used.
    pub items: Vec<Invitation>,
}

/// A request to begin or resume a rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct NewRotation {
    /// All permanent members as `ID=PEER_ADDRESS`, which the operator has confirmed.
    pub members: Vec<String>,
}

/// A step of a rotation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum RotationStep {
    /// No rotation is unfinished.
    #[default]
    None,
    /// The members receive the new CA.
    Spreading,
    /// All members have it, and the rotation can be finished.
    Ready,
    /// The members distrust the old CA, and then replace the cluster's keys.
    Finishing,
}

/// The state of a rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Rotation {
    /// The current step.
    pub step: RotationStep,
    /// The members that have not completed it.
    pub waiting_for: Vec<NodeId>,
    /// The certificate of the CA with which the node signs, in PEM.
    pub authority: Option<String>,
    /// The secrets that a rotation does not replace.
    pub secrets: Vec<String>,
    /// The secrets that the last step has yet to encrypt with the new key. Version 0.6.0 lacks this field,
    /// and replaces neither that encryption nor the members' keys.
    pub unrotated_secrets: Option<Vec<String>>,
    /// Whether the encryption key is a `secrets.key_file`, which a rotation does not replace.
    pub has_key_file: bool,
    /// Whether the current CA lets all its clients accept the next one until the rotation is finished.
    pub has_transition: bool,
}

/// The encryption key for which no notice asks any more.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyDismissal {
    /// The key's ID.
    pub key: String,
}
