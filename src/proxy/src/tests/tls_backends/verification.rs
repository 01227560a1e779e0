//! Tests the verification of an endpoint's certificate, and the errors reported for failed
//! handshakes.

use super::*;
use crate::tests::clock::{pass, passing};

/// A case in which an endpoint is rejected, with the expected error.
struct Refusal {
    /// The description of the case.
    what: &'static str,
    issuer: fn(&Authority, &Authority) -> Issued,
    terms: fn(&mut Terms<'_>),
    protocol: &'static str,
    tls: Value,
    error: &'static str,
    detail: &'static str,
}

impl Refusal {
    fn of(what: &'static str, error: &'static str, detail: &'static str) -> Refusal {
        let issuer = |authority: &Authority, _: &Authority| authority.issue_as(NAME, |_| ());
        Refusal {
            what,
            issuer,
            terms: |_| (),
            protocol: "https",
            tls: json!({}),
            error,
            detail,
        }
    }
}

#[test]
fn an_untrusted_endpoint_gets_no_request() {
    const CERTIFICATE: &str = "tls_certificate_error";
    let table = [
        Refusal {
            issuer: |authority, _| authority.issue_as("other.internal", |_| ()),
            ..Refusal::of(
                "another name",
                CERTIFICATE,
                "does not match the expected name",
            )
        },
        Refusal {
            issuer: |_, other| other.issue_as(NAME, |_| ()),
            ..Refusal::of("another CA", CERTIFICATE, "is not signed by a trusted CA")
        },
        Refusal {
            issuer: |authority, _| {
                authority.issue_as(NAME, |params| params.not_after = date_time_ymd(2020, 1, 1))
            },
            ..Refusal::of("an old certificate", CERTIFICATE, "has expired")
        },
        Refusal {
            issuer: |authority, _| {
                authority.issue_as(NAME, |params| params.not_before = date_time_ymd(3000, 1, 1))
            },
            ..Refusal::of(
                "a certificate of the future",
                CERTIFICATE,
                "is not valid yet",
            )
        },
        Refusal {
            issuer: |authority, _| {
                authority.issue_as(NAME, |params| {
                    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]
                })
            },
            ..Refusal::of(
                "a client's certificate",
                CERTIFICATE,
                "is not valid for server authentication",
            )
        },
        Refusal {
            issuer: |authority, _| {
                authority.issue_as(NAME, |params| {
                    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)
                })
            },
            ..Refusal::of(
                "a CA's certificate",
                CERTIFICATE,
                "is an untrusted CA certificate",
            )
        },
        Refusal {
            terms: |terms| terms.versions = &OLD,
            tls: json!({"minVersion": "1.3"}),
            ..Refusal::of("a version too old", "tls_alert_received", "alert 70")
        },
        Refusal {
            terms: |terms| terms.alpn = &["h2"],
            ..Refusal::of(
                "another protocol",
                "tls_alert_received",
                "does not support the configured protocol",
            )
        },
        Refusal {
            protocol: "h2",
            ..Refusal::of(
                "another protocol than HTTP/2",
                "tls_alert_received",
                "does not support the configured protocol",
            )
        },
        Refusal {
            protocol: "h2",
            terms: |terms| terms.alpn = &[],
            ..Refusal::of(
                "no word of HTTP/2",
                "tls_protocol_error",
                "did not negotiate HTTP/2 (ALPN h2)",
            )
        },
    ];
    let authority = Authority::another();
    let other = Authority::another();
    let backend = Backend::responding(OK);
    for refusal in table {
        let issued = (refusal.issuer)(&authority, &other);
        let mut terms = Terms::new(&issued, HTTP1);
        (refusal.terms)(&mut terms);
        let mut tls = json!({"hostname": NAME, "caCertificates": authority.pem()});
        tls.as_object_mut()
            .unwrap()
            .extend(refusal.tls.as_object().unwrap().clone());
        let front = Front::before(backend.address, &terms);
        let response = gateway(front.service_with(refusal.protocol, tls)).get("/");
        let (kind, detail) = error(&response);
        assert_eq!(
            (status(&response), kind),
            (502, refusal.error),
            "{}: {response}",
            refusal.what
        );
        assert!(
            detail.contains(refusal.detail),
            "{}: {detail}",
            refusal.what
        );
    }
    assert_eq!(backend.seen(), []);
}

/// `openssl req -x509` creates a CA certificate. Here the server presents such a certificate and
/// the service trusts it directly.
#[test]
fn an_endpoint_may_show_a_certificate_that_is_trusted_itself() {
    type Change = fn(&mut CertificateParams);
    let table: [(&str, Change, u16, &str); 5] = [
        (NAME, |_| (), 200, ""),
        (
            "other.internal",
            |_| (),
            502,
            "does not match the expected name",
        ),
        (
            NAME,
            |params| params.not_after = date_time_ymd(2020, 1, 1),
            502,
            "has expired",
        ),
        (
            NAME,
            |params| params.not_before = date_time_ymd(3000, 1, 1),
            502,
            "is not valid yet",
        ),
        (
            NAME,
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
            502,
            "is not valid for server authentication",
        ),
    ];
    let backend = Backend::responding(OK);
    for (name, change, code, detail) in table {
        let issued = self_signed(name, change);
        let tls = json!({"hostname": NAME, "caCertificates": issued.pem});
        for versions in [[&TLS12], [&TLS13]] {
            let front = Front::before(
                backend.address,
                &Terms {
                    versions: &versions,
                    ..Terms::new(&issued, HTTP1)
                },
            );
            let response = gateway(front.service_with("https", tls.clone())).get("/");
            assert!(
                status(&response) == code && error(&response).1.contains(detail),
                "{name} {detail}: {response}"
            );
        }
    }
    // A server certificate may be trusted without its CA.
    let issued = Authority::another().issue_as(NAME, |_| ());
    let front = Front::before(backend.address, &Terms::new(&issued, HTTP1));
    assert_eq!(
        status(
            &gateway(front.service_with(
                "https",
                json!({"hostname": NAME, "caCertificates": issued.pem})
            ))
            .get("/")
        ),
        200
    );
    // A different certificate with the same name is rejected.
    let trusted = self_signed(NAME, |_| ());
    let shown = self_signed(NAME, |_| ());
    let front = Front::before(backend.address, &Terms::new(&shown, HTTP1));
    let response = gateway(front.service_with(
        "https",
        json!({"hostname": NAME, "caCertificates": trusted.pem}),
    ))
    .get("/");
    assert!(
        status(&response) == 502 && error(&response).1.contains("untrusted CA certificate"),
        "{response}"
    );
}

fn self_signed(name: &str, change: impl FnOnce(&mut CertificateParams)) -> Issued {
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    Issued {
        certificate: certificate.der().clone(),
        pem: certificate.pem(),
        key,
    }
}

#[test]
fn a_client_certificate_that_is_demanded_and_missing_is_named() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let issued = authority.issue_as(NAME, |_| ());
    for (protocol, alpn) in [("https", HTTP1), ("h2", &["h2"])] {
        for versions in [[&TLS12], [&TLS13]] {
            let terms = Terms {
                clients: Some(&authority),
                versions: &versions,
                ..Terms::new(&issued, alpn)
            };
            let front = Front::before(backend.address, &terms);
            let response = gateway(front.service(protocol, &authority)).get("/");
            assert_eq!(
                (status(&response), error(&response).0),
                (502, "tls_alert_received"),
                "{protocol} {versions:?}: {response}"
            );
        }
    }
    assert_eq!(backend.seen(), []);
}

#[test]
fn endpoints_that_do_not_speak_tls_get_distinct_errors() {
    let authority = Authority::another();
    let at = |address: SocketAddr, timeout: &str| {
        json!({
            "endpoints": [{"address": address.to_string()}], "protocol": "https", "connectTimeout": timeout,
            "tls": {"hostname": NAME, "caCertificates": authority.pem()},
        })
    };
    let plain = Backend::raw(|mut stream| {
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
            .ok();
        while stream.read(&mut [0; 1024]).is_ok_and(|count| count > 0) {}
    });
    let closing = Backend::raw(drop);
    let silent = Backend::raw(|mut stream| {
        pass(200);
        while stream.read(&mut [0; 1024]).is_ok_and(|count| count > 0) {}
    });
    let table = [
        (
            at(plain.address, "5s"),
            502,
            "tls_protocol_error",
            "does not use TLS",
        ),
        (
            at(closing.address, "5s"),
            502,
            "destination_unavailable",
            "",
        ),
        // The connect timeout includes the handshake.
        (
            at(silent.address, "200ms"),
            504,
            "connection_timeout",
            "the connection attempt timed out",
        ),
    ];
    for (spec, code, kind, detail) in table {
        let response = gateway(spec).get("/");
        assert_eq!(
            (status(&response), error(&response).0),
            (code, kind),
            "{response}"
        );
        assert!(error(&response).1.contains(detail), "{response}");
    }
}

#[test]
fn the_server_name_defaults_to_the_endpoints_host() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let by_ip = Front::before(
        backend.address,
        &Terms::new(&authority.issue_as("127.0.0.1", |_| ()), HTTP1),
    );
    let tls = || json!({"caCertificates": authority.pem()});
    // No SNI is sent for an IP address (RFC 6066 §3), and the certificate must contain the address.
    assert_eq!(
        status(&gateway(by_ip.service_with("https", tls())).get("/")),
        200
    );
    assert_eq!(by_ip.noted.last_client().0, None);
    let by_name = Front::before(
        backend.address,
        &Terms::new(&authority.issue_as("localhost", |_| ()), HTTP1),
    );
    let response = gateway(by_name.service_with("https", tls())).get("/");
    assert_eq!(error(&response).0, "tls_certificate_error", "{response}");
    let mut spec = by_name.service_with("https", tls());
    spec["endpoints"][0]["address"] = json!(format!("localhost:{}", by_name.address.port()));
    assert_eq!(status(&passing(|| gateway(spec).get("/"))), 200);
    assert_eq!(by_name.noted.last_client().0.as_deref(), Some("localhost"));
}

#[test]
fn a_service_without_its_own_cas_trusts_those_of_the_system() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    let front = Front::before(
        backend.address,
        &Terms::new(&authority.issue_as(NAME, |_| ()), HTTP1),
    );
    let response = gateway(front.service_with("https", json!({"hostname": NAME}))).get("/");
    // The system's trust store is either empty or contains only CAs other than the test CA.
    let expected = [
        (502, "tls_certificate_error"),
        (500, "proxy_configuration_error"),
    ];
    assert!(
        expected.contains(&(status(&response), error(&response).0)),
        "{response}"
    );
    let response = gateway(front.service_with(
        "https",
        json!({"hostname": NAME, "insecureSkipVerify": true}),
    ))
    .get("/");
    assert_eq!(status(&response), 200, "{response}");
}

#[test]
fn an_unverified_endpoint_may_have_a_version_1_certificate_but_must_have_its_key() {
    let authority = Authority::another();
    let backend = Backend::responding(OK);
    for version in rustls::ALL_VERSIONS {
        for (has_key, expected) in [(true, 200), (false, 502)] {
            let mut issued = authority.issue_as(NAME, |_| ());
            let mut der = issued.certificate.to_vec();
            let at = der
                .windows(5)
                .position(|it| it == [0xa0, 3, 2, 1, 2])
                .unwrap();
            der[at + 4] = 0;
            issued.certificate = der.into();
            if !has_key {
                issued.key = authority.issue_as(NAME, |_| ()).key;
            }
            let terms = Terms {
                versions: &[version],
                ..Terms::new(&issued, HTTP1)
            };
            let front = Front::before(backend.address, &terms);
            let spec = front.service_with("https", json!({"insecureSkipVerify": true}));
            assert_eq!(status(&gateway(spec).get("/")), expected, "{version:?}");
        }
    }
}
