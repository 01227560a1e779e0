//! Tests for the history and for backups.

use super::*;

#[test]
fn history_is_bounded_by_count_and_bytes() {
    let mut state = State::default();
    let revisions = HISTORY_REVISIONS_MAX as u64 + 5;
    for n in 0..revisions {
        state.apply(&change(n, vec![put("a", &n.to_string())]));
    }
    assert_eq!(state.history().count(), HISTORY_REVISIONS_MAX);
    assert!(state.history_at(Revision(5)).is_none() && state.history_at(Revision(6)).is_some());
    assert!(state.at(Revision(4)).is_none() && state.at(Revision(5)).is_some());
    let large = "x".repeat(DOCUMENT_BYTES_MAX - 8);
    for n in 0..40 {
        state.apply(&change(n, vec![put("a", &format!("{large}{n}"))]));
    }
    let bytes: usize = state.history().map(HistoryEntry::byte_count).sum();
    assert!(
        bytes <= HISTORY_BYTES_MAX && bytes > HISTORY_BYTES_MAX / 2,
        "{bytes}"
    );
    assert_eq!(
        state.history().next_back().map(|entry| entry.revision),
        Some(state.revision())
    );
    assert_eq!(rebuilt(&state).state_digest(), state.state_digest());
}

#[test]
fn difference_returns_the_net_changes_between_revisions() {
    let mut state = State::default();
    let steps = [
        vec![put("a", "1"), put("b", "1"), put("c", "1")],
        vec![put("a", "2"), delete("b"), put("d", "1")],
        vec![put("a", "1"), delete("c"), delete("d"), put("e", "1")],
        vec![put("c", "1"), put("e", "2")],
    ];
    steps
        .into_iter()
        .for_each(|operations| _ = state.apply(&change(0, operations)));
    let difference = |state: &State, from, to| -> Option<Vec<String>> {
        let spec = |version: &Option<Version>| {
            version
                .as_ref()
                .map_or("-".to_owned(), |v| String::from_utf8_lossy(&v.spec).into())
        };
        let describe = |change: &Change| {
            format!(
                "{} {}{}",
                change.key.name,
                spec(&change.before),
                spec(&change.after)
            )
        };
        Some(
            state
                .difference(Revision(from), Revision(to))?
                .iter()
                .map(describe)
                .collect(),
        )
    };
    assert_eq!(difference(&state, 0, 4).unwrap(), ["a -1", "c -1", "e -2"]);
    assert_eq!(difference(&state, 1, 2).unwrap(), ["a 12", "b 1-", "d -1"]);
    assert_eq!(
        difference(&state, 1, 3).unwrap(),
        ["b 1-", "c 1-", "e -1"],
        "a change that was undone is not a difference"
    );
    assert_eq!(
        difference(&state, 1, 4).unwrap(),
        ["b 1-", "c 11", "e -2"],
        "a recreated resource is a different resource"
    );
    assert_eq!(difference(&state, 4, 4).unwrap(), Vec::<String>::new());
    assert_eq!(difference(&state, 3, 5), None, "yet to come");
    (0..HISTORY_REVISIONS_MAX)
        .for_each(|n| _ = state.apply(&change(0, vec![put("a", &n.to_string())])));
    assert_eq!(difference(&state, 3, 6), None, "no longer kept");
    assert_eq!(difference(&state, 4, 5).unwrap(), ["a 10"]);
}

#[test]
fn a_backup_contains_only_resources_and_history() {
    let mut state = State::default();
    state.apply(&keyed(0, "k", 1, vec![put("a", "1")]));
    state.apply(&keyed(1, "l", 1, vec![put("a", "2")]));
    state.remember_removed_member(3, [1; 16]);
    let backup = rebuilt(&state.backup());
    assert_eq!(
        (backup.revision(), backup.digest()),
        (state.revision(), state.digest())
    );
    assert_eq!(
        backup.history().cloned().collect::<Vec<_>>(),
        state.history().cloned().collect::<Vec<_>>()
    );
    assert_eq!(
        (backup.last_removed_member(), backup.feature_level()),
        (None, state.feature_level())
    );
    let mut other = backup.clone();
    // The backup's clock is reset, and the old cluster's idempotency keys are discarded.
    assert_eq!(
        applied(&other.apply(&keyed(9_999_999, "l", 2, vec![put("a", "3")]))),
        (3, true)
    );
    assert_ne!(rebuilt(&other).state_digest(), backup.state_digest());
}

/// Returns a state at this feature level in which the accounts `a` and `b` have scopes.
fn with_teams(level: u32) -> State {
    use crate::access::{AccessChange, Token};

    let mut state = State::default();
    let token = Token::new("0123456789abcdef", Digest([0; 32]), Timestamp(1), None);
    let team = |name: &str| AccessChange::Put {
        document: format!(r#"{{"role":"editor","scope":{{"prefixes":["{name}-"]}}}}"#).into(),
        expected: None,
    };
    let changes = [
        ("admin", AccessChange::Initialize(token)),
        ("a", team("a")),
        ("b", team("b")),
    ];
    let changes = changes.map(|(name, change)| CommandBody::ChangeAccess {
        account: Name::new(name).unwrap(),
        change,
        idempotency: None,
    });
    for body in [CommandBody::RaiseFeatureLevel(level)]
        .into_iter()
        .chain(changes)
    {
        state.apply(&Command {
            body,
            ..by("admin", Vec::new())
        });
    }
    state
}

fn by(actor: &str, operations: Vec<Operation>) -> Command {
    Command {
        actor: actor.to_owned(),
        ..change(1, operations)
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_team_that_fills_the_history_loses_only_its_own_revisions() {
    let large = "x".repeat(DOCUMENT_BYTES_MAX - 8);
    let by_size = |n: usize| vec![put("b-1", &format!("{large}{n}"))];
    let by_count = |n: usize| vec![put("b-1", &n.to_string())];
    // Small writes create the resources, and one write deletes more than the history can keep.
    let by_deleting = |n: usize| match n {
        40 => (0..40).map(|it| delete(&format!("b-{it}"))).collect(),
        _ => vec![put(&format!("b-{n}"), if n < 40 { &large } else { "" })],
    };
    type Flood<'a> = &'a dyn Fn(usize) -> Vec<Operation>;
    let floods: [(Flood<'_>, usize); 3] = [
        (&by_size, 20),
        (&by_count, HISTORY_REVISIONS_MAX + 5),
        (&by_deleting, 41),
    ];
    for ((flood, count), level) in floods.into_iter().flat_map(|it| [(it, 18), (it, 19)]) {
        let mut state = with_teams(level);
        state.apply(&by("a/ada", vec![put("a-1", "1")]));
        state.apply(&by("a/bob", vec![put("a-1", "2"), put("a-2", "1")]));
        (0..count).for_each(|n| _ = state.apply(&by("b", flood(n))));
        let state = rebuilt(&state);
        let since_first = |names: &[&str]| {
            let keys = names
                .iter()
                .map(|name| delete(name).key().clone())
                .collect();
            state
                .difference_of(&keys, Revision(1))
                .map(|changes| changes.len())
        };
        assert_eq!(since_first(&["a-1", "a-2"]), (level == 19).then_some(2));
        assert_eq!(since_first(&["b-1"]), None);
        assert!(state.at(Revision(1)).is_none());
        if level == 19 {
            assert_eq!(state.history_start(|scope| scope.owns("a-")), Revision(0));
            assert!(state.history_start(|_| true) > Revision(2));
            assert!(state.history().count() <= HISTORY_REVISIONS_MAX);
            assert!(
                state.history().map(HistoryEntry::byte_count).sum::<usize>() <= HISTORY_BYTES_MAX
            );
        }
    }
}

#[test]
fn a_team_cannot_fill_the_memory_of_idempotency_keys() {
    let mut state = with_teams(19);
    let key = |team: &str, n: usize| IdempotencyKey {
        scoped_key: format!("{team}\0{n:0>400}"),
        request_sha256: [0; 32],
    };
    let mut count = 0;
    // The check is slow once the memory is crowded, so it is made only for each batch.
    while state.has_room_for_key("a", &key("a", count), Timestamp(1)) {
        for n in count..count + 1_000 {
            let idempotency = Some(key("a", n));
            let body = CommandBody::Transaction(Transaction {
                idempotency,
                ..Transaction::default()
            });
            let outcome = state.apply(&Command {
                body,
                ..by("a", Vec::new())
            });
            assert!(matches!(outcome, Outcome::Applied { .. }));
        }
        count += 1_000;
    }
    assert!(state.has_room_for_key("a", &key("a", 0), Timestamp(1)));
    assert!(state.has_room_for_key("b", &key("b", 0), Timestamp(1)));
    let later = by("a", Vec::new()).proposed_at.plus_millis(3_600_000);
    assert!(state.has_room_for_key("a", &key("a", count), later));
}

#[test]
fn a_rewrite_replaces_past_specs_and_changes_no_digest() {
    let mut state = State::default();
    let mut digests = Vec::new();
    for spec in ["old", "other", "old", "present"] {
        let mut command = change(0, vec![put("a", spec), put("b", spec)]);
        command.body = CommandBody::Attributed(Box::new(Attributed {
            credential: access::Credential::Node,
            message: Some("the reason".to_owned()),
            body: command.body,
        }));
        state.apply(&command);
        digests.push(state.digest());
    }
    let body = CommandBody::RewriteHistory(vec![upkeep::Rewrite {
        key: key("a"),
        revisions: vec![Revision(1), Revision(3)],
        spec: "new".into(),
    }]);
    assert_eq!(body.feature_level(), LEVEL_OF_0_8);
    let (_, rewritten) = state.preview(&Command {
        body,
        ..change(0, Vec::new())
    });
    let rewritten = rebuilt(&rewritten);
    assert_eq!(rewritten.state_digest(), state.state_digest());
    assert_eq!(rewritten.message_at(Revision(1)), Some("the reason"));
    for (revision, expected) in [(1, ["new", "old"]), (2, ["other"; 2]), (3, ["new", "old"])] {
        let past = rewritten.at(Revision(revision)).unwrap();
        let specs = ["a", "b"].map(|name| past.get(&key(name)).unwrap().spec.clone());
        assert_eq!(specs, expected);
        assert_eq!(past.digest(), digests[revision as usize - 1]);
    }
    assert_eq!(rewritten.difference(Revision(1), Revision(3)), Some(vec![]));
}
