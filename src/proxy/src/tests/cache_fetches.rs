//! Tests the cache while a fetch is in flight.

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, channel};

use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_model::purge::Selector;
use raftgate_testing::wait::TIMEOUT;

use super::gateway::{Backend, Client, Gateway, block_until, read_until, service};
use super::notation::{Parts, body, check};
use crate::ListenerOptions;

const FRESH: &str = "200 | Cache-Control: max-age=600";

/// A gateway with a cache, whose backend responds only when the test does.
struct Held {
    gateway: Gateway,
    backend: Backend,
    fetches: Receiver<Fetch>,
}

/// The backend's side of a request.
struct Fetch(TcpStream);

impl Fetch {
    fn write(&mut self, bytes: &str) {
        self.0.write_all(bytes.as_bytes()).unwrap();
    }

    fn respond(mut self, response: &str, body: &str) {
        let parts = Parts::of(response);
        let rest = parts.encode(Some(body));
        let status = parts.start;
        self.write(&format!(
            "HTTP/1.1 {status} Any\r\nConnection: close\r\n{rest}"
        ));
    }
}

impl Held {
    fn start(cache: &str) -> Held {
        let (sender, fetches) = channel();
        let backend = Backend::raw(move |mut stream| {
            read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
            // The test may have ended.
            let _ = sender.send(Fetch(stream));
        });
        let documents = [(Service, "s", service(&[backend.address]))];
        let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
        gateway.put_yaml(Policy, "p", &format!("cache: {cache}"));
        let route = "{hostnames: [a.example], policies: [p], rules: [{backendRefs: [{name: s}]}]}";
        gateway.put_yaml(Route, "r", route);
        Held {
            gateway,
            backend,
            fetches,
        }
    }

    fn next_fetch(&self) -> Fetch {
        self.fetches.recv_timeout(TIMEOUT).unwrap()
    }

    /// Sends a request, and waits until the backend has it.
    fn fetch(&self, request: &str) -> (Client, Fetch) {
        (self.gateway.begin(request), self.next_fetch())
    }

    /// Sends a request that should wait for a fetch. The only worker accepts connections in order,
    /// so it has started this request when it responds to a later one.
    fn join(&self, request: &str) -> Client {
        let client = self.gateway.begin(request);
        self.gateway.expect("GET / | Host: other.example", "404");
        client
    }
}

#[test]
pub(super) fn concurrent_misses_share_one_fetch() {
    let held = Held::start("{}");
    let (mut first, fetch) = held.fetch("GET /");
    let mut others = ["GET /"; 4].map(|request| held.join(request));
    fetch.respond(FRESH, "one");
    check(&first.finish(), r#"[fwd=uri-miss; stored] | "one""#);
    for other in &mut others {
        check(&other.finish(), r#"[fwd=uri-miss; collapsed] | "one""#);
    }
    assert_eq!(held.backend.connections(), 1);
}

#[test]
pub(super) fn a_waiter_fetches_for_itself_if_the_response_is_not_for_it() {
    for (cache, header, response) in [
        ("{}", "X-A", "200 | Cache-Control: private, max-age=600"),
        ("{}", "X-A", "200 | Cache-Control: max-age=600 | Vary: X-A"),
        ("{}", "Cookie", FRESH),
        ("{}", "Authorization", FRESH),
        (
            "{}",
            "Authorization",
            "200 | Cache-Control: s-maxage=600 | Vary: Authorization",
        ),
        ("{perCaller: true}", "Authorization", FRESH),
    ] {
        let held = Held::start(cache);
        let (mut ada, fetch) = held.fetch(&format!("GET / | {header}: ada"));
        let mut bob = held.join(&format!("GET / | {header}: bob"));
        fetch.respond(response, "ada");
        held.next_fetch().respond(response, "bob");
        let bodies = [body(&ada.finish()), body(&bob.finish())];
        assert_eq!(bodies, ["ada", "bob"], "{header} {response}");
    }
}

#[test]
pub(super) fn requests_do_not_wait_after_a_response_that_cannot_be_shared() {
    let held = Held::start("{}");
    let (mut client, fetch) = held.fetch("GET /");
    fetch.respond("200 | Cache-Control: no-store", "first");
    client.finish();
    let (mut slow, slow_fetch) = held.fetch("GET /");
    let mut fast = held.join("GET /");
    // A waiter would get this response.
    slow_fetch.respond(FRESH, "slow");
    check(&slow.finish(), r#""slow""#);
    held.next_fetch().respond(FRESH, "fast");
    check(&fast.finish(), r#""fast""#);
}

#[test]
pub(super) fn a_body_streams_and_is_stored_although_its_client_leaves() {
    let held = Held::start("{}");
    let (mut client, mut fetch) = held.fetch("GET /");
    fetch.write("HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Length: 6\r\n\r\none");
    check(&client.until("one"), r#"200 | "one""#);
    drop(client);
    let mut waiter = held.join("GET /");
    fetch.write("two");
    check(&waiter.finish(), r#""onetwo""#);
    held.gateway.expect("GET /", r#"[hit] | "onetwo""#);
}

#[test]
pub(super) fn a_purge_covers_a_fetch_in_flight() {
    let mut held = Held::start("{}");
    let (mut before, fetch) = held.fetch("GET /");
    held.gateway.purge("r", Selector::All);
    let mut after = held.join("GET /");
    fetch.respond(FRESH, "old");
    check(&before.finish(), r#""old""#);
    held.next_fetch().respond(FRESH, "new");
    check(&after.finish(), r#""new""#);
    held.gateway.expect("GET /", r#"[hit] | "new""#);
}

#[test]
pub(super) fn one_fetch_renews_a_stale_copy_in_the_background() {
    let held = Held::start("{staleWhileRevalidate: 1h}");
    let (mut client, fetch) = held.fetch("GET /");
    fetch.respond(&format!("{FRESH} | Age: 700"), "old");
    client.finish();
    held.gateway.expect("GET /", r#"[hit] | "old""#);
    let fetch = held.next_fetch();
    for _ in 0..3 {
        held.gateway.expect("GET /", r#"[hit] | "old""#);
    }
    fetch.respond(FRESH, "new");
    block_until("the new copy", || {
        body(&held.gateway.exchange("GET /")) == "new"
    });
    assert_eq!(held.backend.connections(), 2);
}

#[test]
pub(super) fn arriving_bodies_share_an_eighth_of_the_memory() {
    let held = Held::start("{}");
    held.gateway.set_cache_memory(80_000);
    let (mut first, mut unfinished) = held.fetch("GET /a");
    unfinished
        .write("HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Length: 6000\r\n\r\nx");
    check(&first.until("\r\n\r\n"), "[fwd=uri-miss; stored]");
    let (mut second, fetch) = held.fetch("GET /b");
    fetch.respond(FRESH, &"x".repeat(6000));
    check(&second.finish(), "[fwd=uri-miss; detail=memory]");
}

#[test]
pub(super) fn the_entries_stay_within_the_memory() {
    let held = Held::start("{}");
    held.gateway.set_cache_memory(80_000);
    let requests = Vec::from_iter((0..10).map(|number| format!("GET /{number}")));
    for request in &requests {
        let (mut client, fetch) = held.fetch(request);
        fetch.respond(FRESH, &"x".repeat(9000));
        check(&client.finish(), "[fwd=uri-miss; stored]");
    }
    // Without endpoints, only hits succeed.
    let mut gateway = held.gateway;
    gateway.put(&[(Service, "s", service(&[]))]);
    let responses = requests.iter().map(|request| gateway.exchange(request));
    let hits = responses.filter(|response| response.starts_with("HTTP/1.1 200"));
    assert!((1..=7).contains(&hits.count()));
}
