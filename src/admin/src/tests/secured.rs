//! Tests the admin API over TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, header};
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftgate_identity::tls::pki::Pki;
use raftgate_identity::tls::{AdminTls, client_config};
use raftgate_model::Revision;
use raftgate_observe::Metrics;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::api::{Api, service};
use super::dismissed;
use crate::{Callers, Secured, serve};

/// An admin API served over TLS on loopback.
struct Served {
    api: Api,
    pki: Pki,
    address: SocketAddr,
    metrics: Metrics,
    _stop: oneshot::Sender<()>,
}

impl Served {
    async fn start(callers: Callers) -> Served {
        let api = Api::new(callers);
        let pki = Pki::new();
        let metrics = Metrics::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let tls = Arc::new(AdminTls::load(pki.admin()).unwrap());
        let secured = Secured {
            tls,
            failures: metrics.node_tls_failures.clone(),
        };
        let (stop, stopped) = oneshot::channel::<()>();
        tokio::spawn(serve(
            listener,
            Some(secured),
            api.router.clone(),
            dismissed(),
            async move { drop(stopped.await) },
        ));
        Served {
            api,
            pki,
            address,
            metrics,
            _stop: stop,
        }
    }

    fn client(&self, name: Option<&str>) -> reqwest::Client {
        let config = client_config(&self.pki.client(name)).unwrap();
        reqwest::Client::builder()
            .tls_backend_preconfigured(config)
            .no_proxy()
            .build()
            .unwrap()
    }

    fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address)
    }

    fn failures(&self, reason: &str) -> u64 {
        self.metrics
            .node_tls_failures
            .with_label_values(&["admin", reason])
            .get()
    }
}

#[tokio::test(start_paused = true)]
async fn connections_without_a_request_are_closed_in_any_protocol() {
    let api = Api::new(Callers::new([], true));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(
        listener,
        None,
        api.router.clone(),
        dismissed(),
        std::future::pending(),
    ));
    // Send an HTTP/2 preface and an empty SETTINGS frame, but do not open a stream.
    let http2 = [
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..],
        &[0, 0, 0, 4, 0, 0, 0, 0, 0],
    ]
    .concat();
    for sent in [&b""[..], b"P", b"PRI * HT", b"G", &http2] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        let start = Instant::now();
        // The paused clock advances automatically because all tasks are idle.
        let _ = stream.read_to_end(&mut Vec::new()).await;
        assert!(
            start.elapsed() <= Duration::from_secs(20),
            "{sent:?}: {:?}",
            start.elapsed()
        );
    }
}

#[tokio::test]
async fn an_account_that_lists_a_certificate_decides_its_role() {
    let served = Served::start(Callers::new([], true)).await;
    super::certificates::raise(&served.api, raftgate_model::limits::FEATURE_LEVEL_MAX);
    let [alice, bob] = ["alice", "bob"].map(|name| served.client(Some(name)));
    let call = async |client: &reqwest::Client, call: &str, body: Value| {
        let (method, path) = call.split_once(' ').unwrap();
        let request = client.request(method.parse().unwrap(), served.url(path));
        let request = request.header(header::CONTENT_TYPE, "application/json");
        let response = request.body(body.to_string()).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    };
    let expect = async |client, request: &str, body, status: u16, part: &str| {
        let (found, text) = call(client, request, body).await;
        assert!(
            found == status && text.contains(part),
            "{request}: {found} {text}"
        );
    };
    let first =
        json!({"account": "admin", "tokenId": "0123456789abcdef", "sha256": "a".repeat(64)});
    expect(&alice, "POST /v1/access", first, 200, "").await;
    expect(&bob, "PUT /v1/services/a", service(9000), 201, "").await;

    let viewer = json!({"role": "viewer", "certificates": ["bob"]});
    let (status, text) = call(&alice, "PUT /v1/accounts/bob", viewer).await;
    assert!(status < 300 && !text.contains("admin.tls"), "{text}");
    expect(&bob, "GET /v1/services/a", Value::Null, 200, "").await;
    expect(
        &bob,
        "PUT /v1/services/a",
        service(9001),
        403,
        "role viewer",
    )
    .await;
    expect(&bob, "GET /v1/backup", Value::Null, 403, "role viewer").await;
    expect(&alice, "PUT /v1/services/a", service(9001), 200, "").await;

    // Neither way to drop the certificate may turn it into an admin.
    let promotion = "would become an admin";
    let without = json!({"role": "viewer"});
    expect(&alice, "PUT /v1/accounts/bob", without, 409, promotion).await;
    expect(
        &alice,
        "DELETE /v1/accounts/bob",
        Value::Null,
        409,
        promotion,
    )
    .await;
    let admin = json!({"role": "admin", "certificates": ["bob"]});
    expect(&alice, "PUT /v1/accounts/admin", admin, 200, "").await;
    expect(&alice, "DELETE /v1/accounts/bob", Value::Null, 200, "").await;
}

#[tokio::test]
async fn a_certificate_or_token_identifies_the_client() {
    let served = Served::start(Callers::new([("ci".to_owned(), "s3cret".to_owned())], true)).await;
    let alice = served.client(Some("alice"));
    let anonymous = served.client(None);
    let identity = alice.get(served.url("/v1/whoami")).send().await.unwrap();
    assert!(identity.text().await.unwrap().contains(r#""expiresAt":"2"#));
    let put = |client: &reqwest::Client, token: Option<&str>| {
        let request = client.put(served.url("/v1/services/a"));
        let number = 9000 + u16::try_from(served.api.revision()).unwrap();
        let request = request
            .header(header::CONTENT_TYPE, "application/json")
            .body(service(number).to_string());
        let request = token
            .into_iter()
            .fold(request, |request, token| request.bearer_auth(token));
        async move { request.send().await.unwrap().status().as_u16() }
    };
    assert_eq!(put(&alice, None).await, 201);
    assert_eq!(put(&anonymous, Some("s3cret")).await, 200);
    assert_eq!(put(&alice, Some("s3cret")).await, 200);
    assert_eq!(put(&anonymous, None).await, 401);
    assert_eq!(put(&alice, Some("wrong")).await, 401);
    let from_page = alice
        .delete(served.url("/v1/services/a"))
        .header("sec-fetch-site", "cross-site");
    assert_eq!(
        from_page.send().await.unwrap().status(),
        403,
        "browsers present certificates automatically"
    );
    let state = crate::Cluster::state(&*served.api.cluster);
    let actors: Vec<_> = (1..=3)
        .filter_map(|n| {
            state
                .history_at(Revision(n))
                .map(|entry| entry.actor.to_string())
        })
        .collect();
    assert_eq!(actors, ["alice", "ci", "ci"]);
    assert_eq!(
        anonymous
            .get(served.url("/livez"))
            .send()
            .await
            .unwrap()
            .status(),
        200,
        "probes need no credentials"
    );

    // A certificate from another CA fails the handshake.
    let other = Pki::new();
    let mut files = other.client(Some("alice"));
    files.ca = Some(served.pki.path("ca.pem"));
    let stranger = reqwest::Client::builder()
        .tls_backend_preconfigured(client_config(&files).unwrap())
        .no_proxy()
        .build()
        .unwrap();
    assert!(stranger.get(served.url("/livez")).send().await.is_err());
    assert_eq!(served.failures("certificate"), 1);
}

#[tokio::test]
async fn silent_connections_do_not_block_other_clients() {
    let served = Served::start(Callers::new([], true)).await;
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(TcpStream::connect(served.address).await.unwrap());
    }
    let probe = served.client(None).get(served.url("/livez")).send();
    let response = tokio::time::timeout(std::time::Duration::from_secs(5), probe)
        .await
        .expect("in time")
        .unwrap();
    assert_eq!(response.status(), 200);
    for stream in &silent[..300 - 256] {
        assert_eq!(stream.peek(&mut [0]).await.unwrap_or(0), 0);
    }
    assert_eq!(served.failures("timeout"), 0);
    // With few descriptors, the limit on connections is reached before that on handshakes.
    if raftgate_base::descriptors::kept() >= 2048 {
        assert!(served.failures("crowded") >= 300 - 256);
    }
}

#[tokio::test]
async fn http_1_and_2_are_negotiated_and_cleartext_is_closed() {
    let served = Served::start(Callers::new([], true)).await;
    for (offered, agreed) in [(&["h2", "http/1.1"][..], "h2"), (&["http/1.1"], "http/1.1")] {
        let mut config = client_config(&served.pki.client(Some("alice"))).unwrap();
        config.alpn_protocols = offered
            .iter()
            .map(|name| name.as_bytes().to_vec())
            .collect();
        let stream = TcpStream::connect(served.address).await.unwrap();
        let stream = TlsConnector::from(Arc::new(config))
            .connect("localhost".try_into().unwrap(), stream)
            .await
            .unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(agreed.as_bytes()));
        let request = Request::get("https://localhost/v1/table")
            .header(header::HOST, "localhost")
            .body(Empty::<bytes::Bytes>::new());
        let response = if agreed == "h2" {
            let (mut sender, connection) =
                hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
                    .await
                    .unwrap();
            tokio::spawn(connection);
            sender.send_request(request.unwrap()).await.unwrap()
        } else {
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream))
                    .await
                    .unwrap();
            tokio::spawn(connection);
            sender.send_request(request.unwrap()).await.unwrap()
        };
        assert_eq!(response.status(), 200, "{agreed}");
        assert!(
            !response
                .into_body()
                .collect()
                .await
                .unwrap()
                .to_bytes()
                .is_empty()
        );
    }
    // A silent connection does not delay other connections.
    let silent = TcpStream::connect(served.address).await.unwrap();
    let mut clear = TcpStream::connect(served.address).await.unwrap();
    clear
        .write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .await
        .unwrap();
    let mut response = Vec::new();
    // The connection may end with a reset, because part of the request was not read.
    let _ = clear.read_to_end(&mut response).await;
    assert!(!response.starts_with(b"HTTP"), "{response:?}");
    assert_eq!(served.failures("clear_text"), 1);
    drop(silent);
}
