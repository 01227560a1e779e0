//! Fault windows: when each fault was active, which nodes it affected, and which failures it
//! excuses.
//!
//! A window lasts from the invocation of a fault until the fault is fully healed. This module
//! classifies faults by looking for keywords in the names that the nemesis records. A fault with an
//! unrecognized name does not excuse any failures.

use std::collections::HashMap;

use super::operation::Operation;
use crate::history::{Kind, Op};
use crate::node_downtime::Down;

/// The effect of a fault on its target nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// The process is down until the fault is healed: a kill, crash or power cut.
    Down,
    /// The process is stopped by a signal. It is alive but does not respond.
    Paused,
    /// A graceful restart, which must not fail requests in flight.
    Restart,
    /// The node's data was damaged or deleted while it was down. The node may never return.
    Data,
    /// The member leaves the cluster permanently.
    Removed,
    /// The disk is full, slow, stuck or broken. The process keeps serving requests, but may be
    /// restarted when the fault is healed.
    Disk,
    /// The backends fail, and the gateway must report this with 502, 503 or 504.
    Backend,
    /// Any other fault (network, clock, leader transfer, change storm). Proxied requests must not
    /// fail.
    Other,
}

/// Keywords in fault names, with their classes. The first match wins.
const CLASSES: [(&str, Class); 30] = [
    // These faults restart no process, and their pauses are too short to fail a request.
    ("lasting", Class::Other),
    ("hung", Class::Other),
    // This fault is a kill -9 followed by an immediate start.
    ("restart-leader", Class::Down),
    ("backend", Class::Backend),
    ("wipe", Class::Data),
    ("old-disk", Class::Data),
    ("clone", Class::Down),
    ("torn", Class::Data),
    ("truncat", Class::Data),
    ("flip", Class::Data),
    ("corrupt", Class::Data),
    ("damage", Class::Data),
    ("remove", Class::Removed),
    ("replace", Class::Removed),
    ("shrink", Class::Removed),
    ("rolling", Class::Restart),
    ("restart", Class::Restart),
    ("upgrade", Class::Restart),
    ("power", Class::Down),
    ("kill", Class::Down),
    ("crash", Class::Down),
    ("failpoint", Class::Down),
    ("dies", Class::Down),
    ("pause", Class::Paused),
    ("stop", Class::Paused),
    ("disk", Class::Disk),
    ("sync", Class::Disk),
    ("write-error", Class::Disk),
    ("io-error", Class::Disk),
    ("freeze", Class::Disk),
];

/// Returns the class of the fault with this name.
pub(crate) fn class_of(name: &str) -> Class {
    CLASSES
        .iter()
        .find(|(word, _)| name.contains(word))
        .map_or(Class::Other, |(_, class)| *class)
}

/// The period from a fault's invocation to its healing. Times are in nanoseconds since the start of
/// the test.
#[derive(Debug, Clone)]
pub(crate) struct Window<'a> {
    pub(crate) name: &'a str,
    pub(crate) class: Class,
    /// The affected nodes. Empty if the fault affects the whole cluster.
    pub(crate) nodes: &'a [u32],
    /// Additional text recorded with the fault, such as the backends that it breaks.
    pub(crate) detail: &'a str,
    pub(crate) begin: u64,
    /// The downtime of each node, if the fault stopped the nodes one at a time and recorded when
    /// each was down.
    pub(crate) downs: Vec<Down>,
    /// The time when the fault took effect, or `None` if it never did.
    pub(crate) effect: Option<u64>,
    /// The time when healing began, or `u64::MAX` if it never did.
    pub(crate) healing: u64,
    /// The time when healing finished, or `u64::MAX` if it never did.
    pub(crate) end: u64,
}

impl Window<'_> {
    /// Returns true if the fault affects `node`.
    pub(crate) fn hits(&self, node: u32) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }

    /// Returns true if the fault is active at any time between `begin` and `end`.
    pub(crate) fn overlaps(&self, begin: u64, end: u64) -> bool {
        self.begin <= end && begin <= self.end
    }
}

/// All faults of a test.
#[derive(Debug)]
pub(crate) struct Faults<'a> {
    pub(crate) windows: Vec<Window<'a>>,
}

impl<'a> Faults<'a> {
    /// Pairs each fault with the operation that healed it.
    pub(crate) fn gather(operations: &[Operation<'a>]) -> Faults<'a> {
        let mut windows: Vec<Window<'a>> = Vec::new();
        for operation in operations {
            let Op::Fault { heals: false, .. } = operation.invoke.op else {
                continue;
            };
            // The affected nodes may be known only when the fault completes.
            let Op::Fault {
                name,
                nodes,
                detail,
                ..
            } = operation.end.map_or(&operation.invoke.op, |end| &end.op)
            else {
                continue;
            };
            let effect = operation
                .end
                .filter(|end| end.kind == Kind::Ok)
                .map(|end| end.time);
            // The window of a fault that definitely failed ends with its completion event.
            let end = operation
                .end
                .filter(|end| end.kind == Kind::Fail)
                .map_or(u64::MAX, |end| end.time);
            let begin = operation.invoke.time;
            let class = class_of(name);
            let downs = Down::all_in(detail);
            windows.push(Window {
                name,
                class,
                nodes,
                detail,
                begin,
                downs,
                effect,
                healing: end,
                end,
            });
        }
        for operation in operations {
            let Op::Fault {
                name: healed,
                nodes: healed_nodes,
                heals: true,
                ..
            } = &operation.invoke.op
            else {
                continue;
            };
            let done = operation
                .end
                .filter(|end| end.kind == Kind::Ok)
                .map_or(u64::MAX, |end| end.time);
            let downs = match operation.end.map(|end| &end.op) {
                Some(Op::Fault { detail, .. }) => Down::all_in(detail),
                _ => Vec::new(),
            };
            for window in &mut windows {
                let meets =
                    healed_nodes.is_empty() || healed_nodes.iter().any(|node| window.hits(*node));
                if window.name == healed
                    && meets
                    && window.begin <= operation.invoke.time
                    && window.end == u64::MAX
                {
                    window.healing = window.healing.min(operation.invoke.time);
                    window.end = done;
                    window.downs.extend(&downs);
                }
            }
        }
        Faults { windows }
    }

    /// Returns true if a fault of this class ever affected `node`.
    pub(crate) fn ever_hit(&self, node: u32, class: Class) -> bool {
        self.windows
            .iter()
            .any(|window| window.class == class && window.effect.is_some() && window.hits(node))
    }

    /// Returns, for each node, the start time of the first fault that restarted it.
    pub(crate) fn first_restarts(&self) -> HashMap<u32, u64> {
        let mut first = HashMap::new();
        let restarts = |class| matches!(class, Class::Down | Class::Data | Class::Restart);
        for window in self
            .windows
            .iter()
            .filter(|window| window.effect.is_some() && restarts(window.class))
        {
            for node in window.nodes {
                let begin = first.entry(*node).or_insert(window.begin);
                *begin = window.begin.min(*begin);
            }
        }
        first
    }

    /// Returns the nodes that must respond at the end of the test. Excludes nodes whose removal or
    /// data loss was never healed.
    pub(crate) fn survivors(&self, nodes: u32) -> Vec<u32> {
        let away = |node: u32| {
            self.windows
                .iter()
                .filter(|window| window.effect.is_some() && window.hits(node))
                .any(|window| match window.class {
                    Class::Data | Class::Removed => window.end == u64::MAX,
                    _ => false,
                })
        };
        (1..=nodes).filter(|node| !away(*node)).collect()
    }

    /// Returns the time when the last fault was healed, or `None` if any fault is still active.
    pub(crate) fn last_heal(&self) -> Option<u64> {
        self.windows
            .iter()
            .filter(|window| window.effect.is_some())
            .map(|window| window.end)
            .max()
            .filter(|end| *end < u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;
    use crate::check::operation::pair;

    #[test]
    fn fault_names_map_to_their_classes() {
        for (name, class) in [
            ("kill-majority", Class::Down),
            ("power-cut-all", Class::Down),
            ("pause-leader", Class::Paused),
            ("rolling-restart", Class::Restart),
            ("restart-leader", Class::Down),
            ("wiped-disk", Class::Data),
            ("torn-tail", Class::Data),
            ("disk-full", Class::Disk),
            ("slow-disk", Class::Disk),
            ("fsync-error", Class::Disk),
            ("member-remove", Class::Removed),
            ("flapping-backends", Class::Backend),
            ("disk-error", Class::Disk),
            ("rolling-upgrade", Class::Restart),
            ("huge-change", Class::Other),
            ("lasting-pauses", Class::Other),
            ("old-disk-restart", Class::Data),
            ("wrong-peer", Class::Other),
            ("partition-one-way", Class::Other),
            ("clock-jump", Class::Other),
            ("slow-link", Class::Other),
            ("cut-mid-frame", Class::Other),
            ("half-open", Class::Other),
            ("leader-transfer", Class::Other),
            ("swap-storm", Class::Other),
            ("snapshot-install", Class::Other),
        ] {
            assert_eq!(class_of(name), class, "{name}");
        }
    }

    #[test]
    fn a_window_lasts_until_its_healing_is_done() {
        let mut history = HistoryBuilder::new();
        history
            .fault("kill", &[1])
            .fault("kill", &[2])
            .heal("kill", &[2])
            .nemesis("pause", &[3], false, Kind::Fail)
            .fault("clock", &[1]);
        let (operations, _) = pair(&history.events);
        let faults = Faults::gather(&operations);
        let ends: Vec<_> = faults
            .windows
            .iter()
            .map(|window| (window.name, window.effect.is_some(), window.end))
            .collect();
        let open = u64::MAX;
        assert_eq!(
            ends,
            [
                ("kill", true, open),
                ("kill", true, 5_000_000),
                ("pause", false, 7_000_000),
                ("clock", true, open)
            ]
        );
        assert_eq!(faults.last_heal(), None);
        assert_eq!(faults.survivors(3), [1, 2, 3]);
    }

    #[test]
    fn removed_node_need_not_respond() {
        let mut history = HistoryBuilder::new();
        history
            .fault("remove", &[3])
            .fault("wipe", &[2])
            .heal("wipe", &[2]);
        let (operations, _) = pair(&history.events);
        assert_eq!(Faults::gather(&operations).survivors(3), [1, 2]);
    }
}
