//! A connection that does not speak HTTP yet, because its TLS handshake is in progress.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::super::framing::FramingError;
use super::super::listener::Listener;
use super::super::worker::Worker;
use super::{ClientConnection, Peer, Phase, Protocol, Registration, lingering_close};

/// A connection on which HTTP has not started yet. The worker's tick closes it after
/// `header_read_timeout` or during a drain.
#[derive(Debug)]
pub(crate) struct Arrival(Registration);

impl Arrival {
    /// Registers a new connection from `address`.
    pub(crate) fn new(
        worker: &Rc<Worker>,
        listener: &Rc<Listener>,
        address: IpAddr,
    ) -> Option<Arrival> {
        let connection = Rc::new(ClientConnection::new(
            Peer::new(worker, listener, address, None)?,
            Protocol::Http1,
            None,
        ));
        connection.enter(Phase::Head);
        Some(Arrival(Registration::new(&connection)))
    }

    /// Returns the output of `future`, or `None` if the connection times out first.
    pub(crate) async fn in_time<F: Future + Unpin>(&self, mut future: F) -> Option<F::Output> {
        self.0.connection.unless_closed(Pin::new(&mut future)).await
    }

    /// Closes the connection. Writes an HTTP error response for `flaw`, if given, and drains the
    /// input.
    pub(crate) async fn refuse(
        &self,
        io: impl AsyncRead + AsyncWrite + Unpin,
        flaw: Option<FramingError>,
    ) {
        let connection = &self.0.connection;
        connection
            .unless_closed(Box::pin(lingering_close::refuse(connection, io, flaw)).as_mut())
            .await;
    }
}
