//! Tests TCP routes, and in `tls` TLS routes, by docs/reference/stream-routes.md.

mod tls;

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_model::Kind::{self, Policy, Service};
use raftgate_model::spec::StreamMode;
use raftgate_observe::{AccessLog, Metrics, RequestSinks};
use serde_json::{Value, json};

use super::gateway::{Backend, Client, Gateway, block_until, refusing, service};
use super::node::yaml;
use crate::ListenerOptions;
use crate::tests::clock::{pass, pass_until, passing};

/// Starts a backend that sends its name and a semicolon, and then echoes. When the client has
/// finished, it sends a period and closes.
fn greeting(name: &'static str) -> Backend {
    Backend::raw(move |stream| {
        // The test checks what its client receives.
        let _ = write!(&stream, "{name};");
        let _ = std::io::copy(&mut &stream, &mut &stream);
        let _ = write!(&stream, ".");
    })
}

impl Gateway {
    fn tcp(options: ListenerOptions) -> Gateway {
        Gateway::with_modes(&[(options, Some(StreamMode::Tcp))], RequestSinks::default())
    }

    /// Writes a TCP service with further settings in YAML.
    fn put_tcp_service(&mut self, name: &str, addresses: &[SocketAddr], settings: &str) {
        let mut spec = yaml(settings);
        spec["protocol"] = "tcp".into();
        spec["endpoints"] = service(addresses)["endpoints"].take();
        self.put(&[(Service, name, spec)]);
    }

    /// Writes a service whose only endpoint greets with the service's name.
    fn put_greeting(&mut self, name: &'static str) -> Backend {
        let backend = greeting(name);
        self.put_tcp_service(name, &[backend.address], "{}");
        backend
    }

    fn put_tcp_route(&mut self, name: &str, backends: &str, policies: &[&str]) {
        let rules = [json!({"backendRefs": yaml(backends)})];
        let spec = json!({"listeners": ["default"], "policies": policies, "rules": rules});
        self.put(&[(Kind::TcpRoute, name, spec)]);
    }

    /// Returns the greeting on a new connection, or an empty string if the gateway closes it.
    fn greeting(&self) -> String {
        self.connect().until(";")
    }

    /// Waits until `count` connections of the route `r` have ended with `result`.
    fn await_ended(&self, service: &str, result: &str, count: u64) {
        let labels = ["TCPRoute", "r", service, result];
        let counter = self.metrics.streams.with_label_values(&labels);
        block_until(result, || counter.get() == count);
    }
}

/// Sends `text`, closes the sending side, and returns everything that arrives.
fn converse(mut client: Client, text: &str) -> String {
    client.send(text);
    // The gateway may have closed the connection.
    let _ = client.stream.shutdown(Shutdown::Write);
    client.finish()
}

#[test]
fn the_backend_may_speak_first_and_a_half_close_is_passed_on() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let sinks = RequestSinks {
        access_log: Some(log),
        traces: None,
    };
    let listener = (ListenerOptions::default(), Some(StreamMode::Tcp));
    let mut gateway = Gateway::with_modes(&[listener], sinks);
    let backend = gateway.put_greeting("one");
    gateway.put_tcp_route("r", "[{name: one}]", &[]);

    let mut client = gateway.connect();
    assert_eq!(client.until(";"), "one;");
    assert_eq!(gateway.metrics.streams_active.get(), 1);
    assert_eq!(converse(client, "hello"), "hello.");

    gateway.await_ended("one", "closed", 1);
    assert_eq!(gateway.metrics.streams_active.get(), 0);
    let bytes = ["to_backend", "to_client"].map(|direction| {
        let labels = ["TCPRoute", "r", direction];
        gateway
            .metrics
            .stream_bytes
            .with_label_values(&labels)
            .get()
    });
    assert_eq!(bytes, [5, 10]);
    let read = || std::fs::read_to_string(&path).unwrap();
    block_until("the line", || read().ends_with('\n'));
    let line: Value = serde_json::from_str(&read()).unwrap();
    let expected = json!({
        "protocol": "TCP", "kind": "TCPRoute", "route": "r", "service": "one", "client": "127.0.0.1", "status": 0,
        "endpoint": backend.address.to_string(), "bytes": 10, "attempts": 1, "revision": 2, "error": null,
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&line[name], value, "{name}");
    }
}

#[test]
fn the_client_can_still_send_after_the_backend_has_finished() {
    let (sender, received) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |stream| {
        stream.shutdown(Shutdown::Write).unwrap();
        sender
            .send(std::io::read_to_string(stream).unwrap())
            .unwrap();
    });
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.put_tcp_service("s", &[backend.address], "{}");
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    let mut client = gateway.connect();
    assert!(client.is_closed());
    converse(client, "late");
    let text = received.recv_timeout(raftgate_testing::wait::TIMEOUT);
    assert_eq!(text.unwrap(), "late");
}

#[test]
fn a_large_transfer_arrives_unchanged() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.put_greeting("one");
    gateway.put_tcp_route("r", "[{name: one}]", &[]);
    let mut sent = vec![0; 4 << 20];
    fastrand::Rng::with_seed(1).fill(&mut sent);
    let stream = gateway.connect().stream;
    let mut received = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (&stream).write_all(&sent).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
        });
        (&stream).read_to_end(&mut received).unwrap();
    });
    assert!(received == [b"one;", &sent[..], b"."].concat());
}

#[test]
fn the_oldest_route_of_the_listener_wins_and_connections_survive_changes() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.put_greeting("one");
    gateway.put_greeting("two");
    let elsewhere = "{listeners: [other], rules: [{backendRefs: [{name: two}]}]}";
    gateway.put_yaml(Kind::TcpRoute, "first", elsewhere);
    assert!(gateway.connect().is_closed());

    gateway.put_tcp_route("older", "[{name: one}]", &[]);
    gateway.put_tcp_route("newer", "[{name: two}]", &[]);
    let mut open = gateway.connect();
    assert_eq!(open.until(";"), "one;");

    let before = gateway.state.clone();
    super::gateway::put(
        &mut gateway.state,
        &[(Kind::TcpRoute, "older", yaml(elsewhere))],
    );
    let updated = gateway.live.load().updated(&before, &gateway.state);
    gateway.live.store(updated.into());
    assert_eq!(gateway.greeting(), "two;");
    assert_eq!(converse(open, "still"), "still.");
}

#[test]
fn connections_follow_the_weights() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    for name in ["one", "two", "never"] {
        gateway.put_greeting(name);
    }
    let backends = "[{name: never, weight: 0}, {name: one, weight: 4}, {name: two, weight: 1}]";
    gateway.put_tcp_route("r", backends, &[]);
    let counts = (0..100).map(|_| gateway.greeting()).counts();
    assert_eq!(counts["one;"] + counts["two;"], 100);
    assert!(counts["one;"] > 55, "{counts:?}");
}

#[test]
fn a_connection_without_an_endpoint_is_closed() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.put_tcp_service("empty", &[], "{}");
    gateway.put_tcp_service("down", &[refusing()], "{}");
    for (backends, service, result) in [
        ("[{name: missing}]", "", "no_backend"),
        ("[{name: empty}]", "empty", "no_backend"),
        ("[{name: down}]", "down", "connect_failed"),
    ] {
        gateway.put_tcp_route("r", backends, &[]);
        assert!(gateway.connect().is_closed());
        gateway.await_ended(service, result, 1);
    }
}

#[test]
fn connecting_is_tried_on_three_endpoints() {
    for (refusals, rounds, is_always_served) in [(2, 10, true), (3, 100, false)] {
        let mut gateway = Gateway::tcp(ListenerOptions::default());
        let mut addresses = Vec::from_iter((0..refusals).map(|_| refusing()));
        addresses.push(greeting("one").address);
        // A new service has not yet ejected any endpoint.
        let mut is_served = (0..rounds).map(|number| {
            let name = format!("s{number}");
            addresses.rotate_left(1);
            gateway.put_tcp_service(&name, &addresses, "{}");
            gateway.put_tcp_route("r", &format!("[{{name: {name}}}]"), &[]);
            gateway.greeting() == "one;"
        });
        assert_eq!(is_served.all(|served| served), is_always_served);
    }
}

#[test]
fn policies_apply_to_each_connection() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    let backend = gateway.put_greeting("one");
    gateway.put_tcp_route("r", "[{name: one}]", &["p"]);
    assert!(gateway.connect().is_closed(), "a missing policy");
    for (policy, expected) in [
        ("addresses: {allow: [127.0.0.0/8]}", ["one;", "one;"]),
        ("addresses: {allow: [192.0.2.0/24]}", ["", ""]),
        ("addresses: {deny: [192.0.2.0/24]}", ["one;", "one;"]),
        ("addresses: {deny: [127.0.0.1]}", ["", ""]),
        ("authentication: {basic: {}}", ["", ""]),
        ("externalAuth: {backendRef: {name: one}}", ["", ""]),
        (
            "script: {source: 'function envoy_on_request() end'}",
            ["", ""],
        ),
        ("respond: {statusCode: 503}", ["", ""]),
        ("rateLimit: {requests: 1, per: 1h}", ["one;", ""]),
    ] {
        gateway.put_yaml(Policy, "p", policy);
        assert_eq!(
            [gateway.greeting(), gateway.greeting()],
            expected,
            "{policy}"
        );
    }
    gateway.await_ended("one", "refused", 14);
    assert_eq!(backend.connections(), 5);
}

#[test]
fn the_policies_of_the_service_and_of_the_listener_apply() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    let backend = greeting("one");
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    gateway.put_yaml(Policy, "p", "addresses: {deny: [127.0.0.1]}");
    gateway.put_tcp_service("s", &[backend.address], "policies: [p]");
    assert_eq!(gateway.greeting(), "");
    gateway.put_tcp_service("s", &[backend.address], "{}");
    assert_eq!(gateway.greeting(), "one;");
    let policy = "{listeners: ['*'], addresses: {deny: [127.0.0.1]}}";
    gateway.put_yaml(Policy, "p", policy);
    assert_eq!(gateway.greeting(), "");
}

#[test]
fn an_open_connection_counts_against_the_limits() {
    let limits = "limits: {maxRequests: 1, maxPending: 0}";
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    let backend = greeting("one");
    gateway.put_tcp_service("s", &[backend.address], limits);
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    let mut open = gateway.connect();
    assert_eq!(open.until(";"), "one;");
    assert_eq!(gateway.greeting(), "");
    gateway.await_ended("s", "limited", 1);
    converse(open, "");
    gateway.await_ended("s", "closed", 1);
    assert_eq!(gateway.greeting(), "one;");
}

#[test]
fn a_team_can_use_a_shared_service_only_if_it_is_for_tcp() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.add_team("prefixes: [shop-]");
    let backend = gateway.put_greeting("one");
    let http = service(&[backend.address]);
    gateway.put(&[(Service, "web", http.clone()), (Service, "shop-web", http)]);
    for (name, expected) in [("one", "one;"), ("web", ""), ("shop-web", "one;")] {
        gateway.put_tcp_route("shop-r", &format!("[{{name: {name}}}]"), &[]);
        assert_eq!(gateway.greeting(), expected, "{name}");
    }
}

/// The PROXY header of a client behind a balancer. The gateway only reports these addresses.
const PROXIED: &str = "PROXY TCP4 192.0.2.1 192.0.2.2 11 22\r\n";

fn behind_a_balancer() -> Gateway {
    Gateway::tcp(ListenerOptions {
        proxy_protocol: true,
        ..ListenerOptions::default()
    })
}

#[test]
fn a_proxy_header_reports_the_client() {
    let backend = greeting("one");
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.put_tcp_service("s", &[backend.address], "proxyProtocol: v1");
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    let client = gateway.connect();
    let from = client.stream.local_addr().unwrap().port();
    let to = gateway.address.port();
    let expected = format!("one;PROXY TCP4 127.0.0.1 127.0.0.1 {from} {to}\r\nhi.");
    assert_eq!(converse(client, "hi"), expected);

    let mut gateway = behind_a_balancer();
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    let binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\xc0\0\x02\x02\0\x0b\0\x16";
    for (settings, header) in [
        ("{}", &b""[..]),
        ("proxyProtocol: v1", PROXIED.as_bytes()),
        ("proxyProtocol: v2", binary),
    ] {
        gateway.put_tcp_service("s", &[backend.address], settings);
        let mut client = gateway.connect();
        client.send(&format!("{PROXIED}hi"));
        client.stream.shutdown(Shutdown::Write).unwrap();
        let mut received = Vec::new();
        client.stream.read_to_end(&mut received).unwrap();
        assert_eq!(received, [b"one;", header, b"hi."].concat(), "{settings}");
    }
    assert_eq!(converse(gateway.connect(), "this is not a header\r\n"), "");
}

#[test]
fn policies_and_hashes_use_the_reported_address() {
    let mut gateway = behind_a_balancer();
    let addresses = ["one", "two"].map(|name| greeting(name).address);
    let hashing = "loadBalancing: {policy: ConsistentHash, hashOn: address}";
    gateway.put_tcp_service("s", &addresses, hashing);
    gateway.put_yaml(Policy, "p", "addresses: {allow: [192.0.2.0/24]}");
    gateway.put_tcp_route("r", "[{name: s}]", &["p"]);
    let from = |address: &str| converse(gateway.connect(), &PROXIED.replace("192.0.2.1", address));
    assert_eq!(from("198.51.100.1"), "");
    let chosen = (1..=40).map(|number| {
        let address = format!("192.0.2.{number}");
        let first = from(&address);
        assert_eq!(from(&address), first);
        first
    });
    assert_eq!(Vec::from_iter(chosen.unique().sorted()), ["one;.", "two;."]);
}

#[test]
fn a_drain_closes_a_connection_and_the_next_one_waits() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    let backend = gateway.put_greeting("s");
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    let mut open = gateway.connect();
    assert_eq!(open.until(";"), "s;");
    gateway.mark(backend.address, 600);
    let mut waiting = gateway.connect();
    assert_eq!(gateway.drain_once(backend.address).connections, 1);
    pass_until("drained", || {
        gateway.drain_once(backend.address).connections == 0
    });
    assert_eq!(open.until(";"), "");
    block_until("the connection waits", || gateway.count().waiting == 1);
    gateway.resume(backend.address);
    assert_eq!(passing(|| waiting.until(";")), "s;");
}

#[test]
fn an_idle_connection_is_closed() {
    let mut gateway = Gateway::tcp(ListenerOptions {
        stream_idle_timeout: Duration::from_millis(100),
        ..ListenerOptions::default()
    });
    gateway.put_greeting("one");
    gateway.put_tcp_route("r", "[{name: one}]", &[]);
    let mut client = gateway.connect();
    client.until(";");
    passing(|| gateway.await_ended("one", "idle", 1));
    assert!(client.is_closed());
}

#[test]
fn closing_the_listener_ends_its_connections() {
    let mut gateway = Gateway::tcp(ListenerOptions {
        drain_timeout: Duration::ZERO,
        ..ListenerOptions::default()
    });
    gateway.put_greeting("one");
    gateway.put_tcp_route("r", "[{name: one}]", &[]);
    let mut client = gateway.connect();
    assert_eq!(client.until(";"), "one;");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(gateway.handle.as_mut().unwrap().close(gateway.address));
    pass(100);
    gateway.await_ended("one", "drained", 1);
    assert!(client.is_closed());
}

#[test]
fn a_reset_of_either_side_resets_the_other() {
    let (sender, accepted) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |stream| drop(sender.send(stream)));
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.put_tcp_service("s", &[backend.address], "{}");
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    for is_by_client in [true, false] {
        let (mut first, mut second) = (gateway.connect().stream, accepted.recv().unwrap());
        if !is_by_client {
            std::mem::swap(&mut first, &mut second);
        }
        first.write_all(b"a part").unwrap();
        second.read_exact(&mut [0; 6]).unwrap();
        socket2::SockRef::from(&first)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(first);
        assert_eq!(
            second.read(&mut [0]).unwrap_err().kind(),
            ErrorKind::ConnectionReset
        );
    }
}

#[test]
fn an_option_ends_the_connections_of_an_endpoint_that_is_removed_or_unhealthy() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    let [primary, replica] = [greeting("primary"), greeting("replica")];
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    gateway.put_tcp_service("s", &[primary.address], "{}");
    let mut kept = gateway.connect();
    assert_eq!(kept.until(";"), "primary;");
    gateway.put_tcp_service("s", &[primary.address], "closeWhenDown: true");
    let mut closed = gateway.connect();
    assert_eq!(closed.until(";"), "primary;");
    gateway.put_tcp_service("s", &[replica.address], "closeWhenDown: true");
    pass(500);
    assert_eq!(
        closed.stream.read(&mut [0]).unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
    assert_eq!(converse(kept, "still"), "still.");

    // This endpoint fails its check once it accepts no further connections.
    let failing = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let check = "healthCheck: {active: {type: TCP, interval: 100ms, timeout: 10s}}";
    let addresses = [failing.local_addr().unwrap(), replica.address];
    gateway.put_tcp_service(
        "s",
        &addresses,
        &format!("{{closeWhenDown: true, {check}}}"),
    );
    failing.set_nonblocking(true).unwrap();
    let mut clients = Vec::new();
    let mut accepted = Vec::new();
    pass_until("two clients at the failing endpoint", || {
        let mut client = gateway.connect();
        client.send("x");
        clients.push(client);
        while let Ok((stream, _)) = failing.accept() {
            stream.set_nonblocking(true).unwrap();
            accepted.push(stream);
        }
        // The connections of health checks have no data.
        let of_clients = accepted
            .iter()
            .filter(|stream| matches!(stream.peek(&mut [0]), Ok(1)));
        of_clients.count() >= 2
    });
    drop(failing);
    let ended = gateway
        .metrics
        .streams
        .with_label_values(&["TCPRoute", "r", "s", "endpoint_down"]);
    pass_until("the end", || ended.get() > 1);
}

#[test]
fn a_block_ends_a_connection_and_refuses_the_next() {
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    let _backend = gateway.put_greeting("one");
    gateway.put_tcp_route("r", "[{name: one}]", &[]);
    let mut open = gateway.connect();
    assert_eq!(open.until(";"), "one;");
    gateway.block("/127.0.0.1", Duration::from_secs(600));
    assert_eq!(passing(|| open.until(";")), "");
    assert_eq!(gateway.greeting(), "");
}

#[test]
fn stalled_transfers_neither_stop_another_nor_leak_into_it() {
    let (sender, stalled) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |mut stream| {
        let mut letter = [0];
        stream.read_exact(&mut letter).unwrap();
        if letter == *b"!" {
            return stream.write_all(&vec![b'!'; 4 << 20]).unwrap();
        }
        stream
            .set_write_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        while stream.write_all(&[letter[0]; 65_536]).is_ok() {}
        drop(sender.send(stream));
    });
    let mut gateway = Gateway::tcp(ListenerOptions::default());
    gateway.put_tcp_service("s", &[backend.address], "{}");
    gateway.put_tcp_route("r", "[{name: s}]", &[]);
    let is_whole = || super::drains::rest(gateway.sent("!")) == vec![b'!'; 4 << 20];
    let clients = Vec::from_iter((0..40).map(|_| gateway.sent("x")));
    let _backends = Vec::from_iter(stalled.iter().take(clients.len()));
    assert!(is_whole());
    drop(clients);
    gateway.await_ended("s", "broken", 40);
    assert!(is_whole());
}
