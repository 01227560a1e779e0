//! Translates and compiles objects, and describes what happens to requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use itertools::Itertools as _;
use raftgate_model::limits::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN};
use raftgate_model::managed::ManagedBy;
use raftgate_model::redirect::ClientOrigin;
use raftgate_model::spec::{Filter, IngressSettings, canonical, parse_kubernetes};
use raftgate_model::{
    Command, CommandBody, Name, Operation, ResourceKey, State, Timestamp, Transaction,
};
use raftgate_table::{Matched, OpenListener, RequestView, Snapshot, rewrite::modified_path};
use serde_json::{Value, json};

use crate::annotations::PREFIX;
use crate::check::{CheckError, Given, Options, Report, check};
use crate::{Context, Finding, Ingress, Ingresses, plan_host};

pub(super) fn settings(own: &Value) -> IngressSettings {
    let spec = json!({"type": "Kubernetes", "connection": "k8s", "ingress": own});
    parse_kubernetes(&spec)
        .unwrap()
        .unwrap()
        .spec
        .ingress
        .unwrap()
}

/// Returns an Ingress in the namespace `shop`. In `fields`, `paths` has entries such as `Prefix /a web`,
/// `host` defaults to `shop.test`, `default` is the default backend, `spec` replaces fields of the
/// spec, and the rest are annotations. `name` may start with another namespace.
pub(super) fn ingress(name: &str, second: usize, fields: &Value) -> Value {
    let mut fields = fields.as_object().unwrap().clone();
    let backend = |text: &str| {
        let (name, port) = text.split_once(':').unwrap_or((text, "80"));
        json!({"service": {"name": name, "port": {"number": port.parse::<u16>().unwrap()}}})
    };
    let path = |text: &Value| {
        let (kind, path, service) = text.as_str().unwrap().split(' ').collect_tuple().unwrap();
        json!({"pathType": kind.replace("Specific", "ImplementationSpecific"), "path": path,
            "backend": backend(service)})
    };
    let mut spec = json!({"ingressClassName": "nginx",
        "rules": [{"host": fields.remove("host").unwrap_or("shop.test".into())}]});
    if let Some(Value::Array(paths)) = fields.remove("paths") {
        spec["rules"][0]["http"] = json!({"paths": paths.iter().map(path).collect::<Value>()});
    }
    if let Some(Value::String(default)) = fields.remove("default") {
        spec["defaultBackend"] = backend(&default);
    }
    if let Some(Value::Object(own)) = fields.remove("spec") {
        spec.as_object_mut().unwrap().extend(own);
    }
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    let second = fields
        .remove("second")
        .map_or(second as u64, |it| it.as_u64().unwrap());
    let annotations = fields.into_iter().map(|(name, value)| {
        let prefix = if name.contains('/') { "" } else { PREFIX };
        (
            format!("{prefix}{name}"),
            value.as_str().map_or(value.to_string(), str::to_owned),
        )
    });
    let created = format!("2026-01-01T00:{:02}:{:02}Z", second / 60, second % 60);
    let metadata = json!({"namespace": namespace, "name": name, "creationTimestamp": created,
        "annotations": BTreeMap::from_iter(annotations)});
    json!({"kind": "Ingress", "metadata": metadata, "spec": spec})
}

pub(super) fn report(objects: &[Value], own: &Value) -> Report {
    checked(objects, own).unwrap()
}

pub(super) fn checked(objects: &[Value], own: &Value) -> Result<Report, CheckError> {
    let options = Options {
        discovery: &Name::new("k8s").unwrap(),
        settings: &settings(own),
        class: Some("nginx"),
        has_chosen_passthrough: own.get("sslPassthrough").is_some(),
    };
    check(objects, &options)
}

pub(super) struct World {
    table: Arc<Snapshot>,
    pub(super) resources: BTreeMap<ResourceKey, Value>,
    /// The controller's findings, by the name of their Ingress.
    pub(super) findings: BTreeMap<String, BTreeSet<Finding>>,
    /// The selected Secrets, as `HOST=NAMESPACE/NAME`.
    pub(super) certificates: Vec<String>,
}

impl World {
    /// Translates `objects`. Each Ingress may have `room` expressions on each host.
    pub(super) fn new(objects: &[Value], own: &Value, room: usize) -> World {
        let (discovery, settings) = (&Name::new("k8s").unwrap(), &settings(own));
        let cluster = Given::new(objects, &mut Vec::new());
        let mut all = Ingresses::default();
        let mut findings = BTreeMap::new();
        let mut hosts = BTreeSet::new();
        for object in objects.iter().filter(|it| it["kind"] == "Ingress") {
            let metadata = &object["metadata"];
            let name = metadata["name"].as_str().unwrap();
            let namespace = metadata["namespace"].as_str().unwrap();
            let owner = ManagedBy {
                created_at: metadata["creationTimestamp"].as_str().map(str::to_owned),
                ..ManagedBy::new(discovery, "Ingress", namespace, name)
            };
            let annotations = serde_json::from_value(metadata["annotations"].clone()).unwrap();
            let ingress = Ingress::read(owner, &annotations, &object["spec"], settings);
            findings.insert(
                name.to_owned(),
                BTreeSet::from_iter(ingress.findings.clone()),
            );
            hosts.extend(all.set(namespace, name, Some(ingress)));
        }
        let mut resources = BTreeMap::new();
        let mut certificates = Vec::new();
        for host in &hosts {
            let plan = plan_host(
                Context {
                    discovery,
                    settings,
                    cluster: &cluster,
                    room: &|_, wanted| wanted.min(room),
                },
                host,
                &all,
            );
            resources.extend(plan.resources);
            if let Some((namespace, name)) = plan.certificate {
                certificates.push(format!("{host}={namespace}/{name}"));
            }
            for (ingress, finding) in plan.findings {
                findings
                    .get_mut(&ingress.owner.name)
                    .unwrap()
                    .insert(finding);
            }
        }
        let put = |(key, spec): (&ResourceKey, &Value)| {
            let spec = canonical(spec).unwrap();
            assert!(
                raftgate_model::schema::walk::feature_level(key.kind, &spec) <= FEATURE_LEVEL_MIN,
                "{key}"
            );
            Operation::Put {
                key: key.clone(),
                spec,
            }
        };
        let transaction = Transaction {
            operations: resources.iter().map(put).collect(),
            ..Transaction::default()
        };
        let mut state = State::default();
        for body in [
            CommandBody::RaiseFeatureLevel(FEATURE_LEVEL_MAX),
            CommandBody::Transaction(transaction),
        ] {
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: "test".to_owned(),
                body,
            });
        }
        let table = Arc::new(Snapshot::empty().updated(&State::default(), &state));
        assert_eq!(table.not_compiled().next(), None);
        World {
            table,
            resources,
            findings,
            certificates,
        }
    }

    /// Describes the result of a request such as `/a?b x-c:d`, or of one with a URL: the kinds of its
    /// guards in brackets, and then the status and `Location`, or the Services and the forwarded path.
    pub(super) fn send(&self, request: &str) -> String {
        let mut words = request.split(' ');
        let uri: http::Uri = words.next().unwrap().parse().unwrap();
        let (scheme, host) = (
            uri.scheme_str().unwrap_or("http"),
            uri.host().unwrap_or("shop.test"),
        );
        let headers = words
            .map(|it| it.split_once(':').unwrap())
            .chain([("host", host), ("x-forwarded-proto", scheme)]);
        let headers = headers
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect();
        let listener = OpenListener::new(
            &format!("k8s_ingress-{scheme}"),
            ([127, 0, 0, 1], 80).into(),
            None,
            Default::default(),
        );
        let view = RequestView {
            listener: listener.name(),
            host,
            path: uri.path(),
            query: uri.query(),
            method: &http::Method::GET,
            headers: &headers,
        };
        match Arc::clone(&self.table)
            .answer_among(listener.routes(), &view)
            .ok()
        {
            None => "no route".to_owned(),
            Some(matched) if matched.rule.unservable().is_some() => "500".to_owned(),
            Some(matched) if matched.bypass(&view).is_some() => "400".to_owned(),
            Some(matched) => {
                let chain = matched.policies(listener.name(), None);
                let guards = chain
                    .iter()
                    .map(|it| it.name.as_str().rsplit('_').next().unwrap())
                    .join(" ");
                format!("[{guards}] {}", self.outcome(&matched, &view)).replace("[] ", "")
            }
        }
    }

    fn outcome(&self, matched: &Matched, view: &RequestView<'_>) -> String {
        let rule = &matched.rule.rule;
        let mut path = view.path.to_owned();
        for filter in &rule.filters {
            match filter {
                Filter::RequestRedirect(redirect) => {
                    let client = ClientOrigin::of(view.headers, false);
                    let url = matched
                        .redirect_url(&client, view.method, view.path, view.query)
                        .flatten();
                    let url = url.unwrap_or_else(|| {
                        matched.location(redirect, &client, view.path, view.query)
                    });
                    return format!("{} {url}", redirect.status_code.as_str());
                }
                Filter::UrlRewrite(it) => {
                    path =
                        modified_path(it.path.as_ref().unwrap(), view.path, "", matched.captures())
                            .into()
                }
                _ => {}
            }
        }
        let services = rule.backend_refs.iter().map(|it| {
            let spec = &self.table.service(&it.name).unwrap().spec;
            let name = spec
                .discovery
                .as_ref()
                .unwrap()
                .service
                .clone()
                .unwrap()
                .replace("shop/", "")
                .replace(":80", "");
            if spec.tls.is_some() {
                name + "+tls"
            } else {
                name
            }
        });
        match rule.backend_refs.is_empty() {
            true if matched.rule.rule.is_not_found() => "404".to_owned(),
            true => "500".to_owned(),
            false => format!("{} {path}", services.format(",")),
        }
    }
}
