//! Tests listeners that change while the proxy is running, and the distribution of connections
//! across workers.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::mpsc::channel;

use raftgate_model::Kind::{Route, Service};
use raftgate_observe::RequestSinks;
use raftgate_testing::ports::reserve_port;

use super::clock::pass;
use super::frames::{GOAWAY, Outcome, Wire, get};
use super::gateway::{Backend, Gateway, OK, block_until, field, route_to, service, status};
use crate::{ListenerOptions, bind};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
        .block_on(future)
}

/// Returns options with `debug_headers` enabled, so that a response shows which options were in
/// effect.
fn debug_options() -> ListenerOptions {
    ListenerOptions {
        debug_headers: true,
        ..ListenerOptions::default()
    }
}

fn has_debug_header(response: &str) -> bool {
    field(response, "raftgate-revision").is_some()
}

#[test]
pub(super) fn connections_are_spread_over_the_workers() {
    let backend = Backend::responding(OK);
    let bound = bind(
        ListenerOptions::default(),
        "127.0.0.1:0".parse().unwrap(),
        4,
    )
    .unwrap();
    let loads = bound.loads.clone();
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", route_to("s")),
    ];
    let gateway = Gateway::serving(bound, &documents, RequestSinks::default());
    let mut open = Vec::new();
    for number in 1..=64 {
        let mut wire = Wire::open(gateway.address);
        wire.send(&get(1, "/"));
        assert_eq!(wire.outcome(1), Outcome::Status(200));
        open.push(wire);
        let counts: Vec<usize> = (0..4).map(|worker| loads.of(worker)).collect();
        assert_eq!(counts.iter().sum::<usize>(), number);
        let least = counts.iter().min().unwrap();
        let most = counts.iter().max().unwrap();
        assert!(most - least <= 1 + least / 8, "{counts:?}");
    }
    drop(open);
    block_until("the end of all", || {
        (0..4).all(|worker| loads.of(worker) == 0)
    });
}

#[test]
fn the_connection_limit_applies_across_all_workers() {
    let backend = Backend::responding(OK);
    let options = ListenerOptions {
        connections_max: 10,
        ..ListenerOptions::default()
    };
    let bound = bind(options, "127.0.0.1:0".parse().unwrap(), 4).unwrap();
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", route_to("s")),
    ];
    let gateway = Gateway::serving(bound, &documents, RequestSinks::default());
    let connect = || {
        let mut client = gateway.connect();
        client.send(GET);
        client
    };
    let mut open = Vec::new();
    for _ in 0..10 {
        let mut client = connect();
        assert_eq!(status(&client.response()), 200);
        open.push(client);
    }
    // There are more waiting clients than workers. Each client is served as soon as any worker has
    // room.
    let mut waiting: Vec<_> = (0..8).map(|_| connect()).collect();
    block_until("one that waits", || {
        gateway.metrics.connections_held_back.get() > 0
    });
    assert_eq!(gateway.metrics.downstream_connections.get(), 10);
    drop(open);
    waiting
        .iter_mut()
        .for_each(|client| assert_eq!(status(&client.response()), 200));
}

#[test]
fn new_options_apply_to_new_connections_and_open_ones_close_gracefully() {
    let (go, wait) = channel::<()>();
    let wait = Mutex::new(wait);
    let backend = Backend::with(move |_, seen, stream| {
        if seen.bytes.starts_with("GET /slow") {
            wait.lock().unwrap().recv().unwrap();
        }
        stream.write_all(OK.as_bytes()).is_ok()
    });
    let mut gateway = Gateway::with(debug_options(), &backend);
    let mut client = gateway.connect();
    let mut wire = Wire::open(gateway.address);
    client.send(GET);
    assert!(has_debug_header(&client.response()));
    wire.send(&get(1, "/slow"));
    block_until("the slow request upstream", || backend.seen().len() == 2);
    let address = gateway.address;
    gateway
        .handle
        .as_mut()
        .unwrap()
        .set(address, &ListenerOptions::default(), &[]);
    block_until("the new options", || !has_debug_header(&gateway.get("/")));
    client.send(GET);
    let response = client.response();
    assert_eq!(
        (
            status(&response),
            field(&response, "connection"),
            has_debug_header(&response)
        ),
        (200, Some("close"), true)
    );
    assert!(client.is_closed());
    pass(100);
    // The connection gets a graceful GOAWAY, and the stream in flight still gets its response.
    let goaway = std::iter::from_fn(|| wire.frame())
        .find(|frame| frame.kind == GOAWAY)
        .unwrap();
    assert_eq!(goaway.number(4), 0);
    go.send(()).unwrap();
    assert_eq!(wire.outcome(1), Outcome::Status(200));
}

#[test]
fn the_first_connection_after_a_confirmed_change_has_the_new_options() {
    let backend = Backend::with(|_, _, stream| stream.write_all(OK.as_bytes()).is_ok());
    let mut gateway = Gateway::with(ListenerOptions::default(), &backend);
    let address = gateway.address;
    for debug_headers in [true, false].repeat(100) {
        let options = ListenerOptions {
            debug_headers,
            ..ListenerOptions::default()
        };
        let handle = gateway.handle.as_mut().unwrap();
        handle.set(address, &options, &[]);
        block_on(handle.changes_applied());
        assert_eq!(has_debug_header(&gateway.get("/")), debug_headers);
    }
}

#[test]
fn a_tunnel_outlives_a_change_of_its_listener() {
    let backend = Backend::raw(|mut stream| {
        let mut buffer = Vec::new();
        super::gateway::read_until(&mut stream, &mut buffer, "\r\n\r\n");
        write!(
            stream,
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: custom/1\r\n\r\n"
        )
        .unwrap();
        while !super::gateway::read_until(&mut stream, &mut buffer, "?").is_empty() {
            stream.write_all(b"!").unwrap();
        }
    });
    let mut gateway = Gateway::with(debug_options(), &backend);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: custom/1\r\n\r\n");
    assert_eq!(status(&client.until("\r\n\r\n")), 101);
    let address = gateway.address;
    let before = gateway.metrics.requests_active.get();
    gateway
        .handle
        .as_mut()
        .unwrap()
        .set(address, &ListenerOptions::default(), &[]);
    // A new connection confirms that the change has taken effect.
    block_until("the new options", || {
        let mut other = gateway.connect();
        other.send("GET / HTTP/1.1\r\nHost: a\r\nExpect: nothing\r\n\r\n");
        !has_debug_header(&other.response())
    });
    assert_eq!(gateway.metrics.requests_active.get(), before);
    client.send("?");
    assert_eq!(client.until("!"), "!");
}

#[test]
fn closing_a_listener_frees_its_port_and_leaves_the_others_running() {
    let backend = Backend::responding(OK);
    let mut gateway = Gateway::to(&backend);
    let handle = gateway.handle.as_mut().unwrap();
    let second = bind(debug_options(), reserve_port(), 1).unwrap();
    let address = second.address();
    handle.listen(second);
    let ask = || {
        let mut stream = TcpStream::connect(address).unwrap();
        stream
            .write_all(
                GET.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n")
                    .as_bytes(),
            )
            .unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    assert!(has_debug_header(&ask()));
    for _ in 0..3 {
        block_on(handle.close(address));
        assert!(TcpStream::connect(address).is_err());
        handle.listen(bind(debug_options(), address, 1).unwrap());
        assert!(has_debug_header(&ask()));
    }
    // Closing an unknown listener returns immediately, and the first listener is unaffected.
    block_on(handle.close("127.0.0.1:1".parse().unwrap()));
    assert_eq!(status(&gateway.get("/")), 200);
}
