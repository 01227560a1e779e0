//! Tests TLS listeners: protocols, certificates and hosts.

mod connections;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Version};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftgate_config::{ListenerTlsConfig, TlsVersion};
use raftgate_model::Kind::{Certificate, Route, Service};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::json;
use tokio_rustls::TlsConnector;

use super::authority::{document, document_with};
use super::gateway::{Backend, Gateway, OK, block_until, field, route_to, service, status};
use super::secure::{
    self, Client, HTTP1, HTTP2, client, client_with, credulous_client, issue, issue_for,
};
use crate::{ListenerOptions, Tls};

fn defaults() -> ListenerOptions {
    secure::listener(&ListenerTlsConfig::default())
}

/// Starts a gateway with a default certificate for `a.example` and a catch-all route to `backend`.
fn gateway(options: ListenerOptions, backend: &Backend) -> Gateway {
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

/// Opens a TLS connection to the gateway with the server name `name`.
fn open(gateway: &Gateway, config: ClientConfig, name: &str) -> std::io::Result<Client> {
    Client::open(gateway.connect().stream, &Arc::new(config), name)
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        tokio::time::timeout(Duration::from_secs(30), future)
            .await
            .expect("it hangs")
    })
}

async fn http2(gateway: &Gateway, config: ClientConfig, name: &str) -> SendRequest<Empty<Bytes>> {
    let stream = tokio::net::TcpStream::connect(gateway.address)
        .await
        .unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
        .unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(HTTP2));
    let (sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);
    sender
}

fn https(host: &str) -> Request<Empty<Bytes>> {
    Request::get(format!("https://{host}/"))
        .version(Version::HTTP_2)
        .body(Empty::new())
        .unwrap()
}

fn failures(gateway: &Gateway, reason: &str) -> u64 {
    gateway
        .metrics
        .tls_handshake_failures
        .with_label_values(&[reason])
        .get()
}

#[test]
fn alpn_chooses_the_protocol() {
    let backend = Backend::responding(OK);
    let gateway = gateway(defaults(), &backend);
    for (offered, agreed) in [
        (&[HTTP1][..], Some(HTTP1)),
        (&[], None),
        (&[b"http/1.0", HTTP1], Some(HTTP1)),
    ] {
        let mut client = open(&gateway, client(offered), "a.example").unwrap();
        assert_eq!(client.stream.conn.alpn_protocol(), agreed);
        assert_eq!(
            (
                status(&client.get("a.example")),
                status(&client.get("a.example"))
            ),
            (200, 200)
        );
    }
    block_on(async {
        let mut sender = http2(&gateway, client(&[HTTP1, HTTP2]), "a.example").await;
        let response = sender.send_request(https("a.example")).await.unwrap();
        assert_eq!(
            (response.status(), response.version()),
            (StatusCode::OK, Version::HTTP_2)
        );
        assert_eq!(
            response.into_body().collect().await.unwrap().to_bytes(),
            "ok"
        );
    });
    for seen in backend.seen() {
        assert_eq!(
            field(&seen.bytes, "x-forwarded-proto"),
            Some("https"),
            "{seen:?}"
        );
    }
    assert_eq!(
        (
            backend.seen().len(),
            gateway
                .metrics
                .tls_handshakes
                .with_label_values(&["full"])
                .get()
        ),
        (7, 4)
    );
    // The client and the gateway have no protocol in common.
    assert!(open(&gateway, client(&[b"smtp"]), "a.example").is_err());
    block_until("the failure", || failures(&gateway, "incompatible") == 1);
    let off = ListenerOptions {
        tls: Some(Tls::new(&ListenerTlsConfig::default(), false).unwrap()),
        http2: false,
        ..defaults()
    };
    let off = super::tls::gateway(off, &backend);
    let client = open(&off, client(&[HTTP2, HTTP1]), "a.example").unwrap();
    assert_eq!(client.stream.conn.alpn_protocol(), Some(HTTP1));
}

#[test]
fn targets_and_redirects_use_https() {
    let backend = Backend::responding(OK);
    let mut gateway = gateway(defaults(), &backend);
    let redirect = |name: &str, fields: serde_json::Value| {
        let filter = json!({"type": "RequestRedirect", "requestRedirect": fields});
        json!({"matches": [{"path": {"value": format!("/{name}")}}], "filters": [filter]})
    };
    let rules = json!({"rules": [
        redirect("path", json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/new"}})),
        redirect("plain", json!({"scheme": "http"})),
        redirect("secure", json!({"scheme": "https"})),
        redirect("default", json!({"port": 443})),
    ]});
    gateway.put(&[(Route, "redirects", rules)]);
    let mut client = open(&gateway, client(&[]), "a.example").unwrap();
    for (path, expected) in [
        ("path", "https://a.example:8443/new"),
        ("plain", "http://a.example/plain"),
        ("secure", "https://a.example/secure"),
        ("default", "https://a.example/default"),
    ] {
        let response = client.request(&format!(
            "GET /{path} HTTP/1.1\r\nHost: a.example:8443\r\n\r\n"
        ));
        assert_eq!(
            (status(&response), field(&response, "location")),
            (302, Some(expected)),
            "{response}"
        );
    }
    assert_eq!(
        status(&client.request("GET https://a.example/ HTTP/1.1\r\nHost: a.example\r\n\r\n")),
        200
    );
    assert_eq!(
        status(&client.request("GET http://a.example/ HTTP/1.1\r\nHost: a.example\r\n\r\n")),
        400
    );
}

#[test]
fn the_name_chooses_the_certificate() {
    let backend = Backend::responding(OK);
    let certificates = [
        issue(&["exact.example"]),
        issue(&["*.example"]),
        issue(&["default.test"]),
    ];
    let mut gateway = Gateway::with(defaults(), &backend);
    // Without any certificate the handshake fails.
    let error = open(&gateway, credulous_client(&[HTTP1]), "exact.example")
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("UnrecognisedName"), "{error}");
    gateway.put(&[
        (
            Certificate,
            "exact",
            document("exact", &certificates[0], false),
        ),
        (
            Certificate,
            "wild",
            document("wild", &certificates[1], false),
        ),
    ]);
    let shown = |gateway: &Gateway, name: &str| {
        let mut client = open(gateway, credulous_client(&[HTTP1]), name).ok()?;
        assert_eq!(status(&client.get(name)), 200);
        certificates
            .iter()
            .position(|issued| issued.certificate == *client.server())
    };
    for (name, expected) in [
        ("exact.example", Some(0)),
        ("other.example", Some(1)),
        ("two.labels.example", None),
        ("127.0.0.1", None),
    ] {
        assert_eq!(shown(&gateway, name), expected, "{name}");
    }
    block_until("the refused", || failures(&gateway, "no_certificate") == 3);
    gateway.put(&[(
        Certificate,
        "default",
        document("default", &certificates[2], true),
    )]);
    for (name, expected) in [
        ("exact.example", Some(0)),
        ("two.labels.example", Some(2)),
        ("127.0.0.1", Some(2)),
    ] {
        assert_eq!(shown(&gateway, name), expected, "{name}");
    }
}

#[test]
fn a_connection_serves_the_hosts_of_the_listener_it_was_made_to() {
    let listener = |name: &str, hostname: Option<&str>| ListenerOptions {
        name: name.into(),
        hostname: hostname.map(str::to_owned),
        ..defaults()
    };
    let all = || listener("all", None);
    let wild = || listener("wild", Some("*.example.com"));
    let exact = || listener("exact", Some("a.example.com"));
    // The server name of the handshake ("" for none), and the expected status for each host.
    type Row<'a> = (&'a str, &'a [(&'a str, u16)]);
    let three: &[Row<'_>] = &[
        (
            "a.example.com",
            &[
                ("a.example.com", 200),
                ("A.example.com:443", 200),
                ("b.example.com", 421),
                ("other.test", 421),
            ],
        ),
        (
            "b.example.com",
            &[
                ("b.example.com", 200),
                ("c.example.com", 200),
                ("a.example.com", 421),
                ("other.test", 421),
            ],
        ),
        (
            "other.test",
            &[
                ("other.test", 200),
                ("third.test", 200),
                ("a.example.com", 421),
                ("b.example.com", 421),
            ],
        ),
        (
            "",
            &[
                ("other.test", 200),
                ("127.0.0.1", 200),
                ("a.example.com", 421),
            ],
        ),
    ];
    let two: &[Row<'_>] = &[
        (
            "a.example.com",
            &[
                ("a.example.com", 200),
                ("b.example.com", 421),
                ("other.test", 404),
            ],
        ),
        (
            "B.example.com",
            &[
                ("b.example.com", 200),
                ("a.example.com", 421),
                ("example.com", 404),
            ],
        ),
        (
            "other.test",
            &[
                ("a.example.com", 421),
                ("b.example.com", 421),
                ("other.test", 404),
            ],
        ),
        ("", &[("a.example.com", 421), ("other.test", 404)]),
    ];
    for (listeners, table) in [
        (vec![all(), wild(), exact()], three),
        (vec![exact(), wild()], two),
    ] {
        let backend = Backend::responding(OK);
        let documents = [
            (Service, "s", service(&[backend.address])),
            (Route, "r", route_to("s")),
            (
                Certificate,
                "c",
                document("c", &issue(&["a.example.com"]), true),
            ),
        ];
        let mut listeners = listeners.into_iter();
        let gateway = Gateway::shared(listeners.next().unwrap(), listeners.collect(), &documents);
        let mut served = 0;
        for (name, hosts) in table {
            let name = if name.is_empty() { "127.0.0.1" } else { name };
            let mut client = open(&gateway, credulous_client(&[HTTP1]), name).unwrap();
            let over_http2 = async {
                let mut sender = http2(&gateway, credulous_client(&[HTTP2]), name).await;
                for (host, expected) in *hosts {
                    let response = sender.send_request(https(host)).await.unwrap();
                    assert_eq!(response.status(), *expected, "{name}, {host}, over HTTP/2");
                }
            };
            block_on(over_http2);
            for (host, expected) in *hosts {
                let response = client.get(host);
                assert_eq!(status(&response), *expected, "{name}, {host}: {response}");
                served += 2 * usize::from(*expected == 200);
            }
        }
        // A refused request does not end the connection or reach the backend.
        assert_eq!(backend.seen().len(), served);
    }
}

#[test]
fn a_certificate_changes_under_many_connections() {
    let count = raftgate_testing::cases(1000) as usize;
    let backend = Backend::responding(OK);
    let old = issue(&["a.example"]);
    let new = issue(&["a.example"]);
    let documents = |issued| [(Certificate, "a", document("a", issued, true))];
    let mut gateway = Gateway::with(defaults(), &backend);
    gateway.put(&documents(&old));
    let config = Arc::new(client(&[HTTP1]));
    let connect =
        |gateway: &Gateway| Client::open(gateway.connect().stream, &config, "a.example").unwrap();
    let mut clients: Vec<Client> = (0..count)
        .map(|_| {
            let mut client = connect(&gateway);
            assert_eq!(status(&client.get("a.example")), 200);
            client
        })
        .collect();
    assert_eq!(clients[0].server(), &old.certificate);
    gateway.put(&documents(&new));
    // New connections get the new certificate immediately, even if a session could be resumed.
    let fresh = open(&gateway, client(&[HTTP1]), "a.example").unwrap();
    assert_eq!(fresh.server(), &new.certificate);
    assert_eq!(
        gateway.metrics.downstream_connections.get(),
        count as i64 + 1
    );
    for client in &mut clients {
        assert_eq!(status(&client.get("a.example")), 200);
    }
    assert_eq!(backend.seen().len(), 2 * count);
}

/// The same 2048-bit RSA key in PKCS#8 and PKCS#1 format.
const RSA: [&str; 2] = [
    include_str!("../rsa_pkcs8.pem"),
    include_str!("../rsa_pkcs1.pem"),
];

#[test]
fn an_rsa_key_in_either_format_serves_both_tls_versions() {
    let backend = Backend::responding(OK);
    let mut gateway = gateway(defaults(), &backend);
    for key in RSA {
        let issued = issue_for(RSA[0], "a.example");
        gateway.put(&[(Certificate, "a", document_with("a", &issued, key, true))]);
        for config in [client(&[HTTP1]), client_with(&[HTTP1], None, false)] {
            let mut client = open(&gateway, config, "a.example").unwrap();
            assert_eq!(client.server(), &issued.certificate);
            assert_eq!(status(&client.get("a.example")), 200);
        }
    }
}

#[test]
fn the_configured_versions_and_suites_are_used() {
    let backend = Backend::responding(OK);
    let tls12 = || client_with(&[HTTP1], None, false);
    let strict = gateway(
        secure::listener(&ListenerTlsConfig {
            min_version: TlsVersion::Tls13,
            ..ListenerTlsConfig::default()
        }),
        &backend,
    );
    let error = open(&strict, tls12(), "a.example")
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("ProtocolVersion"), "{error}");
    block_until("the failure", || failures(&strict, "incompatible") == 1);
    assert_eq!(
        status(
            &open(&strict, client(&[HTTP1]), "a.example")
                .unwrap()
                .get("a.example")
        ),
        200
    );

    let suites = [
        "TLS_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    ];
    let cipher_suites = suites.map(str::to_owned).to_vec();
    let chosen = gateway(
        secure::listener(&ListenerTlsConfig {
            cipher_suites,
            ..ListenerTlsConfig::default()
        }),
        &backend,
    );
    for (config, expected) in [
        (client(&[HTTP1]), "TLS13_CHACHA20_POLY1305_SHA256"),
        (tls12(), suites[1]),
    ] {
        let mut client = open(&chosen, config, "a.example").unwrap();
        assert_eq!(
            client
                .stream
                .conn
                .negotiated_cipher_suite()
                .unwrap()
                .suite()
                .as_str(),
            Some(expected)
        );
        assert_eq!(status(&client.get("a.example")), 200);
    }
}

#[test]
fn a_configuration_error_names_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, content).unwrap();
        Some(path)
    };
    let suites = |names: &[&str]| {
        names
            .iter()
            .map(|name| (*name).to_owned())
            .collect::<Vec<_>>()
    };
    let all = ListenerTlsConfig::default;
    let table = [
        (
            ListenerTlsConfig {
                cipher_suites: suites(&["RC4"]),
                ..all()
            },
            "cipher_suites",
            "`RC4` is not a supported cipher suite",
        ),
        (
            ListenerTlsConfig {
                cipher_suites: suites(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]),
                min_version: TlsVersion::Tls13,
                ..all()
            },
            "cipher_suites",
            "none of these cipher suites supports TLS 1.3",
        ),
        (
            ListenerTlsConfig {
                client_ca: Some("/nowhere/ca.pem".into()),
                ..all()
            },
            "client_ca",
            "/nowhere/ca.pem",
        ),
        (
            ListenerTlsConfig {
                client_ca: file("empty", ""),
                ..all()
            },
            "client_ca",
            "contains no PEM-encoded certificate",
        ),
        (
            ListenerTlsConfig {
                client_ca: file(
                    "wrong",
                    "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
                ),
                ..all()
            },
            "client_ca",
            "contains a certificate that cannot be used as a CA",
        ),
    ];
    for (config, key, message) in table {
        let error = Tls::new(&config, true).unwrap_err();
        assert_eq!(error.key(), key, "{error}");
        assert!(error.to_string().contains(message), "{error}");
    }
}
