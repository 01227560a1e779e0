//! What a client sends of a request, by what it speaks.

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

/// A request's body as it comes.
#[derive(Debug)]
pub enum ClientBody {
    /// None.
    Empty,
    /// Over HTTP/1.1.
    Http1(Incoming),
    /// Over a stream of HTTP/2.
    Http2(StreamBody),
}

/// Why it ended before its end.
#[derive(Debug, Error)]
pub enum ClientBodyError {
    /// Over HTTP/1.1.
    #[error(transparent)]
    Http1(hyper::Error),
    /// Over HTTP/2.
    #[error("the stream broke off")]
    Http2(#[source] h2::Error),
}

/// What comes over a stream of HTTP/2.
pub struct StreamBody {
    source: Rc<Source>,
    /// Of a client that waits to be asked.
    go_ahead: Option<GoAhead>,
    /// Whether trailers that came are malformed in a way that h2 does not tell.
    are_malformed: Box<dyn Fn() -> bool>,
}

/// Where it comes from, for who reads it and who comes after him.
#[derive(Debug)]
struct Source {
    received: RefCell<Received>,
    /// Of who comes after, while he waits for his turn.
    heir: RefCell<Option<Waker>>,
}

/// What comes of a body once nobody reads it any more.
#[derive(Debug)]
pub struct Remainder(Rc<Source>);

impl Remainder {
    /// Whether there is nothing.
    pub fn is_empty(&self) -> bool {
        self.0.received.borrow().is_end_stream()
    }

    /// Reads and forgets it, to its end or to that of the stream, as soon as nobody else reads it.
    pub async fn discard(&mut self) {
        while let Some(Ok(_)) = poll_fn(|cx| self.poll_frame(cx)).await {}
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        match Rc::get_mut(&mut self.0) {
            Some(source) => source.received.get_mut().poll_frame(cx),
            None => {
                *self.0.heir.borrow_mut() = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Asks the client for the body (100, RFC 9110 10.1.1).
pub struct GoAhead(Box<dyn FnOnce()>);

impl GoAhead {
    /// By this.
    pub fn new(ask: impl FnOnce() + 'static) -> GoAhead {
        GoAhead(Box::new(ask))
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
    /// What follows a head with these fields. A client that waits is asked once somebody reads it. `are_malformed` is asked once there are
    /// trailers.
    pub fn new(
        receiving: RecvStream,
        fields: &HeaderMap,
        go_ahead: Option<GoAhead>,
        are_malformed: Box<dyn Fn() -> bool>,
    ) -> StreamBody {
        let source = Source {
            received: RefCell::new(Received::new(receiving, fields)),
            heir: RefCell::default(),
        };
        StreamBody {
            source: Rc::new(source),
            go_ahead,
            are_malformed,
        }
    }

    /// What will be left of it.
    pub fn remainder(&self) -> Remainder {
        Remainder(Rc::clone(&self.source))
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(GoAhead(ask)) = self.go_ahead.take() {
            ask();
        }
        // As a head would be, or as the frames showed.
        let are_refused = |trailers: &HeaderMap| is_malformed(trailers) || (self.are_malformed)();
        self.source
            .received
            .borrow_mut()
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
        if let Some(heir) = self.source.heir.take() {
            heir.wake();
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
            ClientBody::Http2(stream) => stream.poll_frame(cx).map_err(ClientBodyError::Http2),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ClientBody::Empty => true,
            ClientBody::Http1(incoming) => incoming.is_end_stream(),
            ClientBody::Http2(stream) => stream.source.received.borrow().is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ClientBody::Empty => SizeHint::with_exact(0),
            ClientBody::Http1(incoming) => incoming.size_hint(),
            ClientBody::Http2(stream) => stream.source.received.borrow().size_hint(),
        }
    }
}
