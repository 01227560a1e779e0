//! An HTTP/1.1 connection to a backend, which carries one exchange at a time.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use http::{Request, Response, StatusCode};
use http_body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use super::super::body::RequestBody;
use super::error::Http1Error;
use super::framing::{Content, Piece};
use super::head::announced_timeout;
use super::incoming::Incoming;
use super::outgoing::Outgoing;
use super::wire::{IdleInput, Wire};
use crate::endpoint::counted_stream::Counted;
use crate::endpoint::logins::Binding;

/// An HTTP/1.1 connection to a backend.
///
/// If it is dropped during an exchange, the connection is reset, so that the backend cannot mistake
/// a partial request for a complete one. Otherwise it closes gracefully, with a TLS `close_notify`
/// if needed.
#[derive(Debug)]
pub(crate) struct Http1 {
    wire: Wire,
    outgoing: Outgoing,
    incoming: Incoming,
    /// The remaining body of the current response.
    content: Content,
    /// True if the response headers allow the connection to be reused.
    is_kept: bool,
    is_between_exchanges: bool,
    /// True if the connection carried an earlier exchange.
    is_reused: bool,
    /// The idle time after which the backend closes the connection, if its first response has announced one.
    idle_timeout: Option<Duration>,
    /// A 101 response that arrived before the request body was sent.
    switching: Option<Box<Response<()>>>,
    /// True if the connection has switched to another protocol, which handles its own shutdown.
    is_switched: bool,
    /// The error that interrupted sending the request. A response may have arrived before it.
    write_error: Option<io::ErrorKind>,
    /// The only client that may use the connection, once it may be logged in.
    pub(crate) binding: Option<Binding>,
    _counted: Counted,
}

impl Http1 {
    pub(crate) fn new(wire: Wire, counted: Counted) -> Box<Http1> {
        Box::new(Http1 {
            wire,
            outgoing: Outgoing::new(),
            incoming: Incoming::new(),
            content: Content::Done,
            is_kept: false,
            is_between_exchanges: true,
            is_reused: false,
            idle_timeout: None,
            switching: None,
            is_switched: false,
            write_error: None,
            binding: None,
            _counted: counted,
        })
    }

    /// Begins an exchange; [`poll_head`](Http1::poll_head) drives it.
    pub(crate) fn begin(&mut self, request: Box<Request<RequestBody>>) {
        self.is_between_exchanges = false;
        self.outgoing.begin(request);
    }

    /// Returns true if the request has a body.
    pub(crate) fn has_body(&self) -> bool {
        self.outgoing.has_body()
    }

    /// Polls for the response headers. Read the body with [`poll_frame`](Http1::poll_frame).
    /// `inform` receives all interim responses except `100 Continue`.
    pub(crate) fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        inform: &mut impl FnMut(Response<()>),
    ) -> Poll<Result<Response<()>, Http1Error>> {
        loop {
            self.send(cx)?;
            if self.outgoing.is_waiting() {
                return Poll::Pending;
            }
            if self.switching.is_some() {
                return self.poll_switching();
            }
            let Http1 {
                outgoing,
                incoming,
                wire,
                ..
            } = self;
            let mut got_continue = false;
            let is_head_request = outgoing.is_head_request();
            let on_interim = |interim: Response<()>| match interim.status() {
                StatusCode::CONTINUE => got_continue = true,
                _ => inform(interim),
            };
            let head = incoming.take_head(|| outgoing.take_room(), is_head_request, on_interim)?;
            if let Some(head) = head {
                self.content = head.content;
                self.is_kept = head.is_kept;
                if !self.is_reused {
                    self.idle_timeout = announced_timeout(head.response.headers());
                }
                if head.response.status() == StatusCode::SWITCHING_PROTOCOLS && !outgoing.is_done()
                {
                    if !outgoing.has_content() {
                        return Poll::Ready(Err(Http1Error::Flaw(
                            "the backend switched protocols before the request was complete",
                        )));
                    }
                    // The 101 response takes the place of `100 Continue`.
                    outgoing.go_ahead();
                    self.switching = Some(Box::new(head.response));
                    continue;
                }
                return Poll::Ready(Ok(head.response));
            }
            if got_continue {
                outgoing.go_ahead();
                continue;
            }
            match ready!(incoming.poll_head(cx, wire)) {
                Ok(0) => return Poll::Ready(Err(incoming.end_of_head())),
                Ok(_) => {}
                Err(_) if !incoming.is_empty() => {
                    return Poll::Ready(Err(Http1Error::HeadTruncated));
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    /// Returns the 101 response once the request body is sent, because a client cannot switch
    /// protocols in the middle of a body (RFC 9110 §7.8).
    fn poll_switching(&mut self) -> Poll<Result<Response<()>, Http1Error>> {
        if self.write_error.is_some() {
            return Poll::Ready(Err(Http1Error::Flaw(
                "the backend switched protocols before it had read the whole request",
            )));
        }
        match self.switching.take_if(|_| self.outgoing.is_done()) {
            Some(response) => Poll::Ready(Ok(*response)),
            None => Poll::Pending,
        }
    }

    /// Sends more of the request. A write error after the first byte is only recorded, because a
    /// response may already have arrived.
    #[inline]
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), Http1Error> {
        if self.outgoing.is_done() || self.write_error.is_some() {
            return Ok(());
        }
        match self.outgoing.poll(cx, &mut self.wire) {
            Poll::Ready(Err(Http1Error::Io(error))) if !self.outgoing.is_unsent() => {
                tracing::debug!(%error, "could not send the whole request");
                self.write_error = Some(error.kind());
                Ok(())
            }
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(()),
        }
    }

    /// Returns true if it is certain that no part of the request was sent.
    pub(crate) fn is_unsent(&self) -> bool {
        self.outgoing.is_unsent()
    }

    /// Drops the rest of the request, closes the sending side, and waits for the response's headers. Returns false if
    /// the backend closes instead.
    pub(crate) async fn half_close(&mut self) -> bool {
        self.outgoing = Outgoing::new();
        self.wire.shutdown().await.is_ok()
            && poll_fn(|cx| self.poll_head(cx, &mut |_| {})).await.is_ok()
    }

    /// Takes back the request after a failure, if no response has started and the body can be
    /// replayed.
    pub(crate) fn take_request(&mut self) -> Option<Box<Request<RequestBody>>> {
        self.outgoing.take_request()
    }

    /// Polls for the next frame of the response body.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Http1Error>>> {
        loop {
            self.send(cx)?;
            match self.content.next(&mut self.incoming.input)? {
                Piece::Data(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Piece::Trailers(trailers) => {
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
                Piece::End => return Poll::Ready(None),
                Piece::NeedsInput => {}
            }
            let left = self.content.size_hint().lower();
            if ready!(self.incoming.poll_body(cx, &mut self.wire, left))? == 0 {
                // The kernel reports a reset only once. After the failed write, a read sees a
                // normal end of stream.
                if self.write_error == Some(io::ErrorKind::ConnectionReset) {
                    return Poll::Ready(Some(Err(
                        io::Error::from(io::ErrorKind::ConnectionReset).into()
                    )));
                }
                self.content.end()?;
            }
        }
    }

    /// Returns the socket and the rest of the body's length, if that rest can be read from the socket as it is.
    pub(crate) fn direct(&mut self) -> Option<(&tokio::net::TcpStream, &mut u64)> {
        match (&self.wire, &mut self.content) {
            (Wire::Clear(socket), Content::Length(left))
                if self.incoming.is_empty() && self.outgoing.is_done() =>
            {
                Some((socket, left))
            }
            _ => None,
        }
    }

    /// Takes the whole response body if it arrived with the headers and the request is fully sent.
    pub(crate) fn take_whole(&mut self) -> Option<Bytes> {
        let is_whole = matches!(self.content, Content::Length(length) if length == self.incoming.input.len() as u64);
        if !is_whole || !self.outgoing.is_done() {
            return None;
        }
        self.content = Content::Done;
        Some(std::mem::take(&mut self.incoming.input))
    }

    /// Returns true if the whole response has been read.
    pub(crate) fn is_response_complete(&self) -> bool {
        self.content.is_done()
    }

    /// Returns the remaining length of the response body.
    pub(crate) fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }

    /// Returns true if bytes arrived after the end of the response.
    pub(crate) fn has_extra_bytes(&self) -> bool {
        self.content.is_done() && !self.incoming.is_empty()
    }

    /// Ends the exchange. Returns true if the connection can be reused.
    pub(crate) fn end(&mut self) -> bool {
        // An incomplete request, or bytes after the end of the response, make the connection
        // unusable (CVE-2025-4366).
        self.is_between_exchanges = self.outgoing.is_done() && self.content.is_done();
        let is_usable = self.is_between_exchanges && self.is_kept && self.incoming.is_empty();
        self.incoming.rest();
        self.is_reused = true;
        is_usable
    }

    /// Returns true if the connection carried an earlier exchange.
    pub(crate) fn is_reused(&self) -> bool {
        self.is_reused
    }

    /// Returns the idle time after which the backend has announced to close the connection.
    pub(crate) fn idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout
    }

    /// Checks whether any input has arrived since the last exchange. If so, the connection cannot
    /// be reused.
    pub(crate) fn listen(&mut self) -> IdleInput {
        self.wire.listen()
    }

    /// Prepares a healthy connection for closing; see [`Wire::spare_port`].
    pub(crate) fn spare_port(&self) {
        self.wire.spare_port();
    }

    /// Converts the connection into a raw stream after a 101 response.
    pub(crate) fn into_switched(mut self: Box<Self>) -> Switched {
        // A slice would keep the whole buffer for as long as the tunnel is open.
        let early = Bytes::copy_from_slice(&self.incoming.input);
        self.incoming.rest();
        self.outgoing = Outgoing::new();
        self.is_between_exchanges = false;
        self.is_switched = true;
        Switched {
            early,
            connection: self,
        }
    }
}

impl Drop for Http1 {
    fn drop(&mut self) {
        match self.is_between_exchanges {
            true => self.wire.send_close_notify(),
            false if self.is_switched => {}
            false => self.wire.spare_port(),
        }
    }
}

/// A connection that has switched to another protocol.
#[derive(Debug)]
pub struct Switched {
    /// The bytes that arrived together with the 101 response.
    early: Bytes,
    connection: Box<Http1>,
}

impl Switched {
    /// Returns the socket, unless it has TLS or some bytes were read ahead.
    pub fn plain_socket(&self) -> Option<&tokio::net::TcpStream> {
        match &self.connection.wire {
            Wire::Clear(stream) if self.early.is_empty() => Some(stream),
            Wire::Clear(_) | Wire::Secured(_) => None,
        }
    }

    /// Returns the socket.
    pub fn socket(&self) -> &tokio::net::TcpStream {
        match &self.connection.wire {
            Wire::Clear(stream) => stream,
            Wire::Secured(stream) => stream.get_ref().0,
        }
    }
}

impl AsyncRead for Switched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.early.is_empty() {
            return Pin::new(&mut self.connection.wire).poll_read(cx, buffer);
        }
        let count = self.early.len().min(buffer.remaining());
        buffer.put_slice(&self.early[..count]);
        self.early.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Switched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection.wire).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection.wire).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection.wire).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection.wire).poll_shutdown(cx)
    }
}
