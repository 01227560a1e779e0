//! Copies bytes in both directions after a protocol upgrade, until either side closes.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};

use super::ClientConnection;
use crate::exchange::exchange_record::ExchangeRecord;
use crate::upstream::Switched;

/// The backend side of a tunnel, and the record of the exchange that opened it.
#[derive(Debug)]
pub(crate) struct Tunnel {
    /// The connection to the backend.
    pub(crate) upstream: Switched,
    /// The record of the exchange, which ends when the tunnel closes.
    pub(crate) record: Box<ExchangeRecord>,
}

impl Tunnel {
    /// Copies bytes between `client` and the backend. Stops if the tunnel is idle for the
    /// rule's `timeouts.idle`, or else the listener's `stream_idle_timeout`.
    pub(crate) async fn run<C>(self: Box<Self>, connection: &ClientConnection, client: C)
    where
        C: AsyncRead + AsyncWrite + Unpin,
    {
        let Tunnel {
            mut upstream,
            mut record,
        } = *self;
        let mut client = Counted {
            io: client,
            connection,
            bytes: 0,
        };
        let copied = {
            let copying = pin!(copy_bidirectional(&mut client, &mut upstream));
            connection.unless_stalled(copying).await
        };
        drop(upstream);
        record.add_bytes(client.bytes);
        match copied {
            Some(Ok(_)) => {}
            Some(Err(error)) => tracing::debug!(%error, "tunnel ended"),
            None => record.note_error("connection_timeout"),
        }
    }
}

/// The client side of a tunnel, which reports activity and counts the bytes sent to the client.
struct Counted<'a, C> {
    io: C,
    connection: &'a ClientConnection,
    bytes: usize,
}

impl<C: AsyncRead + Unpin> AsyncRead for Counted<'_, C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_read(cx, buffer);
        if polled.is_ready() {
            self.connection.note_progress();
        }
        polled
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Counted<'_, C> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, bytes);
        if let Poll::Ready(Ok(count)) = polled {
            self.bytes += count;
            self.connection.note_progress();
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
