//! Words the openings of resources that are generated from Kubernetes objects or Docker labels.
//!
//! The rules are those for all resources. Only the advice differs, because a route's source has neither
//! `bypasses` nor a service's `intended`.

use raftgate_model::managed::{ManagedBy, ObjectType};
use raftgate_model::spec::PathMatchType;
use raftgate_model::{Kind, Name, ResourceKey, State};

use crate::{Code, Finding, codes};

/// The codes whose advice needs a field of a resource, each with its replacement, which has the same facts.
const REPLACEMENTS: [(&str, &str); 3] = [
    ("guard-hole", "generated-hole"),
    ("guard-other-host", "generated-other-host"),
    ("own-port", "generated-own-port"),
];

/// Returns the source of a stored resource, if it is generated.
pub fn source(state: &State, kind: Kind, name: &str) -> Option<ManagedBy> {
    let key = ResourceKey::new(kind, Name::in_effect(name).ok()?);
    ManagedBy::of(&state.get(&key)?.spec)
}

/// Returns the phrase that replaces a generated resource's name in a message for its source.
pub fn name_of(kind: Kind, source: &ManagedBy) -> String {
    if kind == Kind::Policy && ObjectType::named(&source.kind).is_none() {
        format!("the guard of {source}")
    } else {
        source.to_string()
    }
}

/// Gives a finding the advice for a source, if the resource that would state the intent has one.
pub(crate) fn for_source(finding: Finding, source: Option<&ManagedBy>) -> Finding {
    let name = finding.code.name();
    let replacement = REPLACEMENTS
        .iter()
        .find(|(own, _)| source.is_some() && *own == name)
        .and_then(|(_, other)| Code::named(other));
    Finding {
        code: replacement.unwrap_or(finding.code),
        ..finding
    }
}

/// A guarded path of a generated route that looks like a pattern.
pub(super) struct LiteralPath<'a> {
    pub(super) route: &'a ResourceKey,
    pub(super) policy: &'a Name,
    pub(super) match_type: PathMatchType,
    pub(super) path: &'a str,
    pub(super) request: String,
}

impl LiteralPath<'_> {
    /// Returns the finding, which has no pointer because the source may order its paths differently.
    pub(super) fn finding(self, source: &ManagedBy) -> Option<Finding> {
        let (pattern, exact) = if source.is_of_docker() {
            ("end `raftgate.path` before the pattern", "guard its parent")
        } else if source.kind != "Ingress" {
            (
                "write a PathPrefix that ends before the pattern, or a RegularExpression for whole paths",
                "write a RegularExpression that escapes it and ends with `$`",
            )
        } else if self.match_type == PathMatchType::RegularExpression {
            // The translation has written this expression, which matches what ingress-nginx matches.
            return None;
        } else {
            (
                "end the path before the pattern, or set the annotation `use-regex`",
                "set `use-regex` and escape it",
            )
        };
        Some(codes::generated_literal(
            self.route,
            self.request,
            (Kind::Policy, self.policy),
            format!("{:?}", self.path),
            pattern,
            exact,
        ))
    }
}
