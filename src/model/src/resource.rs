//! Resources, from which the route table is built.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;
use thiserror::Error;

use super::ids::{Revision, Timestamp};
use super::kinds::Kind;
use super::limits::NAME_CHARS_MAX;

/// A resource's name: 1-253 characters from `a-z 0-9 - . _`, starting and ending with a letter or
/// digit.
///
/// Names of up to 23 bytes are stored inline. The state may contain a million names, and this
/// avoids cache misses when comparing them or copying tree nodes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(SmolStr);

/// The reason why a string is not a valid [`Name`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// The name is empty.
    #[error("a name must not be empty")]
    Empty,
    /// The name is longer than [`NAME_CHARS_MAX`].
    #[error("a name must be at most {NAME_CHARS_MAX} characters long (got {0})")]
    TooLong(usize),
    /// The name contains a character that is not allowed.
    #[error("a name may contain only the characters a-z 0-9 - . _ (got {0:?})")]
    Character(char),
    /// The name starts or ends with `-`, `.` or `_`.
    #[error("a name must start and end with a letter or digit")]
    Edge,
}

impl Name {
    /// Validates `text` and converts it to a name.
    pub fn new(text: &str) -> Result<Name, NameError> {
        let alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let known = |byte: u8| alphanumeric(byte) || matches!(byte, b'-' | b'.' | b'_');
        let (Some(&first), Some(&last)) = (text.as_bytes().first(), text.as_bytes().last()) else {
            return Err(NameError::Empty);
        };
        if text.len() > NAME_CHARS_MAX {
            let chars = text.chars().count();
            if chars > NAME_CHARS_MAX {
                return Err(NameError::TooLong(chars));
            }
        }
        if let Some(bad) = text.chars().find(|&c| !u8::try_from(c).is_ok_and(known)) {
            return Err(NameError::Character(bad));
        }
        if !alphanumeric(first) || !alphanumeric(last) {
            return Err(NameError::Edge);
        }
        Ok(Name(SmolStr::new(text)))
    }

    /// Returns the name of a resource generated for `service` in the registry `discovery`. The name
    /// contains a colon, so it never collides with a stored resource's name.
    pub fn generated(discovery: &Name, service: &str) -> Name {
        Name(SmolStr::new(format!("{discovery}:{service}")))
    }

    /// Parses a name like [`Name::new`], but also accepts [`generated`](Name::generated) names.
    pub fn in_effect(text: &str) -> Result<Name, NameError> {
        match text.split_once(':') {
            Some((discovery, service)) => {
                Name::new(discovery).map(|discovery| Name::generated(&discovery, service))
            }
            None => Name::new(text),
        }
    }

    /// Returns a bound for a range of names. It does not have to be a valid name.
    pub(super) fn bound(text: &str) -> Name {
        Name(SmolStr::new(text))
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Name {
    /// Deserialises from a borrowed string if possible, because a snapshot may contain a million
    /// names.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Name, D::Error> {
        struct Reader;

        impl Visitor<'_> for Reader {
            type Value = Name;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a resource's name")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Name, E> {
                Name::new(text).map_err(E::custom)
            }
        }

        deserializer.deserialize_str(Reader)
    }
}

impl JsonSchema for Name {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Name".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "pattern": "^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$",
            "maxLength": NAME_CHARS_MAX,
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The key of a resource: its kind and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResourceKey {
    /// The resource's kind.
    pub kind: Kind,
    /// The resource's name, unique within its kind.
    pub name: Name,
}

impl ResourceKey {
    /// Creates a key from a kind and a name.
    pub fn new(kind: Kind, name: Name) -> ResourceKey {
        ResourceKey { kind, name }
    }
}

impl fmt::Display for ResourceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.kind, self.name.as_str())
    }
}

/// A resource as it is stored in the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    /// The resource's kind and name.
    pub key: ResourceKey,
    /// The revision that created the resource, or most recently recreated it.
    pub created_revision: Revision,
    /// The last revision that changed the resource. It is also the entity tag.
    pub revision: Revision,
    /// The time of the last change, according to the admitting node's wall clock. For display only.
    pub updated_at: Timestamp,
    /// The spec as canonical JSON (RFC 8785).
    pub spec: Bytes,
}
