//! The errors for a service that cannot be used, or whose response is missing or invalid.

use std::time::Duration;

use http::StatusCode;
use raftgate_model::Name;
use raftgate_observe::{OVERLOADED, Side};
use raftgate_upstream::{MissingSocket, NoEndpoint, Refused, SendFailure, TlsProblem};

use super::{ProxyError, retry_after};

impl ProxyError {
    fn of_endpoint(status: StatusCode, error: &'static str, detail: String) -> ProxyError {
        ProxyError::new(status, error, detail).caused_by(Side::Endpoint)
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

    /// Returns 500 for a buffered body whose file cannot be read.
    pub(crate) fn buffer_unreadable() -> ProxyError {
        ProxyError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "proxy_internal_error",
            "the buffered body cannot be read",
        )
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
        ProxyError::of_endpoint(
            StatusCode::SERVICE_UNAVAILABLE,
            "destination_unavailable",
            detail,
        )
    }

    /// Returns 503 for a service that has reached a limit or whose circuit breaker is
    /// open.
    pub(crate) fn over_limit(name: &Name, refused: Refused) -> ProxyError {
        let (detail, wait) = match refused {
            Refused::Capacity => (format!("service {name} is overloaded"), Duration::ZERO),
            Refused::Connections => (
                format!("service {name}: the maxConnections limit has been reached"),
                Duration::ZERO,
            ),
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
        let error = if refused == Refused::Capacity {
            OVERLOADED
        } else {
            "connection_limit_reached"
        };
        ProxyError {
            help: vec![retry_after(wait)],
            ..ProxyError::new(StatusCode::SERVICE_UNAVAILABLE, error, detail)
        }
    }

    /// Returns 503 for a request that could not wait for an endpoint, or has waited in vain.
    pub(crate) fn not_released(name: &Name, is_full: bool) -> ProxyError {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        if is_full {
            let detail =
                format!("service {name} has no usable endpoint, and too many requests are waiting");
            return ProxyError::new(status, "connection_limit_reached", detail);
        }
        let detail =
            format!("service {name} had no usable endpoint for as long as the request could wait");
        ProxyError::of_endpoint(status, "destination_unavailable", detail)
    }

    /// Returns 503 for a request that the drain of its endpoint has ended.
    pub(crate) fn drained(detail: &'static str) -> ProxyError {
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "connection_terminated",
            detail,
        )
    }

    /// Returns 504 for a backend that did not send response headers in time.
    pub(crate) fn response_timeout(name: &Name) -> ProxyError {
        ProxyError::of_endpoint(
            StatusCode::GATEWAY_TIMEOUT,
            "http_response_timeout",
            format!("service {name} did not respond in time"),
        )
    }

    /// Returns the error for a response that the gateway could not read to its end.
    pub(crate) fn unread_response(
        status: StatusCode,
        error: &'static str,
        detail: &'static str,
        side: Side,
    ) -> ProxyError {
        ProxyError::new(status, error, detail).caused_by(side)
    }

    /// Returns 502 for an upgrade request to a service whose protocol does not support upgrades.
    pub(crate) fn no_upgrade(name: &Name) -> ProxyError {
        let detail =
            format!("service {name} uses HTTP/2, which does not support connection upgrades");
        ProxyError::new(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// Returns 502 for a backend that switched protocols without an upgrade request.
    pub(crate) fn unexpected_upgrade(name: &Name) -> ProxyError {
        ProxyError::of_endpoint(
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
        ProxyError::of_endpoint(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
    }

    /// Returns 502 for a backend that treated an extended CONNECT as an ordinary request.
    pub(crate) fn not_upgraded(name: &Name, status: StatusCode) -> ProxyError {
        let detail = format!(
            "service {name} responded with {} and did not switch protocols",
            status.as_u16()
        );
        ProxyError::of_endpoint(StatusCode::BAD_GATEWAY, "http_upgrade_failed", detail)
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
        // The failures with 503 are those of this node's limits and settings.
        let side = if status == StatusCode::SERVICE_UNAVAILABLE {
            Side::Gateway
        } else {
            Side::Endpoint
        };
        ProxyError::new(status, error, format!("service {name}: {cause}")).caused_by(side)
    }

    /// Returns 503 if all retries are exhausted and every attempt failed because its connection
    /// could not be opened or was closed.
    pub(crate) fn unreachable(name: &Name, failure: &SendFailure) -> ProxyError {
        let mut error = ProxyError::upstream(name, failure);
        error.status = StatusCode::SERVICE_UNAVAILABLE;
        error.outcome.status = error.status.as_u16();
        error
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
        let side = if problem == TlsProblem::NoAuthorities {
            Side::Gateway
        } else {
            Side::Endpoint
        };
        ProxyError::new(status, error, format!("service {name}: {problem}")).caused_by(side)
    }
}
