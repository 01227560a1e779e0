//! Connects a client and a backend after a protocol upgrade, until both have closed.

use raftgate_upstream::Switched;

use super::Downstream;
use super::copy::End;
use super::websocket::{Position, Revocable};
use crate::exchange::exchange_record::ExchangeRecord;

/// The backend side of a tunnel, and the record of the exchange that opened it.
#[derive(Debug)]
pub(crate) struct Tunnel {
    /// The connection to the backend.
    pub(crate) upstream: Switched,
    pub(crate) is_websocket: bool,
    /// The record of the exchange, which ends when the tunnel closes.
    pub(crate) record: Box<ExchangeRecord>,
}

impl Tunnel {
    /// Copies bytes between `client` and the backend. Stops if the tunnel is idle for the
    /// rule's `timeouts.idle`, or else the listener's `stream_idle_timeout`.
    pub(crate) async fn run(mut self: Box<Self>, connection: &Downstream, mut client: impl End) {
        let mut bytes = 0;
        let position = (self.is_websocket && !connection.exchange.grants.borrow().is_empty())
            .then_some(Position::Between);
        let mut backend = Revocable {
            backend: &mut self.upstream,
            connection,
            position,
        };
        let copied = connection
            .copy(&mut client, &mut backend, &mut |_, down| bytes += down)
            .await;
        self.record.add_bytes(bytes);
        if connection.exchange.has_backend_failed.get() && !connection.is_revoked() {
            self.record.note_broken("connection_terminated");
        }
        match copied {
            _ if connection.is_revoked() => self.record.note_error("http_request_denied"),
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "tunnel ended"),
            None => self.record.note_error("connection_timeout"),
        }
    }
}
