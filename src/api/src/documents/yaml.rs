//! A streaming reader that splits YAML input into documents.
//!
//! The input is split at the document markers defined in YAML 1.2, section 9.1.2. These are lines
//! that start with `---` or `...` followed by whitespace or the end of the line. Such a line cannot
//! occur inside a document, even in a quoted string or block scalar, so markers can be found
//! without parsing.
//!
//! [`too_deep_at`] checks each document first, because the parser could take hours to process deep
//! nesting.

use std::io::{self, BufRead as _, BufReader, Read};

use raftgate_model::typography::FENCE_ADVICE;
use serde_norway::Deserializer;

use super::flow::{DEPTH_MAX, too_deep_at};
use super::json::buffered;
use super::merge::Merging;
use super::mistakes::{explain_yaml, fence_at, misplaced_space};
use super::resources::{Budget, Reading};
use super::{Limits, ReadError, Sink};

/// Passes the resources of all YAML documents to `sink`, and returns the number of non-empty
/// documents.
pub fn read_yaml<R: Read, S: Sink>(
    reader: R,
    sink: &mut S,
    limits: &Limits,
) -> Result<usize, ReadError<S::Error>> {
    let budget = Budget::new(*limits, limits.values_max);
    let mut sink = Merging(sink);
    let mut reading = Reading::new(&mut sink, &budget);
    let reader = buffered(reader);
    let mut splitter = Splitter {
        reader,
        text: Vec::new(),
        has_begun: false,
        has_content: false,
        bytes_max: limits.document_bytes_max,
    };
    let mut lines_before = 0;
    loop {
        let text = match splitter.next() {
            Ok(Some(text)) => text,
            Ok(None) => return Ok(reading.document),
            Err(SplitError::Io(error)) => return Err(ReadError::Io(error)),
            Err(SplitError::TooLarge(message)) => {
                return Err(ReadError::TooLarge {
                    document: reading.document,
                    message,
                });
            }
        };
        if let Some(line) = too_deep_at(&text) {
            let line = lines_before + line + 1;
            let message = format!(
                "the YAML document has more than {DEPTH_MAX} levels of nested brackets at line \
                 {line}"
            );
            return Err(ReadError::TooLarge {
                document: reading.document,
                message,
            });
        }
        if let Some((line, advice)) = misplaced_space(&text, limits.values_max) {
            return Err(ReadError::Syntax {
                document: reading.document,
                message: format!("line {}: {advice}", lines_before + line + 1),
            });
        }
        budget.allow(text.len());
        // `text` contains several documents if its lines end with a bare carriage return.
        for deserializer in Deserializer::from_slice(&text) {
            budget.renew();
            let document = reading.document;
            if let Err(error) = reading.read(deserializer) {
                let syntax = || {
                    let mut message = shifted(&error.to_string(), lines_before);
                    if let Some(line) = fence_at(&text, &error) {
                        message = format!("line {}: {FENCE_ADVICE}", lines_before + line + 1);
                    } else if let Some(advice) = explain_yaml(&text, &error) {
                        message = format!("{message}: {advice}");
                    }
                    ReadError::Syntax { document, message }
                };
                return Err(reading.stop_reason().unwrap_or_else(syntax));
            }
        }
        lines_before += text.iter().filter(|byte| **byte == b'\n').count();
    }
}

/// Adds `lines` to each line number in `message`, making it relative to the whole input.
fn shifted(message: &str, lines: usize) -> String {
    let mut parts = message.split(AT_LINE);
    let mut whole = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part.bytes().take_while(u8::is_ascii_digit).count();
        let (number, rest) = part.split_at(digits);
        whole.push_str(AT_LINE);
        match number.parse::<usize>() {
            Ok(number) => whole.push_str(&number.saturating_add(lines).to_string()),
            Err(_) => whole.push_str(number),
        }
        whole.push_str(rest);
    }
    whole
}

const AT_LINE: &str = " at line ";

/// The byte order mark.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

enum SplitError {
    Io(io::Error),
    TooLarge(String),
}

/// A reader that splits its input at document markers.
struct Splitter<R> {
    reader: BufReader<R>,
    /// The part of the next document that has been read so far.
    text: Vec<u8>,
    /// Whether `text` contains anything other than directives and comments, which belong to the
    /// following marker.
    has_begun: bool,
    /// Whether `text` contains anything other than directives, comments and a marker.
    has_content: bool,
    bytes_max: usize,
}

/// The classification of an input line.
enum Line {
    /// A `---` marker. `has_content` is true if the document's content starts on the same line.
    Begin {
        has_content: bool,
    },
    End,
    /// An empty line, a comment or a directive.
    Prefix,
    Content,
}

impl<R: Read> Splitter<R> {
    /// Returns the next document, including its markers.
    fn next(&mut self) -> Result<Option<Vec<u8>>, SplitError> {
        loop {
            let start = self.text.len();
            if start > self.bytes_max {
                return Err(SplitError::TooLarge(format!(
                    "the YAML document is over the limit of {} bytes; separate the resources with \
                     --- lines, or send JSON, whose items are read one at a time",
                    self.bytes_max
                )));
            }
            let line_bytes_max = self.bytes_max as u64 + 1;
            let count = self
                .reader
                .by_ref()
                .take(line_bytes_max)
                .read_until(b'\n', &mut self.text)
                .map_err(SplitError::Io)?;
            if count == 0 {
                let rest = std::mem::take(&mut self.text);
                return Ok(Some(rest).filter(|rest| !rest.is_empty()));
            }
            // The parser accepts a byte order mark only at the start of its input, but concatenated
            // input may have one at the start of each original file.
            if let Some(line) = self.text[start..].strip_prefix(BYTE_ORDER_MARK)
                && (!self.has_content || line.starts_with(b"---"))
            {
                self.text.drain(start..start + BYTE_ORDER_MARK.len());
            }
            match line_of(&self.text[start..]) {
                Line::Begin { has_content } if self.has_begun => {
                    self.has_content = has_content;
                    let next = self.text.split_off(start);
                    return Ok(Some(std::mem::replace(&mut self.text, next)));
                }
                // Drop a repeated end marker, which the parser would treat as a document.
                Line::End if !self.has_begun => {
                    self.text.truncate(start);
                    self.text.push(b'\n');
                }
                Line::End if self.text.len() <= self.bytes_max => {
                    self.has_begun = false;
                    self.has_content = false;
                    return Ok(Some(std::mem::take(&mut self.text)));
                }
                Line::Prefix | Line::End => {}
                Line::Begin { has_content } => {
                    (self.has_begun, self.has_content) = (true, has_content)
                }
                Line::Content => (self.has_begun, self.has_content) = (true, true),
            }
        }
    }
}

fn line_of(line: &[u8]) -> Line {
    let after = |marker: &[u8]| {
        let rest = line.strip_prefix(marker);
        rest.filter(|rest| {
            rest.first()
                .is_none_or(|next| matches!(next, b' ' | b'\t' | b'\r' | b'\n'))
        })
    };
    // libyaml allows a byte order mark at the start of any line, and YAML 1.2 allows one before
    // each document.
    let is_blank = |text: &[u8]| {
        let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
        text.trim_ascii_start()
            .first()
            .is_none_or(|first| *first == b'#')
    };
    if let Some(rest) = after(b"---") {
        Line::Begin {
            has_content: !is_blank(rest),
        }
    } else if after(b"...").is_some_and(is_blank) {
        Line::End
    } else if is_blank(line) || line.starts_with(b"%") {
        Line::Prefix
    } else {
        Line::Content
    }
}
