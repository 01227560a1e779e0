//! Counts each endpoint's responses to requests that usually succeed, by which a restart is judged.
//!
//! A restart is no revision, so the caller compares two readings of these counts. Requests that have never
//! succeeded, such as a scanner's, say nothing about a version, and are left out.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use raftgate_api::EndpointSamples;
use raftgate_model::trial::{Outcome, Response};
use raftgate_table::samples::Observation;

use super::track::{Track, target_of};

/// The time for which a success and a count are remembered. It outlasts the repetitions of a failed deploy.
const MEMORY: Duration = Duration::from_secs(3_600);
/// The number of a cohort's latest requests that show whether it succeeds.
const LATEST_REQUESTS: usize = 20;
const SUCCESSES_MIN: usize = 3;

fn is_usual(outcome: &Outcome) -> bool {
    matches!(outcome.response, Response::GOOD | Response::LATE)
}

/// The last time at which a cohort mostly succeeded, and the hash of its service at that time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Success(Instant, u16);

/// The counts of all endpoints by service and address, each with the time of its last change.
#[derive(Debug, Default)]
pub(super) struct Endpoints(HashMap<String, HashMap<String, (EndpointSamples, Instant)>>);

impl Endpoints {
    /// Counts a request before it is added to `track`, which is that of its own cohort.
    pub(super) fn note(&mut self, track: &mut Track, observation: &Observation) {
        let Some((service, address)) = observation
            .way
            .service
            .as_ref()
            .zip(observation.responder.as_ref())
        else {
            return;
        };
        let [_, target] = target_of(&observation.way);
        let latest = track.seen.iter().rev().take(LATEST_REQUESTS);
        let successes = latest
            .clone()
            .filter(|seen| seen.target[1] == target && is_usual(&seen.outcome))
            .count();
        if successes >= SUCCESSES_MIN && 5 * successes >= 4 * latest.len() {
            track.success = Some(Success(observation.at, target));
        }
        if track
            .success
            .is_some_and(|Success(at, own)| own == target && at + MEMORY > observation.at)
        {
            let of_service = self.0.entry(service.clone()).or_default();
            let (samples, changed) = of_service
                .entry(address.clone())
                .or_insert((EndpointSamples::default(), observation.at));
            samples.responses += 1;
            samples.unusual += u64::from(!is_usual(&observation.outcome));
            *changed = observation.at;
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, addresses| {
            addresses.retain(|_, (_, changed)| *changed + MEMORY > now);
            !addresses.is_empty()
        });
    }

    pub(super) fn of(&self, service: &str) -> BTreeMap<String, EndpointSamples> {
        let addresses = self.0.get(service).into_iter().flatten();
        addresses
            .map(|(address, (samples, _))| (address.clone(), *samples))
            .collect()
    }
}
