//! Checks the bytes of an HTTP/1.1 client connection before hyper reads them, and blocks ambiguous
//! framing.
//!
//! If [`FramingChecker`] rejects input within a body, the read fails and the body is aborted. If it
//! rejects input between two messages, hyper receives the earlier bytes and then the end of input,
//! so that it completes the exchanges in progress and stops silently. The error response is written
//! after that ([`super::lingering_close`]).
//!
//! hyper abandons an exchange when its input ends, so the end is reported only after all responses
//! are written.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::Response;
use raftgate_upstream::write_field;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::framing::{Excerpt, FramingChecker, FramingError, Refusal};
use super::Downstream;
use super::io::Watched;

/// A socket wrapper that checks the framing of the requests read from it.
#[derive(Debug)]
pub(super) struct FramingGuard<I> {
    io: Watched<I>,
    connection: Rc<Downstream>,
    checker: FramingChecker,
    refusal: Option<Refusal>,
    /// The facts about a request whose headers are incomplete or rejected.
    pub(super) excerpt: Option<Box<Excerpt>>,
    /// Checked bytes that did not fit into hyper's buffer because escaping made them longer. Boxed
    /// because this is rare.
    early: Option<Box<Bytes>>,
    /// The interim-response bytes that have not been written yet.
    interim: Bytes,
    /// The number of exchanges that had ended at the last complete flush.
    flushed: u64,
    /// Whether the client has closed its sending side.
    is_ended: bool,
    /// Whether an end of input was reported to hyper because of a rejected message.
    has_reported_eof: bool,
}

impl<I> FramingGuard<I> {
    pub(super) fn new(io: Watched<I>, connection: &Rc<Downstream>) -> FramingGuard<I> {
        let checker = FramingChecker::new(connection.listener().options.header_bytes_max);
        let connection = Rc::clone(connection);
        let refusal = None;
        let early = None;
        let interim = Bytes::new();
        FramingGuard {
            io,
            connection,
            checker,
            refusal,
            excerpt: None,
            early,
            interim,
            flushed: 0,
            is_ended: false,
            has_reported_eof: false,
        }
    }

    /// Returns the underlying socket, for use by another protocol.
    pub(super) fn into_inner(self) -> Watched<I> {
        self.io
    }

    pub(super) fn io(&mut self) -> &mut Watched<I> {
        &mut self.io
    }

    /// Returns true if any received bytes were rejected.
    pub(super) fn has_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Returns the framing error that still needs a response. The error is returned only once it
    /// has caused hyper to stop and all earlier responses have been written.
    pub(super) fn unanswered(&self) -> Option<FramingError> {
        self.refusal
            .filter(|_| self.has_reported_eof)
            .map(|refusal| refusal.flaw)
    }

    /// Returns true if the client may still be sending bytes that will not be read.
    pub(super) fn may_have_more(&self) -> bool {
        let is_unread = !self.checker.is_between_messages()
            || self.checker.heads() > self.connection.exchanges_ended();
        !self.is_ended && (is_unread || self.has_refused())
    }

    /// Returns the result of a read after a rejection: an error within a body, otherwise the end of
    /// input.
    fn poll_refused(&mut self, refusal: Refusal) -> Poll<io::Result<()>> {
        if refusal.is_within_body {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::InvalidData,
                refusal.flaw.detail,
            )));
        }
        // `poll_flush` wakes the task once the last response is written.
        if !self.is_at_rest() {
            return Poll::Pending;
        }
        self.has_reported_eof = true;
        Poll::Ready(Ok(()))
    }

    /// Passes the bytes in `buffer` from offset `before` onwards to hyper, escaping any
    /// request-target characters that hyper would reject.
    fn pass(&mut self, buffer: &mut ReadBuf<'_>, before: usize) {
        if let Some(escaped) = self.checker.escaped(&buffer.filled()[before..]) {
            buffer.set_filled(before);
            self.early = Some(Box::new(escaped.into()));
            self.pass_early(buffer);
        }
    }

    /// Moves pending escaped bytes into `buffer`. Returns false if there are none.
    fn pass_early(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        let Some(early) = &mut self.early else {
            return false;
        };
        let count = early.len().min(buffer.remaining());
        buffer.put_slice(&early.split_to(count));
        if early.is_empty() {
            self.early = None;
        }
        true
    }

    /// Returns true if the responses to all accepted requests are completely written.
    pub(super) fn is_at_rest(&self) -> bool {
        self.flushed == self.checker.heads()
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> FramingGuard<I> {
    /// Waits until data or the end of input can be read.
    pub(super) async fn wait(&mut self) -> io::Result<()> {
        self.io.wait().await
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncRead for FramingGuard<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.pass_early(buffer) {
            return Poll::Ready(Ok(()));
        }
        if let Some(refusal) = this.refusal {
            return this.poll_refused(refusal);
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
        let read = &buffer.filled()[before..];
        this.is_ended = read.is_empty();
        this.connection.http1.is_flushed.set(false);
        let followed = this.checker.follow(read);
        let is_unfinished = followed.map_or_else(
            |refusal| refusal.is_within_body,
            |()| this.checker.is_in_body(),
        );
        this.connection
            .http1
            .unfinished
            .set(is_unfinished.then(|| this.checker.heads()));
        let has_begun_next =
            followed.is_err() || !(is_unfinished || this.checker.is_between_messages());
        this.connection
            .http1
            .messages_begun
            .set(this.checker.heads() + u64::from(has_begun_next));
        if has_begun_next {
            this.checker.extend(&mut this.excerpt, read);
        } else if this.excerpt.is_some() {
            this.excerpt = None;
        }
        match followed {
            Ok(()) => {
                this.pass(buffer, before);
                Poll::Ready(Ok(()))
            }
            Err(refusal) => {
                this.connection.note_refusal(&refusal);
                this.refusal = Some(refusal);
                buffer.set_filled(before + refusal.passed);
                this.pass(buffer, before);
                if refusal.passed > 0 {
                    Poll::Ready(Ok(()))
                } else {
                    this.poll_refused(refusal)
                }
            }
        }
    }
}

impl<I: AsyncWrite + Unpin> FramingGuard<I> {
    /// Writes the rest of the interim responses. This must finish before any other write.
    fn poll_interim(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.interim.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.interim))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.interim.advance(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Serialises interim responses, because hyper can only write 100 (Continue).
fn serialize_interim(interim: &[Response<()>]) -> Bytes {
    let mut bytes = Vec::new();
    for head in interim {
        let status = head.status();
        bytes.extend_from_slice(
            format!(
                "HTTP/1.1 {} {}\r\n",
                status.as_str(),
                status.canonical_reason().unwrap_or("")
            )
            .as_bytes(),
        );
        head.headers()
            .iter()
            .for_each(|(name, value)| write_field(&mut bytes, name, value));
        bytes.extend_from_slice(b"\r\n");
    }
    bytes.into()
}

impl<I: AsyncWrite + Unpin> AsyncWrite for FramingGuard<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_interim(cx))?;
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_interim(cx))?;
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    /// Flushes the socket and writes any queued interim responses. hyper flushes only after it has
    /// written its whole buffer, so the interim responses cannot end up inside another response.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_interim(cx))?;
        if !self.connection.exchange.interim.borrow().is_empty() {
            self.interim = serialize_interim(&self.connection.exchange.interim.take());
            // Wakes the final response, which waits in `Downstream::interim_responses_sent`.
            cx.waker().wake_by_ref();
            ready!(self.poll_interim(cx))?;
        }
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        let ended = self.connection.exchanges_ended();
        if self.flushed != ended {
            self.flushed = ended;
            self.connection.note_next_head();
            if self.has_refused() && self.is_at_rest() {
                cx.waker().wake_by_ref();
            }
        }
        let is_flushed =
            self.is_at_rest() && self.checker.is_between_messages() && !self.has_refused();
        self.connection.http1.is_flushed.set(is_flushed);
        Poll::Ready(Ok(()))
    }

    /// Does nothing, because `lingering_close` may still need to write a response and read the rest
    /// of the request.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
