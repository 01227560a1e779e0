//! One active check of one endpoint: a new connection, a request, and what is wrong with the response.

use std::error::Error;
use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::{HeaderMap, Request, Response, Version};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use tokio::task::spawn_local;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::model::spec::{ActiveCheck, CheckRequest, HeaderValue};
use crate::pb::health::{self, ServingStatus};
use crate::upstream::endpoint::Endpoint;

/// Bytes of a response to a gRPC check.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// In front of each message of gRPC: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// Checks `endpoint` once. Error: what is wrong, for people.
pub(super) async fn check(endpoint: &Endpoint, policy: &ActiveCheck) -> Result<(), String> {
    let ActiveCheck {
        request,
        headers,
        timeout: time,
        ..
    } = policy;
    let checking = async {
        match request {
            CheckRequest::Tcp => {
                let opened = endpoint.connect().await;
                endpoint.counted(&opened);
                opened.map(drop).map_err(|failure| describe(&failure))
            }
            CheckRequest::Http {
                path,
                host,
                expected_statuses,
            } => {
                let response =
                    send(endpoint, get(endpoint, path, host.as_deref(), headers)?).await?;
                let status = response.0.status().as_u16();
                match expected_statuses
                    .iter()
                    .any(|expected| expected.contains(&status))
                {
                    true => Ok(()),
                    false => Err(format!(
                        "GET {path}: status {status}, expected {}",
                        ranges(expected_statuses)
                    )),
                }
            }
            CheckRequest::Grpc { service } => {
                let (response, _connection) =
                    send(endpoint, health_call(endpoint, service, headers)?).await?;
                serving(response).await
            }
        }
    };
    timeout(*time, checking)
        .await
        .unwrap_or_else(|_| Err(format!("no response within {time:?}")))
}

fn get(
    endpoint: &Endpoint,
    path: &str,
    host: Option<&str>,
    headers: &[HeaderValue],
) -> Result<Request<Full<Bytes>>, String> {
    request(endpoint, "GET", path, host, headers, Bytes::new())
}

fn health_call(
    endpoint: &Endpoint,
    service: &str,
    headers: &[HeaderValue],
) -> Result<Request<Full<Bytes>>, String> {
    let message = health::request(service);
    let mut body = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    body.put_u8(0);
    body.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    body.put_slice(&message);
    let mut request = request(
        endpoint,
        "POST",
        "/grpc.health.v1.Health/Check",
        None,
        headers,
        body.freeze(),
    )?;
    request.headers_mut().insert(
        CONTENT_TYPE,
        http::HeaderValue::from_static("application/grpc"),
    );
    request
        .headers_mut()
        .insert(TE, http::HeaderValue::from_static("trailers"));
    Ok(request)
}

fn request(
    endpoint: &Endpoint,
    method: &str,
    path: &str,
    host: Option<&str>,
    headers: &[HeaderValue],
    body: Bytes,
) -> Result<Request<Full<Bytes>>, String> {
    let mut headers: HeaderMap = headers
        .iter()
        .map(|header| (header.name.clone(), header.value.clone()))
        .collect();
    headers
        .entry(USER_AGENT)
        .or_insert(http::HeaderValue::from_static("raftgate"));
    let host_header = headers.remove(HOST);
    let host = host
        .or_else(|| host_header.as_ref()?.to_str().ok())
        .unwrap_or(endpoint.address());
    let builder = headers.iter().fold(
        Request::builder().method(method),
        |builder, (name, value)| builder.header(name, value),
    );
    let built = match endpoint.speaks_http2() {
        true => {
            let scheme = if endpoint.is_secured() {
                "https"
            } else {
                "http"
            };
            builder
                .version(Version::HTTP_2)
                .uri(format!("{scheme}://{host}{path}"))
        }
        false => builder.uri(path).header(HOST, host),
    };
    built
        .body(Full::new(body))
        .map_err(|error| error.to_string())
}

/// The response, and what drives its connection, which closes when it is dropped.
async fn send(
    endpoint: &Endpoint,
    request: Request<Full<Bytes>>,
) -> Result<(Response<Incoming>, AbortOnDropHandle<()>), String> {
    let opened = endpoint.open_stream().await;
    endpoint.counted(&opened);
    let stream = TokioIo::new(opened.map_err(|failure| describe(&failure))?);
    let said = |error: hyper::Error| describe(&error);
    // Errors of the connection are those of the response too.
    if endpoint.speaks_http2() {
        let (mut sender, connection) = http2::handshake(LocalExecutor, stream)
            .await
            .map_err(said)?;
        let driver = AbortOnDropHandle::new(spawn_local(async move { drop(connection.await) }));
        Ok((sender.send_request(request).await.map_err(said)?, driver))
    } else {
        let (mut sender, connection) = http1::handshake(stream).await.map_err(said)?;
        let driver = AbortOnDropHandle::new(spawn_local(async move { drop(connection.await) }));
        Ok((sender.send_request(request).await.map_err(said)?, driver))
    }
}

/// Spawns what a connection of HTTP/2 needs on the monitor's own thread.
#[derive(Debug, Clone, Copy)]
struct LocalExecutor;

impl<F: Future<Output: 'static> + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        spawn_local(future);
    }
}

/// Whether the response says that the service takes calls.
async fn serving(response: Response<Incoming>) -> Result<(), String> {
    let status = response.status();
    if !status.is_success() {
        return Err(format!(
            "gRPC health check: HTTP status {}",
            status.as_u16()
        ));
    }
    // A call that fails at once has its status among the headers.
    grpc_status(response.headers())?;
    let body = Limited::new(response.into_body(), MESSAGE_BYTES_MAX)
        .collect()
        .await;
    let body = body.map_err(|error| format!("gRPC health check: {error}"))?;
    if let Some(trailers) = body.trailers() {
        grpc_status(trailers)?;
    }
    let bytes = body.to_bytes();
    let message = bytes
        .get(PREFIX_BYTES..)
        .ok_or("gRPC health check: no message")?;
    match health::response(message) {
        Ok(ServingStatus::Serving) => Ok(()),
        Ok(ServingStatus::NotServing) => Err("gRPC health check: NOT_SERVING".into()),
        Ok(ServingStatus::Unknown) => Err("gRPC health check: UNKNOWN".into()),
        Err(error) => Err(format!("gRPC health check: {error}")),
    }
}

fn grpc_status(headers: &HeaderMap) -> Result<(), String> {
    let text = |name: &str| {
        headers
            .get(name)
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    match text("grpc-status") {
        None => Ok(()),
        Some(status) if status == "0" => Ok(()),
        Some(status) => {
            let hint = if status == "12" {
                " (the server has no health service)"
            } else {
                ""
            };
            Err(format!(
                "gRPC health check: status {status}{hint} {}",
                text("grpc-message").unwrap_or_default()
            )
            .trim_end()
            .to_owned())
        }
    }
}

/// As the service's spec may have it.
fn ranges(statuses: &[RangeInclusive<u16>]) -> String {
    let range = |range: &RangeInclusive<u16>| match range.start() == range.end() {
        true => range.start().to_string(),
        false => format!("{}-{}", range.start(), range.end()),
    };
    statuses.iter().map(range).collect::<Vec<_>>().join(", ")
}

/// An error with its causes, each once.
fn describe(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}
