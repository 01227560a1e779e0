//! The write side of a connection, which sends the request headers and then the body piece by
//! piece.
//!
//! If the first piece of the body is ready, it is sent with the headers in one system call. If not,
//! the task yields once, because the server starts reading a client's body only when the body is
//! polled, and the first piece is usually available after the yield. Small pieces are copied into
//! one buffer. A large piece is sent without copying, and must be fully written before the next
//! piece is polled.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, Method, Request};
use http_body::{Body, Frame};
use tokio::io::AsyncWrite;

use super::super::body::{BodyError, RequestBody};
use super::error::Http1Error;
use super::head;
use super::wire::Wire;
use crate::wire::announced;

/// Pieces up to this size are copied into one buffer, which is cheaper than a vectored write.
const GATHERED_BYTES_MAX: usize = 2 * 1024;

/// The maximum buffer capacity that a connection keeps between requests, to avoid a per-request
/// allocation.
const KEPT_BYTES_MAX: usize = 1024;

/// The framing of a request body.
#[derive(Debug)]
pub(super) enum Form {
    /// No body.
    Nothing,
    /// A body with `Content-Length`, and the number of bytes left.
    Length(u64),
    /// A chunked body, and the names of the trailers that may follow it.
    Chunks(Vec<HeaderName>),
}

/// The progress of sending a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The headers have not been encoded yet.
    Head,
    /// The headers are buffered or sent, and the body follows.
    Body,
    /// The whole request is buffered or sent.
    Last,
    /// The whole request is sent.
    Done,
}

/// The write side of a connection.
#[derive(Debug)]
pub(super) struct Outgoing {
    stage: Stage,
    /// The request without its body. It is kept until the response starts, because it may have to
    /// be sent to another endpoint.
    request: Option<Box<Request<RequestBody>>>,
    /// True if any byte of the request may have been sent.
    is_exposed: bool,
    body: RequestBody,
    form: Form,
    /// The bytes to send first, of which `sent` are already written. `data` and `after` follow.
    before: Vec<u8>,
    sent: usize,
    data: Bytes,
    after: &'static [u8],
    has_waited: bool,
    is_unflushed: bool,
    is_head_request: bool,
}

impl Outgoing {
    pub(super) fn new() -> Outgoing {
        Outgoing {
            stage: Stage::Done,
            request: None,
            is_exposed: false,
            body: RequestBody::Empty,
            form: Form::Nothing,
            before: Vec::new(),
            sent: 0,
            data: Bytes::new(),
            after: b"",
            has_waited: false,
            is_unflushed: false,
            is_head_request: false,
        }
    }

    /// Starts sending `request`.
    pub(super) fn begin(&mut self, mut request: Box<Request<RequestBody>>) {
        self.is_head_request = *request.method() == Method::HEAD;
        self.body = std::mem::replace(request.body_mut(), RequestBody::Empty);
        self.request = Some(request);
        self.is_exposed = false;
        self.stage = Stage::Head;
        self.has_waited = false;
    }

    /// Returns true if the request method is HEAD.
    pub(super) fn is_head_request(&self) -> bool {
        self.is_head_request
    }

    /// Returns true if there is a body to send.
    pub(super) fn has_body(&self) -> bool {
        !self.body.is_end_stream()
    }

    /// Returns true if the request headers announce a body, which may not be fully sent yet.
    pub(super) fn has_content(&self) -> bool {
        !matches!(self.form, Form::Nothing)
    }

    /// Returns true if the headers have not been sent, so no response can arrive yet.
    pub(super) fn is_waiting(&self) -> bool {
        self.stage == Stage::Head
    }

    /// Returns true if the whole request has been sent.
    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Returns true if it is certain that no part of the request was sent.
    pub(super) fn is_unsent(&self) -> bool {
        !self.is_exposed
    }

    /// Drops the request when the response starts, and returns its emptied header map for reuse.
    pub(super) fn take_room(&mut self) -> HeaderMap {
        let mut headers = self
            .request
            .take()
            .map_or_else(HeaderMap::new, |mut request| {
                std::mem::take(request.headers_mut())
            });
        headers.clear();
        if self.stage == Stage::Done {
            self.body = RequestBody::Empty;
        }
        headers
    }

    /// Releases the body because the backend sent `100 Continue`.
    pub(super) fn go_ahead(&mut self) {
        self.body.go_ahead();
    }

    /// Takes back the request, if no response has started and the body can be replayed.
    pub(super) fn take_request(&mut self) -> Option<Box<Request<RequestBody>>> {
        let mut request = self.request.take()?;
        *request.body_mut() = match self.body.is_untouched() {
            true => std::mem::replace(&mut self.body, RequestBody::Empty),
            false => self.body.again()?,
        };
        Some(request)
    }

    /// Sends as much as possible. Returns `Ready` once the whole request is sent.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire,
    ) -> Poll<Result<(), Http1Error>> {
        if self.stage == Stage::Done {
            return Poll::Ready(Ok(()));
        }
        loop {
            let collected = self.poll_collect(cx)?;
            if self.stage == Stage::Head {
                return Poll::Pending;
            }
            while self.has_bytes() {
                ready!(self.poll_write(cx, wire))?;
            }
            if self.stage == Stage::Last {
                ready!(self.poll_flush(cx, wire))?;
                self.end();
                return Poll::Ready(Ok(()));
            }
            if collected.is_pending() {
                ready!(self.poll_flush(cx, wire))?;
                return Poll::Pending;
            }
        }
    }

    /// Fills the output buffers. Returns `Pending` if the body has no data ready.
    fn poll_collect(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Http1Error>> {
        if self.stage == Stage::Head {
            ready!(self.poll_begin(cx))?;
        }
        while self.stage == Stage::Body
            && self.data.is_empty()
            && self.before.len() - self.sent < GATHERED_BYTES_MAX
        {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
            self.take(frame)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Buffers the headers, and the first piece of the body if it is ready.
    fn poll_begin(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Http1Error>> {
        let Some(request) = &self.request else {
            return Poll::Ready(Ok(()));
        };
        if self.body.is_end_stream() {
            head::write(&mut self.before, request, &Form::Nothing);
            self.stage = Stage::Last;
            return Poll::Ready(Ok(()));
        }
        // Read the length before polling, because the size hint covers only the remaining bytes.
        let length = self.body.size_hint().exact();
        let first = Pin::new(&mut self.body).poll_frame(cx);
        if first.is_pending() && !self.has_waited && !self.body.is_held() {
            self.has_waited = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let is_usually_empty = matches!(*request.method(), Method::GET | Method::HEAD);
        self.form = match length {
            Some(length) => Form::Length(length),
            // An HTTP/2 request may reveal only now that it has no body, and few backends expect a
            // chunked GET or HEAD.
            None if is_usually_empty && matches!(first, Poll::Ready(None)) => Form::Nothing,
            None => Form::Chunks(announced(request.headers())),
        };
        head::write(&mut self.before, request, &self.form);
        self.stage = Stage::Body;
        self.take(ready!(first))?;
        Poll::Ready(Ok(()))
    }

    fn take(&mut self, frame: Option<Result<Frame<Bytes>, BodyError>>) -> Result<(), Http1Error> {
        match frame.transpose()?.map(Frame::into_data) {
            None => self.finish(None),
            Some(Ok(data)) => {
                self.push(data)?;
                if self.body.is_end_stream() {
                    self.finish(None)
                } else {
                    Ok(())
                }
            }
            Some(Err(frame)) => self.finish(frame.into_trailers().ok()),
        }
    }

    fn push(&mut self, data: Bytes) -> Result<(), Http1Error> {
        if data.is_empty() {
            return Ok(());
        }
        let after: &[u8] = match &mut self.form {
            Form::Nothing => return Err(Http1Error::BodyLength),
            Form::Length(left) => {
                *left = left
                    .checked_sub(data.len() as u64)
                    .ok_or(Http1Error::BodyLength)?;
                b""
            }
            Form::Chunks(_) => {
                self.before
                    .extend_from_slice(format!("{:X}\r\n", data.len()).as_bytes());
                b"\r\n"
            }
        };
        if self.before.len() + data.len() + after.len() <= GATHERED_BYTES_MAX {
            self.before.extend_from_slice(&data);
            self.before.extend_from_slice(after);
        } else {
            self.data = data;
            self.after = after;
        }
        Ok(())
    }

    /// Ends the body. Trailers arrive in a frame of their own, so no data is pending if there are
    /// any.
    fn finish(&mut self, trailers: Option<HeaderMap>) -> Result<(), Http1Error> {
        self.stage = Stage::Last;
        match &self.form {
            Form::Nothing | Form::Length(0) => {}
            Form::Length(_) => return Err(Http1Error::BodyLength),
            Form::Chunks(_) if !self.data.is_empty() => self.after = b"\r\n0\r\n\r\n",
            Form::Chunks(announced) => {
                self.before.extend_from_slice(b"0\r\n");
                for (name, value) in trailers
                    .iter()
                    .flatten()
                    .filter(|(name, _)| announced.contains(name))
                {
                    head::write_field(&mut self.before, name, value);
                }
                self.before.extend_from_slice(b"\r\n");
            }
        }
        Ok(())
    }

    fn has_bytes(&self) -> bool {
        self.sent < self.before.len() || !self.data.is_empty() || !self.after.is_empty()
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire,
    ) -> Poll<Result<(), Http1Error>> {
        // TLS accepts bytes before it knows whether they can be sent.
        self.is_exposed |= wire.buffers_writes();
        let wire = Pin::new(wire);
        let before = &self.before[self.sent..];
        let polled = match self.data.is_empty() && self.after.is_empty() {
            true => wire.poll_write(cx, before),
            false => {
                let slices = [
                    IoSlice::new(before),
                    IoSlice::new(&self.data),
                    IoSlice::new(self.after),
                ];
                wire.poll_write_vectored(cx, &slices)
            }
        };
        let count = ready!(polled)?;
        if count == 0 {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into()));
        }
        self.is_exposed = true;
        self.is_unflushed = true;
        self.advance(count);
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, mut count: usize) {
        let of_before = count.min(self.before.len() - self.sent);
        self.sent += of_before;
        if self.sent == self.before.len() {
            self.before.clear();
            self.sent = 0;
        }
        count -= of_before;
        let of_data = count.min(self.data.len());
        self.data.advance(of_data);
        self.after = &self.after[count - of_data..];
    }

    fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire,
    ) -> Poll<Result<(), Http1Error>> {
        if self.is_unflushed {
            ready!(Pin::new(wire).poll_flush(cx))?;
            self.is_unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Frees the state of a fully sent request, but keeps a buffer large enough for typical
    /// headers.
    fn end(&mut self) {
        self.stage = Stage::Done;
        if self.request.is_none() {
            self.body = RequestBody::Empty;
        }
        self.form = Form::Nothing;
        if self.before.capacity() > KEPT_BYTES_MAX {
            self.before = Vec::new();
        }
    }
}
