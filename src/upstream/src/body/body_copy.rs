//! Copies a request body for a mirrored request while the original is being forwarded.
//!
//! The original never waits for the copy. Unread bytes are buffered up to a limit, and a copy that
//! falls further behind is abandoned.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use tokio::sync::Notify;

use super::budget::Payer;
use super::store::{Cursor, Store};
use super::{BodyError, BodyProgress, BodyState};

/// The maximum number of bytes by which a copy may lag behind. This leaves room for the data that a
/// client sends while the mirror's connection is being opened.
const BUFFER_BYTES_MAX: u64 = 1024 * 1024;

/// The state shared by the writer and the reader of a copy.
#[derive(Debug)]
struct Shared {
    buffer: RefCell<Buffer>,
    has_lagged: Notify,
}

#[derive(Debug)]
struct Buffer {
    bytes: Store,
    read: Cursor,
    trailers: Option<HeaderMap>,
    end: End,
    reader: Option<Waker>,
}

/// The way in which a copy ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The copy has not ended yet.
    Open,
    /// The whole body was received.
    Complete,
    /// The original body was dropped before its end.
    CutOff,
    /// The reader was too slow.
    Lagged,
}

/// The writing end of a copy, filled by the original body. Dropping it ends the copy.
#[derive(Debug)]
pub(crate) struct Tap(Rc<Shared>);

/// The reading end of a copied request body.
#[derive(Debug)]
pub struct BodyCopy {
    shared: Rc<Shared>,
    progress: Rc<BodyProgress>,
    /// The remaining length, derived from the length of the original.
    left: SizeHint,
}

/// Signals that a copy was abandoned because it lagged behind.
#[derive(Debug)]
pub struct CopyWatch(Option<Rc<Shared>>);

/// Creates a copy for a body of the given length.
pub(crate) fn tap(length: SizeHint, account: Payer) -> (Tap, BodyCopy, CopyWatch) {
    let buffer = Buffer {
        bytes: Store::of(account),
        read: Cursor::default(),
        trailers: None,
        end: End::Open,
        reader: None,
    };
    let shared = Rc::new(Shared {
        buffer: RefCell::new(buffer),
        has_lagged: Notify::new(),
    });
    let copy = BodyCopy {
        shared: Rc::clone(&shared),
        progress: BodyProgress::new(),
        left: length,
    };
    (Tap(Rc::clone(&shared)), copy, CopyWatch(Some(shared)))
}

impl Tap {
    /// Appends a frame of the original body to the copy.
    pub(crate) fn fill(&self, frame: &mut Frame<Bytes>) {
        let mut buffer = self.0.buffer.borrow_mut();
        if buffer.end != End::Open {
            return;
        }
        if let Some(data) = frame.data_mut()
            && (buffer.unread() + data.len() as u64 > BUFFER_BYTES_MAX
                || buffer.bytes.keep(data).is_err())
        {
            buffer.end(End::Lagged);
            self.0.has_lagged.notify_one();
            return;
        }
        if let Some(trailers) = frame.trailers_ref() {
            buffer.trailers = Some(trailers.clone());
        }
        buffer.wake();
    }

    /// Marks the copy as complete.
    pub(crate) fn complete(&self) {
        self.0.buffer.borrow_mut().end(End::Complete);
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.0.buffer.borrow_mut().end(End::CutOff);
    }
}

impl Buffer {
    fn unread(&self) -> u64 {
        self.bytes.left(&self.read)
    }

    /// Ends the copy. Only the first call has an effect.
    fn end(&mut self, end: End) {
        if self.end == End::Open {
            self.end = end;
            if end != End::Complete {
                self.bytes.clear();
            }
            self.wake();
        }
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl BodyCopy {
    pub(crate) fn progress(&self) -> Rc<BodyProgress> {
        Rc::clone(&self.progress)
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let buffer = &mut *self.shared.buffer.borrow_mut();
        let (state, polled) = match buffer.end {
            End::CutOff => (BodyState::Broken, Some(Err(BodyError::CutOff))),
            End::Lagged => (BodyState::Lagged, Some(Err(BodyError::Lagged))),
            end if buffer.unread() > 0 => {
                let read = ready!(buffer.bytes.poll_read(&mut buffer.read, cx));
                let bytes = read.map_err(|_| BodyError::Lagged)?.unwrap_or_default();
                buffer.bytes.discard(&buffer.read);
                self.left = reduce_hint(self.left, bytes.len() as u64);
                let is_last =
                    end == End::Complete && buffer.unread() == 0 && buffer.trailers.is_none();
                (
                    if is_last {
                        BodyState::Complete
                    } else {
                        BodyState::Started
                    },
                    Some(Ok(Frame::data(bytes))),
                )
            }
            End::Complete => (
                BodyState::Complete,
                buffer
                    .trailers
                    .take()
                    .map(|trailers| Ok(Frame::trailers(trailers))),
            ),
            End::Open => {
                buffer.reader = Some(cx.waker().clone());
                self.progress.set(BodyState::Awaited);
                return Poll::Pending;
            }
        };
        self.progress.set(state);
        Poll::Ready(polled)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        let buffer = self.shared.buffer.borrow();
        buffer.end == End::Complete && buffer.unread() == 0 && buffer.trailers.is_none()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.left
    }
}

fn reduce_hint(hint: SizeHint, bytes: u64) -> SizeHint {
    let mut left = SizeHint::new();
    left.set_lower(hint.lower().saturating_sub(bytes));
    if let Some(upper) = hint.upper() {
        left.set_upper(upper.saturating_sub(bytes));
    }
    left
}

impl CopyWatch {
    /// Returns a watch that never fires, for a request without a body.
    pub(crate) fn idle() -> CopyWatch {
        CopyWatch(None)
    }

    /// Waits until the copy falls too far behind. Never returns if the copy keeps up.
    pub async fn lagged(&self) {
        match &self.0 {
            Some(shared) => shared.has_lagged.notified().await,
            None => std::future::pending().await,
        }
    }
}
