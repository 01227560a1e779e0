//! An HTTP/2 stream that acts as one end of a tunnel and carries DATA frames in both directions
//! (RFC 8441 §5).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::{Reason, RecvStream, SendStream};
use raftgate_upstream::wire::poll_room;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Both directions of a stream whose request and response headers have been exchanged.
#[derive(Debug)]
pub(super) struct TunnelStream {
    sending: SendStream<Bytes>,
    receiving: RecvStream,
    /// Received bytes that have not been read yet. Reading them reopens the client's window.
    received: Bytes,
}

impl TunnelStream {
    /// Joins the two halves of a stream.
    pub(super) fn new(sending: SendStream<Bytes>, receiving: RecvStream) -> TunnelStream {
        TunnelStream {
            sending,
            receiving,
            received: Bytes::new(),
        }
    }
}

impl crate::connection::copy::End for TunnelStream {}

impl AsyncRead for TunnelStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.received.is_empty() {
            match ready!(this.receiving.poll_data(cx)) {
                Some(Ok(bytes)) => this.received = bytes,
                Some(Err(error)) if error.reason() == Some(Reason::NO_ERROR) => {
                    return Poll::Ready(Ok(()));
                }
                Some(Err(error)) => {
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, error)));
                }
                None => return Poll::Ready(Ok(())),
            }
        }
        let count = this.received.len().min(buffer.remaining());
        buffer.put_slice(&this.received[..count]);
        this.received.advance(count);
        // This fails only if the stream has ended, in which case its window no longer matters.
        let _ = this.receiving.flow_control().release_capacity(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TunnelStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let broken = |error| io::Error::new(io::ErrorKind::BrokenPipe, error);
        // As with a response body, h2 buffers the whole chunk once there is room for any part of
        // it, and accepts no more data until that chunk has been sent.
        self.sending.reserve_capacity(1);
        ready!(poll_room(&mut self.sending, cx)).map_err(broken)?;
        self.sending
            .send_data(Bytes::copy_from_slice(bytes), false)
            .map_err(broken)?;
        Poll::Ready(Ok(bytes.len()))
    }

    /// Does nothing, because the connection's task writes to the socket.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ended = self.sending.send_data(Bytes::new(), true);
        Poll::Ready(ended.map_err(|error| io::Error::new(io::ErrorKind::BrokenPipe, error)))
    }
}
