//! The request body sent to a backend. It is streamed, counted and limited in size.

pub(super) mod body_copy;
pub(super) mod budget;
pub(super) mod client_body;
pub(super) mod expect_continue;
pub(super) mod replay;
mod spill;
pub(super) mod store;
#[cfg(test)]
mod tests;
pub(super) mod window;

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use http_body::{Body, Frame, SizeHint};
use raftgate_base::time;
use thiserror::Error;

use self::body_copy::{BodyCopy, CopyWatch, Tap, tap};
use self::budget::{Budgets, Payer, Shortage};
use self::client_body::{ClientBody, ClientBodyError};
use self::expect_continue::ContinueTimeout;
use self::replay::{Keep, Replay};
use self::store::{Piece, Store};
use crate::wire::Trailers;

/// The progress of a request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyState {
    /// The body has not been polled yet, so it can still be sent to another endpoint.
    Unstarted,
    /// The body is being sent.
    Started,
    /// The endpoint is ready for more data, but the client has not sent it yet.
    Awaited,
    /// The last byte has been passed on.
    Complete,
    /// The client aborted the body.
    Broken,
    /// The body exceeded the size limit.
    TooLarge,
    /// The gateway has lost the body, because it is a copy that could not keep up, or its file failed.
    Lagged,
}

/// The progress of a request body, shared between the body and its observers.
#[derive(Debug)]
pub struct BodyProgress {
    state: Cell<BodyState>,
    has_moved: Cell<bool>,
    is_just_asked: Cell<bool>,
    bytes: Cell<u64>,
    taken_bytes: Cell<u64>,
    completed_at: Cell<Option<Instant>>,
    /// The time spent waiting for the client, and the start of the current wait.
    waited: Cell<(Duration, Option<Instant>)>,
    has_client_left: Cell<bool>,
}

impl BodyProgress {
    pub(super) fn new() -> Rc<BodyProgress> {
        Rc::new(BodyProgress {
            state: Cell::new(BodyState::Unstarted),
            has_moved: Cell::new(false),
            is_just_asked: Cell::new(false),
            bytes: Cell::new(0),
            taken_bytes: Cell::new(0),
            completed_at: Cell::new(None),
            waited: Cell::default(),
            has_client_left: Cell::new(false),
        })
    }

    pub(super) fn set(&self, state: BodyState) {
        if self.state.replace(state) == BodyState::Unstarted {
            self.is_just_asked.set(true);
        }
        if state == BodyState::Complete && self.completed_at().is_none() {
            self.completed_at.set(Some(time::now()));
        }
        if matches!(state, BodyState::Started | BodyState::Complete) {
            self.has_moved.set(true);
        }
    }

    fn note_poll(&self, is_pending: bool) {
        if is_pending != self.waited.get().1.is_some() {
            self.waited
                .set((self.time_waited(), is_pending.then(time::now)));
        }
    }

    /// Returns the time for which the reader was ready, but the client had sent nothing more.
    pub fn time_waited(&self) -> Duration {
        let (earlier, since) = self.waited.get();
        earlier + since.map_or(Duration::ZERO, time::since)
    }

    /// Returns true if the body is [broken](BodyState::Broken) because the client has left, and not
    /// because it is malformed.
    pub fn has_client_left(&self) -> bool {
        self.has_client_left.get()
    }

    fn count(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes as u64);
    }

    /// Returns the number of bytes received since the last call.
    pub fn take_bytes(&self) -> u64 {
        self.bytes.get() - self.taken_bytes.replace(self.bytes.get())
    }

    /// Returns the number of all bytes received.
    pub fn total_bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// Returns true if the body was polled for the first time since the last call.
    pub fn is_just_asked(&self) -> bool {
        self.is_just_asked.replace(false)
    }

    /// Returns true if any part of the body was received since the last call.
    pub fn has_moved(&self) -> bool {
        self.has_moved.replace(false)
    }

    /// Returns the time when the client's last byte was forwarded, or `None` if the body is
    /// incomplete.
    pub fn completed_at(&self) -> Option<Instant> {
        self.completed_at.get()
    }

    /// Returns the current state of the body.
    pub fn state(&self) -> BodyState {
        self.state.get()
    }
}

/// The reason why a request body ended prematurely.
#[derive(Debug, Error)]
pub enum BodyError {
    /// The client disconnected or sent a malformed body.
    #[error("the request body was interrupted")]
    Broken(#[source] ClientBodyError),
    /// The body exceeds the limit of the rule or the listener.
    #[error("the request body exceeds {0} bytes")]
    TooLarge(u64),
    /// The body is a copy, and its original ended prematurely.
    #[error("the original of the mirrored body was interrupted")]
    CutOff,
    /// The body is a copy that could not keep up with its original, or whose file cannot be read.
    #[error("the copy of the body is incomplete")]
    Lagged,
}

/// A request body. The type is small because requests are moved often, and an empty body needs no
/// allocation.
#[derive(Debug)]
pub enum RequestBody {
    /// No body.
    Empty,
    /// The client's body, forwarded as it arrives.
    Stream(Box<Stream>),
    /// The client's body, with its beginning buffered so that it can be sent again.
    Replay(Box<Replay>),
    /// A copy of another request's body, for a mirror.
    Copy(Box<BodyCopy>),
}

/// A client's body, counted and limited in size.
#[derive(Debug)]
pub struct Stream {
    incoming: ClientBody,
    /// The body, if it is in memory instead of in `incoming`.
    whole: Option<Rc<Piece>>,
    trailers: Trailers,
    progress: Rc<BodyProgress>,
    /// The number of bytes still allowed, and the total limit.
    allowed: Option<(u64, u64)>,
    /// The copies that are filled while this body is read.
    taps: Vec<Tap>,
    /// Present while the body is waiting for `100 Continue`.
    hold: Option<ContinueTimeout>,
}

impl RequestBody {
    /// Wraps a client's body. At most `bytes_max` bytes and only the given trailers are forwarded.
    pub fn new(
        incoming: ClientBody,
        trailers: impl FnOnce() -> Trailers,
        bytes_max: Option<u64>,
    ) -> RequestBody {
        if incoming.is_end_stream() {
            return RequestBody::Empty;
        }
        let allowed = bytes_max.map(|limit| (limit, limit));
        let progress = BodyProgress::new();
        let trailers = trailers();
        RequestBody::Stream(Box::new(Stream {
            incoming,
            whole: None,
            trailers,
            progress,
            allowed,
            taps: Vec::new(),
            hold: None,
        }))
    }

    /// Wraps a body that is already in memory.
    pub fn whole(bytes: Bytes) -> RequestBody {
        if bytes.is_empty() {
            return RequestBody::Empty;
        }
        RequestBody::Stream(Box::new(Stream {
            incoming: ClientBody::Empty,
            whole: Some(Piece::uncounted(bytes)),
            trailers: Trailers::OfHead,
            progress: BodyProgress::new(),
            allowed: None,
            taps: Vec::new(),
            hold: None,
        }))
    }

    /// Delays the body until [`go_ahead`](RequestBody::go_ahead) is called or one second passes.
    /// Empty bodies, replays and copies are not delayed, so this returns false for them.
    pub fn hold(&mut self) -> bool {
        match self {
            RequestBody::Stream(stream) => {
                stream.hold = Some(ContinueTimeout::default());
                true
            }
            RequestBody::Empty | RequestBody::Replay(_) | RequestBody::Copy(_) => false,
        }
    }

    /// Restarts the `100 Continue` timer before another backend is tried. Has no effect unless the
    /// body is still waiting.
    pub fn hold_anew(&mut self) {
        match self {
            RequestBody::Stream(stream) => stream.hold_anew(),
            RequestBody::Replay(replay) => replay.hold_anew(),
            RequestBody::Empty | RequestBody::Copy(_) => {}
        }
    }

    /// Returns true if the body is waiting for `100 Continue`.
    pub(super) fn is_held(&self) -> bool {
        match self {
            RequestBody::Stream(stream) => stream.is_held(),
            RequestBody::Replay(replay) => replay.is_held(),
            RequestBody::Empty | RequestBody::Copy(_) => false,
        }
    }

    /// Releases the body because the backend sent `100 Continue`.
    pub(super) fn go_ahead(&mut self) {
        match self {
            RequestBody::Stream(stream) => stream.go_ahead(),
            RequestBody::Replay(replay) => replay.go_ahead(),
            RequestBody::Empty | RequestBody::Copy(_) => {}
        }
    }

    /// Records that the response has started, so the retry buffer is no longer needed.
    pub(super) fn note_response_started(&mut self) {
        if let RequestBody::Replay(replay) = self {
            replay.note_response_started();
        }
    }

    /// Starts buffering the beginning of the body, so that [`again`](RequestBody::again) can replay
    /// it. `bytes_max` replaces the limit of `keep`.
    pub fn keep(self, keep: Keep, bytes_max: Option<usize>, budgets: &Arc<Budgets>) -> RequestBody {
        match self {
            RequestBody::Stream(stream) => {
                let kept = Store::of(Payer::of_node(budgets));
                RequestBody::Replay(Box::new(Replay::new(stream, keep, bytes_max, kept)))
            }
            other => other,
        }
    }

    /// Prepares a body that no one has read for [`poll_buffer`](RequestBody::poll_buffer).
    pub fn with_buffer(self, account: Payer) -> RequestBody {
        self.with_store(Store::of(account))
    }

    /// Prepares a body that no one has read for [`poll_buffer_until`](RequestBody::poll_buffer_until) and
    /// [`matched_pieces`](RequestBody::matched_pieces). It can then be read once.
    pub fn for_matching(self, account: Payer) -> RequestBody {
        self.with_store(Store::for_matching(account))
    }

    fn with_store(self, store: Store) -> RequestBody {
        match self {
            RequestBody::Stream(stream) => {
                RequestBody::Replay(Box::new(Replay::buffering(stream, store)))
            }
            other => other,
        }
    }

    /// Reads the whole body into its buffer. After a shortage, the rest streams when the body is read, and
    /// the reader must limit its size.
    ///
    /// # Errors
    ///
    /// Fails if the client's body does.
    pub fn poll_buffer(&self, cx: &mut Context<'_>) -> Poll<Result<Option<Shortage>, BodyError>> {
        self.poll_buffer_until(cx, |_, _| false)
    }

    /// Works like [`RequestBody::poll_buffer`], but stops if `is_enough` returns true after a piece. Its
    /// arguments are the start of a body that is kept for matching, and the minimum length of the whole body.
    ///
    /// # Errors
    ///
    /// Fails if the client's body does.
    pub fn poll_buffer_until(
        &self,
        cx: &mut Context<'_>,
        is_enough: impl FnMut(&[u8], u64) -> bool,
    ) -> Poll<Result<Option<Shortage>, BodyError>> {
        match self {
            RequestBody::Replay(replay) => replay.poll_buffer(cx, is_enough),
            _ => Poll::Ready(Ok(None)),
        }
    }

    /// Returns the bytes that are kept [for matching](RequestBody::for_matching).
    pub fn matched_pieces(&self) -> Vec<Bytes> {
        match self {
            RequestBody::Replay(replay) => replay.matched_pieces(),
            _ => Vec::new(),
        }
    }

    /// Returns true if the whole body is kept, and needs nothing further from the client.
    pub fn is_buffered(&self) -> bool {
        matches!(self, RequestBody::Replay(replay) if replay.is_buffered())
    }

    /// Keeps no further bytes, because a reader of this body now keeps them.
    pub fn stop_keeping(&self) {
        if let RequestBody::Replay(replay) = self {
            replay.stop_keeping();
        }
    }

    /// Returns the same body, rewound to its first byte for a retry, or `None` if the beginning is
    /// no longer available. Only the most recently returned body may be read.
    pub fn again(&self) -> Option<RequestBody> {
        match self {
            RequestBody::Empty => Some(RequestBody::Empty),
            RequestBody::Stream(_) | RequestBody::Copy(_) => None,
            RequestBody::Replay(replay) => replay
                .again()
                .map(|again| RequestBody::Replay(Box::new(again))),
        }
    }

    /// Returns true if the body may be longer than its replay buffer.
    pub fn may_outgrow(&self) -> bool {
        match self {
            RequestBody::Replay(replay) => replay.may_outgrow(),
            RequestBody::Empty | RequestBody::Stream(_) | RequestBody::Copy(_) => false,
        }
    }

    /// Returns true if the body can still be sent from its first byte.
    pub fn is_whole(&self) -> bool {
        match self {
            RequestBody::Empty => true,
            RequestBody::Stream(stream) => stream.state() == BodyState::Unstarted,
            RequestBody::Replay(replay) => replay.is_whole(),
            RequestBody::Copy(copy) => copy.progress().state() == BodyState::Unstarted,
        }
    }

    /// Returns true if the body has not been polled yet.
    pub(super) fn is_untouched(&self) -> bool {
        match self {
            RequestBody::Empty => true,
            RequestBody::Stream(stream) => stream.state() == BodyState::Unstarted,
            RequestBody::Replay(replay) => replay.progress().state() == BodyState::Unstarted,
            RequestBody::Copy(copy) => copy.progress().state() == BodyState::Unstarted,
        }
    }

    /// Returns a copy that is filled while this body is read, and a watch that reports if the copy
    /// lags. Returns `None` if this body is itself a copy, or a replay that is not fully buffered, because
    /// its beginning may already have been read.
    pub fn tap(&mut self, budgets: &Arc<Budgets>) -> Option<(RequestBody, CopyWatch)> {
        match self {
            RequestBody::Empty => Some((RequestBody::Empty, CopyWatch::idle())),
            RequestBody::Stream(stream) => Some(stream.tap(budgets)),
            RequestBody::Replay(replay) if replay.is_buffered() => {
                self.again().zip(Some(CopyWatch::idle()))
            }
            RequestBody::Replay(_) | RequestBody::Copy(_) => None,
        }
    }

    /// Returns a handle to the body's progress, or `None` if there is no body.
    pub fn progress(&self) -> Option<Rc<BodyProgress>> {
        match self {
            RequestBody::Empty => None,
            RequestBody::Stream(stream) => Some(Rc::clone(&stream.progress)),
            RequestBody::Replay(replay) => Some(replay.progress()),
            RequestBody::Copy(copy) => Some(copy.progress()),
        }
    }
}

impl Stream {
    fn tap(&mut self, budgets: &Arc<Budgets>) -> (RequestBody, CopyWatch) {
        let (tap, copy, watch) = tap(self.size_hint(), Payer::of_node(budgets));
        self.taps.push(tap);
        (RequestBody::Copy(Box::new(copy)), watch)
    }

    pub(super) fn state(&self) -> BodyState {
        self.progress.state()
    }

    pub(super) fn is_held(&self) -> bool {
        self.hold.is_some()
    }

    pub(super) fn hold_anew(&mut self) {
        self.hold = self.hold.take().map(|_| ContinueTimeout::default());
    }

    pub(super) fn go_ahead(&mut self) {
        self.hold = None;
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.unsent_whole().is_none() && self.incoming.is_end_stream()
    }

    fn unsent_whole(&self) -> Option<&Rc<Piece>> {
        self.whole
            .as_ref()
            .filter(|_| self.progress.total_bytes() == 0)
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        match self.unsent_whole() {
            Some(piece) => SizeHint::with_exact(piece.length()),
            None => self.incoming.size_hint(),
        }
    }

    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(hold) = &mut self.hold {
            ready!(hold.poll(cx));
            self.hold = None;
        }
        self.progress.set(BodyState::Awaited);
        let polled = match self.unsent_whole() {
            Some(piece) => Some(Ok(Frame::data(piece.lend()))),
            None => {
                let polled = Pin::new(&mut self.incoming).poll_frame(cx);
                self.progress.note_poll(polled.is_pending());
                ready!(polled)
            }
        };
        let mut frame = match polled {
            None => {
                self.complete();
                return Poll::Ready(None);
            }
            Some(Err(error)) => {
                self.progress.set(BodyState::Broken);
                self.progress.has_client_left.set(!error.is_malformed());
                return Poll::Ready(Some(Err(BodyError::Broken(error))));
            }
            Some(Ok(mut frame)) => {
                if let Some(trailers) = frame.trailers_mut() {
                    self.trailers.retain(trailers);
                    if trailers.is_empty() {
                        self.complete();
                        return Poll::Ready(None);
                    }
                }
                frame
            }
        };
        self.progress.set(BodyState::Started);
        self.progress
            .count(frame.data_ref().map_or(0, Buf::remaining));
        if let (Some((left, limit)), Some(data)) = (self.allowed.as_mut(), frame.data_ref()) {
            let Some(rest) = left.checked_sub(data.remaining() as u64) else {
                self.progress.set(BodyState::TooLarge);
                return Poll::Ready(Some(Err(BodyError::TooLarge(*limit))));
            };
            *left = rest;
        }
        self.taps.iter().for_each(|tap| tap.fill(&mut frame));
        // The body is not polled again after its trailers or, if its length is known, after its
        // last byte.
        if frame.is_trailers() || self.incoming.is_end_stream() {
            self.complete();
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn complete(&self) {
        self.progress.set(BodyState::Complete);

        self.taps.iter().for_each(Tap::complete);
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            RequestBody::Empty => Poll::Ready(None),
            RequestBody::Stream(stream) => stream.poll_frame(cx),
            RequestBody::Replay(replay) => replay.poll_frame(cx),
            RequestBody::Copy(copy) => copy.poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Empty => true,
            RequestBody::Stream(stream) => stream.is_end_stream(),
            RequestBody::Replay(replay) => replay.is_end_stream(),
            RequestBody::Copy(copy) => copy.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Empty => SizeHint::with_exact(0),
            RequestBody::Stream(stream) => stream.size_hint(),
            RequestBody::Replay(replay) => replay.size_hint(),
            RequestBody::Copy(copy) => copy.size_hint(),
        }
    }
}
