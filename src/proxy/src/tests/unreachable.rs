//! Tests endpoints that refuse or drop connections.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use raftgate_model::Kind::{Route, Service};
use raftgate_observe::{AccessLog, Metrics, RequestSinks};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use super::clock::{pass_until, passing};
use super::gateway::{Backend, Gateway, OK, block_until, refusing, route_to, service, status};
use super::retries::{GET, body_of};
use crate::{ListenerOptions, bind};

#[test]
fn an_endpoint_that_refuses_costs_the_others_no_connections() {
    let backend = Backend::responding(OK);
    let unused_address = refusing();
    let documents = [
        (Service, "s", service(&[unused_address, backend.address])),
        (Route, "r", route_to("s")),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for _ in 0..20 {
        assert_eq!(status(&gateway.get("/")), 200);
    }
    assert_eq!(backend.connections(), 1);
}

/// An address whose accept queue is full, so that it drops all connection attempts like a
/// powered-off host.
struct Silent {
    address: SocketAddr,
    queued: Vec<TcpStream>,
    listener: Socket,
}

impl Silent {
    fn new() -> Silent {
        let listener = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        listener
            .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .unwrap();
        listener.listen(0).unwrap();
        let address = listener.local_addr().unwrap().as_socket().unwrap();
        let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok();
        let queued = std::iter::from_fn(connect).collect();
        Silent {
            address,
            queued,
            listener,
        }
    }

    /// Starts accepting connections, as if the host had recovered.
    fn responding(self) -> Backend {
        drop(self.queued);
        self.listener.listen(128).unwrap();
        Backend::at(self.listener.into(), OK)
    }
}

#[test]
fn an_unsent_request_is_tried_on_every_other_endpoint() {
    let backend = Backend::responding(OK);
    let post = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";
    for number in 0..8 {
        let spec = service(&[refusing(), refusing(), backend.address, refusing()]);
        // Each new gateway starts at a random endpoint, without any health state.
        let gateway = Gateway::start(
            ListenerOptions::default(),
            &[(Service, "s", spec), (Route, "r", route_to("s"))],
        );
        assert_eq!(status(&gateway.request(post)), 200, "{number}");
        assert_eq!(
            (0..12)
                .filter(|_| status(&gateway.request(post)) != 200)
                .count(),
            0,
            "{number}"
        );
    }
    assert!(backend.seen().iter().all(|seen| body_of(seen) == "hello"));
}

#[test]
fn a_silent_endpoint_is_skipped_by_all_workers_until_it_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("access.log");
    let (log, _writer) = AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
    let backend = Backend::responding(OK);
    let silent = Silent::new();
    let mut spec = service(&[silent.address, backend.address]);
    spec["connectTimeout"] = json!("300ms");
    let bound = bind(
        ListenerOptions::default(),
        "127.0.0.1:0".parse().unwrap(),
        2,
    )
    .unwrap();
    let sinks = RequestSinks {
        access_log: Some(log),
        traces: None,
    };
    let gateway = Gateway::serving(
        bound,
        &[(Service, "s", spec), (Route, "r", route_to("s"))],
        sinks,
    );
    let attempts = |count: usize| -> Vec<u64> {
        (0..count).for_each(|_| assert_eq!(status(&gateway.request(GET)), 200));
        let read = || std::fs::read_to_string(&path).unwrap();
        block_until("the lines", || read().matches('\n').count() >= count);
        let lines: Vec<Value> = read()
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        std::fs::File::options()
            .write(true)
            .open(&path)
            .unwrap()
            .set_len(0)
            .unwrap();
        lines
            .iter()
            .map(|line| line["attempts"].as_u64().unwrap())
            .collect()
    };
    // Each worker starts at a random endpoint. Repeat until a request hits the silent endpoint and
    // is retried.
    passing(|| while attempts(1) == [1] {});
    assert_eq!(attempts(30), [1; 30], "both workers know");
    let back = silent.responding();
    pass_until("a probe finds that it is back", || {
        assert_eq!(attempts(1), [1]);
        !back.seen().is_empty()
    });
}

#[test]
fn a_request_tries_few_endpoints_of_a_large_service_that_refuses() {
    let port = refusing().port();
    let all =
        (0..1000_u32).map(|host| SocketAddr::from(((0x7f04_0001 + host).to_be_bytes(), port)));
    let all = Vec::from_iter(all);
    let documents = [(Service, "s", service(&all)), (Route, "r", route_to("s"))];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let failed = gateway
        .metrics
        .upstream_connects
        .with_label_values(&["s", "failed"]);
    let attempts = Vec::from_iter((0..40).map(|_| {
        let before = failed.get();
        assert_eq!(status(&gateway.get("/")), 502);
        failed.get() - before
    }));
    assert_eq!(attempts[..31], [32; 31]);
    assert_eq!(attempts[32..], [3; 8]);

    let _backend = Backend::at(std::net::TcpListener::bind(all[500]).unwrap(), OK);
    pass_until("a probe finds the endpoint", || {
        status(&gateway.get("/")) == 200
    });
    assert!((0..20).all(|_| status(&gateway.get("/")) == 200));
}
