//! Tests unusual and malformed responses from a raw backend. Each test checks the result that the
//! caller sees and whether the connection is reused.

mod responses;

use std::future::poll_fn;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use raftgate_base::time;
use socket2::{Domain, Socket, Type};

use super::super::super::body::RequestBody;
use super::super::super::error::SendFailure;
use super::{endpoint, endpoint_of};
use crate::body::body_copy::{Tap, tap};
use crate::endpoint::idle::IdleBudget;
use crate::endpoint::{Endpoint, Reuse};

const TIMEOUT: Duration = Duration::from_secs(10);
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// A backend's handling of the first request on its first connection. All other requests get
/// [`OK`].
#[derive(Clone)]
pub(super) struct Script {
    pub(super) response: Vec<u8>,
    pub(super) is_byte_by_byte: bool,
    pub(super) closes: bool,
}

pub(super) struct Backend {
    pub(super) address: SocketAddr,
    connections: Arc<AtomicUsize>,
}

impl Backend {
    pub(super) fn start(script: Script) -> Backend {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let first = (count.fetch_add(1, Ordering::SeqCst) == 0).then(|| script.clone());
                std::thread::spawn(move || serve(stream.unwrap(), first));
            }
        });
        Backend {
            address,
            connections,
        }
    }

    pub(super) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

/// Serves one connection. Requests are detected only by their blank line, which works because no
/// request body in these tests contains one.
fn serve(mut stream: TcpStream, mut script: Option<Script>) {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    let mut bytes = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        match stream.read(&mut chunk) {
            Ok(count) if count > 0 => bytes.extend_from_slice(&chunk[..count]),
            _ => return,
        }
        let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
            continue;
        };
        bytes.drain(..end + 4);
        let Some(script) = script.take() else {
            stream.write_all(OK.as_bytes()).unwrap();
            continue;
        };
        let length = if script.is_byte_by_byte {
            1
        } else {
            script.response.len().max(1)
        };
        if script
            .response
            .chunks(length)
            .any(|piece| stream.write_all(piece).is_err())
            || script.closes
        {
            return;
        }
    }
}

/// Builds a request. `body` is the declared length and the bytes received so far. The body is
/// complete if the number of bytes equals the declared length.
fn request(
    method: &Method,
    body: Option<(Option<u64>, &str)>,
) -> (Request<RequestBody>, Option<Tap>) {
    let (body, tap) = match body {
        None => (RequestBody::Empty, None),
        Some((length, came)) => {
            let (tap, copy, _) = tap(
                length.map_or(SizeHint::new(), SizeHint::with_exact),
                super::account(),
            );
            tap.fill(&mut Frame::data(Bytes::copy_from_slice(came.as_bytes())));
            if length == Some(came.len() as u64) {
                tap.complete();
            }
            (RequestBody::Copy(Box::new(copy)), Some(tap))
        }
    };
    let request = Request::builder()
        .method(method)
        .uri("/")
        .header("host", "a")
        .body(body)
        .unwrap();
    (request, tap)
}

/// Runs one exchange and returns `STATUS BODY`, followed by `!` if the body failed. If there is no
/// response, returns the kind of failure instead.
async fn exchange(
    endpoint: &Rc<Endpoint>,
    method: &Method,
    body: Option<(Option<u64>, &str)>,
) -> String {
    let (request, _tap) = request(method, body);
    let connection = endpoint.connection(TIMEOUT, Reuse::Any).await.unwrap();
    match connection.send(endpoint, Box::new(request), |_| {}).await {
        Ok(response) => {
            let status = response.status().as_u16();
            let mut body = response.into_body();
            let mut text = String::new();
            let mut length = body.size_hint().exact();
            while let Some(frame) = body.frame().await {
                let Ok(frame) = frame else {
                    return format!("{status} {text}!");
                };
                if let (Some(length), Some(data)) = (length, frame.data_ref()) {
                    assert_eq!(
                        length,
                        data.len() as u64 + body.size_hint().exact().unwrap()
                    );
                }
                length = body.size_hint().exact();
                match frame.into_data() {
                    Ok(data) => text.push_str(std::str::from_utf8(&data).unwrap()),
                    Err(frame) => text.push_str(&format!("{:?}", frame.into_trailers().unwrap())),
                }
                if body.is_end_stream() {
                    assert!(
                        poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))
                            .await
                            .is_none(),
                        "more after the end"
                    );
                    break;
                }
            }
            format!("{status} {text}")
        }
        Err(error) => match *error.failure {
            SendFailure::Terminated { .. } => "terminated".to_owned(),
            SendFailure::Protocol { .. } => "protocol".to_owned(),
            other => panic!("{other}"),
        },
    }
}

pub(super) fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let tasks = tokio::task::LocalSet::new();
    tasks.block_on(&runtime, async {
        tokio::time::timeout(3 * TIMEOUT, future).await.unwrap()
    })
}

/// Runs one test case. Returns its result, and whether the connection served the next request.
fn run(method: &Method, body: Option<(Option<u64>, &str)>, script: Script) -> (String, bool) {
    let backend = Backend::start(script);
    block_on(async {
        let endpoint = endpoint(&backend.address.to_string());
        let seen = tokio::time::timeout(TIMEOUT, exchange(&endpoint, method, body))
            .await
            .unwrap();
        assert_eq!(exchange(&endpoint, &Method::GET, None).await, "200 ok");
        (seen, backend.connections() == 1)
    })
}

/// The connection is expected to be reused for the next request.
const REUSED: bool = true;
const NOT_REUSED: bool = false;

#[test]
fn a_response_to_head_has_no_body_despite_its_headers() {
    for (headers, is_reused) in [
        ("Content-Length: 5\r\n", REUSED),
        ("Transfer-Encoding: chunked\r\n", REUSED),
        ("", REUSED),
    ] {
        let response = format!("HTTP/1.1 200 OK\r\n{headers}\r\n").into_bytes();
        let script = Script {
            response,
            is_byte_by_byte: false,
            closes: false,
        };
        assert_eq!(
            run(&Method::HEAD, None, script),
            ("200 ".to_owned(), is_reused),
            "{headers}"
        );
    }
    let script = Script {
        response: b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello".to_vec(),
        is_byte_by_byte: false,
        closes: false,
    };
    assert_eq!(
        run(&Method::HEAD, None, script),
        ("200 ".to_owned(), NOT_REUSED)
    );
}

#[test]
fn an_early_response_is_forwarded_and_its_connection_is_not_reused() {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
    let empty = "HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n";
    for (response, seen) in [(OK, "200 ok"), (chunked, "200 ok"), (empty, "401 ")] {
        for (length, came, is_reused) in [
            (Some(5), "hel", NOT_REUSED),
            (None, "hel", NOT_REUSED),
            (Some(5), "hello", REUSED),
        ] {
            let script = Script {
                response: response.as_bytes().to_vec(),
                is_byte_by_byte: false,
                closes: false,
            };
            let found = run(&Method::POST, Some((length, came)), script);
            assert_eq!(
                found,
                (seen.to_owned(), is_reused),
                "{response} {came} of {length:?}"
            );
        }
    }
}

#[test]
fn an_idle_connection_that_received_input_is_not_reused() {
    for unsolicited in ["", "x", OK] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (go, wait) = std::sync::mpsc::channel::<()>();
        let backend = std::thread::spawn(move || {
            let (mut first, _) = listener.accept().unwrap();
            assert!(first.read(&mut [0; 4096]).unwrap() > 0);
            first.write_all(OK.as_bytes()).unwrap();
            wait.recv().unwrap();
            // Either close the connection or send unsolicited bytes.
            first.write_all(unsolicited.as_bytes()).unwrap();
            let kept = (!unsolicited.is_empty()).then_some(first);
            let (mut second, _) = listener.accept().unwrap();
            assert!(second.read(&mut [0; 4096]).unwrap() > 0);
            second.write_all(OK.as_bytes()).unwrap();
            drop(kept);
        });
        block_on(async {
            let endpoint = endpoint(&address.to_string());
            assert_eq!(exchange(&endpoint, &Method::GET, None).await, "200 ok");
            assert_eq!(endpoint.idle_count(), 1);
            go.send(()).unwrap();
            // The periodic sweep also detects this.
            while endpoint.idle_count() > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
                endpoint.sweep(time::now(), true);
            }
            assert_eq!(exchange(&endpoint, &Method::GET, None).await, "200 ok");
        });
        backend.join().unwrap();
    }
}

#[test]
fn requests_that_forbid_reuse_always_get_a_new_connection() {
    let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok".to_vec();
    let backend = Backend::start(Script {
        response,
        is_byte_by_byte: false,
        closes: false,
    });
    block_on(async {
        let endpoint = endpoint(&backend.address.to_string());
        assert_eq!(exchange(&endpoint, &Method::GET, None).await, "200 ok");
        for _ in 0..200 {
            endpoint
                .connection(TIMEOUT, Reuse::Shared)
                .await
                .unwrap()
                .give_back(&endpoint);
        }
        assert_eq!((endpoint.opened_count(), endpoint.idle_count()), (201, 1));
        endpoint.connection(TIMEOUT, Reuse::Any).await.unwrap();
        assert_eq!(endpoint.opened_count(), 201);
    });
}

#[test]
fn the_number_of_idle_connections_is_limited() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    block_on(async {
        let endpoint = endpoint_of(
            IdleBudget::new(3),
            &listener.local_addr().unwrap().to_string(),
        );
        let mut all = Vec::new();
        for _ in 0..5 {
            all.push(endpoint.connection(TIMEOUT, Reuse::Any).await.unwrap());
        }
        all.into_iter()
            .for_each(|connection| connection.give_back(&endpoint));
        assert_eq!((endpoint.opened_count(), endpoint.idle_count()), (5, 3));
    });
}

#[test]
fn a_waiter_gets_a_returned_connection_if_the_backend_does_not_accept() {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket
        .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    socket.listen(0).unwrap();
    let listener = TcpListener::from(socket);
    let address = listener.local_addr().unwrap();
    block_on(async {
        let endpoint = endpoint(&address.to_string());
        let connection = endpoint.connection(TIMEOUT, Reuse::Any).await.unwrap();
        let (stream, _) = listener.accept().unwrap();
        let server = std::thread::spawn(|| serve(stream, None));
        // This connection fills the backend's accept queue.
        let filling = TcpStream::connect(address).unwrap();
        let waiting = [
            endpoint.connection(TIMEOUT, Reuse::Any),
            endpoint.connection(TIMEOUT, Reuse::Any),
        ];
        let back = async {
            let response = connection
                .send(&endpoint, Box::new(request(&Method::GET, None).0), |_| {})
                .await
                .unwrap();
            response.into_body().collect().await.unwrap();
        };
        let [first, second] = waiting;
        let (first, ()) = tokio::join!(first, back);
        assert_eq!(endpoint.opened_count(), 1);
        // The pending attempt serves the second request once the backend accepts.
        let filled = async {
            drop(filling);
            std::thread::spawn(move || listener.incoming().for_each(drop));
        };
        let (second, ()) = tokio::join!(second, filled);
        assert_eq!((second.is_ok(), endpoint.opened_count()), (true, 2));
        drop((first, second));
        server.join().unwrap();
    });
}

#[test]
fn connections_are_not_reused_after_an_endpoint_sent_extra_bytes() {
    let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok!".to_vec();
    let backend = Backend::start(Script {
        response,
        is_byte_by_byte: false,
        closes: false,
    });
    block_on(async {
        let endpoint = endpoint(&backend.address.to_string());
        for _ in 0..5 {
            assert_eq!(exchange(&endpoint, &Method::GET, None).await, "200 ok");
        }
    });
    assert_eq!(backend.connections(), 5);
}

#[test]
fn a_waiter_does_not_get_a_connection_that_just_received_input() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    block_on(async {
        let endpoint = endpoint(&listener.local_addr().unwrap().to_string());
        let connection = endpoint.connection(TIMEOUT, Reuse::Any).await.unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        let back = async {
            // The runtime has not noticed this byte when the connection is returned.
            stream.write_all(b"!").unwrap();
            connection.give_back(&endpoint);
        };
        let (waited, ()) = tokio::join!(endpoint.connection(TIMEOUT, Reuse::Any), back);
        // The old connection is closed, and the waiter gets a new one.
        stream.set_nonblocking(true).unwrap();
        let is_closed = || {
            !matches!(stream.read(&mut [0]), Err(error) if error.kind() ==
            std::io::ErrorKind::WouldBlock)
        };
        raftgate_testing::wait::until("the old connection is closed", is_closed).await;
        assert_eq!((waited.is_ok(), endpoint.opened_count()), (true, 2));
    });
}

#[test]
fn reads_are_smaller_while_earlier_pieces_are_still_held() {
    let response = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: 8000000\r\n\r\n{}",
        "x".repeat(8_000_000)
    )
    .into_bytes();
    let backend = Backend::start(Script {
        response,
        is_byte_by_byte: false,
        closes: false,
    });
    block_on(async {
        let endpoint = endpoint(&backend.address.to_string());
        let connection = endpoint.connection(TIMEOUT, Reuse::Any).await.unwrap();
        let mut body = connection
            .send(&endpoint, Box::new(request(&Method::GET, None).0), |_| {})
            .await
            .unwrap()
            .into_body();
        let mut held = Vec::new();
        while held.len() < 50 {
            held.push(body.frame().await.unwrap().unwrap().into_data().unwrap());
        }
        // The first piece came with the headers. The next buffer was allocated before any piece was
        // held, and may take several reads to fill.
        let large: usize = held[1..]
            .iter()
            .map(Bytes::len)
            .filter(|length| *length > 16 * 1024)
            .sum();
        assert!(
            large <= 80 * 1024,
            "{:?}",
            held.iter().map(Bytes::len).collect::<Vec<_>>()
        );
        let mut bytes: usize = held.iter().map(Bytes::len).sum();
        drop(held);
        let mut largest = 0;
        while let Some(frame) = body.frame().await {
            let length = frame.unwrap().into_data().unwrap().len();
            assert!(length <= 80 * 1024, "{length}");
            bytes += length;
            largest = largest.max(length);
        }
        assert!(
            bytes == 8_000_000 && largest > 16 * 1024,
            "{bytes} bytes, {largest} at once"
        );
    });
}
