//! A streaming reader for JSON documents.

use std::cell::Cell;
use std::io::{self, BufRead as _, BufReader, Read};

use raftgate_model::text;
use serde_json::Deserializer;

use super::mistakes::explain_json_at;
use super::resources::{Budget, Reading};
use super::{Limits, ReadError, Sink};

/// The size of the read buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// Passes the resources of all JSON documents to `sink`, and returns the number of documents.
pub fn read_json<R: Read, S: Sink>(
    reader: R,
    sink: &mut S,
    limits: &Limits,
) -> Result<usize, ReadError<S::Error>> {
    // JSON has no aliases, so the total number of values needs no separate limit.
    let budget = Budget::new(*limits, usize::MAX);
    let reader = buffered(reader);
    let last_byte = Cell::new(None);
    let mut deserializer = Deserializer::from_reader(Metered {
        reader,
        budget: &budget,
        last_byte: &last_byte,
    });
    let mut reading = Reading::new(sink, &budget);
    loop {
        budget.renew();
        // Any input after white space starts the next document.
        let read = match deserializer.end() {
            Ok(()) => return Ok(reading.document),
            Err(error) if error.is_io() => Err(error),
            Err(_) => reading.read(&mut deserializer),
        };
        if let Err(error) = read {
            let document = reading.document;
            return Err(match reading.stop_reason() {
                Some(reason) => reason,
                None if error.is_io() => ReadError::Io(error.into()),
                None => ReadError::Syntax {
                    document,
                    message: explain_json_at(last_byte.get(), &error),
                },
            });
        }
    }
}

/// Returns a buffered reader for the text in `reader`.
pub(super) fn buffered(reader: impl Read) -> BufReader<impl Read> {
    BufReader::with_capacity(BUFFER_BYTES, text::decoded(reader))
}

/// A reader that fails once the byte budget is exhausted.
struct Metered<'a, R> {
    reader: BufReader<R>,
    budget: &'a Budget,
    /// The byte that was read last, which is the offending one after a syntax error.
    last_byte: &'a Cell<Option<u8>>,
}

impl<R: Read> Read for Metered<'_, R> {
    // serde_json reads one byte at a time, and a build for size would not inline this.
    #[inline(always)]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.budget.bytes.get();
        let next = match self.reader.buffer().first() {
            Some(byte) if left > 0 => Some(*byte),
            _ => self.refill()?,
        };
        self.last_byte.set(next);
        let Some((byte, place)) = next.zip(buffer.first_mut()) else {
            return Ok(0);
        };
        *place = byte;
        self.reader.consume(1);
        self.budget.bytes.set(left - 1);
        Ok(1)
    }
}

impl<R: Read> Metered<'_, R> {
    /// Fills the buffer, and returns its first byte.
    #[cold]
    fn refill(&mut self) -> io::Result<Option<u8>> {
        if self.budget.bytes.get() == 0 {
            return Err(io::Error::other("over the limit"));
        }
        Ok(self.reader.fill_buf()?.first().copied())
    }
}
