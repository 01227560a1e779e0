//! Tests that bodies stream in both directions, and that an aborted body leaves no state behind.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Duration;

use raftgate_model::Kind::Route;
use serde_json::json;
use socket2::SockRef;

use super::clock::{pass, pass_until, passing, run_clock};
use super::frames::{Wire, get as get_head};
use super::gateway::{Backend, Gateway, OK, block_until, field, read_until, status};
use super::http2::next_head;
use crate::ListenerOptions;

const CHUNKED: &str = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";

#[test]
pub(super) fn a_response_chunk_is_forwarded_before_the_next_is_sent() {
    let (go, wait) = channel::<()>();
    let wait = Mutex::new(wait);
    let backend = Backend::with(move |_, _, stream| {
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
            .unwrap();
        wait.lock().unwrap().recv().unwrap();
        stream.write_all(b"6\r\nsecond\r\n0\r\n\r\n").is_ok()
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    assert!(client.until("first").ends_with("first"));
    go.send(()).unwrap();
    assert!(
        client
            .until("0\r\n\r\n")
            .ends_with("6\r\nsecond\r\n0\r\n\r\n")
    );
}

#[test]
pub(super) fn a_request_chunk_passes_before_the_next_is_sent() {
    let (first, came) = channel();
    let first = Mutex::new(first);
    let backend = Backend::raw(move |mut stream| {
        let mut buffer = Vec::new();
        read_until(&mut stream, &mut buffer, "first");
        first.lock().unwrap().send(()).unwrap();
        read_until(&mut stream, &mut buffer, "0\r\n\r\n");
        stream.write_all(OK.as_bytes()).unwrap();
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send(CHUNKED);
    client.send("5\r\nfirst\r\n");
    came.recv_timeout(std::time::Duration::from_secs(10))
        .unwrap();
    client.send("0\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
}

#[test]
pub(super) fn a_broken_request_body_aborts_the_upstream_request() {
    for rest in [
        "5\r\nfirst\r\n",
        "5\r\nfirst\r\nzz\r\n",
        "5\r\nfirst\r\n;\n\r\n",
        "5\r\nfirst\r\n-1\r\n",
    ] {
        let (end, ended) = channel();
        let end = Mutex::new(end);
        let backend = Backend::raw(move |mut stream| {
            let mut bytes = Vec::new();
            let _ = stream.read_to_end(&mut bytes);
            end.lock()
                .unwrap()
                .send(String::from_utf8(bytes).unwrap())
                .unwrap();
        });
        let gateway = Gateway::to(&backend);
        let mut client = gateway.connect();
        client.send(CHUNKED);
        // Wait for the connection first, because a malformed request that arrives in one piece is
        // never forwarded.
        pass_until("the request upstream", || backend.connections() == 1);
        client.send(rest);
        client.stream.shutdown(std::net::Shutdown::Write).unwrap();
        let bytes = ended
            .recv_timeout(std::time::Duration::from_secs(10))
            .unwrap();
        assert!(
            !bytes.ends_with("0\r\n\r\n"),
            "the last chunk was written for {rest:?}: {bytes}"
        );
        assert!(
            bytes.starts_with("POST / HTTP/1.1\r\n") || bytes.is_empty(),
            "{bytes}"
        );
    }
}

#[test]
pub(super) fn a_client_that_leaves_closes_the_upstream_connection() {
    let (end, ended) = channel();
    let end = Mutex::new(end);
    let backend = Backend::raw(move |mut stream| {
        let mut bytes = Vec::new();
        let _ = stream.read_to_end(&mut bytes);
        end.lock().unwrap().send(()).unwrap();
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    block_until("the request upstream", || backend.connections() == 1);
    let _running = run_clock();
    drop(client);
    ended
        .recv_timeout(std::time::Duration::from_secs(10))
        .unwrap();
}

#[test]
pub(super) fn an_early_response_leaves_no_dirty_connection() {
    let backend = Backend::raw(|mut stream| {
        let mut buffer = Vec::new();
        read_until(&mut stream, &mut buffer, "\r\n\r\n");
        stream.write_all(OK.as_bytes()).unwrap();
        let _ = stream.read_to_end(&mut buffer);
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\npart");
    let response = client.response();
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (200, Some("close")),
        "{response}"
    );
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(
        backend.connections(),
        2,
        "the connection with half a body was used again"
    );
}

#[test]
pub(super) fn a_close_delimited_response_is_announced_to_http_1_0_clients() {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
    for (response, expected) in [(chunked, "close"), (OK, "keep-alive")] {
        let gateway = Gateway::to(&Backend::responding(response));
        let mut client = gateway.connect();
        client.send("GET / HTTP/1.0\r\nHost: a\r\nConnection: keep-alive\r\n\r\n");
        let response = client.until("ok");
        assert_eq!(
            (status(&response), field(&response, "connection")),
            (200, Some(expected)),
            "{response}"
        );
        if expected == "close" {
            assert!(client.is_closed());
        }
    }
}

#[test]
pub(super) fn a_response_announces_whether_the_connection_closes() {
    let backend = Backend::responding(OK);
    let mut gateway = Gateway::to(&backend);
    gateway.put(&[(
        Route,
        "r",
        json!({"rules": [{"matches": [{"path": {"value": "/ok"}}],
        "backendRefs": [{"name": "s"}]}]}),
    )]);
    let table = [
        ("/ok", "Content-Length: 4\r\n\r\nbody", 200, false),
        (
            "/ok",
            "Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n2\r\nof\r\n0\r\n\r\n",
            200,
            false,
        ),
        ("/none", "Content-Length: 4\r\n\r\nbody", 404, false),
        ("/none", "Content-Length: 5\r\n\r\nbody", 404, true),
        (
            "/none",
            "Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n2\r\nof\r\n0\r\n\r\n",
            404,
            true,
        ),
        (
            "/none",
            "Transfer-Encoding: chunked\r\n\r\n4\r\nbo",
            404,
            true,
        ),
    ];
    for (path, rest, expected, is_last) in table {
        let mut client = gateway.connect();
        client.send(&format!("POST {path} HTTP/1.1\r\nHost: a\r\n{rest}"));
        let response = client.response();
        let actual = (status(&response), field(&response, "connection"));
        assert_eq!(
            actual,
            (expected, is_last.then_some("close")),
            "{rest:?}: {response}"
        );
        if !is_last {
            client.send("GET /ok HTTP/1.1\r\nHost: a\r\n\r\n");
            assert_eq!(status(&client.response()), 200, "{rest:?}");
        }
    }
}

/// Many clients do not read the response until they have sent the whole request.
#[test]
pub(super) fn an_early_response_waits_for_a_client_that_only_sends() {
    const LENGTH: usize = 50_000_000;
    let backend = Backend::responding(OK);
    let gateway = Gateway::with(
        ListenerOptions {
            body_bytes_max: Some(1000),
            ..ListenerOptions::default()
        },
        &backend,
    );
    let mut client = gateway.connect();
    client.send(&format!(
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {LENGTH}\r\n\r\n"
    ));
    client.send(&"x".repeat(LENGTH));
    let response = client.response();
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (413, Some("close"))
    );
}

#[test]
fn a_response_that_is_reset_during_the_upload_is_not_completed() {
    let backend = Backend::raw(|mut stream| {
        read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\npart").unwrap();
        std::thread::sleep(Duration::from_millis(5));
        SockRef::from(&stream)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
    });
    let gateway = Gateway::to(&backend);
    // Either the write or the read may see the reset first, so repeat to cover both.
    for _ in 0..50 {
        let mut client = gateway.connect();
        client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 50000000\r\n\r\n");
        let mut sending = client.stream.try_clone().unwrap();
        let sent = std::thread::spawn(move || while sending.write_all(&[b'x'; 100_000]).is_ok() {});
        let response = client.until("never");
        assert!(
            response.contains("part") && !response.contains("\r\n0\r\n"),
            "{response}"
        );
        let _ = client.stream.shutdown(Shutdown::Both);
        sent.join().unwrap();
    }
}

/// This also applies to an early response of unknown length.
#[test]
fn an_early_error_response_closes_the_connection() {
    for (code, expected) in [(413, Some("close")), (200, None)] {
        let gateway = Gateway::to(&Backend::raw(move |mut stream| {
            read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
            write!(
                stream,
                "HTTP/1.1 {code} X\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n"
            )
            .unwrap();
            let _ = stream.read_to_end(&mut Vec::new());
        }));
        let mut client = gateway.connect();
        client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\npart");
        let response = client.until("\r\n\r\n");
        assert_eq!(
            (status(&response), field(&response, "connection")),
            (code, expected),
            "{response}"
        );
    }
}

#[test]
fn a_backend_can_demand_an_upgrade() {
    let demand = "HTTP/1.1 426 Upgrade Required\r\nConnection: upgrade\r\nUpgrade: \
                  custom/1\r\nUpgrade: b\r\nContent-Length: 0\r\n\r\n";
    let gateway = Gateway::to(&Backend::responding(demand));
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    let response = client.response();
    let actual = (
        status(&response),
        field(&response, "upgrade"),
        field(&response, "connection"),
    );
    assert_eq!(
        actual,
        (426, Some("custom/1, b"), Some("upgrade")),
        "{response}"
    );
    let mut wire = Wire::open(gateway.address);
    wire.send(&get_head(1, "/"));
    assert_eq!(next_head(&mut wire), (426, true));
}

#[test]
pub(super) fn an_upload_continues_after_the_response_began() {
    const LENGTH: usize = 4_000_000;
    let backend = Backend::raw(|mut stream| {
        let mut buffer = Vec::new();
        while read_until(&mut stream, &mut buffer, "\r\n\r\n").ends_with("\r\n\r\n") {
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
                .unwrap();
            let mut chunk = [0; 64 * 1024];
            while buffer.len() < LENGTH {
                let count = stream.read(&mut chunk).unwrap();
                assert!(count > 0, "the body ended after {} bytes", buffer.len());
                buffer.extend_from_slice(&chunk[..count]);
            }
            assert_eq!(buffer.len(), LENGTH);
            buffer.clear();
            stream.write_all(b"4\r\nlast\r\n0\r\n\r\n").unwrap();
        }
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    for _ in 0..2 {
        client.send(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {LENGTH}\r\n\r\npart"
        ));
        assert!(client.until("first").ends_with("first"));
        client.send(&"x".repeat(LENGTH - 4));
        assert!(
            client
                .until("0\r\n\r\n")
                .ends_with("4\r\nlast\r\n0\r\n\r\n")
        );
    }
    assert_eq!(backend.connections(), 1, "both bodies were complete");
}

#[test]
pub(super) fn a_truncated_response_is_not_completed() {
    for response in [
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nfirst",
    ] {
        let response = response.to_owned();
        let (close, closing) = channel::<()>();
        let closing = Mutex::new(closing);
        let backend = Backend::with(move |_, _, stream| {
            stream.write_all(response.as_bytes()).unwrap();
            // Over HTTP/3, a reset discards the data that the client has not read yet.
            closing.lock().unwrap().recv().is_ok()
        });
        let gateway = Gateway::to(&backend);
        let mut client = gateway.connect();
        client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
        assert!(client.until("first").ends_with("first"));
        drop(close);
        let rest = client.until("0\r\n");
        assert_eq!(rest.trim_start_matches("\r\n"), "");
        assert!(client.is_closed());
    }
}

#[test]
pub(super) fn lengths_and_responses_without_bodies_pass_unchanged() {
    let backend = Backend::with(|_, seen, stream| {
        let response = match seen.bytes.split(' ').nth(1) {
            Some("/304") => "HTTP/1.1 304 Not Modified\r\nETag: \"a\"\r\n\r\n",
            Some("/204") => "HTTP/1.1 204 No Content\r\n\r\n",
            _ if seen.bytes.starts_with("HEAD") => "HTTP/1.1 200 OK\r\nContent-Length: 42\r\n\r\n",
            _ => OK,
        };
        stream.write_all(response.as_bytes()).is_ok()
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("HEAD / HTTP/1.1\r\nHost: a\r\n\r\n");
    let head = client.until("\r\n\r\n");
    assert_eq!(field(&head, "content-length"), Some("42"));
    for (path, code) in [("/304", 304), ("/204", 204), ("/", 200)] {
        client.send(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n"));
        assert_eq!(status(&client.response()), code);
    }
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc");
    assert_eq!(status(&client.response()), 200);
    let seen = backend.seen();
    assert!(
        seen[4].bytes.ends_with("\r\n\r\nabc")
            && field(&seen[4].bytes, "content-length") == Some("3"),
        "{:?}",
        seen[4]
    );
    assert_eq!(backend.connections(), 1);
}

#[test]
pub(super) fn announced_trailers_are_forwarded() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send(
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: \
         X-Sum\r\n\r\n1\r\na\r\n0\r\nX-Sum: 7\r\nContent-Length: 5\r\n\r\n",
    );
    assert_eq!(status(&client.response()), 200);
    let seen = &backend.seen()[0].bytes;
    assert_eq!(field(seen, "trailer"), Some("X-Sum"));
    assert!(
        !seen.to_ascii_lowercase().contains("content-length"),
        "{seen}"
    );
}

#[test]
pub(super) fn a_connection_is_kept_after_trailers() {
    let backend = Backend::raw(|mut stream| {
        let mut buffer = Vec::new();
        while read_until(&mut stream, &mut buffer, "x-sum: 7\r\n\r\n").ends_with("7\r\n\r\n") {
            stream.write_all(OK.as_bytes()).unwrap();
        }
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    for _ in 0..3 {
        client.send(CHUNKED.trim_end());
        client.send("\r\nTrailer: X-Sum\r\n\r\n1\r\na\r\n0\r\nX-Sum: 7\r\n\r\n");
        assert_eq!(status(&client.response()), 200);
    }
    assert_eq!(backend.connections(), 1);
}

#[test]
pub(super) fn a_client_gets_100_continue_even_if_the_backend_ignores_expect() {
    // This backend responds only after it has the whole request.
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n");
    assert!(passing(|| client.until("\r\n\r\n")).starts_with("HTTP/1.1 100"));
    client.send("abc");
    assert_eq!(status(&client.response()), 200);
    assert_eq!(
        field(&backend.seen()[0].bytes, "expect"),
        Some("100-continue")
    );
}

#[test]
pub(super) fn request_trailers_are_announced_only_if_they_can_follow() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let table = [
        ("GET", "\r\n", None),
        ("POST", "Content-Length: 2\r\n\r\nok", None),
        (
            "POST",
            "Transfer-Encoding: chunked\r\n\r\n0\r\nX-Sum: 7\r\n\r\n",
            Some("X-Sum"),
        ),
    ];
    for (method, rest, expected) in table {
        let response = gateway.request(&format!(
            "{method} / HTTP/1.1\r\nHost: a\r\nTrailer: X-Sum\r\n{rest}"
        ));
        assert_eq!(status(&response), 200, "{response}");
        let seen = backend.seen().pop().unwrap().bytes;
        assert_eq!(field(&seen, "trailer"), expected, "{seen}");
    }
}

#[test]
pub(super) fn response_trailers_are_announced_only_if_they_can_follow() {
    let known = "HTTP/1.1 200 OK\r\nTrailer: X-Sum\r\nContent-Length: 2\r\n\r\nok";
    let chunked = "HTTP/1.1 200 OK\r\nTrailer: X-Sum\r\nTransfer-Encoding: \
                   chunked\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 7\r\n\r\n";
    for (response, te, expected) in [
        (known, "TE: trailers\r\n", None),
        (chunked, "", None),
        (chunked, "TE: trailers\r\n", Some("X-Sum")),
    ] {
        let gateway = Gateway::to(&Backend::responding(response));
        let mut client = gateway.connect();
        client.send(&format!(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{te}\r\n"
        ));
        let response = client.until("never");
        assert_eq!(field(&response, "trailer"), expected, "{response}");
        assert_eq!(
            response.to_ascii_lowercase().contains("x-sum: 7"),
            expected.is_some(),
            "{response}"
        );
    }
}

#[test]
pub(super) fn interim_responses_are_forwarded_before_the_final_one() {
    let interim = "HTTP/1.1 102 Processing\r\nContent-Length: 0\r\nConnection: x-own\r\nX-Own: \
                   1\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </style.css>; rel=preload\r\n\r\n";
    let expected = "HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 103 Early Hints\r\nlink: \
                    </style.css>; rel=preload\r\n\r\n";
    let backend = Backend::responding(&format!("{interim}{OK}"));
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    for _ in 0..3 {
        client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
        assert_eq!(client.until("preload\r\n\r\n"), expected);
        let response = client.response();
        assert!(
            response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("\r\n\r\nok"),
            "{response}"
        );
        assert_eq!(field(&response, "link"), None, "{response}");
    }
    // Pipelined requests get their interim responses in order. An HTTP/1.0 client gets none.
    client.send(&"GET / HTTP/1.1\r\nHost: a\r\n\r\n".repeat(2));
    for _ in 0..2 {
        assert_eq!(client.until("preload\r\n\r\n"), expected);
        assert_eq!(status(&client.response()), 200);
    }
    client.send("GET / HTTP/1.0\r\nHost: a\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
    assert_eq!(backend.connections(), 1);
    let count = |status| {
        gateway
            .metrics
            .upstream_informational
            .with_label_values(&[status])
            .get()
    };
    assert_eq!((count("102"), count("103"), count("other")), (6, 6, 0));
}

#[test]
fn interim_responses_reset_the_idle_timeout() {
    let backend = Backend::raw(|mut stream| {
        read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        for _ in 0..6 {
            pass(250);
            stream
                .write_all(b"HTTP/1.1 102 Processing\r\n\r\n")
                .unwrap();
        }
        stream.write_all(OK.as_bytes()).unwrap();
    });
    let options = ListenerOptions {
        stream_idle_timeout: Duration::from_secs(1),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::with(options, &backend);
    assert_eq!(
        status(&gateway.request("GET / HTTP/1.0\r\nHost: a\r\n\r\n")),
        200
    );
    let mut wire = Wire::open(gateway.address);
    wire.send(&get_head(1, "/"));
    assert_eq!(
        (0..7).map(|_| next_head(&mut wire)).last(),
        Some((200, false))
    );
}

#[test]
fn the_number_of_interim_responses_is_limited() {
    for (count, expected) in [(100_usize, 200), (101, 502)] {
        let backend = Backend::responding(&format!(
            "{}{OK}",
            "HTTP/1.1 110 Working\r\n\r\n".repeat(count)
        ));
        let gateway = Gateway::to(&backend);
        let mut client = gateway.connect();
        client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
        let (interim, response) = client.responses();
        assert_eq!(
            (interim, status(&response)),
            ("HTTP/1.1 110 \r\n\r\n".repeat(count), expected)
        );
        let counted = gateway
            .metrics
            .upstream_informational
            .with_label_values(&["other"])
            .get();
        assert_eq!(counted, count as u64);
    }
}

#[test]
pub(super) fn the_backend_decides_whether_the_client_gets_100_continue() {
    let request = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n";
    // The backend receives the body only after it sends `100 Continue`.
    let (order, events) = std::sync::mpsc::channel();
    let asking = Backend::asking(order.clone());
    let gateway = Gateway::to(&asking);
    let mut client = gateway.connect();
    client.send(request);
    assert!(client.until("\r\n\r\n").starts_with("HTTP/1.1 100"));
    order.send("client is asked").unwrap();
    client.send("abc");
    assert!(client.response().ends_with("ok"));
    let events: Vec<&str> = events.try_iter().collect();
    assert_eq!(
        events,
        [
            "backend has the head",
            "client is asked",
            "backend has the body"
        ]
    );

    // If the backend refuses, the client gets no `100 Continue` and no body is sent.
    let (bytes, rest) = std::sync::mpsc::channel();
    let refusing = Backend::raw(move |mut stream| {
        let head = read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        stream
            .write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
        let mut more = Vec::new();
        stream.read_to_end(&mut more).ok();
        bytes.send((head.is_empty(), more)).unwrap();
    });
    let gateway = Gateway::to(&refusing);
    let mut client = gateway.connect();
    client.send(request);
    assert_eq!(status(&client.response()), 401);
    assert_eq!(
        rest.recv_timeout(Duration::from_secs(10)).unwrap(),
        (false, vec![])
    );
}
