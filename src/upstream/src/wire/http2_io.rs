//! The socket wrapper below h2, which batches writes and limits reads.
//!
//! h2 writes each frame with a separate system call. An [`Http2Io`] collects the frames from one
//! poll of the connection, and the caller sends them with one call. The buffer is bounded, and
//! a frame of at least [`DIRECT_BYTES_MIN`] is not copied into it.
//!
//! h2 reads all available data before other tasks on the thread can run, and small frames are
//! expensive. For example, eight connections that sent a flood of SETTINGS frames delayed other
//! requests by 171 ms (99th percentile). Each turn therefore stops reading after [`TURN`]
//! ([`Http2Io::begin_turn`]).
//!
//! Received bytes pass through a [`FrameRewriter`]. The caller can insert its own frame between two
//! frames written by h2 ([`Http2Io::insert`]).
//!
//! The layer below may also buffer, as TLS does with a record that did not fit into the socket, so
//! only flushed bytes count as sent.

use std::cell::RefCell;
use std::future::Future as _;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use raftgate_base::time;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;

use super::frame_rewriter::FrameRewriter;
use super::permit::{Buffer, Permit};

/// The maximum number of buffered bytes.
const BYTES_MAX: usize = 64 * 1024;
/// The minimum size of a write that bypasses the buffer. Frames of the usual 16 KiB are collected, because
/// each would need a system call, and with its header two TLS records.
const DIRECT_BYTES_MIN: usize = 32 * 1024;
/// The minimum size of a write that is collected only with a [`Permit`].
const LARGE_BYTES_MIN: usize = 8 * 1024;
/// The time limit for reading in one turn. A single 8 KiB read can exceed this limit if it contains
/// 900 small frames, whereas 8 KiB of body data takes only a hundredth of the limit.
const TURN: Duration = Duration::from_micros(250);
/// The maximum capacity that the write buffer keeps once it is empty.
const KEPT_BYTES_MAX: usize = 4 * 1024;

/// A socket that buffers writes until [`Http2Io::poll_send`].
#[derive(Debug)]
pub struct Http2Io<I>(Rc<RefCell<Inner<I>>>);

#[derive(Debug)]
struct Inner<I> {
    /// The last read error, stored because h2 keeps only its text.
    read_error: Option<io::Error>,
    io: I,
    rewriter: FrameRewriter,
    /// The start of the current turn. Reads are unlimited before the first turn.
    turn: Option<Instant>,
    /// Whether the current turn has performed a read. Every turn gets at least one read.
    has_read: bool,
    /// Whether a read has completed since the last `take_heard`.
    has_received: bool,
    /// The caller's frame, which waits until h2 is at a frame boundary.
    inserted: &'static [u8],
    waiting: BytesMut,
    /// Whether written bytes may still be buffered in the layer below.
    is_unflushed: bool,
    /// Whether the socket has refused a part of `waiting`.
    is_blocked: bool,
    permit: Permit,
}

impl<I> Clone for Http2Io<I> {
    fn clone(&self) -> Http2Io<I> {
        Http2Io(Rc::clone(&self.0))
    }
}

impl<I: AsyncWrite + Unpin> Http2Io<I> {
    /// Wraps `io`, whose input starts with `preface_bytes` before the first frame.
    pub fn new(io: I, preface_bytes: usize) -> Http2Io<I> {
        let turn = None;
        let waiting = BytesMut::new();
        let rewriter = FrameRewriter::new(preface_bytes);
        let read_error = None;
        let has_read = false;
        let has_received = false;
        let is_unflushed = false;
        let inserted = &[][..];
        Http2Io(Rc::new(RefCell::new(Inner {
            read_error,
            io,
            rewriter,
            turn,
            has_read,
            has_received,
            inserted,
            waiting,
            is_unflushed,
            is_blocked: false,
            permit: Permit::default(),
        })))
    }

    /// Starts a new turn of reading. Call this before each poll of the connection. If the turn runs
    /// out of time, the task is woken again.
    pub fn begin_turn(&self) {
        let mut inner = self.0.borrow_mut();
        inner.turn = Some(time::now());
        inner.has_read = false;
    }

    /// Queues `frame` for h2's next frame boundary, in the current or the next poll of the
    /// connection.
    pub fn insert(&self, frame: &'static [u8]) {
        self.0.borrow_mut().inserted = frame;
    }

    /// Returns true if all written bytes have been sent and flushed.
    pub fn is_empty(&self) -> bool {
        let inner = self.0.borrow();
        inner.waiting.is_empty() && !inner.is_unflushed
    }

    /// Frees the write buffer, unless it contains unsent bytes.
    pub fn release_buffer(&self) {
        let waiting = &mut self.0.borrow_mut().waiting;
        if waiting.is_empty() {
            *waiting = BytesMut::new();
        }
    }

    /// Returns true if anything was read from the peer since the last call.
    pub(crate) fn take_heard(&self) -> bool {
        std::mem::take(&mut self.0.borrow_mut().has_received)
    }

    /// Takes the original error of the last failed read.
    pub(crate) fn take_read_error(&self) -> Option<io::Error> {
        self.0.borrow_mut().read_error.take()
    }

    /// Sends and flushes the buffered bytes.
    pub fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.borrow_mut().poll_send(cx)
    }
}

impl<I: AsyncWrite + Unpin> Inner<I> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_blocked = true;
        while !self.waiting.is_empty() {
            let sent = ready!(Pin::new(&mut self.io).poll_write(cx, &self.waiting))?;
            self.is_unflushed = true;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.waiting.advance(sent);
        }
        self.is_blocked = false;
        self.permit = Permit::default();
        // The capacity alone omits the part that was sent.
        if self.waiting.try_reclaim(KEPT_BYTES_MAX + 1) {
            self.waiting = BytesMut::new();
        } else {
            self.waiting.clear();
        }
        self.poll_flushed(cx)
    }

    fn poll_flushed(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_unflushed {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.is_unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Flushes after a direct write. If the flush is pending, the next [`Http2Io::poll_send`]
    /// completes it.
    fn written(&mut self, cx: &mut Context<'_>, count: usize) -> Poll<io::Result<usize>> {
        self.is_unflushed = true;
        match self.poll_flushed(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(count)),
        }
    }

    /// Makes room for a write of `bytes` bytes. Returns true if it should bypass the buffer.
    fn poll_room(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<io::Result<bool>> {
        // Refilling a buffer that is partly sent would double its capacity.
        let would_grow = self.is_blocked && bytes > KEPT_BYTES_MAX;
        if self.is_direct(bytes) || would_grow || self.waiting.len() >= BYTES_MAX {
            ready!(self.poll_send(cx))?;
        }
        Poll::Ready(Ok(self.is_direct(bytes)))
    }

    fn is_direct(&mut self, bytes: usize) -> bool {
        bytes >= DIRECT_BYTES_MIN
            || (bytes >= LARGE_BYTES_MIN && !self.permit.acquire(Buffer::Write))
    }

    /// Buffers as much as fits, and returns that number of bytes.
    fn collect(&mut self, bytes: &[u8]) -> usize {
        let room = BYTES_MAX - self.waiting.len();
        let bytes = &bytes[..bytes.len().min(room)];
        if self.waiting.len() + bytes.len() > self.waiting.capacity().max(KEPT_BYTES_MAX) {
            // More frames of this size usually follow, and each growth copies the buffer.
            self.waiting.reserve(room.min(4 * bytes.len()));
        }
        self.waiting.extend_from_slice(bytes);
        bytes.len()
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Http2Io<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.0.borrow_mut();
        if inner.has_read && inner.turn.is_some_and(|begun| time::since(begun) >= TURN) {
            // Yield instead of waking immediately. Otherwise the runtime would poll 61 ready tasks
            // before it checks the other sockets.
            return pin!(yield_now()).poll(cx).map(|()| Ok(()));
        }
        let before = buffer.filled().len();
        match ready!(Pin::new(&mut inner.io).poll_read(cx, buffer)) {
            Ok(()) => {
                inner.rewriter.rewrite(&mut buffer.filled_mut()[before..]);
                inner.has_read = true;
                inner.has_received = true;
                Poll::Ready(Ok(()))
            }
            Err(error) => {
                let copy = io::Error::new(error.kind(), error.to_string());
                inner.read_error = Some(error);
                Poll::Ready(Err(copy))
            }
        }
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Http2Io<I> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut inner = self.0.borrow_mut();
        if ready!(inner.poll_room(cx, bytes.len()))? {
            let count = ready!(Pin::new(&mut inner.io).poll_write(cx, bytes))?;
            return inner.written(cx, count);
        }
        Poll::Ready(Ok(inner.collect(bytes)))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut inner = self.0.borrow_mut();
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        if ready!(inner.poll_room(cx, bytes))? {
            let count = ready!(Pin::new(&mut inner.io).poll_write_vectored(cx, slices))?;
            return inner.written(cx, count);
        }
        Poll::Ready(Ok(slices.iter().map(|slice| inner.collect(slice)).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Returns immediately, because the caller ends each poll with [`Http2Io::poll_send`]. h2
    /// flushes only at a frame boundary, so the inserted frame is added here.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.borrow_mut();
        let inserted = std::mem::take(&mut inner.inserted);
        inner.waiting.extend_from_slice(inserted);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.borrow_mut();
        ready!(inner.poll_send(cx))?;
        Pin::new(&mut inner.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// A socket that records each write.
    #[derive(Default)]
    struct Writes(Vec<Vec<u8>>);

    impl AsyncWrite for Writes {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncRead for Writes {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn send(outbox: &Http2Io<Writes>) {
        std::future::poll_fn(|cx| outbox.poll_send(cx))
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn small_writes_go_out_together_and_in_order() {
        let mut outbox = Http2Io::new(Writes::default(), 0);
        outbox.write_all(b"one").await.unwrap();
        outbox.flush().await.unwrap();
        outbox.write_all(b"two").await.unwrap();
        assert!(outbox.0.borrow().io.0.is_empty() && !outbox.is_empty());
        send(&outbox).await;
        assert_eq!(outbox.0.borrow().io.0, [b"onetwo".to_vec()]);

        // A large write is sent immediately, but after the buffered bytes.
        outbox.write_all(b"three").await.unwrap();
        outbox.write_all(&[7; DIRECT_BYTES_MIN]).await.unwrap();
        assert_eq!(
            outbox.0.borrow().io.0[1..],
            [b"three".to_vec(), vec![7; DIRECT_BYTES_MIN]]
        );
        assert!(outbox.is_empty());

        // An inserted frame waits for a flush, and is sent once.
        outbox.insert(b"own");
        for part in [&b"fo"[..], b"ur"] {
            outbox.write_all(part).await.unwrap();
        }
        outbox.flush().await.unwrap();
        outbox.write_all(b"five").await.unwrap();
        outbox.flush().await.unwrap();
        send(&outbox).await;
        assert_eq!(outbox.0.borrow().io.0[3..], [b"fourownfive".to_vec()]);
    }

    /// A socket that buffers all writes until a flush, which succeeds on every second poll.
    #[derive(Default)]
    struct Holding {
        held: usize,
        out: usize,
        is_due: bool,
    }

    impl AsyncWrite for Holding {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.held += bytes.len();
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.is_due = !self.is_due;
            if self.is_due {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.out += std::mem::take(&mut self.held);
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn unflushed_bytes_do_not_count_as_sent() {
        for bytes in [10, DIRECT_BYTES_MIN] {
            let mut outbox = Http2Io::new(Holding::default(), 0);
            outbox.write_all(&vec![1; bytes]).await.unwrap();
            assert!(!outbox.is_empty(), "{bytes}");
            std::future::poll_fn(|cx| outbox.poll_send(cx))
                .await
                .unwrap();
            assert_eq!((outbox.0.borrow().io.out, outbox.is_empty()), (bytes, true));
        }
    }

    #[tokio::test]
    async fn the_buffer_is_bounded_and_sent_before_shutdown() {
        let mut outbox = Http2Io::new(Writes::default(), 0);
        let small = [1; DIRECT_BYTES_MIN - 1];
        for _ in 0..20 {
            outbox.write_all(&small).await.unwrap();
            assert!(outbox.0.borrow().waiting.len() <= BYTES_MAX);
        }
        outbox.shutdown().await.unwrap();
        assert_eq!(outbox.0.borrow().io.0.concat().len(), 20 * small.len());
        assert!(outbox.0.borrow().waiting.capacity() <= KEPT_BYTES_MAX);
    }

    #[tokio::test]
    async fn full_frames_go_out_in_whole_records_and_leave_no_buffer() {
        let mut outbox = Http2Io::new(Writes::default(), 0);
        let bytes = Vec::from_iter((0..=250).cycle().take(2 * BYTES_MAX));
        for frame in bytes.chunks(9 + 16_384) {
            outbox
                .write_all_buf(&mut Buf::chain(&frame[..9], &frame[9..]))
                .await
                .unwrap();
        }
        send(&outbox).await;
        assert!(outbox.0.borrow().io.0.iter().eq(bytes.chunks(BYTES_MAX)));
        assert!(!outbox.0.borrow_mut().waiting.try_reclaim(1));
    }

    #[test]
    fn a_stalled_peer_does_not_get_its_buffer_refilled() {
        let (socket, _peer) = tokio::io::duplex(20_000);
        let mut outbox = Http2Io::new(socket, 0);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let accepted = (0..10).filter(|_| {
            Pin::new(&mut outbox)
                .poll_write(&mut cx, &[0; BYTES_MAX / 4])
                .is_ready()
        });
        assert_eq!(accepted.count(), 4);
    }

    #[tokio::test]
    async fn only_an_empty_buffer_is_released() {
        let mut outbox = Http2Io::new(Writes::default(), 0);
        outbox.write_all(b"one").await.unwrap();
        outbox.release_buffer();
        send(&outbox).await;
        assert_eq!(outbox.0.borrow().io.0, [b"one".to_vec()]);
        assert!(outbox.0.borrow_mut().waiting.try_reclaim(1));
        outbox.release_buffer();
        assert!(!outbox.0.borrow_mut().waiting.try_reclaim(1));
    }

    /// A socket that always has more data to read.
    struct Endless;

    impl AsyncRead for Endless {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            buffer.put_slice(&vec![1; buffer.remaining()]);
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for Endless {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn an_expired_turn_wakes_the_task() {
        let mut outbox = Http2Io::new(Endless, 0);
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let mut cx = Context::from_waker(&waker);
        let mut buffer = [0; 8 * 1024];
        for turn in 1..=3 {
            outbox.begin_turn();
            // Each turn reads at least once, even if its time has expired.
            std::thread::sleep(TURN);
            let mut read = || {
                Pin::new(&mut outbox)
                    .poll_read(&mut cx, &mut ReadBuf::new(&mut buffer))
                    .is_ready()
            };
            assert_eq!(
                (read(), read(), wakes.0.load(Ordering::SeqCst)),
                (true, false, turn)
            );
        }
    }

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn a_slow_reader_applies_backpressure() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        let mut outbox = Http2Io::new(ours, 0);
        let writing = async {
            for _ in 0..100 {
                outbox.write_all(&[1; 4096]).await.unwrap();
            }
            outbox.shutdown().await.unwrap();
        };
        let reading = async {
            let mut bytes = Vec::new();
            theirs.read_to_end(&mut bytes).await.unwrap();
            bytes.len()
        };
        assert_eq!(tokio::join!(writing, reading).1, 100 * 4096);
    }
}
