//! Checks the framing of a client's HTTP/1.1 connection, byte by byte, before hyper reads it.
//!
//! hyper is lenient wherever RFC 9112 allows it: it accepts bare LF, and silently drops
//! `Content-Length` from a chunked request. Request smuggling exploits parsers that disagree about
//! where a request ends, so the gateway rejects all ambiguous input. A [`FramingChecker`] receives
//! each read from the client and reports how much of it may be passed on. It buffers no input,
//! because its state is only a few numbers.
//!
//! ```text
//! Head --> (nothing follows) --> Head
//!      --> Body(bytes left) ---> Head
//!      --> Chunks --> Trailers -> Head
//! ```
//!
//! `head` checks the request line and headers, and determines the framing of the body (RFC 9112
//! 6.3). `chunks` checks a chunked body, and `values` parses `Content-Length` and
//! `Transfer-Encoding`. `message::framing_error` lists all reasons for a rejection. Semantic
//! checks, such as valid hosts and allowed methods, are left to the exchange, which knows the
//! listener.
//!
//! For HTTP/2, only decoded request headers are checked here (`fields`). The preface and the frames
//! must not be passed to the checker.

mod chunks;
mod excerpt;
mod fields;
mod head;
mod octets;
mod values;

use raftgate_model::path;

pub use super::message::framing_error::FramingError;
pub(super) use super::message::framing_error::{
    HEAD_LATE, HEAD_LONG, PSEUDO_FIELDS, TRAILERS_FIELDS, TRAILERS_LONG,
};
pub(super) use excerpt::Excerpt;
pub(super) use fields::check_head;
pub(super) use raftgate_model::head_size::{FIELDS_MAX, target_bytes_max};

use chunks::Chunks;
use head::{Content, Head};

/// The number of bytes that percent-encoding adds to one character.
const ESCAPE_GROWTH: usize = 2;

/// A rejection, after which no more bytes from the connection are passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refusal {
    /// The number of bytes of the current input that may still be passed on.
    pub passed: usize,
    /// Whether the accepted bytes end within a body, in which case the body's reader must get an
    /// error. Otherwise they end between two messages, or within headers that arrived in several
    /// reads.
    pub is_within_body: bool,
    /// The reason for the rejection.
    pub flaw: FramingError,
}

/// A checker for the request framing of one connection.
#[derive(Debug)]
pub struct FramingChecker {
    part: Part,
    head: Head,
    head_bytes_max: usize,
    /// The number of bytes that the current headers or trailers may still use.
    room: usize,
    heads: u64,
    /// The offset in the last input at which the current message has begun, if it has begun there.
    began: Option<usize>,
}

/// The part of a message that the next byte belongs to.
#[derive(Debug)]
enum Part {
    Head,
    /// A body with this many bytes remaining.
    Body(u64),
    Chunks(Chunks),
    Trailers,
    Refused(FramingError),
}

impl FramingChecker {
    /// Creates a checker for a new connection. `head_bytes_max` limits the size of request headers
    /// (431 if exceeded) and of trailers (400).
    pub fn new(head_bytes_max: usize) -> FramingChecker {
        FramingChecker {
            part: Part::Head,
            head: Head::new(target_bytes_max(head_bytes_max)),
            head_bytes_max,
            room: head_bytes_max,
            heads: 0,
            began: None,
        }
    }

    /// Checks the next bytes. The input may be split anywhere.
    ///
    /// # Errors
    ///
    /// Returns a [`Refusal`] if the bytes are invalid. A message that started within `bytes` is
    /// withheld completely. For a body that started earlier, the bytes before the error must still
    /// be passed on. After a refusal, all further input is rejected.
    pub fn follow(&mut self, bytes: &[u8]) -> Result<(), Refusal> {
        self.began = None;
        let mut at = 0;
        let mut unescaped = 0;
        self.head.unescaped.clear();
        while at < bytes.len() {
            if self.is_between_messages() {
                self.began = Some(at);
            }
            match self.step(&bytes[at..]) {
                Ok(count) => {
                    self.head.unescaped.shift(unescaped, at);
                    at += count;
                    unescaped = self.head.unescaped.places().len();
                }
                Err((valid, flaw)) => {
                    let refusal = self.refuse(self.began, at + valid, flaw);
                    self.head.unescaped.truncate(unescaped, refusal.passed);
                    return Err(refusal);
                }
            }
        }
        Ok(())
    }

    /// Returns a copy of `passed` with the target characters that hyper would reject escaped, or
    /// `None` if nothing needs escaping. `passed` is the accepted part of the last input.
    pub fn escaped(&self, passed: &[u8]) -> Option<Vec<u8>> {
        let places = self.head.unescaped.places();
        if places.is_empty() {
            return None;
        }
        let mut escaped = Vec::with_capacity(passed.len() + ESCAPE_GROWTH * places.len());
        let mut at = 0;
        for &place in places {
            escaped.extend_from_slice(&passed[at..place]);
            escaped.extend(path::escape(passed[place]));
            at = place + 1;
        }
        escaped.extend_from_slice(&passed[at..]);
        Some(escaped)
    }

    /// Adds the current message's part of `bytes`, which are the last input, to its `excerpt`.
    #[cold]
    pub(crate) fn extend(&self, excerpt: &mut Option<Box<Excerpt>>, bytes: &[u8]) {
        excerpt.take_if(|_| self.began.is_some());
        excerpt
            .get_or_insert_default()
            .add(&bytes[self.began.unwrap_or(0)..]);
    }

    /// Returns the number of requests whose headers were complete and accepted.
    pub fn heads(&self) -> u64 {
        self.heads
    }

    /// Returns true if the next byte starts a new message.
    pub fn is_between_messages(&self) -> bool {
        matches!(self.part, Part::Head) && self.room == self.head_bytes_max
    }

    /// Returns true if the current message's headers are complete but its body or trailers are not.
    pub(crate) fn is_in_body(&self) -> bool {
        matches!(self.part, Part::Body(_) | Part::Chunks(_) | Part::Trailers)
    }

    /// Checks as much of the current message part as `bytes` contains. An error includes the number
    /// of valid bytes before it.
    fn step(&mut self, bytes: &[u8]) -> Result<usize, (usize, FramingError)> {
        match &mut self.part {
            Part::Head | Part::Trailers => self.fields(bytes).map_err(|flaw| (0, flaw)),
            Part::Body(left) => {
                let count = bytes
                    .len()
                    .min(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= count as u64;
                if *left == 0 {
                    self.begin_message();
                }
                Ok(count)
            }
            Part::Chunks(chunks) => {
                let count = chunks.follow(bytes)?;
                if chunks.is_done() {
                    self.begin_trailers();
                }
                Ok(count)
            }
            Part::Refused(flaw) => Err((0, *flaw)),
        }
    }

    /// Checks headers or trailers, and enforces their size limit.
    fn fields(&mut self, bytes: &[u8]) -> Result<usize, FramingError> {
        let is_head = matches!(self.part, Part::Head);
        let unescaped = self.head.unescaped.places().len();
        let count = self.head.follow(&bytes[..bytes.len().min(self.room)])?;
        // Count the escaped length, because hyper applies its limit after escaping.
        let length = count + ESCAPE_GROWTH * (self.head.unescaped.places().len() - unescaped);
        self.room = self
            .room
            .checked_sub(length)
            .ok_or(super::message::framing_error::HEAD_LONG)?;
        if self.head.is_done() {
            match is_head {
                true => self.end_head()?,
                false => self.begin_message(),
            }
        } else if self.room == 0 {
            return Err(if is_head {
                super::message::framing_error::HEAD_LONG
            } else {
                super::message::framing_error::TRAILERS_LONG
            });
        }
        Ok(count)
    }

    fn end_head(&mut self) -> Result<(), FramingError> {
        let content = self.head.content()?;
        self.heads += 1;
        match content {
            Content::Nothing => self.begin_message(),
            Content::Bytes(left) => self.part = Part::Body(left),
            Content::Chunks => self.part = Part::Chunks(Chunks::new()),
        }
        Ok(())
    }

    fn begin_message(&mut self) {
        self.part = Part::Head;
        self.head.reset();
        self.room = self.head_bytes_max;
    }

    fn begin_trailers(&mut self) {
        self.part = Part::Trailers;
        self.head.begin_trailers();
        // Subtract one, because hyper rejects trailers whose size is exactly at the limit.
        self.room = self.head_bytes_max.saturating_sub(1);
    }

    fn refuse(&mut self, began: Option<usize>, valid: usize, flaw: FramingError) -> Refusal {
        let is_head = matches!(self.part, Part::Head | Part::Refused(_));
        self.part = Part::Refused(flaw);
        if began.is_some() && !is_head {
            self.heads -= 1;
        }
        match began {
            Some(began) => Refusal {
                passed: began,
                is_within_body: false,
                flaw,
            },
            // hyper already has the start of these headers, and does not need the rest.
            None if is_head => Refusal {
                passed: 0,
                is_within_body: false,
                flaw,
            },
            None => Refusal {
                passed: valid,
                is_within_body: true,
                flaw,
            },
        }
    }
}
