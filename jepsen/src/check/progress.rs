//! Checks that the cluster works during slowness and partial failures, not only afterwards (I16).
//!
//! Writes must continue at every sound node, a broken node must be named and must stop leading, and
//! the next leader must last. The check applies if a test has at most one fault next to the lasting
//! ones, because several together may break a majority.

use std::ops::Range;

use super::Finding;
use super::fault::{Faults, Window};
use super::operation::{Operation, left};
use super::recovery::seconds;
use super::status::{Report, reports};
use crate::history::Op;
use crate::nemesis::Fault;
use crate::test::Outcome;

const INVARIANT: &str = "I16";
const SECOND: u64 = 1_000_000_000;
/// The time limit for the next write, for a handover, and for naming an unreachable port.
const PROGRESS_NANOS: u64 = 15 * SECOND;
/// The time limit for naming a hung disk.
const HUNG_DISK_NANOS: u64 = 10 * SECOND;
/// The period after a failover in which elections are counted.
const STABLE_NANOS: u64 = 300 * SECOND;
const ELECTIONS_MAX: u64 = 2;

/// Returns one finding for each requirement of each fault.
pub(super) fn check(operations: &[Operation<'_>], faults: &Faults<'_>, nodes: u32) -> Vec<Finding> {
    let is_lasting = |name| Fault::by_name(name).is_some_and(Fault::is_lasting);
    let mut failures = faults
        .windows
        .iter()
        .filter(|window| !is_lasting(window.name));
    let broken = failures.next().map_or(&[][..], |window| window.nodes);
    if failures.next().is_some() {
        return Vec::new();
    }
    let removed = left(operations);
    let evidence = Evidence {
        writes: acknowledged(operations),
        reports: reports(operations),
        sound: (1..=nodes)
            .filter(|node| !broken.contains(node) && !removed.contains(node))
            .collect(),
        broken,
    };
    let findings = faults
        .windows
        .iter()
        .filter_map(|window| evidence.check(window));
    findings.flatten().collect()
}

/// An acknowledged write.
struct Write {
    node: u32,
    begin: u64,
    end: u64,
}

/// Returns the acknowledged writes in the order in which they ended.
fn acknowledged(operations: &[Operation<'_>]) -> Vec<Write> {
    let write = |operation: &Operation<'_>| match operation.op() {
        Op::Write { made: Some(_), .. } => Some(Write {
            node: operation.node()?,
            begin: operation.invoke.time,
            end: operation.end?.time,
        }),
        _ => None,
    };
    let mut writes: Vec<Write> = operations.iter().filter_map(write).collect();
    writes.sort_by_key(|write| write.end);
    writes
}

struct Evidence<'a> {
    writes: Vec<Write>,
    reports: Vec<Report<'a>>,
    /// The nodes that are at most slow, and stay members.
    sound: Vec<u32>,
    broken: &'a [u32],
}

impl Evidence<'_> {
    /// Returns `None` if the fault requires no progress, had no effect, or has not ended.
    fn check(&self, window: &Window<'_>) -> Option<Vec<Finding>> {
        let fault = Fault::by_name(window.name).filter(|fault| fault.requires_progress())?;
        let begin = window.effect.filter(|_| window.healing < u64::MAX)?;
        if window.healing <= begin + PROGRESS_NANOS {
            let detail = format!("{} was too short; increase --time", window.name);
            return Some(vec![Finding::new(INVARIANT, Outcome::Unknown, detail)]);
        }
        let mut findings = Vec::new();
        if self.sound.len() > self.broken.len() {
            findings.extend(self.longest_gap(window, begin));
        }
        match fault {
            Fault::KillLeaderOnce => findings.extend(self.elections(begin)),
            Fault::HungDiskFollower | Fault::HungDiskLeader | Fault::HungDiskMajority => {
                for &node in self.broken.iter().chain(&self.sound) {
                    let alert = "RaftgateDiskHung";
                    findings.push(self.naming(node, alert, begin..window.healing, HUNG_DISK_NANOS));
                }
            }
            _ if fault.filters_leader() => {
                let alert = if fault == Fault::WrongMtu {
                    "RaftgateLargePacketsLost"
                } else {
                    "RaftgatePeerPortUnreachable"
                };
                let node = *self.broken.first()?;
                findings.push(self.naming(node, alert, begin..window.healing, PROGRESS_NANOS));
            }
            _ => {}
        }
        if fault == Fault::HungDiskLeader || fault.filters_leader() {
            findings.push(self.handover(begin));
        }
        Some(findings)
    }

    /// Finds the longest time without a write at a sound node. Writes that were already in flight
    /// at `begin` do not count.
    fn longest_gap(&self, window: &Window<'_>, begin: u64) -> Option<Finding> {
        let mut gaps = Vec::new();
        for &node in &self.sound {
            let writes = self.writes.iter().filter(|write| {
                write.node == node && begin <= write.begin && write.end <= window.healing
            });
            let mut last = begin;
            for end in writes.map(|write| write.end).chain([window.healing]) {
                gaps.push((end - last, last, node));
                last = end;
            }
        }
        let (gap, since, node) = gaps.into_iter().max()?;
        let detail = format!(
            "{}: no write for {:.1} s at node {node}, from {:.1} s",
            window.name,
            seconds(gap),
            seconds(since)
        );
        Some(finding(gap <= PROGRESS_NANOS, detail))
    }

    /// Counts the terms after the first write that follows the leader's death.
    fn elections(&self, death: u64) -> Option<Finding> {
        let first = self.writes.iter().find(|write| death <= write.begin)?;
        let period = first.end..first.end + STABLE_NANOS;
        let terms = self
            .reports
            .iter()
            .filter(|report| period.contains(&report.begin))
            .filter_map(|report| Some((report.status?.term, report.begin, report.node)));
        let initial = terms.clone().find(|(_, _, node)| *node == first.node);
        let Some(((initial, ..), (highest, until, _))) = initial.zip(terms.max()) else {
            let detail = "the term after the failover is unknown";
            return Some(Finding::new(INVARIANT, Outcome::Unknown, detail));
        };
        let elections = highest - initial;
        let detail = format!(
            "a write {:.1} s after the leader's death, then {elections} elections in {:.0} s",
            seconds(first.end - death),
            seconds(until - first.end)
        );
        Some(finding(elections <= ELECTIONS_MAX, detail))
    }

    /// Requires the alert in a node's status within `limit` nanoseconds, and at the fault's end.
    fn naming(&self, node: u32, alert: &str, fault: Range<u64>, limit: u64) -> Finding {
        let names = |report: &Report<'_>| {
            let mut problems = report.status.iter().flat_map(|status| &status.problems);
            report.node == node && problems.any(|name| name == alert)
        };
        let named = self.within(
            &format!("{alert} at node {node}"),
            fault.start,
            limit,
            names,
        );
        let last = self
            .reports
            .iter()
            .rfind(|report| report.node == node && report.end < fault.end);
        if named.outcome == Outcome::Pass && !last.is_some_and(names) {
            return finding(false, format!("{}, but not at the end", named.detail));
        }
        named
    }

    fn handover(&self, begin: u64) -> Finding {
        self.within("another leader", begin, PROGRESS_NANOS, |report| {
            let leader = report.status.and_then(|status| status.leader);
            self.sound.iter().any(|&node| leader == Some(node.into()))
        })
    }

    /// Requires a report that shows `event` within `limit` nanoseconds of `begin`.
    fn within(
        &self,
        event: &str,
        begin: u64,
        limit: u64,
        shows: impl Fn(&Report<'_>) -> bool,
    ) -> Finding {
        let showing = self
            .reports
            .iter()
            .filter(|report| begin <= report.begin && shows(report));
        match showing.map(|report| report.end - begin).min() {
            Some(time) => finding(
                time <= limit,
                format!("{event} after {:.1} s", seconds(time)),
            ),
            None => finding(false, format!("never {event}")),
        }
    }
}

fn finding(is_met: bool, detail: String) -> Finding {
    let outcome = if is_met { Outcome::Pass } else { Outcome::Fail };
    Finding::new(INVARIANT, outcome, detail)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, status, write};
    use crate::history::{Kind, Op};
    use crate::test::Outcome::{Fail, Pass, Unknown};

    /// Builds 20 s of a fault at node 1. Node 2 always accepts writes, and node 3 after `outage`
    /// seconds. `status_at` returns the status of all nodes in a given second.
    fn during(fault: &str, outage: u64, status_at: impl Fn(u64) -> Op) -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        history.fault(fault, &[1]);
        for second in 0..20 {
            let kind = if second < outage {
                Kind::Fail
            } else {
                Kind::Ok
            };
            history.run(0, 2, Kind::Ok, write(&[(2, second)], 2 * second + 1));
            history.run(0, 3, kind, write(&[(3, second)], 2 * second + 2));
            for node in 1..=3 {
                history.run(1, node, Kind::Ok, status_at(second));
            }
            history.wait(990);
        }
        history.heal(fault, &[1]);
        history
    }

    #[test]
    fn every_sound_node_must_accept_writes() {
        let calm = |_| status(2, 2, &[]);
        during("kill-leader-once", 14, calm).is("I16", Pass, "14.0 s at node 3");
        during("kill-leader-once", 16, calm).is("I16", Fail, "16.0 s at node 3");
        during("lasting-pauses", 0, calm).is("I16", Fail, "20.0 s at node 1");
    }

    #[test]
    fn only_a_removed_node_may_stop_accepting_writes() {
        for (node, outcome) in [(1, Pass), (2, Fail)] {
            let mut history = during("lasting-pauses", 0, |_| status(2, 2, &[]));
            let removal = Op::Membership {
                change: "remove".into(),
                leaves: Some(node),
            };
            history.run(2, 3, Kind::Ok, removal);
            history.is("I16", outcome, "no write for");
        }
    }

    #[test]
    fn at_most_two_elections_may_follow_a_failover() {
        for (elections, outcome) in [(2, Pass), (3, Fail)] {
            let status_at = |second: u64| status(7 + second.min(elections), 2, &[]);
            let words = format!("{elections} elections");
            during("kill-leader-once", 0, status_at).is("I16", outcome, &words);
        }
    }

    #[test]
    fn a_broken_leader_must_be_named_and_replaced() {
        let disk = "RaftgateDiskHung";
        let port = "RaftgatePeerPortUnreachable";
        for (fault, alert, delay, leader, outcome) in [
            ("hung-disk-leader", disk, 9, 2, Pass),
            ("hung-disk-leader", disk, 11, 2, Fail),
            ("hung-disk-leader", disk, 9, 1, Fail),
            ("peer-port-refused", port, 14, 2, Pass),
            ("peer-port-refused", disk, 14, 2, Fail),
            ("peer-port-dropped", port, 14, 1, Fail),
        ] {
            let status_at =
                |second| status(2, leader, (second >= delay).then_some(alert).as_slice());
            during(fault, 0, status_at).is("I16", outcome, "");
        }
    }

    #[test]
    fn an_alert_must_last_as_long_as_its_fault() {
        let alert = "RaftgatePeerPortUnreachable";
        let status_at = |second| status(2, 2, (second == 4).then_some(alert).as_slice());
        during("peer-port-refused", 0, status_at).is("I16", Fail, "not at the end");
    }

    #[test]
    fn a_short_fault_does_not_pass() {
        let mut history = HistoryBuilder::new();
        history
            .fault("lasting-delay", &[])
            .heal("lasting-delay", &[]);
        history.is("I16", Unknown, "too short");
    }
}
