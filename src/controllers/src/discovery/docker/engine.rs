//! Reads a Docker engine with GET requests. A missing or unknown value affects only its container.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use itertools::Itertools as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_base::sandbox::socket_advice;
use raftgate_config::DockerSocket;
use serde_json::Value;
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio_util::either::Either;

const TIMEOUT: Duration = Duration::from_secs(10);
const LIST_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The events that can change the list. The filter skips the events that every health check causes.
const EVENTS: &str =
    r#"{"event":["start","die","pause","unpause","health_status","connect","disconnect"]}"#;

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

/// A TCP port that a container exposes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub(super) private: u16,
    /// The machine's address and port, if it is published.
    pub(super) public: Option<(String, u16)>,
}

/// A container as its engine lists it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) created: i64,
    pub(super) labels: BTreeMap<String, String>,
    /// Whether the container runs, and passes its health check if it has one.
    pub(super) is_ready: bool,
    pub(super) ports: Vec<Port>,
    /// The container's address in each network.
    pub(super) networks: BTreeMap<String, String>,
    /// The value of `--network`, such as `host` or `container:ID`.
    pub(super) network_mode: String,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Listed {
    pub(super) fn read(entry: &Value) -> Listed {
        let members = |pointer| {
            entry
                .pointer(pointer)
                .and_then(Value::as_object)
                .into_iter()
                .flatten()
        };
        let items = |name: &str| entry[name].as_array().into_iter().flatten();
        let number = |value: &Value| u16::try_from(value.as_u64()?).ok().filter(|port| *port > 0);
        let ports = items("Ports")
            .filter(|port| port["Type"] == "tcp")
            .filter_map(|port| {
                Some(Port {
                    private: number(&port["PrivatePort"])?,
                    public: number(&port["PublicPort"])
                        .map(|public| (text(&port["IP"]).to_owned(), public)),
                })
            });
        let networks = members("/NetworkSettings/Networks").filter_map(|(name, network)| {
            let addresses = ["IPAddress", "GlobalIPv6Address"].map(|field| text(&network[field]));
            let address = addresses
                .into_iter()
                .find(|address| address.parse::<IpAddr>().is_ok())?;
            Some((name.clone(), address.to_owned()))
        });
        // Before API 1.52, only `Status` has the health, as in "Up 3 seconds (health: starting)".
        let in_status = text(&entry["Status"]).split(['(', ')']).nth(1);
        let health = entry["Health"]["Status"].as_str().or(in_status);
        // A linked container also has names such as `/other/alias`.
        let names = items("Names").map(|name| text(name).trim_start_matches('/'));
        Listed {
            id: text(&entry["Id"]).to_owned(),
            name: names
                .min_by_key(|name| name.contains('/'))
                .unwrap_or(text(&entry["Id"]))
                .to_owned(),
            created: entry["Created"].as_i64().unwrap_or_default(),
            labels: members("/Labels")
                .map(|(key, value)| (key.clone(), text(value).to_owned()))
                .collect(),
            is_ready: entry["State"] == "running"
                && matches!(health, None | Some("healthy" | "none" | "")),
            // The engine returns a different order in each call.
            ports: ports.sorted().collect(),
            networks: networks.collect(),
            network_mode: text(&entry["HostConfig"]["NetworkMode"]).to_owned(),
        }
    }
}

/// Sends a request on a new connection, which `tasks` owns.
async fn get(
    socket: &DockerSocket,
    path: &str,
    tasks: &mut JoinSet<hyper::Result<()>>,
) -> Result<Response<Incoming>, EngineError> {
    let (stream, host) = match socket {
        DockerSocket::Unix(path) => (Either::Left(UnixStream::connect(path).await?), "docker"),
        DockerSocket::Tcp(address) => (
            Either::Right(TcpStream::connect(address).await?),
            address.as_str(),
        ),
    };
    let broken = |error: hyper::Error| EngineError::Broken(error.into());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(broken)?;
    tasks.spawn(connection);
    let request = Request::get(path)
        .header(HOST, host)
        .body(Empty::<Bytes>::new())
        .map_err(|_| EngineError::Foreign)?;
    let response = sender.send_request(request).await.map_err(broken)?;
    if response.status() != StatusCode::OK {
        return Err(EngineError::Status(path.to_owned(), response.status()));
    }
    Ok(response)
}

/// Works like [`get`] with the engine's own version of the API, which an upgrade can change at any time.
async fn call(
    socket: &DockerSocket,
    path: &str,
    tasks: &mut JoinSet<hyper::Result<()>>,
) -> Result<Incoming, EngineError> {
    let ping = get(socket, "/_ping", tasks).await?;
    let version = ping
        .headers()
        .get("api-version")
        .and_then(|version| version.to_str().ok())
        .ok_or(EngineError::Foreign)?;
    Ok(get(socket, &format!("/v{version}{path}"), tasks)
        .await?
        .into_body())
}

/// Returns the containers that have not stopped.
pub(super) async fn list(socket: &DockerSocket) -> Result<Vec<Listed>, EngineError> {
    let mut tasks = JoinSet::new();
    let read = async {
        let body = call(socket, "/containers/json", &mut tasks).await?;
        let bytes = Limited::new(body, LIST_BYTES_MAX)
            .collect()
            .await?
            .to_bytes();
        let entries: Vec<Value> =
            serde_json::from_slice(&bytes).map_err(|_| EngineError::Foreign)?;
        Ok(entries.iter().map(Listed::read).collect())
    };
    tokio::time::timeout(TIMEOUT, read)
        .await
        .unwrap_or(Err(EngineError::Silent))
}

/// Calls `on_event` for each event, with the ID if a container has stopped, until the engine ends the stream.
pub(super) async fn watch(
    socket: &DockerSocket,
    on_event: impl Fn(Option<&str>),
) -> Result<(), EngineError> {
    let mut tasks = JoinSet::new();
    let path = format!(
        "/events?filters={}",
        utf8_percent_encode(EVENTS, NON_ALPHANUMERIC)
    );
    let mut body = call(socket, &path, &mut tasks).await?;
    let mut buffer = Vec::new();
    while let Some(Ok(frame)) = body.frame().await
        && buffer.len() < LIST_BYTES_MAX
    {
        buffer.extend(frame.into_data().unwrap_or_default());
        while let Some(end) = memchr::memchr(b'\n', &buffer) {
            let event: Value =
                serde_json::from_slice(buffer.drain(..=end).as_slice()).unwrap_or_default();
            on_event(
                event["Actor"]["ID"]
                    .as_str()
                    .filter(|_| event["Action"] == "die"),
            );
        }
    }
    on_event(None);
    Ok(())
}
