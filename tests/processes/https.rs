//! Tests HTTPS with certificates from the routing table, from writing a certificate on one node to
//! a handshake on another.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use raftgate_model::limits::FEATURE_LEVEL_MAX;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use reqwest::StatusCode;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use crate::harness::{Backend, Cluster, Node, eventually, route, start_and_fail};
use crate::listeners::{configure, wait_for_log, wait_for_reloads};
use crate::secrets::new_key;

/// Returns a client that trusts a new CA, and a `Certificate` spec for `host` signed by that CA.
fn new_certificate(host: &str) -> (Arc<ClientConfig>, Value) {
    let (client, certificate, _) = new_certificate_with_ca(host);
    (client, certificate)
}

/// Works like `new_certificate`, but also returns the CA certificate in PEM format.
fn new_certificate_with_ca(host: &str) -> (Arc<ClientConfig>, Value, String) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec![host.to_owned()])
        .unwrap()
        .signed_by(&key, &authority)
        .unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let client = builder.with_root_certificates(roots).with_no_client_auth();
    (
        Arc::new(client),
        json!({"certificate": certificate.pem(), "privateKey": key.serialize_pem()}),
        authority.pem(),
    )
}

/// Sends a GET for `host` over TLS to a port of `node`. Returns the raw response, or `None` on any
/// error.
async fn get(
    node: &Node,
    port: u16,
    client: &Arc<ClientConfig>,
    host: &'static str,
) -> Option<String> {
    let stream = tokio::net::TcpStream::connect((node.host.as_str(), port))
        .await
        .ok()?;
    let connector = TlsConnector::from(Arc::clone(client));
    let mut stream = connector
        .connect(ServerName::try_from(host).unwrap(), stream)
        .await
        .ok()?;
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Some(response)
}

/// Starts a cluster with a sealing key, and waits until its feature level supports certificates.
async fn with_key(environment: &[(&'static str, PathBuf)]) -> Cluster {
    let mut cluster = Cluster::prepare();
    let key = cluster.path().join("key");
    new_key(&key).await;
    for node in &mut cluster.nodes {
        node.environment = environment.to_vec();
        node.environment
            .push(("RAFTGATE_SECRETS__KEY_FILE", key.clone()));
        node.start();
    }
    for index in 0..3 {
        cluster.wait_ready(index).await;
    }
    eventually("the highest feature level", || async {
        (cluster.get(2, "/v1/cluster").await?["featureLevel"] == json!(FEATURE_LEVEL_MAX))
            .then_some(())
    })
    .await;
    cluster
}

/// Creates a client CA. Returns the CA certificate in PEM format, and a copy of `client` that
/// presents a certificate issued by that CA.
fn with_client_certificate(client: &ClientConfig) -> (String, Arc<ClientConfig>) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::default()
        .signed_by(&key, &authority)
        .unwrap();
    let key = any_supported_type(&PrivateKeyDer::try_from(key.serialize_der()).unwrap()).unwrap();
    let mut client = client.clone();
    let shown = CertifiedKey::new(vec![certificate.der().clone()], key);
    client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(shown));
    // A resumed session would carry another client's identity.
    client.resumption = Resumption::disabled();
    (authority.pem(), Arc::new(client))
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_enables_and_changes_tls_on_listeners() {
    let cluster = with_key(&[]).await;
    let backend = Backend::start("secure").await;
    let (client, certificate) = new_certificate("shop.example");
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster.put(0, "/v1/certificates/shop", &certificate).await;
    cluster
        .put(0, "/v1/routes/r?wait=live", &route("/", "s"))
        .await;
    let node = &cluster.nodes[0];
    let is_served = async |port, client: &Arc<ClientConfig>| {
        let response = get(node, port, client, "shop.example").await;
        response.is_some_and(|response| response.starts_with("HTTP/1.1 200 OK\r\n"))
    };
    assert!(!is_served(8081, &client).await);

    // Enable TLS on an existing plaintext listener, and add a new TLS listener.
    configure(
        &cluster,
        "",
        &[
            ("public", 8081, "tls = true"),
            ("second", 8082, "tls = true"),
        ],
    );
    wait_for_reloads(&cluster, "applied", 1).await;
    assert!(is_served(8081, &client).await && is_served(8082, &client).await);
    assert!(
        cluster
            .client
            .get(node.proxy("/"))
            .send()
            .await
            .is_ok_and(|response| response.status() == StatusCode::BAD_REQUEST)
    );

    // Require client certificates, then replace the client CA in the same file.
    let file = cluster.path().join("clients.pem");
    let (first, by_first) = with_client_certificate(&client);
    let (second, by_second) = with_client_certificate(&client);
    let mutual_tls = format!("tls = {{ client_ca = \"{}\" }}", file.display());
    for (count, authority, expected) in [
        (2, first, [false, true, false]),
        (3, second, [false, false, true]),
    ] {
        fs::write(&file, authority).unwrap();
        configure(
            &cluster,
            "",
            &[("public", 8081, ""), ("second", 8082, &mutual_tls)],
        );
        wait_for_reloads(&cluster, "applied", count).await;
        let served = [
            is_served(8082, &client).await,
            is_served(8082, &by_first).await,
            is_served(8082, &by_second).await,
        ];
        assert_eq!(served, expected);
    }
    assert_eq!(
        cluster
            .client
            .get(node.proxy("/"))
            .send()
            .await
            .unwrap()
            .status(),
        StatusCode::OK
    );

    // If any TLS settings are invalid, nothing changes, not even on the first listener.
    for (count, (settings, words)) in [
        (
            "tls = { cipher_suites = [\"RC4\"] }",
            "`listener[1].tls.cipher_suites`",
        ),
        (&mutual_tls, "`listener[1].tls.client_ca`"),
    ]
    .into_iter()
    .enumerate()
    {
        fs::write(&file, "").unwrap();
        configure(
            &cluster,
            "",
            &[("public", 8081, "tls = true"), ("second", 8082, settings)],
        );
        wait_for_reloads(&cluster, "refused", count as u32 + 1).await;
        wait_for_log(&cluster, words).await;
        assert!(!is_served(8081, &client).await && is_served(8082, &by_second).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_ca_in_a_bundle_is_trusted_however_the_files_were_joined() {
    let cluster = with_key(&[]).await;
    let node = &cluster.nodes[0];
    let backend = Backend::start("secure").await;
    let (client, certificate, server_ca) = new_certificate_with_ca("shop.example");
    let (first, by_first) = with_client_certificate(&client);
    let (second, by_second) = with_client_certificate(&client);
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster.put(0, "/v1/certificates/shop", &certificate).await;
    let mut inner = route("/", "s");
    inner["listeners"] = json!(["clients", "inner"]);
    cluster.put(0, "/v1/routes/inner", &inner).await;
    let mut outer = route("/", "over-tls");
    outer["listeners"] = json!(["public"]);
    cluster.put(0, "/v1/routes/outer", &outer).await;

    let file = cluster.path().join("clients.pem");
    let mutual_tls = format!("tls = {{ client_ca = {file:?} }}");
    let joins: [fn(&str, &str) -> String; 2] = [
        |one, other| format!("{}{other}", one.trim_end()),
        |one, other| format!("\u{feff}{one}\u{feff}{other}").replace('\n', "\r\n"),
    ];
    for (join, count) in joins.into_iter().zip(1..) {
        fs::write(&file, join(&first, &second)).unwrap();
        configure(
            &cluster,
            "",
            &[
                ("public", 8081, ""),
                ("clients", 8082, &mutual_tls),
                ("inner", 8083, "tls = true"),
            ],
        );
        wait_for_reloads(&cluster, "applied", count).await;
        for client in [&by_first, &by_second] {
            let response = get(node, 8082, client, "shop.example").await;
            assert!(
                response
                    .as_ref()
                    .is_some_and(|response| response.ends_with("secure")),
                "join {count}: {response:?}"
            );
        }
        // The node acts as its own TLS backend.
        for (bundle, status) in [
            (join(&server_ca, &first), 200),
            (join(&first, &second), 502),
            (join(&first, &server_ca), 200),
        ] {
            let tls = json!({"hostname": "shop.example", "caCertificates": bundle});
            let service = json!({"protocol": "https", "tls": tls,
                "endpoints": [{"address": format!("{}:8083", node.host)}]});
            cluster.put(0, "/v1/services/over-tls", &service).await;
            let response = cluster
                .client
                .get(node.proxy("/"))
                .header("host", "shop.example")
                .send()
                .await
                .unwrap();
            assert_eq!(response.status(), status, "join {count}: {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_written_on_one_node_is_served_by_all() {
    let cluster = with_key(&[("RAFTGATE_LISTENER__0__TLS", "true".into())]).await;
    // The node's proxy may become ready after its control plane.
    let ready = eventually("the third node serves", || cluster.get(2, "/readyz")).await;
    let warning = ready["warnings"][0].as_str().unwrap_or_default();
    assert!(warning.contains("listener \"public\" uses TLS"), "{ready}");

    let backend = Backend::start("secure").await;
    let (client, certificate) = new_certificate("shop.example");
    assert_eq!(
        get(&cluster.nodes[2], 8081, &client, "shop.example").await,
        None
    );
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    let revision = cluster.put(1, "/v1/certificates/shop", &certificate).await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    for node in &cluster.nodes {
        let response = get(node, 8081, &client, "shop.example")
            .await
            .expect("a response over TLS");
        assert!(
            response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("secure"),
            "{response}"
        );
        assert_eq!(get(node, 8081, &client, "other.example").await, None);
    }
    let ready = cluster.get(2, "/readyz").await.unwrap();
    assert_eq!(ready["warnings"], json!([]), "{ready}");
}

#[test]
fn the_startup_error_names_invalid_tls_settings() {
    let cluster = Cluster::prepare();
    let config = fs::read_to_string(cluster.nodes[0].config_file()).unwrap();
    let cut = cluster.path().join("cut.pem");
    fs::write(&cut, "-----BEGIN CERTIFICATE-----\nMIIB\n").unwrap();
    for (settings, words) in [
        (
            &*format!("client_ca = {cut:?}"),
            [
                "cut.pem is not PEM: line 1: the block is truncated",
                "`listener[0].tls.client_ca`",
            ],
        ),
        (
            "client_ca = \"/nowhere/ca.pem\"",
            [
                "`listener[0].tls.client_ca`: cannot read the PEM file /nowhere/ca.pem",
                "No such file",
            ],
        ),
        (
            "cipher_suites = [\"RC4\"]",
            [
                "`listener[0].tls.cipher_suites`: `RC4`",
                "TLS_AES_128_GCM_SHA256",
            ],
        ),
    ] {
        let path = cluster.path().join("wrong.toml");
        fs::write(&path, format!("{config}[listener.tls]\n{settings}\n")).unwrap();
        let (code, text) = start_and_fail(&path);
        assert_eq!(code, Some(1), "{text}");
        assert!(words.iter().all(|word| text.contains(word)), "{text}");
    }
}
