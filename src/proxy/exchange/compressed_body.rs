//! A backend's body, compressed as it comes. Whenever the backend pauses, the client gets all that came.

use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::GzEncoder;
use http_body::{Body, Frame, SizeHint};
use zstd::stream::write::Encoder as ZstdEncoder;

use super::body::BodyError;
use crate::model::spec::ContentCoding;
use crate::upstream::UpstreamBody;

/// The fastest ones, as other gateways have them.
const ZSTD_LEVEL: i32 = 1;
const GZIP_LEVEL: u32 = 1;
/// What a stream looks back at, as a power of two. More would cost megabytes for each.
const ZSTD_WINDOW_LOG: u32 = 17;
/// Compressed bytes that are gathered before they go out.
const PIECE_BYTES: usize = 16 * 1024;
/// Bytes that are compressed before others have their turn.
const TURN_BYTES: usize = 256 * 1024;

/// The response's body on its way to the client.
#[derive(Debug)]
pub(super) struct CompressedBody {
    body: UpstreamBody,
    /// `None`: all of it is out.
    encoder: Option<Encoder>,
    /// Whether something came since the client got all.
    is_behind: bool,
    trailers: Option<Frame<Bytes>>,
}

enum Encoder {
    Zstd(Box<ZstdEncoder<'static, Vec<u8>>>),
    Gzip(Box<GzEncoder<Vec<u8>>>),
}

impl std::fmt::Debug for Encoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Encoder::Zstd(_) => "Zstd",
            Encoder::Gzip(_) => "Gzip",
        })
    }
}

impl Encoder {
    fn new(coding: ContentCoding, length: Option<u64>) -> io::Result<Encoder> {
        Ok(match coding {
            ContentCoding::Gzip => Encoder::Gzip(Box::new(GzEncoder::new(
                Vec::new(),
                flate2::Compression::new(GZIP_LEVEL),
            ))),
            ContentCoding::Zstd => {
                let mut encoder = ZstdEncoder::new(Vec::new(), ZSTD_LEVEL)?;
                encoder.window_log(ZSTD_WINDOW_LOG)?;
                // A short one needs less memory.
                encoder.set_pledged_src_size(length)?;
                Encoder::Zstd(Box::new(encoder))
            }
        })
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Encoder::Zstd(encoder) => encoder.write_all(bytes),
            Encoder::Gzip(encoder) => encoder.write_all(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Encoder::Zstd(encoder) => encoder.flush(),
            Encoder::Gzip(encoder) => encoder.flush(),
        }
    }

    fn written(&mut self) -> &mut Vec<u8> {
        match self {
            Encoder::Zstd(encoder) => encoder.get_mut(),
            Encoder::Gzip(encoder) => encoder.get_mut(),
        }
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Zstd(encoder) => encoder.finish(),
            Encoder::Gzip(encoder) => encoder.finish(),
        }
    }
}

impl CompressedBody {
    /// Errors: no encoder could be made.
    pub(super) fn new(body: UpstreamBody, coding: ContentCoding) -> io::Result<CompressedBody> {
        let encoder = Encoder::new(coding, body.size_hint().exact())?;
        Ok(CompressedBody {
            body,
            encoder: Some(encoder),
            is_behind: false,
            trailers: None,
        })
    }

    fn end(&mut self) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.encoder.take().map(Encoder::finish) {
            None => Poll::Ready(self.trailers.take().map(Ok)),
            Some(finished) => Poll::Ready(Some(
                finished
                    .map(|rest| Frame::data(rest.into()))
                    .map_err(BodyError::Compression),
            )),
        }
    }
}

impl Body for CompressedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        let mut taken = 0;
        loop {
            let Some(encoder) = &mut this.encoder else {
                return this.end();
            };
            let frame = match Pin::new(&mut this.body).poll_frame(cx) {
                Poll::Pending if !this.is_behind => return Poll::Pending,
                Poll::Pending => {
                    this.is_behind = false;
                    let flushed = encoder
                        .flush()
                        .map(|()| Frame::data(std::mem::take(encoder.written()).into()));
                    return Poll::Ready(Some(flushed.map_err(BodyError::Compression)));
                }
                Poll::Ready(None) => return this.end(),
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(BodyError::Broken(error))));
                }
                Poll::Ready(Some(Ok(frame))) => frame,
            };
            match frame.into_data() {
                Err(trailers) => {
                    this.trailers = Some(trailers);
                    return this.end();
                }
                Ok(bytes) => {
                    if let Err(error) = encoder.write(&bytes) {
                        return Poll::Ready(Some(Err(BodyError::Compression(error))));
                    }
                    this.is_behind = true;
                    taken += bytes.len();
                }
            }
            if encoder.written().len() >= PIECE_BYTES {
                return Poll::Ready(Some(Ok(Frame::data(
                    std::mem::take(encoder.written()).into(),
                ))));
            }
            if taken >= TURN_BYTES {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}
