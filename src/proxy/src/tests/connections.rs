//! Tests the reuse, retry, timeout and draining of client and backend connections.

use std::io::Write;
use std::sync::mpsc::channel;
use std::sync::{Barrier, Mutex};
use std::time::Duration;

use super::clock::{pass, pass_until, passing};
use super::gateway::{Backend, Gateway, OK, block_until, field, status};
use crate::ListenerOptions;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

#[test]
pub(super) fn connections_are_kept_on_both_sides() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    for _ in 0..20 {
        client.send(GET);
        assert_eq!(status(&client.response()), 200);
    }
    assert_eq!((backend.seen().len(), backend.connections()), (20, 1));
    // Pipelined requests get their responses in order.
    client.send(&GET.repeat(3));
    for _ in 0..3 {
        assert_eq!(status(&client.response()), 200);
    }
}

/// Starts a backend whose first connection responds once and closes on the second request.
fn closes_on_second_request() -> Backend {
    let served = Mutex::new(0);
    Backend::with(move |connection, _, stream| {
        let mut served = served.lock().unwrap();
        *served += 1;
        if connection == 0 && *served == 2 {
            return false;
        }
        stream.write_all(OK.as_bytes()).is_ok()
    })
}

#[test]
pub(super) fn a_request_on_a_stale_connection_is_retried_if_that_is_safe() {
    for (request, expected) in [
        (GET, 200),
        ("DELETE / HTTP/1.1\r\nHost: a\r\n\r\n", 200),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n",
            502,
        ),
        (
            "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx",
            200,
        ),
    ] {
        let backend = closes_on_second_request();
        let gateway = Gateway::to(&backend);
        let mut client = gateway.connect();
        client.send(GET);
        assert_eq!(status(&client.response()), 200);
        client.send(request);
        assert_eq!(status(&client.response()), expected, "{request}");
        assert_eq!(
            backend.seen().len(),
            if expected == 200 { 3 } else { 2 },
            "{request}"
        );
    }
}

#[test]
pub(super) fn a_backend_that_closes_after_each_response_loses_no_idempotent_request() {
    // The backend does not announce the close, so the next request may already be in flight.
    let backend = Backend::with(|_, _, stream| {
        let _ = stream.write_all(OK.as_bytes());
        false
    });
    let gateway = Gateway::to(&backend);
    let mut clients: Vec<_> = (0..4).map(|_| gateway.connect()).collect();
    for _ in 0..100 {
        clients.iter_mut().for_each(|client| client.send(GET));
        for client in &mut clients {
            assert_eq!(status(&client.response()), 200);
        }
    }
    let whole = backend.seen().iter().filter(|seen| seen.is_whole).count();
    assert_eq!(whole, 400, "a request was answered twice or not at all");
}

#[test]
pub(super) fn slow_request_headers_time_out() {
    let backend = Backend::responding(OK);
    let header_read_timeout = Duration::from_millis(300);
    let gateway = Gateway::with(
        ListenerOptions {
            header_read_timeout,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\n");
    assert_eq!(status(&passing(|| client.response())), 408);
    assert!(client.is_closed());
    assert_eq!(
        gateway
            .metrics
            .connections_ended
            .with_label_values(&["header_read_timeout"])
            .get(),
        1
    );
}

#[test]
fn slow_headers_of_a_pipelined_request_time_out() {
    let backend = Backend::responding(OK);
    let header_read_timeout = Duration::from_millis(300);
    let gateway = Gateway::with(
        ListenerOptions {
            header_read_timeout,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let cut = || {
        gateway
            .metrics
            .connections_ended
            .with_label_values(&["header_read_timeout"])
            .get()
    };
    for (number, body) in [
        "",
        "Content-Length: 2\r\n\r\nab",
        "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ]
    .iter()
    .enumerate()
    {
        let rest = if body.is_empty() { "\r\n" } else { body };
        let mut client = gateway.connect();
        client.send(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\n{rest}GET / HTTP/1.1\r\nHos"
        ));
        assert_eq!(status(&client.response()), 200);
        assert_eq!(status(&passing(|| client.response())), 408);
        assert!(client.is_closed());
        assert_eq!(cut(), number as u64 + 1, "{body:?}");
    }
    // A pipelined request that completes in time is served.
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\r\nHos");
    assert_eq!(status(&client.response()), 200);
    client.send("t: a\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
    assert_eq!(cut(), 3);
}

#[test]
pub(super) fn a_resting_connection_serves_further_requests() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut resting = gateway.connect();
    let mut waking = gateway.connect();
    // One client has already sent the beginning of its next request.
    for (client, more) in [(&mut resting, ""), (&mut waking, "GE")] {
        client.send(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc{more}"
        ));
        assert_eq!(status(&client.response()), 200);
    }
    pass_until("a rest", || gateway.metrics.connections_rested.get() == 1);
    for _ in 0..2 {
        resting.send(GET);
        assert_eq!(status(&resting.response()), 200);
    }
    waking.send("T / HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(status(&waking.response()), 200);
    assert_eq!(gateway.metrics.downstream_connections.get(), 2);
    // Both connections are resting now, and close cleanly.
    pass_until("their rest", || {
        gateway.metrics.connections_rested.get() >= 3
    });
    resting.stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(resting.is_closed());
    drop(waking);
    block_until("the end of both", || {
        gateway.metrics.downstream_connections.get() == 0
    });
}

#[test]
pub(super) fn a_client_that_reads_late_still_gets_its_whole_response() {
    // The body is larger than the socket buffers, so its last part stays in the gateway for longer
    // than it takes an idle connection to start resting.
    let large = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: 16000000\r\n\r\n{}",
        "x".repeat(16_000_000)
    );
    let gateway = Gateway::to(&Backend::responding(&large));
    let mut slow = gateway.connect();
    let mut other = gateway.connect();
    slow.send(GET);
    other.send("GET /other HTTP/1.1\r\nHost: a\r\n\r\n");
    assert!(other.response().ends_with("xxxx"));
    pass_until("a rest of the other", || {
        gateway.metrics.connections_rested.get() == 1
    });
    assert!(slow.response().ends_with("xxxx"));
    slow.send(GET);
    assert!(slow.response().ends_with("xxxx"));
}

#[test]
pub(super) fn an_idle_connection_is_closed() {
    let backend = Backend::responding(OK);
    let idle_timeout = Duration::from_millis(200);
    let gateway = Gateway::with(
        ListenerOptions {
            idle_timeout,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let mut client = gateway.connect();
    client.send(GET);
    assert_eq!(status(&client.response()), 200);
    assert!(passing(|| client.is_closed()));
    block_until("the gauge to fall", || {
        gateway.metrics.downstream_connections.get() == 0
    });
}

/// Returns a function that sends a request through a new gateway, and returns the backend's end of the connection.
fn idle_connections(response: String) -> impl Fn() -> std::net::TcpStream {
    let (sender, connections) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |mut stream| {
        super::gateway::read_message(&mut stream, &mut Vec::new());
        stream.write_all(response.as_bytes()).unwrap();
        sender.send(stream).unwrap();
    });
    let gateway = Gateway::to(&backend);
    move || {
        let _keeps_running = &backend;
        assert_eq!(status(&gateway.get("/")), 200);
        let stream = connections.recv().unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    }
}

fn is_closed(stream: &std::net::TcpStream) -> bool {
    match stream.peek(&mut [0]) {
        Err(error) => error.kind() != std::io::ErrorKind::WouldBlock,
        Ok(_) => true,
    }
}

#[test]
fn the_gateway_closes_before_the_idle_timeout_that_a_backend_announces() {
    for (value, is_announced) in [
        ("timeout=5", true),
        ("max=100, Timeout = 5", true),
        ("max=5", false),
        ("timeout=soon", false),
        ("timeout=18446744073709551615", false),
    ] {
        let response = OK.replacen("\r\n", &format!("\r\nKeep-Alive: {value}\r\n"), 1);
        let idle_connection = idle_connections(response);
        let stream = idle_connection();
        pass(1500);
        assert!(!is_closed(&stream), "{value}");
        pass(3400);
        if is_announced {
            block_until("the gateway's close", || is_closed(&stream));
        } else {
            assert!(!is_closed(&stream), "{value}");
        }
    }
}

#[test]
fn the_gateway_learns_to_close_before_the_backends_idle_timeout() {
    let idle_connection = idle_connections(OK.to_owned());
    let first = idle_connection();
    pass(5000);
    assert!(!is_closed(&first));
    first.shutdown(std::net::Shutdown::Write).unwrap();
    pass_until("the close is noticed", || is_closed(&first));

    let second = idle_connection();
    pass(1500);
    assert!(!is_closed(&second));
    pass(3400);
    block_until("the gateway's close", || is_closed(&second));
}

#[test]
fn the_pool_keeps_as_many_connections_as_were_used_concurrently() {
    const CONCURRENCY: usize = 70;
    // The backend responds only when all requests are in flight.
    let all_came = Barrier::new(CONCURRENCY);
    let backend = Backend::with(move |_, _, stream| {
        all_came.wait();
        stream.write_all(OK.as_bytes()).is_ok()
    });
    let gateway = Gateway::to(&backend);
    let mut clients: Vec<_> = (0..CONCURRENCY).map(|_| gateway.connect()).collect();
    for _ in 0..3 {
        clients.iter_mut().for_each(|client| client.send(GET));
        for client in &mut clients {
            assert_eq!(status(&client.response()), 200);
        }
        assert_eq!(backend.connections(), CONCURRENCY);
    }
}

#[test]
fn connections_over_the_limit_wait_their_turn() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::with(
        ListenerOptions {
            connections_max: 1,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let mut first = gateway.connect();
    first.send(GET);
    assert_eq!(status(&first.response()), 200);
    let mut second = gateway.connect();
    second.send(GET);
    second
        .stream
        .set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    assert_eq!(second.response(), "", "served beside the first");
    block_until("the count", || {
        gateway.metrics.connections_held_back.get() > 0
    });
    assert_eq!(gateway.metrics.connections_held_back.get(), 1);
    second
        .stream
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    drop(first);
    assert_eq!(status(&second.response()), 200);
}

#[test]
fn a_drain_serves_all_connected_clients() {
    for _ in 0..10 {
        let mut gateway = Gateway::to(&Backend::responding(OK));

        let mut clients: Vec<_> = (0..50).map(|_| gateway.connect()).collect();
        let draining = gateway.drain();
        for client in &mut clients {
            client.send(GET);
            assert_eq!(status(&client.response()), 200);
        }
        drop(clients);
        passing(|| draining.join()).unwrap();
    }
}

#[test]
fn a_drain_finishes_requests_in_flight() {
    let (go, wait) = channel::<()>();
    let wait = Mutex::new(wait);
    let backend = Backend::with(move |_, seen, stream| {
        if seen.bytes.starts_with("GET /slow") {
            wait.lock().unwrap().recv().unwrap();
        }
        stream.write_all(OK.as_bytes()).is_ok()
    });
    let mut gateway = Gateway::to(&backend);
    let mut busy = gateway.connect();
    let mut idle = gateway.connect();
    idle.send(GET);
    assert_eq!(status(&idle.response()), 200);
    busy.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n");
    block_until("the slow request upstream", || backend.seen().len() == 2);

    let draining = gateway.drain();
    block_until("the listener to close", || {
        std::net::TcpStream::connect(gateway.address).is_err()
    });
    // A request within the grace period is still served, with `Connection: close`.
    idle.send(GET);
    let response = idle.response();
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (200, Some("close"))
    );
    assert!(idle.is_closed());
    assert!(!draining.is_finished());
    go.send(()).unwrap();
    let response = busy.response();
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (200, Some("close"))
    );
    passing(|| draining.join()).unwrap();
}

#[test]
pub(super) fn a_drain_ends_at_its_timeout() {
    let backend = Backend::stalling(0);
    let options = ListenerOptions {
        drain_timeout: Duration::from_secs(20),
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::with(options, &backend);
    let mut client = gateway.connect();
    client.send(GET);
    block_until("the request upstream", || backend.seen().len() == 1);
    let draining = gateway.drain();
    pass(19_000);
    assert_eq!(gateway.metrics.requests_active.get(), 1);
    pass_until("the end of the request", || {
        gateway.metrics.requests_active.get() == 0
    });
    assert!(client.is_closed());
    passing(|| draining.join()).unwrap();
}

#[test]
fn a_listener_behind_a_load_balancer_knows_the_client() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::with(
        ListenerOptions {
            proxy_protocol: true,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let response = gateway
        .request("PROXY TCP4 203.0.113.7 10.0.0.2 80 443\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(status(&response), 200, "{response}");
    assert_eq!(
        field(&backend.seen()[0].bytes, "x-forwarded-for"),
        Some("203.0.113.7")
    );
    // A client that omits the PROXY header gets no response.
    assert_eq!(gateway.get("/"), "");
    assert_eq!(backend.seen().len(), 1);
}

#[test]
fn a_peer_that_may_not_send_proxy_headers_is_refused_and_reported() {
    let backend = Backend::responding(OK);
    let balancers = raftgate_model::spec::Networks::of(["192.0.2.0/24".parse().unwrap()]);
    let options = ListenerOptions {
        proxy_protocol: true,
        proxy_protocol_from: Some(balancers),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::with(options, &backend);
    assert!(gateway.connect().is_closed());
    let event = raftgate_table::troubles::Event::RefusedSender;
    assert_eq!(gateway.live.troubles().recent(event)[0].1, "127.0.0.1");
}

#[test]
pub(super) fn connections_per_address_are_limited() {
    let backend = Backend::responding(OK);
    let options = ListenerOptions {
        connections_per_address_max: Some(2),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::with(options, &backend);
    let request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut held: Vec<_> = (0..2).map(|_| gateway.connect()).collect();
    for client in &mut held {
        client.send(request);
        assert_eq!(status(&client.response()), 200);
    }
    assert_eq!(gateway.get("/"), "");
    assert_eq!(
        gateway
            .metrics
            .connections_refused
            .with_label_values(&["per_address"])
            .get(),
        1
    );
    held.pop();
    block_until("room for another", || status(&gateway.get("/")) == 200);
}
