//! One active health check, which opens a new connection, sends a request and evaluates the
//! response.

use std::error::Error;
use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes, BytesMut};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::{HeaderMap, Request, Response, Version};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use raftgate_base::hyper_client;
use raftgate_base::pb::health::{self, ServingStatus};
use raftgate_model::spec::{ActiveCheck, CheckRequest, HeaderValue, ServiceSpec, socket_path};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::endpoint::Endpoint;
use std::sync::Arc;

/// The maximum size of the response to a gRPC check.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The size of a gRPC message prefix, which consists of a compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// The number of a body's first bytes in which the expected text must be.
const SEARCHED_BYTES: usize = 64 * 1024;

/// The settings of a service's active checks.
#[derive(Debug)]
pub(super) struct Check {
    pub(super) policy: Arc<ActiveCheck>,
    pub(super) expected_body: Option<String>,
}

impl Check {
    pub(super) fn of(policy: &Arc<ActiveCheck>, service: &ServiceSpec) -> Check {
        Check {
            policy: Arc::clone(policy),
            expected_body: service.expected_body.clone(),
        }
    }
}

/// Checks `endpoint` once, and returns the status of an HTTP check. The error is a human-readable reason.
pub(super) async fn check(endpoint: &Endpoint, settings: &Check) -> Result<Option<u16>, String> {
    let ActiveCheck {
        request,
        headers,
        timeout: time,
        ..
    } = &*settings.policy;
    let checking = async {
        match request {
            CheckRequest::Tcp => {
                let opened = endpoint.connect_for_check().await;
                endpoint.counted(&opened);
                opened.map(|_| None).map_err(|failure| describe(&failure))
            }
            CheckRequest::Http {
                path,
                host,
                expected_statuses,
            } => {
                let (response, _connection) =
                    send(endpoint, get(endpoint, path, host.as_deref(), headers)?).await?;
                let status = response.status().as_u16();
                if !expected_statuses
                    .iter()
                    .any(|expected| expected.contains(&status))
                {
                    return Err(format!(
                        "GET {path}: status {status}, expected {}",
                        ranges(expected_statuses)
                    ));
                }
                let Some(text) = &settings.expected_body else {
                    return Ok(Some(status));
                };
                if response
                    .headers()
                    .get(CONTENT_ENCODING)
                    .is_some_and(|coding| coding != "identity")
                {
                    return Err(format!(
                        "GET {path}: the body is compressed; send `Accept-Encoding: identity` in the check's headers"
                    ));
                }
                let found = search(response.into_body(), text).await;
                found.map_err(|problem| format!("GET {path}: {problem}"))?;
                Ok(Some(status))
            }
            CheckRequest::Grpc { service } => {
                let (response, _connection) =
                    send(endpoint, health_call(endpoint, service, headers)?).await?;
                serving(response).await.map(|()| None)
            }
        }
    };
    timeout(*time, checking)
        .await
        .unwrap_or_else(|_| Err(format!("no response within {time:?}")))
}

/// Reads `body` until it contains `text`.
async fn search(mut body: Incoming, text: &str) -> Result<(), String> {
    let mut start = Vec::new();
    while start.len() < SEARCHED_BYTES
        && let Some(frame) = body.frame().await
    {
        let data = frame
            .map_err(|error| describe(&error))?
            .into_data()
            .unwrap_or_default();
        let unsearched = start.len().saturating_sub(text.len());
        start.extend_from_slice(&data[..data.len().min(SEARCHED_BYTES - start.len())]);
        if start[unsearched..]
            .windows(text.len())
            .any(|window| window == text.as_bytes())
        {
            return Ok(());
        }
    }
    Err(format!("the body's first 64 KiB do not contain {text:?}"))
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
        .unwrap_or(socket_path(endpoint.address()).map_or(endpoint.address(), |_| "localhost"));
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
        false => builder.uri(path).header(HOST, host.as_bytes()),
    };
    built
        .body(Full::new(body))
        .map_err(|error| error.to_string())
}

/// Sends `request` on a new connection. Returns the response and the connection's task, which
/// closes the connection when dropped.
async fn send(
    endpoint: &Endpoint,
    request: Request<Full<Bytes>>,
) -> Result<(Response<Incoming>, AbortOnDropHandle<()>), String> {
    let opened = endpoint.open_stream().await;
    endpoint.counted(&opened);
    let stream = opened.map_err(|failure| describe(&failure))?;
    let sent = hyper_client::send_once(stream, endpoint.speaks_http2(), request).await;
    sent.map_err(|error| describe(&error))
}

/// Checks that a gRPC health response reports `SERVING`.
async fn serving(response: Response<Incoming>) -> Result<(), String> {
    let status = response.status();
    if !status.is_success() {
        return Err(format!(
            "gRPC health check: HTTP status {}",
            status.as_u16()
        ));
    }
    // A call that fails immediately has its status in the headers.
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

/// Formats status ranges as they are written in a service's spec.
fn ranges(statuses: &[RangeInclusive<u16>]) -> String {
    let range = |range: &RangeInclusive<u16>| match range.start() == range.end() {
        true => range.start().to_string(),
        false => format!("{}-{}", range.start(), range.end()),
    };
    statuses.iter().map(range).collect::<Vec<_>>().join(", ")
}

/// Formats an error with its causes, omitting repeated text.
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
