//! Runs one exchange on an HTTP/2 stream, and sends the response as fast as the client reads it.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, DATE, EXPECT, TE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, request};
use http_body::Body;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::super::super::exchange;
use super::super::super::worker::TICK;
use super::super::{ClientConnection, Phase};
use super::blocks::Findings;
use super::tunnel_stream::TunnelStream;
use crate::exchange::respond::body::{BodyError, ResponseBody};
use crate::upstream::{ClientBody, GoAhead, Remainder, StreamBody};
use crate::wire::{RateThreshold, Sending, keep_out_of_tables, remove_of_connections};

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
const RESET_AFTER: Duration = Duration::from_secs(2);

/// The maximum number of cancelled requests that keep running per worker. Each uses about 10 kB.
/// Any further cancelled requests are aborted immediately.
const LINGERING_MAX: usize = 1024;

thread_local! {
    static CANCELLATIONS: RateThreshold = const { RateThreshold::new(4) };
    /// One permit for each cancelled request that keeps running.
    static LINGERING: Rc<Semaphore> = Rc::new(Semaphore::new(LINGERING_MAX));
}

/// Keeps a cancelled request running for a while, and discards its result.
async fn linger(exchanging: Pin<&mut impl Future>) {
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

/// Serves one request. Returns the stream if it becomes a tunnel.
pub(super) async fn serve(
    stream: Rc<ClientConnection>,
    request: Request<RecvStream>,
    reply: SendResponse<Bytes>,
    findings: Rc<Findings>,
) -> Option<TunnelStream> {
    let reply = Rc::new(Reply {
        sender: RefCell::new(reply),
        has_begun: Cell::new(false),
    });
    let begun = stream.worker().now();
    let is_head = request.method() == Method::HEAD;
    let (head, receiving) = request.into_parts();
    // The data after CONNECT belongs to the tunnel and is not a body.
    let (body, receiving) = match head.method == Method::CONNECT {
        true => (ClientBody::Empty, Some(receiving)),
        false => (
            body_of(&head, receiving, &reply, Rc::clone(&findings)),
            None,
        ),
    };
    let remainder = match &body {
        ClientBody::Http2(body) => Some(body.remainder()),
        ClientBody::Empty | ClientBody::Http1(_) => None,
    };
    let response = {
        let mut exchanging = pin!(run_exchange(
            Rc::clone(&stream),
            Request::from_parts(head, body)
        ));
        let response = reply.unless_reset(&stream, exchanging.as_mut()).await;
        if response.is_none() {
            note_cancelled(&stream, begun, &findings);
            if stream.phase.get() == Phase::Exchange {
                linger(exchanging).await;
            }
        }
        response?
    };
    let (mut head, body) = response.into_parts();
    complete(&mut head.headers);
    let has_tunnel = stream.tunnel.borrow().is_some();
    if has_tunnel {
        let sending = reply.begin(Response::from_parts(head, ()), false)?;
        return receiving.map(|receiving| TunnelStream::new(sending, receiving));
    }
    if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream()) {
        head.headers
            .entry(CONTENT_LENGTH)
            .or_insert_with(|| HeaderValue::from(length));
    }
    let is_whole = is_head || body.is_end_stream();
    let sending = reply.begin(Response::from_parts(head, ()), is_whole)?;
    let mut remainder = remainder.filter(|remainder| !remainder.is_empty());
    let sent = match &mut remainder {
        _ if is_whole => {
            drop(body);
            Ok(())
        }
        None => Sending::new(sending, body, reason_of).await,
        Some(remainder) => {
            Box::pin(send_while_draining(
                Sending::new(sending, body, reason_of),
                remainder,
            ))
            .await
        }
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "stream ended before its response was complete");
        return None;
    }
    if let Some(mut remainder) = remainder.filter(|remainder| !remainder.is_empty()) {
        stream.enter(Phase::Ending);
        // Boxed because this path is rare. Dropping `remainder` resets the stream unless the
        // request has ended.
        let _ = Box::pin(timeout(RESET_AFTER, remainder.discard())).await;
    }
    None
}

/// Sends a response body while discarding any part of the request that the exchange no longer
/// reads. This is needed because some clients read the response only after sending the whole
/// request.
async fn send_while_draining(
    mut sending: Sending<ResponseBody>,
    remainder: &mut Remainder,
) -> Result<(), h2::Error> {
    tokio::select! {
        biased;
        sent = &mut sending => sent,
        () = remainder.discard() => sending.await,
    }
}

/// Runs the exchange for one request.
///
/// If a client sends or provokes an immediate reset, the reset arrives together with the request.
/// Routing such a request and connecting to a backend would slow down other clients. On a
/// connection with many resets, this function therefore yields first so that the caller can detect
/// the reset.
async fn run_exchange(
    stream: Rc<ClientConnection>,
    request: Request<ClientBody>,
) -> Response<ResponseBody> {
    if stream
        .parent
        .as_ref()
        .is_some_and(|connection| connection.abandoned.get() >= ABANDONED_MIN)
    {
        tokio::task::yield_now().await;
    }
    let Ok(response) = exchange::serve(stream, request).await;
    response
}

/// Counts a stream that started at `begun` and was cancelled before its response started.
fn note_cancelled(stream: &ClientConnection, begun: Instant, findings: &Findings) {
    let worker = stream.worker();
    worker.metrics.requests_given_up.inc();
    if let Some(connection) = &stream.parent {
        connection
            .abandoned
            .set(connection.abandoned.get().saturating_add(1));
    }
    // The worker's clock is coarse, so this means within 100 to 200 ms.
    if worker.now().saturating_duration_since(begun) <= TICK {
        findings.note_cancelled();
    }
}

/// Returns the body of a request. If the client expects a 100 (Continue) response, it is sent when
/// the body is first read.
fn body_of(
    head: &request::Parts,
    receiving: RecvStream,
    reply: &Rc<Reply>,
    findings: Rc<Findings>,
) -> ClientBody {
    if receiving.is_end_stream() {
        return ClientBody::Empty;
    }
    let reply = head.headers.contains_key(EXPECT).then(|| Rc::clone(reply));
    let go_ahead = reply.map(|reply| GoAhead::new(move || reply.go_ahead()));
    let stream = receiving.stream_id().as_u32();
    let are_malformed = Box::new(move || findings.take_trailers(stream));
    ClientBody::Http2(StreamBody::new(
        receiving,
        &head.headers,
        go_ahead,
        are_malformed,
    ))
}

/// Adds the headers that every response needs, and removes those that HTTP/2 forbids.
fn complete(headers: &mut HeaderMap) {
    clear(headers);
    headers.entry(DATE).or_insert_with(date);
}

/// Removes the headers that HTTP/2 forbids in a response.
fn clear(headers: &mut HeaderMap) {
    remove_of_connections(headers);
    headers.remove(TE);
    keep_out_of_tables(headers);
}

/// Returns the current time as a `Date` value (RFC 9110 §6.6.1), formatted at most once per second.
fn date() -> HeaderValue {
    thread_local! {
        static WRITTEN: RefCell<(Duration, HeaderValue)> = const { RefCell::new((Duration::ZERO, HeaderValue::from_static(""))) };
    }
    let now = SystemTime::now();
    let second = Duration::from_secs(now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    WRITTEN.with_borrow_mut(|(written, value)| {
        if *written != second {
            let text = httpdate::fmt_http_date(now);
            *written = second;
            *value = HeaderValue::try_from(text).expect("a date is a valid value");
        }
        value.clone()
    })
}

/// The sending side of a stream, used until the response headers are sent.
#[derive(Debug)]
struct Reply {
    sender: RefCell<SendResponse<Bytes>>,
    has_begun: Cell<bool>,
}

impl Reply {
    /// Returns the output of `future`, or `None` if the client resets the stream. Sends the interim
    /// responses that the future queues.
    async fn unless_reset<F: Future>(
        &self,
        stream: &ClientConnection,
        mut future: Pin<&mut F>,
    ) -> Option<F::Output> {
        poll_fn(|cx| {
            let polled = future.as_mut().poll(cx);
            for mut interim in stream.interim.take() {
                clear(interim.headers_mut());
                self.send_interim(interim);
            }
            match polled {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending => self.sender.borrow_mut().poll_reset(cx).map(|_| None),
            }
        })
        .await
    }

    /// Sends 100 (Continue), unless the final response has started.
    fn go_ahead(&self) {
        if self.has_begun.get() {
            return;
        }
        let mut head = Response::new(());
        *head.status_mut() = StatusCode::CONTINUE;
        self.send_interim(head);
    }

    fn send_interim(&self, head: Response<()>) {
        if let Err(error) = self.sender.borrow_mut().send_informational(head) {
            tracing::debug!(%error, "could not send an interim response");
        }
    }

    /// Sends the response headers. Returns `None` if the stream is closed.
    fn begin(&self, head: Response<()>, is_whole: bool) -> Option<SendStream<Bytes>> {
        self.has_begun.set(true);
        let mut sender = self.sender.borrow_mut();
        match sender.send_response(head, is_whole) {
            Ok(sending) => Some(sending),
            Err(error) => {
                tracing::debug!(%error, "could not send the response headers");
                sender.send_reset(Reason::INTERNAL_ERROR);
                None
            }
        }
    }
}

/// Returns the reset code for a truncated body, preferring the backend's HTTP/2 error code if there
/// is one. `NO_ERROR` is not forwarded, because it would make the body look complete.
fn reason_of(error: &BodyError) -> Reason {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            return error
                .reason()
                .filter(|reason| *reason != Reason::NO_ERROR)
                .unwrap_or(Reason::INTERNAL_ERROR);
        }
        cause = error.source();
    }
    Reason::INTERNAL_ERROR
}
