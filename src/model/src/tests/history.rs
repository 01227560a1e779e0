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
