//! Looks for the signs of a queue in a backend without a limit.
//!
//! The time of a queue grows while its throughput stays the same, and it gets clearly more requests than it finishes.
//! A queue that grows slowly is no emergency, and is found once its clients leave.

use super::period::{Period, SECONDS_MIN};

/// The number of periods that are kept.
const HISTORY_MAX: usize = 48;
/// The factor by which the time must have grown.
const GROWTH: f64 = 2.0;
/// The factor by which a period must have had fewer open requests, to count as one without a queue.
const QUIET: f64 = 3.0;
/// The factor by which the backend must get more than it finishes.
const EXCESS: f64 = 1.4;
/// The least growth of the time, in seconds per second.
const SLOPE: f64 = 0.18;
/// The share and the number of leaving clients from which an experiment needs no further evidence.
const LEAVING_SHARE: f64 = 0.1;
const LEAVING_MIN: f64 = 3.0;

/// The facts about a backend that seems to have a queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Suspicion {
    pub(super) open: f64,
    pub(super) throughput: f64,
    /// The time before the queue, or 0 if that is not known.
    pub(super) former_seconds: f64,
    pub(super) are_clients_leaving: bool,
}

/// The latest periods.
#[derive(Debug, Default)]
pub(super) struct History {
    ended: Vec<Period>,
    current: Period,
}

impl History {
    /// Adds a sample. Leaving clients count as evidence only if `trusts_clients`.
    pub(super) fn add(&mut self, sample: Period, trusts_clients: bool) -> Option<Suspicion> {
        self.current += sample;
        let current = self.current;
        let events = current.completed + current.left;
        let has_sample = events >= 6.0
            || (events >= 2.0 && current.seconds >= (current.mean_time() / 2.0).max(0.5));
        if !has_sample || current.seconds < SECONDS_MIN.max(current.mean_time() / 8.0) {
            return None;
        }
        self.ended.push(std::mem::take(&mut self.current));
        if self.ended.len() > HISTORY_MAX {
            // The first periods may be the only record of the time without a queue.
            let precedes_queue = self.ended[..2]
                .iter()
                .all(|period| QUIET * period.open <= current.open);
            self.ended.remove(if precedes_queue { 2 } else { 0 });
        }
        let base = self.unqueued();
        let recent = Period::sum(self.ended.iter().rev().take(4).rev());
        let are_clients_leaving = trusts_clients
            && recent.left >= LEAVING_MIN.max(LEAVING_SHARE * (recent.left + recent.completed))
            && base.is_none_or(|base| {
                recent.completed < recent.left || recent.typical_time() >= 2.0 * base.typical_time()
            });
        let throughput = base.and_then(|base| self.throughput_of_queue(&base));
        Some(Suspicion {
            open: current.open,
            throughput: throughput.or(are_clients_leaving.then(|| recent.throughput()))?,
            former_seconds: base.map_or(0.0, |base| base.mean_time()),
            are_clients_leaving,
        })
    }

    /// Returns the sum of the periods with far fewer open requests than now, or else the first period.
    fn unqueued(&self) -> Option<Period> {
        let open = self.ended.last()?.open;
        let quiet = Period::sum(
            self.ended
                .iter()
                .filter(|period| QUIET * period.open <= open),
        );
        [quiet, *self.ended.first()?]
            .into_iter()
            .find(|period| period.completed > 0.0)
    }

    /// Returns the backend's throughput if the latest periods show a growing queue.
    fn throughput_of_queue(&self, base: &Period) -> Option<f64> {
        let latest = self.ended.last().filter(|latest| latest.completed > 0.0)?;
        let time = latest.typical_time();
        if time < GROWTH * (2.0 * latest.typical_time_error()).exp() * base.typical_time() {
            return None;
        }
        // In the periods after this one, the time has almost doubled.
        let before = self
            .ended
            .iter()
            .rposition(|period| period.completed > 0.0 && period.typical_time() < time / 1.8)?;
        let growing = &self.ended[before + 1..];
        let (earlier, later) = growing.split_at(growing.len() / 2);
        let [earlier, later, all] = [earlier, later, growing].map(Period::sum);
        if earlier.completed == 0.0 {
            return None;
        }
        // If a queue gets twice what it finishes, its time grows by half a second in each second.
        let chance = (earlier
            .typical_time_error()
            .hypot(later.typical_time_error()))
        .exp();
        let slope = (later.typical_time() / chance - earlier.typical_time()) / (all.seconds / 2.0);
        if slope < SLOPE {
            return None;
        }
        let noise = 1.0 / all.completed.sqrt();
        let tolerance = 1.2 + noise;
        if later.throughput() > tolerance * earlier.throughput() || latest.open < 0.9 * earlier.open
        {
            return None;
        }
        let throughput = if earlier.throughput() > tolerance * later.throughput() {
            later.throughput()
        } else {
            all.throughput()
        };
        // By Little's law, the latest responses have found this many requests open. If those are no more than usual,
        // the backend has become slower, and its throughput may yet recover.
        let found = throughput * latest.mean_time();
        let is_explained = found >= 2.0 * base.throughput() * base.mean_time() + 1.0;
        let has_excess = latest.open >= EXCESS * found + 2.0 * latest.open.sqrt();
        (is_explained && has_excess).then_some(throughput)
    }
}
