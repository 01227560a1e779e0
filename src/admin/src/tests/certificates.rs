//! Tests that private keys are sealed when written and shown only as digests when read.

use raftgate_model::{Command, CommandBody, StateRecord, Timestamp};
use rcgen::{CertificateParams, KeyPair};

use super::api::TestResponse;
use super::*;

/// A certificate chain and its key in PEM format.
pub(super) struct TestCertificate {
    chain: String,
    key: String,
}

impl TestCertificate {
    pub(super) fn new(hosts: &[&str]) -> TestCertificate {
        TestCertificate::with(hosts, |_| ())
    }

    pub(super) fn with(
        hosts: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> TestCertificate {
        let key = KeyPair::generate().expect("a key");
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut parameters = CertificateParams::new(hosts).expect("hosts");
        change(&mut parameters);
        TestCertificate {
            chain: parameters.self_signed(&key).expect("a certificate").pem(),
            key: key.serialize_pem(),
        }
    }

    pub(super) fn spec(&self) -> Value {
        json!({"certificate": self.chain, "privateKey": self.key})
    }

    /// Returns the first base64 line of the key, which serves as a unique search string.
    pub(super) fn body(&self) -> &str {
        self.key.lines().nth(1).expect("a line")
    }
}

pub(super) fn raise(api: &Api, level: u32) {
    let body = CommandBody::RaiseFeatureLevel(level);
    let command = Command {
        proposed_at: Timestamp(1),
        actor: "test".to_owned(),
        body,
    };
    api.cluster.state.lock().expect("the state").apply(&command);
}

pub(super) fn item(name: &str, spec: &Value) -> Value {
    json!({"kind": "Certificate", "name": name, "spec": spec})
}

async fn transact(api: &Api, query: &str, name: &str, spec: &Value) -> TestResponse {
    let body = json!({"operations": [put_operation("Certificate", name, spec)]});
    api.send(
        &format!("POST /v1/transactions{query}"),
        &[],
        body.to_string(),
    )
    .await
}

/// Returns all data in the state, including its history, as text.
fn everything(api: &Api) -> String {
    let state = api.cluster.state();
    let records = state.records().map(|record| match record {
        StateRecord::Resource(resource) => String::from_utf8_lossy(&resource.spec).into_owned(),
        other => format!("{other:?}"),
    });
    records.collect()
}

#[tokio::test]
async fn a_private_key_is_read_back_as_a_digest() {
    let api = Api::with_keys(&[1]);
    raise(&api, 2);
    let certificate = TestCertificate::new(&["a.com"]);
    let put = api.put("/v1/certificates/a", &certificate.spec()).await;
    assert_eq!(
        (put.status, &put.body["warnings"]),
        (201, &json!([])),
        "{put:?}"
    );
    let stored = everything(&api);
    assert!(
        stored.contains("\"sealed\"") && !stored.contains(certificate.body()),
        "{stored}"
    );
    let live = api.live.load();
    assert!(
        live.certificate_for(Some("a.com")).is_some(),
        "{:?}",
        live.not_compiled().collect::<Vec<_>>()
    );

    let one = api.get("/v1/certificates/a").await;
    let shown = one.body["spec"].clone();
    assert_eq!(shown["certificate"], json!(certificate.chain));
    let secret = shown["privateKey"].as_object().expect("an object");
    assert!(
        secret.len() == 1
            && secret["secretDigest"]
                .as_str()
                .is_some_and(|digest| digest.starts_with("hmac-sha256:"))
    );
    let list = api.get("/v1/certificates").await;
    assert_eq!(list.body["items"][0]["spec"], shown);
    let config = api.get("/v1/config").await;
    assert_eq!(config.body["items"][0]["spec"], shown);
    let yaml = api
        .send("GET /v1/config", &[("accept", "application/yaml")], "")
        .await;
    let changed =
        json!({"certificate": certificate.chain, "privateKey": certificate.key, "default": true});
    let preview = transact(&api, "?dryRun=true", "a", &changed).await;
    assert_eq!(preview.body["changes"][0]["before"], shown, "{preview:?}");
    assert_eq!(
        preview.body["changes"][0]["after"]["privateKey"],
        shown["privateKey"]
    );
    let new = api
        .send(
            "PUT /v1/certificates/new?dryRun=true",
            &[],
            certificate.spec().to_string(),
        )
        .await;
    assert!(
        new.body["changes"][0]["after"]["privateKey"]["secretDigest"].is_string(),
        "{new:?}"
    );
    let table = api.get("/v1/table").await;
    assert_eq!(
        (&table.body["certificates"], &table.body["notCompiled"]),
        (&json!(1), &json!([]))
    );
    let both = json!({"certificate": format!("{}{}", certificate.chain, certificate.key),
        "privateKey": certificate.key});
    let both = api.put("/v1/certificates/both", &both).await;
    let errors = both.body["errors"].to_string();
    assert!(
        both.status == 422 && errors.contains("/certificate") && errors.contains("`PRIVATE KEY`"),
        "{both:?}"
    );
    assert!(!everything(&api).contains(certificate.body()));
    for response in [both, put, one, list, config, preview, new, table, yaml] {
        assert!(
            !response.text.contains(certificate.body()) && !response.text.contains("sealed"),
            "{}",
            response.text
        );
    }
}

#[tokio::test]
async fn an_unchanged_certificate_creates_no_revision() {
    let api = Api::with_keys(&[1]);
    let certificate = TestCertificate::new(&["a.com"]);
    assert_eq!(
        api.put("/v1/certificates/a", &certificate.spec())
            .await
            .status,
        201
    );
    let shown = api.get("/v1/certificates/a").await.body["spec"].clone();
    let windows = json!({"certificate": certificate.chain,
        "privateKey": format!("\r\n{}\n", certificate.key.replace('\n', "\r\n"))});
    for spec in [certificate.spec(), windows, shown.clone()] {
        let single = api.put("/v1/certificates/a", &spec).await;
        let several = transact(&api, "", "a", &spec).await;
        let all = api
            .put(
                "/v1/config?prune=true",
                &json!({"items": [item("a", &spec)]}),
            )
            .await;
        for response in [single, several, all] {
            assert_eq!(
                (response.status, &response.body["changed"]),
                (200, &json!(false)),
                "{response:?}"
            );
        }
    }
    let yaml = [
        ("accept", "application/yaml"),
        ("content-type", "application/yaml"),
    ];
    let whole = api.send("GET /v1/config", &yaml, "").await;
    let again = api
        .send("PUT /v1/config?prune=true", &yaml, whole.text)
        .await;
    assert_eq!(
        (again.status, &again.body["changed"], api.revision()),
        (200, &json!(false), 1),
        "{again:?}"
    );

    // Sending the digest preserves the stored key while other fields change.
    let sealed = |api: &Api| {
        everything(api)
            .split("\"sealed\":\"")
            .nth(1)
            .map(|rest| rest[..40].to_owned())
    };
    let before = sealed(&api);
    let mut default = shown.clone();
    default["default"] = json!(true);
    assert_eq!(
        api.put("/v1/certificates/a", &default).await.body["changed"],
        json!(true)
    );
    assert_eq!(sealed(&api), before);
    assert!(api.live.load().certificate_for(None).is_some());
    // A renewed chain is checked against the stored key.
    let foreign = json!({"certificate": TestCertificate::new(&["a.com"]).chain, "privateKey": shown["privateKey"]});
    let refused = api.put("/v1/certificates/a", &foreign).await;
    assert!(
        refused.status == 422
            && refused
                .text
                .contains("/privateKey: it does not match the certificate"),
        "{refused:?}"
    );
    let changed = api
        .put(
            "/v1/certificates/a",
            &TestCertificate::new(&["a.com"]).spec(),
        )
        .await;
    assert_eq!(changed.body["changed"], json!(true));
    let stale = api.put("/v1/certificates/a", &default).await;
    assert!(
        stale.status == 422
            && stale
                .text
                .contains("/privateKey/secretDigest: does not match the stored digest"),
        "{stale:?}"
    );
}

#[tokio::test]
async fn an_unusable_certificate_is_rejected_with_the_field_path() {
    let api = Api::with_keys(&[1]);
    let a = TestCertificate::new(&["a.com"]);
    let b = TestCertificate::new(&["b.com"]);
    assert_eq!(api.put("/v1/certificates/a", &a.spec()).await.status, 201);
    let digest = api.get("/v1/certificates/a").await.body["spec"]["privateKey"].clone();
    let sealed = json!({"sealed": "AAAA", "keyId": "k", "secretDigest": "d"});
    let of = |certificate: &str, key: Value| json!({"certificate": certificate, "privateKey": key});
    let both = format!("{}{}", b.chain, a.chain);
    for (name, spec, part) in [
        ("c", json!({}), "/certificate: is required"),
        (
            "c",
            json!({"certificate": a.chain}),
            "/privateKey: is required",
        ),
        (
            "c",
            json!({"certificate": a.chain, "privateKey": a.key, "chain": 1}),
            "/chain: unknown field",
        ),
        (
            "c",
            json!({"certificate": a.chain, "privateKey": a.key, "default": 1}),
            "/default: expected a boolean",
        ),
        ("c", of("", json!(a.key)), "/certificate: must not be empty"),
        (
            "c",
            of(&"x".repeat(70_000), json!(a.key)),
            "/certificate: must be at most 65536 bytes",
        ),
        (
            "c",
            of(&a.key, json!(a.key)),
            "/certificate: it contains a `PRIVATE KEY` section, but only certificates are allowed \
             here",
        ),
        (
            "c",
            of("text", json!(a.key)),
            "/certificate: it contains no PEM certificate",
        ),
        (
            "c",
            of(&both, json!(a.key)),
            "/certificate: the key belongs to certificate 2 in the chain, but the leaf must come \
             first",
        ),
        (
            "c",
            of(&a.chain, json!(b.key)),
            "/privateKey: it does not match the certificate",
        ),
        (
            "c",
            of(&a.chain, json!(a.chain)),
            "/privateKey: it contains no PEM private key",
        ),
        (
            "c",
            of(&a.chain, json!("x".repeat(20_000))),
            "/privateKey: must be at most 16384 bytes",
        ),
        (
            "c",
            of(&a.chain, json!(7)),
            "/privateKey: expected an object",
        ),
        (
            "c",
            of(&a.chain, json!({"secret": 1})),
            "/privateKey/secret: unknown field",
        ),
        (
            "c",
            of(&a.chain, sealed),
            "/privateKey: a sealed key is not accepted",
        ),
        (
            "c",
            of(&a.chain, digest),
            "/privateKey/secretDigest: Certificate \\\"c\\\" does not exist",
        ),
        (
            "a",
            of(&a.chain, json!({"secretDigest": "x"})),
            "/privateKey/secretDigest: does not match the stored digest",
        ),
    ] {
        let single = api.put(&format!("/v1/certificates/{name}"), &spec).await;
        assert!(
            single.status == 422 && single.text.contains(part),
            "{part}: {}",
            single.text
        );
        let several = transact(&api, "", name, &spec).await;
        assert!(
            several.status == 422 && several.text.contains("/operations/0/spec/"),
            "{part}: {}",
            several.text
        );
        let all = api
            .put("/v1/config", &json!({"items": [item(name, &spec)]}))
            .await;
        assert!(
            all.status == 422 && all.text.contains("/items/0/spec/"),
            "{part}: {}",
            all.text
        );
        for response in [single, several, all] {
            assert!(
                ![&a, &b]
                    .iter()
                    .any(|made| response.text.contains(made.body())),
                "{}",
                response.text
            );
        }
    }
    assert_eq!(api.revision(), 1);
}

#[tokio::test]
async fn a_node_without_the_key_seals_nothing_and_says_what_to_configure() {
    let with = Api::with_keys(&[1]);
    let without = Api::open();
    let certificate = TestCertificate::new(&["a.com"]);
    let refused = without.put("/v1/certificates/a", &certificate.spec()).await;
    assert!(
        refused.status == 422 && refused.text.contains("secrets.key_file"),
        "{refused:?}"
    );
    assert_eq!(
        with.put("/v1/certificates/a", &certificate.spec())
            .await
            .status,
        201
    );
    // Load the same state on a node without a key and on a node with a different key.
    let other = Api::with_keys(&[2]);
    for (api, words) in [
        (&without, "which this node does not have"),
        (&other, "which this node does not have"),
    ] {
        let state = with.cluster.state();
        api.live
            .store(std::sync::Arc::new(api.live.load().rebuilt(&state)));
        *api.cluster.state.lock().expect("the state") = state;
        let table = api.get("/v1/table").await;
        let reason = table.body["notCompiled"][0]["reason"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        assert!(
            reason.contains(words) && reason.contains("secrets.previous_key_files"),
            "{table:?}"
        );
        assert_eq!(table.body["notCompiledCount"], json!(1));
        // An unchanged certificate needs no sealing key.
        let whole = api.get("/v1/config").await;
        assert_eq!(
            api.put("/v1/config?prune=true", &whole.body).await.body["changed"],
            json!(false)
        );
        let mut renewed = whole.body["items"][0]["spec"].clone();
        renewed["certificate"] = json!(TestCertificate::new(&["a.com"]).chain);
        let refused = api.put("/v1/certificates/a", &renewed).await;
        assert!(
            refused.status == 422 && refused.text.contains("cannot check the new certificate"),
            "{refused:?}"
        );
    }
    let ready = other.get("/readyz").await;
    assert!(
        ready.status == 200
            && ready.body["warnings"]
                .to_string()
                .contains("is not served by this node"),
        "{ready:?}"
    );
    // A node with a different sealing key uses its own key to seal a plaintext private key, and
    // warns the client. This applies to both new and existing certificates.
    let new = other
        .put(
            "/v1/certificates/b",
            &TestCertificate::new(&["b.com"]).spec(),
        )
        .await;
    assert!(
        new.status == 201
            && new.body["warnings"]
                .to_string()
                .contains("cannot serve this certificate"),
        "{new:?}"
    );
    let same = with
        .put(
            "/v1/certificates/b",
            &TestCertificate::new(&["b.com"]).spec(),
        )
        .await;
    assert_eq!(
        (same.status, &same.body["warnings"]),
        (201, &json!([])),
        "{same:?}"
    );
    let sealed = other.put("/v1/certificates/a", &certificate.spec()).await;
    assert_eq!(sealed.body["changed"], json!(true));
    assert!(
        sealed.body["warnings"]
            .to_string()
            .contains("nodes without this node's key will stop serving the certificate"),
        "{sealed:?}"
    );
    assert_eq!(other.get("/v1/table").await.body["notCompiled"], json!([]));
}

#[tokio::test]
async fn an_idempotent_retry_is_recognized_without_leaking_the_key() {
    let api = Api::with_keys(&[1]);
    let certificate = TestCertificate::new(&["a.com"]);
    let key = [
        ("idempotency-key", "k"),
        ("content-type", "application/json"),
    ];
    for (call, spec) in [
        ("PUT /v1/certificates/a", certificate.spec()),
        (
            "POST /v1/transactions",
            json!({"operations": [put_operation("Certificate", "b", &certificate.spec())]}),
        ),
        (
            "PUT /v1/config",
            json!({"items": [item("c", &certificate.spec())]}),
        ),
    ] {
        let key = [(key[0].0, call), key[1]];
        let first = api.send(call, &key, spec.to_string()).await;
        let again = api.send(call, &key, spec.to_string()).await;
        assert_eq!(
            (first.status < 300, &first.body["revision"], again.status),
            (true, &again.body["revision"], first.status),
            "{first:?}"
        );
        let other = api.send(call, &key, format!("{spec} ")).await;
        assert!(
            other.status == 422 && other.text.contains("idempotency-key-reused"),
            "{call}: {other:?}"
        );
    }
    assert_eq!(api.revision(), 3);
    let remembered = |record: &StateRecord| matches!(record, StateRecord::Remembered(_));
    let sums = |api: &Api| -> Vec<String> {
        let state = api.cluster.state();
        state
            .records()
            .filter(remembered)
            .map(|record| format!("{record:?}"))
            .collect()
    };
    let other = Api::with_keys(&[2]);
    other
        .send(
            "PUT /v1/certificates/a",
            &[("idempotency-key", "PUT /v1/certificates/a")],
            certificate.spec().to_string(),
        )
        .await;
    let sum_of = |text: &str| {
        text.split("request_sha256")
            .nth(1)
            .map(|rest| rest.chars().take(60).collect::<String>())
    };
    let one = sums(&api);
    let two = sums(&other);
    assert_eq!((one.len(), two.len()), (3, 1));
    assert!(
        sum_of(&two[0]).is_some() && one.iter().all(|text| sum_of(text) != sum_of(&two[0])),
        "{one:?} {two:?}"
    );
}
