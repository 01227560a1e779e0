//! The socket of a connection, with or without TLS.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::wire::RateThreshold;

thread_local! {
    /// Limits the rate of graceful closes on a worker, so that sockets waiting out their minute in
    /// `TIME_WAIT` occupy at most a seventh of the ephemeral ports.
    static CLOSED: RateThreshold = const { RateThreshold::new(64) };
}

/// The input found on an idle connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdleInput {
    Nothing,
    /// Unsolicited bytes.
    Bytes,
    /// The end of the stream, or an error.
    End,
}

/// A socket. Using an enum avoids dynamic dispatch and, unlike a generic type, lets one pool hold
/// both kinds of socket.
#[derive(Debug)]
pub(crate) enum Wire {
    /// Plain TCP.
    Clear(TcpStream),
    /// TLS over TCP.
    Secured(Box<TlsStream<TcpStream>>),
}

impl Wire {
    /// Returns true if bytes may have been sent even though the write failed, because TLS buffers
    /// them first.
    pub(super) fn buffers_writes(&self) -> bool {
        matches!(self, Wire::Secured(_))
    }

    /// Returns `Ready` once a read may succeed.
    pub(super) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Wire::Clear(socket) => socket.poll_read_ready(cx),
            // TLS may have buffered some decrypted data, which the socket's readiness does not
            // reflect.
            Wire::Secured(_) => Poll::Ready(Ok(())),
        }
    }

    /// Checks for input that the runtime has already noticed, which needs no system call. TLS
    /// messages such as session tickets are consumed.
    pub(super) fn listen(&mut self) -> IdleInput {
        let mut byte = [0];
        let read = match self {
            Wire::Clear(socket) => socket.try_read(&mut byte),
            Wire::Secured(stream) => {
                let mut buffer = ReadBuf::new(&mut byte);
                match Pin::new(stream)
                    .poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer)
                {
                    Poll::Pending => return IdleInput::Nothing,
                    Poll::Ready(read) => read.map(|()| buffer.filled().len()),
                }
            }
        };
        match read {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => IdleInput::Nothing,
            Err(_) | Ok(0) => IdleInput::End,
            Ok(_) => IdleInput::Bytes,
        }
    }

    /// Prepares to close a connection that the backend would have kept open. If this happens often,
    /// the connection is reset instead.
    ///
    /// Each graceful close occupies a port for a minute (RFC 9293 §3.6.1), so clients that cancel
    /// their requests could exhaust the ports. A few closes stay graceful so that the backend can
    /// still read the request, because some clients send a request and disconnect without waiting
    /// for the response.
    pub(super) fn spare_port(&self) {
        let socket = match self {
            Wire::Clear(socket) => socket,
            Wire::Secured(stream) => stream.get_ref().0,
        };
        if CLOSED.with(RateThreshold::is_over)
            && let Err(error) = SockRef::from(socket).set_linger(Some(Duration::ZERO))
        {
            tracing::debug!(%error, "cannot configure the connection to be reset on close");
        }
    }

    /// Sends a TLS `close_notify` (RFC 8446 §6.1) if the socket accepts it immediately. Never
    /// waits.
    pub(super) fn send_close_notify(&mut self) {
        if let Wire::Secured(stream) = self {
            let _ = Pin::new(stream).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Wire::Clear(socket) => Pin::new(socket).poll_read(cx, buffer),
            Wire::Secured(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Wire::Clear(socket) => Pin::new(socket).poll_write(cx, bytes),
            Wire::Secured(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Wire::Clear(socket) => Pin::new(socket).poll_write_vectored(cx, slices),
            Wire::Secured(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Wire::Clear(socket) => Pin::new(socket).poll_flush(cx),
            Wire::Secured(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Wire::Clear(socket) => Pin::new(socket).poll_shutdown(cx),
            Wire::Secured(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
