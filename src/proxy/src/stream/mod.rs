//! Passes on whole connections, for TCP and TLS routes. [`datagram`] does the same for the flows of UDP routes.
//!
//! ```text
//! route -> backend by weight -> policies -> limits -> connect (with retries) -> copy
//! ```
//!
//! A connection drops the table once it has a backend, so it survives all changes of routes. If one side
//! resets it, the other is reset too, so that a cut transfer does not look complete.
//! STARTTLS and routing by ALPN are deliberately unsupported.

mod connect;
pub(crate) mod datagram;
mod record;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use raftgate_model::Name;
use raftgate_model::spec::StreamMode;
use raftgate_table::OpenListener;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use self::record::{Ending, StreamRecord};
use crate::connection::Arrival;
use crate::connection::copy::End;
use crate::connection::revocation::Cause;
use crate::listener::Listener;
use crate::listener::proxy_protocol::Ends;
use crate::tls::SecuredClient;
use crate::worker::Worker;

/// Probes keep NAT devices from dropping an idle connection, and detect a peer that is gone.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(15));

/// The interval at which a connection checks its endpoint, if its service has `closeWhenDown`.
const DOWN_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A client's connection, with or without TLS.
pub(crate) trait ClientEnd: End {
    fn socket(&self) -> &TcpStream;
}

impl ClientEnd for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl ClientEnd for tokio_rustls::server::TlsStream<TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// The facts about a connection that decide where it goes.
#[derive(Debug)]
pub(crate) struct Client<'a> {
    pub(crate) listener: &'a OpenListener,
    mode: StreamMode,
    /// The client's address, and the address to which it connected.
    ends: (SocketAddr, SocketAddr),
    /// The server name in lower case, or an empty string.
    pub(crate) host: String,
    /// The bytes that were read already.
    pub(crate) early: Vec<u8>,
    /// The verified certificate, whose revocation ends the connection.
    pub(crate) certificate: Option<Box<SecuredClient>>,
}

impl<'a> Client<'a> {
    /// Describes a connection to a TCP or TLS listener. Returns `None` if it is already gone.
    pub(crate) fn new(
        listener: &'a OpenListener,
        socket: &TcpStream,
        ends: Ends,
    ) -> Option<Client<'a>> {
        SockRef::from(socket).set_tcp_keepalive(&KEEPALIVE).ok()?;
        let server = ends.server.or_else(|| socket.local_addr().ok())?;
        Some(Client {
            listener,
            mode: listener.role.stream?,
            ends: (ends.client, server),
            host: String::new(),
            early: Vec::new(),
            certificate: None,
        })
    }

    fn address(&self) -> std::net::IpAddr {
        self.ends.0.ip().to_canonical()
    }
}

/// Serves a connection to a TCP listener.
pub(crate) async fn serve_tcp(
    worker: Rc<Worker>,
    listener: Rc<Listener>,
    mut socket: TcpStream,
    ends: Ends,
) {
    if let Some(client) = listener
        .roles
        .first()
        .and_then(|it| Client::new(it, &socket, ends))
    {
        serve(&worker, &listener, &mut socket, client).await;
    }
}

/// Connects `io` to a backend of the client's route, until both have closed.
pub(crate) async fn serve(
    worker: &Rc<Worker>,
    listener: &Rc<Listener>,
    io: &mut dyn ClientEnd,
    mut client: Client<'_>,
) {
    let options = listener.options_of(client.listener);
    let Some(arrival) = Arrival::of_stream(
        worker,
        listener,
        options,
        client.address(),
        client.certificate.take(),
    ) else {
        return;
    };
    let mut record = StreamRecord::begin(worker, &client);
    let passing = async {
        // Boxed, so that an open connection does not keep the memory of this step.
        let connected = Box::pin(connect::connect(arrival.connection(), client, &mut record)).await;
        record.note_start(connected.as_ref().err());
        let mut backend = match connected {
            Ok(backend) => backend,
            Err(ending) => {
                // A TLS client would otherwise report a truncation.
                let _ = io.shutdown().await;
                return ending;
            }
        };
        // This fails for a Unix socket, which needs no probes.
        let _ = SockRef::from(backend.stream.socket()).set_tcp_keepalive(&KEEPALIVE);
        let watched = backend.watched.take();
        let mut progress = |up, down| record.add_bytes(up, down);
        let ending = tokio::select! {
            biased;
            copied = arrival.copy(io, &mut backend.stream, &mut progress) => match copied {
                Some(Ok(())) => Ending::Closed,
                // Many TLS clients close without an alert.
                Some(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Ending::Closed,
                Some(Err(error)) => Ending::Broken(error),
                None => Ending::Idle,
            },
            () = until_down(worker, watched) => Ending::EndpointDown,
        };
        if needs_reset(&ending) {
            for socket in [io.socket(), backend.stream.socket()] {
                // This fails only for a socket that is gone.
                let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO));
            }
        }
        ending
    };
    let ending = arrival.in_time(pin!(passing)).await;
    let is_blocked = arrival.connection().must_end() == Some(Cause::Blocked);
    record.ending = if is_blocked {
        Ending::Blocked
    } else {
        ending.unwrap_or(Ending::Drained)
    };
}

/// Returns true if a connection was cut. A peer that has closed in order and then refuses further bytes
/// causes no reset, which could discard the end of what it has sent.
fn needs_reset(ending: &Ending) -> bool {
    match ending {
        Ending::Broken(error) => !matches!(
            error.kind(),
            ErrorKind::BrokenPipe | ErrorKind::NotConnected
        ),
        other => matches!(other, Ending::EndpointDown),
    }
}

/// Returns when the endpoint with this hash no longer gets the service's connections.
async fn until_down(worker: &Worker, watched: Option<(Name, u64)>) {
    let Some((name, endpoint)) = watched else {
        return std::future::pending().await;
    };
    let is_down = || {
        let table = worker.live.load();
        let Some(service) = table.service(&name) else {
            return true;
        };
        let certificate = table.client_certificate(service).ok().flatten();
        service.spec.closes_when_down
            && worker
                .upstreams
                .pinned(service, certificate, endpoint)
                .is_none()
    };
    while !is_down() {
        // Boxed, so that other connections do not keep the memory of a timer.
        Box::pin(tokio::time::sleep(DOWN_CHECK_INTERVAL)).await;
    }
}
