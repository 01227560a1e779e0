//! Sends a body over an HTTP/2 stream, to a client or a backend.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::{Reason, SendStream};
use http_body::Body;

use super::fields::keep_out_of_tables;
use super::permit::{Buffer, Permit};

/// The size from which a piece of a body is sent before the next one is read.
const LARGE_BYTES: usize = 8 * 1024;

/// A future that sends a body as fast as the peer accepts it. It holds at most one unsent chunk,
/// which applies backpressure to the body's source.
#[derive(Debug)]
pub struct Sending<B: Body> {
    stream: SendStream<Bytes>,
    body: B,
    /// The unsent chunk, and whether it is the last one.
    waiting: Option<(Bytes, bool)>,
    permit: Permit,
    /// The function that maps a body error to the stream's reset code.
    reason_of: fn(&B::Error) -> Reason,
}

impl<B: Body> Sending<B> {
    /// Prepares to send `body` on `stream`, whose headers are already sent.
    pub fn new(
        stream: SendStream<Bytes>,
        body: B,
        reason_of: fn(&B::Error) -> Reason,
    ) -> Sending<B> {
        Sending {
            stream,
            body,
            waiting: None,
            permit: Permit::default(),
            reason_of,
        }
    }

    /// Returns the body that is being sent.
    pub(crate) fn body_mut(&mut self) -> &mut B {
        &mut self.body
    }
}

impl<B: Body<Data = Bytes> + Unpin> Future for Sending<B> {
    /// An error if the stream failed. If the body itself fails, the stream is reset and the result
    /// is `Ok`.
    type Output = Result<(), h2::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        // The body of a refused request must stay unread. With the real waker, reserving capacity would wake this task.
        let mut quiet = Context::from_waker(Waker::noop());
        if let Poll::Ready(reason) = self.stream.poll_reset(&mut quiet)? {
            return Poll::Ready(Err(reason.into()));
        }
        let sent = self.poll_send(cx);
        // A reset must wake the task, whatever it waits for.
        if sent.is_pending() {
            return self.stream.poll_reset(cx).map(|reason| Err(reason?.into()));
        }
        sent
    }
}

impl<B: Body<Data = Bytes> + Unpin> Sending<B> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            if self
                .waiting
                .as_ref()
                .is_some_and(|(bytes, _)| !bytes.is_empty())
            {
                ready!(poll_room(&mut self.stream, cx))?;
            }
            if let Some((bytes, is_last)) = self.waiting.take() {
                let is_large = bytes.len() >= LARGE_BYTES;
                self.stream.send_data(bytes, is_last)?;
                if is_last {
                    return Poll::Ready(Ok(()));
                }
                if is_large && self.permit.acquire(Buffer::Read) {
                    // Once the connection has written this piece, the body can reuse its buffer for a larger read.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                None => return Poll::Ready(self.stream.send_data(Bytes::new(), true)),
                Some(Err(error)) => {
                    self.stream.send_reset((self.reason_of)(&error));
                    return Poll::Ready(Ok(()));
                }
                Some(Ok(frame)) => frame,
            };
            match frame.into_data() {
                Ok(bytes) => {
                    // Reserve capacity only when there is data, so that an idle stream does not use
                    // any of the connection's window. h2 itself reserves the remaining capacity
                    // that this chunk needs.
                    self.stream.reserve_capacity(usize::from(!bytes.is_empty()));
                    self.waiting = Some((bytes, self.body.is_end_stream()));
                }
                Err(frame) => {
                    let Ok(mut trailers) = frame.into_trailers() else {
                        continue;
                    };
                    keep_out_of_tables(&mut trailers);
                    self.stream.reserve_capacity(0);
                    return Poll::Ready(self.stream.send_trailers(trailers));
                }
            }
        }
    }
}

/// Waits until the stream has send capacity. Returns an error if it is closed or reset.
pub fn poll_room(
    stream: &mut SendStream<Bytes>,
    cx: &mut Context<'_>,
) -> Poll<Result<(), h2::Error>> {
    while stream.capacity() == 0 {
        match ready!(stream.poll_capacity(cx)) {
            Some(Ok(_)) => {}
            Some(Err(error)) => return Poll::Ready(Err(error)),
            None => return Poll::Ready(Err(Reason::STREAM_CLOSED.into())),
        }
    }
    Poll::Ready(Ok(()))
}
