//! Finds the side that has taken most of a request's time.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Instant;

use raftgate_base::time;
use raftgate_observe::kept::Fault;
use raftgate_observe::{RequestOutcome, Side};

use super::ExchangeRecord;

/// The shortest wait for a response's headers that can count as slow.
pub(super) const SLOW_SECONDS: f64 = 0.5;
/// The multiple of a route's mean duration from which a wait is unusual.
const SLOW_FACTOR: f64 = 3.0;
/// The number of requests from which a route's mean is known.
const MEAN_REQUESTS_MIN: u64 = 20;

impl ExchangeRecord {
    /// Returns the time since the request's headers arrived.
    pub(super) fn seconds(&self) -> f64 {
        time::since(self.started).as_secs_f64()
    }

    /// Adds the time from `start` until now to that of the guards and scripts.
    pub(crate) fn note_policy_time(&mut self, start: Instant) {
        self.failure.policy_seconds += time::since(start).as_secs_f64();
        self.trace_policy_time(start);
    }

    /// Shows that time only in the trace.
    pub(crate) fn trace_policy_time(&self, start: Instant) {
        if let Some(tracing) = self.tracing() {
            tracing.note_rest("policies", start);
        }
    }

    /// Adds the time from `start` until now to the wait for a connection under `maxConnections`.
    pub(crate) fn note_queue_time(&mut self, start: Instant) {
        self.failure.queue_seconds += time::since(start).as_secs_f64();
        self.note_delay("wait for a connection", start);
    }

    /// Records that a buffer has read the request's body from `start` until now.
    pub(crate) fn note_buffered_upload(&mut self, start: Instant) {
        *self.failure.buffering_seconds.get_or_insert(0.0) += time::since(start).as_secs_f32();
        self.note_delay("upload", start);
    }

    #[inline]
    pub(crate) fn has_buffered_upload(&self) -> bool {
        self.failure.buffering_seconds.is_some()
    }

    /// Reports a request that may have been queued at its endpoint behind slow clients.
    pub(super) fn note_if_queued(&self, fault: Fault<'_>, outcome: RequestOutcome) {
        let has_waited = match fault {
            Fault::Slow(side) => side == Side::Endpoint,
            Fault::ClientLeft => {
                let is_late = self.attempts > 0 && self.seconds() >= SLOW_SECONDS;
                is_late && self.upstream_seconds.is_none() && self.connection.is_body_read()
            }
            _ => outcome.status == 504 && outcome.side == Some(Side::Endpoint),
        };
        if let Some(service) = self.service.as_ref().filter(|_| has_waited) {
            self.connection
                .worker()
                .live
                .troubles()
                .note_late_response(&service.id.name);
        }
    }

    /// Records that the client has stopped waiting, if an endpoint has its whole request and has not responded.
    #[cold]
    pub(crate) fn note_abandoned(&self) -> Option<()> {
        let facts = &self.failure;
        let sent = facts
            .attempt_started
            .filter(|_| facts.attempt_status.is_none() && self.served_by().is_none())?;
        let wait = time::since(self.client_influence().complete_since(sent)?);
        // One client can have many addresses in an IPv6 network.
        let network = match self.client().to_canonical() {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits() >> 64,
        };
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let client = facts
            .consumer
            .as_ref()
            .map_or(hasher.hash_one(network), |name| hasher.hash_one(name));
        let worker = Rc::clone(self.connection.worker());
        let service = self.service.clone()?;
        let endpoint =
            worker
                .upstreams
                .note_abandoned(&service, facts.endpoint.as_ref()?, client, wait)?;
        tokio::task::spawn_local(async move {
            let table = worker.live.load();
            worker
                .upstreams
                .check_hanging(&table, &service, &endpoint)
                .await;
        });
        Some(())
    }

    /// Returns the side that has taken most of the time, if the backend's headers have come much later than
    /// the route's usually do.
    pub(super) fn slowest_side(&self) -> Option<Side> {
        let (sent, seconds) = self.failure.attempt_started.zip(self.upstream_seconds)?;
        let waited = sent.saturating_duration_since(self.started).as_secs_f64() + seconds;
        if waited < SLOW_SECONDS {
            return None;
        }
        let counters = &self.connection.worker().recorders.counters;
        let durations = counters.handle(self.labels()).duration;
        let known = durations.filter(|all| all.get_sample_count() >= MEAN_REQUESTS_MIN);
        let mean = known.map_or(0.0, |all| {
            all.get_sample_sum() / all.get_sample_count() as f64
        });
        (waited >= SLOW_FACTOR * mean).then(|| self.side_with_most_time(waited))
    }

    /// Returns the side that has taken most of the request's first `seconds`. The gateway is responsible for
    /// all time that no other side explains, such as queues and pauses between attempts.
    pub(super) fn side_with_most_time(&self, seconds: f64) -> Side {
        let facts = &self.failure;
        let ended = facts
            .setbacks
            .iter()
            .flat_map(|setbacks| &setbacks.attempts);
        let current = facts.attempt_started.and(self.upstream_seconds);
        let attempts = ended
            .filter(|attempt| !attempt.endpoint.is_empty())
            .map(|attempt| attempt.seconds)
            .chain(current)
            .sum::<f64>()
            - facts.queue_seconds;
        let upload = facts
            .upload
            .as_ref()
            .map_or(0.0, |upload| upload.time_waited().as_secs_f64());
        let buffering = f64::from(facts.buffering_seconds.unwrap_or(0.0));
        let parts = [
            (
                Side::Gateway,
                seconds - attempts - facts.policy_seconds - buffering,
            ),
            (Side::Policy, facts.policy_seconds),
            (Side::Client, upload.min(attempts) + buffering),
            (Side::Endpoint, attempts - upload),
        ];
        let longest = parts
            .into_iter()
            .max_by(|one, other| one.1.total_cmp(&other.1));
        longest.map_or(Side::Endpoint, |(side, _)| side)
    }
}
