//! An object of any kind. Its spec and status stay JSON text until they are needed, which takes a
//! fraction of the memory.

use std::collections::BTreeMap;
use std::fmt;

use itertools::Itertools as _;
use raftgate_model::spelling::distance;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::ObjectKind;

/// The label that names the Service of an EndpointSlice.
pub(crate) const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// The entry of a ConfigMap that shapes a Gateway's Service.
pub(crate) const SERVICE_ENTRY: &str = "service";

/// The identity of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id {
    pub(crate) kind: ObjectKind,
    /// The namespace, or an empty string.
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Id {
    pub(crate) fn new(kind: ObjectKind, namespace: &str, name: &str) -> Id {
        Id {
            kind,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(
            f,
            "{} {}{separator}{}",
            self.kind, self.namespace, self.name
        )
    }
}

/// An object as the API server sends it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Sent<'a> {
    pub(super) metadata: Metadata,
    #[serde(borrow)]
    spec: Option<&'a RawValue>,
    status: Option<&'a RawValue>,
    data: Option<BTreeMap<String, &'a RawValue>>,
    address_type: Option<&'a RawValue>,
    endpoints: Option<&'a RawValue>,
    ports: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metadata {
    name: String,
    namespace: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) generation: u64,
    /// The time in RFC 3339 and UTC, so texts compare as times do.
    pub(crate) creation_timestamp: Option<String>,
    pub(crate) deletion_timestamp: Option<String>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
}

/// An object. It has no `Debug`, because it may be a Secret.
pub(crate) struct Object {
    pub(crate) id: Id,
    pub(crate) metadata: Metadata,
    /// The spec, or the corresponding fields of a kind that has none.
    spec: Box<str>,
    status: Box<str>,
}

impl Object {
    pub(super) fn new(kind: ObjectKind, sent: Sent<'_>) -> Object {
        let text = |raw: Option<&RawValue>| raw.map_or("{}", RawValue::get).to_owned();
        let spec = match kind {
            ObjectKind::EndpointSlice => json!({"addressType": sent.address_type,
                "endpoints": sent.endpoints, "ports": sent.ports})
            .to_string(),
            ObjectKind::LabelledSecret => json!(sent.data.unwrap_or_default()).to_string(),
            // These are a Gateway's parameters, of whose other entries only the names matter.
            ObjectKind::ConfigMap
                if let Some(data) = sent
                    .data
                    .as_ref()
                    .filter(|it| it.contains_key(SERVICE_ENTRY)) =>
            {
                let is_read = |key: &str| matches!(key, SERVICE_ENTRY | "ca.crt");
                let entries = data.iter().map(|(key, value)| {
                    (
                        key,
                        if is_read(key) {
                            json!(value)
                        } else {
                            json!("")
                        },
                    )
                });
                json!(BTreeMap::from_iter(entries)).to_string()
            }
            ObjectKind::Secret | ObjectKind::ConfigMap => {
                let mut data = sent.data.unwrap_or_default();
                // These are `$2`, `$ap`, `$1$`, `$5$` and `$6$` in base64.
                let is_hash = |value: &RawValue| {
                    ["\"JDJ", "\"JGFw", "\"JDEk", "\"JDUk", "\"JDYk"]
                        .iter()
                        .any(|it| value.get().starts_with(it))
                };
                let is_login = |key: &str, value: &RawValue| {
                    kind == ObjectKind::Secret && (key == "auth" || is_hash(value))
                };
                let has_revocations = data.contains_key("ca.crl");
                data.retain(|key, value| {
                    matches!(key.as_str(), "tls.crt" | "tls.key" | "ca.crt") || is_login(key, value)
                });
                let mut data = json!(data);
                // Only the presence of the list matters.
                if has_revocations {
                    data["ca.crl"] = "".into();
                }
                data.to_string()
            }
            _ => text(sent.spec),
        };
        let mut status = text(sent.status);
        if kind == ObjectKind::Node {
            let all: Value = serde_json::from_str(&status).unwrap_or_default();
            let is_ready = |it: &Value| it["type"] == "Ready" && it["status"] == "True";
            let ready = all["conditions"]
                .as_array()
                .is_some_and(|it| it.iter().any(is_ready));
            status = json!({"addresses": all["addresses"], "ready": ready}).to_string();
        }
        let mut metadata = sent.metadata;
        metadata.annotations.retain(|key, _| match kind {
            ObjectKind::Ingress | ObjectKind::IngressClass => {
                !key.starts_with("kubectl.kubernetes.io/")
            }
            _ => key.starts_with("raftgate.internal/") || Object::may_name_policies(key),
        });
        let id = Id {
            kind,
            namespace: std::mem::take(&mut metadata.namespace),
            name: std::mem::take(&mut metadata.name),
        };
        Object {
            id,
            metadata,
            spec: spec.into(),
            status: status.into(),
        }
    }

    /// Returns a policy of which only the targets are known.
    pub(crate) fn with_targets(id: Id, targets: &Value) -> Object {
        Object {
            id,
            metadata: Metadata::default(),
            spec: json!({"targetRefs": targets}).to_string().into(),
            status: "{}".into(),
        }
    }

    /// Returns true if the key of an annotation or a label is `raftgate.internal/policies`, or is close to it.
    pub(crate) fn may_name_policies(key: &str) -> bool {
        let key = key.to_ascii_lowercase().replace(['-', '_'], "");
        let (prefix, name) = key
            .rsplit_once(['/', '.'])
            .or(key.split_at_checked("raftgate".len()))
            .unwrap_or_default();
        let name = name.trim_start_matches("request");
        let is_ours = prefix
            .split(['.', '/'])
            .any(|label| distance(label.trim_end_matches("internal"), "raftgate") <= 2);
        let is_close = ["policy", "policies"]
            .iter()
            .any(|own| distance(name, own) <= 2);
        is_ours
            && (is_close || name.starts_with("polic") || key.starts_with("raftgate.internal/pol"))
    }

    /// Parses the spec, which counts as empty if that fails. This suits only objects whose absence
    /// fails closed, such as Services. A translation reads the others with `Reader::read`.
    pub(crate) fn spec<T: DeserializeOwned + Default>(&self) -> T {
        serde_json::from_str(&self.spec).unwrap_or_default()
    }

    /// Returns the length of the spec as JSON.
    pub(crate) fn spec_bytes(&self) -> usize {
        self.spec.len()
    }

    /// Returns the targets of a policy, each with its section. Likely mistakes are read as they are
    /// meant, so that the invalid policy refuses the requests that it should guard.
    pub(crate) fn targets(&self) -> Vec<(Id, Option<String>)> {
        if self.id.kind.own_type().is_none() {
            return Vec::new();
        }
        let spec: BTreeMap<String, Value> = self.spec();
        let lists = spec
            .iter()
            .filter(|(name, _)| name.to_ascii_lowercase().starts_with("target"));
        let references = lists.flat_map(|(_, it)| {
            it.as_array()
                .map_or(std::slice::from_ref(it), Vec::as_slice)
        });
        let target = |reference: &Value| {
            let kind = ObjectKind::of_target(reference["kind"].as_str()?)?;
            let id = Id::new(kind, &self.id.namespace, reference["name"].as_str()?);
            Some((id, reference["sectionName"].as_str().map(str::to_owned)))
        };
        references.filter_map(target).unique().collect()
    }

    pub(crate) fn status(&self) -> Value {
        serde_json::from_str(&self.status).unwrap_or_default()
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        self.metadata.labels.get(name).map(String::as_str)
    }

    /// Returns the order in which Gateway API resolves conflicts.
    pub(crate) fn age(&self) -> (Option<&str>, &Id) {
        (self.metadata.creation_timestamp.as_deref(), &self.id)
    }

    /// Returns the Service of an EndpointSlice.
    pub(super) fn service(&self) -> Option<Id> {
        let name = self
            .label(SERVICE_LABEL)
            .filter(|_| self.id.kind == ObjectKind::EndpointSlice)?;
        Some(Id::new(ObjectKind::Service, &self.id.namespace, name))
    }

    /// Returns true if a translation cannot tell the two versions apart.
    pub(super) fn has_same_input(&self, other: &Object) -> bool {
        let facts = |it: &Metadata| {
            (
                it.uid.clone(),
                it.generation,
                it.deletion_timestamp.is_some(),
            )
        };
        self.spec == other.spec
            && facts(&self.metadata) == facts(&other.metadata)
            && self.metadata.labels == other.metadata.labels
            && self.metadata.annotations == other.metadata.annotations
            && (self.id.kind.has_our_status() || self.status == other.status)
    }

    /// Reads an object with its `kind`.
    #[cfg(test)]
    pub(crate) fn of(document: &Value) -> Object {
        let all = [
            ObjectKind::Service,
            ObjectKind::EndpointSlice,
            ObjectKind::Node,
        ]
        .into_iter()
        .chain(ObjectKind::OF_GATEWAYS)
        .chain(ObjectKind::OF_INGRESSES)
        .chain(ObjectKind::OF_POLICIES);
        let kind = all
            .into_iter()
            .find(|it| document["kind"] == format!("{it:?}"))
            .unwrap();
        Object::new(kind, serde_json::from_str(&document.to_string()).unwrap())
    }
}
