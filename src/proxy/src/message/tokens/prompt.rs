//! Estimates the tokens of a request, and makes an OpenAI stream state its usage.

use bytes::Bytes;
use serde_json::Value;

use super::BYTES_PER_TOKEN;
use super::formats::{in_part, is_media};
use super::paths::{Event, Reader, count};

const MEDIA_TOKENS: u64 = 1_000;
/// The estimated output of a call in the background, unless it has a lower limit.
const BACKGROUND_TOKENS: u64 = 4_000;
const OPTIONS: &str = r#","stream_options":{"include_usage":true}"#;
/// The bytes by which a request grows. It gets spaces if it needs less, because its length is sent first.
pub(crate) const ADDED_BYTES: usize = OPTIONS.len();

/// The state of one request.
#[derive(Debug, Default)]
pub(crate) struct Prompt {
    reader: Reader,
    bytes: u64,
    /// The bytes and the number of all media, and of those in the current object.
    media: [u64; 2],
    open_media: [u64; 2],
    /// Whether the current `source` is binary. Anthropic uses the same field for text.
    is_base64: bool,
    is_stream: bool,
    is_background: bool,
    output_max: Option<u64>,
    has_client_asked: bool,
    /// Whether the body is a form with a sound or an image.
    pub(crate) is_upload: bool,
    /// Whether the gateway has asked for the usage.
    pub(crate) has_asked: bool,
}

impl Prompt {
    /// Reads a piece, and returns it. If it `asks`, at most one piece grows by [`ADDED_BYTES`].
    pub(crate) fn pass(&mut self, data: Bytes, asks: bool) -> Bytes {
        self.bytes += data.len() as u64;
        let mut reader = std::mem::take(&mut self.reader);
        let mut insertion = None;
        reader.read(&data, &mut |path, event| {
            insertion = insertion.or(self.note(path, event))
        });
        self.reader = reader;
        let Some((rest, text)) = insertion.filter(|_| asks && !self.has_asked) else {
            return data;
        };
        self.has_asked = true;
        let (start, end) = data.split_at(data.len() - rest);
        [start, format!("{text:ADDED_BYTES$}").as_bytes(), end]
            .concat()
            .into()
    }

    /// Returns the place and the text that would ask for the usage, if this event has that place.
    fn note(&mut self, path: &[u8], event: Event<'_>) -> Option<(usize, &'static str)> {
        match (path, event) {
            (b".stream", Event::Literal(value)) => self.is_stream = value == b"true",
            (b".background", Event::Literal(value)) => self.is_background = value == b"true",
            (b".max_output_tokens", Event::Literal(value)) => {
                self.output_max = Some(count(value)).filter(|count| *count > 0)
            }
            (b".stream_options.include_usage", Event::Literal(value)) => {
                self.has_client_asked = value == b"true"
            }
            (_, Event::Text(bytes)) if is_media(path) => self.open_media[0] += bytes as u64,
            (_, Event::String(_)) if is_media(path) => self.open_media[1] += 1,
            (_, Event::String(value)) if in_part(path) == Some(b".source.type") => {
                self.is_base64 = value == b"base64"
            }
            (_, Event::Close { rest, is_empty }) => {
                let [bytes, count] = std::mem::take(&mut self.open_media);
                let is_source = in_part(path).is_some_and(|rest| rest.starts_with(b".source"));
                if std::mem::take(&mut self.is_base64) || !is_source {
                    self.media = [self.media[0] + bytes, self.media[1] + count];
                }
                return match path {
                    _ if self.has_client_asked => None,
                    b".stream_options" => {
                        Some((rest, &r#","include_usage":true"#[usize::from(is_empty)..]))
                    }
                    b"" => self.is_stream.then_some((rest, OPTIONS)),
                    _ => None,
                };
            }
            _ => {}
        }
        None
    }

    pub(super) fn input_tokens(&self) -> u64 {
        let [bytes, count] = if self.is_upload {
            [self.bytes, 1]
        } else {
            self.media
        };
        (self.bytes - bytes).div_ceil(BYTES_PER_TOKEN) + count * MEDIA_TOKENS
    }

    /// Returns the output that the model generates after its response.
    pub(super) fn later_tokens(&self) -> u64 {
        u64::from(self.is_background) * self.output_max.unwrap_or(u64::MAX).min(BACKGROUND_TOKENS)
    }
}

/// Returns true if a line of a stream has a usage and nothing else for the client.
fn has_only_usage(line: &[u8]) -> bool {
    let data = line
        .strip_prefix(b"data:")
        .filter(|data| memchr::memmem::find(data, b"_tokens\"").is_some());
    data.and_then(|data| serde_json::from_slice::<Value>(data).ok())
        .is_some_and(|event| {
            let is_empty = |choice: &Value| {
                choice["finish_reason"].is_null()
                    && choice["delta"]
                        .as_object()
                        .is_some_and(|delta| delta.values().all(Value::is_null))
            };
            event["usage"].is_object()
                && event["error"].is_null()
                && event["choices"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .all(is_empty)
        })
}

/// Turns the event that `include_usage` adds into a comment, which keeps the declared length. Returns the
/// length of the complete events.
pub(crate) fn hide_added_event(stream: &mut [u8]) -> usize {
    let mut start = 0;
    let mut end = 0;
    let mut is_added = false;
    while let Some(length) = memchr::memchr(b'\n', &stream[end..]) {
        let line = &stream[end..end + length];
        end += length + 1;
        is_added |= has_only_usage(line);
        if matches!(line, b"" | b"\r") {
            // An empty line after the comment would repeat the last event's ID.
            if std::mem::take(&mut is_added) {
                stream[start..end - 1].fill(b':');
            }
            start = end;
        }
    }
    start
}
