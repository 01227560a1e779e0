//! Keeps a request's places after its client has left, for as long as the backend works on it.
//!
//! Closing the connection does not stop a backend such as gunicorn, so its worker is not free yet. The gateway closes
//! only its sending side, which a backend that can cancel work still notices, and waits for any reaction.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raftgate_overload::Place;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::Endpoint;
use crate::InFlight;
use crate::http1::Http1;

/// The time after which the backend no longer counts as working on a request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The places of one request.
#[derive(Debug, Clone, Default)]
pub struct Claims {
    /// The place at the service.
    pub of_service: Option<Arc<Place>>,
    /// The places of the policies' `concurrency`.
    pub of_caller: Option<Arc<Vec<Arc<Place>>>>,
}

impl Claims {
    /// Returns true if the request has no place.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.of_service.is_none() && self.of_caller.is_none()
    }

    /// Adds places of the policies' `concurrency`.
    pub fn add_of_caller(&mut self, places: Vec<Arc<Place>>) {
        if !places.is_empty() {
            Arc::make_mut(self.of_caller.get_or_insert_default()).extend(places);
        }
    }
}

/// A connection that awaits a response. If it is dropped meanwhile, it lingers with its claims.
#[derive(Debug)]
pub(super) struct Awaiting {
    pub(super) connection: Option<Box<Http1>>,
    pub(super) claims: Option<(Claims, Rc<Endpoint>)>,
}

impl Drop for Awaiting {
    #[inline]
    fn drop(&mut self) {
        if self.claims.is_some() && self.connection.is_some() {
            self.linger();
        }
    }
}

impl Awaiting {
    /// Returns the connection, which is present until [`Awaiting::end`].
    #[inline]
    pub(super) fn connection(&mut self) -> &mut Http1 {
        self.connection
            .as_mut()
            .expect("only `end` and `drop` take the connection")
    }

    /// Returns the connection after its response or failure.
    #[inline]
    pub(super) fn end(mut self) -> Box<Http1> {
        self.connection
            .take()
            .expect("only `end` and `drop` take the connection")
    }

    #[cold]
    fn linger(&mut self) -> Option<()> {
        // An incomplete request waits in the backend's queue too, until a worker finds its end.
        let mut connection = self
            .connection
            .take()
            .filter(|connection| !connection.is_unsent())?;
        let (claims, endpoint) = self.claims.take()?;
        let in_flight = InFlight::new(&endpoint);
        spawn_local(async move {
            let has_responded = timeout(TIMEOUT, connection.half_close()).await == Ok(true);
            claims
                .of_service
                .iter()
                .filter(|_| has_responded)
                .for_each(|place| place.note_response());
            drop((in_flight, claims));
        });
        Some(())
    }
}
