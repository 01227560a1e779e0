//! The body of a backend's response. The body owns the connection and returns it to the pool when
//! done.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::net::TcpStream;

use super::Endpoint;
use crate::error::ExchangeError;
use crate::http1::{Http1, Switched};
use crate::http2::ResponseStream;

/// The body of a backend's response. It owns the connection until the last byte has been read.
///
/// At that point, an HTTP/1.1 connection returns to its pool if the request body is also complete,
/// and is closed otherwise. Dropping the body early closes the connection or resets the stream.
#[derive(Debug)]
pub struct UpstreamBody(BodyKind);

#[derive(Debug)]
enum BodyKind {
    Done,
    /// The whole body arrived with the headers, and the connection is already back in the pool.
    Whole(Bytes),
    Http1 {
        connection: Box<Http1>,
        endpoint: Rc<Endpoint>,
    },
    Http2(Box<ResponseStream>),
    /// The body failed, and the error has not been returned yet.
    Broken(Option<ExchangeError>),
}

impl UpstreamBody {
    /// Creates the body of a response received on `connection`. After a 101 response, the body only
    /// carries the connection.
    #[inline]
    pub(crate) fn of_http1(
        mut connection: Box<Http1>,
        endpoint: Rc<Endpoint>,
        is_switched: bool,
    ) -> UpstreamBody {
        if is_switched {
            return UpstreamBody(BodyKind::Http1 {
                connection,
                endpoint,
            });
        }
        if connection.is_response_complete() {
            endpoint.take_back(connection);
            return UpstreamBody(BodyKind::Done);
        }
        match connection.take_whole() {
            Some(bytes) => {
                endpoint.take_back(connection);
                UpstreamBody(BodyKind::Whole(bytes))
            }
            None => UpstreamBody(BodyKind::Http1 {
                connection,
                endpoint,
            }),
        }
    }

    /// Creates the body of an HTTP/2 response. `rest` is `None` if the stream ended with the
    /// headers.
    pub(crate) fn of_http2(rest: Option<ResponseStream>) -> UpstreamBody {
        UpstreamBody(rest.map_or(BodyKind::Done, |rest| BodyKind::Http2(Box::new(rest))))
    }

    /// Returns the connection after a 101 response has switched it to another protocol. Returns
    /// `self` as the error if the body does not own a connection.
    pub fn into_switched(self) -> Result<Switched, UpstreamBody> {
        match self.0 {
            BodyKind::Http1 { connection, .. } => Ok(connection.into_switched()),
            source @ (BodyKind::Done
            | BodyKind::Whole(_)
            | BodyKind::Http2(_)
            | BodyKind::Broken(_)) => Err(UpstreamBody(source)),
        }
    }

    /// Returns true if the body needs nothing further from the endpoint.
    pub fn has_arrived(&self) -> bool {
        matches!(self.0, BodyKind::Done | BodyKind::Whole(_))
    }

    /// Lets `read` take up to a given number of the body's bytes from the socket. It returns their number with its
    /// result. After `None`, `poll_frame` must be called, which also reads the last byte and reports any error.
    pub fn poll_direct<T>(
        &mut self,
        cx: &mut Context<'_>,
        read: impl FnOnce(&TcpStream, u64) -> io::Result<Option<(usize, T)>>,
    ) -> Poll<Option<T>> {
        let BodyKind::Http1 { connection, .. } = &mut self.0 else {
            return Poll::Ready(None);
        };
        let Some((socket, left)) = connection.direct() else {
            return Poll::Ready(None);
        };
        let result = ready!(socket.poll_read_ready(cx)).and_then(|()| read(socket, *left - 1));
        Poll::Ready(match result {
            Ok(taken) => taken.map(|(count, result)| {
                *left -= count as u64;
                result
            }),
            Err(error) => {
                self.0 = BodyKind::Broken(Some(ExchangeError::Http1(error.into())));
                None
            }
        })
    }

    /// Returns the connection to its endpoint.
    fn finish(&mut self) {
        if let BodyKind::Http1 {
            connection,
            endpoint,
        } = std::mem::replace(&mut self.0, BodyKind::Done)
        {
            endpoint.take_back(connection);
        }
    }
}

impl Body for UpstreamBody {
    type Data = Bytes;
    type Error = ExchangeError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        let (polled, is_complete) = match &mut self.0 {
            BodyKind::Done => return Poll::Ready(None),
            BodyKind::Whole(bytes) => {
                let bytes = std::mem::take(bytes);
                (Some(Ok(Frame::data(bytes))), true)
            }
            BodyKind::Http1 { connection, .. } => {
                let polled = ready!(connection.poll_frame(cx));
                (
                    polled.map(|polled| polled.map_err(ExchangeError::Http1)),
                    connection.is_response_complete(),
                )
            }
            BodyKind::Broken(error) => (error.take().map(Err), true),
            BodyKind::Http2(stream) => (ready!(stream.poll_frame(cx)), stream.is_end_stream()),
        };
        // The server discards unsent data when it gets an error, so yield once to let it flush.
        if let (BodyKind::Http1 { .. } | BodyKind::Http2(_), Some(Err(_))) = (&self.0, &polled) {
            self.0 = BodyKind::Broken(polled.and_then(Result::err));
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        match &polled {
            Some(Ok(_)) if !is_complete => {}
            Some(Err(_)) => self.0 = BodyKind::Done,
            Some(Ok(_)) | None => self.finish(),
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.0, BodyKind::Done)
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            BodyKind::Done => SizeHint::with_exact(0),
            BodyKind::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            BodyKind::Http1 { connection, .. } => connection.size_hint(),
            BodyKind::Http2(stream) => stream.size_hint(),
            BodyKind::Broken(_) => SizeHint::new(),
        }
    }
}
