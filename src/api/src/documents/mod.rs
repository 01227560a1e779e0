//! Streams resources from JSON or YAML input of any length.
//!
//! Command-line files and the body of `PUT /v1/config` consist of one or more *documents*. A
//! document is a single resource, a list `[...]`, or an object `{"items": [...]}` that may have
//! other fields. Examples of the last form are a node's configuration and a Kubernetes `List`. Each
//! resource is passed to a [`Sink`] as soon as it is complete, so memory use does not depend on the
//! number of resources:
//!
//! - [`read_json`] reads consecutive documents, with or without whitespace between them, and
//!   streams the elements of a list.
//! - [`read_yaml`] splits the input at document markers and buffers one document at a time. It
//!   cannot work on smaller pieces, because an alias may refer to an anchor anywhere earlier in the
//!   document.
//!
//! An empty document (`null`, or only comments in YAML) is skipped and not numbered. A leading byte
//! order mark is ignored.
//!
//! # Rejected input
//!
//! Values are built by [`StrictValue`], which is also used for every other JSON body. It rejects
//! duplicate keys. `serde_json` would silently keep the last value, so two programs could read
//! different routes from the same document.
//!
//! The parsers limit the depth to 128 levels, and YAML flow collections are checked before parsing.
//! [`Limits`] bounds the size. The sink validates the fields. [`mistakes`] adds the cause and the
//! fix to common syntax errors.

mod envelope;
mod flow;
mod json;
mod merge;
mod mistakes;
mod resources;
mod strict;
#[cfg(test)]
mod tests;
mod yaml;

use std::io;

use serde_json::{Map, Value};
use thiserror::Error;

pub use envelope::normalize_envelope;
pub use json::read_json;
pub use mistakes::{explain_json, json_error_offset};
pub use strict::StrictValue;
pub use yaml::read_yaml;

/// The location of a resource in the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceLocation {
    /// The zero-based index of the document.
    pub document: usize,
    /// The zero-based index in the document's list, or `None` if the document itself is the
    /// resource.
    pub item: Option<usize>,
}

/// The syntax of a document that contains a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// An object of the form `{"items": [...]}`.
    Items,
    /// An array, `[...]`.
    List,
}

/// A receiver of resources, in input order. Reading stops at its first error.
pub trait Sink {
    /// The error with which the sink stops reading.
    type Error;

    /// Receives a resource. This may be any value that is not a list, including an object whose
    /// `items` is not an array.
    fn resource(&mut self, place: ResourceLocation, value: Value) -> Result<(), Self::Error>;

    /// Called at the end of a list document with all of its fields other than `items`.
    fn envelope(
        &mut self,
        document: usize,
        form: Form,
        fields: Map<String, Value>,
    ) -> Result<(), Self::Error>;
}

/// Limits on the amount of input held in memory at one time.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum size of one JSON resource, including preceding white space. Also limits the
    /// total size of the fields around a document's list.
    pub resource_bytes_max: usize,
    /// The maximum number of values in one resource, counting all types and nesting levels. In
    /// YAML, this also limits alias expansion: the total number of values may exceed the input's
    /// size in bytes by at most this amount.
    pub values_max: usize,
    /// The maximum size of one YAML document, in bytes.
    pub document_bytes_max: usize,
}

/// An error that stopped reading. Documents are counted from 0.
#[derive(Debug, Error)]
pub enum ReadError<E> {
    /// The input could not be read.
    #[error("{0}")]
    Io(#[source] io::Error),
    /// The input is malformed or truncated.
    #[error("{message}")]
    Syntax {
        /// The index of the document.
        document: usize,
        /// The description of the error, with line and column.
        message: String,
    },
    /// The input exceeds the [`Limits`].
    #[error("{message}")]
    TooLarge {
        /// The index of the document.
        document: usize,
        /// A description of the limit that was exceeded and how to stay within it.
        message: String,
    },
    /// The sink returned an error.
    #[error("{0}")]
    Sink(E),
}
