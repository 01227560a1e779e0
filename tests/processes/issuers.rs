//! Tests token issuers that behave like real ones, with private CAs, redirects, unusual keys and
//! large tokens.

use std::fs;
use std::sync::Arc;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair, RsaPublicKeyComponents};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use reqwest::Method;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use crate::harness::{Backend, Cluster, bare, eventually, route};

fn key() -> RsaKeyPair {
    let der = PrivatePkcs8KeyDer::from_pem_slice(include_bytes!(
        "../../src/proxy/src/tests/rsa_pkcs8.pem"
    ))
    .unwrap();
    RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).unwrap()
}

/// Returns a JWKS whose only usable key lacks `alg` and is encoded with a leading zero and base64
/// padding.
fn jwks() -> Value {
    let public = RsaPublicKeyComponents::<Vec<u8>>::from(key().public_key());
    let modulus = STANDARD.encode([&[0][..], &public.n].concat());
    let usable = json!({"kty": "RSA", "kid": "k", "n": modulus, "e": STANDARD.encode(&public.e)});
    json!({"keys": [{"kty": "EC", "crv": "P-521"}, {"kty": "RSA", "alg": "RSA-OAEP", "use": "enc"}, usable]})
}

fn sign(header: &Value, issuer: &str, groups: usize) -> String {
    let groups: Vec<String> = (0..groups).map(|number| format!("{number:036}")).collect();
    let claims = json!({"iss": issuer, "aud": "orders", "sub": "ada", "exp": 4_000_000_000.5, "groups": groups});
    let message = [header, &claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let mut signature = vec![0; key().public_modulus_len()];
    key()
        .sign(
            &RSA_PKCS1_SHA256,
            &SystemRandom::new(),
            message.as_bytes(),
            &mut signature,
        )
        .unwrap();
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// Returns a token without `typ`, which is optional.
fn token(issuer: &str, groups: usize) -> String {
    sign(&json!({"alg": "RS256", "kid": "k"}), issuer, groups)
}

/// An HTTPS issuer with a private CA. `/hops/N` redirects N times before it returns the keys.
struct Issuer {
    url: String,
    authority: String,
    task: JoinHandle<()>,
}

impl Issuer {
    async fn start() -> Issuer {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "private CA");
        let authority =
            rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap())
                .unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(["127.0.0.1".to_owned()])
            .unwrap()
            .signed_by(&key, &authority)
            .unwrap();
        let builder = rustls::ServerConfig::builder_with_provider(Arc::new(
            rustls::crypto::aws_lc_rs::default_provider(),
        ));
        let builder = builder
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let config = builder.with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        );
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A client that does not trust the CA aborts the handshake.
                let _ = serve(&acceptor, stream).await;
            }
        });
        Issuer {
            url,
            authority: authority.pem(),
            task,
        }
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(acceptor: &TlsAcceptor, stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(acceptor.accept(stream).await?);
    let mut request = String::new();
    while stream.read_line(&mut request).await? > 2 {}
    let header = |name: &str| request.lines().find_map(|line| line.strip_prefix(name));
    let host = header("host: ").unwrap_or_default();
    let path = request.split(' ').nth(1).unwrap_or_default();
    let hops = path
        .strip_prefix("/hops/")
        .map(|hops| hops.parse::<u8>().unwrap());
    let (status, body) = match (path, hops) {
        _ if header("user-agent: raftgate/").is_none() => ("403 Forbidden".to_owned(), Value::Null),
        (_, Some(0)) => ("200 OK".to_owned(), jwks()),
        (_, Some(hops)) => (
            format!("302 Found\r\nlocation: /hops/{}", hops - 1),
            Value::Null,
        ),
        ("/plain", _) => (
            format!("302 Found\r\nlocation: http://{host}/hops/0?signature=hush"),
            Value::Null,
        ),
        _ => (
            "200 OK".to_owned(),
            json!({"issuer": format!("https://{host}"), "jwks_uri": format!("https://{host}/hops/3")}),
        ),
    };
    let body = body.to_string();
    stream
        .write_all(
            format!(
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
            .as_bytes(),
        )
        .await?;
    stream.shutdown().await
}

/// Starts a node with an access log, and a route to a backend that echoes the request target.
async fn gateway() -> (Cluster, Backend) {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single(
        "issuers",
        &format!(
            "\n[access_log]\npath = {:?}\n",
            cluster.path().join("access.log")
        ),
    );
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let router = axum::Router::new().fallback(|uri: http::Uri| async move { uri.to_string() });
    let backend = Backend::serve("127.0.0.1:0", router).await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    (cluster, backend)
}

async fn require(cluster: &Cluster, authentication: Value) {
    cluster
        .put(
            0,
            "/v1/policies/login",
            &json!({"listeners": ["*"], "authentication": authentication, "intended": ["any-audience"]}),
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_fetched_with_a_private_ca_and_through_three_redirects() {
    let issuer = Issuer::start().await;
    let (cluster, _backend) = gateway().await;
    let token = token(&issuer.url, 0);
    let status = async || {
        cluster
            .client
            .get(cluster.nodes[0].proxy("/"))
            .bearer_auth(&token)
            .send()
            .await
            .unwrap()
            .status()
    };
    let tls = json!({"caCertificates": issuer.authority});
    require(
        &cluster,
        json!({"jwt": [{"issuer": issuer.url, "tls": tls}]}),
    )
    .await;
    eventually("the token passes", || async {
        (status().await == 200).then_some(())
    })
    .await;

    let with_url = |path: &str| json!({"issuer": issuer.url, "tls": tls, "jwksUrl": format!("{}{path}", issuer.url)});
    for (jwt, logged) in [
        (json!({"issuer": issuer.url}), "caCertificates"),
        (with_url("/hops/4"), "redirects more than 3 times"),
        (with_url("/plain"), "redirects to a URL that is not https"),
    ] {
        require(&cluster, json!({"jwt": [jwt]})).await;
        assert_eq!(status().await, 503, "{logged}");
        eventually(logged, || async {
            cluster.nodes[0].log().contains(logged).then_some(())
        })
        .await;
    }
    assert!(!cluster.nodes[0].log().contains("hush"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn tokens_of_16_kib_pass_over_both_versions_of_http() {
    let (cluster, _backend) = gateway().await;
    require(
        &cluster,
        json!({"jwt": [{"issuer": "entra", "keys": jwks()}]}),
    )
    .await;
    let token = token("entra", 310);
    assert!(token.len() > 16 * 1024);
    for (option, expected) in [
        ("--http1.1", "/ 1.1 200"),
        ("--http2-prior-knowledge", "/ 2 200"),
    ] {
        let mut curl = bare("curl");
        curl.args([
            "-sS",
            "-m",
            "30",
            option,
            "-w",
            " %{http_version} %{http_code}",
            "--oauth2-bearer",
            &token,
        ]);
        let output = curl.arg(cluster.nodes[0].proxy("/")).output().unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            expected,
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_in_the_query_are_never_logged() {
    const KEY: &str = "8SxLpGq4kWn0ZbHyEvUc";
    let (cluster, _backend) = gateway().await;
    cluster
        .put(
            0,
            "/v1/consumers/acme",
            &json!({"apiKeys": [{"name": "ci", "key": KEY}]}),
        )
        .await;
    let jwt = json!({"issuer": "login", "keys": jwks(), "queryParam": "token", "forward": false});
    require(
        &cluster,
        json!({"jwt": [jwt], "apiKey": {"queryParam": "key"}}),
    )
    .await;
    let redirect = json!({"type": "RequestRedirect",
        "requestRedirect": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/"}}});
    cluster
        .put(
            0,
            "/v1/routes/old",
            &json!({"rules": [{"matches": [{"path": {"value": "/old"}}], "filters": [redirect]}]}),
        )
        .await;
    let token = token("login", 0);
    let client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .build()
        .unwrap();
    let mut shown = String::new();
    for credential in [format!("token={token}"), format!("key={KEY}")] {
        for (path, suffix, status) in [("/", "", 200), ("/", "x", 401), ("/old", "", 302)] {
            let url = cluster.nodes[0].proxy(&format!("{path}?a=1&{credential}{suffix}"));
            let response = client.get(&url).send().await.unwrap();
            assert_eq!(response.status(), status);
            shown += &response.text().await.unwrap();
            let (status, explained) = cluster
                .call(0, Method::POST, "/v1/explain", &json!({"url": url}))
                .await
                .unwrap();
            assert_eq!(status, 200);
            shown += &explained.to_string();
        }
    }
    let entries = || fs::read_to_string(cluster.path().join("access.log")).unwrap();
    eventually("the log is written", || async {
        (entries().lines().count() >= 6).then_some(())
    })
    .await;
    for text in [shown, entries(), cluster.nodes[0].log()] {
        assert!(
            !text.contains(KEY) && !text.contains(&token[..60]),
            "{text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_that_other_gateways_have_mishandled() {
    let (cluster, _backend) = gateway().await;
    let late = json!({"passwords": [{"username": "late", "password": "hashing takes time"}]});
    let request = cluster
        .client
        .put(cluster.nodes[0].admin("/v1/consumers/late"));
    let response = request.header("raftgate-timeout", "1ms").json(&late).send();
    let problem = response.await.unwrap().text().await.unwrap();
    assert!(problem.contains("raise the timeout"), "{problem}");
    cluster
        .put(
            0,
            "/v1/consumers/ada",
            &json!({"passwords": [{"username": "ada", "password": "pass:word:é"}]}),
        )
        .await;
    require(
        &cluster,
        json!({"basic": {}, "jwt": [{"issuer": "login", "keys": jwks()}]}),
    )
    .await;
    let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
    for (case, authorization, status) in [
        ("colons in a password", basic("ada:pass:word:é"), 200),
        ("a password cut at its colon", basic("ada:pass"), 401),
        (
            "a scheme in lower case",
            format!("bearer {}", token("login", 0)),
            200,
        ),
        (
            "a token without kid",
            format!("Bearer {}", sign(&json!({"alg": "RS256"}), "login", 0)),
            200,
        ),
        (
            "a token without alg",
            format!("Bearer {}", sign(&json!({"Alg": "RS256"}), "login", 0)),
            401,
        ),
    ] {
        let request = cluster
            .client
            .get(cluster.nodes[0].proxy("/"))
            .header("authorization", authorization);
        assert_eq!(request.send().await.unwrap().status(), status, "{case}");
    }
}
