//! Writes the request line and headers, and parses the status line and headers of the response.

use std::mem::MaybeUninit;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{
    CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, DATE, ETAG, LAST_MODIFIED, SERVER,
    TRANSFER_ENCODING, VARY,
};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use httparse::{ParserConfig, Status};

use super::error::Http1Error;
use super::framing::{self, Content, FramingHeaders};
use super::outgoing::Form;

/// The maximum size of a response's status line and headers.
pub(super) const HEAD_BYTES_MAX: usize = 80 * 1024;
/// The maximum number of headers in a response. The same limit applies to trailers.
pub(super) const FIELDS_MAX: usize = 100;
/// The error for response headers larger than [`HEAD_BYTES_MAX`].
pub(super) const TOO_LARGE: Http1Error = Http1Error::HeadSize("the response headers exceed 80 KiB");
/// The estimated average size of a request header, with a share of a cookie or a token.
const FIELD_BYTES: usize = 80;

/// Writes the request line and headers. The framing headers are derived from `form`, not copied
/// from the request.
pub(super) fn write<B>(out: &mut Vec<u8>, request: &Request<B>, form: &Form) {
    let target = request
        .uri()
        .path_and_query()
        .map_or("/", PathAndQuery::as_str);
    out.reserve(64 + target.len() + request.headers().len() * FIELD_BYTES);
    out.extend_from_slice(request.method().as_str().as_bytes());
    out.push(b' ');
    if !target.starts_with(['/', '*']) {
        out.push(b'/');
    }
    out.extend_from_slice(target.as_bytes());
    out.extend_from_slice(b" HTTP/1.1\r\n");
    let mut is_length_due = matches!(form, Form::Length(_));
    for (name, value) in request.headers() {
        match *name {
            CONTENT_LENGTH => match form {
                Form::Length(length) => {
                    if std::mem::take(&mut is_length_due) {
                        // Keep the client's spelling if the value is correct.
                        match framing::number(value.as_bytes()) == Some(*length) {
                            true => write_field(out, name, value),
                            false => write_length(out, *length),
                        }
                    }
                }
                // Keep the client's `Content-Length: 0`, because some backends reject a POST
                // without a length.
                Form::Nothing if value.as_bytes() == b"0" => write_field(out, name, value),
                Form::Nothing | Form::Chunks(_) => {}
            },
            TRANSFER_ENCODING => {}
            _ => write_field(out, name, value),
        }
    }
    match form {
        Form::Length(length) if is_length_due => write_length(out, *length),
        Form::Chunks(_) => out.extend_from_slice(b"transfer-encoding: chunked\r\n"),
        Form::Length(_) | Form::Nothing => {}
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes one header line in HTTP/1.1 format.
#[inline(always)]
pub fn write_field(out: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
    out.extend_from_slice(name.as_str().as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn write_length(out: &mut Vec<u8>, length: u64) {
    out.extend_from_slice(b"content-length: ");
    out.extend_from_slice(length.to_string().as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The parsed status line and headers of a response.
#[derive(Debug)]
pub(super) struct Head {
    /// The response without its reason phrase, which is not forwarded.
    pub(super) response: Response<()>,
    /// The framing of the body.
    pub(super) content: Content,
    /// True if the connection can be reused after this response.
    pub(super) is_kept: bool,
    /// The bytes that were read beyond the headers.
    pub(super) rest: Bytes,
}

impl Head {
    /// Returns true if another response follows this one.
    pub(super) fn is_interim(&self) -> bool {
        is_interim(self.response.status())
    }
}

/// Returns true for any 1xx status except 101 (RFC 9110 §15.2).
fn is_interim(status: StatusCode) -> bool {
    status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS
}

/// Parses response headers from `buffer`. Returns `None` and consumes nothing if they are
/// incomplete. `room` supplies an empty map for the headers of a final response.
pub(super) fn parse(
    buffer: &mut BytesMut,
    room: impl FnOnce() -> HeaderMap,
    is_head_request: bool,
) -> Result<Option<Head>, Http1Error> {
    let bytes = std::mem::take(buffer).freeze();
    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut parsed = httparse::Response::new(&mut []);
    let mut parser = ParserConfig::default();
    // A proxy must remove whitespace before the colon (RFC 9112 §5.1).
    parser.allow_spaces_after_header_name_in_responses(true);
    let length = match parser
        .parse_response_with_uninit_headers(&mut parsed, &bytes, &mut fields)
        .map_err(|error| malformed(error, &bytes))?
    {
        Status::Complete(length) if length > HEAD_BYTES_MAX => return Err(TOO_LARGE),
        Status::Complete(length) => length,
        Status::Partial => {
            // This is the only reference to the bytes, so they are not copied.
            *buffer = BytesMut::from(bytes);
            return Ok(None);
        }
    };
    let status = parsed
        .code
        .and_then(|code| StatusCode::from_u16(code).ok())
        .ok_or(httparse::Error::Status)?;
    let version = if parsed.version == Some(1) {
        Version::HTTP_11
    } else {
        Version::HTTP_10
    };
    // `room` consumes the request, which must be kept until the final response arrives.
    let mut headers = if is_interim(status) {
        HeaderMap::new()
    } else {
        room()
    };
    headers.reserve(parsed.headers.len());
    let mut framing_headers = FramingHeaders::default();
    for field in &*parsed.headers {
        // Most backends send this header, which has no effect in HTTP/1.1 and is never forwarded.
        if field.value == b"keep-alive" && field.name == "Connection" && version == Version::HTTP_11
        {
            continue;
        }
        let name = match field.name {
            // Most responses have these, in this spelling.
            "Date" => DATE,
            "Server" => SERVER,
            "Content-Type" => CONTENT_TYPE,
            "Content-Length" => CONTENT_LENGTH,
            "Cache-Control" => CACHE_CONTROL,
            "ETag" => ETAG,
            "Last-Modified" => LAST_MODIFIED,
            "Vary" => VARY,
            name => {
                HeaderName::from_bytes(name.as_bytes()).map_err(|_| httparse::Error::HeaderName)?
            }
        };
        // The value shares the read buffer instead of copying it.
        let value = HeaderValue::from_maybe_shared(bytes.slice_ref(field.value))
            .map_err(|_| httparse::Error::HeaderValue)?;
        framing_headers.read(&name, &value)?;
        headers.append(name, value);
    }
    let (content, is_kept) =
        framing_headers.content(status, version, is_head_request, &mut headers)?;
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.version_mut() = version;
    *response.headers_mut() = headers;
    Ok(Some(Head {
        response,
        content,
        is_kept,
        rest: bytes.slice(length..),
    }))
}

/// Returns the timeout in a header such as `Keep-Alive: timeout=5, max=100`.
#[cold]
pub(super) fn announced_timeout(headers: &HeaderMap) -> Option<Duration> {
    let parameters = headers.get("keep-alive")?.to_str().ok()?.split(',');
    let (_, seconds) = parameters
        .filter_map(|parameter| parameter.split_once('='))
        .find(|(name, _)| name.trim().eq_ignore_ascii_case("timeout"))?;
    seconds.trim().parse().ok().map(Duration::from_secs)
}

/// Converts a parser error. httparse reports a folded header (RFC 9112 §5.2) as an invalid name.
#[cold]
fn malformed(error: httparse::Error, bytes: &[u8]) -> Http1Error {
    let mut lines = bytes
        .split(|byte| *byte == b'\n')
        .take_while(|line| !matches!(line, [] | [b'\r']));
    match error == httparse::Error::HeaderName
        && lines.any(|line| matches!(line, [b' ' | b'\t', ..]))
    {
        true => Http1Error::Flaw("a response header is folded over several lines"),
        false => Http1Error::Head(error),
    }
}
