//! The gateway's own error responses: one constructor for each cause.
//!
//! Each response has a `Proxy-Status` header (RFC 9209) with a registered error type, and a problem document as content (RFC
//! 9457).

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    ALLOW, CONNECTION, CONTENT_TYPE, RETRY_AFTER, SEC_WEBSOCKET_VERSION, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::framing_error::FramingError;
use crate::model::{MethodRefusal, Name, Revision};
use crate::policy::Reason;
use crate::upstream::{NoEndpoint, Refused, SendFailure, TlsProblem};

const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");
const PROBLEM: HeaderValue = HeaderValue::from_static("application/problem+json");
const METHODS: HeaderValue =
    HeaderValue::from_static("GET, HEAD, POST, PUT, DELETE, OPTIONS, TRACE, PATCH");
/// Characters of a detail that go into a field.
const DETAIL_CHARS_MAX: usize = 300;

/// Why a request is not answered by a backend.
#[derive(Debug)]
pub(crate) struct ProxyError {
    status: StatusCode,
    error: &'static str,
    detail: Cow<'static, str>,
    /// Whether what follows on the connection cannot be relied on.
    ends_connection: bool,
    /// Whether a gRPC client is told in HTTP's form too: gRPC had no part in it.
    is_http_only: bool,
    /// What helps the client to ask again.
    help: Vec<(HeaderName, HeaderValue)>,
    /// Whose limit is exceeded.
    violated_policy: Option<Name>,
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
        }
    }

    fn of_client(status: StatusCode, detail: &'static str) -> ProxyError {
        ProxyError {
            ends_connection: true,
            is_http_only: true,
            ..ProxyError::new(status, "http_request_error", detail)
        }
    }

    /// What came is not a request that can be passed on without doubt.
    pub(crate) fn bad_request(detail: &'static str) -> ProxyError {
        ProxyError::of_client(StatusCode::BAD_REQUEST, detail)
    }

    /// The framing of what came is not sound. A head that is only too large is understood.
    pub(crate) fn refused(flaw: &FramingError) -> ProxyError {
        let is_http_only = flaw.status != StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        ProxyError {
            is_http_only,
            ..ProxyError::of_client(flaw.status, flaw.detail)
        }
    }

    /// Known to the standard, not to this gateway.
    pub(crate) fn not_implemented(detail: &'static str) -> ProxyError {
        ProxyError::of_client(StatusCode::NOT_IMPLEMENTED, detail)
    }

    /// A WebSocket of a version that is not known; the client is told which is (RFC 6455 4.2.2).
    pub(crate) fn websocket_version() -> ProxyError {
        let known = (SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        ProxyError {
            help: vec![known],
            ..ProxyError::bad_request("Sec-WebSocket-Version is not 13")
        }
    }

    /// An expectation that nobody meets.
    pub(crate) fn expectation_failed() -> ProxyError {
        ProxyError::of_client(
            StatusCode::EXPECTATION_FAILED,
            "only 100-continue can be expected",
        )
    }

    /// A method that is not passed on.
    pub(crate) fn method(refusal: MethodRefusal) -> ProxyError {
        ProxyError::of_client(refusal.status(), refusal.detail())
    }

    /// The body is over the rule's `maxRequestBody` or the listener's `body_bytes_max`.
    pub(crate) fn body_too_large() -> ProxyError {
        let fault = ProxyError::of_client(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the request's body is over the limit",
        );
        ProxyError {
            is_http_only: false,
            ..fault
        }
    }

    /// The body broke off.
    pub(crate) fn body_broken() -> ProxyError {
        ProxyError::bad_request("the request's body broke off or is malformed")
    }

    /// No rule matches.
    pub(crate) fn no_route() -> ProxyError {
        ProxyError::new(
            StatusCode::NOT_FOUND,
            "destination_not_found",
            "no route matches the request",
        )
    }

    /// Backends may read the path as a guarded one. The client is not told which.
    pub(crate) fn ambiguous_path() -> ProxyError {
        let detail =
            "the path is ambiguous: check its letter case, slashes, parameters and escapes";
        ProxyError::new(StatusCode::BAD_REQUEST, "http_request_error", detail)
    }

    /// No listener of the address takes the host.
    pub(crate) fn no_listener() -> ProxyError {
        ProxyError::new(
            StatusCode::NOT_FOUND,
            "destination_not_found",
            "no listener of this address accepts the host",
        )
    }

    /// The host is another listener's than the one that this connection of TLS was made to (RFC 9110 15.5.20). A client that shares a connection
    /// between hosts asks again over one of its own.
    pub(crate) fn misdirected() -> ProxyError {
        let detail =
            "the connection was made to another listener than the one that accepts this host";
        ProxyError {
            is_http_only: true,
            ..ProxyError::new(
                StatusCode::MISDIRECTED_REQUEST,
                "http_request_error",
                detail,
            )
        }
    }

    /// The table was not there in time.
    pub(crate) fn revision_not_live(least: Revision) -> ProxyError {
        let detail = format!("revision {least} is not live on this node");
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "proxy_internal_response",
            detail,
        )
    }

    /// The rule cannot be served as it is written.
    pub(crate) fn configuration(detail: impl Into<Cow<'static, str>>) -> ProxyError {
        ProxyError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "proxy_configuration_error",
            detail,
        )
    }

    /// The rule names a service that does not exist.
    pub(crate) fn missing_service(name: &Name) -> ProxyError {
        ProxyError::configuration(format!("service {name} does not exist"))
    }

    /// The service shows a certificate that this node does not serve.
    pub(crate) fn missing_certificate(service: &Name, certificate: &Name) -> ProxyError {
        ProxyError::configuration(format!(
            "service {service}: its client certificate {certificate} does not exist or cannot be used"
        ))
    }

    /// The service speaks no protocol that gRPC goes over.
    pub(crate) fn no_grpc(name: &Name) -> ProxyError {
        let detail = format!("service {name} uses HTTP/1.1, which does not support gRPC");
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "destination_unavailable",
            detail,
        )
    }

    /// The service has nowhere to go.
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

    /// The service has as much to do as its policy allows.
    pub(crate) fn over_limit(name: &Name, refused: Refused) -> ProxyError {
        let (detail, wait) = match refused {
            Refused::Requests => (
                format!("service {name} has as many requests in progress as its limits allow"),
                Duration::ZERO,
            ),
            Refused::Breaker(time) => (
                format!("the breaker of service {name} is open: too many requests failed"),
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

    /// A policy does not let the request pass. The client learns no more than what helps it to ask again: the rest is for the log.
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
            // A status of gRPC, which has no content.
            Reason::Responds(response) => denied(
                response.status_code,
                "the gateway responds to these requests itself",
            ),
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
                let detail = "too many wrong passwords came from this address";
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
            // Only gRPC is told so: over HTTP the response is passed on as it is.
            Reason::Denied(response) if response.status().is_redirection() => {
                denied(StatusCode::UNAUTHORIZED, DENIED)
            }
            Reason::Denied(response) => denied(response.status(), DENIED),
            Reason::NoAnswer(_) | Reason::NoKeys => ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "proxy_internal_error",
                "credentials cannot be checked at present",
            ),
            Reason::Busy => ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "proxy_internal_error",
                "too many passwords are being checked",
            ),
            Reason::Forbidden { .. } => denied(
                StatusCode::FORBIDDEN,
                "the caller is not allowed to do this",
            ),
        }
    }

    /// No head of an answer in time.
    pub(crate) fn no_answer_in_time(name: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::GATEWAY_TIMEOUT,
            "http_response_timeout",
            format!("service {name} did not respond in time"),
        )
    }

    /// The rule's time ran out while the client's own body was still to come. The rule promises a timeout's answer (Gateway API, HTTPRoute
    /// timeouts).
    pub(crate) fn request_incomplete() -> ProxyError {
        let detail = "the request did not complete within timeouts.request";
        ProxyError::new(StatusCode::GATEWAY_TIMEOUT, "http_response_timeout", detail)
    }

    /// The client's own body stood still for too long, or came too slowly (RFC 9110 15.5.9).
    pub(crate) fn request_timeout() -> ProxyError {
        let fault = ProxyError::of_client(
            StatusCode::REQUEST_TIMEOUT,
            "the request's body did not come in time",
        );
        ProxyError {
            is_http_only: false,
            ..fault
        }
    }

    /// The service speaks no protocol that upgrades go over.
    pub(crate) fn no_upgrade(name: &Name) -> ProxyError {
        let detail = format!("service {name} uses HTTP/2, where connections are not upgraded");
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// A backend switched protocols without being asked.
    pub(crate) fn unexpected_upgrade(name: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::BAD_GATEWAY,
            "http_protocol_error",
            format!("service {name} sent a 101 response without an upgrade request"),
        )
    }

    /// A backend switched to something else than it was asked to.
    pub(crate) fn wrong_upgrade(name: &Name) -> ProxyError {
        let detail = format!(
            "service {name} sent a 101 response that does not fit the request: Upgrade or Sec-WebSocket-Accept is missing or wrong"
        );
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// A backend took CONNECT for a request like others, and answered it.
    pub(crate) fn not_upgraded(name: &Name, status: StatusCode) -> ProxyError {
        let detail = format!(
            "service {name} responded with {} and did not switch protocols",
            status.as_u16()
        );
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// A try failed. The cause, with addresses, goes to the log and not to the client.
    pub(crate) fn upstream(name: &Name, failure: &SendFailure) -> ProxyError {
        let (status, error, what) = match failure {
            SendFailure::Resolve { .. } => (
                StatusCode::BAD_GATEWAY,
                "dns_error",
                "the endpoint's name does not resolve",
            ),
            SendFailure::Refused { .. } => (
                StatusCode::BAD_GATEWAY,
                "connection_refused",
                "the connection was refused",
            ),
            SendFailure::TooMany { .. } => {
                let what = "this node has as many connections as its limit of open files allows";
                (
                    StatusCode::SERVICE_UNAVAILABLE,
                    "connection_limit_reached",
                    what,
                )
            }
            SendFailure::ConnectionLimit { .. } => (
                StatusCode::SERVICE_UNAVAILABLE,
                "connection_limit_reached",
                "its maxConnections are in use",
            ),
            SendFailure::Connect { .. } => (
                StatusCode::BAD_GATEWAY,
                "destination_unavailable",
                "no connection",
            ),
            SendFailure::ResolveTimeout { .. } => (
                StatusCode::GATEWAY_TIMEOUT,
                "dns_timeout",
                "the endpoint's name was not resolved in time",
            ),
            SendFailure::ConnectTimeout { .. } => (
                StatusCode::GATEWAY_TIMEOUT,
                "connection_timeout",
                "no connection in time",
            ),
            SendFailure::Tls { problem, .. } => return ProxyError::no_tls(name, *problem),
            SendFailure::Terminated { .. } => (
                StatusCode::BAD_GATEWAY,
                "connection_terminated",
                "closed before a response",
            ),
            SendFailure::Protocol { source, .. } if source.is_head_size() => {
                let what = "the response headers are over 80 KiB or 100 fields";
                (
                    StatusCode::BAD_GATEWAY,
                    "http_response_header_section_size",
                    what,
                )
            }
            SendFailure::Protocol { source, .. } if source.is_head_truncated() => (
                StatusCode::BAD_GATEWAY,
                "http_response_incomplete",
                "closed within the response headers",
            ),
            SendFailure::Protocol { source, .. } => (
                StatusCode::BAD_GATEWAY,
                "http_protocol_error",
                &*source.detail(),
            ),
        };
        ProxyError::new(status, error, format!("service {name}: {what}"))
    }

    /// The rule's retries are used up, and not one of the tries got further than to a connection that did not open or was closed.
    pub(crate) fn unreachable(name: &Name, failure: &SendFailure) -> ProxyError {
        ProxyError {
            status: StatusCode::SERVICE_UNAVAILABLE,
            ..ProxyError::upstream(name, failure)
        }
    }

    /// A try failed for want of TLS.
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

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// The type of RFC 9209, 2.3.
    pub(crate) fn error(&self) -> &'static str {
        self.error
    }

    pub(crate) fn is_http_only(&self) -> bool {
        self.is_http_only
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// The fields of every answer: what went wrong, and whether the connection ends.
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

    /// Fields and body of the answer.
    pub(crate) fn answer(&self) -> (HeaderMap, Bytes) {
        let mut headers = self.fields();
        headers.insert(CONTENT_TYPE, PROBLEM);
        match self.status {
            StatusCode::METHOD_NOT_ALLOWED => drop(headers.insert(ALLOW, METHODS)),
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

/// The problem type of draft-ietf-httpapi-ratelimit-headers.
const QUOTA_EXCEEDED: &str = "https://iana.org/assignments/http-problem-types#quota-exceeded";

const DENIED: &str = "the authorization service does not allow it";

/// `Retry-After`, from a second to a minute.
fn retry_after(wait: Duration) -> (HeaderName, HeaderValue) {
    let seconds = wait.as_millis().div_ceil(1000).clamp(1, 60) as u64;
    (RETRY_AFTER, HeaderValue::from(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_cannot_break_out_of_the_field() {
        let fault = ProxyError::configuration("a \"b\" \\ \r\n\u{e9} c");
        let (headers, body) = fault.answer();
        let expected = "raftgate; error=proxy_configuration_error; details=\"a \\\"b\\\" \\\\  c\"";
        assert_eq!(headers[PROXY_STATUS], expected);
        let problem: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(problem["detail"], "a \"b\" \\ \r\n\u{e9} c");
        assert_eq!(problem["status"], 500);
    }
}
