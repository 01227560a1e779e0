//! The declarations of documents, and the generic code that works on them.
//!
//! Each kind declares its spec once, as a tree of [`Type`]s and [`Field`]s. Everything else follows
//! from that declaration:
//!
//! - The parsers read documents through a `cursor`, which takes the valid fields, ranges and
//!   defaults from the declaration. Only rules between fields are written as code.
//! - The [`walk`]s find a document's feature level, references and secrets.
//! - [`respell`] converts other spellings, such as `1d` or `get`, to those that are stored.
//! - [`json`] generates JSON Schemas. The command line and the manual list the fields.
//!
//! Derived deserialisation would stop at the first error, but a person who writes a route table by
//! hand wants to see all errors together. Each parser therefore adds its errors to a `report` and
//! returns `None`, and its caller continues with the remaining fields.

pub(super) mod cursor;
pub(super) mod document;
pub(super) mod duration;
pub(super) mod host;
pub mod json;
pub(super) mod report;
pub mod respell;
pub(super) mod secret;
pub(super) mod size;
pub mod walk;

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::Deserialize as _;
use serde_json::{Map, Value};

use self::document::Document;
use self::duration::format_duration;
use super::Kind;

/// The type of a value in a document.
#[derive(Debug, Clone)]
pub enum Type {
    /// `true` or `false`.
    Bool,
    /// A whole number in this range.
    Integer(RangeInclusive<u32>),
    /// A whole number from 0 that may exceed 32 bits.
    Count,
    /// A duration in this range, such as `1m30s`.
    Duration(RangeInclusive<Duration>),
    /// A number of bytes, such as `512` or `64KiB`.
    Size,
    /// An HTTP status, or a range of them such as `"200-299"`.
    Status,
    /// A string whose length in bytes is in this range.
    Text(RangeInclusive<usize>),
    /// A [`Name`](super::Name) that does not refer to a resource.
    Name,
    /// A hostname.
    Host,
    /// A hostname or an IP address, with a port.
    Address,
    /// One of a fixed set of strings.
    Choice(Choices),
    /// A list with at most this many elements.
    List(Box<Type>, usize),
    /// An object with at most this many members, whose names the user chooses.
    Map(Box<Type>, usize),
    /// An object with declared fields.
    Object(Shape),
    /// Any JSON value, in a format that another standard defines.
    Json,
    /// The name of another resource.
    Reference(Reference),
    /// A value that is never stored as plain text, and is shown only as a digest.
    Secret(Protection),
}

/// The fields of an object.
#[derive(Debug, Clone, Default)]
pub struct Shape {
    fields: Vec<Field>,
    /// The fields that are reported as not supported yet.
    planned: &'static [&'static str],
    /// The field that a string in place of the object is the value of.
    shorthand: Option<&'static str>,
    /// A conversion of spellings that involve several fields.
    respell: Option<fn(&mut Map<String, Value>)>,
}

/// A field of an object.
#[derive(Debug, Clone)]
pub struct Field {
    /// The field's name in documents.
    pub name: &'static str,
    /// The description for users, in whole sentences. It does not repeat the type or the default.
    pub doc: &'static str,
    /// The type of the field's value.
    pub ty: Type,
    /// The value that is used if the field is absent.
    pub default: Option<Document<'static>>,
    /// Whether the field must be present.
    pub is_required: bool,
    /// The feature level that introduced the field, or 0 if the previous release has it.
    pub since: u32,
    /// The test for the values that the previous release refuses, although it has the field.
    is_new_value: Option<fn(&Document<'_>) -> bool>,
    /// The values of the sibling field `type` that allow this field. If empty, all values do.
    pub only_for: &'static [&'static str],
    /// The rule for accounts with a scope, which cannot write a field that has none. A reference
    /// needs none, because its type is the rule.
    pub reach: Option<Reach>,
    /// Whether a Kubernetes namespace may set the field and all inside it, although a team may not.
    is_confined: bool,
    /// Whether the value often contains a credential, although it is stored as plain text.
    is_confidential: bool,
    /// Whether a file for `raftgate apply` may have `{fromFile: PATH}` in place of the text.
    may_name_file: bool,
    /// Whether the field is invalid here, and is only declared so that the parser can explain why.
    is_misplaced: bool,
}

/// The effect of a field beyond its own resource, which [`Scope`](super::access::Scope) limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The field affects only the team's own requests, or the proxy contains its effect on others.
    Harmless,
    /// The route takes the requests for this host, or of this listener.
    MatchedHost,
    /// The gateway connects to this address, or reads this directory.
    Endpoint,
    /// The gateway connects to the addresses that a registry has for this name.
    Registry,
    /// The field changes requests after their checks, or sends copies that skip a service's checks.
    PastGuards,
    /// The field has this effect, which no scope can contain.
    Cluster(&'static str),
}

/// The valid strings of a [`Type::Choice`].
#[derive(Debug, Clone)]
pub struct Choices {
    values: Vec<&'static str>,
    /// The names that other products use, each with the string that it means.
    aliases: &'static [(&'static str, &'static str)],
    /// The strings that are reported as not supported yet.
    planned: &'static [&'static str],
}

/// The target of a [`Type::Reference`]. A missing target is a warning, not an error, so that
/// resources can be created in any order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The kind of the target.
    pub kind: Kind,
    /// The effect of a missing target, which completes the sentence "... does not exist; ".
    pub if_missing: &'static str,
    /// The effect of a target service that cannot receive gRPC calls, if it has to.
    pub if_not_grpc: Option<&'static str>,
}

/// The form in which a [`Type::Secret`] is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Encrypted, because the gateway needs the value.
    Sealed,
    /// Hashed, because the gateway only compares the value.
    Hashed,
}

impl Type {
    /// Returns the type of objects with these fields.
    pub(super) fn object(fields: impl IntoIterator<Item = Field>) -> Type {
        Type::Object(Shape {
            fields: fields.into_iter().collect(),
            ..Shape::default()
        })
    }

    /// Returns the type of the strings in a parser's table of names and values.
    pub(super) fn choice<T>(table: &[(&'static str, T)]) -> Type {
        Type::choice_of(table.iter().map(|(name, _)| *name))
    }

    /// Returns the type of these strings.
    pub(super) fn choice_of(values: impl IntoIterator<Item = &'static str>) -> Type {
        Type::Choice(Choices {
            values: values.into_iter().collect(),
            aliases: &[],
            planned: &[],
        })
    }

    /// Returns the type of non-empty strings with at most `bytes_max` bytes.
    pub(super) fn text(bytes_max: usize) -> Type {
        Type::Text(1..=bytes_max)
    }

    /// Returns the type of durations between two bounds, which are written as in a document.
    pub(super) fn duration(min: &str, max: &str) -> Type {
        let bound = |text| duration::parse_duration(text).expect("a declared duration");
        Type::Duration(bound(min)..=bound(max))
    }

    /// Returns the type of references to resources of `kind`.
    pub(super) fn reference(kind: Kind, if_missing: &'static str) -> Type {
        Type::Reference(Reference {
            kind,
            if_missing,
            if_not_grpc: None,
        })
    }

    /// Returns the type of lists with at most `max` values of this type.
    pub(super) fn list(self, max: usize) -> Type {
        Type::List(Box::new(self), max)
    }

    /// Returns the type of objects with at most `max` members of this type.
    pub(super) fn map(self, max: usize) -> Type {
        Type::Map(Box::new(self), max)
    }

    /// Adds the fields of an object, or the strings of a choice, that are not supported yet.
    pub(super) fn planned(mut self, names: &'static [&'static str]) -> Type {
        if let Type::Object(Shape { planned, .. }) | Type::Choice(Choices { planned, .. }) =
            &mut self
        {
            *planned = names;
        }
        self
    }

    /// Accepts other names for the strings of a choice.
    pub(super) fn aliases(mut self, aliases: &'static [(&'static str, &'static str)]) -> Type {
        if let Type::Choice(choices) = &mut self {
            choices.aliases = aliases;
        }
        self
    }

    /// Accepts a string in place of an object, as the value of its field `name`.
    pub(super) fn shorthand(mut self, name: &'static str) -> Type {
        if let Type::Object(shape) = &mut self {
            shape.shorthand = Some(name);
        }
        self
    }

    /// Adds a conversion of an object, which runs after its fields have been respelled.
    pub(crate) fn respelled_by(mut self, respell: fn(&mut Map<String, Value>)) -> Type {
        if let Type::Object(shape) = &mut self {
            shape.respell = Some(respell);
        }
        self
    }

    /// Marks fields of an object as invalid here. The parser must report them.
    pub(super) fn without(mut self, is_misplaced: impl Fn(&str) -> bool) -> Type {
        if let Type::Object(shape) = &mut self {
            for field in &mut shape.fields {
                field.is_misplaced = is_misplaced(field.name);
            }
        }
        self
    }

    /// Returns a copy with only the fields at any depth that satisfy `is_kept`.
    pub(super) fn retaining(&self, is_kept: &dyn Fn(&Field) -> bool) -> Type {
        let copy = |field: &Field| Field {
            ty: field.ty.retaining(is_kept),
            ..field.clone()
        };
        match self {
            Type::List(element, max) => element.retaining(is_kept).list(*max),
            Type::Map(element, max) => element.retaining(is_kept).map(*max),
            Type::Object(_) => Type::object(self.fields().filter(|it| is_kept(it)).map(copy)),
            other => other.clone(),
        }
    }

    /// Returns the type of the elements if this is a list or a map, and otherwise this type.
    pub fn element(&self) -> &Type {
        match self {
            Type::List(element, _) | Type::Map(element, _) => element.element(),
            other => other,
        }
    }

    /// Returns the fields of an object, or of the objects in a list or a map.
    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        let fields = match self.element() {
            Type::Object(shape) => &shape.fields[..],
            _ => &[],
        };
        fields.iter().filter(|field| !field.is_misplaced)
    }

    /// Returns the field of [`Type::fields`] with this name.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields().find(|field| field.name == name)
    }

    /// Returns all fields at any depth, parents first.
    pub fn all_fields(&self) -> Vec<&Field> {
        let with_children = |field| {
            let field: &Field = field;
            std::iter::once(field).chain(field.ty.all_fields())
        };
        self.fields().flat_map(with_children).collect()
    }
}

/// Describes the type and its limits for users.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Bool => f.write_str("boolean"),
            Type::Count => f.write_str("integer"),
            Type::Integer(range) => write!(f, "integer, {} to {}", range.start(), range.end()),
            Type::Duration(range) if *range.end() == Duration::MAX => f.write_str("duration"),
            Type::Duration(range) => {
                let [min, max] = [*range.start(), *range.end()].map(format_duration);
                write!(f, "duration, {min} to {max}")
            }
            Type::Size => f.write_str("size"),
            Type::Status => f.write_str("status or range of statuses"),
            Type::Text(_) => f.write_str("string"),
            Type::Name => f.write_str("name"),
            Type::Host => f.write_str("hostname"),
            Type::Address => f.write_str("host:port"),
            Type::Choice(choices) => {
                write!(
                    f,
                    "one of {}",
                    choices.names().collect::<Vec<_>>().join(", ")
                )
            }
            Type::List(element, max) => write!(f, "list (up to {max}) of {element}"),
            Type::Map(element, max) => write!(f, "map (up to {max}) of {element}"),
            Type::Object(_) => f.write_str("object"),
            Type::Json => f.write_str("JSON"),
            Type::Reference(Reference { kind, .. }) => {
                let article = if kind.as_str().starts_with('A') {
                    "an"
                } else {
                    "a"
                };
                write!(f, "name of {article} {kind}")
            }
            Type::Secret(_) => f.write_str("secret"),
        }
    }
}

impl Choices {
    /// Returns the valid strings.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.values.iter().copied()
    }
}

impl Field {
    /// Declares an optional field.
    pub(super) fn new(name: &'static str, ty: Type, doc: &'static str) -> Field {
        Field {
            name,
            doc,
            ty,
            default: None,
            is_required: false,
            since: 0,
            is_new_value: None,
            only_for: &[],
            reach: None,
            is_confined: false,
            is_confidential: false,
            may_name_file: false,
            is_misplaced: false,
        }
    }

    /// Declares a required field.
    pub(super) fn required(name: &'static str, ty: Type, doc: &'static str) -> Field {
        Field {
            is_required: true,
            ..Field::new(name, ty, doc)
        }
    }

    /// Sets the value that is used if the field is absent.
    pub(super) fn or(self, value: impl Into<Value>) -> Field {
        Field {
            default: Document::deserialize(value.into()).ok(),
            ..self
        }
    }

    /// Sets the feature level that introduced the field.
    pub(super) fn since(self, since: u32) -> Field {
        Field { since, ..self }
    }

    /// Declares the values that need the feature level of the next release.
    pub(super) fn with_new_values(self, is_new: fn(&Document<'_>) -> bool) -> Field {
        Field {
            is_new_value: Some(is_new),
            ..self
        }
    }

    /// Sets the rule for accounts with a scope.
    pub(super) fn reach(self, reach: Reach) -> Field {
        Field {
            reach: Some(reach),
            ..self
        }
    }

    /// Declares that a team cannot harm others with the field. A test lists all such fields.
    pub(super) fn harmless(self) -> Field {
        self.reach(Reach::Harmless)
    }

    /// Declares that the table confines the field's effect to a Kubernetes namespace.
    pub(super) fn confined(self) -> Field {
        Field {
            is_confined: true,
            ..self
        }
    }

    /// Returns true unless only an administrator may set the field in a namespace.
    pub(super) fn is_open_to_namespaces(&self) -> bool {
        let reaches_out = matches!(
            self.reach,
            Some(Reach::Cluster(_) | Reach::Endpoint | Reach::Registry)
        );
        self.is_confined || !reaches_out
    }

    /// Declares that viewers must not see the field's value.
    pub(super) fn confidential(self) -> Field {
        Field {
            is_confidential: true,
            ..self
        }
    }

    /// Declares that the command line can read the field's text from a file.
    pub(super) fn or_file(self) -> Field {
        Field {
            may_name_file: true,
            ..self
        }
    }

    /// Restricts the field to objects whose `type` is one of `only_for`.
    pub(super) fn only_for(self, only_for: &'static [&'static str]) -> Field {
        Field { only_for, ..self }
    }

    /// Returns the description, with the types that the field is restricted to.
    pub fn description(&self) -> String {
        match self.only_for {
            [] => self.doc.to_owned(),
            types => format!("For type {}. {}", types.join(", "), self.doc),
        }
    }
}

/// Escapes a name for use in a JSON pointer (RFC 6901 §3).
pub fn escaped(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}
