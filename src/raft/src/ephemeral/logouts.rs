//! Lets an ephemeral node have a provider's logout and its usage written, although it may not write itself.
//!
//! The node only describes the logout. The leader builds the write, which can end sessions but not revive any.

use bytes::Bytes;
use raftgate_base::pb::peer as pb;
use raftgate_model::login::ProviderLogout;
use raftgate_model::usage::Entry;
use raftgate_model::{Command, CommandBody, State, StatusChanges};

use crate::store::{decode_command, encode_command};

/// The size above which a command is no such request.
const REQUEST_BYTES_MAX: usize = 1024;

/// Returns the logout, if that is all that `proposals` request.
pub(crate) fn requested(proposals: &[pb::Proposal], state: &State) -> Option<ProviderLogout> {
    let [only] = proposals else {
        return None;
    };
    let bytes = Some(&only.command).filter(|it| it.len() <= REQUEST_BYTES_MAX)?;
    ProviderLogout::requested(
        &decode_command(bytes).ok()?.body,
        state,
        raftgate_base::clock::now(),
    )
}

/// Returns the command that writes a logout, or bytes that are refused as no command.
pub(crate) fn command(logout: &ProviderLogout, state: &State) -> Bytes {
    let now = raftgate_base::clock::now();
    let changes = StatusChanges {
        term: None,
        documents: logout.changes(state.status(), now),
    };
    let command = Command {
        proposed_at: now,
        actor: "provider".to_owned(),
        body: CommandBody::ChangeStatus(changes),
    };
    encode_command(&command).unwrap_or_default()
}

/// Returns true if a proposal only adds to the totals of quotas.
pub(crate) fn is_usage_report(proposal: &pb::Proposal) -> bool {
    match decode_command(&proposal.command).map(|command| command.body) {
        Ok(CommandBody::ChangeStatus(changes)) => {
            matches!(Entry::read(&changes), Some(Entry::Report(_)))
        }
        _ => false,
    }
}
