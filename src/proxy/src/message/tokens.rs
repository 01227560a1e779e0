//! Finds the token usage in a model's response as it passes, in constant memory.
//!
//! The response is JSON, or a stream of events with JSON. Only a `usage` at the top, or directly in `message` or
//! `response`, counts, so neither generated text nor a tool's arguments can state one.

use std::io;

use memchr::memchr3;

use crate::model::usage::Amount;

/// The usual length of a token in English text.
const BYTES_PER_TOKEN: u64 = 4;
const KEY_BYTES_MAX: usize = 32;
/// The decompressed size after which the rest is estimated.
const DECODED_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Key {
    #[default]
    Other,
    Usage,
    Message,
    Response,
    Text,
    /// A number, with its index in [`TokenScanner::counts`].
    Count(u8),
}

impl Key {
    fn of(name: &[u8]) -> Key {
        match name {
            b"usage" => Key::Usage,
            b"message" => Key::Message,
            b"response" => Key::Response,
            b"total_tokens" => Key::Count(0),
            b"completion_tokens" | b"output_tokens" => Key::Count(1),
            b"prompt_tokens" | b"input_tokens" => Key::Count(2),
            b"cache_creation_input_tokens" => Key::Count(3),
            b"cache_read_input_tokens" => Key::Count(4),
            b"content" | b"text" | b"delta" | b"refusal" | b"arguments" | b"partial_json"
            | b"thinking" | b"reasoning" | b"reasoning_content" => Key::Text,
            _ => Key::Other,
        }
    }
}

/// The state of one response.
#[derive(Debug, Default)]
pub(crate) struct TokenScanner {
    depth: usize,
    /// The keys of the outer three levels, and that of the current value.
    path: [Key; 3],
    key: Key,
    /// The start of the last string.
    string: Vec<u8>,
    is_in_string: bool,
    is_escaped: bool,
    number: Option<u64>,
    /// The highest value of each count, because events repeat running totals.
    counts: [u64; 5],
    /// The bytes of generated text.
    text_bytes: u64,
    is_complete: bool,
    bytes: u64,
    has_json: bool,
}

impl TokenScanner {
    pub(crate) fn scan(&mut self, mut data: &[u8]) {
        self.bytes += data.len() as u64;
        loop {
            if self.is_in_string && !data.is_empty() {
                let skipped = usize::from(std::mem::take(&mut self.is_escaped));
                let (text, rest) = data.split_at(
                    memchr3(b'"', b'\\', b'\n', &data[skipped..])
                        .map_or(data.len(), |length| skipped + length),
                );
                self.string
                    .extend(text.iter().take(KEY_BYTES_MAX - self.string.len()));
                self.text_bytes += if self.key == Key::Text {
                    text.len() as u64
                } else {
                    0
                };
                data = rest;
            }
            let Some(byte) = data.split_off_first() else {
                return;
            };
            if self.is_in_string {
                self.is_escaped = *byte == b'\\';
                self.is_in_string = self.is_escaped;
            } else if self.depth > 0 || *byte == b'{' {
                self.step(*byte);
            }
        }
    }

    fn is_in_usage(&self) -> bool {
        matches!(
            (self.depth, self.path),
            (2, [Key::Usage, ..]) | (3, [Key::Message | Key::Response, Key::Usage, _])
        )
    }

    fn set_key(&mut self, key: Key) {
        self.key = key;
        if let Some(level) = self.path.get_mut(self.depth.wrapping_sub(1)) {
            *level = key;
        }
    }

    /// Reads a byte outside a string.
    fn step(&mut self, byte: u8) {
        if byte.is_ascii_digit() {
            self.number = Some(
                self.number
                    .unwrap_or_default()
                    .saturating_mul(10)
                    .saturating_add(u64::from(byte - b'0')),
            );
            return;
        }
        if let (Some(number), Key::Count(index)) = (self.number.take(), self.key)
            && self.is_in_usage()
        {
            let count = &mut self.counts[usize::from(index)];
            *count = number.max(*count);
        }
        match byte {
            b'"' => {
                self.is_in_string = true;
                self.string.clear();
            }
            b':' => {
                self.has_json = true;
                self.set_key(Key::of(&self.string));
            }
            b'{' | b'[' => {
                self.depth += 1;
                self.set_key(Key::Other);
            }
            b'}' | b']' => {
                // A stream's first event has the usage of its empty message.
                self.is_complete |=
                    self.is_in_usage() && self.path[0] != Key::Message && self.counts != [0; 5];
                self.depth -= 1;
                self.set_key(Key::Other);
            }
            b',' | b'-' | b'.' => self.set_key(Key::Other),
            _ => {}
        }
    }

    /// Returns the stated tokens. Without a complete `usage`, it adds an estimate of the rest.
    pub(crate) fn amount(&self, request_bytes: u64) -> Amount {
        let [total, output, inputs @ ..] = self.counts;
        let input = inputs.into_iter().fold(0, u64::saturating_add);
        let stated = total.max(input.saturating_add(output));
        if self.is_complete {
            return Amount(stated, 0);
        }
        let unstated_bytes = if input == 0 { request_bytes } else { 0 }
            + if self.has_json {
                self.text_bytes
            } else {
                self.bytes
            };
        let estimate = unstated_bytes.div_ceil(BYTES_PER_TOKEN).max(1);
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn amount(parts: &[&[u8]]) -> Amount {
        let mut scanner = TokenScanner::default();
        parts.iter().for_each(|part| scanner.scan(part));
        scanner.amount(400)
    }

    #[test]
    fn the_usage_is_found_in_any_parts_and_next_to_any_text() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..20 {
            let words = [
                "usage",
                r#""usage":{"total_tokens":999}"#,
                "\"",
                "\\",
                "}",
                "{",
                "\n\ndata: ",
                "é",
            ];
            let text = String::from_iter((0..8).map(|_| random.choice(words).unwrap()));
            let content = json!([{"text": text, "input": {"usage": {"output_tokens": 999}}}]);
            let usage = json!({"prompt_tokens": 11, "completion_tokens": 7, "total_tokens": 18, "prompt_tokens_details": {"cached_tokens": 4}});
            let start = json!({"message": {"usage": {"input_tokens": 8, "cache_read_input_tokens": 3, "output_tokens": 1}}});
            for body in [
                format!("{:#}", json!({"content": content, "usage": usage})),
                format!(
                    ": \"\r\n\r\ndata: {}\r\n\r\ndata: {}\r\n\r\ndata: [DONE]",
                    json!({"choices": content, "usage": null}),
                    json!({"usage": usage})
                ),
                format!(
                    "data: {}\n\n",
                    json!({"response": {"output": content, "usage": usage}})
                ),
                format!(
                    "event: a\ndata: {start}\n\ndata: {}\n\ndata: {}\n\n",
                    json!({"delta": {"text": text}}),
                    json!({"usage": {"output_tokens": 7}})
                ),
            ] {
                for (first, rest) in (0..body.len()).map(|index| body.as_bytes().split_at(index)) {
                    assert_eq!(amount(&[first, rest]), Amount(18, 0), "{body}");
                    assert!(amount(&[first]).0 > 0);
                }
            }
        }
    }

    #[test]
    fn a_missing_or_malformed_usage_is_estimated() {
        for (body, expected) in [
            (
                r#"data: {"id":"long","choices":[{"delta":{"content":"12345678"}}]}"#,
                Amount(102, 102),
            ),
            (
                r#"{"message":{"usage":{"input_tokens":50}}} {"delta":{"text":"1234"#,
                Amount(51, 1),
            ),
            (r#"{"usage":{"total_tokens":-5}}}}"#, Amount(100, 100)),
            (
                r#"{"usage":{"input_tokens":99999999999999999999999,"output_tokens":1}}"#,
                Amount(u64::MAX, 0),
            ),
        ] {
            assert_eq!(amount(&[body.as_bytes()]), expected, "{body}");
        }
    }
}
