//! A connection that does not speak HTTP yet, because its TLS handshake is in progress, or that
//! never will, because it belongs to a TCP or TLS route.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::super::framing::FramingError;
use super::super::listener::{Listener, ListenerOptions};
use super::super::tls::{Secured, SecuredClient};
use super::super::worker::Worker;
use super::copy::{End, Progress};
use super::{Downstream, Peer, Phase, Protocol, Registration, lingering_close};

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
        let connection = Rc::new(Downstream::new(
            Peer::new(worker, listener, address, None)?,
            Protocol::Http1,
            None,
        ));
        connection.enter(Phase::Head);
        Some(Arrival(Registration::new(&connection)))
    }

    /// Registers a connection that the listener `options` passes on as a whole.
    pub(crate) fn of_stream(
        worker: &Rc<Worker>,
        listener: &Rc<Listener>,
        options: &ListenerOptions,
        address: IpAddr,
        client: Option<Box<SecuredClient>>,
    ) -> Option<Arrival> {
        if worker.connections.is_outdated.get() {
            return None;
        }
        // This names the listener, so that the connection drains when that is removed.
        let secured = Secured {
            server_name: Box::default(),
            protocol: Protocol::Http1,
            listener: Some(options.name.clone()),
            client,
        };
        let peer = Peer::new(worker, listener, address, Some(secured))?;
        let mut connection = Downstream::new(peer, Protocol::Http1, None);
        connection.min_rate = None;
        connection.enter(Phase::Exchange);
        connection.set_idle_timeout(options.stream_idle_timeout);
        Some(Arrival(Registration::new(&Rc::new(connection))))
    }

    pub(crate) fn connection(&self) -> &Rc<Downstream> {
        &self.0.connection
    }

    /// Copies bytes until both sides have closed. Returns `None` if they were idle for too long.
    pub(crate) async fn copy(
        &self,
        client: &mut dyn End,
        backend: &mut dyn End,
        progress: Progress<'_>,
    ) -> Option<std::io::Result<()>> {
        self.0.connection.copy(client, backend, progress).await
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
