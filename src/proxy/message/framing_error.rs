//! The list of all framing errors for which a request is rejected.

use std::fmt;

use http::StatusCode;

/// An error in a request's framing, and the response for it.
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
    ($( $name:ident = $status:ident, $reason:literal, $detail:literal; )+) => {
        $( pub(in super::super) const $name: FramingError = FramingError { status: StatusCode::$status, reason: $reason, detail: $detail }; )+
    };
}

framing_errors! {
    BARE_LF = BAD_REQUEST, "line_end", "a line ends in LF without CR";
    BARE_CR = BAD_REQUEST, "line_end", "a CR is not followed by LF";
    METHOD = BAD_REQUEST, "request_line", "the method is not a token followed by one space";
    TARGET = BAD_REQUEST, "request_line", "the request target contains an invalid character";
    PSEUDO_FIELDS = BAD_REQUEST, "request_line", "the :path contains a fragment, or a pseudo-header follows a header";
    TARGET_FORM = BAD_REQUEST, "request_line", "the request target is not in origin, absolute, authority or asterisk form";
    TARGET_END = BAD_REQUEST, "request_line", "the request line must be a method, a target and a version, separated by single spaces";
    PROTOCOL = BAD_REQUEST, "request_line", "the request line does not end with an HTTP version";
    VERSION = HTTP_VERSION_NOT_SUPPORTED, "version", "the version is neither HTTP/1.1 nor HTTP/1.0";
    TARGET_LONG = URI_TOO_LONG, "target_size", "the request target is over 8 KiB";
    HEAD_LONG = REQUEST_HEADER_FIELDS_TOO_LARGE, "head_size", "the request headers exceed the listener's size limit";
    HEAD_LATE = REQUEST_TIMEOUT, "head_time", "the request headers did not arrive in time";
    HEAD_FIELDS = REQUEST_HEADER_FIELDS_TOO_LARGE, "head_size", "the request has over 100 headers";
    FIELD_SPACE = BAD_REQUEST, "field", "white space before a header name";
    FIELD_NAME = BAD_REQUEST, "field", "a header name is not a token followed by a colon";
    FIELD_VALUE = BAD_REQUEST, "field", "a header value contains a control character";
    FIELD_ENDS = BAD_REQUEST, "field", "a header value starts or ends with white space, or its name contains a quotation mark";
    HOST_MISSING = BAD_REQUEST, "host", "Host is missing";
    HOST_TWICE = BAD_REQUEST, "host", "duplicate Host header";
    LENGTH = BAD_REQUEST, "length", "Content-Length is not a number of bytes";
    LENGTH_TWICE = BAD_REQUEST, "length", "duplicate Content-Length header";
    LENGTH_AND_CODING = BAD_REQUEST, "length_and_coding", "both Content-Length and Transfer-Encoding are present";
    CODING = BAD_REQUEST, "coding", "Transfer-Encoding does not end in chunked";
    CODING_TWICE = BAD_REQUEST, "coding", "duplicate Transfer-Encoding header, or chunked is listed more than once";
    CODING_VERSION = BAD_REQUEST, "coding", "Transfer-Encoding in an HTTP/1.0 request";
    CODING_OTHER = NOT_IMPLEMENTED, "coding", "Transfer-Encoding other than chunked";
    CHUNK_SIZE = BAD_REQUEST, "chunk", "a chunk's size is not a hexadecimal number of at most 16 digits";
    CHUNK_EXTENSION = BAD_REQUEST, "chunk", "a chunk extension contains a control character";
    CHUNK_EXTENSIONS = BAD_REQUEST, "chunk", "the chunk extensions are over 4 KiB";
    CHUNK_END = BAD_REQUEST, "chunk", "a chunk is not followed by CR and LF";
    TRAILERS_LONG = BAD_REQUEST, "trailers", "the trailers exceed the listener's header size limit";
    TRAILERS_FIELDS = BAD_REQUEST, "trailers", "there are over 100 trailers";
}
