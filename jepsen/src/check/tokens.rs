//! Checks that a revoked token has no effect (I12).
//!
//! A call is *late* if it began after the revocation of its token was acknowledged. A late call
//! must not succeed. Regardless of its response, it must also leave no trace in any node's final
//! state. Calls that overlap the revocation may have either outcome. Times are measured from the
//! start of the test.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Finding;
use super::fault::Faults;
use super::operation::pair;
use crate::history::Event;
use crate::report::TOKENS;
use crate::test::{Outcome, Verdict};

/// The change that a call requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// A write of the service with this name. Each late write has its own name.
    Write(String),
    /// The promotion of a voter, which changes nothing but needs the same rights as a demotion.
    Promote(u32),
    /// The demotion of a voter. Only late calls request it, and nothing undoes it.
    Demote(u32),
}

/// A call that was authenticated with an account's token.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) token: u32,
    pub(crate) node: u32,
    pub(crate) action: Action,
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    /// The status, or `None` if there was no response.
    pub(crate) status: Option<u16>,
}

impl Call {
    /// Returns true if the status is 2xx.
    pub(crate) fn succeeded(&self) -> bool {
        matches!(self.status, Some(200..300))
    }

    fn is_write(&self) -> bool {
        matches!(self.action, Action::Write(_))
    }
}

/// The calls and revocations of a test.
#[derive(Debug, Default)]
pub(crate) struct TokenLog {
    pub(crate) calls: Vec<Call>,
    /// The time at which each token's revocation was acknowledged.
    pub(crate) revoked: BTreeMap<u32, Duration>,
}

/// A node's state after the cluster has recovered.
#[derive(Debug, Clone)]
pub(crate) struct FinalState {
    pub(crate) node: u32,
    pub(crate) services: BTreeSet<String>,
    /// The names of all resources that the revisions in the history changed.
    pub(crate) history: BTreeSet<String>,
    pub(crate) learners: BTreeSet<u32>,
}

impl FinalState {
    /// Returns true if the state has any trace of the action.
    fn shows(&self, action: &Action) -> bool {
        match action {
            Action::Write(name) => self.services.contains(name) || self.history.contains(name),
            Action::Promote(_) => false,
            Action::Demote(member) => self.learners.contains(member),
        }
    }
}

/// Returns the I12 verdict. It is unknown if the run could not have revealed a violation.
pub(crate) fn check(
    log: &TokenLog,
    states: &[Result<FinalState, String>],
    history: &[Event],
) -> Verdict {
    let is_late = |call: &&Call| {
        let revoked = log.revoked.get(&call.token);
        revoked.is_some_and(|revoked| *revoked <= call.began)
    };
    let (late, early): (Vec<&Call>, Vec<&Call>) = log.calls.iter().partition(is_late);
    let (operations, _) = pair(history);
    let mut windows = Faults::gather(&operations).windows;
    windows.retain(|window| window.effect.is_some());
    let in_fault = |began: Duration, ended: Duration| {
        let [began, ended] = [began, ended].map(|time| time.as_nanos() as u64);
        windows.iter().any(|window| window.overlaps(began, ended))
    };
    let late_in_faults = late.iter().filter(|call| in_fault(call.began, call.ended));
    let late_in_faults = late_in_faults.count();
    let revoked_in_faults = log.revoked.values().filter(|&&at| in_fault(at, at)).count();
    let rejected = late.iter().filter(|call| call.status == Some(401)).count();
    let description = format!(
        "calls with revoked tokens had no effect ({rejected} rejected with 401, {late_in_faults} \
         during faults); {} revocations ({revoked_in_faults} during faults)",
        log.revoked.len()
    );
    let violations = violations(log, &late, states);
    let mut finding = Finding::of(TOKENS, late.len() as u64, &description, &violations);
    let mut gaps = gaps(&early, &late, states);
    if !windows.is_empty() && late_in_faults == 0 {
        gaps.push("no revoked token was used during a fault".to_owned());
    }
    if violations.is_empty() && !gaps.is_empty() {
        finding = Finding::new(TOKENS, Outcome::Unknown, gaps.join("; "));
    }
    Verdict {
        name: TOKENS.to_owned(),
        outcome: finding.outcome,
        detail: finding.detail,
    }
}

/// Describes the late calls that took effect.
fn violations(
    log: &TokenLog,
    late: &[&Call],
    states: &[Result<FinalState, String>],
) -> Vec<String> {
    let mut violations = Vec::new();
    // All demotions name the same member, so report its final role only once.
    let mut is_demotion_reported = late.iter().any(|call| !call.is_write() && call.succeeded());
    for call in late {
        let trace = states
            .iter()
            .flatten()
            .find(|state| state.shows(&call.action));
        let effect = match trace {
            _ if call.succeeded() => "succeeded".to_owned(),
            Some(state) if call.is_write() => {
                format!("is in the state or history of node {}", state.node)
            }
            Some(state) if !is_demotion_reported => {
                is_demotion_reported = true;
                format!("or a later one is in the state of node {}", state.node)
            }
            _ => continue,
        };
        violations.push(format!(
            "{:?} at node {} at {:.3} s (status {}, token {} revoked at {:.3} s) {effect}",
            call.action,
            call.node,
            call.began.as_secs_f64(),
            call.status
                .map_or("none".to_owned(), |code| code.to_string()),
            call.token,
            log.revoked[&call.token].as_secs_f64(),
        ));
    }
    violations
}

/// Lists the reasons why the absence of violations proves nothing.
fn gaps(early: &[&Call], late: &[&Call], states: &[Result<FinalState, String>]) -> Vec<String> {
    let mut gaps: Vec<String> = states.iter().cloned().filter_map(Result::err).collect();
    for (is_write, kind) in [(true, "write"), (false, "member change")] {
        let accepted = early.iter().filter(|call| call.succeeded());
        let accepted = accepted.filter(|call| call.is_write() == is_write);
        let worked: BTreeSet<u32> = accepted.map(|call| call.token).collect();
        let is_rejected = |call: &&Call| {
            call.is_write() == is_write && call.status == Some(401) && worked.contains(&call.token)
        };
        if worked.is_empty() {
            gaps.push(format!("no {kind} succeeded with a valid token"));
        } else if !late.iter().any(is_rejected) {
            gaps.push(format!(
                "no {kind} was rejected with 401 after its working token was revoked"
            ));
        }
    }
    // A list that lacks the legitimate writes could also lack the late ones.
    let is_complete = |state: &FinalState| {
        early.iter().any(|call| {
            matches!(&call.action, Action::Write(name)
                if state.services.contains(name) && state.history.contains(name))
        })
    };
    if states.is_empty() || !states.iter().flatten().all(is_complete) {
        gaps.push("a final state or history lacks the writes of valid tokens".to_owned());
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    const REVOKED_AT: u64 = 100;

    struct Run {
        log: TokenLog,
        states: Vec<Result<FinalState, String>>,
        history: Vec<Event>,
    }

    impl Run {
        /// Builds a run that passes. Calls 0 and 1 are early, and calls 2 and 3 are late.
        fn sound() -> Run {
            let state = |node| FinalState {
                node,
                services: ["valid".to_owned()].into(),
                history: ["valid".to_owned()].into(),
                learners: BTreeSet::new(),
            };
            let calls = vec![
                call(write("valid"), 10, Some(201)),
                call(Action::Promote(1), 20, Some(200)),
                call(write("late"), REVOKED_AT, Some(401)),
                call(Action::Demote(3), REVOKED_AT, Some(401)),
            ];
            let revoked = [(1, Duration::from_secs(REVOKED_AT))].into();
            Run {
                log: TokenLog { calls, revoked },
                states: vec![Ok(state(1)), Ok(state(2))],
                history: Vec::new(),
            }
        }

        fn add(&mut self, action: Action, began: u64, status: Option<u16>) -> &mut Run {
            self.log.calls.push(call(action, began, status));
            self
        }

        fn node_2(&mut self) -> &mut FinalState {
            self.states[1].as_mut().unwrap()
        }

        #[track_caller]
        fn is(&self, outcome: Outcome, words: &str) {
            let verdict = check(&self.log, &self.states, &self.history);
            assert_eq!(verdict.outcome, outcome, "{}", verdict.detail);
            assert!(verdict.detail.contains(words), "{}", verdict.detail);
        }
    }

    fn write(name: &str) -> Action {
        Action::Write(name.to_owned())
    }

    fn call(action: Action, began: u64, status: Option<u16>) -> Call {
        Call {
            token: 1,
            node: 2,
            action,
            began: Duration::from_secs(began),
            ended: Duration::from_secs(began + 2),
            status,
        }
    }

    #[test]
    fn late_calls_without_effect_pass() {
        let mut run = Run::sound();
        for status in [Some(503), Some(504), None] {
            run.add(write("other"), 200, status);
        }
        run.is(
            Outcome::Pass,
            "5 calls with revoked tokens had no effect (2 ",
        );
    }

    #[test]
    fn call_that_overlaps_the_revocation_may_succeed() {
        let mut run = Run::sound();
        run.node_2().services.insert("racing".to_owned());
        run.add(write("racing"), REVOKED_AT - 1, Some(201));
        run.is(Outcome::Pass, "2 calls");
    }

    #[test]
    fn late_success_fails() {
        for action in [write("other"), Action::Demote(3)] {
            let mut run = Run::sound();
            run.add(action, REVOKED_AT, Some(200));
            run.is(Outcome::Fail, "token 1 revoked at 100.000 s) succeeded");
            // A gap in the coverage does not hide a violation.
            run.states.clear();
            run.is(Outcome::Fail, "1 violations");
        }
    }

    #[test]
    fn trace_of_a_late_call_fails_regardless_of_the_response() {
        for status in [Some(401), Some(503), Some(504), None] {
            let traces: [fn(&mut FinalState) -> bool; 3] = [
                |state| state.services.insert("other".to_owned()),
                |state| state.history.insert("other".to_owned()),
                |state| state.learners.insert(3),
            ];
            for trace in traces {
                let mut run = Run::sound();
                run.add(write("other"), 200, status);
                run.add(Action::Demote(3), 200, status);
                trace(run.node_2());
                run.is(Outcome::Fail, "1 violations");
                run.is(Outcome::Fail, "of node 2");
            }
        }
    }

    #[test]
    fn run_that_proves_nothing_is_unknown() {
        type Change = fn(&mut Run);
        let cases: [(Change, &str); 11] = [
            (|run| run.log.calls.clear(), "no write succeeded"),
            (|run| run.log.calls[0].status = None, "no write succeeded"),
            (|run| run.log.calls[1].status = None, "no member change su"),
            (|run| run.log.calls.truncate(2), "no write was rejected"),
            (|run| run.log.revoked.clear(), "no write was rejected"),
            (|run| run.log.calls[0].token = 2, "no write was rejected"),
            (|run| run.log.calls[3].status = None, "no member change was"),
            (|run| run.node_2().services.clear(), "lacks the writes"),
            (|run| run.node_2().history.clear(), "lacks the writes"),
            (|run| run.states.clear(), "lacks the writes"),
            (|run| run.states[0] = Err("GET: 503".to_owned()), "GET: 503"),
        ];
        for (change, words) in cases {
            let mut run = Run::sound();
            change(&mut run);
            run.is(Outcome::Unknown, words);
        }
    }

    #[test]
    fn run_with_faults_needs_a_late_call_during_one() {
        let mut run = Run::sound();
        let mut history = HistoryBuilder::new();
        history.fault("loss", &[1]);
        run.history.clone_from(&history.events);
        run.is(Outcome::Pass, "2 during faults");
        history.heal("loss", &[1]);
        run.history = history.events;
        run.is(Outcome::Unknown, "no revoked token was used during a fault");
    }
}
