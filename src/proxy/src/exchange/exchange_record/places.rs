//! Keeps the places of an exchange, and records its time in a service's queue and its part in an overload.

use std::sync::Arc;

use http::Response;
use raftgate_base::time;
use raftgate_model::spec::Workers;
use raftgate_observe::{CLIENT_LEFT, RequestOutcome};
use raftgate_overload::{CallerName, Place, Setback};
use raftgate_table::Service;
use raftgate_table::policy::Standing;
use raftgate_upstream::{Admission, Claims, Refused, UpstreamBody};

use super::ExchangeRecord;
use super::delays::SLOW_SECONDS;
use crate::worker::uses::Kind;

/// The guards of an exchange with a limited service or caller. They count until its response has ended.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) admission: Option<Admission>,
    pub(super) claims: Claims,
    standing: Standing,
}

impl ExchangeRecord {
    fn held(&mut self) -> &mut Held {
        self.held.get_or_insert_default()
    }

    #[inline]
    fn place(&self) -> Option<&Arc<Place>> {
        self.held.as_ref()?.claims.of_service.as_ref()
    }

    #[inline]
    pub(crate) fn has_place(&self) -> bool {
        self.place().is_some()
    }

    /// Returns true if the next attempt can use the place of the previous one, which it cannot while the backend still
    /// works on that.
    pub(crate) fn keeps_place(&mut self) -> bool {
        let is_own = self
            .place()
            .is_some_and(|place| Arc::strong_count(place) == 1);
        if !is_own {
            self.free_place();
        }
        is_own
    }

    pub(crate) fn keep_place(&mut self, place: Place) {
        self.held().claims.of_service = Some(Arc::new(place));
    }

    pub(crate) fn free_place(&mut self) {
        if let Some(held) = &mut self.held {
            held.claims.of_service = None;
        }
    }

    /// Keeps the breaker waiting for the outcome of a response that has begun.
    pub(crate) fn keep_admission(&mut self, admission: Admission) {
        self.held().admission = Some(admission);
    }

    /// Keeps the places of the policies' `concurrency` until the exchange ends.
    pub(crate) fn keep_caller_places(&mut self, places: Vec<Arc<Place>>) {
        self.held().claims.add_of_caller(places);
    }

    pub(crate) fn set_standing(&mut self, standing: Standing) {
        self.held().standing = standing;
    }

    pub(crate) fn standing(&self) -> Standing {
        self.held
            .as_ref()
            .map(|held| held.standing)
            .unwrap_or_default()
    }

    /// Returns the places that must outlast the client, because they stand for the backend's work.
    #[inline]
    pub(crate) fn claims(&self) -> Claims {
        let Some(Held { claims, .. }) = self.held.as_deref() else {
            return Claims::default();
        };
        let has_capacity = self
            .service
            .as_ref()
            .is_some_and(|service| service.spec.capacity().is_some());
        Claims {
            of_service: claims.of_service.as_ref().filter(|_| has_capacity).cloned(),
            of_caller: claims.of_caller.clone(),
        }
    }

    /// Frees the request's worker if the backend has finished, or has sent no response.
    pub(crate) fn note_forwarded(&mut self, response: Option<&Response<UpstreamBody>>) {
        let (Some(place), Some(response)) = (self.place(), response) else {
            return self.free_place();
        };
        place.note_response();
        // The time of a slow download says nothing about the backend's queue.
        let capacity = self
            .service
            .as_ref()
            .and_then(|service| service.spec.capacity());
        let is_learned = capacity.is_some_and(|capacity| {
            capacity.workers == Workers::Learned && !capacity.counts_streams
        });
        if is_learned || response.body().has_arrived() {
            place.finish();
        }
    }

    /// Frees the worker of a stream, unless the service counts streams.
    #[inline]
    pub(crate) fn note_kind(&self, kind: Kind) {
        if kind != Kind::Request
            && let Some((place, service)) = self.place().zip(self.service.as_ref())
            && service
                .spec
                .capacity()
                .is_some_and(|capacity| !capacity.counts_streams)
        {
            place.finish();
        }
    }

    /// Records that the request begins to wait for a place at `service`, because of this limit.
    #[cold]
    pub(crate) fn note_queued(&mut self, service: &Arc<Service>, limit: Refused) {
        self.close_attempt();
        self.in_flight = None;
        self.note_waiting();
        self.with_use(|entry| entry.delayed_for = Some(Arc::clone(service)));
        self.failure.setbacks().queued = Some((time::now(), limit));
    }

    /// Ends the wait for a place, and returns the limit that has caused it.
    #[cold]
    pub(crate) fn leave_queue(&mut self) -> Option<Refused> {
        let (start, limit) = self.failure.setbacks.as_mut()?.queued.take()?;
        let result = if limit == Refused::Capacity {
            "waited in the queue: overloaded"
        } else {
            "waited in the queue"
        };
        self.note_delay("wait in the service's queue", start);
        self.add_wait(start, result);
        Some(limit)
    }

    /// Returns true if the request has got no further than the queue of an overloaded service. That is the setting's
    /// purpose, so such a request does not count against a revision.
    #[inline]
    pub(super) fn is_shed(&self) -> bool {
        let queued = self
            .failure
            .setbacks
            .as_ref()
            .and_then(|setbacks| setbacks.queued);
        queued.is_some_and(|(_, limit)| limit == Refused::Capacity)
    }

    /// Records that the client or a timeout has given up on the backend.
    #[cold]
    pub(crate) fn note_given_up(&self) {
        let is_sent = self.failure.attempt_status.is_none();
        let sent = self.failure.attempt_started.filter(|_| is_sent);
        if let Some(since) = sent.and_then(|sent| self.client_influence().complete_since(sent)) {
            self.place()
                .into_iter()
                .for_each(|place| place.note_abandoned());
            self.note_setback(Setback::GivenUp, time::since(since).as_secs_f64());
        }
    }

    /// Passes a request that has failed or was slow to the watch of its service.
    #[cold]
    pub(super) fn note_pressure(&mut self, outcome: RequestOutcome, seconds: f64) {
        if self.is_shed() {
            self.note_setback(Setback::Shed, seconds);
            // The judge of revisions would count the request as missing once it no longer waits.
            self.watched = None;
            if self.error.is_none() {
                self.note_error_detail("the client left the queue of an overloaded service");
            }
        } else if outcome.status == CLIENT_LEFT {
            self.note_given_up();
        } else if self.attempts > 0 && seconds >= SLOW_SECONDS {
            let waits = self
                .failure
                .setbacks
                .as_ref()
                .map_or(0.0, |setbacks| setbacks.wait_seconds);
            self.note_setback(Setback::Slow, self.upstream_seconds.unwrap_or(0.0) + waits);
        }
        self.leave_queue();
    }

    fn note_setback(&self, setback: Setback, seconds: f64) {
        if let Some(service) = &self.service {
            let caller = self
                .failure
                .consumer
                .clone()
                .map_or_else(|| CallerName::Address(self.client()), CallerName::Consumer);
            self.connection.worker().upstreams.load(service).watch.note(
                setback,
                caller,
                seconds,
                time::now(),
            );
        }
    }
}
