//! Connections to the admin API: bounded in number, and none may stand still for ever.
//!
//! Over TLS the handshake is part of a connection's own task, and holds up no other; where many are under way the oldest gives way
//! ([`HandshakeLimit`]). Who the caller's certificate names travels with each request to [`super::protocol::call`].

pub(super) mod auth;
pub(super) mod connections;
pub(super) mod origin;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::Request;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tower::{Service as _, service_fn};
use tracing::{debug, info, warn};

use self::connections::{Activity, Connections, NEXT_CALL_TIMEOUT, TrackedBody};
use crate::descriptors;
use crate::observe::{Counter, CounterVec};
use crate::tls::{AdminTls, CallerName, HandshakeLimit, HandshakePermit};

/// Open connections; half of the files that no proxied connection takes, where that is less.
const CONNECTIONS_MAX: usize = 2048;
/// How long a client may leave what was sent to it without acknowledgement, or its window closed: one that reads slowly, by buffers of megabytes, opens it
/// once half of them are read.
const SEND_TIMEOUT: Duration = Duration::from_secs(300);
/// How long calls under way may take once the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a client that may still be reading the last answer, once its connection takes no more.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(900);
/// The same for what came while the connection was told to give way.
const GIVING_WAY_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two tries to accept where there is no room, or the system has no more descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Streams of one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// Bytes of a request's head.
const HEAD_BYTES_MAX: u32 = 64 * 1024;
/// How long a caller may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// HTTPS for the admin API.
#[derive(Debug, Clone)]
pub struct Secured {
    /// Its certificate.
    pub tls: Arc<AdminTls>,
    /// Counts handshakes that come to nothing.
    pub failures: CounterVec,
}

/// Serves `router` on `listener`, in clear text unless it is `secured`, until `shutdown` ends, then finishes the calls under way. Connections that had
/// to give way to others are counted by `dismissed`.
pub async fn serve(
    listener: TcpListener,
    secured: Option<Secured>,
    router: Router,
    dismissed: Counter,
    shutdown: impl Future<Output = ()>,
) {
    let stopping = CancellationToken::new();
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX.min(descriptors::kept() / 2)));
    let mut connections = JoinSet::new();
    let mut handshakes = HandshakeLimit::default();
    let mut crowd = Connections::default();
    let mut shutdown = pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = accept(&listener) => accepted,
        };
        match accepted {
            Ok(stream) => {
                let permit = tokio::select! {
                    () = &mut shutdown => break,
                    permit = make_room(&room, &mut crowd, &dismissed) => permit,
                };
                let secured = secured.clone().map(|secured| (secured, handshakes.begin()));
                let serving = connection(
                    stream,
                    secured,
                    router.clone(),
                    crowd.join(),
                    stopping.clone(),
                );
                connections.spawn(async move {
                    let _permit = permit;
                    serving.await;
                });
            }
            Err(error) => {
                warn!(%error, "admin connection not accepted");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    stopping.cancel();
    let drained = timeout(DRAIN_TIMEOUT, async {
        while connections.join_next().await.is_some() {}
    })
    .await;
    info!(complete = drained.is_ok(), "admin connections drained");
    connections.shutdown().await;
}

async fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    let (stream, _) = listener.accept().await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT))?;
    Ok(stream)
}

/// Room for one more connection. Where there is none, those that are idle give way.
async fn make_room(
    room: &Arc<Semaphore>,
    crowd: &mut Connections,
    dismissed: &Counter,
) -> Option<OwnedSemaphorePermit> {
    loop {
        if let Ok(permit) = Arc::clone(room).try_acquire_owned() {
            return Some(permit);
        }
        dismissed.inc_by(crowd.close_idle() as u64);
        if let Ok(permit) = timeout(ACCEPT_PAUSE, Arc::clone(room).acquire_owned()).await {
            return permit.ok();
        }
    }
}

async fn connection(
    stream: TcpStream,
    secured: Option<(Secured, HandshakePermit)>,
    router: Router,
    activity: Arc<Activity>,
    stopping: CancellationToken,
) {
    let Some((Secured { tls, failures }, place)) = secured else {
        return calls(stream, false, None, router, activity, stopping).await;
    };
    let handshake = tokio::select! {
        handshake = place.hold(tls.accept(stream, HANDSHAKE_TIMEOUT)) => handshake,
        () = stopping.cancelled() => return,
        () = activity.dismissed() => return,
    };
    match handshake {
        Ok((stream, caller)) => {
            activity.is_ready();
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            calls(stream, is_http2, caller, router, activity, stopping).await;
        }
        Err(error) => {
            failures.with_label_values(&["admin", error.reason()]).inc();
            debug!(%error, "admin connection without a handshake");
        }
    }
}

/// The calls of one connection, all of them of `caller` where its certificate names one.
async fn calls(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_http2: bool,
    caller: Option<CallerName>,
    router: Router,
    activity: Arc<Activity>,
    stopping: CancellationToken,
) {
    let mut builder = Builder::new(TokioExecutor::new());
    if is_http2 {
        // Sends its settings without waiting for the client: a node that takes this for a peer address waits for them.
        builder = builder.http2_only();
    }
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(NEXT_CALL_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(NEXT_CALL_TIMEOUT)
        .keep_alive_timeout(SEND_TIMEOUT)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX);
    let calls = Arc::clone(&activity);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(caller) = &caller {
            request.extensions_mut().insert(caller.clone());
        }
        let call = calls.begin();
        let answer = router.clone().call(request);
        async move {
            answer
                .await
                .map(|answer| answer.map(|body| Body::new(TrackedBody::new(body, call))))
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
        // The library has no timeout before it knows the protocol, and none for HTTP/2 without streams.
        has_called = activity.idle() => {
            connection.as_mut().graceful_shutdown();
            let ending = timeout(if has_called { LAST_ANSWER_TIMEOUT } else { DRAIN_TIMEOUT }, connection);
            tokio::select! {
                ended = ending => ended.unwrap_or(Ok(())),
                () = activity.dismissed() => Ok(()),
            }
        }
        () = activity.dismissed() => {
            connection.as_mut().graceful_shutdown();
            timeout(GIVING_WAY_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        debug!(%error, "admin connection ended");
    }
}
