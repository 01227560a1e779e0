//! Tests the exact bytes that a backend receives.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

use super::super::super::body::RequestBody;
use super::super::super::error::SendFailure;
use super::endpoint;
use super::exchanges::block_on;
use crate::body::body_copy::tap;
use crate::endpoint::Reuse;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a backend that reads until it sees `end` and then responds. The channel delivers the
/// bytes that it received.
fn backend(end: &'static str) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (got, received) = channel();
    std::thread::spawn(move || serve(listener.accept().unwrap().0, end, &got));
    (address, received)
}

fn serve(mut stream: TcpStream, end: &str, got: &Sender<String>) {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut bytes = Vec::new();
    let mut chunk = [0; 64 * 1024];
    while !bytes.ends_with(end.as_bytes()) {
        match stream.read(&mut chunk) {
            Ok(count) if count > 0 => bytes.extend_from_slice(&chunk[..count]),
            _ => break,
        }
    }
    got.send(String::from_utf8(bytes).unwrap()).unwrap();
    stream
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
}

/// Sends `request` and returns the status, or the failure and whether the request was unsent.
async fn send(address: &str, request: Request<RequestBody>) -> Result<u16, (SendFailure, bool)> {
    let endpoint = endpoint(address);
    let connection = endpoint.connection(TIMEOUT, Reuse::Any).await.unwrap();
    match connection.send(&endpoint, Box::new(request), |_| {}).await {
        Ok(response) => {
            let status = response.status().as_u16();
            response.into_body().collect().await.unwrap();
            Ok(status)
        }
        Err(error) => Err((*error.failure, error.is_unsent)),
    }
}

/// Builds a complete body from `pieces`. Without a length it is sent in chunks.
fn body(length: Option<u64>, pieces: &[&str], trailers: Option<HeaderMap>) -> RequestBody {
    let (tap, copy, _) = tap(
        length.map_or(SizeHint::new(), SizeHint::with_exact),
        super::account(),
    );
    pieces
        .iter()
        .for_each(|piece| tap.fill(&mut Frame::data(Bytes::copy_from_slice(piece.as_bytes()))));
    if let Some(trailers) = trailers {
        tap.fill(&mut Frame::trailers(trailers));
    }
    tap.complete();
    RequestBody::Copy(Box::new(copy))
}

type Fields = &'static [(&'static str, &'static str)];

#[test]
fn a_request_is_framed_according_to_its_body() {
    let trailers = || {
        let pairs = [("x-sum", "7"), ("x-other", "8"), ("content-length", "9")];
        pairs
            .into_iter()
            .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)))
            .collect::<HeaderMap>()
    };
    let large = "x".repeat(59_999) + "y";
    let post = "POST /a?b HTTP/1.1\r\nhost: a\r\n";
    // Columns: the method, extra headers, the body, and the bytes that the backend receives.
    let table: [(&str, Fields, RequestBody, String); 18] = [
        (
            "GET",
            &[],
            RequestBody::Empty,
            "GET /a?b HTTP/1.1\r\nhost: a\r\n\r\n".into(),
        ),
        ("POST", &[], RequestBody::Empty, format!("{post}\r\n")),
        (
            "POST",
            &[("content-length", "0")],
            RequestBody::Empty,
            format!("{post}content-length: 0\r\n\r\n"),
        ),
        (
            "POST",
            &[],
            body(Some(5), &["hel", "lo"], None),
            format!("{post}content-length: 5\r\n\r\nhello"),
        ),
        (
            "POST",
            &[("content-length", "5"), ("x", "y")],
            body(Some(5), &["hello"], None),
            format!("{post}content-length: 5\r\nx: y\r\n\r\nhello"),
        ),
        // The client's spelling of the length is kept.
        (
            "POST",
            &[("content-length", "0005")],
            body(Some(5), &["hello"], None),
            format!("{post}content-length: 0005\r\n\r\nhello"),
        ),
        // The body's own length overrides the headers.
        (
            "POST",
            &[("content-length", "9"), ("content-length", "8")],
            body(Some(5), &["hello"], None),
            format!("{post}content-length: 5\r\n\r\nhello"),
        ),
        (
            "POST",
            &[("transfer-encoding", "gzip")],
            body(Some(5), &["hello"], None),
            format!("{post}content-length: 5\r\n\r\nhello"),
        ),
        (
            "POST",
            &[("content-length", "9")],
            RequestBody::Empty,
            format!("{post}\r\n"),
        ),
        (
            "POST",
            &[("content-length", "9")],
            body(None, &["hello"], None),
            format!("{post}transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n"),
        ),
        ("POST", &[], body(None, &[], None), format!("{post}\r\n")),
        (
            "GET",
            &[],
            body(None, &[], None),
            "GET /a?b HTTP/1.1\r\nhost: a\r\n\r\n".into(),
        ),
        (
            "GET",
            &[],
            body(None, &["a"], None),
            "GET /a?b HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"
                .into(),
        ),
        (
            "POST",
            &[],
            body(Some(60_000), &[&large], None),
            format!("{post}content-length: 60000\r\n\r\n{large}"),
        ),
        (
            "POST",
            &[],
            body(None, &[&large], None),
            format!("{post}transfer-encoding: chunked\r\n\r\nEA60\r\n{large}\r\n0\r\n\r\n"),
        ),
        // Only trailers that are announced and permitted are sent.
        (
            "POST",
            &[],
            body(None, &["a"], Some(trailers())),
            format!("{post}transfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"),
        ),
        (
            "POST",
            &[("trailer", "X-Sum, Content-Length")],
            body(None, &["a"], Some(trailers())),
            format!(
                "{post}trailer: X-Sum, Content-Length\r\ntransfer-encoding: \
                 chunked\r\n\r\n1\r\na\r\n0\r\nx-sum: 7\r\n\r\n"
            ),
        ),
        (
            "POST",
            &[("trailer", "x-sum")],
            body(None, &[&large], Some(trailers())),
            format!(
                "{post}trailer: x-sum\r\ntransfer-encoding: \
                 chunked\r\n\r\nEA60\r\n{large}\r\n0\r\nx-sum: 7\r\n\r\n"
            ),
        ),
    ];
    for (method, fields, body, expected) in table {
        let end: &'static str =
            String::leak(expected[expected.len().saturating_sub(20)..].to_owned());
        let (address, received) = backend(end);
        let mut request = Request::builder()
            .method(method)
            .uri("/a?b")
            .header("host", "a");
        for (name, value) in fields {
            request = request.header(*name, *value);
        }
        let result = block_on(send(&address, request.body(body).unwrap()));
        let got = received.recv_timeout(TIMEOUT).unwrap();
        assert!(got == expected, "{method} {fields:?}: {got:.300}");
        assert!(matches!(result, Ok(200)), "{result:?}");
    }
}

#[test]
fn a_body_with_the_wrong_length_is_never_completed() {
    for (length, pieces) in [(5, ["hell", ""]), (5, ["hello!", ""]), (0, ["a", "b"])] {
        let (address, received) = backend("never");
        let request = Request::builder()
            .method(Method::POST)
            .uri("/")
            .body(body(Some(length), &pieces, None))
            .unwrap();
        let failure = block_on(send(&address, request)).unwrap_err();
        assert!(
            matches!(failure, (SendFailure::Terminated { .. }, _)),
            "{failure:?}"
        );
        let got = received.recv_timeout(TIMEOUT).unwrap();
        assert!(!got.ends_with("hello") && !got.ends_with("ab"), "{got}");
    }
}

#[test]
fn an_unsent_request_is_returned() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    block_on(async {
        let endpoint = endpoint(&address);
        for body_of in [|| RequestBody::Empty, || body(Some(5), &["hello"], None)] {
            let mut connection = endpoint.connection(TIMEOUT, Reuse::No).await.unwrap();
            // The backend resets the connection, and the client notices before it writes the
            // request.
            let (stream, _) = listener.accept().unwrap();
            socket2::SockRef::from(&stream)
                .set_linger(Some(Duration::ZERO))
                .unwrap();
            drop(stream);
            connection.gone().await;
            let request = Request::builder()
                .method(Method::POST)
                .uri("/kept")
                .body(body_of())
                .unwrap();
            let error = connection
                .send(&endpoint, Box::new(request), |_| {})
                .await
                .unwrap_err();
            assert!(
                matches!(*error.failure, SendFailure::Terminated { .. }),
                "{}",
                error.failure
            );
            assert!(error.is_unsent);
            let request = error.request.map(|request| request.uri().path().to_owned());
            // A body that was polled can no longer be sent from its first byte.
            assert_eq!(
                request.as_deref(),
                matches!(body_of(), RequestBody::Empty).then_some("/kept")
            );
        }
    });
}

#[test]
fn the_protocol_changes_only_once_the_backend_has_the_request() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream
            .write_all(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n")
            .unwrap();
        // The headers exceed the socket buffers, and the backend never reads them.
        std::thread::park_timeout(TIMEOUT);
    });
    let large = HeaderValue::try_from("x".repeat(16 * 1024 * 1024)).unwrap();
    let request = Request::builder()
        .uri("/")
        .header("x", large)
        .body(RequestBody::Empty)
        .unwrap();
    let failure = block_on(send(&address, request)).unwrap_err();
    assert!(
        matches!(failure, (SendFailure::Protocol { .. }, false)),
        "{failure:?}"
    );
}
