//! Tests the order of the queue, and the policy sections `priority` and `concurrency`.

use raftgate_model::Kind::{Consumer, Policy};

use super::*;
use crate::tests::foreign_teams;
use crate::tests::revocations::key;

const GOLD: &str = "X-API-Key: gold\r\n";
const PLAIN: &str = "X-API-Key: plain\r\n";

fn add_policy(gateway: &mut Gateway, section: &str) {
    gateway.put(&[
        (
            Consumer,
            "gold",
            json!({"apiKeys": [key("a", "gold")], "groups": ["gold"]}),
        ),
        (Consumer, "plain", json!({"apiKeys": [key("a", "plain")]})),
    ]);
    let policy = format!(
        "{{listeners: ['*'], authentication: {{apiKey: {{}}, anonymous: true}}, {section}}}"
    );
    gateway.put_yaml(Policy, "p", &policy);
}

#[test]
fn priority_comes_first_and_callers_then_take_turns() {
    let workers = Workers::start();
    let mut gateway = gateway(&[&workers.backend], json!({}));
    add_policy(&mut gateway, "priority: {level: Low, groups: {gold: High}}");
    let _open = gateway.fill(&workers);
    // The consumer is one caller at two addresses, and the caller z still has a request at the backend.
    let requests = [
        ("/z3", ""),
        ("/a1", ""),
        ("/a2", ""),
        ("/b", PLAIN),
        ("/c", PLAIN),
        ("/d", ""),
        ("/g", GOLD),
    ];
    let _waiting = requests.map(|(path, headers)| gateway.enter(path, headers));
    workers.finish("/z1");
    assert_eq!(workers.order(2..9), "/g /a1 /b /d /a2 /c /z3");
}

#[test]
fn the_newest_goes_first_only_if_the_queue_has_stood_and_clients_are_leaving() {
    for (millis, leaving, expected) in [
        (1100, 0, "/a /b /c"),
        (500, 4, "/a /b /c"),
        (1100, 4, "/c /b /a"),
    ] {
        let workers = Workers::start();
        let gateway = gateway(&[&workers.backend], json!({}));
        let _open = gateway.fill(&workers);
        let _waiting = ["/a", "/b", "/c"].map(|path| gateway.enter(path, ""));
        let impatient = Vec::from_iter((0..leaving).map(|_| gateway.enter("/d", "")));
        pass(millis);
        drop(impatient);
        gateway.await_usage(2, 3);
        workers.finish("/z1");
        assert_eq!(workers.order(2..5), expected);
    }
}

#[test]
fn the_caller_with_the_most_waiting_requests_loses_one_if_the_queue_is_full() {
    let workers = Workers::start();
    let fields = json!({"capacity": {"total": 100}, "limits": {"maxRequests": 2, "maxPending": 3}});
    let gateway = gateway(&[&workers.backend], fields);
    let _open = gateway.fill(&workers);
    let [_first, _second, mut third] = ["/a1", "/a2", "/a3"].map(|path| gateway.enter(path, ""));
    let request = |path, address| {
        format!(
            "GET {path} HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-For: 10.0.0.{address}\r\n\r\n"
        )
    };
    assert_eq!(status(&gateway.request(&request("/a4", b'a'))), 503);
    let _other = gateway.sent(&request("/b", b'b'));
    assert_eq!(status(&third.response()), 503);
    workers.finish("/z1");
    assert_eq!(workers.order(2..5), "/a1 /b /a2");
}

#[test]
fn a_team_cannot_overtake_the_owner_of_a_shared_service() {
    let workers = Workers::start();
    let mut gateway = foreign_teams::gateway(
        &[&workers.backend],
        json!({"capacity": {"total": 1}}),
        json!({}),
    );
    gateway.put_yaml(Policy, "shop-first", "{priority: {level: High}}");
    let route = "{policies: [shop-first], rules: [{matches: [{path: {value: /shop}}], backendRefs: [{name: shared}]}]}";
    gateway.put_yaml(Route, "shop-r", route);
    let mut clients = Vec::new();
    for (count, path) in (1..).zip(["/shop/1", "/shop/2", "/owner", "/shop/3"]) {
        clients.push(gateway.sent(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")));
        block_until("the request has entered", || {
            gateway.usage("shared").open + gateway.usage("shared").waiting == count
        });
    }
    workers.path(1);
    workers.finish("/shop/1");
    assert_eq!(workers.order(2..4), "/owner /shop/3");
}

#[test]
fn concurrency_counts_a_callers_requests_until_the_backend_has_finished_them() {
    let workers = Workers::start();
    let mut gateway = gateway(&[&workers.backend], json!({"capacity": {"total": 100}}));
    let limits = "concurrency: {requests: 1, by: [consumer], groups: {gold: {requests: 2}}}, \
                  rateLimit: {requests: 9, per: 1h, by: [consumer]}";
    add_policy(&mut gateway, limits);
    let call = |key: &str| {
        gateway.request(&format!(
            "GET /now HTTP/1.1\r\nHost: a.example\r\n{key}\r\n"
        ))
    };
    workers.finish("/now");
    let open = [("/a", PLAIN), ("/b", GOLD)].map(|(path, key)| gateway.enter(path, key));
    workers.path(1);
    let refusal = call(PLAIN);
    assert_eq!(
        (status(&refusal), field(&refusal, "retry-after")),
        (429, Some("1")),
        "{refusal}"
    );
    assert_eq!([GOLD, GOLD, ""].map(|key| status(&call(key))), [200; 3]);
    drop(open);
    block_until("the clients have left", || {
        gateway.has_metric("raftgate_requests_active 0")
    });
    assert_eq!(
        status(&call(PLAIN)),
        429,
        "leaving does not stop the backend"
    );
    workers.finish("*");
    gateway.await_usage(0, 0);
    let response = call(PLAIN);
    assert!(
        field(&response, "ratelimit").unwrap().contains("r=7"),
        "a refusal uses up no rate limit: {response}"
    );
}

#[test]
fn concurrency_counts_a_request_once_on_its_way_to_a_fallback() {
    let fallback = Backend::responding(OK);
    let mut gateway = Gateway::to(&fallback);
    add_policy(&mut gateway, "concurrency: {requests: 1}");
    let failing = json!({"endpoints": [{"address": refusing()}], "fallback": {"service": "f"}});
    gateway.put(&[
        (Service, "f", service(&[fallback.address])),
        (Service, "s", failing),
    ]);
    assert_eq!([(); 3].map(|()| status(&gateway.get("/"))), [200; 3]);
}
