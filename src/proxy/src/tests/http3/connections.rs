//! Tests the life of a connection and of its port: offers, new addresses, changes and drains.

use std::io::Write as _;
use std::net::UdpSocket;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use raftgate_table::UdpState;
use raftgate_testing::wait::until;

use super::client::{Client, Event, closed, endpoint, frame, request, tls, value};
use super::{bound, gateway, https, role, serving, with_http3};
use crate::ListenerOptions;
use crate::connection::http3::frames::{Code, DATA, GOAWAY};
use crate::tests::clock::{pass, pass_until, run_clock};
use crate::tests::frames::Outcome::{self, Status};
use crate::tests::gateway::{Backend, Gateway, OK, field};
use crate::tests::http2::block_on;
use crate::tests::secure;

/// Returns the `Alt-Svc` in the response to a browser's request over TCP.
fn offer(gateway: &Gateway, host: &str) -> Option<String> {
    let config = Arc::new(secure::client(&[]));
    let mut client = secure::Client::open(gateway.connect().stream, &config, "a.example").unwrap();
    let response = client.request(&format!(
        "GET / HTTP/1.1\r\nHost: {host}\r\nSec-Fetch-Site: none\r\n\r\n"
    ));
    assert!(response.ends_with("ok"), "{response}");
    field(&response, "alt-svc").map(str::to_owned)
}

fn problems(gateway: &Gateway) -> Vec<UdpState> {
    let all = gateway.handle.as_ref().unwrap().udp_problems().into_iter();
    all.map(|it| it.state)
        .filter(|it| *it != UdpState::SmallBuffers)
        .collect()
}

/// Starts a backend that responds to each request after a message.
fn waiting_backend(response: String) -> (Backend, mpsc::Sender<()>) {
    let (go, wait) = mpsc::channel();
    let wait = Mutex::new(wait);
    let respond = move |_, _: &_, stream: &mut std::net::TcpStream| {
        wait.lock().unwrap().recv().is_ok() && stream.write_all(response.as_bytes()).is_ok()
    };
    (Backend::with(respond), go)
}

#[test]
fn a_request_is_described_as_http3_and_has_no_body_if_its_stream_ends_late() {
    let backend = Backend::responding(OK);
    let gateway = gateway(&backend);
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let fields = [
            ("cookie", "a=1"),
            ("cookie", "b=2"),
            ("x-forwarded-for", "192.0.2.1"),
        ];
        let (sending, mut receiver) = client
            .begin(&request("GET", "/a\"b", &fields))
            .await
            .unwrap();
        // The gateway has read the first stream once it has responded on the second.
        assert_eq!(client.get("/first").await, Status(200));
        drop(sending);
        let Ok(Event::Headers(head)) = receiver.next().await else {
            panic!()
        };
        assert!(
            value(&head, "date").is_some() && value(&head, "alt-svc").is_some(),
            "{head:?}"
        );
    });
    let expected =
        "GET /a%22b | host: a.example | via: 3 raftgate | cookie: a=1; b=2 | -transfer-encoding
        x-forwarded-for: 127.0.0.1 | x-forwarded-proto: https";
    crate::tests::notation::check(&backend.seen()[1].bytes, expected);
}

#[test]
fn the_offer_names_the_clients_port_and_is_made_only_while_udp_is_bound() {
    let backend =
        Backend::responding("HTTP/1.1 200 OK\r\nAlt-Svc: own\r\nContent-Length: 2\r\n\r\nok");
    let bound = bound(https(), 2);
    let other = UdpSocket::bind(bound.address()).unwrap();
    let mut gateway = serving(bound, &backend);
    assert_eq!(offer(&gateway, "a.example").unwrap(), "own");
    assert_eq!(problems(&gateway), [UdpState::Unavailable]);

    drop(other);
    gateway.handle.as_mut().unwrap().bind_udp();
    assert_eq!(
        offer(&gateway, "a.example").unwrap(),
        r#"h3=":443"; ma=3600"#
    );
    assert_eq!(
        offer(&gateway, "[::1]:8443").unwrap(),
        r#"h3=":8443"; ma=3600"#
    );
    assert_eq!(problems(&gateway), []);

    (0..18).for_each(|_| drop(offer(&gateway, "a.example")));
    assert_eq!(problems(&gateway), [UdpState::Blocked]);
    assert_eq!(
        block_on(async { Client::connect(gateway.address).await.get("/").await }),
        Status(200)
    );
    (0..20).for_each(|_| drop(offer(&gateway, "a.example")));
    assert_eq!(problems(&gateway), []);

    gateway.set_listener(&https(), false);
    assert_eq!(offer(&gateway, "a.example").unwrap(), "own");
    pass_until("a free port", || UdpSocket::bind(gateway.address).is_ok());
}

#[test]
fn a_connection_keeps_its_worker_if_the_clients_port_changes() {
    let gateway = serving(bound(https(), 4), &Backend::responding(OK));
    block_on(async {
        // The datagrams of several connections can arrive in one read.
        let endpoint = endpoint(tls());
        let mut clients = Vec::new();
        for _ in 0..20 {
            clients.push(
                Client::with(endpoint.clone(), gateway.address, "a.example")
                    .await
                    .unwrap(),
            );
            for client in clients.iter().rev().take(3) {
                assert_eq!(client.get("/").await, Status(200));
            }
            clients[0]
                .endpoint
                .rebind(UdpSocket::bind("127.0.0.1:0").unwrap())
                .unwrap();
        }
    });
}

#[test]
fn a_drain_delivers_the_responses_in_flight_and_accepts_no_more() {
    const LENGTH: usize = 3_000_000;
    let (backend, go) = waiting_backend(format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {LENGTH}\r\n\r\n{}",
        "x".repeat(LENGTH)
    ));
    let mut gateway = gateway(&backend);
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let mut control = client.gateways_control().await;
        let (_, mut first) = client.begin(&request("GET", "/", &[])).await.unwrap();
        until("the request", || backend.seen().len() == 1).await;
        let drained = tokio::spawn(gateway.handle.take().unwrap().drain());
        tokio::task::yield_now().await;
        pass(200);
        let (_, mut second) = client.begin(&request("GET", "/", &[])).await.unwrap();
        assert!(matches!(control.next().await, Ok(Event::Other(GOAWAY, id)) if id.len() == 8));
        until("the second request", || backend.seen().len() == 2).await;
        pass(1_000);
        assert!(matches!(control.next().await, Ok(Event::Other(GOAWAY, id)) if *id == [8]));
        assert_eq!(
            client.get("/").await,
            Outcome::Reset(Code::RequestRejected as u32)
        );
        assert!(
            Client::with(endpoint(tls()), gateway.address, "a.example")
                .await
                .is_err()
        );
        (0..2).for_each(|_| go.send(()).unwrap());
        assert_eq!(
            (first.outcome().await, second.outcome().await),
            (Status(200), Status(200))
        );
        let _running = run_clock();
        assert_eq!(
            closed(client.quic.closed().await),
            Outcome::GoAway(Code::NoError as u32)
        );
        drained.await.unwrap();
    });
}

#[test]
fn goaway_waits_for_the_next_request_which_a_browser_may_be_about_to_send() {
    let mut gateway = gateway(&Backend::responding(OK));
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let mut control = client.gateways_control().await;
        gateway.set_listener(&https(), true);
        gateway.handle.as_ref().unwrap().changes_applied().await;
        pass(200);
        // A GOAWAY would have arrived during this request.
        assert_eq!(
            Client::connect(gateway.address).await.get("/").await,
            Status(200)
        );
        let mut next = std::pin::pin!(control.next());
        assert!(
            tokio::time::timeout(Duration::ZERO, &mut next)
                .await
                .is_err()
        );
        for _ in 0..2 {
            assert_eq!(client.get("/").await, Status(200));
        }
        assert!(matches!(next.await, Ok(Event::Other(GOAWAY, id)) if id.len() == 8));
    });
}

#[test]
fn changes_of_the_listener_keep_the_port_and_the_requests_in_flight() {
    let (backend, go) = waiting_backend(OK.to_owned());
    let mut gateway = gateway(&backend);
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let mut control = client.gateways_control().await;
        let (_, mut receiver) = client.begin(&request("GET", "/", &[])).await.unwrap();
        until("the request", || backend.seen().len() == 1).await;
        for number in 0..100 {
            gateway.set_listener(&https(), number % 2 == 1);
        }
        gateway.handle.as_ref().unwrap().changes_applied().await;
        pass(700);
        assert!(matches!(control.next().await, Ok(Event::Other(GOAWAY, _))));
        (0..2).for_each(|_| go.send(()).unwrap());
        assert_eq!(
            Client::connect(gateway.address).await.get("/").await,
            Status(200)
        );
        assert_eq!(receiver.outcome().await, Status(200));
    });
    assert_eq!(problems(&gateway), []);
}

#[test]
fn an_idle_connection_gets_goaway_and_a_stalled_upload_408() {
    let timeout = Duration::from_millis(500);
    let options = ListenerOptions {
        idle_timeout: timeout,
        stream_idle_timeout: timeout,
        ..https()
    };
    let gateway = serving(bound(options, 1), &Backend::responding(OK));
    block_on(async {
        let mut client = Client::connect(gateway.address).await;
        let part = [
            request("POST", "/", &[("content-length", "9")]),
            frame(DATA, b"abc"),
        ]
        .concat();
        let (_sending, mut receiver) = client.begin(&part).await.unwrap();
        until("the request", || gateway.metrics.requests_active.get() == 1).await;
        pass(700);
        assert_eq!(receiver.outcome().await, Status(408));
        client
            .control
            .write_all(&frame(0xf0700, b"\0u=1"))
            .await
            .unwrap();
        let mut control = client.gateways_control().await;
        until("the timeout", || {
            pass(100);
            gateway.has_metric(r#"raftgate_connections_ended_total{reason="idle_timeout"} 1"#)
        })
        .await;
        pass(600);
        assert!(matches!(control.next().await, Ok(Event::Other(GOAWAY, _))));
        let _running = run_clock();
        assert_eq!(
            closed(client.quic.closed().await),
            Outcome::GoAway(Code::NoError as u32)
        );
    });
}

#[test]
fn a_client_that_accepts_no_goaway_cannot_keep_its_former_listener() {
    let mut gateway = gateway(&Backend::responding(OK));
    block_on(async {
        let client = Client::without_control_stream(gateway.address).await;
        assert_eq!(client.get("/").await, Status(200));
        gateway.set_listener(&https(), true);
        let _running = run_clock();
        while client.get("/").await == Status(200) {}
        assert_eq!(
            closed(client.quic.closed().await),
            Outcome::GoAway(Code::NoError as u32)
        );
    });
}

#[test]
fn a_listener_that_is_created_again_takes_over_the_port_of_the_deleted_one() {
    let (backend, go) = waiting_backend(OK.to_owned());
    let mut gateway = serving(bound(https(), 2), &backend);
    let address = gateway.address;
    block_on(async {
        let client = Client::connect(address).await;
        let (_, mut receiver) = client.begin(&request("GET", "/", &[])).await.unwrap();
        until("the request", || backend.seen().len() == 1).await;
        for _ in 0..2 {
            let handle = gateway.handle.as_mut().unwrap();
            handle.close(address).await;
            let mut again = crate::bind(https(), address, 2).unwrap();
            again.set_roles([role(&https(), address, with_http3(true))].into());
            handle.listen(again);
        }
        assert_eq!(problems(&gateway), []);
        (0..10).for_each(|_| go.send(()).unwrap());
        assert!(offer(&gateway, "a.example").is_some());
        for _ in 0..8 {
            assert_eq!(Client::connect(address).await.get("/").await, Status(200));
        }
        assert_eq!(receiver.outcome().await, Status(200));
    });
}

#[test]
fn a_filter_removes_the_offer() {
    let backend = Backend::responding(OK);
    let mut gateway = gateway(&backend);
    assert!(offer(&gateway, "a.example").is_some());
    let filter = serde_json::json!({"type": "ResponseHeaderModifier",
        "responseHeaderModifier": {"remove": ["Alt-Svc"]}});
    gateway.put(&[(
        raftgate_model::Kind::Route,
        "r",
        serde_json::json!({"rules": [{"filters": [filter], "backendRefs": [{"name": "s"}]}]}),
    )]);
    assert_eq!(offer(&gateway, "a.example"), None);
}

#[test]
fn the_last_of_128_streams_can_be_used_repeatedly() {
    let backend = Backend::responding(OK);
    let gateway = gateway(&backend);
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let mut open = Vec::new();
        for _ in 0..127 {
            open.push(client.begin(&request("GET", "/", &[])).await.unwrap());
        }
        for _ in 0..40 {
            assert_eq!(
                tokio::time::timeout(Duration::from_secs(5), client.get("/")).await,
                Ok(Status(200))
            );
        }
    });
}

#[test]
fn an_empty_request_has_a_length_and_a_refused_upload_is_read_to_its_end() {
    let backend = Backend::with(|_, seen, stream| {
        field(&seen.bytes, "content-length") == Some("0") && stream.write_all(OK.as_bytes()).is_ok()
    });
    let gateway = gateway(&backend);
    block_on(async {
        let client = Client::connect(gateway.address).await;
        assert_eq!(
            client.send(&request("PROPFIND", "/", &[])).await,
            Status(200)
        );
        let (mut sending, mut receiver) =
            client.begin(&request("POST", "/%00", &[])).await.unwrap();
        sending.write_all(&frame(DATA, &[0])).await.unwrap();
        assert_eq!(receiver.outcome().await, Status(400));
        for _ in 0..30 {
            // A round trip shows that the gateway has received the earlier bytes.
            assert_eq!(client.get("/%00").await, Status(400));
            pass(100);
            sending.write_all(&frame(DATA, &[0; 1000])).await.unwrap();
        }
    });
}
