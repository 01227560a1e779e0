//! Writes the first state of a cluster for `raftgate cluster create`.
//!
//! It is a restore, of a backup or of nothing. The node's file therefore needs no `initial_members`,
//! and a node that has lost its disk never forms a second cluster.

use raftgate_base::clock;
use raftgate_config::NodeConfig;
use raftgate_ctl::arguments::CreateArguments;
use raftgate_identity::secrets::new_token;
use raftgate_model::access::{AccessChange, Token, sha256};
use raftgate_model::upkeep::VoterGoal;
use raftgate_model::{Command, CommandBody, Name, StatusChanges, Stored as _};
use raftgate_raft::store::Backup;

use super::recovery;

/// Creates the data directory with an `invitation`, and returns warnings about secrets that lack their key.
pub(crate) fn found(
    config: &NodeConfig,
    arguments: &CreateArguments,
    mut invitation: StatusChanges,
    prepare: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<Vec<String>> {
    let mut backup = arguments
        .from
        .as_deref()
        .map_or_else(|| Ok(Backup::empty()), Backup::read)?;
    let goal = VoterGoal::read(backup.state().status(), "").unwrap_or_default();
    invitation.documents.push(goal.put(""));
    let mut commands = vec![
        CommandBody::enable_all_features(),
        CommandBody::ChangeStatus(invitation),
    ];
    if !backup.state().access().is_initialized() {
        // The first account comes with a token, which is not needed here.
        let new = new_token()?;
        let token = Token::new(&new.id, sha256(&new.text), clock::now(), None);
        for change in [
            AccessChange::Initialize(token),
            AccessChange::RevokeToken(new.id),
        ] {
            commands.push(CommandBody::ChangeAccess {
                account: Name::new("admin")?,
                change,
                idempotency: None,
            });
        }
    }
    for body in commands {
        backup.apply(&Command {
            proposed_at: clock::now(),
            actor: "create".to_owned(),
            body,
        });
    }
    let read = || {
        prepare().map_err(|error| std::io::Error::other(format!("{error:#}")))?;
        Ok(backup)
    };
    Ok(recovery::found(config, &arguments.key_file, read)?.unopened)
}
