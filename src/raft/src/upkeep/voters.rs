//! The one controller that changes voters: it readmits members with old disks, and follows [`plan`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use raftgate_model::limits::UPKEEP_LEVEL;
use raftgate_model::upkeep::{Demoted, Enrolment, VoterGoal};
use raftgate_model::{NodeId, Stored as _};
use tokio::time::{Instant, timeout};

use super::plan::{self, Seen, Step};
use crate::controller::{self, Controller, Leadership};
use crate::error::MemberError;
use crate::health::troubles::{Trouble, TroubleKind};
use crate::membership::readmission::Readmission;
use crate::membership::{MemberChange, Proposed, describe};
use crate::node::Node;
use crate::shared::Shared;
use crate::store::StoredMembership;

const INTERVAL: Duration = Duration::from_secs(1);
const READMISSION_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which a failed promotion is a problem, which outlasts the next attempt.
const REPORTED_FOR: Duration = Duration::from_secs(30);
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// For each member, whether it works, and since when this leader has seen that.
type History = BTreeMap<NodeId, (bool, Instant)>;

/// Looks after the voters while `node` is the leader, until it stops.
pub(crate) async fn run(node: Node) {
    let shared = node.shared();
    shared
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
            self.0.pursue_goal(&mut history).await;
            let _ = timeout(pause, excluded.changed()).await;
        }
    }
}

impl Shared {
    async fn pursue_goal(self: &Arc<Self>, history: &mut History) {
        let state = self.state();
        let goal = VoterGoal::read(state.status(), "");
        if goal.is_none() && Enrolment::by_node(&state).all(|(_, new)| new.replaces.is_none()) {
            return history.clear();
        }
        let membership = self.tiers.membership();
        let members = self.survey(&membership, history);
        let deadline = Instant::now() + self.timing.for_commit(STEP_TIMEOUT);
        // A member with an old disk gets its own place back.
        let excluded = self.exclusions.members.borrow().clone();
        let is_readmitting = excluded
            .iter()
            .any(|(&id, member)| member.was_voter && self.is_reachable(id));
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
                let _ = self
                    .write_documents(None, Vec::from_iter(done), deadline)
                    .await;
            }
            Some(Step::Remove(id)) => match self
                .change_here(MemberChange::Remove(id), deadline)
                .await
            {
                Ok(_) => self.audit("remove a replaced member", [id]),
                Err(error) => tracing::warn!(id, %error, "a replaced member was not removed yet"),
            },
            Some(Step::Voters(voters)) => {
                let failure = self.set_voters(&membership, &voters, deadline).await.err();
                self.failed_promotion.send_replace(
                    failure
                        .as_ref()
                        .map(|error| (Instant::now(), error.to_string())),
                );
                if failure.is_some() {
                    // Another spare gets its turn.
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

    fn survey(&self, membership: &StoredMembership, history: &mut History) -> Vec<Seen> {
        let state = self.state();
        let troubles = self.troubles();
        history.retain(|id, _| membership.get_node(id).is_some());
        let observe = |id: NodeId| {
            let is_voter = membership.voter_ids().any(|voter| voter == id);
            let works = id == self.node_id()
                || (self.works(id, &troubles) && (is_voter || self.has_keys(id)));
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
                zone: self
                    .member_reports
                    .report(id)
                    .map_or_else(|| self.zone(), |report| report.zone().to_owned()),
                replaces: enrolment.as_ref().and_then(|enrolment| enrolment.replaces),
                replaces_learner: enrolment.is_some_and(|enrolment| enrolment.replaces_learner),
            }
        };
        self.permanent_members().into_iter().map(observe).collect()
    }

    fn works(&self, id: NodeId, troubles: &[Trouble]) -> bool {
        self.is_reachable(id)
            && self.tiers.matched(id).is_some()
            && !self.divergence.is_outside(id)
            && self
                .member_reports
                .report(id)
                .is_some_and(|report| report.stands_aside.is_none())
            && !troubles
                .iter()
                .any(|trouble| trouble.node == id && trouble.is_disabling())
    }

    /// Returns true if member `id` could lead with the keys that it has.
    fn has_keys(&self, id: NodeId) -> bool {
        let sealing = self
            .key_sharing
            .get()
            .and_then(|sharing| sharing.keys.keyring().sealing_id());
        sealing.is_none_or(|key| !self.key_census().lacking(&key).contains(&id))
            && self
                .signing_of(id)
                .is_none_or(|signing| !signing.authority.is_empty())
    }

    async fn set_voters(
        self: &Arc<Self>,
        planned: &StoredMembership,
        voters: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        let raft = self.raft_to_propose()?;
        if !voters.contains(&self.node_id()) && !self.other_voters().is_empty() {
            // The next leader plans the same step.
            self.hand_over(None, deadline).await;
            return Ok(());
        }
        let turn = self.turn(deadline).await?;
        let seen = self.settled(&raft, deadline).await?;
        // Ephemeral nodes may have come and gone.
        if seen.get_joint_config() != planned.get_joint_config() {
            return Ok(());
        }
        self.check_voters(&Vec::from_iter(voters.iter().copied()), deadline)
            .await?;
        let proposed = Proposed {
            changes: ChangeMembers::ReplaceAllVoters(voters.clone()),
            retain: true,
            seen: *seen.log_id(),
        };
        let (_, after) = self
            .propose_members(&raft, turn, proposed, deadline)
            .await?;
        tracing::info!(before = %describe(&seen), %after, "changed the voters automatically");
        self.audit("set the voters", voters.iter().copied());
        Ok(())
    }

    pub(crate) fn promotion_trouble(&self) -> Option<Trouble> {
        let (at, reason) = self.failed_promotion.borrow().clone()?;
        (at.elapsed() < REPORTED_FOR && self.leads_with_quorum()).then(|| {
            Trouble::new(
                TroubleKind::PromotionFailing,
                self.node_id(),
                format!("It keeps trying: {reason}."),
            )
        })
    }

    /// Records an operator's choice of a role, so that the controller does not undo it.
    pub(crate) async fn mark_role(
        self: &Arc<Self>,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        let state = self.state();
        let (key, mark) = match change {
            MemberChange::Demote(id) => Demoted {}.put(&id.to_string()),
            MemberChange::Promote(id) | MemberChange::Remove(id) => {
                Demoted::remove(&id.to_string())
            }
            MemberChange::Lead(_) => return Ok(()),
        };
        if state.feature_level() < UPKEEP_LEVEL || state.status().get(&key) == mark.as_ref() {
            return Ok(());
        }
        self.write_documents(None, vec![(key, mark)], deadline)
            .await
    }
}
