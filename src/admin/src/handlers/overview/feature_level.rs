//! The warning about a feature level that is lower than this version supports.

use itertools::Itertools as _;
use raftgate_model::limits::{FEATURE_LEVEL_MAX, SCALE_LEVEL};
use raftgate_model::{EPHEMERAL_IDS, NodeId};

use crate::protocol::render::node_list;

/// The main feature of each level that has one. `docs/operate/upgrades.md` has the full list.
const FEATURES: [(u32, &str); 23] = [
    (7, "registration"),
    (8, "registries"),
    (9, "policies"),
    (10, "rate limits"),
    (15, "accounts"),
    (16, "automatic certificates"),
    (18, "ephemeral nodes"),
    (21, "static files"),
    (22, "TCP routes"),
    (23, "Kubernetes"),
    (25, "logins"),
    (26, "scripts"),
    (27, "the cache"),
    (34, "trials"),
    (35, "policies from Kubernetes"),
    (36, "HTTP/3 in resources"),
    (37, "`appliesTo` and the guards of detached routes"),
    (38, "keys that expire"),
    (39, "literal paths"),
    (40, "failover and zones"),
    (41, "quotas"),
    (42, "Eureka"),
    (45, "Docker"),
];

/// Returns a warning if `level` is not the highest. It says what a raise enables, and what prevents
/// one. `members` has the highest level of each member that has reported it.
pub(super) fn warning(level: u32, members: &[(NodeId, Option<u32>)]) -> Option<String> {
    if level >= FEATURE_LEVEL_MAX {
        return None;
    }
    let features = FEATURES.iter().filter(|(first, _)| *first > level);
    let features: String = features.map(|(_, name)| format!("{name}, ")).collect();
    let enabled = match features.is_empty() {
        true => "the settings".to_owned(),
        false => format!("{features}and other settings"),
    };
    let behind = members
        .iter()
        .filter(|(_, highest)| *highest < Some(FEATURE_LEVEL_MAX));
    let behind = behind.map(|(id, _)| *id).collect_vec();
    let reserved = members
        .iter()
        .find(|(id, _)| level < SCALE_LEVEL && EPHEMERAL_IDS.contains(id));
    let next_step = if !behind.is_empty() {
        let nodes = node_list(&behind);
        format!("It cannot be raised yet: {nodes} must run this version and be reachable")
    } else if let Some((id, _)) = reserved {
        format!("It cannot be raised yet: replace node {id}, because its ID is now reserved")
    } else {
        format!(
            "All nodes support it: run `raftgate cluster raise-feature-level \
             {FEATURE_LEVEL_MAX}`, which cannot be undone"
        )
    };
    Some(format!(
        "the cluster is at feature level {level}; level {FEATURE_LEVEL_MAX} enables {enabled} \
         that docs/operate/upgrades.md lists. {next_step}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURRENT: Option<u32> = Some(FEATURE_LEVEL_MAX);

    #[test]
    fn the_highest_level_needs_no_warning() {
        assert_eq!(warning(FEATURE_LEVEL_MAX, &[(1, CURRENT)]), None);
    }

    #[test]
    fn a_raise_is_offered_with_only_the_missing_features() {
        let text = warning(27, &[(1, CURRENT), (2, Some(FEATURE_LEVEL_MAX + 1))]).unwrap();
        assert!(text.contains("enables trials, policies from"), "{text}");
        assert!(text.contains("raise-feature-level"), "{text}");
    }

    #[test]
    fn no_raise_is_offered_that_would_be_refused() {
        let reserved = EPHEMERAL_IDS.start;
        for (level, member, reason) in [
            (27, (2, None), "node 2 must run"),
            (27, (2, Some(FEATURE_LEVEL_MAX - 1)), "node 2 must run"),
            (11, (reserved, CURRENT), "replace node 4294967296"),
        ] {
            let text = warning(level, &[(1, CURRENT), member]).unwrap();
            assert!(text.contains(reason), "{text}");
            assert!(!text.contains("raise-feature-level"), "{text}");
        }
    }
}
