//! Reads the usage in a model's response, which is JSON or a stream of events with JSON.

use std::io;

use raftgate_model::usage::Amount;

use super::content::{Media, Start, media_tokens};
use super::formats::{Count, count_at, is_end, is_generated_text};
use super::paths::{Event, Reader, count};
use super::{BYTES_PER_TOKEN, Prompt};

/// The decompressed size after which the rest is estimated.
const DECODED_BYTES_MAX: u64 = 64 << 20;
/// The sizes of the parts before the headers of an event from AWS, and after its payload.
const PRELUDE_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;

/// The state of one response.
#[derive(Debug, Default)]
pub(crate) struct TokenScanner {
    reader: Reader,
    start: Start,
    usage: Usage,
    bytes: u64,
    /// The prelude of the current event from AWS, and the position in that event.
    frame: Option<([u8; PRELUDE_BYTES], usize)>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The highest value of each [`Count`], because events repeat running totals.
    counts: [u64; 7],
    /// The sum of the current event's iterations.
    iterations: u64,
    text_bytes: u64,
    /// The value of `text_bytes` at the last final usage. A stream with several steps can continue after one.
    paid_bytes: Option<u64>,
    media: Media,
    is_ending: bool,
}

impl Usage {
    fn note(&mut self, path: &[u8], event: Event<'_>) {
        let text = self.media.note(path, event);
        if text > 0 && is_generated_text(path) {
            self.text_bytes += text;
        }
        match event {
            Event::Literal(value, unlisted)
                if let Some((meaning, is_final)) = count_at(path, unlisted) =>
            {
                let mut number = count(value);
                self.is_ending |= is_final && number > 0;
                if matches!(meaning, Count::Iteration) {
                    number = number.saturating_add(self.iterations);
                    self.iterations = number;
                }
                // Some providers first state the whole input, and later split its cached part off.
                let known = &mut self.counts[meaning as usize];
                *known = if matches!(meaning, Count::Input) && number > 0 {
                    number
                } else {
                    number.max(*known)
                };
            }
            Event::String(_) => self.is_ending |= is_end(path),
            Event::Close { .. } if path.is_empty() => {
                self.iterations = 0;
                if self.counts != [0; 7] && std::mem::take(&mut self.is_ending) {
                    self.paid_bytes = Some(self.text_bytes);
                }
            }
            _ => {}
        }
    }
}

impl TokenScanner {
    /// Creates the scanner for a response with this `Content-Type`.
    pub(crate) fn of(media_type: &[u8]) -> TokenScanner {
        TokenScanner {
            frame: media_type
                .starts_with(b"application/vnd.amazon.eventstream")
                .then(Default::default),
            ..TokenScanner::default()
        }
    }

    pub(crate) fn scan(&mut self, data: &[u8]) {
        self.bytes += data.len() as u64;
        let mut payload = Vec::new();
        if let Some((prelude, position)) = &mut self.frame {
            for &byte in data {
                if let Some(own) = prelude.get_mut(*position) {
                    *own = byte;
                }
                let [total, headers] =
                    [0, 1].map(|index| u32::from_be_bytes(prelude.as_chunks().0[index]) as usize);
                payload.extend(
                    (*position >= PRELUDE_BYTES + headers && *position + CHECKSUM_BYTES < total)
                        .then_some(byte),
                );
                *position = (*position + 1) % total.max(PRELUDE_BYTES);
            }
        }
        let json = if self.frame.is_some() { &payload } else { data };
        self.start.read(json);
        if !self.start.is_foreign() {
            self.reader
                .read(json, &mut |path, event| self.usage.note(path, event));
        }
    }

    /// Returns the stated tokens. Without a complete usage, it adds an estimate of the rest.
    pub(crate) fn amount(&self, prompt: &Prompt) -> Amount {
        let usage = &self.usage;
        let [total, iterations, output, whole_input, inputs @ ..] = usage.counts;
        let input = inputs
            .into_iter()
            .fold(0, u64::saturating_add)
            .max(whole_input);
        let stated = if total > 0 {
            total
        } else {
            iterations.max(input.saturating_add(output))
        };
        let later = prompt.later_tokens() * u64::from(output == 0 && total <= input);
        let estimate = match usage.paid_bytes {
            Some(paid) => (usage.text_bytes - paid)
                .div_ceil(BYTES_PER_TOKEN)
                .max(later),
            None => {
                let (of_input, media) = if input == 0 && total == 0 {
                    prompt.input()
                } else {
                    (0, 0)
                };
                let of_output = usage
                    .text_bytes
                    .div_ceil(BYTES_PER_TOKEN)
                    .max(later)
                    .saturating_sub(output);
                let generated = usage.media.totals().0 + u64::from(self.start.is_foreign());
                (of_input + of_output + media_tokens(media + generated)).max(1)
            }
        };
        Amount(stated.saturating_add(estimate), estimate)
    }
}

impl io::Write for TokenScanner {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.bytes > DECODED_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.scan(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
