//! Tests of what a write stores. The corpus in `admin` covers the parsers' messages.

use std::sync::Arc;

use raftgate_identity::secrets::Keyring;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Command, CommandBody, Name, Operation, State, Timestamp, Transaction};
use serde_json::json;

use super::*;

const SECRET: &str = "2tgWVCbXmd8Yf0RrUqTj";

fn sealer() -> Sealer {
    Sealer::new(Arc::new(Keyring::of_bytes(&[1])), State::default())
}

fn key(kind: Kind) -> ResourceKey {
    ResourceKey::new(kind, Name::new("a").unwrap())
}

/// Returns the stored form of a valid spec.
fn stored(sealer: &Sealer, kind: Kind, spec: &Value) -> Value {
    serde_json::from_slice(&document(sealer, &key(kind), spec, "").unwrap().bytes).unwrap()
}

/// Returns the path of an invalid spec's first error.
fn refused(sealer: &Sealer, kind: Kind, spec: &Value) -> String {
    document(sealer, &key(kind), spec, "/spec")
        .unwrap_err()
        .remove(0)
        .path
}

fn consul(port: u16, token: impl Into<Value>) -> Value {
    json!({"type": "Consul", "addresses": [format!("http://127.0.0.1:{port}")], "token": token.into()})
}

fn certificate() -> Value {
    let pair = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    json!({"certificate": pair.cert.pem(), "privateKey": pair.signing_key.serialize_pem()})
}

#[test]
fn another_spelling_is_stored_in_the_usual_one_with_its_references() {
    let route = |method| json!({"rules": [{"matches": [{"method": method}], "backendRefs": [{"name": "b"}]}]});
    assert_eq!(stored(&sealer(), Kind::Route, &route("get")), route("GET"));
    let admitted = document(&sealer(), &key(Kind::Route), &route("get"), "/spec").unwrap();
    assert!(
        admitted.references[0]
            .pointer
            .starts_with("/spec/rules/0/backendRefs/0")
    );
    assert!(!admitted.had_plain_secret);
}

#[test]
fn no_secret_is_stored_as_text() {
    for (kind, spec, secret) in [
        (Kind::Discovery, consul(8500, SECRET), SECRET),
        (
            Kind::Consumer,
            json!({"apiKeys": [{"name": "ci", "key": SECRET}]}),
            SECRET,
        ),
        (
            Kind::Consumer,
            json!({"passwords": [{"username": "ci", "password": SECRET}]}),
            SECRET,
        ),
        (Kind::Certificate, certificate(), "PRIVATE KEY"),
    ] {
        let admitted = document(&sealer(), &key(kind), &spec, "").unwrap();
        assert!(admitted.had_plain_secret, "{spec}");
        assert!(
            !str::from_utf8(&admitted.bytes).unwrap().contains(secret),
            "{spec}"
        );
    }
    assert_eq!(
        refused(&Sealer::default(), Kind::Discovery, &consul(8500, SECRET)),
        "/spec/token"
    );
}

#[test]
fn a_digest_keeps_a_secret_only_for_the_same_server() {
    let mut sealer = sealer();
    let first = stored(&sealer, Kind::Discovery, &consul(8500, SECRET));
    let kept = |port| {
        consul(
            port,
            json!({"secretDigest": first["token"]["secretDigest"]}),
        )
    };
    assert!(refused(&sealer, Kind::Discovery, &kept(8500)).starts_with("/spec/token"));

    let put = Operation::Put {
        key: key(Kind::Discovery),
        spec: canonical(&first).unwrap(),
    };
    sealer.state.apply(&Command {
        proposed_at: Timestamp(1),
        actor: "test".to_owned(),
        body: CommandBody::Transaction(Transaction {
            preconditions: Vec::new(),
            operations: vec![put],
            idempotency: None,
        }),
    });
    assert_eq!(stored(&sealer, Kind::Discovery, &kept(8500)), first);
    assert_eq!(
        refused(&sealer, Kind::Discovery, &kept(8501)),
        "/spec/token"
    );
}

#[test]
fn a_spec_that_parses_but_cannot_work_is_refused() {
    let mut mismatched = certificate();
    mismatched["privateKey"] = certificate()["privateKey"].take();
    let filter = json!({"type": "RequestHeaderModifier",
        "requestHeaderModifier": {"set": [{"name": "authorization", "value": HIDDEN}]}});
    let masked = json!({"rules": [{"filters": [filter], "backendRefs": [{"name": "b"}]}]});
    for (kind, spec, path) in [
        (Kind::Discovery, consul(8500, "${TOKEN}"), "/spec/token"),
        (Kind::Certificate, mismatched, "/spec/privateKey"),
        (
            Kind::Policy,
            json!({"script": {"source": "function ("}}),
            "/spec/script/source",
        ),
        (
            Kind::Route,
            masked,
            "/spec/rules/0/filters/0/requestHeaderModifier/set/0/value",
        ),
    ] {
        assert_eq!(refused(&sealer(), kind, &spec), path);
    }
}

#[test]
fn only_a_stored_policy_lets_the_client_name_the_caller_without_choosing_that() {
    let policy = |choice: Option<bool>| {
        let mut section =
            json!({"url": "https://id.test/", "clientId": "a", "clientSecret": SECRET});
        if let Some(choice) = choice {
            section["clientAsCaller"] = choice.into();
        }
        json!({"authentication": {"introspection": section}})
    };
    for (level, before, written, expected) in [
        (53, None, None, Some(false)),
        (53, None, Some(true), Some(true)),
        (53, Some(Some(true)), None, Some(false)),
        (53, Some(None), None, None),
        (52, None, None, None),
    ] {
        let mut sealer = sealer();
        let put = before.map(|choice| Operation::Put {
            key: key(Kind::Policy),
            spec: stored(&sealer, Kind::Policy, &policy(choice))
                .to_string()
                .into(),
        });
        let transaction = Transaction {
            operations: Vec::from_iter(put),
            ..Transaction::default()
        };
        for body in [
            CommandBody::RaiseFeatureLevel(level),
            CommandBody::Transaction(transaction),
        ] {
            sealer.state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: String::new(),
                body,
            });
        }
        let spec = stored(&sealer, Kind::Policy, &policy(written));
        let choice = spec["authentication"]["introspection"]["clientAsCaller"].as_bool();
        assert_eq!(choice, expected, "{level} {before:?} {written:?}");
    }
}
