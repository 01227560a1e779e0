//! Tests that the end of a credential ends its streams, and no others.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use http_body_util::{BodyExt as _, Empty, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftgate_base::time;
use raftgate_model::Kind::{Consumer, Policy, Service};
use raftgate_model::Timestamp;
use raftgate_model::{CommandBody, Digest, Name, Operation, ResourceKey, Transaction};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::clock::{pass, passing};
use super::gateway::{Backend, Client, Gateway, block_until, service};
use super::notation::check;
use super::tunnels::{ACCEPT, HANDSHAKE, block_on};

const CLOSE: &[u8] = b"\x88\x23\x03\xf0the credential is no longer valid";
/// A binary frame.
const FRAME: &str = "\x02\x02hi";

/// Starts a backend whose WebSockets echo all bytes, and whose other responses never end.
pub(super) fn streaming() -> Backend {
    Backend::with(|_, seen, stream| {
        let start = match seen.bytes.split(' ').nth(1).unwrap() {
            "/chat" => format!(
                "HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: \
                 websocket\r\nSec-WebSocket-Accept: {ACCEPT}\r\n\r\n"
            ),
            "/events" => {
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n".to_owned()
            }
            _ => String::new(),
        };
        stream.write_all(start.as_bytes()).unwrap();
        stream.set_read_timeout(None).unwrap();
        drop(std::io::copy(&mut &*stream, &mut &*stream));
        false
    })
}

pub(super) fn websocket(gateway: &Gateway, credential: &str) -> Client {
    let mut client = gateway.connect();
    client.send(&HANDSHAKE.replace("a.example", &format!("localhost\r\n{credential}")));
    check(&client.response(), "101");
    assert_open(&mut client);
    client
}

#[track_caller]
pub(super) fn assert_open(client: &mut Client) {
    client.send(FRAME);
    assert_eq!(client.until("hi"), FRAME);
}

fn rest(mut client: Client) -> Vec<u8> {
    let mut bytes = client.rest();
    client.stream.read_to_end(&mut bytes).unwrap();
    bytes
}

#[track_caller]
pub(super) fn assert_revoked(client: Client) {
    assert_eq!(passing(|| rest(client)), CLOSE);
}

pub(super) fn key(name: &str, secret: &str) -> Value {
    json!({"name": name, "key": {"secretDigest": secret, "hash": Digest(Sha256::digest(secret).into()).to_string()}})
}

fn guarded(backend: &Backend) -> Gateway {
    let mut gateway = Gateway::to(backend);
    gateway.put_yaml(
        Policy,
        "p",
        "{listeners: ['*'], authentication: {apiKey: {}, basic: {}}}",
    );
    gateway.put(&[(
        Consumer,
        "ada",
        json!({"apiKeys": [key("a", "old"), key("b", "kept")]}),
    )]);
    gateway
}

#[test]
fn each_kind_of_revocation_closes_exactly_its_websockets() {
    let mut gateway = guarded(&streaming());
    let password = json!({"secretDigest": "d", "hash": bcrypt::hash("secret", 4).unwrap()});
    let with_key = |name| (Consumer, name, json!({"apiKeys": [key("a", name)]}));
    gateway.put(&["disabled", "deleted", "expiring", "other"].map(with_key));
    gateway.put(&[(
        Consumer,
        "bob",
        json!({"passwords": [{"username": "bob", "password": password}]}),
    )]);
    let open = |key| websocket(&gateway, &format!("X-API-Key: {key}"));
    let mut staying = ["kept", "other"].map(open);
    let ending = ["old", "disabled", "deleted", "expiring"].map(open);
    let by_password = websocket(&gateway, "Authorization: Basic Ym9iOnNlY3JldA==");

    let mut expiring = key("a", "expiring");
    expiring["expiresAt"] = Timestamp::of(time::wall() + Duration::from_secs(2))
        .rfc3339_millis()
        .into();
    gateway.put(&[
        (
            Consumer,
            "ada",
            json!({"groups": ["new"], "apiKeys": [key("a", "new"), key("renamed", "kept")]}),
        ),
        (
            Consumer,
            "disabled",
            json!({"enabled": false, "apiKeys": [key("a", "disabled")]}),
        ),
        (Consumer, "expiring", json!({"apiKeys": [expiring]})),
        (Consumer, "bob", json!({})),
    ]);
    let operations = vec![Operation::Delete {
        key: ResourceKey::new(Consumer, Name::new("deleted").unwrap()),
    }];
    gateway.apply(CommandBody::Transaction(Transaction {
        operations,
        ..Transaction::default()
    }));
    ending
        .into_iter()
        .chain([by_password])
        .for_each(assert_revoked);
    gateway.expect("GET / | X-API-Key: expiring", "401");
    staying.iter_mut().for_each(assert_open);
    assert!(gateway.has_metric(r#"raftgate_connections_ended_total{reason="revoked"} 5"#));
}

#[test]
fn a_revocation_ends_an_exchange_in_any_state() {
    let backend = streaming();
    let mut gateway = guarded(&backend);
    let [mut events, mut waiting] = ["/events", "/poll"].map(|path| {
        let mut client = gateway.connect();
        client.send(&format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nX-API-Key: old\r\n\r\n"
        ));
        client
    });
    events.until("first\r\n");
    let mut unfinished = websocket(&gateway, "X-API-Key: old");
    unfinished.send("\x02\x7dhalf");
    unfinished.until("half");
    block_until("all requests", || backend.seen().len() == 3);
    gateway.put_yaml(Consumer, "ada", "{}");
    pass(2_000);
    check(&waiting.response(), r#"401 | "*no longer valid*""#);
    // The backend would echo these bytes if it got them.
    unfinished.send("more");
    pass(1_000);
    assert_eq!([rest(events), rest(unfinished)], [b"", b""]);
}

#[test]
fn a_grpc_stream_ends_with_a_status() {
    let revoke = |gateway: &mut Gateway, _| {
        gateway.put_yaml(Consumer, "ada", "{}");
        pass(2_000);
    };
    assert_eq!(status_of_grpc_stream_after(revoke), "16");
}

/// Returns the status of an endless call, after `end` has received the gateway and the backend's address.
pub(super) fn status_of_grpc_stream_after(
    end: fn(&mut Gateway, std::net::SocketAddr),
) -> http::HeaderValue {
    let mut gateway = guarded(&streaming());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (response, address) = runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut spec = service(&[address]);
        spec["protocol"] = "h2c".into();
        gateway.put(&[(Service, "s", spec)]);
        tokio::spawn(async move {
            let respond = hyper::service::service_fn(async |_| {
                let body = futures_util::stream::pending::<
                    std::io::Result<http_body::Frame<bytes::Bytes>>,
                >();
                http::Response::builder()
                    .header("content-type", "application/grpc")
                    .body(StreamBody::new(body))
            });
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(stream, respond)
                .await
        });
        let stream = TokioIo::new(
            tokio::net::TcpStream::connect(gateway.address)
                .await
                .unwrap(),
        );
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream)
                .await
                .unwrap();
        tokio::spawn(connection);
        let request = http::Request::post("http://a/shop.Cart/Watch")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("x-api-key", "old");
        let response = sender
            .send_request(request.body(Empty::<&[u8]>::new()).unwrap())
            .await
            .unwrap();
        (response, address)
    });
    end(&mut gateway, address);
    block_on(response.collect()).unwrap().trailers().unwrap()["grpc-status"].clone()
}
