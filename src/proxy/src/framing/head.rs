//! Checks the request line and headers (RFC 9112 §2 to 5), and trailers, which have the same syntax
//! as headers.
//!
//! Every byte is checked on arrival, so that hyper never gets input that it would reject with its
//! own error response.

use raftgate_model::path;

use super::values::{Codings, Length};
use super::{FIELDS_MAX, octets};
use crate::message::framing_error::{self, FramingError};

/// The length of the longest header name that matters here, `transfer-encoding`.
const NAME_BYTES_MAX: usize = 17;
const VERSION: &[u8; 7] = b"HTTP/1.";
const SCHEME: &[u8; 5] = b"https";

/// The position of the next byte within the request line or headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParserState {
    /// Before the request line, where empty lines are skipped (RFC 9112 §2.2).
    Start,
    StartLf,
    Method,
    Target(Target),
    /// Within the version. Contains the number of version bytes read so far.
    Version(u8),
    LineEnd,
    LineLf,
    /// Before a header or the empty line.
    Field,
    Name,
    Value,
    ValueLf,
    EndLf,
    Done,
}

/// The position within a request target (RFC 9112 §3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    First,
    Asterisk,
    /// Within a scheme or a host. Contains the number of bytes read so far if they are a prefix of
    /// `https`.
    Word(Option<u8>),
    /// After `scheme:` or `host:`.
    Colon(Option<u8>),
    Slash,
    /// At the first byte of the host after `//`.
    HostFirst,
    Host,
    /// Within a bracketed IPv6 address. Contains the number of colons read so far.
    Address(u8),
    AddressEnd,
    /// Within a port. The flag is true if a path may follow.
    Port(bool),
    Path,
    Query,
}

/// The headers whose values affect framing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Known {
    Length,
    Codings,
    Other,
}

/// The framing of the body that follows the headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Nothing,
    Bytes(u64),
    Chunks,
}

/// The offsets, in ascending order, of the characters in the current input that need escaping.
#[derive(Debug, Default)]
#[expect(
    clippy::box_collection,
    reason = "keeps idle connections small, and few clients send unescaped characters"
)]
pub(super) struct Unescaped(Option<Box<Vec<usize>>>);

impl Unescaped {
    pub(super) fn places(&self) -> &[usize] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }

    pub(super) fn clear(&mut self) {
        self.0 = None;
    }

    /// Adds `start` to all offsets except the first `count`.
    pub(super) fn shift(&mut self, count: usize, start: usize) {
        if let Some(places) = &mut self.0 {
            places[count..].iter_mut().for_each(|place| *place += start);
        }
    }

    /// Keeps only the first `count` offsets, and drops any of those that are not below `end`.
    pub(super) fn truncate(&mut self, count: usize, end: usize) {
        if let Some(places) = &mut self.0 {
            places.truncate(count);
            places.retain(|place| *place < end);
        }
    }

    fn push(&mut self, place: usize) {
        self.0.get_or_insert_default().push(place);
    }
}

/// The parser state for a request line and its headers, or for trailers.
#[derive(Debug)]
pub(super) struct Head {
    place: ParserState,
    known: Known,
    /// The start of a header name that is split between reads. Longer names are not stored because
    /// they do not affect framing.
    name: [u8; NAME_BYTES_MAX],
    name_bytes: usize,
    is_1_0: bool,
    is_trailers: bool,
    target_bytes: usize,
    target_bytes_max: usize,
    fields: usize,
    hosts: u8,
    length: Length,
    codings: Codings,
    /// The offsets in the current input of target characters that hyper accepts only if escaped.
    pub(super) unescaped: Unescaped,
}

impl Head {
    pub(super) fn new(target_bytes_max: usize) -> Head {
        Head {
            place: ParserState::Start,
            known: Known::Other,
            name: [0; NAME_BYTES_MAX],
            name_bytes: 0,
            is_1_0: false,
            is_trailers: false,
            target_bytes: 0,
            target_bytes_max,
            fields: 0,
            hosts: 0,
            length: Length::Absent,
            codings: Codings::default(),
            unescaped: Unescaped::default(),
        }
    }

    /// Resets the parser for the next request.
    pub(super) fn reset(&mut self) {
        self.place = ParserState::Start;
        self.name_bytes = 0;
        self.is_1_0 = false;
        self.is_trailers = false;
        self.target_bytes = 0;
        self.fields = 0;
        self.hosts = 0;
        self.length = Length::Absent;
        self.codings = Codings::default();
    }

    /// Resets the parser to read trailers.
    pub(super) fn begin_trailers(&mut self) {
        self.reset();
        self.is_trailers = true;
        self.place = ParserState::Field;
    }

    pub(super) fn is_done(&self) -> bool {
        self.place == ParserState::Done
    }

    /// Checks `bytes` up to the end of the headers, and returns how many of them it consumed.
    pub(super) fn follow(&mut self, bytes: &[u8]) -> Result<usize, FramingError> {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            let rest = &bytes[at..];
            at += match self.place {
                ParserState::Start => match self.whole_request_line(rest) {
                    0 => self.start(byte)?,
                    count => count,
                },
                ParserState::Method => self.method(rest)?,
                ParserState::Target(target) => self.target(target, rest, at)?,
                ParserState::Version(count) => self.version(count, rest)?,
                ParserState::Field => match self.whole_fields(rest)? {
                    0 => self.field(byte)?,
                    count => count,
                },
                ParserState::Name => self.name(rest)?,
                ParserState::Value => self.value(rest)?,
                ParserState::LineEnd if byte == b'\r' => self.go(ParserState::LineLf),
                ParserState::LineEnd => return Err(misplaced(byte, framing_error::PROTOCOL)),
                ParserState::StartLf if byte == b'\n' => self.go(ParserState::Start),
                ParserState::LineLf | ParserState::ValueLf if byte == b'\n' => {
                    self.go(ParserState::Field)
                }
                ParserState::EndLf if byte == b'\n' => {
                    self.place = ParserState::Done;
                    return Ok(at + 1);
                }
                ParserState::StartLf
                | ParserState::LineLf
                | ParserState::ValueLf
                | ParserState::EndLf => {
                    return Err(framing_error::BARE_CR);
                }
                ParserState::Done => return Ok(at),
            };
        }
        Ok(at)
    }

    /// Determines the framing of the body (RFC 9112 §6.3). No other code makes this decision.
    pub(super) fn content(&self) -> Result<Content, FramingError> {
        if self.hosts > 1 {
            return Err(framing_error::HOST_TWICE);
        }
        if self.hosts == 0 && !self.is_1_0 {
            return Err(framing_error::HOST_MISSING);
        }
        if self.codings.is_absent() {
            return Ok(match self.length.bytes() {
                None | Some(0) => Content::Nothing,
                Some(bytes) => Content::Bytes(bytes),
            });
        }
        if self.length != Length::Absent {
            return Err(framing_error::LENGTH_AND_CODING);
        }
        if self.is_1_0 {
            return Err(framing_error::CODING_VERSION);
        }
        self.codings.check().map(|()| Content::Chunks)
    }

    /// Consumes one byte and moves to the given state.
    fn go(&mut self, place: ParserState) -> usize {
        self.place = place;
        1
    }

    /// Consumes a complete, valid request line in origin form, as a fast path. Returns 0 for any
    /// other input, which is then checked byte by byte.
    fn whole_request_line(&mut self, bytes: &[u8]) -> usize {
        let method = octets::token(bytes);
        let Some(rest) = bytes
            .get(method..)
            .and_then(|rest| rest.strip_prefix(b" /"))
            .filter(|_| method > 0)
        else {
            return 0;
        };
        let mut target = octets::path(rest);
        if rest.get(target) == Some(&b'?') {
            target += 1 + octets::query(&rest[target + 1..]);
        }
        if target >= self.target_bytes_max || !rest[target..].starts_with(b" HTTP/1.1\r\n") {
            return 0;
        }
        self.place = ParserState::Field;
        method + b" /".len() + target + b" HTTP/1.1\r\n".len()
    }

    /// Consumes complete, valid header lines and the final empty line, as a fast path.
    fn whole_fields(&mut self, bytes: &[u8]) -> Result<usize, FramingError> {
        let mut at = 0;
        loop {
            let rest = &bytes[at..];
            if rest.starts_with(b"\r\n") {
                self.place = ParserState::Done;
                return Ok(at + 2);
            }
            let name = octets::token(rest);
            if name == 0 || rest.get(name) != Some(&b':') || self.fields == FIELDS_MAX {
                return Ok(at);
            }
            let after = &rest[name + 1..];
            let value = octets::value(after);
            if !after[value..].starts_with(b"\r\n") {
                return Ok(at);
            }
            self.fields += 1;
            self.named(&rest[..name])?;
            self.read_value(&after[..value])?;
            self.end_value()?;
            at += name + 1 + value + 2;
        }
    }

    fn start(&mut self, byte: u8) -> Result<usize, FramingError> {
        match byte {
            b'\r' => Ok(self.go(ParserState::StartLf)),
            _ if octets::token(&[byte]) == 1 => Ok(self.go(ParserState::Method)),
            _ => Err(misplaced(byte, framing_error::METHOD)),
        }
    }

    fn method(&mut self, rest: &[u8]) -> Result<usize, FramingError> {
        let count = octets::token(rest);
        match rest.get(count) {
            None => Ok(count),
            Some(b' ') => Ok(count + self.go(ParserState::Target(Target::First))),
            Some(&byte) => Err(misplaced(byte, framing_error::METHOD)),
        }
    }

    /// Consumes one part of a target and the byte after it. `at` is the offset of `rest` in the
    /// current input.
    fn target(&mut self, target: Target, rest: &[u8], at: usize) -> Result<usize, FramingError> {
        let count = match target {
            Target::Path => octets::path(rest),
            Target::Query => octets::query(rest),
            Target::Host => octets::registered_name(rest),
            _ => 0,
        };
        self.target_bytes += count;
        let Some(&byte) = rest.get(count) else {
            return self.check_target().map(|()| count);
        };
        if byte == b' ' {
            self.check_target()?;
            return match target {
                Target::First => Err(framing_error::TARGET_END),
                Target::Colon(_) | Target::Slash | Target::HostFirst | Target::Address(_) => {
                    Err(framing_error::TARGET_FORM)
                }
                _ => Ok(count + self.go(ParserState::Version(0))),
            };
        }
        let is_unescaped = target.is_unescaped(byte);
        self.target_bytes += if is_unescaped {
            path::escape(byte).len()
        } else {
            1
        };
        self.check_target()?;
        if is_unescaped {
            self.unescaped.push(at + count);
            return Ok(count + 1);
        }
        let next = target.after(byte)?;
        Ok(count + self.go(ParserState::Target(next)))
    }

    fn check_target(&self) -> Result<(), FramingError> {
        if self.target_bytes > self.target_bytes_max {
            Err(framing_error::TARGET_LONG)
        } else {
            Ok(())
        }
    }

    fn version(&mut self, count: u8, rest: &[u8]) -> Result<usize, FramingError> {
        if count == 0 && rest.len() > VERSION.len() && rest.starts_with(VERSION) {
            self.place = ParserState::Version(VERSION.len() as u8);
            return Ok(VERSION.len());
        }
        match (VERSION.get(usize::from(count)), rest[0]) {
            (Some(expected), byte) if byte == *expected => {
                Ok(self.go(ParserState::Version(count + 1)))
            }
            (None, b'1') => Ok(self.go(ParserState::LineEnd)),
            (None, b'0') => {
                self.is_1_0 = true;
                Ok(self.go(ParserState::LineEnd))
            }
            (Some(b'1') | None, b'0'..=b'9') => Err(framing_error::VERSION),
            (Some(b'H'), b' ') => Err(framing_error::TARGET_END),
            (_, byte) => Err(misplaced(byte, framing_error::PROTOCOL)),
        }
    }

    fn field(&mut self, byte: u8) -> Result<usize, FramingError> {
        match byte {
            b'\r' => return Ok(self.go(ParserState::EndLf)),
            b' ' | b'\t' => return Err(framing_error::FIELD_SPACE),
            _ if self.fields == FIELDS_MAX && self.is_trailers => {
                return Err(framing_error::TRAILERS_FIELDS);
            }
            _ if self.fields == FIELDS_MAX => return Err(framing_error::HEAD_FIELDS),
            _ => {}
        }
        self.fields += 1;
        self.name_bytes = 0;
        self.place = ParserState::Name;
        Ok(0)
    }

    fn name(&mut self, rest: &[u8]) -> Result<usize, FramingError> {
        let count = octets::token(rest);
        match rest.get(count) {
            None => self.keep_name(&rest[..count]),
            Some(b':') if self.name_bytes + count > 0 => {
                if self.name_bytes == 0 {
                    self.named(&rest[..count])?;
                } else {
                    self.keep_name(&rest[..count]);
                    let name = self.name;
                    let length = self.name_bytes;
                    self.named(name.get(..length).unwrap_or_default())?;
                }
                return Ok(count + self.go(ParserState::Value));
            }
            Some(&byte) => return Err(misplaced(byte, framing_error::FIELD_NAME)),
        }
        Ok(count)
    }

    /// Stores part of a header name. If the name is too long, only its length is kept.
    fn keep_name(&mut self, part: &[u8]) {
        let end = self.name_bytes + part.len();
        if let Some(place) = self.name.get_mut(self.name_bytes..end) {
            place.copy_from_slice(part);
        }
        self.name_bytes = end;
    }

    fn named(&mut self, name: &[u8]) -> Result<(), FramingError> {
        self.known = Known::Other;
        if self.is_trailers {
            return Ok(());
        }
        match name.len() {
            4 if name.eq_ignore_ascii_case(b"host") => self.hosts = self.hosts.saturating_add(1),
            14 if name.eq_ignore_ascii_case(b"content-length") => {
                self.length.name()?;
                self.known = Known::Length;
            }
            17 if name.eq_ignore_ascii_case(b"transfer-encoding") => {
                self.codings.name();
                self.known = Known::Codings;
            }
            _ => {}
        }
        Ok(())
    }

    fn value(&mut self, rest: &[u8]) -> Result<usize, FramingError> {
        let count = octets::value(rest);
        self.read_value(&rest[..count])?;
        match rest.get(count) {
            None => Ok(count),
            Some(b'\r') => {
                self.end_value()?;
                Ok(count + self.go(ParserState::ValueLf))
            }
            Some(&byte) => Err(misplaced(byte, framing_error::FIELD_VALUE)),
        }
    }

    fn read_value(&mut self, part: &[u8]) -> Result<(), FramingError> {
        match self.known {
            Known::Other => {}
            Known::Length => self.length.read(part)?,
            Known::Codings => self.codings.read(part),
        }
        Ok(())
    }

    fn end_value(&mut self) -> Result<(), FramingError> {
        match self.known {
            Known::Other => {}
            Known::Length => self.length.end()?,
            Known::Codings => self.codings.end(),
        }
        Ok(())
    }
}

impl Target {
    /// Returns true if `byte` is allowed in this part but hyper accepts it only if escaped.
    fn is_unescaped(self, byte: u8) -> bool {
        match self {
            Target::Path => path::is_escaped_for_clients(byte, false),
            Target::Query => path::is_escaped_for_clients(byte, true),
            _ => false,
        }
    }

    /// Returns the next state for `byte`, which is neither a space nor an ordinary character of the
    /// current part.
    fn after(self, byte: u8) -> Result<Target, FramingError> {
        let is_word = octets::registered_name(&[byte]) == 1;
        let matches = |count: u8| {
            SCHEME
                .get(usize::from(count))
                .is_some_and(|letter| byte.eq_ignore_ascii_case(letter))
        };
        match (self, byte) {
            (Target::First, b'/') => Ok(Target::Path),
            (Target::First, b'*') => Ok(Target::Asterisk),
            (Target::First, _) if is_word => Ok(Target::Word(matches(0).then_some(1))),
            (Target::Word(matched), _) if is_word => Ok(Target::Word(
                matched
                    .filter(|count| matches(*count))
                    .map(|count| count + 1),
            )),
            (Target::Word(matched), b':') => Ok(Target::Colon(matched)),
            (Target::Colon(Some(4 | 5)), b'/') => Ok(Target::Slash),
            (Target::Slash, b'/') => Ok(Target::HostFirst),
            (Target::HostFirst, b'[') => Ok(Target::Address(0)),
            (Target::HostFirst, _) if is_word => Ok(Target::Host),
            (Target::Address(colons), b':') if colons < 7 => Ok(Target::Address(colons + 1)),
            (Target::Address(colons), b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F' | b'.') => {
                Ok(Target::Address(colons))
            }
            (Target::Address(_), b']') => Ok(Target::AddressEnd),
            (Target::Host | Target::AddressEnd, b':') => Ok(Target::Port(true)),
            (Target::Colon(_), b'0'..=b'9') => Ok(Target::Port(false)),
            (Target::Port(is_absolute), b'0'..=b'9') => Ok(Target::Port(is_absolute)),
            (Target::Host | Target::AddressEnd | Target::Port(true), b'/') => Ok(Target::Path),
            (Target::Host | Target::AddressEnd | Target::Port(true) | Target::Path, b'?') => {
                Ok(Target::Query)
            }
            (_, b'\r') => Err(framing_error::TARGET_END),
            (Target::Path | Target::Query, _) => Err(misplaced(byte, framing_error::TARGET)),
            _ => Err(misplaced(byte, framing_error::TARGET_FORM)),
        }
    }
}

/// Returns the error for an unexpected byte: `BARE_LF` for a line feed, otherwise the given error.
fn misplaced(byte: u8, otherwise: FramingError) -> FramingError {
    if byte == b'\n' {
        framing_error::BARE_LF
    } else {
        otherwise
    }
}
