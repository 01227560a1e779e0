//! Tests the choice of a TLS route by the server name, with and without termination.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::sync::Arc;

use raftgate_model::Kind::{self, Certificate, Route, Service};
use raftgate_model::spec::StreamMode::{self, Passthrough, Terminate};
use raftgate_observe::RequestSinks;
use rustls::ClientConnection;
use serde_json::json;

use crate::ListenerOptions;
use crate::tests::gateway::{Backend, Gateway, OK, read_until, service};
use crate::tests::notation::check;
use crate::tests::{authority, secure};

/// Starts a gateway whose listeners have these names, hostnames and modes, and share a port.
fn start(listeners: &[(&str, Option<&str>, Option<StreamMode>)]) -> Gateway {
    let listeners = listeners.iter().map(|(name, hostname, mode)| {
        let options = ListenerOptions {
            name: (*name).to_owned(),
            hostname: hostname.map(str::to_owned),
            ..ListenerOptions::default()
        };
        (options, *mode)
    });
    let mut gateway = Gateway::with_modes(&Vec::from_iter(listeners), RequestSinks::default());
    let issued = secure::issue(&["*.a.test", "*.end.test"]);
    gateway.put(&[(Certificate, "c", authority::document("c", &issued, true))]);
    gateway
}

/// Returns a ClientHello for `name`. It has no server name if `name` is an IP address.
fn hello(name: &str) -> Vec<u8> {
    let name = name.to_owned().try_into().unwrap();
    let mut connection = ClientConnection::new(Arc::new(secure::client(&[])), name).unwrap();
    let mut bytes = Vec::new();
    connection.write_tls(&mut bytes).unwrap();
    bytes
}

impl Gateway {
    /// Writes a TLS route to a service that greets with the route's name.
    fn put_tls_route(&mut self, name: &'static str, hostnames: &[&str], listeners: &[&str]) {
        self.put_greeting(name);
        let mut spec =
            json!({"hostnames": hostnames, "rules": [{"backendRefs": [{"name": name}]}]});
        if !listeners.is_empty() {
            spec["listeners"] = json!(listeners);
        }
        self.put(&[(Kind::TlsRoute, name, spec)]);
    }

    /// Sends `bytes`, and returns everything that arrives.
    fn pass(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stream = self.connect().stream;
        let mut received = Vec::new();
        // The gateway may refuse the connection at any point.
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.read_to_end(&mut received);
        received
    }

    /// Returns the name of the backend that gets a ClientHello, or an empty string.
    fn backend_for(&self, name: &str) -> String {
        let received = self.pass(&hello(name));
        let greeting = received.split(|byte| *byte == b';').next().unwrap();
        String::from_utf8_lossy(greeting).into_owned()
    }

    fn handshake(&self, name: &str, protocols: &[&[u8]]) -> secure::Client {
        let config = Arc::new(secure::client(protocols));
        secure::Client::open(self.connect().stream, &config, name).unwrap()
    }
}

#[test]
fn the_most_specific_host_wins_and_then_the_oldest_route() {
    let mut gateway = start(&[("tls", None, Some(Passthrough))]);
    gateway.put_tls_route("elsewhere", &["db.a.test"], &["other"]);
    gateway.put_tls_route("wide", &["*.test"], &[]);
    gateway.put_tls_route("narrow", &["*.a.test"], &["tls"]);
    gateway.put_tls_route("exact", &["db.a.test", "second.test"], &[]);
    gateway.put_tls_route("a-newer", &["db.a.test"], &[]);
    for (name, expected) in [
        ("db.a.test", "exact"),
        ("DB.A.test", "exact"),
        ("second.test", "exact"),
        ("x.a.test", "narrow"),
        ("x.y.a.test", "narrow"),
        ("a.test", "wide"),
        ("other.example", ""),
        ("127.0.0.1", ""),
    ] {
        assert_eq!(gateway.backend_for(name), expected, "{name}");
    }
    gateway.put_tls_route("any", &[], &[]);
    for (name, expected) in [
        ("other.example", "any"),
        ("127.0.0.1", "any"),
        ("a.test", "wide"),
    ] {
        assert_eq!(gateway.backend_for(name), expected, "{name}");
    }
}

/// Spreads a ClientHello over records with `size` bytes each, which adds five bytes to each.
fn in_records(hello: &[u8], size: usize) -> Vec<u8> {
    let records = hello[5..].chunks(size).map(|part| {
        let length = u16::try_from(part.len()).unwrap().to_be_bytes();
        [&hello[..3], &length, part].concat()
    });
    records.flatten().collect()
}

#[test]
fn the_backend_gets_the_client_hello_unchanged() {
    let mut gateway = start(&[("tls", None, Some(Passthrough))]);
    gateway.put_tls_route("db", &["db.a.test"], &[]);
    let hello = hello("db.a.test");
    let followed = [&hello[..], &[b'x'; 40_000]].concat();
    for sent in [&hello, &in_records(&hello, 100), &followed] {
        assert!(gateway.pass(sent) == [b"db;", &sent[..], b"."].concat());
    }
    assert_eq!(gateway.pass(&hello[..hello.len() - 1]), b"");
    assert_eq!(gateway.pass(b"\0not TLS"), b"");
}

#[test]
fn a_client_hello_can_have_16_kib() {
    let mut gateway = start(&[("tls", None, Some(Passthrough))]);
    gateway.put_tls_route("db", &[], &[]);
    for (count, is_passed) in [(50, true), (70, false)] {
        let config = secure::client(&vec![&[b'p'; 250][..]; count]);
        let name = "db.a.test".try_into().unwrap();
        let mut connection = ClientConnection::new(Arc::new(config), name).unwrap();
        let mut bytes = Vec::new();
        while connection.wants_write() {
            connection.write_tls(&mut bytes).unwrap();
        }
        assert_eq!(gateway.pass(&bytes).starts_with(b"db;"), is_passed);
    }
}

#[test]
fn after_termination_the_backend_gets_plain_bytes() {
    let mut gateway = start(&[
        ("through", None, Some(Passthrough)),
        ("ending", Some("*.end.test"), Some(Terminate)),
    ]);
    gateway.put_tls_route("db", &["db.end.test", "db.a.test"], &[]);
    assert_eq!(gateway.backend_for("db.a.test"), "db");
    let only: &[u8] = b"postgresql";
    for (offered, accepted) in [(&[only][..], Some(only)), (&[only, b"other"], None)] {
        let mut stream = gateway.handshake("db.end.test", offered).stream;
        assert_eq!(stream.conn.alpn_protocol(), accepted);
        stream.write_all(b"hello").unwrap();
        stream.conn.send_close_notify();
        stream.flush().unwrap();
        assert_eq!(std::io::read_to_string(stream).unwrap(), "db;hello.");
    }
    // A refusal ends with an alert, so that the client reports no truncation.
    let stream = gateway.handshake("unknown.end.test", &[]).stream;
    assert_eq!(std::io::read_to_string(stream).unwrap(), "");
}

#[test]
fn https_and_tls_listeners_share_a_port() {
    let mut gateway = start(&[
        ("https", None, None),
        ("site", Some("site.a.test"), None),
        ("through", None, Some(Passthrough)),
        ("ending", Some("*.end.test"), Some(Terminate)),
    ]);
    let backend = Backend::responding(OK);
    gateway.put(&[(Service, "s", service(&[backend.address]))]);
    let route = "{hostnames: [web.a.test, site.a.test, both.a.test, web.end.test], rules: \
                 [{backendRefs: [{name: s}]}]}";
    gateway.put_yaml(Route, "web", route);
    gateway.put_tls_route("any", &[], &[]);
    let get = |gateway: &Gateway, name, host| gateway.handshake(name, &[]).get(host);
    check(&get(&gateway, "x.a.test", "x.a.test"), "404");

    gateway.put_tls_route("wild", &["*.a.test"], &[]);
    gateway.put_tls_route("exact", &["both.a.test", "site.a.test"], &[]);
    assert_eq!(gateway.backend_for("x.a.test"), "wild");
    assert_eq!(gateway.backend_for("both.a.test"), "exact");
    check(&get(&gateway, "web.a.test", "web.a.test"), "200");
    check(&get(&gateway, "site.a.test", "site.a.test"), "200");
    check(&get(&gateway, "web.a.test", "both.a.test"), "421");
    let mut stream = gateway.handshake("web.end.test", &[]).stream;
    assert_eq!(read_until(&mut stream, &mut Vec::new(), ";"), "any;");
}

#[test]
fn only_a_terminated_connection_is_encrypted_for_an_https_service() {
    let mut gateway = start(&[
        ("through", None, Some(Passthrough)),
        ("ending", Some("*.end.test"), Some(Terminate)),
    ]);
    let (sender, received) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |mut stream| {
        let mut start = [0; 43];
        stream.read_exact(&mut start).unwrap();
        sender.send(start).unwrap();
    });
    let mut spec = service(&[backend.address]);
    spec["protocol"] = "https".into();
    gateway.put(&[(Service, "s", spec)]);
    gateway.put_yaml(Kind::TlsRoute, "r", "rules: [{backendRefs: [{name: s}]}]");
    let next = || {
        received
            .recv_timeout(raftgate_testing::wait::TIMEOUT)
            .unwrap()
    };

    // The start of a ClientHello includes its random bytes.
    let hello = hello("db.a.test");
    gateway.pass(&hello);
    assert_eq!(next(), hello[..43]);
    let _client = gateway.handshake("db.end.test", &[]);
    assert_eq!(next()[..2], hello[..2]);
}

/// Returns a ClientHello of TLS 1.0, which has no signature algorithms.
fn old_hello(name: &str) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let names = sized(&[&[0][..], &sized(name.as_bytes())].concat());
    let extensions = sized(&[&[0, 0][..], &sized(&names)].concat());
    let body = [&[3, 1][..], &[7; 32], &[0, 0, 2, 0, 47, 1, 0], &extensions].concat();
    [
        &[22, 3, 1][..],
        &sized(&[&[1, 0][..], &sized(&body)].concat()),
    ]
    .concat()
}

#[test]
fn a_hello_that_only_the_backend_understands_is_passed_on() {
    let mut gateway = start(&[
        ("tls", None, Some(Passthrough)),
        ("end", Some("*.end.test"), Some(Terminate)),
    ]);
    gateway.put_tls_route("db", &["db.a.test"], &["tls"]);
    gateway.put_tls_route("ours", &["db.end.test"], &["end"]);
    let old = old_hello("db.a.test");
    for sent in [
        old.clone(),
        in_records(&old, 9),
        old_hello("DB.a.test:5432"),
    ] {
        assert_eq!(gateway.pass(&sent), [b"db;", &sent[..], b"."].concat());
    }
    // The gateway's own handshake still ends with an alert.
    assert_eq!(gateway.pass(&old_hello("db.end.test"))[0], 21);
    // No damaged byte causes a panic, which would end the worker.
    for (index, byte) in (0..old.len()).flat_map(|it| [(it, 0), (it, 255)]) {
        let mut damaged = old.clone();
        damaged[index] = byte;
        gateway.pass(&damaged);
    }
    assert_eq!(gateway.backend_for("db.a.test"), "db");
}
