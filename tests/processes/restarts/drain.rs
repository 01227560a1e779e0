//! Tests the time in which both processes run.

use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::harness::{Provider, WAIT_TIMEOUT};
use crate::logins::{cookies, log_in};
use crate::quotas::KEY;

const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n";

/// Reads until `end`. Returns `None` if the connection ends first.
async fn read_until(stream: &mut TcpStream, end: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end) {
        bytes.push(
            timeout(WAIT_TIMEOUT, stream.read_u8())
                .await
                .unwrap()
                .ok()?,
        );
    }
    Some(bytes)
}

/// Both ends of an exchange whose response has begun.
struct Stream {
    client: TcpStream,
    server: TcpStream,
}

impl Stream {
    async fn download(site: &Site, backend: &TcpListener) -> Stream {
        Stream::open(
            site,
            backend,
            "/ HTTP/1.1\r\n",
            "200 OK\r\nContent-Length: 3\r\n",
        )
        .await
    }

    async fn chat(site: &Site, backend: &TcpListener, credential: &str) -> Stream {
        let request = format!(
            "/chat HTTP/1.1\r\n{UPGRADE}{credential}\r\nSec-WebSocket-Version: \
             13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
        );
        let response = format!(
            "101 Switching Protocols\r\n{UPGRADE}Sec-WebSocket-Accept: \
             s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"
        );
        Stream::open(site, backend, &request, &response).await
    }

    async fn open(site: &Site, backend: &TcpListener, request: &str, response: &str) -> Stream {
        let mut client = TcpStream::connect((&*site.node().host, 8081))
            .await
            .unwrap();
        client
            .write_all(format!("GET {request}Host: localhost\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let (mut server, _) = timeout(WAIT_TIMEOUT, backend.accept())
            .await
            .unwrap()
            .unwrap();
        read_until(&mut server, b"\r\n\r\n").await.unwrap();
        server
            .write_all(format!("HTTP/1.1 {response}\r\n").as_bytes())
            .await
            .unwrap();
        read_until(&mut client, b"\r\n\r\n").await.unwrap();
        Stream { client, server }
    }

    /// Passes three bytes, which are also a frame of a WebSocket.
    async fn assert_open(&mut self) {
        self.server.write_all(b"\x81\x01x").await.unwrap();
        assert_eq!(read_until(&mut self.client, b"x").await.unwrap().len(), 3);
    }
}

/// Sends a request without its last line.
async fn begin_request(site: &Site) -> TcpStream {
    let mut client = TcpStream::connect((&*site.node().host, 8081))
        .await
        .unwrap();
    client
        .write_all(b"GET /page HTTP/1.1\r\nHost: a\r\n")
        .await
        .unwrap();
    client
}

async fn assert_not_served(mut client: TcpStream) {
    client.write_all(b"\r\n").await.unwrap();
    assert_eq!(
        read_until(&mut client, b"in").await,
        None,
        "the old process has started a request"
    );
}

async fn with_backend(drain_timeout: &str) -> (Site, TcpListener) {
    let site = Site::single(&format!(
        "drain_timeout = '{drain_timeout}'\nheader_read_timeout = '1m'\n"
    ))
    .await;
    let backend = TcpListener::bind("127.0.0.1:0").await.unwrap();
    site.0
        .put(
            0,
            "/v1/services/s",
            &json!({"endpoints": [backend.local_addr().unwrap()]}),
        )
        .await;
    site.0.put(0, "/v1/routes/r", &route("/", "s")).await;
    (site, backend)
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_continue_but_a_purge_and_a_revocation_are_true() {
    let (site, backend) = with_backend("5m").await;
    let pages = Backend::start("in").await;
    site.0.put(0, "/v1/services/pages", &pages.service()).await;
    site.0
        .put(
            0,
            "/v1/consumers/ada",
            &json!({"apiKeys": [{"name": "a", "key": KEY}]}),
        )
        .await;
    for (name, service, policy) in [
        ("chat", "s", json!({"authentication": {"apiKey": {}}})),
        ("page", "pages", json!({"cache": {}})),
    ] {
        site.0
            .put(0, &format!("/v1/policies/{name}"), &policy)
            .await;
        let mut spec = route(&format!("/{name}"), service);
        spec["policies"] = json!([name]);
        site.0.put(0, &format!("/v1/routes/{name}"), &spec).await;
    }
    let mut download = Stream::download(&site, &backend).await;
    let mut chat = Stream::chat(&site, &backend, &format!("X-API-Key: {KEY}")).await;
    let slow = begin_request(&site).await;
    restart(site.node()).await;

    assert_eq!(
        site.0.command(0, "cache purge page --wait").await.0,
        Some(0)
    );
    assert_not_served(slow).await;
    chat.assert_open().await;
    assert_eq!(
        site.0.command(0, "delete consumer ada --yes").await.0,
        Some(0)
    );
    read_until(&mut chat.client, b"no longer valid")
        .await
        .unwrap();
    drop(chat);
    download.assert_open().await;
    drop(download);
    site.wait_for_processes(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_restart_waits_for_the_drain_timeout() {
    let (mut site, backend) = with_backend("2s").await;
    let mut download = Stream::download(&site, &backend).await;
    tokio::join!(restart(site.node()), restart(site.node()));
    let log = site.node().log();
    assert!(
        log.find("the old process has stopped").unwrap()
            < log.rfind("restarting in place").unwrap()
    );
    assert_eq!(read_until(&mut download.client, b"x").await, None);
    assert_eq!(site.0.nodes[0].exit_code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_to_either_process_ends_both() {
    for (is_for_old, signal) in [
        (true, Signal::TERM),
        (false, Signal::TERM),
        (false, Signal::KILL),
    ] {
        let (site, backend) = with_backend("5m").await;
        let mut download = Stream::download(&site, &backend).await;
        let new = restart(site.node()).await;
        if is_for_old {
            site.node().signal(signal);
        } else {
            kill_process(new, signal).unwrap();
        }
        if signal == Signal::TERM {
            eventually("the port closes", || async {
                TcpStream::connect((&*site.node().host, 8081)).await.err()
            })
            .await;
            download.assert_open().await;
            drop(download);
        }
        site.wait_for_processes(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deregistration_and_a_logout_are_true() {
    let (site, backend) = with_backend("5m").await;
    let pages = Backend::start("in").await;
    let provider = Provider::start().await;
    let endpoint = "/v1/services/pages/endpoints/a?wait=live";
    let mut guarded = route("/", "s");
    guarded["policies"] = json!(["staff"]);
    let login = json!({"issuer": provider.issuer(), "clientId": "wiki"});
    for (path, spec) in [
        ("/v1/services/pages", json!({})),
        ("/v1/routes/page", route("/page", "pages")),
        (
            "/v1/policies/staff",
            json!({"authentication": {"oidc": login}}),
        ),
        ("/v1/routes/r", guarded),
    ] {
        site.0.put(0, path, &spec).await;
    }
    let change = async |method, body| {
        let (_, result) = site.0.call(0, method, endpoint, &body).await.unwrap();
        assert_eq!(result["live"], true, "{result}");
    };
    change(
        http::Method::PUT,
        json!({"address": pages.address, "ttl": "5m"}),
    )
    .await;
    let browser = crate::certificates::builder(&Default::default())
        .redirect(reqwest::redirect::Policy::none())
        .build()
        .unwrap();
    let session = log_in(
        |_, path| {
            browser
                .get(site.node().proxy(path))
                .header("host", "localhost")
        },
        "ada",
    )
    .await;
    let mut chat = Stream::chat(&site, &backend, &format!("Cookie: {}", cookies(&session))).await;
    let slow = begin_request(&site).await;
    restart(site.node()).await;

    change(http::Method::DELETE, json!(null)).await;
    assert_not_served(slow).await;
    chat.assert_open().await;
    assert_eq!(
        site.0
            .command(0, "logout staff --subject ada --wait")
            .await
            .0,
        Some(0)
    );
    read_until(&mut chat.client, b"no longer valid")
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_change_is_confirmed_only_once_a_hung_old_process_is_killed() {
    let (site, backend) = with_backend("5m").await;
    let mut download = Stream::download(&site, &backend).await;
    let new = restart(site.node()).await;
    site.node().signal(Signal::STOP);
    let (code, text) = site
        .0
        .command(
            0,
            "route set later --path /later --to s --wait --timeout 30s",
        )
        .await;
    assert_eq!(code, Some(0), "{text}");
    assert!(site.node().log().contains("the old process hangs"));
    assert_eq!(read_until(&mut download.client, b"x").await, None);
    assert_eq!(site.wait_for_processes(1).await, [new]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_route_keeps_its_connection_and_a_failing_endpoint_stays_out() {
    let site = Site::single(
        "drain_timeout = '5m'\n[listener_resources]\naddress = 'HOST'\nallowed_ports = [5000]\n",
    )
    .await;
    let good = Backend::start("in").await;
    let failing = axum::Router::new().fallback(async || http::StatusCode::BAD_GATEWAY);
    let bad = Backend::serve("127.0.0.1:0", failing).await;
    let checks = json!({"active": {"interval": "1h", "timeout": "1m"}});
    for (path, spec) in [
        (
            "services/s",
            json!({"endpoints": [good.address, bad.address], "healthCheck": checks}),
        ),
        ("routes/r", route("/", "s")),
        ("services/db", good.service()),
        ("listeners/db", json!({"port": 5000, "protocol": "TCP"})),
        (
            "tcproutes/db",
            json!({"listeners": ["db"], "rules": [{"backendRefs": [{"name": "db"}]}]}),
        ),
    ] {
        site.0.put(0, &format!("/v1/{path}"), &spec).await;
    }
    let mut kept = TcpStream::connect((&*site.node().host, 5000))
        .await
        .unwrap();
    let mut exchange = async || {
        kept.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            .await
            .unwrap();
        read_until(&mut kept, b"\r\nin").await.unwrap();
    };
    exchange().await;
    restart(site.node()).await;
    for _ in 0..8 {
        let response = site.0.client.get(site.node().proxy("/")).send().await;
        assert_eq!(response.unwrap().status(), 200);
    }
    // After this change, the old process starts no more requests.
    site.0
        .put(0, "/v1/routes/later?wait=live", &route("/later", "s"))
        .await;
    exchange().await;
    drop(kept);
    site.wait_for_processes(1).await;
}
