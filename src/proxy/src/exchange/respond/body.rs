//! The response body sent to a client. It is streamed, counted, and limited by the exchange's
//! deadline.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http_body::{Body, Frame, SizeHint};
use raftgate_model::spec::ContentCoding;
use raftgate_observe::Side;
use raftgate_upstream::wire::Trailers;
use raftgate_upstream::{ExchangeError, Payer, UpstreamBody};
use thiserror::Error;
use tokio::time::{Instant, Sleep, sleep_until};

use super::compressed_body::CompressedBody;
use super::streamed::{SharedTransform, Streamed};
use crate::cache::fill::FillingBody;
use crate::connection::revocation::Cause;
use crate::exchange::buffer::response::BufferedBody;
use crate::exchange::exchange_record::ExchangeRecord;
use crate::exchange::exchange_record::ending::{Awaited, INCOMPLETE};
use crate::exchange::grpc_web::WebCall;
use crate::files::body::FileBody;
use crate::message::grpc;
use crate::message::header_set::HeaderSet;
use crate::message::headers::remove_hop_by_hop;

/// The number of response bytes after which a connection yields to the worker's other tasks.
///
/// Without yielding, a fast backend and a fast client could monopolise a worker while transferring
/// megabytes, and thousands of large responses could delay other requests for seconds. A smaller
/// value makes large responses more expensive.
const TURN_BYTES: usize = 512 * 1024;

/// The reason why a response body ended early. Over HTTP/1.1 the only way to report it is to close
/// the client's connection.
#[derive(Debug, Error)]
pub(crate) enum BodyError {
    /// The backend aborted the body.
    #[error("the response body was truncated")]
    Broken(#[source] ExchangeError),
    /// A file became shorter, or its disk failed.
    #[error("the file could not be read")]
    File(#[source] std::io::Error),
    /// Compression failed.
    #[error("the response could not be compressed")]
    Compression(#[source] std::io::Error),
    /// One of the rule's timeouts expired.
    #[error("the response did not end in time")]
    Deadline,
    /// The gateway has ended the exchange.
    #[error("{}", .0.text())]
    Ended(Cause),
}

/// A response body. Dropping it ends the exchange.
#[derive(Debug)]
pub(crate) struct ResponseBody {
    source: BodyKind,
    trailers: Trailers,
    deadline: Option<Pin<Box<Sleep>>>,
    turn: Turn,
    web_call: Option<WebCall>,
    /// The record of the exchange, or `None` if the exchange continues as a tunnel.
    record: Option<Box<ExchangeRecord>>,
}

#[derive(Debug)]
enum BodyKind {
    Nothing,
    Whole(Bytes),
    Streamed(Streamed),
    Compressed(Box<CompressedBody>),
    Failed(BodyError),
}

/// The number of bytes sent since the task last yielded.
#[derive(Debug)]
struct Turn(usize);

impl Turn {
    /// Yields once if the byte limit for this turn has been reached.
    fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.0 < TURN_BYTES {
            return Poll::Ready(());
        }
        self.0 = 0;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl ResponseBody {
    /// Creates a body that the gateway generated itself.
    pub(crate) fn whole(bytes: Bytes, record: Box<ExchangeRecord>) -> ResponseBody {
        let source = if bytes.is_empty() {
            BodyKind::Nothing
        } else {
            BodyKind::Whole(bytes)
        };
        ResponseBody {
            source,
            trailers: Trailers::OfHead,
            deadline: None,
            turn: Turn(0),
            web_call: None,
            record: Some(record),
        }
    }

    /// Creates the empty body of a response that starts a tunnel.
    pub(crate) fn none() -> ResponseBody {
        ResponseBody {
            source: BodyKind::Nothing,
            trailers: Trailers::OfHead,
            deadline: None,
            turn: Turn(0),
            web_call: None,
            record: None,
        }
    }

    /// Creates a body that streams from a backend. The backend connection is reused if the body is
    /// read to its end, and closed otherwise.
    pub(crate) fn backend(
        body: UpstreamBody,
        trailers: Trailers,
        deadline: Option<Instant>,
        record: Box<ExchangeRecord>,
    ) -> ResponseBody {
        if body.is_end_stream() {
            return ResponseBody {
                source: BodyKind::Nothing,
                trailers,
                deadline: None,
                turn: Turn(0),
                web_call: None,
                record: Some(record),
            };
        }
        let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
        ResponseBody {
            source: BodyKind::Streamed(Streamed::Backend(body)),
            trailers,
            deadline,
            turn: Turn(0),
            web_call: None,
            record: Some(record),
        }
    }

    /// Creates a body that streams from a file.
    pub(crate) fn file(body: FileBody, record: Box<ExchangeRecord>) -> ResponseBody {
        let mut whole = ResponseBody::whole(Bytes::new(), record);
        if !body.is_end_stream() {
            whole.source = BodyKind::Streamed(Streamed::File(body));
        }
        whole
    }

    /// Creates a body that streams while the cache stores it.
    pub(crate) fn filling(
        body: Box<FillingBody>,
        deadline: Option<Instant>,
        record: Box<ExchangeRecord>,
    ) -> ResponseBody {
        let mut whole = ResponseBody::whole(Bytes::new(), record);
        if !body.is_end_stream() {
            whole.source = BodyKind::Streamed(Streamed::Filling(body));
            whole.deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
        }
        whole
    }

    #[cold]
    pub(crate) fn transform(&mut self, step: SharedTransform) {
        self.source = match std::mem::replace(&mut self.source, BodyKind::Nothing) {
            BodyKind::Whole(bytes) => step.borrow_mut().pass(bytes, true).map_or_else(
                |error| BodyKind::Failed(BodyError::Compression(error)),
                BodyKind::Whole,
            ),
            BodyKind::Streamed(body) => {
                BodyKind::Streamed(Streamed::Transformed(Box::new(body), step))
            }
            other => other,
        };
    }

    /// Lets a task read the backend's body ahead of the client.
    #[cold]
    fn read_ahead(&mut self) {
        let Some(record) = &mut self.record else {
            return;
        };
        let Some(service) = record.service() else {
            return;
        };
        let service = service.id.name.clone();
        let guard = record.take_endpoint_guard();
        let account = Payer::of_client(&guard.worker().budgets, record.client());
        let owners = (service, account);
        self.source = match std::mem::replace(&mut self.source, BodyKind::Nothing) {
            BodyKind::Streamed(Streamed::Backend(body)) if body.has_arrived() => {
                BodyKind::Streamed(Streamed::Backend(body))
            }
            BodyKind::Streamed(source @ (Streamed::Backend(_) | Streamed::Filling(_))) => {
                let deadline = self.deadline.take().map(|timer| timer.deadline());
                let body = BufferedBody::start(source, deadline, owners, guard);
                BodyKind::Streamed(Streamed::ReadAhead(Box::new(body)))
            }
            other => other,
        };
    }

    /// Adds the steps between the source and the client: the buffer, the count of tokens, and the compression
    /// with `coding`.
    pub(crate) fn completed(mut self, coding: Option<ContentCoding>) -> ResponseBody {
        if self
            .record
            .as_ref()
            .is_some_and(|record| record.buffers_response)
        {
            self.read_ahead();
        }
        if let Some(reader) = self
            .record
            .as_ref()
            .and_then(|record| record.bill.as_ref()?.reader.clone())
        {
            self.transform(reader);
        }
        let Some(coding) = coding else { return self };
        if let BodyKind::Whole(bytes) = self.source {
            self.source = BodyKind::Streamed(Streamed::Buffered(bytes));
        }
        self.source = match self.source {
            BodyKind::Streamed(body) => match CompressedBody::new(body, coding) {
                Ok(body) => BodyKind::Compressed(Box::new(body)),
                Err(error) => BodyKind::Failed(BodyError::Compression(error)),
            },
            other => other,
        };
        self
    }

    /// Sends the messages and the trailers as gRPC-Web.
    pub(crate) fn encode_for(&mut self, call: WebCall) {
        if let BodyKind::Whole(bytes) = &self.source {
            self.source = BodyKind::Streamed(Streamed::Buffered(bytes.clone()));
        }
        self.web_call = Some(call);
        self.trailers = Trailers::OfGrpc;
    }

    #[inline]
    fn encoded(&self, frame: Frame<Bytes>) -> Frame<Bytes> {
        match self.web_call {
            Some(call) => call.encode(frame),
            None => frame,
        }
    }

    #[inline]
    fn end(&mut self) {
        self.source = BodyKind::Nothing;
        if let Some(record) = &mut self.record {
            record.note_body_end();
        }
    }

    fn add_bytes(&mut self, bytes: usize) {
        if let Some(record) = &mut self.record {
            record.add_bytes(bytes);
        }
    }

    /// Fails the body with `error` on the next poll. The delay allows the headers and earlier data
    /// to be sent first, because an error closes the connection or stream immediately.
    ///
    /// A gRPC call that the gateway ends instead ends with trailers that carry its status, if trailers can
    /// be sent.
    fn fail(
        &mut self,
        error: BodyError,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(record) = &mut self.record {
            note_failure(record, &error);
        }
        // A body with a declared length would still be incomplete, so it cannot end in order.
        let is_open = self.size_hint().exact().is_none();
        let is_drained = matches!(error, BodyError::Ended(Cause::Drained));
        let trailers = match error {
            _ if !is_open || !matches!(self.trailers, Trailers::OfGrpc) => None,
            BodyError::Deadline => Some(grpc::late()),
            BodyError::Ended(cause @ Cause::Revoked) => Some(grpc::unauthenticated(cause.text())),
            BodyError::Ended(cause @ Cause::Blocked) => Some(grpc::permission_denied(cause.text())),
            BodyError::Ended(cause) => Some(grpc::unavailable(cause.text())),
            _ => None,
        };
        if trailers.is_some() || (is_open && is_drained) {
            self.source = BodyKind::Nothing;
            if let Some((record, trailers)) = self
                .record
                .as_mut()
                .zip(trailers.as_ref())
                .filter(|_| !is_drained)
            {
                record.note_grpc_status(trailers);
            }
            return Poll::Ready(
                trailers.map(|trailers| Ok(self.encoded(Frame::trailers(trailers)))),
            );
        }
        self.source = BodyKind::Failed(error);
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Records why a body has ended early.
fn note_failure(record: &mut ExchangeRecord, error: &BodyError) {
    let (kind, detail) = match error {
        BodyError::Ended(cause) => return record.note_ended_for(*cause),
        BodyError::Broken(source) => {
            record.note_cut_off(INCOMPLETE, 502, Side::Endpoint);
            if source.is_malformed() {
                record.log_bad_response(&source.detail());
            }
            (INCOMPLETE, source.detail().to_string())
        }
        BodyError::File(_) | BodyError::Compression(_) => {
            record.note_cut_off("proxy_internal_error", 500, Side::Gateway);
            ("proxy_internal_error", error.to_string())
        }
        BodyError::Deadline => {
            record.note_late_body("http_response_timeout");
            ("http_response_timeout", error.to_string())
        }
    };
    record.count_error(kind);
    record.note_error_detail(&detail);
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        match &mut this.source {
            BodyKind::Streamed(_) | BodyKind::Compressed(_) => {}
            BodyKind::Nothing => return Poll::Ready(None),
            BodyKind::Whole(bytes) => {
                let bytes = std::mem::take(bytes);
                this.source = BodyKind::Nothing;
                this.add_bytes(bytes.len());
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            BodyKind::Failed(_) => {
                let BodyKind::Failed(error) =
                    std::mem::replace(&mut this.source, BodyKind::Nothing)
                else {
                    return Poll::Ready(None);
                };
                return Poll::Ready(Some(Err(error)));
            }
        }
        ready!(this.turn.poll(cx));
        if let Some(cause) = this.record.as_ref().and_then(|record| record.must_end()) {
            return this.fail(BodyError::Ended(cause), cx);
        }
        let polled = match &mut this.source {
            // Only a body that no further step reads may consist of placeholders.
            BodyKind::Streamed(body)
                if this.web_call.is_none()
                    && let Some(record) = &this.record =>
            {
                body.poll_for(record, cx)
            }
            BodyKind::Streamed(body) => body.poll_frame(cx),
            BodyKind::Compressed(body) => Pin::new(body).poll_frame(cx),
            BodyKind::Nothing | BodyKind::Whole(_) | BodyKind::Failed(_) => Poll::Ready(None),
        };
        if let Some(record) = &mut this.record {
            record.note_awaited(Awaited::Nobody);
        }
        match polled {
            Poll::Ready(None) => {
                this.end();
                Poll::Ready(None)
            }
            Poll::Ready(Some(Err(error))) => this.fail(error, cx),
            Poll::Ready(Some(Ok(mut frame))) => {
                let is_last = match &this.source {
                    BodyKind::Streamed(body) => body.is_end_stream(),
                    BodyKind::Compressed(body) => body.is_end_stream(),
                    BodyKind::Nothing | BodyKind::Whole(_) | BodyKind::Failed(_) => true,
                };
                let bytes = frame.data_ref().map_or(0, Buf::remaining);
                this.turn.0 += bytes;
                this.add_bytes(bytes);
                if let Some(trailers) = frame.trailers_mut() {
                    if let Some(record) = &mut this.record {
                        record.note_trailers(trailers);
                    }
                    let present = HeaderSet::of(trailers);
                    remove_hop_by_hop(trailers, present);
                    this.trailers.retain(trailers);
                    if trailers.is_empty() {
                        // Empty trailers are equivalent to the end of the body.
                        this.source = BodyKind::Nothing;
                        return Poll::Ready(None);
                    }
                }
                if is_last {
                    this.end();
                } else if frame.is_data()
                    // The end of a body with a length is not polled.
                    && this.size_hint().exact() != Some(0)
                    && let Some(record) = &mut this.record
                {
                    record.note_partial_body();
                }
                Poll::Ready(Some(Ok(this.encoded(frame))))
            }
            Poll::Pending => {
                this.turn = Turn(0);
                if let Some(record) = &mut this.record {
                    record.note_awaiting();
                }
                let is_over = this
                    .deadline
                    .as_mut()
                    .is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready());
                if is_over {
                    this.fail(BodyError::Deadline, cx)
                } else {
                    Poll::Pending
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.source, BodyKind::Nothing)
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            BodyKind::Nothing => SizeHint::with_exact(0),
            BodyKind::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            BodyKind::Streamed(body) if self.web_call.is_none() => body.size_hint(),
            BodyKind::Streamed(_) | BodyKind::Compressed(_) | BodyKind::Failed(_) => {
                SizeHint::default()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_turn_yields_once_at_its_byte_limit() {
        let woken = Arc::new(Count::default());
        let waker = Waker::from(Arc::clone(&woken));
        let cx = Context::from_waker(&waker);
        let mut turn = Turn(0);
        for turns in 0..3 {
            for _ in 0..TURN_BYTES / 1024 {
                assert_eq!(turn.poll(&cx), Poll::Ready(()));
                turn.0 += 1024;
            }
            assert_eq!(woken.0.load(Ordering::Relaxed), turns);
            assert_eq!(turn.poll(&cx), Poll::Pending);
            assert_eq!(woken.0.load(Ordering::Relaxed), turns + 1);
        }
    }
}
