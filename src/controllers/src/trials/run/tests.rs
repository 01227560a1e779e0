//! Tests the leader's decisions with scripted members.

use raftgate_model::trial::{Group, Outcome, Seat};

use super::*;

/// A trial of 100 seconds. Node 1 leads, and node 3 is the busiest follower.
struct Script {
    run: Run,
    began: Instant,
    round: u32,
    /// The counts that node 3 reports.
    tally: Tally,
}

impl Script {
    fn new(promotes_if_quiet: bool) -> Script {
        let settings = Settings {
            duration: Duration::from_secs(100),
            promotes_if_quiet,
            ..Settings::default()
        };
        let began = Instant::now();
        Script {
            run: Run::new(TrialId(1), settings, 1, began),
            began,
            round: 0,
            tally: Tally::default(),
        }
    }

    fn now(&self) -> Instant {
        self.began + Duration::from_millis(500) * self.round
    }

    fn count(&mut self, group: Group, status: u16, count: usize) {
        (0..count).for_each(|_| {
            self.tally
                .note(group, "shop", None, Response::of(status, false))
        });
    }

    /// Plays up to `rounds` rounds, in which `change` edits or drops each healthy report.
    fn play(
        &mut self,
        rounds: u32,
        change: impl Fn(NodeId, Report) -> Option<Report>,
    ) -> Option<Decision> {
        (0..rounds).find_map(|_| {
            self.round += 1;
            let reports =
                [(1, 900), (2, 10), (3, 20)]
                    .into_iter()
                    .filter_map(|(node, requests)| {
                        let tally = if node == 3 {
                            self.tally.clone()
                        } else {
                            Tally::default()
                        };
                        let state = match self.run.order(node, self.now()).process {
                            Some(_) => MemberState::Ready(self.round.into(), tally),
                            None => MemberState::Available(requests),
                        };
                        Some((
                            node,
                            change(
                                node,
                                Report {
                                    process: node,
                                    state,
                                },
                            )?,
                        ))
                    });
            let reports = reports.collect();
            self.run.advance(reports, |_| true, self.now())
        })
    }

    fn play_well(&mut self, rounds: u32) -> Option<Decision> {
        self.play(rounds, |_, report| Some(report))
    }

    fn shares(&self) -> [Option<u8>; 3] {
        [1, 2, 3].map(|node| Some(self.run.order(node, self.now()).grant?.0))
    }
}

fn summary(decision: Option<Decision>) -> String {
    match decision.expect("a decision") {
        Decision::Promote(it) => format!("promote {}: {}", it.cause.as_str(), it.reason),
        Decision::Abort(it) => format!("abort {}: {}", it.cause.as_str(), it.reason),
    }
}

#[test]
fn a_trial_begins_on_the_busiest_follower_and_grows_in_steps() {
    let mut script = Script::new(false);
    script.count(Group::Trial, 200, 50);
    for (rounds, shares) in [
        (1, [None; 3]),
        (1, [None, None, Some(5)]),
        (39, [None, None, Some(5)]),
        (2, [Some(10); 3]),
        (39, [Some(50); 3]),
        (119, [Some(50); 3]),
    ] {
        assert_eq!(script.play_well(rounds), None);
        assert_eq!(script.shares(), shares, "round {}", script.round);
    }
    assert!(summary(script.play_well(1)).starts_with("promote passed"));
    let Progress {
        points,
        idle_routes,
        ..
    } = script.run.progress(&["shop", "idle"], script.now());
    assert_eq!(idle_routes, ["idle"]);
    assert!((30..POINTS_MAX).contains(&points.len()) && points.last().unwrap().elapsed > 95.0);
}

#[test]
fn the_share_grows_only_once_all_members_are_ready() {
    let mut script = Script::new(false);
    assert_eq!(script.play_well(42), None);
    assert_eq!(script.run.step(script.now()), 2);
    assert_eq!(script.shares(), [None, None, Some(5)]);
    let compiles = |node, mut report: Report| {
        if node == 2 {
            report.state = MemberState::Compiling;
        }
        Some(report)
    };
    assert_eq!(script.play(4, compiles), None);
    assert_eq!(script.shares(), [Some(5), None, Some(5)]);
    assert_eq!(script.play_well(1), None);
    assert_eq!(script.shares(), [Some(10); 3]);
}

#[test]
fn a_trial_that_cannot_judge_does_not_pass() {
    for (if_quiet, good, bad, expected) in [
        (false, 0, 0, "abort quiet: no request was affected"),
        (
            false,
            49,
            1,
            "abort quiet: 49 of the change's 50 requests have succeeded",
        ),
        (true, 0, 0, "promote quiet: no request was affected"),
        (
            true,
            1,
            5,
            "abort worse: 5 of the change's 6 requests had a bad response",
        ),
        (
            false,
            126,
            10,
            "abort worse: the requests of route shop get 502 more often",
        ),
        (
            true,
            500,
            17,
            "abort worse: the requests of route shop get 502 more often",
        ),
    ] {
        let mut script = Script::new(if_quiet);
        script.count(Group::Trial, 200, good);
        script.count(Group::Trial, 502, bad);
        let summary = summary(script.play_well(300));
        assert!(summary.starts_with(expected), "{summary}");
    }
}

#[test]
fn a_new_route_that_fails_like_the_missing_one_is_not_quiet() {
    let mut script = Script::new(true);
    script.count(Group::Trial, 404, 80);
    script.count(Group::Control, 404, 80);
    assert!(summary(script.play_well(300)).starts_with("abort worse: 80 of the change's 80"));
}

#[test]
fn a_member_that_fails_aborts_the_trial() {
    type Change = fn(Report) -> Option<Report>;
    fn with(state: MemberState) -> Option<Report> {
        Some(Report { process: 3, state })
    }
    let cases: [(u32, Change, u32, &str); 5] = [
        (5, |_| None, 6, "has not responded for 3s"),
        (
            5,
            |_| with(MemberState::Ready(1, Tally::default())),
            6,
            "has not responded",
        ),
        (
            5,
            |it| Some(Report { process: 9, ..it }),
            1,
            "has restarted",
        ),
        (
            1,
            |_| with(MemberState::Failed("no".into())),
            1,
            "cannot serve the change: no",
        ),
        (
            1,
            |_| with(MemberState::Compiling),
            20,
            "has not compiled the change within 10s",
        ),
    ];
    for (before, change, rounds, reason) in cases {
        let mut script = Script::new(true);
        assert_eq!(script.play_well(before), None);
        let decision = script.play(
            300,
            |node, it| if node == 3 { change(it) } else { Some(it) },
        );
        assert!(
            summary(decision).starts_with(&format!("abort node: node 3 {reason}")),
            "{reason}"
        );
        assert_eq!(script.round, before + rounds, "{reason}");
    }
    let unavailable = Script::new(true).play(300, |_, _| with(MemberState::Unavailable));
    assert_eq!(
        summary(unavailable),
        "abort node: no node can serve a trial, because all are starting, draining or holding a \
         revision"
    );
}

#[test]
fn a_crash_in_the_last_second_prevents_the_promotion() {
    let mut script = Script::new(true);
    assert_eq!(script.play_well(200), None);
    let decision = script.play(10, |node, report| (node != 2).then_some(report));
    assert!(summary(decision).starts_with("abort node: node 2"));
}

#[test]
fn a_draining_member_is_replaced_and_keeps_its_counts() {
    let mut script = Script::new(false);
    script.count(Group::Trial, 200, 50);
    assert_eq!(script.play_well(5), None);
    let state = MemberState::Unavailable;
    let drains = |node, it| {
        Some(if node == 3 {
            Report {
                state: state.clone(),
                ..it
            }
        } else {
            it
        })
    };
    assert_eq!(script.play(2, drains), None);
    assert_eq!(script.shares(), [None, Some(5), None]);
    let decision = script.play(300, |node, report| (node != 3).then_some(report));
    assert!(summary(decision).starts_with("promote passed"));
}

#[test]
fn a_clear_repair_needs_few_requests() {
    let mut script = Script::new(false);
    script.count(Group::Trial, 200, 19);
    script.count(Group::Control, 502, 21);
    assert!(
        summary(script.play_well(300)).starts_with("promote passed: the change was clearly better")
    );
}

#[test]
fn the_leader_goes_first_only_if_the_followers_stay_silent() {
    for (silent_rounds, shares) in [(3, [None, None, Some(5)]), (4, [Some(5), None, None])] {
        let mut script = Script::new(false);
        script.run.spare_leader();
        script.play(silent_rounds, |node, report| (node == 1).then_some(report));
        script.play_well(2);
        assert_eq!(script.shares(), shares);
    }
}

#[test]
fn the_cookies_of_one_address_prevent_a_promotion_only_if_it_hides_all_users() {
    let doubt = "only one client address has seen that";
    for (case, cookies, is_in_both_groups, has_other_users, expected) in [
        ("one user", 1, true, false, "promote passed"),
        ("a balancer", 5, true, false, doubt),
        ("collected cookies", 5, false, false, "promote passed"),
        ("an imitated balancer", 5, true, true, "promote passed"),
    ] {
        let mut script = Script::new(true);
        for number in 0..100 {
            // Address 1 fails in the trial, address 2 is a monitor without cookies, and the others are users.
            let user = 3 + number % 5;
            for (group, address, status, is_sent) in [
                (Group::Trial, 1, 500, true),
                (Group::Control, 1, 200, is_in_both_groups),
                (Group::Trial, 2, 200, true),
                (Group::Control, 2, 200, true),
                (Group::Trial, user, 200, has_other_users && number < 80),
                (Group::Control, user, 200, has_other_users && number < 80),
            ] {
                let client = (address != 2).then_some(number % cookies + 8 * group as u32);
                let seat = Seat {
                    group,
                    route: "shop".into(),
                    cohort: format!("GET /{address}"),
                    client,
                    address,
                    is_pinned: client.is_some(),
                };
                let outcome = Outcome {
                    response: Response::of(status, false),
                    ..Outcome::default()
                };
                if is_sent {
                    script.tally.note_outcome(&seat, None, outcome);
                }
            }
        }
        assert_eq!(script.play_well(150), None, "{case}");
        let summary = summary(script.play_well(100));
        assert!(summary.contains(expected), "{case}: {summary}");
        assert_eq!(summary.starts_with("abort"), expected == doubt, "{case}");
    }
}
