//! A backend that responds with a description of each request.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 256;

/// The delays and failures of a backend.
#[derive(Debug, Clone, Default)]
pub(super) struct Behaviour {
    /// The average delay. Without `workers`, single delays follow an exponential distribution.
    pub(super) delay: Duration,
    /// The share of requests that get a 500 response.
    pub(super) failure_share: f64,
    /// The workers, if they are limited. They finish a request even if its client has left.
    pub(super) workers: Option<Arc<Semaphore>>,
    /// The signal for each request.
    pub(super) called: Arc<Notify>,
}

/// The running backend, which stops when this value is dropped.
#[derive(Debug)]
pub(super) struct Backend {
    /// The address that the backend listens on.
    pub(super) address: SocketAddr,
    _tasks: JoinSet<()>,
}

impl Backend {
    /// Starts the backend on a free loopback port.
    pub(super) async fn start() -> io::Result<Backend> {
        Backend::start_with(Behaviour::default()).await
    }

    /// Like [`Backend::start`], but with delays and failures.
    pub(super) async fn start_with(behaviour: Behaviour) -> io::Result<Backend> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(listener, behaviour));
        Ok(Backend {
            address,
            _tasks: tasks,
        })
    }
}

async fn accept(listener: TcpListener, behaviour: Behaviour) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        while connections.try_join_next().is_some() {}
        let Ok((stream, _)) = listener.accept().await else {
            continue;
        };
        let behaviour = behaviour.clone();
        connections.spawn(async move {
            let mut server = http1::Builder::new();
            server
                .timer(TokioTimer::new())
                .half_close(behaviour.workers.is_some())
                .header_read_timeout(Duration::from_secs(60));
            // Client disconnects and protocol errors are irrelevant to the demo.
            let service = service_fn(|request| echo(request, behaviour.clone()));
            let _ = server.serve_connection(TokioIo::new(stream), service).await;
            drop(permit);
        });
    }
}

async fn echo(
    request: Request<Incoming>,
    behaviour: Behaviour,
) -> Result<Response<Full<Bytes>>, Infallible> {
    behaviour.called.notify_waiters();
    if let Some(workers) = behaviour.workers {
        let work = async move {
            let _worker = workers.acquire().await;
            sleep(behaviour.delay).await;
        };
        // The task fails only if the demo is stopping.
        let _ = tokio::spawn(work).await;
    } else if !behaviour.delay.is_zero() {
        sleep(behaviour.delay.mul_f64((1.0 - fastrand::f64()).ln().abs())).await;
    }
    let host = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let body = json!({"backend": "echo", "method": request.method().as_str(), "path": request.uri()
        .path(), "host": host});
    let mut response = Response::new(Full::new(Bytes::from(format!("{body}\n"))));
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        header::HeaderValue::from_static("application/json"),
    );
    if fastrand::f64() < behaviour.failure_share {
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    }
    Ok(response)
}
