//! The backends behind the proxies. Each responds to every request with its name, unless a fault
//! makes it misbehave.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::header::HeaderValue;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::routes::BACKEND_HEADER;

/// The response delay of a slow backend. It is well below all timeouts.
const SLOW_DELAY: Duration = Duration::from_millis(400);
/// The delay between attempts to rebind the backend's port, which another connection may be using.
const REBIND_INTERVAL: Duration = Duration::from_millis(20);

/// A backend's behaviour. Changing it closes all connections, as if the process had exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// Responds normally.
    Well,
    /// Does not listen.
    Gone,
    /// Resets the connection after receiving a request.
    Resets,
    /// Responds after a delay.
    Slow,
    /// Closes its half of the connection after receiving a request, without responding.
    HalfCloses,
}

/// A backend server that runs until it is dropped.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    behaviour: watch::Sender<Behaviour>,
    _tasks: JoinSet<()>,
}

impl Backend {
    /// Starts a backend on a free port of `host`.
    pub(crate) async fn start(name: String, host: &str) -> anyhow::Result<Backend> {
        let listener = TcpListener::bind((host, 0)).await?;
        let address = listener.local_addr()?;
        let header = HeaderValue::from_str(&name)?;
        let mut tasks = JoinSet::new();
        let (behaviour, updates) = watch::channel(Behaviour::Well);
        tasks.spawn(serve(listener, address, header, updates));
        Ok(Backend {
            name,
            address,
            behaviour,
            _tasks: tasks,
        })
    }

    /// Changes the backend's behaviour.
    pub(crate) fn behave(&self, behaviour: Behaviour) {
        self.behaviour.send_replace(behaviour);
    }
}

/// Runs the server, closing all connections whenever its behaviour changes.
async fn serve(
    listener: TcpListener,
    address: SocketAddr,
    name: HeaderValue,
    mut updates: watch::Receiver<Behaviour>,
) {
    let mut listener = Some(listener);
    loop {
        let behaviour = *updates.borrow_and_update();
        if behaviour == Behaviour::Gone {
            listener = None;
        } else if listener.is_none() {
            listener = TcpListener::bind(address).await.ok();
        }
        let changed = match &listener {
            Some(listener) => tokio::select! {
                changed = updates.changed() => changed,
                () = accept(listener, &name, behaviour) => return,
            },
            None if behaviour == Behaviour::Gone => updates.changed().await,
            None => {
                tokio::time::sleep(REBIND_INTERVAL).await;
                Ok(())
            }
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn accept(listener: &TcpListener, name: &HeaderValue, behaviour: Behaviour) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            continue;
        };
        while connections.try_join_next().is_some() {}
        match behaviour {
            Behaviour::Resets | Behaviour::HalfCloses => {
                connections.spawn(break_off(stream, behaviour))
            }
            Behaviour::Well | Behaviour::Slow | Behaviour::Gone => {
                connections.spawn(respond(stream, name.clone(), behaviour))
            }
        };
    }
}

async fn respond(stream: TcpStream, name: HeaderValue, behaviour: Behaviour) {
    let service = service_fn(|_: Request<Incoming>| {
        let mut response = Response::new(Empty::<Bytes>::new());
        response.headers_mut().insert(BACKEND_HEADER, name.clone());
        async move {
            if behaviour == Behaviour::Slow {
                tokio::time::sleep(SLOW_DELAY).await;
            }
            Ok::<_, Infallible>(response)
        }
    });
    // The proxy may close the connection in any way, so errors are ignored.
    let _ = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

/// Reads part of a request and closes the connection without responding. Errors are ignored because
/// they only mean that the peer closed the connection first.
async fn break_off(mut stream: TcpStream, behaviour: Behaviour) {
    let mut buffer = [0u8; 4096];
    if stream.read(&mut buffer).await.is_err() {
        return;
    }
    if behaviour == Behaviour::Resets {
        // With a linger time of zero, closing the socket sends a reset.
        let _ = stream.set_zero_linger();
        return;
    }
    let _ = stream.shutdown().await;
    while stream.read(&mut buffer).await.is_ok_and(|count| count > 0) {}
}

/// Sends a request directly to a backend and returns the observed behaviour.
pub(crate) async fn probe(address: SocketAddr) -> Behaviour {
    let Ok(mut stream) = TcpStream::connect(address).await else {
        return Behaviour::Gone;
    };
    let began = tokio::time::Instant::now();
    if stream
        .write_all(b"GET / HTTP/1.1\r\nhost: probe\r\n\r\n")
        .await
        .is_err()
    {
        return Behaviour::Resets;
    }
    match stream.read(&mut [0u8; 4096]).await {
        Err(_) => Behaviour::Resets,
        Ok(0) => Behaviour::HalfCloses,
        Ok(_) if began.elapsed() >= SLOW_DELAY => Behaviour::Slow,
        Ok(_) => Behaviour::Well,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn backend_follows_its_configured_behaviour() {
        let backend = Backend::start("backend-0".to_owned(), "127.0.0.1")
            .await
            .unwrap();
        for behaviour in [
            Behaviour::Gone,
            Behaviour::Resets,
            Behaviour::Slow,
            Behaviour::HalfCloses,
            Behaviour::Gone,
            Behaviour::Well,
        ] {
            backend.behave(behaviour);
            let seen = crate::cluster::wait_for(Duration::from_secs(5), || async {
                Some(probe(backend.address).await).filter(|&seen| seen == behaviour)
            });
            assert_eq!(seen.await, Some(behaviour));
        }
    }
}
