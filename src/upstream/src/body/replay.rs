//! A request body that can be sent again, because it is kept while it is forwarded, or before that.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};

use super::budget::{Medium, Payer, Shortage};
use super::store::{Cursor, Store};
use super::{BodyError, BodyProgress, BodyState, Stream};

/// The buffer size for [`Keep::Long`] and [`Keep::Beginning`].
const LONG_BYTES_MAX: u64 = 1024 * 1024;

/// How much of a body is buffered for retries. If a body exceeds this limit, the buffer is freed
/// and the body is sent only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// Up to 1 MiB.
    Long,
    /// Up to 1 MiB, even if the body is known to be longer. This suits backends that report
    /// unprocessed requests, because the report arrives before much of the body has been sent.
    Beginning,
}

/// The state shared by all attempts of one request.
#[derive(Debug)]
struct ReplayState {
    stream: Box<Stream>,
    /// The bytes received so far.
    kept: Store,
    /// The number of bytes that are kept while the body is sent.
    bytes_max: u64,
    /// The piece after `kept` that was read ahead, and for which there was no room.
    unkept: Option<Bytes>,
    trailers: Option<HeaderMap>,
    /// True if the declared length exceeds the limit. In that case nothing is buffered, so the body
    /// can be sent again only if reading has not started.
    is_too_long: bool,
    /// True if more bytes were received than are buffered.
    is_cut: bool,
    /// True if the length stays unknown after the body has arrived, because the client has declared none.
    hides_length: bool,
}

/// The body of one attempt. Each attempt tracks its own progress.
#[derive(Debug)]
pub struct Replay {
    source: Rc<RefCell<ReplayState>>,
    progress: Rc<BodyProgress>,
    /// The end of the buffered bytes that this attempt has sent.
    sent: Cursor,
    are_trailers_sent: bool,
    /// True once the response to this attempt has started.
    has_response: bool,
}

impl Replay {
    pub(crate) fn new(
        stream: Box<Stream>,
        keep: Keep,
        bytes_max: Option<usize>,
        kept: Store,
    ) -> Replay {
        let bytes_max = bytes_max.map_or(LONG_BYTES_MAX, |bytes| bytes as u64);
        let is_too_long = keep != Keep::Beginning && stream.size_hint().lower() > bytes_max;
        let hides_length = kept.is_for_matching && stream.size_hint().exact().is_none();
        let source = ReplayState {
            stream,
            kept,
            bytes_max,
            unkept: None,
            trailers: None,
            is_too_long,
            is_cut: false,
            hides_length,
        };
        Replay::of(Rc::new(RefCell::new(source)))
    }

    pub(super) fn buffering(stream: Box<Stream>, kept: Store) -> Replay {
        Replay::new(stream, Keep::Beginning, Some(0), kept)
    }

    pub(super) fn matched_pieces(&self) -> Vec<Bytes> {
        self.source.borrow_mut().kept.pieces()
    }

    pub(super) fn poll_buffer(
        &self,
        cx: &mut Context<'_>,
        mut is_enough: impl FnMut(&[u8], u64) -> bool,
    ) -> Poll<Result<Option<Shortage>, BodyError>> {
        let source = &mut *self.source.borrow_mut();
        loop {
            if let Some(data) = &mut source.unkept
                && let Err(shortage) = ready!(source.kept.poll_keep(data, cx))
            {
                source.stream.allowed = None;
                return Poll::Ready(Ok(Some(shortage)));
            }
            if source.unkept.take().is_some() {
                let length_min = source
                    .kept
                    .length()
                    .saturating_add(source.stream.size_hint().lower());
                if is_enough(source.kept.start(), length_min) {
                    return Poll::Ready(Ok(None));
                }
            }
            if source.stream.state() == BodyState::Complete {
                return Poll::Ready(Ok(None));
            }
            match ready!(source.stream.poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => source.unkept = Some(data),
                Some(Err(frame)) => source.trailers = frame.into_trailers().ok(),
                None => {}
            }
        }
    }

    pub(super) fn is_buffered(&self) -> bool {
        let source = self.source.borrow();
        source.has_arrived() && !source.is_cut
    }

    pub(super) fn stop_keeping(&self) {
        self.source.borrow_mut().bytes_max = 0;
    }

    fn of(source: Rc<RefCell<ReplayState>>) -> Replay {
        Replay {
            source,
            progress: BodyProgress::new(),
            sent: Cursor::default(),
            are_trailers_sent: false,
            has_response: false,
        }
    }

    /// Returns true if the body may exceed its own limit or the node's budget. This is always
    /// true for a body of unknown length.
    pub(crate) fn may_outgrow(&self) -> bool {
        let source = self.source.borrow();
        let fits = |upper| {
            upper <= source.bytes_max
                && Payer::of_node(&source.kept.account.budgets)
                    .check(Medium::Memory, upper, upper)
                    .is_ok()
        };
        !source.has_arrived() && !source.stream.size_hint().upper().is_some_and(fits)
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
        if source.kept.is_for_matching {
            source.kept.seal_tail();
        }
        let kept = ready!(source.kept.poll_read(&mut self.sent, cx)).map_err(|error| {
            tracing::error!(%error, "cannot read a buffered body; check the disk of `buffers.dir`");
            self.progress.set(BodyState::Lagged);
            BodyError::Lagged
        })?;
        if source.kept.is_for_matching {
            // Such a body has one reader.
            source.kept.discard(&self.sent);
            // A stream that has failed during the match would look complete if it were read again.
            if kept.is_none() && source.stream.state() == BodyState::Broken {
                self.progress.set(BodyState::Broken);
                return Poll::Ready(Some(Err(BodyError::CutOff)));
            }
        }
        if let Some(rest) = kept.or_else(|| source.take_unkept()) {
            self.progress.count(rest.len());
            // The connection's idle timeout follows the client's stream.
            source.stream.progress.has_moved.set(true);
            let is_last = source.kept.left(&self.sent) == 0
                && source.has_arrived()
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
            source.keep(frame);
            source.kept.skip_all(&mut self.sent);
            self.are_trailers_sent |= frame.is_trailers();
        }
        polled
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        let source = self.source.borrow();
        let are_trailers_through = source.trailers.is_none() || self.are_trailers_sent;
        source.has_arrived() && source.kept.left(&self.sent) == 0 && are_trailers_through
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let source = self.source.borrow();
        let unkept = source.unkept.as_ref().map_or(0, |data| data.len() as u64);
        let left = source.kept.left(&self.sent) + unkept;
        // Over HTTP/1.1, a body with a length cannot have trailers.
        let coming = match source.stream.state() {
            BodyState::Complete if source.trailers.is_none() => SizeHint::with_exact(0),
            _ => source.stream.size_hint(),
        };
        let mut hint = SizeHint::new();
        hint.set_lower(coming.lower() + left);
        if let Some(upper) = coming.upper().filter(|_| !source.hides_length) {
            hint.set_upper(upper + left);
        }
        hint
    }
}

impl ReplayState {
    /// Returns true if no byte follows the kept ones.
    fn has_arrived(&self) -> bool {
        self.stream.state() == BodyState::Complete && self.unkept.is_none()
    }

    /// Stops buffering and frees the buffer.
    fn cut(&mut self) {
        self.is_cut = true;
        self.kept.clear();
    }

    fn take_unkept(&mut self) -> Option<Bytes> {
        let data = self.unkept.take()?;
        self.cut();
        Some(data)
    }

    /// Buffers `frame` if it fits completely.
    fn keep(&mut self, frame: &mut Frame<Bytes>) {
        if let Some(trailers) = frame.trailers_ref() {
            self.trailers = Some(trailers.clone());
        }
        if let Some(data) = frame.data_mut().filter(|_| !self.is_cut) {
            let fits =
                !self.is_too_long && self.kept.length() + data.len() as u64 <= self.bytes_max;
            if !fits || self.kept.keep(data).is_err() {
                self.cut();
            }
        }
    }
}
