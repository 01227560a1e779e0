//! The one controller that changes voters: it readmits members with old disks, and follows [`plan`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use raftgate_model::upkeep::{Demoted, Enrolment, VoterGoal};
use raftgate_model::{NodeId, Stored as _};
use tokio::time::{Instant, timeout};

use super::plan::{self, Seen, Step};
use crate::controller::{self, Controller, Leadership};
use crate::error::MemberError;
use crate::health::divergence::Divergence;
use crate::health::troubles;
use crate::health::troubles::{Trouble, TroubleKind};
use crate::membership::readmission::Readmission;
use crate::membership::{MemberChange, Proposed, checks, describe, leader_transfer};
use crate::node::Node;
use crate::node_core::Core;
use crate::shared::Shared;
use crate::store::StoredMembership;
use crate::{membership, proposals, upkeep};
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(1);
const READMISSION_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which a failed promotion is reported. It is longer than the pause before the next attempt.
const REPORTED_FOR: Duration = Duration::from_secs(30);
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether each member works, and the time at which this leader first saw that state.
type History = BTreeMap<NodeId, (bool, Instant)>;

/// The automatic changes of voters.
#[derive(Debug, Default)]
pub(crate) struct Promotion {
    /// The time and the reason of the last failure.
    failure: watch::Sender<Option<(Instant, String)>>,
}

/// Maintains the voters whenever `node` is the leader, until the node stops.
pub(crate) async fn run(node: Node) {
    let shared = node.shared();
    shared
        .core
        .stopping
        .run_until_cancelled(controller::run(node, &Voters(Arc::clone(&shared))))
        .await;
}

struct Voters(Arc<Shared>);

impl Controller for Voters {
    const NAME: &'static str = "voters";

    async fn run(&self, leader: Leadership) {
        let mut excluded = self.0.exclusions.members.subscribe();
        let mut history = History::new();
        loop {
            let pause = if excluded.borrow_and_update().is_empty() {
                INTERVAL
            } else {
                READMISSION_INTERVAL
            };
            Readmission(&self.0).advance(&leader).await;
            pursue_goal(&self.0, &mut history).await;
            let _ = timeout(pause, excluded.changed()).await;
        }
    }
}

async fn pursue_goal(shared: &Arc<Shared>, history: &mut History) {
    let core = &shared.core;
    let state = core.state();
    let goal = VoterGoal::read(state.status(), "");
    if goal.is_none() && Enrolment::by_node(&state).all(|(_, new)| new.replaces.is_none()) {
        return history.clear();
    }
    let membership = core.tiers.membership();
    let members = survey(shared, &membership, history);
    let deadline = Instant::now() + core.timing.for_commit(STEP_TIMEOUT);
    // A voter that was excluded for an old disk votes again before any spare is promoted.
    let excluded = shared.exclusions.members.borrow().clone();
    let is_readmitting = excluded
        .iter()
        .any(|(&id, member)| member.was_voter && core.is_reachable(id));
    match plan::next_step(goal.filter(|_| !is_readmitting), &members) {
        None => {}
        Some(Step::Replaced(id)) => {
            let id = id.to_string();
            let done = Enrolment::read(state.status(), &id).map(|old| {
                Enrolment {
                    replaces: None,
                    ..old
                }
                .put(&id)
            });
            // The next round repeats a failed write.
            let _ = upkeep::write_documents(shared, None, Vec::from_iter(done), deadline).await;
        }
        Some(Step::Remove(id)) => {
            match membership::change_here(shared, MemberChange::Remove(id), deadline).await {
                Ok(_) => shared.attached.audit("remove a replaced member", [id]),
                Err(error) => tracing::warn!(id, %error, "a replaced member was not removed yet"),
            }
        }
        Some(Step::Voters(voters)) => {
            let failure = set_voters(shared, &membership, &voters, deadline)
                .await
                .err();
            shared.promotion.failure.send_replace(
                failure
                    .as_ref()
                    .map(|error| (Instant::now(), error.to_string())),
            );
            if failure.is_some() {
                // The failed learners begin their probation again, so that the next attempt can use others.
                for member in members
                    .iter()
                    .filter(|member| !member.is_voter && voters.contains(&member.id))
                {
                    history.remove(&member.id);
                }
            }
        }
    }
}

fn survey(shared: &Shared, membership: &StoredMembership, history: &mut History) -> Vec<Seen> {
    let core = &shared.core;
    let state = core.state();
    let troubles = troubles::troubles(shared);
    history.retain(|id, _| membership.get_node(id).is_some());
    let observe = |id: NodeId| {
        let is_voter = membership.voter_ids().any(|voter| voter == id);
        let works = id == core.node_id()
            || (works(core, &shared.divergence, id, &troubles)
                && (is_voter || has_keys(shared, id)));
        let known = history.get(&id).filter(|(worked, _)| *worked == works);
        let since = known.map_or_else(Instant::now, |(_, since)| *since);
        history.insert(id, (works, since));
        let enrolment = Enrolment::read(state.status(), &id.to_string());
        Seen {
            id,
            is_voter,
            works,
            steady_for: since.elapsed(),
            is_demoted: !is_voter && Demoted::read(state.status(), &id.to_string()).is_some(),
            zone: core
                .member_reports
                .report(id)
                .map_or_else(|| shared.attached.zone(), |report| report.zone().to_owned()),
            replaces: enrolment.as_ref().and_then(|enrolment| enrolment.replaces),
            replaces_learner: enrolment.is_some_and(|enrolment| enrolment.replaces_learner),
        }
    };
    core.permanent_members().into_iter().map(observe).collect()
}

fn works(core: &Core, divergence: &Divergence, id: NodeId, troubles: &[Trouble]) -> bool {
    core.is_reachable(id)
        && core.tiers.matched(id).is_some()
        && !divergence.is_outside(id)
        && core
            .member_reports
            .report(id)
            .is_some_and(|report| report.stands_aside.is_none())
        && !troubles
            .iter()
            .any(|trouble| trouble.node == id && trouble.is_disabling())
}

/// Returns true if member `id` could lead with its encryption keys and its CA.
fn has_keys(shared: &Shared, id: NodeId) -> bool {
    let sealing = shared
        .attached
        .keys
        .sharing
        .get()
        .and_then(|sharing| sharing.keys.keyring().sealing_id());
    sealing.is_none_or(|key| {
        !shared
            .attached
            .keys
            .key_census(&shared.core)
            .lacking(&key)
            .contains(&id)
    }) && shared
        .ca
        .signing_of(&shared.core, id)
        .is_none_or(|signing| !signing.authority.is_empty())
}

async fn set_voters(
    shared: &Arc<Shared>,
    planned: &StoredMembership,
    voters: &BTreeSet<NodeId>,
    deadline: Instant,
) -> Result<(), MemberError> {
    let core = &shared.core;
    let raft = proposals::raft_to_propose(core)?;
    if !voters.contains(&core.node_id()) && !core.other_voters().is_empty() {
        // The next leader plans the same step.
        leader_transfer::transfer_leadership(shared, None, deadline).await;
        return Ok(());
    }
    let turn = shared.turns.turn(deadline).await?;
    let seen = membership::settled(core, &raft, deadline).await?;
    // Ephemeral nodes may have joined or left since the step was planned.
    if seen.get_joint_config() != planned.get_joint_config() {
        return Ok(());
    }
    checks::check_voters(shared, &Vec::from_iter(voters.iter().copied()), deadline).await?;
    let proposed = Proposed {
        changes: ChangeMembers::ReplaceAllVoters(voters.clone()),
        retain: true,
        seen: *seen.log_id(),
    };
    let (_, after) = membership::propose_members(core, &raft, turn, proposed, deadline).await?;
    tracing::info!(before = %describe(&seen), %after, "changed the voters automatically");
    shared
        .attached
        .audit("set the voters", voters.iter().copied());
    Ok(())
}

/// Records an operator's choice of a role, so that the controller does not undo it.
pub(crate) async fn mark_role(
    shared: &Arc<Shared>,
    change: MemberChange,
    deadline: Instant,
) -> Result<(), MemberError> {
    let state = shared.core.state();
    let (key, mark) = match change {
        MemberChange::Demote(id) => Demoted {}.put(&id.to_string()),
        MemberChange::Promote(id) | MemberChange::Remove(id) => Demoted::remove(&id.to_string()),
        MemberChange::Lead(_) => return Ok(()),
    };
    // An outdated cluster refuses the mark, but may have to remove a member in order to recover.
    if state.is_outdated() || state.status().get(&key) == mark.as_ref() {
        return Ok(());
    }
    upkeep::write_documents(shared, None, vec![(key, mark)], deadline).await
}

impl Promotion {
    pub(crate) fn promotion_trouble(&self, core: &Core) -> Option<Trouble> {
        let (at, reason) = self.failure.borrow().clone()?;
        (at.elapsed() < REPORTED_FOR && core.leads_with_quorum()).then(|| {
            Trouble::new(
                TroubleKind::PromotionFailing,
                core.node_id(),
                format!("It keeps trying: {reason}."),
            )
        })
    }
}
