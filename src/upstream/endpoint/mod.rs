//! One endpoint of a service, and its connections.
//!
//! | module | purpose |
//! |---|---|
//! | `connect` | opens connections, over TCP or TLS |
//! | `counted_stream` | counts a connection as long as it is open |
//! | `connection` | sends a request over an idle, new or shared connection |
//! | `idle` | limits the idle HTTP/1.1 connections of a worker |
//! | `pending_connections`, `wait_queue` | which request gets which connection |
//! | `response_body` | returns the connection when both bodies are complete |

pub(super) mod connect;
pub(super) mod connection;
mod counted_stream;
pub(super) mod idle;
pub(super) mod pending_connections;
pub(super) mod response_body;
pub(super) mod wait_queue;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use tokio::sync::oneshot;
use tokio::task::{spawn_local, yield_now};
use tokio::time::timeout;

use self::connection::{Channel, Connection};
use self::idle::IdleBudget;
use self::pending_connections::{Opening, Spare};
use self::wait_queue::WaitQueue;
use super::addresses::{EndpointId, ResolvedEndpoint, Target};
use super::body::RequestBody;
use super::error::{ExchangeError, SendError, SendFailure};
use super::http1::{Heard, Http1};
use super::http2::{self, Http2Pool};
use super::monitor::health::{EndpointHealth, Exclusion};
use super::overload::{ServiceLoad, Slot};
use super::tls::{Secured, TlsClient, TlsProblem};
use crate::model::Name;
use crate::model::spec::Protocol;
use crate::observe::Counter;

/// How long a connection stays idle at most.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);

/// How long an endpoint that said more than it was asked for gets a connection for each request. What it says next could come a moment after its connection
/// was taken for another request, which would be answered by it.
const DISTRUST: Duration = Duration::from_secs(60);

/// Which kept connections a request may go over. One that stands idle may be closed by its endpoint just as the request comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// All of them.
    Any,
    /// Those of HTTP/2, which say when they end and what they did nothing with.
    Shared,
    /// None.
    No,
}

/// Counts the connections to a service's endpoints.
#[derive(Debug, Clone)]
pub(super) struct Connects {
    /// Whose they are.
    pub(super) service: Name,
    pub(super) opened: Counter,
    pub(super) failed: Counter,
}

/// One address of a service, as one worker sees it.
#[derive(Debug)]
pub struct Endpoint {
    id: EndpointId,
    /// What failures and the log call it.
    pub(super) label: Box<str>,
    pub(super) target: Target,
    health: Arc<EndpointHealth>,
    /// Of a service with a limit of connections.
    load: Option<Arc<ServiceLoad>>,
    is_probed: Cell<bool>,
    protocol: Protocol,
    pub(super) tls: Option<Secured>,
    idle: RefCell<VecDeque<(Instant, Box<Http1>)>>,
    waiting: Rc<WaitQueue<Box<Http1>>>,
    spare: Spare,
    shared: Rc<Http2Pool>,
    is_retired: Cell<bool>,
    /// When it last said more than it was asked for.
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
        let endpoint = Rc::new(Endpoint {
            label: id.to_string().into(),
            target: target.clone(),
            health,
            load,
            is_probed: Cell::new(false),
            protocol,
            tls: client.map(|client| Secured::new(client, &id.address)),
            id: id.clone(),
            idle: RefCell::default(),
            waiting: Rc::default(),
            spare: Spare::default(),
            shared: Rc::default(),
            is_retired: Cell::new(false),
            distrusted_since: Cell::new(None),
            budget: Rc::clone(budget),
            connects: connects.clone(),
        });
        budget.register(&endpoint);
        endpoint
    }

    /// `host:port`, as the service's document has it.
    pub fn address(&self) -> &str {
        &self.id.address
    }

    /// Which endpoint of its service it is.
    pub(super) fn id(&self) -> &EndpointId {
        &self.id
    }

    /// What it speaks.
    pub(super) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Whether it goes over TLS under the settings of `client`, or in clear text where there is none.
    pub(super) fn is_secured_by(&self, client: Option<&Arc<TlsClient>>) -> bool {
        match (&self.tls, client) {
            (Some(tls), Some(client)) => tls.is_of(client),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }

    /// Whether it goes over TLS.
    pub(super) fn is_secured(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether it speaks HTTP/2.
    pub(super) fn speaks_http2(&self) -> bool {
        self.protocol.carries_grpc()
    }

    /// Whether its connections count for a limit.
    pub(super) fn is_limited(&self) -> bool {
        self.load.is_some()
    }

    /// Returns true if a wait for a connection may be due to `maxConnections`, not to the endpoint.
    pub fn may_queue(&self) -> bool {
        self.is_limited() && !self.is_excluded()
    }

    /// Whether somebody waits for another connection of the service to close.
    fn is_crowded(&self) -> bool {
        self.load
            .as_ref()
            .is_some_and(|load| load.wants_connections())
    }

    /// Closes what is idle, if somebody waits for it.
    pub(super) fn make_room(&self) {
        if self.is_crowded() {
            while self.oldest().is_some() {
                self.close_oldest();
            }
            self.shared.sweep(Instant::now(), Duration::ZERO);
        }
    }

    /// Whether requests go to other endpoints of its service, if there are any.
    pub(super) fn is_excluded(&self) -> bool {
        self.health.is_excluded()
    }

    /// Why they do.
    pub(super) fn exclusion(&self) -> Option<Exclusion> {
        self.health.exclusion()
    }

    /// The name of its service.
    pub(super) fn service(&self) -> &Name {
        &self.connects.service
    }

    /// What the node knows of it.
    pub(super) fn health(&self) -> &EndpointHealth {
        &self.health
    }

    /// A request was answered.
    pub fn note_answer(&self) {
        self.health.note_answer();
    }

    /// Ends an ejection whose time is over, and opens a connection next to the traffic if it is time to see whether that works again.
    pub(super) fn probe_if_due(self: &Rc<Self>, connect_timeout: Duration) {
        if self.health.begins_probe(Instant::now()) {
            self.probe(connect_timeout);
        }
    }

    /// A request did not wait for its connection as long as the service allows: whether there would have been one is found out next to the traffic.
    pub fn give_up(self: &Rc<Self>, connect_timeout: Duration) {
        if self.exclusion() != Some(Exclusion::Unreachable) && !self.is_probed.replace(true) {
            self.probe(connect_timeout);
        }
    }

    fn probe(self: &Rc<Self>, connect_timeout: Duration) {
        let endpoint = Rc::clone(self);
        spawn_local(async move {
            match endpoint.protocol {
                Protocol::Http1 | Protocol::Https => {
                    let opened = endpoint
                        .noted(connect_timeout, |slot| endpoint.open_http1(slot))
                        .await;
                    opened
                        .into_iter()
                        .for_each(|connection| endpoint.keep(connection));
                }
                Protocol::H2c | Protocol::H2 => {
                    drop(Rc::clone(&endpoint).open_http2(connect_timeout).await)
                }
            }
            endpoint.is_probed.set(false);
        });
    }

    /// A connection that takes a request at once: one that is kept, or comes back meanwhile, as far as `reuse` allows, or a new one, opened within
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
        // Rare, and large: not a part of every request.
        Box::pin(self.open(connect_timeout, reuse)).await
    }

    async fn open(
        self: &Rc<Self>,
        connect_timeout: Duration,
        reuse: Reuse,
    ) -> Result<Connection, SendFailure> {
        Ok(Connection(match self.protocol {
            Protocol::Http1 | Protocol::Https if reuse == Reuse::Any => {
                Channel::Http1(self.wait(connect_timeout).await?)
            }
            Protocol::Http1 | Protocol::Https => {
                // It takes the place of one that stands idle, or there would be more and more of them.
                self.close_oldest();
                Channel::Http1(
                    self.noted(connect_timeout, |slot| self.open_http1(slot))
                        .await?,
                )
            }
            Protocol::H2c | Protocol::H2 => {
                let open = || Rc::clone(self).open_http2(connect_timeout);
                let slot =
                    timeout(connect_timeout, self.shared.slot(reuse == Reuse::No, open)).await;
                let slot = slot.unwrap_or_else(|_| {
                    if self.is_crowded() {
                        return Err(SendFailure::ConnectionLimit {
                            address: self.label.clone(),
                        });
                    }
                    self.give_up(connect_timeout);
                    Err(self.not_in_time())
                });
                Channel::Http2(slot?.0)
            }
        }))
    }

    /// A connection that comes back, or a new one, whichever is there first: where many requests come at once, a backend that is slow to accept drops some of
    /// their connections, and the system asks again a second later. Nobody is to wait for that as long as others get through.
    async fn wait(self: &Rc<Self>, connect_timeout: Duration) -> Result<Box<Http1>, SendFailure> {
        let mut place = self.waiting.wait();
        let mut opening = self
            .spare
            .take(connect_timeout)
            .unwrap_or_else(|| self.begin_opening(connect_timeout));
        let failure = tokio::select! {
            biased;
            Ok(connection) = &mut place.handed => {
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
        // There is no room for another one: somebody may be done with theirs in time.
        match timeout(connect_timeout, &mut place.handed).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(_)) | Err(_) => Err(failure),
        }
    }

    fn begin_opening(self: &Rc<Self>, connect_timeout: Duration) -> Opening {
        let number = self.spare.number();
        let endpoint = Rc::clone(self);
        let (told, opened) = oneshot::channel();
        let task = spawn_local(async move {
            let opened = endpoint
                .noted(connect_timeout, |slot| endpoint.open_http1(slot))
                .await;
            match endpoint.spare.remove(number) {
                true => opened
                    .into_iter()
                    .for_each(|connection| endpoint.keep(connection)),
                false => drop(told.send(opened)),
            }
        });
        Opening::new(number, opened, task)
    }

    async fn open_http2(
        self: Rc<Self>,
        connect_timeout: Duration,
    ) -> Result<http2::Begun, SendFailure> {
        self.noted(connect_timeout, |slot| self.begin_http2(slot))
            .await
    }

    /// What `open` gives, if it does in time; counted, and noted in the endpoint's health. It begins once the service may have another connection.
    async fn noted<T, F: Future<Output = Result<T, SendFailure>>>(
        &self,
        connect_timeout: Duration,
        open: impl FnOnce(Option<Slot>) -> F,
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
        let begun = Instant::now();
        let opened = timeout(connect_timeout, open(slot))
            .await
            .unwrap_or_else(|_| Err(self.not_in_time()));
        match self.counted(&opened) {
            Ok(_) => {
                if self.health.note_opened(Instant::now()) {
                    tracing::info!(service = %self.connects.service, endpoint = %self.label, "the endpoint accepts connections again");
                }
            }
            Err(failure) => {
                // The process's own limit says nothing about the endpoint.
                let is_of_endpoint = !matches!(failure, SendFailure::TooMany { .. });
                if is_of_endpoint && self.health.note_failed(begun, Instant::now(), failure) {
                    let error = failure as &dyn std::error::Error;
                    tracing::warn!(service = %self.connects.service, endpoint = %self.label, error, "no connection: other endpoints of the service get its requests");
                }
            }
        }
        opened
    }

    /// Counts a connection that was opened or not.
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

    /// Closes what was idle for too long or was closed by the other side.
    pub(super) fn sweep(&self, now: Instant) {
        let mut idle = self.idle.borrow_mut();
        let before = idle.len();
        idle.retain_mut(|(since, connection)| {
            now.duration_since(*since) < IDLE_MAX && connection.listen() == Heard::Nothing
        });
        self.budget.remove(before - idle.len());
        self.shared.sweep(now, IDLE_MAX);
    }

    /// The service goes on without it: what is idle is closed now, and what is under way once it is through.
    pub(super) fn retire(&self) {
        self.is_retired.set(true);
        let idle = std::mem::take(&mut *self.idle.borrow_mut());
        self.budget.remove(idle.len());
        self.shared.let_go();
    }

    fn take_idle(&self) -> Option<Box<Http1>> {
        loop {
            // The last one that came back is the first to go.
            let (since, mut connection) = self.idle.borrow_mut().pop_back()?;
            self.budget.remove(1);
            match connection.listen() {
                Heard::Nothing => return Some(connection),
                // Later some say that they close (408).
                Heard::Bytes if since == self.budget.now() => self.distrust(),
                Heard::Bytes | Heard::End => {}
            }
        }
    }

    /// The exchange over `connection` is over. It is kept if it can be used again.
    pub(super) fn take_back(self: &Rc<Self>, mut connection: Box<Http1>) {
        if connection.says_more() {
            self.distrust();
        }
        if connection.end() {
            self.keep(connection);
        }
    }

    /// Keeps a connection for who waits for one, or for who comes next.
    pub(super) fn keep(self: &Rc<Self>, mut connection: Box<Http1>) {
        if self.waiting.is_empty() {
            return self.set_aside(connection);
        }
        let endpoint = Rc::clone(self);
        spawn_local(async move {
            // What came right behind its last answer is known once the system was asked for news.
            yield_now().await;
            match connection.listen() {
                Heard::Nothing if endpoint.is_distrusted() => connection.spare_port(),
                Heard::Nothing => endpoint
                    .waiting
                    .hand_over(connection)
                    .into_iter()
                    .for_each(|unneeded| endpoint.set_aside(unneeded)),
                Heard::Bytes => endpoint.distrust(),
                Heard::End => {}
            }
        });
    }

    /// From now on each request has a connection of its own.
    fn distrust(&self) {
        if !self.is_distrusted() {
            tracing::warn!(service = %self.connects.service, endpoint = %self.label, "received bytes after the end of a response; connections are not reused for a minute");
        }
        self.distrusted_since.set(Some(self.budget.now()));
        let idle = std::mem::take(&mut *self.idle.borrow_mut());
        self.budget.remove(idle.len());
    }

    fn is_distrusted(&self) -> bool {
        self.distrusted_since
            .get()
            .is_some_and(|since| self.budget.now().saturating_duration_since(since) < DISTRUST)
    }

    fn set_aside(&self, connection: Box<Http1>) {
        if self.is_distrusted() {
            return connection.spare_port();
        }
        if self.is_retired.get() || self.is_crowded() {
            return;
        }
        if self.budget.is_full(self.idle.borrow().len()) {
            self.close_oldest();
        }
        self.budget.add();
        self.idle
            .borrow_mut()
            .push_back((self.budget.now(), connection));
    }

    /// Since when its oldest one stands idle.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.idle.borrow().front().map(|(since, _)| *since)
    }

    /// Closes that one.
    pub(super) fn close_oldest(&self) {
        if let Some((_, connection)) = self.idle.borrow_mut().pop_front() {
            // Where each request opens one, as many are closed.
            connection.spare_port();
            self.budget.remove(1);
        }
    }

    /// A failure of an exchange, whose request is `is_unsent` if no byte of it can have gone out.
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

    /// A connection that ended. Over TLS 1.3 the gateway's own side of the handshake is done before the endpoint judges it (RFC 8446 4.4),
    /// so that a refusal comes in place of an answer.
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
    /// How many connections were opened.
    pub(super) fn opened_count(&self) -> u64 {
        self.connects.opened.get()
    }

    /// How many connections of HTTP/1.1 stand idle.
    pub(super) fn idle_count(&self) -> usize {
        self.idle.borrow().len()
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.budget.remove(self.idle.get_mut().len());
    }
}
