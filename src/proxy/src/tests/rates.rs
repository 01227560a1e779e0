//! Tests clients that transfer data too slowly without ever being idle.

use std::io::{ErrorKind, Read, Write};
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Duration;

use raftgate_base::time;

use super::clock::{pass, pass_until, passing};
use super::frames::{
    DATA, END_HEADERS, HEADERS, Outcome, PREFACE, SETTINGS, WINDOW_UPDATE, Wire, block, frame, get,
};
use super::gateway::{Backend, Gateway, OK, block_until, field, status};
use super::http2::next_head;
use crate::ListenerOptions;

/// Returns options that require 100 KiB/s and allow a client to fall 300 ms behind.
fn rate_options() -> ListenerOptions {
    let body_rate_window = Duration::from_millis(300);
    ListenerOptions {
        body_rate_min: Some(100 * 1024),
        body_rate_window,
        ..ListenerOptions::default()
    }
}

/// Starts a backend that reads forever, and signals when its connection ends.
fn takes_all() -> (Backend, std::sync::mpsc::Receiver<()>) {
    let (end, ended) = channel();
    let end = Mutex::new(end);
    let backend = Backend::raw(move |mut stream| {
        let _ = std::io::copy(&mut stream, &mut std::io::sink());
        let _ = end.lock().unwrap().send(());
    });
    (backend, ended)
}

#[test]
fn a_slow_upload_is_aborted_and_its_backend_released() {
    let (backend, ended) = takes_all();
    let gateway = Gateway::with(rate_options(), &backend);
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n");
    client
        .stream
        .set_read_timeout(Some(Duration::from_millis(10)))
        .unwrap();
    let deadline = time::now() + Duration::from_secs(10);
    let mut response = Vec::new();
    loop {
        assert!(time::now() < deadline, "the client may go on for ever");
        pass(50);
        let _ = client.stream.write_all(b"x");
        match client.stream.read_to_end(&mut response) {
            Ok(_) => break,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(_) => break,
        }
    }
    let response = String::from_utf8(response).unwrap();
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (408, Some("close")),
        "{response}"
    );
    assert!(
        response.contains("the request body did not arrive in time"),
        "{response}"
    );
    ended.recv_timeout(Duration::from_secs(10)).unwrap();
    assert_eq!(gateway.metrics.slow_clients.get(), 1);
    block_until("the end of the exchange", || {
        gateway.metrics.requests_active.get() == 0
    });
}

#[test]
pub(super) fn a_slow_stream_is_aborted_and_other_streams_continue() {
    let (backend, ended) = takes_all();
    let gateway = Gateway::with(rate_options(), &backend);
    let mut wire = Wire::open(gateway.address);
    let post = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "a.example"),
    ];
    wire.send(&frame(HEADERS, END_HEADERS, 1, &block(&post)));
    let deadline = time::now() + Duration::from_secs(10);
    while gateway.metrics.slow_clients.get() == 0 {
        assert!(time::now() < deadline, "the client may go on for ever");
        wire.send(&frame(DATA, 0, 1, b"x"));
        std::thread::yield_now();
        wire.stream.flush().unwrap();
        pass(10);
    }
    assert_eq!(wire.outcome(1), Outcome::Status(408));
    ended.recv_timeout(Duration::from_secs(10)).unwrap();
    wire.send(&get(3, "/"));
    block_until("another stream of the connection upstream", || {
        gateway.metrics.requests_active.get() == 1
    });
}

/// Starts a backend that sends an endless response, and signals when its connection ends.
fn endless() -> (Backend, std::sync::mpsc::Receiver<()>) {
    let (end, ended) = channel();
    let end = Mutex::new(end);
    let backend = Backend::with(move |_, _, stream| {
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 100000000000\r\n\r\n");
        while stream.write_all(&[b'x'; 65_536]).is_ok() {}
        let _ = end.lock().unwrap().send(());
        false
    });
    (backend, ended)
}

#[test]
fn a_slow_reader_is_aborted_and_its_backend_released() {
    let (backend, ended) = endless();
    let gateway = Gateway::with(rate_options(), &backend);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    let deadline = time::now() + Duration::from_secs(20);
    while gateway.metrics.slow_clients.get() == 0 {
        assert!(time::now() < deadline, "the client may go on for ever");
        client.stream.read_exact(&mut [0; 10]).unwrap();
        pass(10);
    }
    ended.recv_timeout(Duration::from_secs(10)).unwrap();
    block_until("the end of the exchange", || {
        gateway.metrics.requests_active.get() == 0
    });
}

#[test]
fn a_steady_reader_above_the_minimum_rate_is_not_aborted() {
    let (backend, _ended) = endless();
    let options = ListenerOptions {
        body_rate_min: Some(1024 * 1024),
        ..rate_options()
    };
    let gateway = Gateway::with(options, &backend);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    // Read at three times the minimum rate, for as long as the kernel's buffers could hide this
    // progress from the gateway.

    let mut piece = vec![0; 32 * 1024];
    for _ in 0..400 {
        client.stream.read_exact(&mut piece).unwrap();
        pass(10);
    }
    assert_eq!(gateway.metrics.slow_clients.get(), 0);
}

#[test]
fn a_stream_whose_window_opens_byte_by_byte_is_aborted() {
    let (backend, ended) = endless();
    let gateway = Gateway::with(rate_options(), &backend);
    let mut wire = Wire::bare(gateway.address);
    // Start with a zero window, then open it one byte at a time.
    wire.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat());
    wire.send(&get(1, "/"));
    assert_eq!(next_head(&mut wire).0, 200);
    let deadline = time::now() + Duration::from_secs(20);
    while gateway.metrics.slow_clients.get() == 0 {
        assert!(time::now() < deadline, "the client may go on for ever");
        wire.send(&frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1]));
        pass(10);
    }

    assert!(matches!(wire.outcome(1), Outcome::Reset(_)));
    ended.recv_timeout(Duration::from_secs(10)).unwrap();
}

#[test]
pub(super) fn waiting_for_the_backend_does_not_count_against_the_client() {
    let (go, wait) = channel::<()>();
    let wait = Mutex::new(wait);
    let backend = Backend::with(move |_, seen, stream| {
        if seen.bytes.starts_with("GET /events") {
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
                .unwrap();
            wait.lock().unwrap().recv().unwrap();
            return stream.write_all(b"6\r\nsecond\r\n0\r\n\r\n").is_ok();
        }
        stream.write_all(OK.as_bytes()).is_ok()
    });
    let gateway = Gateway::with(rate_options(), &backend);
    let mut events = gateway.connect();
    let mut slow = gateway.connect();
    events.send("GET /events HTTP/1.1\r\nHost: a\r\n\r\n");
    assert!(events.until("first").ends_with("first"));
    // By the time a second, slow client has timed out, the first client has waited long enough.
    slow.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\npart");
    assert_eq!(status(&passing(|| slow.response())), 408);
    assert_eq!(gateway.metrics.slow_clients.get(), 1);
    go.send(()).unwrap();
    assert!(
        events
            .until("0\r\n\r\n")
            .ends_with("6\r\nsecond\r\n0\r\n\r\n")
    );
    // The connection remains usable, even after an upload that completes in time.
    events.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody");
    assert_eq!(status(&events.response()), 200);
}

#[test]
fn a_timeout_that_starts_between_two_ticks_does_not_expire_early() {
    let limit = crate::worker::TICK * 9 / 10;
    let options = ListenerOptions {
        idle_timeout: limit,
        header_read_timeout: limit,
        ..ListenerOptions::default()
    };
    let gateway = Gateway::start(options, &[]);
    let open = &gateway.metrics.downstream_connections;
    pass(50);
    let mut client = gateway.connect();
    block_until("the connection", || open.get() == 1);
    pass(89);
    assert_eq!(open.get(), 1);
    assert_eq!(gateway.metrics.render().matches("_timeout\"} 1").count(), 0);
    pass(100);
    assert!(client.is_closed());
}

#[test]
fn a_client_that_reads_nothing_is_closed_after_the_idle_timeout() {
    let (backend, ended) = endless();
    let limit = Duration::from_secs(10);
    let gateway = Gateway::with(
        ListenerOptions {
            stream_idle_timeout: limit,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    client.stream.peek(&mut [0]).unwrap();
    let begun = time::now();
    pass_until("the end", || gateway.metrics.requests_active.get() == 0);
    ended.recv_timeout(Duration::from_secs(20)).unwrap();
    // The connection closes after one timeout period, not two.
    assert!(
        (limit..2 * limit).contains(&time::since(begun)),
        "{:?}",
        time::since(begun)
    );
    assert_eq!(
        gateway
            .metrics
            .connections_ended
            .with_label_values(&["stream_idle_timeout"])
            .get(),
        1
    );
}
