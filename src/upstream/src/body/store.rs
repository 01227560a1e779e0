//! The one store for the bodies that the gateway keeps: for body matches, retries, fallbacks, waits,
//! mirrors, scripts and a service's `buffering`.
//!
//! A store is a queue of parts. Readers have their own [`Cursor`], so they share one copy. If a body
//! passes through several stores, those share its pieces too. A store that [spills](Store::poll_keep) moves
//! all but its newest bytes to a file, on the runtime's blocking threads.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::task::{JoinHandle, spawn_blocking};

use super::budget::{Lease, Medium, Payer, SHORT_BYTES_MAX, Shortage};
use super::spill::Spill;

/// The size from which a piece is kept on its own.
const PIECE_BYTES_MIN: usize = 1024;
/// The size of a body's start that tells its format.
const START_BYTES: u64 = 64;
/// The size of a write that is worth the switch to another thread, and the size of a read.
const BATCH_BYTES: u64 = 1024 * 1024;
const READ_BYTES: u64 = 80 * 1024;
/// The amount of read bytes from which they are freed on the disk.
const FREED_BYTES_MIN: u64 = 1024 * 1024;

thread_local! {
    /// The piece that was passed on last, which the next store can share.
    static LAST_PIECE: RefCell<Weak<Piece>> = const { RefCell::new(Weak::new()) };
}

/// A part of a body in memory.
#[derive(Debug)]
pub(super) struct Piece {
    bytes: Bytes,
}

/// Bytes that count for a budget until their last slice is dropped, which may be in a connection's buffer.
struct Counted {
    bytes: Bytes,
    _lease: Lease,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Piece {
    /// Wraps bytes that are in memory anyway, so that no store copies or counts them.
    pub(super) fn uncounted(bytes: Bytes) -> Rc<Piece> {
        Rc::new(Piece { bytes })
    }

    fn counted(bytes: Bytes, _lease: Lease) -> Rc<Piece> {
        Piece::uncounted(Bytes::from_owner(Counted { bytes, _lease }))
    }

    pub(super) fn length(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Returns the bytes, for passing them on.
    pub(super) fn lend(self: &Rc<Self>) -> Bytes {
        LAST_PIECE.set(Rc::downgrade(self));
        self.bytes.clone()
    }
}

#[derive(Debug)]
struct Part {
    /// The offsets in the body.
    start: u64,
    end: u64,
    /// Absent if the bytes are in the file.
    piece: Option<Rc<Piece>>,
}

/// A reader's position.
#[derive(Debug, Default)]
pub struct Cursor {
    offset: u64,
    reading: Option<JoinHandle<io::Result<Bytes>>>,
}

impl Cursor {
    /// Reads up to `length` bytes of the file, on another thread unless they are cached.
    fn poll_file(
        &mut self,
        spill: &Arc<Spill>,
        length: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Bytes>> {
        let task = match &mut self.reading {
            Some(task) => task,
            None => {
                // Allocated here, because each blocking thread would keep the memory that it has used.
                let mut room = vec![0; length];
                if let Some(count) = spill.try_read(self.offset, &mut room) {
                    room.truncate(count);
                    return Poll::Ready(Ok(room.into()));
                }
                let (spill, offset) = (Arc::clone(spill), self.offset);
                self.reading
                    .insert(spawn_blocking(move || spill.read(offset, room)))
            }
        };
        let read = ready!(Pin::new(task).poll(cx));
        self.reading = None;
        Poll::Ready(read?)
    }
}

/// A running write.
#[derive(Debug)]
struct Write {
    start: u64,
    end: u64,
    task: JoinHandle<Result<(), Shortage>>,
}

/// The file of a store.
#[derive(Debug)]
struct OnDisk {
    spill: Arc<Spill>,
    writing: Option<Write>,
    /// The written bytes that no reader needs any more.
    unneeded: u64,
    /// Whether a write has failed, after which no other is tried.
    has_failed: bool,
}

/// The kept bytes of one body.
#[derive(Debug)]
pub struct Store {
    /// The parts in their order. Those in memory come last.
    parts: VecDeque<Part>,
    /// The small pieces after the parts, which would otherwise need more memory than their size.
    tail: Option<(Vec<u8>, Lease)>,
    length: u64,
    /// The offset from which the bytes are in memory.
    memory_start: u64,
    /// The offset before which the bytes are gone.
    discarded: u64,
    pub(super) account: Payer,
    disk: Option<Box<OnDisk>>,
    /// Whether all bytes stay in memory, and count for the budget for matching.
    pub(super) is_for_matching: bool,
}

impl Store {
    /// Creates a store whose bytes count for this account.
    pub fn of(account: Payer) -> Store {
        Store {
            parts: VecDeque::new(),
            tail: None,
            length: 0,
            memory_start: 0,
            discarded: 0,
            account,
            disk: None,
            is_for_matching: false,
        }
    }

    /// Creates a store for a body that rules match. It keeps all bytes in memory.
    pub(super) fn for_matching(account: Payer) -> Store {
        let mut store = Store::of(account);
        store.is_for_matching = true;
        store
    }

    /// Returns the start of a store [for matching](Store::for_matching) that has not been read yet. It has
    /// all bytes, or at least [`START_BYTES`].
    pub(super) fn start(&self) -> &[u8] {
        match self.parts.front().and_then(|part| part.piece.as_ref()) {
            Some(piece) => &piece.bytes,
            None => self.tail.as_ref().map_or(&[], |(bytes, _)| bytes),
        }
    }

    /// Returns all bytes of such a store.
    pub(super) fn pieces(&mut self) -> Vec<Bytes> {
        self.seal_tail();
        let pieces = self.parts.iter().filter_map(|part| part.piece.as_ref());
        pieces.map(|piece| piece.bytes.clone()).collect()
    }

    /// Frees all bytes, and starts again at offset 0.
    pub(super) fn clear(&mut self) {
        *self = Store::of(self.account.clone());
    }

    /// Returns the number of all bytes that were added.
    pub(super) fn length(&self) -> u64 {
        self.length
    }

    /// Returns the number of bytes after the cursor.
    pub fn left(&self, cursor: &Cursor) -> u64 {
        self.length.saturating_sub(cursor.offset)
    }

    fn in_memory(&self) -> u64 {
        self.length - self.memory_start
    }

    /// Appends `data` in memory, and may replace it with the kept copy.
    pub(super) fn keep(&mut self, data: &mut Bytes) -> Result<(), Shortage> {
        let bytes = data.len() as u64;
        let own = self.in_memory() + bytes;
        let shared = LAST_PIECE
            .with_borrow(Weak::upgrade)
            .filter(|_| !self.is_for_matching);
        let medium = if self.is_for_matching {
            Medium::Matching
        } else {
            Medium::Memory
        };
        let is_in_start = self.is_for_matching && self.length < START_BYTES;
        if let Some(piece) = shared.filter(|piece| std::ptr::eq(&*piece.bytes, &**data)) {
            self.push(piece);
        } else if is_in_start || data.len() < PIECE_BYTES_MIN {
            let is_full = |(small, _): &(Vec<u8>, _)| small.len() as u64 >= SHORT_BYTES_MAX;
            if self.tail.as_ref().is_some_and(is_full) {
                self.seal_tail();
            }
            let (small, lease) = self
                .tail
                .get_or_insert_with(|| (Vec::new(), self.account.lease(medium)));
            lease.grow(bytes, own)?;
            small.extend_from_slice(data);
            self.length += bytes;
        } else {
            let mut lease = self.account.lease(medium);
            lease.grow(bytes, own)?;
            // The original may be part of a larger buffer, which matters little if it fills most of it and is on its
            // way to the file.
            let is_passing = self.disk.is_some() && bytes >= SHORT_BYTES_MAX;
            let piece = Piece::counted(
                if is_passing {
                    data.clone()
                } else {
                    Bytes::copy_from_slice(data)
                },
                lease,
            );
            *data = piece.lend();
            self.push(piece);
        }
        Ok(())
    }

    /// Appends `data` without counting it, as a body that streams holds one piece too.
    pub fn pass(&mut self, data: Bytes) {
        self.push(Piece::uncounted(data));
    }

    fn push(&mut self, piece: Rc<Piece>) {
        self.seal_tail();
        let start = self.length;
        self.length += piece.bytes.len() as u64;
        if self.length > start {
            self.parts.push_back(Part {
                start,
                end: self.length,
                piece: Some(piece),
            });
        }
    }

    /// Turns the tail into a part, which readers get without a copy.
    pub(super) fn seal_tail(&mut self) {
        if let Some((small, lease)) = self.tail.take().filter(|(small, _)| !small.is_empty()) {
            self.parts.push_back(Part {
                start: self.length - small.len() as u64,
                end: self.length,
                piece: Some(Piece::counted(small.into_boxed_slice().into(), lease)),
            });
        }
    }

    /// Appends `data`, and first moves the earlier bytes to the file if they would exceed a short body. While the node
    /// has memory to spare, further writes collect up to [`BATCH_BYTES`].
    ///
    /// # Errors
    ///
    /// Returns the reason why `data` was not appended. The earlier bytes stay readable.
    pub fn poll_keep(
        &mut self,
        data: &mut Bytes,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Shortage>> {
        loop {
            let is_short = self.in_memory() + data.len() as u64 <= SHORT_BYTES_MAX;
            if is_short || self.in_memory() == 0 || self.is_for_matching {
                return Poll::Ready(self.keep(data));
            }
            if self.disk.as_ref().is_none_or(|disk| disk.writing.is_none()) {
                let may_batch = self.disk.is_some()
                    && self.in_memory() + data.len() as u64 <= BATCH_BYTES
                    && self.account.budgets.has_spare_memory();
                if may_batch && self.keep(data).is_ok() {
                    return Poll::Ready(Ok(()));
                }
                self.begin_write()?;
            }
            ready!(self.poll_write(cx))?;
        }
    }

    fn begin_write(&mut self) -> Result<(), Shortage> {
        self.seal_tail();
        let in_memory = self
            .parts
            .iter()
            .rev()
            .map_while(|part| part.piece.as_ref());
        let mut pieces = Vec::from_iter(in_memory.map(|piece| piece.bytes.clone()));
        pieces.reverse();
        let disk = self.disk.get_or_insert_with(|| {
            let spill = Arc::new(Spill::new(&self.account));
            Box::new(OnDisk {
                spill,
                writing: None,
                unneeded: 0,
                has_failed: false,
            })
        });
        if disk.has_failed {
            return Err(Shortage::Disk);
        }
        let (start, spill) = (self.memory_start, Arc::clone(&disk.spill));
        spill.reserve(self.length - start)?;
        let task = spawn_blocking(move || spill.write(start, &pieces));
        disk.writing = Some(Write {
            start,
            end: self.length,
            task,
        });
        Ok(())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Shortage>> {
        let Some(disk) = &mut self.disk else {
            return Poll::Ready(Ok(()));
        };
        let Some(Write { start, end, task }) = &mut disk.writing else {
            return Poll::Ready(Ok(()));
        };
        // The task is cancelled only if the worker stops.
        let written = ready!(Pin::new(task).poll(cx)).unwrap_or(Err(Shortage::Disk));
        let (start, end) = (*start, *end);
        disk.writing = None;
        written.inspect_err(|_| disk.has_failed = true)?;
        // A reader may have passed some of these bytes meanwhile.
        let kept_start = self.discarded.clamp(start, end);
        disk.unneeded += kept_start - start;
        if kept_start < end {
            let first = self.parts.partition_point(|part| part.end <= kept_start);
            let after = self.parts.partition_point(|part| part.end <= end);
            self.parts.drain(first..after);
            self.parts.insert(
                first,
                Part {
                    start: kept_start,
                    end,
                    piece: None,
                },
            );
            self.memory_start = end;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the next bytes, or `None` if the cursor has reached all that were added so far.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read.
    pub fn poll_read(
        &self,
        cursor: &mut Cursor,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Bytes>>> {
        let offset = cursor.offset;
        if offset >= self.length {
            return Poll::Ready(Ok(None));
        }
        let part = self
            .parts
            .get(self.parts.partition_point(|part| part.end <= offset));
        let bytes = match part {
            Some(Part {
                start,
                piece: Some(piece),
                ..
            }) => piece.lend().slice((offset - start) as usize..),
            Some(Part { end, .. }) => {
                let disk = self.disk.as_ref().ok_or(io::ErrorKind::NotFound)?;
                let length = READ_BYTES.min(end - offset) as usize;
                ready!(cursor.poll_file(&disk.spill, length, cx))?
            }
            None => {
                let (small, _) = self.tail.as_ref().ok_or(io::ErrorKind::NotFound)?;
                Bytes::copy_from_slice(&small[small.len() - (self.length - offset) as usize..])
            }
        };
        cursor.offset += bytes.len() as u64;
        Poll::Ready(Ok(Some(bytes)))
    }

    /// Moves a cursor past the bytes that its reader has added itself.
    pub(super) fn skip_all(&self, cursor: &mut Cursor) {
        cursor.offset = self.length;
    }

    /// Frees the bytes before the cursor of the only reader.
    pub fn discard(&mut self, cursor: &Cursor) {
        if cursor.offset == self.length {
            self.seal_tail();
        }
        while let Some(part) = self.parts.pop_front_if(|part| part.end <= cursor.offset) {
            self.discarded = part.end;
            self.memory_start = self.memory_start.max(part.end);
            if let Some(disk) = self.disk.as_mut().filter(|_| part.piece.is_none()) {
                disk.unneeded += part.end - part.start;
            }
        }
        if let Some(disk) = self
            .disk
            .as_mut()
            .filter(|disk| disk.unneeded >= FREED_BYTES_MIN)
        {
            let (spill, end) = (Arc::clone(&disk.spill), self.discarded);
            let bytes = std::mem::take(&mut disk.unneeded);
            drop(spawn_blocking(move || spill.free(end, bytes)));
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // Closing a large file blocks while the kernel frees it.
        if let Some(disk) = self.disk.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            drop(runtime.spawn_blocking(move || drop(disk)));
        }
    }
}
