//! A simple HTTP client for registries and token issuers.

use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use raftgate_base::{hyper_client, time};
use raftgate_model::header_value;
use raftgate_model::spec::ServerAddress;
use tokio::time::timeout;

use super::connector::Connector;
use super::idle::{self, Open};
use crate::tls::ServerProtocol;

const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The `User-Agent`. Firewalls in front of some servers refuse requests without one.
const PRODUCT: HeaderValue =
    HeaderValue::from_static(concat!("raftgate/", env!("CARGO_PKG_VERSION")));
/// The maximum number of characters from an error response that are shown to users.
const DETAIL_CHARS_MAX: usize = 200;
/// The idle time within which no common server closes a connection.
const SAFE_IDLE_TIME: Duration = Duration::from_secs(1);

/// The extension of a request that may be sent twice, although its method is not safe.
#[derive(Debug, Clone, Copy)]
pub(super) struct Repeatable;

/// Sends requests over the connections that all clients of a thread share.
#[derive(Debug)]
pub struct HttpClient<'a> {
    connector: &'a Connector,
    response_bytes_max: usize,
    /// Selects the statuses that are not errors.
    is_accepted: fn(StatusCode) -> bool,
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
        &self,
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
            exchange(self.connector, request, self.response_bytes_max),
        )
        .await;
        let response = response
            .unwrap_or_else(|_| Err(format!("{server}: no response within {}s", limit.as_secs())));
        let response = response.map_err(|reason| fail(None, reason))?;
        let status = response.status();
        if (self.is_accepted)(status) {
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

/// Sends a request over an idle connection, or else over a new one.
async fn exchange(
    connector: &Connector,
    request: Request<Full<Bytes>>,
    response_bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let server = connector.server().clone();
    let describe = |error: hyper::Error| format!("{server}: {error}");
    let destination = connector.destination();
    // The server may close an idle connection just as the request arrives.
    let is_repeatable =
        request.method().is_safe() || request.extensions().get::<Repeatable>().is_some();
    let idle_max = if is_repeatable {
        idle::IDLE_TIMEOUT
    } else {
        SAFE_IDLE_TIME
    };
    let mut reused = None;
    if let Some(mut open) = idle::take(&destination, idle_max)
        && open.sender.ready().await.is_ok()
    {
        match open.sender.try_send_request(request.clone()).await {
            Ok(response) => reused = Some((response, open)),
            Err(error) if is_repeatable || error.message().is_some() => {}
            Err(error) => return Err(describe(error.into_error())),
        }
    }
    let (response, open) = match reused {
        Some(reused) => reused,
        None => {
            let stream = connector
                .connect(0, ServerProtocol::Http1)
                .await
                .map_err(|error| error.to_string())?;
            let mut sender = hyper_client::open(stream).await.map_err(describe)?;
            let response = sender.send_request(request).await.map_err(describe)?;
            let open = Open {
                destination,
                sender,
                opened_at: time::now(),
            };
            (response, open)
        }
    };
    let (parts, body) = response.into_parts();
    let body = Limited::new(body, response_bytes_max)
        .collect()
        .await
        .map_err(|error| format!("{server}: {error}"))?;
    // Behind a load balancer, a new connection may reach a server that works.
    if !parts.status.is_server_error() {
        idle::keep(open);
    }
    Ok(Response::from_parts(parts, body.to_bytes()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use raftgate_model::spec::RegistryServers;
    use raftgate_model::{Name, Revision};
    use raftgate_table::{Live, ServiceId};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server that closes each connection at its request after `responses`, and counts the connections.
    async fn server(responses: usize) -> (Connector, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(async move {
                    let mut left = responses;
                    while stream
                        .read(&mut [0; 999])
                        .await
                        .is_ok_and(|count| count > 0)
                        && left > 0
                    {
                        left -= 1;
                        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
                        stream.write_all(response).await.unwrap();
                    }
                });
            }
        });
        let servers = RegistryServers {
            addresses: vec![ServerAddress::of_url(&url.parse().unwrap()).unwrap()],
            tls: Arc::default(),
        };
        let id = ServiceId {
            name: Name::new("test").unwrap(),
            created_revision: Revision::ZERO,
        };
        let live = Arc::new(Live::with_keyring(Arc::default()));
        (Connector::new(servers, id, live), connections)
    }

    async fn post(connector: &Connector, is_repeatable: bool) -> bool {
        let mut request = Request::post("/").body(Full::default()).unwrap();
        if is_repeatable {
            request.extensions_mut().insert(Repeatable);
        }
        let client = HttpClient::new(connector);
        client.send(request, Duration::from_secs(60)).await.is_ok()
    }

    #[tokio::test]
    async fn clients_share_connections_unless_their_settings_differ() {
        let (connector, connections) = server(usize::MAX).await;
        for _ in 0..20 {
            let calls = (0..8).map(|_| post(&connector, true));
            assert_eq!(futures_util::future::join_all(calls).await, [true; 8]);
        }
        assert_eq!(connections.load(Ordering::Relaxed), 8);
        assert!(!post(&connector.only_public(true), true).await);
    }

    #[tokio::test]
    async fn only_a_repeatable_request_is_sent_again_if_its_connection_closes() {
        let _clock = raftgate_base::testing::TestClock::stopped();
        for is_repeatable in [true, false] {
            let (connector, _) = server(1).await;
            assert!(post(&connector, is_repeatable).await);
            assert_eq!(post(&connector, is_repeatable).await, is_repeatable);
        }
    }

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
