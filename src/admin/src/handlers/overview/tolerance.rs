//! Counts the voters that may fail before writes stop.

use itertools::Itertools as _;
use raftgate_checks::{Finding, codes};
use raftgate_model::NodeId;
use raftgate_raft::{ClusterStatus, MemberStatus, Role, Trouble};

use crate::protocol::render::node_list;

/// The number of voters up to which a promotion is suggested. Further learners are likely intended.
const SUGGESTED_VOTERS_MAX: usize = 5;
/// The most failures that are claimed while a link is broken, because each combination is examined.
const EXAMINED_FAILURES_MAX: usize = 4;

/// The members that can store changes.
pub(super) struct Tolerance {
    has_quorum: bool,
    voter_count: usize,
    working_voters: Vec<NodeId>,
    /// The pairs of voters of which the first gets no response from the second.
    broken_links: Vec<(NodeId, NodeId)>,
    pub(super) working_learners: Vec<NodeId>,
}

impl Tolerance {
    pub(super) fn of(
        status: &ClusterStatus,
        troubles: &[Trouble],
        broken_links: Vec<(NodeId, NodeId)>,
    ) -> Tolerance {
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
            working_voters: with_role(Role::Voter)
                .filter(works)
                .map(|member| member.id)
                .collect(),
            broken_links,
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
        let voters = [&self.working_voters, &self.working_learners[..count]].concat();
        let surplus = voters.len().saturating_sub(majority);
        if self.broken_links.is_empty() {
            return surplus;
        }
        let survives = |failures: &usize| {
            let mut remainders = voters.iter().copied().combinations(voters.len() - failures);
            remainders.all(|survivors| self.can_elect(&survivors, majority))
        };
        (1..=surplus.min(EXAMINED_FAILURES_MAX))
            .take_while(survives)
            .count()
    }

    /// Returns true if one of the `survivors` has working links to a majority, including itself.
    fn can_elect(&self, survivors: &[NodeId], majority: usize) -> bool {
        survivors.iter().any(|&leader| {
            let is_linked = |&&other: &&NodeId| {
                ![(leader, other), (other, leader)]
                    .iter()
                    .any(|link| self.broken_links.contains(link))
            };
            survivors.iter().filter(is_linked).count() >= majority
        })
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
    fn a_failure_is_survived_only_if_the_remaining_links_allow_a_leader() {
        let cases = [
            (3, &[][..], 1),
            (3, &[(2, 3)], 0),
            (5, &[(2, 3), (3, 2)], 2),
            (5, &[(2, 3), (2, 4)], 1),
            (5, &[(2, 3), (2, 4), (2, 5), (3, 4), (3, 5)], 0),
            (1, &[], 0),
        ];
        for (count, links, expected) in cases {
            let tolerance = Tolerance {
                has_quorum: true,
                voter_count: count as usize,
                working_voters: (1..=count).collect(),
                broken_links: links.to_vec(),
                working_learners: Vec::new(),
            };
            assert_eq!(tolerance.failures(), expected, "{count}: {links:?}");
        }
    }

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
                working_voters: (1..=working_voter_count).collect(),
                broken_links: Vec::new(),
                working_learners: (10..10 + learners).collect(),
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
