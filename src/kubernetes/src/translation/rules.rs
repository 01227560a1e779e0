//! Translates the rules of a route. A rule that cannot be served as written becomes a
//! [refusal](raftgate_model::refusal), so that its requests do not reach a less specific rule.

use raftgate_model::access::change_past_guards;
use raftgate_model::managed::{
    Budget, FilterType, InvalidField, ManagedBy, OBJECT_GROUP, RuleConverter, invalid,
};
use raftgate_model::refusal::{Unserved, pattern_count};
use raftgate_model::{Kind, Name};
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};

use super::attachments::{self, Attachments};
use super::backends::Backends;
use super::objects::Reference;
use super::reader::{Checked, Fault, digest, validated};

/// The translated rules.
#[derive(PartialEq)]
pub(super) struct Rules {
    pub(super) rules: Vec<Value>,
    /// The first reference that cannot be resolved.
    pub(super) resolved: Checked,
    /// The problem of each invalid rule.
    pub(super) problems: Vec<String>,
}

/// A rule as it is written, with the problem of a field that is unknown or has the wrong type.
pub(super) struct Written<'a> {
    pub(super) rule: &'a Value,
    pub(super) flaw: Option<String>,
}

/// The policies around the rules of a route.
pub(super) struct Surroundings<'a> {
    pub(super) attachments: &'a Attachments,
    /// The names of those that apply to all rules, and that the route's namespace has chosen.
    pub(super) chosen: Vec<String>,
}

struct Translator<'a, 'b> {
    backends: &'a mut Backends<'b>,
    surroundings: &'a Surroundings<'a>,
    /// The name of the current rule, or an empty string.
    section: String,
    /// The current rule's first reference to a missing policy.
    missing: Option<Value>,
    resolved: Checked,
}

/// Translates the rules for a resource of `kind`, which may have `room` regular expressions.
pub(super) fn translate(
    backends: &mut Backends<'_>,
    kind: Kind,
    rules: &[Written<'_>],
    surroundings: &Surroundings<'_>,
    mut room: usize,
) -> Rules {
    let mut translator = Translator {
        backends,
        surroundings,
        section: String::new(),
        missing: None,
        resolved: Ok(()),
    };
    let mut translated = Vec::new();
    let mut problems = Vec::new();
    for (index, Written { rule, flaw }) in rules.iter().enumerate() {
        let rest = room.checked_sub(pattern_count(rule));
        room = rest.unwrap_or(room);
        let section = rule["name"].as_str().unwrap_or_default();
        section.clone_into(&mut translator.section);
        // The only rule of a route for connections has no filters, so the route gets its policies.
        let own = surroundings
            .attachments
            .only(Some(section))
            .filter(|_| kind.is_route());
        let (own, fits) = attachments::apply(translator.backends.reader, own);
        translator.keep(fits);
        let served = match (flaw, rest) {
            (Some(flaw), _) => Err(invalid("", flaw)),
            (None, None) => Err(invalid("", Budget::PROBLEM)),
            (None, Some(_)) => translator
                .rule(Value::clone(rule), &own)
                .and_then(|rule| valid_rule(kind, rule))
                .and_then(|rule| translator.check_shared(kind, rule)),
        };
        match served {
            Ok(rule) => translated.push(rule),
            Err(problem) => {
                problems.push(format!("/rules/{index}{problem}"));
                let references = rule["backendRefs"].as_array().into_iter().flatten();
                let mut references =
                    references.filter_map(|backend| Reference::deserialize(backend).ok());
                let has_policies = !own.is_empty()
                    || !surroundings.chosen.is_empty()
                    || references.any(|backend| translator.backends.has_policies(&backend));
                let is_guarded = flaw.is_some() || has_policies || may_guard(rule);
                translated.extend(
                    Unserved {
                        kind,
                        is_guarded,
                        has_room: rest.is_some(),
                    }
                    .rules(rule),
                );
            }
        }
    }
    Rules {
        rules: translated,
        resolved: translator
            .resolved
            .and(translator.backends.resolved.clone()),
        problems,
    }
}

/// Returns a rule as it is stored.
fn valid_rule(kind: Kind, rule: Value) -> Result<Value, InvalidField> {
    match validated(kind, json!({"listeners": ["any"], "rules": [rule]})) {
        Ok(mut spec) => Ok(spec["rules"][0].take()),
        Err(error) => Err(invalid(
            error.path.trim_start_matches("/rules/0"),
            &error.message,
        )),
    }
}

/// Returns false if the rule sends each of its requests to a backend, with the client's headers. A
/// change of the request's headers may remove one that the backend trusts.
fn may_guard(rule: &Value) -> bool {
    const FORWARDING: [&str; 4] = [
        "ResponseHeaderModifier",
        "URLRewrite",
        "RequestMirror",
        "CORS",
    ];
    let backends = rule["backendRefs"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let mut filters = backends
        .iter()
        .chain([rule])
        .filter_map(|it| it["filters"].as_array())
        .flatten();
    backends.iter().all(|it| it["weight"] == 0)
        || filters.any(|filter| !FORWARDING.iter().any(|it| filter["type"] == *it))
}

impl Translator<'_, '_> {
    /// Records the first reference that cannot be resolved.
    fn keep<T>(&mut self, result: Checked<T>) -> Option<T> {
        result
            .map_err(|fault| self.resolved = self.resolved.clone().and(Err(fault)))
            .ok()
    }

    fn service(&mut self, reference: &Value) -> Option<Name> {
        let service = self
            .backends
            .service(&Reference::deserialize(reference).unwrap_or_default());
        self.keep(service)
    }

    /// Returns `rule`, unless it could get around the policies of another namespace's Service.
    fn check_shared(&self, kind: Kind, rule: Value) -> Result<Value, InvalidField> {
        let Backends { reader, shared, .. } = &*self.backends;
        if shared.is_empty() {
            return Ok(rule);
        }
        let spec = json!({"policies": self.surroundings.chosen, "rules": [rule]});
        let is_shared = |name: &str| shared.iter().any(|it| it.as_str() == name);
        let of_objects = format!("{}_", reader.settings.discovery);
        match change_past_guards(kind, &(&spec).into(), is_shared, |it| {
            it.starts_with(&of_objects)
        }) {
            None => Ok(rule),
            Some(_) => Err(invalid(
                "",
                "a Service of another namespace has policies, so the rule cannot change or mirror \
                 its requests, or have a RequestPolicy; remove those from the route and from this \
                 namespace's Gateway",
            )),
        }
    }

    /// Translates a rule, and adds the filters for `policies`.
    fn rule(&mut self, mut rule: Value, policies: &[String]) -> Result<Value, InvalidField> {
        self.missing = None;
        self.convert(&mut rule, "")?;
        let Some(policy) = self.missing.take() else {
            if !policies.is_empty() {
                let mut filters = rule["filters"].as_array().cloned().unwrap_or_default();
                let added = policies.iter().map(policy_filter);
                filters.extend(Vec::from_iter(added.filter(|new| !filters.contains(new))));
                rule["filters"] = filters.into();
            }
            return Ok(rule);
        };
        // A policy that does not exist fails closed, also for other spellings of the path.
        let name = self.unresolved(Kind::Policy, &policy)?;
        let mut failing = json!({"filters": [policy_filter(name)]});
        if let Some(matches) = rule.get("matches") {
            failing["matches"] = matches.clone();
        }
        Ok(failing)
    }

    /// Returns a name that no resource has, and that shows the target of `reference`.
    fn unresolved(&self, kind: Kind, reference: &Value) -> Result<Name, InvalidField> {
        let Backends { reader, route, .. } = &self.backends;
        let target = reference["name"]
            .as_str()
            .filter(|name| Name::new(name).is_ok());
        let suffix = format!("_unresolved_{}", target.unwrap_or("reference"));
        let key = reader.key(kind, route, &suffix);
        Ok(key.map_err(|fault| invalid("", &fault.message))?.name)
    }

    /// Returns the name of the policy in an `ExtensionRef`.
    fn policy(&mut self, reference: &Reference) -> Checked<String> {
        let (reader, route) = (self.backends.reader, self.backends.route);
        match (reference.group.as_deref(), reference.kind.as_deref()) {
            (Some(OBJECT_GROUP), Some("Policy")) => Ok(reader
                .offered(Kind::Policy, &reference.name, &route.namespace)?
                .to_string()),
            (Some(OBJECT_GROUP), Some("RequestPolicy")) => {
                let (attached, resolved) =
                    attachments::named(reader, route, Some(&self.section), &reference.name);
                reader.note_use(attached.usage);
                self.keep(resolved);
                Ok(attached.name)
            }
            _ => Err(Fault::new(
                "InvalidKind",
                format!(
                    "an ExtensionRef must have the group {OBJECT_GROUP}, and the kind \
                     RequestPolicy or Policy"
                ),
            )),
        }
    }

    /// Plans the policy for an ExternalAuth filter. Returns `None` if its service cannot be resolved.
    fn external_auth(&mut self, mut settings: Value) -> Result<Option<Name>, InvalidField> {
        let (reader, route) = (self.backends.reader, self.backends.route);
        let unsupported = |problem: &str| invalid("/filters", format!("ExternalAuth {problem}"));
        if settings["protocol"] != "HTTP" {
            return Err(unsupported("supports only the `protocol` HTTP"));
        }
        if settings["forwardBody"]["maxSize"]
            .as_u64()
            .is_some_and(|it| it > 0)
        {
            return Err(unsupported("does not support `forwardBody`"));
        }
        let service = self
            .backends
            .callee(&Reference::deserialize(&settings["backendRef"]).unwrap_or_default());
        let Some(service) = self.keep(service) else {
            return Ok(None);
        };
        let mut section = json!({"style": "GatewayAPI", "backendRef": {"name": service}});
        if settings["http"].is_object() {
            section["http"] = settings["http"].take();
        }
        let suffix = format!("_auth_{}", digest(&section.to_string()));
        let owner = ManagedBy::new(
            &reader.settings.discovery,
            &route.kind.to_string(),
            &route.namespace,
            &route.name,
        );
        let planned = reader.key(Kind::Policy, route, &suffix).and_then(|key| {
            reader.plan(&key, json!({"externalAuth": section, "managedBy": owner}))?;
            Ok(key.name)
        });
        planned
            .map(Some)
            .map_err(|fault| unsupported(&format!("is not valid: {}", fault.message)))
    }
}

impl RuleConverter for Translator<'_, '_> {
    type Error = InvalidField;

    fn backend(&mut self, backend: &mut Value, _: &str) -> Result<(), InvalidField> {
        // A service that does not exist responds to its share with 500.
        let name = self.service(backend);
        let name = name.map_or_else(|| self.unresolved(Kind::Service, backend), Ok);
        if let Value::Object(fields) = backend {
            fields.retain(|field, _| matches!(field.as_str(), "weight" | "filters"));
            fields.insert("name".to_owned(), json!(name?));
        }
        Ok(())
    }

    fn filter(&mut self, filter: &mut Value, _: &str) -> Result<bool, InvalidField> {
        match filter["type"].as_str().unwrap_or_default() {
            "RequestHeaderModifier" | "ResponseHeaderModifier" | "CORS" => {}
            "RequestRedirect" => escape_braces(&mut filter["requestRedirect"]),
            "URLRewrite" => escape_braces(&mut filter["urlRewrite"]),
            "RequestMirror" => {
                let Some(name) = self.service(&filter["requestMirror"]["backendRef"]) else {
                    return Ok(false);
                };
                filter["requestMirror"]["backendRef"] = json!({"name": name});
            }
            "ExtensionRef" => {
                let reference = filter["extensionRef"].take();
                let policy = self.policy(&Reference::deserialize(&reference).unwrap_or_default());
                match self.keep(policy) {
                    Some(policy) => *filter = policy_filter(policy),
                    None => _ = self.missing.get_or_insert(reference),
                }
            }
            "ExternalAuth" => {
                let settings = filter["externalAuth"].take();
                match self.external_auth(settings.clone())? {
                    Some(policy) => *filter = policy_filter(policy),
                    None => _ = self.missing.get_or_insert(settings["backendRef"].clone()),
                }
            }
            name => return Err(invalid("/filters", format!("{name} is not supported"))),
        }
        Ok(true)
    }
}

fn policy_filter(name: impl Serialize) -> Value {
    FilterType::Policy.with(json!({"name": name}))
}

/// Keeps the braces in a new path from being read as parameters.
fn escape_braces(settings: &mut Value) {
    if let Some(Value::String(path)) = settings.pointer_mut("/path/replaceFullPath") {
        *path = path.replace('{', "%7B").replace('}', "%7D");
    }
}
