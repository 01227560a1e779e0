//! Tests which addresses of a Service become instances.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::instances;
use crate::model::spec::parse_kubernetes;
use crate::server::{DELETION_DELAY, Event, Object, ObjectKind, SERVICE_LABEL, Scope, Store};

fn slice(name: &str, family: &str, endpoints: &[(&str, &str, Value)]) -> Value {
    let endpoints = endpoints.iter().map(|(pod, address, conditions)| {
        json!({"addresses": [address], "conditions": conditions, "targetRef": {"name": pod}, "nodeName": pod})
    });
    json!({
        "kind": "EndpointSlice",
        "metadata": {"namespace": "shop", "name": name, "labels": {SERVICE_LABEL: "web"}},
        "addressType": family,
        "ports": [{"name": "http", "port": 3000}],
        "endpoints": endpoints.collect::<Value>(),
    })
}

fn store(slices: &[Value]) -> Store {
    let ports = json!([{"name": "http", "port": 80, "nodePort": 30080}, {"name": "dns", "port": 53, "protocol": "UDP"}]);
    let node = |name: &str, address: &str| {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "addresses": [{"type": "InternalIP", "address": address}]});
        json!({"kind": "Node", "metadata": {"name": name}, "status": status})
    };
    let others = [
        json!({
            "kind": "Service",
            "metadata": {"namespace": "shop", "name": "web"},
            "spec": {"ports": ports, "externalTrafficPolicy": "Local"},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
        }),
        json!({"kind": "Service", "metadata": {"namespace": "shop", "name": "alias"}, "spec": {"type": "ExternalName"}}),
        node("a", "10.9.0.1"),
        node("idle", "10.9.0.2"),
    ];
    let mut store = Store::new(BTreeSet::new());
    for object in others.iter().chain(slices) {
        store.apply(Event::Changed(Box::new(Object::of(object))), Instant::now());
    }
    store
}

/// Returns the instances, or the problem if there are none.
fn found(store: &Store, name: &str, mut spec: Value) -> String {
    spec["type"] = "Kubernetes".into();
    spec["connection"] = "k8s".into();
    let found = instances::of(name, store, &parse_kubernetes(&spec).unwrap().unwrap().spec);
    let instances = found
        .instances
        .iter()
        .map(|it| format!("{}:{} {:?}", it.host, it.port.unwrap(), it.status));
    Some(instances.sorted().join(", "))
        .filter(|it| !it.is_empty())
        .or(found.problem)
        .unwrap()
}

#[test]
fn slices_are_merged() {
    let stopping = json!({"ready": false, "serving": true, "terminating": true});
    let store = store(&[
        slice("1", "IPv6", &[("a", "fd00::1", json!({}))]),
        slice(
            "2",
            "IPv4",
            &[
                ("a", "10.0.0.1", json!({})),
                ("b", "10.0.0.2", stopping.clone()),
                ("c", "10.0.0.3", json!({"ready": false})),
            ],
        ),
        slice(
            "3",
            "IPv4",
            &[
                ("old", "10.0.0.1", stopping),
                ("local", "127.0.0.1", json!({})),
            ],
        ),
    ]);
    let pods = "10.0.0.1:3000 Ready, 10.0.0.2:3000 Draining";
    for (name, spec, expected) in [
        ("shop/web", json!({}), pods),
        ("shop/web:80", json!({}), pods),
        (
            "shop/web:http",
            json!({"via": "NodePort"}),
            "10.9.0.1:30080 Ready",
        ),
        (
            "shop/web:http",
            json!({"via": "LoadBalancer"}),
            "192.0.2.1:80 Ready",
        ),
        (
            "shop/web",
            json!({"allowedNetworks": ["10.0.0.1/32"]}),
            "10.0.0.1:3000 Ready",
        ),
        (
            "shop/web",
            json!({"namespaces": ["other"]}),
            "the namespace is not in `namespaces`",
        ),
        (
            "shop/web:dns",
            json!({}),
            "the Service has no TCP port dns; valid values are 80",
        ),
        (
            "shop/alias",
            json!({}),
            "the Service has the type ExternalName, which is not supported",
        ),
        ("shop/absent", json!({}), "the Service does not exist"),
        ("web", json!({}), "the name must be NAMESPACE/NAME:PORT"),
    ] {
        assert_eq!(found(&store, name, spec), expected, "{name}");
    }
}

#[test]
fn a_list_that_lacks_most_objects_acts_after_a_delay() {
    let mut store = store(&[slice("1", "IPv4", &[("a", "10.0.0.1", json!({}))])]);
    let scope = Scope {
        kind: ObjectKind::EndpointSlice,
        namespace: String::new(),
        selector: "",
    };
    let now = Instant::now();
    store.apply(Event::Listed(scope, Some("v1"), Vec::new()), now);
    store.expire(now + DELETION_DELAY / 2);
    assert_eq!(found(&store, "shop/web", json!({})), "10.0.0.1:3000 Ready");
    store.expire(now + DELETION_DELAY);
    assert_eq!(
        found(&store, "shop/web", json!({})),
        "the Service has no ready endpoint"
    );
}
