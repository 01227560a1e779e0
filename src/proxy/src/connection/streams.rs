//! The parts of serving a request on a stream that HTTP/2 and HTTP/3 have in common.

use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use http::header::{DATE, TE};
use http::{HeaderMap, HeaderValue, Request, Response};
use raftgate_base::time;
use raftgate_model::header_value;
use raftgate_upstream::wire::{RateThreshold, keep_out_of_tables, remove_of_connections};
use raftgate_upstream::{ClientBody, Remainder};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Downstream, Peer, Phase, Registration};
use crate::exchange;
use crate::exchange::respond::body::ResponseBody;
use crate::worker::TICK;

/// The maximum number of concurrent streams per connection.
pub(crate) const STREAMS_MAX: u32 = 128;

/// Once this many streams on a connection have been reset before their response, new streams yield
/// first, so that an immediate reset is detected before any work starts.
const ABANDONED_MIN: u32 = 4;

/// How long a request keeps running if the client cancels it before the response starts. The delay
/// gives the backend time to accept the request.
///
/// Immediate resets on a shared backend connection affect every client that uses it (h2 closes the
/// connection after 20 such resets).
const CANCEL_DELAY: Duration = Duration::from_millis(10);
/// The longer delay that applies while cancellations are frequent. Envoy closes a connection if too
/// many requests are reset within a second of being sent. raftgate does the same, but with a
/// threshold of a tenth of a second.
const CANCEL_DELAY_MAX: Duration = Duration::from_secs(1);

/// How long a client may keep sending a request after the response before the gateway sends
/// RST_STREAM with no error. Some clients (libcurl until version 8, httpx) discard a response that
/// is still unread when the reset arrives.
pub(super) const RESET_AFTER: Duration = Duration::from_secs(2);

/// The maximum number of cancelled requests that keep running per worker. Each uses about 10 kB.
/// Any further cancelled requests are aborted immediately.
const LINGERING_MAX: usize = 1024;

thread_local! {
    static CANCELLATIONS: RateThreshold = const { RateThreshold::new(4) };
    /// One permit for each cancelled request that keeps running.
    static LINGERING: Rc<Semaphore> = Rc::new(Semaphore::new(LINGERING_MAX));
}

/// Keeps a cancelled request running for a while, and discards its result.
pub(super) async fn linger(exchanging: Pin<&mut impl Future>) {
    let lingering = LINGERING.with(Rc::clone);
    let Ok(_permit) = lingering.try_acquire() else {
        return;
    };
    let after = if CANCELLATIONS.with(RateThreshold::is_over) {
        CANCEL_DELAY_MAX
    } else {
        CANCEL_DELAY
    };
    let _ = timeout(after, exchanging).await;
}

/// Runs the exchange for one request.
///
/// If a client sends or provokes an immediate reset, the reset arrives together with the request.
/// Routing such a request and connecting to a backend would slow down other clients. On a
/// connection with many resets, this function therefore yields first so that the caller can detect
/// the reset.
#[expect(
    clippy::manual_async_fn,
    reason = "an async fn would copy the request once more"
)]
pub(super) fn run_exchange(
    stream: Rc<Downstream>,
    request: Request<ClientBody>,
) -> impl Future<Output = Response<ResponseBody>> {
    async move {
        if stream
            .parent
            .as_ref()
            .is_some_and(|connection| connection.http2.abandoned.get() >= ABANDONED_MIN)
        {
            tokio::task::yield_now().await;
        }
        let Ok(response) = exchange::serve(stream, request).await;
        response
    }
}

/// Counts a stream that started at `begun` and was cancelled before its response started. Returns true
/// if that was a rapid reset.
pub(super) fn note_cancelled(stream: &Downstream, begun: Instant) -> bool {
    let worker = stream.worker();
    worker.metrics.requests_given_up.inc();
    if let Some(connection) = &stream.parent {
        connection
            .http2
            .abandoned
            .set(connection.http2.abandoned.get().saturating_add(1));
    }
    // The worker's clock is coarse, so this means within 100 to 200 ms.
    worker.now().saturating_duration_since(begun) <= TICK
}

/// Adds the headers that every response needs, and removes those that a stream must not have.
pub(super) fn complete(headers: &mut HeaderMap) {
    clear(headers);
    headers.entry(DATE).or_insert_with(date);
}

/// Removes the headers that a response on a stream must not have.
pub(super) fn clear(headers: &mut HeaderMap) {
    remove_of_connections(headers);
    headers.remove(TE);
    keep_out_of_tables(headers);
}

/// Returns the current time as a `Date` value (RFC 9110 §6.6.1), formatted at most once per second.
fn date() -> HeaderValue {
    thread_local! {
        static WRITTEN: RefCell<(Duration, HeaderValue)> =
            const { RefCell::new((Duration::ZERO, HeaderValue::from_static(""))) };
    }
    let now = time::wall();
    let second = Duration::from_secs(now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    WRITTEN.with_borrow_mut(|(written, value)| {
        if *written != second {
            let text = httpdate::fmt_http_date(now);
            *written = second;
            *value = header_value(text).expect("a date is a valid value");
        }
        value.clone()
    })
}

/// Sends a response body while discarding any part of the request that the exchange no longer
/// reads. This is needed because some clients read the response only after sending the whole
/// request.
pub(super) async fn while_draining<F: Future>(sending: F, remainder: &mut Remainder) -> F::Output {
    let mut sending = pin!(sending);
    tokio::select! {
        biased;
        sent = &mut sending => sent,
        () = remainder.discard() => sending.await,
    }
}

/// A stream that is registered with the worker's tick. Dropping it updates the parent connection.
#[derive(Debug)]
pub(super) struct OpenStream(Registration);

impl OpenStream {
    pub(super) fn new(parent: &Rc<Downstream>) -> OpenStream {
        OpenStream::of_peer(parent, Rc::clone(&parent.peer))
    }

    /// Opens a stream for a client whose address may have changed since it connected.
    pub(super) fn of_peer(parent: &Rc<Downstream>, peer: Rc<Peer>) -> OpenStream {
        let stream = Downstream::new(peer, parent.protocol(), Some(Rc::clone(parent)));
        parent.http2.streams.set(parent.http2.streams.get() + 1);
        parent.enter(Phase::Exchange);
        OpenStream(Registration::new(&Rc::new(stream)))
    }

    pub(super) fn stream(&self) -> &Rc<Downstream> {
        &self.0.connection
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let Some(parent) = &self.stream().parent else {
            return;
        };
        parent.http2.streams.set(parent.http2.streams.get() - 1);
        if parent.http2.streams.get() == 0 {
            parent.enter(Phase::Idle);
        }
    }
}
