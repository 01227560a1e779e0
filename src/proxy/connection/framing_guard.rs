//! Checks the bytes of an HTTP/1.1 client connection before hyper reads them: nothing with ambiguous framing passes.
//!
//! If [`FramingChecker`] rejects something within a body, reading fails and the body is aborted. If it rejects something between
//! two messages, hyper receives everything before it and then the end of the connection, so that it completes the exchanges in
//! progress and stops silently; the error response is written after that ([`super::lingering_close`]). hyper abandons an exchange
//! at the end of its input, so that end is reported only when every exchange is complete and its response is written.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::Response;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::framing::{FramingChecker, FramingError, Refusal};
use super::ClientConnection;
use super::io::Watched;
use crate::upstream::write_field;

/// A socket whose requests are followed.
#[derive(Debug)]
pub(super) struct FramingGuard<I> {
    io: Watched<I>,
    connection: Rc<ClientConnection>,
    follower: FramingChecker,
    refusal: Option<Refusal>,
    /// What was read and followed, and found no room in hyper's buffer because it is longer with its escapes. Boxed: it is rare.
    early: Option<Box<Bytes>>,
    /// What is left of interim answers that began to go out.
    interim: Bytes,
    /// Exchanges that were over when everything written was last out.
    flushed: u64,
    /// Whether the client sends no more.
    is_ended: bool,
    /// Whether hyper was told that the client sends no more, because of a refusal.
    is_told: bool,
}

impl<I> FramingGuard<I> {
    pub(super) fn new(io: Watched<I>, connection: &Rc<ClientConnection>) -> FramingGuard<I> {
        let follower = FramingChecker::new(connection.listener().options.header_bytes_max);
        let connection = Rc::clone(connection);
        let refusal = None;
        let early = None;
        let interim = Bytes::new();
        FramingGuard {
            io,
            connection,
            follower,
            refusal,
            early,
            interim,
            flushed: 0,
            is_ended: false,
            is_told: false,
        }
    }

    /// The socket alone, for what is no HTTP/1.1.
    pub(super) fn into_inner(self) -> Watched<I> {
        self.io
    }

    pub(super) fn io(&mut self) -> &mut Watched<I> {
        &mut self.io
    }

    /// Whether bytes came that were not passed on.
    pub(super) fn has_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// What is still to be answered: hyper has stopped because of it, and everything before is answered.
    pub(super) fn unanswered(&self) -> Option<FramingError> {
        self.refusal
            .filter(|_| self.is_told)
            .map(|refusal| refusal.flaw)
    }

    /// Whether the client may be sending something that nobody is going to read.
    pub(super) fn may_have_more(&self) -> bool {
        let is_unread = !self.follower.is_between_messages()
            || self.follower.heads() > self.connection.exchanges_ended();
        !self.is_ended && (is_unread || self.has_refused())
    }

    /// Reading goes no further. What hyper gets instead.
    fn poll_refused(&mut self, refusal: Refusal) -> Poll<io::Result<()>> {
        if refusal.is_within_body {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::InvalidData,
                refusal.flaw.detail,
            )));
        }
        // Woken by the flush that makes it true.
        if !self.is_at_rest() {
            return Poll::Pending;
        }
        self.is_told = true;
        Poll::Ready(Ok(()))
    }

    /// Passes on what was read into `buffer` behind its first `before` bytes. Characters of a target that hyper accepts only escaped are escaped.
    fn pass(&mut self, buffer: &mut ReadBuf<'_>, before: usize) {
        if let Some(escaped) = self.follower.escaped(&buffer.filled()[before..]) {
            buffer.set_filled(before);
            self.early = Some(Box::new(escaped.into()));
            self.pass_early(buffer);
        }
    }

    /// Passes on what waits for room; whether there was anything.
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

    /// Whether every request that was passed is answered, to the last byte.
    pub(super) fn is_at_rest(&self) -> bool {
        self.flushed == self.follower.heads()
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> FramingGuard<I> {
    /// Done once there is something to read, be it the end.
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
        this.connection.is_flushed.set(false);
        let followed = this.follower.follow(read);
        let is_unfinished = followed.map_or_else(
            |refusal| refusal.is_within_body,
            |()| this.follower.is_in_body(),
        );
        this.connection
            .unfinished
            .set(is_unfinished.then(|| this.follower.heads()));
        let has_begun_next =
            followed.is_err() || !(is_unfinished || this.follower.is_between_messages());
        this.connection
            .messages_begun
            .set(this.follower.heads() + u64::from(has_begun_next));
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
    /// Sends the rest of interim answers: nothing else may come between.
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

/// Interim answers as they are written. hyper writes none but 100.
fn written(interim: &[Response<()>]) -> Bytes {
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

    /// hyper flushes once it has handed over everything that it has: what goes out now stands between two answers.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_interim(cx))?;
        if !self.connection.interim.borrow().is_empty() {
            self.interim = written(&self.connection.interim.take());
            // The answer waits for that (`ClientConnection::informed`).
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
            self.is_at_rest() && self.follower.is_between_messages() && !self.has_refused();
        self.connection.is_flushed.set(is_flushed);
        Poll::Ready(Ok(()))
    }

    /// Not yet: there may be something to say still, and something to wait for (`ending`).
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
