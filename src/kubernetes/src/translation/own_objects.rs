//! Translates RequestPolicies, BackendPolicies and Consumers, with the rights of their namespace.

use std::collections::BTreeMap;

use raftgate_model::intent::Intent;
use raftgate_model::managed::{ObjectType, Resolver, SECRET_LABEL, validated};
use raftgate_model::spec::{check_bundle, may_be_guard};
use raftgate_model::{Kind, Name};
use raftgate_table::FALLBACK_CHAIN_MAX;
use serde_json::{Value, json};

use super::admissions::Admissions;
use super::backends::Backends;
use super::certificates::{entries, seal};
use super::objects::Reference;
use super::reader::{Checked, Fault, Reader};
use crate::server::{Id, Object, ObjectKind};

pub(super) const INVALID: &str = "Invalid";
pub(super) const CYCLE: &str = "FallbackCycle";

/// The facts for the status of an object.
#[derive(Debug, PartialEq)]
pub(crate) struct ObjectReport {
    pub(crate) generation: u64,
    /// The warnings or the fault, or `None` while a script or a password is being checked.
    pub(crate) accepted: Option<Checked<Vec<String>>>,
    pub(crate) is_enabled: bool,
    /// Whether it is a RequestPolicy that can refuse requests.
    pub(crate) is_guard: bool,
    /// Whether it has `addresses` without a network, as `kubectl apply` leaves an empty `allow:`, and does
    /// not state that intent.
    pub(crate) has_empty_addresses: bool,
    /// The first credential of a Consumer that its Secret lacks.
    pub(crate) missing_credential: Option<Fault>,
}

/// Resolves the references of one object.
struct References<'a> {
    reader: &'a Reader<'a>,
    object: &'a Id,
    /// Whether the resources behind the references are planned too.
    plans: bool,
    /// The services that it may use, which a ReferenceGrant may have allowed.
    services: Vec<Name>,
    secrets: Vec<String>,
    /// The reason of the reference that has failed.
    reason: &'static str,
}

/// Returns a Secret that policies may read. Otherwise an author could extract any Secret of the namespace.
pub(super) fn labelled_secret<'a>(
    reader: &Reader<'a>,
    namespace: &str,
    name: &str,
) -> Result<&'a Object, String> {
    let id = Id::new(ObjectKind::LabelledSecret, namespace, name);
    let secret = reader
        .get(&id)
        .filter(|it| it.label(SECRET_LABEL) == Some("true"));
    secret.ok_or_else(|| {
        format!(
            "{id} does not exist, or needs `kubectl -n {namespace} label secret {name} \
             {SECRET_LABEL}=true`"
        )
    })
}

fn secret_text(
    reader: &Reader<'_>,
    namespace: &str,
    name: &str,
    key: &str,
) -> Result<String, String> {
    let secret = labelled_secret(reader, namespace, name)?;
    let text = entries(secret)
        .remove(key)
        .filter(|text| !text.trim().is_empty());
    text.ok_or_else(|| format!("{} has no entry {key:?} with text", secret.id))
}

/// Returns an object's spec without the credentials that their Secrets lack, and the first of those.
fn usable_spec(reader: &Reader<'_>, object: &Object) -> (Value, Option<Fault>) {
    let mut spec: Value = object.spec();
    let mut first = None;
    let problem = |field: &Value| {
        let [name, key] = ["name", "key"].map(|part| field["secretKeyRef"][part].as_str());
        secret_text(reader, &object.id.namespace, name?, key?).err()
    };
    for (list, label) in [
        ("apiKeys", "name"),
        ("passwords", "username"),
        ("signingKeys", "issuer"),
    ] {
        let Some(Value::Array(credentials)) = spec.get_mut(list) else {
            continue;
        };
        credentials.retain(|credential| {
            let Some(problem) = credential
                .as_object()
                .and_then(|fields| fields.values().find_map(problem))
            else {
                return true;
            };
            first.get_or_insert(Fault::new(
                "SecretNotFound",
                format!("{} in `{list}` is refused: {problem}", credential[label]),
            ));
            false
        });
    }
    (spec, first)
}

impl References<'_> {
    fn service(&mut self, namespace: &str, name: &str, port: u16) -> Checked<Name> {
        let reference = Reference {
            namespace: Some(namespace.to_owned()),
            name: name.to_owned(),
            port: Some(port),
            ..Reference::default()
        };
        let mut reports = BTreeMap::new();
        let depth = self.reader.fallback_depth.get();
        if depth + 1 >= FALLBACK_CHAIN_MAX {
            return Err(Fault::new(
                CYCLE,
                "the fallbacks form a cycle, or are too many; remove one",
            ));
        }
        self.reader
            .fallback_depth
            .set(depth + usize::from(self.object.kind == ObjectKind::BackendPolicy));
        let service = Backends::of_calls(self.reader, self.object, &mut reports).callee(&reference);
        self.reader.fallback_depth.set(depth);
        let service = service?;
        self.services.push(service.clone());
        Ok(service)
    }

    fn certificate(&mut self, name: &str) -> Checked<Name> {
        let secret = labelled_secret(self.reader, &self.object.namespace, name);
        let secret = secret.map_err(|problem| Fault::new("SecretNotFound", problem))?;
        let key = self.reader.key(Kind::Certificate, &secret.id, "_client")?;
        if self.plans {
            let sealing = seal(self.reader, secret, &key);
            let problem = || {
                Fault::new(
                    INVALID,
                    format!(
                        "{}: {}",
                        secret.id,
                        sealing.problem.as_deref().unwrap_or_default()
                    ),
                )
            };
            self.reader
                .plan_valid(&key, sealing.spec.as_ref().ok_or_else(problem)?)?;
        }
        Ok(key.name)
    }
}

impl Resolver for References<'_> {
    fn secret(&mut self, _: &str, name: &str, key: &str) -> Result<String, String> {
        let text = secret_text(self.reader, &self.object.namespace, name, key);
        let text = text.inspect_err(|_| self.reason = "SecretNotFound")?;
        self.secrets.push(text.trim().to_owned());
        Ok(text)
    }

    fn reference(&mut self, kind: Kind, written: &str) -> Result<Name, String> {
        let (namespace, name, port) =
            ObjectType::parse_reference(kind, written, &self.object.namespace)?;
        let found = match kind {
            Kind::Service => self.service(namespace, name, port),
            Kind::Certificate => self.certificate(name),
            _ => {
                let id = Id {
                    name: name.to_owned(),
                    ..self.object.clone()
                };
                self.reader.key(kind, &id, "").map(|key| key.name)
            }
        };
        found.map_err(|fault| {
            self.reason = fault.reason;
            fault.message
        })
    }
}

/// Returns the spec of an object's resource with its secrets as text, and those secrets.
fn convert(
    reader: &Reader<'_>,
    object: &Object,
    ty: ObjectType,
    plans: bool,
) -> Checked<(Value, Vec<String>)> {
    let id = &object.id;
    let rights = reader.rights(&id.namespace).map_err(Fault::unsupported)?;
    check_limits(reader, object, rights.limits)?;
    let mut references = References {
        reader,
        object: id,
        plans,
        services: Vec::new(),
        secrets: Vec::new(),
        reason: INVALID,
    };
    let converted = ty.convert(&usable_spec(reader, object).0, &mut references);
    let mut spec =
        converted.map_err(|error| Fault::new(references.reason, format!("/spec{error}")))?;
    let key = reader.key(ty.kind(), id, "")?;
    let admitted = rights.admit(&key, &mut spec, &references.services);
    admitted.map_err(|problem| Fault::new("NotPermitted", problem))?;
    Ok((spec, references.secrets))
}

/// Checks that an object and the older ones of its namespace are within the limits.
fn check_limits(reader: &Reader<'_>, object: &Object, limits: [Option<u32>; 2]) -> Checked {
    if limits == [None; 2] {
        return Ok(());
    }
    let kinds = ObjectKind::OF_POLICIES
        .into_iter()
        .filter(|it| it.own_type().is_some());
    let all = kinds.flat_map(|kind| reader.all(kind, &object.id.namespace));
    let counted = Vec::from_iter(all.filter(|it| it.age() <= object.age()));
    let usage = [
        ("resources", counted.len()),
        ("bytes", counted.iter().map(|it| it.spec_bytes()).sum()),
    ];
    usage
        .into_iter()
        .zip(limits)
        .try_for_each(|((name, usage), limit)| match limit {
            Some(limit) if usage > limit as usize => Err(Fault::new(
                "LimitExceeded",
                format!(
                    "the namespace's `limits.{name}` in the chart's value `policies.grants` is \
                     {limit}, but this object needs {usage}"
                ),
            )),
            _ => Ok(()),
        })
}

/// Returns the fields that a BackendPolicy gives its services.
pub(super) fn backend_fields(reader: &Reader<'_>, policy: &Object, plans: bool) -> Checked<Value> {
    let (fields, _) = convert(reader, policy, ObjectType::BackendPolicy, plans)?;
    let example = validated(Kind::Service, ObjectType::example_service(fields.clone()));
    let mut valid = example.map_err(|error| Fault::new(INVALID, format!("/spec{error}")))?;
    if let Some(bundle) = valid["tls"]["caCertificates"].as_str() {
        check_bundle(bundle)
            .map_err(|it| Fault::new(INVALID, format!("/spec/tls/caCertificates: {it}")))?;
    }
    if let Some(valid) = valid.as_object_mut() {
        valid.retain(|name, _| fields.get(name).is_some());
    }
    reader.check_writable(Kind::Service, valid.to_string().as_bytes())?;
    Ok(valid)
}

/// Removes `intended` while older members cannot read it, and returns a warning about that. An intent changes no
/// request, so it must not make its object invalid.
fn postpone_intent(reader: &Reader<'_>, kind: Kind, spec: &mut Value) -> Checked<Option<String>> {
    if spec["intended"].is_null() {
        return Ok(None);
    }
    let Some(raise) = reader.pending_raise() else {
        return Ok(None);
    };
    let intended = spec
        .as_object_mut()
        .and_then(|spec| spec.remove("intended"));
    // A wrong value must not wait for the higher level to break the object.
    validated(kind, json!({"intended": intended}))
        .map_err(|error| Fault::new(INVALID, format!("/spec{error}")))?;
    Ok(Some(format!("`intended` takes effect after `{raise}`")))
}

/// Returns true for a RequestPolicy that may refuse requests.
pub(super) fn is_guard(object: &Object) -> bool {
    let spec: BTreeMap<String, Value> = object.spec();
    let mut sections = spec
        .keys()
        .filter(|name| !matches!(name.as_str(), "targetRefs" | "responseHeaderModifier"));
    object.id.kind == ObjectKind::RequestPolicy && sections.any(|name| may_be_guard(name))
}

/// Plans the resource of an object, unless it is invalid.
pub(super) fn translate(
    reader: &Reader<'_>,
    object: &Object,
    admissions: &mut Admissions,
) -> Option<ObjectReport> {
    let ty = object.id.kind.own_type()?;
    // The status names the targets that do not exist.
    object
        .targets()
        .iter()
        .for_each(|(target, _)| _ = reader.get(target));
    let accepted = match ty {
        ObjectType::BackendPolicy => Some(backend_fields(reader, object, true).map(|_| Vec::new())),
        _ => {
            let converted = convert(reader, object, ty, true).and_then(|(mut spec, secrets)| {
                let key = reader.key(ty.kind(), &object.id, "")?;
                let postponed = postpone_intent(reader, key.kind, &mut spec)?;
                Ok((key, spec, secrets, postponed))
            });
            match converted {
                Ok((key, spec, secrets, postponed)) => {
                    let mut planned = admissions.plan(reader, object, key, spec, secrets);
                    if let Some(Ok(warnings)) = &mut planned {
                        warnings.extend(postponed);
                    }
                    planned
                }
                Err(fault) => {
                    admissions.forget(&object.id);
                    Some(Err(fault))
                }
            }
        }
    };
    let spec: BTreeMap<String, Value> = object.spec();
    let lists_nothing = |section: &Value| {
        ["allow", "deny"]
            .iter()
            .all(|list| section[list].as_array().is_none_or(Vec::is_empty))
    };
    Some(ObjectReport {
        generation: reader.get(&object.id)?.metadata.generation,
        accepted,
        is_enabled: spec.get("enabled").is_none_or(|it| *it != false),
        is_guard: is_guard(object),
        missing_credential: usable_spec(reader, object).1,
        has_empty_addresses: spec.get("addresses").is_some_and(lists_nothing)
            && !Intent::AnyAddress.is_stated_in(json!(spec).to_string().as_bytes()),
    })
}
