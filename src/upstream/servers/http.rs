//! A client for plain HTTP requests to such servers.

use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use super::connector::Connector;
use crate::model::spec::ServerAddress;
use crate::upstream::tls::ServerProtocol;

const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The `User-Agent`. Firewalls in front of some servers refuse requests without one.
const PRODUCT: HeaderValue =
    HeaderValue::from_static(concat!("raftgate/", env!("CARGO_PKG_VERSION")));
/// Characters of an error response that people are shown.
const DETAIL_CHARS_MAX: usize = 200;

/// Sends one request after the other, over one connection as long as it holds.
#[derive(Debug)]
pub struct HttpClient<'a> {
    connector: &'a Connector,
    response_bytes_max: usize,
    returns_redirects: bool,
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
        HttpClient {
            connector,
            response_bytes_max: RESPONSE_BYTES_MAX,
            returns_redirects: false,
            connection: None,
        }
    }

    /// The same, without reading more than `bytes` of a response.
    pub fn reading(self, bytes: usize) -> HttpClient<'a> {
        HttpClient {
            response_bytes_max: bytes,
            ..self
        }
    }

    /// Makes [`HttpClient::send`] return redirects instead of treating them as errors.
    pub(crate) fn returning_redirects(self) -> HttpClient<'a> {
        HttpClient {
            returns_redirects: true,
            ..self
        }
    }

    /// Sends a request whose target is a path, and reads the whole response. After an error the next request goes to another server.
    ///
    /// # Errors
    ///
    /// There is no response within `limit`, or none with status 200.
    pub async fn send(
        &mut self,
        mut request: Request<Full<Bytes>>,
        limit: Duration,
    ) -> Result<Response<Bytes>, HttpError> {
        let server = self.connector.server().clone();
        let fail = |status, reason: String| {
            self.connector.avoid(&server);
            HttpError {
                status,
                message: reason,
            }
        };
        let authority = HeaderValue::from_str(&host_header(&server))
            .map_err(|error| fail(None, error.to_string()))?;
        request.headers_mut().entry(HOST).or_insert(authority);
        request.headers_mut().entry(USER_AGENT).or_insert(PRODUCT);
        let response = timeout(
            limit,
            exchange(
                self.connector,
                self.connection.take(),
                request,
                self.response_bytes_max,
            ),
        )
        .await;
        let response = response
            .unwrap_or_else(|_| Err(format!("{server}: no response within {}s", limit.as_secs())));
        let (response, connection) = response.map_err(|reason| fail(None, reason))?;
        let status = response.status();
        if status == StatusCode::OK || self.returns_redirects && status.is_redirection() {
            self.connection = Some(connection);
            return Ok(response);
        }
        Err(fail(
            Some(status),
            format!(
                "{server} responded with {status}: {}",
                detail(response.body())
            ),
        ))
    }
}

/// Returns the server's authority without the default port, as other clients send it.
fn host_header(server: &ServerAddress) -> String {
    let authority = server.authority();
    authority
        .strip_suffix(if server.is_tls { ":443" } else { ":80" })
        .unwrap_or(&authority)
        .to_owned()
}

/// The beginning of an error response, in one line.
fn detail(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    if text.trim_start().starts_with('<') {
        return "a web page; is this the right address and port?".to_owned();
    }
    text.trim()
        .chars()
        .take(DETAIL_CHARS_MAX)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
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
            let stream = connector
                .connect(0, ServerProtocol::Http1)
                .await
                .map_err(|error| error.to_string())?;
            let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(told)?;
            tokio::spawn(connection);
            sender
        }
    };
    connection.ready().await.map_err(told)?;
    let (parts, body) = connection
        .send_request(request)
        .await
        .map_err(told)?
        .into_parts();
    let body = Limited::new(body, response_bytes_max)
        .collect()
        .await
        .map_err(|error| format!("{server}: {error}"))?;
    Ok((Response::from_parts(parts, body.to_bytes()), connection))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_header_omits_the_default_port() {
        for (is_tls, host, port, expected) in [
            (true, "a.test", 443, "a.test"),
            (true, "a.test", 8443, "a.test:8443"),
            (true, "a.test", 80, "a.test:80"),
            (false, "::1", 80, "[::1]"),
        ] {
            assert_eq!(
                host_header(&ServerAddress {
                    is_tls,
                    host: host.to_owned(),
                    port
                }),
                expected
            );
        }
    }
}
