//! Tests the rule for trials.

use std::time::Duration;

use fastrand::Rng;
use raftgate_model::trial::*;

use super::*;

fn counts(pairs: &[(u16, i64)]) -> Counts {
    let mut counts = Counts::default();
    for (response, count) in pairs {
        counts.add(Response(*response), *count);
    }
    counts
}

fn expecting(texts: &str) -> Settings {
    Settings {
        expected: texts
            .split_whitespace()
            .map(|it| it.parse().unwrap())
            .collect(),
        ..Settings::default()
    }
}

#[test]
fn the_rule_needs_a_clear_and_relevant_difference() {
    use Class::*;
    type Pairs = &'static [(u16, i64)];
    let cases: [(&str, Pairs, Pairs, Option<Class>); 13] = [
        ("", &[(500, 16)], &[(0, 16)], None),
        ("", &[(500, 17)], &[(0, 17)], Some(ServerError)),
        ("", &[(3, 17)], &[], Some(ServerError)),
        ("", &[(500, 9), (404, 9)], &[], Some(ClientError)),
        ("", &[(302, 17)], &[], Some(Redirect)),
        ("", &[(1, 9), (2, 9)], &[], Some(Slow)),
        ("", &[(404, 1000)], &[(503, 1000)], None),
        ("", &[(503, 1000)], &[(404, 1000)], Some(ServerError)),
        ("", &[(0, 100_000), (500, 400)], &[(0, 100_000)], None),
        ("404", &[(404, 1000)], &[(0, 1000)], None),
        ("404", &[(403, 1000)], &[(0, 1000)], Some(ClientError)),
        ("4xx:20%", &[(0, 800), (401, 100), (403, 130)], &[], None),
        (
            "4xx 401:20%",
            &[(0, 600), (401, 400)],
            &[],
            Some(ClientError),
        ),
    ];
    for (expected, trial, control, class) in cases {
        let settings = expecting(expected);
        let groups = [trial, control].map(|it| TrialRule(&settings).judge(&counts(it)));
        assert_eq!(
            TrialRule(&settings).worse_class(&groups),
            class,
            "{trial:?} {control:?}"
        );
    }
}

#[test]
fn a_finding_names_the_route_and_an_expectation_that_passes() {
    let mut tally = Tally::default();
    for (group, route, status, count) in [
        (Group::Trial, "busy", 200, 150),
        (Group::Trial, "busy", 500, 30),
        (Group::Control, "busy", 500, 29),
        (Group::Trial, "busy", 404, 3),
        (Group::Trial, "small", 404, 60),
    ] {
        for _ in 0..count {
            tally.note(group, route, None, Response::MISSING);
            tally.note(
                group,
                route,
                Some(Response::MISSING),
                Response::of(status, false),
            );
        }
    }
    let finding = TrialRule(&expecting("")).failure(&tally, false).unwrap();
    assert_eq!(
        (finding.route.as_deref(), finding.response),
        (Some("small"), Response(404))
    );
    assert_eq!(finding.suggestion.unwrap().to_string(), "404:30%");
    let settings = expecting("404:30%");
    let groups = tally
        .groups
        .each_ref()
        .map(|it| TrialRule(&settings).judge(it));
    assert_eq!(
        (
            TrialRule(&settings).worse_class(&groups),
            groups[0].successes
        ),
        (None, 213)
    );
}

#[test]
fn a_broken_route_is_found_next_to_a_repaired_or_busy_one() {
    // Each route has its good and bad responses with the change, and then those of the control.
    for (expected, routes, early, last) in [
        ("", [[90, 0, 0, 90], [0, 90, 90, 0]], Some("1"), Some("1")),
        ("", [[130, 0, 130, 0], [0, 10, 10, 0]], None, Some("1")),
        ("", [[500, 50, 500, 50], [0, 5, 3, 0]], None, Some("1")),
        ("", [[500, 50, 500, 50], [0, 4, 3, 0]], None, None),
        ("", [[500, 50, 500, 50], [2, 6, 3, 2]], None, None),
        ("503:20%", [[800, 0, 800, 0], [0, 200, 200, 0]], None, None),
    ] {
        let mut tally = Tally::default();
        for (route, numbers) in routes.iter().enumerate() {
            for (index, count) in numbers.iter().enumerate() {
                let group = [Group::Trial, Group::Control][index / 2];
                let response = [Response::GOOD, Response(503)][index % 2];
                (0..*count).for_each(|_| tally.note(group, &route.to_string(), None, response));
            }
        }
        let found =
            [false, true].map(|it| TrialRule(&expecting(expected)).failure(&tally, it)?.route);
        assert_eq!(
            found.each_ref().map(Option::as_deref),
            [early, last],
            "{routes:?}"
        );
    }
}

/// Draws from a Poisson distribution, which is nearly normal for a large mean.
fn poisson(random: &mut Rng, mean: f64) -> i64 {
    if mean > 30.0 {
        let radius = (-2.0 * (1.0 - random.f64()).ln()).sqrt();
        return (mean + mean.sqrt() * radius * (std::f64::consts::TAU * random.f64()).cos()) as i64;
    }
    let products = std::iter::successors(Some(random.f64()), |it| Some(it * random.f64()));
    products.take_while(|it| *it > (-mean).exp()).count() as i64
}

/// The status and its share in a group, at a second of the trial.
type Failures = fn(Group, f64) -> (u16, f64);

/// Returns true if a trial of five minutes on three nodes is found to be worse.
fn is_aborted(seed: u64, rate: f64, settings: &Settings, failures: Failures) -> bool {
    let mut random = Rng::with_seed(seed);
    let mut groups = [Counts::default(), Counts::default()];
    let is_worse = (0..600).any(|round| {
        let share = [0.05 / 3.0, 0.1, 0.5, 0.5, 0.5][round / 120];
        for group in [Group::Trial, Group::Control] {
            let (status, failing) = failures(group, round as f64 / 2.0);
            for (response, part) in [(Response(status), failing), (Response::GOOD, 1.0 - failing)] {
                let count = poisson(&mut random, rate / 2.0 * share * part);
                groups[group as usize].add(response, count);
            }
        }
        TrialRule(settings)
            .worse_class(&groups.each_ref().map(|it| TrialRule(settings).judge(it)))
            .is_some()
    });
    let last = groups.each_ref().map(|it| TrialRule(settings).judge(it));
    is_worse || TrialRule(settings).doubtful_class(&last).is_some()
}

/// `RAFTGATE_TRIAL_SEEDS=2000` applies the limit to each case, instead of to their sum.
#[test]
fn harmless_changes_are_rarely_aborted_and_harmful_ones_are() {
    let seeds = std::env::var("RAFTGATE_TRIAL_SEEDS").map_or(50, |it| it.parse().unwrap());
    let cases: [(&str, Failures); 4] = [
        ("", |_, _| (500, 0.001)),
        ("", |_, _| (500, 0.05)),
        ("", |_, second| {
            (503, f64::from((130.0..190.0).contains(&second)))
        }),
        ("401:20%", |group, _| {
            (401, if group == Group::Trial { 0.2 } else { 0.0 })
        }),
    ];
    let mut all = 0;
    for (index, (expected, failures)) in cases.into_iter().enumerate() {
        for rate in [1.0, 100.0, 10_000.0] {
            let settings = expecting(expected);
            let aborted = (0..seeds).filter(|seed| is_aborted(*seed, rate, &settings, failures));
            let aborted = aborted.count() as u64;
            assert!(
                seeds < 1_000 || aborted * 200 < seeds,
                "case {index} at {rate}/s: {aborted}"
            );
            all += aborted;
        }
    }
    assert!(all * 200 < 12 * seeds, "{all}");
    let harmful: Failures = |group, _| (500, if group == Group::Trial { 0.01 } else { 0.0 });
    assert!((0..20).all(|seed| is_aborted(seed, 100.0, &Settings::default(), harmful)));
}

/// Counts requests, each line with its group, outcome, number of requests, and number of cookies.
fn tally_of(lines: &[(Group, Outcome, u32, u32)]) -> Tally {
    let mut tally = Tally::default();
    for &(group, outcome, count, clients) in lines {
        for number in 0..count {
            let seat = Seat {
                group,
                route: "r".into(),
                cohort: "GET /".into(),
                client: number.checked_rem(clients),
                address: 0,
                is_pinned: clients > 0,
            };
            tally.note_outcome(&seat, None, outcome);
        }
    }
    tally
}

#[test]
fn successes_are_compared_with_the_control_group() {
    use Outcome;
    let good = Outcome {
        media: Some(Media::Data),
        ..Outcome::default()
    };
    let taking = |millis| Outcome {
        delay: Outcome::delay_of(Duration::from_millis(millis)),
        ..good
    };
    for (trial, control, expected) in [
        (taking(500), taking(5), Some(Symptom::Slow)),
        (taking(150), taking(5), None),
        (taking(900), taking(400), None),
        (
            taking(500),
            Outcome {
                response: Response(502),
                ..good
            },
            None,
        ),
        (
            Outcome {
                is_retried: true,
                ..good
            },
            good,
            Some(Symptom::Retried),
        ),
        (
            Outcome {
                is_unshared: true,
                ..good
            },
            good,
            Some(Symptom::Unshared),
        ),
        (
            Outcome {
                media: Some(Media::Html),
                ..good
            },
            good,
            Some(Symptom::OtherMedia),
        ),
    ] {
        let tally = tally_of(&[
            (Group::Trial, trial, 20, 0),
            (Group::Control, control, 20, 0),
        ]);
        let found = |compares_speed| {
            Some(
                TrialRule(&Settings {
                    compares_speed,
                    ..Settings::default()
                })
                .failure(&tally, false)?
                .symptom?
                .0,
            )
        };
        assert_eq!(found(true), expected, "{trial:?}");
        assert_eq!(
            found(false),
            expected.filter(|symptom| *symptom != Symptom::Slow)
        );
    }
}

#[test]
fn one_cookie_decides_nothing_and_unequal_groups_are_compared_by_share() {
    use Group::*;
    let good = Outcome::default();
    let bad = Outcome {
        response: Response(500),
        ..good
    };
    for (lines, fails) in [
        (vec![(Trial, bad, 500, 1)], false),
        (vec![(Trial, bad, 50, 5)], true),
        (vec![(Trial, bad, 50, 0), (Control, bad, 500, 1)], true),
        (
            vec![
                (Trial, good, 900, 0),
                (Trial, bad, 100, 0),
                (Control, bad, 10, 0),
            ],
            false,
        ),
        (
            vec![
                (Trial, bad, 50, 0),
                (Control, good, 5000, 0),
                (Control, bad, 60, 0),
            ],
            true,
        ),
    ] {
        let mut tally = tally_of(&lines);
        tally += &tally_of(&[(Trial, good, 100, 0), (Control, good, 100, 0)]);
        assert_eq!(
            TrialRule(&Settings::default())
                .failure(&tally, true)
                .is_some(),
            fails,
            "{lines:?}"
        );
    }
}

#[test]
fn one_address_neither_aborts_a_harmless_trial_nor_saves_a_harmful_one() {
    use Group::*;
    // Each line has a group, a status, a number of requests, and the ranges of their addresses and
    // cookies. The address 99 is the loud one.
    type Line = (Group, u16, u32, std::ops::Range<u32>, std::ops::Range<u32>);
    let harm: Line = (Trial, 404, 60, 0..10, 0..10);
    let cases: [(&str, Vec<Line>, bool); 8] = [
        (
            "collected cookies",
            vec![(Trial, 404, 600, 99..100, 0..60)],
            false,
        ),
        (
            "collected cookies of both groups",
            vec![
                (Trial, 404, 600, 99..100, 0..60),
                (Control, 404, 9000, 99..100, 0..1),
            ],
            false,
        ),
        (
            "one shared cookie",
            vec![(Trial, 404, 600, 0..60, 0..1)],
            false,
        ),
        ("many visitors", vec![harm.clone()], true),
        (
            "one client with random groups",
            vec![(Trial, 404, 60, 99..100, 0..0)],
            true,
        ),
        (
            "failures in the control group",
            vec![harm.clone(), (Control, 404, 600, 99..100, 0..60)],
            true,
        ),
        (
            "failures in both groups",
            vec![
                harm.clone(),
                (Trial, 404, 9000, 99..100, 0..0),
                (Control, 404, 9000, 99..100, 0..0),
            ],
            true,
        ),
        (
            "successes in both groups",
            vec![
                harm,
                (Trial, 200, 20_000, 99..100, 0..0),
                (Control, 200, 20_000, 99..100, 0..0),
            ],
            true,
        ),
    ];
    for (name, lines, fails) in cases {
        let usual = [Trial, Control].map(|group| (group, 200, 300, 0..10, 0..0));
        let mut tally = Tally::default();
        for (group, status, count, addresses, cookies) in lines.into_iter().chain(usual) {
            // Each line comes from another worker.
            let mut own = Tally::default();
            let outcome = Outcome {
                response: Response::of(status, false),
                ..Outcome::default()
            };
            for (number, address) in (0..count).zip(addresses.cycle()) {
                let seat = Seat {
                    group,
                    route: "r".into(),
                    cohort: "GET /".into(),
                    client: number.checked_rem(cookies.end),
                    address,
                    is_pinned: !cookies.is_empty(),
                };
                own.note_outcome(&seat, None, outcome);
            }
            tally += &own;
        }
        for is_final in [false, true] {
            let failure = TrialRule(&Settings::default()).failure(&tally, is_final);
            assert_eq!(failure.is_some(), fails, "{name}");
        }
    }
}
