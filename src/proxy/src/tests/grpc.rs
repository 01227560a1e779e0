//! Tests the errors that gRPC clients receive.

use raftgate_model::Kind::{GrpcRoute, Route, Service};
use raftgate_observe::{AccessLog, Metrics};
use serde_json::{Value, json};

use super::gateway::{
    Backend, Gateway, OK, block_until, field, refusing, route_to, service, status,
};
use crate::ListenerOptions;

fn call(gateway: &Gateway, host: &str, path: &str, content_type: &str) -> String {
    let fields = format!("Host: {host}\r\nContent-Type: {content_type}\r\nContent-Length: 0\r\n");
    gateway.request(&format!("POST {path} HTTP/1.1\r\n{fields}\r\n"))
}

/// Returns the gRPC status and message of a 200 response without a body.
fn outcome(response: &str) -> (&str, &str) {
    assert_eq!(
        (status(response), field(response, "content-type")),
        (200, Some("application/grpc")),
        "{response}"
    );
    assert!(response.ends_with("\r\n\r\n"), "a body in {response}");
    assert!(
        field(response, "proxy-status").is_some() && field(response, "x-request-id").is_some(),
        "{response}"
    );
    (
        field(response, "grpc-status").unwrap(),
        field(response, "grpc-message").unwrap(),
    )
}

fn grpc_route(host: &str, service: &str, backends: &Value) -> Value {
    json!({"hostnames": [host], "rules": [{"matches": [{"method": {"service": service}}], "backendRefs": backends}]})
}

#[test]
fn errors_of_a_grpc_route_use_grpc_codes() {
    let backend = Backend::responding(OK);
    let to = |name: &str| json!([{"name": name}]);
    let documents = [
        (Service, "http", service(&[backend.address])),
        (
            GrpcRoute,
            "to-http",
            grpc_route("a.example", "a.Http", &to("http")),
        ),
        (
            GrpcRoute,
            "dangling",
            grpc_route("a.example", "a.Missing", &to("missing")),
        ),
        (
            GrpcRoute,
            "bare",
            grpc_route("a.example", "a.Bare", &json!([])),
        ),
        (
            Route,
            "web",
            json!({"hostnames": ["b.example"], "rules": [{"backendRefs": [{"name": "http"}]}]}),
        ),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let table = [
        (
            "/a.Http/M",
            "14",
            "service http uses HTTP/1.1, which does not support gRPC",
        ),
        ("/a.Missing/M", "14", "service missing does not exist"),
        ("/a.Bare/M", "14", "route bare: the rule has no backends"),
        ("/a.Else/M", "12", "no route matches the request"),
        ("/", "12", "no route matches the request"),
    ];
    for (path, code, message) in table {
        for content_type in ["application/grpc", "application/grpc+proto"] {
            let response = call(&gateway, "a.example", path, content_type);
            assert_eq!(outcome(&response), (code, message), "{path}");
        }
    }
    assert_eq!(
        backend.seen().len(),
        0,
        "a call reached a backend that cannot speak gRPC"
    );

    // gRPC routes do not match other requests, which get a plain HTTP error.
    for content_type in ["application/json", "application/grpc-web"] {
        let response = call(&gateway, "a.example", "/a.Http/M", content_type);
        assert_eq!(
            (status(&response), field(&response, "grpc-status")),
            (404, None),
            "{response}"
        );
    }
    // A gRPC request gets a gRPC error if no route matches its host, but is forwarded if only HTTP
    // routes match the host.
    assert_eq!(
        outcome(&call(
            &gateway,
            "c.example",
            "/a.Http/M",
            "application/grpc"
        )),
        ("12", "no route matches the request")
    );
    assert_eq!(
        status(&call(
            &gateway,
            "b.example",
            "/a.Http/M",
            "application/grpc"
        )),
        200
    );
    assert_eq!(backend.seen().len(), 1);
    // A malformed request gets a plain HTTP error.
    let response = gateway.request(
        "POST /a.Http/M HTTP/1.1\r\nHost: a.example\r\nHost: b\r\nContent-Type: \
         application/grpc\r\n\r\n",
    );
    assert_eq!(
        (status(&response), field(&response, "grpc-status")),
        (400, None),
        "{response}"
    );
}

#[test]
pub(super) fn routes_with_the_same_name_are_distinguished_by_kind() {
    let backend = Backend::responding(OK);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let documents = [
        (Service, "s", service(&[backend.address])),
        (
            GrpcRoute,
            "same",
            grpc_route("a.example", "a.B", &json!([{"name": "s"}])),
        ),
        (
            Route,
            "same",
            json!({"hostnames": ["b.example"], "rules": [{"backendRefs": [{"name": "s"}]}]}),
        ),
    ];
    let gateway = Gateway::logging(ListenerOptions::default(), &documents, Some(log));
    for host in ["a.example", "b.example", "c.example"] {
        call(&gateway, host, "/a.B/M", "application/grpc");
    }
    let text = gateway.metrics.render();
    for (kind, route, code) in [
        ("GRPCRoute", "same", 200),
        ("Route", "same", 200),
        ("", "", 200),
    ] {
        let series = format!(
            "raftgate_requests_total{{code=\"{code}\",kind=\"{kind}\",method=\"POST\",route=\"\
             {route}\",service="
        );
        let found: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with(&series))
            .collect();
        assert!(
            matches!(found[..], [line] if line.ends_with(" 1")),
            "{kind}: {text}"
        );
    }
    let read = || std::fs::read_to_string(&path).unwrap();
    block_until("the lines", || {
        read().lines().count() == 3 && read().ends_with('\n')
    });
    let lines = read();
    let lines = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    // No captures are logged for a gRPC method, because its path template is internal.
    let actual: Vec<Value> = lines
        .map(|line| json!([line["kind"], line["route"], line["captures"]]))
        .collect();
    assert_eq!(
        actual,
        [
            json!(["GRPCRoute", "same", null]),
            json!(["Route", "same", null]),
            json!(["", "", null])
        ]
    );
}

#[test]
fn errors_of_an_http_route_use_grpc_codes_for_grpc_calls() {
    let slow = Backend::stalling(200);
    let unused_address = refusing();
    let timed = json!({"hostnames": ["slow.example"],
        "rules": [{"backendRefs": [{"name": "slow"}], "timeouts": {"backendRequest": "200ms"}}]});
    let mut none = route_to("none");
    none["hostnames"] = json!(["none.example"]);
    let mut refused = route_to("refused");
    refused["hostnames"] = json!(["refused.example"]);
    let documents = [
        (Service, "slow", service(&[slow.address])),
        (Service, "none", json!({"endpoints": []})),
        (Service, "refused", service(&[unused_address])),
        (Route, "slow", timed),
        (Route, "none", none),
        (Route, "refused", refused),
    ];
    let options = ListenerOptions {
        body_bytes_max: Some(10),
        ..ListenerOptions::default()
    };
    let gateway = Gateway::start(options, &documents);
    let table = [
        ("slow.example", "4", "service slow did not respond in time"),
        ("none.example", "14", "service none has no endpoint"),
        (
            "refused.example",
            "14",
            "service refused: the connection was refused",
        ),
    ];
    for (host, code, message) in table {
        let response = call(&gateway, host, "/s/M", "application/grpc");
        assert_eq!(outcome(&response), (code, message), "{host}");
        let response = call(&gateway, host, "/s/M", "application/json");
        assert!(
            status(&response) >= 500 && field(&response, "grpc-status").is_none(),
            "{host}: {response}"
        );
    }
    let large = "POST /s/M HTTP/1.1\r\nHost: none.example\r\nContent-Type: \
                 application/grpc\r\nContent-Length: 11\r\n\r\n12345678901";
    let response = gateway.request(large);
    assert_eq!(outcome(&response).0, "8");
    assert_eq!(field(&response, "connection"), Some("close"));
}
