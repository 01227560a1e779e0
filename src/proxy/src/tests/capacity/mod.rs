//! Tests the queue of a service with `capacity`, on one node.

mod callers;
mod protocols;

use std::collections::HashSet;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raftgate_model::Kind::{Route, Service};
use raftgate_model::Name;
use raftgate_model::drain::ALL;
use raftgate_overload::Usage;
use serde_json::{Value, json};

use super::clock::{pass, pass_until, passing};
use super::gateway::{
    Backend, Client, Gateway, OK, block_until, field, refusing, route_to, service, status,
};
use crate::ListenerOptions;

/// A backend that works on each request until the test finishes its path, even if the client has left.
pub(super) struct Workers {
    pub(super) backend: Backend,
    finished: Arc<(Mutex<HashSet<String>>, Condvar)>,
}

fn path_of(request: &str) -> &str {
    request.split(' ').nth(1).unwrap()
}

impl Workers {
    pub(super) fn start() -> Workers {
        let finished = Arc::<(Mutex<HashSet<String>>, Condvar)>::default();
        let shared = Arc::clone(&finished);
        let backend = Backend::with(move |_, request, stream| {
            let is_open = |paths: &mut HashSet<String>| {
                !paths.contains(path_of(&request.bytes)) && !paths.contains("*")
            };
            let waited =
                shared
                    .1
                    .wait_while_for(&mut shared.0.lock(), is_open, Duration::from_secs(30));
            !waited.timed_out() && stream.write_all(OK.as_bytes()).is_ok()
        });
        Workers { backend, finished }
    }

    /// Lets the requests for a path end, or all with `*`.
    pub(super) fn finish(&self, path: &str) {
        self.finished.0.lock().insert(path.to_owned());
        self.finished.1.notify_all();
    }

    /// Waits for the request with this number, and returns its path.
    pub(super) fn path(&self, number: usize) -> String {
        block_until("the backend has the request", || {
            self.backend.seen().len() > number
        });
        path_of(&self.backend.seen()[number].bytes).to_owned()
    }

    /// Finishes the requests from this number on, one at a time, and returns their paths.
    fn order(&self, numbers: std::ops::Range<usize>) -> String {
        let paths = numbers
            .map(|number| self.path(number))
            .inspect(|path| self.finish(path));
        Vec::from_iter(paths).join(" ")
    }
}

/// Starts a gateway that trusts `X-Forwarded-For`. Its service has a limit of two, unless `fields` say otherwise.
fn gateway(backends: &[&Backend], fields: Value) -> Gateway {
    let options = ListenerOptions {
        trusted_proxies: vec![([127, 0, 0, 1].into(), 32)],
        ..ListenerOptions::default()
    };
    Gateway::start(
        options,
        &[
            (Service, "s", spec(backends, fields)),
            (Route, "r", route_to("s")),
        ],
    )
}

fn spec(backends: &[&Backend], fields: Value) -> Value {
    let mut spec = service(&Vec::from_iter(
        backends.iter().map(|backend| backend.address),
    ));
    spec["capacity"] = json!({"total": 1});
    spec.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    spec
}

impl Gateway {
    pub(super) fn usage(&self, service: &str) -> Usage {
        let table = self.live.load();
        let service = table.service(&Name::new(service).unwrap()).unwrap();
        self.endpoints.load(&service.id).pool().usage()
    }

    fn await_usage(&self, open: u32, waiting: u32) {
        let counts = |usage: Usage| (usage.open, usage.waiting);
        block_until(&format!("{open} open and {waiting} waiting"), || {
            counts(self.usage("s")) == (open, waiting)
        });
    }

    /// Sends a request, and waits until it is open or waiting. The letter after the slash decides the client's address.
    fn enter(&self, path: &str, headers: &str) -> Client {
        let count = || {
            let usage = self.usage("s");
            usage.open + usage.waiting
        };
        let before = count();
        let address = format!("10.0.0.{}", path.as_bytes()[1]);
        let client = self.sent(&format!(
            "GET {path} HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-For: {address}\r\n{headers}\r\n"
        ));
        block_until("the request has entered", || count() > before);
        client
    }

    /// Takes both places. `/z1` is the first request at the backend.
    fn fill(&self, workers: &Workers) -> [Client; 2] {
        [("/z1", 0), ("/z2", 1)].map(|(path, number)| {
            let client = self.enter(path, "");
            workers.path(number);
            client
        })
    }
}

#[test]
pub(super) fn a_request_leaves_the_queue_after_max_wait_or_its_rules_timeout() {
    let workers = Workers::start();
    let mut gateway = gateway(&[&workers.backend], json!({"breaker": {"minRequests": 1}}));
    let mut open = gateway.fill(&workers);
    for (rule, millis) in [("name: a", 10_000), ("timeouts: {request: 2s}", 2000)] {
        gateway.put_yaml(
            Route,
            "r",
            &format!(
                "{{rules: [{{backendRefs: [{{name: s}}], retry: {{codes: [503]}}, {rule}}}]}}"
            ),
        );
        let mut client = gateway.enter("/a", "");
        pass(millis - 100);
        assert_eq!(gateway.usage("s").waiting, 1);
        pass(200);
        let response = client.response();
        assert_eq!(
            (status(&response), field(&response, "retry-after")),
            (503, Some("1")),
            "{response}"
        );
        assert!(
            field(&response, "proxy-status")
                .unwrap()
                .contains("error=overloaded"),
            "{response}"
        );
    }
    assert!(gateway.has_metric(r#"raftgate_limit_exceeded_total{limit="capacity",service="s"} 2"#));
    assert!(gateway.has_metric(r#"raftgate_queue_duration_seconds_count{service="s"} 2"#));
    workers.finish("*");
    assert_eq!(
        open.each_mut().map(|client| status(&client.response())),
        [200; 2]
    );
    assert_eq!(
        (status(&gateway.get("/")), workers.backend.seen().len()),
        (200, 3),
        "no retry, and no open breaker"
    );
    gateway.await_usage(0, 0);
}

#[test]
fn a_request_keeps_its_place_while_the_backend_works_for_a_client_that_has_left() {
    let workers = Workers::start();
    let gateway = gateway(&[&workers.backend], json!({}));
    drop(gateway.fill(&workers));
    block_until("the clients have left", || {
        gateway.has_metric("raftgate_requests_active 0")
    });
    let _waiting = ["/a", "/b"].map(|path| gateway.enter(path, ""));
    gateway.await_usage(2, 2);
    workers.finish("/z1");
    assert_eq!(workers.path(2), "/a");
    pass(9000);
    gateway.await_usage(2, 1);
    workers.finish("/a");
    workers.finish("/b");
    gateway.await_usage(1, 0);
    pass(21_100);
    gateway.await_usage(0, 0);
}

#[test]
fn a_broken_upload_keeps_its_place_until_the_backend_has_found_its_end() {
    let busy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = json!({"endpoints": [{"address": busy.local_addr().unwrap()}]});
    let gateway = gateway(&[], endpoints);
    let client = gateway.sent("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\nhello");
    let (connection, _) = busy.accept().unwrap();
    connection.peek(&mut [0]).unwrap();
    drop(client);
    block_until("the client has left", || {
        gateway.has_metric("raftgate_requests_active 0")
    });
    assert!(
        std::io::read_to_string(&connection)
            .unwrap()
            .starts_with("POST /")
    );
    assert_eq!(gateway.usage("s").open, 1);
    drop(connection);
    gateway.await_usage(0, 0);
}

#[test]
fn a_backend_that_cancels_its_work_frees_the_place() {
    let backend = Backend::with(|_, _, _| true);
    let gateway = gateway(&[&backend], json!({}));
    let client = gateway.enter("/a", "");
    block_until("the backend has the request", || backend.seen().len() == 1);
    drop(client);
    gateway.await_usage(0, 0);
}

#[test]
fn a_retry_after_a_timeout_needs_a_further_place() {
    let workers = Workers::start();
    let mut gateway = gateway(&[&workers.backend], json!({}));
    let route = "{rules: [{backendRefs: [{name: s}], retry: {attempts: 5, backoff: 0s}, \
                 timeouts: {backendRequest: 100ms}}]}";
    gateway.put_yaml(Route, "r", route);
    let mut client = gateway.enter("/a", "");
    for number in 0..2 {
        workers.path(number);
        pass(100);
    }
    gateway.await_usage(2, 1);
    workers.finish("*");
    assert_eq!(
        (status(&client.response()), workers.backend.seen().len()),
        (200, 3)
    );
}

#[test]
fn a_client_that_leaves_the_queue_costs_nothing_even_with_a_body() {
    let workers = Workers::start();
    let gateway = gateway(&[&workers.backend], json!({}));
    let _open = gateway.fill(&workers);
    let head = "POST /a HTTP/1.1\r\nHost: a.example\r\nContent-Length: 5\r\n\r\n";
    let mut clients = [head; 2].map(|head| gateway.sent(head));
    gateway.await_usage(2, 2);
    clients.iter_mut().for_each(|client| client.send("hello"));
    let [leaving, mut staying] = clients;
    drop(leaving);
    gateway.await_usage(2, 1);
    workers.finish("*");
    assert_eq!(
        (status(&staying.response()), workers.backend.seen().len()),
        (200, 3)
    );
    assert!(workers.backend.seen()[2].bytes.ends_with("\r\n\r\nhello"));
}

#[test]
fn the_limit_follows_the_usable_endpoints() {
    let [first, second] = [OK; 2].map(Backend::responding);
    let mut gateway = gateway(&[&first, &second], json!({"capacity": {"perEndpoint": 4}}));
    gateway.get("/");
    assert_eq!(gateway.usage("s").limit, Some(12));
    gateway.mark(second.address, 600);
    pass_until("a marked endpoint does not count", || {
        gateway.usage("s").limit == Some(6)
    });
    gateway.resume(second.address);
    let mut spec = spec(&[&first, &second], json!({"capacity": {"perEndpoint": 4}}));
    spec["endpoints"]
        .as_array_mut()
        .unwrap()
        .push(json!({"address": refusing()}));
    gateway.put(&[(Service, "s", spec)]);
    pass_until("a new endpoint counts", || {
        gateway.usage("s").limit == Some(18)
    });
    (0..3).for_each(|_| assert_eq!(status(&gateway.get("/")), 200));
    pass_until("an unreachable endpoint does not count", || {
        gateway.usage("s").limit == Some(12)
    });
}

#[test]
fn a_waiting_request_gets_the_current_endpoints_and_limits() {
    let (old, new) = (Workers::start(), Backend::responding(OK));
    let mut gateway = gateway(&[&old.backend], json!({}));
    let _open = gateway.fill(&old);
    let mut client = gateway.enter("/a", "");
    gateway.put(&[(Service, "s", service(&[new.address]))]);
    pass(100);
    assert_eq!(
        (
            status(&client.response()),
            old.backend.seen().len(),
            new.seen().len()
        ),
        (200, 2, 1)
    );
}

#[test]
fn a_request_that_finds_all_endpoints_marked_frees_its_place_and_outlasts_max_wait() {
    let workers = Workers::start();
    let mut gateway = gateway(&[&workers.backend], json!({}));
    let _open = gateway.fill(&workers);
    let mut clients = ["/a", "/b", "/c"].map(|path| gateway.enter(path, ""));
    gateway.mark(ALL, 600);
    workers.finish("*");
    block_until("the requests wait for an endpoint", || {
        gateway.count().waiting == 3
    });
    gateway.await_usage(0, 0);
    pass(15_000);
    gateway.resume(ALL);
    assert_eq!(
        passing(|| clients.each_mut().map(|client| status(&client.response()))),
        [200; 3]
    );
}

#[test]
fn a_fallback_gets_the_request_that_has_waited_in_vain() {
    let (workers, fallback) = (Workers::start(), Backend::responding(OK));
    let mut gateway = gateway(&[&workers.backend], json!({}));
    let fields =
        json!({"capacity": {"total": 1, "maxWait": "200ms"}, "fallback": {"service": "f"}});
    gateway.put(&[
        (Service, "f", service(&[fallback.address])),
        (Service, "s", spec(&[&workers.backend], fields)),
    ]);
    let _open = gateway.fill(&workers);
    let mut client =
        gateway.sent("POST /a HTTP/1.1\r\nHost: a.example\r\nContent-Length: 5\r\n\r\nhello");
    gateway.await_usage(2, 1);
    pass(200);
    assert_eq!(status(&client.response()), 200);
    assert!(fallback.seen()[0].bytes.ends_with("hello"));
}

#[test]
fn a_session_returns_to_its_endpoint_after_the_wait() {
    let workers = [(); 2].map(|()| Workers::start());
    let mut gateway = gateway(&[&workers[0].backend, &workers[1].backend], json!({}));
    super::sessions::enable_sessions(&mut gateway);
    gateway.put_yaml(
        Route,
        "r",
        "{rules: [{backendRefs: [{name: s}], sessionPersistence: {}}]}",
    );
    workers.iter().for_each(|workers| workers.finish("/first"));
    let response = gateway.get("/first");
    let cookie = format!(
        "Cookie: {}\r\n",
        field(&response, "set-cookie")
            .unwrap()
            .split(';')
            .next()
            .unwrap()
    );
    gateway.await_usage(0, 0);
    let mut clients = ["/a1", "/a2", "/a3", "/a4", "/a5"].map(|path| gateway.enter(path, &cookie));
    workers.iter().for_each(|workers| workers.finish("*"));
    assert!(
        clients
            .iter_mut()
            .all(|client| status(&client.response()) == 200)
    );
    assert_eq!(
        workers
            .iter()
            .map(|workers| workers.backend.seen().len())
            .max(),
        Some(6)
    );
}

#[test]
fn late_health_checks_exclude_a_hanging_endpoint_but_not_a_busy_one() {
    for is_busy in [true, false] {
        let workers = Workers::start();
        let check = json!({"active": {"path": "/check", "interval": "200ms", "timeout": "100ms", "unhealthyAfter": 2}});
        let gateway = gateway(&[&workers.backend], json!({"healthCheck": check}));
        workers.finish("/first");
        assert_eq!(status(&gateway.get("/first")), 200);
        gateway.await_usage(0, 0);
        let _open = is_busy.then(|| ["/a", "/b"].map(|path| gateway.enter(path, "")));
        let checks = || {
            workers
                .backend
                .seen()
                .iter()
                .filter(|seen| path_of(&seen.bytes) == "/check")
                .count()
        };
        let is_excluded = || !gateway.endpoints.excluded(&gateway.live.load()).is_empty();
        pass_until("several checks", || checks() > 6);
        assert_eq!(is_excluded(), !is_busy);
    }
}

#[test]
fn the_default_balancing_avoids_a_slow_endpoint_and_round_robin_does_not() {
    for (settings, most) in [
        (json!({}), 1),
        (json!({"slowStart": "1s"}), 1),
        (json!({"policy": "RoundRobin"}), 4),
    ] {
        let (slow, fast) = (Workers::start(), Backend::responding(OK));
        let mut spec = service(&[slow.backend.address, fast.address]);
        spec["loadBalancing"] = settings;
        let gateway = Gateway::start(
            ListenerOptions::default(),
            &[(Service, "s", spec), (Route, "r", route_to("s"))],
        );
        let mut clients = Vec::new();
        for count in 1..=8 {
            clients.push(gateway.sent("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n"));
            block_until("only the slow endpoint has requests", || {
                let open = slow.backend.seen().len();
                open + fast.seen().len() == count
                    && gateway.endpoints.requests_in_flight() as usize == open
            });
        }
        assert_eq!(slow.backend.seen().len(), most);
    }
}
