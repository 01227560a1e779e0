//! Tests the declarations of all kinds, and the walks that follow them.

use std::collections::BTreeSet;

use serde_json::json;

use crate::Kind;
use crate::schema::walk::{references, secrets};
use crate::spec::redact;

#[test]
fn kinds_have_distinct_codes_and_names() {
    let mut names = BTreeSet::new();
    for kind in Kind::ALL {
        let info = kind.info();
        assert_eq!(Kind::from(u16::from(kind)), kind);
        for name in [&info.name, &info.plural].into_iter().chain(info.aliases) {
            assert!(names.insert(name.to_lowercase()), "{name}");
            assert_eq!(Kind::from_typed(&name.to_uppercase()), Some(kind));
        }
    }
}

#[test]
fn the_targets_of_references_describe_their_deletion() {
    for kind in Kind::ALL {
        let is_target = Kind::ALL
            .iter()
            .any(|other| other.info().can_refer_to(kind));
        assert_eq!(kind.info().if_deleted.is_some(), is_target, "{kind}");
    }
}

#[test]
fn every_field_is_described_and_no_required_field_has_a_default() {
    for field in Kind::ALL
        .iter()
        .flat_map(|kind| kind.info().spec().all_fields())
    {
        assert!(field.doc.ends_with('.'), "{}", field.name);
        assert!(
            !field.is_required || field.default.is_none(),
            "{}",
            field.name
        );
    }
}

#[test]
fn references_are_found_at_any_depth() {
    let policy =
        |name, enabled| json!({"type": "Policy", "policy": {"name": name, "enabled": enabled}});
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "m"}}});
    let rule = json!({"backendRefs": [{"name": "b"}], "filters": [policy("off", false), policy("on", true), mirror]});
    let route = json!({"policies": ["p"], "rules": [rule]});
    let found: Vec<String> = references(Kind::Route, &(&route).into())
        .iter()
        .map(|found| format!("{} {}", found.pointer, found.target))
        .collect();
    assert_eq!(
        found,
        [
            r#"/policies/0 Policy "p""#,
            r#"/rules/0/backendRefs/0 Service "b""#,
            r#"/rules/0/filters/1/policy Policy "on""#,
            r#"/rules/0/filters/2/requestMirror/backendRef Service "m""#,
        ]
    );
}

#[test]
fn secrets_are_found_in_lists_and_in_single_entries() {
    let consumer = json!({"apiKeys": [{"name": "a"}, {"key": 1}], "passwords": {"password": "p"}});
    let found: Vec<String> = secrets(Kind::Consumer, &consumer)
        .iter()
        .map(|found| format!("{} {}", found.pointer, found.location))
        .collect();
    assert_eq!(
        found,
        [
            "/apiKeys/1/key apiKeys/key",
            "/passwords/password passwords/password"
        ]
    );
}

#[test]
fn only_the_digest_of_a_secret_field_is_shown() {
    for (stored, shown) in [
        (
            json!({"sealed": "AAAA", "keyId": "k", "secretDigest": "d", "later": 1}),
            json!({"secretDigest": "d"}),
        ),
        (json!("-----BEGIN"), json!({"secretDigest": null})),
        (
            json!({"secretDigest": {"inner": "x"}}),
            json!({"secretDigest": null}),
        ),
        (
            json!([{"secretDigest": "d"}]),
            json!({"secretDigest": null}),
        ),
    ] {
        let mut document = json!({"certificate": "c", "privateKey": stored});
        redact(Kind::Certificate, &mut document);
        assert_eq!(document, json!({"certificate": "c", "privateKey": shown}));
    }
    let mut consumer = json!({"groups": ["a"], "apiKeys": [{"name": "a", "key": {"hash": "h", "secretDigest": "d"}}]});
    redact(Kind::Consumer, &mut consumer);
    assert_eq!(
        consumer,
        json!({"groups": ["a"], "apiKeys": [{"name": "a", "key": {"secretDigest": "d"}}]})
    );
    let mut route = json!({"privateKey": 1});
    redact(Kind::Route, &mut route);
    assert_eq!(route, json!({"privateKey": 1}));
}
