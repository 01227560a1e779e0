//! Tests the rule, the settings and the stored form of trials.

use std::time::Duration;

use fastrand::Rng;

use super::*;
use crate::limits::UPLOADS_MAX;
use crate::{
    Chunk, Command, CommandBody, Name, Operation, Outcome, Refusal, State, StatusChanges,
    Transaction,
};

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
        let groups = [trial, control].map(|it| settings.judge(&counts(it)));
        assert_eq!(
            settings.worse_class(&groups),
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
    let finding = expecting("").failure(&tally, false).unwrap();
    assert_eq!(
        (finding.route.as_deref(), finding.response),
        (Some("small"), Response(404))
    );
    assert_eq!(finding.suggestion.unwrap().to_string(), "404:30%");
    let settings = expecting("404:30%");
    let groups = tally.groups.each_ref().map(|it| settings.judge(it));
    assert_eq!(
        (settings.worse_class(&groups), groups[0].successes),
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
        let found = [false, true].map(|it| expecting(expected).failure(&tally, it)?.route);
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
        settings
            .worse_class(&groups.each_ref().map(|it| settings.judge(it)))
            .is_some()
    });
    let last = groups.each_ref().map(|it| settings.judge(it));
    is_worse || settings.doubtful_class(&last).is_some()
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

#[test]
fn settings_are_parsed_as_people_type_them() {
    assert_eq!(
        ["50%", " 50 %", "0"].map(parse_share),
        [Ok(0.5), Ok(0.5), Ok(0.0)]
    );
    for text in ["0.5", "101%", "-1%", "NaN%", "0,5%", ""] {
        assert!(parse_share(text).is_err(), "{text}");
    }
    for (text, shown) in [
        ("404", "404:100%"),
        ("5XX", "5xx:100%"),
        (" 401: 0.7 %", "401:0.7%"),
    ] {
        assert_eq!(text.parse::<Expectation>().unwrap().to_string(), shown);
    }
    for text in ["200", "2xx", "600", "404:", "404:20", "40x", ""] {
        assert!(text.parse::<Expectation>().is_err(), "{text}");
    }
    assert_eq!(
        Settings::parse_duration("1.5 min"),
        Ok(Duration::from_secs(90))
    );
    for text in ["9s", "61m", "30", ""] {
        assert!(Settings::parse_duration(text).is_err(), "{text}");
    }
    assert_eq!("0000002A".parse(), Ok(TrialId(42)));
    assert!("+000002a".parse::<TrialId>().is_err() && "2a".parse::<TrialId>().is_err());
}

fn apply(state: &mut State, seconds: u64, body: CommandBody) -> Outcome {
    state.apply(&Command {
        proposed_at: Timestamp(1 + 1000 * seconds),
        actor: "test".to_owned(),
        body,
    })
}

fn key(name: &str) -> ResourceKey {
    ResourceKey::new(Kind::Route, Name::new(name).unwrap())
}

fn put(name: &str, spec: &'static str) -> Operation {
    Operation::Put {
        key: key(name),
        spec: spec.into(),
    }
}

fn stage(upload: UploadId, operations: Vec<Operation>) -> CommandBody {
    CommandBody::Stage(Chunk {
        upload,
        sequence: 0,
        operations,
    })
}

fn record(id: u32, team: Option<&str>) -> Record {
    Record {
        id: TrialId(id),
        actor: "test".to_owned(),
        team: team.map(str::to_owned),
        message: None,
        started_at: Timestamp(1),
        changes: Vec::new(),
        changes_omitted: 0,
        settings: Settings::default(),
        request: None,
    }
}

#[test]
fn trials_have_their_own_slots_and_never_expire() {
    let mut state = State::default();
    let mut stages = |upload| match apply(&mut state, 0, stage(upload, vec![put("a", "1")])) {
        Outcome::Refused { refusal, .. } => {
            assert_eq!(refusal, Refusal::StagingFull);
            false
        }
        Outcome::Applied { .. } => true,
    };
    assert!((0..UPLOADS_MAX as u8).all(|number| stages(UploadId([number; 16]))));
    let teams = ["a", "a", "b", "c", "d", "e", "f", "g"]
        .map(Some)
        .into_iter();
    let started = (0..).zip(teams.chain([None; 3]));
    let started = started.map(|(id, team)| u8::from(stages(TrialId(id).upload(team))));
    assert_eq!(Vec::from_iter(started), [1, 0, 1, 1, 1, 1, 1, 0, 1, 1, 0]);
    for minute in 1..=61 {
        apply(&mut state, 60 * minute, CommandBody::RaiseFeatureLevel(1));
    }
    assert_eq!(state.staged_operation_count(), TRIALS_MAX);
    assert!(
        state
            .trial_uploads()
            .any(|upload| upload.trial == TrialId(9))
    );
    assert_eq!(state.backup().trial_uploads().count(), 0);
}

#[test]
fn a_candidate_follows_other_writes_until_one_changes_its_resources() {
    let mut state = State::default();
    let write = |state: &mut State, operations| {
        let transaction = Transaction {
            operations,
            ..Transaction::default()
        };
        apply(state, 0, CommandBody::Transaction(transaction));
    };
    write(&mut state, vec![put("changed", "1"), put("deleted", "1")]);
    let running = Running {
        record: record(7, None),
        credential: Credential::Node,
        term: 1,
        preconditions: vec![Precondition::Revision {
            key: key("changed"),
            revision: Revision(1),
        }],
    };
    assert!(state.with_trial(&running).is_none());
    let delete = Operation::Delete {
        key: key("deleted"),
    };
    let operations = vec![put("changed", "2"), delete, put("new", "2")];
    apply(&mut state, 0, stage(running.record.upload(), operations));
    let candidate = state.with_trial(&running).unwrap();
    let old = state.clone();
    write(&mut state, vec![put("other", "3")]);
    let next = state.with_changes_of(&candidate, &old).unwrap();
    let of_trial = TrialId(7).revision().0;
    let revisions = next
        .resources()
        .map(|it| (it.key.name.as_str(), it.created_revision.0, it.revision.0));
    assert_eq!(
        Vec::from_iter(revisions),
        [
            ("changed", 1, of_trial),
            ("new", of_trial, of_trial),
            ("other", 2, 2)
        ]
    );
    assert_eq!(next.revision(), Revision(2));
    for name in ["changed", "deleted", "new"] {
        let mut later = state.clone();
        write(&mut later, vec![put(name, "4")]);
        assert!(later.with_changes_of(&next, &state).is_none(), "{name}");
        assert_eq!(later.with_trial(&running).is_none(), name == "changed");
    }
}

#[test]
fn a_busy_team_does_not_push_out_the_verdicts_of_another() {
    let mut state = State::default();
    for id in 0..ENDED_MAX as u32 + 5 {
        let ended = Ended {
            record: record(id, Some(if id < 2 { "quiet" } else { "busy" })),
            ended_at: Timestamp(id.into()),
            revision: None,
            verdict: Verdict::new(Cause::Manual, ""),
            progress: None,
        };
        let documents = ended.changes(state.status());
        apply(
            &mut state,
            0,
            CommandBody::ChangeStatus(StatusChanges {
                term: None,
                documents,
            }),
        );
    }
    let kept = Vec::from_iter(Ended::all(state.status()).map(|(_, it)| it.record.id.0));
    assert_eq!((kept.len(), &kept[..3]), (ENDED_MAX, &[0, 1, 7][..]));
}

/// Counts requests, each line with its group, outcome, number of requests, and number of cookies.
fn tally_of(lines: &[(Group, super::Outcome, u32, u32)]) -> Tally {
    let mut tally = Tally::default();
    for &(group, outcome, count, clients) in lines {
        for number in 0..count {
            let seat = Seat {
                group,
                route: "r".into(),
                cohort: "GET /".into(),
                client: number.checked_rem(clients),
            };
            tally.note_outcome(&seat, None, outcome);
        }
    }
    tally
}

#[test]
fn successes_are_compared_with_the_control_group() {
    use super::Outcome;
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
                Settings {
                    compares_speed,
                    ..Settings::default()
                }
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
    let good = super::Outcome::default();
    let bad = super::Outcome {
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
            Settings::default().failure(&tally, true).is_some(),
            fails,
            "{lines:?}"
        );
    }
}
