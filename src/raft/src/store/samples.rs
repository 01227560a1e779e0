//! Digests of the state at recent log IDs, which nodes compare to detect divergence.
//!
//! Nodes apply entries in different batches and are queried at different times, so their newest log
//! IDs rarely match under continuous writes. Each node therefore also takes a sample whenever the
//! log index is a multiple of one of the [`STEPS`], which gives all nodes the same sample points.
//! Small steps provide a match at low write rates, and large steps reach back far enough at high
//! rates. A sample describes a past state, so later changes do not invalidate it.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raftgate_model::{Digest, Revision};

use super::state_machine::AppliedState;
use super::types::LogId;

/// The intervals between the log indexes that all nodes sample.
const STEPS: [u64; 3] = [16, 256, 4096];
/// The number of samples kept for each step.
const KEPT_PER_STEP: usize = 64;
/// The number of samples kept from the ends of batches.
const KEPT_ENDS: usize = 256;
/// The number of samples per step that are reported to peers.
const REPORTED_PER_STEP: usize = 8;

/// The digests of the state at one log ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// The last applied entry.
    pub log_id: LogId,
    /// The digest of the entire state.
    pub state_digest: Digest,
    /// The state's revision.
    pub revision: Revision,
    /// The digest of the resources at that revision.
    pub digest: Digest,
}

impl Sample {
    /// Returns the sample of `applied`, or `None` before the first entry.
    pub fn of(applied: &AppliedState) -> Option<Sample> {
        let state = &applied.state;
        let sample = |log_id| Sample {
            log_id,
            state_digest: state.state_digest(),
            revision: state.revision(),
            digest: state.digest(),
        };
        applied.log_id.map(sample)
    }
}

/// A bounded collection of this node's samples. Clones share the same collection.
#[derive(Debug, Clone, Default)]
pub struct Samples {
    kept: Arc<Mutex<Kept>>,
}

#[derive(Debug, Default)]
struct Kept {
    /// Samples from the end of each batch, oldest first.
    ends: VecDeque<Sample>,
    /// Samples at the multiples of each step, oldest first.
    steps: [VecDeque<Sample>; STEPS.len()],
}

impl Samples {
    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock()
    }

    /// Returns the sample at `log_id`, if it is still kept.
    pub fn at(&self, log_id: LogId) -> Option<Sample> {
        let kept = self.kept();
        let found = |samples: &VecDeque<Sample>| {
            samples
                .iter()
                .rev()
                .find(|sample| sample.log_id == log_id)
                .copied()
        };
        found(&kept.ends).or_else(|| kept.steps.iter().find_map(found))
    }

    /// Returns the most recent samples at the indexes that all nodes sample, for reporting to
    /// peers. They are ordered oldest first and contain no duplicates.
    pub(crate) fn told(&self) -> Vec<Sample> {
        let kept = self.kept();
        let newest = |samples: &VecDeque<Sample>| {
            samples
                .iter()
                .rev()
                .take(REPORTED_PER_STEP)
                .copied()
                .collect::<Vec<_>>()
        };
        let mut reported: Vec<Sample> = kept.steps.iter().flat_map(newest).collect();
        reported.sort_by_key(|sample| sample.log_id);
        reported.dedup_by_key(|sample| sample.log_id);
        reported
    }

    /// Takes a sample if the last applied index is a multiple of a step.
    pub(crate) fn after_entry(&self, applied: &AppliedState) {
        let is_multiple = |step: u64| {
            applied
                .log_id
                .is_some_and(|id| id.index.is_multiple_of(step))
        };
        if !is_multiple(STEPS[0]) {
            return;
        }
        let Some(sample) = Sample::of(applied) else {
            return;
        };
        let mut kept = self.kept();
        for (samples, _) in kept
            .steps
            .iter_mut()
            .zip(STEPS)
            .filter(|(_, step)| is_multiple(*step))
        {
            push(samples, sample, KEPT_PER_STEP);
        }
    }

    /// Takes a sample at the end of a batch.
    pub(crate) fn after_batch(&self, applied: &AppliedState) {
        if let Some(sample) = Sample::of(applied) {
            push(&mut self.kept().ends, sample, KEPT_ENDS);
        }
    }
}

fn push(samples: &mut VecDeque<Sample>, sample: Sample, kept_max: usize) {
    if samples.len() == kept_max {
        samples.pop_front();
    }
    samples.push_back(sample);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::types::LeaderId;

    fn applied(index: u64) -> AppliedState {
        let log_id = LogId::new(
            LeaderId {
                term: 1,
                node_id: 1,
            },
            index,
        );
        AppliedState {
            log_id: Some(log_id),
            ..AppliedState::default()
        }
    }

    /// Returns the samples of a node that applied `count` entries in batches of `batch`.
    fn after(count: u64, batch: u64) -> Samples {
        let samples = Samples::default();
        for index in 1..=count {
            samples.after_entry(&applied(index));
            if index.is_multiple_of(batch) {
                samples.after_batch(&applied(index));
            }
        }
        samples
    }

    #[test]
    fn nodes_queried_at_different_times_share_a_sample_at_every_rate() {
        for rate in [1, 7, 40, 900, 8_000] {
            // One node is queried earlier than the other, and they use different batch sizes.
            let earlier = after(100 + 3 * rate, 3);
            let later = after(100 + 4 * rate, 5);
            let shared = earlier
                .told()
                .into_iter()
                .filter(|sample| later.at(sample.log_id).is_some())
                .count();
            assert!(
                shared > 0,
                "no shared sample with {rate} entries between the queries"
            );
        }
    }

    #[test]
    fn kept_and_reported_samples_are_bounded() {
        let samples = after(30_000, 1);
        let kept = samples.kept();
        assert_eq!(kept.ends.len(), KEPT_ENDS);
        assert!(
            kept.steps
                .iter()
                .all(|samples| samples.len() <= KEPT_PER_STEP)
        );
        drop(kept);
        let reported = samples.told();
        assert!(
            reported.len() <= STEPS.len() * REPORTED_PER_STEP
                && reported
                    .windows(2)
                    .all(|pair| pair[0].log_id < pair[1].log_id),
            "{reported:?}"
        );
        assert!(
            samples.at(applied(16).log_id.unwrap()).is_none(),
            "old samples are dropped"
        );
        assert_eq!(
            samples.at(applied(29_999).log_id.unwrap()),
            Sample::of(&applied(29_999))
        );
    }
}
