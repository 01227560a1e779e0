//! Tests that failures caused by the backend count against a service, while failures caused by the
//! client do not.

use std::io::{Read, Write};
use std::net::SocketAddr;

use raftgate_model::Kind::{Route, Service};
use serde_json::{Value, json};

use super::clock::{pass, passing, run_clock};
use super::frames::{DATA, RST_STREAM, frame, head};
use super::gateway::{
    Backend, Gateway, OK, block_until, field, read_until, round_robin, service, status,
};
use super::http2::h2c;
use super::http2_backends::{backend, trailers};
use crate::ListenerOptions;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const STALLED: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nx";
const GRPC: [(&str, &str); 2] = [(":status", "200"), ("content-type", "application/grpc")];

fn call(headers: &str) -> String {
    format!(
        "POST /a.B/C HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nTE: \
         trailers\r\n{headers}Content-Length: 0\r\n\r\n"
    )
}

fn gateway(spec: Value, mut rule: Value) -> Gateway {
    rule["backendRefs"] = json!([{"name": "s"}]);
    Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", spec), (Route, "r", json!({"rules": [rule]}))],
    )
}

fn with_breaker(mut spec: Value) -> Value {
    spec["breaker"] = json!({"minRequests": 1, "errorPercent": 1, "openFor": "1m"});
    spec
}

/// Runs `provoke` against a service whose breaker opens on the first failure, and against one that
/// ejects an endpoint on the first error. Returns whether the breaker and the passive health check
/// each counted the failure.
fn counts(mut spec: Value, timeout: &str, provoke: impl Fn(&Gateway)) -> [bool; 2] {
    let rule = json!({"timeouts": {"request": timeout}});
    let guarded = gateway(with_breaker(spec.clone()), rule.clone());
    provoke(&guarded);
    let is_open = guarded.request(GET).contains("breaker");

    // The second endpoint gets a tiny share of the requests unless the first one is ejected.
    let is_http2 = spec["protocol"] == "h2c";
    let spare = match is_http2 {
        true => backend(|stream| head(stream, true, &[(":status", "204")])),
        false => Backend::responding("HTTP/1.1 204 No Content\r\n\r\n").address,
    };
    spec["endpoints"] = json!([{"address": spec["endpoints"][0]["address"], "weight": 1_000_000}, {"address": spare}]);
    spec["healthCheck"] = json!({"passive": {"consecutiveErrors": 1}});
    let watched = gateway(spec, rule);
    provoke(&watched);
    [is_open, status(&watched.request(GET)) == 204]
}

/// Starts a backend that serves GET requests normally. For other requests it reads the headers,
/// waits for `delay` and sends `reaction`, or sends nothing if `reaction` is `None`.
fn reacting(delay: u64, reaction: Option<&'static str>) -> Value {
    let backend = Backend::raw(move |mut stream| {
        while read_until(&mut stream, &mut Vec::new(), "\r\n\r\n").starts_with("GET") {
            stream.write_all(OK.as_bytes()).unwrap();
        }
        pass(delay);
        match reaction {
            Some(reaction) => drop(stream.write_all(reaction.as_bytes())),
            None => drop(stream.read_to_end(&mut Vec::new())),
        }
    });
    service(&[backend.address])
}

fn expect(request: &str, expected: u16) -> impl Fn(&Gateway) {
    move |gateway| assert_eq!(status(&gateway.request(request)), expected, "{request}")
}

#[test]
pub(super) fn a_timeout_counts_only_if_the_service_had_the_request_and_the_time() {
    let complete = format!("{STALLED}x");
    assert_eq!(
        counts(reacting(400, None), "400ms", expect(&complete, 504)),
        [true; 2]
    );
    assert_eq!(
        counts(reacting(400, None), "400ms", expect(STALLED, 504)),
        [false; 2]
    );
    let held = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
    assert_eq!(
        counts(reacting(400, None), "400ms", expect(held, 504)),
        [false; 2]
    );
    let finish_late = |gateway: &Gateway| {
        let mut client = gateway.connect();
        client.send(STALLED);
        block_until("the request", || gateway.metrics.requests_active.get() == 1);
        pass(700);
        client.send("x");
        assert_eq!(status(&passing(|| client.response())), 504);
    };
    assert_eq!(counts(reacting(0, None), "800ms", finish_late), [false; 2]);

    let _running = run_clock();
    for (timeout, expected) in [("0n", false), ("30m", false), ("1H", true)] {
        let request = call(&format!("grpc-timeout: {timeout}\r\n"));
        let provoke = |gateway: &Gateway| {
            assert_eq!(field(&gateway.request(&request), "grpc-status"), Some("4"))
        };
        assert_eq!(
            counts(h2c(&[backend(|_| Vec::new())]), "400ms", provoke),
            [expected; 2],
            "{timeout}"
        );
    }
}

#[test]
pub(super) fn a_backends_reaction_to_a_bad_request_does_not_count() {
    const TIMED_OUT: &str = "HTTP/1.1 504 X\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    const UNKNOWN: &str = "HTTP/1.1 501 X\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    let complete = format!("{STALLED}x");
    for (reaction, request, code, expected) in [
        ("", STALLED, 502, false),
        ("", &complete, 502, true),
        (TIMED_OUT, STALLED, 504, false),
        (TIMED_OUT, &complete, 504, true),
        (UNKNOWN, &complete, 501, false),
    ] {
        assert_eq!(
            counts(reacting(200, Some(reaction)), "9s", expect(request, code)),
            [expected; 2],
            "{reaction} {request}"
        );
    }
    for (reason, expected) in [(1, false), (2, true)] {
        let resetting = backend(move |stream| match stream {
            1 => frame(RST_STREAM, 0, stream, &[0, 0, 0, reason]),
            _ => head(stream, true, &[(":status", "200")]),
        });
        assert_eq!(
            counts(h2c(&[resetting]), "9s", expect(&complete, 502)),
            [expected; 2],
            "reset with {reason}"
        );
    }
}

#[test]
fn broken_uploads_and_disconnects_do_not_count() {
    let broken = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\nzz\r\n";
    assert_eq!(
        counts(reacting(0, None), "9s", expect(broken, 400)),
        [false; 2]
    );
    let disconnect = |gateway: &Gateway| {
        let mut client = gateway.connect();
        client.send(STALLED);
        block_until("the request", || gateway.metrics.requests_active.get() == 1);
        drop(client);
        block_until("its end", || gateway.metrics.requests_active.get() == 0);
    };
    assert_eq!(counts(reacting(0, None), "9s", disconnect), [false; 2]);
}

#[test]
pub(super) fn connections_that_slow_clients_hold_do_not_open_the_breaker() {
    let backend = Backend::responding(OK);
    let mut spec = with_breaker(service(&[backend.address]));
    spec["limits"] = json!({"maxConnections": 1});
    spec["connectTimeout"] = json!("200ms");
    let gateway = gateway(spec, json!({}));
    let mut slow = gateway.connect();
    slow.send(STALLED);
    block_until("the connection", || backend.connections() == 1);
    assert!(passing(|| gateway.request(GET)).contains("maxConnections"));
    slow.send("x");
    assert_eq!(
        [slow.response(), gateway.request(GET)].map(|response| status(&response)),
        [200; 2]
    );
}

#[test]
pub(super) fn retries_that_a_client_provokes_leave_the_budget_alone() {
    let backend = Backend::with(|_, seen, stream| {
        let code = if seen.bytes.starts_with("GET") {
            503
        } else {
            501
        };
        stream
            .write_all(format!("HTTP/1.1 {code} X\r\nContent-Length: 0\r\n\r\n").as_bytes())
            .is_ok()
    });
    let mut spec = service(&[backend.address]);
    spec["limits"] = json!({"retryBudgetPercent": 1});
    let gateway = gateway(
        spec,
        json!({"retry": {"codes": [501, 503], "attempts": 1, "backoff": "0s"}}),
    );
    (0..110).for_each(|_| expect("FOO / HTTP/1.1\r\nHost: a\r\n\r\n", 501)(&gateway));
    gateway.request(GET);
    assert_eq!(
        backend
            .seen()
            .iter()
            .filter(|seen| seen.bytes.starts_with("GET"))
            .count(),
        2
    );
}

fn grpc_backend(code: &'static str, in_trailers: bool) -> SocketAddr {
    backend(move |stream| match in_trailers {
        true => [
            head(stream, false, &GRPC),
            frame(DATA, 0, stream, &[0; 5]),
            trailers(stream, &[("grpc-status", code)]),
        ]
        .concat(),
        false => head(stream, true, &[GRPC[0], GRPC[1], ("grpc-status", code)]),
    })
}

#[test]
pub(super) fn unavailable_counts_in_headers_and_trailers_and_other_codes_do_not() {
    for (code, in_trailers) in [
        ("14", false),
        ("14", true),
        ("13", false),
        ("4", true),
        ("8", true),
    ] {
        let failing = grpc_backend(code, in_trailers);
        let failures = |gateway: Gateway| {
            let responses = (0..40).map(|_| gateway.request(&call("")));
            responses
                .filter(|response| {
                    response.contains(&format!("grpc-status: {code}"))
                        && !response.contains("breaker")
                })
                .count()
        };
        let both = round_robin(h2c(&[failing, grpc_backend("0", true)]));
        let by_default = failures(gateway(both, json!({})));
        let mut spec = h2c(&[failing]);
        spec["breaker"] = json!({"openFor": "1m"});
        let expected = if code == "14" { (5, 20) } else { (20, 40) };
        assert_eq!(
            (by_default, failures(gateway(spec, json!({})))),
            expected,
            "{code} {in_trailers}"
        );
    }
}
