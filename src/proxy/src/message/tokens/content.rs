//! Tells JSON from other bodies, and media from text, by their bytes.

use super::formats::{is_link_to_media, is_text};
use super::paths::Event;

/// The estimate for an image, a sound, a file, or a body that is not JSON.
const MEDIA_TOKENS: u64 = 1_000;
/// The highest estimate for all of these in one call.
const MEDIA_TOKENS_MAX: u64 = 16_000;
/// The length from which a string in Base64 is a medium, and not a name.
const MEDIA_BYTES_MIN: u64 = 256;
/// The length of the start of a string in which a data URL has its punctuation.
const URL_START_BYTES: u64 = 128;
/// The number of a body's first bytes that show its form.
const START_BYTES: usize = 6;

pub(super) fn media_tokens(count: u64) -> u64 {
    count.saturating_mul(MEDIA_TOKENS).min(MEDIA_TOKENS_MAX)
}

/// The start of a body, without white space and a byte order mark.
#[derive(Debug, Default)]
pub(super) struct Start(Vec<u8>);

impl Start {
    pub(super) fn read(&mut self, data: &[u8]) {
        let is_first = self.0.is_empty();
        let is_padding =
            |byte: &&u8| is_first && (byte.is_ascii_whitespace() || b"\xEF\xBB\xBF".contains(byte));
        let room = START_BYTES - self.0.len();
        self.0.extend(data.iter().skip_while(is_padding).take(room));
    }

    /// Returns true if the body is a JSON object in UTF-16 or UTF-32.
    pub(super) fn is_wide(&self) -> bool {
        let first = self
            .0
            .iter()
            .find(|byte| !matches!(byte, 0 | 0xfe | 0xff) && !byte.is_ascii_whitespace());
        self.0.contains(&0) && first == Some(&b'{')
    }

    /// Returns true if the body is neither JSON nor a stream of events.
    pub(super) fn is_foreign(&self) -> bool {
        let forms = ["{", "[", ":", "data:", "event:", "id:", "retry:"];
        !forms
            .iter()
            .any(|form| form.bytes().zip(&self.0).all(|(one, other)| one == *other))
    }
}

/// The media among the strings of one body.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Media {
    count: u64,
    bytes: u64,
    /// The length of the current string, and whether it is text.
    open: (u64, bool),
}

impl Media {
    /// Follows the strings. Returns the number of bytes that have turned out to be text.
    pub(super) fn note(&mut self, path: &[u8], event: Event<'_>) -> u64 {
        let (length, is_known_text) = &mut self.open;
        match event {
            Event::Text(piece) if *is_known_text => piece.len() as u64,
            Event::Text(piece) => {
                let is_base64 = |(byte, position): (&u8, u64)| {
                    byte.is_ascii_alphanumeric()
                        || b"+/=-_".contains(byte)
                        || (position < URL_START_BYTES && b":;,.".contains(byte))
                };
                *is_known_text =
                    (*length == 0 && is_text(path)) || !piece.iter().zip(*length..).all(is_base64);
                *length += piece.len() as u64;
                if *is_known_text {
                    std::mem::take(length)
                } else {
                    0
                }
            }
            Event::String(_) => {
                let (length, _) = std::mem::take(&mut self.open);
                let is_medium = length >= MEDIA_BYTES_MIN;
                self.count += u64::from(is_medium || is_link_to_media(path));
                self.bytes += length * u64::from(is_medium);
                length * u64::from(!is_medium)
            }
            _ => 0,
        }
    }

    /// Returns the number of the media and their bytes, including one that has not ended.
    pub(super) fn totals(&self) -> (u64, u64) {
        match self.open {
            (length @ MEDIA_BYTES_MIN.., false) => (self.count + 1, self.bytes + length),
            _ => (self.count, self.bytes),
        }
    }
}
