//! The gateway's own errors in gRPC form: status 200, with the gRPC status in the headers
//! ("Trailers-Only").
//!
//! See "Responses" in gRPC over HTTP/2. The codes follow Gateway API if it specifies one, and
//! otherwise gRPC's "HTTP to gRPC Status Code Mapping".

use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use raftgate_model::header_value;

use super::error::ProxyError;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
pub(crate) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The `Trailer` value that announces the status trailers of a gRPC call.
pub(crate) const TRAILERS: HeaderValue =
    HeaderValue::from_static("grpc-status, grpc-message, grpc-status-details-bin");

/// The characters that `grpc-message` escapes: `%` and everything except printable ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// A gRPC status code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Code {
    Unknown = 2,
    DeadlineExceeded = 4,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    Unimplemented = 12,
    Unavailable = 14,
    Unauthenticated = 16,
}

/// Returns the headers and body of the error response to a gRPC request.
pub(crate) fn answer(error: &ProxyError) -> (HeaderMap, Bytes) {
    let code = code_of(error.status());
    let mut headers = error.fields();
    headers.insert(CONTENT_TYPE, GRPC);
    headers.insert(GRPC_STATUS, HeaderValue::from(code as u16));
    let message = utf8_percent_encode(error.detail(), ESCAPED).to_string();
    if let Ok(message) = header_value(message) {
        headers.insert(GRPC_MESSAGE, message);
    }
    (headers, Bytes::new())
}

/// Returns the trailers for a response that timed out after it started. The trailers may follow a
/// partial message, which is safe because no client mistakes it for a complete one.
pub(crate) fn late() -> HeaderMap {
    trailers(Code::DeadlineExceeded, "the response did not end in time")
}

/// Returns the trailers for a call whose credential has been revoked.
pub(crate) fn unauthenticated(message: &'static str) -> HeaderMap {
    trailers(Code::Unauthenticated, message)
}

/// Returns the trailers that end the stream of a blocked caller.
pub(crate) fn permission_denied(message: &'static str) -> HeaderMap {
    trailers(Code::PermissionDenied, message)
}

/// Returns the trailers for a call that its client should repeat.
pub(crate) fn unavailable(message: &'static str) -> HeaderMap {
    trailers(Code::Unavailable, message)
}

fn trailers(code: Code, message: &'static str) -> HeaderMap {
    HeaderMap::from_iter([
        (GRPC_STATUS, HeaderValue::from(code as u16)),
        (GRPC_MESSAGE, HeaderValue::from_static(message)),
    ])
}

/// Returns the status in `headers`. An invalid one counts as UNKNOWN.
pub(crate) fn status(headers: &HeaderMap) -> Option<u8> {
    let text = headers.get(GRPC_STATUS)?.to_str().unwrap_or_default();
    Some(text.parse().unwrap_or(Code::Unknown as u8))
}

/// Returns the HTTP status that corresponds to a gRPC error, or `None` for OK.
pub(crate) fn http_status(status: u8) -> Option<u16> {
    match status {
        0 => None,
        1 => Some(499),
        3 | 9 | 11 => Some(400),
        4 => Some(504),
        5 => Some(404),
        6 | 10 => Some(409),
        7 => Some(403),
        8 => Some(429),
        12 => Some(501),
        14 => Some(503),
        16 => Some(401),
        _ => Some(500),
    }
}

/// Parses `grpc-timeout` (gRPC over HTTP/2, "Requests"). Returns `None` if it is absent or invalid.
pub(crate) fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(GRPC_TIMEOUT)?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let is_value =
        (1..=8).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
    let value: u64 = digits.parse().ok().filter(|_| is_value)?;
    match unit {
        "H" => Some(Duration::from_secs(value * 3600)),
        "M" => Some(Duration::from_secs(value * 60)),
        "S" => Some(Duration::from_secs(value)),
        "m" => Some(Duration::from_millis(value)),
        "u" => Some(Duration::from_micros(value)),
        "n" => Some(Duration::from_nanos(value)),
        _ => None,
    }
}

fn code_of(status: StatusCode) -> Code {
    match status {
        StatusCode::NOT_FOUND => Code::Unimplemented,
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::PAYLOAD_TOO_LARGE
        | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => Code::ResourceExhausted,
        StatusCode::INTERNAL_SERVER_ERROR
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
        StatusCode::GATEWAY_TIMEOUT | StatusCode::REQUEST_TIMEOUT => Code::DeadlineExceeded,
        _ => Code::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framing;
    use raftgate_model::Name;
    use raftgate_upstream::NoEndpoint;

    #[test]
    fn errors_map_to_grpc_codes() {
        let name = Name::new("s").unwrap();
        let table = [
            (ProxyError::no_route(), Some(12)),
            (
                ProxyError::configuration("service s does not exist"),
                Some(14),
            ),
            (ProxyError::no_endpoint(&name, NoEndpoint::None), Some(14)),
            (ProxyError::no_grpc(&name), Some(14)),
            (ProxyError::unexpected_upgrade(&name), Some(14)),
            (ProxyError::response_timeout(&name), Some(4)),
            (ProxyError::request_timeout(), Some(4)),
            (ProxyError::body_too_large(), Some(8)),
            (ProxyError::refused(&framing::HEAD_LONG), Some(8)),
            (ProxyError::refused(&framing::PSEUDO_FIELDS), None),
            (ProxyError::bad_request("x"), None),
            (ProxyError::expectation_failed(), None),
        ];
        for (error, code) in table {
            let (headers, _) = answer(&error);
            let found: u16 = headers[GRPC_STATUS].to_str().unwrap().parse().unwrap();
            assert_eq!((!error.is_http_only()).then_some(found), code, "{error:?}");
        }
    }

    #[test]
    fn grpc_timeout_is_parsed() {
        let table = [
            ("1H", Some(Duration::from_secs(3600))),
            ("99999999M", Some(Duration::from_secs(5_999_999_940))),
            ("2S", Some(Duration::from_secs(2))),
            ("150m", Some(Duration::from_millis(150))),
            ("7u", Some(Duration::from_micros(7))),
            ("0n", Some(Duration::ZERO)),
            ("123456789S", None),
            ("S", None),
            ("+1S", None),
            ("1s", None),
            ("", None),
        ];
        for (text, expected) in table {
            let headers = HeaderMap::from_iter([(GRPC_TIMEOUT, HeaderValue::from_static(text))]);
            assert_eq!(timeout(&headers), expected, "{text}");
        }
    }

    #[test]
    fn a_message_is_escaped_and_has_no_body() {
        let (headers, body) = answer(&ProxyError::configuration("100% \u{e9}\r\nx"));
        assert_eq!(headers[GRPC_MESSAGE], "100%25 %C3%A9%0D%0Ax");
        assert_eq!(
            (headers[CONTENT_TYPE].to_str().unwrap(), body.len()),
            ("application/grpc", 0)
        );
        assert!(
            headers["proxy-status"]
                .to_str()
                .unwrap()
                .contains("proxy_configuration_error")
        );
    }
}
