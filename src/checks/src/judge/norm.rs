//! Derives the usual outcome from a control group, and the symptoms of other outcomes from that.

use raftgate_model::trial::{Media, Outcome, Outcomes, Response, Share, Symptom};

/// The share of a control group's responses that makes a media type or a delay normal.
const NORMAL_SHARE: f64 = 0.9;

/// The usual media type and delay of a control group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Norm {
    /// The media type, if nearly all successes have the same.
    media: Option<Media>,
    /// The delay that is slow for other responses, and for a cache's misses.
    slow_millis: [f64; 2],
}

impl Norm {
    /// Derives the norm from a control group.
    pub(super) fn of(control: &Outcomes) -> Norm {
        let successes = || {
            control
                .iter()
                .map(|(outcome, _)| outcome)
                .filter(Outcome::is_success)
        };
        let typed = control.share(|outcome| outcome.media.is_some()).part;
        let is_usual = |media: &Media| {
            control.share(|outcome| outcome.media == Some(*media)).part >= NORMAL_SHARE * typed
        };
        let slow_millis = [false, true].map(|is_miss| {
            let counts = |outcome: &Outcome| outcome.is_success() && (outcome.is_miss || !is_miss);
            let succeeded = control.share(counts).part;
            let is_long = |limit: &Outcome| {
                counts(limit)
                    && control
                        .share(|outcome| counts(outcome) && outcome.delay <= limit.delay)
                        .part
                        >= NORMAL_SHARE * succeeded
            };
            let usual = successes()
                .filter(is_long)
                .min_by_key(|outcome| outcome.delay);
            let millis = usual.map_or(f64::INFINITY, |outcome| outcome.millis());
            (3.0 * millis).max(millis + 200.0)
        });
        Norm {
            media: successes()
                .filter_map(|outcome| outcome.media)
                .find(is_usual),
            slow_millis,
        }
    }

    /// Returns the worst symptom of an outcome.
    pub(super) fn symptom(&self, outcome: &Outcome) -> Option<Symptom> {
        match outcome.response {
            Response::UNCONNECTED | Response::REFUSED => Some(Symptom::Unconnected),
            Response::BROKEN => Some(Symptom::Broken),
            Response(300..) => outcome.response.class().map(Symptom::Status),
            _ if self
                .media
                .zip(outcome.media)
                .is_some_and(|(usual, own)| own.disappoints(usual)) =>
            {
                Some(Symptom::OtherMedia)
            }
            _ if outcome.is_unshared => Some(Symptom::Unshared),
            _ if outcome.millis() >= self.slow_millis[usize::from(outcome.is_miss)] => {
                Some(Symptom::Slow)
            }
            _ if outcome.is_retried => Some(Symptom::Retried),
            _ => outcome.is_moved.then_some(Symptom::Moved),
        }
    }

    /// Returns the share of `outcomes` with a symptom.
    pub(super) fn share(&self, outcomes: &Outcomes, symptom: Symptom) -> Share {
        outcomes.share(|outcome| self.symptom(outcome) == Some(symptom))
    }

    /// Returns the most frequent of the `outcomes` with a symptom.
    pub(super) fn example(&self, outcomes: &Outcomes, symptom: Symptom) -> Option<Outcome> {
        let matching = outcomes
            .iter()
            .filter(|(outcome, _)| self.symptom(outcome) == Some(symptom));
        Some(matching.max_by_key(|(_, count)| *count)?.0)
    }
}
