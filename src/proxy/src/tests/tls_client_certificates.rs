//! Tests the client certificate that the gateway presents to a service's endpoints.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, mpsc};

use raftgate_model::Kind::{Certificate, Route, Service};
use rustls::version::{TLS12, TLS13};
use serde_json::{Value, json};

use super::authority::{Authority, document};
use super::echo::Echo;
use super::gateway::{Backend, Gateway, OK, block_until, field, route_to, service, status};
use super::tls_front::{Front, NAME, Terms};
use crate::ListenerOptions;

const HTTP1: &[&str] = &["http/1.1"];

/// Builds a service whose endpoint is `front` and whose client certificate is named `gateway`.
fn showing(front: &Front, protocol: &str, authority: &Authority) -> Value {
    let tls = json!({"hostname": NAME, "caCertificates": authority.pem(), "clientCertificate": "gateway"});
    front.service_with(protocol, tls)
}

#[test]
fn the_certificate_is_presented_if_the_endpoint_requires_one() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let issued = authority.issue_as(NAME, |_| ());
    let shown = authority.issue_as(NAME, |_| ());
    let other = Authority::another().issue_as(NAME, |_| ());
    for versions in [[&TLS12], [&TLS13]] {
        let terms = Terms {
            clients: Some(&authority),
            versions: &versions,
            ..Terms::new(&issued, HTTP1)
        };
        let front = Front::before(backend.address, &terms);
        let documents = |certificate: Value| {
            let spec = showing(&front, "https", &authority);
            [
                (Service, "s", spec),
                (Route, "r", route_to("s")),
                (Certificate, "gateway", certificate),
            ]
        };
        let gateway = Gateway::start(
            ListenerOptions::default(),
            &documents(document("gateway", &shown, false)),
        );
        for _ in 0..2 {
            let response = gateway.get("/");
            assert_eq!(status(&response), 200, "{versions:?}: {response}");
        }
        assert_eq!(
            front.noted.last_client(),
            (Some(NAME.to_owned()), Some(shown.certificate.clone()))
        );
        assert_eq!(front.noted.counts(), (1, 0, 0));
        // Present a certificate from a CA that the endpoint does not trust.
        let gateway = Gateway::start(
            ListenerOptions::default(),
            &documents(document("gateway", &other, false)),
        );
        let response = gateway.get("/");
        let proxy_status = field(&response, "proxy-status").unwrap_or_default();
        assert!(
            status(&response) == 502 && proxy_status.contains("error=tls_alert_received"),
            "{versions:?}: {response}"
        );
    }
}

#[test]
fn changing_the_certificate_drains_the_old_connections() {
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let backend = Backend::with(move |_, request, stream| {
        if request.bytes.starts_with("GET /slow ") {
            released.lock().unwrap().recv().unwrap();
        }
        std::io::Write::write_all(stream, OK.as_bytes()).is_ok()
    });
    let authority = Authority::another();
    let issued = authority.issue_as(NAME, |_| ());
    let first = authority.issue_as(NAME, |_| ());
    let second = authority.issue_as(NAME, |_| ());
    let front = Front::before(
        backend.address,
        &Terms {
            clients: Some(&authority),
            ..Terms::new(&issued, HTTP1)
        },
    );
    let documents = [
        (Service, "s", showing(&front, "https", &authority)),
        (Route, "r", route_to("s")),
        (Certificate, "gateway", document("gateway", &first, false)),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    let mut slow = gateway.connect();
    slow.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n");
    block_until("the slow request", || backend.seen().len() == 1);
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(
        front.noted.last_client().1.as_ref(),
        Some(&first.certificate)
    );

    gateway.put(&[(Certificate, "gateway", document("gateway", &second, false))]);
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(
        front.noted.last_client().1.as_ref(),
        Some(&second.certificate)
    );
    // Two handshakes used the first certificate, and one of them resumed a session. The handshake
    // with the new certificate did not.
    assert_eq!(front.noted.counts(), (3, 1, 0));
    block_until("the end of the idle connection", || {
        front.noted.open.load(Ordering::SeqCst) == 2
    });
    release.send(()).unwrap();
    assert!(slow.response().ends_with("ok"));
    block_until("the end of the busy connection", || {
        front.noted.open.load(Ordering::SeqCst) == 1
    });

    // A change to an unrelated certificate does not affect this service.
    gateway.put(&[(Certificate, "other", document("other", &first, false))]);
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(front.noted.counts().0, 3);
}

#[test]
fn streams_end_over_the_connection_that_they_began_on() {
    let authority = Authority::another();
    let backend = Echo::start();
    let issued = authority.issue_as(NAME, |_| ());
    let certificates = [
        authority.issue_as(NAME, |_| ()),
        authority.issue_as(NAME, |_| ()),
    ];
    let front = Front::before(
        backend.address,
        &Terms {
            clients: Some(&authority),
            ..Terms::new(&issued, &["h2"])
        },
    );
    let documents = [
        (Service, "s", showing(&front, "h2", &authority)),
        (Route, "r", route_to("s")),
        (
            Certificate,
            "gateway",
            document("gateway", &certificates[0], false),
        ),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    let open = || front.noted.open.load(Ordering::SeqCst);
    let mut slow = gateway.connect();
    slow.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhe");
    block_until("the slow request's connection", || open() == 1);
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(front.noted.counts(), (1, 0, 0), "streams share it");

    gateway.put(&[(
        Certificate,
        "gateway",
        document("gateway", &certificates[1], false),
    )]);
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!((front.noted.counts(), open()), ((2, 0, 0), 2));
    assert_eq!(
        front.noted.last_client().1.as_ref(),
        Some(&certificates[1].certificate)
    );
    slow.send("llo");
    assert!(slow.response().contains("hello"));
    block_until("the end of the first connection", || open() == 1);

    gateway.put(&[(
        Certificate,
        "gateway",
        document("gateway", &certificates[0], false),
    )]);
    assert_eq!(status(&gateway.get("/")), 200);
    block_until("the end of the second connection, which is idle", || {
        open() == 1
    });
    assert_eq!(front.noted.counts().0, 3);
}

#[test]
fn without_its_certificate_a_service_gets_no_request() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let front = Front::before(
        backend.address,
        &Terms::new(&authority.issue_as(NAME, |_| ()), HTTP1),
    );
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "s"}}});
    let mirrored = json!({
        "hostnames": ["mirrored.example"], "rules": [{"filters": [mirror], "backendRefs": [{"name": "plain"}]}]
    });
    let documents = [
        (Service, "s", showing(&front, "https", &authority)),
        (
            Service,
            "plain",
            service(&[Backend::responding(OK).address]),
        ),
        (Route, "r", route_to("s")),
        (Route, "mirrored", mirrored),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    let response = gateway.get("/");
    let proxy_status = field(&response, "proxy-status").unwrap_or_default();
    assert!(
        status(&response) == 500 && proxy_status.contains("error=proxy_configuration_error"),
        "{response}"
    );
    assert!(
        proxy_status.contains("service s: its client certificate gateway does not exist"),
        "{response}"
    );
    let call = "POST /t.Echo/Unary HTTP/1.1\r\nHost: a\r\nContent-Type: \
                application/grpc\r\nContent-Length: 0\r\n\r\n";
    let response = gateway.request(call);
    assert_eq!(field(&response, "grpc-status"), Some("14"), "{response}");
    assert_eq!(
        status(&gateway.request("GET / HTTP/1.1\r\nHost: mirrored.example\r\n\r\n")),
        200
    );
    assert_eq!(
        gateway
            .metrics
            .mirrors
            .with_label_values(&["s", "no_certificate"])
            .get(),
        1
    );
    assert_eq!((front.noted.counts(), backend.seen()), ((0, 0, 0), vec![]));

    gateway.put(&[(
        Certificate,
        "gateway",
        document("gateway", &authority.issue_as(NAME, |_| ()), false),
    )]);
    assert_eq!(status(&gateway.get("/")), 200);
}
