//! Tests request retries.

use std::io::{Read, Write};
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Duration;

use raftgate_base::time;
use raftgate_model::Kind::{Route, Service};
use raftgate_observe::{AccessLog, Metrics};
use serde_json::{Value, json};

use super::clock::{pass, passing, run_clock};
use super::gateway::{
    Backend, Gateway, OK, Seen, block_until, read_until, refusing, round_robin, service, status,
};
use crate::ListenerOptions;

pub(super) const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const BUSY: &str = "HTTP/1.1 503 Busy\r\nContent-Length: 4\r\n\r\nbusy";

/// Starts a gateway whose only rule has these `timeouts` and `retry` settings.
fn gateway(backend: &Backend, timeouts: Value, retry: Value) -> Gateway {
    let rules =
        json!({"rules": [{"backendRefs": [{"name": "s"}], "timeouts": timeouts, "retry": retry}]});
    Gateway::start(
        ListenerOptions::default(),
        &[
            (Service, "s", service(&[backend.address])),
            (Route, "r", rules),
        ],
    )
}

/// Starts a backend that sends these responses in order and then repeats the last one. An empty
/// response closes the connection.
fn in_turn(responses: &'static [&'static str]) -> Backend {
    let count = Mutex::new(0);
    Backend::with(move |_, _, stream| {
        let mut count = count.lock().unwrap();
        let response = responses[(*count).min(responses.len() - 1)];
        *count += 1;
        !response.is_empty() && stream.write_all(response.as_bytes()).is_ok()
    })
}

pub(super) fn body_of(seen: &Seen) -> &str {
    seen.bytes.split_once("\r\n\r\n").unwrap().1
}

#[test]
pub(super) fn a_code_is_retried_whatever_the_method_and_others_are_not() {
    let _running = run_clock();
    let post = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";
    let chunked = "PATCH / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: \
                   X-Sum\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\nX-Sum: 7\r\n\r\n";
    for (request, expected) in [(GET, ""), (post, "hello"), (chunked, "abcdex-sum: 7")] {
        let backend = in_turn(&[BUSY, BUSY, OK]);
        let gateway = gateway(
            &backend,
            json!({}),
            json!({"codes": [503], "attempts": 2, "backoff": "1ms"}),
        );
        assert_eq!(status(&gateway.request(request)), 200, "{request}");
        let seen: Vec<Seen> = backend
            .seen()
            .into_iter()
            .filter(|seen| seen.is_whole)
            .collect();
        assert_eq!(seen.len(), 3, "{request}");
        for again in &seen {
            let whole: String = body_of(again)
                .split("\r\n")
                .filter(|line| !["3", "2", "5", "0"].contains(line))
                .collect();
            assert_eq!(whole.to_lowercase(), expected, "{again:?}");
        }
    }
    let backend = in_turn(&["HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n", OK]);
    let gateway = gateway(&backend, json!({}), json!({"codes": [503]}));
    assert_eq!(
        (status(&gateway.request(GET)), backend.seen().len()),
        (500, 1)
    );
}

#[test]
pub(super) fn the_last_response_is_returned_once_attempts_are_used_up() {
    let backend = in_turn(&[BUSY]);
    let gateway = gateway(
        &backend,
        json!({}),
        json!({"codes": [503], "attempts": 3, "backoff": "0s"}),
    );
    let response = gateway.request(GET);
    assert!(
        status(&response) == 503 && response.ends_with("busy"),
        "{response}"
    );
    assert_eq!(backend.seen().len(), 4, "one try and three re-tries");
}

#[test]
pub(super) fn zero_attempts_switch_off_every_retry() {
    for backend in [in_turn(&[BUSY, OK]), in_turn(&["", OK])] {
        let gateway = gateway(&backend, json!({}), json!({"codes": [503], "attempts": 0}));
        assert_eq!(
            (status(&gateway.request(GET)), backend.seen().len()),
            (503, 1)
        );
    }
}

#[test]
pub(super) fn a_connection_that_breaks_is_retried_for_idempotent_methods_alone() {
    let _running = run_clock();
    let cases = [
        (GET, 200, 2),
        (
            "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc",
            200,
            2,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc",
            502,
            1,
        ),
    ];
    for (request, expected, tries) in cases {
        let backend = in_turn(&["", OK]);
        let gateway = gateway(
            &backend,
            json!({}),
            json!({"codes": [503], "attempts": 1, "backoff": "1ms"}),
        );
        // If a rule has retries and every connection was closed, the status is 503.
        let expected = if expected == 502 { 503 } else { expected };
        assert_eq!(
            (status(&gateway.request(request)), backend.seen().len()),
            (expected, tries),
            "{request}"
        );
    }
    // Without a `retry` setting, an idempotent request is still retried once.
    for (request, expected, tries) in cases {
        let backend = in_turn(&["", OK]);
        assert_eq!(
            (
                status(&Gateway::to(&backend).request(request)),
                backend.seen().len()
            ),
            (expected, tries),
            "{request}"
        );
    }
    let backend = in_turn(&["", "", OK]);
    assert_eq!(
        (
            status(&Gateway::to(&backend).request(GET)),
            backend.seen().len()
        ),
        (502, 2)
    );
}

#[test]
pub(super) fn an_unreachable_service_gets_503_if_the_rule_has_retries() {
    let _running = run_clock();
    let closing = in_turn(&[""]);
    let retry = json!({"codes": [503], "attempts": 1, "backoff": "1ms"});
    for (address, retry, expected) in [
        (refusing(), json!({"attempts": 1}), 503),
        (refusing(), Value::Null, 502),
        (closing.address, retry.clone(), 503),
        (closing.address, Value::Null, 502),
        (in_turn(&[BUSY, ""]).address, retry, 502),
    ] {
        let mut rules = json!({"rules": [{"backendRefs": [{"name": "s"}]}]});
        if !retry.is_null() {
            rules["rules"][0]["retry"] = retry.clone();
        }
        let gateway = Gateway::start(
            ListenerOptions::default(),
            &[(Service, "s", service(&[address])), (Route, "r", rules)],
        );
        assert_eq!(status(&gateway.request(GET)), expected, "{retry}");
    }
}

#[test]
pub(super) fn a_request_that_cannot_be_replayed_does_not_use_an_idle_connection() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let body = "x".repeat(70_000);
    let long = "x".repeat(1_100_000);
    let known = |method: &str, body: &str| {
        format!(
            "{method} / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let chunked = "PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \
                   chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
        .to_owned();
    // Only idempotent requests are ever resent.
    for (request, connections) in [
        (GET.to_owned(), 1),
        (known("PUT", "abc"), 1),
        (known("PUT", &body), 1),
        (known("POST", &long), 1),
        (known("PUT", &long), 2),
        (chunked, 3),
        (GET.to_owned(), 3),
    ] {
        assert_eq!(
            (status(&gateway.request(&request)), backend.connections()),
            (200, connections)
        );
    }
}

#[test]
pub(super) fn a_connection_that_ends_after_an_interim_response_is_retried_too() {
    let backend = Backend::with(|connection, _, stream| {
        let response = if connection == 0 {
            "HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n"
        } else {
            OK
        };
        stream.write_all(response.as_bytes()).is_ok() && connection > 0
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("PUT /a HTTP/1.1\r\nHost: a\r\nX: y\r\nContent-Length: 3\r\n\r\nabc");
    let (interim, response) = client.responses();
    assert_eq!(
        (&*interim, status(&response)),
        ("HTTP/1.1 103 Early Hints\r\nlink: a\r\n\r\n", 200)
    );
    let seen = backend.seen();
    assert_eq!((seen.len(), &seen[0].bytes), (2, &seen[1].bytes));
}

#[test]
pub(super) fn a_try_that_takes_too_long_is_retried_for_idempotent_methods_alone() {
    for (request, expected) in [
        (GET, 200),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n",
            504,
        ),
    ] {
        let count = Mutex::new(0);
        let backend = Backend::with(move |_, _, stream| {
            let is_first = std::mem::replace(&mut *count.lock().unwrap(), 1) == 0;
            if is_first {
                pass(210);
            }
            !is_first && stream.write_all(OK.as_bytes()).is_ok()
        });
        let gateway = gateway(
            &backend,
            json!({"backendRequest": "200ms"}),
            json!({"backoff": "1ms"}),
        );
        assert_eq!(status(&gateway.request(request)), expected, "{request}");
    }
}

#[test]
pub(super) fn retry_delays_respect_the_backoff_and_the_requests_deadline() {
    let backend = in_turn(&[BUSY, BUSY, OK]);
    let retry = json!({"codes": [503], "attempts": 2, "backoff": "100ms"});
    let started = time::now();
    assert_eq!(
        status(&passing(|| gateway(&backend, json!({}), retry).request(GET))),
        200
    );
    assert!(
        time::since(started) >= Duration::from_millis(200),
        "{:?}",
        time::since(started)
    );
    // If the backoff would outlast the deadline, the request times out immediately (Gateway API,
    // `timeouts.request`).
    let backend = in_turn(&[BUSY]);
    let gateway = gateway(
        &backend,
        json!({"request": "20s"}),
        json!({"codes": [503], "attempts": 9, "backoff": "60s"}),
    );
    assert_eq!(
        (status(&gateway.request(GET)), backend.seen().len()),
        (504, 1)
    );
}

#[test]
pub(super) fn tries_end_with_the_requests_deadline() {
    let backend = Backend::stalling(200);
    let timeouts = json!({"request": "500ms", "backendRequest": "200ms"});
    let gateway = gateway(
        &backend,
        timeouts,
        json!({"attempts": 100, "backoff": "0s"}),
    );
    assert_eq!(status(&gateway.request(GET)), 504);
    block_until("the last try", || backend.seen().len() >= 3);
    assert_eq!(backend.seen().len(), 3);
}

#[test]
pub(super) fn a_body_is_replayed_up_to_1_mib() {
    let run = |length: usize, head: &str, chunk: bool| {
        let backend = in_turn(&[BUSY, OK]);
        let gateway = gateway(
            &backend,
            json!({}),
            json!({"codes": [503], "backoff": "0s"}),
        );
        let body = "x".repeat(length);
        let body = if chunk {
            format!("{length:x}\r\n{body}\r\n0\r\n\r\n")
        } else {
            body
        };
        let code = status(&gateway.request(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\n{head}\r\n\r\n{body}"
        )));
        let lengths: Vec<usize> = backend
            .seen()
            .iter()
            .map(|seen| body_of(seen).matches('x').count())
            .collect();
        (code, lengths)
    };
    let limit = 1024 * 1024;
    assert_eq!(
        run(limit, &format!("Content-Length: {limit}"), false),
        (200, vec![limit, limit])
    );
    assert_eq!(
        run(limit, "Transfer-Encoding: chunked", true),
        (200, vec![limit, limit])
    );
    let more = limit + 1;
    assert_eq!(
        run(more, &format!("Content-Length: {more}"), false),
        (503, vec![more])
    );
    assert_eq!(
        run(more, "Transfer-Encoding: chunked", true),
        (503, vec![more])
    );
}

#[test]
pub(super) fn an_unstarted_body_can_be_retried_whatever_its_length() {
    let backend = Backend::raw({
        let count = Mutex::new(0);
        move |mut stream| {
            let mut buffer = Vec::new();
            read_until(&mut stream, &mut buffer, "\r\n\r\n");
            let is_first = std::mem::replace(&mut *count.lock().unwrap(), 1) == 0;
            if !is_first {
                read_until(&mut stream, &mut buffer, "end");
            }
            stream
                .write_all(if is_first { BUSY } else { OK }.as_bytes())
                .unwrap();
        }
    });
    let gateway = gateway(
        &backend,
        json!({}),
        json!({"codes": [503], "backoff": "0s"}),
    );
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 70003\r\n\r\n");
    block_until("the second try", || backend.connections() == 2);
    client.send(&format!("{}end", "x".repeat(70_000)));
    assert_eq!(status(&client.response()), 200);
}

#[test]
pub(super) fn a_partly_sent_body_continues_on_the_next_try() {
    let (retried, has_retried) = channel();
    let count = Mutex::new((0, retried));
    // The first connection gets a response before the body is complete, and then closes.
    let backend = Backend::raw(move |mut stream| {
        let mut count = count.lock().unwrap();
        count.0 += 1;
        let mut buffer = Vec::new();
        read_until(&mut stream, &mut buffer, "first");
        if count.0 == 1 {
            return stream.write_all(BUSY.as_bytes()).unwrap();
        }
        count.1.send(()).unwrap();
        let rest = read_until(&mut stream, &mut buffer, "0\r\n\r\n");
        assert_eq!(rest, "\r\n6\r\nsecond\r\n0\r\n\r\n");
        stream.write_all(OK.as_bytes()).unwrap();
    });
    let gateway = gateway(
        &backend,
        json!({}),
        json!({"codes": [503], "backoff": "0s"}),
    );
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n");
    has_retried.recv_timeout(Duration::from_secs(10)).unwrap();
    client.send("6\r\nsecond\r\n0\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
}

#[test]
pub(super) fn the_access_log_counts_the_tries() {
    let _running = run_clock();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let backend = in_turn(&[BUSY, "", OK]);
    let rules = json!({"rules": [{"backendRefs": [{"name": "s"}],
        "retry": {"codes": [503], "attempts": 5, "backoff": "1ms"}}]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", rules),
    ];
    let gateway = Gateway::logging(ListenerOptions::default(), &documents, Some(log));
    assert_eq!(status(&gateway.request(GET)), 200);
    let read = || std::fs::read_to_string(&path).unwrap();
    block_until("the line", || read().ends_with('\n'));
    let line: Value = serde_json::from_str(&read()).unwrap();
    assert_eq!(
        (&line["attempts"], &line["status"]),
        (&json!(3), &json!(200))
    );
}

#[test]
pub(super) fn each_try_has_its_own_timeout_for_100_continue() {
    // The first try uses most of the gateway's one-second wait and then fails. The second try gets
    // a full second again.
    let tries = Mutex::new(0);
    let (reporter, arrived_early) = channel();
    let backend = Backend::raw(move |mut stream| {
        let head = read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        if head.is_empty() {
            return;
        }
        let number = {
            let mut tries = tries.lock().unwrap();
            *tries += 1;
            *tries
        };
        if number == 1 {
            pass(800);
            stream.write_all(BUSY.as_bytes()).unwrap();
            return;
        }
        pass(900);
        stream.set_nonblocking(true).unwrap();
        reporter.send(stream.read(&mut [0; 1]).is_ok()).unwrap();
        stream.write_all(OK.as_bytes()).unwrap();
    });
    let gateway = gateway(
        &backend,
        json!({}),
        json!({"codes": [503], "attempts": 1, "backoff": "0s"}),
    );
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n");
    assert_eq!(status(&client.response()), 200, "the client was asked");
    assert!(!arrived_early.recv_timeout(Duration::from_secs(10)).unwrap());
}

#[test]
pub(super) fn a_retry_does_not_use_a_round_robin_turn() {
    let busy = Backend::responding(BUSY);
    let good = Backend::responding(OK);
    let rules = json!({"rules": [{"backendRefs": [{"name": "s"}], "retry": {"codes": [503], "backoff": "0s"}}]});
    let documents = [
        (
            Service,
            "s",
            round_robin(service(&[busy.address, good.address])),
        ),
        (Route, "r", rules),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for _ in 0..20 {
        assert_eq!(status(&gateway.get("/")), 200);
    }
    assert_eq!(
        (busy.seen().len(), good.seen().len()),
        (10, 20),
        "every second request begins with the busy one"
    );
}
