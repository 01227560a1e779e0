//! The socket of a connection, in clear text or over TLS.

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
    /// Those of a worker that are closed in the ordinary way: in a minute a seventh of the ports that there are.
    static CLOSED: RateThreshold = const { RateThreshold::new(64) };
}

/// What a connection said that was asked nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::upstream) enum Heard {
    Nothing,
    /// Something, which is nobody's answer.
    Bytes,
    /// That it ends.
    End,
}

/// A socket. Not generic: a request polls it without a call through a table, and a pool holds both kinds.
#[derive(Debug)]
pub(in crate::upstream) enum Wire {
    /// In clear text.
    Clear(TcpStream),
    /// Over TLS.
    Secured(Box<TlsStream<TcpStream>>),
}

impl Wire {
    /// Whether bytes that were not written may have gone out all the same: TLS takes them before it knows.
    pub(super) fn takes_early(&self) -> bool {
        matches!(self, Wire::Secured(_))
    }

    /// Ready once a read is worth a try.
    pub(super) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Wire::Clear(socket) => socket.poll_read_ready(cx),
            // What it has decrypted already is not the socket's.
            Wire::Secured(_) => Poll::Ready(Ok(())),
        }
    }

    /// What came, as far as the system has reported it: that takes no call. What TLS itself has to say (tickets) is taken in.
    pub(super) fn listen(&mut self) -> Heard {
        let mut byte = [0];
        let read = match self {
            Wire::Clear(socket) => socket.try_read(&mut byte),
            Wire::Secured(stream) => {
                let mut buffer = ReadBuf::new(&mut byte);
                match Pin::new(stream)
                    .poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer)
                {
                    Poll::Pending => return Heard::Nothing,
                    Poll::Ready(read) => read.map(|()| buffer.filled().len()),
                }
            }
        };
        match read {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Heard::Nothing,
            Err(_) | Ok(0) => Heard::End,
            Ok(_) => Heard::Bytes,
        }
    }

    /// Before a connection is closed that the backend would have kept. Where that happens often it is reset: closed in the ordinary way each
    /// takes a port for a minute (RFC 9293 3.6.1), and clients that give up what they ask for would leave none for others. A few are closed so that
    /// the backend can read what was sent, for some clients send and do not wait.
    pub(super) fn spare_port(&self) {
        let socket = match self {
            Wire::Clear(socket) => socket,
            Wire::Secured(stream) => stream.get_ref().0,
        };
        if CLOSED.with(RateThreshold::is_over)
            && let Err(error) = SockRef::from(socket).set_linger(Some(Duration::ZERO))
        {
            tracing::debug!(%error, "a connection is not reset");
        }
    }

    /// Says that nothing more comes, where TLS demands a word (RFC 8446 6.1). It goes out if the socket takes it now: nobody waits for that.
    pub(super) fn say_goodbye(&mut self) {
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
