//! The bodies of the admin API's requests and responses, shared by the server and the command line.
//!
//! The doc comments of these types are the descriptions in `/openapi.json`, so they address the
//! API's users and use the JSON names.
//!
//! A client may be older or newer than the node. A response therefore has defaults for missing
//! fields and ignores unknown ones, and a value from a set that may grow is a string. An `Option`
//! is sent as `null`, unless it is marked with `skip_serializing_if`.
//!
//! Specs are plain JSON. The types that large reads consist of are generic over the spec, so that
//! the server can send stored bytes without parsing them. The server does not deserialize requests
//! with serde, which stops at the first error. Its readers get the valid fields from
//! [`field_names`].
//!
//! [`documents`] reads resources from JSON and YAML.

mod access;
mod advice;
mod blocks;
mod callers;
mod certificates;
mod cluster;
pub mod documents;
mod drains;
mod endpoints;
mod explain;
pub mod findings;
mod impact;
mod invalidations;
mod node;
pub mod openapi;
mod overview;
mod ports;
mod problem;
mod recent;
mod requests;
mod resources;
mod revisions;
mod route_path;
mod search;
#[cfg(test)]
mod tests;
mod trials;
mod upkeep;
mod usage;
mod writes;

use raftgate_model::Kind;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

pub use self::access::*;
pub use self::advice::*;
pub use self::blocks::*;
pub use self::callers::*;
pub use self::certificates::*;
pub use self::cluster::*;
pub use self::drains::*;
pub use self::endpoints::*;
pub use self::explain::*;
pub use self::impact::*;
pub use self::invalidations::*;
pub use self::node::*;
pub use self::overview::*;
pub use self::ports::*;
pub use self::problem::*;
pub use self::recent::*;
pub use self::requests::*;
pub use self::resources::*;
pub use self::revisions::*;
pub use self::route_path::*;
pub use self::search::*;
pub use self::trials::*;
pub use self::upkeep::*;
pub use self::usage::*;
pub use self::writes::*;

/// Any JSON object, such as a spec whose kind is not known.
pub type JsonObject = serde_json::Map<String, serde_json::Value>;

/// Returns the schema of a kind's name.
pub(crate) fn kind_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "enum": Kind::ALL.map(Kind::as_str)})
}

/// Returns the JSON names of a struct's fields, in the order of their declaration.
pub fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    // The result is always an error, because the recorder provides no values.
    let _ = T::deserialize(FieldRecorder(&mut names));
    names
}

/// A deserializer that only records the fields that a struct requests.
struct FieldRecorder<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldRecorder<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(""))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
