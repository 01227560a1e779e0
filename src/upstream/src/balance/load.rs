//! Compares endpoints by their load, and raises the share of new ones gradually.

use std::time::{Duration, Instant};

/// The time in which a latency loses 63% of its influence, in seconds.
const DECAY_SECONDS: f64 = 10.0;
/// The share of its weight with which an endpoint starts.
const SLOW_START_SHARE: f64 = 0.1;

/// A moving average of latencies that follows a peak immediately.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeakLatency {
    seconds: f64,
    at: Instant,
}

impl PeakLatency {
    /// Returns the average after another request.
    pub(crate) fn with(
        before: Option<PeakLatency>,
        latency: Duration,
        now: Instant,
    ) -> PeakLatency {
        let new = latency.as_secs_f64();
        let excess = before.map_or(0.0, |it| (it.seconds - new).max(0.0) * it.decay(now));
        PeakLatency {
            seconds: new + excess,
            at: now,
        }
    }

    /// Returns the average in seconds. It falls without requests, so that a slow endpoint is
    /// eventually tried again.
    pub(crate) fn seconds(self, now: Instant) -> f64 {
        self.seconds * self.decay(now)
    }

    fn decay(self, now: Instant) -> f64 {
        (-now.saturating_duration_since(self.at).as_secs_f64() / DECAY_SECONDS).exp()
    }
}

/// The load of one endpoint.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) requests: u32,
    /// The weight, reduced by a slow start.
    pub(crate) weight: f64,
    /// The latency in seconds, if the policy uses it and there has been a response.
    pub(crate) latency: Option<f64>,
}

impl Load {
    /// Returns true if an endpoint that was drawn by its weight should leave the request to `other`.
    ///
    /// The request counts as little as possible against this endpoint. Equally fast endpoints then
    /// keep their draws, and so get the shares of their weights at any load.
    pub(crate) fn yields_to(self, other: Load) -> bool {
        // An endpoint without a latency counts as equally fast, so it is neither flooded nor shunned.
        let (own_latency, other_latency) = self.latency.zip(other.latency).unwrap_or((1.0, 1.0));
        let own = f64::from(self.requests) / self.weight + 1.0 / self.weight.max(other.weight);
        let others = f64::from(other.requests) / other.weight + 1.0 / other.weight;
        own * own_latency > others * other_latency
    }
}

/// Returns the share of its weight that an endpoint has, `age` after it appeared or recovered.
pub(crate) fn slow_start_share(age: Duration, slow_start: Duration) -> f64 {
    let progress = age.div_duration_f64(slow_start).min(1.0);
    SLOW_START_SHARE + (1.0 - SLOW_START_SHARE) * progress
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_counts_immediately_and_then_fades() {
        let start = raftgate_base::time::now();
        let [fast, slow] = [10, 1000].map(Duration::from_millis);
        let first = PeakLatency::with(None, fast, start);
        let peak = PeakLatency::with(Some(first), slow, start);
        assert_eq!(peak.seconds(start), 1.0);
        let later = start + Duration::from_secs(10);
        let faded = PeakLatency::with(Some(peak), fast, later).seconds(later);
        assert!((0.37..0.38).contains(&faded), "{faded}");
    }

    #[test]
    fn the_lower_cost_wins() {
        let load = |(requests, weight, latency)| Load {
            requests,
            weight,
            latency,
        };
        for (winner, loser) in [
            ((1, 1.0, None), (2, 1.0, None)),
            ((2, 3.0, None), (1, 1.0, None)),
            ((3, 1.0, Some(0.01)), (0, 1.0, Some(0.05))),
            ((1, 1.0, Some(5.0)), (2, 1.0, None)),
        ] {
            let [winner, loser] = [winner, loser].map(load);
            assert!(
                loser.yields_to(winner) && !winner.yields_to(loser),
                "{winner:?}"
            );
        }
        let [light, heavy] = [(0, 1.0, None), (0, 3.0, None)].map(load);
        assert!(!light.yields_to(heavy) && !heavy.yields_to(light));
    }
}
