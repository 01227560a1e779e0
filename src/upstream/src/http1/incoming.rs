//! The read side of a connection, with its buffer.
//!
//! An idle connection has no buffer. The read size adapts to earlier reads: a small response uses a
//! small buffer, and a large one is read and forwarded in pieces of up to [`READ_BYTES_MAX`] bytes.
//! Once the client has received a piece, the buffer is reused. Until then reads are smaller, so
//! that slow clients do not each tie up a large buffer. The size of a body's first read depends on
//! earlier responses rather than on the body's length, so clients that never read are also cheap.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Response};
use tokio_util::io::poll_read_buf;

use super::error::Http1Error;
use super::head::{self, HEAD_BYTES_MAX, Head};
use super::wire::Wire;
use crate::wire::Interim;

/// The initial and minimum read size.
const READ_BYTES_MIN: usize = 8 * 1024;
/// The maximum read size. It matches the write buffer of hyper's server. With a smaller size, hyper
/// would poll for the next piece before sending the current one, so the client would appear slow on
/// every second read.
const READ_BYTES_MAX: usize = 80 * 1024;
/// The read size while the client has not yet received the previous piece.
const SLOW_READ_BYTES: usize = 16 * 1024;
/// The number of extra bytes to request beyond a known length. The resulting short read saves
/// another system call, and any bytes that follow the response are detected.
const BEYOND_BYTES: u64 = 64;

/// The read side of a connection.
#[derive(Debug)]
pub(super) struct Incoming {
    /// Incomplete response headers, and spare capacity for the next read.
    pub(super) buffer: BytesMut,
    /// The number of bytes in `buffer` that were already searched for the end of the headers.
    searched: usize,
    /// The unconsumed bytes that follow the headers.
    pub(super) input: Bytes,
    /// The current read size.
    room: usize,
    /// True if bytes read into the buffer earlier may still be referenced elsewhere.
    is_lent: bool,
    /// Counts the interim responses of the current exchange.
    interim: Interim,
}

impl Incoming {
    pub(super) fn new() -> Incoming {
        let buffer = BytesMut::new();
        let input = Bytes::new();
        Incoming {
            buffer,
            searched: 0,
            input,
            room: READ_BYTES_MIN,
            is_lent: false,
            interim: Interim::default(),
        }
    }

    /// Returns true if all bytes that were read have been consumed.
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.input.is_empty()
    }

    /// Frees the buffers and resets all state except the read size.
    pub(super) fn rest(&mut self) {
        self.buffer = BytesMut::new();
        self.input = Bytes::new();
        self.searched = 0;
        self.is_lent = false;
        self.interim = Interim::default();
    }

    /// Returns the final response headers if they have arrived. `on_interim` receives the interim
    /// responses before them.
    pub(super) fn take_head(
        &mut self,
        mut room: impl FnMut() -> HeaderMap,
        is_head_request: bool,
        mut on_interim: impl FnMut(Response<()>),
    ) -> Result<Option<Head>, Http1Error> {
        loop {
            if self.buffer.is_empty() || !self.may_hold_head() {
                return Ok(None);
            }
            match head::parse(&mut self.buffer, &mut room, is_head_request)? {
                Some(head) if head.is_interim() => {
                    let counted = self.interim.count(&head.response);
                    // The headers share the read buffer. Release them first, so that the rest of
                    // the buffer can be reused without a copy.
                    on_interim(head.response);
                    counted.map_err(Http1Error::Flaw)?;
                    self.buffer = BytesMut::from(head.rest);
                    self.searched = 0;
                }
                Some(mut head) => {
                    self.input = std::mem::take(&mut head.rest);
                    self.searched = 0;
                    return Ok(Some(head));
                }
                None if self.buffer.len() >= HEAD_BYTES_MAX => return Err(head::TOO_LARGE),
                None => return Ok(None),
            }
        }
    }

    /// Returns true if parsing is worth trying: on the first call, and then after an empty line.
    /// This avoids reparsing the headers for every byte that arrives.
    fn may_hold_head(&mut self) -> bool {
        let is_first = self.searched == 0;
        let unsearched = &self.buffer[self.searched.saturating_sub(2)..];
        self.searched = self.buffer.len();
        is_first
            || self.buffer.len() >= HEAD_BYTES_MAX
            || unsearched.windows(2).any(|two| two == b"\n\n")
            || unsearched.windows(3).any(|three| three == b"\n\r\n")
    }

    /// Returns the error for a connection that closed before the headers were complete.
    pub(super) fn end_of_head(&mut self) -> Http1Error {
        match head::parse(&mut self.buffer, HeaderMap::new, false) {
            Err(error) => error,
            Ok(_) if self.buffer.is_empty() => Http1Error::Ended,
            Ok(_) => Http1Error::HeadTruncated,
        }
    }

    /// Reads more of the response headers.
    pub(super) fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire,
    ) -> Poll<Result<usize, Http1Error>> {
        // Allocate only when data is ready, so that waiting for a slow backend needs no buffer.
        ready!(wire.poll_readable(cx))?;
        match self.buffer.capacity() {
            0 => self.buffer = BytesMut::with_capacity(self.room),
            _ => self
                .buffer
                .reserve(self.room.min(HEAD_BYTES_MAX - self.buffer.len())),
        }
        self.poll_read(cx, wire)
    }

    /// Reads more of the body, of which at least `left` bytes remain.
    pub(super) fn poll_body(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire,
        left: u64,
    ) -> Poll<Result<usize, Http1Error>> {
        ready!(wire.poll_readable(cx))?;
        let most = if self.is_lent {
            READ_BYTES_MAX
        } else {
            self.room.max(SLOW_READ_BYTES)
        };
        self.make_room(match left {
            0 => self.room,
            left => usize::try_from(left.saturating_add(BEYOND_BYTES))
                .map_or(most, |room| room.min(most)),
        });
        let count = ready!(self.poll_read(cx, wire))?;
        self.input = self.buffer.split().freeze();
        self.is_lent = true;
        Poll::Ready(Ok(count))
    }

    /// Reserves `room` bytes in the empty buffer, or fewer while the client is slow.
    fn make_room(&mut self, room: usize) {
        let least = room.min(SLOW_READ_BYTES);
        if self.is_lent && self.buffer.capacity() >= least {
            // Using the remaining capacity costs nothing, because the allocation is still in use
            // anyway.
            return;
        }
        let is_held = self.is_lent && !self.buffer.try_reclaim(least);
        let room = if is_held { least } else { room };
        if self.buffer.capacity() < room {
            // Avoid `reserve`, which allocates at least the previous capacity.
            self.buffer = BytesMut::with_capacity(room);
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire,
    ) -> Poll<Result<usize, Http1Error>> {
        let count = ready!(poll_read_buf(Pin::new(wire), cx, &mut self.buffer))?;
        if count >= self.room {
            self.room = (self.room * 2).min(READ_BYTES_MAX);
        } else if count < self.room / 4 {
            self.room = (self.room / 2).max(READ_BYTES_MIN);
        }
        Poll::Ready(Ok(count))
    }
}
