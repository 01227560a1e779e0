//! A cluster without I/O: objects are translated and compiled, and requests are matched.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Method, Uri};
use itertools::Itertools as _;
use raftgate_identity::secrets::Keyring;
use raftgate_model::hostname::taking;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::managed::SECRET_LABEL;
use raftgate_model::spec::{KubernetesSpec, canonical, parse_kubernetes};
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, Timestamp, Transaction,
};
use raftgate_table::decision::{Ending, Facts};
use raftgate_table::{Matched, OpenListener, RequestView, Snapshot};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::server::{Change, Event, Id, Object, Store};
use crate::translation::{Ports, Settings, Translation};

/// Returns the spec of a `Discovery` with the additional fields in `more`.
pub(super) fn discovery(more: &Value) -> KubernetesSpec {
    let mut spec = json!({"type": "Kubernetes", "connection": "k8s", "gateway": {}});
    for (name, value) in more.as_object().unwrap() {
        spec[name] = value.clone();
    }
    parse_kubernetes(&spec).unwrap().unwrap().spec
}

pub(super) fn settings(more: &Value) -> Settings {
    let spec = discovery(more);
    Settings {
        discovery: Name::new("k8s").unwrap(),
        controller_name: "test/ours".into(),
        cluster_label: "label".into(),
        gateway: Arc::new(spec.gateway.unwrap()),
        has_gateways: true,
        ingress: spec.ingress.map(Arc::new),
        policies: spec.policies.map(Arc::new),
        ignored_fields: spec.ignored_fields.into(),
        keyring: Arc::new(Keyring::of_bytes(b"key")),
    }
}

/// Returns the settings for Ingresses if any of `documents` is one, because their listeners would
/// share the ports of Gateways.
pub(super) fn settings_for(documents: &[Value]) -> Value {
    if documents.iter().any(mentions_ingress) {
        json!({"ingress": {"class": "x"}})
    } else {
        json!({})
    }
}

fn mentions_ingress(value: &Value) -> bool {
    match value {
        Value::String(text) => text.starts_with("Ingress"),
        Value::Array(items) => items.iter().any(mentions_ingress),
        Value::Object(fields) => fields
            .iter()
            .any(|(name, field)| name.starts_with("Ingress") || mentions_ingress(field)),
        _ => false,
    }
}

/// Returns an object. `name` may start with a namespace, and a smaller `age` is older.
pub(super) fn object(kind: &str, name: &str, age: usize, spec: Value) -> Value {
    let default = if kind.ends_with("Class") || kind == "Namespace" || kind == "Node" {
        ""
    } else {
        "shop"
    };
    let (namespace, name) = name.split_once('/').unwrap_or((default, name));
    let created = format!(
        "2026-01-01T{:02}:{:02}:{:02}Z",
        age / 3600,
        age / 60 % 60,
        age % 60
    );
    let mut object = json!({"kind": kind,
        "metadata": {"name": name, "namespace": namespace, "creationTimestamp": created}});
    match spec.as_object() {
        Some(entries) if kind.ends_with("Secret") => {
            let encoded = entries
                .iter()
                .map(|(key, text)| (key.clone(), json!(STANDARD.encode(text.as_str().unwrap()))));
            object["data"] = Value::Object(encoded.collect());
            if kind == "LabelledSecret" {
                object["metadata"]["labels"][SECRET_LABEL] = "true".into();
            }
        }
        Some(fields) if kind == "EndpointSlice" => fields
            .iter()
            .for_each(|(name, it)| object[name] = it.clone()),
        _ if kind == "ConfigMap" => object["data"] = spec,
        _ => object["spec"] = spec,
    }
    object
}

/// Returns the entries of a Secret with a certificate for `*.test`, which is also a CA.
pub(super) fn certificate() -> Value {
    static ENTRIES: LazyLock<Value> = LazyLock::new(|| {
        let mut parameters =
            rcgen::CertificateParams::new(["shop.test".to_owned(), "*.shop.test".to_owned()])
                .unwrap();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = parameters.self_signed(&key).unwrap().pem();
        json!({"tls.crt": certificate, "tls.key": key.serialize_pem(), "ca.crt": certificate})
    });
    ENTRIES.clone()
}

pub(super) struct World {
    pub(super) store: Store,
    pub(super) translation: Translation,
    pub(super) state: State,
    pub(super) table: Arc<Snapshot>,
    /// The resources that the controller has written.
    pub(super) written: BTreeMap<ResourceKey, Bytes>,
    /// The resources of the former controller, until the first translation.
    inherited: Vec<ResourceKey>,
}

impl World {
    pub(super) fn new(more_settings: &Value) -> World {
        World::at_level(more_settings, FEATURE_LEVEL_MAX)
    }

    pub(super) fn at_level(more_settings: &Value, level: u32) -> World {
        let settings = settings(more_settings);
        let mut world = World {
            store: Store::default(),
            state: State::default(),
            table: Arc::new(Snapshot::with_keyring(Arc::clone(&settings.keyring))),
            translation: Translation::new(settings, Ports::default()),
            written: BTreeMap::new(),
            inherited: Vec::new(),
        };
        world.commit(CommandBody::RaiseFeatureLevel(level));
        world
    }

    pub(super) fn commit(&mut self, body: CommandBody) {
        let old = self.state.clone();
        self.state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
        self.table = Arc::new(self.table.updated(&old, &self.state));
    }

    fn write(&mut self, changes: impl IntoIterator<Item = (ResourceKey, Option<Bytes>)>) {
        let operation = |(key, spec)| match spec {
            Some(spec) => Operation::Put { key, spec },
            None => Operation::Delete { key },
        };
        let operations = changes.into_iter().map(operation).collect();
        self.commit(CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        }));
    }

    /// Stores an object, or a resource if `document` has no `metadata`. A resource is not validated.
    pub(super) fn put(&mut self, document: &Value) {
        if document.get("metadata").is_some() {
            self.note(Event::Changed(Box::new(Object::of(document))));
            return;
        }
        let kind = Kind::ALL
            .iter()
            .find(|it| document["kind"] == it.to_string())
            .unwrap();
        let key = ResourceKey::new(
            *kind,
            Name::new(document["name"].as_str().unwrap()).unwrap(),
        );
        self.translation.note_resource(&key);
        self.write([(key.clone(), Some(canonical(&document["spec"]).unwrap()))]);
        assert!(self.state.get(&key).is_some());
    }

    pub(super) fn note(&mut self, event: Event) -> Vec<Change> {
        let changes = self.store.apply(event, Instant::now());
        for change in changes.iter().filter(|change| change.is_input) {
            self.translation.note_change(change);
        }
        changes
    }

    /// Translates the changes, and writes the resources. Returns the objects that may need a write.
    pub(super) fn settle(&mut self) -> BTreeSet<Id> {
        let mut effects = self.translation.run(&self.store, &self.state);
        while let Some(job) = self.translation.start_job() {
            self.translation.finish_job(job.run());
            let more = self.translation.run(&self.store, &self.state);
            effects.resources.extend(more.resources);
            effects.objects.extend(more.objects);
        }
        let keys = effects
            .resources
            .into_iter()
            .map(|(key, ..)| key)
            .chain(std::mem::take(&mut self.inherited))
            .unique();
        let changes = keys.map(|key| (key.clone(), self.translation.planned(&key).cloned()));
        let changes =
            Vec::from_iter(changes.filter(|(key, spec)| self.written.get(key) != spec.as_ref()));
        for (key, spec) in &changes {
            self.written.remove(key);
            self.written
                .extend(spec.clone().map(|it| (key.clone(), it)));
        }
        self.write(changes);
        let unreadable = self
            .table
            .not_compiled()
            .find(|(key, _)| self.written.contains_key(key));
        assert_eq!(unreadable, None);
        effects.objects
    }

    /// Returns the result of a request such as `GET http://shop.test/a x-b:1`, from a client without
    /// credentials: `to` and the services, the status of the gateway's own response, or `closed`.
    pub(super) fn send(&self, request: &str) -> String {
        let mut words = request.split(' ');
        let (method, uri) = words.next_tuple().unwrap();
        let uri: Uri = uri.parse().unwrap();
        let (scheme, host) = (uri.scheme_str().unwrap(), uri.host().unwrap());
        let port = uri
            .port_u16()
            .unwrap_or(if scheme == "http" { 80 } else { 443 });
        let headers = words
            .map(|it| it.split_once(':').unwrap())
            .chain([("host", host), ("x-forwarded-proto", scheme)]);
        let headers: HeaderMap = headers
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect();
        let resources = self
            .table
            .listener_resources()
            .iter()
            .filter(|(_, it)| it.spec.role.port == Some(port));
        let open = |(name, it): (&Name, &Arc<raftgate_table::ListenerResource>)| {
            OpenListener::new(
                name.as_str(),
                ([127, 0, 0, 1], port).into(),
                it.spec.hostname.clone(),
                it.spec.role.clone(),
            )
        };
        let listeners = Vec::from_iter(resources.map(open));
        if let Some(listener) = self.table.stream_listener(&listeners, host) {
            let found = self.table.find_stream(listener, host).map(|(matched, _)| {
                let view = RequestView {
                    listener: listener.name(),
                    host,
                    path: "/",
                    query: None,
                    method: &Method::CONNECT,
                    headers: &headers,
                };
                destination(&matched, &view, true)
            });
            return found
                .filter(|it| it.starts_with("to "))
                .unwrap_or("closed".to_owned());
        }
        let for_requests = listeners.iter().filter(|it| it.role.stream.is_none());
        let Some(listener) = taking(for_requests, |it| it.hostname.as_deref(), host) else {
            return "closed".to_owned();
        };
        if listener.role.client_ca.is_some() {
            return "needs a certificate".to_owned();
        }
        let method = method.parse().unwrap();
        let view = RequestView {
            listener: listener.name(),
            host,
            path: uri.path(),
            query: uri.query(),
            method: &method,
            headers: &headers,
        };
        match Arc::clone(&self.table)
            .answer_among(listener.routes(), &view)
            .ok()
        {
            None => "404".to_owned(),
            Some(matched) => destination(&matched, &view, false),
        }
    }

    /// Starts a new controller, as a change of the Discovery does. `objects` are those that it can read.
    pub(super) fn restart<'a>(
        &mut self,
        more_settings: &Value,
        objects: impl Iterator<Item = &'a Value>,
    ) {
        self.store = Store::default();
        self.inherited = self.written.keys().cloned().collect();
        self.translation =
            Translation::new(settings(more_settings), self.translation.ports.clone());
        let reads_policies = self.translation.settings.policies.is_some();
        objects
            .filter(|object| reads_policies || object["kind"] != "RequestPolicy")
            .for_each(|object| self.put(object));
    }

    /// Deletes a policy, as an administrator does.
    pub(super) fn release(&mut self, name: &str) {
        let key = ResourceKey::new(Kind::Policy, Name::new(name).unwrap());
        assert!(raftgate_model::managed::is_unread(
            &self.written.remove(&key).unwrap()
        ));
        self.write([(key, None)]);
    }
}

fn destination(matched: &Matched, request: &RequestView<'_>, is_connection: bool) -> String {
    let choices = matched.resolve_all(
        request,
        &Facts {
            is_connection,
            ..Facts::default()
        },
    );
    let decisions = choices
        .iter()
        .filter(|choice| choice.share > 0.0)
        .map(|choice| &choice.decisions[0]);
    let decision = decisions
        .clone()
        .find_or_first(|decision| decision.target.is_some())
        .unwrap();
    let mut specs = decision
        .policies
        .iter()
        .filter_map(|attached| attached.spec());
    match &decision.ending {
        Ending::Redirect(redirect) if !decision.meets_guards => {
            redirect.status_code.as_str().to_owned()
        }
        Ending::Refused(obstacle) => obstacle.status().as_str().to_owned(),
        _ if decision
            .policies
            .iter()
            .any(|attached| attached.is_missing())
            || specs.clone().any(|spec| spec.respond.is_some()) =>
        {
            "500".to_owned()
        }
        _ if specs.any(|spec| {
            spec.authentication.is_some()
                || spec.external_auth.is_some()
                || spec.addresses.is_some()
        }) =>
        {
            "guarded".to_owned()
        }
        _ => {
            let names =
                decisions.filter_map(|decision| Some(decision.target?.service.id.name.as_str()));
            format!(
                "to {}",
                names
                    .map(|name| name.split('_').nth(2).unwrap_or(name))
                    .join(", ")
            )
        }
    }
}
