//! Tests that session resumption works and does not bypass any checks.

use std::fmt;
use std::sync::Arc;

use raftgate_config::{ClientAuth, ListenerTlsConfig};
use raftgate_model::Kind::{Certificate, Route, Service};
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Resumption, Tls12ClientSessionValue,
    Tls13ClientSessionValue,
};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, HandshakeKind, NamedGroup};

use super::authority::{Authority, document};
use super::clock::pass;
use super::gateway::{Backend, Gateway, OK, block_until, field, route_to, service, status};
use super::secure::{self, Client, HTTP1, client_with, issue};
use super::tls_clients::{asking, gateway};
use crate::ListenerOptions;

/// Returns the kind of handshake and the response to one request. The response is empty if the
/// server refused the client.
fn ask(
    gateway: &Gateway,
    config: &Arc<ClientConfig>,
    name: &str,
) -> (Option<HandshakeKind>, String) {
    let Ok(mut client) = Client::open(gateway.connect().stream, config, name) else {
        return (None, String::new());
    };
    let response = client.get(name);
    (client.stream.conn.handshake_kind(), response)
}

#[test]
fn a_first_handshake_needs_one_round_trip() {
    let authority = Authority::new("clients");
    let backend = Backend::responding(OK);
    let gateway = gateway(asking(&authority, ClientAuth::Request), &backend);
    for groups in [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1],
        vec![X25519MLKEM768, X25519],
        vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1],
        vec![X25519, SECP256R1, SECP384R1, X25519MLKEM768],
        vec![SECP384R1, X25519],
        vec![SECP384R1],
    ] {
        let config = Arc::new(secure::client_offering(groups.clone()));
        let (kind, response) = ask(&gateway, &config, "a.example");
        assert_eq!(
            (kind, status(&response)),
            (Some(HandshakeKind::Full), 200),
            "{groups:?}"
        );
    }
}

#[test]
fn a_second_handshake_resumes() {
    let authority = Authority::new("clients");
    let backend = Backend::responding(OK);
    let gateway = gateway(asking(&authority, ClientAuth::Require), &backend);
    let identity = authority.client("web", "spiffe://x/web", 86_400);
    for has_tls13 in [true, false] {
        let config = Arc::new(client_with(&[HTTP1], Some(&identity), has_tls13));
        for expected in [
            HandshakeKind::Full,
            HandshakeKind::Resumed,
            HandshakeKind::Resumed,
        ] {
            let (kind, response) = ask(&gateway, &config, "a.example");
            assert_eq!(
                (kind, status(&response)),
                (Some(expected), 200),
                "TLS 1.3: {has_tls13}"
            );
        }
    }
    // The client's identity survives resumption.
    let seen = backend.seen();
    let identity_of = |index: usize| field(&seen[index].bytes, "x-forwarded-client-cert");
    assert!(
        identity_of(0).is_some() && (1..6).all(|index| identity_of(index) == identity_of(0)),
        "{seen:?}"
    );
    assert_eq!(
        gateway
            .metrics
            .tls_handshakes
            .with_label_values(&["resumed"])
            .get(),
        4
    );
}

#[test]
fn without_tickets_every_handshake_is_full() {
    let backend = Backend::responding(OK);
    let options = secure::listener(&ListenerTlsConfig {
        session_tickets: false,
        ..ListenerTlsConfig::default()
    });
    let gateway = gateway(options, &backend);
    for has_tls13 in [true, false] {
        let config = Arc::new(client_with(&[HTTP1], None, has_tls13));
        for _ in 0..3 {
            let (kind, response) = ask(&gateway, &config, "a.example");
            assert_eq!(
                (kind, status(&response)),
                (Some(HandshakeKind::Full), 200),
                "TLS 1.3: {has_tls13}"
            );
        }
    }
}

/// A session store that offers any server's session to every other server.
struct Careless(ClientSessionMemoryCache);

impl Careless {
    fn everybody() -> ServerName<'static> {
        ServerName::try_from("everybody.test").unwrap()
    }
}

impl fmt::Debug for Careless {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Careless")
    }
}

impl ClientSessionStore for Careless {
    fn set_kx_hint(&self, name: ServerName<'static>, group: NamedGroup) {
        self.0.set_kx_hint(name, group);
    }

    fn kx_hint(&self, name: &ServerName<'_>) -> Option<NamedGroup> {
        self.0.kx_hint(name)
    }

    fn set_tls12_session(&self, _: ServerName<'static>, value: Tls12ClientSessionValue) {
        self.0.set_tls12_session(Careless::everybody(), value);
    }

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.0.tls12_session(&Careless::everybody())
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {
        self.0.remove_tls12_session(&Careless::everybody());
    }

    fn insert_tls13_ticket(&self, _: ServerName<'static>, value: Tls13ClientSessionValue) {
        self.0.insert_tls13_ticket(Careless::everybody(), value);
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.0.take_tls13_ticket(&Careless::everybody())
    }
}

#[test]
fn a_ticket_of_one_listener_opens_no_other() {
    let authority = Authority::new("clients");
    let backend = Backend::responding(OK);
    let open = ListenerOptions {
        name: "open".into(),
        ..secure::listener(&ListenerTlsConfig::default())
    };
    let closed = ListenerOptions {
        name: "closed".into(),
        hostname: Some("closed.example".into()),
        ..asking(&authority, ClientAuth::Require)
    };
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", route_to("s")),
        (
            Certificate,
            "a",
            document("a", &issue(&["open.example", "closed.example"]), true),
        ),
    ];
    let gateway = Gateway::shared(open, vec![closed], &documents);
    for has_tls13 in [true, false] {
        let mut config = client_with(&[HTTP1], None, has_tls13);
        config.resumption =
            Resumption::store(Arc::new(Careless(ClientSessionMemoryCache::new(32))));
        let config = Arc::new(config);
        assert_eq!(status(&ask(&gateway, &config, "open.example").1), 200);
        let (kind, response) = ask(&gateway, &config, "closed.example");
        assert!(
            kind != Some(HandshakeKind::Resumed) && response.is_empty(),
            "TLS 1.3: {has_tls13}: {kind:?} {response}"
        );
    }
    assert_eq!(backend.seen().len(), 2);
    let refused = || {
        gateway
            .metrics
            .tls_handshake_failures
            .with_label_values(&["client_certificate"])
            .get()
    };
    block_until("the refusals", || refused() == 2);
}

#[test]
fn a_ticket_expires_with_its_client_certificate() {
    let authority = Authority::new("clients");
    let backend = Backend::responding(OK);
    let gateway = gateway(asking(&authority, ClientAuth::Require), &backend);
    let refused = || {
        gateway
            .metrics
            .tls_handshake_failures
            .with_label_values(&["client_certificate"])
            .get()
    };

    let clients = [true, false].map(|has_tls13| {
        let config = Arc::new(client_with(
            &[HTTP1],
            Some(&authority.client("web", "spiffe://x/web", 600)),
            has_tls13,
        ));
        assert_eq!(status(&ask(&gateway, &config, "a.example").1), 200);
        (has_tls13, config)
    });
    let mut resumed = [0; 2];
    for (index, (has_tls13, config)) in clients.iter().enumerate() {
        let (kind, response) = ask(&gateway, config, "a.example");
        resumed[index] +=
            usize::from(kind == Some(HandshakeKind::Resumed) && status(&response) == 200);
        assert!(resumed[index] > 0, "TLS 1.3: {has_tls13}");
    }
    pass(602_000);
    for (_, config) in clients {
        let before = refused();
        assert_eq!(ask(&gateway, &config, "a.example").1, "");
        block_until("the refusal", || refused() > before);
    }
}
