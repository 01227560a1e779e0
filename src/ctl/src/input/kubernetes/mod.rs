//! Imports unmodified Kubernetes manifests.
//!
//! A Gateway API `HTTPRoute` becomes a `Route`, and the other routes keep their kinds. Fields
//! that only matter inside Kubernetes are dropped. Each such field produces one warning, which
//! gives the location of its first occurrence. A field that cannot be dropped without changing the
//! routing causes an error. All other fields are passed to the node, which validates them against
//! the standard. Documents of other kinds, such as a Gateway or a Deployment, are skipped with a
//! warning, but unsupported route kinds cause an error.
//!
//! Two things are tracked across all documents that a command reads: the Gateways that routes refer
//! to ([`gateways`]), and the creation order of routes that match the same requests
//! ([`conflicts`]).
//!
//! A resource in the `default` namespace, or without a namespace, keeps its name. Any other
//! resource is named `namespace_name`. Kubernetes names cannot contain `_`, so the names stay
//! unique. Backend names are mapped in the same way.

mod conflicts;
mod gateways;
mod objects;
mod parents;

use std::collections::BTreeMap;

use raftgate_model::Name;
use raftgate_model::Timestamp;
use raftgate_model::managed::{ObjectType, RuleConverter};
use serde_json::{Map, Value, json};

use self::conflicts::ConflictFinder;
pub(crate) use self::conflicts::{Conflict, Created};

use self::gateways::Gateways;
use crate::arguments::GatewayArgument;
use crate::input::formats::other_gateway;

type Fields = Map<String, Value>;

/// The API group of the routes.
const GROUP: &str = "gateway.networking.k8s.io";

/// The version and kind of each supported document, and the resource kind that it becomes.
const SUPPORTED_KINDS: [(&str, &str, &str); 10] = [
    ("v1", "HTTPRoute", "Route"),
    ("v1beta1", "HTTPRoute", "Route"),
    ("v1", "GRPCRoute", "GRPCRoute"),
    ("v1", "TCPRoute", "TCPRoute"),
    ("v1alpha2", "TCPRoute", "TCPRoute"),
    ("v1", "UDPRoute", "UDPRoute"),
    ("v1alpha2", "UDPRoute", "UDPRoute"),
    ("v1", "TLSRoute", "TLSRoute"),
    ("v1alpha2", "TLSRoute", "TLSRoute"),
    ("v1alpha3", "TLSRoute", "TLSRoute"),
];

/// Gateway API kinds that are skipped, because they do not affect routing here.
const SKIPPED_KINDS: [&str; 3] = ["Gateway", "GatewayClass", "ReferenceGrant"];

const NAMESPACE_DEFAULT: &str = "default";

/// The fields of `metadata` (ObjectMeta) other than the name and namespace.
const METADATA: [&str; 13] = [
    "annotations",
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generateName",
    "generation",
    "labels",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// The state collected from all Kubernetes documents that a command reads.
#[derive(Debug, Default)]
pub(crate) struct Kubernetes {
    ignored: Vec<Ignored>,
    /// The port that each service is referenced with, and the location of its first reference.
    ports: BTreeMap<String, (Value, String)>,
    gateways: Gateways,
    conflicts: ConflictFinder,
    /// The number of routes skipped because `--gateway` selects none of their Gateways.
    others_count: usize,
    /// Whether raftgate's own objects are converted, which is only good for validating them.
    pub(crate) converts_objects: bool,
}

/// A field or kind that was ignored.
#[derive(Debug)]
struct Ignored {
    /// The field's path without list indices.
    field: String,
    /// The warning, with the first location and the reason.
    text: String,
    more: usize,
}

/// The context for converting one document.
struct Reading<'a> {
    state: &'a mut Kubernetes,
    /// The document's location, such as `file: document 2 (HTTPRoute shop/orders)`.
    place: String,
    namespace: String,
}

/// Returns true if a document is a Kubernetes manifest.
pub(crate) fn is_document(fields: &Fields) -> bool {
    fields.contains_key("apiVersion")
}

impl Kubernetes {
    /// Converts the document at `place` to a kind, name and spec. Returns `None` if the document is
    /// skipped. An error message includes the JSON pointer of the problem.
    pub(crate) fn resource(
        &mut self,
        place: &str,
        mut fields: Fields,
    ) -> Result<Option<(String, String, Value)>, String> {
        if let Some(ty) = objects::type_of(&fields).filter(|_| self.converts_objects) {
            return objects::resource(ty, fields).map(Some);
        }
        drop_nulls_of(&mut fields);
        let foreign = other_gateway(&fields);
        let version = text(&mut fields, "", "apiVersion")?.unwrap_or_default();
        let kind = text(&mut fields, "", "kind")?.ok_or("/kind is missing")?;
        let (group, number) = version.split_once('/').unwrap_or(("", &version));
        let supported = SUPPORTED_KINDS
            .iter()
            .find(|(known, of, _)| (group, *known, *of) == (GROUP, number, kind.as_str()));
        let Some((_, source_kind, served)) = supported else {
            let is_list = kind == "List" || kind.ends_with("Route");
            if !is_list && (group != GROUP || SKIPPED_KINDS.contains(&kind.as_str())) {
                match foreign {
                    Some(message) => self.note(
                        kind.clone(),
                        format!("{place}: {kind} was skipped: {message}"),
                    ),
                    None => self.skip_kind(place, &kind),
                }
                return Ok(None);
            }
            if let Some(message) = foreign {
                return Err(message);
            }
            return Err(format!(
                "/kind: {kind} of {version} is not supported; supported Kubernetes kinds are \
                 HTTPRoute of {GROUP}/v1 and v1beta1, and GRPCRoute, TCPRoute, UDPRoute and TLSRoute of \
                 {GROUP}/v1"
            ));
        };
        let mut metadata = object(&mut fields, "", "metadata")?.ok_or("/metadata is missing")?;
        let name = text(&mut metadata, "/metadata", "name")?.ok_or("/metadata/name is missing")?;
        let namespace = text(&mut metadata, "/metadata", "namespace")?
            .unwrap_or_else(|| NAMESPACE_DEFAULT.to_owned());
        let object_name = format!("{kind} {namespace}/{name}");
        let mut reading = Reading {
            state: self,
            place: format!("{place} ({object_name})"),
            namespace,
        };
        let Some((name, spec)) = reading
            .route(&name, &metadata, fields)
            .map_err(|error| format!("{object_name}: {error}"))?
        else {
            self.others_count += 1;
            return Ok(None);
        };
        let is_stream = served
            .parse()
            .is_ok_and(raftgate_model::Kind::is_stream_route);
        let created = metadata
            .get("creationTimestamp")
            .and_then(Value::as_str)
            .filter(|_| !is_stream);
        if let Some(at) = created.and_then(Timestamp::parse) {
            let at = std::time::UNIX_EPOCH + std::time::Duration::from_millis(at.0);
            self.conflicts.add(source_kind, &name, at, &spec);
        }
        Ok(Some(((*served).to_owned(), name, spec)))
    }

    /// Imports only the routes of these Gateways. Must be called before reading.
    pub(crate) fn select_gateways(&mut self, arguments: Vec<GatewayArgument>) {
        self.gateways = Gateways::of(arguments);
    }

    /// Formats the command's `--gateway` options, each preceded by a space.
    pub(crate) fn gateway_options(&self) -> String {
        self.gateways.options()
    }

    /// Returns the Gateway whose routes are served on all listeners by default, if any.
    pub(crate) fn gateway_everywhere(&self) -> Option<String> {
        self.gateways.everywhere().map(ToString::to_string)
    }

    /// Returns the `--gateway` names that no route has referred to so far.
    pub(crate) fn unreferenced_gateways(&self) -> Vec<String> {
        self.gateways
            .unreferenced()
            .map(ToString::to_string)
            .collect()
    }

    /// Returns the number of routes skipped because they belong to other Gateways.
    pub(crate) fn others_count(&self) -> usize {
        self.others_count
    }

    /// Returns the pairs of timestamped routes that match the same requests, and whether the list
    /// may be incomplete.
    pub(crate) fn route_conflicts(&self) -> (Vec<Conflict>, bool) {
        (
            self.conflicts.found().to_vec(),
            self.conflicts.is_truncated(),
        )
    }

    /// Records a warning for a document of an unused kind.
    fn skip_kind(&mut self, place: &str, kind: &str) {
        let hint = match kind {
            "Service" => ": define its endpoints in a raftgate Service",
            _ if ObjectType::named(kind).is_some() => ": apply it with kubectl",
            _ => "",
        };
        let text =
            format!("{place}: Kubernetes kind {kind} is not used here and was skipped{hint}");
        self.note(kind.to_owned(), text);
    }

    /// Records one warning per `field`, and counts further occurrences.
    fn note(&mut self, field: String, text: String) {
        match self
            .ignored
            .iter_mut()
            .find(|ignored| ignored.field == field)
        {
            Some(ignored) => ignored.more += 1,
            None => self.ignored.push(Ignored {
                field,
                text,
                more: 0,
            }),
        }
    }

    /// Returns one warning for each ignored field or kind.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.ignored.iter().map(|ignored| match ignored.more {
            0 => ignored.text.clone(),
            1 => format!("{} (and in one more place)", ignored.text),
            more => format!("{} (and in {more} more places)", ignored.text),
        })
    }
}

impl Reading<'_> {
    /// Returns the name and spec of a route, or `None` if it belongs to another Gateway.
    fn route(
        &mut self,
        name: &str,
        metadata: &Fields,
        mut fields: Fields,
    ) -> Result<Option<(String, Value)>, String> {
        let name =
            resource_name(&self.namespace, name).map_err(|error| format!("/metadata: {error}"))?;
        for field in metadata.keys() {
            let path = format!("/metadata/{field}");
            if !METADATA.contains(&field.as_str()) {
                return Err(format!("{path}: unknown field"));
            }
            if field != "creationTimestamp" {
                self.ignore(&path, "it is not stored");
            }
        }
        let mut spec = object(&mut fields, "", "spec")?.ok_or("/spec is missing")?;
        if fields.remove("status").is_some() {
            self.ignore("/status", "it is not stored");
        }
        if let Some(unknown) = fields.keys().next() {
            return Err(format!("/{unknown}: unknown field"));
        }
        if spec.remove("useDefaultGateways").is_some() {
            self.ignore(
                "/spec/useDefaultGateways",
                "every route belongs to this gateway",
            );
        }
        if !self.parents(&mut spec)? {
            return Ok(None);
        }
        // The standard defaults to one rule that matches every path.
        let rules = spec.entry("rules").or_insert_with(|| json!([{}]));
        for (index, rule) in rules.as_array_mut().into_iter().flatten().enumerate() {
            self.convert(rule, &format!("/spec/rules/{index}"))?;
        }
        Ok(Some((name, Value::Object(spec))))
    }

    /// Checks that `service` is always referenced with the same port. In raftgate, ports belong to
    /// endpoints, so two ports would require two services.
    fn port(&mut self, service: &str, port: Value, path: &str) -> Result<(), String> {
        let here = format!("{}: {path}", self.place);
        let (known, at) = self
            .state
            .ports
            .entry(service.to_owned())
            .or_insert_with(|| (port.clone(), here));
        if *known != port {
            return Err(format!(
                "{path}: port {port} conflicts with port {known} at {at}; Service {service} has \
                 one set of endpoints, so create a Service for each port"
            ));
        }
        // Kubernetes requires the port, so a mere check must accept it.
        if !self.state.converts_objects {
            self.ignore(path, "each endpoint of a Service has its own port");
        }
        Ok(())
    }

    fn ignore(&mut self, path: &str, reason: &str) {
        self.note(path, &format!("{path} is not used here: {reason}"));
    }

    fn note(&mut self, path: &str, text: &str) {
        let steps = path
            .split('/')
            .filter(|step| step.parse::<usize>().is_err());
        let field = steps.collect::<Vec<_>>().join("/");
        self.state.note(field, format!("{}: {text}", self.place));
    }
}

impl RuleConverter for Reading<'_> {
    type Error = String;

    /// Maps a backend reference to a service name. Other fields are left for the node to validate.
    fn backend(&mut self, backend: &mut Value, path: &str) -> Result<(), String> {
        let Value::Object(backend) = backend else {
            return Ok(());
        };
        for (field, served) in [("group", ""), ("kind", "Service")] {
            match text(backend, path, field)? {
                Some(other) if other != served => {
                    return Err(format!(
                        "{path}/{field}: {other:?} is not supported; a backend must be a Service \
                         in the core group"
                    ));
                }
                Some(_) if self.state.converts_objects => {}
                Some(_) => self.ignore(&format!("{path}/{field}"), "a backend is always a Service"),
                None => {}
            }
        }
        let name = text(backend, path, "name")?.ok_or(format!("{path}/name is missing"))?;
        let namespace = text(backend, path, "namespace")?.unwrap_or_else(|| self.namespace.clone());
        if namespace != self.namespace {
            self.note(
                &format!("{path}/namespace"),
                &format!("{path}/namespace: raftgate does not enforce ReferenceGrant"),
            );
        }
        let service =
            resource_name(&namespace, &name).map_err(|error| format!("{path}: {error}"))?;
        if let Some(port) = backend.remove("port") {
            self.port(&service, port, &format!("{path}/port"))?;
        }
        backend.insert("name".to_owned(), json!(service));
        Ok(())
    }

    fn filter(&mut self, filter: &mut Value, path: &str) -> Result<bool, String> {
        if self.state.converts_objects && filter["type"] == "ExtensionRef" {
            *filter = objects::policy_filter(&filter["extensionRef"], &self.namespace)
                .map_err(|problem| format!("{path}/extensionRef: {problem}"))?;
        }
        if let Some(backend) = filter.pointer_mut("/requestMirror/backendRef") {
            self.backend(backend, &format!("{path}/requestMirror/backendRef"))?;
        }
        Ok(true)
    }

    fn note_header(&mut self, name: &str, path: &str, list: &str) {
        let reason = "the gateway sets this header itself and WebSockets need no filter";
        let text = format!("{path}/{list}: header {name} was skipped, because {reason}");
        self.note(&format!("{path}/{name}"), &text);
    }
}

/// Returns the resource name for the Kubernetes object `namespace`/`name`.
fn resource_name(namespace: &str, name: &str) -> Result<String, String> {
    let plain = |text: &str, others: &[u8]| {
        text.bytes().all(|byte| {
            byte.is_ascii_lowercase()
                || byte.is_ascii_digit()
                || byte == b'-'
                || others.contains(&byte)
        })
    };
    if namespace.is_empty() || !plain(namespace, b"") {
        return Err(format!(
            "namespace {namespace:?}: expected letters a-z, digits and `-` (RFC 1123 label)"
        ));
    }
    if !plain(name, b".") {
        return Err(format!(
            "name {name:?}: expected letters a-z, digits, `-` and `.` (RFC 1123 subdomain)"
        ));
    }
    let full_name = if namespace == NAMESPACE_DEFAULT {
        name.to_owned()
    } else {
        format!("{namespace}_{name}")
    };
    match Name::new(name).and_then(|_| Name::new(&full_name)) {
        Ok(_) => Ok(full_name),
        Err(error) => Err(format!("name {full_name:?}: {error}")),
    }
}

/// Removes and returns a string field.
fn text(fields: &mut Fields, path: &str, field: &str) -> Result<Option<String>, String> {
    match fields.remove(field) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(format!("{path}/{field}: expected a string")),
    }
}

/// Removes and returns an object field.
fn object(fields: &mut Fields, path: &str, field: &str) -> Result<Option<Fields>, String> {
    match fields.remove(field) {
        None => Ok(None),
        Some(Value::Object(inner)) => Ok(Some(inner)),
        Some(_) => Err(format!("{path}/{field}: expected an object")),
    }
}

/// Returns the objects in a list with their JSON pointers. Other values are left for the node to
/// reject.
fn objects<'v>(list: Option<&'v mut Value>, path: &str) -> Vec<(&'v mut Fields, String)> {
    let values = list
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .enumerate();
    values
        .filter_map(|(index, value)| Some((value.as_object_mut()?, format!("{path}/{index}"))))
        .collect()
}

fn drop_nulls_of(fields: &mut Fields) {
    fields.retain(|_, value| !value.is_null());
    fields.values_mut().for_each(drop_nulls);
}

/// Removes null fields, which Kubernetes treats as absent. The parsers limit the recursion depth.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => drop_nulls_of(fields),
        Value::Array(list) => list.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
