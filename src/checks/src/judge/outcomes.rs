//! Lists the affected requests by outcome, whether or not the revision explains them.

use std::collections::BTreeMap;

use super::norm::Norm;
use raftgate_api::OutcomeCount;
use raftgate_model::trial::{Class, Outcome, Response, Share, Symptom};
use raftgate_table::samples::Cohort;

use super::chance::by_chance;
use super::evidence::Counts;

/// The probability below which more failures of a known kind count as new.
const NEW_CHANCE: f64 = 0.05;

fn label(symptom: Option<Symptom>, outcome: &Outcome) -> String {
    match symptom {
        None | Some(Symptom::Slow) if outcome.response == Response::MISSING => {
            "have no response".to_owned()
        }
        None => "succeed".to_owned(),
        Some(Symptom::Slow) => "are slow".to_owned(),
        Some(symptom) => symptom.describe(outcome),
    }
}

/// Returns the numbers of each outcome before and after the revision, with the successes first.
pub fn count<'e>(cohorts: impl Iterator<Item = &'e (Cohort, Counts)> + Clone) -> Vec<OutcomeCount> {
    let has_requests = cohorts.clone().any(|(cohort, _)| !cohort.is_unrouted());
    let mut rows: BTreeMap<(Option<Symptom>, String), [u64; 2]> = BTreeMap::new();
    for (cohort, counts) in cohorts {
        let norm = Norm::of(&counts.before);
        for (side, outcomes) in [&counts.before, &counts.all_after()]
            .into_iter()
            .enumerate()
        {
            // A connection that succeeds counts through its requests.
            for (outcome, count) in outcomes.iter().filter(|(outcome, _)| {
                !(has_requests && cohort.is_unrouted() && outcome.is_success())
            }) {
                let symptom = norm.symptom(&outcome);
                rows.entry((symptom, label(symptom, &outcome))).or_default()[side] += count;
            }
        }
    }
    let totals = [0, 1].map(|side| rows.values().map(|counts| counts[side]).sum::<u64>());
    let rows = rows.into_iter().map(|((symptom, outcome), counts)| {
        let [before, after] = [0, 1].map(|side| Share {
            part: counts[side] as f64,
            all: totals[side] as f64,
        });
        let is_failure = symptom.is_some_and(|symptom| {
            symptom < Symptom::Slow && symptom != Symptom::Status(Class::Redirect)
        });
        OutcomeCount {
            outcome,
            before: counts[0],
            after: counts[1],
            is_new_failure: is_failure
                && after.part > 0.0
                && (before.part == 0.0 || by_chance(after, before) < NEW_CHANCE),
        }
    });
    rows.collect()
}

/// Returns the number of requests that still have no response, unless most earlier ones have waited as long.
pub fn waiting(counts: &Counts) -> f64 {
    let is_overdue = |outcome: &Outcome| {
        let as_long = counts.before.share(|old| old.delay >= outcome.delay);
        outcome.response == Response::MISSING && as_long.value() < 0.5
    };
    counts.all_after().share(is_overdue).part
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_model::trial::Outcomes;

    #[test]
    fn a_usual_wait_does_not_count() {
        let outcome = |response, delay| Outcome {
            response,
            delay,
            ..Outcome::default()
        };
        let [short, long] = [1, 20];
        for (short_count, long_count, expected) in [(0, 0, 12.0), (9, 1, 12.0), (1, 9, 0.0)] {
            let mut counts = Counts::default();
            counts
                .before
                .add(outcome(Response(200), short), short_count);
            counts.before.add(outcome(Response(200), long), long_count);
            let mut period = Outcomes::default();
            period.add(outcome(Response::MISSING, long), 12);
            period.add(outcome(Response(200), long), 3);
            counts.after.push(period);
            assert_eq!(waiting(&counts), expected, "{long_count} long waits");
        }
    }
}
