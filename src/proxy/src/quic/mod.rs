//! Accepts QUIC connections for HTTP/3, on the UDP port that has the number of a listener's TCP port.
//!
//! | module | purpose |
//! |---|---|
//! | `ports` | binds and releases the sockets, and reports their problems |
//! | `socket` | passes a datagram to the worker that has its connection |
//! | `settings` | the limits and the TLS settings for quinn |
//! | `keys` | the key for stateless resets |
//! | this one | each worker's endpoint: the limits on handshakes and connections |
//!
//! A change of a listener never binds the port again. New connections get the new settings, and older
//! ones get GOAWAY from the worker's tick.

mod keys;
pub(crate) mod ports;
mod settings;
mod socket;

use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

#[cfg(not(test))]
use quinn::TokioRuntime as Runtime;
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connecting, ConnectionError, Endpoint, Incoming, ServerConfig};
use rustls::AlertDescription as Alert;
use rustls::pki_types::CertificateDer;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::ports::{Binding, Part};
use self::socket::RoutingSocket;
use crate::connection::http3::frames::Code;
use crate::connection::{Arrival, Protocol, http3};
use crate::listener::Listener;
use crate::listener::connection_count::CountedConnection;
use crate::listener::per_address_limit::Permit;
use crate::listener::slot::ListenerSlot;
#[cfg(test)]
use crate::tests::RealTime as Runtime;
use crate::tls::{Secured, SecuredClient};
use crate::worker::failures::Handshake;
use crate::worker::{TICK, Worker};

/// The maximum number of a worker's unfinished handshakes, if there is enough memory. Further clients are refused,
/// and use TCP. From half as many, clients must first prove their address.
const HANDSHAKES_MAX: usize = 512;
const HANDSHAKES_MIN: usize = 16;
/// The memory that a node needs for each of them. They then use about a sixteenth of it.
const MEMORY_PER_HANDSHAKE: u64 = 2 * 1024 * 1024;

/// One worker's side of a UDP port.
struct Acceptor {
    worker: Rc<Worker>,
    slot: Rc<ListenerSlot>,
    binding: Arc<Binding>,
    endpoint: Endpoint,
    /// The latest listener that has had a client, with its settings.
    current: (Rc<Listener>, Arc<ServerConfig>),
    /// A value that each established connection has a reference to.
    established: Rc<()>,
}

/// The guards that count a connection against the listener's limits.
type ConnectionPermits = (CountedConnection, Option<Permit>);

/// Serves a socket until the port is released, or until a drain has ended its connections.
pub(crate) async fn accept_all(worker: Rc<Worker>, slot: Rc<ListenerSlot>, part: Part) {
    let binding = Arc::clone(&part.binding);
    let mut acceptor = match Acceptor::new(worker, slot, part) {
        Ok(acceptor) => acceptor,
        Err(error) => return binding.fail(&error),
    };
    let mut connections = JoinSet::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            incoming = acceptor.endpoint.accept() => match incoming {
                Some(incoming) => acceptor.admit(incoming, &mut connections),
                None => return binding.fail(&io::Error::other("the socket has failed")),
            },
            Some(_) = connections.join_next() => {}
            _ = ticks.tick() => {
                if binding.release_if_unused() || acceptor.worker.connections.is_draining() && connections.is_empty() {
                    break;
                }
            }
        }
    }
    acceptor.endpoint.close(Code::NoError.into(), b"");
    // The clients learn of the end only if the endpoint still runs for a moment.
    let _ = timeout(TICK, acceptor.endpoint.wait_idle()).await;
}

impl Acceptor {
    fn new(worker: Rc<Worker>, slot: Rc<ListenerSlot>, part: Part) -> io::Result<Acceptor> {
        let (binding, listener) = (Arc::clone(&part.binding), slot.listener());
        let server = settings::server(&listener, None)?;
        let endpoint = Endpoint::new_with_abstract_socket(
            settings::endpoint(&part),
            Some(server.clone()),
            Arc::new(RoutingSocket::new(part)?),
            Arc::new(Runtime),
        )?;
        Ok(Acceptor {
            worker,
            slot,
            binding,
            endpoint,
            current: (listener, Arc::new(server)),
            established: Rc::default(),
        })
    }

    /// Returns the current listener and its settings, unless it accepts no further connection.
    fn settings(&mut self) -> Option<(Rc<Listener>, Arc<ServerConfig>)> {
        while let Some(successor) = self.slot.successor.get() {
            self.slot = Rc::clone(successor);
        }
        let listener = self.slot.listener();
        if !listener.has_http3 || listener.is_ending() || self.worker.connections.is_draining() {
            return None;
        }
        if !Rc::ptr_eq(&listener, &self.current.0) {
            let server = settings::server(&listener, Some(&self.current.1)).ok()?;
            self.current = (listener, Arc::new(server));
        }
        Some(self.current.clone())
    }

    /// Starts a handshake, asks the client to prove its address, or refuses it.
    fn admit(&mut self, incoming: Incoming, connections: &mut JoinSet<()>) {
        let Some((listener, server)) = self.settings() else {
            return incoming.refuse();
        };
        // A failed handshake counts until quinn has freed it.
        let established = Rc::strong_count(&self.established) - 1;
        let unfinished = self.endpoint.open_connections().saturating_sub(established);
        let is_proven = incoming.remote_address_validated();
        let affordable = self.worker.memory_watch.bytes_per_worker() / MEMORY_PER_HANDSHAKE;
        let handshakes_max = (affordable as usize).clamp(HANDSHAKES_MIN, HANDSHAKES_MAX);
        if !is_proven && unfinished >= handshakes_max / 2 {
            // This fails only for a client that has already proven its address.
            return drop(incoming.retry());
        }
        if unfinished >= handshakes_max {
            count_refusal(&self.worker, "handshakes");
            return incoming.refuse();
        }
        if listener.is_full() {
            count_refusal(&self.worker, "connections_max");
            return incoming.refuse();
        }
        let address = incoming.remote_address().ip().to_canonical();
        match incoming.accept_with(server) {
            Err(error) => {
                let failed = Handshake {
                    listener: &listener,
                    protocol: "QUIC",
                    client: address,
                    host: "",
                };
                self.worker
                    .note_failed_handshake(failed, reason_of(&error), &error);
            }
            Ok(connecting) => {
                let (worker, usage) = (Rc::clone(&self.worker), self.binding.usage());
                let established = Rc::downgrade(&self.established);
                connections.spawn_local(async move {
                    let _usage = usage;
                    if let Some((quic, secured, _admission)) =
                        establish(&worker, &listener, connecting, address).await
                    {
                        let _established = established.upgrade();
                        Box::pin(http3::serve(&worker, &listener, quic, address, secured)).await;
                    }
                });
            }
        }
    }
}

/// Completes a handshake, and applies the listener's limits.
///
/// The limits count a connection only after its handshake, because a forged address could otherwise
/// use up those of another client.
async fn establish(
    worker: &Rc<Worker>,
    listener: &Rc<Listener>,
    connecting: Connecting,
    address: IpAddr,
) -> Option<(quinn::Connection, Secured, ConnectionPermits)> {
    let failed = Handshake {
        listener,
        protocol: "QUIC",
        client: address,
        host: "",
    };
    let arrival = Arrival::new(worker, listener, address)?;
    let handshake = arrival.in_time(connecting).await;
    let quic = handshake
        .unwrap_or(Err(ConnectionError::TimedOut))
        .inspect_err(|error| worker.note_failed_handshake(failed, reason_of(error), error))
        .ok()?;
    listener.offer.note_handshake();
    let is_trusted = |own: &Secured| {
        arrival
            .connection()
            .trusts(own.listener.as_deref(), own.client.as_deref())
    };
    let secured = secured(listener, &quic).filter(is_trusted);
    drop(arrival);
    let Some(secured) = secured else {
        worker.note_failed_handshake(
            failed,
            "client_certificate",
            &"the client's certificate is not valid",
        );
        quic.close(
            Code::RequestRejected.into(),
            b"the certificate is not valid",
        );
        return None;
    };
    worker
        .metrics
        .tls_handshakes
        .with_label_values(&["quic"])
        .inc();
    match listener.admit(address) {
        Ok(admission) => Some((quic, secured, admission)),
        Err(reason) => {
            count_refusal(worker, reason);
            quic.close(Code::ExcessiveLoad.into(), b"too many connections");
            None
        }
    }
}

/// Returns the result of a handshake, or `None` if the client's certificate is no longer accepted.
fn secured(listener: &Listener, quic: &quinn::Connection) -> Option<Secured> {
    let handshake = quic.handshake_data()?.downcast::<HandshakeData>().ok()?;
    let host = handshake
        .server_name
        .unwrap_or_default()
        .to_ascii_lowercase();
    let chain = quic
        .peer_identity()
        .and_then(|it| it.downcast::<Vec<CertificateDer<'static>>>().ok());
    let chain = chain.as_deref().map(Vec::as_slice);
    // quinn does not say whether the session was resumed, in which case the certificate may have expired.
    let tls = listener.options.tls.as_ref()?;
    let is_verified = tls.verify_again(chain).is_ok();

    (is_verified || tls.role().admits_unverified).then(|| Secured {
        server_name: Box::default(),
        protocol: Protocol::Http3,
        listener: listener.of_host(&host).map(|it| it.name.clone()),
        client: chain.filter(|_| is_verified).and_then(SecuredClient::of),
    })
}

fn count_refusal(worker: &Worker, reason: &str) {
    let refused = &worker.metrics.connections_refused;
    refused.with_label_values(&[reason]).inc();
}

/// Returns the metric's label for a failed handshake.
fn reason_of(error: &ConnectionError) -> &'static str {
    match error {
        ConnectionError::TimedOut => "timeout",
        ConnectionError::ConnectionClosed(_) => "alert",
        // The codes from 0x100 on are the alerts of TLS (RFC 9001 §4.8).
        ConnectionError::TransportError(error) => match u64::from(error.code).checked_sub(0x100) {
            None => "malformed",
            Some(alert) => match Alert::from(alert as u8) {
                Alert::AccessDenied => "no_certificate",
                Alert::NoApplicationProtocol | Alert::HandshakeFailure => "incompatible",
                Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnknownCA => "client_certificate",
                _ => "other",
            },
        },
        _ => "closed",
    }
}
