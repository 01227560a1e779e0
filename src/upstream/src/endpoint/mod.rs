//! One endpoint of a service, and its connections.
//!
//! | module | purpose |
//! |---|---|
//! | `connect` | opens connections, over TCP or TLS |
//! | `socket` | connects to a Unix socket |
//! | `stream` | opens the connections of TCP and TLS routes |
//! | `datagrams` | opens the sockets of UDP flows |
//! | `counted_stream` | counts a connection as long as it is open |
//! | `connection` | sends a request over an idle, new or shared connection |
//! | `idle` | limits the idle HTTP/1.1 connections of a worker, and lists its endpoints for drains |
//! | `lingering` | keeps the places of a request whose client has left |
//! | `logins` | keeps a connection that is logged in for its client |
//! | `pending_connections`, `wait_queue` | which request gets which connection |
//! | `pool` | keeps and closes an endpoint's idle connections |
//! | `response_body` | returns the connection when both bodies are complete |

pub(super) mod connect;
pub(super) mod connection;
pub(super) mod counted_stream;
mod datagrams;
pub(super) mod idle;
pub(super) mod lingering;
pub(super) mod logins;
pub(super) mod pending_connections;
mod pool;
pub(super) mod response_body;
pub(super) mod socket;
pub(super) mod stream;
pub(super) mod wait_queue;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::{Protocol, ProxyVersion};
use raftgate_observe::Counter;
use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_local;
use tokio::time::timeout;

use self::connection::{Channel, Connection};
use self::counted_stream::Counted;
use self::idle::IdleBudget;
use self::pending_connections::{Opening, Spare};
use self::pool::IdleConnections;
use self::wait_queue::WaitQueue;
use super::addresses::{EndpointId, ResolvedEndpoint, Target};
use super::balance::{PeakLatency, stable_hash};
use super::body::RequestBody;
use super::census::Place;
use super::error::{ExchangeError, SendError, SendFailure};
use super::http1::Http1;
use super::http2::{self, Http2Pool};
use super::monitor::health::{EndpointHealth, Exclusion};
use super::overload::ServiceLoad;
use super::tls::{Secured, TlsClient, TlsProblem};

/// The maximum time that a connection stays idle.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);

/// Selects the pooled connections that a request may use. An endpoint may close an idle connection
/// just as a request is sent on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// Any pooled connection.
    Any,
    /// Only HTTP/2 connections, which announce their shutdown and report unprocessed requests.
    Shared,
    /// Only a new connection.
    No,
}

/// Counts the connections to a service's endpoints.
#[derive(Debug, Clone)]
pub(super) struct Connects {
    /// The service to which the counters belong.
    pub(super) service: Name,
    pub(super) opened: Counter,
    pub(super) failed: Counter,
}

/// One address of a service, as one worker sees it.
#[derive(Debug)]
pub struct Endpoint {
    id: EndpointId,
    /// The name of the endpoint in errors and logs.
    pub(super) label: Box<str>,
    place: Rc<Place>,
    /// The [`stable_hash`] of the label.
    hash: u64,
    latency: Cell<Option<PeakLatency>>,
    pub(super) target: Target,
    health: Arc<EndpointHealth>,
    /// Present if the service limits its connections.
    load: Option<Arc<ServiceLoad>>,
    is_probed: Cell<bool>,
    /// The PROXY header that health checks send.
    announces: Cell<Option<ProxyVersion>>,
    protocol: Protocol,
    pub(super) tls: Option<Secured>,
    idle: IdleConnections,
    /// The idle connections that only one client may use.
    bound: IdleConnections,
    /// The HTTP/2 pools that only one client may use.
    bound_pools: RefCell<Vec<Weak<Http2Pool>>>,
    /// The idle time that is safely below the backend's own timeout, and the time until which that applies.
    idle_limit: Cell<Option<(Duration, Instant)>>,
    waiting: Rc<WaitQueue<Box<Http1>>>,
    spare: Spare,
    shared: Rc<Http2Pool>,
    /// A value that has one further reference for each connection.
    sockets: Rc<()>,
    /// The signal with which a drain cancels probes.
    drained: Notify,
    is_retired: Cell<bool>,
    /// The address of the endpoint's name whose UDP port was last found closed.
    closed_address: Cell<Option<std::net::IpAddr>>,
    /// The last time that the endpoint sent bytes beyond the end of a response.
    distrusted_since: Cell<Option<Instant>>,
    pub(super) budget: Rc<IdleBudget>,
    connects: Connects,
}

impl Endpoint {
    pub(super) fn new(
        resolved: &ResolvedEndpoint,
        protocol: Protocol,
        client: Option<&Arc<TlsClient>>,
        budget: &Rc<IdleBudget>,
        connects: &Connects,
        health: Arc<EndpointHealth>,
        load: Option<Arc<ServiceLoad>>,
    ) -> Rc<Endpoint> {
        let ResolvedEndpoint { id, target, .. } = resolved;
        let label = id.to_string();
        let endpoint = Rc::new(Endpoint {
            hash: stable_hash(label.as_bytes()),
            latency: Cell::new(None),
            label: label.into(),
            place: Rc::new(Place {
                service: connects.service.to_string(),
                address: id.address.to_string(),
            }),
            target: target.clone(),
            health,
            load,
            is_probed: Cell::new(false),
            announces: Cell::new(None),
            protocol,
            tls: client.map(|client| Secured::new(client, &id.address)),
            id: id.clone(),
            idle: RefCell::default(),
            bound: RefCell::default(),
            bound_pools: RefCell::default(),
            idle_limit: Cell::new(None),
            waiting: Rc::default(),
            spare: Spare::default(),
            shared: Rc::default(),
            sockets: Rc::default(),
            drained: Notify::new(),
            is_retired: Cell::new(false),
            closed_address: Cell::new(None),
            distrusted_since: Cell::new(None),
            budget: Rc::clone(budget),
            connects: connects.clone(),
        });
        budget.register(&endpoint);
        endpoint
    }

    /// Returns the service and the address for a record, which must not keep a removed endpoint's connections.
    #[inline]
    pub fn place(&self) -> &Rc<Place> {
        &self.place
    }

    /// Returns `host:port` as written in the service's spec.
    pub fn address(&self) -> &str {
        &self.id.address
    }

    /// Returns the `Host` that names the endpoint itself, without a default port.
    pub fn authority(&self) -> &str {
        let address = self.address();
        let default_port = if self.is_secured() { ":443" } else { ":80" };
        match self.target {
            Target::Socket(_) => "localhost",
            _ => address.strip_suffix(default_port).unwrap_or(address),
        }
    }

    /// Returns a number that identifies the endpoint on all nodes.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns this worker's recent time to the response headers, in seconds.
    pub(super) fn latency(&self, now: Instant) -> Option<f64> {
        self.latency.get().map(|latency| latency.seconds(now))
    }

    pub(super) fn note_latency(&self, latency: Duration, now: Instant) {
        self.latency
            .set(Some(PeakLatency::with(self.latency.get(), latency, now)));
    }

    /// Returns the ID of the endpoint within its service.
    pub(super) fn id(&self) -> &EndpointId {
        &self.id
    }

    pub(super) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns true if the endpoint uses the TLS settings of `client`, or if it does not use TLS
    /// and `client` is `None`.
    pub(super) fn is_secured_by(&self, client: Option<&Arc<TlsClient>>) -> bool {
        match (&self.tls, client) {
            (Some(tls), Some(client)) => tls.is_of(client),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }

    /// Returns true if the endpoint uses TLS.
    pub(super) fn is_secured(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn speaks_http2(&self) -> bool {
        self.protocol.carries_grpc()
    }

    /// Returns true if the endpoint's connections count towards `maxConnections`.
    pub(super) fn is_limited(&self) -> bool {
        self.load.is_some()
    }

    /// Returns true if a delay in getting a connection may be caused by `maxConnections` rather
    /// than by the endpoint.
    pub fn may_queue(&self) -> bool {
        self.is_limited() && !self.is_excluded()
    }

    /// Returns true if a request is waiting for another connection of the service to close.
    fn is_crowded(&self) -> bool {
        self.load
            .as_ref()
            .is_some_and(|load| load.wants_connections())
    }

    /// Returns true if the balancer prefers the service's other endpoints to this one.
    pub(super) fn is_excluded(&self) -> bool {
        self.health.is_excluded()
    }

    /// Returns true if too many consecutive requests have failed.
    pub fn is_ejected(&self) -> bool {
        self.exclusion() == Some(Exclusion::Ejected)
    }

    /// Returns the reason why the endpoint is excluded.
    pub(super) fn exclusion(&self) -> Option<Exclusion> {
        self.health.exclusion()
    }

    /// Returns the name of the endpoint's service.
    pub(super) fn service(&self) -> &Name {
        &self.connects.service
    }

    /// Returns the endpoint's health, which all workers of the node share.
    pub(super) fn health(&self) -> &EndpointHealth {
        &self.health
    }

    /// Counts a request that was sent to the endpoint, or that could not be sent.
    pub fn count_attempt(&self, is_failure: bool) {
        self.count_timed_attempt(time::now(), is_failure, None);
    }

    /// Like [`Endpoint::count_attempt`], with the time until the response's headers arrived.
    pub fn count_timed_attempt(
        &self,
        started: Instant,
        is_failure: bool,
        response_seconds: Option<f64>,
    ) {
        self.health
            .count_attempt(started, is_failure, response_seconds);
    }

    /// Records that the endpoint responded to a request.
    pub fn note_answer(&self) {
        self.health.note_answer();
    }

    /// Records that a response has arrived to its end.
    #[inline]
    pub fn note_whole_response(&self) {
        self.health.note_whole_response();
    }

    /// Records that the endpoint has broken a response off. The caller must then count the error.
    pub fn note_broken_response(&self) {
        self.health.note_broken_response();
    }

    /// Counts the failure of an attempt that looked like a success when its headers arrived.
    pub fn count_late_failure(&self) {
        self.health.count_late_failure(time::now());
    }

    /// Ends an expired ejection. If a probe is due, opens a connection in the background to check
    /// whether the endpoint has recovered.
    pub(super) fn probe_if_due(self: &Rc<Self>, connect_timeout: Duration) {
        if self.health.begins_probe(time::now()) {
            self.probe(connect_timeout);
        }
    }

    /// Records that a request stopped waiting for a connection before the connect timeout. A
    /// background probe then checks whether the endpoint is reachable.
    pub fn give_up(self: &Rc<Self>, connect_timeout: Duration) {
        if self.exclusion() != Some(Exclusion::Unreachable) && !self.is_probed.replace(true) {
            self.probe(connect_timeout);
        }
    }

    /// Finds out now whether the endpoint has recovered, because requests are waiting for it.
    pub(super) fn hurry(self: &Rc<Self>, connect_timeout: Duration) {
        self.health.hurry.notify_one();
        if self.exclusion() == Some(Exclusion::Unreachable) && !self.is_probed.replace(true) {
            self.probe(connect_timeout);
        }
    }

    fn probe(self: &Rc<Self>, connect_timeout: Duration) {
        let endpoint = Rc::clone(self);
        let open = async move |endpoint: Rc<Endpoint>| match endpoint.protocol {
            Protocol::Http1 | Protocol::Https | Protocol::Tcp | Protocol::Udp => {
                let opened = endpoint
                    .open_and_record(connect_timeout, |counted| endpoint.open_http1(counted))
                    .await;
                opened
                    .into_iter()
                    .for_each(|connection| endpoint.keep(connection));
            }
            Protocol::H2c | Protocol::H2 => {
                drop(Rc::clone(&endpoint).open_http2(connect_timeout).await)
            }
        };
        spawn_local(async move {
            tokio::select! {
                () = open(Rc::clone(&endpoint)) => {}
                () = endpoint.drained.notified() => {}
            }
            endpoint.is_probed.set(false);
        });
    }

    /// Returns a connection that is ready for a request. If `reuse` allows, this is a pooled
    /// connection or one that becomes free meanwhile. Otherwise a new one is opened within
    /// `connect_timeout`.
    pub async fn connection(
        self: &Rc<Self>,
        connect_timeout: Duration,
        reuse: Reuse,
    ) -> Result<Connection, SendFailure> {
        if !self.protocol.carries_grpc()
            && reuse == Reuse::Any
            && let Some(kept) = self.take_idle()
        {
            return Ok(Connection(Channel::Http1(kept)));
        }
        if self.protocol.carries_grpc()
            && reuse != Reuse::No
            && let Some(slot) = self.shared.take()
        {
            return Ok(Connection(Channel::Http2(slot)));
        }
        // This path is rare and its future is large, so it is boxed.
        Box::pin(self.open(connect_timeout, reuse)).await
    }

    async fn open(
        self: &Rc<Self>,
        connect_timeout: Duration,
        reuse: Reuse,
    ) -> Result<Connection, SendFailure> {
        Ok(Connection(match self.protocol {
            Protocol::Http1 | Protocol::Https | Protocol::Tcp | Protocol::Udp
                if reuse == Reuse::Any =>
            {
                Channel::Http1(self.wait(connect_timeout).await?)
            }
            Protocol::Http1 | Protocol::Https | Protocol::Tcp | Protocol::Udp => {
                // The new connection replaces an idle one. Otherwise the pool would keep growing.
                self.close_oldest_of(&self.idle);
                Channel::Http1(
                    self.open_and_record(connect_timeout, |counted| self.open_http1(counted))
                        .await?,
                )
            }
            Protocol::H2c | Protocol::H2 => Channel::Http2(
                self.http2_slot(&self.shared, connect_timeout, reuse)
                    .await?,
            ),
        }))
    }

    /// Returns a connection that becomes free or a new one, whichever is ready first. During a
    /// burst, a backend that is slow to accept drops some connection attempts, and the kernel
    /// retries them only after a second. Requests should not wait for that retry while other
    /// connections are usable.
    async fn wait(self: &Rc<Self>, connect_timeout: Duration) -> Result<Box<Http1>, SendFailure> {
        let mut waiter = self.waiting.wait();
        let mut opening = self
            .spare
            .take(connect_timeout)
            .unwrap_or_else(|| self.begin_opening(connect_timeout));
        let failure = tokio::select! {
            biased;
            Ok(connection) = &mut waiter.handed => {
                match opening.opened.try_recv() {
                    Ok(opened) => opened.into_iter().for_each(|unneeded| self.keep(unneeded)),
                    Err(_) => self.spare.add(opening),
                }
                return Ok(connection);
            }
            Ok(opened) = &mut opening.opened => match opened {
                Err(failure @ SendFailure::TooMany { .. }) => failure,
                opened => return opened,
            },
            else => return Err(self.not_in_time()),
        };
        // No further connection can be opened, but another request may release one in time.
        match timeout(connect_timeout, &mut waiter.handed).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(_)) | Err(_) => Err(failure),
        }
    }

    fn begin_opening(self: &Rc<Self>, connect_timeout: Duration) -> Opening {
        let number = self.spare.number();
        let endpoint = Rc::clone(self);
        let (sender, opened) = oneshot::channel();
        let task = spawn_local(async move {
            let opened = endpoint
                .open_and_record(connect_timeout, |counted| endpoint.open_http1(counted))
                .await;
            match endpoint.spare.remove(number) {
                true => opened
                    .into_iter()
                    .for_each(|connection| endpoint.keep(connection)),
                false => drop(sender.send(opened)),
            }
        });
        Opening::new(number, opened, task)
    }

    async fn open_http2(
        self: Rc<Self>,
        connect_timeout: Duration,
    ) -> Result<http2::Begun, SendFailure> {
        self.open_and_record(connect_timeout, |counted| self.begin_http2(counted))
            .await
    }

    /// Runs `open` with a timeout, counts the result and records it in the endpoint's health. First
    /// waits until `maxConnections` allows another connection.
    async fn open_and_record<T, F: Future<Output = Result<T, SendFailure>>>(
        &self,
        connect_timeout: Duration,
        open: impl FnOnce(Counted) -> F,
    ) -> Result<T, SendFailure> {
        let slot = match &self.load {
            None => None,
            Some(load) => {
                let slot = load.connection(connect_timeout).await;
                Some(slot.ok_or_else(|| SendFailure::ConnectionLimit {
                    address: self.label.clone(),
                })?)
            }
        };
        let counted = Counted {
            _slot: slot,
            _socket: Rc::clone(&self.sockets),
        };
        let begun = time::now();
        let opened = timeout(connect_timeout, open(counted))
            .await
            .unwrap_or_else(|_| Err(self.not_in_time()));
        let opened = match opened {
            Err(failure) => Err(Box::pin(self.explained(failure)).await),
            opened => opened,
        };
        match self.counted(&opened) {
            Ok(_) => {
                if self.health.note_opened(time::now()) {
                    tracing::info!(service = %self.connects.service, endpoint = %self.label,
                        "the endpoint is accepting connections again");
                }
            }
            Err(failure) => {
                // Reaching the process's open-file limit is not the endpoint's fault.
                let is_of_endpoint = !matches!(failure, SendFailure::TooMany { .. });
                if is_of_endpoint && self.health.note_failed(begun, time::now(), failure) {
                    let error = failure as &dyn std::error::Error;
                    tracing::warn!(service = %self.connects.service, endpoint = %self.label, error,
                        "cannot connect to the endpoint; its requests go to the other endpoints of the service");
                }
            }
        }
        opened
    }

    /// Counts a successful or failed connection attempt.
    pub(super) fn counted<'t, T>(
        &self,
        opened: &'t Result<T, SendFailure>,
    ) -> &'t Result<T, SendFailure> {
        if opened.is_ok() {
            self.connects.opened.inc()
        } else {
            self.connects.failed.inc()
        }
        opened
    }

    /// Builds the error for a failed exchange. `is_unsent` is true if it is certain that no part of
    /// the request was sent.
    pub(super) fn failed(
        &self,
        source: ExchangeError,
        request: Option<Box<Request<RequestBody>>>,
        is_unsent: bool,
    ) -> SendError {
        let failure = match source.is_malformed() {
            true => SendFailure::Protocol {
                address: self.label.clone(),
                source,
            },
            false => self.terminated(source),
        };
        SendError {
            failure: Box::new(failure),
            request,
            is_unsent,
            is_reused: false,
        }
    }

    /// Builds the failure for a connection that ended. In TLS 1.3 the client finishes its handshake
    /// before the server verifies the client's certificate (RFC 8446 §4.4), so a rejection arrives
    /// in place of the response.
    pub(super) fn terminated(&self, source: ExchangeError) -> SendFailure {
        match TlsProblem::behind(&source) {
            Some(problem) => self.not_secured(problem, Some(io::Error::other(source))),
            None => SendFailure::Terminated {
                address: self.label.clone(),
                source,
            },
        }
    }
}

#[cfg(test)]
impl Endpoint {
    /// Returns the number of connections opened so far.
    pub(super) fn opened_count(&self) -> u64 {
        self.connects.opened.get()
    }

    /// Returns the number of idle HTTP/1.1 connections.
    pub(super) fn idle_count(&self) -> usize {
        self.idle.borrow().len()
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.budget.remove(self.idle.get_mut().len());
        self.budget.remove(self.bound.get_mut().len());
    }
}
