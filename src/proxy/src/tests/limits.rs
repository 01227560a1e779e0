//! Tests services with limits and circuit breakers.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use raftgate_model::Kind::{Route, Service};
use serde_json::{Value, json};

use super::clock::{pass, pass_until, passing};
use super::gateway::{Backend, Gateway, OK, block_until, route_to, service, status};
use crate::ListenerOptions;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

fn gateway(backends: &[&Backend], fields: Value) -> Gateway {
    let mut spec = service(
        &backends
            .iter()
            .map(|backend| backend.address)
            .collect::<Vec<_>>(),
    );
    for (name, value) in fields.as_object().unwrap() {
        spec[name] = value.clone();
    }
    let route = json!({"rules": [{"backendRefs": [{"name": "s"}],
        "retry": {"codes": [503], "attempts": 1, "backoff": "0s"}}]});
    let route = if fields["limits"]["retryBudgetPercent"].is_null() {
        route_to("s")
    } else {
        route
    };
    Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", spec), (Route, "r", route)],
    )
}

/// Starts a backend that delays its response to `/slow` until the returned sender is signalled.
fn slow() -> (Backend, Sender<()>) {
    let (go, released) = channel();
    let released = std::sync::Mutex::new(released);
    let backend = Backend::with(move |_, seen, stream| {
        if seen.bytes.starts_with("GET /slow") {
            released
                .lock()
                .unwrap()
                .recv_timeout(Duration::from_secs(10))
                .unwrap();
        }
        stream.write_all(OK.as_bytes()).is_ok()
    });
    (backend, go)
}

#[test]
fn requests_over_the_limit_wait_or_are_refused() {
    for (pending, expected) in [(0, 503), (1, 200)] {
        let (backend, go) = slow();
        let gateway = gateway(
            &[&backend],
            json!({"limits": {"maxRequests": 1, "maxPending": pending}, "connectTimeout": "5s"}),
        );
        let mut first = gateway.connect();
        first.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n");
        block_until("the backend has the first request", || {
            backend.seen().len() == 1
        });
        let mut second = gateway.connect();
        second.send(GET);
        if expected == 503 {
            let response = second.response();
            assert!(
                status(&response) == 503
                    && response.contains("reached its limit on concurrent requests"),
                "{response}"
            );
            assert!(
                response.to_lowercase().contains("retry-after"),
                "{response}"
            );
            assert!(
                gateway
                    .metrics
                    .render()
                    .contains("raftgate_limit_exceeded_total{limit=\"requests\",service=\"s\"} 1")
            );
        }
        go.send(()).unwrap();
        assert_eq!(status(&first.response()), 200);
        if expected == 200 {
            assert_eq!(status(&second.response()), 200);
        }
        assert_eq!(status(&gateway.request(GET)), 200);
    }
}

#[test]
fn idle_connections_make_room_for_others_and_busy_ones_do_not() {
    let (backend, go) = slow();
    let other = Backend::responding(OK);
    let gateway = gateway(
        &[&backend, &other],
        json!({"limits": {"maxConnections": 1}, "connectTimeout": "500ms"}),
    );
    // The endpoints alternate, so each request must close the other endpoint's idle connection.
    for _ in 0..4 {
        assert_eq!(status(&passing(|| gateway.request(GET))), 200);
    }
    assert_eq!((backend.seen().len(), other.seen().len()), (2, 2));
    let mut busy = gateway.connect();
    while backend.seen().len() == 2 {
        let count = || backend.seen().len() + other.seen().len();
        let before = count();
        busy.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n");
        pass_until("the request", || count() > before);
        if backend.seen().len() == 2 {
            assert_eq!(status(&busy.response()), 200);
        }
    }
    let response = passing(|| gateway.request(GET));
    assert!(
        status(&response) == 503 && response.contains("maxConnections"),
        "{response}"
    );
    go.send(()).unwrap();
    assert_eq!(status(&busy.response()), 200);
    assert_eq!(status(&passing(|| gateway.request(GET))), 200);
}

#[test]
fn a_breaker_opens_for_a_failing_service_and_closes_when_it_recovers() {
    let code = Arc::new(AtomicU16::new(500));
    let current = Arc::clone(&code);
    let backend = Backend::with(move |_, _, stream| {
        let status = current.load(Ordering::SeqCst);
        stream
            .write_all(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes())
            .is_ok()
    });
    let open_for = |time| {
        let breaker = json!({"minRequests": 10, "openFor": time, "probes": 2});
        gateway(&[&backend], json!({"breaker": breaker}))
    };
    let gateway = open_for("1m");
    let statuses: Vec<u16> = (0..20).map(|_| status(&gateway.request(GET))).collect();
    assert_eq!(
        (statuses[..10].to_vec(), statuses[10..].to_vec()),
        (vec![500; 10], vec![503; 10])
    );
    assert!(
        gateway
            .request(GET)
            .contains("the circuit breaker for service s is open")
    );
    assert_eq!(backend.seen().len(), 10);

    let gateway = open_for("300ms");
    block_until("the breaker opens", || status(&gateway.request(GET)) == 503);
    code.store(200, Ordering::SeqCst);
    pass(299);
    assert_eq!(status(&gateway.request(GET)), 503);
    pass(1);
    assert!((0..20).all(|_| status(&gateway.request(GET)) == 200));
}

#[test]
fn retries_stay_within_their_budget() {
    let backend = Backend::responding("HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n");
    let gateway = gateway(&[&backend], json!({"limits": {"retryBudgetPercent": 20}}));
    let mut client = gateway.connect();
    for _ in 0..150 {
        client.send(GET);
        assert_eq!(status(&client.response()), 503);
    }
    assert_eq!(
        backend.seen().len(),
        250,
        "ten retries a second are always allowed, over ten seconds"
    );
}
