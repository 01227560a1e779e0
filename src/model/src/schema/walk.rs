//! Walks that follow a document and its declaration together, for all kinds alike.
//!
//! The walks accept any document. They skip undeclared fields and values of the wrong type, because
//! reporting those is the parser's job.

use std::fmt::Write as _;

use memchr::memmem::Finder;
use serde_json::{Value, json};

use super::document::{Document, Fields};
use super::secret::{SealedSecret, Secret};
use super::{Field, Protection, Reference, Type};
use crate::secret_text::HIDDEN;
use crate::{Kind, Name, ResourceKey};

/// A declared value in a document.
#[derive(Clone, Copy)]
pub(crate) struct Visit<'v, 'd> {
    pub(crate) ty: &'static Type,
    pub(crate) value: &'d Document<'d>,
    /// The innermost field that contains the value, and the object that has this field.
    pub(crate) owner: Option<(&'static Field, &'d Fields<'d>)>,
    /// The value that contains this one, and the step from there to here.
    parent: Option<(&'v Visit<'v, 'd>, Step<'d>)>,
}

#[derive(Clone, Copy)]
enum Step<'d> {
    Field(&'static str),
    Member(&'d str),
    Index(usize),
}

impl<'d> Visit<'_, 'd> {
    /// Calls `visitor` with this value and every declared value inside it.
    fn walk(&self, visitor: &mut dyn FnMut(&Visit<'_, 'd>)) {
        visitor(self);
        let mut enter = |step, ty, value, owner| {
            let child = Visit {
                ty,
                value,
                owner,
                parent: Some((self, step)),
            };
            child.walk(visitor);
        };
        match (self.ty, self.value) {
            (Type::Object(_), Document::Object(fields)) => {
                for (name, value) in fields.iter() {
                    if let Some(field) = self.ty.field(name) {
                        enter(
                            Step::Field(field.name),
                            &field.ty,
                            value,
                            Some((field, fields)),
                        );
                    }
                }
            }
            (Type::Map(ty, _), Document::Object(members)) => members
                .iter()
                .for_each(|(name, value)| enter(Step::Member(name), ty, value, self.owner)),
            (Type::List(ty, _), Document::Array(values)) => (0..)
                .zip(values)
                .for_each(|(index, value)| enter(Step::Index(index), ty, value, self.owner)),
            // A single element in place of a list must not hide its secrets.
            (Type::List(ty, _), _) => Visit { ty, ..*self }.walk(visitor),
            _ => {}
        }
    }

    /// Returns the JSON pointer (RFC 6901) of the value.
    pub(crate) fn pointer(&self) -> String {
        let Some((parent, step)) = self.parent else {
            return String::new();
        };
        let mut pointer = parent.pointer();
        // Writing to a string cannot fail.
        let _ = match step {
            Step::Field(name) => write!(pointer, "/{name}"),
            Step::Member(name) => write!(pointer, "/{}", super::escaped(name)),
            Step::Index(index) => write!(pointer, "/{index}"),
        };
        pointer
    }

    /// Returns the names of the fields that lead to the value.
    fn field_names(&self) -> Vec<&'static str> {
        let Some((parent, step)) = self.parent else {
            return Vec::new();
        };
        let mut names = parent.field_names();
        if let Step::Field(name) = step {
            names.push(name);
        }
        names
    }

    /// Returns another field of the object that contains the value.
    fn sibling(&self, name: &str) -> Option<&'d Document<'d>> {
        self.owner?.1.get(name)
    }

    /// Returns a field of the value, unless it is absent or null.
    pub(crate) fn child(&self, name: &str) -> Option<&'d Document<'d>> {
        match self.value {
            Document::Object(fields) => fields.get(name).filter(|it| **it != Document::Null),
            _ => None,
        }
    }

    /// Returns true if the value is the name in a reference of the form `{name, enabled: false}`.
    pub(crate) fn is_switched_off(&self) -> bool {
        matches!(self.parent, Some((_, Step::Field("name"))))
            && self.sibling("enabled") == Some(&Document::Bool(false))
    }

    /// Returns true if the value is inside a field whose effect is confined to a namespace.
    pub(crate) fn is_confined(&self) -> bool {
        self.owner.is_some_and(|(field, _)| field.is_confined)
            || self.parent.is_some_and(|(parent, _)| parent.is_confined())
    }

    fn level(&self) -> u32 {
        self.owner.map_or(0, |(field, _)| match field.is_new_value {
            Some(is_new) if is_new(self.value) => crate::limits::LEVEL_OF_0_8,
            _ => field.since,
        })
    }
}

/// Calls `visitor` with every declared value of a spec, parents first.
pub(crate) fn walk<'d>(
    kind: Kind,
    spec: &'d Document<'d>,
    mut visitor: impl FnMut(&Visit<'_, 'd>),
) {
    let root = Visit {
        ty: kind.info().spec(),
        value: spec,
        owner: None,
        parent: None,
    };
    root.walk(&mut visitor);
}

/// The facts about a declaration that let most documents skip a walk.
#[derive(Debug)]
pub(crate) struct Summary {
    /// Texts of which a document contains at least one if it needs a higher level than its kind.
    level_markers: Vec<Finder<'static>>,
    pub(crate) secret_fields: Vec<&'static str>,
    pub(crate) protections: Vec<Protection>,
    pub(crate) targets: Vec<Kind>,
}

impl Summary {
    pub(crate) fn of(spec: &Type) -> Summary {
        // An escape could hide a letter of one of the other markers.
        let mut markers = vec!["\\u"];
        let mut summary = Summary {
            level_markers: Vec::new(),
            secret_fields: Vec::new(),
            protections: Vec::new(),
            targets: Vec::new(),
        };
        for field in spec.all_fields() {
            if field.since > 0 || field.is_new_value.is_some() {
                markers.push(field.name);
            }
            match field.ty.element() {
                Type::Secret(protection) => {
                    summary.secret_fields.push(field.name);
                    summary.protections.push(*protection);
                }
                Type::Reference(reference) => summary.targets.push(reference.kind),
                _ => {}
            }
        }
        markers.sort_unstable();
        markers.dedup();
        summary.level_markers = markers.into_iter().map(Finder::new).collect();
        summary
    }
}

/// Returns the feature level required to write a resource of `kind` with this document. A member
/// that does not recognise one of the document's fields would store the resource, but respond to
/// its requests with 500.
pub fn feature_level(kind: Kind, document: &[u8]) -> u32 {
    let mut level = kind.info().since;
    // A substring search is much cheaper than parsing each of a million routes.
    let markers = &kind.info().summary().level_markers;
    if markers.iter().any(|marker| marker.find(document).is_some())
        && let Ok(spec) = serde_json::from_slice(document)
    {
        walk(kind, &spec, |visit| level = level.max(visit.level()));
    }
    level
}

/// A reference in a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundReference {
    /// The JSON pointer of the reference. For a field called `name`, it points to the object.
    pub pointer: String,
    /// The resource that is referred to.
    pub target: ResourceKey,
    /// The declaration of the reference.
    pub declared: &'static Reference,
}

/// Returns the references in a spec, except those of the form `{name, enabled: false}`.
pub fn references(kind: Kind, spec: &Document<'_>) -> Vec<FoundReference> {
    let mut found = Vec::new();
    walk(kind, spec, |visit| {
        let Type::Reference(declared) = visit.ty else {
            return;
        };
        let Some(Ok(name)) = visit.value.as_str().map(Name::new) else {
            return;
        };
        let place = match visit.parent {
            _ if visit.is_switched_off() => return,
            Some((object, Step::Field("name"))) => object,
            _ => visit,
        };
        found.push(FoundReference {
            pointer: place.pointer(),
            target: ResourceKey::new(declared.kind, name),
            declared,
        });
    });
    found
}

/// Like [`references`], but for a stored spec.
pub fn references_in(kind: Kind, spec: &[u8]) -> impl Iterator<Item = FoundReference> + use<> {
    let found = serde_json::from_slice(spec).map(|document| references(kind, &document));
    found.unwrap_or_default().into_iter()
}

/// A secret in a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundSecret {
    /// The JSON pointer of the secret.
    pub pointer: String,
    /// The names of the fields that lead to the secret, joined by `/`. A sealed secret is bound to
    /// this location. It has no indexes, so that the entries of a list can be reordered.
    pub location: String,
    /// The form in which the secret is stored.
    pub protection: Protection,
}

/// Returns the secret fields that are present in a spec, whatever their values are.
pub fn secrets(kind: Kind, spec: &Value) -> Vec<FoundSecret> {
    let mut found = Vec::new();
    if kind.secret_fields().is_empty() {
        return found;
    }
    walk(kind, &spec.into(), |visit| {
        if let Type::Secret(protection) = visit.ty {
            found.push(FoundSecret {
                pointer: visit.pointer(),
                location: visit.field_names().join("/"),
                protection: *protection,
            });
        }
    });
    found
}

/// Returns the encrypted secrets in a stored spec.
pub fn sealed_secrets(kind: Kind, spec: &Value) -> Vec<(FoundSecret, SealedSecret)> {
    let sealed = |found: FoundSecret| match Secret::parse(spec.pointer(&found.pointer)?) {
        Ok(Secret::Sealed(sealed)) => Some((found, sealed)),
        _ => None,
    };
    secrets(kind, spec).into_iter().filter_map(sealed).collect()
}

/// Replaces each secret in a document of `kind` with its digest, or with a `null` digest if the
/// secret has no digest.
pub fn redact(kind: Kind, document: &mut Value) {
    for found in secrets(kind, document) {
        if let Some(secret) = document.pointer_mut(&found.pointer) {
            *secret = json!({"secretDigest": secret["secretDigest"].as_str()});
        }
    }
}

/// Returns the JSON pointers of the confidential fields in a spec, with their values.
pub fn confidential<'d>(kind: Kind, spec: &'d Document<'d>) -> Vec<(String, &'d str)> {
    let mut found = Vec::new();
    walk(kind, spec, |visit| {
        if visit.owner.is_some_and(|(field, _)| field.is_confidential) {
            found.push((visit.pointer(), visit.value.as_str().unwrap_or_default()));
        }
    });
    found
}

/// Replaces each confidential value in a document of `kind` with [`HIDDEN`].
pub fn mask(kind: Kind, document: &mut Value) {
    let original = document.clone();
    for (pointer, _) in confidential(kind, &(&original).into()) {
        if let Some(value) = document.pointer_mut(&pointer) {
            *value = HIDDEN.into();
        }
    }
}
