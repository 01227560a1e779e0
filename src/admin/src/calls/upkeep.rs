//! The calls for automatic voters, invitations and rotations.

use http::Method;
use raftgate_api as api;
use raftgate_api::openapi::{Right, Values};

use super::entry::{Entry, Group};
use super::parameters::path;
use crate::upkeep::{invitations, key_export, rotation, voters};

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "cluster",
        right: Right::Administer,
    };
    vec![
        group
            .call(
                Method::PUT,
                "/v1/cluster/voters",
                voters::put,
                "setVoterGoal",
                "Set the number of voters that the leader maintains",
            )
            .body::<api::VoterGoal>()
            .returns::<api::VoterGoal>(200, "The goal is committed.")
            .fails(&[504]),
        group
            .get(
                "/v1/cluster/invitations",
                invitations::list,
                "listInvitations",
                "List the invitations",
            )
            .returns::<api::Invitations>(200, "The invitations."),
        group
            .post(
                "/v1/cluster/invitations",
                invitations::create,
                "createInvitation",
                "Invite a node",
            )
            .body::<api::NewInvitation>()
            .returns::<api::Invitation>(201, "The invitation, with its text.")
            .fails(&[504]),
        group
            .call(
                Method::DELETE,
                "/v1/cluster/invitations/{id}",
                invitations::revoke,
                "revokeInvitation",
                "Revoke an invitation",
            )
            .accepts(&[path("id", Values::Text, "The invitation's ID.")])
            .returns::<api::Invitations>(200, "The remaining invitations.")
            .fails(&[404, 504]),
        group
            .get(
                "/v1/cluster/rotation",
                rotation::get,
                "getRotation",
                "Read the state of the CA's rotation",
            )
            .returns::<api::Rotation>(200, "The state."),
        group
            .call(
                Method::PUT,
                "/v1/cluster/rotation",
                rotation::begin,
                "beginRotation",
                "Give the members a new CA",
            )
            .body::<api::NewRotation>()
            .returns::<api::Rotation>(202, "The rotation continues by itself.")
            .fails(&[504]),
        group
            .call(
                Method::DELETE,
                "/v1/cluster/rotation/old-authority",
                rotation::finish,
                "finishRotation",
                "Distrust the old CA, and replace the cluster's keys",
            )
            .returns::<api::Rotation>(202, "The rotation continues by itself.")
            .fails(&[504]),
        group
            .call(
                Method::DELETE,
                "/v1/cluster/key-notice",
                key_export::dismiss,
                "dismissKeyNotice",
                "Dismiss the notice that asks for the export of the encryption key",
            )
            .returns::<api::KeyDismissal>(200, "The notice is dismissed.")
            .fails(&[504]),
    ]
}
