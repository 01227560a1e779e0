//! Tests HTTP/2 on both sides of the gateway, with hyper's client and server.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftgate_model::Kind::{Route, Service};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc};

use super::clock::passing;
use super::echo::Echo;
use super::frames::{DATA, END, END_HEADERS, HEADERS, Outcome, Wire, block, frame, head};
use super::gateway::{
    Backend, Gateway, OK, block_until, field, read_until, route_to, service, status,
};
use super::tls_front;
use crate::ListenerOptions;

pub(super) type Sent = BoxBody<Bytes, Infallible>;

const TIMEOUT: Duration = Duration::from_secs(10);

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

pub(super) async fn connect(address: SocketAddr) -> SendRequest<Sent> {
    let stream = TcpStream::connect(address).await.unwrap();
    let (sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);
    sender
}

pub(super) fn body(bytes: impl Into<Bytes>) -> Sent {
    Full::new(bytes.into()).boxed()
}

pub(super) fn get(path: &str) -> Request<Sent> {
    Request::get(format!("http://a.example{path}"))
        .version(Version::HTTP_2)
        .body(body(""))
        .unwrap()
}

/// Builds a service spec whose endpoints speak HTTP/2.
pub(super) fn h2c(addresses: &[SocketAddr]) -> serde_json::Value {
    let mut spec = service(addresses);
    spec["protocol"] = json!("h2c");
    spec
}

/// A 204 response must not have a `Content-Length` (RFC 9110 §8.6). An HTTP/2 client treats such a
/// response as malformed.
#[test]
pub(super) fn a_204_response_has_no_content_length() {
    let backend = Backend::responding("HTTP/1.1 204 No Content\r\nContent-Length: 4\r\n\r\n");
    let gateway = Gateway::to(&backend);
    block_on(async {
        let response = connect(gateway.address)
            .await
            .send_request(get("/"))
            .await
            .unwrap();
        assert_eq!(
            (response.status(), response.headers().get("content-length")),
            (StatusCode::NO_CONTENT, None)
        );
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "");
    });
    let response = gateway.get("/");
    assert_eq!(
        (status(&response), field(&response, "content-length")),
        (204, None),
        "{response}"
    );
}

#[test]
pub(super) fn many_streams_of_one_connection_are_served() {
    let backend = Backend::with(|_, request, stream| {
        use std::io::Write;
        let path = request.bytes.split(' ').nth(1).unwrap();
        write!(
            stream,
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: keep-alive\r\n\r\n{path}",
            path.len()
        )
        .is_ok()
    });
    let gateway = Gateway::with(
        ListenerOptions {
            debug_headers: true,
            ..ListenerOptions::default()
        },
        &backend,
    );
    block_on(async {
        let sender = connect(gateway.address).await;
        let mut pending = tokio::task::JoinSet::new();
        for number in 0..300 {
            let mut sender = sender.clone();
            pending.spawn(async move {
                let path = format!("/{number}");
                let response = sender.send_request(get(&path)).await.unwrap();
                let actual = (
                    response.status(),
                    response.version(),
                    response.headers().get("connection").cloned(),
                );
                assert_eq!(actual, (StatusCode::OK, Version::HTTP_2, None));
                assert!(response.headers().contains_key("raftgate-revision"));
                assert_eq!(
                    response.into_body().collect().await.unwrap().to_bytes(),
                    path
                );
            });
        }
        assert_eq!(pending.join_all().await.len(), 300);
    });
    block_until("the end of the connection", || {
        gateway.metrics.downstream_connections.get() == 0
    });
    block_until("the end of all exchanges", || {
        gateway.metrics.requests_active.get() == 0
    });
}

#[test]
fn an_http2_request_is_translated_for_an_http1_backend() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    block_on(async {
        let mut sender = connect(gateway.address).await;
        let request = Request::post("http://a.example:81/x?y=1")
            .version(Version::HTTP_2)
            .header("cookie", "a=1")
            .header("cookie", "b=2")
            .header("te", "trailers")
            .body(body("hello"))
            .unwrap();
        assert_eq!(
            sender.send_request(request).await.unwrap().status(),
            StatusCode::OK
        );
    });
    let seen = backend.seen().remove(0).bytes;
    assert!(
        seen.starts_with("POST /x?y=1 HTTP/1.1\r\n") && seen.ends_with("\r\n\r\nhello"),
        "{seen}"
    );
    let fields = [
        ("host", "a.example:81"),
        ("cookie", "a=1; b=2"),
        ("content-length", "5"),
        ("x-forwarded-proto", "http"),
    ];
    for (name, value) in fields {
        assert_eq!(field(&seen, name), Some(value), "{seen}");
    }
    assert_eq!(
        (field(&seen, "te"), field(&seen, "transfer-encoding")),
        (Some("trailers"), None),
        "{seen}"
    );
}

#[test]
pub(super) fn requests_are_refused_over_http2_too() {
    let backend = Backend::responding(OK);
    let documents = [
        (Service, "s", service(&[backend.address])),
        (
            Route,
            "r",
            json!({"hostnames": ["a.example"], "rules": [{"backendRefs": [{"name": "s"}]}]}),
        ),
    ];
    let gateway = Gateway::start(
        ListenerOptions {
            body_bytes_max: Some(3),
            ..ListenerOptions::default()
        },
        &documents,
    );
    let request = |method: &str, target: &str, fields: &[(&str, &str)], content: &'static str| {
        let built = Request::builder()
            .method(method)
            .uri(target)
            .version(Version::HTTP_2);
        fields
            .iter()
            .fold(built, |built, (name, value)| built.header(*name, *value))
            .body(body(content))
            .unwrap()
    };
    let table = [
        (request("GET", "http://a.example/", &[], ""), 200),
        (request("GET", "http://b.example/", &[], ""), 404),
        (request("GET", "http://a.example/%2fx", &[], ""), 400),
        (
            request("GET", "http://a.example/", &[("host", "b.example")], ""),
            400,
        ),
        (
            request("GET", "http://a.example/", &[("host", "a.example")], ""),
            200,
        ),
        (request("Brew", "http://a.example/", &[], ""), 501),
        (request("PURGE", "http://a.example/", &[], ""), 200),
        (
            request("GET", "http://a.example/", &[("expect", "y")], ""),
            417,
        ),
        (request("POST", "http://a.example/", &[], "four"), 413),
        (request("POST", "http://a.example/", &[], "abc"), 200),
    ];
    block_on(async {
        let mut sender = connect(gateway.address).await;
        for (request, expected) in table {
            let label = format!(
                "{} {} {:?}",
                request.method(),
                request.uri(),
                request.headers()
            );
            let response = sender.send_request(request).await.unwrap();
            assert_eq!(response.status(), expected, "{label}");
            if expected != 200 {
                assert_eq!(
                    response.headers()["content-type"],
                    "application/problem+json",
                    "{label}"
                );
                assert!(response.headers().contains_key("proxy-status"), "{label}");
            }
        }
    });
    assert_eq!(backend.seen().len(), 4);
}

/// The headers of a POST whose client waits for `100 Continue` before sending three bytes.
pub(super) const EXPECTANT: [(&str, &str); 6] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/"),
    (":authority", "a.example"),
    ("expect", "100-continue"),
    ("content-length", "3"),
];

/// Returns the status of the next HEADERS frame, and whether it ends the stream.
pub(super) fn next_head(wire: &mut Wire) -> (u16, bool) {
    loop {
        let frame = wire.frame().expect("no head came");
        if frame.kind == HEADERS {
            return (frame.status(), frame.flags & END != 0);
        }
    }
}

#[test]
pub(super) fn a_client_gets_100_continue_when_the_backend_sends_it() {
    let (reporter, events) = std::sync::mpsc::channel();
    let backend = Backend::asking(reporter.clone());
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    wire.send(&head(1, false, &EXPECTANT));
    assert_eq!(next_head(&mut wire), (100, false));
    reporter.send("client is asked").unwrap();
    wire.send(&frame(DATA, END, 1, b"abc"));
    assert_eq!(next_head(&mut wire), (200, false));
    assert_eq!(
        events.try_iter().collect::<Vec<_>>(),
        [
            "backend has the head",
            "client is asked",
            "backend has the body"
        ]
    );
}

#[test]
pub(super) fn a_client_gets_100_continue_if_the_backend_is_silent_but_not_if_it_responds() {
    let echo = Echo::start();
    let silent = Backend::responding(OK);
    let refusing = Backend::raw(|mut stream| {
        read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        std::io::Write::write_all(
            &mut stream,
            b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n",
        )
        .unwrap();
    });
    for (service, is_asked) in [
        (h2c(&[echo.address]), true),
        (service(&[silent.address]), true),
        (service(&[refusing.address]), false),
    ] {
        let gateway = Gateway::start(
            ListenerOptions::default(),
            &[(Service, "s", service), (Route, "r", route_to("s"))],
        );
        let mut wire = Wire::open(gateway.address);
        wire.send(&head(1, false, &EXPECTANT));
        if is_asked {
            assert_eq!(passing(|| next_head(&mut wire)), (100, false));
            wire.send(&frame(DATA, END, 1, b"abc"));
            assert_eq!(next_head(&mut wire), (200, false));
        } else {
            assert_eq!(next_head(&mut wire), (401, true));
        }
    }
    assert_eq!(&echo.last().body[..], b"abc");
}

#[test]
pub(super) fn the_gateways_own_response_to_head_has_no_body() {
    let gateway = Gateway::start(ListenerOptions::default(), &[]);
    let mut wire = Wire::open(gateway.address);
    let fields = [
        (":method", "HEAD"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "a.example"),
    ];
    wire.send(&head(1, true, &fields));
    assert_eq!(next_head(&mut wire), (404, true));
}

#[test]
pub(super) fn a_service_may_speak_http2() {
    let backend = Echo::start();
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[
            (Service, "s", h2c(&[backend.address])),
            (Route, "r", route_to("s")),
        ],
    );
    // The length, headers and trailers of an HTTP/1.1 request are preserved.
    let response = gateway.request(
        "POST /x?y=1 HTTP/1.1\r\nHost: A.example:81\r\nTE: trailers\r\nConnection: TE, \
         keep-alive\r\nContent-Length: 5\r\n\r\nhello",
    );
    assert_eq!(status(&response), 200, "{response}");
    assert!(
        response.contains("\r\n5\r\nhello\r\n0\r\nx-sum: 7\r\n"),
        "{response}"
    );
    let seen = backend.last();
    let target = format!("{}://A.example:81/x?y=1", tls_front::scheme());
    assert_eq!(
        (seen.head.method, seen.head.uri.to_string()),
        (Method::POST, target)
    );
    assert_eq!(
        (seen.head.version, &seen.body[..], seen.trailers),
        (Version::HTTP_2, &b"hello"[..], None)
    );
    assert_eq!(
        (seen.head.headers.get("host"), &seen.head.headers["te"]),
        (None, &HeaderValue::from_static("trailers"))
    );

    // With HTTP/2 on both sides, all requests share one connection.
    block_on(async {
        let sender = connect(gateway.address).await;
        let mut pending = tokio::task::JoinSet::new();
        for number in 0..50 {
            let mut sender = sender.clone();
            pending.spawn(async move {
                let sent = vec![number; 100_000];
                let request = Request::post("http://a.example/")
                    .version(Version::HTTP_2)
                    .body(body(sent.clone()))
                    .unwrap();
                let response = sender
                    .send_request(request)
                    .await
                    .unwrap()
                    .into_body()
                    .collect()
                    .await
                    .unwrap();
                assert_eq!(response.trailers().unwrap()["x-sum"], "7");
                assert_eq!(response.to_bytes(), sent);
            });
        }
        assert_eq!(pending.join_all().await.len(), 50);
    });
    assert_eq!(*backend.connections.lock().unwrap(), 1);
}

#[test]
fn only_announced_request_trailers_are_forwarded() {
    let backend = Echo::start();
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[
            (Service, "s", h2c(&[backend.address])),
            (Route, "r", route_to("s")),
        ],
    );
    let mut wire = Wire::open(gateway.address);
    let post = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "a"),
        ("trailer", "x-t, content-length"),
    ];
    let trailers = block(&[("x-t", "1"), ("content-length", "5"), ("x-un", "2")]);
    wire.send(
        &[
            head(1, false, &post),
            frame(DATA, 0, 1, b"abc"),
            frame(HEADERS, END_HEADERS | END, 1, &trailers),
        ]
        .concat(),
    );
    assert_eq!(wire.outcome(1), Outcome::Status(200));
    let names = || {
        backend
            .last()
            .trailers
            .unwrap_or_default()
            .keys()
            .map(ToString::to_string)
            .collect::<Vec<String>>()
    };
    assert_eq!(names(), ["x-t"]);
    // Hop-by-hop and gateway-controlled headers are dropped even if announced as trailers. h2 would
    // refuse to send the hop-by-hop ones.
    for (name, content_type) in [
        ("Keep-Alive", "text/plain"),
        ("X-Forwarded-For", "text/plain"),
        ("X-Forwarded-Client-Cert", "application/grpc"),
    ] {
        let response = gateway.request(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: {content_type}\r\nTransfer-Encoding: \
             chunked\r\nTrailer: {name}\r\n\r\n3\r\nabc\r\n0\r\n{name}: forged\r\n\r\n"
        ));
        assert_eq!(
            (status(&response), names()),
            (200, vec![]),
            "{name}: {response}"
        );
    }
}

#[test]
pub(super) fn a_connection_that_ended_is_replaced() {
    let backend = Echo::start();
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[
            (Service, "s", h2c(&[backend.address])),
            (Route, "r", route_to("s")),
        ],
    );
    assert_eq!(status(&gateway.get("/")), 200);
    let address = backend.address;
    // This closes the backend's connections and its listener.
    drop(backend.runtime);
    assert_eq!(status(&gateway.get("/")), 502);
    let again = Echo::start_at(address);
    assert_eq!(status(&gateway.get("/again")), 200);
    assert_eq!(again.last().head.uri.path(), "/again");
}

#[test]
pub(super) fn streams_past_the_limit_of_the_backend_get_another_connection() {
    let (arrived, mut arrivals) = mpsc::unbounded_channel();
    let release = Arc::new(Notify::new());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let listener = runtime
        .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
        .unwrap();
    let address = listener.local_addr().unwrap();
    let hold = Arc::clone(&release);
    runtime.spawn(async move {
        for connection in 0.. {
            let Ok((stream, _)) = listener.accept().await else {
                return;
            };
            let arrived = arrived.clone();
            let hold = Arc::clone(&hold);
            let service = service_fn(move |request: Request<Incoming>| {
                let arrived = arrived.clone();
                let hold = Arc::clone(&hold);
                async move {
                    if request.uri().path() == "/held" {
                        arrived.send(connection).unwrap();
                        hold.notified().await;
                    }
                    Ok::<_, Infallible>(Response::new(body("done")))
                }
            });
            let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            builder.max_concurrent_streams(2);
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", h2c(&[address])), (Route, "r", route_to("s"))],
    );
    block_on(async {
        let sender = connect(gateway.address).await;
        // After one response, the settings of the first connection are known.
        sender.clone().send_request(get("/")).await.unwrap();
        let mut pending = tokio::task::JoinSet::new();
        for _ in 0..5 {
            let mut sender = sender.clone();
            pending.spawn(async move { sender.send_request(get("/held")).await.unwrap().status() });
        }
        let mut held = Vec::new();
        for _ in 0..5 {
            held.push(arrivals.recv().await.unwrap());
        }
        let used: std::collections::BTreeSet<i32> = held.iter().copied().collect();
        assert!(used.len() >= 3, "at most two streams each: {held:?}");
        for _ in 0..5 {
            release.notify_one();
        }
        let responses = pending.join_all().await;
        assert!(responses.len() == 5 && responses.iter().all(|status| *status == StatusCode::OK));
    });
}
