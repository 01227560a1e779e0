//! Connects a client and a backend after a protocol upgrade, until both have closed.

use super::ClientConnection;
use super::copy::End;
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
    pub(crate) async fn run(
        mut self: Box<Self>,
        connection: &ClientConnection,
        mut client: impl End,
    ) {
        let mut bytes = 0;
        let copied = connection
            .copy(&mut client, &mut self.upstream, &mut |_, down| {
                bytes += down
            })
            .await;
        self.record.add_bytes(bytes);
        match copied {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "tunnel ended"),
            None => self.record.note_error("connection_timeout"),
        }
    }
}
