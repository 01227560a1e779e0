//! What came of a try that failed: who failed, and whether a second try is safe.

use std::io;

use http::Request;
use thiserror::Error;

use super::body::RequestBody;
use super::http1::Http1Error;
use super::tls::TlsProblem;

/// What went wrong between the gateway and an endpoint.
#[derive(Debug, Error)]
pub enum SendFailure {
    /// The name of the endpoint has no address.
    #[error("{address}: the name does not resolve")]
    Resolve {
        /// The endpoint.
        address: Box<str>,
        /// What the resolver said.
        #[source]
        source: io::Error,
    },
    /// Nobody said within the service's connect timeout what the name's addresses are.
    #[error("{address}: the name was not resolved in time")]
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
    /// The process has as many connections as it may have open files, but for those that are kept for others.
    #[error("{address}: too many connections for the process's limit of open files")]
    TooMany {
        /// The endpoint.
        address: Box<str>,
    },
    /// The service has as many connections as its `maxConnections`, and none came free within its connect timeout.
    #[error("{address}: the service's maxConnections are in use")]
    ConnectionLimit {
        /// The endpoint.
        address: Box<str>,
    },
    /// No connection for another reason.
    #[error("{address}: no connection")]
    Connect {
        /// The endpoint.
        address: Box<str>,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// No connection within the service's connect timeout.
    #[error("{address}: no connection in time")]
    ConnectTimeout {
        /// The endpoint.
        address: Box<str>,
    },
    /// The connection stands, and TLS does not.
    #[error("{address}: {problem}")]
    Tls {
        /// The endpoint.
        address: Box<str>,
        /// What it is.
        problem: TlsProblem,
        /// What was behind it.
        #[source]
        source: Option<io::Error>,
    },
    /// The connection ended before the head of the answer.
    #[error("{address}: connection closed before a response")]
    Terminated {
        /// The endpoint.
        address: Box<str>,
        /// What the connection said.
        #[source]
        source: ExchangeError,
    },
    /// What came is not an answer, or not the whole head of one.
    #[error("{address}: the response is not valid HTTP")]
    Protocol {
        /// The endpoint.
        address: Box<str>,
        /// What the parser said.
        #[source]
        source: ExchangeError,
    },
}

impl SendFailure {
    /// Whether the connection did not open, or was closed before a response.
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
                // h2 refused to encode it.
                None => !error.is_io(),
            },
            _ => false,
        }
    }

    /// What is known of the request: whether the endpoint can have done anything with it.
    pub fn delivery(&self) -> Delivery {
        match self {
            SendFailure::Terminated {
                source: ExchangeError::Http2(error),
                ..
            } if error.is_remote() => match error.reason() {
                // h2 tells only those of a GOAWAY that the endpoint leaves out.
                Some(h2::Reason::NO_ERROR) if error.is_go_away() => Delivery::NotProcessed,
                Some(h2::Reason::REFUSED_STREAM) => Delivery::Rejected,
                _ if error.is_go_away() => Delivery::Rejected,
                _ => Delivery::Closed,
            },
            SendFailure::Terminated { .. } => Delivery::Closed,
            // h2 ends a connection for what came over one of its streams, and does not say which (RFC 9113 5.4.1).
            SendFailure::Protocol {
                source: ExchangeError::Http2(error),
                ..
            } if error.is_go_away() => Delivery::Closed,
            _ => Delivery::Unknown,
        }
    }
}

/// What became of a request that failed after it may have gone out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The endpoint ends the connection, and did nothing with it (RFC 9113 6.8).
    NotProcessed,
    /// The endpoint refused it, or ends the connection for an error, and did nothing with it (RFC 9113 8.7).
    Rejected,
    /// The connection ended before an answer.
    Closed,
    /// Nothing of that.
    Unknown,
}

/// Why an exchange broke off.
#[derive(Debug, Error)]
pub enum ExchangeError {
    /// Over HTTP/1.1.
    #[error(transparent)]
    Http1(Http1Error),
    /// Over HTTP/2, before the head of an answer.
    #[error("the stream or its connection failed")]
    Http2(#[source] h2::Error),
    /// The same, behind that head.
    #[error("the stream or its connection failed")]
    Http2Rest(#[source] h2::Error),
    /// The endpoint sent a message of HTTP/2 that h2 takes and that is malformed all the same (RFC 9113 8.1.1).
    #[error("{0}")]
    Malformed(&'static str),
}

impl ExchangeError {
    /// What is wrong, without addresses or anything that the backend sent: clients may see it.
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

    /// Whether the head of an answer is over its bound.
    pub fn is_head_size(&self) -> bool {
        matches!(self, ExchangeError::Http1(error) if error.is_head_size())
    }

    /// Whether only a part of the head of an answer came.
    pub fn is_head_truncated(&self) -> bool {
        matches!(self, ExchangeError::Http1(error) if error.is_head_truncated())
    }

    /// Whether the endpoint said something that is not HTTP, or not all of it.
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

/// Whether h2 itself found fault with what the endpoint said.
fn is_refused_by_h2(error: &h2::Error) -> bool {
    error.is_library()
        && error
            .reason()
            .is_some_and(|reason| reason != h2::Reason::NO_ERROR)
}

/// A failed try.
#[derive(Debug)]
pub struct SendError {
    /// What went wrong. Boxed: errors are rare, and results are moved often.
    pub failure: Box<SendFailure>,
    /// The request, as far as it is still there ([`gives_back`](super::Connection::gives_back)).
    pub request: Option<Box<Request<RequestBody>>>,
    /// Whether no byte of it went out.
    pub is_unsent: bool,
    /// Whether the connection had been kept: it may have been closed for being idle.
    pub is_reused: bool,
}

impl SendError {
    /// Whether it says something against the endpoint: the connection ended in the middle of the exchange.
    pub fn is_of_endpoint(&self) -> bool {
        let is_closed = matches!(*self.failure, SendFailure::Terminated { .. })
            && self.failure.delivery() == Delivery::Closed;
        is_closed && !self.is_reused && !self.failure.is_of_request()
    }
}
