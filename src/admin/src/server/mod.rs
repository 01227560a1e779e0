//! Accepts and serves admin API connections, with limits on their number and idle time.
//!
//! Each TLS handshake runs in its connection's task, so it does not delay other connections. If too
//! many handshakes are in progress, the oldest is aborted ([`HandshakeLimit`]). The address and the name in the
//! client certificate are attached to each request for use by [`super::protocol::call`]. On loopback,
//! so is the finding that the client is another local user.

pub(super) mod connections;
pub(super) mod origin;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::{Extensions, Request};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use raftgate_base::descriptors;
use raftgate_base::stream::BoxedStream;
use raftgate_identity::tls::{AdminTls, HandshakeLimit, HandshakePermit};
use raftgate_observe::{Counter, CounterVec};
use raftgate_raft::local_user;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tower::{Service as _, service_fn};
use tracing::{debug, info, warn};

use self::connections::{Activity, Connections, NEXT_CALL_TIMEOUT, TrackedBody};
use super::access::audit::ClientAddress;
use crate::access::nodes::ClientCertificate;

/// The maximum number of open connections. The effective limit is also capped at half of the file
/// descriptors that remain after the proxy's share.
const CONNECTIONS_MAX: usize = 2048;
/// The maximum time that sent data may remain unacknowledged or the client's receive window may
/// remain closed. The timeout is long because a slow reader with a multi-megabyte buffer reopens
/// its window only after reading half of that buffer.
const SEND_TIMEOUT: Duration = Duration::from_secs(300);
/// The grace period for in-flight calls when the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed for a client to finish reading its last response after the idle timeout
/// expires.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(900);
/// The time allowed for calls that arrive while their connection is being evicted.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between accept attempts when the connection limit is reached or file descriptors are
/// exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The time in which a new connection can make its call, even if the server stops.
const FIRST_CALL_TIME: Duration = Duration::from_millis(250);
/// The maximum number of concurrent streams per HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// The maximum size of a request's headers in bytes.
const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// The time limit for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The TLS settings of the admin API.
#[derive(Debug, Clone)]
pub struct Secured {
    /// The server certificate and client verification settings.
    pub tls: Arc<AdminTls>,
    /// The counter of failed handshakes.
    pub failures: CounterVec,
}

/// Serves `router` on `listener` until `shutdown` completes, then finishes the in-flight calls.
/// Uses TLS if `secured` is set. `dismissed` counts the idle connections that were evicted to make
/// room for new ones.
pub async fn serve(
    listener: TcpListener,
    secured: Option<Secured>,
    router: Router,
    dismissed: Counter,
    shutdown: impl Future<Output = ()>,
) {
    let stopping = CancellationToken::new();
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX.min(descriptors::kept() / 2)));
    let mut connections = JoinSet::new();
    let mut handshakes = HandshakeLimit::default();
    let mut tracker = Connections::default();
    let mut shutdown = pin!(shutdown);
    let mut stop_from = Instant::now();
    let is_local = local_user::is_local(&listener);
    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = accept(&listener) => accepted,
        };
        match accepted {
            Ok(stream) => {
                let permit = tokio::select! {
                    biased;
                    permit = make_room(&permits, &mut tracker, &dismissed) => permit,
                    () = &mut shutdown => break,
                };
                stop_from = Instant::now() + FIRST_CALL_TIME;
                let secured = secured.clone().map(|secured| (secured, handshakes.begin()));
                let serving = connection(
                    stream,
                    is_local,
                    secured,
                    router.clone(),
                    tracker.join(),
                    stopping.clone(),
                );
                connections.spawn(async move {
                    let _permit = permit;
                    serving.await;
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept an admin connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    let mut all_ended = async || while connections.join_next().await.is_some() {};
    let _ = timeout_at(stop_from, all_ended()).await;
    stopping.cancel();
    let drained = timeout(DRAIN_TIMEOUT, all_ended()).await;
    info!(complete = drained.is_ok(), "admin connections drained");
    connections.shutdown().await;
}

async fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    let (stream, _) = listener.accept().await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT))?;
    Ok(stream)
}

/// Acquires a permit for a new connection, evicting idle connections if necessary.
async fn make_room(
    permits: &Arc<Semaphore>,
    tracker: &mut Connections,
    dismissed: &Counter,
) -> Option<OwnedSemaphorePermit> {
    loop {
        if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
            return Some(permit);
        }
        dismissed.inc_by(tracker.close_idle() as u64);
        if let Ok(permit) = timeout(ACCEPT_PAUSE, Arc::clone(permits).acquire_owned()).await {
            return permit.ok();
        }
    }
}

/// Returns the facts about a connection's client that are known before any handshake.
async fn describe_client(stream: &TcpStream, is_local: bool) -> Extensions {
    let mut client = Extensions::new();
    if let Ok(address) = stream.peer_addr() {
        client.insert(ClientAddress(address));
    }
    if is_local && let Err(stranger) = local_user::check(stream).await {
        client.insert(stranger);
    }
    client
}

async fn connection(
    stream: TcpStream,
    is_local: bool,
    secured: Option<(Secured, HandshakePermit)>,
    router: Router,
    activity: Arc<Activity>,
    stopping: CancellationToken,
) {
    let mut client = describe_client(&stream, is_local).await;
    let Some((Secured { tls, failures }, handshake_permit)) = secured else {
        return calls(Box::new(stream), false, client, router, activity, stopping).await;
    };
    let handshake = tokio::select! {
        handshake = handshake_permit.hold(tls.accept(stream, HANDSHAKE_TIMEOUT)) => handshake,
        () = stopping.cancelled() => return,
        () = activity.dismissed() => return,
    };
    match handshake {
        Ok((stream, caller)) => {
            activity.is_ready();
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            if let Some(name) = caller {
                client.insert(name);
            }
            if let Some([certificate, ..]) = stream.get_ref().1.peer_certificates() {
                client.insert(ClientCertificate::new(certificate));
            }
            let distrusted = tls.distrusted(stream.get_ref().1);
            tokio::select! {
                biased;
                () = distrusted => info!("closed an admin connection whose certificate is no longer trusted"),
                () = calls(Box::new(stream), is_http2, client, router, activity, stopping) => {}
            }
        }
        Err(error) => {
            failures.with_label_values(&["admin", error.reason()]).inc();
            debug!(%error, "TLS handshake failed on an admin connection");
        }
    }
}

/// Serves the calls on one connection. `client` is attached to each request.
async fn calls(
    stream: BoxedStream,
    is_http2: bool,
    client: Extensions,
    router: Router,
    activity: Arc<Activity>,
    stopping: CancellationToken,
) {
    let mut builder = Builder::new(TokioExecutor::new());
    if is_http2 {
        // Send SETTINGS without waiting for the client, because a node that mistakes this address
        // for a peer address waits for that frame.
        builder = builder.http2_only();
    }
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(NEXT_CALL_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(NEXT_CALL_TIMEOUT)
        .keep_alive_timeout(SEND_TIMEOUT)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX);
    let calls = Arc::clone(&activity);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().extend(client.clone());
        let call = calls.begin();
        let response = router.clone().call(request);
        async move {
            response
                .await
                .map(|response| response.map(|body| Body::new(TrackedBody::new(body, call))))
        }
    });
    let mut connection =
        pin!(builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(service)));
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stopping.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        // hyper applies no timeout during protocol detection, or to HTTP/2 connections that have no
        // streams.
        has_called = activity.idle() => {
            connection.as_mut().graceful_shutdown();
            let ending = timeout(if has_called { LAST_RESPONSE_TIMEOUT } else { DRAIN_TIMEOUT }, connection);
            tokio::select! {
                ended = ending => ended.unwrap_or(Ok(())),
                () = activity.dismissed() => Ok(()),
            }
        }
        () = activity.dismissed() => {
            connection.as_mut().graceful_shutdown();
            timeout(EVICTION_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        debug!(%error, "admin connection ended");
    }
}

#[cfg(test)]
mod tests {
    use raftgate_raft::local_user::Stranger;

    use super::*;

    #[tokio::test]
    async fn a_closed_socket_is_a_stranger_on_loopback() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await;
        let stream = accept(&listener).await.unwrap();
        let stranger = async |is_local| describe_client(&stream, is_local).await.remove();
        assert_eq!(stranger(true).await, None);
        drop(client);
        assert_eq!(stranger(true).await, Some(Stranger::Unknown));
        assert_eq!(stranger(false).await, None);
    }
}
