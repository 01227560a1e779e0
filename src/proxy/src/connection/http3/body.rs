//! The body of a request: its DATA frames and its trailers.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::Reason;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};

use super::Gone;
use super::frames::{Code, HEADERS, Piece};
use super::messages::{Flaw, Section};
use super::reader::Reader;
use crate::framing::{FIELDS_MAX, FramingError, TRAILERS_FIELDS, TRAILERS_LONG};

type Next = Option<Result<Frame<Bytes>, h2::Error>>;

impl From<Gone> for h2::Error {
    fn from(_: Gone) -> h2::Error {
        Reason::CANCEL.into()
    }
}

/// A request body. Its errors have the type of HTTP/2, which the exchange expects from a stream.
pub(super) struct Frames {
    reader: Reader,
    /// The bytes that `Content-Length` still requires from the reader.
    left: Option<u64>,
    /// The trailers, which wait for the end of the stream.
    trailers: Option<HeaderMap>,
    /// The result of [`Frames::poll_first`].
    first: Next,
    /// Whether the request has turned out to be malformed, so that its stream must be reset.
    pub(super) is_malformed: Rc<Cell<bool>>,
}

impl Frames {
    pub(super) fn new(reader: Reader, length: Option<u64>) -> Frames {
        Frames {
            reader,
            left: length,
            trailers: None,
            first: None,
            is_malformed: Rc::default(),
        }
    }

    /// Polls until it is known whether there is a body. No frame is lost.
    pub(super) fn poll_first(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_next(cx).map(|first| self.first = first)
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        let limit = self.reader.session.options().header_bytes_max;
        // The rest of a body is read after an error too, in order to discard it.
        while !self.is_malformed.get() {
            let piece = ready!(self.reader.poll_piece(cx, limit))?;
            let session = &self.reader.session;
            match piece {
                None if self.left.is_some_and(|left| left > 0) => break,
                None => return Poll::Ready(self.trailers.take().map(Frame::trailers).map(Ok)),
                Some(_) if self.trailers.is_some() => Err(session.fail(Code::FrameUnexpected))?,
                Some(Piece::DataBegins(0)) => session.spend()?,
                Some(Piece::DataBegins(length)) if self.left.is_some_and(|left| length > left) => {
                    break;
                }
                Some(Piece::DataBegins(_)) => session.note_received(),
                Some(Piece::Data(bytes)) => {
                    // The budget may have had no room at the start of the request.
                    session.widen_receive_window();
                    self.left = self.left.map(|left| left - bytes.len() as u64);
                    return Poll::Ready(Some(Ok(Frame::data(bytes))));
                }
                Some(Piece::Whole(HEADERS, block)) => match Section::of(&block, limit) {
                    Ok(it) if it.has_pseudo() => Err(h2::Error::from(Reason::PROTOCOL_ERROR))?,
                    Ok(it) if it.headers.len() > FIELDS_MAX => Err(self.refuse(TRAILERS_FIELDS))?,
                    Ok(it) => self.trailers = Some(it.headers),
                    Err(Flaw::TooLarge) => Err(self.refuse(TRAILERS_LONG))?,
                    Err(Flaw::Undecodable) => Err(session.fail(Code::DecompressionFailed))?,
                    Err(Flaw::Malformed) => break,
                },
                Some(Piece::TooLong(HEADERS)) => Err(self.refuse(TRAILERS_LONG))?,
                Some(_) => Err(session.fail(Code::FrameUnexpected))?,
            }
        }
        self.is_malformed.set(true);
        Poll::Ready(Some(Err(Reason::PROTOCOL_ERROR.into())))
    }

    fn refuse(&self, error: FramingError) -> h2::Error {
        self.reader.session.connection.count_refusal(error.reason);
        Reason::PROTOCOL_ERROR.into()
    }
}

impl Body for Frames {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Next> {
        match self.first.take() {
            None => self.poll_next(cx),
            first => Poll::Ready(first),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.reader.is_empty()
            && self.first.is_none()
            && self.trailers.is_none()
            && self.left.is_none_or(|left| left == 0)
    }

    fn size_hint(&self) -> SizeHint {
        let first = self
            .first
            .as_ref()
            .and_then(|it| it.as_ref().ok()?.data_ref());
        let waiting = first.map_or(0, |bytes| bytes.len() as u64);
        self.left.map_or_else(SizeHint::default, |left| {
            SizeHint::with_exact(left + waiting)
        })
    }
}
