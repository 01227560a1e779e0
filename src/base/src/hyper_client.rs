//! Opens hyper's client connections, for the program's own requests. The requests of clients use
//! the connections of `upstream` instead.
//!
//! The errors of a connection's task are ignored, because they also surface as errors of its responses.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_local;
use tokio_util::task::AbortOnDropHandle;

/// The sending side of an HTTP/1.1 connection.
pub type Sender = http1::SendRequest<Full<Bytes>>;

/// Starts HTTP/1.1 on `stream`. A task drives the connection until the sender and its responses are dropped.
pub async fn open(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// A connection that closes when it is dropped, even if a response is still being read.
#[derive(Debug)]
pub struct Connection {
    sender: AnySender,
    task: AbortOnDropHandle<hyper::Result<()>>,
}

#[derive(Debug)]
enum AnySender {
    Http1(Sender),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Connection {
    /// Starts HTTP/1.1 on `stream`.
    pub async fn http1(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> hyper::Result<Connection> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Connection {
            sender: AnySender::Http1(sender),
            task: AbortOnDropHandle::new(tokio::spawn(connection)),
        })
    }

    /// Starts HTTP/2 on `stream`.
    pub async fn http2(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> hyper::Result<Connection> {
        let (sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        Ok(Connection {
            sender: AnySender::Http2(sender),
            task: AbortOnDropHandle::new(tokio::spawn(connection)),
        })
    }

    /// Returns true if the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.task.is_finished()
    }

    /// Waits until the connection accepts a further request. The first request need not wait.
    pub async fn ready(&mut self) -> hyper::Result<()> {
        match &mut self.sender {
            AnySender::Http1(sender) => sender.ready().await,
            AnySender::Http2(_) => Ok(()),
        }
    }

    /// Sends a request, and returns the response as soon as its headers have arrived.
    pub async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> hyper::Result<Response<Incoming>> {
        match &mut self.sender {
            AnySender::Http1(sender) => sender.send_request(request).await,
            AnySender::Http2(sender) => sender.send_request(request).await,
        }
    }
}

/// Sends one request on `stream`. Returns the response and the connection's task, which runs on this
/// thread and closes the connection when dropped.
pub async fn send_once(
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
