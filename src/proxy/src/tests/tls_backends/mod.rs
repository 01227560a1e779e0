//! Tests services that use TLS: which endpoints are trusted, the errors for untrusted endpoints,
//! and how changed settings affect connections.

mod verification;

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use raftgate_model::Kind::{Route, Service};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
};
use rustls::SupportedProtocolVersion;
use rustls::version::{TLS12, TLS13};
use serde_json::{Value, json};

use super::authority::{Authority, Issued};
use super::gateway::{Backend, Gateway, OK, block_until, field, route_to, service, status};
use super::tls_front::{Front, NAME, Terms};
use crate::ListenerOptions;

const HTTP1: &[&str] = &["http/1.1"];
const OLD: [&SupportedProtocolVersion; 1] = [&TLS12];
const CLOSING: &str = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok";

fn gateway(spec: Value) -> Gateway {
    Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", spec), (Route, "r", route_to("s"))],
    )
}

/// Returns the error type and details from a response's `Proxy-Status` header.
fn error(response: &str) -> (&str, &str) {
    let proxy_status = field(response, "proxy-status").unwrap_or_default();
    let (kind, details) = proxy_status
        .split_once("; details=")
        .unwrap_or((proxy_status, ""));
    (kind.trim_start_matches("raftgate; error="), details)
}

#[test]
fn requests_go_to_a_verified_endpoint_over_kept_connections() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let front = Front::before(
        backend.address,
        &Terms::new(&authority.issue_as(NAME, |_| ()), HTTP1),
    );
    let gateway = gateway(front.service("https", &authority));
    for _ in 0..3 {
        let response = gateway
            .request("POST /a?b HTTP/1.1\r\nHost: a.example\r\nContent-Length: 5\r\n\r\nhello");
        assert!(
            status(&response) == 200 && response.ends_with("ok"),
            "{response}"
        );
    }
    assert_eq!(front.noted.counts(), (1, 0, 0));
    assert_eq!(front.noted.last_client(), (Some(NAME.to_owned()), None));
    let seen = &backend.seen()[2].bytes;
    assert!(
        seen.starts_with("POST /a?b HTTP/1.1\r\n") && seen.ends_with("\r\n\r\nhello"),
        "{seen}"
    );
    assert_eq!(
        (field(seen, "host"), field(seen, "x-forwarded-proto")),
        (Some("a.example"), Some("http")),
        "{seen}"
    );
}

#[test]
fn sessions_are_resumed() {
    let authority = Authority::another();
    let backend = Backend::responding(CLOSING);
    let issued = authority.issue_as(NAME, |_| ());
    for versions in [[&TLS12], [&TLS13]] {
        let front = Front::before(
            backend.address,
            &Terms {
                versions: &versions,
                ..Terms::new(&issued, HTTP1)
            },
        );
        let gateway = gateway(front.service("https", &authority));
        for _ in 0..3 {
            assert_eq!(status(&gateway.get("/")), 200);
            block_until("the end of the connection", || {
                front.noted.open.load(Ordering::SeqCst) == 0
            });
        }
        assert_eq!(front.noted.counts(), (3, 2, 0), "{versions:?}");
    }
}

#[test]
fn an_endpoint_whose_handshake_fails_is_skipped() {
    let authority = Authority::another();
    let other = Authority::another();
    let backend = Backend::responding(OK);
    let good = Front::before(
        backend.address,
        &Terms::new(&authority.issue_as(NAME, |_| ()), HTTP1),
    );
    let bad = Front::before(
        backend.address,
        &Terms::new(&other.issue_as(NAME, |_| ()), HTTP1),
    );
    let mut spec = good.service("https", &authority);
    spec["endpoints"] =
        json!([{"address": bad.address.to_string()}, {"address": good.address.to_string()}]);
    let gateway = gateway(spec);
    // Nothing was sent, so the request can be retried whatever its method.
    for _ in 0..4 {
        assert_eq!(
            status(&gateway.request("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi")),
            200
        );
    }
    assert!(bad.noted.failed.load(Ordering::SeqCst) > 0);
}

#[test]
fn a_connection_that_was_closed_meanwhile_is_not_an_error() {
    let authority = Authority::another();
    let backend = Backend::with(|_, _, stream| {
        stream.write_all(OK.as_bytes()).unwrap();
        false
    });
    let issued = authority.issue_as(NAME, |_| ());
    for truncates in [false, true] {
        let front = Front::before(
            backend.address,
            &Terms {
                truncates,
                ..Terms::new(&issued, HTTP1)
            },
        );
        let gateway = gateway(front.service("https", &authority));
        for round in 0..20 {
            let response = gateway.get("/");
            assert_eq!(
                status(&response),
                200,
                "round {round}, cut off: {truncates}: {response}"
            );
        }
    }
}

#[test]
fn a_truncated_response_does_not_look_complete() {
    let endless = "HTTP/1.1 200 OK\r\n\r\nall that there is";
    let backend = Backend::with(move |_, _, stream| {
        stream.write_all(endless.as_bytes()).unwrap();
        false
    });
    let authority = Authority::another();
    let issued = authority.issue_as(NAME, |_| ());
    let run = |truncates| {
        let front = Front::before(
            backend.address,
            &Terms {
                truncates,
                ..Terms::new(&issued, HTTP1)
            },
        );
        let gateway = gateway(front.service("https", &authority));
        let response = gateway.get("/");
        block_until("the end of the exchange", || {
            gateway.metrics.requests_active.get() == 0
        });
        response
    };
    let whole = run(false);
    assert!(
        whole.contains("all that there is") && whole.ends_with("\r\n0\r\n\r\n"),
        "{whole}"
    );
    let broken = run(true);
    assert!(
        status(&broken) == 200 && !broken.ends_with("\r\n0\r\n\r\n"),
        "{broken}"
    );
}

#[test]
fn changing_the_ca_drains_the_old_connections() {
    let old = Authority::another();
    let new = Authority::another();
    let (release, released) = mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    let backend = Backend::with(move |_, request, stream| {
        if request.bytes.starts_with("GET /slow ") {
            released.lock().unwrap().recv().unwrap();
        }
        stream.write_all(OK.as_bytes()).is_ok()
    });
    let front = Front::before(
        backend.address,
        &Terms::new(&old.issue_as(NAME, |_| ()), HTTP1),
    );
    let mut gateway = gateway(front.service("https", &old));
    let mut slow = gateway.connect();
    slow.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n");
    block_until("the slow request", || backend.seen().len() == 1);
    // One connection is busy and one is idle.
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(
        (
            front.noted.counts(),
            front.noted.open.load(Ordering::SeqCst)
        ),
        ((2, 1, 0), 2)
    );

    // Trust both CAs, as during a rotation. The endpoint is still valid, but is verified again.
    gateway.put(&[(
        Service,
        "s",
        front.service_with(
            "https",
            json!({"hostname": NAME, "caCertificates": old.pem() + &new.pem()}),
        ),
    )]);
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(
        front.noted.counts(),
        (3, 1, 0),
        "neither a connection nor a session of before is used"
    );
    block_until("the end of the idle connection", || {
        front.noted.open.load(Ordering::SeqCst) == 2
    });
    release.send(()).unwrap();
    assert!(slow.response().ends_with("ok"));
    block_until("the end of the busy connection", || {
        front.noted.open.load(Ordering::SeqCst) == 1
    });

    // If the only trusted CA did not sign the certificate, old connections must not be reused.
    gateway.put(&[(Service, "s", front.service("https", &new))]);
    assert_eq!(error(&gateway.get("/")).0, "tls_certificate_error");
    block_until("the end of all connections", || {
        front.noted.open.load(Ordering::SeqCst) == 0
    });
    assert_eq!(
        front.noted.cut_off.load(Ordering::SeqCst),
        0,
        "each connection ended with close_notify"
    );

    // A change that does not affect TLS keeps the connections.
    gateway.put(&[(Service, "s", front.service("https", &old))]);
    assert_eq!(status(&gateway.get("/")), 200);
    let mut other = front.service("https", &old);
    other["connectTimeout"] = json!("2s");
    gateway.put(&[(Service, "s", other)]);
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(front.noted.counts().0, 4);
}

#[test]
fn no_request_fails_while_settings_change() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let issued = authority.issue_as(NAME, |_| ());
    let front = Front::before(backend.address, &Terms::new(&issued, HTTP1));
    let mut gateway = gateway(front.service("https", &authority));
    let address = gateway.address;
    let done = mpsc::channel::<()>();
    let (stop, stopped) = done;
    let client = std::thread::spawn(move || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        let mut count = 0;
        while stopped.try_recv() == Err(mpsc::TryRecvError::Empty) {
            stream
                .write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
                .unwrap();
            let mut response = Vec::new();
            while !response.ends_with(b"\r\n\r\nok") {
                let mut chunk = [0; 1024];
                let length = stream.read(&mut chunk).unwrap();
                assert!(
                    length > 0,
                    "closed after {}",
                    String::from_utf8_lossy(&response)
                );
                response.extend_from_slice(&chunk[..length]);
            }
            assert!(
                response.starts_with(b"HTTP/1.1 200 "),
                "{}",
                String::from_utf8_lossy(&response)
            );
            count += 1;
        }
        count
    });
    for round in 1..=20 {
        // Use a different CA bundle each time, and plaintext in every third round.
        let spec = match round % 3 {
            0 => service(&[backend.address]),
            _ => front.service_with(
                "https",
                json!({"hostname": NAME, "caCertificates": authority.pem().repeat(round + 1)}),
            ),
        };
        let seen = backend.seen().len();
        gateway.put(&[(Service, "s", spec)]);
        block_until("requests", || backend.seen().len() > seen + 5);
    }
    stop.send(()).unwrap();
    assert!(client.join().unwrap() > 100);
}

#[test]
fn an_aborted_request_does_not_look_complete() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let front = Front::before(
        backend.address,
        &Terms::new(&authority.issue_as(NAME, |_| ()), HTTP1),
    );
    let gateway = gateway(front.service("https", &authority));
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhe");
    block_until("the connection", || {
        front.noted.open.load(Ordering::SeqCst) == 1
    });
    drop(client);
    block_until("the end of the connection", || {
        front.noted.open.load(Ordering::SeqCst) == 0
    });
    assert_eq!(front.noted.cut_off.load(Ordering::SeqCst), 1);
}

#[test]
fn copies_go_over_tls_too() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let copies = Backend::responding(OK);
    let front = Front::before(
        copies.address,
        &Terms::new(&authority.issue_as(NAME, |_| ()), HTTP1),
    );
    let mirror =
        json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "copies"}}});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Service, "copies", front.service("https", &authority)),
        (
            Route,
            "r",
            json!({"rules": [{"filters": [mirror], "backendRefs": [{"name": "s"}]}]}),
        ),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    assert_eq!(
        status(&gateway.request("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi")),
        200
    );
    block_until("the copy", || {
        gateway
            .metrics
            .mirrors
            .with_label_values(&["copies", "sent"])
            .get()
            == 1
    });
    assert!(copies.seen()[0].bytes.ends_with("\r\n\r\nhi") && front.noted.counts() == (1, 0, 0));
}
