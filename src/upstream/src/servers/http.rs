//! A simple HTTP client for registries and token issuers.

use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use raftgate_base::hyper_client::{self, Sender};
use raftgate_model::header_value;
use raftgate_model::spec::ServerAddress;
use tokio::time::timeout;

use super::connector::Connector;
use crate::tls::ServerProtocol;

const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The `User-Agent`. Firewalls in front of some servers refuse requests without one.
const PRODUCT: HeaderValue =
    HeaderValue::from_static(concat!("raftgate/", env!("CARGO_PKG_VERSION")));
/// The maximum number of characters from an error response that are shown to users.
const DETAIL_CHARS_MAX: usize = 200;

/// Sends requests in sequence, reusing one connection while it stays open.
#[derive(Debug)]
pub struct HttpClient<'a> {
    connector: &'a Connector,
    response_bytes_max: usize,
    /// Selects the statuses that are not errors.
    is_accepted: fn(StatusCode) -> bool,
    connection: Option<Sender>,
}

/// The reason why a request got no usable response.
#[derive(Debug)]
pub struct HttpError {
    /// The status of the response, or `None` if there was no response.
    pub status: Option<StatusCode>,
    /// A human-readable message that names the server.
    pub message: String,
}

impl<'a> HttpClient<'a> {
    /// Creates a client for the servers of `connector`.
    pub fn new(connector: &'a Connector) -> HttpClient<'a> {
        HttpClient {
            connector,
            response_bytes_max: RESPONSE_BYTES_MAX,
            is_accepted: |status| status == StatusCode::OK,
            connection: None,
        }
    }

    /// Limits the size of response bodies to `bytes`.
    pub fn reading(self, bytes: usize) -> HttpClient<'a> {
        HttpClient {
            response_bytes_max: bytes,
            ..self
        }
    }

    /// Makes [`HttpClient::send`] return the responses whose status satisfies `is_accepted`.
    pub fn accepting(self, is_accepted: fn(StatusCode) -> bool) -> HttpClient<'a> {
        HttpClient {
            is_accepted,
            ..self
        }
    }

    /// Sends a request whose target is a path, and reads the whole response. After an error the
    /// next request goes to another server.
    ///
    /// # Errors
    ///
    /// Fails if no response arrives within `limit`, or if its status is not 200.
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
        let authority =
            header_value(host_header(&server)).map_err(|error| fail(None, error.to_string()))?;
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
        if (self.is_accepted)(status) {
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

/// Returns the beginning of an error response as a single line.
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
    connection: Option<Sender>,
    request: Request<Full<Bytes>>,
    response_bytes_max: usize,
) -> Result<(Response<Bytes>, Sender), String> {
    let server = connector.server().clone();
    let describe = |error: hyper::Error| format!("{server}: {error}");
    let mut connection = match connection.filter(|connection| !connection.is_closed()) {
        Some(connection) => connection,
        None => {
            let stream = connector
                .connect(0, ServerProtocol::Http1)
                .await
                .map_err(|error| error.to_string())?;
            hyper_client::open(stream).await.map_err(describe)?
        }
    };
    connection.ready().await.map_err(describe)?;
    let (parts, body) = connection
        .send_request(request)
        .await
        .map_err(describe)?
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
