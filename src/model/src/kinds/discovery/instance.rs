//! A service instance as listed by a registry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::spec::Protocol;
use crate::spec::ServiceDiscovery;
use crate::spec::canonical;

/// The maximum size of an instance's document. Metadata that does not fit is dropped.
const DOCUMENT_BYTES_MAX: usize = 4 * 1024;

/// An instance of a service. Its document omits fields that have their default value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// A hostname or an IP address.
    pub host: String,
    /// The port, if the registry lists one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The load-balancing weight, as in a service's spec.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u32,
    /// The status reported by the registry.
    #[serde(default, skip_serializing_if = "InstanceStatus::is_ready")]
    pub status: InstanceStatus,
    /// The instance's tags in the registry.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    /// The instance's metadata in the registry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// The protocol (`grpc` or `http`), if the address serves only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheme: Option<String>,
    /// The Unix time until which the instance is held, even though the registry no longer lists it.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "heldUntil")]
    pub held_until: Option<u64>,
    /// The number of instances that were held when the list became empty. While this is set, a held
    /// instance stays in normal use.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "heldAmong")]
    pub held_among: Option<u32>,
    /// Whether the instance is flapping, in which case it gets requests only if no other instance
    /// is ready.
    #[serde(
        default,
        skip_serializing_if = "std::ops::Not::not",
        rename = "flapping"
    )]
    pub is_flapping: bool,
    /// The SRV record priority. Lower values are used first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: u32,
}

/// The status of an instance according to its registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum InstanceStatus {
    /// The instance can receive requests.
    #[default]
    Ready,
    /// The instance should receive no new requests.
    Draining,
    /// The instance fails one of the registry's health checks.
    Unready,
}

impl InstanceStatus {
    fn is_ready(&self) -> bool {
        *self == InstanceStatus::Ready
    }

    /// Returns the name used in documents.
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
    /// The id of the marker entry that is stored if the registry lists no instances.
    ///
    /// The marker distinguishes an empty list from a missing response. Its document, `{}`, is not a
    /// valid instance, so all raftgate versions skip it when reading.
    pub const EMPTY_LIST_ID: &str = "";

    /// The `scheme` of a port that serves any protocol, but only with TLS.
    pub const TLS: &str = "tls";
    /// The `scheme` of a port that serves any protocol, but only without TLS.
    pub const CLEARTEXT: &str = "cleartext";

    /// Works like [`Instance::is_selected`], and also chooses between ports with and without TLS.
    pub fn serves(&self, discovery: &ServiceDiscovery, protocol: Protocol) -> bool {
        match self.scheme.as_deref() {
            Some(scheme @ (Instance::TLS | Instance::CLEARTEXT)) => {
                (discovery.port.is_some() || (scheme == Instance::TLS) == protocol.is_over_tls())
                    && self.has_all(&discovery.tags, &discovery.metadata)
            }
            _ => self.is_selected(discovery, protocol.carries_grpc()),
        }
    }

    /// Creates a ready instance with default settings.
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

    /// Returns true if the instance is held and gets requests only while no listed instance is
    /// usable.
    pub fn is_reserve(&self) -> bool {
        self.held_until.is_some() && self.held_among.is_none()
    }

    /// Returns true if the instance has all of these tags and metadata.
    pub fn has_all(&self, tags: &[String], metadata: &BTreeMap<String, String>) -> bool {
        tags.iter().all(|tag| self.tags.contains(tag))
            && metadata
                .iter()
                .all(|(key, value)| self.metadata.get(key) == Some(value))
    }

    /// Returns `host:port`, where `port` overrides the instance's own port. Returns `None` if
    /// neither is set.
    pub fn address(&self, port: Option<u16>) -> Option<String> {
        let port = port.or(self.port)?;
        Some(if self.host.contains(':') {
            format!("[{}]:{port}", self.host)
        } else {
            format!("{}:{port}", self.host)
        })
    }

    /// Returns the instance's id within its service, which is its address.
    pub fn id(&self) -> String {
        self.address(None).unwrap_or_else(|| self.host.clone())
    }

    /// Returns true if a service with these settings uses the instance. `is_grpc` indicates whether
    /// the service uses gRPC.
    pub fn is_selected(&self, discovery: &ServiceDiscovery, is_grpc: bool) -> bool {
        let has_scheme = self
            .scheme
            .as_deref()
            .is_none_or(|scheme| (scheme == "grpc") == is_grpc);
        has_scheme && self.has_all(&discovery.tags, &discovery.metadata)
    }

    /// Returns the canonical document, and whether metadata or tags were dropped to fit the size
    /// limit.
    pub fn document(&self) -> (Bytes, bool) {
        let mut instance = self.clone();
        let mut is_truncated = false;
        loop {
            let value = serde_json::to_value(&instance).unwrap_or_default();
            let document = canonical(&value).unwrap_or_default();
            if document.len() <= DOCUMENT_BYTES_MAX {
                return (document, is_truncated);
            }
            is_truncated = true;
            // Drop the longest entry first, because entries used for selection are usually short.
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

    /// Parses a document, or returns `None` if it is not an instance.
    pub fn read(document: &[u8]) -> Option<Instance> {
        serde_json::from_slice(document).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Name;

    #[test]
    fn documents_are_compact_and_round_trip() {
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
        let (document, is_truncated) = instance.document();
        let read = Instance::read(&document).unwrap();
        assert!(is_truncated && read.metadata.len() == 1 && read.tags == instance.tags);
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
