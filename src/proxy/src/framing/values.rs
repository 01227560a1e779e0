//! Incremental parsers for `Content-Length` and `Transfer-Encoding`. The input may be split
//! anywhere.

use crate::message::framing_error::{self, FramingError};

/// The maximum `Content-Length`. It exceeds any real body size, and fits in a signed 64-bit
/// integer.
const LENGTH_MAX: u64 = i64::MAX as u64;
const CHUNKED: &[u8; 7] = b"chunked";

fn is_space(byte: u8) -> bool {
    byte == b' ' || byte == b'\t'
}

/// The parser state for `Content-Length` (RFC 9110 §8.6), which consists of digits with optional
/// surrounding whitespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Length {
    Absent,
    /// The header name has been read.
    Named,
    Digits(u64),
    /// Whitespace after the digits.
    Ended(u64),
}

impl Length {
    pub(super) fn name(&mut self) -> Result<(), FramingError> {
        match self {
            Length::Absent => *self = Length::Named,
            _ => return Err(framing_error::LENGTH_TWICE),
        }
        Ok(())
    }

    pub(super) fn read(&mut self, bytes: &[u8]) -> Result<(), FramingError> {
        for &byte in bytes {
            *self = match (*self, byte) {
                (Length::Named, b' ' | b'\t') => Length::Named,
                (Length::Named, b'0'..=b'9') => Length::Digits(u64::from(byte - b'0')),
                (Length::Digits(number), b'0'..=b'9') => {
                    Length::Digits(Length::append(number, byte)?)
                }
                (Length::Digits(number) | Length::Ended(number), b' ' | b'\t') => {
                    Length::Ended(number)
                }
                _ => return Err(framing_error::LENGTH),
            };
        }
        Ok(())
    }

    fn append(number: u64, digit: u8) -> Result<u64, FramingError> {
        let longer = number
            .checked_mul(10)
            .and_then(|number| number.checked_add(u64::from(digit - b'0')));
        longer
            .filter(|number| *number <= LENGTH_MAX)
            .ok_or(framing_error::LENGTH)
    }

    /// Checks at the end of the line that the value was not empty.
    pub(super) fn end(&self) -> Result<(), FramingError> {
        if *self == Length::Named {
            Err(framing_error::LENGTH)
        } else {
            Ok(())
        }
    }

    /// Returns the length, or `None` if the header is absent.
    pub(super) fn bytes(&self) -> Option<u64> {
        match *self {
            Length::Absent | Length::Named => None,
            Length::Digits(number) | Length::Ended(number) => Some(number),
        }
    }
}

/// A summary of `Transfer-Encoding` (RFC 9112 §6.1), which only distinguishes `chunked` from other
/// codings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Codings {
    lines: u8,
    /// The number of list elements. The `chunked` field counts how many of them are `chunked`.
    elements: u8,
    chunked: u8,
    has_empty: bool,
    ends_chunked: bool,
    element: Element,
}

/// The position within a list element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Element {
    #[default]
    Before,
    /// The number of bytes of `chunked` that the element matches so far.
    Matches(u8),
    /// Whitespace after the element. Contains the number of bytes that matched.
    After(u8),
    /// The element is not `chunked`.
    Differs,
}

impl Codings {
    pub(super) fn name(&mut self) {
        self.lines = self.lines.saturating_add(1);
    }

    pub(super) fn read(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            let matches = |count: u8| {
                CHUNKED
                    .get(usize::from(count))
                    .is_some_and(|expected| byte.eq_ignore_ascii_case(expected))
            };
            self.element = match self.element {
                _ if byte == b',' => {
                    self.end();
                    continue;
                }
                Element::Before if is_space(byte) => Element::Before,
                Element::Matches(count) | Element::After(count) if is_space(byte) => {
                    Element::After(count)
                }
                Element::Before if matches(0) => Element::Matches(1),
                Element::Matches(count) if matches(count) => Element::Matches(count + 1),
                _ => Element::Differs,
            };
        }
    }

    /// Ends the current list element.
    pub(super) fn end(&mut self) {
        let is_chunked = matches!(self.element, Element::Matches(7) | Element::After(7));
        self.has_empty |= self.element == Element::Before;
        self.elements = self.elements.saturating_add(1);
        self.chunked = self.chunked.saturating_add(u8::from(is_chunked));
        self.ends_chunked = is_chunked;
        self.element = Element::Before;
    }

    pub(super) fn is_absent(&self) -> bool {
        self.lines == 0
    }

    /// Checks that the only coding is a single `chunked`.
    pub(super) fn check(&self) -> Result<(), FramingError> {
        if self.lines > 1 || self.chunked > 1 {
            return Err(framing_error::CODING_TWICE);
        }
        // The length of the body is unknown unless `chunked` comes last (RFC 9112 §6.3, item 4).
        if !self.ends_chunked || self.has_empty {
            return Err(framing_error::CODING);
        }
        if self.elements > 1 {
            Err(framing_error::CODING_OTHER)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codings(lines: &[&str], step: usize) -> Result<(), FramingError> {
        let mut codings = Codings::default();
        for line in lines {
            codings.name();
            line.as_bytes()
                .chunks(step)
                .for_each(|bytes| codings.read(bytes));
            codings.end();
        }
        codings.check()
    }

    #[test]
    fn only_a_single_chunked_coding_is_accepted() {
        let table: &[(&[&str], Result<(), FramingError>)] = &[
            (&["chunked"], Ok(())),
            (&[" ChunkeD \t"], Ok(())),
            (&[""], Err(framing_error::CODING)),
            (&["chunke"], Err(framing_error::CODING)),
            (&["chunkedd"], Err(framing_error::CODING)),
            (&["chun ked"], Err(framing_error::CODING)),
            (&["chunked;a=b"], Err(framing_error::CODING)),
            (&["\"chunked\""], Err(framing_error::CODING)),
            (&["chunked,"], Err(framing_error::CODING)),
            (&[",chunked"], Err(framing_error::CODING)),
            (&["identity"], Err(framing_error::CODING)),
            (&["chunked, gzip"], Err(framing_error::CODING)),
            (&["gzip, chunked"], Err(framing_error::CODING_OTHER)),
            (&["chunked, chunked"], Err(framing_error::CODING_TWICE)),
            (&["chunked", "chunked"], Err(framing_error::CODING_TWICE)),
            (&["gzip", "chunked"], Err(framing_error::CODING_TWICE)),
        ];
        for (lines, expected) in table {
            for step in [1, 2, 100] {
                assert_eq!(codings(lines, step), *expected, "{lines:?}");
            }
        }
    }

    #[test]
    fn a_length_is_digits() {
        let length = |text: &str, step| {
            let mut length = Length::Absent;
            length.name()?;
            text.as_bytes()
                .chunks(step)
                .try_for_each(|bytes| length.read(bytes))?;
            length.end()?;
            Ok(length.bytes())
        };
        let table = [
            ("0", Ok(Some(0))),
            (" 12\t ", Ok(Some(12))),
            ("0000000000000000000000000012", Ok(Some(12))),
            ("9223372036854775807", Ok(Some(LENGTH_MAX))),
            ("9223372036854775808", Err(framing_error::LENGTH)),
            ("18446744073709551616", Err(framing_error::LENGTH)),
            ("", Err(framing_error::LENGTH)),
            (" ", Err(framing_error::LENGTH)),
            ("+1", Err(framing_error::LENGTH)),
            ("-1", Err(framing_error::LENGTH)),
            ("0x1", Err(framing_error::LENGTH)),
            ("1 1", Err(framing_error::LENGTH)),
            ("1, 1", Err(framing_error::LENGTH)),
            ("1_0", Err(framing_error::LENGTH)),
        ];
        for (text, expected) in table {
            for step in [1, 100] {
                assert_eq!(length(text, step), expected, "{text:?}");
            }
        }
    }
}
