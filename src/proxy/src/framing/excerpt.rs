//! Collects the facts that identify a request whose headers are rejected, without buffering those headers.

use http::header::HOST;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use raftgate_model::header_value;
use raftgate_model::{hostname, known_method};

use crate::message::headers::X_REQUEST_ID;

/// The number of bytes that are kept of a line. A hostname has at most 253.
const LINE_BYTES_MAX: usize = 280;

/// The method, path, host and ID of an HTTP/1.1 request, as far as they have arrived.
#[derive(Debug, Default)]
pub(crate) struct Excerpt {
    pub(crate) method: &'static str,
    pub(crate) path: String,
    /// The headers `Host` and `X-Request-Id`.
    pub(crate) headers: HeaderMap,
    line: Vec<u8>,
    is_complete: bool,
}

impl Excerpt {
    /// Reads the next bytes of the request line and the headers.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.is_complete {
                return;
            }
            self.line
                .extend(piece.iter().take(LINE_BYTES_MAX - self.line.len()));
            let is_whole = piece.ends_with(b"\n");
            if self.headers.is_empty()
                && self.path.is_empty()
                && (is_whole || self.line.len() == LINE_BYTES_MAX)
            {
                self.read_request_line();
            }
            if is_whole {
                self.is_complete = self.line.trim_ascii().is_empty();
                self.read_header();
                self.line.clear();
            }
        }
    }

    fn read_request_line(&mut self) -> Option<()> {
        let mut parts = self.line.trim_ascii().split(|byte| b" ?#".contains(byte));
        self.method = known_method(&Method::from_bytes(parts.next()?).ok()?)?;
        // An absolute URL may contain a password.
        self.path = parts
            .next()
            .filter(|path| path.starts_with(b"/"))?
            .escape_ascii()
            .to_string();
        Some(())
    }

    fn read_header(&mut self) -> Option<HeaderValue> {
        let (name, value) = str::from_utf8(&self.line).ok()?.split_once(':')?;
        let name = HeaderName::try_from(name)
            .ok()
            .filter(|name| [HOST, X_REQUEST_ID].contains(name))?;
        self.headers.insert(name, header_value(value.trim()).ok()?)
    }

    pub(crate) fn host(&self) -> String {
        let host = self
            .headers
            .get(HOST)
            .and_then(|value| hostname::host_of(value.to_str().ok()?));
        host.unwrap_or_default().to_ascii_lowercase()
    }
}
