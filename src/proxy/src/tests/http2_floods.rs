//! Tests HTTP/2 floods and stalls, each of which is bounded in size and duration. The connection
//! must close or stop consuming resources, and other clients must still be served.

use std::time::Duration;

use raftgate_base::time;

use super::clock::{pass, pass_until};
use super::frames::{
    ACK, CONTINUATION, DATA, END, END_HEADERS, GOAWAY, HEADERS, Outcome, PING, PREFACE, PRIORITY,
    RST_STREAM, SETTINGS, WINDOW_UPDATE, Wire, block, frame, get, head,
};
use super::gateway::{Backend, Gateway, OK, block_until, status};
use super::http2::h2c;
use super::http2_backends::{backend, gateway_to};
use crate::ListenerOptions;

const POST: [(&str, &str); 4] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/flood"),
    (":authority", "a.example"),
];

/// Returns the ID of the client's stream with the given index.
fn stream(number: u32) -> u32 {
    2 * number + 1
}

/// Sends up to `count` times, stopping if the gateway closes the connection. Every 100 sends,
/// checks that another client is still served. Returns the number of sends and the GOAWAY error
/// code, if any.
fn flood(
    gateway: &Gateway,
    wire: &mut Wire,
    count: u32,
    bytes: impl Fn(u32) -> Vec<u8>,
) -> (u32, Option<u32>) {
    let mut sent = 0;
    while sent < count && wire.send(&bytes(sent)) {
        sent += 1;
        if sent % 100 == 0 {
            assert_eq!(status(&gateway.get("/other")), 200, "another client waits");
        }
    }
    // A TCP reset may discard the GOAWAY, so it is optional.
    let mut code = None;

    while let Some(frame) = wire.frame() {
        if frame.kind == GOAWAY && frame.number(4) != 0 {
            code = Some(frame.number(4));
        }
    }
    (sent, code)
}

fn ends(gateway: &Gateway) {
    pass_until("the end of the connections", || {
        gateway.metrics.downstream_connections.get() == 0
    });
    pass_until("the end of the exchanges", || {
        gateway.metrics.requests_active.get() == 0
    });
}

#[test]
pub(super) fn requests_refused_by_a_limit_are_counted() {
    let backend = Backend::raw(|mut stream| drop(std::io::copy(&mut stream, &mut std::io::sink())));
    let gateway = Gateway::with(
        ListenerOptions {
            header_bytes_max: 4096,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let refused = |reason| {
        gateway
            .metrics
            .requests_refused
            .with_label_values(&[reason])
            .get()
    };
    let reset = |reason| {
        gateway
            .metrics
            .streams_reset
            .with_label_values(&[reason])
            .get()
    };
    let answered = |code: &str| {
        gateway
            .metrics
            .render()
            .contains(&format!("raftgate_requests_total{{code=\"{code}\""))
    };
    let mut wire = Wire::open(gateway.address);
    let get_with = |stream, name: &str, value: &str| {
        let base = [
            (":method", "GET"),
            (":scheme", "http"),
            (":path", "/"),
            (":authority", "a.example"),
        ];
        head(stream, true, &[&base[..], &[(name, value)]].concat())
    };
    wire.send(&get_with(1, "x", &"y".repeat(5000)));
    assert_eq!(wire.outcome(1), Outcome::Status(431));
    assert_eq!((refused("head_size"), answered("431")), (1, true));
    // If the headers are far above the listener's limit, h2 itself responds.
    let mut other = Wire::open(gateway.address);
    other.send(&get_with(1, "x", &"y".repeat(9000)));
    assert_eq!(
        (other.outcome(1), refused("head_size")),
        (Outcome::Status(431), 2)
    );
    let mut other = Wire::open(gateway.address);
    other.send(&get(1, &format!("/{}", "y".repeat(5000))));
    assert_eq!(
        (other.outcome(1), refused("target_size")),
        (Outcome::Status(414), 1)
    );
    wire.send(&get_with(5, "connection", "close"));
    assert_eq!(wire.outcome(5), Outcome::Reset(1));
    block_until("the reset's count", || reset("protocol_error") == 1);
    assert_eq!(reset("refused_stream"), 0);
    let streams: Vec<u32> = (10..140).map(stream).collect();
    wire.send(
        &streams
            .iter()
            .flat_map(|stream| get(*stream, "/held"))
            .collect::<Vec<u8>>(),
    );
    assert_eq!(wire.outcome(stream(139)), Outcome::Reset(7));
    block_until("the count of both resets", || reset("refused_stream") == 2);
}

#[test]
pub(super) fn rapid_resets_end_the_connection() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    // Send ten requests per write, so that all ten are read before any is served.
    let (_, code) = flood(&gateway, &mut wire, 500, |turn| {
        let streams = (turn * 10..turn * 10 + 10).map(stream);
        streams
            .flat_map(|stream| {
                [
                    get(stream, "/flood"),
                    frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]),
                ]
                .concat()
            })
            .collect()
    });
    drop(wire);
    ends(&gateway);
    assert_eq!(
        gateway
            .metrics
            .connections_ended
            .with_label_values(&["enhance_your_calm"])
            .get(),
        1
    );
    let reached = backend
        .seen()
        .iter()
        .filter(|seen| seen.bytes.starts_with("GET /flood"))
        .count();
    assert!(
        reached <= 5000 && (code == Some(11) || code.is_none()),
        "{code:?}, {reached}"
    );
    assert_eq!(status(&gateway.get("/after")), 200);
}

#[test]
fn resets_for_the_clients_own_errors_end_the_connection() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    let (_, code) = flood(&gateway, &mut wire, 2000, |number| {
        [
            get(stream(number), "/flood"),
            frame(
                WINDOW_UPDATE,
                0,
                stream(number),
                &0x7fff_ffff_u32.to_be_bytes(),
            ),
        ]
        .concat()
    });
    assert!(matches!(code, Some(11) | None), "{code:?}");
    drop(wire);
    ends(&gateway);
    let reached = backend
        .seen()
        .iter()
        .filter(|seen| seen.bytes.starts_with("GET /flood"))
        .count();
    assert!(reached < 2000, "{reached} requests reached the backend");
}

/// Each request creates work for the backend and uses up a connection, even though few requests are
/// open at a time.
#[test]
fn cancelling_many_requests_in_flight_ends_the_connection() {
    let gateway = gateway_to(h2c(&[backend(|_| Vec::new())]));
    let mut wire = Wire::open(gateway.address);
    let metrics = &gateway.metrics;
    let ended = metrics
        .connections_ended
        .with_label_values(&["enhance_your_calm"]);
    for first in (0..1000).step_by(10).take_while(|_| ended.get() == 0) {
        let streams = (first..first + 10).map(stream);
        wire.send(&Vec::from_iter(
            streams.clone().flat_map(|id| get(id, "/silent")),
        ));
        // A request that is read together with its reset counts towards another limit.
        block_until("the requests", || {
            metrics.requests_active.get() == i64::from(first) + 10 || ended.get() > 0
        });
        wire.send(&Vec::from_iter(
            streams.flat_map(|id| frame(RST_STREAM, 0, id, &[0, 0, 0, 8])),
        ));
        block_until("the resets", || {
            metrics.requests_given_up.get() >= u64::from(first) + 10 || ended.get() > 0
        });
    }
    assert_eq!(ended.get(), 1);
    assert!(metrics.requests_given_up.get() >= 100);
    drop(wire);
    ends(&gateway);
}

/// A stream that is opened and made to fail in the same write is already closed when it is
/// processed, so most such streams never reach a backend.
#[test]
fn streams_that_are_closed_on_arrival_are_not_forwarded() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    let overflow = 0x7fff_ffff_u32.to_be_bytes();
    let streams = (0..100).map(stream);
    let bytes = streams.flat_map(|stream| {
        [
            get(stream, "/flood"),
            frame(WINDOW_UPDATE, 0, stream, &overflow),
        ]
        .concat()
    });
    wire.send(&bytes.collect::<Vec<u8>>());
    assert_eq!(wire.outcome(stream(99)), Outcome::Reset(3));
    // The connection itself still works.
    wire.send(&get(stream(100), "/after"));
    assert_eq!(wire.outcome(stream(100)), Outcome::Status(200));
    let opened = backend.connections();
    assert!(opened <= 20, "{opened} connections to the backend");
}

#[test]
fn an_endless_header_block_ends_the_connection() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    wire.send(&frame(HEADERS, END, 1, &block(&POST)));
    let piece = block(&[("x", &"y".repeat(8000))]);
    let (sent, _) = flood(&gateway, &mut wire, 5000, |_| {
        frame(CONTINUATION, 0, 1, &piece)
    });
    assert!(sent < 5000, "40 MB of fields were taken");
    drop(wire);
    ends(&gateway);
    assert!(
        backend
            .seen()
            .iter()
            .all(|seen| seen.bytes.starts_with("GET /other"))
    );
}

/// Returns one example of each kind of frame that carries no request data.
fn empty_frames() -> [(&'static str, Vec<u8>); 7] {
    [
        ("PING", frame(PING, 0, 0, &[7; 8])),
        ("SETTINGS", frame(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 100])),
        ("an acknowledgement", frame(PING, ACK, 0, &[7; 8])),
        ("PRIORITY", frame(PRIORITY, 0, 1, &[0, 0, 0, 3, 1])),
        ("WINDOW_UPDATE", frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1])),
        ("RST_STREAM", frame(RST_STREAM, 0, 1, &[0, 0, 0, 8])),
        ("an unknown type", frame(0xfa, 0, 0, &[])),
    ]
}

#[test]
pub(super) fn frames_that_carry_nothing_end_the_connection() {
    for (name, bytes) in empty_frames() {
        // Test with a client that reads the replies, and with one that does not.
        for is_read in [true, false] {
            let backend = Backend::responding(OK);
            let gateway = Gateway::to(&backend);
            let mut wire = Wire::open(gateway.address);
            wire.send(&get(1, "/"));
            assert_eq!(wire.outcome(1), Outcome::Status(200));
            let many = bytes.repeat(100);
            let mut sent = 0;
            let mut code = None;
            while sent < 2000 && code.is_none() && wire.send(&many) {
                sent += 1;
                if is_read && sent % 10 == 0 {
                    // Any frames before this response are replies to the flood.
                    wire.send(&get(stream(sent), "/flood"));
                    while let Some(frame) = wire.frame() {
                        code = (frame.kind == GOAWAY).then(|| frame.number(4)).or(code);
                        if code.is_some() || frame.kind == HEADERS {
                            break;
                        }
                    }
                }
            }
            // A TCP reset may discard the GOAWAY.
            assert!(matches!(code, Some(11) | None), "{name}: {code:?}");
            let ended = || {
                gateway
                    .metrics
                    .connections_ended
                    .with_label_values(&["enhance_your_calm"])
                    .get()
            };
            block_until(name, || ended() == 1);
            // The limit is 10,000 frames plus ten per request, and some additional frames are still
            // in flight.
            assert!(!is_read || sent < 2000, "{name}: {sent} times 100");
            drop(wire);
            ends(&gateway);
            assert_eq!(status(&gateway.get("/after")), 200);
        }
    }
}

/// A client that sends a request after every few empty frames is not flooding the connection.
#[test]
#[ignore = "slow: .ci/long runs it"]
fn frames_that_carry_nothing_are_allowed_between_requests() {
    for (name, bytes) in empty_frames() {
        let backend = Backend::responding(OK);
        let gateway = Gateway::to(&backend);
        let mut wire = Wire::open(gateway.address);
        wire.send(&get(1, "/"));
        assert_eq!(wire.outcome(1), Outcome::Status(200));
        for number in 1..1500 {
            wire.send(&[bytes.repeat(20), get(stream(number), "/")].concat());
            assert_eq!(
                wire.outcome(stream(number)),
                Outcome::Status(200),
                "{name} {number}"
            );
        }
    }
}

#[test]
fn a_connection_of_pings_alone_does_not_live_past_its_idle_time() {
    let backend = Backend::responding(OK);
    let idle_timeout = Duration::from_millis(500);
    let gateway = Gateway::with(
        ListenerOptions {
            idle_timeout,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let started = time::now();
    let mut wire = Wire::open(gateway.address);
    let mut got_goaway = false;
    let mut pings = 0..300;
    while wire.send(&frame(PING, 0, 0, &[7; 8])) {
        let Some(frame) = wire.frame() else { break };
        got_goaway |= frame.kind == GOAWAY;
        assert!(pings.next().is_some(), "it lives");
        pass(10);
    }
    assert!(got_goaway && time::since(started) >= idle_timeout);
    ends(&gateway);
}

#[test]
fn empty_data_costs_no_more_than_its_stream() {
    let backend = Backend::raw(|mut stream| {
        std::io::copy(&mut stream, &mut std::io::sink()).ok();
    });
    let options = ListenerOptions {
        stream_idle_timeout: Duration::from_millis(500),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::with(options, &backend);
    let mut wire = Wire::open(gateway.address);
    wire.send(&head(1, false, &POST));
    let many = frame(DATA, 0, 1, &[]).repeat(50);
    block_until("the request upstream", || backend.connections() > 0);
    for _ in (0..400).take_while(|_| gateway.metrics.requests_active.get() > 0) {
        wire.send(&many);
        pass(10);
    }
    assert_eq!(
        gateway.metrics.requests_active.get(),
        0,
        "frames without a byte keep the exchange alive"
    );
    drop(wire);
    ends(&gateway);
}

#[test]
pub(super) fn streams_without_a_window_time_out_and_release_their_backends() {
    let large = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n{}",
        "x".repeat(1_000_000)
    );
    let backend = Backend::responding(&large);
    let options = ListenerOptions {
        stream_idle_timeout: Duration::from_millis(500),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::with(options, &backend);
    let mut wire = Wire::bare(gateway.address);
    // Set the initial window of all streams to zero.
    wire.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat());
    for number in 0..128 {
        wire.send(&get(stream(number), "/stalled"));
    }
    block_until("the requests", || backend.seen().len() == 128);
    pass_until("the end of the exchanges", || {
        gateway.metrics.requests_active.get() == 0
    });
    // The connection itself still works.
    wire.send(&head(
        1001,
        true,
        &[&[(":method", "HEAD")], &POST[1..]].concat(),
    ));
    assert_eq!(wire.outcome(1001), Outcome::Status(200));
    drop(wire);
    ends(&gateway);
}

#[test]
fn streams_past_the_limit_are_refused() {
    let backend = Backend::raw(|mut stream| {
        std::io::copy(&mut stream, &mut std::io::sink()).ok();
    });
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    // The limit applies once the gateway's settings are acknowledged.
    wire.send(&frame(SETTINGS, END, 0, &[]));
    for number in 0..129 {
        wire.send(&frame(
            HEADERS,
            END_HEADERS | END,
            stream(number),
            &block(&POST),
        ));
    }
    assert_eq!(wire.outcome(stream(128)), Outcome::Reset(7));
    assert!(backend.connections() <= 128);
}

#[test]
pub(super) fn bodies_that_end_after_their_responses_do_not_end_the_connection() {
    let gateway = Gateway::to(&Backend::responding(OK));
    let mut wire = Wire::open(gateway.address);
    for wave in 0..4 {
        let streams: Vec<u32> = (wave * 100..(wave + 1) * 100).map(stream).collect();
        let with_length = [&POST[..], &[("content-length", "2")]].concat();
        let begun = streams
            .iter()
            .flat_map(|id| [head(*id, false, &with_length), frame(DATA, 0, *id, b"hi")].concat());
        wire.send(&begun.collect::<Vec<u8>>());
        let mut answered = 0;
        while answered < streams.len() {
            let found = wire.frame().expect("the connection goes on");
            assert_ne!(
                found.kind, GOAWAY,
                "after {answered} answers of wave {wave}"
            );
            answered += usize::from(found.kind == HEADERS);
        }
        if wave < 2 {
            // Simulate a slow network path.
            pass(1200);
        }
        wire.send(
            &streams
                .iter()
                .flat_map(|id| frame(DATA, END, *id, b""))
                .collect::<Vec<u8>>(),
        );
    }
    wire.send(&get(stream(400), "/after"));
    assert_eq!(wire.outcome(stream(400)), Outcome::Status(200));
}
