//! Tests marks, and what a drain counts and ends.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_model::drain::{Action, Claim, Mark};
use raftgate_model::{Command, Timestamp};
use raftgate_upstream::census::{Closing, EndpointUse, Place, Question, UseReport};
use serde_json::json;

use super::clock::{pass, pass_until, passing};
use super::gateway::{Backend, Client, Gateway, OK, block_until, field, refusing, service, status};
use super::revocations::{assert_open, streaming, websocket};
use super::tunnels::block_on;
use super::{frames, gateway, http2_backends};

pub(super) const GET: &str = "GET / HTTP/1.1\r\nHost: a.example\r\n\r\n";

impl Gateway {
    fn claim(&mut self, target: &str, action: Action) {
        let now = raftgate_base::clock::now();
        let claim = Claim {
            service: "s".into(),
            target: target.into(),
            action,
            now,
            is_time_confirmed: true,
        };
        self.state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".into(),
            body: claim.command(),
        });
        self.publish();
        self.count();
    }

    /// Marks endpoints of service `s`.
    pub(super) fn mark(&mut self, target: impl ToString, seconds: u64) {
        self.mark_with_wait(target, seconds, None);
    }

    pub(super) fn mark_with_wait(
        &mut self,
        target: impl ToString,
        seconds: u64,
        wait_millis: Option<u64>,
    ) {
        let millis = 1000 * seconds;
        let until = raftgate_base::clock::now().plus_millis(millis);
        self.claim(
            &target.to_string(),
            Action::Acquire(Mark {
                owner: "a".into(),
                actor: "a".into(),
                until,
                millis,
                wait_millis,
            }),
        );
    }

    pub(super) fn resume(&mut self, target: impl ToString) {
        self.claim(&target.to_string(), Action::Release("a".into()));
    }

    pub(super) fn count(&self) -> UseReport {
        block_on(self.endpoints.census(Question::Count("s".into()))).unwrap()
    }

    fn drain_with(&self, service: &str, address: SocketAddr, closing: Closing) -> EndpointUse {
        self.round(service, address, Some(closing))
    }

    fn round(&self, service: &str, address: SocketAddr, closing: Option<Closing>) -> EndpointUse {
        let place = Place {
            service: service.into(),
            address: address.to_string(),
        };
        let report = block_on(
            self.endpoints
                .census(Question::Drain(vec![place.clone()], closing)),
        );
        report.unwrap().sums().remove(&place).unwrap()
    }

    /// Runs one round of a drain at service `s`.
    pub(super) fn drain_once(&self, address: SocketAddr) -> EndpointUse {
        self.drain_with("s", address, Closing::default())
    }

    pub(super) fn sent(&self, request: &str) -> Client {
        let mut client = self.connect();
        client.send(request);
        client
    }

    fn await_drained(&self, service: &str, address: SocketAddr) {
        block_until("drained", || {
            self.drain_with(service, address, Closing::default()) == EndpointUse::default()
        });
    }
}

/// Starts a backend that sends each response that the test passes to it.
fn held() -> (Backend, mpsc::Sender<&'static str>) {
    let (sender, responses) = mpsc::channel::<&str>();
    let responses = Mutex::new(responses);
    let backend = Backend::with(move |_, _, stream| {
        responses
            .lock()
            .unwrap()
            .recv()
            .is_ok_and(|response| stream.write_all(response.as_bytes()).is_ok())
    });
    (backend, sender)
}

pub(super) fn rest(mut client: Client) -> Vec<u8> {
    let mut bytes = client.rest();
    drop(client.stream.read_to_end(&mut bytes));
    bytes
}

#[test]
fn a_request_counts_after_its_endpoint_has_left_and_only_force_cuts_it() {
    let (old, responses) = held();
    let mut gateway = Gateway::to(&old);
    let mut first = gateway.sent(GET);
    block_until("the first request arrives", || old.seen().len() == 1);
    assert!(gateway.drain_once(old.address).is_in_use);
    gateway.put(&[(Service, "s", service(&[refusing()]))]);
    assert_eq!(
        gateway
            .count()
            .sums()
            .into_values()
            .map(|usage| usage.requests)
            .sum::<u64>(),
        1
    );
    gateway.drain_once(old.address);
    pass(40_000);
    let usage = gateway.drain_once(old.address);
    assert_eq!((usage.is_in_use, usage.requests), (false, 1));
    assert_eq!(
        usage.examples[0].describe(|_| true),
        "a request from 127.0.0.1 to route r, open for 40s"
    );
    responses.send(OK).unwrap();
    assert_eq!(status(&first.response()), 200);
    gateway.await_drained("s", old.address);

    gateway.put(&[(Service, "s", service(&[old.address]))]);
    let mut second = gateway.sent(GET);
    block_until("the second request arrives", || old.seen().len() == 2);
    gateway.put(&[(Service, "s", service(&[refusing()]))]);
    let forced = Closing {
        grace: Some(Duration::from_secs(1)),
        is_forced: true,
    };
    pass_until("the request is cut", || {
        gateway.drain_with("s", old.address, forced).requests == 0
    });
    assert_eq!(status(&second.response()), 503);
}

#[test]
fn a_drain_closes_websockets_and_ends_event_streams_after_their_grace() {
    let old = streaming();
    let events = Backend::with(|_, _, stream| {
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";
        write!(stream, "{head}9\r\ndata: 1\n\n\r\n").is_ok()
    });
    let mut gateway = Gateway::to(&old);
    let mut socket = websocket(&gateway, "A: b");
    gateway.put(&[(Service, "s", service(&[events.address]))]);
    let mut stream = gateway.sent(GET);
    stream.until("data: 1\n\n\r\n");
    gateway.put(&[(Service, "s", service(&[refusing()]))]);
    pass(1000);
    assert_open(&mut socket);

    assert_eq!(gateway.drain_once(old.address).websockets, 1);
    assert_eq!(gateway.drain_once(events.address).streams, 1);
    pass_until("the WebSocket is closed", || {
        gateway.drain_once(old.address).websockets == 0
    });
    assert_eq!(passing(|| rest(socket))[2..4], 1012_u16.to_be_bytes());
    assert_eq!(gateway.drain_once(events.address).streams, 1);
    pass(30_000);
    pass_until("the stream has ended", || {
        gateway.drain_once(events.address).streams == 0
    });
    assert_eq!(stream.until("0\r\n\r\n"), "0\r\n\r\n");
}

#[test]
fn a_drain_ends_a_grpc_stream_as_unavailable() {
    let drain = |gateway: &mut Gateway, address| {
        gateway.mark(address, 600);
        assert_eq!(gateway.drain_once(address).streams, 1);
        pass_until("the stream has ended", || {
            gateway.drain_once(address).streams == 0
        });
    };
    assert_eq!(super::revocations::status_of_grpc_stream_after(drain), "14");
}

#[test]
fn a_drain_closes_nothing_of_another_service_at_the_same_address() {
    let backend = streaming();
    let mut gateway = Gateway::to(&backend);
    gateway.put(&[(Service, "t", service(&[backend.address]))]);
    let mut socket = websocket(&gateway, "A: b");
    for _ in 0..2 {
        assert_eq!(
            gateway.drain_with("t", backend.address, Closing::default()),
            EndpointUse::default()
        );
        pass(3000);
    }
    assert_open(&mut socket);
}

#[test]
fn a_request_in_a_guard_delays_the_drain_and_the_guard_counts_too() {
    let old = Backend::responding(OK);
    let (guard, verdicts) = held();
    let mut gateway = Gateway::to(&old);
    gateway.put(&[(Service, "auth", service(&[guard.address]))]);
    gateway.put_yaml(
        Policy,
        "p",
        "{listeners: ['*'], externalAuth: {backendRef: {name: auth}}}",
    );
    let mut client = gateway.sent(GET);
    block_until("the guard is called", || guard.seen().len() == 1);
    gateway.put(&[
        (Service, "s", service(&[refusing()])),
        (Service, "auth", service(&[refusing()])),
    ]);
    assert_eq!(gateway.drain_once(old.address).pending, 1);
    assert_eq!(
        gateway
            .drain_with("auth", guard.address, Closing::default())
            .requests,
        1
    );
    verdicts.send(OK).unwrap();
    assert_eq!(status(&client.response()), 200);
    gateway.await_drained("s", old.address);
    gateway.await_drained("auth", guard.address);
}

#[test]
fn a_request_delays_only_the_drains_of_what_it_can_still_reach() {
    let [later, other_guard] = [OK; 2].map(Backend::responding);
    let (guard, verdicts) = held();
    let mut gateway = Gateway::to(&later);
    let [auth, other] = [guard.address, other_guard.address].map(|address| service(&[address]));
    gateway.put(&[
        (Service, "s", service(&[refusing()])),
        (Service, "auth", auth),
        (Service, "other", other),
    ]);
    gateway.put_yaml(
        Policy,
        "p",
        "{listeners: ['*'], externalAuth: {backendRef: {name: auth}}}",
    );
    gateway.put_yaml(
        Policy,
        "unused",
        "{externalAuth: {backendRef: {name: other}}}",
    );
    let mut client = gateway.sent(GET);
    block_until("the guard is called", || guard.seen().len() == 1);
    gateway.put(&[
        (Service, "s", service(&[later.address])),
        (Service, "other", service(&[refusing()])),
    ]);
    gateway.put_yaml(Route, "r", "{rules: [{backendRefs: [{name: other}]}]}");
    assert_eq!(
        gateway.drain_with("other", other_guard.address, Closing::default()),
        EndpointUse::default()
    );
    // The request's own endpoint refuses, so it chooses among the current ones.
    assert_eq!(gateway.drain_once(later.address).pending, 1);
    verdicts.send(OK).unwrap();
    assert_eq!((status(&client.response()), later.seen().len()), (200, 1));
    gateway.await_drained("s", later.address);
}

#[test]
fn a_request_at_another_endpoint_delays_only_the_drain_of_an_old_process() {
    let (busy, responses) = held();
    let removed = Backend::responding(OK);
    let mut gateway = Gateway::to(&busy);
    let reserve = json!({"address": removed.address, "priority": 1});
    gateway.put(&[(
        Service,
        "s",
        json!({"endpoints": [{"address": busy.address}, reserve]}),
    )]);
    gateway.put_yaml(
        Route,
        "r",
        "{rules: [{backendRefs: [{name: s}], retry: {attempts: 1, codes: [503]}}]}",
    );
    let mut client = gateway.sent(GET);
    block_until("the request arrives", || busy.seen().len() == 1);
    block_on(
        gateway
            .handle
            .as_ref()
            .unwrap()
            .succession()
            .refuse_requests(),
    );
    assert_eq!(gateway.drain_once(removed.address).pending, 1);
    gateway.put(&[(Service, "s", service(&[busy.address]))]);
    assert_eq!(gateway.drain_once(removed.address), EndpointUse::default());
    for response in ["HTTP/1.1 503 Down\r\nContent-Length: 0\r\n\r\n", OK] {
        responses.send(response).unwrap();
    }
    assert_eq!(
        (status(&passing(|| client.response())), removed.seen().len()),
        (200, 0)
    );
}

#[test]
fn a_mirrored_request_counts_after_the_client_has_its_response() {
    let (mirror, responses) = held();
    let mut gateway = Gateway::to(&Backend::responding(OK));
    let filter = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "m"}}});
    let route = json!({"rules": [{"backendRefs": [{"name": "s"}], "filters": [filter]}]});
    gateway.put(&[
        (Service, "m", service(&[mirror.address])),
        (Route, "r", route),
    ]);
    assert!(
        gateway
            .drain_with("m", mirror.address, Closing::default())
            .is_in_use
    );
    assert_eq!(status(&gateway.get("/")), 200);
    block_until("the copy arrives", || mirror.seen().len() == 1);
    gateway.put(&[(Service, "m", service(&[refusing()]))]);
    assert_eq!(
        gateway
            .drain_with("m", mirror.address, Closing::default())
            .requests,
        1
    );
    responses.send(OK).unwrap();
    gateway.await_drained("m", mirror.address);
}

#[test]
fn a_session_keeps_an_endpoint_without_a_weight_in_use_until_it_is_marked() {
    let [old, new] = [OK; 2].map(Backend::responding);
    let mut gateway = Gateway::to(&old);
    super::sessions::enable_sessions(&mut gateway);
    gateway.put_yaml(
        Route,
        "r",
        "{rules: [{backendRefs: [{name: s}], sessionPersistence: {}}]}",
    );
    let first = gateway.get("/");
    let cookie = field(&first, "set-cookie")
        .unwrap()
        .split(';')
        .next()
        .unwrap();
    let request = GET.replace("\r\n\r\n", &format!("\r\nCookie: {cookie}\r\n\r\n"));
    gateway.put(&[(
        Service,
        "s",
        json!({"endpoints": [{"address": old.address, "weight": 0}, {"address": new.address}]}),
    )]);
    assert_eq!(status(&gateway.request(&request)), 200);
    assert!(old.seen().len() == 2 && gateway.drain_once(old.address).is_in_use);
    gateway.mark(old.address, 60);
    assert_eq!(status(&gateway.request(&request)), 200);
    assert!(old.seen().len() == 2 && !gateway.drain_once(old.address).is_in_use);
}

#[test]
fn a_mark_keeps_requests_away_until_it_ends_by_itself() {
    let [marked, other] = [OK; 2].map(Backend::responding);
    let mut gateway = Gateway::to(&marked);
    gateway.put(&[(Service, "s", service(&[marked.address, other.address]))]);
    gateway.mark(marked.address, 10);
    for _ in 0..6 {
        assert_eq!(status(&gateway.get("/")), 200);
    }
    pass(4000);
    assert_eq!(marked.seen().len(), 0);
    assert_eq!(
        gateway.drain_once(marked.address).marked_for,
        Some(Duration::from_secs(6))
    );
    pass(6000);
    assert!(gateway.drain_once(marked.address).is_in_use);
    block_until("the endpoint is used again", || {
        status(&gateway.get("/")) == 200 && !marked.seen().is_empty()
    });
}

#[test]
fn a_retry_chooses_among_the_current_endpoints() {
    let (old, responses) = held();
    let new = Backend::responding(OK);
    let mut gateway = Gateway::to(&old);
    gateway.put_yaml(
        Route,
        "r",
        "{rules: [{backendRefs: [{name: s}], retry: {attempts: 2, codes: [503]}}]}",
    );
    let mut client = gateway.sent(GET);
    block_until("the request arrives", || old.seen().len() == 1);
    gateway.put(&[(Service, "s", service(&[new.address]))]);
    responses
        .send("HTTP/1.1 503 Down\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    assert_eq!(status(&passing(|| client.response())), 200);
    assert_eq!((old.seen().len(), new.seen().len()), (1, 1));
}

/// A gateway that has one idle connection to its backend.
struct Idle {
    gateway: Gateway,
    address: SocketAddr,
    protocol: &'static str,
    /// The number of the backend's connections.
    open: Arc<AtomicUsize>,
    /// The client, for which a connection that is logged in stays open.
    _client: Client,
}

impl Idle {
    /// Returns a gateway for each kind of pool, after each way of taking its endpoint out of use.
    fn out_of_use() -> impl Iterator<Item = Idle> {
        let logs_in = GET.replace("\r\n\r\n", "\r\nAuthorization: NTLM a\r\n\r\n");
        let cases = itertools::iproduct!(
            ["http1", "h2c"],
            [GET.to_owned(), logs_in],
            ["mark", "weight", "removal"]
        );
        cases.map(|(protocol, request, way)| {
            let mut idle = Idle::start(protocol, &request);
            assert!(idle.gateway.drain_once(idle.address).is_in_use);
            match way {
                "mark" => idle.gateway.mark(idle.address, 600),
                "weight" => idle.list(json!([{"address": idle.address, "weight": 0}])),
                _ => idle.list(json!([{"address": refusing()}])),
            }
            idle
        })
    }

    fn start(protocol: &'static str, request: &str) -> Idle {
        let open = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&open);
        let backend = Backend::raw(move |mut stream| {
            count.fetch_add(1, SeqCst);
            stream.set_read_timeout(None).unwrap();
            if protocol == "h2c" {
                let mut wire = http2_backends::begin(stream).unwrap();
                while let Some(frame) = wire.frame() {
                    if frame.kind == frames::HEADERS {
                        wire.send(&frames::head(frame.stream, true, &[(":status", "200")]));
                    }
                }
            } else {
                while gateway::read_message(&mut stream, &mut Vec::new()).1 {
                    stream.write_all(OK.as_bytes()).unwrap();
                }
            }
            count.fetch_sub(1, SeqCst);
        });
        let spec = json!({"protocol": protocol, "endpoints": [{"address": backend.address}]});
        let gateway = http2_backends::gateway_to(spec);
        let mut client = gateway.sent(request);
        assert_eq!(status(&client.response()), 200);
        block_until("the request has ended", || {
            gateway.count().endpoints.is_empty()
        });
        Idle {
            gateway,
            address: backend.address,
            protocol,
            open,
            _client: client,
        }
    }

    fn list(&mut self, endpoints: serde_json::Value) {
        let spec = json!({"protocol": self.protocol, "endpoints": endpoints});
        self.gateway.put(&[(Service, "s", spec)]);
    }

    fn is_closed(&self) -> bool {
        self.open.load(SeqCst) == 0
    }
}

#[test]
fn a_drain_counts_idle_connections_until_it_has_closed_them() {
    for idle in Idle::out_of_use() {
        for _ in 0..2 {
            assert_eq!(idle.gateway.round("s", idle.address, None).connections, 1);
        }
        block_until("drained", || {
            idle.gateway.drain_once(idle.address).connections == 0
        });
        block_until("the backend has no connection", || idle.is_closed());
    }
}

#[test]
fn idle_connections_of_an_unused_endpoint_close_early_without_a_drain() {
    for idle in Idle::out_of_use() {
        let started = raftgate_base::time::now();
        pass_until("the backend has no connection", || idle.is_closed());
        assert!(raftgate_base::time::since(started) < Duration::from_secs(55));
    }
}

#[test]
fn a_round_that_only_counts_ends_no_stream() {
    let backend = streaming();
    let mut gateway = Gateway::to(&backend);
    let mut socket = websocket(&gateway, "A: b");
    gateway.mark(backend.address, 600);
    for _ in 0..2 {
        assert_eq!(gateway.round("s", backend.address, None).websockets, 1);
        pass(3000);
    }
    assert_open(&mut socket);
}
