//! Sorts the objects in the input, which then stand in for a cluster.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raftgate_model::ResourceKey;
use serde_json::Value;

use super::{config_map, flags};
use crate::{Cluster, Known};

/// The kind, namespace and name of an object.
pub(super) type Key = [String; 3];

/// The objects in the input.
#[derive(Default)]
pub(crate) struct Given<'a> {
    pub(super) ingresses: Vec<&'a Value>,
    pub(super) config_maps: Vec<&'a Value>,
    /// The workloads that run ingress-nginx, each with its flags.
    pub(super) controllers: Vec<(&'a Value, BTreeMap<&'a str, &'a str>)>,
    pub(super) default_class: Option<&'a str>,
    /// The Services and Secrets.
    others: BTreeMap<Key, &'a Value>,
    /// The kinds and namespaces of `others`. The input is assumed to have all such objects.
    complete: BTreeSet<[String; 2]>,
}

pub(super) fn key_of(object: &Value) -> Key {
    // The API server omits the kind in a list.
    let is_ingress =
        object["spec"]["rules"].is_array() || object["spec"]["defaultBackend"].is_object();
    let metadata = &object["metadata"];
    let kind = object["kind"]
        .as_str()
        .unwrap_or(if is_ingress { "Ingress" } else { "Document" });
    let name = metadata["name"]
        .as_str()
        .or(metadata["generateName"].as_str());
    [
        kind,
        metadata["namespace"].as_str().unwrap_or("default"),
        name.unwrap_or("unnamed"),
    ]
    .map(str::to_owned)
}

/// Returns the entries of an object as texts, also those that lack their quotes.
pub(super) fn texts(object: &Value) -> BTreeMap<String, String> {
    let entries = object
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, it)| !it.is_null());
    entries
        .map(|(name, it)| {
            (
                name.clone(),
                it.as_str().map_or_else(|| it.to_string(), str::to_owned),
            )
        })
        .collect()
}

impl<'a> Given<'a> {
    /// Sorts `objects`, and adds those without a use to `skipped`.
    pub(crate) fn new(objects: &'a [Value], skipped: &mut Vec<(Key, String)>) -> Given<'a> {
        let mut given = Given { ..Given::default() };
        for object in objects {
            let key = key_of(object);
            match key[0].as_str() {
                "Ingress" => given.ingresses.push(object),
                "ConfigMap" if config_map::is_of_controller(object) => {
                    given.config_maps.push(object)
                }
                "ConfigMap" => skipped.push((
                    key,
                    "it does not look like a ConfigMap of ingress-nginx".to_owned(),
                )),
                "IngressClass" => {
                    let annotations = texts(&object["metadata"]["annotations"]);
                    if annotations
                        .get("ingressclass.kubernetes.io/is-default-class")
                        .is_some_and(|it| it == "true")
                    {
                        given.default_class = object["metadata"]["name"].as_str();
                    }
                }
                "Service" | "Secret" => {
                    given.complete.insert([key[0].clone(), key[1].clone()]);
                    given.others.insert(key, object);
                }
                _ if let Some(flags) = flags::of(object) => given.controllers.push((object, flags)),
                "Document" => skipped.push((key, "it has no `kind`".to_owned())),
                _ => skipped.push((key, "the check does not use such objects".to_owned())),
            }
        }
        given
    }

    /// Returns the kinds of objects that are absent.
    pub(super) fn missing(&self) -> Vec<&'static str> {
        let lacks = |kind| !self.complete.iter().any(|[own, _]| own == kind);
        let all = [
            ("Services", lacks("Service")),
            ("Secrets", lacks("Secret")),
            ("ConfigMap of ingress-nginx", self.config_maps.is_empty()),
            ("Deployment of ingress-nginx", self.controllers.is_empty()),
        ];
        all.into_iter()
            .filter_map(|(name, is_missing)| is_missing.then_some(name))
            .collect()
    }

    fn get<T>(&self, kind: &str, namespace: &str, name: &str, read: fn(&Value) -> T) -> Known<T> {
        let scope = [kind, namespace].map(str::to_owned);
        match self.others.get(&[kind, namespace, name].map(str::to_owned)) {
            Some(object) => Known::Present(read(object)),
            None if self.complete.contains(&scope) => Known::Missing,
            None => Known::Unknown,
        }
    }
}

impl Cluster for Given<'_> {
    fn secret(&self, namespace: &str, name: &str) -> Known<BTreeMap<String, String>> {
        self.get("Secret", namespace, name, |secret| {
            let decode = |(name, text): (String, String)| {
                Some((
                    name,
                    String::from_utf8(STANDARD.decode(text.replace(['\r', '\n'], "")).ok()?)
                        .ok()?,
                ))
            };
            let decoded = texts(&secret["data"]).into_iter().filter_map(decode);
            decoded.chain(texts(&secret["stringData"])).collect()
        })
    }

    fn service(&self, namespace: &str, name: &str) -> Known<Value> {
        self.get("Service", namespace, name, |service| {
            service["spec"].clone()
        })
    }

    fn has_pods(&self, _: &str, _: &str) -> bool {
        true
    }

    fn is_free(&self, _: &ResourceKey) -> bool {
        true
    }
}
