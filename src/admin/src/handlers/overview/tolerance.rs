//! Counts the voters that may fail before writes stop.

use crate::checks::{Finding, codes};
use crate::members::node_list;
use crate::model::NodeId;
use crate::raft::{ClusterStatus, MemberStatus, Role, Trouble};

/// The number of voters up to which a promotion is suggested. Further learners are likely intended.
const SUGGESTED_VOTERS_MAX: usize = 5;

/// The members that can store changes.
pub(super) struct Tolerance {
    has_quorum: bool,
    voter_count: usize,
    working_voter_count: usize,
    pub(super) working_learners: Vec<NodeId>,
}

impl Tolerance {
    pub(super) fn of(status: &ClusterStatus, troubles: &[Trouble]) -> Tolerance {
        let works = |member: &&MemberStatus| {
            member.reachable
                && member.diverged.is_none()
                && !member.is_ephemeral()
                && troubles
                    .iter()
                    .filter(|trouble| trouble.is_disabling())
                    .all(|trouble| trouble.node != member.id)
        };
        let with_role = |role| {
            status
                .members
                .iter()
                .filter(move |member| member.role == role)
        };
        Tolerance {
            has_quorum: status.quorum,
            voter_count: with_role(Role::Voter).count(),
            working_voter_count: with_role(Role::Voter).filter(works).count(),
            working_learners: with_role(Role::Learner)
                .filter(works)
                .map(|member| member.id)
                .collect(),
        }
    }

    /// Returns the number of further failures that the cluster survives.
    pub(super) fn failures(&self) -> usize {
        self.after_promoting(0)
    }

    fn after_promoting(&self, count: usize) -> usize {
        if !self.has_quorum {
            return 0;
        }
        let majority = (self.voter_count + count) / 2 + 1;
        (self.working_voter_count + count).saturating_sub(majority)
    }

    /// Returns a notice if promoting learners would let the cluster survive another failure.
    pub(super) fn notice(&self) -> Option<Finding> {
        let room = SUGGESTED_VOTERS_MAX.saturating_sub(self.voter_count);
        let mut counts = 1..=self.working_learners.len().min(room);
        let count = counts.find(|&count| self.after_promoting(count) > self.failures())?;
        let nodes = self.working_learners[..count].to_vec();

        let commands = Vec::from_iter(
            nodes
                .iter()
                .map(|id| format!("`raftgate cluster promote {id}`")),
        );
        Some(codes::too_few_voters(node_list(&nodes), commands.join(" and ")).on(nodes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_promotions_that_help_are_suggested() {
        // Voters, working voters and learners; the failures and the suggested promotions.
        for (voter_count, working_voter_count, learners, expected) in [
            (1, 1, 1, (0, 0)),
            (1, 1, 2, (0, 2)),
            (2, 2, 1, (0, 1)),
            (3, 3, 1, (1, 0)),
            (3, 2, 1, (0, 0)),
            (3, 3, 4, (1, 2)),
            (5, 5, 4, (2, 0)),
        ] {
            let tolerance = Tolerance {
                has_quorum: true,
                voter_count,
                working_voter_count,
                working_learners: (0..learners).collect(),
            };
            let suggested = tolerance.notice().map_or(0, |notice| notice.nodes.len());
            assert_eq!(
                (tolerance.failures(), suggested),
                expected,
                "{voter_count}, {learners}"
            );
        }
    }
}
