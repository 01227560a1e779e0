//! Connects a client and a backend after a protocol upgrade, until both have closed.

use raftgate_observe::Side;
use raftgate_upstream::Switched;

use super::Downstream;
use super::copy::End;
use super::websocket::{Frames, TunnelBackend};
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
        let mut backend = TunnelBackend {
            backend: &mut self.upstream,
            connection,
            frames: self.is_websocket.then(Frames::default),
        };
        let copied = connection
            .copy(&mut client, &mut backend, &mut |_, down| bytes += down)
            .await;
        let has_failed = connection.exchange.has_backend_failed.get();
        let has_failed = backend
            .frames
            .map_or(has_failed, |frames| frames.has_backend_failed(has_failed));
        let record = &mut self.record;
        record.add_bytes(bytes);
        match copied {
            _ if let Some(cause) = connection.must_end() => record.note_ended_for(cause),
            _ if has_failed => {
                record.note_cut_off("connection_terminated", 502, Side::Endpoint);
                record.note_error_detail(
                    "the backend ended the connection without closing it in order",
                );
            }
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "tunnel ended"),
            None => record.note_idle(),
        }
    }
}
