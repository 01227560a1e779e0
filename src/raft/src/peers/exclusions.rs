//! Keeps members that have lost entries out of elections and quorums.
//!
//! A member that starts from an older copy of its disk has forgotten what it acknowledged, and how it
//! voted. It learns that from the first append whose previous entry it had acknowledged and now lacks.
//! It stores the leader's last log ID as its *floor*, and only then says so in every response. The
//! leader withholds its acknowledgements from openraft until
//! [`crate::membership::readmission`] has demoted it.
//!
//! The floor replaces what the member has forgotten: it votes and campaigns only in later terms, and
//! only for a log that reaches the floor.
//!
//! If the other voters are no majority, Raft has no guarantee left to protect, and no demotion can be
//! committed. The member then counts while it catches up, and votes again afterwards.

use std::collections::BTreeMap;

use raftgate_model::{NodeId, Stored, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::election::Candidacy;
use crate::store::LogCloser;
use crate::tiers::Tiers;

/// The status document about a member's old disk, which a later leader acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reversion {
    /// The member is excluded, and is promoted afterwards if it was a voter.
    Found { was_voter: bool },
    /// The member has caught up.
    Healed { at: Timestamp },
}

impl Stored for Reversion {
    const PREFIX: &'static str = "transient/old-disk/";
}

/// The leader's record of an excluded member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Excluded {
    pub(crate) was_voter: bool,
    /// The log index that covers everything that the member may have acknowledged.
    needed_index: u64,
    /// Whether the member has caught up, and has confirmed that it votes again.
    pub(crate) is_cleared: bool,
}

/// The leader's treatment of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Trusted,
    /// The member is a voter whose responses must not count.
    Ignored,
    CatchingUp,
    CaughtUp,
}

impl Standing {
    /// Returns the value of `is_excluded` in an append.
    pub(crate) fn order(self) -> Option<bool> {
        (self != Standing::Trusted).then_some(self != Standing::CaughtUp)
    }
}

/// The excluded members, as far as this node knows them.
#[derive(Debug)]
pub(crate) struct Exclusions {
    tiers: Tiers,
    log: LogCloser,
    /// The members that this node excludes while it is the leader.
    pub(crate) members: watch::Sender<BTreeMap<NodeId, Excluded>>,
}

impl Exclusions {
    pub(crate) fn new(tiers: Tiers, log: LogCloser) -> Exclusions {
        Exclusions {
            tiers,
            log,
            members: watch::Sender::default(),
        }
    }

    pub(crate) fn is_own_excluded(&self) -> bool {
        self.log.floor().is_some()
    }

    /// Returns true if this node's floor lets it support a candidate, which may be this node.
    pub(crate) fn allows(&self, candidacy: &Candidacy) -> bool {
        self.log.floor().is_none_or(|floor| {
            candidacy.vote.leader_id.term > floor.leader_id.term
                && candidacy.last_log_id >= Some(floor)
        })
    }

    /// Returns the index for the floor of member `id`. It omits the entries that only this leader's
    /// memory has, because no log would reach them after a power cut.
    pub(crate) fn floor_index(&self, id: NodeId) -> u64 {
        let last = self.log.synced_log_id().max(self.tiers.matched(id));
        last.map_or(0, |last| last.index)
    }

    /// Returns the document about a member.
    pub(crate) fn reversion(&self, id: NodeId) -> Option<Reversion> {
        Reversion::read(self.tiers.states.borrow().status(), &id.to_string())
    }

    /// Returns true if the log says that a member has lost entries.
    pub(crate) fn is_recorded(&self, id: NodeId) -> bool {
        matches!(self.reversion(id), Some(Reversion::Found { .. }))
    }

    /// Excludes a member, unless it is excluded already and still catching up.
    pub(crate) fn exclude(&self, id: NodeId) {
        let was_voter = self.tiers.voters().contains(&id)
            || self.reversion(id) == Some(Reversion::Found { was_voter: true });
        let needed_index = self.tiers.last_log_index();
        self.members.send_if_modified(|members| {
            let known = members.get(&id).copied();
            let is_new = known.is_none_or(|known| known.is_cleared);
            if known.is_none() {
                tracing::warn!(id, "a member has lost entries that it had acknowledged");
            }
            if is_new {
                let was_voter = was_voter || known.is_some_and(|known| known.was_voter);
                members.insert(
                    id,
                    Excluded {
                        was_voter,
                        needed_index,
                        is_cleared: false,
                    },
                );
            }
            is_new
        });
    }

    /// Records that a member has obeyed the order to vote again.
    pub(crate) fn clear(&self, id: NodeId) {
        self.members.send_if_modified(|members| {
            let member = members.get_mut(&id);
            member.is_some_and(|member| !std::mem::replace(&mut member.is_cleared, true))
        });
    }

    pub(crate) fn standing(&self, id: NodeId) -> Standing {
        if !self.members.borrow().contains_key(&id) && self.is_recorded(id) {
            self.exclude(id);
        }
        let members = self.members.borrow();
        let Some(member) = members.get(&id).filter(|member| !member.is_cleared) else {
            return Standing::Trusted;
        };
        let membership = self.tiers.membership();
        let is_trusted = |voter: &&NodeId| members.get(voter).is_none_or(|it| it.is_cleared);
        let sets = membership.membership().get_joint_config();
        if sets.iter().any(|voters| voters.contains(&id))
            && (sets.iter())
                .all(|voters| voters.iter().filter(is_trusted).count() > voters.len() / 2)
        {
            return Standing::Ignored;
        }
        let needed = member
            .needed_index
            .max(membership.log_id().map_or(0, |it| it.index));
        match self
            .tiers
            .matched(id)
            .is_some_and(|matched| matched.index >= needed)
        {
            true => Standing::CaughtUp,
            false => Standing::CatchingUp,
        }
    }
}
