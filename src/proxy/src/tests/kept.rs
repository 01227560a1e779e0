//! Tests which requests are kept, and with which facts.

use std::io::Write as _;

use raftgate_model::Kind::{Route, Service};
use raftgate_model::Timestamp;
use raftgate_observe::kept::KeptQuery;
use raftgate_observe::{RequesterFilter, RouteFilter, TailFilter};
use serde_json::{Value, json};

use super::gateway::{
    Backend, Gateway, OK, block_until, read_message, refusing, route_to, service,
};
use crate::ListenerOptions;

fn keeping(gateway: Gateway) -> Gateway {
    gateway.records.kept.set_budget(1 << 20, Timestamp(0));
    gateway
}

/// Returns the kept requests once there are `count`.
fn kept(gateway: &Gateway, count: usize) -> Vec<Value> {
    let query = KeptQuery {
        filter: TailFilter {
            routes: RouteFilter::default(),
            host: None,
            statuses: (0, 999),
            seconds_min: 0.0,
            team: None,
        },
        requester: RequesterFilter::default(),
        millis: 0,
        limit: 100,
    };
    let find = || {
        gateway
            .records
            .kept
            .find(&query, Timestamp(0), |request| json!(request))
            .unwrap()
    };
    block_until("the records", || find().matches >= count);
    let found = find().ranked;
    assert_eq!(found.len(), count, "{found:?}");
    found.into_iter().map(|(_, request)| request).collect()
}

#[test]
fn a_failure_is_kept_with_each_attempt_and_without_its_secrets() {
    let backend = Backend::responding("HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n");
    let mut route = route_to("s");
    route["rules"][0]["retry"] = json!({"codes": [503], "attempts": 1, "backoff": "0s"});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", route),
    ];
    let options = ListenerOptions {
        trusted_proxies: vec![([127, 0, 0, 1].into(), 32)],
        ..ListenerOptions::default()
    };
    let mut gateway = keeping(Gateway::start(options, &documents));
    gateway.request(
        "GET /p?secret HTTP/1.1\r\nHost: h\r\nCookie: secret\r\nX-Forwarded-For: \
         192.0.2.7\r\nX-Forwarded-Proto: https\r\n\r\n",
    );
    let request = kept(&gateway, 1).remove(0);
    assert_eq!(
        ["fault", "client", "scheme", "host", "path"].map(|name| &request[name]),
        ["Backend", "192.0.2.7", "https", "h", "/p"]
    );
    assert_eq!(
        [0, 1].map(|index| &request["attempts"][index]["result"]),
        ["status 503"; 2]
    );
    assert!(!request.to_string().contains("secret"));

    gateway.put(&[(Service, "s", service(&[refusing()]))]);
    gateway.get(&format!("/{}", "x".repeat(500)));
    let request = kept(&gateway, 2)
        .into_iter()
        .find(|request| request["fault"] != "Backend")
        .unwrap();
    assert_eq!(request["attempts"][0]["result"], "connection refused");
    assert!(request["path"].as_str().unwrap().ends_with("x…"));
}

#[test]
fn a_broken_response_is_kept_with_its_endpoint() {
    let backend = Backend::raw(|mut stream| {
        read_message(&mut stream, &mut Vec::new());
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nab")
            .unwrap();
    });
    let gateway = keeping(Gateway::to(&backend));
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: h\r\n\r\n");
    client.rest();
    let request = kept(&gateway, 1).remove(0);
    assert_eq!(request["fault"]["Gateway"], "http_response_incomplete");
    assert_eq!(request["endpoint"], backend.address.to_string());
}

#[test]
fn a_success_is_kept_only_if_it_is_unusually_slow() {
    let clock = raftgate_base::testing::TestClock::stopped();
    let (arrival, arrived) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |stream| arrival.send(stream).unwrap());
    let gateway = keeping(Gateway::to(&backend));
    let mut client = gateway.connect();
    let mut stream = None;
    // The first 19 make a second usual.
    for millis in [&[1_000; 25][..], &[100, 5_000]].concat() {
        client.send(&format!("GET /{millis} HTTP/1.1\r\nHost: h\r\n\r\n"));
        let stream = stream.get_or_insert_with(|| arrived.recv().unwrap());
        read_message(stream, &mut Vec::new());
        clock.advance(std::time::Duration::from_millis(millis));
        stream.write_all(OK.as_bytes()).unwrap();
        client.response();
    }
    let latest = kept(&gateway, 20).remove(0);
    assert_eq!(
        [&latest["fault"]["Slow"], &latest["path"]],
        ["Endpoint", "/5000"]
    );
}

#[test]
fn an_invalid_request_is_kept() {
    let gateway = keeping(Gateway::start(ListenerOptions::default(), &[]));
    gateway.request("GET /a%zz HTTP/1.1\r\nHost: H:80\r\n\r\n");
    assert_eq!(kept(&gateway, 1)[0]["host"], "h");
    gateway.request("GET / HTTP/1.1\r\nno colon\r\n\r\n");
    assert!(
        kept(&gateway, 2)
            .iter()
            .all(|request| request["status"] == 400)
    );
}
