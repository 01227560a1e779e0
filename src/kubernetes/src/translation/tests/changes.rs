//! Tests that translating only what has changed gives the result of translating everything.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raftgate_model::{ResourceKey, State};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::world::settings;
use crate::server::{Event, GATEWAY_GROUP, Object, Store};
use crate::translation::{Ports, Translation};

/// Returns one of few objects, so that most references are resolved.
fn random_object(random: &mut fastrand::Rng) -> Value {
    let mut pick = |values: &[&'static str]| values[random.usize(..values.len())];
    let places = ["a", "a", "b"];
    let kind = pick(&[
        "GatewayClass",
        "Gateway",
        "ListenerSet",
        "HTTPRoute",
        "HTTPRoute",
        "GRPCRoute",
        "Service",
        "ReferenceGrant",
        "Namespace",
        "BackendTLSPolicy",
        "Ingress",
        "Ingress",
        "IngressClass",
        "RequestPolicy",
        "BackendPolicy",
    ]);
    let created = format!("2026-01-0{}T00:00:00Z", pick(&["1", "2"]));
    let mut metadata = json!({"name": pick(&["x", "x", "y"]), "namespace": pick(&places),
        "creationTimestamp": created, "uid": created});
    let namespaces = json!({"from": pick(&["All", "Same", "Selector"]), "selector": {"matchLabels": {"team": "yes"}}});
    let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP",
        "hostname": pick(&["one.test", "two.test", "*.test"]), "allowedRoutes": {"namespaces": namespaces}}]);
    let target = json!({"name": pick(&["x", "y"]), "namespace": pick(&places), "port": 80});
    let spec = match kind {
        "GatewayClass" => {
            metadata = json!({"name": "x"});
            json!({"controllerName": pick(&["test/ours", "test/ours", "test/other"])})
        }
        "IngressClass" => {
            metadata = json!({"name": "x",
                "annotations": {"ingressclass.kubernetes.io/is-default-class": pick(&["true", "false"])}});
            json!({})
        }
        "Ingress" => {
            let (name, value) = pick(&[
                "use-regex=true",
                "canary=true",
                "whitelist-source-range=10.0.0.0/8",
                "server-snippet=x",
            ])
            .split_once('=')
            .unwrap();
            metadata["annotations"] = json!({format!("nginx.ingress.kubernetes.io/{name}"): value});
            let path = json!({"path": pick(&["/", "/a"]), "pathType": "Prefix",
                "backend": {"service": {"name": "x", "port": {"number": 80}}}});
            json!({"ingressClassName": pick(&["x", "y", ""]),
                "rules": [{"host": pick(&["one.test", ""]), "http": {"paths": [path]}}]})
        }
        "Namespace" => {
            metadata = json!({"name": pick(&places), "labels": {"team": pick(&["yes", "no"])}});
            json!({})
        }
        "Gateway" => {
            json!({"gatewayClassName": "x", "listeners": listeners, "allowedListeners": {"namespaces": namespaces}})
        }
        "ListenerSet" => json!({"parentRef": target, "listeners": listeners}),
        "Service" => {
            json!({"ports": [{"port": 80, "appProtocol": pick(&["", "kubernetes.io/h2c"])}]})
        }
        "ReferenceGrant" => {
            json!({"from": [{"group": GATEWAY_GROUP, "kind": "HTTPRoute", "namespace": pick(&places)}],
                "to": [{"kind": "Service"}]})
        }
        "RequestPolicy" => {
            let target = json!({"kind": pick(&["Gateway", "ListenerSet", "HTTPRoute", "Service",
                "Ingress"]), "name": pick(&["x", "y"])});
            json!({"targetRefs": [target],
                "externalAuth": {"backendRef": {"name": pick(&["x:80", "b/x:80", "wrong"])}}})
        }
        "BackendPolicy" => {
            json!({"targetRefs": [{"kind": "Service", "name": "x"}], "protocol": pick(&["h2c", "wrong"])})
        }
        "BackendTLSPolicy" => {
            json!({"targetRefs": [{"name": "x"}],
                "validation": {"hostname": "web.test", "wellKnownCACertificates": pick(&["System", ""])}})
        }
        _ => {
            let parent = json!({"kind": pick(&["Gateway", "Gateway", "ListenerSet"]), "name": "x",
                "namespace": pick(&places)});
            json!({"parentRefs": [parent], "hostnames": [pick(&["one.test", "two.test"])],
                "rules": [{"backendRefs": [target]}]})
        }
    };
    if pick(&["", "", "", "named"]) == "named" {
        metadata["annotations"]["raftgate.internal/policies"] = pick(&["x", "y", "b/x"]).into();
    }
    json!({"kind": kind, "metadata": metadata, "spec": spec})
}

/// Applies the effects of a run, as the controller does.
fn run(translation: &mut Translation, store: &Store, written: &mut BTreeMap<ResourceKey, Bytes>) {
    for (key, before, after) in translation.run(store, &State::default()).resources {
        assert_eq!(written.remove(&key), before, "{key}");
        written.extend(after.map(|it| (key, it)));
    }
}

fn reports(translation: &Translation) -> String {
    let routes = translation
        .routes
        .iter()
        .map(|(id, it)| (id, &it.parents, &it.resolved));
    format!(
        "{:?} {:?} {:?} {:?}",
        translation.ingresses.refused,
        Vec::from_iter(routes),
        translation.attached,
        translation.policy_users
    )
}

#[test]
fn changes_give_the_result_of_a_fresh_translation() {
    let mut kinds = BTreeSet::new();
    for seed in 0..raftgate_testing::cases(20) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut store = Store::default();
        let mut ids = BTreeSet::new();
        let mut translation = Translation::new(
            settings(&json!({"ingress": {"class": "x"}, "policies": {}})),
            Ports::default(),
        );
        let mut written = BTreeMap::new();
        for step in 0..100 {
            let object = Object::of(&random_object(&mut random));
            ids.insert(object.id.clone());
            let event = match random.u8(..6) {
                0 => Event::Deleted(object.id),
                _ => Event::Changed(Box::new(object)),
            };
            for change in store.apply(event, Instant::now()) {
                translation.note_change(&change);
            }
            run(&mut translation, &store, &mut written);
            let mut fresh = Translation::new(
                settings(&json!({"ingress": {"class": "x"}, "policies": {}})),
                Ports::default(),
            );
            ids.iter().for_each(|it| fresh.note_object(it));
            let mut expected = BTreeMap::new();
            run(&mut fresh, &store, &mut expected);
            assert_eq!(written, expected, "seed {seed}, step {step}");
            assert_eq!(
                reports(&translation),
                reports(&fresh),
                "seed {seed}, step {step}"
            );
            kinds.extend(written.keys().map(|it| it.kind));
        }
    }
    assert_eq!(kinds.len(), 5, "{kinds:?}");
}
