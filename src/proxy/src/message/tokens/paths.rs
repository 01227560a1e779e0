//! Reads JSON objects in pieces, and skips the text between them. A path such as `.usage.total_tokens` omits arrays.

use memchr::memchr3;

const TOKEN_BYTES_MAX: usize = 32;
const DEPTH_MAX: usize = 16;

/// A part of the value at a path.
#[derive(Debug, Clone, Copy)]
pub(super) enum Event<'a> {
    /// A piece of a string, with its escapes but without their backslashes.
    Text(&'a [u8]),
    /// The end of a string, with its start.
    String(&'a [u8]),
    /// A number, a boolean or null, with the length of the path's start that has no array above it.
    Literal(&'a [u8], usize),
    /// The brace or comma before a member of an object, with the number of bytes from there to the end of the piece.
    Member { rest: usize },
    /// The end of an object, with the number of bytes from its brace to the end of the piece.
    Close { rest: usize, is_empty: bool },
}

#[derive(Debug, Default)]
pub(super) struct Reader {
    path: Vec<u8>,
    /// The length of each open container's path, and whether it is an object.
    open: Vec<(usize, bool)>,
    /// The number of further open containers, whose values have the path of the last known one.
    excess: usize,
    token: Vec<u8>,
    is_key: bool,
    is_in_string: bool,
    is_escaped: bool,
}

impl Reader {
    pub(super) fn read(&mut self, mut data: &[u8], visit: &mut impl FnMut(&[u8], Event<'_>)) {
        loop {
            if self.is_in_string && !data.is_empty() {
                let skipped = usize::from(std::mem::take(&mut self.is_escaped));
                let end = memchr3(b'"', b'\\', b'\n', &data[skipped..])
                    .map_or(data.len(), |length| skipped + length);
                self.keep(&data[..end]);
                if !self.is_key {
                    visit(&self.path, Event::Text(&data[..end]));
                }
                data = &data[end..];
            }
            let Some(&byte) = data.split_off_first() else {
                return;
            };
            if self.is_in_string {
                self.is_escaped = byte == b'\\';
                self.is_in_string = self.is_escaped;
                if self.is_escaped {
                    self.keep(&[byte]);
                } else {
                    self.end_string(visit);
                }
            } else if !self.open.is_empty() || byte == b'{' {
                self.step(byte, data.len() + 1, visit);
            }
        }
    }

    fn keep(&mut self, text: &[u8]) {
        self.token
            .extend_from_slice(&text[..text.len().min(TOKEN_BYTES_MAX - self.token.len())]);
    }

    fn end_string(&mut self, visit: &mut impl FnMut(&[u8], Event<'_>)) {
        if std::mem::take(&mut self.is_key) {
            self.path.push(b'.');
            self.path.extend(
                self.token
                    .iter()
                    .map(|byte| if *byte == b'.' { b'?' } else { *byte }),
            );
        } else {
            visit(&self.path, Event::String(&self.token));
        }
        self.token.clear();
    }

    /// Reads a byte outside a string.
    fn step(&mut self, byte: u8, rest: usize, visit: &mut impl FnMut(&[u8], Event<'_>)) {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.') {
            return self.keep(&[byte]);
        }
        if !self.token.is_empty() {
            let array = self.open.iter().find(|(_, is_object)| !is_object);
            let unlisted = array.map_or(self.path.len(), |(length, _)| *length);
            visit(&self.path, Event::Literal(&self.token, unlisted));
            self.token.clear();
        }
        match byte {
            b'"' => self.is_in_string = true,
            b'{' | b'[' if self.open.len() == DEPTH_MAX => self.excess += 1,
            b'{' | b'[' => {
                self.is_key = byte == b'{';
                self.open.push((self.path.len(), self.is_key));
            }
            b'}' | b']' if self.excess > 0 => self.excess -= 1,
            b'}' | b']' if let Some((length, is_object)) = self.open.pop() => {
                self.path.truncate(length);
                let is_empty = std::mem::take(&mut self.is_key);
                if is_object {
                    visit(&self.path, Event::Close { rest, is_empty });
                }
            }
            b',' if self.excess == 0
                && let Some(&(length, is_object)) = self.open.last() =>
            {
                self.path.truncate(length);
                self.is_key = is_object;
            }
            _ => {}
        }
        if self.is_key && matches!(byte, b'{' | b',') {
            visit(&self.path, Event::Member { rest });
        }
    }
}

/// Returns the whole part of a number that is not negative.
pub(super) fn count(literal: &[u8]) -> u64 {
    let digits = literal.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| {
        number
            .saturating_mul(10)
            .saturating_add(u64::from(digit - b'0'))
    })
}
