//! Reads the engine of Docker or Podman with GET requests.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::header::HOST;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_base::hyper_client::Connection;
use raftgate_base::sandbox::socket_advice;
use raftgate_base::stream::BoxedStream;
use raftgate_config::DockerSocket;
use serde_json::Value;
use tokio::net::{TcpStream, UnixStream};

use super::listed::Listed;

const TIMEOUT: Duration = Duration::from_secs(10);
const LIST_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The number of containers whose details are requested at the same time.
const DETAILS_AT_ONCE: usize = 4;
/// The events that can change the list. The filter skips the events that every health check causes.
const EVENTS: &str = r#"{"event":["start","die","died","rename","pause","unpause","health_status","connect","disconnect"]}"#;

/// The reason why the engine cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum EngineError {
    #[error(
        "{0}; check that Docker runs, and that this node's user may open `docker.socket`{advice}",
        advice = socket_advice(.0, "docker")
    )]
    Connect(#[from] io::Error),
    #[error("the connection has failed: {0}")]
    Broken(#[from] Box<dyn std::error::Error + Send + Sync>),
    #[error("GET {0} gets {1}; a socket proxy must allow that call")]
    Status(String, StatusCode),
    #[error("the response is not Docker's; check `docker.socket`")]
    Foreign,
    #[error("it does not respond")]
    Silent,
}

/// The containers that have not stopped, and the facts about their engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Listing {
    pub(super) containers: Vec<Listed>,
    pub(super) is_podman: bool,
    /// Whether the engine runs without root, and so has its networks in a namespace of its own.
    pub(super) is_rootless: bool,
}

/// A change in the engine.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// The engine reports all changes from now on.
    Subscribed,
    /// The container with this ID has stopped.
    Stopped(&'a str),
    Other,
}

/// The body of a response, and its connection.
struct Reply {
    body: Incoming,
    _connection: Connection,
}

/// Sends a request on a new connection. Also returns true if the server runs without root.
async fn get(socket: &DockerSocket, path: &str) -> Result<(Response<Reply>, bool), EngineError> {
    let (stream, host, is_rootless): (BoxedStream, _, _) = match socket {
        DockerSocket::Unix(path) => {
            let stream = UnixStream::connect(path).await?;
            let is_rootless = stream.peer_cred()?.uid() != 0;
            (Box::new(stream), "docker", is_rootless)
        }
        DockerSocket::Tcp(address) => (
            Box::new(TcpStream::connect(address).await?),
            address.as_str(),
            false,
        ),
    };
    let broken = |error: hyper::Error| EngineError::Broken(error.into());
    let mut connection = Connection::http1(stream).await.map_err(broken)?;
    let request = Request::get(path)
        .header(HOST, host)
        .body(Full::default())
        .map_err(|_| EngineError::Foreign)?;
    let response = connection.send(request).await.map_err(broken)?;
    if response.status() != StatusCode::OK {
        return Err(EngineError::Status(path.to_owned(), response.status()));
    }
    Ok((
        response.map(|body| Reply {
            body,
            _connection: connection,
        }),
        is_rootless,
    ))
}

/// Returns the prefix for the engine's own version of the API, which an upgrade can change at any time, and a
/// listing without containers.
async fn ping(socket: &DockerSocket) -> Result<(String, Listing), EngineError> {
    let (response, is_rootless) = get(socket, "/_ping").await?;
    let headers = response.headers();
    let version = headers
        .get("api-version")
        .and_then(|version| version.to_str().ok())
        .ok_or(EngineError::Foreign)?;
    let listing = Listing {
        containers: Vec::new(),
        is_podman: headers.contains_key("libpod-api-version"),
        is_rootless,
    };
    Ok((format!("/v{version}"), listing))
}

async fn get_json(socket: &DockerSocket, path: &str) -> Result<Value, EngineError> {
    let mut reply = get(socket, path).await?.0.into_body();
    let bytes = Limited::new(&mut reply.body, LIST_BYTES_MAX)
        .collect()
        .await?
        .to_bytes();
    serde_json::from_slice(&bytes).map_err(|_| EngineError::Foreign)
}

/// Adds Podman's details to a container. Returns `None` if the container has just been removed.
async fn completed(
    socket: &DockerSocket,
    prefix: &str,
    mut listed: Listed,
) -> Result<Option<Listed>, EngineError> {
    let id = utf8_percent_encode(&listed.id, NON_ALPHANUMERIC);
    match get_json(socket, &format!("{prefix}/containers/{id}/json")).await {
        Err(EngineError::Status(_, StatusCode::NOT_FOUND)) => Ok(None),
        // One broken container must not keep the others from being listed.
        Err(EngineError::Status(_, status)) if status.is_server_error() => {
            listed.is_ready = false;
            Ok(Some(listed))
        }
        details => {
            listed.complete(&details?);
            Ok(Some(listed))
        }
    }
}

pub(super) async fn list(socket: &DockerSocket) -> Result<Listing, EngineError> {
    let read = async {
        let (prefix, mut listing) = ping(socket).await?;
        let entries = get_json(socket, &format!("{prefix}/containers/json")).await?;
        listing.containers = entries
            .as_array()
            .ok_or(EngineError::Foreign)?
            .iter()
            .map(Listed::read)
            .collect();
        if listing.is_podman {
            let details =
                stream::iter(listing.containers).map(|listed| completed(socket, &prefix, listed));
            let all: Vec<_> = details.buffered(DETAILS_AT_ONCE).try_collect().await?;
            listing.containers = all.into_iter().flatten().collect();
        }
        listing
            .containers
            .sort_unstable_by(|one, other| one.id.cmp(&other.id));
        Ok(listing)
    };
    tokio::time::timeout(TIMEOUT, read)
        .await
        .unwrap_or(Err(EngineError::Silent))
}

/// Calls `on_event` for each event, until the engine ends the stream.
pub(super) async fn watch(
    socket: &DockerSocket,
    on_event: impl Fn(Event<'_>),
) -> Result<(), EngineError> {
    let (prefix, _) = ping(socket).await?;
    let path = format!(
        "{prefix}/events?filters={}",
        utf8_percent_encode(EVENTS, NON_ALPHANUMERIC)
    );
    let mut reply = get(socket, &path).await?.0.into_body();
    on_event(Event::Subscribed);
    let mut buffer = Vec::new();
    // Podman sends an event for each health check, even if its result is the same.
    let mut health = BTreeMap::new();
    while let Some(Ok(frame)) = reply.body.frame().await
        && buffer.len() < LIST_BYTES_MAX
    {
        buffer.extend(frame.into_data().unwrap_or_default());
        while let Some(end) = memchr::memchr(b'\n', &buffer) {
            let mut event: Value =
                serde_json::from_slice(buffer.drain(..=end).as_slice()).unwrap_or_default();
            let id = event["Actor"]["ID"].as_str().unwrap_or_default().to_owned();
            if event["Action"] == "die" || event["Action"] == "died" {
                health.remove(&id);
                on_event(Event::Stopped(&id));
            } else if let Some(status) = event.get_mut("HealthStatus").map(Value::take) {
                if health.insert(id, status.clone()) != Some(status) {
                    on_event(Event::Other);
                }
            } else {
                on_event(Event::Other);
            }
        }
    }
    Ok(())
}
