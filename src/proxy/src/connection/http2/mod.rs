//! HTTP/2 client connections (RFC 9113).
//!
//! Each stream has its own task (`stream`) and its own [`Downstream`], which tracks the
//! stream's deadlines. The frames of all streams are written together (see [`Http2Io`]).
//! `tunnel_stream` carries the data of a stream that has become a tunnel.
//!
//! h2 does not report everything that the gateway needs to know, so this module also inspects
//! frames. It detects streams that h2 resets (`sent`), malformed header blocks that h2 accepts
//! (`blocks` and `hpack`), floods of frames without a payload (`flood_limit`), and empty DATA
//! frames on streams that were never opened. `raw_target` makes h2 accept targets with unescaped
//! characters.
//!
//! This module uses h2 directly because hyper's server has two problems. It sends no 1xx responses,
//! so clients would never get 100 (Continue). It also closes the whole connection if a single
//! CONNECT request has a `Content-Length` header.

mod blocks;
pub(crate) mod hpack;
pub(super) mod raw_target;
mod sent;
mod stream;
mod tunnel_stream;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Builder, Handshake, SendResponse};
use h2::{Reason, RecvStream, server};
use http::Request;
use raftgate_base::stream::LocalStream;
use raftgate_upstream::wire::Http2Io;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use self::blocks::{Blocks, Findings};
use self::sent::Sent;
use super::super::framing;
use super::super::worker::DRAIN_GRACE;
use super::io::{PREFACE, Watched};
use super::streams::{OpenStream, STREAMS_MAX};
use super::window::Widening;
use super::{Downstream, Phase, Protocol};

/// The first flow-control window of a request. The connection has the same, which is the protocol's minimum.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
/// The bytes of bodies from which a connection gets a wider window, so that one stalled request blocks no other.
const WIDENED_AFTER_BYTES: usize = 16 * 1024;
/// That window if the node's budget has no room.
const WINDOW_BYTES_MIN: u32 = 2 * STREAM_WINDOW_BYTES;
/// That window otherwise. The windows of requests stay small, because more tiny frames would exceed
/// [`SMALL_FRAMES_MAX`].
const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;
/// The window of a connection whose client sends large frames. Each request then gets three eighths of it.
const UPLOAD_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// The number of a response's buffered bytes from which its next piece waits. [`Http2Io`] buffers more.
const SEND_BUFFER_BYTES_MAX: usize = 32 * 1024;
/// The budget for small DATA frames that are waiting to be forwarded to a backend. Each frame costs
/// 256 bytes minus its length, so the budget covers about 17,000 frames, which is more than fit in
/// one stream's window. h2 closes the connection if the budget is exceeded.
const SMALL_FRAMES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of streams that the client may reset before they are accepted
/// (CVE-2023-44487). Exceeding this limit closes the connection.
const RESET_BEFORE_ACCEPT_MAX: usize = 20;
/// The maximum number of streams that may be reset because of client errors (CVE-2025-8671).
/// Exceeding this limit closes the connection.
const RESET_FOR_ERRORS_MAX: usize = 128;
/// The maximum number of streams that are remembered because their response ended before the
/// request body did. Many clients end a body with a separate empty frame. That frame arrives late
/// and would count as a client error if the stream had been forgotten.
const EARLY_RESPONSE_STREAMS_MAX: usize = 16_384;
/// How long streams with an early response are remembered. This exceeds the round-trip time of a
/// slow network path.
const EARLY_RESPONSE_RETENTION: Duration = Duration::from_secs(5);

/// A GOAWAY frame with no error and the highest stream ID, which tells the client to open no more
/// streams (RFC 9113 §6.8).
const GRACEFUL_GOAWAY: &[u8] = &[
    0, 0, 8, 7, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0,
];

/// The inspectors for the frames of a connection.
#[derive(Debug)]
pub(super) struct FrameInspectors {
    /// The inspector for received frames.
    pub(super) blocks: Blocks,
    /// The inspector for sent frames.
    pub(super) sent: Sent,
}

/// Serves streams until the connection ends.
pub(super) async fn serve<I>(connection: &Rc<Downstream>, mut io: Watched<I>)
where
    I: AsyncRead + AsyncWrite + Unpin + 'static,
{
    connection.protocol.set(Protocol::Http2);
    connection.enter(Phase::Idle);
    let header_bytes_max = connection.listener().options.header_bytes_max;
    // h2's limit is twice the gateway's, so that the gateway rejects most oversized headers itself
    // and can report the reason.
    let refused_bytes = header_bytes_max.saturating_mul(2);
    let findings = Rc::new(Findings::default());
    let blocks = Blocks::new(
        refused_bytes,
        header_bytes_max,
        Rc::clone(&findings),
        connection.worker().now(),
    );
    io.follow_frames(FrameInspectors {
        blocks,
        sent: Sent::default(),
    });
    serve_frames(connection, Box::new(io), refused_bytes, findings).await;
}

async fn serve_frames(
    connection: &Rc<Downstream>,
    io: LocalStream,
    refused_bytes: usize,
    findings: Rc<Findings>,
) {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(u32::try_from(refused_bytes).unwrap_or(u32::MAX))
        .max_send_buffer_size(SEND_BUFFER_BYTES_MAX);
    builder.initial_window_size(STREAM_WINDOW_BYTES);
    builder
        .max_pending_accept_reset_streams(RESET_BEFORE_ACCEPT_MAX)
        .max_local_error_reset_streams(Some(RESET_FOR_ERRORS_MAX));
    builder
        .max_concurrent_reset_streams(EARLY_RESPONSE_STREAMS_MAX)
        .reset_stream_duration(EARLY_RESPONSE_RETENTION);
    builder
        .data_frame_budget(SMALL_FRAMES_MAX)
        .enable_connect_protocol();
    let outbox = Http2Io::new(io, PREFACE.len());
    let mut accepting = pin!(accept(
        connection,
        // Boxed so that its memory is freed when it completes.
        Box::pin(builder.handshake(outbox.clone())),
        outbox.clone(),
        &findings
    ));
    let mut writes = Writes {
        outbox,
        is_deferred: false,
    };
    let served = pin!(poll_fn(|cx| {
        writes.outbox.begin_turn();
        if connection.http1.should_rest.get() {
            writes.outbox.release_buffer();
        }
        let served = accepting.as_mut().poll(cx);
        match (served, writes.poll(cx)) {
            (Poll::Ready(Err(error)), _) => {
                let lost = findings
                    .is_exhausted()
                    .then_some(reason_name(Reason::PROTOCOL_ERROR));
                if let Some(reason) = client_error_label(&error).or(lost) {
                    connection
                        .worker()
                        .metrics
                        .connections_ended
                        .with_label_values(&[reason])
                        .inc();
                }
                Poll::Ready(Err(io::Error::other(error)))
            }
            (_, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (served, _) => served.map(|_| Ok(())),
        }
    }));
    if let Some(Err(error)) = connection.unless_closed(served).await {
        tracing::debug!(client = %connection.peer(), %error, "client connection ended");
    }
    // Send the remaining output, in particular the GOAWAY frame with the reason for closing.
    connection
        .unless_closed(pin!(poll_fn(|cx| writes.outbox.poll_send(cx))))
        .await;
}

/// Returns the metric label for `error` if the client caused it by violating the protocol or a
/// limit.
fn client_error_label(error: &h2::Error) -> Option<&'static str> {
    error
        .reason()
        .filter(|reason| error.is_library() && *reason != Reason::NO_ERROR)
        .map(reason_name)
}

/// Returns the metric label for an error code (RFC 9113 §7).
pub(super) fn reason_name(reason: Reason) -> &'static str {
    match reason {
        Reason::CANCEL => "cancel",
        Reason::COMPRESSION_ERROR => "compression_error",
        Reason::ENHANCE_YOUR_CALM => "enhance_your_calm",
        Reason::FLOW_CONTROL_ERROR => "flow_control_error",
        Reason::FRAME_SIZE_ERROR => "frame_size_error",
        Reason::INTERNAL_ERROR => "internal_error",
        Reason::NO_ERROR => "no_error",
        Reason::PROTOCOL_ERROR => "protocol_error",
        Reason::REFUSED_STREAM => "refused_stream",
        Reason::STREAM_CLOSED => "stream_closed",
        _ => "other",
    }
}

/// Starts a task for each incoming request, and stops accepting requests after a grace period
/// following GOAWAY.
///
/// By itself, h2 would wait only for a PING acknowledgement, which some clients (such as nghttp2)
/// send ahead of their queued requests.
async fn accept<I>(
    connection: &Rc<Downstream>,
    handshake: Pin<Box<Handshake<Http2Io<I>, Bytes>>>,
    outbox: Http2Io<I>,
    findings: &Rc<Findings>,
) -> Result<(), h2::Error>
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    let mut requests: server::Connection<_, _> = handshake.await?;
    let mut grace_timer = None;
    let mut is_ended = false;
    let mut windows = Windows::default();
    let mut next = poll_fn(|cx| {
        if connection.http2.is_leaving.get() {
            let grace_timer = grace_timer.get_or_insert_with(|| {
                outbox.insert(GRACEFUL_GOAWAY);
                Box::pin(sleep(DRAIN_GRACE))
            });
            if grace_timer.as_mut().poll(cx).is_ready() {
                // Repeated calls have no effect.
                requests.graceful_shutdown();
            }
        }
        let accepted = requests.poll_accept(cx);
        if findings.body_bytes.get() >= WIDENED_AFTER_BYTES
            && windows.widen(connection, findings.has_upload.get(), &mut requests)
        {
            cx.waker().wake_by_ref();
        }
        let Some(reason) = findings
            .end()
            .filter(|_| accepted.is_pending() && !std::mem::replace(&mut is_ended, true))
        else {
            return accepted;
        };
        connection
            .worker()
            .metrics
            .connections_ended
            .with_label_values(&[reason_name(reason)])
            .inc();
        requests.abrupt_shutdown(reason);
        requests.poll_accept(cx)
    });
    while let Some(accepted) = (&mut next).await {
        let (mut request, reply) = accepted?;
        let stream = reply.stream_id().as_u32();
        let mut is_malformed = findings.take_head(stream);
        if let Some(escaped) = findings.take_target(stream) {
            match raw_target::restore(request.uri(), &escaped) {
                Some(uri) => *request.uri_mut() = uri,
                None => is_malformed = true,
            }
        }
        if is_malformed {
            request.extensions_mut().insert(framing::PSEUDO_FIELDS);
        }
        begin(connection, request, reply, findings);
    }
    Ok(())
}

/// The receive windows of a connection.
#[derive(Default)]
struct Windows {
    widening: Widening,
    has_grown: bool,
    /// The window for each request, until h2 has accepted it as a setting.
    unannounced: Option<u32>,
}

impl Windows {
    /// Widens the windows as far as the node's budget allows. Returns true if h2 has something to send.
    fn widen<I: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &Downstream,
        has_upload: bool,
        requests: &mut server::Connection<I, Bytes>,
    ) -> bool {
        let wanted = if has_upload {
            UPLOAD_WINDOW_BYTES
        } else {
            CONNECTION_WINDOW_BYTES
        };
        let granted = self.widening.widen(connection, wanted);
        if let Some(bytes) = granted.filter(|_| has_upload) {
            self.unannounced = Some(bytes / 8 * 3);
        }
        let is_first = !std::mem::replace(&mut self.has_grown, true);
        let widened = granted.or(is_first.then_some(WINDOW_BYTES_MIN));
        widened.inspect(|bytes| requests.set_target_window_size(*bytes));
        // This fails until the client has acknowledged the earlier settings.
        let announce = |bytes: &mut u32| requests.set_initial_window_size(*bytes).is_ok();
        self.unannounced.take_if(announce).or(widened).is_some()
    }
}

/// Spawns the task for one stream.
fn begin(
    connection: &Rc<Downstream>,
    request: Request<RecvStream>,
    reply: SendResponse<Bytes>,
    findings: &Rc<Findings>,
) {
    let open = OpenStream::new(connection);
    let inspected = Inspected(Rc::clone(findings), reply.stream_id().as_u32());
    // Boxed here because the future is large and is moved twice before its task owns it.
    let mut exchange = Box::pin(stream::serve(
        Rc::clone(open.stream()),
        request,
        reply,
        Rc::clone(findings),
    ));
    tokio::task::spawn_local(async move {
        let (stream, _inspected) = (open.stream(), inspected);
        let tunnel_stream = stream.unless_closed(exchange.as_mut()).await.flatten();
        // Dropping an unfinished exchange resets the stream.
        drop(exchange);
        let tunnel = stream.exchange.tunnel.take();
        if let (Some(tunnel_stream), Some(tunnel)) = (tunnel_stream, tunnel) {
            stream
                .unless_closed(Box::pin(tunnel.run(stream, tunnel_stream)).as_mut())
                .await;
        }
    });
}

/// The writer for the output of all streams. It delays each write by one scheduler turn, so that
/// responses that are ready at the same time share one system call.
struct Writes<I> {
    outbox: Http2Io<I>,
    is_deferred: bool,
}

impl<I: AsyncWrite + Unpin> Writes<I> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.outbox.is_empty() {
            return Poll::Ready(Ok(()));
        }
        if !std::mem::replace(&mut self.is_deferred, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.outbox.poll_send(cx))?;
        self.is_deferred = false;
        Poll::Ready(Ok(()))
    }
}

/// A guard that removes the findings about a stream when its task ends.
struct Inspected(Rc<Findings>, u32);

impl Drop for Inspected {
    fn drop(&mut self) {
        self.0.forget(self.1);
    }
}
