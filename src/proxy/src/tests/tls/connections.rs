//! Tests the start and end of TLS connections: invalid input, timeouts, drains and `close_notify`.

use super::*;
use crate::tests::clock::{pass, passing};

#[test]
fn input_that_is_not_tls_gets_an_error_or_is_closed() {
    let backend = Backend::responding(OK);
    let gateway = gateway(defaults(), &backend);
    let response = gateway.get("/");
    assert_eq!(
        (status(&response), field(&response, "content-type")),
        (400, Some("application/problem+json")),
        "{response}"
    );
    assert!(response.contains("this port requires HTTPS"), "{response}");
    let refused = gateway
        .metrics
        .requests_refused
        .with_label_values(&["plain_http"])
        .get();
    assert_eq!((refused, failures(&gateway, "plain_http")), (1, 1));
    let hello = [22, 3, 1];
    let table: [(Vec<u8>, &str); 6] = [
        (vec![0; 64], "not_tls"),
        (b"\x80\x2e\x01\x03\x01".to_vec(), "not_tls"),
        ([&hello[..], &[0, 4, 20, 0, 0, 0]].concat(), "misbehaved"),
        (
            [&hello[..], &[0, 6, 1, 0, 0, 2, 3, 3]].concat(),
            "malformed",
        ),
        (
            [&hello[..], &[255, 255], &[7; 70_000]].concat(),
            "malformed",
        ),
        ([&hello[..], &[0, 100, 1]].concat(), "closed"),
    ];
    for (bytes, reason) in table {
        let before = failures(&gateway, reason);
        let mut client = gateway.connect();
        // The gateway may already have closed the connection.
        let _ = client.stream.write_all(&bytes);
        client.stream.shutdown(std::net::Shutdown::Write).ok();
        let mut rest = Vec::new();
        let _ = client.stream.read_to_end(&mut rest);
        assert!(
            rest.is_empty() || rest[0] == 21,
            "{reason}: an alert or nothing: {rest:?}"
        );
        block_until(&format!("{reason} for {:?}", &bytes[..5]), || {
            failures(&gateway, reason) == before + 1
        });
    }
    assert_eq!(
        status(
            &open(&gateway, client(&[]), "a.example")
                .unwrap()
                .get("a.example")
        ),
        200
    );
    assert_eq!(backend.seen().len(), 1);
}

#[test]
fn a_slow_handshake_is_closed_and_holds_its_place_until_then() {
    let backend = Backend::responding(OK);
    let short = ListenerOptions {
        header_read_timeout: Duration::from_millis(500),
        ..defaults()
    };
    let bounded = gateway(
        ListenerOptions {
            connections_max: 2,
            ..short.clone()
        },
        &backend,
    );
    let mut slow: Vec<_> = (0..2).map(|_| bounded.connect()).collect();
    slow[1].stream.write_all(&[22, 3, 1, 0, 100]).unwrap();
    block_until("both handshakes", || {
        bounded.metrics.downstream_connections.get() == 2
    });
    let waiting = bounded.connect().stream;
    pass(400);
    assert_eq!(bounded.metrics.downstream_connections.get(), 2);
    pass(300);
    let mut client = Client::open(waiting, &Arc::new(client(&[])), "a.example").unwrap();
    assert_eq!(failures(&bounded, "timeout"), 2);
    assert_eq!(status(&client.get("a.example")), 200);
    for client in &mut slow {
        assert!(client.is_closed());
    }
    let apart = gateway(
        ListenerOptions {
            connections_per_address_max: Some(1),
            ..short
        },
        &backend,
    );
    let _slow = apart.connect();
    block_until("the handshake", || {
        apart.metrics.downstream_connections.get() == 1
    });
    assert!(apart.connect().is_closed());
    assert_eq!(
        apart
            .metrics
            .connections_refused
            .with_label_values(&["per_address"])
            .get(),
        1
    );
}

#[test]
fn a_drain_lets_a_handshake_end() {
    let backend = Backend::responding(OK);
    let mut gateway = gateway(defaults(), &backend);
    let stream = gateway.connect().stream;
    block_until("the handshake", || {
        gateway.metrics.downstream_connections.get() == 1
    });

    let draining = gateway.drain();
    block_until("the listener to close", || {
        TcpStream::connect(gateway.address).is_err()
    });
    let mut client = Client::open(stream, &Arc::new(client(&[])), "a.example").unwrap();
    let response = client.get("a.example");
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (200, Some("close"))
    );
    passing(|| draining.join()).unwrap();
}

#[test]
fn the_proxy_header_comes_before_the_handshake() {
    let backend = Backend::responding(OK);
    let gateway = gateway(
        ListenerOptions {
            proxy_protocol: true,
            ..defaults()
        },
        &backend,
    );
    let mut stream = gateway.connect().stream;
    stream
        .write_all(b"PROXY TCP4 203.0.113.7 10.0.0.2 80 443\r\n")
        .unwrap();
    let mut client = Client::open(stream, &Arc::new(secure::client(&[])), "a.example").unwrap();
    assert_eq!(status(&client.get("a.example")), 200);
    assert_eq!(
        field(&backend.seen()[0].bytes, "x-forwarded-for"),
        Some("203.0.113.7")
    );
    // Without the PROXY header the handshake fails.
    assert!(open(&gateway, secure::client(&[]), "a.example").is_err());
}

#[test]
fn a_connection_ends_with_close_notify() {
    let backend = Backend::responding(OK);
    let gateway = gateway(defaults(), &backend);
    let mut client = open(&gateway, client(&[HTTP1]), "a.example").unwrap();
    let response = client.request("GET / HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n\r\n");
    assert_eq!(status(&response), 200);
    // Without `close_notify` this read would fail.
    assert_eq!(client.stream.read(&mut [0; 1]).unwrap(), 0);
    let short = super::gateway(
        ListenerOptions {
            idle_timeout: Duration::from_millis(300),
            ..defaults()
        },
        &backend,
    );
    for requests in [0, 1] {
        let mut client = open(&short, secure::client(&[HTTP1]), "a.example").unwrap();
        for _ in 0..requests {
            assert_eq!(status(&client.get("a.example")), 200);
        }
        assert_eq!(passing(|| client.stream.read(&mut [0; 1])).unwrap(), 0);
    }
    // A resting connection also sends `close_notify`.
    let resting = super::gateway(
        ListenerOptions {
            idle_timeout: Duration::from_millis(1500),
            ..defaults()
        },
        &backend,
    );
    let mut client = open(&resting, secure::client(&[HTTP1]), "a.example").unwrap();
    assert_eq!(status(&client.get("a.example")), 200);
    assert_eq!(
        (
            passing(|| client.stream.read(&mut [0; 1])).unwrap(),
            resting.metrics.connections_rested.get()
        ),
        (0, 1)
    );
    // A truncated response ends without `close_notify`, so that it does not look complete.
    let cut = Backend::with(|_, _, stream| {
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
            .unwrap();
        false
    });
    let cut = super::gateway(defaults(), &cut);
    let mut client = open(&cut, secure::client(&[HTTP1]), "a.example").unwrap();
    client
        .stream
        .write_all(b"GET / HTTP/1.0\r\nHost: a.example\r\n\r\n")
        .unwrap();
    let mut bytes = Vec::new();
    let end = client.stream.read_to_end(&mut bytes);
    assert!(
        bytes.ends_with(b"first") && end.is_err(),
        "{end:?}: {}",
        String::from_utf8_lossy(&bytes)
    );
}
