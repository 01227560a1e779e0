//! Decides when an endpoint that clients have given up on is checked. The clients cannot eject it themselves.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::EndpointHealth;

/// The number of different clients that must give up.
const CLIENTS_MIN: usize = 3;
/// The shortest wait that counts, and its ratio to the endpoint's recent mean.
const WAIT_MIN: Duration = Duration::from_secs(2);
const WAIT_FACTOR: u64 = 4;

/// The clients that have given up since the endpoint's last response.
#[derive(Debug, Default)]
pub(super) struct Abandoned {
    /// The endpoint's number of responses when the first of them gave up.
    responses: u64,
    clients: Vec<u64>,
    is_being_checked: bool,
}

impl EndpointHealth {
    /// Returns a number that changes with each response.
    fn response_count(&self) -> u64 {
        self.responses.load(Relaxed)
    }

    /// Records that a client has left after a `wait` for the headers. Returns true if the caller must check the
    /// endpoint, and then call [`Self::end_check`].
    pub(crate) fn note_abandoned(&self, client: u64, wait: Duration, now: Instant) -> bool {
        let recent = self.recent(now);
        let mean = recent.response_micros / recent.responses.max(1);
        if wait < WAIT_MIN.max(Duration::from_micros(mean.saturating_mul(WAIT_FACTOR)))
            || self.is_excluded()
        {
            return false;
        }
        let abandoned = &mut self.lock().abandoned;
        if abandoned.is_being_checked {
            return false;
        }
        if std::mem::replace(&mut abandoned.responses, self.response_count()) != abandoned.responses
        {
            abandoned.clients.clear();
        }
        if !abandoned.clients.contains(&client) {
            abandoned.clients.push(client);
        }
        abandoned.is_being_checked = abandoned.clients.len() >= CLIENTS_MIN;
        abandoned.is_being_checked
    }

    /// Forgets the clients. Returns true if the endpoint has sent no response during the check either.
    pub(crate) fn end_check(&self) -> bool {
        std::mem::take(&mut self.lock().abandoned).responses == self.response_count()
    }
}
