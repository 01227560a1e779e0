//! An instance of a service as a registry lists it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::discovery::ServiceDiscovery;
use super::parse::canonical;

/// Bytes of an instance's document at most. Metadata beyond it is left out.
const DOCUMENT_BYTES_MAX: usize = 4 * 1024;

/// An instance. Its document holds what is not the default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// A host name or an IP address.
    pub host: String,
    /// `None`: the registry knows none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// As in a service's spec.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u32,
    /// What the registry says of it.
    #[serde(default, skip_serializing_if = "InstanceStatus::is_ready")]
    pub status: InstanceStatus,
    /// Tags.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    /// Metadata.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Of an address for one protocol alone: `grpc`, or `http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheme: Option<String>,
    /// Unix time until which it is used although the registry does not list it any more.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "heldUntil")]
    pub held_until: Option<u64>,
    /// The number of instances that were held when the list became empty. While it is set, a held
    /// instance stays in normal use.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "heldAmong")]
    pub held_among: Option<u32>,
    /// Whether it changes so often that it only gets requests if no other instance is ready.
    #[serde(
        default,
        skip_serializing_if = "std::ops::Not::not",
        rename = "flapping"
    )]
    pub is_flapping: bool,
    /// The priority of an SRV record. The lowest is used first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: u32,
}

/// What a registry says of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum InstanceStatus {
    /// It gets requests.
    #[default]
    Ready,
    /// It is to get no new requests.
    Draining,
    /// A check of the registry fails.
    Unready,
}

impl InstanceStatus {
    fn is_ready(&self) -> bool {
        *self == InstanceStatus::Ready
    }

    /// The name in documents.
    pub fn as_str(self) -> &'static str {
        match self {
            InstanceStatus::Ready => "Ready",
            InstanceStatus::Draining => "Draining",
            InstanceStatus::Unready => "Unready",
        }
    }
}

fn one() -> u32 {
    1
}

fn is_one(weight: &u32) -> bool {
    *weight == 1
}

fn is_zero(priority: &u32) -> bool {
    *priority == 0
}

impl Instance {
    /// The ID of the entry that is stored instead of instances if the registry lists none.
    ///
    /// It tells an empty list from a missing response. Its document `{}` is not an instance, so
    /// readers of all versions skip it.
    pub const EMPTY_LIST_ID: &str = "";

    /// A ready instance without anything special.
    pub fn new(host: impl Into<String>, port: Option<u16>) -> Instance {
        Instance {
            host: host.into(),
            port,
            weight: 1,
            status: InstanceStatus::Ready,
            tags: BTreeSet::new(),
            metadata: BTreeMap::new(),
            scheme: None,
            held_until: None,
            held_among: None,
            is_flapping: false,
            priority: 0,
        }
    }

    /// Returns true if it is held, and gets requests only while no listed instance is usable.
    pub fn is_reserve(&self) -> bool {
        self.held_until.is_some() && self.held_among.is_none()
    }

    /// Returns true if it has all of these tags and metadata.
    pub fn has_all(&self, tags: &[String], metadata: &BTreeMap<String, String>) -> bool {
        tags.iter().all(|tag| self.tags.contains(tag))
            && metadata
                .iter()
                .all(|(key, value)| self.metadata.get(key) == Some(value))
    }

    /// `host:port` for a service that may override the port; `None` if nobody names one.
    pub fn address(&self, port: Option<u16>) -> Option<String> {
        let port = port.or(self.port)?;
        Some(if self.host.contains(':') {
            format!("[{}]:{port}", self.host)
        } else {
            format!("{}:{port}", self.host)
        })
    }

    /// Its name among those of a service: one address is one instance.
    pub fn id(&self) -> String {
        self.address(None).unwrap_or_else(|| self.host.clone())
    }

    /// Whether a service with these settings takes it; `is_grpc`: it speaks gRPC.
    pub fn is_selected(&self, discovery: &ServiceDiscovery, is_grpc: bool) -> bool {
        let has_scheme = self
            .scheme
            .as_deref()
            .is_none_or(|scheme| (scheme == "grpc") == is_grpc);
        has_scheme && self.has_all(&discovery.tags, &discovery.metadata)
    }

    /// Its canonical document, and whether metadata or tags were left out because it is too long.
    pub fn document(&self) -> (Bytes, bool) {
        let mut instance = self.clone();
        let mut is_cut = false;
        loop {
            let value = serde_json::to_value(&instance).unwrap_or_default();
            let document = canonical(&value).unwrap_or_default();
            if document.len() <= DOCUMENT_BYTES_MAX {
                return (document, is_cut);
            }
            is_cut = true;
            // The longest first: what people select by is short.
            let longest = instance
                .metadata
                .iter()
                .max_by_key(|(key, value)| key.len() + value.len())
                .map(|(key, _)| key.clone());
            match longest {
                Some(key) => drop(instance.metadata.remove(&key)),
                None => {
                    let longest = instance.tags.iter().max_by_key(|tag| tag.len()).cloned();
                    let Some(tag) = longest else {
                        return (Bytes::new(), true);
                    };
                    instance.tags.remove(&tag);
                }
            }
        }
    }

    /// Reads a document.
    pub fn read(document: &[u8]) -> Option<Instance> {
        serde_json::from_slice(document).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Name;

    #[test]
    fn documents_are_short_and_read_again() {
        let mut instance = Instance::new("10.0.0.1", Some(80));
        assert_eq!(
            instance.document(),
            (
                Bytes::from_static(br#"{"host":"10.0.0.1","port":80}"#),
                false
            )
        );
        instance.status = InstanceStatus::Unready;
        instance.tags.insert("v1".into());
        instance.metadata.insert("zone".into(), "a".into());
        assert_eq!(
            Instance::read(&instance.document().0),
            Some(instance.clone())
        );
        instance.metadata.insert("large".into(), "x".repeat(5_000));
        let (document, is_cut) = instance.document();
        let read = Instance::read(&document).unwrap();
        assert!(is_cut && read.metadata.len() == 1 && read.tags == instance.tags);
        assert_eq!(
            Instance::new("::1", None).address(Some(80)).as_deref(),
            Some("[::1]:80")
        );
    }

    #[test]
    fn a_service_selects_by_tags_metadata_and_protocol() {
        let mut instance = Instance::new("a", Some(1));
        instance.tags.insert("v1".into());
        instance.metadata.insert("zone".into(), "a".into());
        let source = Name::new("c").unwrap();
        let all = ServiceDiscovery {
            source,
            service: None,
            tags: vec![],
            metadata: BTreeMap::new(),
            port: None,
        };
        let tagged = |tag: &str| ServiceDiscovery {
            tags: vec![tag.into()],
            ..all.clone()
        };
        let with = |zone: &str| ServiceDiscovery {
            metadata: BTreeMap::from([("zone".into(), zone.into())]),
            ..all.clone()
        };
        assert!(
            [&all, &tagged("v1"), &with("a")]
                .into_iter()
                .all(|wanted| instance.is_selected(wanted, false))
        );
        assert!(
            !instance.is_selected(&tagged("v2"), false) && !instance.is_selected(&with("b"), false)
        );
        instance.scheme = Some("grpc".into());
        assert!(instance.is_selected(&all, true) && !instance.is_selected(&all, false));
    }
}
