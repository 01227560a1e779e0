//! The HTTP/2 request header checks that h2 leaves to its caller.

use http::header::{CONTENT_LENGTH, COOKIE};
use http::request;
use raftgate_upstream::wire::is_malformed;

use super::values::Length;
use super::{FIELDS_MAX, target_bytes_max};
use crate::message::framing_error::{self, FramingError};

/// The per-header overhead in bytes that HTTP/2 adds to the length of the name and value (RFC 9113
/// 6.5.2).
const FIELD_OVERHEAD: usize = 32;

/// Applies the HTTP/1.1 limits and checks to the headers of an HTTP/2 request.
///
/// Rejects a request whose target is too long, that has too many headers, or whose headers exceed
/// `bytes_max` bytes (as HTTP/2 counts them, excluding pseudo-headers). Also rejects values with
/// leading or trailing whitespace (RFC 9113 §8.2.1), and requests that frame inspection marked as
/// malformed.
pub(in super::super) fn check_head(
    head: &request::Parts,
    bytes_max: usize,
) -> Result<(), FramingError> {
    if let Some(error) = head.extensions.get::<FramingError>() {
        return Err(*error);
    }
    let headers = &head.headers;
    if head
        .uri
        .path_and_query()
        .is_some_and(|target| target.as_str().len() > target_bytes_max(bytes_max))
    {
        return Err(framing_error::TARGET_LONG);
    }
    let size = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + FIELD_OVERHEAD)
        .sum::<usize>();
    if size > bytes_max {
        return Err(framing_error::HEAD_LONG);
    }
    // h2 parses `Content-Length` only if a body follows.
    if let Some(value) = headers.get(CONTENT_LENGTH) {
        let mut length = Length::Named;
        length.read(value.as_bytes()).and_then(|()| length.end())?;
    }
    // Split cookies count as one header (RFC 9113 §8.2.3), because a browser may send a hundred
    // separate cookie fields.
    let is_over = headers.len() > FIELDS_MAX
        && headers.len() - headers.get_all(COOKIE).iter().skip(1).count() > FIELDS_MAX;
    match (is_over, is_malformed(headers)) {
        (true, _) => Err(framing_error::HEAD_FIELDS),
        (false, true) => Err(framing_error::FIELD_ENDS),
        (false, false) => Ok(()),
    }
}
