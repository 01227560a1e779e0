//! Reads a response's body at the backend's pace, while the client reads it at its own.
//!
//! A task moves the frames into a store, from which the client gets each immediately. Without room, the task
//! waits for the client, so the body streams.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use raftgate_model::Name;
use raftgate_upstream::{Cursor, Payer, Store};
use tokio::task::{spawn_local, yield_now};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::{is_stream, note_shortage};
use crate::exchange::exchange_record::EndpointGuard;
use crate::exchange::respond::body::BodyError;
use crate::exchange::respond::streamed::Streamed;

/// Returns true unless a response with these headers must stream.
pub(in crate::exchange) fn may_buffer(headers: &HeaderMap) -> bool {
    let wish = headers.get("x-accel-buffering");
    !is_stream(headers) && !wish.is_some_and(|wish| wish.as_bytes().eq_ignore_ascii_case(b"no"))
}

/// The frame after the last data: the trailers, an error, or nothing.
type Last = Option<Result<Frame<Bytes>, BodyError>>;

#[derive(Debug)]
struct Shared {
    store: Store,
    read: Cursor,
    last: Option<Last>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// The client's side of a buffered body. Dropping it ends the task, and with it the backend's response.
#[derive(Debug)]
pub(in crate::exchange) struct BufferedBody {
    shared: Rc<RefCell<Shared>>,
    /// The number of bytes that are left, if the backend has declared it.
    left: Option<u64>,
    _task: AbortOnDropHandle<()>,
}

struct Writer {
    shared: Rc<RefCell<Shared>>,
    service: Name,
    guard: EndpointGuard,
}

impl BufferedBody {
    /// Starts to read `source`, and drops `guard` at its end. `deadline` limits only that.
    pub(in crate::exchange) fn start(
        source: Streamed,
        deadline: Option<Instant>,
        (service, account): (Name, Payer),
        guard: EndpointGuard,
    ) -> BufferedBody {
        let shared = Rc::new(RefCell::new(Shared {
            store: Store::of(account),
            read: Cursor::default(),
            last: None,
            reader: None,
            writer: None,
        }));
        let writer = Writer {
            shared: Rc::clone(&shared),
            service,
            guard,
        };
        BufferedBody {
            shared,
            left: source.size_hint().exact(),
            _task: AbortOnDropHandle::new(spawn_local(writer.run(source, deadline))),
        }
    }

    pub(in crate::exchange) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Last> {
        let shared = &mut *self.shared.borrow_mut();
        let read = ready!(shared.store.poll_read(&mut shared.read, cx));
        if let Some(data) = read.map_err(BodyError::File)? {
            shared.store.discard(&shared.read);
            shared.writer.take().into_iter().for_each(Waker::wake);
            self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match &mut shared.last {
            Some(last) => Poll::Ready(last.take()),
            None => {
                shared.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    pub(in crate::exchange) fn is_end_stream(&self) -> bool {
        let shared = self.shared.borrow();
        matches!(shared.last, Some(None)) && shared.store.left(&shared.read) == 0
    }

    pub(in crate::exchange) fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

impl Writer {
    async fn run(self, mut source: Streamed, deadline: Option<Instant>) {
        let last = loop {
            let next = poll_fn(|cx| source.poll_frame(cx));
            let frame = match deadline {
                Some(deadline) => timeout_at(deadline, next)
                    .await
                    .unwrap_or(Some(Err(BodyError::Deadline))),
                None => next.await,
            };
            let mut data = match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => data,
                Some(Ok(Err(trailers))) => break Some(Ok(trailers)),
                Some(Err(error)) => break Some(Err(error)),
                None => break None,
            };
            poll_fn(|cx| self.poll_keep(&mut data, cx)).await;
            if source.is_end_stream() {
                break None;
            }
            // A client that keeps up takes the bytes now, so that they never reach the disk.
            yield_now().await;
        };
        let mut shared = self.shared.borrow_mut();
        shared.last = Some(last);
        shared.reader.take().into_iter().for_each(Waker::wake);
    }

    fn poll_keep(&self, data: &mut Bytes, cx: &mut Context<'_>) -> Poll<()> {
        let shared = &mut *self.shared.borrow_mut();
        shared.writer = Some(cx.waker().clone());
        if let Err(shortage) = ready!(shared.store.poll_keep(data, cx)) {
            if !self.guard.was_hindered.replace(true) {
                note_shortage(self.guard.worker(), &self.service, "response", &shortage);
            }
            if shared.store.left(&shared.read) > 0 {
                return Poll::Pending;
            }
            shared.store.pass(std::mem::take(data));
        }
        shared.writer = None;
        shared.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(())
    }
}
