//! Finds the requests that are open only because their client is slow, and ends those that keep others waiting.
//!
//! A client that stops reading or uploading would otherwise keep its place at a service with `capacity` until its
//! idle timeout, so a few such connections could take the whole service.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use raftgate_model::Name;
use raftgate_table::Snapshot;
use raftgate_table::troubles::Event;

use super::Worker;
use crate::connection::revocation::Cause;

/// The age from which a request's client can count as slow.
const AGE_MIN: Duration = Duration::from_secs(1);
/// The time in which a client must move [`BYTES_MIN`], while other requests wait for its place.
const WINDOW: Duration = Duration::from_secs(2);
const BYTES_MIN: u64 = 16 * 1024;

/// The start of each watched request's window and its bytes at that time, by the request's key and start.
#[derive(Debug, Default)]
pub(super) struct Windows(RefCell<HashMap<(usize, Instant), (Instant, u64)>>);

impl Worker {
    /// Checks the requests that wait for their client. Call it once a second.
    pub(super) fn check_slow_clients(&self, table: &Snapshot) {
        let now = self.now();
        let former = self.slow_clients.0.take();
        let mut contended = HashMap::new();
        let mut reported = HashSet::new();
        for (key, started, connection, place) in self.uses.awaiting_clients() {
            if now >= started + AGE_MIN
                && reported.insert(place.service.clone())
                && let Ok(name) = Name::new(&place.service)
            {
                self.live
                    .troubles()
                    .note(Event::SlowClient, &name, String::new());
            }
            let is_contended = || self.is_contended(table, &place.service) == Some(true);
            if !*contended
                .entry(place.service.clone())
                .or_insert_with(is_contended)
            {
                continue;
            }
            let bytes = connection.body_bytes();
            let window = former
                .get(&(key, started))
                .filter(|(_, before)| bytes < before + BYTES_MIN);
            let window = window.copied().unwrap_or((now, bytes));
            if now >= window.0 + WINDOW {
                self.metrics.slow_clients.inc();
                connection.end_exchange_for(Cause::Slow);
            } else {
                self.slow_clients
                    .0
                    .borrow_mut()
                    .insert((key, started), window);
            }
        }
    }

    /// Returns true if requests on any node wait for a service's capacity, or `None` if it has none.
    fn is_contended(&self, table: &Snapshot, service: &str) -> Option<bool> {
        let service = table.service(&Name::in_effect(service).ok()?)?;
        service.spec.capacity()?;
        Some(
            self.upstreams
                .load(service)
                .known_pool()?
                .has_waiting_anywhere(),
        )
    }
}
