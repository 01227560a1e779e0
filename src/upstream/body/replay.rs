//! A request's body that can be sent again: its beginning is kept as it passes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};

use super::{BodyError, BodyProgress, BodyState, Stream};

/// Bytes of a short body.
const SHORT_BYTES_MAX: usize = 64 * 1024;
/// Bytes of a long one.
const LONG_BYTES_MAX: usize = 1024 * 1024;
/// Bytes that a worker keeps of all requests. What comes while they are taken is sent once: clients that are slow must not fill the memory.
const KEPT_BYTES_OF_WORKER_MAX: usize = 64 * 1024 * 1024;

/// How much of a body is kept. Of one that is longer nothing is, once more than that came: it is sent once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// 64 KiB.
    Short,
    /// A MiB.
    Long,
    /// A MiB, also of a body that is known to be longer. For backends that say when they did nothing with a request: they do before much more went out.
    Beginning,
}

thread_local! {
    static KEPT_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// The beginning of a body, and how much of one is kept.
#[derive(Debug)]
struct Kept {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Kept {
    fn new(bytes_max: usize) -> Kept {
        Kept {
            bytes: Vec::new(),
            bytes_max,
        }
    }

    /// Adds to it where there is room. All of the body has this `length` at least.
    fn keep(&mut self, data: &[u8], length: usize) -> bool {
        let own = self.bytes.len() + data.len();
        let all = KEPT_BYTES.get() + data.len();
        let has_room = own <= self.bytes_max && all <= all_max(own);
        if has_room {
            if self.bytes.is_empty() {
                self.bytes
                    .reserve_exact(length.min(self.bytes_max).max(data.len()));
            }
            // Copied, so that many small pieces take no more room than their bytes.
            self.bytes.extend_from_slice(data);
            KEPT_BYTES.set(all);
        }
        has_room
    }
}

/// Bytes that a worker may keep of all requests where one of them has so many. Half of the room is for short bodies alone.
fn all_max(own: usize) -> usize {
    if own > SHORT_BYTES_MAX {
        KEPT_BYTES_OF_WORKER_MAX / 2
    } else {
        KEPT_BYTES_OF_WORKER_MAX
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        KEPT_BYTES.set(KEPT_BYTES.get() - self.bytes.len());
    }
}

/// What all tries of one request share.
#[derive(Debug)]
struct Source {
    stream: Box<Stream>,
    /// What came so far.
    kept: Kept,
    trailers: Option<HeaderMap>,
    /// Whether nothing is kept because its length says that it is too long: then it is whole until it begins.
    is_too_long: bool,
    /// Whether more came than is kept.
    is_cut: bool,
}

/// The body of one try. Its progress is its own: what an earlier try has sent is not what this one has.
#[derive(Debug)]
pub struct Replay {
    source: Rc<RefCell<Source>>,
    progress: Rc<BodyProgress>,
    /// Bytes of what is kept that this try has sent.
    sent: usize,
    are_trailers_sent: bool,
    /// Whether its answer began.
    is_answered: bool,
}

impl Replay {
    pub(crate) fn new(stream: Box<Stream>, keep: Keep) -> Replay {
        let bytes_max = if keep == Keep::Short {
            SHORT_BYTES_MAX
        } else {
            LONG_BYTES_MAX
        };
        let is_too_long = keep != Keep::Beginning && stream.size_hint().lower() > bytes_max as u64;
        let source = Source {
            stream,
            kept: Kept::new(bytes_max),
            trailers: None,
            is_too_long,
            is_cut: false,
        };
        Replay::of(Rc::new(RefCell::new(source)))
    }

    fn of(source: Rc<RefCell<Source>>) -> Replay {
        Replay {
            source,
            progress: BodyProgress::new(),
            sent: 0,
            are_trailers_sent: false,
            is_answered: false,
        }
    }

    /// Whether it may be longer than what is kept, or than there is room for. One of unknown length may.
    pub(crate) fn may_outgrow(&self) -> bool {
        let source = self.source.borrow();
        let upper = source
            .stream
            .size_hint()
            .upper()
            .and_then(|upper| usize::try_from(upper).ok());
        upper.is_none_or(|upper| {
            upper > source.kept.bytes_max || KEPT_BYTES.get() + upper > all_max(upper)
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

    /// Once more is read, nothing is kept any longer, unless another try may follow for what the answer says.
    pub(crate) fn note_answered(&mut self) {
        self.is_answered = true;
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let is_last_try = self.is_answered && Rc::strong_count(&self.source) == 1;
        let mut source = self.source.borrow_mut();
        if let Some(rest) = source
            .kept
            .bytes
            .get(self.sent..)
            .filter(|rest| !rest.is_empty())
        {
            let rest = Bytes::copy_from_slice(rest);
            self.sent += rest.len();
            let is_last = source.stream.state() == BodyState::Complete && source.trailers.is_none();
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
        let polled = source.stream.poll_frame(cx);
        self.progress.set(source.stream.state());
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            self.sent += source.keep(frame);
            self.are_trailers_sent |= frame.is_trailers();
        }
        polled
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        let source = self.source.borrow();
        let are_trailers_through = source.trailers.is_none() || self.are_trailers_sent;
        source.stream.state() == BodyState::Complete
            && self.sent >= source.kept.bytes.len()
            && are_trailers_through
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let source = self.source.borrow();
        let left = source.kept.bytes.len().saturating_sub(self.sent) as u64;
        let coming = source.stream.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(coming.lower() + left);
        if let Some(upper) = coming.upper() {
            hint.set_upper(upper + left);
        }
        hint
    }
}

impl Source {
    /// Keeps no more of it, nor what there was.
    fn cut(&mut self) {
        self.is_cut = true;
        self.kept = Kept::new(0);
    }

    /// Keeps what passes, if all of it can be kept; gives how many bytes of it are.
    fn keep(&mut self, frame: &Frame<Bytes>) -> usize {
        if let Some(trailers) = frame.trailers_ref() {
            self.trailers = Some(trailers.clone());
        }
        let Some(data) = frame.data_ref().filter(|_| !self.is_cut) else {
            return 0;
        };
        let left = usize::try_from(self.stream.size_hint().lower()).unwrap_or(usize::MAX);
        if self.is_too_long || !self.kept.keep(data, data.len().saturating_add(left)) {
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
    fn a_worker_keeps_so_much_of_all_requests() {
        let fill = |bytes: usize, length: usize| {
            let part = vec![0; length];
            let mut all: Vec<Kept> = (0..bytes / length).map(|_| Kept::new(length)).collect();
            assert!(all.iter_mut().all(|kept| kept.keep(&part, 0)));
            all
        };
        let half = KEPT_BYTES_OF_WORKER_MAX / 2;
        let long = fill(half, LONG_BYTES_MAX);
        let mut next = Kept::new(LONG_BYTES_MAX);
        assert!(
            !next.keep(&[0; SHORT_BYTES_MAX + 1], 0),
            "the other half is for short ones"
        );
        let mut short = fill(half, SHORT_BYTES_MAX);
        assert!(!next.keep(b"x", 0));
        short.pop();
        assert!(
            next.keep(&[0; SHORT_BYTES_MAX], 0) && !next.keep(b"x", 0),
            "one takes the room of the other, and no more"
        );
        drop((short, long, next));
        assert_eq!(KEPT_BYTES.get(), 0);
    }
}
