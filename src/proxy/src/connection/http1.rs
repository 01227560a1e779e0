//! Serves HTTP/1.1 (RFC 9112) on a client connection, and the tunnel that may follow an upgrade.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use raftgate_upstream::ClientBody;
use tokio::io::{AsyncRead, AsyncWrite};

use super::super::exchange;
use super::framing_guard::FramingGuard;
use super::io::Watched;
use super::{Downstream, Protocol, lingering_close};

/// The size that hyper's buffer may grow to, which is enough for a 64 KiB body and its headers.
/// This limit is raised if the listener allows larger headers.
const BUFFER_BYTES_MIN: usize = 80 * 1024;

/// Serves requests until the connection ends or is upgraded, and then runs the tunnel.
pub(super) async fn serve<I>(connection: &Rc<Downstream>, io: Watched<I>)
where
    I: AsyncRead + AsyncWrite + Unpin + 'static,
{
    connection.protocol.set(Protocol::Http1);
    let mut framed = FramingGuard::new(io, connection);
    // Boxed because the future is large and an idle connection does not need it.
    while let Some(resting) = Box::pin(serve_until_rest(connection, framed)).await {
        framed = resting;
        if let Some(tunnel) = connection.exchange.tunnel.take() {
            let mut copying = Box::pin(tunnel.run(connection, framed.into_inner()));
            connection.unless_closed(copying.as_mut()).await;
            return;
        }
        let waited = connection.unless_closed(pin!(framed.wait())).await;
        match waited {
            Some(Ok(())) => {}
            Some(Err(_)) => return,
            None => return Box::pin(lingering_close::part(connection, framed)).await,
        }
    }
}

/// Serves requests until the connection has been idle for a while or is upgraded, then frees
/// hyper's buffers and returns the socket. Returns `None` if the connection has ended.
///
/// Rare paths are boxed to keep this future small.
async fn serve_until_rest<I>(
    connection: &Rc<Downstream>,
    framed: FramingGuard<I>,
) -> Option<FramingGuard<I>>
where
    I: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let header_bytes_max = connection.listener().options.header_bytes_max;
    let mut builder = http1::Builder::new();
    // The worker's tick enforces this timeout, because hyper's timer would allocate for each
    // request.
    builder.header_read_timeout(None);
    // `max_headers` is not set, because hyper's default already equals the checker's `FIELDS_MAX`,
    // and an explicit limit would add a loop over that many slots.
    builder.half_close(false).max_header_size(header_bytes_max);
    builder.max_buf_size(header_bytes_max.max(BUFFER_BYTES_MIN));
    let service = service_fn(|request| {
        exchange::serve(Rc::clone(connection), request.map(ClientBody::Http1))
    });
    let mut serving = builder.serve_connection(TokioIo::new(framed), service);
    let until_rest = pin!(poll_fn(|cx| {
        let mut served = Pin::new(&mut serving).poll(cx);
        if served.is_pending() && connection.is_body_just_asked() {
            // hyper delivers a body only after it is requested, but usually has it buffered
            // already. Poll again now, while the bytes are still in the CPU cache.
            served = Pin::new(&mut serving).poll(cx);
        }
        match served {
            Poll::Ready(served) => Poll::Ready(Some(served)),
            Poll::Pending if connection.is_at_rest() => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }));
    let Some(served) = connection.unless_closed(until_rest).await else {
        Box::pin(lingering_close::part(
            connection,
            serving.into_parts().io.into_inner(),
        ))
        .await;
        return None;
    };
    let parts = serving.into_parts();
    let framed = parts.io.into_inner();
    let Some(served) = served else {
        // All requests are complete, so hyper's buffer should be empty. If it is not, the state of
        // the connection is unknown.
        if !parts.read_buf.is_empty() {
            return None;
        }
        connection.worker().metrics.connections_rested.inc();
        return Some(framed);
    };
    if let Err(error) = &served {
        tracing::debug!(client = %connection.peer(), %error, "client connection ended");
        match error.is_parse() || error.is_parse_too_large() {
            // hyper sent its own error response, without a problem document. The framing guard
            // should have rejected this request first.
            true => connection.count_refusal("library"),
            false if framed.has_refused() => {}
            false => return None,
        }
    }
    let Some(tunnel) = connection.exchange.tunnel.take() else {
        connection
            .unless_closed(Box::pin(lingering_close::end(connection, framed)).as_mut())
            .await;
        return None;
    };
    if !parts.read_buf.is_empty() || framed.has_refused() {
        // The client sent these bytes before it could have known that the upgrade was accepted, so
        // they may be a smuggled request.
        tracing::debug!(client = %connection.peer(), "the client sent data before the upgrade was accepted");
        return None;
    }
    connection.exchange.tunnel.replace(Some(tunnel));
    Some(framed)
}
