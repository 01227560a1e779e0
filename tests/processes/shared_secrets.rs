//! Tests token issuers that sign with a shared secret.

use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use rcgen::PublicKeyData as _;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, route};
use crate::secrets::{file_contains, files};

pub(crate) const OLD: &str = "an old secret with at least 32 bytes";
const NEW: [u8; 33] = [0xfb; 33];
const POLICY: &str = "/v1/policies/tokens?wait=live";

pub(crate) fn token(algorithm: &str, key: &[u8]) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let claims = json!({"iss": "shop", "aud": "orders", "exp": now.as_secs() + 600});
    let parts = [json!({"alg": algorithm, "kid": "any"}), claims];
    let message = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let hash = match algorithm {
        "HS384" => hmac::HMAC_SHA384,
        "HS512" => hmac::HMAC_SHA512,
        _ => hmac::HMAC_SHA256,
    };
    let signature = hmac::sign(&hmac::Key::new(hash, key), message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}

pub(crate) fn issuer(secret: impl Into<Value>) -> Value {
    json!({"issuer": "shop", "audiences": ["orders"], "secret": secret.into()})
}

fn policy(issuers: &[&Value]) -> Value {
    json!({"listeners": ["*"], "authentication": {"jwt": issuers}})
}

async fn status(cluster: &Cluster, node: usize, token: &str) -> u16 {
    let request = cluster.client.get(cluster.nodes[node].proxy("/"));
    let response = request.bearer_auth(token).send().await.unwrap();
    response.status().as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_is_hidden_works_on_every_node_and_can_be_rotated() {
    let cluster = Cluster::start().await;
    let backend = Backend::start("ok").await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    let old = issuer(OLD);
    let revision = cluster.put(1, POLICY, &policy(&[&old])).await;
    assert_eq!(cluster.put(2, POLICY, &policy(&[&old])).await, revision);
    let good = token("HS256", OLD.as_bytes());
    for node in 0..3 {
        assert_eq!(status(&cluster, node, &good).await, 200);
    }
    let unsigned = format!("{}.", good.rsplit_once('.').unwrap().0);
    for (token, expected) in [
        (token("HS384", OLD.as_bytes()), 200),
        (token("HS512", OLD.as_bytes()), 200),
        (token("HS256", &NEW), 401),
        (token("HS256", b""), 401),
        (token("RS256", OLD.as_bytes()), 401),
        (token("none", OLD.as_bytes()), 401),
        (unsigned, 401),
    ] {
        assert_eq!(status(&cluster, 0, &token).await, expected, "{token}");
    }

    // The old entry is kept by its digest, although it moves to another position.
    let read = cluster.get(0, "/v1/policies/tokens").await.unwrap();
    let kept = &read["spec"]["authentication"]["jwt"][0];
    assert_eq!(kept["secret"].as_object().unwrap().len(), 1, "{kept}");
    let mut recoded = kept.clone();
    recoded["secretEncoding"] = json!("Base64");
    let response = cluster
        .call(0, Method::PUT, POLICY, &policy(&[&recoded]))
        .await;
    assert_eq!(response.unwrap().0, 422);
    let mut new = issuer(STANDARD.encode(NEW));
    new["secretEncoding"] = json!("Base64");
    new["algorithms"] = json!(["HS256"]);
    cluster.put(0, POLICY, &policy(&[&new, kept])).await;
    assert_eq!(status(&cluster, 2, &good).await, 200);
    assert_eq!(status(&cluster, 2, &token("HS256", &NEW)).await, 200);
    assert_eq!(status(&cluster, 2, &token("HS512", &NEW)).await, 401);
    cluster.put(0, POLICY, &policy(&[&new])).await;
    assert_eq!(status(&cluster, 2, &good).await, 401);

    for path in [
        "/v1/config",
        "/v1/policies",
        &format!("/v1/revisions/{revision}"),
    ] {
        let text = cluster.get(0, path).await.unwrap().to_string();
        assert!(!text.contains(OLD) && !text.contains("sealed"), "{text}");
    }
    let mut paths = Vec::new();
    files(cluster.path(), &mut paths);
    assert!(
        paths
            .iter()
            .any(|path| file_contains(path, b"\"issuer\":\"shop\""))
    );
    assert!(!paths.iter().any(|path| file_contains(path, OLD.as_bytes())));
}

#[tokio::test(flavor = "multi_thread")]
async fn public_keys_and_weak_secrets_are_refused() {
    let cluster = Cluster::start_single("").await;
    let key = rcgen::KeyPair::generate().unwrap();
    let with = |name: &str, value: Value| {
        let mut issuer = issuer(OLD);
        issuer[name] = value;
        issuer
    };
    let jwk = json!({"kty": "OKP", "crv": "Ed25519", "x": "A".repeat(43)});
    for (issuer, part) in [
        (issuer(key.public_key_pem()), "not a shared secret"),
        (
            issuer(STANDARD.encode(key.public_key_pem())),
            "not a shared secret",
        ),
        (
            issuer(STANDARD.encode(key.subject_public_key_info())),
            "not a shared secret",
        ),
        (issuer(jwk.to_string()), "not a shared secret"),
        (issuer("short"), "has only 5 bytes"),
        (
            issuer("${A_SECRET_THAT_WAS_NEVER_SUBSTITUTED}"),
            "placeholder",
        ),
        (
            issuer(json!({"secretDigest": "d"})),
            "does not match the stored digest",
        ),
        (with("algorithms", json!(["RS256"])), "needs public keys"),
        (with("keys", json!({"keys": [jwk]})), "cannot be combined"),
    ] {
        let response = cluster
            .call(0, Method::PUT, POLICY, &policy(&[&issuer]))
            .await;
        let (status, body) = response.unwrap();
        assert_eq!(status, 422, "{issuer}: {body}");
        assert!(body.to_string().contains(part), "{issuer}: {body}");
    }
}
