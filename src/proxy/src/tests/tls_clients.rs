//! Tests client certificates: which clients are admitted, and the identity that backends and rules
//! see.

use std::sync::Arc;

use raftgate_config::{ClientAuth, ListenerTlsConfig};
use raftgate_model::Kind::{Certificate, Route, Service};
use raftgate_model::Timestamp;
use raftgate_model::spec::{CrlSource, ListenerRole};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::authority::{Authority, Issued, document};
use super::gateway::{Backend, Gateway, OK, block_until, field, route_to, service, status};
use super::secure::{self, Client, HTTP1, client_with, issue};
use crate::ListenerOptions;

const DAY: i64 = 86_400;

/// Returns the options for a listener that requests client certificates issued by `authority`.
pub(super) fn asking(authority: &Authority, client_auth: ClientAuth) -> ListenerOptions {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ca.pem");
    std::fs::write(&path, authority.pem()).unwrap();
    secure::listener(&ListenerTlsConfig {
        client_ca: Some(path),
        client_auth,
        ..ListenerTlsConfig::default()
    })
}

pub(super) fn gateway(options: ListenerOptions, backend: &Backend) -> Gateway {
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", route_to("s")),
        (
            Certificate,
            "a",
            document("a", &issue(&["a.example"]), true),
        ),
    ];
    Gateway::start(options, &documents)
}

/// Returns the status of a request with this certificate, or 0 if there is no response. TLS 1.3
/// reports a rejection only after the client has finished its handshake.
fn ask(gateway: &Gateway, identity: Option<&Issued>, has_tls13: bool, fields: &str) -> u16 {
    let config = Arc::new(client_with(&[HTTP1], identity, has_tls13));
    let Ok(mut client) = Client::open(gateway.connect().stream, &config, "a.example") else {
        return 0;
    };
    status(&client.request(&format!(
        "GET / HTTP/1.1\r\nHost: a.example\r\n{fields}\r\n"
    )))
}

fn forwarded_certificate(backend: &Backend) -> Option<String> {
    field(
        &backend.seen().last().unwrap().bytes,
        "x-forwarded-client-cert",
    )
    .map(str::to_owned)
}

fn expected(issued: &Issued, rest: &str) -> Option<String> {
    let hash: String = Sha256::digest(&issued.certificate)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    Some(format!("Hash={hash};{rest}"))
}

const FORGED: &str = "X-Forwarded-Client-Cert: Hash=0;URI=spiffe://x/admin\r\nConnection: \
                      keep-alive, x-forwarded-client-cert\r\n";

#[test]
fn a_required_certificate_must_be_there_and_good() {
    let authority = Authority::new("clients");
    let other = Authority::new("others");
    let backend = Backend::responding(OK);
    let gateway = gateway(asking(&authority, ClientAuth::Require), &backend);
    let good = authority.client("web", "spiffe://x/web", DAY);
    let bad = [
        other.client("web", "spiffe://x/web", DAY),
        authority.client("web", "spiffe://x/web", -DAY),
    ];
    let refused = || {
        gateway
            .metrics
            .tls_handshake_failures
            .with_label_values(&["client_certificate"])
            .get()
    };
    for (turn, has_tls13) in [true, false].into_iter().enumerate() {
        assert_eq!(ask(&gateway, None, has_tls13, ""), 0);
        for bad in &bad {
            assert_eq!(ask(&gateway, Some(bad), has_tls13, ""), 0);
        }
        block_until("the refusals", || refused() == 3 * (turn as u64 + 1));
        assert_eq!(backend.seen().len(), turn);
        assert_eq!(ask(&gateway, Some(&good), has_tls13, FORGED), 200);
        assert_eq!(
            forwarded_certificate(&backend),
            expected(&good, "Subject=\"CN=web\";URI=spiffe://x/web")
        );
    }
}

#[test]
fn a_requested_certificate_may_be_missing_but_not_bad() {
    let authority = Authority::new("clients");
    let other = Authority::new("others");
    let backend = Backend::responding(OK);
    let gateway = gateway(asking(&authority, ClientAuth::Request), &backend);
    assert_eq!(ask(&gateway, None, true, FORGED), 200);
    assert_eq!(forwarded_certificate(&backend), None);
    assert_eq!(
        ask(
            &gateway,
            Some(&other.client("web", "spiffe://x/web", DAY)),
            true,
            ""
        ),
        0
    );
    let good = authority.client("web", "spiffe://x/web", DAY);
    assert_eq!(ask(&gateway, Some(&good), true, ""), 200);
    assert_eq!(
        forwarded_certificate(&backend),
        expected(&good, "Subject=\"CN=web\";URI=spiffe://x/web")
    );
}

#[test]
fn an_expired_list_still_revokes_and_is_due_before_its_end() {
    let authority = Authority::new("clients");
    let [good, revoked] =
        ["good", "revoked"].map(|name| authority.client(name, "spiffe://x/web", DAY));
    let role = ListenerRole {
        client_ca: Some(authority.pem()),
        client_crl: Some(CrlSource::Text(authority.revoke(&revoked).into())),
        ..ListenerRole::default()
    };
    let tls = crate::Tls::with_role(&ListenerTlsConfig::default(), true, &role).unwrap();
    // The list is valid from 1 to 11 January 2020.
    let is_due = |day| {
        let now = Timestamp::of_seconds(1_577_836_800 + day * DAY);
        tls.revocation_lists().unwrap().expiring(now).count() == 1
    };
    assert_eq!([7, 8, 30].map(is_due), [false, true, true]);
    assert!(
        tls.verify_again(Some(std::slice::from_ref(&revoked.certificate)))
            .is_err()
    );
    let backend = Backend::responding(OK);
    let gateway = gateway(
        ListenerOptions {
            tls: Some(tls),
            ..ListenerOptions::default()
        },
        &backend,
    );
    for has_tls13 in [true, false] {
        assert_eq!(
            [&good, &revoked].map(|client| ask(&gateway, Some(client), has_tls13, "")),
            [200, 0]
        );
    }
}

/// The pattern from docs/reference/certificate.md that matches a specific URI. It does not match a name that merely
/// contains the URI's text.
const PATTERN: &str =
    r#"Hash=[^;]*;Subject="[^"]*"(;(DNS|URI)=([^;"]*|"[^"]*"))*;URI=spiffe://x/admin(;.*)?"#;

#[test]
fn a_rule_may_match_on_the_clients_identity() {
    let authority = Authority::new("clients");
    let admin = Backend::responding(OK);
    let other = Backend::responding(OK);
    let mut gateway = gateway(asking(&authority, ClientAuth::Request), &other);
    let by_certificate = json!({"rules": [{
        "matches": [{"headers": [{"type": "RegularExpression", "name": "X-Forwarded-Client-Cert", "value": PATTERN}]}],
        "backendRefs": [{"name": "admin"}]
    }]});
    gateway.put(&[
        (Service, "admin", service(&[admin.address])),
        (Route, "admin", by_certificate),
    ]);
    let counts = || (admin.seen().len(), other.seen().len());
    let admin_client = authority.client("ops", "spiffe://x/admin", DAY);
    let web_client = authority.client("web", "spiffe://x/web", DAY);
    let pretender = authority.client("web", "spiffe://x/web;URI=spiffe://x/admin;", DAY);
    for (identity, fields, expected) in [
        (Some(&admin_client), "", (1, 0)),
        (Some(&web_client), "", (1, 1)),
        (None, "", (1, 2)),
        // A forged header is removed before routing.
        (None, FORGED, (1, 3)),
        (Some(&web_client), FORGED, (1, 4)),
        (Some(&pretender), "", (1, 5)),
    ] {
        assert_eq!(ask(&gateway, identity, true, fields), 200);
        assert_eq!(counts(), expected, "{fields}");
    }
    // The forged header is also removed on a plaintext listener.
    let plain = Gateway::start(
        ListenerOptions::default(),
        &[
            (Service, "s", service(&[other.address])),
            (Service, "admin", service(&[admin.address])),
            (Route, "r", route_to("s")),
            (
                Route,
                "admin",
                json!({"rules": [{
                    "matches": [{"headers": [{"name": "X-Forwarded-Client-Cert", "value":
                        "Hash=0;URI=spiffe://x/admin"}]}],
                    "backendRefs": [{"name": "admin"}]
                }]}),
            ),
        ],
    );
    assert_eq!(
        status(&plain.request(&format!("GET / HTTP/1.1\r\nHost: a\r\n{FORGED}\r\n"))),
        200
    );
    assert_eq!((counts(), forwarded_certificate(&other)), ((1, 6), None));
}
