//! Tests which addresses of a Service become instances, and how those are written.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::spec::{KubernetesSpec, canonical, parse_kubernetes};
use raftgate_model::{
    Command, CommandBody, EndpointChange, EndpointChanges, Kind, Name, Operation, ResourceKey,
    State, Timestamp, Transaction,
};
use raftgate_raft::RegistryStatus;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{CHECK_DELAY, Endpoints, instances};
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
    let ports = json!([{"name": "http", "port": 80, "nodePort": 30080},
        {"name": "dns", "port": 53, "protocol": "UDP"}]);
    let node = |name: &str, address: &str| {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": address}]});
        json!({"kind": "Node", "metadata": {"name": name}, "status": status})
    };
    let others = [
        json!({
            "kind": "Service",
            "metadata": {"namespace": "shop", "name": "web"},
            "spec": {"ports": ports, "externalTrafficPolicy": "Local"},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
        }),
        json!({"kind": "Service", "metadata": {"namespace": "shop", "name": "alias"},
            "spec": {"type": "ExternalName"}}),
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

/// Returns the instances of `name` with their zones, and then the problem.
pub(crate) fn describe(store: &Store, name: &str, spec: &KubernetesSpec) -> String {
    let found = instances::of(name, store, spec);
    let instances = found.instances.iter().map(|instance| {
        let (host, port) = (&instance.host, instance.port.unwrap());
        let zone = instance
            .metadata
            .iter()
            .map(|(key, value)| format!(" {key}={value}"))
            .join("");
        format!("{host}:{port} {:?}{zone}", instance.status)
    });
    instances.sorted().chain(found.problem).join(", ")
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

/// The endpoints of the `Discovery` named `k8s`, and the state that they are written to.
struct Log {
    endpoints: Endpoints,
    state: State,
}

impl Log {
    fn new() -> Log {
        let mut state = State::default();
        let key = ResourceKey::new(Kind::Discovery, Name::new("k8s").unwrap());
        let operations = vec![Operation::Put {
            key: key.clone(),
            spec: canonical(&Log::spec()).unwrap(),
        }];
        let transaction = Transaction {
            operations,
            ..Transaction::default()
        };
        commit(
            &mut state,
            CommandBody::RaiseFeatureLevel(FEATURE_LEVEL_MAX),
        );
        commit(&mut state, CommandBody::Transaction(transaction));
        let endpoints = Endpoints::new(state.get(&key).unwrap());
        Log { endpoints, state }
    }

    fn spec() -> Value {
        json!({"type": "Kubernetes", "connection": "k8s"})
    }

    /// Notes that a service for the name `shop/web:80` in `source` appears or disappears.
    fn note_service(&mut self, source: &str, exists: bool) {
        let key = ResourceKey::new(Kind::Service, Name::new("web").unwrap());
        let spec = json!({"discovery": {"source": source, "service": "shop/web:80"}});
        let spec = canonical(&spec).unwrap();
        let [before, after] = [!exists, exists].map(|is_present| is_present.then_some(&spec));
        self.endpoints.note_resource(&key, before, after);
    }

    /// Returns the next write as `+PUT -REMOVED`. It is stored only if it `succeeds`.
    fn write(&mut self, store: &Store, now: Instant, succeeds: bool) -> String {
        let spec = parse_kubernetes(&Log::spec()).unwrap().unwrap().spec;
        let changes = self.endpoints.changes(store, &spec, &self.state, now);
        let counts =
            |change: &EndpointChange| format!("+{} -{}", change.put.len(), change.remove.len());
        let text = changes.iter().map(counts).join(", ");
        if succeeds {
            let changes = EndpointChanges {
                term: None,
                changes,
            };
            commit(&mut self.state, CommandBody::ChangeEndpoints(changes));
        }
        text
    }
}

fn commit(state: &mut State, body: CommandBody) {
    state.apply(&Command {
        proposed_at: Timestamp(1),
        actor: "test".to_owned(),
        body,
    });
}

#[test]
fn only_the_differences_of_wanted_services_are_written() {
    let [a, b, c] = [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.3")]
        .map(|(pod, address)| (pod, address, json!({})));
    let mut store = store(&[slice("1", "IPv4", &[a.clone(), b])]);
    let (mut log, now) = (Log::new(), Instant::now());
    log.note_service("other", true);
    assert_eq!(log.write(&store, now, true), "");
    log.note_service("k8s", true);
    log.note_service("k8s", true);
    assert_eq!(log.write(&store, now, false), "+2 -0");
    assert_eq!(log.write(&store, now, true), "");
    let now = now + CHECK_DELAY;
    assert_eq!(
        log.write(&store, now, true),
        "+2 -0",
        "a lost write is repeated"
    );
    let mut status = RegistryStatus::default();
    log.endpoints.describe(&mut status);
    assert_eq!((status.services, status.instances, status.ready), (1, 2, 2));

    let changed = Object::of(&slice("1", "IPv4", &[a, c]));
    for change in store.apply(Event::Changed(Box::new(changed)), now) {
        log.endpoints.note_object(&change);
    }
    assert_eq!(log.write(&store, now, true), "+1 -1");
    let now = now + CHECK_DELAY;
    assert_eq!(
        log.write(&store, now, true),
        "",
        "a stored write is not repeated"
    );
    log.note_service("k8s", false);
    assert_eq!(log.write(&store, now, true), "");
    log.note_service("k8s", false);
    assert_eq!(log.write(&store, now, true), "+0 -2");
}

#[test]
fn a_new_leader_keeps_the_endpoints_for_a_while_if_most_services_are_missing() {
    let full = store(&[slice("1", "IPv4", &[("a", "10.0.0.1", json!({}))])]);
    let (mut log, now) = (Log::new(), Instant::now());
    log.note_service("k8s", true);
    assert_eq!(log.write(&full, now, true), "+1 -0");

    log.endpoints = Log::new().endpoints;
    log.note_service("k8s", true);
    let empty = Store::default();
    assert_eq!(log.write(&empty, now, true), "");
    assert_eq!(log.write(&empty, now + DELETION_DELAY / 2, true), "");
    assert_eq!(log.write(&empty, now + DELETION_DELAY, true), "+1 -1");
    let mut status = RegistryStatus::default();
    log.endpoints.describe(&mut status);
    assert_eq!(status.problems, ["shop/web:80: the Service does not exist"]);

    log.endpoints = Log::new().endpoints;
    log.note_service("k8s", true);
    assert_eq!(log.write(&full, now, true), "+1 -1");
    log.endpoints = Log::new().endpoints;
    log.note_service("k8s", true);
    assert_eq!(
        log.write(&store(&[]), now, true),
        "+1 -1",
        "the Service is listed"
    );
}
