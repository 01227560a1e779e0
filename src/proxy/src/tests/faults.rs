//! Tests the error responses that the gateway generates itself.

use std::io::Write;
use std::time::Duration;

use raftgate_model::Kind::{Route, Service};
use serde_json::json;

use super::clock::{pass, passing};
use super::frames::{DATA, Outcome, Wire, frame, get, head};
use super::gateway::{
    Backend, Gateway, OK, block_until, field, refusing, route_to, service, status,
};
use crate::ListenerOptions;
use crate::exchange::admit::min_revision::PARKED_MAX;

#[test]
pub(super) fn every_error_response_names_its_cause() {
    let garbage = Backend::responding("nonsense\r\n\r\n");
    let wide = Backend::responding(&format!(
        "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n{}\r\n",
        "X: y\r\n".repeat(100)
    ));
    let silent = Backend::raw(drop);
    let broken = Backend::with(|_, _, stream| {
        stream.write_all(b"HTTP/1.1 200 OK\r\nConten").unwrap();
        false
    });
    let unasked = Backend::responding(
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
    );
    let slow = Backend::stalling(200);
    let rule = |path: &str, backends: serde_json::Value| {
        let may_hang = matches!(path, "/slow" | "/unresolved");
        let timeout = if may_hang { "200ms" } else { "20s" };
        json!({"matches": [{"path": {"type": "Exact", "value": path}}], "backendRefs": backends,
               "timeouts": {"backendRequest": timeout}})
    };
    let to = |name: &str| json!([{"name": name}]);
    let rules = json!({"rules": [
        rule("/dangling", to("nowhere")), rule("/weightless", json!([{"name": "none", "weight": 0}])),
            rule("/none", to("none")), rule("/empty", json!([])),
        rule("/refused", to("refused")), rule("/garbage", to("garbage")), rule("/wide", to("wide")),
            rule("/silent", to("silent")), rule("/broken", to("broken")),
        rule("/unasked", to("unasked")), rule("/slow", to("slow")), rule("/unresolved", to("unresolved")),
    ]});
    let documents = [
        (Service, "none", json!({"endpoints": []})),
        (Service, "refused", service(&[refusing()])),
        (Service, "garbage", service(&[garbage.address])),
        (Service, "wide", service(&[wide.address])),
        (Service, "silent", service(&[silent.address])),
        (Service, "broken", service(&[broken.address])),
        (Service, "unasked", service(&[unasked.address])),
        (Service, "slow", service(&[slow.address])),
        (
            Service,
            "unresolved",
            json!({"endpoints": [{"address": "does-not-exist.invalid:80"}], "connectTimeout": "5s"}),
        ),
        (Route, "r", rules),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let table = [
        (
            "/else",
            404,
            "destination_not_found",
            "no route matches the request",
        ),
        (
            "/dangling",
            500,
            "proxy_configuration_error",
            "service nowhere does not exist",
        ),
        (
            "/weightless",
            500,
            "proxy_configuration_error",
            "route r: no backend has a weight",
        ),
        (
            "/empty",
            500,
            "proxy_configuration_error",
            "route r: the rule has no backends",
        ),
        (
            "/none",
            503,
            "destination_unavailable",
            "service none has no endpoint",
        ),
        (
            "/refused",
            502,
            "connection_refused",
            "service refused: the connection was refused",
        ),
        (
            "/garbage",
            502,
            "http_protocol_error",
            "service garbage: the response is not HTTP",
        ),
        (
            "/wide",
            502,
            "http_response_header_section_size",
            "service wide: the response headers exceed 80 KiB or 100 fields",
        ),
        (
            "/silent",
            502,
            "connection_terminated",
            "service silent: the connection was closed before a response",
        ),
        (
            "/broken",
            502,
            "http_response_incomplete",
            "service broken: the connection was closed before the response headers were complete",
        ),
        (
            "/unasked",
            502,
            "http_protocol_error",
            "service unasked sent a 101 response without an upgrade request",
        ),
        (
            "/slow",
            504,
            "http_response_timeout",
            "service slow did not respond in time",
        ),
    ];
    for (path, code, error, detail) in table {
        let response = gateway.get(path);
        assert_eq!(status(&response), code, "{path}: {response}");
        let expected = format!("raftgate; error={error}; details=\"{detail}\"");
        assert_eq!(
            field(&response, "proxy-status"),
            Some(expected.as_str()),
            "{path}"
        );
        assert_eq!(
            field(&response, "content-type"),
            Some("application/problem+json"),
            "{path}"
        );
        let problem: serde_json::Value =
            serde_json::from_str(response.split("\r\n\r\n").nth(1).unwrap()).unwrap();
        assert_eq!(
            (problem["status"].as_u64(), problem["detail"].as_str()),
            (Some(code.into()), Some(detail))
        );
    }
    assert_eq!(
        broken.seen().len(),
        1,
        "a request was sent again though an answer had begun"
    );
    let unresolved = status(&passing(|| gateway.get("/unresolved")));
    assert!(
        [502, 504].contains(&unresolved),
        "{unresolved}: a resolver may also not answer in time"
    );
    let text = gateway.metrics.render();
    assert!(
        text.contains("raftgate_proxy_errors_total{error=\"connection_refused\"} 1"),
        "{text}"
    );
    assert!(
        text.contains(
            "raftgate_requests_total{code=\"404\",kind=\"\",method=\"GET\",route=\"\",service=\"\"\
             } 1"
        ),
        "{text}"
    );
    assert!(
        text.contains(
            "raftgate_requests_total{code=\"503\",kind=\"Route\",method=\"GET\",route=\"r\",\
             service=\"none\"} 1"
        ),
        "{text}"
    );
}

#[test]
pub(super) fn a_rule_timeout_aborts_a_slow_response() {
    let backend =
        Backend::responding("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n");
    let rules =
        json!({"rules": [{"backendRefs": [{"name": "s"}], "timeouts": {"request": "300ms"}}]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", rules),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    let response = client.until("\r\na\r\n");
    pass(299);
    assert_eq!(gateway.metrics.requests_active.get(), 1);
    pass(1);
    assert!(client.is_closed());
    assert!(
        response.starts_with("HTTP/1.1 200 OK") && !response.contains("\r\n0\r\n"),
        "{response}"
    );
}

#[test]
pub(super) fn a_stalled_exchange_gets_504() {
    let backend = Backend::stalling(500);
    let stream_idle_timeout = Duration::from_millis(300);
    let gateway = Gateway::with(
        ListenerOptions {
            stream_idle_timeout,
            ..ListenerOptions::default()
        },
        &backend,
    );
    assert_eq!(status(&gateway.get("/")), 504);
}

#[test]
pub(super) fn another_endpoint_takes_over_if_one_refuses() {
    let backend = Backend::responding(OK);
    let documents = [
        (Service, "s", service(&[refusing(), backend.address])),
        (Route, "r", route_to("s")),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for _ in 0..4 {
        assert_eq!(status(&gateway.get("/")), 200);
    }
}

#[test]
fn responses_before_routing_carry_the_live_revision() {
    let options = ListenerOptions {
        min_revision: true,
        debug_headers: true,
        ..ListenerOptions::default()
    };
    let gateway = Gateway::with(options, &Backend::responding(OK));
    let table = [
        ("GET / HTTP/1.1\r\n\r\n", 400),
        ("GET foo HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n", 405),
        ("Brew / HTTP/1.1\r\nHost: a\r\n\r\n", 501),
        ("GET / HTTP/1.1\r\nHost: a\r\nExpect: y\r\n\r\n", 417),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: \
             chunked\r\n\r\n0\r\n\r\n",
            400,
        ),
        (
            "GET / HTTP/1.1\r\nHost: a\r\nRaftgate-Min-Revision: x\r\n\r\n",
            400,
        ),
        (
            "GET / HTTP/1.1\r\nHost: a\r\nRaftgate-Min-Revision: 9\r\nRaftgate-Timeout: \
             50ms\r\n\r\n",
            503,
        ),
    ];
    for (request, code) in table {
        let response = passing(|| gateway.request(request));
        assert_eq!(
            (status(&response), field(&response, "raftgate-revision")),
            (code, Some("1")),
            "{request:?}"
        );
    }
}

#[test]
pub(super) fn a_request_waits_for_its_minimum_revision() {
    let backend = Backend::responding(OK);
    let options = ListenerOptions {
        min_revision: true,
        debug_headers: true,
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::with(options, &backend);
    let ask = |least: &str, timeout: &str| {
        format!(
            "GET / HTTP/1.1\r\nHost: a\r\nRaftgate-Min-Revision: {least}\r\nRaftgate-Timeout: \
             {timeout}\r\n\r\n"
        )
    };
    assert_eq!(status(&gateway.request(&ask("1", "1s"))), 200);
    assert_eq!(status(&passing(|| gateway.request(&ask("2", "50ms")))), 503);
    assert_eq!(status(&gateway.request(&ask("x", "1s"))), 400);
    let mut parked = gateway.connect();
    parked.send(&ask("2", "30s"));
    gateway.put(&[(Route, "other", route_to("s"))]);
    let response = parked.response();
    assert_eq!(
        (status(&response), field(&response, "raftgate-revision")),
        (200, Some("2"))
    );
    assert!(
        backend
            .seen()
            .iter()
            .all(|seen| !seen.bytes.contains("raftgate-"))
    );
}

#[test]
fn the_number_of_requests_waiting_for_a_revision_is_limited() {
    let options = ListenerOptions {
        min_revision: true,
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::start(options, &[(Route, "r", route_to("s"))]);
    let ask = |timeout: &str| {
        format!(
            "GET / HTTP/1.1\r\nHost: a\r\nRaftgate-Min-Revision: 2\r\nRaftgate-Timeout: \
             {timeout}\r\n\r\n"
        )
    };
    // Streams need fewer descriptors than connections.
    let fields = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "a"),
        ("raftgate-min-revision", "2"),
    ];
    let mut wires =
        Vec::from_iter((0..PARKED_MAX.div_ceil(100)).map(|_| Wire::open(gateway.address)));
    for number in 1..PARKED_MAX {
        wires[number / 100].send(&head(2 * number as u32 + 1, true, &fields));
    }
    let mut parked = gateway.connect();
    parked.send(&ask("30s"));
    block_until("all places to be taken", || {
        gateway.metrics.requests_active.get() == PARKED_MAX as i64
    });
    // One more request is refused immediately. If it waited, the client's read would time out.
    let refused = gateway.request(&ask("30s"));
    assert_eq!(status(&refused), 503, "{refused}");
    // A client that disconnects frees its slot.
    drop(parked);
    block_until("a place", || {
        gateway.metrics.requests_active.get() == PARKED_MAX as i64 - 1
    });
    let mut late = gateway.connect();
    late.send(&ask("30s"));
    block_until("the place to be taken", || {
        gateway.metrics.requests_active.get() == PARKED_MAX as i64
    });
    let backend =
        super::http2_backends::backend(|stream| head(stream, true, &[(":status", "200")]));
    gateway.put(&[(Service, "s", super::http2::h2c(&[backend]))]);
    assert_eq!(status(&late.response()), 200);
    for number in 1..PARKED_MAX {
        assert_eq!(super::http2::next_head(&mut wires[number / 100]).0, 200);
    }
}

#[test]
pub(super) fn a_client_that_stalls_is_not_the_services_fault() {
    let backend = Backend::responding(OK);
    let rules =
        json!({"rules": [{"backendRefs": [{"name": "s"}], "timeouts": {"request": "300ms"}}]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", rules),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let response = passing(|| {
        gateway.request("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\npart")
    });
    assert_eq!(status(&response), 504);
    assert!(
        response.contains("\"detail\":\"the request did not complete within timeouts.request\""),
        "{response}"
    );

    // Without a timeout in the rule, the stall is reported as the client's error.
    let stream_idle_timeout = Duration::from_millis(300);
    let gateway = Gateway::with(
        ListenerOptions {
            stream_idle_timeout,
            ..ListenerOptions::default()
        },
        &backend,
    );
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\npart");
    let response = passing(|| client.response());
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (408, Some("close")),
        "{response}"
    );
    assert!(
        response.contains("error=http_request_error") && client.is_closed(),
        "{response}"
    );
    let mut wire = Wire::open(gateway.address);
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "a.example"),
    ];
    wire.send(&[head(1, false, &fields), frame(DATA, 0, 1, b"part")].concat());
    assert_eq!(passing(|| wire.outcome(1)), Outcome::Status(408));
    // The other streams on the connection are unaffected.
    wire.send(&get(3, "/"));
    assert_eq!(wire.outcome(3), Outcome::Status(200));
}
