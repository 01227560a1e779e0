//! An HTTP/1.1 client for backends, driven by the task of the request.
//!
//! A connection has no task or channel of its own. The caller that waits for a response or a piece
//! of its body polls the connection ([`Http1`]). Each poll first sends as much of the request as
//! possible ([`outgoing`]) and then reads the input ([`incoming`]). Each direction holds one piece
//! at a time, so a slow receiver applies backpressure to the sender.
//!
//! - [`head`] writes the request headers, and parses the response headers with `httparse`.
//! - [`framing`] determines how the body is framed (RFC 9112 §6.3) and extracts it. It does no I/O,
//!   and its result does not depend on how the input is split. [`chunks`] decodes chunked bodies.
//! - [`wire`] is the socket, with or without TLS.
//!
//! A response may arrive before its request is fully sent. It is forwarded immediately, and the
//! rest of the request is sent while the response body is polled. A connection is reused only if
//! both messages are complete, no bytes followed the response, and neither side announced a close.
//!
//! The client is stricter than RFC 9112 requires. It rejects any transfer coding other than a
//! single `chunked`, and conflicting lengths. A response with both a length and chunks is read as
//! chunked, its `Content-Length` is removed, and its connection is not reused.
//!
//! Pipelining, CONNECT and HTTP/0.9 are not supported.

mod chunks;
mod connection;
mod error;
mod framing;
mod head;
mod incoming;
mod outgoing;
#[cfg(test)]
mod tests;
mod wire;

pub(super) use connection::Http1;
pub use connection::Switched;
pub use error::Http1Error;
pub use head::write_field;
pub(super) use wire::{IdleInput, Wire};
