//! The leader's decisions about one trial: which members serve it, and when it ends.
//!
//! | step | part of the time | each group gets |
//! |---|---|---|
//! | 1 | a fifth | 5% on one node, so that an early crash stops only that one |
//! | 2 | a fifth | 10% on all nodes |
//! | 3 | the rest | 50% on all nodes |

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raftgate_checks::judge::trials::{ExcessResponse, Judged, SUCCESSES_MIN, TrialRule};
use raftgate_model::NodeId;
use raftgate_model::spec::format_duration;
use raftgate_model::trial::{
    Cause, Point, Progress, ROUTES_MAX, Response, Settings, Symptom, Tally, TrialId, Verdict,
};
use raftgate_table::trial::{FIRST_SHARE, GRANT_TIME};

use super::conclusion::Decision;
use super::member::Order;
use super::member::{MemberState, Report};

const COMPILE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which a briefly paused follower can still become the first node.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(2);
const POINTS_MAX: usize = 60;
/// The percentage of each group in each step.
const SHARES: [u8; 4] = [0, FIRST_SHARE, 10, 50];

/// A member that was ordered to compile the trial.
#[derive(Debug)]
struct Part {
    process: u64,
    ordered_at: Instant,
    /// The time of the last report that has shown progress.
    heard_at: Instant,
    /// The time on the member's clock up to which it has counted, once it is ready.
    counted_until: Option<u64>,
    tally: Tally,
}

/// One trial on the leader.
#[derive(Debug)]
pub(super) struct Run {
    id: TrialId,
    settings: Settings,
    leader: NodeId,
    created_at: Instant,
    /// The time from which the leader may be the first node.
    leader_from: Instant,
    /// The time at which the first member was ready.
    began_at: Option<Instant>,
    /// Whether all members have been ready after step 1. The share grows only then, so that it grows on all together.
    is_everywhere: bool,
    parts: BTreeMap<NodeId, Part>,
    /// The counts of the members that have drained.
    departed: Tally,
    points: Vec<Point>,
    /// The seconds between two points.
    point_interval: f64,
}

impl Run {
    pub(super) fn new(id: TrialId, settings: Settings, leader: NodeId, now: Instant) -> Run {
        Run {
            id,
            settings,
            leader,
            created_at: now,
            leader_from: now,
            began_at: None,
            is_everywhere: false,
            parts: BTreeMap::new(),
            departed: Tally::default(),
            points: Vec::new(),
            point_interval: 0.9,
        }
    }

    /// Gives the other members time to report their requests, before the leader takes the first risk.
    pub(super) fn spare_leader(&mut self) {
        self.leader_from = self.created_at + FOLLOWER_TIMEOUT;
    }

    fn elapsed(&self, now: Instant) -> Duration {
        self.began_at.map_or(Duration::ZERO, |began| now - began)
    }

    pub(super) fn step(&self, now: Instant) -> u8 {
        let fifths = 5.0 * self.elapsed(now).div_duration_f64(self.settings.duration);
        self.began_at.map_or(0, |_| 1 + (fifths as u8).min(2))
    }

    /// Returns the members that take part, which are queried even if they have left the cluster.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.parts.keys().copied()
    }

    pub(super) fn order(&self, node: NodeId, now: Instant) -> Order {
        let part = self.parts.get(&node);
        let share = if self.is_everywhere {
            SHARES[usize::from(self.step(now))]
        } else {
            FIRST_SHARE
        };
        Order {
            trial: self.id,
            slow_after: self.settings.slow_after,
            process: part.map(|part| part.process),
            grant: part.and_then(|part| Some((share, part.counted_until?))),
        }
    }

    /// Records the reports of one round, and returns the decision if there is one. `may_name` tells
    /// whether the verdict may name a route.
    pub(super) fn advance(
        &mut self,
        reports: Vec<(NodeId, Report)>,
        may_name: impl Fn(&str) -> bool,
        now: Instant,
    ) -> Option<Decision> {
        let failure = self.receive(reports, now).or_else(|| self.silence(now));
        let tally = self.tally();
        let groups = tally
            .groups
            .each_ref()
            .map(|it| TrialRule(&self.settings).judge(it));
        self.add_point(&groups, now);
        let is_over = self.elapsed(now) >= self.settings.duration;
        if let Some(finding) = TrialRule(&self.settings).failure(&tally, is_over) {
            return Some(Decision::Abort(self.worse(finding, may_name)));
        }
        if let Some(reason) = failure {
            return Some(Decision::Abort(Verdict::new(Cause::Node, reason)));
        }
        // A member that has missed this round may have crashed.
        let is_current = |part: &Part| part.heard_at == now && part.counted_until.is_some();
        (is_over && self.parts.values().all(is_current)).then(|| {
            if let Some(verdict) = self.doubt(&tally, may_name) {
                return Decision::Abort(verdict);
            }
            let rests = tally.without_each_client().map(|rest| {
                rest.groups
                    .each_ref()
                    .map(|counts| TrialRule(&self.settings).judge(counts))
            });
            self.at_end(
                &rests
                    .min_by_key(|[trial, _]| trial.successes)
                    .unwrap_or(groups),
            )
        })
    }

    /// Returns a verdict if the trial is worse for several cookies of an address that seems to be a load balancer.
    /// There is no other evidence about pages and their files then, so the change is not promoted.
    fn doubt(&self, tally: &Tally, may_name: impl Fn(&str) -> bool) -> Option<Verdict> {
        let by_cookie = tally.trusting_balancer(SUCCESSES_MIN)?;
        let finding = TrialRule(&self.settings).failure(&by_cookie, true)?;
        let mut verdict = self.worse(finding, may_name);
        verdict.reason += "; only one client address has seen that, so if it is a load balancer, add it to \
                   `trusted_proxies`, and otherwise check its requests";
        Some(verdict)
    }

    /// Updates the members' parts, and adds members. Returns the first failure.
    fn receive(&mut self, reports: Vec<(NodeId, Report)>, now: Instant) -> Option<String> {
        let mut available = Vec::new();
        let mut failure = None;
        for (node, Report { process, state }) in reports {
            let Some(part) = self.parts.get_mut(&node) else {
                if let MemberState::Available(requests) = state {
                    available.push((node, process, requests));
                }
                continue;
            };
            match state {
                _ if process != part.process => {
                    failure = Some(format!("node {node} has restarted"))
                }
                MemberState::Failed(reason) => {
                    failure = Some(format!("node {node} cannot serve the change: {reason}"));
                }
                MemberState::Ready(time, tally) if Some(time) > part.counted_until => {
                    (part.counted_until, part.tally, part.heard_at) = (Some(time), tally, now);
                    self.began_at.get_or_insert(now);
                }
                MemberState::Compiling if part.counted_until.is_none() => part.heard_at = now,
                MemberState::Unavailable => {
                    self.departed += &part.tally;
                    self.parts.remove(&node);
                }
                _ => {}
            }
        }
        if self.step(now) < 2 {
            let rank = |&(node, _, requests): &(NodeId, u64, u64)| {
                (requests > 0, node != self.leader, requests)
            };
            let first = available.into_iter().max_by_key(rank);
            let first = first.filter(|(node, ..)| *node != self.leader || now >= self.leader_from);
            available = Vec::from_iter(first.filter(|_| self.parts.is_empty()));
        }
        if self.elapsed(now) < self.settings.duration {
            for (node, process, _) in available {
                let part = Part {
                    process,
                    ordered_at: now,
                    heard_at: now,
                    counted_until: None,
                    tally: Tally::default(),
                };
                self.parts.insert(node, part);
            }
        }
        self.is_everywhere |=
            self.step(now) > 1 && self.parts.values().all(|part| part.counted_until.is_some());
        failure
    }

    /// Returns the reason if a member has made no progress for too long.
    fn silence(&self, now: Instant) -> Option<String> {
        let has_no_member = self.parts.is_empty() && self.began_at.is_none();
        if has_no_member && now - self.created_at >= COMPILE_TIMEOUT {
            return Some(
                "no node can serve a trial, because all are starting, draining or holding a \
                 revision"
                    .to_owned(),
            );
        }
        self.parts.iter().find_map(|(node, part)| {
            let is_slow = part.counted_until.is_none() && now - part.ordered_at >= COMPILE_TIMEOUT;
            match now - part.heard_at >= GRANT_TIME {
                true => Some(format!("node {node} has not responded for {GRANT_TIME:?}")),
                false => is_slow.then(|| {
                    format!("node {node} has not compiled the change within {COMPILE_TIMEOUT:?}")
                }),
            }
        })
    }

    fn tally(&self) -> Tally {
        let mut sum = self.departed.clone();
        self.parts.values().for_each(|part| sum += &part.tally);
        sum
    }

    fn add_point(&mut self, groups: &[Judged; 2], now: Instant) {
        let elapsed = self.elapsed(now).as_millis() as f64 / 1000.0;
        let previous = self.points.last().map_or(0.0, |point| point.elapsed);
        if elapsed - previous < self.point_interval {
            return;
        }
        self.points.push(Point {
            elapsed,
            requests: groups.map(|group| group.requests),
            bad: groups.map(|group| group.all_bad()),
        });
        if self.points.len() == POINTS_MAX {
            self.points = self.points.iter().skip(1).step_by(2).copied().collect();
            self.point_interval = 2.0 * self.point_interval + 0.1;
        }
    }

    fn worse(&self, finding: ExcessResponse, may_name: impl Fn(&str) -> bool) -> Verdict {
        let subject = match finding.route.filter(|route| may_name(route)) {
            Some(route) => format!("the requests of route {route}"),
            None => "requests".to_owned(),
        };
        let fix = match finding.symptom {
            Some((Symptom::Slow, example)) if example.response == Response::GOOD => {
                "; if this is intended, set a limit with --slow-after"
            }
            _ => "",
        };
        let effect = match finding.response {
            _ if let Some((symptom, example)) = finding.symptom.filter(|(symptom, example)| {
                *symptom != Symptom::Slow || example.response == Response::GOOD
            }) =>
            {
                symptom.describe(&example)
            }
            Response::BROKEN => "get a broken response".to_owned(),
            Response::GOOD | Response::LATE | Response::MISSING => {
                let limit = format_duration(self.settings.slow_after);
                format!("get no response within {limit}")
            }
            Response(status) => format!("get {status}"),
        };
        Verdict {
            suggestion: finding.suggestion.map(|it| it.to_string()),
            ..Verdict::new(Cause::Worse, format!("{subject} {effect} more often{fix}"))
        }
    }

    fn at_end(&self, [trial, control]: &[Judged; 2]) -> Decision {
        let Judged {
            requests,
            successes,
            ..
        } = *trial;
        if successes >= SUCCESSES_MIN {
            let reason = "the change was no worse than the current revision";
            return Decision::Promote(Verdict::new(Cause::Passed, reason));
        }
        if TrialRule(&self.settings).is_repair(&[*trial, *control]) {
            let reason = "the change was clearly better than the current revision";
            return Decision::Promote(Verdict::new(Cause::Passed, reason));
        }
        let reason = match requests {
            0 => "no request was affected by the change, so it cannot be judged".to_owned(),
            _ => format!(
                "{successes} of the change's {requests} requests have succeeded, but a verdict \
                 needs {SUCCESSES_MIN}"
            ),
        };
        // The rule needs 17 bad responses, but a quiet route may never get that many.
        let mostly_fails = |group: &Judged| 2 * group.all_bad() > group.requests;
        let is_broken = 2 * successes < requests || (mostly_fails(trial) && !mostly_fails(control));
        match (self.settings.promotes_if_quiet, is_broken) {
            (_, true) => {
                let bad = trial.all_bad();
                let reason =
                    format!("{bad} of the change's {requests} requests had a bad response");
                Decision::Abort(Verdict::new(Cause::Worse, reason))
            }
            (true, false) => Decision::Promote(Verdict::new(Cause::Quiet, reason)),
            (false, false) => Decision::Abort(Verdict::new(Cause::Quiet, reason)),
        }
    }

    /// Returns the figures. `changed` has the names of the routes that the trial creates or updates.
    pub(super) fn progress(&self, changed: &[&str], now: Instant) -> Progress {
        let (step, tally) = (self.step(now), self.tally());
        let is_idle = |route: &&&str| match tally.routes.get(**route) {
            Some([trial, _]) => trial.requests() == 0,
            None => tally.routes.len() < ROUTES_MAX,
        };
        let idle_routes = changed
            .iter()
            .filter(is_idle)
            .map(ToString::to_string)
            .collect();
        Progress {
            step,
            share: SHARES[usize::from(step)],
            nodes: self.nodes().collect(),
            elapsed: self.elapsed(now).as_millis() as f64 / 1000.0,
            groups: tally.groups,
            idle_routes,
            points: self.points.clone(),
        }
    }
}
