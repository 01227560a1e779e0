//! Checks a chunked body (RFC 9112 §7.1) up to its trailers.

use raftgate_upstream::wire::{ChunkFlaw, ChunkFrame, Sizes};

use crate::message::framing_error::{self, FramingError};

/// The parser state of a chunked body.
#[derive(Debug)]
pub(super) struct Chunks(ChunkFrame);

impl Chunks {
    pub(super) fn new() -> Chunks {
        Chunks(ChunkFrame::new(Sizes::Exact))
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.is_over()
    }

    /// Checks `bytes` up to the trailers, and returns how many of them belong to the chunks. An
    /// error includes the number of valid bytes before it.
    pub(super) fn follow(&mut self, bytes: &[u8]) -> Result<usize, (usize, FramingError)> {
        let mut at = 0;
        while at < bytes.len() && !self.is_done() {
            at += match self.0.pass_data(bytes.len() - at) {
                0 => self
                    .0
                    .pass(bytes[at])
                    .map(|()| 1)
                    .map_err(|found| (at, to_framing_error(found)))?,
                count => count,
            };
        }
        Ok(at)
    }
}

fn to_framing_error(found: ChunkFlaw) -> FramingError {
    match found {
        ChunkFlaw::Size => framing_error::CHUNK_SIZE,
        ChunkFlaw::BareLf => framing_error::BARE_LF,
        ChunkFlaw::BareCr => framing_error::BARE_CR,
        ChunkFlaw::Extension => framing_error::CHUNK_EXTENSION,
        ChunkFlaw::Extensions => framing_error::CHUNK_EXTENSIONS,
        ChunkFlaw::End => framing_error::CHUNK_END,
    }
}
