//! The parts of Gateway API's specs that several translations read.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::reader::Reader;
use crate::server::{Id, ObjectKind};

/// A reference of any form. Each form uses some of the fields.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Reference {
    pub(super) group: Option<String>,
    pub(super) kind: Option<String>,
    pub(super) namespace: Option<String>,
    pub(super) name: String,
    pub(super) section_name: Option<String>,
    pub(super) port: Option<u16>,
}

impl Reference {
    /// Returns true if the target is of `kind`. The group and the kind default to those of `default`.
    pub(super) fn is(&self, kind: ObjectKind, default: ObjectKind) -> bool {
        self.group.as_deref().unwrap_or(default.group()) == kind.group()
            && self
                .kind
                .as_ref()
                .map_or(default == kind, |it| *it == kind.to_string())
    }

    pub(super) fn id(&self, kind: ObjectKind, from: &Id) -> Id {
        Id::new(
            kind,
            self.namespace.as_ref().unwrap_or(&from.namespace),
            &self.name,
        )
    }
}

/// The spec of a ReferenceGrant.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Grant {
    from: Vec<Reference>,
    to: Vec<Reference>,
}

impl Grant {
    pub(super) fn permits(&self, from: &Id, to: &Id) -> bool {
        let is_source = |it: &Reference| {
            it.is(from.kind, from.kind) && it.namespace.as_ref() == Some(&from.namespace)
        };
        let is_target =
            |it: &Reference| it.is(to.kind, to.kind) && (it.name.is_empty() || it.name == to.name);
        self.from.iter().any(is_source) && self.to.iter().any(is_target)
    }
}

/// The field `allowedRoutes` or `allowedListeners`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Allowed {
    namespaces: Namespaces,
    pub(super) kinds: Vec<Reference>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
struct Namespaces {
    from: Option<String>,
    selector: Option<Selector>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Selector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<Expression>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Expression {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl Allowed {
    /// Returns true if `parent` admits `child`. `default` is the value of an absent `from`.
    pub(super) fn admits(
        &self,
        reader: &Reader<'_>,
        parent: &Id,
        child: &Id,
        default: &str,
    ) -> bool {
        match (
            self.namespaces.from.as_deref().unwrap_or(default),
            &self.namespaces.selector,
        ) {
            ("All", _) => true,
            ("Same", _) => parent.namespace == child.namespace,
            ("Selector", Some(selector)) => {
                let namespace = reader.get(&Id::new(ObjectKind::Namespace, "", &child.namespace));
                namespace.is_some_and(|it| selector.matches(&it.metadata.labels))
            }
            _ => false,
        }
    }
}

impl Selector {
    fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        let is_met = |it: &Expression| {
            let value = labels.get(&it.key);
            let is_listed = value.is_some_and(|value| it.values.contains(value));
            match it.operator.as_str() {
                "In" => is_listed,
                "NotIn" => !is_listed,
                "Exists" => value.is_some(),
                "DoesNotExist" => value.is_none(),
                _ => false,
            }
        };
        self.match_labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(is_met)
    }
}
