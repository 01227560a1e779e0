//! Proxies one connection between nodes, and applies the faults set for each direction.
//!
//! Each direction has a reader, which stamps each chunk with its due time, and a writer, which
//! forwards the chunks in order. Delays therefore do not accumulate. Chunks are never reordered,
//! because TCP would restore the order of reordered packets anyway.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::network::{Affected, Rule};

/// The maximum size of one read.
const PIECE_BYTES: usize = 16 * 1024;
/// The maximum number of buffered chunks. The sender has to wait once this limit is reached.
const PIECES_MAX: usize = 64;
/// The number of bytes that a connection sends per turn on a slow link, similar to a packet on a
/// wire.
const SEGMENT_BYTES: usize = 1400;

/// A link's current rule and counters, shared by all connections between its two nodes.
#[derive(Debug)]
pub(super) struct State {
    present: watch::Sender<Present>,
    met: Mutex<Affected>,
    /// The time when a slow link will have sent all queued bytes.
    free_at: Mutex<Option<Instant>>,
}

#[derive(Debug, Clone, Copy)]
struct Present {
    rule: Rule,
    /// The number of times that the half-open rule has been enabled. The rule only affects
    /// connections that were opened before it was last enabled.
    waves: u64,
}

impl State {
    /// Creates a link without faults.
    pub(super) fn new() -> State {
        let present = watch::Sender::new(Present {
            rule: Rule::SOUND,
            waves: 0,
        });
        State {
            present,
            met: Mutex::default(),
            free_at: Mutex::default(),
        }
    }

    /// Replaces the link's rule and resets its counters.
    pub(super) fn apply(&self, rule: Rule) {
        self.present.send_modify(|present| {
            present.waves += u64::from(rule.half_open && !present.rule.half_open);
            present.rule = rule;
        });
        *self.met.lock().unwrap_or_else(PoisonError::into_inner) = Affected::default();
        *self.free_at.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns the traffic that the current rule has affected.
    pub(super) fn met(&self) -> Affected {
        *self.met.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, bytes: usize) {
        *self.met.lock().unwrap_or_else(PoisonError::into_inner) += Affected {
            pieces: 1,
            bytes: bytes as u64,
        };
    }

    /// Reserves bandwidth for `bytes`, and returns the time when they will have been sent.
    fn reserve(&self, bytes: usize, bytes_per_second: u32) -> Instant {
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let begin = free_at.map_or(now, |free_at| free_at.max(now));
        let end =
            begin + Duration::from_secs_f64(bytes as f64 / f64::from(bytes_per_second.max(1)));
        *free_at = Some(end);
        end
    }
}

/// Forwards data in both directions until either direction ends, or until a half-open connection is
/// reset.
pub(super) async fn join(outer: TcpStream, inner: TcpStream, there: &State, back: &State) {
    let _ = (outer.set_nodelay(true), inner.set_nodelay(true));
    let (mut outer_read, mut outer_write) = outer.into_split();
    let (mut inner_read, mut inner_write) = inner.into_split();
    let there = OneWay::new(there);
    let back = OneWay::new(back);
    // When one direction ends, the other is also ended, so a connection never stays half-closed.
    let (end, target, other) = tokio::select! {
        end = there.pump(&mut outer_read, &mut inner_write) => (end, &mut inner_write, &back),
        end = back.pump(&mut inner_read, &mut outer_write) => (end, &mut outer_write, &there),
    };
    if end == End::Closed {
        let _ = target.shutdown().await;
    }
    // A half-open connection must not even deliver a close, so wait for the fault to end.
    let was_silent = end != End::Silenced && other.silence_ends().await;
    if was_silent || end == End::Silenced {
        // Reunite the halves, because dropping a write half alone would send a FIN instead of a
        // reset.
        for stream in [
            outer_read.reunite(outer_write),
            inner_read.reunite(inner_write),
        ]
        .into_iter()
        .flatten()
        {
            let _ = stream.set_zero_linger();
        }
    }
}

/// The reason why forwarding stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The sender closed the connection, and all data was forwarded.
    Closed,
    /// The receiver is gone, or a rule broke the connection.
    Broken,
    /// The connection was half-open, and the half-open fault has now ended.
    Silenced,
}

/// A chunk of data and the time when it may be delivered.
struct Piece {
    due: Instant,
    is_delayed: bool,
    bytes: Vec<u8>,
}

/// One direction of a connection.
struct OneWay<'a> {
    state: &'a State,
    /// The half-open wave during which the connection was opened, if any. That wave does not affect
    /// the connection.
    opened_in_wave: Option<u64>,
}

impl<'a> OneWay<'a> {
    fn new(state: &'a State) -> OneWay<'a> {
        let present = *state.present.borrow();
        OneWay {
            state,
            opened_in_wave: present.rule.half_open.then_some(present.waves),
        }
    }

    fn is_silent(&self, present: &Present) -> bool {
        present.rule.half_open && self.opened_in_wave != Some(present.waves)
    }

    async fn pump(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> End {
        let (pieces, arrived) = mpsc::channel(PIECES_MAX);
        let reading = async {
            self.read(from, pieces).await;
            // Let the writer finish forwarding the buffered chunks.
            std::future::pending().await
        };
        tokio::select! {
            end = reading => end,
            end = self.pass(arrived, to) => end,
        }
    }

    async fn read(&self, from: &mut (impl AsyncRead + Unpin), pieces: mpsc::Sender<Piece>) {
        let mut buffer = vec![0; PIECE_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let delay = self.state.present.borrow().rule.delay;
            let piece = Piece {
                due: Instant::now() + delay,
                is_delayed: !delay.is_zero(),
                bytes: buffer[..count].to_vec(),
            };
            if pieces.send(piece).await.is_err() {
                return;
            }
        }
    }

    /// Forwards chunks according to the rule, which may delay, block, throttle, truncate or drop
    /// them.
    async fn pass(
        &self,
        mut arrived: mpsc::Receiver<Piece>,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> End {
        let mut presents = self.state.present.subscribe();
        while let Some(Piece {
            due,
            is_delayed,
            bytes,
        }) = arrived.recv().await
        {
            // Count the chunk even if its delay already elapsed while it was queued behind an
            // earlier chunk.
            if is_delayed {
                self.state.count(bytes.len());
                sleep_until(due).await;
            }
            if presents.borrow_and_update().rule.cut {
                self.state.count(bytes.len());
            }
            if presents
                .wait_for(|present| !present.rule.cut)
                .await
                .is_err()
            {
                return End::Broken;
            }
            let present = *presents.borrow_and_update();
            if self.is_silent(&present) {
                return self.swallow(bytes.len(), arrived).await;
            }
            if fastrand::u32(..100) < present.rule.loss_percent {
                self.state.count(bytes.len());
                return End::Broken;
            }
            if bytes.len() > 1 && fastrand::u32(..100) < present.rule.torn_percent {
                let passed = fastrand::usize(1..bytes.len());
                self.state.count(bytes.len() - passed);
                let _ = to.write_all(&bytes[..passed]).await;
                return End::Broken;
            }
            if self.write(&bytes, &mut presents, to).await.is_err() {
                return End::Broken;
            }
        }
        if self.silence_ends().await {
            End::Silenced
        } else {
            End::Closed
        }
    }

    /// Writes one chunk at the link's rate. If the rate limit is lifted, the rest of the chunk is
    /// sent immediately.
    async fn write(
        &self,
        mut bytes: &[u8],
        presents: &mut watch::Receiver<Present>,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        while !bytes.is_empty() {
            let Some(rate) = presents.borrow_and_update().rule.bytes_per_second else {
                return to.write_all(bytes).await;
            };
            let (segment, rest) = bytes.split_at(bytes.len().min(SEGMENT_BYTES));
            let free_at = self.state.reserve(segment.len(), rate);
            self.state.count(segment.len());
            let lifted = presents.wait_for(|present| present.rule.bytes_per_second.is_none());
            tokio::select! {
                () = sleep_until(free_at) => {}
                _ = lifted => {}
            }
            to.write_all(segment).await?;
            bytes = rest;
        }
        Ok(())
    }

    /// Discards incoming data until the half-open fault ends. The connection cannot resume, because
    /// its stream now has a gap.
    async fn swallow(&self, first_bytes: usize, mut arrived: mpsc::Receiver<Piece>) -> End {
        self.state.count(first_bytes);
        let swallowing = async {
            while let Some(piece) = arrived.recv().await {
                self.state.count(piece.bytes.len());
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = swallowing => {}
            _ = self.silence_ends() => {}
        }
        End::Silenced
    }

    /// Waits until the connection is no longer half-open. Returns false if it was not half-open.
    async fn silence_ends(&self) -> bool {
        let mut presents = self.state.present.subscribe();
        let was_silent = self.is_silent(&presents.borrow());
        // An error only means that the link no longer exists.
        let _ = presents.wait_for(|present| !self.is_silent(present)).await;
        was_silent
    }
}
