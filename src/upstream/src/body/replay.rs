//! A request body that can be sent again, because its beginning is buffered while it is forwarded.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use raftgate_base::memory::KEPT_BODIES;

use super::{BodyError, BodyProgress, BodyState, Stream};

/// The buffer size for [`Keep::Short`].
const SHORT_BYTES_MAX: usize = 64 * 1024;
/// The buffer size for [`Keep::Long`] and [`Keep::Beginning`].
const LONG_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of bytes that a worker buffers for all requests, so that slow clients cannot
/// exhaust memory. Bodies that do not fit are sent only once.
const KEPT_BYTES_PER_WORKER_MAX: usize = 64 * 1024 * 1024;

/// The size from which a piece is kept on its own.
const PIECE_BYTES_MIN: usize = 1024;

/// How much of a body is buffered for retries. If a body exceeds this limit, the buffer is freed
/// and the body is sent only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// Up to 64 KiB.
    Short,
    /// Up to 1 MiB.
    Long,
    /// Up to 1 MiB, even if the body is known to be longer. This suits backends that report
    /// unprocessed requests, because the report arrives before much of the body has been sent.
    Beginning,
}

thread_local! {
    static KEPT_BYTES: Cell<usize> = const { Cell::new(0) };
    /// The piece that was passed on last. A body that is kept for its fallback and for retries shares it.
    static LAST_PIECE: RefCell<Weak<Piece>> = const { RefCell::new(Weak::new()) };
}

/// A part of a body, which counts against the limits until it is dropped.
#[derive(Debug)]
struct Piece(Bytes);

fn release(bytes: usize) {
    KEPT_BYTES.set(KEPT_BYTES.get() - bytes);
    KEPT_BODIES.count(bytes, 0);
}

impl Drop for Piece {
    fn drop(&mut self) {
        release(self.0.len());
    }
}

fn lend(piece: &Rc<Piece>) -> Bytes {
    LAST_PIECE.set(Rc::downgrade(piece));
    piece.0.clone()
}

/// The buffered beginning of a body, and the buffer's size limit.
#[derive(Debug)]
struct Kept {
    /// The pieces, each with the offset of its end.
    pieces: Vec<(usize, Rc<Piece>)>,
    /// The small pieces after those, which would otherwise need more memory than their size.
    tail: Vec<u8>,
    length: usize,
    bytes_max: usize,
}

impl Kept {
    fn new(bytes_max: usize) -> Kept {
        Kept {
            pieces: Vec::new(),
            tail: Vec::new(),
            length: 0,
            bytes_max,
        }
    }

    /// Appends `data` and returns true if there is room. It may replace `data` with the kept copy.
    fn keep(&mut self, data: &mut Bytes) -> bool {
        let own = self.length + data.len();
        let is_small = data.len() < PIECE_BYTES_MIN;
        let shared = LAST_PIECE
            .with_borrow(Weak::upgrade)
            .filter(|piece| !is_small && std::ptr::eq(&*piece.0, &**data));
        let all = KEPT_BYTES.get() + data.len();
        if own > self.bytes_max
            || (shared.is_none() && (all > worker_limit(own) || KEPT_BODIES.is_exceeded(own)))
        {
            return false;
        }
        if shared.is_none() {
            KEPT_BYTES.set(all);
            KEPT_BODIES.count(0, data.len());
        }
        if is_small {
            self.tail.extend_from_slice(data);
        } else {
            if !self.tail.is_empty() {
                self.pieces.push((
                    self.length,
                    Rc::new(Piece(std::mem::take(&mut self.tail).into())),
                ));
            }
            // The original may be part of a larger buffer.
            let piece = shared.unwrap_or_else(|| Rc::new(Piece(Bytes::copy_from_slice(data))));
            *data = lend(&piece);
            self.pieces.push((own, piece));
        }
        self.length = own;
        true
    }

    /// Returns the next bytes after an offset.
    fn after(&self, offset: usize) -> Option<Bytes> {
        let next = self
            .pieces
            .get(self.pieces.partition_point(|(end, _)| *end <= offset));
        (offset < self.length).then(|| match next {
            Some((end, piece)) => lend(piece).slice(piece.0.len() - (end - offset)..),
            None => Bytes::copy_from_slice(&self.tail[self.tail.len() - (self.length - offset)..]),
        })
    }
}

/// Returns the worker's buffer limit for a request that has buffered `own` bytes. Half of the
/// budget is reserved for short bodies.
fn worker_limit(own: usize) -> usize {
    if own > SHORT_BYTES_MAX {
        KEPT_BYTES_PER_WORKER_MAX / 2
    } else {
        KEPT_BYTES_PER_WORKER_MAX
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        release(self.tail.len());
    }
}

/// The state shared by all attempts of one request.
#[derive(Debug)]
struct ReplayState {
    stream: Box<Stream>,
    /// The bytes received so far.
    kept: Kept,
    trailers: Option<HeaderMap>,
    /// True if the declared length exceeds the limit. In that case nothing is buffered, so the body
    /// can be sent again only if reading has not started.
    is_too_long: bool,
    /// True if more bytes were received than are buffered.
    is_cut: bool,
}

/// The body of one attempt. Each attempt tracks its own progress.
#[derive(Debug)]
pub struct Replay {
    source: Rc<RefCell<ReplayState>>,
    progress: Rc<BodyProgress>,
    /// The number of buffered bytes that this attempt has sent.
    sent: usize,
    are_trailers_sent: bool,
    /// True once the response to this attempt has started.
    has_response: bool,
}

impl Replay {
    pub(crate) fn new(stream: Box<Stream>, keep: Keep, bytes_max: Option<usize>) -> Replay {
        let bytes_max = bytes_max.unwrap_or(if keep == Keep::Short {
            SHORT_BYTES_MAX
        } else {
            LONG_BYTES_MAX
        });
        let is_too_long = keep != Keep::Beginning && stream.size_hint().lower() > bytes_max as u64;
        let source = ReplayState {
            stream,
            kept: Kept::new(bytes_max),
            trailers: None,
            is_too_long,
            is_cut: false,
        };
        Replay::of(Rc::new(RefCell::new(source)))
    }

    fn of(source: Rc<RefCell<ReplayState>>) -> Replay {
        Replay {
            source,
            progress: BodyProgress::new(),
            sent: 0,
            are_trailers_sent: false,
            has_response: false,
        }
    }

    /// Returns true if the body may exceed its own limit or the worker's budget. This is always
    /// true for a body of unknown length.
    pub(crate) fn may_outgrow(&self) -> bool {
        let source = self.source.borrow();
        let upper = source
            .stream
            .size_hint()
            .upper()
            .and_then(|upper| usize::try_from(upper).ok());
        upper.is_none_or(|upper| {
            upper > source.kept.bytes_max
                || KEPT_BYTES.get() + upper > worker_limit(upper)
                || KEPT_BODIES.is_exceeded(upper)
        })
    }

    pub(crate) fn again(&self) -> Option<Replay> {
        self.is_whole().then(|| Replay::of(Rc::clone(&self.source)))
    }

    pub(crate) fn is_whole(&self) -> bool {
        let source = self.source.borrow();
        !source.is_cut
            && !matches!(
                source.stream.state(),
                BodyState::Broken | BodyState::TooLarge
            )
    }

    pub(crate) fn progress(&self) -> Rc<BodyProgress> {
        Rc::clone(&self.progress)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.source.borrow().stream.is_held()
    }

    pub(crate) fn hold_anew(&self) {
        self.source.borrow_mut().stream.hold_anew();
    }

    pub(crate) fn go_ahead(&self) {
        self.source.borrow_mut().stream.go_ahead();
    }

    /// Records that the response has started. The next read frees the buffer, unless the response
    /// may still cause a retry.
    pub(crate) fn note_response_started(&mut self) {
        self.has_response = true;
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let is_last_try = self.has_response && Rc::strong_count(&self.source) == 1;
        let mut source = self.source.borrow_mut();
        if let Some(rest) = source.kept.after(self.sent) {
            self.sent += rest.len();
            self.progress.count(rest.len());
            let is_last = self.sent == source.kept.length
                && source.stream.state() == BodyState::Complete
                && source.trailers.is_none();
            self.progress.set(if is_last {
                BodyState::Complete
            } else {
                BodyState::Started
            });
            return Poll::Ready(Some(Ok(Frame::data(rest))));
        }
        if source.stream.state() == BodyState::Complete {
            self.progress.set(BodyState::Complete);
            let trailers = source.trailers.clone().filter(|_| !self.are_trailers_sent);
            self.are_trailers_sent = true;
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        }
        if is_last_try && !source.is_cut {
            source.cut();
        }
        let mut polled = source.stream.poll_frame(cx);
        self.progress.set(source.stream.state());
        self.progress
            .note_poll(source.stream.state() == BodyState::Awaited);
        self.progress
            .has_client_left
            .set(source.stream.progress.has_client_left());
        if let Poll::Ready(Some(Ok(frame))) = &mut polled {
            self.progress.count(frame.data_ref().map_or(0, Bytes::len));
            self.sent += source.keep(frame);
            self.are_trailers_sent |= frame.is_trailers();
        }
        polled
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        let source = self.source.borrow();
        let are_trailers_through = source.trailers.is_none() || self.are_trailers_sent;
        source.stream.state() == BodyState::Complete
            && self.sent >= source.kept.length
            && are_trailers_through
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let source = self.source.borrow();
        let left = source.kept.length.saturating_sub(self.sent) as u64;
        let coming = source.stream.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(coming.lower() + left);
        if let Some(upper) = coming.upper() {
            hint.set_upper(upper + left);
        }
        hint
    }
}

impl ReplayState {
    /// Stops buffering and frees the buffer.
    fn cut(&mut self) {
        self.is_cut = true;
        self.kept = Kept::new(0);
    }

    /// Buffers `frame` if it fits completely. Returns the number of bytes buffered.
    fn keep(&mut self, frame: &mut Frame<Bytes>) -> usize {
        if let Some(trailers) = frame.trailers_ref() {
            self.trailers = Some(trailers.clone());
        }
        let Some(data) = frame.data_mut().filter(|_| !self.is_cut) else {
            return 0;
        };

        if self.is_too_long || !self.kept.keep(data) {
            self.cut();
            return 0;
        }
        data.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_is_kept_twice_has_one_copy() {
        let mut both = [Kept::new(LONG_BYTES_MAX), Kept::new(LONG_BYTES_MAX)];
        let pieces = [vec![1; 3], vec![2; 5000], vec![3; 4]];
        for mut piece in pieces.clone().map(Bytes::from) {
            assert!(both.iter_mut().all(|kept| kept.keep(&mut piece)));
        }
        assert_eq!(KEPT_BYTES.get(), 5014);
        let [_, inner] = both;
        let mut read = vec![1];
        while let Some(piece) = inner.after(read.len()) {
            read.extend(piece);
        }
        assert_eq!(read, pieces.concat());
    }

    #[test]
    fn a_worker_limits_the_bytes_buffered_for_all_requests() {
        let fill = |bytes: usize, length: usize| {
            let part = vec![0; length];
            let mut all: Vec<Kept> = (0..bytes / length).map(|_| Kept::new(length)).collect();
            assert!(
                all.iter_mut()
                    .all(|kept| kept.keep(&mut part.to_vec().into()))
            );
            all
        };
        let half = KEPT_BYTES_PER_WORKER_MAX / 2;
        let long = fill(half, LONG_BYTES_MAX);
        let mut next = Kept::new(LONG_BYTES_MAX);
        assert!(
            !next.keep(&mut [0; SHORT_BYTES_MAX + 1].to_vec().into()),
            "the other half is for short ones"
        );
        let mut short = fill(half, SHORT_BYTES_MAX);
        assert!(!next.keep(&mut b"x".to_vec().into()));
        short.pop();
        assert!(
            next.keep(&mut [0; SHORT_BYTES_MAX].to_vec().into())
                && !next.keep(&mut b"x".to_vec().into()),
            "one takes the room of the other, and no more"
        );
        drop((short, long, next));
        assert_eq!(KEPT_BYTES.get(), 0);
    }
}
