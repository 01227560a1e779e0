//! Opens hyper's client connections, for the gateway's own requests. The requests of clients use
//! `http1` and `http2` instead.
//!
//! The errors of a connection's task are ignored, because they also surface as errors of its responses.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_local;
use tokio_util::task::AbortOnDropHandle;

/// The sending side of an HTTP/1.1 connection.
pub(crate) type Sender = http1::SendRequest<Full<Bytes>>;

/// Starts HTTP/1.1 on `stream`. A task drives the connection until the sender and its responses are dropped.
pub(crate) async fn open(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Sends one request on `stream`. Returns the response and the connection's task, which runs on this
/// thread and closes the connection when dropped.
pub(crate) async fn send_once(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    is_http2: bool,
    request: Request<Full<Bytes>>,
) -> hyper::Result<(Response<Incoming>, AbortOnDropHandle<()>)> {
    let stream = TokioIo::new(stream);
    if is_http2 {
        let (mut sender, connection) = http2::handshake(LocalExecutor, stream).await?;
        let driver = AbortOnDropHandle::new(spawn_local(async move { drop(connection.await) }));
        Ok((sender.send_request(request).await?, driver))
    } else {
        let (mut sender, connection) = http1::handshake(stream).await?;
        let driver = AbortOnDropHandle::new(spawn_local(async move { drop(connection.await) }));
        Ok((sender.send_request(request).await?, driver))
    }
}

/// Spawns the tasks of an HTTP/2 connection on the calling thread.
#[derive(Debug, Clone, Copy)]
struct LocalExecutor;

impl<F: Future<Output: 'static> + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        spawn_local(future);
    }
}
