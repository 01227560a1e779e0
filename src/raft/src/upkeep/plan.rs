//! Chooses the next change of voters. No step lowers their number, or the failures that they survive.

use std::collections::BTreeSet;
use std::time::Duration;

use raftgate_model::NodeId;
use raftgate_model::upkeep::VoterGoal;

/// The time for which a learner must work before it may vote.
const PROBATION: Duration = Duration::from_secs(10);

/// A permanent member, as the leader sees it.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    pub(super) id: NodeId,
    pub(super) is_voter: bool,
    pub(super) works: bool,
    /// The time for which this leader has seen no change of `works`.
    pub(super) steady_for: Duration,
    pub(super) is_demoted: bool,
    pub(super) zone: String,
    pub(super) replaces: Option<NodeId>,
    pub(super) replaces_learner: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Makes these members the voters, in one joint change.
    Voters(BTreeSet<NodeId>),
    /// Removes a member whose replacement an operator has invited.
    Remove(NodeId),
    /// Records that this member has replaced the member that its invitation named.
    Replaced(NodeId),
}

pub(super) fn next_step(goal: Option<VoterGoal>, members: &[Seen]) -> Option<Step> {
    let voters = Vec::from_iter(members.iter().filter(|member| member.is_voter));
    let without =
        |old: &Seen| Vec::from_iter(voters.iter().copied().filter(|voter| voter.id != old.id));
    let step =
        |voters: Vec<&Seen>| Some(Step::Voters(voters.iter().map(|voter| voter.id).collect()));
    let is_proven =
        |member: &&Seen| member.works && member.steady_for >= PROBATION && !member.is_demoted;
    for new in members.iter().filter(is_proven) {
        match members.iter().find(|old| Some(old.id) == new.replaces) {
            Some(old) if !old.is_voter || new.is_voter => return Some(Step::Remove(old.id)),
            Some(old) => return step([without(old), vec![new]].concat()),
            None if new.replaces.is_none() => {}
            // If both members have the same address, the old one was removed during the enrolment.
            None if !new.is_voter && !new.replaces_learner && voters.len().is_multiple_of(2) => {
                return step([voters, vec![new]].concat());
            }
            None => return Some(Step::Replaced(new.id)),
        }
    }
    let goal = goal?;
    let best_spare = |chosen: &[&Seen]| {
        let spares = members
            .iter()
            .filter(is_proven)
            .filter(|spare| chosen.iter().all(|voter| voter.id != spare.id));
        spares.min_by_key(|spare| {
            chosen
                .iter()
                .filter(|voter| voter.works && voter.zone == spare.zone)
                .count()
        })
    };
    if let Some(dead) = voters
        .iter()
        .find(|voter| !voter.works && voter.steady_for >= goal.exchange_after)
    {
        return step([without(dead), vec![best_spare(&voters)?]].concat());
    }
    let mut grown = voters.clone();
    while grown.len() < goal.count {
        grown.push(best_spare(&grown)?);
        if tolerance(&grown) > tolerance(&voters) {
            return step(grown);
        }
    }
    None
}

fn tolerance(voters: &[&Seen]) -> usize {
    voters
        .iter()
        .filter(|voter| voter.works)
        .count()
        .saturating_sub(voters.len() / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses one word per member: `V`oter or `L`earner, `new`, `down`, `dead`, `demoted`, `@zone`, and
    /// `>replaced` or `learner>replaced`.
    fn members(text: &str) -> Vec<Seen> {
        let member = |(word, id): (&str, _)| Seen {
            id,
            is_voter: word.starts_with('V'),
            works: !word.contains("down") && !word.contains("dead"),
            steady_for: Duration::from_secs(if word.contains("new") {
                9
            } else {
                299 + u64::from(word.contains("dead"))
            }),
            is_demoted: word.contains("demoted"),
            zone: word.split_once('@').unwrap_or_default().1.to_owned(),
            replaces_learner: word.contains("learner"),
            replaces: word.split_once('>').map(|(_, id)| id.parse().unwrap()),
        };
        text.split_whitespace().zip(1..).map(member).collect()
    }

    fn goal(count: usize) -> Option<VoterGoal> {
        (count > 0).then(|| VoterGoal {
            count,
            ..VoterGoal::default()
        })
    }

    #[test]
    fn each_situation_has_its_step() {
        for (count, text, expected) in [
            (0, "V V Vdead L", ""),
            (3, "V L", ""),
            (3, "V L Lnew", ""),
            (3, "V L L L", "Voters({1, 2, 3})"),
            (3, "V V L", "Voters({1, 2, 3})"),
            (3, "V V Ldemoted Ldown", ""),
            (3, "V@a L@a L@b L@b L@c", "Voters({1, 3, 5})"),
            (3, "V V V L L", ""),
            (3, "V V V V V", ""),
            (3, "V V Vdown L", ""),
            (3, "V V Vdead", ""),
            (3, "V@a V@b Vdead@c L@a L@c", "Voters({1, 2, 5})"),
            (5, "V V V L", ""),
            (5, "V V Vdown L", ""),
            (5, "V V V L L", "Voters({1, 2, 3, 4, 5})"),
            (0, "V V Vdown L L>3", "Voters({1, 2, 5})"),
            (3, "V V V Lnew>3", ""),
            (3, "V V Ldown V>3", "Remove(3)"),
            (3, "V V V V>3", "Remove(3)"),
            (0, "V V L>9", "Voters({1, 2, 3})"),
            (3, "V V V L>9", "Replaced(4)"),
            (0, "V V Ldown Llearner>3", "Remove(3)"),
            (0, "V V Llearner>9", "Replaced(3)"),
        ] {
            let step = next_step(goal(count), &members(text));
            assert_eq!(
                step.map(|step| format!("{step:?}")).unwrap_or_default(),
                expected,
                "{count}: {text}"
            );
        }
    }

    #[test]
    fn no_step_weakens_any_cluster_of_six() {
        let words = ["V ", "Vdown ", "Vdead ", "L ", "Ldead ", "L>1 "];
        for case in 0..6_usize.pow(5) {
            let others =
                String::from_iter((0..5).map(|place| words[case / 6_usize.pow(place) % 6]));
            let members = members(&format!("V {others}"));
            let before = Vec::from_iter(members.iter().filter(|member| member.is_voter));
            for count in [3, 5] {
                if let Some(Step::Voters(ids)) = next_step(goal(count), &members) {
                    let after =
                        Vec::from_iter(members.iter().filter(|member| ids.contains(&member.id)));
                    assert!(tolerance(&after) >= tolerance(&before), "{others}");
                    assert!(
                        (before.len()..=before.len().max(count)).contains(&after.len()),
                        "{others}"
                    );
                }
            }
        }
    }
}
