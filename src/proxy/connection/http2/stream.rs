//! One exchange over a stream of HTTP/2: the request handed to the exchange, and its answer sent as fast as the client takes it.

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
use crate::proxy::exchange::body::{BodyError, ResponseBody};
use crate::upstream::{ClientBody, GoAhead, Remainder, StreamBody};
use crate::wire::{RateThreshold, Sending, keep_out_of_tables, remove_of_connections};

/// From so many streams of a connection on that were reset before their answer began, the next are not begun before it is known that they
/// stand.
const ABANDONED_MIN: u32 = 4;

/// How long a request still goes on that its client gives up before the answer begins: its backend has taken it up by then. Over a connection that
/// many clients share, those that are taken back at once count against all of them (h2 ends a connection over 20).
const GIVEN_UP_AFTER: Duration = Duration::from_millis(10);
/// The same where that happens often: others end a connection over requests that are taken back within a second (Envoy), or a tenth of it
/// (another raftgate).
const GIVEN_UP_AFTER_MAX: Duration = Duration::from_secs(1);

/// How long a client may go on to send a request that is answered, before it is told that nobody reads it (RST_STREAM without an error). Not all
/// clients have read the answer by then that came before, and some forget it (libcurl until 8, httpx).
const RESET_AFTER: Duration = Duration::from_secs(2);

/// Requests of a worker that go on after they were given up, some 10 kB each. More are taken back at once.
const LINGERING_MAX: usize = 1024;

thread_local! {
    static GIVEN_UP: RateThreshold = const { RateThreshold::new(4) };
    /// One permit each.
    static LINGERING: Rc<Semaphore> = Rc::new(Semaphore::new(LINGERING_MAX));
}

/// Lets a request that was given up go on for a while. What it comes to is nobody's concern any more.
async fn linger(answering: Pin<&mut impl Future>) {
    let lingering = LINGERING.with(Rc::clone);
    let Ok(_permit) = lingering.try_acquire() else {
        return;
    };
    let after = if GIVEN_UP.with(RateThreshold::is_over) {
        GIVEN_UP_AFTER_MAX
    } else {
        GIVEN_UP_AFTER
    };
    let _ = timeout(after, answering).await;
}

/// Answers one request. Gives the stream where it becomes a tunnel.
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
    // What follows CONNECT is no body.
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
    let answered = {
        let mut answering = pin!(answer(Rc::clone(&stream), Request::from_parts(head, body)));
        let answered = reply.unless_reset(&stream, answering.as_mut()).await;
        if answered.is_none() {
            note_given_up(&stream, begun, &findings);
            if stream.phase.get() == Phase::Exchange {
                linger(answering).await;
            }
        }
        answered?
    };
    let (mut head, body) = answered.into_parts();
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
            Box::pin(send_beside(
                Sending::new(sending, body, reason_of),
                remainder,
            ))
            .await
        }
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "stream ended before its answer");
        return None;
    }
    if let Some(mut remainder) = remainder.filter(|remainder| !remainder.is_empty()) {
        stream.enter(Phase::Ending);
        // Boxed: rare, and no part of every request. The stream is reset once it is dropped, unless it came to its end.
        let _ = Box::pin(timeout(RESET_AFTER, remainder.discard())).await;
    }
    None
}

/// Sends the body of an answer. What is left of the request is read beside it once nobody else does: its client may take nothing of the answer before all of
/// it is out.
async fn send_beside(
    mut sending: Sending<ResponseBody>,
    remainder: &mut Remainder,
) -> Result<(), h2::Error> {
    tokio::select! {
        biased;
        sent = &mut sending => sent,
        () = remainder.discard() => sending.await,
    }
}

/// Answers one request. What a client asks and resets at once, or makes the gateway reset, arrives as one: to look at it and to connect to a
/// backend for it would cost the others dearly. A reset is seen once the answer is waited for.
async fn answer(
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
    let Ok(answered) = exchange::serve(stream, request).await;
    answered
}

/// Counts a stream, begun at `begun`, that is given up before its answer begins.
fn note_given_up(stream: &ClientConnection, begun: Instant, findings: &Findings) {
    let worker = stream.worker();
    worker.metrics.requests_given_up.inc();
    if let Some(connection) = &stream.parent {
        connection
            .abandoned
            .set(connection.abandoned.get().saturating_add(1));
    }
    // By the worker's clock: within a tenth of a second or two.
    if worker.now().saturating_duration_since(begun) <= TICK {
        findings.note_given_up();
    }
}

/// The body of a request. Where the client waits to be asked for it, it is once somebody reads.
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

/// The fields that each answer has, and those that none may have.
fn complete(headers: &mut HeaderMap) {
    clear(headers);
    headers.entry(DATE).or_insert_with(date);
}

/// Removes the fields that none may have.
fn clear(headers: &mut HeaderMap) {
    remove_of_connections(headers);
    headers.remove(TE);
    keep_out_of_tables(headers);
}

/// The time, as it is written (RFC 9110 6.6.1). Written once a second at most.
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

/// The answering side of a stream, until its head is out.
#[derive(Debug)]
struct Reply {
    sender: RefCell<SendResponse<Bytes>>,
    has_begun: Cell<bool>,
}

impl Reply {
    /// `future`'s output, or `None` once the client reset the stream. The interim answers that come of it are sent.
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

    /// Asks for the body, unless the answer is out already.
    fn go_ahead(&self) {
        if self.has_begun.get() {
            return;
        }
        let mut head = Response::new(());
        *head.status_mut() = StatusCode::CONTINUE;
        self.send_interim(head);
    }

    /// Sends an interim answer.
    fn send_interim(&self, head: Response<()>) {
        if let Err(error) = self.sender.borrow_mut().send_informational(head) {
            tracing::debug!(%error, "an interim answer was not sent");
        }
    }

    /// Sends the head. `None`: the stream is gone.
    fn begin(&self, head: Response<()>, is_whole: bool) -> Option<SendStream<Bytes>> {
        self.has_begun.set(true);
        let mut sender = self.sender.borrow_mut();
        match sender.send_response(head, is_whole) {
            Ok(sending) => Some(sending),
            Err(error) => {
                tracing::debug!(%error, "an answer's head was not sent");
                sender.send_reset(Reason::INTERNAL_ERROR);
                None
            }
        }
    }
}

/// What the client is told of a body that broke off: a backend's own reason, if it gave one over HTTP/2. That a backend closes without an error
/// is none: it would make what came look whole.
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
