//! Checks the ephemeral nodes: a process that was ready stays ready and serves every route, and no
//! ID is used twice.
//!
//! The other checkers cover the revisions, digests and values that these nodes serve (I2 to I7).

use std::collections::{HashMap, HashSet};

use super::Finding;
use super::operation::Operation;
use crate::history::{Kind, Op};
use crate::test::{Outcome, Test};

/// The name of the verdict.
pub(super) const EPHEMERAL: &str = "ephemeral";
/// The lowest ID of an ephemeral node.
const FIRST_ID: u64 = 1 << 32;

/// Checks all operations at ephemeral nodes. The result is unknown unless a running node joined
/// again with a new ID.
pub(super) fn check(test: &Test, operations: &[Operation<'_>]) -> Finding {
    let mut violations = Vec::new();
    // The latest ID of each process that has been ready, by node and life.
    let mut ready: HashMap<(u32, u32), Option<u64>> = HashMap::new();
    let mut used = HashSet::new();
    let mut rejoins = 0;
    for operation in operations {
        let (Some(node), Some(end)) = (operation.node(), operation.end) else {
            continue;
        };
        let error = end.error.as_deref().unwrap_or_default();
        let mut report = |text: String| violations.push(format!("{}: {text}", operation.place()));
        match (&end.op, end.kind) {
            _ if node <= test.nodes => {}
            (&Op::Ready { life, id }, Kind::Ok) => {
                let latest = ready.entry((node, life)).or_default();
                let Some(id) = id.filter(|id| Some(*id) != *latest) else {
                    continue;
                };
                rejoins += u64::from(latest.replace(id).is_some());
                if id < FIRST_ID {
                    report(format!("ID {id} is not an ephemeral ID"));
                }
                if !used.insert(id) {
                    report(format!("ID {id} was used before"));
                }
            }
            (&Op::Ready { life, .. }, _) if ready.contains_key(&(node, life)) => {
                report(format!("the node is no longer ready: {error}"));
            }
            // Every route exists before the first ephemeral node starts, and none is deleted. I5
            // would accept a 404 from a table that is older than the route.
            (Op::Request { key, response }, _)
                if response.as_ref().is_some_and(|seen| seen.status == 404) =>
            {
                report(format!("a ready node has no route {key}"));
            }
            (Op::Membership { change, .. }, Kind::Info) => report(format!("{change}: {error}")),
            _ => {}
        }
    }
    let joins = used.len() as u64;
    let description = format!("joins, {rejoins} of them by a running node that had been removed");
    if violations.is_empty() && rejoins == 0 {
        let detail = format!("{joins} {description}; this workload needs at least one of those");
        return Finding::new(EPHEMERAL, Outcome::Unknown, detail);
    }
    Finding::of(EPHEMERAL, joins, &description, &violations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history_builder::{HistoryBuilder, poll, refused, register, verdict};
    use crate::check::judge;
    use crate::test::Workload;

    fn ready(life: u32, id: u64) -> Op {
        let id = Some(id);
        Op::Ready { life, id }
    }

    /// Returns a verdict on a history in which node 4 joins at revision 5 and `steps` follow.
    fn after_join(name: &str, steps: &[(u32, Kind, Op)]) -> (Outcome, String) {
        let mut history = HistoryBuilder::new();
        history.run(0, 4, Kind::Fail, ready(1, 0));
        history.run(0, 4, Kind::Ok, ready(1, FIRST_ID));
        history.run(0, 4, Kind::Ok, poll(5, "a", 1));
        for (node, kind, op) in steps {
            history.run(0, *node, *kind, op.clone());
        }
        let test = Test {
            workload: Workload::Ephemeral,
            ..register()
        };
        verdict(&judge(&test, &history.events), name)
    }

    #[test]
    fn only_a_second_join_of_a_running_node_passes() {
        let outcome = |steps: &[_]| after_join(EPHEMERAL, steps).0;
        let rejoin = (4, Kind::Ok, ready(1, FIRST_ID + 1));
        let starting = (4, Kind::Fail, ready(2, 0));
        let restart = (4, Kind::Ok, ready(2, FIRST_ID + 2));
        assert_eq!(check(&register(), &[]).outcome, Outcome::Unknown);
        assert_eq!(outcome(std::slice::from_ref(&restart)), Outcome::Unknown);
        assert_eq!(outcome(&[rejoin, starting, restart]), Outcome::Pass);
    }

    #[test]
    fn each_broken_rule_fails() {
        let stop = Op::Membership {
            change: "stop".to_owned(),
            leaves: None,
        };
        for (name, node, kind, op, words) in [
            (EPHEMERAL, 4, Kind::Fail, ready(1, 0), "no longer ready"),
            (EPHEMERAL, 4, Kind::Ok, ready(1, FIRST_ID), "used before"),
            (EPHEMERAL, 4, Kind::Ok, ready(2, FIRST_ID), "used before"),
            (EPHEMERAL, 5, Kind::Ok, ready(1, FIRST_ID), "used before"),
            (EPHEMERAL, 5, Kind::Ok, ready(1, 4), "not an ephemeral ID"),
            (EPHEMERAL, 5, Kind::Ok, refused(3, 404, Some(0)), "route 3"),
            (EPHEMERAL, 4, Kind::Info, stop, "stop"),
            ("I3", 4, Kind::Ok, poll(4, "b", 1), "in the same life"),
            ("I4", 1, Kind::Ok, poll(5, "b", 1), "revision 5 has digest"),
            ("I6", 4, Kind::Ok, refused(3, 503, None), "503"),
        ] {
            let rejoin = (4, Kind::Ok, ready(1, FIRST_ID + 1));
            let (outcome, detail) = after_join(name, &[rejoin, (node, kind, op)]);
            assert_eq!(outcome, Outcome::Fail, "{words}: {detail}");
            assert!(detail.contains(words), "{words}: {detail}");
        }
    }
}
