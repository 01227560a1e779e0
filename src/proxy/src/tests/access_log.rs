//! Tests the entries of the access log.

use raftgate_model::Kind::{Route, Service};
use raftgate_observe::{AccessLog, Metrics};
use serde_json::json;

use super::gateway::{Backend, Gateway, OK, block_until, field, service};
use crate::ListenerOptions;

#[test]
fn the_access_log_describes_a_whole_request() {
    let backend = Backend::responding(OK);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let rules = json!({"rules": [{"name": "all", "backendRefs": [{"name": "s"}]}]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", rules),
    ];
    let gateway = Gateway::logging(ListenerOptions::default(), &documents, Some(log));
    gateway.request(
        "GET /p?secret=1 HTTP/1.1\r\nHost: A.example\r\nX-Request-Id: id1\r\n\
        User-Agent: curl/8 \"x\"\r\nReferer: https://b.example/from?token=1\r\n\
        Traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\r\n\r\n",
    );
    let read = || std::fs::read_to_string(&path).unwrap();
    block_until("the line", || read().ends_with('\n'));
    let mut line: serde_json::Value = serde_json::from_str(&read()).unwrap();
    let fields = line.as_object_mut().unwrap();
    for name in ["time", "duration", "upstreamDuration"] {
        assert!(fields.remove(name).is_some(), "{name}");
    }
    let expected = json!({
        "requestId": "id1", "traceId": "4bf92f3577b34da6a3ce929d0e0e4736", "client": "127.0.0.1",
            "method": "GET", "host": "a.example", "path": "/p",
        "kind": "Route", "route": "r", "rule": "all", "revision": 1, "service": "s",
            "endpoint": backend.address.to_string(), "status": 200,
        "bytes": 2, "attempts": 1, "result": "succeeded", "peer": "127.0.0.1", "node": 0, "protocol": "HTTP/1.1",
        "userAgent": "curl/8 \"x\"", "referer": "https://b.example/from"
    });
    assert_eq!(line, expected);
}

#[test]
pub(super) fn the_access_log_includes_template_captures() {
    let backend = Backend::responding(OK);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let matches = |kind: &str, value: &str| json!([{"path": {"type": kind, "value": value}}]);
    let to_s = json!([{"name": "s"}]);
    let rules = json!({"rules": [
        {"matches": matches("PathTemplate", "/users/{id}/files/{*rest}"), "backendRefs": to_s},
        {"matches": matches("PathTemplate", "/gone/{id}"),
            "filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}]},
        {"matches": matches("PathPrefix", "/plain"), "backendRefs": to_s},
    ]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", rules),
    ];
    let gateway = Gateway::logging(ListenerOptions::default(), &documents, Some(log));
    let read = || std::fs::read_to_string(&path).unwrap();
    let long = "x".repeat(256);
    let cases = [
        (
            "/users/7/files/a/b".to_owned(),
            json!({"id": "7", "rest": "a/b"}),
        ),
        // Captures are logged as they were matched. At that point, characters that could confuse a
        // JSON parser or a terminal have already been escaped.
        (
            "/users/%7e%22%0a\"{}/files/a".to_owned(),
            json!({"id": "~%22%0A%22%7B%7D", "rest": "a"}),
        ),
        (
            format!("/users/{long}/files/{long}x"),
            json!({"id": long, "rest": format!("{long}…")}),
        ),
        ("/gone/3".to_owned(), json!({"id": "3"})),
        ("/plain/3".to_owned(), serde_json::Value::Null),
        ("/nowhere".to_owned(), serde_json::Value::Null),
    ];
    for (index, (target, expected)) in cases.iter().enumerate() {
        gateway.get(target);
        block_until("the line", || {
            read().ends_with('\n') && read().lines().count() == index + 1
        });
        let line: serde_json::Value = serde_json::from_str(read().lines().last().unwrap()).unwrap();
        assert_eq!(
            line.get("captures").unwrap_or(&serde_json::Value::Null),
            expected,
            "{line}"
        );
    }
}

#[test]
pub(super) fn the_gateways_own_responses_carry_the_logged_request_id() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let gateway = Gateway::logging(ListenerOptions::default(), &[], Some(log));
    let requests = [
        "GET /p HTTP/1.1\r\nHost: a\r\nX-Request-Id: id1\r\nTraceparent: 00-ab-cd-01\r\n\r\n",
        "GET /p HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET /p HTTP/1.1\r\nHost: a\r\nX-Request-Id: \u{e9}\r\n\r\n",
        "GET /p HTTP/1.1\r\n\r\n",
        "BREW /p HTTP/1.1\r\nHost: a\r\n\r\n",
    ];
    for (index, request) in requests.iter().enumerate() {
        let response = gateway.request(request);
        let id = field(&response, "x-request-id").unwrap_or_default();
        assert!(
            if index == 0 {
                id == "id1"
            } else {
                id.len() == 32
            },
            "{request:?}: {response}"
        );
        let read = || std::fs::read_to_string(&path).unwrap();
        block_until("the line", || {
            read().ends_with('\n') && read().lines().count() == index + 1
        });
        let line: serde_json::Value = serde_json::from_str(read().lines().last().unwrap()).unwrap();
        assert_eq!(line["requestId"], id, "{request:?}");
        assert_eq!(
            line.get("traceId"),
            Some(&serde_json::Value::Null),
            "{request:?}"
        );
    }
}
