//! Documents of Kubernetes, taken as they are.
//!
//! An `HTTPRoute` of the Gateway API becomes a `Route`, a `GRPCRoute` the resource of that kind. What only means something inside Kubernetes is left out and told in a warning: each
//! field once, with its first place. What would change where requests go is an error that names the field. All else goes on as it stands,
//! for the node to judge: it knows the fields of the standard. Documents of other kinds that stand beside routes, a Gateway or a Deployment, are left
//! out in the same way; other kinds of routes are errors.
//!
//! Two things of Kubernetes are known to all documents of a call: which Gateways there are ([`gateways`]), and which of the routes that match the
//! same requests was created first ([`rivals`]).
//!
//! Names: `name` of the namespace `default`, or of no namespace, stays `name`; any other becomes `namespace_name`. Kubernetes has no `_` in
//! names, so no two resources get one name. A backend's name is mapped in the same way.

mod gateways;
mod parents;
mod rivals;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use self::gateways::Gateways;
use self::rivals::Rivals;
pub(super) use self::rivals::{Created, Rivalry};
use super::arguments::GatewayArgument;
use super::formats::other_gateway;
use crate::model::Name;

type Fields = Map<String, Value>;

/// The API group of the routes.
const GROUP: &str = "gateway.networking.k8s.io";

/// Version and kind of the documents that are taken, and the kind that they become.
const TAKEN: [(&str, &str, &str); 3] = [
    ("v1", "HTTPRoute", "Route"),
    ("v1beta1", "HTTPRoute", "Route"),
    ("v1", "GRPCRoute", "GRPCRoute"),
];

/// Kinds of the group that say nothing of where requests go here.
const LEFT_OUT: [&str; 3] = ["Gateway", "GatewayClass", "ReferenceGrant"];

const NAMESPACE_DEFAULT: &str = "default";

/// Fields of `metadata` (ObjectMeta) beside name and namespace.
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

/// What was met in all documents of a call.
#[derive(Debug, Default)]
pub(super) struct Kubernetes {
    ignored: Vec<Ignored>,
    /// The port that a service is asked for by, and where it was first.
    ports: BTreeMap<String, (Value, String)>,
    gateways: Gateways,
    rivals: Rivals,
    /// Routes that were left out because `--gateway` names none of their Gateways.
    others_count: usize,
}

/// A field without meaning here.
#[derive(Debug)]
struct Ignored {
    /// Its path without the places in lists.
    field: String,
    /// Its first place, and why it is left out.
    text: String,
    more: usize,
}

/// One document while it is read.
struct Reading<'a> {
    met: &'a mut Kubernetes,
    /// `file: document 2 (HTTPRoute shop/orders)`
    place: String,
    namespace: String,
}

/// Whether a document is one of Kubernetes.
pub(super) fn is_document(fields: &Fields) -> bool {
    fields.contains_key("apiVersion")
}

impl Kubernetes {
    /// Kind, name and spec that the document at `place` comes to; `None`: it is left out. Errors: what is wrong, with its JSON pointer.
    pub(super) fn resource(
        &mut self,
        place: &str,
        mut fields: Fields,
    ) -> Result<Option<(String, String, Value)>, String> {
        drop_nulls_of(&mut fields);
        let foreign = other_gateway(&fields);
        let version = text(&mut fields, "", "apiVersion")?.unwrap_or_default();
        let kind = text(&mut fields, "", "kind")?.ok_or("/kind is missing")?;
        let (group, number) = version.split_once('/').unwrap_or(("", &version));
        let taken = TAKEN
            .iter()
            .find(|(known, of, _)| (group, *known, *of) == (GROUP, number, kind.as_str()));
        let Some((_, kind_there, served)) = taken else {
            let is_list = kind == "List" || kind.ends_with("Route");
            if !is_list && (group != GROUP || LEFT_OUT.contains(&kind.as_str())) {
                match foreign {
                    Some(message) => self.note(
                        kind.clone(),
                        format!("{place}: {kind} was skipped: {message}"),
                    ),
                    None => self.leave_out(place, &kind),
                }
                return Ok(None);
            }
            if let Some(message) = foreign {
                return Err(message);
            }
            return Err(format!(
                "/kind: {kind} of {version}: of Kubernetes, HTTPRoute of {GROUP}/v1 and v1beta1 and GRPCRoute of {GROUP}/v1 are taken"
            ));
        };
        let mut metadata = object(&mut fields, "", "metadata")?.ok_or("/metadata is missing")?;
        let name = text(&mut metadata, "/metadata", "name")?.ok_or("/metadata/name is missing")?;
        let namespace = text(&mut metadata, "/metadata", "namespace")?
            .unwrap_or_else(|| NAMESPACE_DEFAULT.to_owned());
        let who = format!("{kind} {namespace}/{name}");
        let mut reading = Reading {
            met: self,
            place: format!("{place} ({who})"),
            namespace,
        };
        let Some((name, spec)) = reading
            .route(&name, &metadata, fields)
            .map_err(|fault| format!("{who}: {fault}"))?
        else {
            self.others_count += 1;
            return Ok(None);
        };
        let created = metadata.get("creationTimestamp").and_then(Value::as_str);
        if let Some(at) = created.and_then(|text| humantime::parse_rfc3339_weak(text).ok()) {
            self.rivals.add(kind_there, &name, at, &spec);
        }
        Ok(Some(((*served).to_owned(), name, spec)))
    }

    /// Takes the routes of these Gateways alone. To be called before anything is read.
    pub(super) fn take_gateways(&mut self, arguments: Vec<GatewayArgument>) {
        self.gateways = Gateways::of(arguments);
    }

    /// The `--gateway` options of the call, each behind a space.
    pub(super) fn gateway_options(&self) -> String {
        self.gateways.options()
    }

    /// The Gateway whose routes serve on all listeners without anybody having said so.
    pub(super) fn gateway_everywhere(&self) -> Option<String> {
        self.gateways.everywhere().map(ToString::to_string)
    }

    /// The Gateways of `--gateway` that no route named so far.
    pub(super) fn gateways_not_met(&self) -> Vec<String> {
        self.gateways.not_met().map(ToString::to_string).collect()
    }

    /// How many routes were left out because they are of other Gateways.
    pub(super) fn others_count(&self) -> usize {
        self.others_count
    }

    /// Pairs of routes that match the same requests and have dates of creation; and whether there may be more.
    pub(super) fn rivalries(&self) -> (Vec<Rivalry>, bool) {
        (self.rivals.found().to_vec(), self.rivals.is_cut())
    }

    /// Notes a document of a kind that has no meaning here.
    fn leave_out(&mut self, place: &str, kind: &str) {
        let hint = if kind == "Service" {
            ": give its endpoints as a Service of this gateway"
        } else {
            ""
        };
        let text =
            format!("{place}: Kubernetes kind {kind} is not used here and was skipped{hint}");
        self.note(kind.to_owned(), text);
    }

    /// Notes a thing once, with how often it was met.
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

    /// What was left out, each field once.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.ignored.iter().map(|ignored| match ignored.more {
            0 => ignored.text.clone(),
            1 => format!("{} (and in one more place)", ignored.text),
            more => format!("{} (and in {more} more places)", ignored.text),
        })
    }
}

impl Reading<'_> {
    /// Name and spec of a route; `None`: it is of another Gateway.
    fn route(
        &mut self,
        name: &str,
        metadata: &Fields,
        mut fields: Fields,
    ) -> Result<Option<(String, Value)>, String> {
        let name =
            resource_name(&self.namespace, name).map_err(|fault| format!("/metadata: {fault}"))?;
        for field in metadata.keys() {
            let path = format!("/metadata/{field}");
            if !METADATA.contains(&field.as_str()) {
                return Err(format!("{path}: unknown field"));
            }
            if field != "creationTimestamp" {
                self.ignore(&path, "is not kept");
            }
        }
        let mut spec = object(&mut fields, "", "spec")?.ok_or("/spec is missing")?;
        if fields.remove("status").is_some() {
            self.ignore("/status", "is not kept");
        }
        if let Some(unknown) = fields.keys().next() {
            return Err(format!("/{unknown}: unknown field"));
        }
        if spec.remove("useDefaultGateways").is_some() {
            self.ignore(
                "/spec/useDefaultGateways",
                "every route is one of this gateway",
            );
        }
        if !self.parents(&mut spec)? {
            return Ok(None);
        }
        // The standard's default: one rule for every path.
        let rules = spec.entry("rules").or_insert_with(|| json!([{}]));
        for (rule, path) in objects(Some(rules), "/spec/rules") {
            self.rule(rule, &path)?;
        }
        Ok(Some((name, Value::Object(spec))))
    }

    fn rule(&mut self, rule: &mut Fields, path: &str) -> Result<(), String> {
        self.filters(rule, path)?;
        for (backend, path) in objects(rule.get_mut("backendRefs"), &format!("{path}/backendRefs"))
        {
            self.backend(backend, &path)?;
            self.filters(backend, &path)?;
        }
        Ok(())
    }

    fn filters(&mut self, owner: &mut Fields, path: &str) -> Result<(), String> {
        for (filter, path) in objects(owner.get_mut("filters"), &format!("{path}/filters")) {
            if let Some(Value::Object(backend)) = filter
                .get_mut("requestMirror")
                .and_then(|mirror| mirror.get_mut("backendRef"))
            {
                self.backend(backend, &format!("{path}/requestMirror/backendRef"))?;
            }
            for field in ["requestHeaderModifier", "responseHeaderModifier"] {
                if let Some(Value::Object(modifier)) = filter.get_mut(field) {
                    self.drop_connection_headers(modifier, &format!("{path}/{field}"));
                }
            }
        }
        Ok(())
    }

    /// Manifests set `Connection` and `Upgrade` for WebSockets, as nginx needs it.
    fn drop_connection_headers(&mut self, modifier: &mut Fields, path: &str) {
        for (list, headers) in modifier
            .iter_mut()
            .filter_map(|(list, headers)| Some((list, headers.as_array_mut()?)))
        {
            headers.retain(|header| {
                let name = header.get("name").unwrap_or(header).as_str().unwrap_or_default();
                let is_own = ["connection", "upgrade"].iter().any(|own| name.eq_ignore_ascii_case(own));
                if is_own {
                    let text = format!(
                        "{path}/{list}: header {name} was skipped: the gateway sets it itself, and WebSockets need no filter"
                    );
                    self.note(&format!("{path}/{name}"), &text);
                }
                !is_own
            });
        }
    }

    /// The name of a service; its other fields stay for the node to judge.
    fn backend(&mut self, backend: &mut Fields, path: &str) -> Result<(), String> {
        for (field, served) in [("group", ""), ("kind", "Service")] {
            match text(backend, path, field)? {
                Some(other) if other != served => {
                    return Err(format!(
                        "{path}/{field}: {other:?}; a backend is a Service of the core group"
                    ));
                }
                Some(_) => self.ignore(&format!("{path}/{field}"), "a backend is always a Service"),
                None => {}
            }
        }
        let name = text(backend, path, "name")?.ok_or(format!("{path}/name is missing"))?;
        let namespace = text(backend, path, "namespace")?.unwrap_or_else(|| self.namespace.clone());
        if namespace != self.namespace {
            self.note(
                &format!("{path}/namespace"),
                &format!("{path}/namespace: ReferenceGrant is not checked here"),
            );
        }
        let service =
            resource_name(&namespace, &name).map_err(|fault| format!("{path}: {fault}"))?;
        if let Some(port) = backend.remove("port") {
            self.port(&service, port, &format!("{path}/port"))?;
        }
        backend.insert("name".to_owned(), json!(service));
        Ok(())
    }

    /// A service has its endpoints' ports: one that is asked for by two ports would be two services.
    fn port(&mut self, service: &str, port: Value, path: &str) -> Result<(), String> {
        let here = format!("{}: {path}", self.place);
        let (known, at) = self
            .met
            .ports
            .entry(service.to_owned())
            .or_insert_with(|| (port.clone(), here));
        if *known != port {
            return Err(format!(
                "{path}: {port}, and {known} at {at}; Service {service} has one set of endpoints, so give each port a Service"
            ));
        }
        self.ignore(path, "the endpoints of a Service have their ports");
        Ok(())
    }

    fn ignore(&mut self, path: &str, why: &str) {
        self.note(path, &format!("{path} is not used here: {why}"));
    }

    fn note(&mut self, path: &str, text: &str) {
        let steps = path
            .split('/')
            .filter(|step| step.parse::<usize>().is_err());
        let field = steps.collect::<Vec<_>>().join("/");
        self.met.note(field, format!("{}: {text}", self.place));
    }
}

/// The name here of what Kubernetes calls `namespace`/`name`.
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
    let whole = if namespace == NAMESPACE_DEFAULT {
        name.to_owned()
    } else {
        format!("{namespace}_{name}")
    };
    match Name::new(name).and_then(|_| Name::new(&whole)) {
        Ok(_) => Ok(whole),
        Err(fault) => Err(format!("name {whole:?}: {fault}")),
    }
}

/// Takes a string out.
fn text(fields: &mut Fields, path: &str, field: &str) -> Result<Option<String>, String> {
    match fields.remove(field) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(format!("{path}/{field}: expected a string")),
    }
}

/// Takes an object out.
fn object(fields: &mut Fields, path: &str, field: &str) -> Result<Option<Fields>, String> {
    match fields.remove(field) {
        None => Ok(None),
        Some(Value::Object(inner)) => Ok(Some(inner)),
        Some(_) => Err(format!("{path}/{field}: expected an object")),
    }
}

/// The objects of a list, with their pointers. What is none is left for the node to refuse.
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

/// Fields that are null count as not there, as Kubernetes has it. Parsers bound how deep a value is.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => drop_nulls_of(fields),
        Value::Array(list) => list.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
