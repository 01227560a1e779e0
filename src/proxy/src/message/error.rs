//! The gateway's own error responses, with one constructor for each cause.
//!
//! Each response has a `Proxy-Status` header (RFC 9209) with a registered error type, and a problem
//! document (RFC 9457) as its body.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    ALLOW, CONNECTION, CONTENT_RANGE, CONTENT_TYPE, RETRY_AFTER, SEC_WEBSOCKET_VERSION,
    WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::error_page::Hint;
use super::framing_error::FramingError;
use crate::model::path::SlashRefusal;
use crate::model::{MethodRefusal, Name, Revision};
use crate::policy::{CROSS_ORIGIN, Reason};
use crate::table::quota::Denial;
use crate::upstream::{MissingSocket, NoEndpoint, Refused, SendFailure, TlsProblem};

const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");
const PROBLEM: HeaderValue = HeaderValue::from_static("application/problem+json");
const METHODS: HeaderValue =
    HeaderValue::from_static("GET, HEAD, POST, PUT, DELETE, OPTIONS, TRACE, PATCH");
/// The maximum length of the detail in `Proxy-Status`, in characters.
const DETAIL_CHARS_MAX: usize = 300;

/// An error that the gateway responds with in place of a backend's response.
#[derive(Debug)]
pub(crate) struct ProxyError {
    status: StatusCode,
    error: &'static str,
    detail: Cow<'static, str>,
    /// Whether the connection must close because further input cannot be trusted.
    ends_connection: bool,
    /// Whether gRPC clients also get an HTTP error, because the problem is below the gRPC layer.
    is_http_only: bool,
    /// The headers that help the client retry, such as `Retry-After`.
    help: Vec<(HeaderName, HeaderValue)>,
    /// The policy whose rate limit was exceeded.
    violated_policy: Option<Name>,
    /// Whether a browser shows the detail too.
    is_for_people: bool,
    /// The URL at which a browser can log in as another user.
    other_user: Option<Box<str>>,
}

impl ProxyError {
    fn new(
        status: StatusCode,
        error: &'static str,
        detail: impl Into<Cow<'static, str>>,
    ) -> ProxyError {
        ProxyError {
            status,
            error,
            detail: detail.into(),
            ends_connection: false,
            is_http_only: false,
            help: Vec::new(),
            violated_policy: None,
            is_for_people: false,
            other_user: None,
        }
    }

    fn of_client(status: StatusCode, detail: &'static str) -> ProxyError {
        ProxyError {
            ends_connection: true,
            is_http_only: true,
            ..ProxyError::new(status, "http_request_error", detail)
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

    /// Returns 400 for a truncated or malformed request body.
    pub(crate) fn body_broken() -> ProxyError {
        ProxyError::bad_request("the request body is truncated or malformed")
    }

    /// Returns 404 for a request that matches no rule.
    pub(crate) fn no_route() -> ProxyError {
        ProxyError::new(
            StatusCode::NOT_FOUND,
            "destination_not_found",
            "no route matches the request",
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
    }

    /// Returns an error of a service with `files`.
    pub(crate) fn of_file(status: StatusCode, detail: &'static str) -> ProxyError {
        ProxyError::new(status, "proxy_internal_response", detail)
    }

    /// Returns 500 for a script that has failed. Only the log has the cause.
    pub(crate) fn script_failed(policy: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "proxy_internal_error",
            format!("the script of policy {policy} has failed"),
        )
    }

    /// Returns 504 for a script that has used up the time of its request.
    pub(crate) fn script_timeout(policy: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::GATEWAY_TIMEOUT,
            "proxy_internal_error",
            format!("the script of policy {policy} did not end within the rule's timeout"),
        )
    }

    /// Returns 503 for a body that exceeds the memory for scripts.
    pub(crate) fn scripts_busy() -> ProxyError {
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "proxy_internal_error",
            "too many bodies are in memory for scripts",
        )
    }

    /// Returns the error for a response that the gateway could not read to its end.
    pub(crate) fn unread_response(
        status: StatusCode,
        error: &'static str,
        detail: &'static str,
    ) -> ProxyError {
        ProxyError::new(status, error, detail)
    }

    /// Returns the error of a login or a logout.
    pub(crate) fn of_login(status: StatusCode, detail: impl Into<Cow<'static, str>>) -> ProxyError {
        let error = if status.is_server_error() {
            "proxy_internal_error"
        } else {
            "http_request_denied"
        };
        ProxyError {
            is_for_people: true,
            ..ProxyError::new(status, error, detail)
        }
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
        let range = HeaderValue::try_from(format!("bytes */{size}"));
        ProxyError {
            help: Vec::from_iter(range.ok().map(|range| (CONTENT_RANGE, range))),
            ..ProxyError::of_file(
                StatusCode::RANGE_NOT_SATISFIABLE,
                "the range is outside the file",
            )
        }
    }

    /// Returns 503 for a service whose files this node cannot read.
    pub(crate) fn no_files(name: &Name, cause: &str) -> ProxyError {
        let detail = format!("service {name}: {cause}");
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "destination_unavailable",
            detail,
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
        let detail = "this host belongs to a different listener than the TLS connection; open a new \
             connection";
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

    /// Returns 500 for a rule that cannot be served as configured.
    pub(crate) fn configuration(detail: impl Into<Cow<'static, str>>) -> ProxyError {
        ProxyError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "proxy_configuration_error",
            detail,
        )
    }

    /// Returns 403 for a request that would get around a guard.
    pub(crate) fn forbidden(detail: &'static str) -> ProxyError {
        ProxyError::new(StatusCode::FORBIDDEN, "http_request_denied", detail)
    }

    pub(crate) fn unauthorized(detail: &'static str) -> ProxyError {
        ProxyError::new(StatusCode::UNAUTHORIZED, "http_request_denied", detail)
    }

    /// Returns 503 for a gRPC call to a service whose protocol does not support gRPC.
    pub(crate) fn no_grpc(name: &Name) -> ProxyError {
        let detail = format!("service {name} uses HTTP/1.1, which does not support gRPC");
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "destination_unavailable",
            detail,
        )
    }

    /// Returns 503 for a service without a usable endpoint.
    pub(crate) fn no_endpoint(name: &Name, none: NoEndpoint) -> ProxyError {
        let detail = match none {
            NoEndpoint::None => format!("service {name} has no endpoint"),
            NoEndpoint::Unhealthy => format!("service {name} has no healthy endpoint"),
        };
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "destination_unavailable",
            detail,
        )
    }

    /// Returns 503 for a service that has reached its request limit or whose circuit breaker is
    /// open.
    pub(crate) fn over_limit(name: &Name, refused: Refused) -> ProxyError {
        let (detail, wait) = match refused {
            Refused::Requests => (
                format!("service {name} has reached its limit on concurrent requests"),
                Duration::ZERO,
            ),
            Refused::Breaker(time) => (
                format!(
                    "the circuit breaker for service {name} is open because too many requests \
                     failed"
                ),
                time,
            ),
        };
        ProxyError {
            help: vec![retry_after(wait)],
            ..ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "connection_limit_reached",
                detail,
            )
        }
    }

    /// Returns the error for a request that a policy rejected. The client learns only enough to
    /// retry, and the details go to the log.
    pub(crate) fn refused_by_policy(policy: &Name, reason: &Reason) -> ProxyError {
        let denied =
            |status, detail: &'static str| ProxyError::new(status, "http_request_denied", detail);
        match reason {
            Reason::Missing => ProxyError::configuration(format!(
                "policy {policy} does not exist or cannot be used"
            )),
            Reason::Address(_) => {
                denied(StatusCode::FORBIDDEN, "the client's address is not allowed")
            }
            // Only gRPC calls get here. They receive a status instead of the fixed response's body.
            Reason::Responds(response) => denied(
                response.status_code,
                "the gateway handles these requests itself",
            ),
            Reason::Unauthenticated {
                detail: CROSS_ORIGIN,
                ..
            } => denied(StatusCode::FORBIDDEN, CROSS_ORIGIN),
            Reason::Unauthenticated { challenges, .. } if challenges.is_empty() => denied(
                StatusCode::FORBIDDEN,
                "a valid client certificate is required",
            ),
            Reason::Unauthenticated { challenges, .. } => {
                let help = challenges
                    .iter()
                    .map(|challenge| (WWW_AUTHENTICATE, challenge.clone()))
                    .collect();
                ProxyError {
                    help,
                    ..denied(StatusCode::UNAUTHORIZED, "valid credentials are required")
                }
            }
            Reason::WrongPasswords(wait) => {
                let detail = "too many failed password attempts from this address";
                ProxyError {
                    help: vec![retry_after(*wait)],
                    ..denied(StatusCode::TOO_MANY_REQUESTS, detail)
                }
            }
            Reason::TooMany { wait, .. } => {
                let seconds = wait.as_nanos().div_ceil(1_000_000_000).max(1) as u64;
                ProxyError {
                    help: vec![(RETRY_AFTER, HeaderValue::from(seconds))],
                    violated_policy: Some(policy.clone()),
                    ..denied(StatusCode::TOO_MANY_REQUESTS, "too many requests")
                }
            }
            // Only gRPC calls get here. Other clients receive the authorization service's response.
            Reason::Denied(response) if response.status().is_redirection() => {
                denied(StatusCode::UNAUTHORIZED, DENIED)
            }
            Reason::Denied(response) => denied(response.status(), DENIED),
            Reason::NoAnswer(_) | Reason::NoKeys => ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "proxy_internal_error",
                "credentials cannot be checked right now; try again later",
            ),
            Reason::Busy => ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "proxy_internal_error",
                "too many password checks are in progress",
            ),
            Reason::Forbidden { .. } => denied(
                StatusCode::FORBIDDEN,
                "the caller is not allowed to make this request",
            ),
        }
    }

    /// Returns 504 for a backend that did not send response headers in time.
    pub(crate) fn response_timeout(name: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::GATEWAY_TIMEOUT,
            "http_response_timeout",
            format!("service {name} did not respond in time"),
        )
    }

    /// Returns 504 if the rule's timeout expires while the request body is still arriving, as
    /// Gateway API's HTTPRoute timeouts require.
    pub(crate) fn request_incomplete() -> ProxyError {
        let detail = "the request did not complete within timeouts.request";
        ProxyError::new(StatusCode::GATEWAY_TIMEOUT, "http_response_timeout", detail)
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

    /// Returns 502 for an upgrade request to a service whose protocol does not support upgrades.
    pub(crate) fn no_upgrade(name: &Name) -> ProxyError {
        let detail =
            format!("service {name} uses HTTP/2, which does not support connection upgrades");
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// Returns 502 for a backend that switched protocols without an upgrade request.
    pub(crate) fn unexpected_upgrade(name: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::BAD_GATEWAY,
            "http_protocol_error",
            format!("service {name} sent a 101 response without an upgrade request"),
        )
    }

    /// Returns 502 for a 101 response that does not match the upgrade request.
    pub(crate) fn wrong_upgrade(name: &Name) -> ProxyError {
        let detail = format!(
            "service {name} sent a 101 response that does not match the request: Upgrade or \
             Sec-WebSocket-Accept is missing or wrong"
        );
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// Returns 502 for a backend that treated an extended CONNECT as an ordinary request.
    pub(crate) fn not_upgraded(name: &Name, status: StatusCode) -> ProxyError {
        let detail = format!(
            "service {name} responded with {} and did not switch protocols",
            status.as_u16()
        );
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// Returns the error for a failed attempt. The full cause, which contains addresses, goes only
    /// to the log.
    pub(crate) fn upstream(name: &Name, failure: &SendFailure) -> ProxyError {
        let (status, error, cause) = match failure {
            SendFailure::Resolve { .. } => (
                StatusCode::BAD_GATEWAY,
                "dns_error",
                "the endpoint's hostname could not be resolved",
            ),
            SendFailure::Refused { .. } => (
                StatusCode::BAD_GATEWAY,
                "connection_refused",
                "the connection was refused",
            ),
            SendFailure::TooMany { .. } => {
                let cause = "this node has reached its open-file limit";
                (
                    StatusCode::SERVICE_UNAVAILABLE,
                    "connection_limit_reached",
                    cause,
                )
            }
            SendFailure::ConnectionLimit { .. } => (
                StatusCode::SERVICE_UNAVAILABLE,
                "connection_limit_reached",
                "the maxConnections limit has been reached",
            ),
            SendFailure::Connect { source, .. } if MissingSocket::is_cause_of(source) => (
                StatusCode::SERVICE_UNAVAILABLE,
                "destination_unavailable",
                "this node lacks the socket, or `files.sockets` does not list it",
            ),
            SendFailure::Connect { .. } => (
                StatusCode::BAD_GATEWAY,
                "destination_unavailable",
                "cannot connect",
            ),
            SendFailure::ResolveTimeout { .. } => (
                StatusCode::GATEWAY_TIMEOUT,
                "dns_timeout",
                "resolving the endpoint's hostname timed out",
            ),
            SendFailure::ConnectTimeout { .. } => (
                StatusCode::GATEWAY_TIMEOUT,
                "connection_timeout",
                "the connection attempt timed out",
            ),
            SendFailure::Tls { problem, .. } => return ProxyError::no_tls(name, *problem),
            SendFailure::Terminated { .. } => (
                StatusCode::BAD_GATEWAY,
                "connection_terminated",
                "the connection was closed before a response",
            ),
            SendFailure::Protocol { source, .. } if source.is_head_size() => {
                let cause = "the response headers exceed 80 KiB or 100 fields";
                (
                    StatusCode::BAD_GATEWAY,
                    "http_response_header_section_size",
                    cause,
                )
            }
            SendFailure::Protocol { source, .. } if source.is_head_truncated() => (
                StatusCode::BAD_GATEWAY,
                "http_response_incomplete",
                "the connection was closed before the response headers were complete",
            ),
            SendFailure::Protocol { source, .. } => (
                StatusCode::BAD_GATEWAY,
                "http_protocol_error",
                &*source.detail(),
            ),
        };
        ProxyError::new(status, error, format!("service {name}: {cause}"))
    }

    /// Returns 503 if all retries are exhausted and every attempt failed because its connection
    /// could not be opened or was closed.
    pub(crate) fn unreachable(name: &Name, failure: &SendFailure) -> ProxyError {
        ProxyError {
            status: StatusCode::SERVICE_UNAVAILABLE,
            ..ProxyError::upstream(name, failure)
        }
    }

    /// Returns the error for a failed TLS handshake with a backend.
    fn no_tls(name: &Name, problem: TlsProblem) -> ProxyError {
        let (status, error) = match problem {
            TlsProblem::Certificate(_) => (StatusCode::BAD_GATEWAY, "tls_certificate_error"),
            TlsProblem::Alert(_) => (StatusCode::BAD_GATEWAY, "tls_alert_received"),
            TlsProblem::Protocol(_) => (StatusCode::BAD_GATEWAY, "tls_protocol_error"),
            TlsProblem::NoAuthorities => (
                StatusCode::INTERNAL_SERVER_ERROR,
                "proxy_configuration_error",
            ),
        };
        ProxyError::new(status, error, format!("service {name}: {problem}"))
    }

    /// Removes the names of services, routes and policies. Only computed details contain them.
    pub(crate) fn hide_names(&mut self) {
        self.violated_policy = None;
        if matches!(self.detail, Cow::Owned(_)) {
            self.detail = Cow::Borrowed("the gateway cannot serve the request");
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the proxy error type (RFC 9209 §2.3).
    pub(crate) fn error(&self) -> &'static str {
        self.error
    }

    pub(crate) fn hint(&self) -> Option<Hint> {
        (self.is_for_people || self.other_user.is_some()).then(|| Hint {
            cause: self.is_for_people.then(|| self.detail.to_string()),
            other_user: self.other_user.clone(),
        })
    }

    pub(crate) fn over_quota(policy: &Name, denial: &Denial) -> ProxyError {
        let wait = match denial {
            Denial::NoCaller => return ProxyError::forbidden(denial.detail()),
            Denial::Full => {
                return ProxyError::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "proxy_internal_error",
                    denial.detail(),
                );
            }
            Denial::Busy | Denial::Isolated => Duration::from_secs(1),
            Denial::Exhausted(state) => state.next_within,
        };
        ProxyError {
            detail: denial.detail().into(),
            ..ProxyError::refused_by_policy(
                policy,
                &Reason::TooMany {
                    wait,
                    of: String::new(),
                },
            )
        }
    }

    pub(crate) fn with_challenge(mut self, challenge: Option<HeaderValue>) -> ProxyError {
        self.help
            .splice(..0, challenge.map(|value| (WWW_AUTHENTICATE, value)));
        self
    }

    /// Lets the page of a 403 link to `url`, which starts a login as another user.
    pub(crate) fn offering_other_user(self, url: Option<String>) -> ProxyError {
        let url = url.filter(|_| self.status == StatusCode::FORBIDDEN);
        ProxyError {
            other_user: url.map(Box::from),
            ..self
        }
    }

    pub(crate) fn is_http_only(&self) -> bool {
        self.is_http_only
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns the headers that HTTP and gRPC error responses share, such as `Proxy-Status`.
    pub(crate) fn fields(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(6);
        let detail: String = self
            .detail
            .chars()
            .filter(|c| (' '..='~').contains(c))
            .take(DETAIL_CHARS_MAX)
            .collect();
        let quoted = detail.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::try_from(format!(
            "raftgate; error={}; details=\"{quoted}\"",
            self.error
        )) {
            headers.insert(PROXY_STATUS, value);
        }
        if self.ends_connection {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        for (name, value) in &self.help {
            headers.append(name, value.clone());
        }
        headers
    }

    /// Returns the headers and body of the HTTP error response.
    pub(crate) fn answer(&self) -> (HeaderMap, Bytes) {
        let mut headers = self.fields();
        headers.insert(CONTENT_TYPE, PROBLEM);
        match self.status {
            StatusCode::METHOD_NOT_ALLOWED => {
                headers.entry(ALLOW).or_insert(METHODS);
            }
            StatusCode::SERVICE_UNAVAILABLE => {
                headers
                    .entry(RETRY_AFTER)
                    .or_insert(HeaderValue::from_static("1"));
            }
            _ => {}
        }
        let mut problem = serde_json::json!({
            "type": "about:blank",
            "title": self.status.canonical_reason().unwrap_or_default(),
            "status": self.status.as_u16(),
            "detail": self.detail,
        });
        if let Some(policy) = &self.violated_policy {
            problem["type"] = QUOTA_EXCEEDED.into();
            problem["violated-policies"] = [policy.as_str()].as_slice().into();
        }
        (headers, Bytes::from(format!("{problem}\n")))
    }
}

/// The problem type defined in draft-ietf-httpapi-ratelimit-headers.
const QUOTA_EXCEEDED: &str = "https://iana.org/assignments/http-problem-types#quota-exceeded";

const DENIED: &str = "the authorization service denied the request";

/// Returns a `Retry-After` header, clamped to between one second and one minute.
fn retry_after(wait: Duration) -> (HeaderName, HeaderValue) {
    let seconds = wait.as_millis().div_ceil(1000).clamp(1, 60) as u64;
    (RETRY_AFTER, HeaderValue::from(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_cannot_break_out_of_the_header() {
        let error = ProxyError::configuration("a \"b\" \\ \r\n\u{e9} c");
        let (headers, body) = error.answer();
        let expected = "raftgate; error=proxy_configuration_error; details=\"a \\\"b\\\" \\\\  c\"";
        assert_eq!(headers[PROXY_STATUS], expected);
        let problem: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(problem["detail"], "a \"b\" \\ \r\n\u{e9} c");
        assert_eq!(problem["status"], 500);
    }
}
