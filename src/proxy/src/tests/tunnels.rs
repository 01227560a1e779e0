//! Tests WebSockets and other protocol upgrades.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use http::{Request, Version};
use http_body_util::Empty;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftgate_model::Kind::{Route, Service};
use serde_json::json;
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::{WebSocketStream, accept_async_with_config, client_async_with_config};

use super::clock::passing;
use super::frames::{Outcome, Wire, head};
use super::gateway::{
    Backend, Client, Gateway, OK, block_until, field, read_until, route_to, service, status,
};
use crate::ListenerOptions;

const TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const HANDSHAKE: &str = "GET /chat HTTP/1.1\r\nHost: a.example\r\nConnection: \
                                    Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: \
                                    13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
pub(super) const ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, future)
            .await
            .expect("it hangs")
    })
}

fn config() -> WebSocketConfig {
    WebSocketConfig::default()
        .max_message_size(Some(64 << 20))
        .max_frame_size(Some(64 << 20))
}

/// Starts a WebSocket server that echoes each message.
fn echo_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let Ok(mut socket) = accept_async_with_config(stream, Some(config())).await
                    else {
                        return;
                    };
                    while let Some(Ok(message)) = socket.next().await {
                        if (message.is_text() || message.is_binary())
                            && socket.send(message).await.is_err()
                        {
                            return;
                        }
                    }
                });
            }
        });
    });
    address
}

/// Checks the round trip of text, a ping, a fragmented message, 4 MiB of data and a close frame.
async fn converse<S>(mut socket: WebSocketStream<S>)
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    socket.send(Message::text("hello")).await.unwrap();
    assert_eq!(
        socket.next().await.unwrap().unwrap(),
        Message::text("hello")
    );
    socket.send(Message::Ping("p".into())).await.unwrap();
    assert_eq!(
        socket.next().await.unwrap().unwrap(),
        Message::Pong("p".into())
    );
    use tokio_tungstenite::tungstenite::protocol::frame::Frame;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
    for (part, opcode, is_final) in [
        ("a", Data::Text, false),
        ("b", Data::Continue, false),
        ("c", Data::Continue, true),
    ] {
        let frame = Frame::message(part.as_bytes().to_vec(), OpCode::Data(opcode), is_final);
        socket.send(Message::Frame(frame)).await.unwrap();
    }
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::text("abc"));
    let large: Vec<u8> = (0..4 << 20).map(|index: u32| (index % 251) as u8).collect();
    let (mut sink, mut stream) = socket.split();
    let sending = sink.send(Message::binary(large.clone()));
    let (sent, received) = tokio::join!(sending, stream.next());
    sent.unwrap();
    assert!(
        received.unwrap().unwrap().into_data() == large,
        "4 MiB came back changed"
    );
    let mut socket = sink.reunite(stream).unwrap();
    let frame = CloseFrame {
        code: CloseCode::Library(4321),
        reason: "done".into(),
    };
    socket.close(Some(frame.clone())).await.unwrap();
    assert_eq!(
        socket.next().await.unwrap().unwrap(),
        Message::Close(Some(frame))
    );
}

fn gateway_to(address: SocketAddr, options: ListenerOptions) -> Gateway {
    Gateway::start(
        options,
        &[
            (Service, "s", service(&[address])),
            (Route, "r", route_to("s")),
        ],
    )
}

#[test]
pub(super) fn a_websocket_passes_and_outlives_the_table() {
    let mut gateway = gateway_to(echo_server(), ListenerOptions::default());
    block_on(async {
        let stream = TcpStream::connect(gateway.address).await.unwrap();
        let (mut socket, response) =
            client_async_with_config("ws://a.example/chat", stream, Some(config()))
                .await
                .unwrap();
        assert_eq!(response.status(), 101);
        // The WebSocket stays open after its route is removed.
        socket.send(Message::text("before")).await.unwrap();
        assert_eq!(
            socket.next().await.unwrap().unwrap(),
            Message::text("before")
        );
        gateway.put(&[(
            Route,
            "r",
            json!({"hostnames": ["other.example"], "rules": [{"backendRefs": [{"name": "s"}]}]}),
        )]);
        assert_eq!(gateway.metrics.requests_active.get(), 1);
        converse(socket).await;
    });
    block_until("the end of the exchange", || {
        gateway.metrics.requests_active.get() == 0
    });
    assert_eq!(status(&gateway.get("/chat")), 404);
}

#[test]
pub(super) fn a_websocket_passes_over_a_stream_of_http2() {
    let gateway = gateway_to(echo_server(), ListenerOptions::default());
    block_on(async {
        let stream = TcpStream::connect(gateway.address).await.unwrap();
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
                .await
                .unwrap();
        tokio::spawn(connection);
        let connect = |protocol: &'static str| {
            let mut request = Request::connect("http://a.example/chat").version(Version::HTTP_2);
            request = request.header("sec-websocket-version", "13");
            request
                .extension(hyper::ext::Protocol::from_static(protocol))
                .body(Empty::<&[u8]>::new())
                .unwrap()
        };
        // The server's settings must arrive before CONNECT may carry a protocol.
        let plain = Request::get("http://a.example/x")
            .version(Version::HTTP_2)
            .body(Empty::new())
            .unwrap();
        assert_ne!(sender.send_request(plain).await.unwrap().status(), 101);
        assert_eq!(
            sender
                .send_request(connect("other"))
                .await
                .unwrap()
                .status(),
            501
        );
        let mut response = sender.send_request(connect("websocket")).await.unwrap();
        assert_eq!(
            (
                response.status().as_u16(),
                response.headers().get("sec-websocket-accept")
            ),
            (200, None)
        );
        let upgraded = TokioIo::new(hyper::upgrade::on(&mut response).await.unwrap());
        converse(WebSocketStream::from_raw_socket(upgraded, Role::Client, Some(config())).await)
            .await;
    });
    block_until("the end of all exchanges", || {
        gateway.metrics.requests_active.get() == 0
    });
}

#[test]
pub(super) fn a_tunnel_opens_only_after_the_right_101() {
    let right = format!(
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: \
         websocket\r\nSec-WebSocket-Accept: {ACCEPT}\r\n\r\n"
    );
    let table = [
        // The backend accepts, and the client gets the 101.
        (right.clone(), 101),
        // A refusal is forwarded like any other response.
        (OK.to_owned(), 200),
        (
            "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n".to_owned(),
            403,
        ),
        // A wrong accept key, a different protocol, and no protocol.
        (right.replace("s3p", "S3P"), 502),
        (right.replace("Upgrade: websocket", "Upgrade: other"), 502),
        ("HTTP/1.1 101 Switching Protocols\r\n\r\n".to_owned(), 502),
    ];
    for (response, expected) in table {
        let backend = Backend::responding(&response);
        let gateway = Gateway::to(&backend);
        let mut client = gateway.connect();
        client.send(HANDSHAKE);
        let headers = client.until("\r\n\r\n");
        assert_eq!(status(&headers), expected, "{response}: {headers}");
        let seen = backend.seen().remove(0).bytes;
        assert_eq!(
            (field(&seen, "upgrade"), field(&seen, "connection")),
            (Some("websocket"), Some("upgrade")),
            "{seen}"
        );
        if expected == 101 {
            assert_eq!(
                field(&headers, "sec-websocket-accept"),
                Some(ACCEPT),
                "{headers}"
            );
            assert_eq!(field(&headers, "connection"), Some("upgrade"), "{headers}");
        }
    }
}

/// Encodes an extended CONNECT for a WebSocket (RFC 8441 §4) with additional headers.
fn extended_connect(stream: u32, more: &[(&str, &str)]) -> Vec<u8> {
    let own = [
        (":method", "CONNECT"),
        (":protocol", "websocket"),
        (":scheme", "http"),
        (":path", "/chat"),
        (":authority", "a.example"),
        ("sec-websocket-version", "13"),
    ];
    head(stream, false, &[&own, more].concat())
}

#[test]
fn a_websocket_of_another_version_gets_the_supported_version() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let response = gateway.request(&HANDSHAKE.replace("Version: 13", "Version: 8"));
    assert_eq!(
        (status(&response), field(&response, "sec-websocket-version")),
        (400, Some("13"))
    );
    assert_eq!(backend.seen(), []);
}

#[test]
fn connect_does_not_succeed_unless_the_backend_opened_the_tunnel() {
    let table = [
        (OK, 502),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
            502,
        ),
        ("HTTP/1.1 200 OK\r\n\r\nuntil the end", 502),
        ("HTTP/1.1 204 No Content\r\n\r\n", 502),
        (
            "HTTP/1.1 302 Found\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n",
            302,
        ),
        ("HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno", 403),
        (
            "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n",
            500,
        ),
    ];
    for (response, expected) in table {
        let backend = Backend::with(move |_, _, stream| {
            stream.write_all(response.as_bytes()).is_ok() && !response.contains("until")
        });
        let gateway = Gateway::to(&backend);
        let mut wire = Wire::open(gateway.address);
        wire.send(&extended_connect(1, &[]));
        assert_eq!(wire.outcome(1), Outcome::Status(expected), "{response}");
        let failed = gateway
            .metrics
            .proxy_errors
            .with_label_values(&["http_upgrade_failed"])
            .get();
        assert_eq!(failed, u64::from(expected == 502), "{response}");
    }
}

#[test]
pub(super) fn bytes_sent_before_the_101_are_not_forwarded() {
    let (reporter, gets) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |mut stream| {
        let mut bytes = Vec::new();
        let mut chunk = [0; 4096];
        while !bytes.ends_with(b"\r\n\r\n") {
            let count = stream.read(&mut chunk).unwrap();
            bytes.extend_from_slice(&chunk[..count]);
        }
        // Give the early bytes time to arrive.
        std::thread::sleep(Duration::from_millis(100));
        write!(
            stream,
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: \
             websocket\r\nSec-WebSocket-Accept: {ACCEPT}\r\n\r\n"
        )
        .unwrap();
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).ok();
        reporter
            .send(String::from_utf8_lossy(&rest).into_owned())
            .unwrap();
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send(&format!(
        "{HANDSHAKE}GET /smuggled HTTP/1.1\r\nHost: a.example\r\n\r\n"
    ));
    assert_eq!(status(&client.response()), 400);
    assert!(client.is_closed());
    assert_eq!(gets.recv_timeout(Duration::from_secs(10)).unwrap(), "");
}

#[test]
pub(super) fn other_protocols_pass_and_end_with_either_side() {
    let backend = Backend::raw(|mut stream| {
        let mut head = Vec::new();
        let mut byte = [0];
        while !head.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        write!(
            stream,
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: custom/1\r\n\r\n"
        )
        .unwrap();
        let mut word = [0; 4];
        stream.read_exact(&mut word).unwrap();
        stream.write_all(&word).unwrap();
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: custom/1\r\n\r\n");
    assert_eq!(status(&client.until("\r\n\r\n")), 101);
    client.send("ping");
    assert_eq!(client.until("ping"), "ping");
    assert!(client.is_closed());
    // The client may keep sending until it also closes its side.
    drop(client);
    block_until("the end of the exchange", || {
        gateway.metrics.requests_active.get() == 0
    });
}

#[test]
pub(super) fn a_silent_tunnel_ends() {
    let options = ListenerOptions {
        stream_idle_timeout: Duration::from_secs(2),
        ..ListenerOptions::default()
    };
    let gateway = gateway_to(echo_server(), options);
    let mut client = gateway.connect();
    client.send(HANDSHAKE);
    assert_eq!(status(&client.until("\r\n\r\n")), 101);
    assert!(passing(|| client.is_closed()));
}

/// The ways to send the body `{}`, each given as headers and the encoded body.
const CONTENTS: [(&str, &str); 4] = [
    ("Content-Length: 2\r\n", "{}"),
    (
        "Transfer-Encoding: chunked\r\n",
        "1\r\n{\r\n1\r\n}\r\n0\r\n\r\n",
    ),
    ("Expect: 100-continue\r\nContent-Length: 2\r\n", "{}"),
    (
        "Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n",
        "2\r\n{}\r\n0\r\n\r\n",
    ),
];

/// Docker's response to `POST /exec/ID/start`.
const UPGRADED: &str = "HTTP/1.1 101 UPGRADED\r\nContent-Type: \
                        application/vnd.docker.raw-stream\r\nConnection: Upgrade\r\nUpgrade: \
                        tcp\r\n\r\n";

fn exec(fields: &str) -> String {
    format!(
        "POST /exec/1/start HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: \
         tcp\r\n{fields}\r\n"
    )
}

/// Echoes the input until the stream ends.
fn echo(stream: &mut std::net::TcpStream) {
    let mut chunk = [0; 64];
    while let Ok(count @ 1..) = stream.read(&mut chunk) {
        if stream.write_all(&chunk[..count]).is_err() {
            return;
        }
    }
}

/// Reads the 101 response, skipping a preceding `100 Continue`.
fn switched(client: &mut Client) -> String {
    let headers = client.until("\r\n\r\n");
    if status(&headers) == 100 {
        client.until("\r\n\r\n")
    } else {
        headers
    }
}

#[test]
pub(super) fn an_upgrade_with_a_body_passes() {
    for (fields, content) in CONTENTS {
        let backend = Backend::with(|_, _, stream| {
            stream.write_all(UPGRADED.as_bytes()).unwrap();
            echo(stream);
            false
        });
        let gateway = Gateway::to(&backend);
        let mut client = gateway.connect();
        client.send(&exec(fields));
        client.send(content);
        let headers = passing(|| switched(&mut client));
        assert_eq!(
            (status(&headers), field(&headers, "upgrade")),
            (101, Some("tcp")),
            "{fields}{headers}"
        );
        assert_eq!(
            field(&headers, "content-type"),
            Some("application/vnd.docker.raw-stream")
        );
        client.send("ls\n");
        assert_eq!(client.until("ls\n"), "ls\n");
        let seen = backend.seen().remove(0).bytes;
        assert_eq!(
            (field(&seen, "upgrade"), field(&seen, "connection")),
            (Some("tcp"), Some("upgrade")),
            "{seen}"
        );
        assert!(seen.contains('{') && seen.contains('}'), "{seen}");
    }
}

#[test]
pub(super) fn a_101_that_precedes_the_body_is_forwarded_after_it() {
    for (fields, content) in CONTENTS {
        let (reporter, gets) = std::sync::mpsc::channel();
        let backend = Backend::raw(move |mut stream| {
            let mut buffer = Vec::new();
            read_until(&mut stream, &mut buffer, "\r\n\r\n");
            stream
                .write_all(format!("{UPGRADED}$ ").as_bytes())
                .unwrap();
            reporter.send(()).unwrap();
            let content = read_until(&mut stream, &mut buffer, "}");
            assert!(content.contains('{'), "{content}");
            // The last chunk still belongs to the request.
            if content.contains("\r\n") {
                read_until(&mut stream, &mut buffer, "\r\n0\r\n\r\n");
            }
            stream.write_all(&buffer).unwrap();
            echo(&mut stream);
        });
        let gateway = Gateway::to(&backend);
        let mut client = gateway.connect();
        client.send(&exec(fields));
        gets.recv_timeout(TIMEOUT).unwrap();
        if !fields.contains("Expect") {
            client
                .stream
                .set_read_timeout(Some(Duration::from_millis(100)))
                .unwrap();
            assert!(
                client.stream.read(&mut [0]).is_err(),
                "the client was notified in the middle of its request"
            );
            client.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        }
        client.send(content);
        assert_eq!(status(&switched(&mut client)), 101, "{fields}");
        client.send("ls\n");
        assert_eq!(client.until("ls\n"), "$ ls\n", "{fields}");
    }
}

#[test]
pub(super) fn a_refused_upgrade_with_a_body_is_an_ordinary_request() {
    let refusal = "HTTP/1.1 409 Conflict\r\nContent-Length: 7\r\n\r\nstopped";
    let backend = Backend::responding(refusal);
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    for _ in 0..2 {
        client.send(&(exec(CONTENTS[0].0) + CONTENTS[0].1));
        assert!(client.response().ends_with("\r\n\r\nstopped"));
    }
    assert_eq!((backend.seen().len(), backend.connections()), (2, 1));
    // If the refusal precedes the body, the unsent body must not leak into another request.
    let backend = Backend::raw(move |mut stream| {
        let head = read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        stream
            .write_all(
                if head.starts_with("POST ") {
                    refusal
                } else {
                    OK
                }
                .as_bytes(),
            )
            .unwrap();
        // Read until the gateway closes the connection.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send(&exec(CONTENTS[0].0));
    assert!(client.response().ends_with("\r\n\r\nstopped"));
    assert!(client.is_closed());
    assert_eq!((status(&gateway.get("/")), backend.connections()), (200, 2));
}

#[test]
pub(super) fn bytes_after_the_body_are_not_forwarded_before_the_101() {
    let (reporter, gets) = std::sync::mpsc::channel();
    let backend = Backend::with(move |_, _, stream| {
        stream.write_all(UPGRADED.as_bytes()).unwrap();
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).ok();
        reporter
            .send(String::from_utf8_lossy(&rest).into_owned())
            .unwrap();
        false
    });
    let gateway = Gateway::to(&backend);
    for (fields, content) in &CONTENTS[..2] {
        let mut client = gateway.connect();
        client.send(&format!(
            "{}{content}GET /smuggled HTTP/1.1\r\nHost: a.example\r\n\r\n",
            exec(fields)
        ));
        assert_eq!(status(&client.response()), 400);
        assert!(client.is_closed());
        assert_eq!(gets.recv_timeout(TIMEOUT).unwrap(), "");
    }
}
