//! Collects the resources of a host.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::model::limits::DOCUMENT_BYTES_MAX;
use crate::model::managed::{ManagedBy, digest, resource_name, validated};
use crate::model::spec::{IngressSettings, canonical};
use crate::model::{Kind, Name, ResourceKey};
use crate::{Finding, Ingress};

/// The objects and resources besides the Ingresses.
pub trait Cluster {
    /// Returns the entries of a Secret.
    fn secret(&self, namespace: &str, name: &str) -> Option<BTreeMap<String, String>>;
    /// Returns the reason why a port of a Service cannot be used, if there is one.
    fn problem_of_service(&self, namespace: &str, name: &str, port: &str) -> Option<String>;
    /// Returns true if no resource of another owner has the key.
    fn is_free(&self, key: &ResourceKey) -> bool;
}

/// The surroundings of a translation.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The name of the `Discovery`.
    pub discovery: &'a Name,
    /// The controller's settings.
    pub settings: &'a IngressSettings,
    /// The cluster, or `None` to assume that all other objects exist.
    pub cluster: Option<&'a dyn Cluster>,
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
    pub(crate) plan: Plan<'a>,
}

/// Returns the names and specs of the controller's listeners for HTTP and HTTPS, if it has its own.
pub fn own_listeners(discovery: &Name, settings: &IngressSettings) -> Vec<(String, Value)> {
    let owner = ManagedBy::new(discovery, "IngressClass", "", &settings.class);
    let listener = |(protocol, port, bind_port): (&str, u16, u16)| {
        let mut spec = json!({"port": port, "bindPort": bind_port, "protocol": protocol, "routes": "Named", "managedBy": owner});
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
        if self.context.cluster.is_some_and(|it| !it.is_free(&key)) {
            return Err(format!("raftgate already has another {key}"));
        }
        spec["managedBy"] = json!(owner);
        let spec = validated(kind, spec)?;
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

    /// Plans the service for a port, which `user` refers to. Equal `fields` share one service.
    pub(crate) fn service(
        &mut self,
        user: &'a Ingress,
        [namespace, name, port]: [&str; 3],
        fields: &Map<String, Value>,
    ) -> Result<Name, String> {
        if let Some(problem) = self
            .context
            .cluster
            .and_then(|it| it.problem_of_service(namespace, name, port))
        {
            self.note(
                user,
                Finding::differs(format!(
                    "{namespace}/{name}:{port} responds with 503, because {problem}"
                )),
            );
        }
        let mut spec = Value::Object(fields.clone());
        let variant = if fields.is_empty() {
            String::new()
        } else {
            format!("_{}", digest(&spec.to_string()))
        };
        let discovery = self.context.discovery;
        spec["discovery"] =
            json!({"source": discovery, "service": format!("{namespace}/{name}:{port}")});
        self.add(
            Kind::Service,
            &ManagedBy::new(discovery, "Service", namespace, name),
            &format!("_{port}{variant}"),
            spec,
        )
    }

    /// Plans the service for a path of `ingress`.
    pub(crate) fn backend(
        &mut self,
        ingress: &'a Ingress,
        path: &crate::object::Path,
        fields: &Map<String, Value>,
    ) -> Result<Name, String> {
        let service = path
            .backend
            .service
            .as_ref()
            .ok_or("its backend is not a Service")?;
        self.service(
            ingress,
            [&ingress.owner.namespace, &service.name, &service.port()],
            fields,
        )
    }
}
