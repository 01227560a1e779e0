//! Tests blocks, the counts and open requests of callers, and limits that only report.

use std::time::Duration;

use raftgate_base::{clock, time};
use raftgate_model::Kind::{Consumer, Policy, Route};
use raftgate_model::block::{Block, Order};
use raftgate_model::{Name, ResourceKey};
use raftgate_observe::callers::open::{Awaiting, OpenQuery, OpenRequest};
use raftgate_observe::callers::{By, CallerId};
use raftgate_observe::{RequesterFilter, RouteFilter, TailFilter};
use raftgate_upstream::census::Question;
use serde_json::json;

use super::clock::{pass, pass_until, passing};
use super::drains::rest;
use super::gateway::{Backend, Gateway, OK, block_until};
use super::notation::check;
use super::revocations::{assert_open, key, status_of_grpc_stream_after, streaming, websocket};
use super::tunnels::block_on;
use crate::ListenerOptions;

impl Gateway {
    /// Blocks the caller with this ID.
    pub(super) fn block(&mut self, id: &str, duration: Duration) {
        let since = clock::now();
        let block = Block {
            actor: "a".into(),
            message: None,
            since,
            until: since.plus_millis(duration.as_millis() as u64),
        };
        self.apply(
            Order {
                set: Some((block, vec![id.into()])),
                ..Order::default()
            }
            .command(),
        );
    }

    pub(super) fn open_requests(&self) -> Vec<OpenRequest> {
        let filter = TailFilter::of_routes(RouteFilter::default());
        let query = OpenQuery {
            filter,
            requester: RequesterFilter::default(),
            limit: 10,
            by: None,
        };
        let mut open = block_on(self.endpoints.census(Question::Open(query.into())))
            .unwrap()
            .open
            .oldest;
        open.sort_by_key(|request| request.path.clone());
        open
    }
}

fn route_of(prefix: &str) -> serde_json::Value {
    json!({"rules": [{"matches": [{"path": {"value": prefix}}], "backendRefs": [{"name": "s"}]}]})
}

const HOUR: Duration = Duration::from_secs(3_600);

/// Starts a gateway behind a trusted proxy, with the consumers `ada` and `bob`, whose keys are their names.
fn behind_proxy(backend: &Backend) -> Gateway {
    let options = ListenerOptions {
        trusted_proxies: vec![("127.0.0.0".parse().unwrap(), 8)],
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::with(options, backend);
    gateway.records.callers.set_enabled(true);
    gateway.put_yaml(
        Policy,
        "keys",
        "{listeners: ['*'], authentication: {apiKey: {}, anonymous: true}}",
    );
    gateway.put(&["ada", "bob"].map(|name| (Consumer, name, json!({"apiKeys": [key("a", name)]}))));
    gateway
}

#[test]
fn a_block_refuses_the_verified_address_before_routing_until_it_ends() {
    let backend = Backend::responding(OK);
    let mut gateway = behind_proxy(&backend);
    gateway.put(&[(Route, "r", route_of("/a"))]);
    gateway.block("/192.0.2.0/24", Duration::from_secs(5));
    gateway.block("/2001:db8::/64", HOUR);
    for (request, expected) in [
        ("/a | X-Forwarded-For: 192.0.2.1", "403"),
        ("/unrouted | X-Forwarded-For: 192.0.2.1", "403"),
        ("/a | X-Forwarded-For: ::ffff:192.0.2.1", "403"),
        ("/a | X-Forwarded-For: 2001:db8::7", "403"),
        ("/a | X-Forwarded-For: 198.51.100.1, 192.0.2.1", "403"),
        ("/a | X-Forwarded-For: 192.0.2.1, 198.51.100.1", "200"),
        ("/a | X-Forwarded-For: 192.0.3.0", "200"),
    ] {
        gateway.expect(&format!("GET {request}"), expected);
    }
    assert_eq!(backend.seen().len(), 2);
    assert_eq!(
        Vec::from_iter(gateway.live.load().blocks().all().map(|block| block.hits())),
        [4, 1]
    );
    pass(5_001);
    gateway.expect("GET /a | X-Forwarded-For: 192.0.2.1", "200");
}

#[test]
fn a_teams_block_applies_only_to_its_routes() {
    let mut gateway = behind_proxy(&Backend::responding(OK));
    gateway.put(&[(Route, "shop-web", route_of("/shop"))]);
    gateway.block("shop-/192.0.2.1", HOUR);
    gateway.block("shop-/consumer/ada", HOUR);
    for caller in ["X-Forwarded-For: 192.0.2.1", "X-API-Key: ada"] {
        gateway.expect(&format!("GET /shop | {caller}"), "403");
        gateway.expect(&format!("GET /other | {caller}"), "200");
    }
    gateway.expect("GET /shop | X-API-Key: bob", "200");
}

#[test]
fn a_block_ends_exactly_the_open_requests_of_its_caller() {
    for (id, caller) in [
        ("/consumer/ada", "X-API-Key: ada"),
        ("/192.0.2.1", "X-Forwarded-For: 192.0.2.1"),
    ] {
        let backend = streaming();
        let mut gateway = behind_proxy(&backend);
        let mut other = websocket(&gateway, "X-API-Key: bob");
        let socket = websocket(&gateway, caller);
        let [mut events, mut waiting] = ["/events", "/poll?secret"].map(|path| {
            gateway.sent(&format!(
                "GET {path} HTTP/1.1\r\nHost: a\r\n{caller}\r\n\r\n"
            ))
        });
        assert!(events.until("first\r\n").starts_with("HTTP/1.1 200"));
        block_until("all requests arrive", || backend.seen().len() == 4);
        let open = gateway.open_requests();
        let states = Vec::from_iter(
            open.iter()
                .map(|request| (&*request.path, request.awaiting)),
        );
        assert_eq!(
            states[2..],
            [("/events", Awaiting::Body), ("/poll", Awaiting::Backend)]
        );
        assert_eq!(states[0], ("/chat", Awaiting::Stream));
        assert_eq!(open[3].endpoint, backend.address.to_string());

        gateway.block(id, HOUR);
        check(&passing(|| waiting.response()), "403");
        assert_eq!(
            passing(|| rest(socket)),
            b"\x88\x17\x03\xf0the caller is blocked"
        );
        // The response must not look complete.
        assert_eq!(passing(|| rest(events)), b"");
        assert_open(&mut other);
        pass_until("one request remains", || gateway.open_requests().len() == 1);
    }
}

#[test]
fn a_block_ends_a_grpc_stream_with_permission_denied() {
    let block = |gateway: &mut Gateway, _| {
        gateway.block("/consumer/ada", HOUR);
        pass(1_000);
    };
    assert_eq!(status_of_grpc_stream_after(block), "7");
}

#[test]
fn callers_are_counted_with_their_refusals_unless_that_is_off() {
    let mut gateway = behind_proxy(&Backend::responding(OK));
    gateway.block("/192.0.2.1", HOUR);
    for _ in 0..3 {
        gateway.expect(
            "GET / | X-API-Key: ada | X-Forwarded-For: 2001:db8::1",
            "200",
        );
    }
    gateway.expect("GET / | X-Forwarded-For: 192.0.2.1", "403");
    let report = |by| {
        gateway
            .records
            .callers
            .report(by, &RouteFilter::default(), time::now())
    };
    pass_until("the counts", || report(By::Address).total.requests == 4);
    let counts = |by| {
        Vec::from_iter(
            report(by)
                .callers
                .into_iter()
                .map(|(caller, counts)| (caller, counts.requests, counts.refused)),
        )
    };
    let address = |text: &str| CallerId::Address(text.parse().unwrap());
    assert_eq!(
        counts(By::Address),
        [(address("2001:db8::"), 3, 0), (address("192.0.2.1"), 1, 1)]
    );
    assert_eq!(
        counts(By::Consumer),
        [(CallerId::Consumer(Name::new("ada").unwrap()), 3, 0)]
    );

    gateway.records.callers.set_enabled(false);
    gateway.expect("GET /", "200");
    pass(2_000);
    assert_eq!(report(By::Address).total.requests, 0);
}

#[test]
fn a_tail_shows_a_request_that_began_before_it() {
    let backend = streaming();
    let gateway = behind_proxy(&backend);
    let mut client = gateway.sent("GET /events HTTP/1.1\r\nHost: a\r\nX-API-Key: ada\r\n\r\n");
    assert!(client.until("first\r\n").starts_with("HTTP/1.1 200"));
    let started = time::now();
    let poll = || {
        let filter = TailFilter::of_routes(RouteFilter::default());
        gateway
            .records
            .tails
            .poll(1, filter, RequesterFilter::default(), started)
            .unwrap()
            .0
    };
    let mut entries = poll();
    drop(client);
    pass_until("the entry", || {
        entries.extend(poll());
        !entries.is_empty()
    });
    let entry = json!(entries[0]);
    assert_eq!(
        [&entry["method"], &entry["path"], &entry["consumer"]],
        ["GET", "/events", "ada"],
        "{entry}"
    );
}

#[test]
fn a_limit_that_only_reports_refuses_nobody_and_names_the_caller() {
    for (section, settings) in [
        ("rateLimit", "requests: 1, per: 1h, by: [consumer]"),
        ("quota", "limit: 1"),
        ("concurrency", "requests: 1, by: [consumer]"),
    ] {
        let backend = streaming();
        let mut gateway = behind_proxy(&backend);
        gateway.put_yaml(
            Policy,
            "p",
            &format!("{{listeners: ['*'], {section}: {{{settings}, reportOnly: true}}}}"),
        );
        // A request has its place of `concurrency`, and its share of a quota, while it waits for the backend.
        let clients = ["ada", "bob", "ada", "ada"]
            .into_iter()
            .zip(1..)
            .map(|(name, number)| {
                let client = gateway.sent(&format!(
                    "GET /poll HTTP/1.1\r\nHost: a\r\nX-API-Key: {name}\r\n\r\n"
                ));
                block_until("the request arrives", || backend.seen().len() == number);
                client
            });
        let _open = Vec::from_iter(clients);
        let name = Name::new("p").unwrap();
        let revision = gateway
            .live
            .load()
            .revision_of(&ResourceKey::new(Policy, name.clone()))
            .unwrap();
        let report = gateway
            .records
            .unrefused
            .report(&name, revision)
            .expect(section);
        assert_eq!(
            (report.sections[section], report.callers),
            (2, vec![(CallerId::Consumer(Name::new("ada").unwrap()), 2)])
        );
        let mut client = gateway.sent("GET /events HTTP/1.1\r\nHost: a\r\nX-API-Key: ada\r\n\r\n");
        let response = client.until("first\r\n").to_lowercase();
        assert!(
            response.starts_with("http/1.1 200")
                && !response.contains("limit")
                && !response.contains("quota"),
            "{response}"
        );
    }
}
