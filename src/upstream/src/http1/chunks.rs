//! Decodes a chunked body (RFC 9112 §7.1) and its trailers.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::error::Http1Error;
use super::head::FIELDS_MAX;
use crate::wire::{ChunkFlaw, ChunkFrame, Sizes};

/// The maximum total size of the trailers.
const TRAILER_BYTES_MAX: usize = 16 * 1024;
/// The position of the decoder within the body.
#[derive(Debug)]
enum ParserState {
    Chunks(ChunkFrame),
    /// After the last chunk: trailers, up to an empty line.
    Trailers,
    Done,
}

/// The decoder of one chunked body.
#[derive(Debug)]
pub(super) struct Chunks {
    state: ParserState,
    /// The raw trailer bytes received so far.
    trailers: Vec<u8>,
    /// An error found while reading ahead, which the next call returns.
    flaw: Option<&'static str>,
}

/// The next part of a chunked body.
#[derive(Debug)]
pub(super) enum Part {
    /// Bytes of a chunk.
    Data(Bytes),
    /// The end of the body, with the trailers if there are any.
    End(Option<HeaderMap>),
    /// More input is needed.
    NeedsInput,
}

impl Chunks {
    pub(super) fn new() -> Chunks {
        Chunks {
            state: ParserState::Chunks(ChunkFrame::new(Sizes::Padded)),
            trailers: Vec::new(),
            flaw: None,
        }
    }

    /// Returns true if the body has ended and its trailers have been returned.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, ParserState::Done) && self.trailers.is_empty()
    }

    /// Takes the next part out of `input`.
    pub(super) fn next(&mut self, input: &mut Bytes) -> Result<Part, Http1Error> {
        self.skip_frame(input);
        if let Some(flaw) = self.flaw {
            return Err(Http1Error::Flaw(flaw));
        }
        match &mut self.state {
            ParserState::Chunks(frame) if !input.is_empty() => {
                let data = input.split_to(frame.pass_data(input.len()));
                // Read ahead, so that the caller can tell whether this is the last data.
                self.skip_frame(input);
                Ok(Part::Data(data))
            }
            ParserState::Done => Ok(Part::End(self.take_trailers()?)),
            ParserState::Chunks(_) | ParserState::Trailers => Ok(Part::NeedsInput),
        }
    }

    /// Consumes the framing bytes up to the data of the next chunk.
    fn skip_frame(&mut self, input: &mut Bytes) {
        let mut at = 0;
        while let Some(&byte) = input.get(at).filter(|_| self.flaw.is_none()) {
            let passed = match &mut self.state {
                ParserState::Chunks(frame) if frame.is_at_data() => break,
                ParserState::Chunks(frame) => frame
                    .pass(byte)
                    .map_err(describe_flaw)
                    .map(|()| frame.is_over().then_some(ParserState::Trailers)),
                ParserState::Trailers => self.trailer(byte).map(Some),
                ParserState::Done => break,
            };
            match passed {
                Ok(Some(state)) => self.state = state,
                Ok(None) => {}
                Err(flaw) => self.flaw = Some(flaw),
            }
            at += 1;
        }
        let _ = input.split_to(at);
    }

    fn trailer(&mut self, byte: u8) -> Result<ParserState, &'static str> {
        if self.trailers.len() == TRAILER_BYTES_MAX {
            return Err("the response trailers exceed 16 KiB");
        }
        if (byte == b'\n') != (self.trailers.last() == Some(&b'\r')) {
            return Err("a trailer line ends with a bare CR or LF");
        }
        self.trailers.push(byte);
        if self.trailers == b"\r\n" {
            self.trailers = Vec::new();
            return Ok(ParserState::Done);
        }
        Ok(if self.trailers.ends_with(b"\r\n\r\n") {
            ParserState::Done
        } else {
            ParserState::Trailers
        })
    }

    fn take_trailers(&mut self) -> Result<Option<HeaderMap>, Http1Error> {
        if self.trailers.is_empty() {
            return Ok(None);
        }
        let text = std::mem::take(&mut self.trailers);
        let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
        let httparse::Status::Complete((_, fields)) = httparse::parse_headers(&text, &mut fields)?
        else {
            return Err(Http1Error::Flaw("the response trailers are incomplete"));
        };
        let mut trailers = HeaderMap::with_capacity(fields.len());
        for field in fields {
            let name = HeaderName::from_bytes(field.name.as_bytes())
                .map_err(|_| httparse::Error::HeaderName)?;
            let value =
                HeaderValue::from_bytes(field.value).map_err(|_| httparse::Error::HeaderValue)?;
            trailers.append(name, value);
        }
        Ok(Some(trailers))
    }
}

fn describe_flaw(found: ChunkFlaw) -> &'static str {
    match found {
        ChunkFlaw::Size => "a chunk's size is not a hexadecimal number of at most 16 digits",
        ChunkFlaw::BareLf | ChunkFlaw::BareCr => "a chunk size line ends with a bare CR or LF",
        ChunkFlaw::Extension => "a chunk extension contains a control character",
        ChunkFlaw::Extensions => "the chunk extensions exceed 4 KiB",
        ChunkFlaw::End => "a response chunk is longer than its declared size",
    }
}
