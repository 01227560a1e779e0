//! The request body as received from a client, over HTTP/1.1 or on a stream.

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::{Reason, RecvStream};
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use thiserror::Error;

use crate::wire::{Received, is_malformed};
use std::io;

/// A request body that is being received from a client.
#[derive(Debug)]
pub enum ClientBody {
    /// No body.
    Empty,
    /// A body received over HTTP/1.1.
    Http1(Incoming),
    /// A body received over HTTP/2.
    Http2(StreamBody),
    /// A body received over HTTP/3.
    Http3(StreamBody),
    /// A client's body that the gateway replays, decodes or scans.
    Adapted(StreamBody),
}

impl ClientBody {
    /// Wraps frames that the gateway derives from a client's body.
    pub fn adapted(
        frames: impl Body<Data = Bytes, Error = h2::Error> + Unpin + 'static,
    ) -> ClientBody {
        ClientBody::Adapted(StreamBody::of_frames(frames, None))
    }

    /// Returns the body if it arrives on a stream of HTTP/2 or HTTP/3.
    #[inline]
    pub fn stream(&self) -> Option<&StreamBody> {
        match self {
            ClientBody::Http2(body) | ClientBody::Http3(body) => Some(body),
            ClientBody::Empty | ClientBody::Http1(_) | ClientBody::Adapted(_) => None,
        }
    }
}

/// The reason why a client's body ended prematurely.
#[derive(Debug, Error)]
pub enum ClientBodyError {
    /// The HTTP/1.1 connection failed, or the body is malformed.
    #[error(transparent)]
    Http1(hyper::Error),
    /// The stream failed, or the body is malformed.
    #[error("the stream was interrupted")]
    Stream(#[source] h2::Error),
}

impl ClientBodyError {
    /// Returns true if the gateway has rejected the body. Otherwise the client has left.
    pub fn is_malformed(&self) -> bool {
        match self {
            ClientBodyError::Http1(error) => {
                let source =
                    std::error::Error::source(error).and_then(|source| source.downcast_ref());
                source.map(io::Error::kind) == Some(io::ErrorKind::InvalidData)
            }
            ClientBodyError::Stream(error) => {
                !error.is_remote()
                    && error
                        .reason()
                        .is_some_and(|reason| reason != Reason::CANCEL)
            }
        }
    }
}

/// The request body of a stream.
pub struct StreamBody {
    source: Rc<ReceivingStream>,
    /// Present if the client is waiting for `100 Continue`.
    go_ahead: Option<GoAhead>,
    /// Checks whether the received trailers are malformed in a way that h2 does not report.
    are_malformed: Box<dyn Fn() -> bool>,
}

/// The receiving stream, shared by the body and its [`Remainder`].
struct ReceivingStream {
    received: RefCell<Box<dyn Body<Data = Bytes, Error = h2::Error> + Unpin>>,
    /// Wakes the [`Remainder`] when the body is dropped.
    remainder_waker: RefCell<Option<Waker>>,
}

impl fmt::Debug for ReceivingStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").finish_non_exhaustive()
    }
}

/// The part of a request body that is still unread when its reader is dropped.
#[derive(Debug)]
pub struct Remainder(Rc<ReceivingStream>);

impl Remainder {
    /// Returns true if the whole body has been read.
    pub fn is_empty(&self) -> bool {
        self.0.received.borrow().is_end_stream()
    }

    /// Waits until the body's reader is dropped, then reads and discards the rest until the body or
    /// the stream ends.
    pub async fn discard(&mut self) {
        while self.discard_frame().await.is_some() {}
    }

    /// Discards one frame, and returns its size. Returns `None` at the end.
    pub async fn discard_frame(&mut self) -> Option<usize> {
        let frame = poll_fn(|cx| self.poll_frame(cx)).await?.ok()?;
        Some(frame.data_ref().map_or(0, Bytes::len))
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        match Rc::get_mut(&mut self.0) {
            Some(source) => Pin::new(source.received.get_mut()).poll_frame(cx),
            None => {
                *self.0.remainder_waker.borrow_mut() = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// A callback that sends `100 Continue` to the client (RFC 9110 §10.1.1).
pub struct GoAhead(Box<dyn FnOnce()>);

impl GoAhead {
    /// Wraps the function that sends `100 Continue`.
    pub fn new(send_continue: impl FnOnce() + 'static) -> GoAhead {
        GoAhead(Box::new(send_continue))
    }
}

impl fmt::Debug for GoAhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GoAhead")
    }
}

impl fmt::Debug for StreamBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamBody")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}

impl StreamBody {
    /// Creates the body of a request with the given headers. `go_ahead` is called on the first
    /// read, and `are_malformed` when trailers arrive.
    pub fn new(
        receiving: RecvStream,
        headers: &HeaderMap,
        go_ahead: Option<GoAhead>,
        are_malformed: Box<dyn Fn() -> bool>,
    ) -> StreamBody {
        let mut body = StreamBody::of_frames(Received::new(receiving, headers), go_ahead);
        body.are_malformed = are_malformed;
        body
    }

    /// Creates a body from the frames of another protocol, which must enforce `Content-Length`.
    pub fn of_frames(
        frames: impl Body<Data = Bytes, Error = h2::Error> + Unpin + 'static,
        go_ahead: Option<GoAhead>,
    ) -> StreamBody {
        let source = ReceivingStream {
            received: RefCell::new(Box::new(frames)),
            remainder_waker: RefCell::default(),
        };
        StreamBody {
            source: Rc::new(source),
            go_ahead,
            are_malformed: Box::new(|| false),
        }
    }

    /// Returns a handle to the part of the body that will be left unread.
    pub fn remainder(&self) -> Remainder {
        Remainder(Rc::clone(&self.source))
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(GoAhead(send_continue)) = self.go_ahead.take() {
            send_continue();
        }
        // Reject trailers that would be malformed as headers, or whose frames were malformed.
        let are_refused = |trailers: &HeaderMap| is_malformed(trailers) || (self.are_malformed)();
        Pin::new(&mut *self.source.received.borrow_mut())
            .poll_frame(cx)
            .map(|polled| match polled {
                Some(Ok(frame)) if frame.trailers_ref().is_some_and(are_refused) => {
                    Some(Err(Reason::PROTOCOL_ERROR.into()))
                }
                polled => polled,
            })
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        if let Some(remainder_waker) = self.source.remainder_waker.take() {
            remainder_waker.wake();
        }
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = ClientBodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientBodyError>>> {
        match self.get_mut() {
            ClientBody::Empty => Poll::Ready(None),
            ClientBody::Http1(incoming) => Pin::new(incoming)
                .poll_frame(cx)
                .map_err(ClientBodyError::Http1),
            ClientBody::Http2(stream) | ClientBody::Http3(stream) | ClientBody::Adapted(stream) => {
                stream.poll_frame(cx).map_err(ClientBodyError::Stream)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ClientBody::Empty => true,
            ClientBody::Http1(incoming) => incoming.is_end_stream(),
            ClientBody::Http2(stream) | ClientBody::Http3(stream) | ClientBody::Adapted(stream) => {
                stream.source.received.borrow().is_end_stream()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ClientBody::Empty => SizeHint::with_exact(0),
            ClientBody::Http1(incoming) => incoming.size_hint(),
            ClientBody::Http2(stream) | ClientBody::Http3(stream) | ClientBody::Adapted(stream) => {
                stream.source.received.borrow().size_hint()
            }
        }
    }
}
