//! Reads a ClientHello, and keeps its bytes if a backend may need them.
//!
//! rustls refuses some that a backend accepts, such as those of TLS 1.0. [`server_name`] reads these.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use raftgate_model::hostname::{host_of, without_dot};
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;

/// The maximum size of a ClientHello that is kept, with the headers of its records.
const KEPT_BYTES_MAX: usize = 16 * 1024;

/// The bytes of a connection that may be passed on.
#[derive(Debug, Default)]
pub(super) struct Kept {
    /// Everything that was read.
    pub(super) received: Vec<u8>,
    /// The alert with which rustls refuses the ClientHello. It has not been sent.
    pub(super) alert: Vec<u8>,
}

/// Returns the ClientHello.
pub(super) async fn read(socket: &mut TcpStream, kept: Option<&mut Kept>) -> io::Result<Accepted> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), Keeping { socket, kept }).await?;
    Ok(start.accepted)
}

/// Splits off a vector whose length has `width` bytes (RFC 8446 §3.4).
fn vector<'a>(bytes: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
    let length = bytes
        .split_off(..width)?
        .iter()
        .fold(0, |sum, it| sum << 8 | usize::from(*it));
    bytes.split_off(..length)
}

/// Returns the server name in the records of a whole ClientHello, in lower case and without a port. It is
/// empty if there is none.
pub(super) fn server_name(mut records: &[u8]) -> Option<String> {
    let mut message = Vec::new();
    // Each record of the type "handshake" has a version and a fragment.
    while let Some([22, _, _]) = records.split_off(..3) {
        message.extend_from_slice(vector(&mut records, 2)?);
    }
    let mut hello = vector(&mut message.strip_prefix(&[1])?, 3)?;
    // The version, the random value, the session's ID, the cipher suites and the compression methods.
    hello.split_off(..34)?;
    for width in [1, 2, 1] {
        vector(&mut hello, width)?;
    }
    let mut extensions = if hello.is_empty() {
        hello
    } else {
        vector(&mut hello, 2)?
    };
    while let Some(kind) = extensions.split_off(..2) {
        let mut content = vector(&mut extensions, 2)?;
        if kind == [0, 0] {
            let name = vector(&mut vector(&mut content, 2)?.strip_prefix(&[0])?, 2)?;
            let host = host_of(str::from_utf8(name).ok()?)?;
            return Some(without_dot(host).to_ascii_lowercase());
        }
    }
    Some(String::new())
}

struct Keeping<'a> {
    socket: &'a mut TcpStream,
    kept: Option<&'a mut Kept>,
}

impl AsyncRead for Keeping<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Keeping { socket, kept } = self.get_mut();
        let Some(Kept { received: kept, .. }) = kept else {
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
        let Some(kept) = &mut self.kept else {
            return Pin::new(&mut self.socket).poll_write(cx, bytes);
        };
        kept.alert.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
