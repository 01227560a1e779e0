//! Tests the schemes that log a backend's connection in, such as NTLM.

use std::convert::Infallible;
use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftgate_model::Kind::{Policy, Route, Service};
use serde_json::json;

use super::clock::passing;
use super::gateway::{
    Backend, Client, Gateway, block_until, field, read_message, route_to, service,
};
use super::{http2, http3};
use crate::ListenerOptions;

/// A backend that remembers the user of each connection, and names that user in its responses.
struct Site {
    backend: Backend,
    requests: Arc<AtomicUsize>,
    closed: Arc<AtomicUsize>,
}

impl Site {
    fn start() -> Site {
        let requests = Arc::new(AtomicUsize::new(0));
        let closed = Arc::new(AtomicUsize::new(0));
        let counters = (Arc::clone(&requests), Arc::clone(&closed));
        let backend = Backend::raw(move |mut stream| {
            // Only the gateway may end the connection.
            stream.set_read_timeout(None).unwrap();
            let mut buffer = Vec::new();
            let mut user = "nobody".to_owned();
            while let (request, true) = read_message(&mut stream, &mut buffer) {
                let credentials = field(&request, "authorization").unwrap_or_default();
                let mut status = 200;
                match credentials.split_once(' ') {
                    Some((_, "hello")) => (status, user) = (401, "challenged".to_owned()),
                    Some(("Bearer", _)) | None => {}
                    Some(("NTLM", _)) if user != "challenged" => status = 401,
                    Some((_, name)) => user = name.to_owned(),
                }
                let extra = field(&request, "x-respond").unwrap_or("Cache-Control: max-age=600");
                let length = user.len();
                let response = format!(
                    "HTTP/1.1 {status} Any\r\n{extra}\r\nContent-Length: {length}\r\n\r\n{user}"
                );
                counters.0.fetch_add(1, Ordering::SeqCst);
                let _ = stream.write_all(response.as_bytes());
            }
            counters.1.fetch_add(1, Ordering::SeqCst);
        });
        Site {
            backend,
            requests,
            closed,
        }
    }

    fn await_closed(&self, count: usize) {
        block_until("the backend's connections close", || {
            self.closed.load(Ordering::SeqCst) == count
        });
    }
}

/// Sends a request with these headers, and returns the user that the backend has seen.
fn user(client: &mut Client, headers: &[&str]) -> String {
    let lines = String::from_iter(headers.iter().map(|line| format!("{line}\r\n")));
    client.send(&format!("GET / HTTP/1.1\r\nHost: a.example\r\n{lines}\r\n"));
    let response = client.response();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Runs NTLM's handshake for `name`, with a stranger's request after each step.
fn log_in(gateway: &Gateway, name: &str) -> Client {
    let mut client = gateway.connect();
    let credentials = format!("Authorization: NTLM {name}");
    let steps: [(&[&str], &str); 3] = [
        (&["Authorization: NTLM hello"], "challenged"),
        (&[&credentials], name),
        (&[], name),
    ];
    for (headers, expected) in steps {
        assert_eq!(user(&mut client, headers), expected);
        assert_eq!(user(&mut gateway.connect(), &[]), "nobody");
    }
    client
}

#[test]
fn a_login_serves_only_its_client_and_ends_with_it() {
    let site = Site::start();
    let gateway = Gateway::to(&site.backend);
    let mut ada = log_in(&gateway, "ada");
    let mut bob = log_in(&gateway, "bob");
    assert_eq!(user(&mut ada, &[]), "ada");
    drop(ada);
    site.await_closed(1);
    assert_eq!(user(&mut bob, &[]), "bob");
    assert_eq!(user(&mut gateway.connect(), &[]), "nobody");
}

#[test]
fn a_login_over_http3_serves_only_its_client() {
    http3::use_relay();
    let site = Site::start();
    log_in(&Gateway::to(&site.backend), "ada");
}

#[test]
fn every_such_scheme_binds_the_connection() {
    let cases: [&[&str]; 9] = [
        &["Authorization: Negotiate ada"],
        &["Authorization: nEGOTIATE ada"],
        &["Authorization: ntlm ada"],
        &["Authorization: Kerberos ada"],
        &["Authorization: Nego2 ada"],
        &["Authorization: PKU2U ada"],
        &[
            "Authorization: Other ada",
            "X-Respond: Persistent-Auth: true",
        ],
        &[
            "Authorization: Other ada",
            "X-Respond: WWW-Authenticate: Negotiate abc",
        ],
        &[
            "Authorization: Other ada",
            "X-Respond: WWW-Authenticate: Basic realm=\"a\", NTLM",
        ],
    ];
    let site = Site::start();
    let gateway = Gateway::to(&site.backend);
    for headers in cases {
        let mut ada = gateway.connect();
        assert_eq!(user(&mut ada, headers), "ada", "{headers:?}");
        assert_eq!(user(&mut gateway.connect(), &[]), "nobody", "{headers:?}");
        assert_eq!(user(&mut ada, &[]), "ada", "{headers:?}");
    }
}

#[test]
fn other_schemes_share_a_connection() {
    let site = Site::start();
    let gateway = Gateway::to(&site.backend);
    for header in [
        "Authorization: Bearer NTLM",
        "X-Respond: WWW-Authenticate: Basic realm=\"NTLM\"",
        "X-Respond: Persistent-Auth: false",
        "Accept: */*",
    ] {
        user(&mut gateway.connect(), &[header]);
    }
    assert_eq!(site.backend.connections(), 1);
}

#[test]
fn a_login_stays_at_its_endpoint() {
    let sites = [(); 3].map(|()| Site::start());
    let addresses = sites.each_ref().map(|site| site.backend.address);
    let documents = [
        (Service, "s", service(&addresses)),
        (Route, "r", route_to("s")),
    ];
    log_in(
        &Gateway::start(ListenerOptions::default(), &documents),
        "ada",
    );
}

#[test]
fn a_retry_keeps_the_login_to_its_client() {
    let site = Site::start();
    let failing = Backend::responding("HTTP/1.1 503 Any\r\nContent-Length: 0\r\n\r\n");
    let rule = json!({"backendRefs": [{"name": "s"}], "retry": {"codes": [503], "attempts": 2, "backoff": "0s"}});
    let documents = [
        (
            Service,
            "s",
            service(&[failing.address, site.backend.address]),
        ),
        (Route, "r", json!({"rules": [rule]})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    passing(|| drop(log_in(&gateway, "ada")));
    assert!(!failing.seen().is_empty());
}

#[test]
fn a_mirror_closes_a_connection_that_it_has_logged_in() {
    let site = Site::start();
    let copies = Site::start();
    let mirror =
        json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "copies"}}});
    let rule = json!({"backendRefs": [{"name": "s"}], "filters": [mirror]});
    let documents = [
        (Service, "s", service(&[site.backend.address])),
        (Service, "copies", service(&[copies.backend.address])),
        (Route, "r", json!({"rules": [rule]})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let mut ada = gateway.connect();
    assert_eq!(user(&mut ada, &["Authorization: Negotiate ada"]), "ada");
    copies.await_closed(1);
}

#[test]
fn the_cache_stores_nothing_from_a_connection_that_is_logged_in() {
    let site = Site::start();
    let mut gateway = Gateway::to(&site.backend);
    gateway.put_yaml(Policy, "p", "cache: {}");
    let route = "{hostnames: [a.example], policies: [p], rules: [{backendRefs: [{name: s}]}]}";
    gateway.put_yaml(Route, "r", route);
    let mut ada = gateway.connect();
    assert_eq!(user(&mut ada, &["Authorization: Negotiate ada"]), "ada");
    assert_eq!(user(&mut ada, &[]), "ada");
    // The second stranger gets the first one's copy, but the user does not.
    for _ in 0..2 {
        assert_eq!(user(&mut gateway.connect(), &[]), "nobody");
    }
    assert_eq!(user(&mut ada, &[]), "ada");
    assert_eq!(site.requests.load(Ordering::SeqCst), 4);
}

#[test]
fn an_idle_login_does_not_exhaust_the_connection_limit() {
    let site = Site::start();
    let mut spec = service(&[site.backend.address]);
    spec["limits"] = json!({"maxConnections": 1});
    let documents = [(Service, "s", spec), (Route, "r", route_to("s"))];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let mut ada = gateway.connect();
    assert_eq!(user(&mut ada, &["Authorization: Negotiate ada"]), "ada");
    assert_eq!(passing(|| user(&mut gateway.connect(), &[])), "nobody");
}

#[test]
fn the_streams_of_an_http2_client_share_its_login() {
    let site = Site::start();
    let gateway = Gateway::to(&site.backend);
    http2::block_on(async {
        let mut ada = http2::connect(gateway.address).await;
        for (credentials, expected) in [
            ("NTLM hello", "challenged"),
            ("NTLM ada", "ada"),
            ("", "ada"),
        ] {
            let mut request = http2::get("/");
            if !credentials.is_empty() {
                let value = credentials.parse().unwrap();
                request.headers_mut().insert("authorization", value);
            }
            let body = ada.send_request(request).await.unwrap().into_body();
            assert_eq!(body.collect().await.unwrap().to_bytes(), expected);
            assert_eq!(user(&mut gateway.connect(), &[]), "nobody");
        }
    });
    site.await_closed(1);
}

#[test]
fn a_login_at_an_http2_backend_gets_its_own_connection() {
    let closed = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&closed);
    let backend = Backend::raw(move |stream| {
        let user = Mutex::new("nobody".to_owned());
        let respond = service_fn(move |request: Request<Incoming>| {
            let mut user = user.lock().unwrap();
            if let Some(credentials) = request.headers().get("authorization") {
                *user = credentials.to_str().unwrap().replace("Negotiate ", "");
            }
            std::future::ready(Ok::<_, Infallible>(Response::new(http2::body(
                user.clone(),
            ))))
        });
        stream.set_nonblocking(true).unwrap();
        http2::block_on(async {
            let io = TokioIo::new(tokio::net::TcpStream::from_std(stream).unwrap());
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let _ = server.serve_connection(io, respond).await;
        });
        counter.fetch_add(1, Ordering::SeqCst);
    });
    let documents = [
        (Service, "s", http2::h2c(&[backend.address])),
        (Route, "r", route_to("s")),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let mut ada = gateway.connect();
    assert_eq!(user(&mut ada, &[]), "nobody");
    assert_eq!(user(&mut ada, &["Authorization: Negotiate ada"]), "ada");
    assert_eq!(user(&mut gateway.connect(), &[]), "nobody");
    assert_eq!(user(&mut ada, &[]), "ada");
    drop(ada);
    block_until("the user's connection closes", || {
        closed.load(Ordering::SeqCst) == 1
    });
}
