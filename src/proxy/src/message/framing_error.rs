//! All framing errors that cause a request to be rejected.

use std::fmt;

use http::StatusCode;
use raftgate_model::head_size;

/// An error in a request's framing, and the corresponding response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FramingError {
    /// The response status.
    pub status: StatusCode,
    /// The metric label, from a closed set.
    pub reason: &'static str,
    /// A one-sentence explanation for the client.
    pub detail: &'static str,
}

impl fmt::Display for FramingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.status.as_u16(), self.detail)
    }
}

macro_rules! framing_errors {
    ($( $name:ident = $status:ident, $reason:literal, $detail:expr; )+) => {
        $( pub(in super::super) const $name: FramingError =
            FramingError { status: StatusCode::$status, reason: $reason, detail: $detail }; )+
    };
}

framing_errors! {
    BARE_LF = BAD_REQUEST, "line_end", "a line ends in LF without CR";
    BARE_CR = BAD_REQUEST, "line_end", "a CR is not followed by LF";
    METHOD = BAD_REQUEST, "request_line", "the method must be a token followed by a single space";
    TARGET = BAD_REQUEST, "request_line", "the request target contains an invalid character";
    PSEUDO_FIELDS = BAD_REQUEST, "request_line",
        "the :path contains a fragment, or a pseudo-header follows a regular header";
    TARGET_FORM = BAD_REQUEST, "request_line",
        "the request target is not in origin, absolute, authority or asterisk form";
    TARGET_END = BAD_REQUEST, "request_line",
        "the request line must be a method, a target and a version, separated by single spaces";
    PROTOCOL = BAD_REQUEST, "request_line", "the request line does not end with an HTTP version";
    VERSION = HTTP_VERSION_NOT_SUPPORTED, "version", "the HTTP version must be HTTP/1.1 or HTTP/1.0";
    TARGET_LONG = URI_TOO_LONG, "target_size", head_size::TARGET_LONG;
    HEAD_LONG = REQUEST_HEADER_FIELDS_TOO_LARGE, "head_size", head_size::HEAD_LONG;
    HEAD_LATE = REQUEST_TIMEOUT, "head_time", "the request headers did not arrive in time";
    HEAD_FIELDS = REQUEST_HEADER_FIELDS_TOO_LARGE, "head_size", head_size::HEAD_FIELDS;
    FIELD_SPACE = BAD_REQUEST, "field", "a header name must not be preceded by whitespace";
    FIELD_NAME = BAD_REQUEST, "field", "a header name must be a token followed by a colon";
    FIELD_VALUE = BAD_REQUEST, "field", "a header value contains a control character";
    FIELD_ENDS = BAD_REQUEST, "field", "a header value starts or ends with whitespace";
    HOST_MISSING = BAD_REQUEST, "host", "Host is missing";
    HOST_TWICE = BAD_REQUEST, "host", "duplicate Host header";
    LENGTH = BAD_REQUEST, "length", "Content-Length must be a valid number of bytes";
    LENGTH_TWICE = BAD_REQUEST, "length", "duplicate Content-Length header";
    LENGTH_AND_CODING = BAD_REQUEST, "length_and_coding", "both Content-Length and Transfer-Encoding are present";
    CODING = BAD_REQUEST, "coding", "Transfer-Encoding must end in chunked";
    CODING_TWICE = BAD_REQUEST, "coding", "Transfer-Encoding is repeated, or chunked is listed more than once";
    CODING_VERSION = BAD_REQUEST, "coding", "Transfer-Encoding is not allowed in an HTTP/1.0 request";
    CODING_OTHER = NOT_IMPLEMENTED, "coding", "Transfer-Encoding other than chunked is not supported";
    CHUNK_SIZE = BAD_REQUEST, "chunk", "a chunk size must be a hexadecimal number with at most 16 digits";
    CHUNK_EXTENSION = BAD_REQUEST, "chunk", "a chunk extension contains a control character";
    CHUNK_EXTENSIONS = BAD_REQUEST, "chunk", "the chunk extensions exceed 4 KiB";
    CHUNK_END = BAD_REQUEST, "chunk", "a chunk must be followed by CRLF";
    TRAILERS_LONG = BAD_REQUEST, "trailers", "the trailers exceed the listener's header size limit";
    TRAILERS_FIELDS = BAD_REQUEST, "trailers", "the request has more than 100 trailers";
}
