//! The warning and the refusals while the feature level is lower than this version supports.

use itertools::Itertools as _;
use raftgate_checks::{Finding, codes};
use raftgate_controllers::members::Reports;
use raftgate_model::limits::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, LEVEL_OF_0_8, UPGRADE_PATHS};
use raftgate_model::{CommandBody, EPHEMERAL_IDS, NodeId, State};
use raftgate_raft::{ClusterStatus, MemberStatus};
use serde::{Deserialize, Serialize};

use crate::handlers::overview::report::NodeReport;
use crate::protocol::problem::Problem;
use crate::protocol::render::node_list;

/// The command that completes an upgrade.
pub(crate) const RAISE_COMMAND: &str = "raftgate cluster raise-feature-level";

/// The part of a member's report that describes its program.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Program {
    /// The highest supported level. A member that omits it has 0, and is reported as too old.
    feature_level_max: u32,
}

impl Program {
    pub(crate) const OWN: Program = Program {
        feature_level_max: FEATURE_LEVEL_MAX,
    };
}

/// Fails if the cluster's level does not allow the command yet.
pub(crate) fn check_supported(state: &State, body: &CommandBody) -> Result<(), Problem> {
    let refusal = body.refused_at(state.feature_level());
    refusal.map_or(Ok(()), |reason| Err(Problem::conflict(reason)))
}

/// Returns the reason why the secrets in the history cannot be encrypted again yet.
pub(crate) fn resealing_refusal(state: &State) -> Option<String> {
    CommandBody::refusal(LEVEL_OF_0_8, state.feature_level())
}

/// A member's ID and its highest level, or `None` if it has not responded.
type Support = (NodeId, Option<u32>);

/// Returns a warning if the cluster's level is not the highest.
pub(crate) fn warning(
    cluster: &ClusterStatus,
    state: &State,
    reports: &Reports<NodeReport>,
) -> Option<Finding> {
    // Without a leader, the level may be stale or not chosen yet. An outdated cluster may lack its
    // leader because of the obstacle, so that is always named.
    if cluster.leader.is_none() && !state.is_outdated() {
        return None;
    }
    let support = |member: &MemberStatus| {
        let report = reports.received.iter().find(|(id, _)| *id == member.id);
        let highest = report.map(|(_, report)| report.program.feature_level_max);
        (member.id, highest)
    };
    let members = Vec::from_iter(cluster.members.iter().map(support));
    describe(state, &members).map(codes::low_feature_level)
}

/// Says what the cluster's level means, and what prevents a raise.
fn describe(state: &State, members: &[Support]) -> Option<String> {
    let level = state.feature_level();
    if state.is_outdated() {
        let next_step = obstacle(state, members, FEATURE_LEVEL_MIN).unwrap_or_else(|| {
            if state.has_outdated_ingresses() {
                format!(
                    "The raise changes how Ingresses are translated, so their controller is \
                     paused: read the changelog of 0.4.0, and run `{RAISE_COMMAND}`"
                )
            } else {
                "It raises itself as soon as it has a leader".to_owned()
            }
        });
        return Some(format!(
            "the cluster is at feature level {level}, and refuses writes below \
             {FEATURE_LEVEL_MIN}. {next_step}"
        ));
    }
    (level < FEATURE_LEVEL_MAX).then(|| {
        let next_step = obstacle(state, members, FEATURE_LEVEL_MAX).unwrap_or_else(|| {
            format!(
                "All nodes support it: run `{RAISE_COMMAND} {FEATURE_LEVEL_MAX}`, which cannot be \
                 undone"
            )
        });
        format!(
            "the cluster is at feature level {level}; level {FEATURE_LEVEL_MAX} enables the new \
             settings of this version. {next_step}"
        )
    })
}

/// Returns the reason why the members prevent a raise to `target`.
fn obstacle(state: &State, members: &[Support], target: u32) -> Option<String> {
    let ids = |test: &dyn Fn(&Support) -> bool| {
        let found = members.iter().filter(|member| test(member));
        let found = found.map(|(id, _)| *id).collect_vec();
        (!found.is_empty()).then(|| node_list(&found))
    };
    let is_too_old = |highest: u32| highest < FEATURE_LEVEL_MIN;
    let reason = if let Some(nodes) = ids(&|(_, highest)| highest.is_some_and(is_too_old)) {
        format!("the version of {nodes} is too old; {UPGRADE_PATHS}")
    } else if let Some(nodes) = ids(&|(_, highest)| *highest < Some(target)) {
        format!("{nodes} must run this version and be reachable")
    } else {
        let nodes = ids(&|(id, _)| EPHEMERAL_IDS.contains(id) && !state.is_ephemeral(*id))?;
        format!("replace {nodes}, because such IDs are now reserved for ephemeral nodes")
    };
    Some(format!("It cannot be raised yet: {reason}"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raftgate_model::{
        Command, CommandBody, Kind, Name, Operation, ResourceKey, Timestamp, Transaction,
    };

    use super::*;

    const CURRENT: Option<u32> = Some(FEATURE_LEVEL_MAX);

    /// Returns a state at `level` that follows Ingresses.
    fn state_at(level: u32) -> State {
        let put = Operation::Put {
            key: ResourceKey::new(Kind::Discovery, Name::new("k8s").unwrap()),
            spec: Bytes::from_static(br#"{"ingress":{},"type":"Kubernetes"}"#),
        };
        let transaction = CommandBody::Transaction(Transaction {
            operations: vec![put],
            ..Transaction::default()
        });
        let mut state = State::default();
        for body in [CommandBody::RaiseFeatureLevel(level), transaction] {
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: "test".to_owned(),
                body,
            });
        }
        state
    }

    #[test]
    fn a_report_has_the_level_among_its_own_fields() {
        let text = r#"{"zone": "a", "feature_level_max": 52, "later": 1}"#;
        let report: NodeReport = serde_json::from_str(text).unwrap();
        assert_eq!(report.program.feature_level_max, 52);
        let sent = serde_json::to_value(report).unwrap();
        assert_eq!(sent["feature_level_max"], 52);
    }

    #[test]
    fn the_highest_level_needs_no_warning() {
        let state = state_at(FEATURE_LEVEL_MAX);
        assert_eq!(describe(&state, &[(1, CURRENT)]), None);
    }

    #[test]
    fn the_warning_names_the_obstacle_or_else_the_next_step() {
        for (level, member, words, offers_raise) in [
            (52, (2, CURRENT), "All nodes support it", true),
            (52, (2, Some(52)), "node 2 must run", false),
            (45, (2, Some(52)), "raises itself", false),
            (45, (2, None), "node 2 must run", false),
            (45, (2, Some(45)), "to 0.7.0 first, or stop all", false),
            (27, (2, CURRENT), "controller is paused", true),
            (
                11,
                (EPHEMERAL_IDS.start, CURRENT),
                "replace node 4294967296",
                false,
            ),
        ] {
            let text = describe(&state_at(level), &[(1, CURRENT), member]).unwrap();
            assert!(text.contains(words), "{text}");
            assert_eq!(text.contains("raise-feature-level"), offers_raise, "{text}");
            assert_eq!(text.contains("refuses writes"), level < 52, "{text}");
        }
    }
}
