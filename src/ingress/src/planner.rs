//! Collects the resources of a host.

use std::collections::BTreeMap;

use raftgate_model::limits::DOCUMENT_BYTES_MAX;
use raftgate_model::managed::{ManagedBy, resource_name, validated};
use raftgate_model::spec::{IngressSettings, canonical};
use raftgate_model::{Kind, Name, ResourceKey};
use serde_json::{Map, Value, json};

use crate::object::ServiceBackend;
use crate::{Finding, Ingress, Ingresses};

/// The result of looking for an object.
pub enum Known<T> {
    /// The object's content.
    Present(T),
    /// The object does not exist.
    Missing,
    /// The check has not been given such objects.
    Unknown,
}

/// The objects and resources besides the Ingresses.
pub trait Cluster {
    /// Returns the entries of a Secret.
    fn secret(&self, namespace: &str, name: &str) -> Known<BTreeMap<String, String>>;
    /// Returns the spec of a Service.
    fn service(&self, namespace: &str, name: &str) -> Known<Value>;
    /// Returns true if a Service may have a pod that is ready.
    fn has_pods(&self, namespace: &str, name: &str) -> bool;
    /// Returns true if no resource of another owner has the key.
    fn is_free(&self, key: &ResourceKey) -> bool;
    /// Returns the fields that policies add to the service for a port, by its name or number. They
    /// include `endpoints` for an external host.
    ///
    /// # Errors
    ///
    /// Returns the reason why the port must not get requests.
    fn service_fields(
        &self,
        _namespace: &str,
        _name: &str,
        _port: &str,
    ) -> Result<Map<String, Value>, String> {
        Ok(Map::new())
    }
}

/// The surroundings of a translation.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The name of the `Discovery`.
    pub discovery: &'a Name,
    /// The controller's settings.
    pub settings: &'a IngressSettings,
    /// The other objects.
    pub cluster: &'a dyn Cluster,
    /// The source of room for regular expressions. It receives an Ingress and the number that it needs
    /// on this host, and returns the number that it may have.
    pub room: &'a dyn Fn(&Ingress, usize) -> usize,
}

/// The translation of a host.
#[derive(Default)]
pub struct Plan<'a> {
    /// The valid specs.
    pub resources: BTreeMap<ResourceKey, Value>,
    /// The differences, besides those of [`Ingress::findings`].
    pub findings: Vec<(&'a Ingress, Finding)>,
    /// The namespace and name of the Secret with the host's certificate.
    pub certificate: Option<(&'a str, &'a str)>,
}

pub(crate) struct Planner<'a, 'c> {
    pub(crate) context: Context<'c>,
    pub(crate) host: &'c str,
    pub(crate) all: &'a Ingresses,
    /// The namespace and backend that `ssl-passthrough` marks as expecting TLS.
    pub(crate) tls_backend: Option<(&'a str, &'a ServiceBackend)>,
    pub(crate) plan: Plan<'a>,
}

/// Returns the names and specs of the controller's listeners for HTTP and HTTPS, if it has its own.
pub fn own_listeners(discovery: &Name, settings: &IngressSettings) -> Vec<(String, Value)> {
    let owner = ManagedBy::new(discovery, "IngressClass", "", &settings.class);
    let listener = |(protocol, port, bind_port): (&str, u16, u16)| {
        let mut spec = json!({"port": port, "bindPort": bind_port, "protocol": protocol, "routes":
            "Named", "managedBy": owner});
        settings.front.write(&mut spec);
        (
            format!("{discovery}_ingress-{}", protocol.to_ascii_lowercase()),
            spec,
        )
    };
    let both = [
        ("HTTP", 80, settings.http_port),
        ("HTTPS", 443, settings.https_port),
    ];
    both.into_iter()
        .filter(|_| settings.listeners.is_empty())
        .map(listener)
        .collect()
}

impl<'a> Planner<'a, '_> {
    pub(crate) fn note(&mut self, ingress: &'a Ingress, finding: Finding) {
        self.plan.findings.push((ingress, finding));
    }

    /// Validates a resource, and adds it to the plan. Its name ends with `_ingress` and `suffix`.
    pub(crate) fn add(
        &mut self,
        kind: Kind,
        owner: &ManagedBy,
        suffix: &str,
        mut spec: Value,
    ) -> Result<Name, String> {
        let name = resource_name(
            self.context.discovery,
            &owner.namespace,
            &owner.name,
            &format!("_ingress{suffix}"),
        )?;
        let key = ResourceKey::new(kind, name.clone());
        if !self.context.cluster.is_free(&key) {
            return Err(format!("raftgate already has another {key}"));
        }
        spec["managedBy"] = json!(owner);
        let spec = validated(kind, spec).map_err(|error| error.to_string())?;
        if !canonical(&spec).is_ok_and(|it| it.len() <= DOCUMENT_BYTES_MAX) {
            return Err(format!("{key} would exceed {DOCUMENT_BYTES_MAX} bytes"));
        }
        self.plan.resources.insert(key, spec);
        Ok(name)
    }

    /// Returns the part of a name that stands for the host.
    pub(crate) fn host_suffix(&self) -> String {
        match self.host {
            "" => String::new(),
            host => format!("_{}", host.replace('*', "_any")),
        }
    }
}
