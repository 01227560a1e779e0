//! A body in chunks (RFC 9112 7.1), up to its trailers.

use crate::proxy::message::framing_error::{self, FramingError};
use crate::wire::{ChunkFlaw, ChunkFrame, Sizes};

/// A body in chunks on its way.
#[derive(Debug)]
pub(super) struct Chunks(ChunkFrame);

impl Chunks {
    pub(super) fn new() -> Chunks {
        Chunks(ChunkFrame::new(Sizes::Exact))
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.is_over()
    }

    /// Follows `bytes` up to the trailers; gives how many of them belong to the chunks. A flaw comes with how many bytes before it are
    /// sound.
    pub(super) fn follow(&mut self, bytes: &[u8]) -> Result<usize, (usize, FramingError)> {
        let mut at = 0;
        while at < bytes.len() && !self.is_done() {
            at += match self.0.pass_data(bytes.len() - at) {
                0 => self
                    .0
                    .pass(bytes[at])
                    .map(|()| 1)
                    .map_err(|found| (at, told(found)))?,
                count => count,
            };
        }
        Ok(at)
    }
}

fn told(found: ChunkFlaw) -> FramingError {
    match found {
        ChunkFlaw::Size => framing_error::CHUNK_SIZE,
        ChunkFlaw::BareLf => framing_error::BARE_LF,
        ChunkFlaw::BareCr => framing_error::BARE_CR,
        ChunkFlaw::Extension => framing_error::CHUNK_EXTENSION,
        ChunkFlaw::Extensions => framing_error::CHUNK_EXTENSIONS,
        ChunkFlaw::End => framing_error::CHUNK_END,
    }
}
