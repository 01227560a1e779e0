//! Resources, from which the route table is built.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;
use thiserror::Error;

use super::ids::{Revision, Timestamp};
use super::limits::{DISCOVERY_LEVEL, NAME_CHARS_MAX, POLICY_LEVEL};

/// The kind of a resource. The log stores it as a number, so that a node can pass on unknown kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "u16", into = "u16")]
pub enum Kind {
    /// Rules that match and handle HTTP requests (Gateway API `HTTPRoute`).
    Route,
    /// A backend and its endpoints.
    Service,
    /// Rules that match and handle gRPC calls (Gateway API `GRPCRoute`). Requires feature level 1.
    GrpcRoute,
    /// A certificate chain and its private key, chosen by server name. Requires feature level 2.
    Certificate,
    /// A service registry whose instances become endpoints. Requires feature level 8.
    Discovery,
    /// Request checks and response processing. Requires feature level 9.
    Policy,
    /// A caller and its credentials. Requires feature level 9.
    Consumer,
    /// A kind from a later version, which is stored and passed on unchanged.
    Unknown(u16),
}

impl Kind {
    /// The kinds that this version serves.
    pub const SERVED: [Kind; 7] = [
        Kind::Route,
        Kind::Service,
        Kind::GrpcRoute,
        Kind::Certificate,
        Kind::Discovery,
        Kind::Policy,
        Kind::Consumer,
    ];

    /// Returns the name used in documents, such as `Route` or `Service`.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Route => "Route",
            Kind::Service => "Service",
            Kind::GrpcRoute => "GRPCRoute",
            Kind::Certificate => "Certificate",
            Kind::Discovery => "Discovery",
            Kind::Policy => "Policy",
            Kind::Consumer => "Consumer",
            Kind::Unknown(_) => "Unknown",
        }
    }

    /// Returns the path segment used in the admin API, such as `routes` or `services`.
    pub fn plural(self) -> &'static str {
        match self {
            Kind::Route => "routes",
            Kind::Service => "services",
            Kind::GrpcRoute => "grpcroutes",
            Kind::Certificate => "certificates",
            Kind::Discovery => "discoveries",
            Kind::Policy => "policies",
            Kind::Consumer => "consumers",
            Kind::Unknown(_) => "unknown",
        }
    }

    /// Returns the feature level required to write a resource of this kind. An older member would
    /// store the resource but ignore it when routing.
    pub fn feature_level(self) -> u32 {
        match self {
            Kind::Route | Kind::Service | Kind::Unknown(_) => 0,
            Kind::GrpcRoute => 1,
            Kind::Certificate => 2,
            Kind::Discovery => DISCOVERY_LEVEL,
            Kind::Policy | Kind::Consumer => POLICY_LEVEL,
        }
    }

    /// Returns the spec fields that contain secrets. They are sealed before they are proposed, and
    /// never shown.
    pub fn secret_fields(self) -> &'static [&'static str] {
        match self {
            Kind::Certificate => &["privateKey"],
            Kind::Discovery => &["token", "password", "keySecret"],
            // These fields are in the entries of the credential lists.
            Kind::Consumer => &["key", "password"],
            Kind::Route | Kind::Service | Kind::GrpcRoute | Kind::Policy | Kind::Unknown(_) => &[],
        }
    }

    /// Returns the kind with this path segment, if this version serves it.
    pub fn from_plural(plural: &str) -> Option<Kind> {
        Kind::SERVED
            .into_iter()
            .find(|kind| kind.plural() == plural)
    }
}

impl From<u16> for Kind {
    fn from(code: u16) -> Kind {
        match code {
            1 => Kind::Route,
            2 => Kind::Service,
            3 => Kind::GrpcRoute,
            4 => Kind::Certificate,
            5 => Kind::Discovery,
            6 => Kind::Policy,
            7 => Kind::Consumer,
            other => Kind::Unknown(other),
        }
    }
}

impl From<Kind> for u16 {
    fn from(kind: Kind) -> u16 {
        match kind {
            Kind::Route => 1,
            Kind::Service => 2,
            Kind::GrpcRoute => 3,
            Kind::Certificate => 4,
            Kind::Discovery => 5,
            Kind::Policy => 6,
            Kind::Consumer => 7,
            Kind::Unknown(code) => code,
        }
    }
}

impl FromStr for Kind {
    type Err = ();

    fn from_str(name: &str) -> Result<Kind, ()> {
        Kind::SERVED
            .into_iter()
            .find(|kind| kind.as_str() == name)
            .ok_or(())
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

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
