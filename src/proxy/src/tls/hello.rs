//! Reads a ClientHello, and keeps its bytes if a backend may need them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;

/// The maximum size of a ClientHello that is kept, with the headers of its records.
const KEPT_BYTES_MAX: usize = 16 * 1024;

/// Returns the ClientHello. Everything that was read is appended to `kept`, if that is given.
pub(super) async fn read(
    socket: &mut TcpStream,
    kept: Option<&mut Vec<u8>>,
) -> io::Result<Accepted> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), Keeping { socket, kept }).await?;
    Ok(start.accepted)
}

struct Keeping<'a> {
    socket: &'a mut TcpStream,
    kept: Option<&'a mut Vec<u8>>,
}

impl AsyncRead for Keeping<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Keeping { socket, kept } = self.get_mut();
        let Some(kept) = kept else {
            return Pin::new(socket).poll_read(cx, buffer);
        };
        let room = (KEPT_BYTES_MAX - kept.len()).min(buffer.remaining());
        if room == 0 {
            return Poll::Ready(Err(io::Error::other(
                rustls::Error::PeerSentOversizedRecord,
            )));
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
        ready!(Pin::new(socket).poll_read(cx, &mut part))?;
        kept.extend(part.filled());
        let count = part.filled().len();
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Keeping<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
