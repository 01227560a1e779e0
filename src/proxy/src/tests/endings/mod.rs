//! Tests that all views agree about each way in which an exchange can end.

mod views;

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use raftgate_model::Kind::{Policy, Route, Service};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use self::Step::*;
use self::views::Observed;
use super::clock::{pass, pass_until};
use super::frames::{DATA, END, HEADERS, RST_STREAM, Wire, frame, head};
use super::gateway::{Backend, OK, block_until, field, read_until, refusing};
use super::http2_backends::begin;
use super::http3;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Protocol {
    Http1,
    Http2,
    Http3,
}

/// One step of a case. The client has sent its headers before the first one.
#[derive(Clone, Copy)]
enum Step {
    /// The backend accepts a connection, and reads the request's headers.
    Accept,
    /// The backend sends these bytes.
    Send(&'static [u8]),
    /// The backend sends headers or trailers over HTTP/2, which may end the stream.
    Fields(bool, &'static [(&'static str, &'static str)]),
    /// The backend accepts a WebSocket.
    Switch,
    /// The backend closes its connection, or resets it.
    Close,
    Reset,
    /// The backend resets its stream of HTTP/2.
    ResetStream,
    /// The client waits for the response's headers.
    Headers,
    /// The client sends a part of its body or of its tunnel, which may be the last one.
    Upload(bool, &'static [u8]),
    /// The backend waits for these bytes, or for the end of its connection.
    Receive(&'static [u8]),
    /// The client closes its connection.
    Leave,
    /// The client stops sending, and waits for the response.
    Abort,
    /// The backend sends until all buffers are full, because the client does not read.
    Flood,
    /// The client reads all that arrives.
    Drain,
    /// The node begins to stop.
    Stop,
    Pass(u64),
    /// Time passes until the exchange has ended.
    Wait,
}

const OK_STEP: Step = Send(OK.as_bytes());
const PARTIAL: Step = Send(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\nab");
const CALL_HEAD: Step = Fields(
    false,
    &[(":status", "200"), ("content-type", "application/grpc")],
);
/// A DATA frame that ends the first stream.
const EMPTY_END: &[u8] = &[0, 0, 0, DATA, END, 0, 0, 0, 1];
const RESET_WITHOUT_ERROR: &[u8] = &[0, 0, 4, RST_STREAM, 0, 0, 0, 0, 1, 0, 0, 0, 0];
const CLOSE_FRAME: &[u8] = b"\x88\x02\x03\xe8";

macro_rules! status {
    ($status:literal) => {
        Send(concat!("HTTP/1.1 ", $status, " X\r\nContent-Length: 0\r\n\r\n").as_bytes())
    };
}

macro_rules! call_ends {
    ($status:literal) => {
        &[
            Accept,
            CALL_HEAD,
            Headers,
            Fields(true, &[("grpc-status", $status)]),
        ]
    };
}

macro_rules! call_fails {
    ($status:literal) => {
        &[
            Accept,
            Fields(
                true,
                &[
                    (":status", "200"),
                    ("content-type", "application/grpc"),
                    ("grpc-status", $status),
                ],
            ),
        ]
    };
}

/// The kind of request, the settings, the steps, and what all views must show: the result, the side, the counted
/// status, the reason for keeping the request, and its effect on the endpoint.
#[rustfmt::skip]
const CASES: &[(&str, &str, &[Step], &str)] = &[
    ("GET", "", &[Accept, OK_STEP], "succeeded - 200"),
    ("HEAD", "", &[Accept, Send(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")], "succeeded - 200"),
    ("GET", "", &[Accept, Send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na"), Headers, Send(b"b")],
        "succeeded - 200"),
    ("GET", "", &[Accept, Send(b"HTTP/1.0 200 OK\r\n\r\na"), Headers, Close], "succeeded - 200"),
    ("GET", "", &[Accept, Send(b"HTTP/1.1 304 X\r\nContent-Length: 9\r\n\r\n")], "succeeded - 304"),
    ("GET", "", &[Accept, Send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n"), Headers, Close],
        "broken endpoint 502 http_response_incomplete, excluded"),
    ("GET", "", &[Accept, PARTIAL, Headers, Stop, Wait], "broken gateway 503 connection_terminated"),
    ("GET", "", &[Accept, status!(302)], "succeeded - 302"),
    ("GET", "", &[Accept, status!(404)], "refused endpoint 404 Backend"),
    ("GET", "", &[Accept, status!(500)], "failed endpoint 500 Backend, counted"),
    ("GET", "", &[Accept, status!(501)], "failed endpoint 501 Backend"),
    ("GET", "", &[Accept, status!(503)], "failed endpoint 503 Backend, excluded"),
    ("GET", "no route", &[], "refused client 404 destination_not_found"),
    ("GET", "denied", &[], "refused policy 403 http_request_denied"),
    ("GET", "missing policy", &[], "failed policy 500 proxy_configuration_error"),
    ("GET", "missing service", &[], "failed gateway 500 proxy_configuration_error"),
    ("GET", "no endpoint", &[], "failed endpoint 503 destination_unavailable"),
    ("GET", "maxRequests", &[Wait], "failed gateway 503 connection_limit_reached"),
    ("GET", "maxConnections", &[Wait], "failed gateway 503 connection_limit_reached"),
    ("GET", "refusing", &[], "failed endpoint 502 connection_refused, excluded"),
    ("GET", "", &[Accept, Send(b"nonsense\r\n\r\n")], "failed endpoint 502 http_protocol_error, counted"),
    ("POST", "", &[Accept, Upload(true, b"ab"), Receive(b"ab"), Close],
        "failed endpoint 502 connection_terminated, excluded"),
    ("GET", "timeout", &[Accept, Wait], "failed endpoint 504 http_response_timeout, excluded"),
    ("GET", "", &[Accept, PARTIAL, Headers, Close], "broken endpoint 502 http_response_incomplete, excluded"),
    ("GET", "", &[Accept, PARTIAL, Headers, Reset], "broken endpoint 502 http_response_incomplete, excluded"),
    ("GET", "timeout", &[Accept, PARTIAL, Headers, Wait], "broken endpoint 504 http_response_timeout, counted"),
    ("GET", "idle", &[Accept, PARTIAL, Headers, Wait], "broken endpoint 504 idle_timeout, counted"),
    ("GET", "", &[Accept, Leave, Wait], "abandoned client 499 ClientLeft"),
    ("GET", "", &[Accept, PARTIAL, Headers, Leave], "abandoned client 200"),
    ("GET over TCP", "", &[Accept, PARTIAL, Flood, Pass(1000), Close, Drain],
        "broken endpoint 502 http_response_incomplete"),
    ("GET over TCP", "idle", &[Accept, PARTIAL, Flood, Wait], "abandoned client 408 idle_timeout"),
    ("POST", "", &[Accept, Upload(false, b"a"), Receive(b"a"), Abort], "abandoned client 499 ClientLeft"),
    ("POST", "timeout", &[Accept, Upload(false, b"a"), Receive(b"a"), Wait],
        "abandoned client 408 http_response_timeout"),
    ("PUT", "timeout", &[Accept, Upload(false, b"a"), Receive(b"a"), Wait],
        "abandoned client 408 http_response_timeout"),
    ("PUT", "", &[Accept, Upload(false, b"a"), Receive(b"a"), Abort], "abandoned client 499 ClientLeft"),
    ("POST", "small", &[], "refused client 413 http_request_error"),
    ("long target", "", &[], "refused client 414 http_request_error"),
    ("many headers", "", &[], "refused client 431 http_request_error"),
    ("large headers", "", &[], "refused client 431 http_request_error"),
    ("GET", "", &[Accept, Pass(700), OK_STEP], "succeeded - 200 Slow:Endpoint"),
    ("POST", "", &[Accept, Upload(false, b"a"), Receive(b"a"), Pass(2000), Upload(true, b"b"), Receive(b"b"), OK_STEP],
        "succeeded - 200 Slow:Client"),
    ("GET", "slow guard", &[Accept, OK_STEP], "succeeded - 200 Slow:Policy"),
    ("gRPC", "", call_ends!("0"), "succeeded - 200 grpc=0"),
    ("gRPC", "", &[Accept, CALL_HEAD, Headers, Fields(true, &[("grpc-status", "0")]), Send(RESET_WITHOUT_ERROR)],
        "succeeded - 200 grpc=0"),
    ("gRPC", "", &[Accept, CALL_HEAD, Headers, Leave], "abandoned client 200"),
    ("gRPC", "", call_ends!("1"), "abandoned client 499 Grpc:1 grpc=1"),
    ("gRPC", "", call_ends!("10"), "refused endpoint 409 Grpc:10 grpc=10"),
    ("gRPC", "", call_ends!("5"), "refused endpoint 404 Grpc:5 grpc=5"),
    ("gRPC", "", call_ends!("13"), "failed endpoint 500 Grpc:13 grpc=13, counted"),
    ("gRPC", "", call_ends!("14"), "failed endpoint 503 Grpc:14 grpc=14, excluded"),
    ("gRPC", "", call_fails!("12"), "failed endpoint 501 Grpc:12 grpc=12"),
    ("gRPC", "", call_fails!("13"), "failed endpoint 500 Grpc:13 grpc=13, counted"),
    ("gRPC", "", call_fails!("14"), "failed endpoint 503 Grpc:14 grpc=14, excluded"),
    ("gRPC", "", &[Accept, CALL_HEAD, Headers, ResetStream], "broken endpoint 502 http_response_incomplete, excluded"),
    ("gRPC", "", &[Accept, CALL_HEAD, Headers, Fields(true, &[("x-a", "b")])],
        "broken endpoint 502 http_protocol_error, counted"),
    ("gRPC", "", &[Accept, CALL_HEAD, Headers, Send(EMPTY_END)], "broken endpoint 502 http_protocol_error, counted"),
    ("gRPC", "timeout", &[Accept, CALL_HEAD, Headers, Wait],
        "broken endpoint 504 http_response_timeout grpc=4, counted"),
    ("gRPC with a deadline", "", &[Accept, CALL_HEAD, Headers, Wait],
        "abandoned client 408 http_response_timeout grpc=4"),
    ("gRPC", "refusing", &[], "failed endpoint 502 connection_refused grpc=14, excluded"),
    ("gRPC", "denied", &[], "refused policy 403 http_request_denied grpc=7"),
    ("WebSocket", "", &[Accept, Switch, Headers, Send(CLOSE_FRAME), Close, Drain, Leave], "succeeded - 101"),
    ("WebSocket", "", &[Accept, Switch, Headers, Upload(false, b"\x81\x81\x88\x88\x88\x88a\x88\x80mask"),
        Receive(b"mask"), Reset], "succeeded - 101"),
    ("WebSocket", "", &[Accept, Switch, Headers, Send(b"\x82\x01\x88"), Close, Drain, Leave],
        "broken endpoint 502 connection_terminated, counted"),
    ("WebSocket", "", &[Accept, Switch, Headers, Reset], "broken endpoint 502 connection_terminated, counted"),
    ("WebSocket", "", &[Accept, Switch, Headers, Leave, Receive(b"the end"), Close], "succeeded - 101"),
    ("WebSocket", "idle", &[Accept, Switch, Headers, Wait], "abandoned client 408 idle_timeout"),
];

fn documents(
    kind: &str,
    setting: &str,
    backend: SocketAddr,
) -> Vec<(raftgate_model::Kind, &'static str, Value)> {
    let address = if setting == "refusing" {
        refusing()
    } else {
        backend
    };
    // The second endpoint only makes an ejection possible.
    let mut service = json!({
        "endpoints": [{"address": address, "weight": 1_000_000}, {"address": refusing()}],
        "healthCheck": {"passive": {"consecutiveErrors": 1}},
        "protocol": if kind.starts_with("gRPC") { "h2c" } else { "http1" },
    });
    let mut rule =
        json!({"matches": [{"path": {"value": "/a.B"}}], "backendRefs": [{"name": "s"}]});
    let mut policy = json!({"addresses": {"allow": ["192.0.2.0/24"]}});
    let filters = |name| json!([{"type": "Policy", "policy": {"name": name}}]);
    let mut others = Vec::new();
    match setting {
        "no route" => rule["matches"][0]["path"]["value"] = json!("/other"),
        "missing service" => rule["backendRefs"][0]["name"] = json!("missing"),
        "no endpoint" => service["endpoints"] = json!([]),
        "denied" => rule["filters"] = filters("p"),
        "missing policy" => rule["filters"] = filters("missing"),
        "timeout" => rule["timeouts"] = json!({"request": "1s"}),
        "idle" => rule["timeouts"] = json!({"idle": "1s"}),
        "small" => rule["limits"] = json!({"maxRequestBody": 1}),
        "maxRequests" | "maxConnections" => {
            service["limits"] = json!({setting: 1});
            if setting == "maxConnections" {
                rule["timeouts"] = json!({"request": "500ms"});
            }
            let rules = json!([{"backendRefs": [{"name": "s"}]}]);
            others.push((
                Route,
                "occupying",
                json!({"hostnames": ["b.example"], "rules": rules}),
            ));
        }
        "slow guard" => {
            let slow = Backend::with(|_, _, stream| {
                pass(700);
                stream.write_all(OK.as_bytes()).is_ok()
            });
            others.push((
                Service,
                "auth",
                json!({"endpoints": [{"address": slow.address}]}),
            ));
            policy = json!({"externalAuth": {"backendRef": {"name": "auth"}}});
            rule["filters"] = filters("p");
        }
        _ => {}
    }
    [
        others,
        vec![
            (Service, "s", service),
            (Policy, "p", policy),
            (Route, "r", json!({"rules": [rule]})),
        ],
    ]
    .concat()
}

/// Returns the headers of a request, in the form of HTTP/1.1 or HTTP/2.
fn request(kind: &str, is_http2: bool) -> Vec<u8> {
    let long = format!("/a.B/C{}", "x".repeat(65_472));
    let value = "x".repeat(4000);
    let grpc = [
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("content-length", "0"),
    ];
    let version = ("sec-websocket-version", "13");
    let (method, more) = match kind {
        "HEAD" => ("HEAD", vec![]),
        "POST" | "PUT" => (kind, vec![("content-length", "2")]),
        "gRPC" => ("POST", grpc.to_vec()),
        "gRPC with a deadline" => ("POST", [&grpc[..], &[("grpc-timeout", "1S")]].concat()),
        "many headers" => ("GET", vec![("x-a", "b"); 101]),
        "large headers" => ("GET", vec![("x-a", value.as_str()); 17]),
        "WebSocket" if is_http2 => ("CONNECT", vec![(":protocol", "websocket"), version]),
        "WebSocket" => {
            let key = ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
            (
                "GET",
                vec![
                    ("connection", "upgrade"),
                    ("upgrade", "websocket"),
                    key,
                    version,
                ],
            )
        }
        _ => ("GET", vec![]),
    };
    let path = if kind == "long target" {
        &long
    } else {
        "/a.B/C"
    };
    if !is_http2 {
        let lines = String::from_iter(
            more.iter()
                .map(|(name, value)| format!("{name}: {value}\r\n")),
        );
        return format!(
            "{method} {path} HTTP/1.1\r\nHost: a.example\r\nX-Request-Id: id1\r\n{lines}\r\n"
        )
        .into();
    }
    let start = [
        (":method", method),
        (":scheme", "http"),
        (":authority", "a.example"),
        (":path", path),
    ];
    let mut fields = [&start[..], &more, &[("x-request-id", "id1")]].concat();
    fields.sort_by_key(|(name, _)| (!name.starts_with(':'), *name == "x-a"));
    let block = super::frames::block(&fields);
    let parts = Vec::from_iter(block.chunks(16_384));
    let frames = parts.iter().enumerate().flat_map(|(index, part)| {
        let is_end = index == 0 && !matches!(kind, "POST" | "PUT" | "WebSocket");
        let flags = u8::from(is_end) * END
            + u8::from(index + 1 == parts.len()) * super::frames::END_HEADERS;
        frame(
            if index == 0 {
                HEADERS
            } else {
                super::frames::CONTINUATION
            },
            flags,
            1,
            part,
        )
    });
    frames.collect()
}

/// The two ends of a case's exchange.
struct Run {
    observed: Observed,
    is_http2: bool,
    is_grpc: bool,
    client: Wire,
    accepted: Receiver<TcpStream>,
    backend: Option<Wire>,
    received: Vec<u8>,
    request: String,
}

impl Run {
    fn backend(&mut self) -> &mut Wire {
        self.backend.as_mut().unwrap()
    }

    fn accept(&mut self) {
        let mut stream = self.accepted.recv_timeout(Duration::from_secs(10)).unwrap();
        self.backend = Some(if self.is_grpc {
            let mut wire = begin(stream).unwrap();
            while wire.frame().unwrap().kind != HEADERS {}
            wire
        } else {
            self.request = read_until(&mut stream, &mut self.received, "\r\n\r\n");
            Wire { stream }
        });
    }

    fn take(&mut self, step: Step) {
        match step {
            Accept => self.accept(),
            Send(bytes) => assert!(self.backend().send(bytes)),
            Fields(is_end, fields) => assert!(self.backend().send(&head(1, is_end, fields))),
            Switch => {
                let key = derive_accept_key(
                    field(&self.request, "sec-websocket-key")
                        .unwrap()
                        .as_bytes(),
                );
                let headers = format!(
                    "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: {key}"
                );
                self.backend()
                    .send(format!("HTTP/1.1 101 X\r\n{headers}\r\n\r\n").as_bytes());
            }
            Close => self.backend = None,
            Reset => {
                let stream = self.backend.take().unwrap().stream;
                rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
            }
            ResetStream => assert!(self.backend().send(&frame(RST_STREAM, 0, 1, &[0, 0, 0, 2]))),
            Headers if self.is_http2 => while self.client.frame().unwrap().kind != HEADERS {},
            Headers => drop(read_until(
                &mut self.client.stream,
                &mut Vec::new(),
                "\r\n\r\n",
            )),
            Upload(is_end, bytes) if self.is_http2 => {
                assert!(
                    self.client
                        .send(&frame(DATA, u8::from(is_end) * END, 1, bytes))
                )
            }
            Upload(_, bytes) => assert!(self.client.send(bytes)),
            Receive(bytes) => {
                let mut byte = [0];
                while !self.received.ends_with(bytes)
                    && self.backend().stream.read_exact(&mut byte).is_ok()
                {
                    self.received.extend(byte);
                }
            }
            Abort if self.is_http2 => {
                assert!(self.client.send(&frame(RST_STREAM, 0, 1, &[0, 0, 0, 8])))
            }
            Abort => self.client.stream.shutdown(Shutdown::Write).unwrap(),
            Leave => self.client.stream.shutdown(Shutdown::Both).unwrap(),
            Flood => {
                let stream = &mut self.backend().stream;
                stream.set_nonblocking(true).unwrap();
                // Each step of the clock lets the gateway handle its input.
                while stream.write(&[0; 1 << 20]).is_ok() {
                    pass(0);
                }
            }
            Drain if self.is_http2 => drop(self.client.outcome(1)),
            Drain => drop(self.client.stream.read_to_end(&mut Vec::new())),
            Stop => drop(self.observed.gateway.drain()),
            Pass(millis) => pass(millis),
            Wait => {
                let metrics = &self.observed.gateway.metrics;
                let is_counted = || metrics.render().contains(r#"route="r","#);
                pass_until("the exchange's end", is_counted);
            }
        }
    }
}

fn run(protocol: Protocol, kind: &str, setting: &str, steps: &[Step]) -> String {
    if protocol == Protocol::Http3 {
        http3::use_relay();
    }
    let (arrival, accepted) = channel();
    let backend = Backend::raw(move |stream| drop(arrival.send(stream)));
    let observed = Observed::start(&documents(kind, setting, backend.address));
    let _occupant = setting.starts_with("max").then(|| {
        let mut client = observed.gateway.connect();
        client.send("GET / HTTP/1.1\r\nHost: b.example\r\n\r\n");
        (client, accepted.recv().unwrap())
    });
    let is_http2 = protocol == Protocol::Http2;
    let connect = if is_http2 { Wire::open } else { Wire::bare };
    let mut client = connect(observed.gateway.address);
    client.send(&request(kind, is_http2));
    let mut run = Run {
        observed,
        is_http2,
        is_grpc: kind.starts_with("gRPC"),
        client,
        accepted,
        backend: None,
        received: Vec::new(),
        request: String::new(),
    };
    steps.iter().for_each(|step| run.take(*step));
    block_until("the exchange's end", || run.observed.logged().is_some());
    run.observed.description()
}

fn check_all(protocol: Protocol) {
    let mut wrong = Vec::new();
    for (index, (kind, setting, steps, expected)) in CASES.iter().enumerate() {
        let applies = match *kind {
            "GET over TCP" => protocol == Protocol::Http1,
            "WebSocket" => protocol != Protocol::Http3,
            _ => true,
        };
        let expected = match protocol {
            // A WebSocket on a stream starts with 200.
            Protocol::Http2 => expected.replace("101", "200"),
            _ => (*expected).to_owned(),
        };
        // Each thread has its own clock.
        let case = std::thread::Builder::new().name(format!("case {index}"));
        let shown = applies.then(|| {
            case.spawn(move || run(protocol, kind, setting, steps))
                .unwrap()
                .join()
                .ok()
        });
        if let Some(shown) = shown.filter(|shown| shown.as_ref() != Some(&expected)) {
            wrong.push(format!(
                "case {index}, {kind} {setting}: {shown:?}, expected {expected:?}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn all_views_agree_over_http1() {
    check_all(Protocol::Http1);
}

#[test]
fn all_views_agree_over_http2() {
    check_all(Protocol::Http2);
}

#[test]
fn all_views_agree_over_http3() {
    check_all(Protocol::Http3);
}
