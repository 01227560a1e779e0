//! Sends parts of files with `sendfile`, over HTTP/1.1 without TLS.
//!
//! hyper accepts only bytes in memory. It therefore gets a placeholder of the part's length, which points into
//! [`FILLER`]. hyper queues it without a copy, and the socket's wrapper sends the file in its place.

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

use crate::files::disk::Handle;

/// The length of the longest part.
pub(crate) const PART_BYTES_MAX: usize = 512 * 1024;

/// The memory that placeholders point into. Nothing reads it, so it needs no pages.
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; PART_BYTES_MAX]);

fn is_placeholder(slice: &[u8]) -> bool {
    !slice.is_empty() && FILLER.as_ptr_range().contains(&slice.as_ptr())
}

/// The parts whose placeholders hyper has not written yet, in their order.
#[derive(Debug, Default)]
pub(crate) struct FileParts {
    parts: RefCell<VecDeque<(Arc<Handle>, Range<u64>)>>,
    /// Whether a file has ended early or failed, after which the connection must send nothing more.
    has_failed: Cell<bool>,
}

impl FileParts {
    /// Queues a part of up to [`PART_BYTES_MAX`], and returns the placeholder that must be passed to hyper.
    pub(crate) fn add(&self, file: Arc<Handle>, range: Range<u64>) -> Bytes {
        let placeholder = Bytes::from_static(&FILLER[..(range.end - range.start) as usize]);
        self.parts.borrow_mut().push_back((file, range));
        placeholder
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Returns the bytes of the queued parts, which occupy no memory.
    pub(super) fn bytes(&self) -> u64 {
        self.parts
            .borrow()
            .iter()
            .map(|(_, range)| range.end - range.start)
            .sum()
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

    /// Sends up to `length` bytes of the first part. A part that cannot be read counts as sent, so that hyper polls
    /// the body again, which then reports the failure.
    pub(super) fn poll_send(
        &self,
        cx: &mut Context<'_>,
        socket: &TcpStream,
        length: usize,
    ) -> Poll<io::Result<usize>> {
        let mut parts = self.parts.borrow_mut();
        let (file, range) = parts.front_mut().ok_or(io::ErrorKind::InvalidInput)?;
        let length = length.min((range.end - range.start) as usize);
        let is_of_file = |error: &io::Error| {
            Errno::from_io_error(error)
                .is_some_and(|code| [Errno::IO, Errno::INVAL, Errno::NOMEM].contains(&code))
        };
        let sent = loop {
            if self.has_failed() {
                break length;
            }
            ready!(socket.poll_write_ready(cx))?;
            match socket.try_io(Interest::WRITABLE, || {
                file.send(socket, range.start, length)
            }) {
                Ok(0) => self.has_failed.set(true),
                Ok(sent) => break sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if is_of_file(&error) => self.has_failed.set(true),
                Err(error) => return Poll::Ready(Err(error)),
            }
        };
        range.start += sent as u64;
        if range.is_empty() {
            parts.pop_front();
        }
        Poll::Ready(Ok(sent))
    }
}

impl super::Downstream {
    /// Returns the queue of parts, if this connection can send them. A minimum rate needs the smaller, ordinary chunks.
    pub(crate) fn file_parts(&self) -> Option<&FileParts> {
        let is_able = self.protocol.get() == super::Protocol::Http1
            && self.http1.is_plain.get()
            && self.min_rate.is_none();
        is_able.then(|| &**self.http1.file_parts.get_or_init(Box::default))
    }
}
