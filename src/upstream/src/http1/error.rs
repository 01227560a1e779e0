//! The errors of an HTTP/1.1 connection to a backend.

use std::io;

use thiserror::Error;

use super::super::body::BodyError;

/// The reason why an HTTP/1.1 exchange failed.
#[derive(Debug, Error)]
pub enum Http1Error {
    /// The connection failed.
    #[error("the connection failed")]
    Io(#[from] io::Error),
    /// The connection closed before any response arrived.
    #[error("the connection closed before a response arrived")]
    Ended,
    /// The connection closed in the middle of the response headers.
    #[error("the connection closed in the middle of the response headers")]
    HeadTruncated,
    /// The connection closed in the middle of the response body.
    #[error("the connection closed in the middle of the response body")]
    Truncated,
    /// The response headers cannot be parsed.
    #[error("the response headers are malformed")]
    Head(#[from] httparse::Error),
    /// The response headers exceed their size limit.
    #[error("{0}")]
    HeadSize(&'static str),
    /// The response is ambiguous or violates the protocol.
    #[error("{0}")]
    Flaw(&'static str),
    /// Reading the request body failed.
    #[error("the request body could not be sent")]
    Body(#[from] BodyError),
    /// The request body is longer or shorter than its declared length.
    #[error("the request body does not match its declared length")]
    BodyLength,
}

impl Http1Error {
    /// Returns true if the response headers exceed their size or count limit.
    pub(crate) fn is_head_size(&self) -> bool {
        matches!(
            self,
            Http1Error::HeadSize(_) | Http1Error::Head(httparse::Error::TooManyHeaders)
        )
    }

    /// Returns true if only part of the response headers arrived.
    pub(crate) fn is_head_truncated(&self) -> bool {
        matches!(self, Http1Error::HeadTruncated)
    }

    /// Returns true if the backend sent invalid HTTP or incomplete response headers.
    pub(crate) fn is_malformed(&self) -> bool {
        matches!(
            self,
            Http1Error::Head(_)
                | Http1Error::HeadSize(_)
                | Http1Error::Flaw(_)
                | Http1Error::HeadTruncated
        )
    }
}
