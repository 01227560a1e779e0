//! Tests how raw HTTP/2 frames from a backend reach the client.

mod grpc_and_trailers;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use raftgate_model::Kind::{Route, Service};
use serde_json::json;

use super::frames::{
    ACK, DATA, END, END_HEADERS, GOAWAY, HEADERS, Outcome, PREFACE, RST_STREAM, SETTINGS, Wire,
    block, frame, get as get_head, head,
};
use super::gateway::{
    Backend, Gateway, OK, block_until, field, read_until, route_to, service, status,
};
use super::http2::{block_on, connect, get, h2c, next_head};
use crate::ListenerOptions;
use crate::tests::clock::{pass, pass_until};

/// Starts a backend that replies to each request with the frames built for its stream ID.
pub(super) fn backend(response: impl Fn(u32) -> Vec<u8> + Send + Sync + 'static) -> SocketAddr {
    let backend = Backend::raw(move |stream| {
        let Some(mut wire) = begin(stream) else {
            return;
        };
        while let Some(found) = wire.frame() {
            if found.kind == HEADERS {
                wire.send(&response(found.stream));
            }
        }
    });
    backend.address
}

/// Reads the gateway's preface and exchanges settings. Returns `None` if no preface arrives.
pub(super) fn begin(mut stream: TcpStream) -> Option<Wire> {
    stream.read_exact(&mut [0; PREFACE.len()]).ok()?;
    stream.set_nodelay(true).ok()?;
    let mut wire = Wire { stream };
    wire.send(&[frame(SETTINGS, 0, 0, &[]), frame(SETTINGS, ACK, 0, &[])].concat());
    Some(wire)
}

pub(super) fn gateway_to(backend: serde_json::Value) -> Gateway {
    Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", backend), (Route, "r", route_to("s"))],
    )
}

/// Encodes trailers, which end the stream.
pub(super) fn trailers(stream: u32, fields: &[(&str, &str)]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | END, stream, &block(fields))
}

#[test]
fn interim_responses_are_not_mistaken_for_the_final_one() {
    for (hints, expected) in [(1, 200), (100, 200), (101, 502)] {
        let gateway = gateway_to(h2c(&[backend(move |stream| {
            let hint = head(
                stream,
                false,
                &[(":status", "103"), ("link", "</style.css>; rel=preload")],
            );
            [
                hint.repeat(hints),
                head(stream, true, &[(":status", "200"), ("x-last", "yes")]),
            ]
            .concat()
        })]));
        let last = (expected == 200).then_some("yes");
        let mut client = gateway.connect();
        client.send("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n");
        let (interim, response) = client.responses();
        let expected_interim =
            "HTTP/1.1 103 Early Hints\r\nlink: </style.css>; rel=preload\r\n\r\n".repeat(hints);
        assert_eq!(interim, expected_interim);
        assert_eq!(
            (
                status(&response),
                field(&response, "x-last"),
                field(&response, "link")
            ),
            (expected, last, None),
            "{response}"
        );
        block_on(async {
            let response = connect(gateway.address)
                .await
                .send_request(get("/"))
                .await
                .unwrap();
            let has = |name: &str| response.headers().contains_key(name);
            assert_eq!(
                (response.status().as_u16(), has("x-last"), has("link")),
                (expected, expected == 200, false)
            );
        });
        let mut wire = Wire::open(gateway.address);
        wire.send(&get_head(1, "/"));
        assert_eq!(next_head(&mut wire), (103, false));
        if expected == 200 {
            assert_eq!(
                (1..).find(|_| next_head(&mut wire).1),
                Some(hints),
                "heads after the first"
            );
        }
        let counted = || {
            gateway
                .metrics
                .upstream_informational
                .with_label_values(&["103"])
                .get()
        };
        block_until("all of them", || counted() == 3 * hints as u64);
    }
}

#[test]
fn an_upgrade_offer_is_ignored_for_an_http2_backend() {
    let gateway = gateway_to(h2c(&[backend(|stream| {
        head(stream, true, &[(":status", "200")])
    })]));
    let ask = |protocol: &str, more: &str| {
        let request = format!(
            "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: Upgrade\r\nUpgrade: \
             {protocol}\r\n{more}\r\n"
        );
        status(&gateway.request(&request))
    };
    assert_eq!(ask("TLS/1.2", ""), 200);
    let handshake = "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    assert_eq!(ask("websocket", handshake), 502);
}

#[test]
fn a_request_with_an_upgrade_offer_is_mirrored_normally() {
    let copies = Backend::responding(OK);
    let of_http1 = Backend::responding(OK);
    let of_http2 = h2c(&[backend(|stream| head(stream, true, &[(":status", "200")]))]);
    for responding in [of_http2, service(&[of_http1.address])] {
        let mirror =
            json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "copies"}}});
        let documents = [
            (Service, "s", responding),
            (Service, "copies", service(&[copies.address])),
            (
                Route,
                "r",
                json!({"rules": [{"filters": [mirror], "backendRefs": [{"name": "s"}]}]}),
            ),
        ];
        let gateway = Gateway::start(ListenerOptions::default(), &documents);
        let before = copies.seen().len();
        let response = gateway.request(
            "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: Upgrade\r\nUpgrade: TLS/1.2\r\n\r\n",
        );
        assert_eq!(status(&response), 200);
        block_until("the copy", || copies.seen().len() > before);
        assert_eq!(field(&copies.seen()[before].bytes, "upgrade"), None);
    }
}

#[test]
fn an_unprocessed_request_is_retried_whatever_its_method() {
    const REFUSED: [u8; 4] = [0, 0, 0, 7];
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    type Frames = fn(u32) -> Vec<u8>;
    let table: [(&str, Frames, _); 4] = [
        (
            "refused",
            |stream| frame(RST_STREAM, 0, stream, &REFUSED),
            (200, 2),
        ),
        // This GOAWAY has a last stream ID of 0.
        ("left out", |_| frame(GOAWAY, 0, 0, &[0; 8]), (200, 2)),
        (
            "cancelled",
            |stream| frame(RST_STREAM, 0, stream, &CANCEL),
            (502, 1),
        ),
        // Response headers prove that the request was processed.
        (
            "refused behind its head",
            |stream| {
                [
                    head(stream, false, &[(":status", "204")]),
                    frame(RST_STREAM, 0, stream, &REFUSED),
                ]
                .concat()
            },
            (502, 1),
        ),
    ];
    // Only the first window of the longer body is ever sent.
    let bodies = [2, 3_000_000].map(|length| "x".repeat(length));
    for ((what, first, expected), body) in table
        .iter()
        .flat_map(|case| bodies.iter().map(move |body| (*case, body)))
    {
        let request_count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&request_count);
        let gateway = gateway_to(h2c(&[backend(move |stream| {
            match counted.fetch_add(1, Ordering::SeqCst) {
                0 => first(stream),
                _ => head(stream, true, &[(":status", "200")]),
            }
        })]));
        let head = format!(
            "POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut client = gateway.connect();
        client.send(&head);
        // The gateway may not accept the whole body.
        let _ = client.stream.write_all(body.as_bytes());
        assert_eq!(
            (
                status(&client.response()),
                request_count.load(Ordering::SeqCst)
            ),
            expected,
            "{what}, {} bytes",
            body.len()
        );
    }
}

#[test]
fn another_protocol_cannot_begin_over_http2() {
    let gateway = gateway_to(h2c(&[backend(|stream| {
        [
            head(stream, false, &[(":status", "101")]),
            head(stream, true, &[(":status", "200")]),
        ]
        .concat()
    })]));
    assert_eq!(status(&gateway.get("/")), 502);
}

#[test]
fn the_headers_of_a_response_that_fails_immediately_reach_the_client() {
    let gateway = gateway_to(h2c(&[backend(|stream| {
        [
            head(stream, false, &[(":status", "200"), ("x-head", "yes")]),
            frame(RST_STREAM, 0, stream, &[0, 0, 0, 2]),
        ]
        .concat()
    })]));
    for _ in 0..20 {
        let response = gateway.get("/");
        assert_eq!(
            (status(&response), field(&response, "x-head")),
            (200, Some("yes")),
            "{response}"
        );
        assert!(!response.ends_with("0\r\n\r\n"), "made whole: {response}");
        block_on(async {
            let response = connect(gateway.address)
                .await
                .send_request(get("/"))
                .await
                .unwrap();
            assert_eq!(response.status(), StatusCode::OK);
            response.into_body().collect().await.unwrap_err();
        });
    }
}

/// A response: its status, the value of one header, and its body.
type RawResponse = (&'static str, &'static str, &'static [u8]);

#[test]
fn a_malformed_response_is_rejected() {
    let table: [(RawResponse, u16); 8] = [
        (("200", "a b", b"ok"), 200),
        (("200", " a", b"ok"), 502),
        (("200", "a\t", b"ok"), 502),
        (("200", "a\r\nb", b"ok"), 502),
        (("204", "a", b"body"), 502),
        (("304", "a", b"body"), 502),
        (("204", "a", b""), 204),
        (("304", "a", b""), 304),
    ];
    for ((code, value, content), expected) in table {
        let request_count = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&request_count);
        let gateway = gateway_to(h2c(&[backend(move |stream| {
            count.fetch_add(1, Ordering::SeqCst);
            [
                head(stream, false, &[(":status", code), ("x", value)]),
                frame(DATA, END, stream, content),
            ]
            .concat()
        })]));
        let response = gateway.get("/");
        assert_eq!(
            status(&response),
            expected,
            "{code} {value:?} {content:?}: {response}"
        );
        // A line feed makes h2 close the connection without identifying the stream, so the request
        // is retried.
        let tries = if value.contains('\n') { 2 } else { 1 };
        assert_eq!(request_count.load(Ordering::SeqCst), tries, "{value:?}");
        let begin = "raftgate; error=http_protocol_error; details=\"service s: ";
        let cause =
            field(&response, "proxy-status").map(|status| status.strip_prefix(begin).unwrap());
        assert_eq!(cause.is_some(), expected == 502, "{response}");
        assert_ne!(
            cause,
            Some("the response is not HTTP\""),
            "the cause is named"
        );
        let mut wire = Wire::open(gateway.address);
        wire.send(&get_head(1, "/"));
        assert_eq!(
            wire.outcome(1),
            Outcome::Status(expected),
            "{code} {value:?} {content:?}"
        );
        let failed = gateway
            .metrics
            .proxy_errors
            .with_label_values(&["http_protocol_error"])
            .get();
        assert_eq!(
            failed,
            2 * u64::from(expected == 502),
            "{code} {value:?} {content:?}"
        );
    }
}

#[test]
fn one_malformed_response_does_not_fail_other_requests() {
    // This exceeds the maximum number of connections to one endpoint.
    const REQUESTS: usize = 100;
    let request_count = Arc::new(AtomicUsize::new(0));
    // The response to the last request makes h2 close the connection. The backend then responds
    // only after all requests have been retried.
    let backend = Backend::raw(move |stream| {
        let mut wire = begin(stream).unwrap();
        let mut waiting = Vec::new();
        wire.stream
            .set_read_timeout(Some(Duration::from_millis(5)))
            .unwrap();
        loop {
            match wire.stream.peek(&mut [0]) {
                Ok(0) => return,
                Err(_) if request_count.load(Ordering::SeqCst) < 2 * REQUESTS => continue,
                Err(_) => {
                    let responses = waiting
                        .drain(..)
                        .flat_map(|stream| head(stream, true, &[(":status", "200")]));
                    wire.send(&responses.collect::<Vec<u8>>());
                    continue;
                }
                Ok(_) => {}
            }
            let Some(found) = wire.frame() else { return };
            if found.kind == HEADERS {
                waiting.push(found.stream);
                if request_count.fetch_add(1, Ordering::SeqCst) + 1 == REQUESTS {
                    wire.send(&head(
                        found.stream,
                        true,
                        &[(":status", "200"), ("x", "a\nb")],
                    ));
                }
            }
        }
    });
    let gateway = gateway_to(h2c(&[backend.address]));
    let mut wire = Wire::open(gateway.address);
    let streams: Vec<u32> = (0..100).map(|number| 2 * number + 1).collect();
    wire.send(
        &streams
            .iter()
            .flat_map(|stream| get_head(*stream, "/"))
            .collect::<Vec<u8>>(),
    );
    let responses: Vec<_> = streams.iter().map(|_| next_head(&mut wire)).collect();
    assert_eq!(responses, [(200, true); REQUESTS]);
}

#[test]
fn a_response_has_at_most_one_content_length() {
    type Lengths = &'static [&'static str];
    let table: [(Lengths, u16); 6] = [
        (&[], 200),
        (&["2"], 200),
        (&[""], 502),
        (&["2", "2"], 200),
        (&["2", "3"], 502),
        (&["+2"], 502),
    ];
    for (lengths, expected) in table {
        let gateway = gateway_to(h2c(&[backend(move |stream| {
            let lengths = lengths.iter().map(|length| ("content-length", *length));
            let fields: Vec<_> = std::iter::once((":status", "200")).chain(lengths).collect();
            [
                head(stream, false, &fields),
                frame(DATA, END, stream, b"ok"),
            ]
            .concat()
        })]));
        let response = gateway.get("/");
        assert_eq!(status(&response), expected, "{lengths:?}: {response}");
        assert_eq!(
            response.matches("content-length: ").count(),
            usize::from(!lengths.is_empty() || expected != 200),
            "{response}"
        );
    }
}

#[test]
fn a_response_cut_off_by_a_graceful_goaway_is_not_completed() {
    const GOAWAY: u8 = 7;
    let gateway = gateway_to(h2c(&[backend(|stream| {
        let head = head(stream, false, &[(":status", "200")]);
        // The last stream ID of the GOAWAY is 0, which excludes this stream.
        [
            head,
            frame(DATA, 0, stream, b"part"),
            frame(GOAWAY, 0, 0, &[0; 8]),
        ]
        .concat()
    })]));
    let mut wire = Wire::open(gateway.address);
    wire.send(&get_head(1, "/"));
    let reset = loop {
        let frame = wire.frame().expect("it does not end");
        assert!(
            frame.stream != 1 || frame.flags & END == 0 || frame.kind == RST_STREAM,
            "made whole"
        );
        if frame.kind == RST_STREAM {
            break frame.number(0);
        }
    };
    assert_eq!(reset, 2, "INTERNAL_ERROR");
}

#[test]
fn a_response_with_an_invalid_header_name_is_rejected() {
    let gateway = gateway_to(h2c(&[backend(|stream| {
        head(stream, true, &[(":status", "200"), ("x\"y", "1")])
    })]));
    assert_eq!(status(&gateway.get("/")), 502);
}

#[test]
fn malformed_trailers_abort_the_response() {
    let gateway = gateway_to(h2c(&[backend(|stream| {
        let head = head(stream, false, &[(":status", "200"), ("trailer", "x-t")]);
        [
            head,
            frame(DATA, 0, stream, b"ok"),
            trailers(stream, &[("x-t", " 1")]),
        ]
        .concat()
    })]));
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nConnection: TE\r\n\r\n");
    let response = client.until("never");
    assert!(
        status(&response) == 200 && !response.contains("\r\n0\r\n"),
        "{response}"
    );
    block_on(async {
        let response = connect(gateway.address)
            .await
            .send_request(get("/"))
            .await
            .unwrap();
        assert!(
            response.into_body().collect().await.is_err(),
            "the response ended"
        );
    });
}

#[test]
fn a_reset_response_is_complete_only_if_it_ended_before_the_reset() {
    for (is_whole, code) in [(false, 0), (false, 8), (true, 0)] {
        let gateway = gateway_to(h2c(&[backend(move |stream| {
            let head = head(stream, false, &[(":status", "200")]);
            let reset = frame(RST_STREAM, 0, stream, &[0, 0, 0, code]);
            [
                head,
                frame(DATA, 0, stream, b"partial"),
                frame(DATA, u8::from(is_whole), stream, b"!"),
                reset,
            ]
            .concat()
        })]));
        let mut client = gateway.connect();
        client.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        let response = client.until("never");
        assert_eq!(
            response.ends_with("0\r\n\r\n"),
            is_whole,
            "{code}: {response}"
        );
        block_on(async {
            let response = connect(gateway.address)
                .await
                .send_request(get("/"))
                .await
                .unwrap();
            let body = response.into_body().collect().await;
            assert_eq!(
                body.ok().map(|body| body.to_bytes()).as_deref(),
                is_whole.then_some(&b"partial!"[..]),
                "{code}"
            );
        });
    }
}

/// Many clients share a backend connection, so one client's rapid resets must not count against all
/// of them.
#[test]
fn rapid_resets_of_one_client_do_not_close_a_shared_backend_connection() {
    let (arrival, arrivals) = std::sync::mpsc::channel();
    let flood = Arc::new(std::sync::Barrier::new(6));
    let flooded = Arc::clone(&flood);
    let slow = Backend::raw(move |mut stream| {
        let head = read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        if !head.contains("/slow") {
            // Never respond.
            let _ = stream.read(&mut [0; 1]);
            return;
        }
        arrival.send(()).unwrap();
        flooded.wait();
        let pieces = std::iter::repeat_n(&b"1\r\nx\r\n"[..], 30);
        let begin = &b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"[..];
        for piece in [begin].into_iter().chain(pieces).chain([&b"0\r\n\r\n"[..]]) {
            if stream.write_all(piece).is_err() {
                return;
            }
        }
    });
    // This gateway's server closes a connection once 20 requests on it have been reset before being
    // processed.
    let behind = Gateway::to(&slow);
    let gateway = gateway_to(h2c(&[behind.address]));
    let mut others: Vec<_> = (0..5).map(|_| gateway.connect()).collect();
    others
        .iter_mut()
        .for_each(|client| client.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n"));
    // The flood overflows the backend's queue of connections.
    for _ in &others {
        arrivals.recv_timeout(Duration::from_secs(30)).unwrap();
    }
    let streams: Vec<u32> = (0..100).map(|number| 2 * number + 1).collect();
    let requests: Vec<u8> = streams
        .iter()
        .flat_map(|stream| get_head(*stream, "/silent"))
        .collect();
    let taken_back: Vec<u8> = streams
        .iter()
        .flat_map(|stream| frame(RST_STREAM, 0, *stream, &[0, 0, 0, 8]))
        .collect();
    // Send only 1,000 requests in total, because beyond 1,024 cancellations per second, resets are
    // forwarded without delay.
    for pause in 1..=10 {
        let mut wire = Wire::open(gateway.address);
        wire.send(&requests);
        block_until("the requests", || {
            gateway.metrics.requests_active.get() >= 100
        });
        pass(pause);
        wire.send(&taken_back);
        pass_until("their end", || gateway.metrics.requests_active.get() <= 5);
    }
    flood.wait();
    for client in &mut others {
        let response = client.response();
        assert_eq!(response.matches("1\r\nx\r\n").count(), 30, "{response}");
    }
    let ended = |gateway: &Gateway| {
        gateway
            .metrics
            .connections_ended
            .with_label_values(&["enhance_your_calm"])
            .get()
    };
    assert_eq!(ended(&behind), 0);
    assert!(gateway.metrics.requests_given_up.get() > 0);
}
