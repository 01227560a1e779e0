//! Runs one exchange on an HTTP/3 stream, and sends the response as fast as the client reads it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, EXPECT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use quinn::SendStream;
use raftgate_upstream::{ClientBody, GoAhead, Remainder, StreamBody};
use tokio::time::timeout;

use super::body::Frames;
use super::frames::{self, Code, DATA, HEADERS, Piece};
use super::messages::{self, Flaw, Section};
use super::reader::Reader;
use super::{Gone, Session};
use crate::connection::lingering_close::{LINGER_BYTES_MAX, LINGER_MAX};
use crate::connection::streams::{
    RESET_AFTER, clear, complete, linger, note_cancelled, run_exchange, while_draining,
};
use crate::connection::{Downstream, Phase};
use crate::exchange::respond::body::ResponseBody;
use crate::framing::HEAD_LONG;

/// The time without a packet from the client after which its response no longer delays a drain.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The number of those intervals for which a client that does not acknowledge a response keeps its task.
const DELIVERY_CHECKS_MAX: usize = 100;

/// The time for which a request without a length waits for its end or its body.
const END_TIMEOUT: Duration = Duration::from_millis(25);

/// The reason why a stream ends without a complete response.
enum Ending {
    /// The client has cancelled it, or the connection has ended.
    Gone,
    Reset(Code),
}

impl From<Gone> for Ending {
    fn from(_: Gone) -> Ending {
        Ending::Gone
    }
}

/// The sending side of a stream.
///
/// Dropping it resets the stream, unless the response is complete. quinn would end the stream instead, and
/// a truncated response would look complete.
pub(super) struct Reply {
    session: Rc<Session>,
    sending: SendStream,
    is_complete: bool,
}

impl Drop for Reply {
    fn drop(&mut self) {
        if !self.is_complete {
            // This fails if the stream is already over.
            let _ = self.sending.reset(Code::InternalError.into());
        }
    }
}

impl Reply {
    pub(super) fn new(session: &Rc<Session>, sending: SendStream) -> Reply {
        Reply {
            session: Rc::clone(session),
            sending,
            is_complete: false,
        }
    }

    fn finish(&mut self) -> Result<(), Gone> {
        self.is_complete = true;
        self.sending.finish().map_err(|_| Gone)
    }

    /// Waits until the client has acknowledged the response, or has fallen silent. The response stays in
    /// quinn's buffer in either case.
    async fn await_delivery(&self, mut stopped: Pin<&mut impl Future>) {
        let mut received = None;
        for _ in 0..DELIVERY_CHECKS_MAX {
            if timeout(DELIVERY_CHECK_INTERVAL, stopped.as_mut())
                .await
                .is_ok()
            {
                return;
            }
            let datagrams = self.session.quic.stats().udp_rx.datagrams;
            if received.replace(datagrams) == Some(datagrams) {
                return;
            }
        }
    }

    /// Resets the stream, and counts that.
    pub(super) fn reset(&mut self, code: Code) {
        let metrics = &self.session.connection.worker().metrics;
        metrics
            .streams_reset
            .with_label_values(&[code.label()])
            .inc();
        let _ = self.sending.reset(code.into());
    }

    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), Gone> {
        let bytes = chunks.iter().map(Bytes::len).sum();
        self.session.floods.borrow_mut().note_sent(1, bytes);
        self.sending
            .write_all_chunks(chunks)
            .await
            .map_err(|_| Gone)
    }

    async fn write_headers(
        &mut self,
        status: Option<StatusCode>,
        headers: &HeaderMap,
    ) -> Result<(), Gone> {
        self.write(&mut [messages::frame(status, headers)]).await
    }

    /// Sends the interim responses that the exchange has queued.
    async fn write_interim(&mut self, stream: &Downstream) -> Result<(), Gone> {
        for mut interim in stream.exchange.interim.take() {
            clear(interim.headers_mut());
            self.write_headers(Some(interim.status()), interim.headers())
                .await?;
        }
        Ok(())
    }

    /// Sends a body and its trailers. It ends early if `stopped` does.
    async fn write_body(
        &mut self,
        mut body: ResponseBody,
        mut stopped: Pin<&mut impl Future>,
    ) -> Result<(), Ending> {
        while !body.is_end_stream() {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                _ = &mut stopped => return Err(Ending::Gone),
            };
            let Some(frame) = frame else { break };
            let frame = frame.map_err(|_| Ending::Reset(Code::InternalError))?;
            if let Some(trailers) = frame.trailers_ref().filter(|it| !it.is_empty()) {
                return Ok(self.write_headers(None, trailers).await?);
            }
            if let Some(bytes) = frame.into_data().ok().filter(|it| !it.is_empty()) {
                self.session.note_sending(bytes.len());
                self.write(&mut [frames::start(DATA, bytes.len()).into(), bytes])
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns the response of an exchange, and sends its interim responses meanwhile.
    async fn await_response<F: Future>(
        &mut self,
        stream: &Downstream,
        mut exchanging: Pin<&mut F>,
        mut stopped: Pin<&mut impl Future>,
    ) -> Result<F::Output, Gone> {
        loop {
            // The stream's task is woken if another task queues one.
            let has_interim = poll_fn(|_| match stream.exchange.interim.borrow().is_empty() {
                true => Poll::Pending,
                false => Poll::Ready(()),
            });
            tokio::select! {
                biased;
                response = &mut exchanging => return Ok(response),
                () = has_interim => self.write_interim(stream).await?,
                _ = &mut stopped => return Err(Gone),
            }
        }
    }
}

/// Serves one request, until the client has received its response.
pub(super) async fn serve(stream: Rc<Downstream>, reader: Reader, mut reply: Reply) {
    stream.enter(Phase::Head);
    let mut stopped = pin!(reply.sending.stopped());
    match respond(&stream, reader, &mut reply, stopped.as_mut()).await {
        Ok(()) => {
            // The connection must not close while the response is only in quinn's buffer.
            stream.enter(Phase::Ending);
            reply.await_delivery(stopped).await;
        }
        Err(Ending::Reset(code)) => reply.reset(code),
        Err(Ending::Gone) => {}
    }
}

async fn respond(
    stream: &Rc<Downstream>,
    reader: Reader,
    reply: &mut Reply,
    mut stopped: Pin<&mut impl Future>,
) -> Result<(), Ending> {
    let begun = stream.worker().now();
    let session = Rc::clone(&reply.session);
    let received = receive(reader)
        .await
        .inspect_err(|_| session.note_rapid_reset())?;
    let Some((request, body)) = received else {
        session.note_rapid_reset();
        stream.count_refusal(HEAD_LONG.reason);
        reply
            .write_headers(Some(HEAD_LONG.status), &HeaderMap::new())
            .await?;
        return Ok(reply.finish()?);
    };
    if !body.is_end_stream() {
        session.widen_receive_window();
    }
    let is_head = request.method() == Method::HEAD;
    let is_malformed = Rc::clone(&body.is_malformed);
    let body = client_body(stream, request.headers(), body);
    let mut remainder = body.stream().map(StreamBody::remainder);
    let response = {
        let mut exchanging = pin!(run_exchange(Rc::clone(stream), request.map(|()| body)));
        let response = reply
            .await_response(stream, exchanging.as_mut(), stopped.as_mut())
            .await;
        if response.is_err() {
            if note_cancelled(stream, begun) {
                session.note_rapid_reset();
            }
            if stream.phase.get() == Phase::Exchange {
                linger(exchanging).await;
            }
        }
        response?
    };
    if is_malformed.get() {
        session.note_rapid_reset();
        return Err(Ending::Reset(Code::MessageError));
    }
    reply.write_interim(stream).await?;
    let (mut head, body) = response.into_parts();
    complete(&mut head.headers);
    if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream()) {
        head.headers
            .entry(CONTENT_LENGTH)
            .or_insert_with(|| HeaderValue::from(length));
    }
    reply
        .write_headers(Some(head.status), &head.headers)
        .await?;
    match remainder.as_mut().filter(|it| !it.is_empty()) {
        _ if is_head => drop(body),
        None => reply.write_body(body, stopped).await?,
        Some(remainder) => {
            Box::pin(while_draining(reply.write_body(body, stopped), remainder)).await?
        }
    }
    reply.finish()?;
    if let Some(mut remainder) = remainder.filter(|it| !it.is_empty()) {
        stream.enter(Phase::Ending);
        let _ = Box::pin(timeout(LINGER_MAX, discard(&mut remainder))).await;
    }
    Ok(())
}

/// Discards the rest of an upload while it keeps arriving. After STOP_SENDING, Chromium would never show the response.
async fn discard(remainder: &mut Remainder) {
    let mut total = 0;
    while total < LINGER_BYTES_MAX
        && let Ok(Some(bytes)) = timeout(RESET_AFTER, remainder.discard_frame()).await
    {
        total += bytes;
    }
}

/// Reads the headers of a request. Returns `None` if they are far too large.
async fn receive(mut reader: Reader) -> Result<Option<(Request<()>, Frames)>, Ending> {
    let session = Rc::clone(&reader.session);
    let limit = session.head_bytes_max();
    let section = match poll_fn(|cx| reader.poll_piece(cx, limit)).await? {
        Some(Piece::Whole(HEADERS, block)) => Section::of(&block, limit),
        Some(Piece::TooLong(HEADERS)) => Err(Flaw::TooLarge),
        Some(_) => Err(session.fail(Code::FrameUnexpected))?,
        None => return Err(Ending::Reset(Code::RequestIncomplete)),
    };
    let request = match section {
        Ok(section) => section.into_request(),
        Err(Flaw::Malformed) => None,
        Err(Flaw::TooLarge) => return Ok(None),
        Err(Flaw::Undecodable) => Err(session.fail(Code::DecompressionFailed))?,
    };
    let (mut request, length) = request.ok_or(Ending::Reset(Code::MessageError))?;
    session.note_received();
    let mut body = Frames::new(reader, length);
    // The end of a stream can arrive after its headers. Without waiting for it, a GET would seem to have
    // a body, and would be neither cached nor retried. Other requests may expect a response first.
    let method = request.method();
    let is_bodyless = length.map_or(method.is_safe() || method == Method::DELETE, |it| it == 0);
    let waits = is_bodyless && !request.headers().contains_key(EXPECT);
    let may_be_empty = length.is_none() && !is_bodyless;
    let mut first = poll_fn(|cx| body.poll_first(cx));
    if waits {
        first.await;
    } else if may_be_empty {
        let _ = Box::pin(timeout(END_TIMEOUT, first)).await;
    } else {
        let _ = poll_fn(|cx| Poll::Ready(Pin::new(&mut first).poll(cx))).await;
    }
    if may_be_empty && body.is_end_stream() {
        request
            .headers_mut()
            .insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    match body.is_malformed.get() {
        true => Err(Ending::Reset(Code::MessageError)),
        false => Ok(Some((request, body))),
    }
}

/// Returns the body for the exchange. If the client expects a 100 (Continue) response, it is sent when
/// the body is first read.
fn client_body(stream: &Rc<Downstream>, headers: &HeaderMap, body: Frames) -> ClientBody {
    if body.is_end_stream() {
        return ClientBody::Empty;
    }
    let go_ahead = headers.contains_key(EXPECT).then(|| {
        let stream = Rc::clone(stream);
        GoAhead::new(move || {
            let mut interim = Response::new(());
            *interim.status_mut() = StatusCode::CONTINUE;
            stream.send_interim(interim);
            stream.wake();
        })
    });
    ClientBody::Http3(StreamBody::of_frames(body, go_ahead))
}
