//! Sends the parts of a body that are in the kernel, over HTTP/1.1 without TLS: files with `sendfile`, and a backend's
//! bytes with `splice`.
//!
//! hyper accepts only bytes in memory. It therefore gets a placeholder of the part's length, which points into
//! [`FILLER`]. hyper queues it without a copy, and the socket's wrapper sends the part in its place.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::pipes::Pipe;
use crate::files::disk::Handle;

/// The length of the longest placeholder.
pub(crate) const PART_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The memory that placeholders point into. Nothing reads it, so it needs no pages.
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; PART_BYTES_MAX]);

/// Returns the bytes that hyper must get for the next `length` bytes of the queued parts.
pub(crate) fn placeholder(length: usize) -> Bytes {
    Bytes::from_static(&FILLER[..length])
}

fn is_placeholder(slice: &[u8]) -> bool {
    !slice.is_empty() && FILLER.as_ptr_range().contains(&slice.as_ptr())
}

/// Unsent bytes in the kernel.
#[derive(Debug)]
pub(crate) enum Part {
    File(Arc<Handle>, Range<u64>),
    Piped(Pipe),
}

impl Part {
    fn bytes(&self) -> u64 {
        match self {
            Part::File(_, range) => range.end - range.start,
            Part::Piped(pipe) => pipe.len() as u64,
        }
    }

    /// Sends as much as the socket accepts. Returns 0 if a file cannot be read.
    fn send(&mut self, socket: &TcpStream) -> io::Result<usize> {
        let length = self.bytes() as usize;
        match self {
            Part::Piped(pipe) => pipe.send(socket),
            Part::File(file, range) => match file.send(socket, range.start, length) {
                Ok(sent) => {
                    range.start += sent as u64;
                    Ok(sent)
                }
                Err(Errno::IO | Errno::INVAL | Errno::NOMEM) => Ok(0),
                Err(error) => Err(error.into()),
            },
        }
    }
}

/// The parts that a connection has yet to send, in their order.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    queue: RefCell<VecDeque<Part>>,
    /// The sent bytes whose placeholder hyper has not written yet, because a part can have several.
    ahead: Cell<usize>,
    /// Whether a file has ended early or failed, after which the connection must send nothing more.
    has_failed: Cell<bool>,
}

impl Parts {
    /// Queues a part, for which hyper must then get [placeholders](placeholder) of the same total length.
    pub(crate) fn add(&self, part: Part) {
        self.queue.borrow_mut().push_back(part);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Returns the number of unsent bytes, which occupy no memory of the process.
    pub(super) fn bytes(&self) -> u64 {
        self.queue.borrow().iter().map(Part::bytes).sum()
    }

    /// Returns the slices before the first placeholder, or an error if they would follow a gap.
    pub(super) fn ordinary<'a, 'b>(
        &self,
        slices: &'a [IoSlice<'b>],
    ) -> io::Result<&'a [IoSlice<'b>]> {
        let count = slices
            .iter()
            .take_while(|slice| !is_placeholder(slice))
            .count();
        if count > 0 && self.has_failed() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(&slices[..count])
    }

    /// Writes a placeholder of this length. A file that cannot be read counts as sent, so that hyper polls the body
    /// again, which then reports the failure.
    pub(super) fn poll_send(
        &self,
        cx: &mut Context<'_>,
        socket: &TcpStream,
        length: usize,
    ) -> Poll<io::Result<usize>> {
        let mut queue = self.queue.borrow_mut();
        while self.ahead.get() == 0 {
            if self.has_failed() {
                return Poll::Ready(Ok(length));
            }
            let part = queue.front_mut().ok_or(io::ErrorKind::InvalidInput)?;
            ready!(socket.poll_write_ready(cx))?;
            match socket.try_io(Interest::WRITABLE, || part.send(socket)) {
                Ok(0) => self.has_failed.set(true),
                Ok(sent) => self.ahead.set(sent),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
            queue.pop_front_if(|part| part.bytes() == 0);
        }
        let written = length.min(self.ahead.get());
        self.ahead.update(|ahead| ahead - written);
        Poll::Ready(Ok(written))
    }
}

impl super::Downstream {
    /// Returns the queue of parts, if this connection can send them. A minimum rate needs the smaller, ordinary chunks.
    pub(crate) fn parts(&self) -> Option<&Parts> {
        let is_able = self.protocol.get() == super::Protocol::Http1
            && self.http1.is_plain.get()
            && self.min_rate.is_none();
        is_able.then(|| &**self.http1.parts.get_or_init(Box::default))
    }

    pub(crate) fn bytes_in_parts(&self) -> u64 {
        self.http1.parts.get().map_or(0, |parts| parts.bytes())
    }
}
