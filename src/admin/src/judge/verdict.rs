//! The verdict on one revision.

use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_checks::judge::evidence::{Counts, Coverage, Evidence};
use raftgate_checks::judge::harm::{Harm, SAMPLES_MIN, is_comparable};
use raftgate_checks::judge::suspect::undone_by;
use raftgate_checks::judge::{SERIES, outcomes};
use raftgate_controllers::judge::Hearing;
use raftgate_model::trial::Outcome;
use raftgate_model::{Revision, State};

use super::report::{EFFECTS_MAX, advice, detail, is_visible, other_cause, sees, summary};
use crate::access::Principal;
use crate::protocol::call::Admitted;
use crate::protocol::consistency::state_for;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};
use crate::protocol::target::Segments;

/// Returns the number of affected requests that have been judged, or else that of connections.
fn judged_requests(evidence: &Evidence, client: &Principal) -> f64 {
    let mut sums = [0.0_f64; 2];
    for (cohort, counts) in &evidence.cohorts {
        if is_own(counts, client) {
            // A few failures may be the start of harm, so they are no evidence against it.
            let successes = counts
                .all_after()
                .share(|outcome| {
                    Outcome::is_success(outcome)
                        && (is_comparable(cohort, counts) || outcome.response.status().is_none())
                })
                .part;
            if cohort.is_unrouted() {
                sums[1] = sums[1].max(successes);
            } else {
                sums[0] += successes;
            }
        }
    }
    sums[0].max(sums[1])
}

fn is_own(counts: &Counts, client: &Principal) -> bool {
    sees(&counts.former_way, client) || counts.ways.values().any(|way| sees(way, client))
}

/// Returns true if a harm began with an earlier step of the same change: a revision of the same
/// resource at about the same time.
fn is_of_earlier_step(harm: &Harm, revision: Revision, state: &State) -> bool {
    let both = state
        .history_at(revision)
        .zip(state.history_at(harm.revision));
    // The creation of a host has no control group, and is no step.
    let (_, [before, _]) = harm.cohort;
    harm.revision < revision
        && before.all > 0.0
        && both.is_some_and(|(own, other)| {
            u128::from(own.at.0.abs_diff(other.at.0)) < SERIES.as_millis()
                && own
                    .changes
                    .iter()
                    .any(|change| harm.causes.contains(&change.key))
        })
}

/// `GET /v1/revisions/{revision}/verdict`
pub(crate) async fn get(
    Admitted(shared, call): Admitted,
    Segments(text): Segments<String>,
) -> Reply {
    let client = &call.principal;
    let state = state_for(&shared, &call).await?;
    let Some(revision) = text
        .parse()
        .ok()
        .filter(|number| (1..=state.revision().0).contains(number))
        .map(Revision)
    else {
        return Err(Problem::not_found(format!(
            "revision {text} does not exist; see `raftgate history`"
        )));
    };
    let Hearing {
        mut cases,
        harms,
        missing,
    } = shared.judge.hear_all(Some(revision)).await;
    let evidence = cases.remove(&revision).unwrap_or_default();
    let own = harms
        .iter()
        .filter(|harm| harm.revision == revision && is_visible(harm, client));
    let harmful = own
        .clone()
        .filter(|harm| harm.is_blamed && harm.symptom.is_harm());
    let cohorts = evidence
        .cohorts
        .iter()
        .filter(|(_, counts)| is_own(counts, client));
    let outcomes = outcomes::count(cohorts);
    let has_failures = outcomes
        .iter()
        .any(|row| row.is_new_failure && row.after > 0);
    let of_steps = harms.iter().filter(|harm| {
        has_failures
            && harm.is_blamed
            && harm.symptom.is_harm()
            && is_visible(harm, client)
            && is_of_earlier_step(harm, revision, &state)
    });
    let current = harmful
        .clone()
        .chain(of_steps)
        .filter(|harm| !harm.is_over && !harm.is_dismissed)
        .collect_vec();
    let (result, summary) = match harmful.clone().next() {
        _ if !current.is_empty() => ("harm", "it harms its requests".to_owned()),
        Some(harm) if harm.is_dismissed => (
            "accepted",
            format!("its effect was accepted: {}", summary(harm, client)),
        ),
        Some(harm) => {
            let audience = harm.cohort.0.audience();
            let effect = harm.symptom.describe(&harm.example);
            (
                "ended",
                format!("its harm has ended; it made {audience} {effect}"),
            )
        }
        None => without_harm(revision, &state, &evidence, client, &outcomes),
    };
    let notes = own.filter(|harm| {
        !harm.is_over && !harm.is_dismissed && (!harm.is_blamed || !harm.symptom.is_harm())
    });
    let note = |harm: &Harm| {
        let cause = other_cause(harm, client).map_or(
            ", but this revision does not explain it".to_owned(),
            |change| format!(", since {change}"),
        );
        detail(harm, client) + if harm.is_blamed { "" } else { &cause }
    };
    let advice = current.first().map(|harm| {
        let first = harm.revision;
        if first == revision {
            return advice(harm, &state, client);
        }
        let text = format!(
            "The harm began with revision {first}, an earlier step; see `raftgate history \
             {first}`."
        );
        (None, text)
    });
    let verdict = api::RevisionVerdict {
        revision,
        result: result.to_owned(),
        summary,
        requests: judged_requests(&evidence, client) as u64,
        has_traffic: evidence.has_traffic,
        outcomes,
        harm: current
            .iter()
            .take(EFFECTS_MAX)
            .map(|harm| detail(harm, client))
            .collect(),
        notes: notes.take(EFFECTS_MAX).map(note).collect(),
        can_undo: advice.as_ref().is_some_and(|(undone, _)| undone.is_some()),
        caution: advice
            .map(|(_, text)| text.trim().to_owned())
            .filter(|text| !text.is_empty()),
        missing,
    };
    Ok(ok_at(state.revision(), &verdict))
}

/// Returns the result and the summary for a revision that no harm is blamed on.
fn without_harm(
    revision: Revision,
    state: &State,
    evidence: &Evidence,
    client: &Principal,
    outcomes: &[api::OutcomeCount],
) -> (&'static str, String) {
    let new_failures = outcomes.iter().filter(|row| row.is_new_failure);
    let failures: u64 = new_failures.map(|row| row.after).sum();
    let total: u64 = outcomes.iter().map(|row| row.after).sum();
    let together = if evidence.cohorts.iter().any(|(_, counts)| counts.is_shared) {
        ", judged with the steps just before it"
    } else {
        ""
    };
    let requests = judged_requests(evidence, client);
    let waiting: f64 = evidence
        .cohorts
        .iter()
        .filter(|(_, counts)| is_own(counts, client))
        .map(|(_, counts)| outcomes::waiting(counts))
        .sum();
    let is_foreign = state.history_at(revision).is_some_and(|entry| {
        entry.omitted.is_none()
            && !entry
                .changes
                .iter()
                .any(|change| client.sees(change.key.name.as_str()))
    });
    match evidence.coverage {
        _ if is_foreign && requests == 0.0 => (
            "unjudged",
            "its resources and requests are outside your scope".to_owned(),
        ),
        Coverage::Unknown => (
            "unjudged",
            "it was not judged, or no longer is: a node follows a revision for up to an hour, \
             unless it restarts or thousands of other resources change"
                .to_owned(),
        ),
        Coverage::Partial => (
            "unjudged",
            "it was not judged in full, because there were too many other changes or paths"
                .to_owned(),
        ),
        _ if let Some(undo) = undone_by(state, revision) => {
            ("undone", format!("it was undone by revision {undo}"))
        }
        // Clients that wait send no further requests, which could show that the harm lasts.
        _ if waiting >= SAMPLES_MIN.max(requests) => (
            "unjudged",
            format!(
                "{waiting} of {total} sampled requests have no response yet; check the backends, \
                 or watch for longer"
            ),
        ),
        _ if failures > 0 => (
            "unclear",
            format!(
                "{failures} of {total} sampled requests have new failures, which may have another \
                 cause; see `raftgate requests`"
            ),
        ),
        _ if requests < SAMPLES_MIN => (
            "quiet",
            format!("too few affected requests to tell ({total} sampled)"),
        ),
        _ => (
            "harmless",
            format!("no harm in {total} sampled requests that it affects{together}"),
        ),
    }
}
