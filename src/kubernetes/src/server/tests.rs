//! Tests the store of objects, their paths, and the API server's defaults.

use itertools::Itertools as _;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Change, DELETION_DELAY, Defaults, Event, Id, Object, ObjectKind, Scope, Store};

fn scope(kind: ObjectKind) -> Scope {
    Scope {
        kind,
        namespace: String::new(),
        selector: "",
    }
}

fn list(names: &str) -> Event {
    let service = |name| Object::of(&json!({"kind": "Service", "metadata": {"name": name}}));
    Event::Listed(
        scope(ObjectKind::Service),
        Some("v1"),
        names.split(' ').map(service).collect(),
    )
}

fn names(changes: Vec<Change>) -> String {
    changes.iter().map(|change| &change.id.name).join(" ")
}

#[test]
fn a_list_deletes_immediately_unless_it_lacks_more_than_half() {
    let (mut store, now) = (Store::default(), Instant::now());
    assert_eq!(names(store.apply(list("a b c d e f"), now)), "a b c d e f");
    assert_eq!(names(store.apply(list("a b c"), now)), "d e f");
    assert_eq!(names(store.apply(list("a"), now)), "");
    assert!(
        store
            .problems()
            .join("")
            .contains("no longer lists 2 objects")
    );
    let later = now + DELETION_DELAY / 2;
    assert_eq!(names(store.apply(list("b"), later)), "");
    assert_eq!(names(store.expire(now + DELETION_DELAY)), "c");
    assert_eq!(names(store.expire(later + DELETION_DELAY)), "a");
    assert_eq!(store.problems().count(), 0);
}

#[test]
fn the_store_is_complete_once_every_kind_is_listed() {
    let kinds = [
        ObjectKind::Service,
        ObjectKind::TCPRoute,
        ObjectKind::TLSRoute,
    ];
    let [services, tcp, tls] = kinds.map(scope);
    let (mut store, now) = (Store::new(kinds.map(scope).into()), Instant::now());
    assert!(!store.has_endpoints());
    store.apply(list("a"), now);
    store.apply(Event::Failed(services, "403".to_owned()), now);
    assert!(store.has_endpoints() && !store.is_complete() && store.has_errors());
    assert_eq!(
        store.problems().join(""),
        "cannot read the kind Service: 403"
    );
    assert_eq!(names(store.apply(list("a"), now)), "");
    store.apply(Event::Listed(tcp, Some("v1alpha2"), Vec::new()), now);
    store.apply(Event::Listed(tls, None, Vec::new()), now);
    assert!(store.is_complete() && !store.has_errors());
    assert_eq!(
        kinds.map(|kind| store.is_installed(kind)),
        [true, true, false]
    );
    for (kind, namespace, path) in [
        (ObjectKind::Service, "n", "/api/v1/namespaces/n/services/a"),
        (
            ObjectKind::TCPRoute,
            "n",
            "/apis/gateway.networking.k8s.io/v1alpha2/namespaces/n/tcproutes/a",
        ),
        (
            ObjectKind::GatewayClass,
            "",
            "/apis/gateway.networking.k8s.io/v1/gatewayclasses/a",
        ),
        (
            ObjectKind::BackendTLSPolicy,
            "n",
            "/apis/gateway.networking.k8s.io/v1/namespaces/n/backendtlspolicies/a",
        ),
        (
            ObjectKind::Ingress,
            "n",
            "/apis/networking.k8s.io/v1/namespaces/n/ingresses/a",
        ),
        (
            ObjectKind::EndpointSlice,
            "n",
            "/apis/discovery.k8s.io/v1/namespaces/n/endpointslices/a",
        ),
    ] {
        assert_eq!(store.path(&Id::new(kind, namespace, "a")), path);
    }
}

#[test]
fn only_changes_that_a_translation_can_see_are_inputs() {
    for (kind, edit, is_input) in [
        ("Gateway", "{}", None),
        ("Gateway", "metadata: {resourceVersion: '2'}", Some(false)),
        ("Gateway", "metadata: {uid: other}", Some(true)),
        ("Gateway", "metadata: {generation: 2}", Some(true)),
        ("Gateway", "metadata: {annotations: {a: b}}", None),
        ("Ingress", "metadata: {annotations: {a: b}}", Some(true)),
        (
            "Ingress",
            "metadata: {annotations: {kubectl.kubernetes.io/a: b}}",
            None,
        ),
        ("Gateway", "status: {a: b}", None),
        ("Ingress", "status: {a: b}", None),
        ("Service", "status: {a: b}", Some(true)),
        ("Secret", "data: {password: YQ==}", None),
        ("Secret", "data: {ada: JDJ5}", Some(true)),
        ("Secret", "data: {ada: JDEk}", Some(true)),
        ("Secret", "data: {ada: JDYk}", Some(true)),
        ("ConfigMap", "data: {auth: a}", None),
    ] {
        let mut store = Store::default();
        let mut put = |text| {
            let mut document: Value = serde_norway::from_str(text).unwrap();
            document["kind"] = kind.into();
            document["metadata"]["name"] = "a".into();
            let event = Event::Changed(Box::new(Object::of(&document)));
            store
                .apply(event, Instant::now())
                .pop()
                .map(|change| change.is_input)
        };
        assert_eq!(
            (put("{}"), put(edit)),
            (Some(true), is_input),
            "{kind} {edit}"
        );
    }
}

#[test]
fn a_default_explains_only_exactly_its_value() {
    let field =
        json!({"default": [{"mode": "All"}], "items": {"properties": {"size": {"default": 1}}}});
    let schema = json!({"x-kubernetes-group-version-kind": [{"kind": "Gateway"}],
        "properties": {"spec": {"properties": {"a": field}}}});
    let mut defaults = Defaults::default();
    defaults.add_document(&json!({"components": {"schemas": {"gateway": schema}}}));
    for (value, is_default) in [
        (json!([{"mode": "All"}]), true),
        (json!([{"mode": "All", "size": 1}]), true),
        (json!([{"mode": "All", "size": 2}]), false),
        (json!([{"mode": "One"}]), false),
        (json!([{}]), false),
        (json!([]), false),
    ] {
        assert_eq!(
            defaults.explain("Gateway.spec.a", &value),
            is_default,
            "{value}"
        );
    }
}
