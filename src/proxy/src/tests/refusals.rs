//! Tests how a connection ends after a refused request. Responses must stay in order, the refusal
//! must reach the client, and the connection must close within a bounded time.

use std::io::{Read, Write};
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Duration;

use raftgate_model::Kind::{Route, Service};
use raftgate_observe::{AccessLog, Metrics};
use serde_json::json;

use super::clock::pass_until;
use super::gateway::{
    Backend, Gateway, OK, block_until, field, read_until, route_to, service, status,
};
use crate::ListenerOptions;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const BAD: &str = "GET / HTTP/1.1\r\nHost: a\r\nX : y\r\n\r\n";

#[test]
pub(super) fn a_refusal_waits_for_the_responses_before_it() {
    let (go, wait) = channel::<()>();
    let wait = Mutex::new(wait);
    let backend = Backend::with(move |_, seen, stream| {
        if seen.bytes.starts_with("GET /slow") {
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nsl")
                .unwrap();
            wait.lock().unwrap().recv().unwrap();
            return stream.write_all(b"ow").is_ok();
        }
        stream.write_all(OK.as_bytes()).is_ok()
    });
    let gateway = Gateway::to(&backend);
    // The malformed request arrives in the same write, in the next write, or split across both.
    let slow = "GET /slow HTTP/1.1\r\nHost: a\r\n\r\n";
    for pieces in [
        &[&(slow.to_owned() + BAD)[..]][..],
        &[slow, BAD],
        &[slow, &BAD[..20], &BAD[20..]],
    ] {
        let mut client = gateway.connect();
        for piece in pieces {
            client.send(piece);
            block_until("the slow request", || {
                gateway.metrics.requests_active.get() == 1
            });
        }
        client.until("\r\n\r\nsl");
        client
            .stream
            .set_read_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        assert_eq!(client.until("\r\n\r\n"), "", "an answer before its turn");
        client
            .stream
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        go.send(()).unwrap();
        assert_eq!(client.until("ow"), "ow");
        let refusal = client.response();
        assert_eq!(
            (status(&refusal), field(&refusal, "connection")),
            (400, Some("close")),
            "{pieces:?}: {refusal}"
        );
        assert!(
            refusal.contains("a header name must be a token followed by a colon"),
            "{refusal}"
        );
        assert!(client.is_closed());
        drop(client);
        block_until("the end", || {
            gateway.metrics.downstream_connections.get() == 0
        });
    }
    assert_eq!(backend.seen().len(), 3);
}

#[test]
pub(super) fn a_refusal_arrives_although_the_client_is_still_sending() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::with(
        ListenerOptions {
            body_bytes_max: Some(4),
            ..ListenerOptions::default()
        },
        &backend,
    );
    let too_large = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\n";
    for (begin, expected) in [(too_large, 413), (BAD, 400)] {
        let mut client = gateway.connect();
        client.send(begin);
        // The client has not read the response when it sends the rest of the request, so a TCP
        // reset would discard the response.
        block_until("the answer", || {
            client.stream.peek(&mut [0; 64]).unwrap() == 64
        });
        for _ in 0..50 {
            client.stream.write_all(&[b'x'; 4000]).unwrap();
        }
        let response = client.response();
        assert_eq!(status(&response), expected, "{response}");
        assert_eq!(
            field(&response, "content-type"),
            Some("application/problem+json"),
            "{response}"
        );
        assert!(client.is_closed());
    }
    assert_eq!(backend.seen(), []);
}

#[test]
pub(super) fn lingering_after_a_refusal_is_bounded() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    // One client goes silent without closing, and the other never stops sending.
    let mut silent = gateway.connect();
    silent.send(BAD);
    assert_eq!(status(&silent.response()), 400);
    let mut endless = gateway.connect();
    endless.send(BAD);
    let sent = (0..100_000)
        .take_while(|_| endless.stream.write_all(&[b'x'; 4096]).is_ok())
        .count();
    assert!(sent < 100_000, "everything was read");
    pass_until("both to be closed", || {
        gateway.metrics.downstream_connections.get() == 0
    });
}

#[test]
pub(super) fn a_framing_error_within_a_body_aborts_it() {
    let (end, ended) = channel();
    let end = Mutex::new(end);
    let backend = Backend::raw(move |mut stream| {
        let mut bytes = Vec::new();
        let _ = stream.read_to_end(&mut bytes);
        end.lock()
            .unwrap()
            .send(String::from_utf8(bytes).unwrap())
            .unwrap();
    });
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n");
    block_until("the connection upstream", || {
        gateway
            .metrics
            .upstream_connects
            .with_label_values(&["s", "opened"])
            .get()
            == 1
    });
    client.send("3\nabc\r\n0\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n");
    let response = client.response();
    assert_eq!(
        (status(&response), field(&response, "connection")),
        (400, Some("close")),
        "{response}"
    );
    assert!(client.is_closed());
    let got = ended.recv_timeout(Duration::from_secs(10)).unwrap();
    assert!(
        !got.contains("0\r\n\r\n") && !got.contains("smuggled"),
        "{got}"
    );
    assert_eq!(
        (
            backend.connections(),
            gateway
                .metrics
                .requests_refused
                .with_label_values(&["line_end"])
                .get()
        ),
        (1, 1)
    );
}

#[test]
pub(super) fn a_refusal_is_counted_and_logged() {
    let backend = Backend::responding(OK);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", route_to("s")),
    ];
    let options = ListenerOptions {
        debug_headers: true,
        ..ListenerOptions::default()
    };
    let gateway = Gateway::logging(options, &documents, Some(log));
    let response = gateway.request(
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: \
         chunked\r\n\r\n0\r\n\r\n",
    );
    assert_eq!(
        field(&response, "raftgate-revision"),
        Some("1"),
        "{response}"
    );
    let problem: serde_json::Value =
        serde_json::from_str(response.split("\r\n\r\n").nth(1).unwrap()).unwrap();
    let detail = "both Content-Length and Transfer-Encoding are present";
    assert_eq!(
        problem,
        json!({"type": "about:blank", "title": "Bad Request", "status": 400, "detail": detail})
    );
    let read = || std::fs::read_to_string(&path).unwrap();
    block_until("the line", || read().ends_with('\n'));
    let mut line: serde_json::Value = serde_json::from_str(&read()).unwrap();
    assert!(line.as_object_mut().unwrap().remove("time").is_some());
    let expected = json!({
        "requestId": field(&response, "x-request-id").unwrap(), "traceId": null, "client": "127.0.0.1",
            "method": "POST", "host": "a", "path": "/", "result": "refused", "side": "client",
        "kind": "", "route": "", "revision": 1, "service": "", "endpoint": "", "status": 400,
            "bytes": problem.to_string().len() + 1, "duration": 0.0,
        "attempts": 0, "error": "http_request_error", "errorDetail": detail, "peer": "127.0.0.1",
            "node": 0, "protocol": ""
    });
    assert_eq!(line, expected);
    let metrics = &gateway.metrics;
    assert_eq!(
        metrics
            .requests
            .with_label_values(&["", "", "", "other", "400"])
            .get(),
        1
    );
    assert_eq!(
        metrics
            .proxy_errors
            .with_label_values(&["http_request_error"])
            .get(),
        1
    );
    assert_eq!(
        metrics
            .requests_refused
            .with_label_values(&["length_and_coding"])
            .get(),
        1
    );
}

#[test]
pub(super) fn input_after_the_last_request_is_ignored() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut client = gateway.connect();
    client.send(&GET.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n"));
    client.send(BAD);
    assert_eq!(status(&client.response()), 200);
    let mut rest = Vec::new();
    assert_eq!(read_until(&mut client.stream, &mut rest, "never"), "");
    assert_eq!(
        gateway
            .metrics
            .requests_refused
            .with_label_values(&["field"])
            .get(),
        0
    );
}
