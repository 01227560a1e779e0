//! Checks that a retried write takes effect only once (I9). Each idempotency key must map to a
//! single revision, even across leader changes.

use super::Finding;
use super::effect::Effects;
use crate::test::Outcome;

/// Checks that no write has a second revision, either in its acknowledgements or in reads of its
/// value.
pub(crate) fn check(effects: &Effects<'_>) -> Finding {
    let keyed: Vec<_> = effects
        .all
        .iter()
        .filter(|effect| effect.idempotency_key.is_some())
        .collect();
    let retried = keyed.iter().filter(|effect| effect.attempts > 1).count() as u64;
    let mut violations = Vec::new();
    // Writes without an idempotency key are also checked, because the gateway's own retries must
    // not duplicate them.
    for effect in &effects.all {
        if let Some((revision, place)) = effect.again.first() {
            violations.push(format!(
                "{} took effect again at revision {revision} ({place})",
                effect.name()
            ));
        }
    }
    match (violations.is_empty(), keyed.len(), retried) {
        (true, 0, _) => Finding::new("I9", Outcome::NotTested, "no idempotency keys"),
        (true, keyed, 0) => Finding::new(
            "I9",
            Outcome::NotTested,
            format!("none of {keyed} keys was sent more than once"),
        ),
        _ => Finding::of(
            "I9",
            retried,
            "retried writes that took effect once",
            &violations,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, read, write, write_once};
    use crate::history::Kind;
    use crate::test::Outcome;

    #[test]
    fn retry_returns_the_revision_of_the_first_attempt() {
        let mut history = HistoryBuilder::new();
        history
            .run(0, 1, Kind::Info, write_once("a", (1, 10), 0))
            .ok(1, write(&[(2, 20)], 2))
            .ok(2, write_once("a", (1, 10), 1));
        history
            .ok(2, write_once("a", (1, 10), 1))
            .ok(1, read(1, 2, Some((1, 10))));
        history.is("I9", Outcome::Pass, "1 retried writes");
        history.is("I2", Outcome::Pass, "");
    }

    #[test]
    fn duplicate_effect_is_found_in_responses_and_reads() {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write_once("a", (1, 10), 1))
            .ok(0, write_once("a", (1, 10), 2));
        history.is("I9", Outcome::Fail, "took effect again at revision 2");
        let mut history = HistoryBuilder::new();
        history
            .run(0, 1, Kind::Info, write_once("a", (1, 10), 0))
            .ok(2, write_once("a", (1, 10), 1))
            .ok(1, write(&[(1, 20)], 2));
        history.ok(1, read(1, 3, Some((3, 10)))).is(
            "I9",
            Outcome::Fail,
            "took effect again at revision 3 (events 6-7",
        );
    }

    #[test]
    fn invariant_is_not_tested_without_a_retry() {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .is("I9", Outcome::NotTested, "no idempotency keys");
        history.ok(0, write_once("a", (1, 11), 2)).is(
            "I9",
            Outcome::NotTested,
            "none of 1 keys was sent more than once",
        );
    }
}
