//! Tests the settings and the stored form of trials.

use std::time::Duration;

use super::*;
use crate::limits::UPLOADS_MAX;
use crate::{
    Chunk, Command, CommandBody, Name, Operation, Outcome, Refusal, State, StatusChanges,
    Transaction,
};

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
