//! Checks availability: nodes keep serving traffic from their last table during every fault (I6),
//! and a table change never causes a request to fail (I7).
//!
//! A proxied request fails if it gets no response or a status of 500 or above. A failure is excused
//! only if the node could not have responded, or if the error is the correct response:
//!
//! | fault | excused failures at the affected nodes |
//! |---|---|
//! | kill, crash, power cut, damaged data, removal | from the fault until the node responds again, but for no more than 5 s after the node starts |
//! | pause | from the fault until 1 s after the process resumes |
//! | graceful restart | requests sent between SIGTERM and readiness; in-flight requests and requests to other nodes must succeed |
//! | full, slow or broken disk | none during the fault; the restart that heals the fault counts as a kill |
//! | broken backends | 502, 503 and 504 responses whose `Proxy-Status` names a broken backend, at every node, until 1 s after healing |
//! | partitions, packet loss, delay, clock faults, leader transfer, change storms | none |
//!
//! Some faults stop all nodes, so no request can be served while they are active. For these faults,
//! I6 is checked against the requests sent in the first 5 s after the nodes restart.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use super::Finding;
use super::effect::Effects;
use super::fault::{Class, Faults, Window};
use super::operation::Operation;
use crate::history::{Kind, Op, ProxyResponse};
use crate::test::Outcome;

/// The maximum time from a node's start to its first response.
const START_NANOS: u64 = 5_000_000_000;

/// How long a pause or a broken backend may continue to affect connections after the fault is
/// healed.
const AFTEREFFECT_NANOS: u64 = 1_000_000_000;

/// The maximum time for an acknowledged change to reach every node.
const PUBLISH_NANOS: u64 = 1_000_000_000;

/// How long the history must continue after a request is sent before the request counts as failed
/// if it is still pending.
const PENDING_TIMEOUT_NANOS: u64 = 10_000_000_000;

/// The findings and request counts of the availability check.
pub(crate) struct Availability {
    pub(super) findings: [Finding; 2],
    pub(crate) requests: u64,
    /// The number of failed requests, including expected failures.
    pub(crate) failed: u64,
    pub(crate) excused: u64,
}

/// Checks every proxied request.
pub(crate) fn check(
    operations: &[Operation<'_>],
    effects: &Effects<'_>,
    faults: &Faults<'_>,
) -> Availability {
    let served = ServedTimes::gather(operations);
    let changes = Changes::gather(effects, operations);
    let last = operations
        .iter()
        .map(|operation| operation.end.unwrap_or(operation.invoke).time)
        .max()
        .unwrap_or(0);
    let mut found = Availability {
        findings: [Finding::of("I6", 0, "", &[]), Finding::of("I7", 0, "", &[])],
        requests: 0,
        failed: 0,
        excused: 0,
    };
    let cold_starts = cold_starts(operations, faults);
    let mut in_faults = 0;
    let mut in_changes = 0;
    let mut fault_violations = Vec::new();
    let mut change_violations = Vec::new();
    for operation in operations {
        let Op::Request { key, .. } = operation.invoke.op else {
            continue;
        };
        let begin = operation.invoke.time;
        let end = operation.end.map_or(last, |end| end.time);
        if operation.end.is_none() && end < begin + PENDING_TIMEOUT_NANOS {
            continue;
        }
        found.requests += 1;
        let fault = faults
            .windows
            .iter()
            .find(|window| window.effect.is_some() && window.overlaps(begin, end));
        let changing = changes.any(begin, end);
        let Some(why) = failure(operation) else {
            in_faults +=
                u64::from(fault.is_some() || cold_starts.iter().any(|span| span.contains(&begin)));
            in_changes += u64::from(changing);
            continue;
        };
        found.failed += 1;
        if faults
            .windows
            .iter()
            .any(|window| excuses(window, operation, (begin, end), &served))
        {
            found.excused += 1;
            continue;
        }
        let description = format!(
            "{}: a request for route {key} failed: {why}",
            operation.place()
        );
        match (fault, changing) {
            (Some(window), _) => fault_violations.push(format!(
                "{description}, which {} does not excuse",
                window.name
            )),
            (None, true) => {
                change_violations.push(format!("{description}, while the table changed"))
            }
            (None, false) => {
                fault_violations.push(format!("{description}, with no fault and no change"))
            }
        }
    }
    found.findings = [
        Finding::of(
            "I6",
            in_faults,
            "requests served during faults",
            &fault_violations,
        ),
        Finding::of(
            "I7",
            in_changes,
            "requests served while the table changed",
            &change_violations,
        ),
    ];
    if found.excused > 0 && found.findings[0].outcome != Outcome::Fail {
        let excused = found.excused;
        found.findings[0].detail.push_str(&format!(
            ", {excused} failed because a node was down or a backend was broken"
        ));
    }
    found
}

/// Returns the startup period that follows each fault in which all request-serving nodes were
/// stopped.
fn cold_starts(operations: &[Operation<'_>], faults: &Faults<'_>) -> Vec<Range<u64>> {
    let requests = operations
        .iter()
        .filter(|operation| matches!(operation.invoke.op, Op::Request { .. }));
    let nodes: BTreeSet<u32> = requests.filter_map(Operation::node).collect();
    let ended_all = |window: &&Window<'_>| {
        window.class == Class::Down
            && window.effect.is_some()
            && nodes.iter().all(|node| window.hits(*node))
    };
    faults
        .windows
        .iter()
        .filter(ended_all)
        .map(|window| window.end..window.end.saturating_add(START_NANOS))
        .collect()
}

/// Returns the reason why a request failed, or `None` if it was served.
fn failure(operation: &Operation<'_>) -> Option<String> {
    match operation.op() {
        Op::Request {
            response: Some(response),
            ..
        } if operation.is_ok() => (response.status >= 500).then(|| response.status.to_string()),
        _ => {
            let error = operation.end.and_then(|end| end.error.as_deref());
            Some(
                error
                    .unwrap_or(if operation.outcome() == Kind::Fail {
                        "refused"
                    } else {
                        "no answer"
                    })
                    .to_owned(),
            )
        }
    }
}

fn excuses(
    window: &Window<'_>,
    operation: &Operation<'_>,
    (begin, end): (u64, u64),
    served: &ServedTimes,
) -> bool {
    let Some(node) = operation.node() else {
        return false;
    };
    let until_up = || served.up_after(node, window.end);
    let aftereffect_end = window.end.saturating_add(AFTEREFFECT_NANOS);
    let on = |from: u64, to: u64| from <= end && begin <= to;
    match window.class {
        Class::Down | Class::Data | Class::Removed => {
            window.hits(node) && on(window.begin, until_up())
        }
        // If the restart did not record each node's downtime, for example because it failed midway,
        // the whole fault window applies to every affected node.
        Class::Restart if window.downs.is_empty() => {
            window.hits(node) && window.begin <= begin && on(window.begin, until_up())
        }
        Class::Restart => {
            let nanos = |millis: u64| millis.saturating_mul(1_000_000);
            window.downs.iter().any(|down| {
                down.node == node && (nanos(down.begin)..=nanos(down.end)).contains(&begin)
            })
        }
        Class::Disk => {
            window.hits(node) && window.healing < u64::MAX && on(window.healing, until_up())
        }
        Class::Paused => window.hits(node) && on(window.begin, aftereffect_end),
        Class::Backend => {
            let right = matches!(operation.op(),
                Op::Request { response: Some(response), .. } if blames(window, response));
            right && on(window.begin, aftereffect_end)
        }
        Class::Other => false,
    }
}

/// The `Proxy-Status` errors that blame a backend rather than the gateway (RFC 9209, 2.3).
const UPSTREAM_ERRORS: [&str; 7] = [
    "connection_refused",
    "connection_terminated",
    "connection_timeout",
    "connection_limit_reached",
    "destination_unavailable",
    "http_protocol_error",
    "http_response_timeout",
];

/// Returns true if the response blames one of the window's backends. A window that does not name
/// any backends applies to all backends.
fn blames(window: &Window<'_>, response: &ProxyResponse) -> bool {
    let Some((error, service)) = response
        .upstream_error()
        .filter(|_| (502..=504).contains(&response.status))
    else {
        return false;
    };
    let mut broken = window
        .detail
        .split([' ', ',', ':'])
        .filter(|word| word.starts_with("backend-"))
        .peekable();
    UPSTREAM_ERRORS.contains(&error)
        && (broken.peek().is_none() || broken.any(|backend| backend == service))
}

/// The sorted start times of the requests that each node served.
struct ServedTimes(HashMap<u32, Vec<u64>>);

impl ServedTimes {
    fn gather(operations: &[Operation<'_>]) -> ServedTimes {
        let mut served: HashMap<u32, Vec<u64>> = HashMap::new();
        for operation in operations.iter().filter(|operation| operation.is_ok()) {
            let serves = matches!(operation.op(),
                Op::Request { response: Some(response), .. } if response.status < 500);
            if let (true, Some(node)) = (serves, operation.node()) {
                served.entry(node).or_default().push(operation.invoke.time);
            }
        }
        served.values_mut().for_each(|times| times.sort_unstable());
        ServedTimes(served)
    }

    /// Returns the time when a node that started at `start` served its first request, or the node's
    /// startup deadline if that is earlier.
    fn up_after(&self, node: u32, start: u64) -> u64 {
        let latest = start.saturating_add(START_NANOS);
        let times = self.0.get(&node).map_or(&[][..], Vec::as_slice);
        times
            .get(times.partition_point(|time| *time < start))
            .map_or(latest, |first| latest.min(*first))
    }
}

/// The periods in which the table may have been changing, sorted by start time. Each stored end
/// time is the latest end time of that period and all earlier periods.
struct Changes(Vec<(u64, u64)>);

impl Changes {
    fn gather(effects: &Effects<'_>, operations: &[Operation<'_>]) -> Changes {
        let times: HashMap<u64, u64> = operations
            .iter()
            .filter_map(|operation| operation.end)
            .map(|end| (end.index, end.time))
            .collect();
        let changed = effects.all.iter().filter(|effect| effect.happened());
        let mut spans: Vec<(u64, u64)> = changed
            .map(|effect| {
                let end = times
                    .get(&effect.end)
                    .copied()
                    .unwrap_or(effect.first.invoke.time);
                (effect.first.invoke.time, end.saturating_add(PUBLISH_NANOS))
            })
            .collect();
        spans.sort_unstable();
        let mut latest = 0;
        for (_, end) in &mut spans {
            latest = latest.max(*end);
            *end = latest;
        }
        Changes(spans)
    }

    fn any(&self, begin: u64, end: u64) -> bool {
        let before = self.0.partition_point(|(from, _)| *from <= end);
        before
            .checked_sub(1)
            .is_some_and(|last| self.0[last].1 >= begin)
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, failed_upstream, refused, request, write};
    use crate::history::Kind;
    use crate::test::Outcome;

    const NODE: u32 = 2;

    /// Builds a history with requests before, during and after a fault at one node. `during` adds
    /// events while the fault is active.
    fn around(fault: &str, during: impl Fn(&mut HistoryBuilder)) -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .wait(5_000)
            .run(1, NODE, Kind::Ok, request(1, 1, 10))
            .fault(fault, &[NODE])
            .wait(1_000);
        during(&mut history);
        history
            .run(2, 1, Kind::Ok, request(1, 1, 10))
            .wait(1_000)
            .heal(fault, &[NODE])
            .wait(500)
            .run(2, NODE, Kind::Ok, request(1, 1, 10));
        history
    }

    #[test]
    fn only_a_node_that_cannot_respond_is_excused() {
        for fault in [
            "kill-leader",
            "power-cut",
            "pause",
            "rolling-restart",
            "flip-bit",
        ] {
            around(fault, |history| {
                history.run(1, NODE, Kind::Fail, request(1, 1, 10));
            })
            .is("I6", Outcome::Pass, "1 failed because a node was down");
            around(fault, |history| {
                history.run(1, 3, Kind::Fail, request(1, 1, 10));
            })
            .is(
                "I6",
                Outcome::Fail,
                &format!("a request for route 1 failed: refused, which {fault} does not excuse"),
            );
        }
    }

    #[test]
    fn control_plane_faults_excuse_nothing() {
        for fault in [
            "partition-leader",
            "clock-jump",
            "disk-full",
            "slow-link",
            "an unknown fault",
        ] {
            let failed = around(fault, |history| {
                history.run(1, NODE, Kind::Ok, refused(1, 503, Some(1)));
            });
            failed.is("I6", Outcome::Fail, "failed: 503");
            let unknown = around(fault, |history| {
                history.run(1, NODE, Kind::Info, request(1, 1, 10));
            });
            unknown.is("I6", Outcome::Fail, "no answer");
            around(fault, |_| ()).is("I6", Outcome::Pass, "1 requests served during faults");
        }
    }

    #[test]
    fn a_node_has_to_serve_soon_after_its_start() {
        let late = |millis: u64| {
            let mut history = around("kill", |_| ());
            // The node has served a request since its restart, so later failures are not excused.
            history
                .wait(millis)
                .run(1, NODE, Kind::Fail, request(1, 1, 10));
            history
        };
        late(0).is("I6", Outcome::Fail, "with no fault and no change");
        let mut slow = HistoryBuilder::new();
        slow.run(1, NODE, Kind::Ok, request(1, 0, 10))
            .fault("kill", &[NODE])
            .heal("kill", &[NODE])
            .wait(4_900);
        slow.run(1, NODE, Kind::Fail, request(1, 1, 10))
            .is("I6", Outcome::NotTested, "");
        slow.wait(200)
            .run(1, NODE, Kind::Fail, request(1, 1, 10))
            .is("I6", Outcome::Fail, "");
    }

    #[test]
    fn a_fault_of_all_nodes_is_judged_by_the_requests_after_their_start() {
        for (nodes, millis, outcome) in [
            (&[1, NODE][..], 100, Outcome::Pass),
            (&[1, NODE], 5_100, Outcome::NotTested),
            (&[NODE], 100, Outcome::NotTested),
        ] {
            let mut history = HistoryBuilder::new();
            history
                .run(2, 1, Kind::Ok, request(1, 0, 10))
                .wait(100)
                .fault("kill", nodes);
            history
                .run(1, NODE, Kind::Fail, request(1, 0, 10))
                .heal("kill", nodes)
                .wait(millis);
            history
                .run(1, NODE, Kind::Ok, request(1, 0, 10))
                .is("I6", outcome, "");
        }
    }

    #[test]
    fn graceful_restart_must_finish_requests_in_flight() {
        for (fault, outcome) in [
            ("rolling-restart", Outcome::Fail),
            ("kill", Outcome::NotTested),
        ] {
            let mut history = HistoryBuilder::new();
            history
                .begin(1, NODE, &request(1, 0, 10))
                .fault(fault, &[NODE])
                .end(1, NODE, Kind::Fail, request(1, 0, 10));
            history.heal(fault, &[NODE]).is("I6", outcome, "");
        }
    }

    #[test]
    fn a_rolling_restart_excuses_one_node_after_the_other() {
        // The fault begins at 0 ms, and the request is sent 1 ms after the wait ends.
        for (node, at, outcome) in [
            (1, 20, Outcome::NotTested),
            (2, 20, Outcome::Fail),
            (1, 80, Outcome::Fail),
            (2, 80, Outcome::NotTested),
            (3, 80, Outcome::Fail),
            // This request falls within the downgrade, whose downtime is recorded in the healing
            // event.
            (1, 250, Outcome::NotTested),
            (2, 250, Outcome::Fail),
        ] {
            let mut history = HistoryBuilder::new();
            history.fault_with_detail(
                "rolling-upgrade",
                &[1, 2],
                "node 1: down from 10 to 50 ms, stopped after 5 ms; node 2: down from 60 to 99 ms",
            );
            history
                .wait(at - 2)
                .run(1, node, Kind::Fail, request(1, 1, 10))
                .wait(500 - at);
            history.heal_with_detail(
                "rolling-upgrade",
                &[1, 2],
                "node 1: down from 240 to 260 ms",
            );
            history.is("I6", outcome, "");
        }
    }

    #[test]
    fn broken_backends_excuse_responses_that_blame_them() {
        for (response, outcome) in [
            (
                failed_upstream(1, 502, 1, "connection_refused", "backend-2"),
                Outcome::Pass,
            ),
            (
                failed_upstream(1, 504, 1, "http_response_timeout", "backend-2"),
                Outcome::Pass,
            ),
            // The status, the error or the backend does not match, or no backend is blamed.
            (
                failed_upstream(1, 500, 1, "connection_refused", "backend-2"),
                Outcome::Fail,
            ),
            (
                failed_upstream(1, 502, 1, "proxy_internal_error", "backend-2"),
                Outcome::Fail,
            ),
            (
                failed_upstream(1, 502, 1, "connection_refused", "backend-3"),
                Outcome::Fail,
            ),
            (refused(1, 502, Some(1)), Outcome::Fail),
        ] {
            let mut history = HistoryBuilder::new();
            history
                .ok(0, write(&[(1, 10)], 1))
                .wait(5_000)
                .ok(1, request(1, 1, 10));
            history
                .fault_with_detail(
                    "flapping-backends",
                    &[],
                    "backend-0, backend-2: [Gone, Resets]",
                )
                .wait(1_000)
                .ok(1, request(1, 1, 10));
            history
                .ok(1, response)
                .heal("flapping-backends", &[])
                .is("I6", outcome, "");
        }
    }

    #[test]
    fn a_change_fails_no_request() {
        let mut history = HistoryBuilder::new();
        history
            .begin(0, 1, &write(&[(1, 10)], 1))
            .run(1, NODE, Kind::Ok, request(1, 1, 10));
        history
            .end(0, 1, Kind::Ok, write(&[(1, 10)], 1))
            .is("I7", Outcome::Pass, "1 requests");
        history
            .wait(500)
            .run(1, NODE, Kind::Ok, refused(1, 502, Some(1)))
            .is("I7", Outcome::Fail, "502, while the table changed");
        history.is("I6", Outcome::NotTested, "");
        history
            .wait(5_000)
            .run(1, NODE, Kind::Ok, refused(1, 502, Some(1)));
        history.is("I6", Outcome::Fail, "with no fault and no change");
    }
}
