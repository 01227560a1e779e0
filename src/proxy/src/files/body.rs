//! Streams a part of a file, one chunk at a time.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::task::{JoinHandle, spawn_blocking};

use super::disk::Handle;
use crate::connection::parts::{PART_BYTES_MAX, Part, Parts, placeholder};

const CHUNK_BYTES: u64 = 64 * 1024;

/// The bytes of a file that a response has yet to send.
#[derive(Debug)]
pub(crate) struct FileBody {
    file: Arc<Handle>,
    rest: Range<u64>,
    /// The bytes at the start of `rest` that are queued as a part, but have no placeholder yet.
    queued: u64,
    /// The read that had to go to a blocking thread.
    reading: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl FileBody {
    pub(crate) fn new(file: Arc<Handle>, rest: Range<u64>) -> FileBody {
        let reading = None;
        FileBody {
            file,
            rest,
            queued: 0,
            reading,
        }
    }

    /// Works like `poll_frame`, but leaves large parts in the kernel if they seem to be cached. The last byte has a
    /// placeholder of its own, so that the body does not end before most of its last part is sent.
    pub(crate) fn poll_parts(
        &mut self,
        cx: &mut Context<'_>,
        parts: &Parts,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if parts.has_failed() {
            return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
        }
        let Range { start, end } = self.rest;
        if self.queued == 0 && end - start > CHUNK_BYTES && self.reading.is_none() {
            let part = start..end.min(start + PART_BYTES_MAX as u64);
            let is_cached = |offset| self.file.try_read(&mut [0], offset).is_some();
            if is_cached(part.start) && is_cached(part.end - 1) {
                self.queued = part.end - part.start;
                parts.add(Part::File(Arc::clone(&self.file), part));
            }
        }
        if self.queued == 0 {
            return Pin::new(self).poll_frame(cx);
        }
        let length = self.queued.min(end - start - 1).max(1);
        self.queued -= length;
        self.rest.start += length;
        Poll::Ready(Some(Ok(Frame::data(placeholder(length as usize)))))
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u8>>> {
        let reading = match &mut self.reading {
            Some(reading) => reading,
            None => {
                let offset = self.rest.start;
                let mut chunk = vec![0; (self.rest.end - offset).min(CHUNK_BYTES) as usize];
                if let Some(count) = self.file.try_read(&mut chunk, offset) {
                    chunk.truncate(count);
                    return Poll::Ready(Ok(chunk));
                }
                let file = Arc::clone(&self.file);
                self.reading.insert(spawn_blocking(move || {
                    let count = file.read(&mut chunk, offset)?;
                    chunk.truncate(count);
                    Ok(chunk)
                }))
            }
        };
        let result = ready!(Pin::new(reading).poll(cx));
        self.reading = None;
        Poll::Ready(result?)
    }
}

impl Body for FileBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.rest.is_empty() {
            return Poll::Ready(None);
        }
        let chunk = ready!(self.poll_chunk(cx))?;
        if chunk.is_empty() {
            return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
        }
        self.rest.start += chunk.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(chunk.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.end - self.rest.start)
    }
}
