//! Listeners: their settings ([`options`]), their sockets ([`mod@bind`]), and the accept loop.

mod bind;
pub(super) mod connection_count;
pub(super) mod offer;
mod options;
pub(super) mod per_address_limit;
pub(super) mod proxy_protocol;
pub(super) mod slot;

use std::cell::Cell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::descriptors;
use raftgate_base::time;
use raftgate_model::hostname;
use raftgate_model::spec::ListenerRole;
use raftgate_table::{Live, OpenListener};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub use self::bind::{BindError, BoundListener, bind, bind_ipv6_only, bind_udp, inherit};
use self::connection_count::{ConnectionCounts, CountedConnection};
use self::offer::Offer;
pub use self::options::ListenerOptions;

use self::per_address_limit::{PerAddressLimit, Permit};
use self::proxy_protocol::Ends;
use self::slot::ListenerSlot;
use super::worker::Worker;
use super::{connection, stream, tls};
use crate::tls::Tls;

/// The pause after a failed accept. Such a failure usually means that file descriptors have run
/// out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of unsent bytes that the kernel buffers for a client. With the full 4 MiB
/// kernel buffer, a client that reads 100 kB per second would block writes for ten seconds at a
/// time and appear to have stalled.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// One worker's listener and sockets for an address.
pub(super) type Accepting = (Listener, Sockets);

/// The sockets of one port.
#[derive(Debug)]
pub(super) enum Sockets {
    Tcp(Vec<std::net::TcpListener>),
    Udp(Vec<std::net::UdpSocket>),
}

/// One worker's view of a listener, including the listeners that share its address.
#[derive(Debug)]
pub(super) struct Listener {
    /// The options that apply to whole connections.
    pub(super) options: ListenerOptions,
    sharing: Vec<ListenerOptions>,
    /// The roles of all these listeners, or none if all have the default one.
    pub(super) roles: Arc<[OpenListener]>,
    /// Whether one of them is a TCP or TLS listener.
    pub(super) has_streams: bool,
    /// Whether the HTTP listeners have HTTP/3. They all agree on that.
    pub(super) has_http3: bool,
    pub(super) offer: Arc<Offer>,
    /// The times at which listeners were removed from an address that stays open.
    removed: Arc<Mutex<HashMap<String, Instant>>>,
    pub(super) address: SocketAddr,
    addresses: PerAddressLimit,
    pub(super) loads: ConnectionCounts,
    worker: usize,
    /// Whether new options have replaced this listener. Its connections then close after their next
    /// response, so that clients reconnect with the new options.
    is_replaced: Cell<bool>,
    /// The time at which the address was closed, shared by all successive listeners on that
    /// address. Connections then close after their next response, or after `drain_timeout` at the
    /// latest.
    drained: Arc<OnceLock<Instant>>,
}

impl Listener {
    fn new(bound: &BoundListener, worker: usize, live: &Arc<Live>) -> Listener {
        let options = bound.options.with_certificates_of(live);
        let sharing = bound
            .sharing
            .iter()
            .map(|options| options.with_certificates_of(live))
            .collect();
        let address = bound.address;
        let addresses = bound.addresses.clone();
        let loads = bound.loads.clone();
        let (is_replaced, drained, removed) = Default::default();
        Listener {
            options,
            sharing,
            roles: unless_default(&bound.roles),
            has_streams: has_streams(&bound.roles),
            has_http3: bound.roles.iter().any(|it| it.role.http3),
            offer: Arc::clone(&bound.offer),
            removed,
            address,
            addresses,
            loads,
            worker,
            is_replaced,
            drained,
        }
    }

    /// Returns a replacement listener that has new options but keeps the address and the connection
    /// counts.
    pub(super) fn replaced_by(
        &self,
        options: ListenerOptions,
        sharing: Vec<ListenerOptions>,
        roles: &Arc<[OpenListener]>,
    ) -> Listener {
        self.is_replaced.set(true);
        let mut removed = self.removed.lock();
        removed.retain(|_, since| {
            time::since(*since) < self.options.drain_timeout + Duration::from_secs(10)
        });
        removed.extend(self.all().map(|it| (it.name.clone(), time::now())));
        for kept in std::iter::once(&options).chain(&sharing) {
            removed.remove(&kept.name);
        }
        let address = self.address;
        let addresses = self.addresses.clone();
        let loads = self.loads.clone();
        let worker = self.worker;
        let is_replaced = Cell::new(false);
        let drained = Arc::clone(&self.drained);
        Listener {
            options,
            sharing,
            roles: unless_default(roles),
            has_streams: has_streams(roles),
            has_http3: roles.iter().any(|it| it.role.http3),
            offer: Arc::clone(&self.offer),
            removed: Arc::clone(&self.removed),
            address,
            addresses,
            loads,
            worker,
            is_replaced,
            drained,
        }
    }

    /// Returns true if only trusted proxies decide on sampling. All HTTP listeners here agree on that.
    pub(super) fn ignores_sampling(&self) -> bool {
        self.roles
            .iter()
            .any(|listener| listener.role.ignores_sampling)
    }

    /// Returns the time at which the address or the listener `name` began to drain, if it has.
    pub(super) fn drained_since(&self, name: Option<&str>) -> Option<Instant> {
        let removed = || self.removed.lock().get(name?).copied();
        self.drained.get().copied().or_else(removed)
    }

    /// Returns the TLS settings of the listener `name`, or else those of the first one.
    pub(super) fn tls_of(&self, name: Option<&str>) -> Option<&Tls> {
        self.all()
            .find(|options| Some(options.name.as_str()) == name)
            .unwrap_or(&self.options)
            .tls
            .as_ref()
    }

    fn all(&self) -> impl Iterator<Item = &ListenerOptions> {
        std::iter::once(&self.options).chain(&self.sharing)
    }

    /// Returns the HTTP listeners.
    pub(super) fn of_http(&self) -> impl Iterator<Item = &ListenerOptions> {
        self.all()
            .filter(|it| self.role_of(it).is_none_or(|own| own.role.stream.is_none()))
    }

    /// Counts a connection that cannot wait or move to another worker. The error is the metric label of
    /// the limit that it exceeds.
    pub(super) fn admit(
        &self,
        address: IpAddr,
    ) -> Result<(CountedConnection, Option<Permit>), &'static str> {
        let load = self
            .loads
            .add_below(self.worker, self.options.connections_max);
        let limit = self.options.connections_per_address_max;
        let permit = limit.map(|most| self.addresses.admit(address, most).ok_or("per_address"));
        Ok((load.ok_or("connections_max")?, permit.transpose()?))
    }

    /// Returns the role of one of the listeners, unless all have the default one.
    pub(super) fn role_of(&self, options: &ListenerOptions) -> Option<&OpenListener> {
        self.roles.iter().find(|it| it.name() == options.name)
    }

    pub(super) fn options_of(&self, role: &OpenListener) -> &ListenerOptions {
        self.all()
            .find(|it| it.name == role.name())
            .unwrap_or(&self.options)
    }

    /// Returns true if connections should close after their next response.
    pub(super) fn is_ending(&self) -> bool {
        self.is_replaced.get() || self.drained.get().is_some()
    }

    /// Returns the HTTP listener with the most specific hostname that matches `host`, if any. An empty
    /// host (a client without SNI) matches the listener without a hostname.
    pub(super) fn of_host(&self, host: &str) -> Option<&ListenerOptions> {
        if self.has_streams {
            return self.of_host_among_streams(host);
        }
        hostname::taking(self.all(), |options| options.hostname.as_deref(), host)
    }

    #[cold]
    fn of_host_among_streams(&self, host: &str) -> Option<&ListenerOptions> {
        let http = self.roles.iter().filter(|it| it.role.stream.is_none());
        hostname::taking(http, |it| it.hostname.as_deref(), host).map(|it| self.options_of(it))
    }

    /// Returns true if the listener has reached its connection limit.
    pub(super) fn is_full(&self) -> bool {
        self.loads.are_at(self.options.connections_max)
    }

    /// Counts a new connection against this worker or a less loaded one. Returns `None` if the
    /// limit has been reached.
    ///
    /// Balancing is needed because the kernel distributes small numbers of connections unevenly,
    /// and a single HTTP/2 connection may carry as much load as many other connections.
    pub(super) fn add(&self) -> Option<CountedConnection> {
        let worker = self
            .loads
            .less_loaded_than(self.worker)
            .unwrap_or(self.worker);
        self.loads.add_below(worker, self.options.connections_max)
    }
}

fn unless_default(roles: &Arc<[OpenListener]>) -> Arc<[OpenListener]> {
    match roles.iter().all(|it| it.role == ListenerRole::default()) {
        true => Arc::default(),
        false => Arc::clone(roles),
    }
}

fn has_streams(roles: &[OpenListener]) -> bool {
    roles.iter().any(|it| it.role.stream.is_some())
}

/// A connection that one worker accepted and hands over to another.
#[derive(Debug)]
pub(super) struct HandedOver {
    pub(super) place: SocketAddr,
    stream: std::net::TcpStream,
    peer: SocketAddr,
    load: CountedConnection,
}

/// Accepts connections until a drain starts or the address is closed. Then accepts any connections
/// that are already waiting, and closes the socket.
pub(super) async fn accept_all(
    worker: Rc<Worker>,
    slot: Rc<ListenerSlot>,
    mut draining: watch::Receiver<bool>,
) {
    let delayed = &worker.metrics.connections_held_back;
    let mut accepted = None;
    loop {
        let room = async {
            if accepted.is_none() {
                accepted = Some(slot.accept().await?);
            }
            io::Result::Ok(slot.room(delayed).await)
        };
        let room = tokio::select! {
            biased;
            // A dropped sender means that the proxy handle is gone. Treat that as a drain.
            _ = draining.wait_for(|draining| *draining) => {
                worker.connections.begin_drain();
                break;
            }
            () = slot.is_to_close() => break,
            room = room => room,
        };
        match room {
            Ok(load) => {
                if let Some((stream, peer)) = accepted.take() {
                    begin_where_counted(&worker, &slot.listener(), stream, peer, load);
                }
            }
            Err(error) => {
                tracing::warn!(listener = slot.listener().options.name, %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    let listener = slot.listener();
    listener.drained.get_or_init(time::now);
    // Use the system call directly, because tokio may report that no connection is waiting if it
    // has not polled the socket yet.
    let waiting = slot
        .take_sockets()
        .into_iter()
        .flat_map(TcpListener::into_std)
        .flat_map(|socket| {
            std::iter::from_fn(move || {
                let (stream, peer) = socket.accept().ok()?;
                stream.set_nonblocking(true).ok()?;
                Some((TcpStream::from_std(stream).ok()?, peer))
            })
        });
    for (stream, peer) in accepted.into_iter().chain(waiting) {
        let load = listener.loads.add(listener.worker);
        begin(&worker, &listener, stream, peer, load);
    }
    slot.note_closed();
}

/// Serves a new connection on this worker, or hands it over to the worker that it is counted
/// against.
fn begin_where_counted(
    worker: &Rc<Worker>,
    listener: &Rc<Listener>,
    stream: TcpStream,
    peer: SocketAddr,
    load: CountedConnection,
) {
    let other = load.worker();
    // A reserved descriptor must not wait in another worker's queue.
    if other == listener.worker || descriptors::is_kept_from_clients(&stream) {
        return begin(worker, listener, stream, peer, load);
    }
    let Ok(stream) = stream.into_std() else {
        return;
    };
    if let Err(HandedOver { stream, load, .. }) = worker.pass_on(
        other,
        HandedOver {
            place: listener.address,
            stream,
            peer,
            load,
        },
    ) {
        take_over(
            worker,
            listener,
            HandedOver {
                place: listener.address,
                stream,
                peer,
                load,
            },
        );
    }
}

/// Serves a connection that another worker accepted.
pub(super) fn take_over(worker: &Rc<Worker>, listener: &Rc<Listener>, handed: HandedOver) {
    match TcpStream::from_std(handed.stream) {
        Ok(stream) => begin(worker, listener, stream, handed.peer, handed.load),
        Err(error) => {
            tracing::warn!(listener = listener.options.name, %error,
                "cannot take over a connection from another worker")
        }
    }
}

fn begin(
    worker: &Rc<Worker>,
    listener: &Rc<Listener>,
    mut stream: TcpStream,
    peer: SocketAddr,
    load: CountedConnection,
) {
    // If file descriptors are scarce, close an idle backend connection to make room.
    if descriptors::is_kept_from_clients(&stream) {
        let moved = descriptors::move_down(&stream, descriptors::is_kept_from_clients, || {
            worker.upstreams.close_idle()
        });
        let Ok(moved) = moved.and_then(|moved| TcpStream::from_std(moved.into())) else {
            return worker
                .metrics
                .connections_refused
                .with_label_values(&["open_files"])
                .inc();
        };
        stream = moved;
    }
    if let Err(error) = stream
        .set_nodelay(true)
        .and_then(|()| SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX))
    {
        return tracing::debug!(%error, "connection already gone");
    }
    let ends = Ends {
        client: peer,
        server: None,
    };
    let serving = serve(Rc::clone(worker), Rc::clone(listener), stream, ends, load);
    tokio::task::spawn_local(serving);
}

/// Serves one connection, after reading the PROXY header and checking the per-address limit.
async fn serve(
    worker: Rc<Worker>,
    listener: Rc<Listener>,
    mut stream: TcpStream,
    mut ends: Ends,
    _load: CountedConnection,
) {
    if listener.options.proxy_protocol {
        if !listener.options.accepts_proxy_header_from(ends.client_ip()) {
            return proxy_protocol::refuse_sender(&worker, &listener.options, ends.client_ip());
        }
        let reading = proxy_protocol::read_ends(&mut stream, ends);
        ends = match tokio::time::timeout(listener.options.header_read_timeout, reading).await {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => {
                worker.note_connection(&listener, "", false);
                worker
                    .metrics
                    .connections_refused
                    .with_label_values(&["proxy_protocol"])
                    .inc();
                return tracing::debug!(listener = listener.options.name, peer = %ends.client, error =
                    &error as &dyn std::error::Error, "connection closed");
            }
            Err(_) => {
                return worker
                    .metrics
                    .connections_refused
                    .with_label_values(&["proxy_protocol"])
                    .inc();
            }
        };
    }
    let address = ends.client_ip();
    let admission = match listener.options.connections_per_address_max {
        None => None,
        Some(most) => match listener.addresses.admit(address, most) {
            None => {
                return worker
                    .metrics
                    .connections_refused
                    .with_label_values(&["per_address"])
                    .inc();
            }
            admitted => admitted,
        },
    };
    match listener.options.tls {
        None if listener.has_streams => {
            Box::pin(stream::serve_tcp(worker, listener, stream, ends)).await
        }
        None => connection::serve(worker, listener, stream, address, None).await,
        // Boxed so that cleartext connections do not pay for the size of the TLS future.
        Some(_) => Box::pin(tls::serve(worker, listener, stream, ends)).await,
    }
    drop(admission);
}
