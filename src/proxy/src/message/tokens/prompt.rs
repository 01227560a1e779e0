//! Estimates the tokens of a request, and makes an OpenAI stream state its usage.

use bytes::Bytes;
use serde_json::Value;

use super::BYTES_PER_TOKEN;
use super::content::{Media, Start};
use super::paths::{Event, Reader, count};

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
    start: Start,
    media: Media,
    /// The state of `media` before the current `source`, in case its `type` is not `base64`. Anthropic uses the same
    /// field for text.
    before_source: Option<Media>,
    has_text_source: bool,
    /// The distance of the current member's brace or comma from the end of this piece, if it is in this piece.
    member: Option<usize>,
    /// Whether the current member must be removed, because the gateway sets it.
    is_replaced: bool,
    /// The members to remove from this piece, by the distances of their delimiters from its end.
    removals: Vec<[usize; 2]>,
    /// The number of the members of `stream_options` that stay.
    option_count: usize,
    is_stream: bool,
    is_background: bool,
    output_max: Option<u64>,
    /// Whether the client has asked for the usage, or the gateway cannot ask without repeating a key.
    must_not_ask: bool,
    /// Whether the request has a `Content-Encoding`.
    pub(crate) is_compressed: bool,
    /// Whether the gateway has asked for the usage.
    pub(crate) has_asked: bool,
}

impl Prompt {
    /// Reads a piece, and returns it. If it `asks`, at most one piece grows by [`ADDED_BYTES`].
    pub(crate) fn pass(&mut self, mut data: Bytes, asks: bool) -> Bytes {
        self.bytes += data.len() as u64;
        self.start.read(&data);
        if self.start.is_foreign() {
            return data;
        }
        let mut reader = std::mem::take(&mut self.reader);
        let mut insertion = None;
        self.member = None;
        reader.read(&data, &mut |path, event| {
            self.note(path, event);
            insertion = insertion.or(self.note_options(path, event));
        });
        self.reader = reader;
        let removals = std::mem::take(&mut self.removals);
        if !asks || self.has_asked {
            return data;
        }
        if !removals.is_empty() {
            let mut copy = data.to_vec();
            removals
                .into_iter()
                .for_each(|delimiters| remove_member(&mut copy, delimiters));
            data = copy.into();
        }
        let Some((rest, text)) = insertion else {
            return data;
        };
        self.has_asked = true;
        let (start, end) = data.split_at(data.len() - rest);
        [start, format!("{text:ADDED_BYTES$}").as_bytes(), end]
            .concat()
            .into()
    }

    /// Follows the values on which the estimate depends.
    fn note(&mut self, path: &[u8], event: Event<'_>) {
        self.media.note(path, event);
        match (path, event) {
            (b".background", Event::Literal(value, _)) => self.is_background = value == b"true",
            (
                b".max_output_tokens" | b".generation_config.max_output_tokens",
                Event::Literal(value, _),
            ) => self.output_max = Some(count(value)).filter(|count| *count > 0),
            (_, Event::String(value)) if path.ends_with(b".source.type") => {
                self.has_text_source = value != b"base64"
            }
            (_, Event::Member { .. }) if path.ends_with(b".source") => {
                _ = self.before_source.get_or_insert(self.media)
            }
            (_, Event::Close { .. }) if path.ends_with(b".source") => {
                let is_text = std::mem::take(&mut self.has_text_source);
                self.media = self
                    .before_source
                    .take()
                    .filter(|_| is_text)
                    .unwrap_or(self.media);
            }
            _ => {}
        }
    }

    /// Returns the place and the text that would ask for the usage, if this event has that place.
    fn note_options(&mut self, path: &[u8], event: Event<'_>) -> Option<(usize, &'static str)> {
        if let Event::Member { rest } | Event::Close { rest, .. } = event {
            let start = self.member.replace(rest);
            if std::mem::take(&mut self.is_replaced) {
                self.removals.extend(start.map(|start| [start, rest]));
                // A member that began in an earlier piece has already been sent.
                self.must_not_ask |= start.is_none();
                self.option_count = self.option_count.saturating_sub(1);
            }
        }
        match (path, event) {
            (b".stream", Event::Literal(value, _)) => self.is_stream = value == b"true",
            (b".stream_options", Event::Literal(b"null", _))
            | (b".stream_options.include_usage", Event::Literal(b"false" | b"null", _)) => {
                self.is_replaced = true
            }
            (
                b".stream_options" | b".stream_options.include_usage",
                Event::Literal(..) | Event::String(_),
            ) => self.must_not_ask = true,
            (_, Event::Close { .. }) if self.must_not_ask => {}
            (b".stream_options", Event::Member { .. }) => self.option_count += 1,
            (b".stream_options", Event::Close { rest, is_empty }) => {
                let is_only = is_empty || self.option_count == 0;
                return Some((rest, &r#","include_usage":true"#[usize::from(is_only)..]));
            }
            (b"", Event::Close { rest, .. }) => return self.is_stream.then_some((rest, OPTIONS)),
            _ => {}
        }
        None
    }

    /// Returns the estimate for the text, and the number of media.
    pub(super) fn input(&self) -> (u64, u64) {
        // Text shrinks to about a byte for each token.
        if self.is_compressed {
            return (self.bytes, 0);
        }
        if self.start.is_foreign() && !self.start.is_wide() {
            return (0, 1);
        }
        let (count, bytes) = self.media.totals();
        ((self.bytes - bytes).div_ceil(BYTES_PER_TOKEN), count)
    }

    /// Returns the output that the model generates after its response.
    pub(super) fn later_tokens(&self) -> u64 {
        u64::from(self.is_background) * self.output_max.unwrap_or(u64::MAX).min(BACKGROUND_TOKENS)
    }
}

/// Overwrites a member and one of its commas with spaces. The positions count from the end of the piece.
fn remove_member(piece: &mut [u8], delimiters: [usize; 2]) {
    let [start, end] = delimiters.map(|rest| piece.len() - rest);
    let range = match (piece[start], piece[end]) {
        (b',', _) => start..end,
        (_, b',') => start + 1..end + 1,
        _ => start + 1..end,
    };
    piece[range].fill(b' ');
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
