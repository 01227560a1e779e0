//! Tests the balancing policies with real requests.

use std::io::Write as _;
use std::net::SocketAddr;

use itertools::Itertools as _;
use raftgate_model::Kind::{Route, Service};
use serde_json::{Value, json};

use super::clock::{pass_until, passing};
use super::gateway::{Backend, Gateway, OK, field, refusing, service, status};
use crate::ListenerOptions;

/// Starts backends that respond with their number in the header `x-backend`.
pub(super) fn numbered(count: usize) -> Vec<SocketAddr> {
    let response =
        |number| format!("HTTP/1.1 200 OK\r\nx-backend: {number}\r\nContent-Length: 0\r\n\r\n");
    (0..count)
        .map(|number| Backend::responding(&response(number)).address)
        .collect()
}

fn gateway(settings: &Value, mut spec: Value, mut rule: Value) -> Gateway {
    spec["loadBalancing"] = settings.clone();
    rule["backendRefs"] = json!([{"name": "s"}]);
    let documents = [(Service, "s", spec), (Route, "r", json!({"rules": [rule]}))];
    Gateway::start(ListenerOptions::default(), &documents)
}

/// Returns the backend of each of 60 users. `request` has `KEY` in its target or headers.
fn backends_of_users(gateway: &Gateway, request: &str) -> Vec<String> {
    let mut client = gateway.connect();
    let backends = (0..60).map(|user| {
        client.send(&format!(
            "GET {}\r\nHost: a\r\n\r\n",
            request.replace("KEY", &format!("u{user}"))
        ));
        field(&client.response(), "x-backend").unwrap().to_owned()
    });
    backends.collect()
}

#[test]
fn a_key_has_one_endpoint_on_all_nodes_in_any_order_and_place() {
    let addresses = numbered(3);
    let reversed = addresses.iter().copied().rev().collect_vec();
    let rule = json!({"matches": [{"path": {"type": "PathTemplate", "value": "/{id}"}}]});
    let results = [
        ("header:X-User", &addresses, "/a HTTP/1.1\r\nX-User: KEY"),
        (
            "cookie:user",
            &reversed,
            "/a HTTP/1.1\r\nCookie: a=1; user=KEY",
        ),
        ("query:user", &addresses, "/a?a=1&user=KEY HTTP/1.1"),
        ("capture:id", &reversed, "/KEY HTTP/1.1"),
    ]
    .map(|(key, addresses, request)| {
        let settings = json!({"policy": "ConsistentHash", "hashOn": key});
        backends_of_users(
            &gateway(&settings, service(addresses), rule.clone()),
            request,
        )
    });
    assert!(results.iter().all_equal(), "{results:?}");
    assert_eq!(results[0].iter().unique().count(), 3);
}

#[test]
fn requests_without_a_key_take_turns() {
    let settings = json!({"policy": "ConsistentHash", "hashOn": "header:X-User"});
    let gateway = gateway(&settings, service(&numbered(3)), json!({}));
    for request in ["/ HTTP/1.1", "/ HTTP/1.1\r\nX-User: "] {
        let counts = backends_of_users(&gateway, request).into_iter().counts();
        assert_eq!(counts.into_values().collect_vec(), [20; 3]);
    }
}

#[test]
fn no_request_fails_if_the_first_priority_is_down() {
    let backup = json!({"address": numbered(1)[0].to_string(), "priority": 1});
    let spec = json!({"endpoints": [{"address": refusing().to_string()}, backup]});
    for settings in [
        json!({"slowStart": "1m"}),
        json!({"policy": "LeastRequest"}),
        json!({"policy": "PeakEwma"}),
        json!({"policy": "ConsistentHash", "hashOn": "path"}),
    ] {
        let gateway = gateway(&settings, spec.clone(), json!({}));
        assert_eq!(backends_of_users(&gateway, "/KEY HTTP/1.1"), ["0"; 60]);
    }
}

#[test]
fn an_endpoint_that_fails_quickly_gets_less_than_its_share() {
    for policy in ["LeastRequest", "PeakEwma"] {
        let failing =
            Backend::responding("HTTP/1.1 500 No\r\nx-backend: bad\r\nContent-Length: 0\r\n\r\n");
        let spec = service(&[failing.address, numbered(1)[0]]);
        backends_of_users(
            &gateway(&json!({"policy": policy}), spec, json!({})),
            "/ HTTP/1.1",
        );
        assert!(
            failing.seen().len() < 15,
            "{policy}: {}",
            failing.seen().len()
        );
    }
}

#[test]
fn a_request_counts_until_its_body_or_tunnel_ends_however_it_ends() {
    let backend = Backend::with(|_, request, stream| {
        let response = match request.bytes.split(' ').nth(1).unwrap() {
            "/reset" => return false,
            "/timeout" => "",
            "/retry" => "HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n",
            "/body" => "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no",
            "/tunnel" => "HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n",
            _ => OK,
        };
        stream.write_all(response.as_bytes()).is_ok()
    });
    let settings = json!({"policy": "LeastRequest"});
    let rule = json!({"retry": {"codes": [503]}, "timeouts": {"backendRequest": "100ms"}});
    let retrying = gateway(&settings, service(&[backend.address]), rule);
    for path in ["/reset", "/timeout", "/retry"] {
        assert!(status(&passing(|| retrying.get(path))) > 500, "{path}");
    }
    pass_until("the end of all requests", || {
        retrying.endpoints.requests_in_flight() == 0
    });
    let gateway = gateway(&settings, service(&[backend.address]), json!({}));
    let open = [
        ("/body", ""),
        ("/tunnel", "Connection: upgrade\r\nUpgrade: chat\r\n"),
    ]
    .map(|(path, more)| {
        let mut client = gateway.connect();
        client.send(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n{more}\r\n"));
        client.stream.peek(&mut [0]).unwrap();
        client
    });
    assert_eq!(gateway.endpoints.requests_in_flight(), 2);
    drop(open);
    pass_until("the end of all requests", || {
        gateway.endpoints.requests_in_flight() == 0
    });
}
