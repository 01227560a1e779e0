//! HTTP/3 client connections (RFC 9114), whose QUIC handshake `quic` has completed.
//!
//! ```text
//! stream of a request -> reader -> frames -> qpack -> messages -> exchange -> stream (the response)
//!                                     \-> body -------------------^
//! ```
//!
//! Each request has its own task (`stream`) and its own [`Downstream`], as over HTTP/2, whose
//! deadlines and flood limits apply too. `control` handles the connection's other streams.
//!
//! Deliberately unsupported: server push, QPACK's dynamic table, priorities, and extended CONNECT.
//! Browsers open a WebSocket over TCP instead.

mod body;
mod control;
pub(crate) mod frames;
mod messages;
mod migration;
pub(crate) mod qpack;
mod reader;
mod static_table;
mod stream;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;

use self::frames::Code;
use self::migration::{claimed_address, validated_address};
use self::reader::Reader;
use self::stream::Reply;
use super::flood_limit::FloodLimit;
use super::streams::OpenStream;
use super::window::Widening;
use super::{Downstream, Peer, Protocol, Registration};
use crate::listener::{Listener, ListenerOptions};
use crate::tls::Secured;
use crate::worker::Worker;

/// The bytes that a client may send ahead on all streams, once it sends a body.
const RECEIVE_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// The bytes of responses that a client may leave unacknowledged, once it has got [`WIDENED_AFTER_BYTES`].
const SEND_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
const WIDENED_AFTER_BYTES: usize = 64 * 1024;

/// The error for a stream that the client has reset, or whose connection has ended.
#[derive(Debug)]
struct Gone;

/// The state that the streams of a connection share.
struct Session {
    quic: quinn::Connection,
    connection: Rc<Downstream>,
    floods: RefCell<FloodLimit>,
    /// The size of the frames that have started to arrive on all streams.
    incomplete_bytes: Cell<usize>,
    /// The ID after that of the last accepted request.
    next_stream: Cell<u64>,
    /// Whether the final GOAWAY has been sent.
    is_refusing: Cell<bool>,
    receive_window: RefCell<Widening>,
    send_window: RefCell<Widening>,
    /// The size of all response bodies.
    sent_bytes: Cell<usize>,
}

impl Session {
    fn options(&self) -> &ListenerOptions {
        &self.connection.listener().options
    }

    /// Returns the size up to which request headers are decoded. It is twice the listener's limit, so
    /// that the exchange rejects most oversized headers, and logs their request.
    fn head_bytes_max(&self) -> usize {
        self.options().header_bytes_max.saturating_mul(2)
    }

    /// Closes the connection because of the client's error.
    fn fail(&self, code: Code) -> Gone {
        if self.quic.close_reason().is_none() {
            let ended = &self.connection.worker().metrics.connections_ended;
            ended.with_label_values(&[code.label()]).inc();
            tracing::debug!(client = %self.connection.peer(), ?code, "client connection ended");
            self.quic.close(code.into(), b"");
        }
        Gone
    }

    /// Updates the budgets against floods, and closes the connection if one is exhausted.
    fn charge(&self, change: impl FnOnce(&mut FloodLimit)) -> Result<(), Gone> {
        let mut floods = self.floods.borrow_mut();
        floods.count_time(self.connection.worker().now());
        change(&mut floods);
        match floods.is_exhausted() {
            true => Err(self.fail(Code::ExcessiveLoad)),
            false => Ok(()),
        }
    }

    /// Counts a frame or a stream that carries no part of a request.
    fn spend(&self) -> Result<(), Gone> {
        self.charge(FloodLimit::spend)
    }

    fn widen_receive_window(&self) {
        let mut window = self.receive_window.borrow_mut();
        if let Some(bytes) = window.widen(&self.connection, RECEIVE_WINDOW_BYTES) {
            self.quic.set_receive_window(bytes.into());
        }
    }

    /// Counts a piece of a response body, and widens the send window for a client that gets much.
    fn note_sending(&self, length: usize) {
        self.sent_bytes.update(|sum| sum.saturating_add(length));
        let mut window = self.send_window.borrow_mut();
        if self.sent_bytes.get() >= WIDENED_AFTER_BYTES
            && let Some(bytes) = window.widen(&self.connection, SEND_WINDOW_BYTES)
        {
            self.quic.set_send_window(bytes.into());
        }
    }

    fn note_received(&self) {
        self.floods.borrow_mut().note_received();
    }

    /// Counts a request that was malformed or cancelled immediately.
    fn note_rapid_reset(&self) {
        // The caller is already ending its stream.
        let _ = self.charge(|floods| floods.note_cancelled(1));
    }
}

/// Serves requests until the connection ends.
pub(crate) async fn serve(
    worker: &Rc<Worker>,
    listener: &Rc<Listener>,
    quic: quinn::Connection,
    address: IpAddr,
    secured: Secured,
) {
    let Some(peer) = Peer::new(worker, listener, address, Some(secured)) else {
        return;
    };
    let connection = Rc::new(Downstream::new(peer, Protocol::Http3, None));
    let _registration = Registration::new(&connection);
    let session = Rc::new(Session {
        quic,
        connection: Rc::clone(&connection),
        floods: RefCell::new(FloodLimit::new(worker.now())),
        incomplete_bytes: Cell::new(0),
        next_stream: Cell::new(0),
        is_refusing: Cell::new(false),
        receive_window: RefCell::default(),
        send_window: RefCell::default(),
        sent_bytes: Cell::new(0),
    });
    let serving = pin!(async {
        tokio::select! {
            biased;
            _ = accept_requests(&session) => {}
            _ = control::read_all(&session) => {}
            () = control::leave(&session) => {}
            _ = control::write(&session) => {}
        }
    });
    connection.unless_closed(serving).await;
    if session.quic.close_reason().is_none() {
        session.quic.close(Code::NoError.into(), b"");
    }
}

/// Starts a task for each request, until the connection ends.
async fn accept_requests(session: &Rc<Session>) -> Result<Infallible, Gone> {
    let mut peer = Rc::clone(&session.connection.peer);
    loop {
        let (mut sending, receiving) = session.quic.accept_bi().await.map_err(|_| Gone)?;
        let mut has_address = claimed_address(&session.quic) == peer.address;
        if !has_address
            && let Some(address) = Box::pin(validated_address(&session.quic, &mut sending)).await
        {
            peer = Peer::new(&peer.worker, &peer.listener, address, peer.secured.clone())
                .ok_or(Gone)?;
            has_address = true;
        }
        let id = u64::from(sending.id());
        let (reader, mut reply) = (
            Reader::new(session, receiving),
            Reply::new(session, sending),
        );
        if session.is_refusing.get() || !has_address {
            reply.reset(Code::RequestRejected);
            session.note_rapid_reset();
            continue;
        }
        // The IDs of a client's requests are the multiples of 4.
        session.next_stream.set(id + 4);
        let open = OpenStream::of_peer(&session.connection, Rc::clone(&peer));
        // Boxed here because the future is large and is moved twice before its task owns it.
        let mut serving = Box::pin(stream::serve(Rc::clone(open.stream()), reader, reply));
        tokio::task::spawn_local(async move {
            open.stream().unless_closed(serving.as_mut()).await;
        });
    }
}
