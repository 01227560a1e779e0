//! Copies a body into an entry while it streams to the client.
//!
//! A task reads the body at the backend's pace, so a client that is slow or leaves delays no waiter. If
//! the body turns out to be too large, the task hands it over, and it streams like any other.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, SizeHint};
use raftgate_base::time;
use raftgate_upstream::{ExchangeError, UpstreamBody};
use tokio::sync::mpsc;

use super::store::Reservation;

/// The time after which a body counts as endless.
const FILL_TIMEOUT: Duration = Duration::from_secs(60);
/// The memory that each part needs while it waits for the client.
const PART_BYTES: usize = 128;

enum Part {
    Frame(Result<Frame<Bytes>, ExchangeError>),
    Rest(Box<UpstreamBody>),
}

/// The client's side of a body that is being stored.
#[derive(Debug)]
pub(crate) struct FillingBody {
    parts: mpsc::UnboundedReceiver<Part>,
    rest: Option<Box<UpstreamBody>>,
    /// The number of bytes that are left, if it is known.
    left: Option<u64>,
}

/// Starts to read `body`. `finish` gets the whole body, or `None` if it cannot be stored.
pub(crate) fn fill(
    mut body: UpstreamBody,
    bytes_max: usize,
    mut memory: Reservation,
    finish: impl FnOnce(Option<Bytes>) + 'static,
) -> FillingBody {
    let left = body.size_hint().exact();
    let (sender, parts) = mpsc::unbounded_channel();
    let deadline = time::now() + FILL_TIMEOUT;
    tokio::task::spawn_local(async move {
        let mut whole = Vec::with_capacity(left.map_or(0, |it| it as usize));
        let mut overhead = 0;
        let mut last = None;
        let is_complete = loop {
            let Ok(frame) = tokio::time::timeout_at(deadline.into(), body.frame()).await else {
                break false;
            };
            let data = match frame {
                None => break true,
                Some(Ok(frame)) if frame.is_data() => frame.into_data().unwrap_or_default(),
                // An entry has no trailers.
                Some(other) => {
                    finish(None);
                    return drop(sender.send(Part::Frame(other)));
                }
            };
            overhead += PART_BYTES;
            let size = whole.len() + data.len();
            let fits = size <= bytes_max && memory.grow_to(size.max(overhead));
            if fits {
                whole.extend_from_slice(&data);
            }
            last = Some(Part::Frame(Ok(Frame::data(data))));
            if !fits || body.is_end_stream() {
                break fits;
            }
            // The client may have left.
            drop(last.take().map(|part| sender.send(part)));
        };
        // The entry takes over the memory, and the client's next request must find it.
        let _kept = (!is_complete).then_some(memory);
        finish(is_complete.then(|| whole.into_boxed_slice().into()));
        let rest = (!is_complete).then(|| Part::Rest(Box::new(body)));
        last.into_iter()
            .chain(rest)
            .for_each(|part| drop(sender.send(part)));
    });
    FillingBody {
        parts,
        rest: None,
        left,
    }
}

impl Body for FillingBody {
    type Data = Bytes;
    type Error = ExchangeError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        let frame = loop {
            if let Some(rest) = &mut self.rest {
                break ready!(Pin::new(&mut **rest).poll_frame(cx));
            }
            match ready!(self.parts.poll_recv(cx)) {
                None => break None,
                Some(Part::Frame(frame)) => break Some(frame),
                Some(Part::Rest(rest)) => self.rest = Some(rest),
            }
        };
        if let (Some(left), Some(Ok(frame))) = (&mut self.left, &frame) {
            *left = left.saturating_sub(frame.data_ref().map_or(0, |it| it.len() as u64));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.left == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}
