//! A connection, and one exchange after another on it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::{Request, Response, StatusCode};
use http_body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::body::RequestBody;
use super::error::Http1Error;
use super::framing::{Content, Piece};
use super::incoming::Incoming;
use super::outgoing::Outgoing;
use super::wire::{Heard, Wire};
use crate::upstream::overload::Slot;

/// A connection, which one exchange has at a time. Dropping it closes it: at once where an exchange is not through, for nobody must take
/// what came for whole; else with a word, where TLS demands one.
#[derive(Debug)]
pub(crate) struct Http1 {
    wire: Wire,
    outgoing: Outgoing,
    incoming: Incoming,
    /// What is still to come of the present answer.
    content: Content,
    /// Whether it may serve another request after this one, as far as the head of the answer says.
    is_kept: bool,
    is_between_exchanges: bool,
    /// Whether it had an exchange before the present one.
    is_reused: bool,
    /// A response of 101 that came before the content of its request was sent.
    switching: Option<Box<Response<()>>>,
    /// Whether it speaks something else by now, which ends it in its own way.
    is_switched: bool,
    /// Why the request could not be sent to its end. The answer may have come before that.
    write_error: Option<io::ErrorKind>,
    /// What it counts for as long as it is open.
    _slot: Option<Slot>,
}

impl Http1 {
    /// A new connection.
    pub(in crate::upstream) fn new(wire: Wire, slot: Option<Slot>) -> Box<Http1> {
        Box::new(Http1 {
            wire,
            outgoing: Outgoing::new(),
            incoming: Incoming::new(),
            content: Content::Done,
            is_kept: false,
            is_between_exchanges: true,
            is_reused: false,
            switching: None,
            is_switched: false,
            write_error: None,
            _slot: slot,
        })
    }

    /// Begins an exchange; [`poll_head`](Http1::poll_head) drives it.
    pub(in crate::upstream) fn begin(&mut self, request: Box<Request<RequestBody>>) {
        self.is_between_exchanges = false;
        self.outgoing.begin(request);
    }

    /// Whether the request has a body.
    pub(in crate::upstream) fn has_body(&self) -> bool {
        self.outgoing.has_body()
    }

    /// The head of the answer; its body is asked for by [`poll_frame`](Http1::poll_frame). `inform` takes the interim answers but 100.
    pub(in crate::upstream) fn poll_head(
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
            let mut is_asked = false;
            let is_to_head = outgoing.is_to_head();
            let on_interim = |interim: Response<()>| match interim.status() {
                StatusCode::CONTINUE => is_asked = true,
                _ => inform(interim),
            };
            let head = incoming.take_head(|| outgoing.take_room(), is_to_head, on_interim)?;
            if let Some(head) = head {
                self.content = head.content;
                self.is_kept = head.is_kept;
                if head.response.status() == StatusCode::SWITCHING_PROTOCOLS && !outgoing.is_done()
                {
                    if !outgoing.has_content() {
                        return Poll::Ready(Err(Http1Error::Flaw(
                            "the protocol changed before the request was through",
                        )));
                    }
                    // What the backend said instead of 100.
                    outgoing.go_ahead();
                    self.switching = Some(Box::new(head.response));
                    continue;
                }
                return Poll::Ready(Ok(head.response));
            }
            if is_asked {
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

    /// The response of 101, once the content of the request is sent: a client cannot change the protocol in the middle of it (RFC 9110 7.8).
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

    /// Sends more of the request. An answer may be there although that failed, if something went out.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), Http1Error> {
        if self.write_error.is_some() {
            return Ok(());
        }
        match self.outgoing.poll(cx, &mut self.wire) {
            Poll::Ready(Err(Http1Error::Io(error))) if !self.outgoing.is_unsent() => {
                tracing::debug!(%error, "a request could not be sent to its end");
                self.write_error = Some(error.kind());
                Ok(())
            }
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(()),
        }
    }

    /// Whether no byte of the request can have gone out.
    pub(in crate::upstream) fn is_unsent(&self) -> bool {
        self.outgoing.is_unsent()
    }

    /// The request, after a failure, where no answer began and its body is there from its first byte.
    pub(in crate::upstream) fn take_request(&mut self) -> Option<Box<Request<RequestBody>>> {
        self.outgoing.take_request()
    }

    /// The next frame of the answer's body.
    pub(in crate::upstream) fn poll_frame(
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
                Piece::Starved => {}
            }
            let left = self.content.size_hint().lower();
            if ready!(self.incoming.poll_body(cx, &mut self.wire, left))? == 0 {
                // The system tells of a reset once, and whoever reads after that finds an end like any other.
                if self.write_error == Some(io::ErrorKind::ConnectionReset) {
                    return Poll::Ready(Some(Err(
                        io::Error::from(io::ErrorKind::ConnectionReset).into()
                    )));
                }
                self.content.end()?;
            }
        }
    }

    /// All of the body, where it came with the head and nothing is left to do.
    pub(in crate::upstream) fn take_whole(&mut self) -> Option<Bytes> {
        let is_whole = matches!(self.content, Content::Length(length) if length == self.incoming.input.len() as u64);
        if !is_whole || !self.outgoing.is_done() {
            return None;
        }
        self.content = Content::Done;
        Some(std::mem::take(&mut self.incoming.input))
    }

    /// Whether the answer is through.
    pub(in crate::upstream) fn is_answered(&self) -> bool {
        self.content.is_done()
    }

    /// How many bytes of the answer's body are still to come.
    pub(in crate::upstream) fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }

    /// Whether more came than the answer.
    pub(in crate::upstream) fn says_more(&self) -> bool {
        self.content.is_done() && !self.incoming.is_empty()
    }

    /// Ends the exchange; whether another may follow.
    pub(in crate::upstream) fn end(&mut self) -> bool {
        // A request that is not through makes a connection unusable, and so do bytes that belong to no answer (CVE-2025-4366).
        self.is_between_exchanges = self.outgoing.is_done() && self.content.is_done();
        let is_usable = self.is_between_exchanges && self.is_kept && self.incoming.is_empty();
        self.incoming.rest();
        self.is_reused = true;
        is_usable
    }

    /// Whether it had an exchange before the present one.
    pub(in crate::upstream) fn is_reused(&self) -> bool {
        self.is_reused
    }

    /// What came since the last exchange. Another may begin where that is nothing.
    pub(in crate::upstream) fn listen(&mut self) -> Heard {
        self.wire.listen()
    }

    /// Says that it is closed for no fault of its own; see [`Wire::spare_port`].
    pub(in crate::upstream) fn spare_port(&self) {
        self.wire.spare_port();
    }

    /// The connection after 101.
    pub(in crate::upstream) fn into_switched(mut self: Box<Self>) -> Switched {
        let early = std::mem::take(&mut self.incoming.input);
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
            true => self.wire.say_goodbye(),
            false if self.is_switched => {}
            false => self.wire.spare_port(),
        }
    }
}

/// A connection that speaks something else from here on.
#[derive(Debug)]
pub struct Switched {
    /// What came with the head.
    early: Bytes,
    connection: Box<Http1>,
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
