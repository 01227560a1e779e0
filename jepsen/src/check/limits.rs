//! Checks that a rate limit applies across the whole cluster (I11).
//!
//! The check feeds a flood's admitted requests into a single leaky bucket, which drains at the rate
//! permitted under the active faults. With `N` nodes, the bucket's level must never exceed
//! `(N + 1/5) b + (N - 1) R d`. Except during and shortly after faults, a client under the limit
//! must never be rejected, and an exhausted quota must stay exhausted. Times are in seconds since
//! the start of the test.

use super::Finding;
use super::fault::{Class, Faults, Window};
use super::operation::pair;
use crate::history::Event;
use crate::report::LIMITS;
use crate::test::{Outcome, Verdict};

/// The rate limit `R`, in requests per second.
pub(crate) const RATE: u32 = 100;
/// The burst size `b` of the limit that applies to the flood. It is kept small so that the bound is
/// tight enough to reveal a bug during a single fault.
pub(crate) const FLOOD_BURST: u32 = 10;
/// The number of flood clients per node. Several are needed because a single client cannot exceed
/// the limit on a slow machine.
pub(crate) const FLOOD_CLIENTS: u32 = 3;
/// The maximum age `d` of the counts that nodes share, assuming that nodes and clients run on the
/// same machine.
const COUNT_AGE: f64 = 0.15;
/// The maximum time for a node to notice that a peer is unreachable.
const NOTICED_WITHIN: f64 = 1.3;
/// The maximum time after a fault until members have reconnected and exchanged their bucket levels.
pub(crate) const SETTLES_WITHIN: f64 = 3.0;

/// A client's traffic pattern. Each role has its own limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Stays under the limit, and moves between nodes.
    Polite,
    /// Sends more than the limit to every node.
    Flood,
    /// Exhausted a daily quota before the test began.
    Spent,
}

/// A response to a rate-limited request: either the backend's response or a 429.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) role: Role,
    pub(crate) node: u32,
    pub(crate) time: f64,
    pub(crate) passed: bool,
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

fn covers(window: &Window<'_>, time: f64) -> bool {
    (seconds(window.begin)..seconds(window.end) + SETTLES_WITHIN).contains(&time)
}

/// Returns the multiple of the limit that the cluster may admit at `time`.
fn allowance(windows: &[Window<'_>], time: f64, nodes: u32) -> f64 {
    let mut present = windows.iter().filter(|window| covers(window, time));
    let Some(window) = present.next() else {
        return 1.0;
    };
    let noticed = window.effect.map_or(f64::MAX, seconds) + NOTICED_WITHIN;
    let is_steady = present.next().is_none() && (noticed..seconds(window.healing)).contains(&time);
    match window.name {
        _ if is_steady && matches!(window.class, Class::Down | Class::Paused) => {
            if 2 * window.nodes.len() < nodes as usize {
                1.0
            } else {
                1.5
            }
        }
        "partition-leader-minority" | "partition-leader-majority" | "partition-bridge"
            if is_steady =>
        {
            1.5
        }
        _ => nodes.into(),
    }
}

/// Returns the burst size that a single bucket would need in order to admit the same flood
/// requests, and the time at which the bucket's level peaked.
fn burst_needed(samples: &[Sample], windows: &[Window<'_>], nodes: u32) -> (f64, f64) {
    let mut level = 0.0_f64;
    let mut before = 0.0;
    let mut worst = (0.0, 0.0);
    for sample in samples
        .iter()
        .filter(|sample| sample.role == Role::Flood && sample.passed)
    {
        let leaked =
            (sample.time - before) * f64::from(RATE) * allowance(windows, sample.time, nodes);
        level = (level - leaked).max(0.0) + 1.0;
        before = sample.time;
        if level > worst.0 {
            worst = (level, sample.time);
        }
    }
    worst
}

/// Returns the time by which all nodes may have lost their in-memory counts, because every node was
/// restarted without a fault-free period between the restarts.
fn all_forgot(windows: &[Window<'_>], nodes: u32) -> f64 {
    let mut remembering: Vec<u32> = (1..=nodes).collect();
    for (index, window) in windows.iter().enumerate() {
        if !windows[..index]
            .iter()
            .any(|earlier| covers(earlier, seconds(window.begin)))
        {
            remembering = (1..=nodes).collect();
        }
        if !matches!(window.class, Class::Other | Class::Paused) {
            remembering.retain(|node| !window.hits(*node));
        }
        if remembering.is_empty() {
            return seconds(window.begin);
        }
    }
    f64::MAX
}

/// Checks `samples`, which must be sorted by time, against the faults in `history`.
pub(crate) fn check(samples: &[Sample], history: &[Event], nodes: u32) -> Verdict {
    let (operations, _) = pair(history);
    let mut windows = Faults::gather(&operations).windows;
    windows.retain(|window| {
        window.class != Class::Backend
            && !matches!(window.name, "leader-transfer" | "clock-jump" | "idle-hours")
    });
    judge(samples, &windows, nodes)
}

fn judge(samples: &[Sample], windows: &[Window<'_>], nodes: u32) -> Verdict {
    let members = f64::from(nodes);
    // Each client can have one request in flight, which may have been admitted long before its
    // response arrived.
    let bound = (members + 0.2) * f64::from(FLOOD_BURST)
        + (members - 1.0) * f64::from(RATE) * COUNT_AGE
        + members * f64::from(FLOOD_CLIENTS);
    let (needed, when) = burst_needed(samples, windows, nodes);
    let flood = format!(
        "the flood needed a burst of {needed:.0} at {when:.1} s, and the bound is {bound:.0}"
    );
    let mut violations: Vec<String> = (needed > bound)
        .then(|| flood.clone())
        .into_iter()
        .collect();
    let forgot = all_forgot(windows, nodes);
    let calm = || {
        samples
            .iter()
            .filter(|sample| !windows.iter().any(|window| covers(window, sample.time)))
    };
    violations.extend(calm().filter_map(
        |&Sample {
             role,
             node,
             time,
             passed,
         }| match role {
            Role::Polite if !passed => Some(format!(
                "node {node} refused a client under the limit at {time:.2} s"
            )),
            Role::Spent if passed && time < forgot => Some(format!(
                "node {node} granted a used-up quota again at {time:.2} s"
            )),
            _ => None,
        },
    ));
    let refused = samples
        .iter()
        .filter(|sample| sample.role == Role::Polite && !sample.passed)
        .count();
    let description = format!(
        "responses; {flood}; {refused} requests under the limit were refused around faults"
    );
    let Finding {
        mut outcome,
        mut detail,
        ..
    } = Finding::of(LIMITS, samples.len() as u64, &description, &violations);
    let was_seen = |wanted| calm().any(|sample| (sample.role, sample.passed) == wanted);
    if outcome != Outcome::Fail
        && ![
            (Role::Polite, true),
            (Role::Flood, true),
            (Role::Flood, false),
        ]
        .into_iter()
        .all(was_seen)
    {
        outcome = Outcome::Unknown;
        detail = "no client under and over the limit was seen outside of faults".to_owned();
    }
    Verdict {
        name: LIMITS.to_owned(),
        outcome,
        detail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fault::class_of;

    /// Builds a fault that lasts from 5 s to 10 s.
    fn fault(name: &'static str, nodes: &'static [u32]) -> Vec<Window<'static>> {
        let begin = 5_000_000_000;
        let end = 10_000_000_000;
        vec![Window {
            name,
            class: class_of(name),
            nodes,
            detail: "",
            begin,
            downs: Vec::new(),
            effect: Some(begin),
            healing: end,
            end,
        }]
    }

    /// Builds a 20 s flood of 400 requests per second. Every fourth request is admitted, except
    /// between 5 s and 10 s, when every `nth` request is admitted.
    fn samples(nth: u32) -> Vec<Sample> {
        let flood = (0..8000).map(|index| {
            let passed = index
                % if (2000..4000).contains(&index) {
                    nth
                } else {
                    4
                }
                == 0;
            Sample {
                role: Role::Flood,
                node: 1,
                time: f64::from(index) / 400.0,
                passed,
            }
        });
        flood
            .chain([Sample {
                role: Role::Polite,
                node: 1,
                time: 20.0,
                passed: true,
            }])
            .collect()
    }

    #[test]
    fn flood_is_bounded_according_to_the_fault() {
        for (windows, nth, expected) in [
            (Vec::new(), 4, Outcome::Pass),
            (Vec::new(), 3, Outcome::Fail),
            (fault("kill-leader", &[1]), 3, Outcome::Fail),
            (fault("partition-leader-minority", &[1]), 3, Outcome::Pass),
            (fault("partition-leader-minority", &[1]), 2, Outcome::Fail),
            (fault("loss", &[]), 2, Outcome::Pass),
            (fault("loss", &[]), 1, Outcome::Fail),
        ] {
            assert_eq!(
                judge(&samples(nth), &windows, 3).outcome,
                expected,
                "{windows:?} {nth}"
            );
        }
        assert_eq!(judge(&[], &[], 3).outcome, Outcome::Unknown);
    }

    #[test]
    fn only_faults_excuse_a_wrong_response() {
        for (role, passed, time, killed, expected) in [
            (Role::Polite, false, 7.0, &[1][..], Outcome::Pass),
            (Role::Polite, false, 14.0, &[1], Outcome::Fail),
            (Role::Spent, true, 11.0, &[1], Outcome::Pass),
            (Role::Spent, true, 14.0, &[1, 2], Outcome::Fail),
            (Role::Spent, true, 14.0, &[1, 2, 3], Outcome::Pass),
        ] {
            let samples = [
                samples(4),
                vec![Sample {
                    role,
                    node: 1,
                    time,
                    passed,
                }],
            ]
            .concat();
            assert_eq!(
                judge(&samples, &fault("kill", killed), 3).outcome,
                expected,
                "{role:?} {time} {killed:?}"
            );
        }
    }
}
