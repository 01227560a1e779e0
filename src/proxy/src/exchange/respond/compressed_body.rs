//! Streaming compression of a backend's body. The encoder is flushed whenever the backend pauses.

use std::cell::Cell;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compress;
use flate2::write::ZlibEncoder;
use http_body::{Body, Frame, SizeHint};
use raftgate_model::spec::ContentCoding;
use zstd::stream::write::Encoder as ZstdEncoder;

use super::body::BodyError;
use super::streamed::Streamed;

/// The fastest compression level, as used by other gateways. gzip also uses its fastest level.
const ZSTD_LEVEL: i32 = 1;
const GZIP_LEVEL: u32 = 1;
/// The base-2 logarithm of the gzip window size, which is the format's maximum.
const GZIP_WINDOW_LOG: u8 = 15;
/// The base-2 logarithm of the zstd window size. A larger window would cost megabytes per response.
const ZSTD_WINDOW_LOG: u32 = 17;
/// The number of compressed bytes that are buffered before they are sent.
const CHUNK_BYTES: usize = 16 * 1024;
/// The number of input bytes after which the task yields.
const TURN_BYTES: usize = 256 * 1024;

/// An encoder that writes gzip. Unlike flate2's `GzEncoder`, this type can be reset.
type GzipEncoder = ZlibEncoder<Vec<u8>>;

thread_local! {
    /// The encoder of the worker's last response. Resetting it is cheaper than creating a new one.
    static SPARE_GZIP: Cell<Option<Box<GzipEncoder>>> = const { Cell::new(None) };
}

/// A response body that is compressed while it streams.
#[derive(Debug)]
pub(crate) struct CompressedBody {
    body: Streamed,
    /// The encoder, or `None` once it has finished.
    encoder: Option<Encoder>,
    /// Whether the encoder has received input since the last flush.
    needs_flush: bool,
    trailers: Option<Frame<Bytes>>,
}

enum Encoder {
    Zstd(Box<ZstdEncoder<'static, Vec<u8>>>),
    Gzip(Box<GzipEncoder>),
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
            ContentCoding::Gzip => Encoder::Gzip(SPARE_GZIP.take().unwrap_or_else(|| {
                let level = flate2::Compression::new(GZIP_LEVEL);
                let state = Compress::new_gzip(level, GZIP_WINDOW_LOG);
                Box::new(GzipEncoder::new_with_compress(Vec::new(), state))
            })),
            ContentCoding::Zstd => {
                let mut encoder = ZstdEncoder::new(Vec::new(), ZSTD_LEVEL)?;
                encoder.window_log(ZSTD_WINDOW_LOG)?;
                // The encoder uses less memory if it knows that the body is short.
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
            Encoder::Gzip(mut encoder) => {
                let rest = encoder.reset(Vec::new())?;
                SPARE_GZIP.set(Some(encoder));
                Ok(rest)
            }
        }
    }
}

impl CompressedBody {
    /// Wraps `body` in an encoder. Fails if the encoder cannot be created.
    pub(crate) fn new(body: Streamed, coding: ContentCoding) -> io::Result<CompressedBody> {
        let encoder = Encoder::new(coding, body.size_hint().exact())?;
        Ok(CompressedBody {
            body,
            encoder: Some(encoder),
            needs_flush: false,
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
            let frame = match this.body.poll_frame(cx) {
                Poll::Pending if !this.needs_flush => return Poll::Pending,
                Poll::Pending => {
                    this.needs_flush = false;
                    let flushed = encoder
                        .flush()
                        .map(|()| Frame::data(std::mem::take(encoder.written()).into()));
                    return Poll::Ready(Some(flushed.map_err(BodyError::Compression)));
                }
                Poll::Ready(None) => return this.end(),
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(error)));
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
                    this.needs_flush = true;
                    taken += bytes.len();
                }
            }
            if encoder.written().len() >= CHUNK_BYTES {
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
