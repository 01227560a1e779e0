//! Tests for idempotency keys.

use super::*;

#[test]
fn a_retry_with_the_same_key_gets_the_first_outcome() {
    let mut state = State::default();
    let first = state.apply(&keyed(0, "k", 1, vec![put("a", "1")]));
    state.apply(&change(1, vec![put("a", "2")]));
    assert_eq!(state.apply(&keyed(2, "k", 1, vec![put("a", "1")])), first);
    assert_eq!(
        state.get(&key("a")).map(|a| a.spec.clone()),
        Some(Bytes::from_static(b"2"))
    );
    assert_eq!(
        refusal(state.apply(&keyed(3, "k", 2, vec![put("a", "3")]))),
        Refusal::IdempotencyKeyReused
    );
    let refused = state.apply(&keyed(4, "r", 1, vec![delete("z")]));
    state.apply(&change(5, vec![put("z", "1")]));
    assert_eq!(
        state.apply(&keyed(6, "r", 1, vec![delete("z")])),
        refused,
        "a refusal is remembered too"
    );
    let long = "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX + 1);
    assert!(matches!(
        refusal(state.apply(&keyed(7, &long, 1, vec![]))),
        Refusal::TooLarge { .. }
    ));
}

#[test]
fn a_clock_jump_does_not_expire_keys_early() {
    let mut state = State::default();
    state.apply(&keyed(0, "k", 1, vec![put("a", "1")]));
    let year = 365 * 24 * 3_600_000;
    state.apply(&change(year, vec![put("a", "2")]));
    assert_eq!(
        applied(&state.apply(&keyed(1, "k", 1, vec![put("a", "1")]))),
        (1, true),
        "one jump expires nothing"
    );
    let mut steps = 0;
    while is_key_remembered(&mut state) {
        state.apply(&change(year, vec![]));
        steps += 1;
    }
    // The jump above counts as one step. A key expires only after the clock passes the retention
    // period.
    let retention = IDEMPOTENCY_RETENTION.as_secs() / CLOCK_STEP_MAX.as_secs();
    assert_eq!(steps, retention);
    assert_eq!(
        applied(&state.apply(&keyed(0, "k", 2, vec![put("a", "3")]))),
        (3, true)
    );
}

/// Returns true if the key `k` is still remembered. Does not advance the clock.
fn is_key_remembered(state: &mut State) -> bool {
    let (outcome, _) = state.preview(&keyed(0, "k", 9, vec![]));
    matches!(
        outcome,
        Outcome::Refused {
            refusal: Refusal::IdempotencyKeyReused,
            ..
        }
    )
}

#[test]
fn a_full_memory_refuses_instead_of_forgetting() {
    let mut state = State::default();
    for n in 0..IDEMPOTENCY_KEYS_MAX {
        let outcome = state.apply(&keyed(0, &n.to_string(), 1, vec![]));
        assert_eq!(applied(&outcome), (0, false));
    }
    assert_eq!(
        refusal(state.apply(&keyed(0, "more", 1, vec![put("a", "1")]))),
        Refusal::IdempotencyMemoryFull
    );
    assert_eq!(
        applied(&state.apply(&keyed(0, "0", 1, vec![]))),
        (0, false),
        "a known key still returns its outcome"
    );
    assert_eq!(
        applied(&state.apply(&change(0, vec![put("a", "1")]))),
        (1, true),
        "writes without a key still succeed"
    );
    for minute in 1..=11 {
        state.apply(&change(minute * 60_000, vec![]));
    }
    assert_eq!(
        applied(&state.apply(&keyed(660_000, "more", 1, vec![put("b", "1")]))),
        (2, true)
    );
}
