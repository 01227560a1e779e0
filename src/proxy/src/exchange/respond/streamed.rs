//! The sources of a response body that arrives in parts, and the steps that change it.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use raftgate_upstream::UpstreamBody;

use super::body::BodyError;
use crate::cache::fill::FillingBody;
use crate::connection::parts::{Part, placeholder};
use crate::connection::pipes::Pipe;
use crate::exchange::buffer::response::BufferedBody;
use crate::exchange::exchange_record::ExchangeRecord;
use crate::files::body::FileBody;

/// The size of the parts in which a body in memory is compressed.
const PART_BYTES: usize = 64 * 1024;
/// The rest of a backend's body from which a pipe is cheaper than a copy.
const SPLICED_BYTES_MIN: u64 = 32 * 1024;

/// A step that reads or changes the pieces of a body.
pub(crate) trait Transform: std::fmt::Debug {
    /// Returns the bytes to send for a piece. Only the last one must leave none behind.
    fn pass(&mut self, data: Bytes, is_last: bool) -> std::io::Result<Bytes>;

    /// Returns the number of bytes that are left behind, or `None` if the body's length changes.
    fn held_bytes(&self) -> Option<usize>;
}

pub(super) type SharedTransform = Rc<RefCell<dyn Transform>>;

/// A body that arrives in parts.
#[derive(Debug)]
pub(in crate::exchange) enum Streamed {
    Backend(UpstreamBody),
    File(FileBody),
    /// The rest of a body in memory.
    Buffered(Bytes),
    Filling(Box<FillingBody>),
    /// A backend's body that a task reads ahead.
    ReadAhead(Box<BufferedBody>),
    Transformed(Box<Streamed>, SharedTransform),
}

impl Streamed {
    #[inline]
    pub(in crate::exchange) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self {
            Streamed::Backend(body) => Pin::new(body).poll_frame(cx).map_err(BodyError::Broken),
            Streamed::File(body) => Pin::new(body).poll_frame(cx).map_err(BodyError::File),
            Streamed::Filling(body) => Pin::new(&mut **body)
                .poll_frame(cx)
                .map_err(BodyError::Broken),
            Streamed::ReadAhead(body) => body.poll_frame(cx),
            Streamed::Transformed(body, step) => body.poll_through(step, cx),
            Streamed::Buffered(rest) => {
                let part = rest.split_to(rest.len().min(PART_BYTES));
                Poll::Ready((!part.is_empty()).then(|| Ok(Frame::data(part))))
            }
        }
    }

    /// Works like [`Streamed::poll_frame`], but leaves large pieces in the kernel if the client's connection can
    /// send them from there.
    #[inline]
    pub(super) fn poll_for(
        &mut self,
        record: &ExchangeRecord,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self {
            Streamed::File(body) if let Some(parts) = record.parts() => {
                return body.poll_parts(cx, parts).map_err(BodyError::File);
            }
            Streamed::Backend(body)
                if body.size_hint().lower() > SPLICED_BYTES_MIN
                    && let Some(parts) = record.parts() =>
            {
                let fill = |socket: &_, bytes_max| {
                    Ok(Pipe::fill(socket, bytes_max)?.map(|pipe| (pipe.len(), pipe)))
                };
                if let Some(pipe) = ready!(body.poll_direct(cx, fill)) {
                    let frame = Frame::data(placeholder(pipe.len()));
                    parts.add(Part::Piped(pipe));
                    return Poll::Ready(Some(Ok(frame)));
                }
            }
            _ => {}
        }
        self.poll_frame(cx)
    }

    #[inline(never)]
    fn poll_through(
        &mut self,
        step: &SharedTransform,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let frame = ready!(self.poll_frame(cx)?);
            if frame.is_none() {
                *self = Streamed::Buffered(Bytes::new());
            }
            let data = match frame.map_or(Ok(Bytes::new()), Frame::into_data) {
                Ok(data) => data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            };
            let is_last = self.is_end_stream();
            let data = step
                .borrow_mut()
                .pass(data, is_last)
                .map_err(BodyError::Compression)?;
            if is_last || !data.is_empty() {
                return Poll::Ready((!data.is_empty()).then(|| Ok(Frame::data(data))));
            }
        }
    }

    pub(in crate::exchange) fn is_end_stream(&self) -> bool {
        match self {
            Streamed::Backend(body) => body.is_end_stream(),
            Streamed::File(body) => body.is_end_stream(),
            Streamed::Filling(body) => body.is_end_stream(),
            Streamed::ReadAhead(body) => body.is_end_stream(),
            Streamed::Buffered(rest) => rest.is_empty(),
            Streamed::Transformed(body, step) => {
                body.is_end_stream() && step.borrow().held_bytes().is_none_or(|held| held == 0)
            }
        }
    }

    pub(in crate::exchange) fn size_hint(&self) -> SizeHint {
        match self {
            Streamed::Backend(body) => body.size_hint(),
            Streamed::File(body) => body.size_hint(),
            Streamed::Filling(body) => body.size_hint(),
            Streamed::ReadAhead(body) => body.size_hint(),
            Streamed::Transformed(body, step) => {
                let both = body.size_hint().exact().zip(step.borrow().held_bytes());
                both.map_or_else(SizeHint::new, |(length, held)| {
                    SizeHint::with_exact(length + held as u64)
                })
            }
            Streamed::Buffered(rest) => SizeHint::with_exact(rest.len() as u64),
        }
    }
}
