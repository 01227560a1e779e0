//! Tests the time in which both processes run.

use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::harness::WAIT_TIMEOUT;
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

    async fn open(site: &Site, backend: &TcpListener, request: &str, response: &str) -> Stream {
        let mut client = TcpStream::connect((&*site.node().host, 8081))
            .await
            .unwrap();
        client
            .write_all(format!("GET {request}Host: a\r\n\r\n").as_bytes())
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
    let request = format!(
        "/chat HTTP/1.1\r\n{UPGRADE}X-API-Key: {KEY}\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
    );
    let response = format!(
        "101 Switching Protocols\r\n{UPGRADE}Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"
    );
    let mut chat = Stream::open(&site, &backend, &request, &response).await;
    let mut slow = TcpStream::connect((&*site.node().host, 8081))
        .await
        .unwrap();
    slow.write_all(b"GET /page HTTP/1.1\r\nHost: a\r\n")
        .await
        .unwrap();
    restart(site.node()).await;

    assert_eq!(
        site.0.command(0, "cache purge page --wait").await.0,
        Some(0)
    );
    slow.write_all(b"\r\n").await.unwrap();
    assert_eq!(
        read_until(&mut slow, b"in").await,
        None,
        "the old process has started a request"
    );
    drop(slow);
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
