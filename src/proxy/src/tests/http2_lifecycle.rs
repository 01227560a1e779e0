//! Tests the lifecycle of HTTP/2 streams and connections: prefaces, resets, timeouts and drains.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use raftgate_model::Kind::{Route, Service};
use raftgate_testing::wait::block_until;
use raftgate_testing::wait::until;
use serde_json::json;

use super::clock::{pass, passing, run_clock};
use super::echo::Echo;
use super::frames::{
    ACK, DATA, END, GOAWAY, PING, RST_STREAM, WINDOW_UPDATE, Wire, frame, get as get_head, head,
};
use super::gateway::{Backend, Gateway, OK, route_to, service, status};
use super::http2::{block_on, connect, get, h2c, next_head};
use crate::ListenerOptions;

#[test]
pub(super) fn a_stream_that_is_reset_resets_the_request_to_the_backend() {
    let (report, events) = std::sync::mpsc::channel();
    let backend = Backend::with(move |_, _, stream| {
        report.send("request").unwrap();
        // Read until the gateway closes the connection, and never respond.
        std::io::copy(stream, &mut std::io::sink()).ok();
        report.send("end").unwrap();
        false
    });
    let gateway = Gateway::to(&backend);
    block_on(async {
        let mut sender = connect(gateway.address).await;
        tokio::select! {
            response = sender.send_request(get("/")) => panic!("{response:?}"),
            () = until("the request", || events.try_recv() == Ok("request")) => {}
        }
        let _running = run_clock();
        until("the end at the backend", || events.try_recv() == Ok("end")).await;
        until("the end of the exchange", || {
            gateway.metrics.requests_active.get() == 0
        })
        .await;
    });
}

#[test]
pub(super) fn a_stalled_stream_gets_504_and_other_streams_continue() {
    let echo = Echo::start();
    let backend = Backend::responding(OK);
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Service, "stuck", h2c(&[echo.address])),
        (Route, "r", route_to("s")),
        (
            Route,
            "never",
            json!({"rules": [{"matches": [{"path": {"type": "PathPrefix", "value": "/never"}}],
                "backendRefs": [{"name": "stuck"}]}]}),
        ),
    ];
    let options = ListenerOptions {
        stream_idle_timeout: Duration::from_secs(2),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::start(options, &documents);
    block_on(async {
        let sender = connect(gateway.address).await;
        let mut stuck = sender.clone();
        let waiting =
            tokio::spawn(async move { stuck.send_request(get("/never")).await.unwrap().status() });
        let mut others = sender.clone();
        while !waiting.is_finished() {
            assert_eq!(
                others.send_request(get("/")).await.unwrap().status(),
                StatusCode::OK
            );
            pass(100);
        }
        assert_eq!(waiting.await.unwrap(), StatusCode::GATEWAY_TIMEOUT);
    });
}

#[test]
pub(super) fn an_idle_connection_gets_goaway() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::with(
        ListenerOptions {
            idle_timeout: Duration::from_millis(300),
            ..ListenerOptions::default()
        },
        &backend,
    );
    block_on(async {
        let mut sender = connect(gateway.address).await;
        assert_eq!(
            sender.send_request(get("/")).await.unwrap().status(),
            StatusCode::OK
        );
        let _running = run_clock();
        while !sender.is_closed() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
}

#[test]
pub(super) fn a_drain_finishes_streams_in_flight_and_accepts_no_more() {
    let backend = Backend::responding(OK);
    let release = Arc::new(std::sync::Barrier::new(2));
    let hold = Arc::clone(&release);
    let slow = Backend::with(move |_, _, stream| {
        hold.wait();
        std::io::Write::write_all(stream, OK.as_bytes()).is_ok()
    });
    let exact = json!({"rules": [{"matches": [{"path": {"type": "Exact", "value": "/slow"}}],
        "backendRefs": [{"name": "slow"}]}]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Service, "slow", service(&[slow.address])),
        (Route, "r", route_to("s")),
        (Route, "x", exact),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    block_on(async {
        let mut sender = connect(gateway.address).await;
        let mut asking = sender.clone();
        let pending =
            tokio::spawn(async move { asking.send_request(get("/slow")).await.unwrap().status() });
        while slow.seen().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let draining = tokio::spawn(gateway.handle.take().unwrap().drain());
        while sender.send_request(get("/")).await.is_ok() {
            pass(20);
        }
        tokio::task::spawn_blocking(move || release.wait())
            .await
            .unwrap();
        assert_eq!(pending.await.unwrap(), StatusCode::OK);
        let _running = run_clock();
        draining.await.unwrap();
    });
}

/// Some clients acknowledge a PING before they send their queued requests. Those requests must not
/// be lost.
#[test]
fn a_drain_accepts_requests_that_were_already_on_their_way() {
    let mut gateway = Gateway::to(&Backend::responding(OK));
    let mut wire = Wire::open(gateway.address);
    wire.send(&get_head(1, "/"));
    assert_eq!(next_head(&mut wire).0, 200);
    let draining = gateway.drain();
    block_until("the listener to close", || {
        std::net::TcpStream::connect(gateway.address).is_err()
    });
    pass(900);
    let goaway = std::iter::from_fn(|| wire.frame())
        .find(|frame| frame.kind == GOAWAY)
        .unwrap();
    assert_eq!((goaway.number(0), goaway.number(4)), (0x7fff_ffff, 0));
    wire.stream
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    while let Some(frame) = wire.frame() {
        assert!(!matches!(frame.kind, PING | GOAWAY), "{frame:?}");
    }
    wire.stream
        .set_read_timeout(Some(Duration::from_secs(3)))
        .unwrap();
    wire.send(&get_head(3, "/"));
    assert_eq!(next_head(&mut wire).0, 200);
    // A second GOAWAY then names the last stream.
    pass(300);
    let mut last = 0;
    while let Some(came) = wire.frame() {
        match came.kind {
            PING if came.flags & ACK == 0 => drop(wire.send(&frame(PING, ACK, 0, &came.payload))),
            GOAWAY => last = came.number(0),
            _ => {}
        }
    }
    assert_eq!(last, 3);
    passing(|| draining.join()).unwrap();
}

/// Clients that send the whole request before they start reading would lose the response if it were
/// followed by a reset.
#[test]
fn an_early_response_waits_for_the_rest_of_its_request() {
    let gateway = Gateway::to(&Backend::responding(OK));
    let mut wire = Wire::open(gateway.address);
    let post = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "a@b"),
    ];
    // The second upload continues for a while, but the first sends no more data.
    wire.send(&[head(1, false, &post), head(3, false, &post)].concat());
    assert_eq!(
        [next_head(&mut wire), next_head(&mut wire)],
        [(400, false); 2]
    );
    let mut window = 65_535;
    for _ in 0..25 {
        while window < 16_384 {
            let received = wire.frame().unwrap();
            assert_ne!(received.kind, RST_STREAM, "stream {}", received.stream);
            if (received.kind, received.stream) == (WINDOW_UPDATE, 3) {
                window += received.number(0);
            }
        }
        wire.send(&frame(DATA, 0, 3, &[7; 16_384]));
        window -= 16_384;
    }
    wire.send(&frame(DATA, END, 3, b""));
    wire.send(&frame(PING, 0, 0, &[0; 8]));
    while wire.frame().unwrap().kind != PING {}
    pass(2_000);
    let reset = std::iter::from_fn(|| wire.frame())
        .find(|frame| frame.kind == RST_STREAM)
        .unwrap();
    assert_eq!((reset.stream, reset.number(0)), (1, 0));
    wire.send(&get_head(5, "/"));
    assert_eq!(next_head(&mut wire).0, 200);
}

#[test]
fn the_preface_may_come_in_pieces_and_http2_may_be_off() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    // Input that matches only the start of the preface is parsed as HTTP/1.1.
    let mut client = gateway.connect();
    client.send("PR");
    client.send("OPFIND / HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
    let mut client = gateway.connect();
    for piece in [
        "PRI * HT",
        "TP/2.0\r\n\r\nSM\r",
        "\n\r\n",
        "\0\0\0\u{4}\0\0\0\0\0",
    ] {
        client.send(piece);
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut frame = [0; 9];
    std::io::Read::read_exact(&mut client.stream, &mut frame).unwrap();
    assert_eq!(
        frame[3], 4,
        "the response to a preface begins with SETTINGS: {frame:?}"
    );

    let off = Gateway::with(
        ListenerOptions {
            http2: false,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let response = off.request("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    assert_eq!(
        (response.starts_with('\0'), backend.seen().len()),
        (false, 1),
        "{response}"
    );
}
