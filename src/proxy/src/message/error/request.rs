//! The errors for a request that is invalid, incomplete or addressed to nothing.

use std::time::Duration;

use http::header::{ALLOW, CONTENT_RANGE, SEC_WEBSOCKET_VERSION};
use http::{HeaderValue, StatusCode};
use raftgate_model::header_value;
use raftgate_model::path::SlashRefusal;
use raftgate_model::{MethodRefusal, Revision};
use raftgate_observe::{CLIENT_LEFT, RequestOutcome, Side};
use raftgate_table::body::BodyRefusal;
use raftgate_upstream::{BodyProgress, ClientBodyError};

use super::ProxyError;
use crate::message::framing_error::FramingError;

impl ProxyError {
    fn of_client(status: StatusCode, detail: &'static str) -> ProxyError {
        ProxyError {
            ends_connection: true,
            is_http_only: true,
            ..ProxyError::new(status, "http_request_error", detail).caused_by(Side::Client)
        }
    }

    /// Returns 400 for a request that is invalid or ambiguous.
    pub(crate) fn bad_request(detail: &'static str) -> ProxyError {
        ProxyError::of_client(StatusCode::BAD_REQUEST, detail)
    }

    /// Converts a framing error. Oversized headers can still be parsed, so gRPC clients get a gRPC
    /// status in that case.
    pub(crate) fn refused(flaw: &FramingError) -> ProxyError {
        let is_http_only = flaw.status != StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        ProxyError {
            is_http_only,
            ..ProxyError::of_client(flaw.status, flaw.detail)
        }
    }

    /// Returns 501 for a standard feature that the gateway does not support.
    pub(crate) fn not_implemented(detail: &'static str) -> ProxyError {
        ProxyError::of_client(StatusCode::NOT_IMPLEMENTED, detail)
    }

    /// Returns 400 for an unsupported WebSocket version, and names the supported one (RFC 6455
    /// 4.2.2).
    pub(crate) fn websocket_version() -> ProxyError {
        let supported = (SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        ProxyError {
            help: vec![supported],
            ..ProxyError::bad_request("Sec-WebSocket-Version must be 13")
        }
    }

    /// Returns 417 for an unsupported `Expect` header.
    pub(crate) fn expectation_failed() -> ProxyError {
        ProxyError::of_client(
            StatusCode::EXPECTATION_FAILED,
            "the only supported expectation is 100-continue",
        )
    }

    /// Returns the error for a method that the gateway does not forward.
    pub(crate) fn method(refusal: MethodRefusal) -> ProxyError {
        ProxyError::of_client(refusal.status(), refusal.detail())
    }

    /// Returns 413 for a body that exceeds the rule's `maxRequestBody` or the listener's
    /// `body_bytes_max`.
    pub(crate) fn body_too_large() -> ProxyError {
        let error = ProxyError::of_client(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the request body exceeds the size limit",
        );
        ProxyError {
            is_http_only: false,
            ..error
        }
    }

    /// Returns 400 for a request body that is malformed, or whose client has left.
    pub(crate) fn body_broken(upload: Option<&BodyProgress>) -> ProxyError {
        ProxyError::body_ended(upload.is_some_and(BodyProgress::has_client_left))
    }

    /// Works like [`ProxyError::body_broken`] for a body that no backend has read yet.
    pub(crate) fn body_unread(error: &ClientBodyError) -> ProxyError {
        ProxyError::body_ended(!error.is_malformed())
    }

    fn body_ended(has_client_left: bool) -> ProxyError {
        if !has_client_left {
            return ProxyError::bad_request("the request body is truncated or malformed");
        }
        ProxyError {
            outcome: RequestOutcome::of(CLIENT_LEFT, Side::Client),
            ..ProxyError::bad_request("the client left before the end of its request body")
        }
    }

    /// Returns 400, 413 or 415 for a body that a rule cannot match.
    pub(crate) fn of_body(refusal: BodyRefusal) -> ProxyError {
        ProxyError::of_client(refusal.status(), refusal.detail())
    }

    /// Returns 414 for a target that has grown beyond any limit.
    pub(crate) fn target_too_long() -> ProxyError {
        let detail = "the request target is too long after its escaping or rewriting";
        ProxyError::of_client(StatusCode::URI_TOO_LONG, detail)
    }

    /// Returns 503 for a body that exceeds the budget for matching, or its client's share of it.
    pub(crate) fn no_room_for_body() -> ProxyError {
        let detail = "too many request bodies are being read; try again later";
        ProxyError {
            ends_connection: true,
            help: vec![super::retry_after(Duration::from_secs(1))],
            ..ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "proxy_internal_response",
                detail,
            )
        }
    }

    /// Returns 504 if the rule's timeout expires while the request body is still arriving, as
    /// Gateway API's HTTPRoute timeouts require.
    pub(crate) fn request_incomplete() -> ProxyError {
        let detail = "the request did not complete within timeouts.request";
        ProxyError {
            // Nothing has failed, so the request must not count as a server's error.
            outcome: RequestOutcome::cut_off(408, Side::Client),
            ..ProxyError::new(StatusCode::GATEWAY_TIMEOUT, "http_response_timeout", detail)
        }
    }

    /// Returns 408 for a request body that stalled or arrived too slowly (RFC 9110 §15.5.9).
    pub(crate) fn request_timeout() -> ProxyError {
        let error = ProxyError::of_client(
            StatusCode::REQUEST_TIMEOUT,
            "the request body did not arrive in time",
        );
        ProxyError {
            is_http_only: false,
            ..error
        }
    }

    /// Returns 404 for a request that matches no rule.
    pub(crate) fn no_route() -> ProxyError {
        ProxyError::new(
            StatusCode::NOT_FOUND,
            "destination_not_found",
            "no route matches the request",
        )
    }

    /// Returns 404 for a host that no listener on the address accepts.
    pub(crate) fn no_listener() -> ProxyError {
        ProxyError::new(
            StatusCode::NOT_FOUND,
            "destination_not_found",
            "no listener on this address accepts the host",
        )
    }

    /// Returns 421 for a host that belongs to a listener other than the one selected during the TLS
    /// handshake (RFC 9110 §15.5.20). A client that shares a connection between hosts then retries
    /// on a new connection.
    pub(crate) fn misdirected() -> ProxyError {
        let detail = "this host belongs to a different listener than the TLS connection; open a \
                      new connection";
        ProxyError {
            is_http_only: true,
            ..ProxyError::new(
                StatusCode::MISDIRECTED_REQUEST,
                "http_request_error",
                detail,
            )
        }
    }

    /// Returns 503 for a requested revision that did not become live in time.
    pub(crate) fn revision_not_live(least: Revision) -> ProxyError {
        let detail = format!("revision {least} is not live on this node");
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "proxy_internal_response",
            detail,
        )
    }

    /// Returns 400 for a path that backends could interpret as a protected path. The response does
    /// not reveal the protected path.
    pub(crate) fn ambiguous_path() -> ProxyError {
        let detail =
            "the path is ambiguous: check its letter case, slashes, parameters and escapes";
        ProxyError::new(StatusCode::BAD_REQUEST, "http_request_error", detail)
    }

    /// Returns 400 for an escaped slash or a backslash that the listener does not forward.
    pub(crate) fn escaped_slash(refusal: SlashRefusal) -> ProxyError {
        ProxyError::bad_request(refusal.detail())
    }

    /// Returns 502 for a WebDAV request whose `Destination` the backend does not serve (RFC 4918
    /// §9.8.5).
    pub(crate) fn foreign_destination() -> ProxyError {
        let detail = "the Destination is outside the path of this application";
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_request_denied", detail)
            .caused_by(Side::Client)
    }

    /// Returns an error of a service with `files`.
    pub(crate) fn of_file(status: StatusCode, detail: &'static str) -> ProxyError {
        ProxyError::new(status, "proxy_internal_response", detail)
    }

    /// Returns 405 for a request that would change a file.
    pub(crate) fn file_method() -> ProxyError {
        ProxyError {
            help: vec![(ALLOW, HeaderValue::from_static("GET, HEAD"))],
            ..ProxyError::of_file(StatusCode::METHOD_NOT_ALLOWED, "files can only be read")
        }
    }

    /// Returns 416 for a range that starts after the end of a file.
    pub(crate) fn file_range(size: u64) -> ProxyError {
        let range = header_value(format!("bytes */{size}"));
        ProxyError {
            help: Vec::from_iter(range.ok().map(|range| (CONTENT_RANGE, range))),
            ..ProxyError::of_file(
                StatusCode::RANGE_NOT_SATISFIABLE,
                "the range is outside the file",
            )
        }
    }
}
