//! Client connections, including protocol detection and the deadlines that hyper does not provide.
//!
//! [`serve`] detects HTTP/1.1 or HTTP/2 and passes the connection to `http1` or `http2`. Before
//! that, during the TLS handshake, the connection is represented by an [`Arrival`]. A QUIC connection
//! goes to `http3` instead, and what is said about the streams of HTTP/2 applies to it too.
//!
//! Deadlines belong to the connection, not to the request. Over HTTP/1.1 there is one exchange at a
//! time, and any byte read or written counts as activity. Over HTTP/2, one stream may be idle while
//! others are active, so each stream has its own [`Downstream`] in addition to the socket's,
//! and body frames count as activity. The worker's tick calls
//! [`Downstream::check_deadlines`], so no per-request timer is needed. `min_rate` enforces a
//! minimum transfer rate if the listener has one. `window` and `shedding` keep the buffers of all
//! connections within the node's memory.
//!
//! An HTTP/1.1 connection that is idle for half a second *rests*, meaning that it releases hyper's
//! buffers until the next byte arrives (see `http1`).

pub(super) mod copy;
mod deadlines;
mod flood_limit;
mod framing_guard;
mod http1;
pub(super) mod http2;
pub(super) mod http3;
mod huffman;
mod io;
mod lingering_close;
mod min_rate;
pub(crate) mod parts;
mod peer;
mod pending;
pub(crate) mod pipes;
mod registration;
pub(super) mod revocation;
pub(super) mod shedding;
mod streams;
#[cfg(test)]
mod tests;
pub(super) mod tunnel;
mod websocket;
mod window;

use std::cell::{Cell, OnceCell, RefCell};
use std::future::{Future, poll_fn};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use http::{HeaderValue, Response};
use raftgate_table::policy::Grant;
use raftgate_upstream::{BodyProgress, BodyState, Logins};
use tokio::io::{AsyncRead, AsyncWrite};

use self::io::Watched;
use self::min_rate::MinRate;
use self::peer::Peer;
pub(super) use self::pending::Arrival;
use self::registration::Registration;
use self::revocation::Standing;
pub(super) use self::streams::STREAMS_MAX;
use self::tunnel::Tunnel;
use super::listener::Listener;
pub(super) use super::message::protocol::Protocol;

use super::tls::Secured;
use super::worker::Worker;

/// The idle time after which a connection frees its buffers. Over HTTP/1.1, they account for most
/// of its memory use.
const REST_AFTER: Duration = Duration::from_millis(500);

/// The state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Between requests.
    Idle,
    /// The request headers have started to arrive but are incomplete.
    Head,
    /// A request is being served.
    Exchange,
    /// All responses have been sent. Any remaining input is discarded, subject to separate limits.
    Ending,
}

/// A client's connection, or one stream of such a connection. Its exchanges and the worker's tick
/// share this state.
#[derive(Debug)]
pub(super) struct Downstream {
    peer: Rc<Peer>,
    /// The parent connection, if this is an HTTP/2 stream.
    parent: Option<Rc<Downstream>>,
    protocol: Cell<Protocol>,
    phase: Cell<Phase>,
    /// The time of the last activity while idle or in an exchange. In other phases, the time at
    /// which the phase started.
    since: Cell<Instant>,
    /// The first tick after `since`. Timeouts count from here, because `since` comes from the
    /// worker's clock, which stands still between ticks.
    timeout_start: Cell<Instant>,
    is_stalled: Cell<bool>,
    is_closed: Cell<bool>,
    exchanges_ended: Cell<u64>,
    /// The bytes of response bodies that a TCP connection has queued, but not written.
    unsent_bytes: Cell<u64>,
    waker: RefCell<Option<Waker>>,
    /// The rate check, if the listener sets a minimum rate.
    min_rate: Option<Box<MinRate>>,
    /// The logins that last for this connection. A stream uses those of its parent.
    logins: OnceCell<Rc<Logins>>,
    http1: Http1State,
    http2: Http2State,
    exchange: ExchangeState,
}

/// The framing state of an HTTP/1.1 connection.
#[derive(Debug, Default)]
struct Http1State {
    /// Whether hyper writes directly to a TCP socket.
    is_plain: Cell<bool>,
    parts: OnceCell<Box<parts::Parts>>,
    /// Whether the connection has been idle long enough to free its buffers.
    should_rest: Cell<bool>,
    /// Whether all responses have been fully written and no further request has started.
    is_flushed: Cell<bool>,
    /// The sequence number of the request whose body is incomplete.
    unfinished: Cell<Option<u64>>,
    /// The number of requests that have started to arrive.
    messages_begun: Cell<u64>,
}

/// The state of a connection that has streams.
#[derive(Debug, Default)]
struct Http2State {
    /// The number of open streams.
    streams: Cell<usize>,
    /// The number of streams that were reset before their response started.
    abandoned: Cell<u32>,
    /// The time at which the current HTTP/2 header block started to arrive.
    block_since: Cell<Option<Instant>>,
    /// Whether the connection is shutting down with GOAWAY.
    is_leaving: Cell<bool>,
    /// Whether the connection has a part of the node's budget for windows.
    has_wide_window: Cell<bool>,
}

/// The state of the exchange that a connection or stream is serving.
#[derive(Debug, Default)]
struct ExchangeState {
    /// The milliseconds that replace the listener's `stream_idle_timeout` for this exchange.
    idle_millis: Cell<Option<NonZeroU32>>,
    /// Whether the backend has reset a tunnel, or has closed it first and without a byte.
    has_backend_failed: Cell<bool>,
    /// Whether part of the current response body has been queued for writing.
    has_response_started: Cell<bool>,
    /// Whether the response has waited for its source since the last chunk was queued.
    awaits_source: Cell<bool>,
    /// The bytes of all response bodies so far.
    response_bytes: Cell<u64>,
    /// The progress of the request body, tracked for HTTP/2 streams and for the rate check.
    progress: RefCell<Option<Rc<BodyProgress>>>,
    /// The unsent interim responses of the current exchange.
    interim: RefCell<Vec<Response<()>>>,
    /// The tunnel that follows the current exchange after an upgrade.
    tunnel: RefCell<Option<Box<Tunnel>>>,
    /// The credentials of the current exchange.
    grants: RefCell<Box<[Grant]>>,
    standing: Cell<Standing>,
    /// Whether the exchange waits for an endpoint, so that it is not idle.
    is_waiting: Cell<bool>,
}

impl Downstream {
    fn new(peer: Rc<Peer>, protocol: Protocol, parent: Option<Rc<Downstream>>) -> Downstream {
        let options = &peer.listener.options;
        let now = peer.worker.now();
        let min_rate = options
            .body_rate_min
            .map(|rate| Box::new(MinRate::new(rate, options.body_rate_window, now)));
        Downstream {
            since: Cell::new(now),
            timeout_start: Cell::new(now),
            min_rate,
            peer,
            parent,
            protocol: Cell::new(protocol),
            phase: Cell::new(Phase::Idle),
            is_stalled: Cell::new(false),
            is_closed: Cell::new(false),
            exchanges_ended: Cell::new(0),
            unsent_bytes: Cell::new(0),
            waker: RefCell::new(None),
            logins: OnceCell::new(),
            http1: Http1State {
                is_flushed: Cell::new(true),
                ..Http1State::default()
            },
            http2: Http2State::default(),
            exchange: ExchangeState::default(),
        }
    }

    /// Returns a connection without a client, for a request that outlasts its exchange.
    pub(super) fn detached(&self) -> Rc<Downstream> {
        Rc::new(Downstream::new(
            Rc::clone(&self.peer),
            Protocol::Http1,
            None,
        ))
    }

    /// Returns the owner of the backend connections on which this client has logged in.
    pub(super) fn logins(&self) -> &Rc<Logins> {
        let socket = self.parent.as_deref().unwrap_or(self);
        socket.logins.get_or_init(Rc::default)
    }

    pub(super) fn worker(&self) -> &Rc<Worker> {
        &self.peer.worker
    }

    pub(super) fn listener(&self) -> &Listener {
        &self.peer.listener
    }

    pub(super) fn peer(&self) -> IpAddr {
        self.peer.address
    }

    /// Returns true if the peer is one of the listener's trusted proxies.
    pub(super) fn is_trusted(&self) -> bool {
        self.peer.is_trusted
    }

    /// Returns true if the connection should close after the next response.
    pub(super) fn is_ending(&self) -> bool {
        self.worker().connections.is_draining() || self.listener().is_ending()
    }

    /// Returns the time at which the connection's listener was removed, if it was.
    pub(super) fn drained_since(&self) -> Option<Instant> {
        let name = self.secured().and_then(|it| it.listener.as_deref());
        self.listener().drained_since(name)
    }

    /// Returns the result of the TLS handshake, or `None` for cleartext.
    pub(super) fn secured(&self) -> Option<&Secured> {
        self.peer.secured.as_ref()
    }

    /// Returns the peer's address as an `X-Forwarded-For` value.
    pub(super) fn forwarded_for(&self) -> &HeaderValue {
        &self.peer.forwarded_for
    }

    pub(super) fn protocol(&self) -> Protocol {
        self.protocol.get()
    }

    /// Returns true the first time that it is called for a TCP connection or one of its streams.
    pub(super) fn is_first_offer(&self) -> bool {
        self.protocol.get() != Protocol::Http3 && !self.peer.is_offered.replace(true)
    }

    /// Returns true for a connection, and false for an HTTP/2 stream.
    pub(super) fn is_socket(&self) -> bool {
        self.parent.is_none()
    }

    /// Returns true if the connection can be closed without losing data. It must have no request in
    /// progress and must have been inactive for two ticks, which allows time for the last response
    /// to be sent.
    pub(super) fn is_idle(&self) -> bool {
        self.phase.get() == Phase::Idle
            && self.worker().now().duration_since(self.since.get()) >= 2 * super::worker::TICK
    }

    /// Returns true if the current exchange has been inactive for so long that it must fail with
    /// 504 or 408. The connection's task, which is the only caller, is woken when this happens.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.get()
    }

    /// Tells the judge whether the connection has got as far as its first request.
    #[cold]
    fn note_use(&self, is_used: bool) {
        self.peer.is_new.set(false);
        let host = self.secured().map_or("", |secured| &secured.server_name);
        self.worker()
            .note_connection(self.listener(), host, is_used);
    }

    pub(super) fn begin_exchange(&self) {
        if self.peer.is_new.get() {
            self.note_use(true);
        }
        self.enter(Phase::Exchange);
        self.exchange.idle_millis.set(None);
        self.exchange.has_response_started.set(false);
        if let Some(min_rate) = &self.min_rate {
            min_rate.begin();
        }
    }

    pub(super) fn end_exchange(&self) {
        self.exchanges_ended.set(self.exchanges_ended.get() + 1);
        self.enter(Phase::Idle);
        self.exchange.progress.replace(None);
        self.exchange.standing.take();
        if !self.exchange.grants.borrow().is_empty() {
            self.exchange.grants.take();
        }
    }

    /// Returns true if the connection has been idle long enough to free its buffers.
    fn is_at_rest(&self) -> bool {
        self.http1.should_rest.get()
            && self.http1.is_flushed.get()
            && self.phase.get() == Phase::Idle
    }

    /// Returns true if the current request has not fully arrived yet (HTTP/1.1 only).
    pub(super) fn is_request_unfinished(&self) -> bool {
        self.http1.unfinished.get() == Some(self.exchanges_ended() + 1)
    }

    /// Returns true if the current request body was read completely, or if it is not tracked.
    pub(super) fn is_body_read(&self) -> bool {
        self.exchange
            .progress
            .borrow()
            .as_ref()
            .is_none_or(|progress| progress.state() == BodyState::Complete)
    }

    /// Returns true if more bytes have arrived after the current request (HTTP/1.1 only).
    pub(super) fn has_early_bytes(&self) -> bool {
        self.http1.messages_begun.get() > self.exchanges_ended() + 1
    }

    /// Starts the header timeout for a partially received pipelined request once the previous
    /// response has been fully written (HTTP/1.1 only).
    fn note_next_head(&self) {
        if self.phase.get() == Phase::Idle
            && self.http1.messages_begun.get() > self.exchanges_ended()
        {
            self.enter(Phase::Head);
        }
    }

    /// Returns the number of finished exchanges.
    fn exchanges_ended(&self) -> u64 {
        self.exchanges_ended.get()
    }

    /// Records body activity on an HTTP/2 stream. Over HTTP/1.1 the socket reports activity
    /// instead.
    pub(super) fn note_progress(&self) {
        if !self.is_socket() {
            self.since.set(self.worker().now());
        }
    }

    /// Records that a response chunk was queued for writing.
    pub(super) fn note_response_bytes(&self, bytes: usize) {
        self.note_progress();
        self.exchange.has_response_started.set(true);
        self.exchange.awaits_source.set(false);
        self.exchange
            .response_bytes
            .update(|sum| sum + bytes as u64);
        if let Some(min_rate) = &self.min_rate {
            min_rate.note_response_chunk(bytes);
        }
        if self.protocol.get() != Protocol::Http3 {
            let socket = self.parent.as_deref().unwrap_or(self);
            socket.unsent_bytes.update(|unsent| unsent + bytes as u64);
        }
        self.worker().note_buffered(bytes as u64);
    }

    /// Returns a number that grows with each byte of the current exchange's bodies.
    pub(super) fn body_bytes(&self) -> u64 {
        let upload = self.exchange.progress.borrow();
        self.exchange
            .response_bytes
            .get()
            .saturating_sub(self.bytes_in_parts())
            + upload.as_ref().map_or(0, |upload| upload.total_bytes())
    }

    /// Records that the client has read all available response data.
    pub(super) fn note_awaiting_backend(&self) {
        self.exchange.awaits_source.set(true);
        if let Some(min_rate) = &self.min_rate {
            min_rate.note_awaiting_backend();
        }
    }

    /// Tracks a request body for the idle timeout and the minimum rate. gRPC calls are exempt from
    /// the minimum rate because they may pause.
    pub(super) fn follow(
        &self,
        progress: Option<Rc<BodyProgress>>,
        is_grpc: impl FnOnce() -> bool,
    ) {
        if let Some(min_rate) = self.min_rate.as_ref().filter(|_| is_grpc()) {
            min_rate.exempt();
        }
        self.exchange.progress.replace(progress);
    }

    /// Returns true if the exchange has started to read its request body since the last call.
    fn is_body_just_asked(&self) -> bool {
        self.exchange
            .progress
            .borrow()
            .as_ref()
            .is_some_and(|progress| progress.is_just_asked())
    }

    /// Records an interim response as activity, whether or not it is forwarded to the client.
    pub(super) fn note_interim_response(&self) {
        self.since.set(self.worker().now());
    }

    /// Queues an interim response for the current exchange.
    pub(super) fn send_interim(&self, interim: Response<()>) {
        self.exchange.interim.borrow_mut().push(interim);
    }

    /// Waits until all interim responses have been written, because they must precede the final
    /// response. Over HTTP/2 they are always sent first, so there is no need to wait.
    pub(super) async fn interim_responses_sent(&self) {
        if !self.protocol.get().has_streams() && !self.exchange.interim.borrow().is_empty() {
            // No waker is needed, because this same task writes the interim responses.
            let informed = poll_fn(|_| {
                if self.exchange.interim.borrow().is_empty() {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            });
            self.unless_stalled(pin!(informed)).await;
            self.exchange.interim.take();
        }
    }

    /// Sets the tunnel that starts after the current response headers are sent.
    pub(super) fn set_tunnel(&self, tunnel: Tunnel) {
        self.exchange.tunnel.replace(Some(Box::new(tunnel)));
    }

    /// Closes the connection immediately.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.wake();
    }

    /// Starts a graceful shutdown of an HTTP/2 connection: sends GOAWAY, and closes once the
    /// requests in flight are complete. Does nothing for HTTP/1.1.
    pub(super) fn leave(&self) {
        if self.is_socket()
            && self.protocol.get().has_streams()
            && !self.http2.is_leaving.replace(true)
        {
            self.since.set(self.worker().now());
            self.wake();
        }
    }

    /// Returns the output of `future`, or `None` if the connection is closed first.
    async fn unless_closed<F: Future>(&self, mut future: Pin<&mut F>) -> Option<F::Output> {
        poll_fn(|cx| {
            if self.is_closed.get() {
                return Poll::Ready(None);
            }
            self.keep_waker(cx.waker());
            future.as_mut().poll(cx).map(Some)
        })
        .await
    }

    /// Returns the output of `future`, or `None` if the exchange stalls first.
    pub(super) async fn unless_stalled<F: Future>(
        &self,
        mut future: Pin<&mut F>,
    ) -> Option<F::Output> {
        poll_fn(|cx| match future.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if self.is_stalled() => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    fn keep_waker(&self, waker: &Waker) {
        if !self
            .waker
            .borrow()
            .as_ref()
            .is_some_and(|kept| kept.will_wake(waker))
        {
            self.waker.replace(Some(waker.clone()));
        }
    }

    fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        self.since.set(self.worker().now());
        self.is_stalled.set(false);
        self.http1.should_rest.set(false);
    }

    fn note_read(&self) {
        match (self.protocol.get(), self.phase.get()) {
            // The bytes may belong to any stream, or to none.
            (Protocol::Http2 | Protocol::Http3, _) => {}
            (Protocol::Http1, Phase::Idle) => self.enter(Phase::Head),
            // A client must not be able to extend the header timeout by sending one byte at a time.
            (Protocol::Http1, Phase::Head | Phase::Ending) => {}
            (Protocol::Http1, Phase::Exchange) => self.since.set(self.worker().now()),
        }
    }

    fn note_write(&self) {
        if self.protocol.get() == Protocol::Http1 && self.phase.get() != Phase::Head {
            self.since.set(self.worker().now());
        }
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }
}

/// Serves one connection until either side closes it. `secured` is the result of the TLS handshake,
/// if there was one.
pub(super) async fn serve<I>(
    worker: Rc<Worker>,
    listener: Rc<Listener>,
    io: I,
    address: IpAddr,
    secured: Option<Secured>,
) where
    I: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let protocol = secured.as_ref().map(|secured| secured.protocol);
    let Some(peer) = Peer::new(&worker, &listener, address, secured) else {
        return;
    };
    peer.is_new.set(true);
    // Assume HTTP/1.1 until the protocol is known, so that the first bytes start the header
    // timeout.
    let connection = Rc::new(Downstream::new(peer, Protocol::Http1, None));
    let _registration = Registration::new(&connection);
    let mut io = Watched::new(io, &connection);
    let protocol = match protocol {
        Some(protocol) => protocol,
        None if !connection.listener().options.http2 => Protocol::Http1,
        None => match connection.unless_closed(pin!(io.find_protocol())).await {
            Some(Ok(protocol)) => protocol,
            Some(Err(_)) | None => return,
        },
    };
    // Both futures are boxed, so that a connection needs memory only for its own protocol.
    match protocol {
        Protocol::Http1 => Box::pin(http1::serve(&connection, io)).await,
        Protocol::Http2 => Box::pin(http2::serve(&connection, io)).await,
        // ALPN does not offer it over TCP.
        Protocol::Http3 => {}
    }
    // A balancer's health check sends nothing, and a drain closes the spare connections of browsers.
    let has_tried = connection.secured().is_some() || connection.http1.messages_begun.get() > 0;
    if connection.peer.is_new.get() && has_tried && !connection.is_ending() {
        connection.note_use(false);
    }
}
