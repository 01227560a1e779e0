//! Plans the services for the backends of Ingresses.

use itertools::Itertools as _;
use raftgate_model::managed::{ManagedBy, digest};
use raftgate_model::{Kind, Name};
use serde_json::{Map, Value, json};

use crate::annotations::unverified_tls;
use crate::object::Path;
use crate::planner::Planner;
use crate::{Finding, Ingress, Known};

/// Returns the name or number of the Service's port for `wanted`, which may also be a `targetPort`.
fn port_of(service: &Value, wanted: &str) -> Result<String, String> {
    if service["type"] == "ExternalName" {
        return Err(
            "the Service has the type ExternalName, which needs the chart's value \
             `policies.enabled` and a grant"
                .to_owned(),
        );
    }
    let is_wanted =
        |it: &Value| *it == wanted || it.as_u64().is_some_and(|it| wanted.parse() == Ok(it));
    let ports = service["ports"].as_array().into_iter().flatten();
    let ports = ports.filter(|it| it["protocol"].as_str().is_none_or(|it| it == "TCP"));
    if ports
        .clone()
        .any(|it| is_wanted(&it["name"]) || is_wanted(&it["port"]))
    {
        return Ok(wanted.to_owned());
    }
    let by_target = ports.clone().find(|it| is_wanted(&it["targetPort"]));
    by_target.map(|it| it["port"].to_string()).ok_or_else(|| {
        let valid = ports.map(|it| &it["port"]).join(", ");
        format!("the Service has no TCP port {wanted}; valid values are {valid}")
    })
}

impl<'a> Planner<'a, '_> {
    /// Returns the port of a Service that `port` stands for, or the reason why it cannot be used.
    pub(crate) fn port(&self, namespace: &str, name: &str, port: &str) -> Result<String, String> {
        match self.context.cluster.service(namespace, name) {
            Known::Present(service) => port_of(&service, port),
            Known::Missing => Err("the Service does not exist".to_owned()),
            Known::Unknown => Ok(port.to_owned()),
        }
    }

    /// Plans the service for a port, which `user` refers to. Equal `fields` share one service.
    pub(crate) fn service(
        &mut self,
        user: &'a Ingress,
        namespace: &str,
        name: &str,
        port: &str,
        fields: &Map<String, Value>,
    ) -> Result<Name, String> {
        let found = self.port(namespace, name, port);
        let port = found.clone().unwrap_or_else(|_| port.to_owned());
        let mut spec = Value::Object(fields.clone());
        let variant = if fields.is_empty() {
            String::new()
        } else {
            format!("_{}", digest(&spec.to_string()))
        };
        // A policy wins over an annotation, because it may verify a server that the annotation would not.
        for (field, value) in self
            .context
            .cluster
            .service_fields(namespace, name, &port)?
        {
            // `trafficDistribution` must not replace the balancing of an annotation.
            if value != json!({"preferZone": true}) {
                spec[field] = value;
            } else if spec[&field]["hashOn"].is_null() {
                spec[field]["preferZone"] = true.into();
            }
        }
        let discovery = self.context.discovery;
        if spec["endpoints"].is_null() {
            spec["discovery"] =
                json!({"source": discovery, "service": format!("{namespace}/{name}:{port}")});
            if let Err(problem) = found {
                let text =
                    format!("{namespace}/{name}:{port} responds with 503, because {problem}");
                self.note(user, Finding::differs(text));
            }
        }
        let owner = ManagedBy::new(discovery, "Service", namespace, name);
        self.add(Kind::Service, &owner, &format!("_{port}{variant}"), spec)
    }

    /// Plans the service for a path of `ingress`.
    pub(crate) fn backend(
        &mut self,
        ingress: &'a Ingress,
        path: &Path,
        fields: &Map<String, Value>,
    ) -> Result<Name, String> {
        let service = path.service().ok_or("its backend is not a Service")?;
        let namespace = ingress.owner.namespace.as_str();
        let mut fields = fields.clone();
        if self.tls_backend == Some((namespace, service)) && !fields.contains_key("protocol") {
            fields.extend(unverified_tls("https"));
        }
        self.service(ingress, namespace, &service.name, &service.port(), &fields)
    }
}
