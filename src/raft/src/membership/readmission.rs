//! Demotes a member that has lost entries ([`crate::peers::exclusions`]), and promotes it once it
//! has caught up.
//!
//! The leader first writes a status document, so that a later leader continues the work. The document
//! stays for an hour afterwards, so that `status` can say what happened.

use std::sync::Arc;
use std::time::Duration;

use raftgate_base::clock;
use raftgate_model::upkeep::Demoted;
use raftgate_model::{NodeId, Stored as _};
use tokio::time::Instant;

use super::MemberChange;
use crate::controller::{Leadership, WriteError};
use crate::error::MemberError;
use crate::health::troubles::{Trouble, TroubleKind};
use crate::membership;
use crate::node_core::Core;
use crate::peers::exclusions::{Excluded, Exclusions, Reversion, Standing};
use crate::shared::Shared;

const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The milliseconds for which a healed member is reported.
const REPORTED_FOR: u64 = 3_600_000;

/// The reason why a step must be repeated.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Member(#[from] MemberError),
}

/// The part of the voters' controller that handles old disks.
pub(crate) struct Readmission<'a>(pub(crate) &'a Arc<Shared>);

impl Readmission<'_> {
    /// Takes the next step for each excluded member.
    pub(crate) async fn advance(&self, leader: &Leadership) {
        let core = &self.0.core;
        // This node's election shows that it has caught up. The log reports its own failure.
        if self.0.exclusions.is_own_excluded() {
            let _ = core.closer.save_floor(None).await;
        }
        if self.0.exclusions.is_recorded(core.node_id()) {
            let healed = Reversion::Healed { at: clock::now() };
            let _ = self.record(leader, core.node_id(), healed).await;
        }
        let excluded = self.0.exclusions.members.borrow().clone();
        for (id, member) in excluded {
            if let Err(error) = self.step(leader, id, member).await {
                tracing::debug!(id, %error, "could not readmit a member yet");
            }
        }
        if let Err(error) = self.remove_old_documents(leader).await {
            tracing::debug!(%error, "could not remove the records of old disks");
        }
    }

    async fn step(
        &self,
        leader: &Leadership,
        id: NodeId,
        member: Excluded,
    ) -> Result<(), StepError> {
        let shared = &self.0;
        let core = &shared.core;
        let deadline = Instant::now() + core.timing.for_commit(STEP_TIMEOUT);
        let is_member = core.tiers.membership().get_node(&id).is_some();
        if is_member && !member.is_cleared {
            let was_voter = member.was_voter;
            self.record(leader, id, Reversion::Found { was_voter })
                .await?;
            if shared.exclusions.standing(id) == Standing::Ignored {
                membership::change_here(shared, MemberChange::Demote(id), deadline).await?;
            }
            return Ok(());
        }
        if is_member
            && member.was_voter
            && Demoted::read(core.state().status(), &id.to_string()).is_none()
        {
            membership::change_here(shared, MemberChange::Promote(id), deadline).await?;
        }
        self.record(leader, id, Reversion::Healed { at: clock::now() })
            .await?;
        shared.exclusions.members.send_modify(|members| {
            // The member may have lost entries again in the meantime.
            members.retain(|other, member| *other != id || (is_member && !member.is_cleared));
        });
        Ok(())
    }

    async fn record(
        &self,
        leader: &Leadership,
        id: NodeId,
        reversion: Reversion,
    ) -> Result<(), WriteError> {
        let is_outdated = self.0.core.states.borrow().is_outdated();
        if is_outdated || self.0.exclusions.reversion(id) == Some(reversion) {
            return Ok(());
        }
        leader
            .write_status(vec![reversion.put(&id.to_string())], STEP_TIMEOUT)
            .await
    }

    async fn remove_old_documents(&self, leader: &Leadership) -> Result<(), WriteError> {
        let status = self.0.core.states.borrow().status().clone();
        let membership = self.0.core.tiers.membership();
        let is_old = |(id, reversion): &(&str, Reversion)| match reversion {
            Reversion::Found { .. } => id
                .parse()
                .is_ok_and(|id| membership.get_node(&id).is_none()),
            Reversion::Healed { at } => at.0.abs_diff(clock::now().0) > REPORTED_FOR,
        };
        let old = Reversion::all(&status).filter(is_old);
        let removals: Vec<_> = old.map(|(id, _)| Reversion::remove(id)).collect();
        match removals.is_empty() {
            true => Ok(()),
            false => leader.write_status(removals, STEP_TIMEOUT).await,
        }
    }
}

/// Forgets this node's findings once another node leads. That leader makes its own.
pub(crate) fn forget_exclusions(core: &Core, exclusions: &Exclusions) {
    if core.leader().is_some_and(|leader| leader != core.node_id()) {
        let members = &exclusions.members;
        members.send_if_modified(|members| !std::mem::take(members).is_empty());
    }
}

/// Returns the trouble of a member that is excluded.
pub(crate) fn excluded_trouble(id: NodeId) -> Trouble {
    let detail = "It lacks changes that it had acknowledged, as after the snapshot of a virtual \
                  machine. It votes only for nodes that have them, and catches up by itself once \
                  a majority is available without it.";
    Trouble::new(TroubleKind::OldDisk, id, detail)
}

/// Returns this node's own trouble, if it is excluded.
pub(crate) fn own_excluded_trouble(core: &Core) -> Option<Trouble> {
    let floor = core.closer.floor()?;
    let leader = floor.leader_id.node_id;
    let mut trouble = excluded_trouble(core.node_id());
    if core.leader_with_quorum().is_none() && core.closer.last_log_id() < Some(floor) {
        let action = if core.is_reachable(leader) {
            format!("Keep node {leader} running, and start the other voters")
        } else {
            format!("Start the former leader, node {leader}")
        };
        trouble.detail += &format!(
            " {action}. `raftgate recover` on any node other than {leader} loses acknowledged \
             writes."
        );
    }
    Some(trouble)
}

/// Returns the members that have started from an old disk, now or in the last hour.
pub(crate) fn old_disk_troubles(core: &Core, exclusions: &Exclusions) -> Vec<Trouble> {
    let excluded = Vec::from_iter(exclusions.members.borrow().keys().copied());
    let mut troubles = Vec::from_iter(excluded.into_iter().map(excluded_trouble));
    let status = core.states.borrow().status().clone();
    for (id, reversion) in Reversion::all(&status) {
        let Ok(id) = id.parse() else { continue };
        let detail = "It has caught up, and has its role again. Do not roll back the disks of \
                      members, because two old disks can lose changes.";
        troubles.push(match reversion {
            Reversion::Found { .. } => excluded_trouble(id),
            Reversion::Healed { .. } => Trouble {
                is_over: true,
                ..Trouble::new(TroubleKind::OldDisk, id, detail)
            },
        });
    }
    let membership = core.tiers.membership();
    troubles.retain(|trouble| membership.get_node(&trouble.node).is_some());
    troubles
}
