//! A client for plain HTTP requests to such servers.

use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use super::connector::Connector;
use crate::upstream::tls::ServerProtocol;

const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Characters of an error response that people are shown.
const DETAIL_CHARS_MAX: usize = 200;

/// Sends one request after the other, over one connection as long as it holds.
#[derive(Debug)]
pub struct HttpClient<'a> {
    connector: &'a Connector,
    response_bytes_max: usize,
    connection: Option<SendRequest<Full<Bytes>>>,
}

/// Why there is no response that can be used.
#[derive(Debug)]
pub struct HttpError {
    /// `None`: there is no response at all.
    pub status: Option<StatusCode>,
    /// For people, with the server.
    pub message: String,
}

impl<'a> HttpClient<'a> {
    /// Asks the servers of `connector`.
    pub fn new(connector: &'a Connector) -> HttpClient<'a> {
        HttpClient { connector, response_bytes_max: RESPONSE_BYTES_MAX, connection: None }
    }

    /// The same, without reading more than `bytes` of a response.
    pub fn reading(self, bytes: usize) -> HttpClient<'a> {
        HttpClient { response_bytes_max: bytes, ..self }
    }

    /// Sends a request whose target is a path, and reads the whole response. After an error the next request goes to another server.
    ///
    /// # Errors
    ///
    /// There is no response within `limit`, or none with status 200.
    pub async fn send(&mut self, mut request: Request<Full<Bytes>>, limit: Duration) -> Result<Response<Bytes>, HttpError> {
        let server = self.connector.server().clone();
        let fail = |status, reason: String| {
            self.connector.avoid(&server);
            HttpError { status, message: reason }
        };
        let authority = HeaderValue::from_str(&server.authority()).map_err(|error| fail(None, error.to_string()))?;
        request.headers_mut().insert(HOST, authority);
        let response = timeout(limit, exchange(self.connector, self.connection.take(), request, self.response_bytes_max)).await;
        let response = response.unwrap_or_else(|_| Err(format!("{server}: no response within {}s", limit.as_secs())));
        let (response, connection) = response.map_err(|reason| fail(None, reason))?;
        let status = response.status();
        if status == StatusCode::OK {
            self.connection = Some(connection);
            return Ok(response);
        }
        Err(fail(Some(status), format!("{server} responded with {status}: {}", detail(response.body()))))
    }
}

/// The beginning of an error response, in one line.
fn detail(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    if text.trim_start().starts_with('<') {
        return "a web page; is this the right address and port?".to_owned();
    }
    text.trim().chars().take(DETAIL_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

async fn exchange(
    connector: &Connector,
    connection: Option<SendRequest<Full<Bytes>>>,
    request: Request<Full<Bytes>>,
    response_bytes_max: usize,
) -> Result<(Response<Bytes>, SendRequest<Full<Bytes>>), String> {
    let server = connector.server().clone();
    let told = |error: hyper::Error| format!("{server}: {error}");
    let mut connection = match connection.filter(|connection| !connection.is_closed()) {
        Some(connection) => connection,
        None => {
            let stream = connector.connect(0, ServerProtocol::Http1).await.map_err(|error| error.to_string())?;
            let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(told)?;
            tokio::spawn(connection);
            sender
        }
    };
    connection.ready().await.map_err(told)?;
    let (parts, body) = connection.send_request(request).await.map_err(told)?.into_parts();
    let body = Limited::new(body, response_bytes_max).collect().await.map_err(|error| format!("{server}: {error}"))?;
    Ok((Response::from_parts(parts, body.to_bytes()), connection))
}
