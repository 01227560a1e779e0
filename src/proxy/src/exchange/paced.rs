//! Lets a worker serve other requests while it forwards a long body that is already in memory.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::task::yield_now;

/// The bytes after which a body yields, unless it has had to wait anyway.
const TURN_BYTES: usize = 256 * 1024;

/// A body that yields between its turns.
pub(super) struct Paced<B> {
    body: B,
    /// The bytes of the current turn.
    bytes: usize,
}

impl<B> Paced<B> {
    pub(super) fn new(body: B) -> Paced<B> {
        Paced { body, bytes: 0 }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Paced<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let earlier = std::mem::take(&mut self.bytes);
        // Unlike a plain wake, this lets the worker look at its other sockets first.
        if earlier >= TURN_BYTES && pin!(yield_now()).poll(cx).is_pending() {
            return Poll::Pending;
        }
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            self.bytes = earlier + frame.data_ref().map_or(0, Bytes::len);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    #[tokio::test]
    async fn a_body_that_is_always_ready_yields_after_each_turn() {
        let piece = |_| Ok::<_, ()>(Frame::data(Bytes::from(vec![0; TURN_BYTES / 2])));
        let mut body = Paced::new(StreamBody::new(futures_util::stream::iter(
            (0..9).map(piece),
        )));
        let polls = [(); 6].map(|()| body.frame().now_or_never().is_some());
        assert_eq!(polls, [true, true, false, true, true, false]);
    }
}
