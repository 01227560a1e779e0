//! Finds the RequestPolicies of an object: those that it names, and those that target it.
//!
//! A policy is attached by its name, whether or not it is valid. A missing or invalid one has no
//! resource, so its requests get 500. The policies of a Gateway are attached to each of its routes,
//! which therefore keep them even while a deleted listener drains.

use itertools::Itertools as _;
use raftgate_model::managed::{ObjectType, is_offered};
use raftgate_model::refusal::MARK;
use raftgate_model::{Kind, Name};
use serde_json::Value;

use super::reader::{Checked, Fault, Reader};
use crate::server::{Id, Object, ObjectKind};

/// The annotation that lists the policies of an object.
pub(crate) const ANNOTATION: &str = "raftgate.internal/policies";
/// The maximum number of policies of a route, a rule or a service.
const POLICIES_MAX: usize = 16;

/// The use of a policy by an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Use {
    pub(crate) policy: Id,
    pub(crate) target: Id,
    /// The listener, rule or port, unless the policy covers the whole object.
    pub(crate) section: Option<String>,
    /// Whether the target names the policy, and so refuses requests without it.
    pub(crate) is_named: bool,
    /// The reason why the policy does not have its effect here.
    pub(crate) fault: Option<Fault>,
}

/// A policy of an object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Attached {
    /// The name of the resource, which may not exist.
    pub(super) name: String,
    pub(super) usage: Use,
}

/// All policies of an object.
pub(super) struct Attachments {
    all: Vec<Attached>,
    /// The first name that cannot be resolved.
    pub(super) resolved: Checked,
}

/// Returns the name of a policy's resource, or one that fails closed if another owner has that.
fn resource_of(reader: &Reader<'_>, policy: &Id) -> String {
    reader
        .key(Kind::Policy, policy, "")
        .map_or(MARK.to_owned(), |key| key.name.to_string())
}

/// Resolves a name of the form `[NAMESPACE/]NAME`, which `target` has for all or one of its sections.
pub(super) fn named(
    reader: &Reader<'_>,
    target: &Id,
    section: Option<&str>,
    written: &str,
) -> (Attached, Checked) {
    let (namespace, name) = written
        .split_once('/')
        .unwrap_or((&target.namespace, written));
    let policy = Id::new(ObjectKind::RequestPolicy, namespace, name);
    let is_local = namespace == target.namespace;
    let is_usable = |it: &&Object| {
        is_local
            || is_offered(
                it.spec::<Value>().to_string().as_bytes(),
                &reader.settings.discovery,
                &target.namespace,
            )
    };
    let resolved = match (
        reader.get(&policy).filter(is_usable),
        reader.rights(namespace),
    ) {
        (Some(_), _) => Ok(()),
        (None, Err(problem)) => Err(Fault::new(
            "PolicyNotFound",
            format!("{policy} is not read, because {problem}"),
        )),
        (None, Ok(_)) if is_local => Err(Fault::new(
            "PolicyNotFound",
            format!("{policy} does not exist"),
        )),
        (None, Ok(_)) => {
            let message = format!(
                "there is no {policy} whose `offeredTo` includes the namespace {}",
                target.namespace
            );
            Err(Fault::new("RefNotPermitted", message))
        }
    };
    // A missing policy keeps its name, so that its arrival changes no route.
    let may_arrive = is_local && ObjectType::parse_reference(Kind::Policy, name, namespace).is_ok();
    let name = match resolved.is_ok() || may_arrive {
        true => resource_of(reader, &policy),
        false => MARK.to_owned(),
    };
    let usage = Use {
        policy,
        target: target.clone(),
        section: section.map(str::to_owned),
        is_named: true,
        fault: resolved.clone().err(),
    };
    (Attached { name, usage }, resolved)
}

/// Returns a policy that fails closed if an annotation or a label looks like [`ANNOTATION`].
fn misspelt_annotation(target: &Object) -> Option<(Attached, Checked)> {
    let annotations = target
        .metadata
        .annotations
        .keys()
        .filter(|key| *key != ANNOTATION);
    let labels = target.metadata.labels.keys().map(|key| ("label", key));
    let mut keys = annotations
        .map(|key| ("unknown annotation", key))
        .chain(labels);
    let (noun, key) = keys.find(|(_, key)| Object::may_name_policies(key))?;
    let message = format!(
        "{} has the {noun} {key}; write the annotation {ANNOTATION} instead",
        target.id
    );
    let fault = Fault::new("PolicyNotFound", message);
    let usage = Use {
        policy: Id::new(ObjectKind::RequestPolicy, &target.id.namespace, key),
        target: target.id.clone(),
        section: None,
        is_named: true,
        fault: Some(fault.clone()),
    };
    let name = MARK.to_owned();
    Some((Attached { name, usage }, Err(fault)))
}

/// Returns true if an object names a policy, or is the target of one.
pub(super) fn exist(reader: &Reader<'_>, target: &Object) -> bool {
    let mut keys = target
        .metadata
        .annotations
        .keys()
        .chain(target.metadata.labels.keys());
    keys.any(|key| Object::may_name_policies(key))
        || !reader
            .policies_of(ObjectKind::RequestPolicy, &target.id)
            .is_empty()
}

/// Returns the sections of `target` that a policy selects, or `None` if it selects the whole object.
pub(super) fn selected_sections(policy: &Object, target: &Id) -> Option<Vec<String>> {
    let own = policy.targets().into_iter().filter(|(id, _)| id == target);
    own.map(|(_, section)| section).collect()
}

/// Records that a policy selects a section that its target does not have.
pub(super) fn note_missing_section(reader: &Reader<'_>, policy: &Id, target: &Id, section: &str) {
    reader.note_use(Use {
        policy: policy.clone(),
        target: target.clone(),
        section: Some(section.to_owned()),
        is_named: false,
        fault: Some(Fault::new(
            "TargetNotFound",
            format!("{target} has no listener, rule or port named {section:?}"),
        )),
    });
}

impl Attachments {
    /// Finds the policies of an object that has these sections.
    pub(super) fn of(reader: &Reader<'_>, target: &Object, sections: &[&str]) -> Attachments {
        let id = &target.id;
        let annotation = target
            .metadata
            .annotations
            .get(ANNOTATION)
            .map_or("", String::as_str);
        let written = annotation
            .split(',')
            .map(str::trim)
            .filter(|it| !it.is_empty());
        let named = written.map(|it| named(reader, id, None, it));
        let (mut all, results): (Vec<_>, Vec<_>) = named.chain(misspelt_annotation(target)).unzip();
        for policy in reader.policies_of(ObjectKind::RequestPolicy, id) {
            let selected = selected_sections(policy, id);
            let is_missing = |it: &&String| !sections.contains(&it.as_str());
            let missing = Vec::from_iter(selected.iter().flatten().filter(is_missing));
            missing
                .iter()
                .for_each(|it| note_missing_section(reader, &policy.id, id, it));
            let is_named = all.iter().any(|it| it.usage.policy == policy.id);
            // A named policy covers the whole object, so that a renamed section does not lose it.
            if is_named && !missing.is_empty() {
                continue;
            }
            all.retain(|it| it.usage.policy != policy.id);
            let parts = selected.map_or(vec![None], |it| it.into_iter().map(Some).collect());
            all.extend(parts.into_iter().map(|section| Attached {
                name: resource_of(reader, &policy.id),
                usage: Use {
                    policy: policy.id.clone(),
                    target: id.clone(),
                    section,
                    is_named,
                    fault: None,
                },
            }));
        }
        Attachments {
            all,
            resolved: results.into_iter().collect(),
        }
    }

    /// Returns the policies of one section alone, or with `None` those of the whole object.
    pub(super) fn only<'a>(
        &'a self,
        section: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Attached> + Clone {
        self.all
            .iter()
            .filter(move |it| it.usage.section.as_deref() == section)
    }

    /// Returns the policies that apply to a section, with its own first.
    pub(super) fn including(&self, section: &str) -> Vec<Attached> {
        self.only(Some(section))
            .chain(self.only(None))
            .cloned()
            .collect()
    }
}

/// Records the use of policies, and returns their names. If there are too many, it returns a name that
/// fails closed, and the fault.
pub(super) fn apply<'a>(
    reader: &Reader<'_>,
    policies: impl Iterator<Item = &'a Attached> + Clone,
) -> (Vec<String>, Checked) {
    let names = Vec::from_iter(policies.clone().map(|it| it.name.clone()).unique());
    let fault = (names.len() > POLICIES_MAX).then(|| {
        Fault::new(
            "TooManyPolicies",
            format!(
                "{} policies apply together, but at most {POLICIES_MAX} may, so the requests get \
                 500",
                names.len()
            ),
        )
    });
    for Attached { usage, .. } in policies {
        reader.note_use(Use {
            fault: usage.fault.clone().or(fault.clone()),
            ..usage.clone()
        });
    }
    match fault {
        Some(fault) => (vec![MARK.to_owned()], Err(fault)),
        None => (names, Ok(())),
    }
}

/// Converts the names that [`apply`] has returned.
pub(super) fn parsed(names: &[String]) -> Vec<Name> {
    names.iter().flat_map(|it| Name::new(it)).collect()
}
