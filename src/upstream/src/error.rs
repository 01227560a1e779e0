//! The errors of a failed attempt: which side failed, and whether a retry is safe.

use std::io;

use http::Request;
use thiserror::Error;

use super::body::RequestBody;
use super::http1::Http1Error;
use super::tls::TlsProblem;

/// A failure between the gateway and an endpoint.
#[derive(Debug, Error)]
pub enum SendFailure {
    /// The endpoint's hostname does not resolve to any address.
    #[error("{address}: the name does not resolve")]
    Resolve {
        /// The endpoint.
        address: Box<str>,
        /// The resolver's error.
        #[source]
        source: io::Error,
    },
    /// The hostname was not resolved within the service's connect timeout.
    #[error("{address}: name resolution timed out")]
    ResolveTimeout {
        /// The endpoint.
        address: Box<str>,
    },
    /// The endpoint refused the connection.
    #[error("{address}: connection refused")]
    Refused {
        /// The endpoint.
        address: Box<str>,
    },
    /// The process has reached its open-file limit, not counting the descriptors reserved for other
    /// uses.
    #[error("{address}: too many connections for the process's open-file limit")]
    TooMany {
        /// The endpoint.
        address: Box<str>,
    },
    /// The service has reached `maxConnections`, and no connection became free within its connect
    /// timeout.
    #[error("{address}: the service has reached its maxConnections limit")]
    ConnectionLimit {
        /// The endpoint.
        address: Box<str>,
    },
    /// Connecting failed for another reason.
    #[error("{address}: no connection")]
    Connect {
        /// The endpoint.
        address: Box<str>,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The connection was not established within the service's connect timeout.
    #[error("{address}: the connection attempt timed out")]
    ConnectTimeout {
        /// The endpoint.
        address: Box<str>,
    },
    /// The TCP connection was established, but TLS failed.
    #[error("{address}: {problem}")]
    Tls {
        /// The endpoint.
        address: Box<str>,
        /// The kind of TLS failure.
        problem: TlsProblem,
        /// The underlying error.
        #[source]
        source: Option<io::Error>,
    },
    /// The connection ended before the response headers arrived.
    #[error("{address}: connection closed before a response")]
    Terminated {
        /// The endpoint.
        address: Box<str>,
        /// The connection error.
        #[source]
        source: ExchangeError,
    },
    /// The response is not valid HTTP, or its headers are incomplete.
    #[error("{address}: the response is not valid HTTP")]
    Protocol {
        /// The endpoint.
        address: Box<str>,
        /// The parser's error.
        #[source]
        source: ExchangeError,
    },
}

impl SendFailure {
    /// Returns true if the connection could not be opened, or was closed before a response.
    pub fn is_of_connection(&self) -> bool {
        match self {
            SendFailure::Resolve { .. }
            | SendFailure::ResolveTimeout { .. }
            | SendFailure::Refused { .. }
            | SendFailure::Connect { .. }
            | SendFailure::ConnectTimeout { .. }
            | SendFailure::Terminated { .. } => true,
            SendFailure::TooMany { .. }
            | SendFailure::ConnectionLimit { .. }
            | SendFailure::Tls { .. }
            | SendFailure::Protocol { .. } => false,
        }
    }

    /// Returns true if the request itself could not be sent, or was rejected as malformed.
    pub fn is_of_request(&self) -> bool {
        match self {
            SendFailure::Terminated {
                source: ExchangeError::Http1(error),
                ..
            } => {
                matches!(error, Http1Error::Body(_) | Http1Error::BodyLength)
            }
            SendFailure::Terminated {
                source: ExchangeError::Http2(error),
                ..
            } => match error.reason() {
                Some(h2::Reason::PROTOCOL_ERROR | h2::Reason::FRAME_SIZE_ERROR) => {
                    error.is_reset() && error.is_remote()
                }
                Some(_) => false,
                // h2 refused to encode the request.
                None => !error.is_io(),
            },
            _ => false,
        }
    }

    /// Returns whether the endpoint may have processed the request.
    pub fn delivery(&self) -> Delivery {
        match self {
            SendFailure::Terminated {
                source: ExchangeError::Http2(error),
                ..
            } if error.is_remote() => match error.reason() {
                // h2 reports a GOAWAY only to the streams that the endpoint did not process.
                Some(h2::Reason::NO_ERROR) if error.is_go_away() => Delivery::NotProcessed,
                Some(h2::Reason::REFUSED_STREAM) => Delivery::Rejected,
                _ if error.is_go_away() => Delivery::Rejected,
                _ => Delivery::Closed,
            },
            SendFailure::Terminated { .. } => Delivery::Closed,
            // h2 closes a connection because of an error on one stream, without identifying the
            // stream (RFC 9113 §5.4.1).
            SendFailure::Protocol {
                source: ExchangeError::Http2(error),
                ..
            } if error.is_go_away() => Delivery::Closed,
            _ => Delivery::Unknown,
        }
    }
}

/// The fate of a failed request that may have been sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The endpoint is shutting the connection down and did not process the request (RFC 9113
    /// §6.8).
    NotProcessed,
    /// The endpoint refused the stream or closed the connection with an error, and did not process
    /// the request (RFC 9113 §8.7).
    Rejected,
    /// The connection ended before a response.
    Closed,
    /// Any other failure. The endpoint may have processed the request.
    Unknown,
}

/// The reason why an exchange with a backend failed.
#[derive(Debug, Error)]
pub enum ExchangeError {
    /// An HTTP/1.1 error.
    #[error(transparent)]
    Http1(Http1Error),
    /// An HTTP/2 error before the response headers.
    #[error("the stream or its connection failed")]
    Http2(#[source] h2::Error),
    /// An HTTP/2 error after the response headers.
    #[error("the stream or its connection failed")]
    Http2Rest(#[source] h2::Error),
    /// The endpoint sent a malformed HTTP/2 message that h2 did not reject (RFC 9113 §8.1.1).
    #[error("{0}")]
    Malformed(&'static str),
}

impl ExchangeError {
    /// Returns a description that clients may see. It contains no addresses and no data from the
    /// backend.
    pub fn detail(&self) -> String {
        match self {
            ExchangeError::Http1(Http1Error::Head(httparse::Error::Version)) => {
                "the response is not HTTP".to_owned()
            }
            ExchangeError::Http1(Http1Error::Head(error)) => {
                format!("the response is malformed: {error}")
            }
            ExchangeError::Http2(error) | ExchangeError::Http2Rest(error) => match error.reason() {
                Some(reason) if is_refused_by_h2(error) => {
                    format!("the response is not valid HTTP/2: {reason:?}")
                }
                _ => self.to_string(),
            },
            ExchangeError::Http1(_) | ExchangeError::Malformed(_) => self.to_string(),
        }
    }

    /// Returns true if the response headers exceed their limit.
    pub fn is_head_size(&self) -> bool {
        matches!(self, ExchangeError::Http1(error) if error.is_head_size())
    }

    /// Returns true if only part of the response headers arrived.
    pub fn is_head_truncated(&self) -> bool {
        matches!(self, ExchangeError::Http1(error) if error.is_head_truncated())
    }

    /// Returns true if the endpoint sent invalid HTTP or incomplete response headers.
    pub fn is_malformed(&self) -> bool {
        match self {
            ExchangeError::Http1(error) => error.is_malformed(),
            ExchangeError::Http2(error) | ExchangeError::Http2Rest(error) => {
                is_refused_by_h2(error)
            }
            ExchangeError::Malformed(_) => true,
        }
    }
}

/// Returns true if h2 itself detected a protocol error in the endpoint's frames.
fn is_refused_by_h2(error: &h2::Error) -> bool {
    error.is_library()
        && error
            .reason()
            .is_some_and(|reason| reason != h2::Reason::NO_ERROR)
}

/// A failed attempt to send a request.
#[derive(Debug)]
pub struct SendError {
    /// The cause. It is boxed because errors are rare and results are moved often.
    pub failure: Box<SendFailure>,
    /// The request, if it can be sent again (see [`gives_back`](super::Connection::gives_back)).
    pub request: Option<Box<Request<RequestBody>>>,
    /// True if no byte of the request was sent.
    pub is_unsent: bool,
    /// True if the connection came from the pool, so the endpoint may have closed it as idle.
    pub is_reused: bool,
}

impl SendError {
    /// Returns true if the failure counts against the endpoint, because a new connection ended in
    /// the middle of the exchange.
    pub fn is_of_endpoint(&self) -> bool {
        let is_closed = matches!(*self.failure, SendFailure::Terminated { .. })
            && self.failure.delivery() == Delivery::Closed;
        is_closed && !self.is_reused && !self.failure.is_of_request()
    }
}
