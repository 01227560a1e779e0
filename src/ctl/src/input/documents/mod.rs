//! Reads resource files, which contain YAML or JSON documents of the form `{kind, name, spec}`, or
//! [Kubernetes](crate::input::kubernetes) manifests.
//!
//! This module checks only the outer structure and leaves it to the node to validate the specs. The
//! node reports errors by a resource's position in the request, which [`Files::locate`] maps back
//! to a location in a file.
//!
//! Resources are passed on one at a time. [`Files`] keeps only their locations, using a few bytes
//! for each run of consecutive resources.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use raftgate_api::documents::{
    Form, Limits, ReadError, ResourceLocation, Sink, normalize_envelope, read_json, read_yaml,
};
use serde_json::{Map, Value, json};
use thiserror::Error;

use crate::arguments::GatewayArgument;
use crate::input::formats::{files_in, other_gateway, sniff};
use crate::input::kubernetes::{self, Kubernetes};
use crate::input::secret_sources;
use crate::output::node_warning::NodeWarning;

/// Fields that a node adds to its output. They are ignored on input, so that output can be
/// reapplied.
const SERVER_FIELDS: [&str; 3] = ["createdRevision", "revision", "updatedAt"];

/// Limits on how much of a file is buffered. A node accepts resources of up to 1 MiB in canonical
/// form, and the extra margin allows for more verbose formatting.
pub(crate) const LIMITS: Limits = Limits {
    resource_bytes_max: 8 * 1024 * 1024,
    values_max: 1_000_000,
    document_bytes_max: 16 * 1024 * 1024,
};

/// An error from reading resource files.
#[derive(Debug, Error)]
pub(crate) enum DocumentError {
    /// A file cannot be read.
    #[error("{name}: {source}")]
    Read {
        /// The file name.
        name: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A document is malformed.
    #[error("{name}: {place}: {message}")]
    Form {
        /// The file name.
        name: String,
        /// The 1-based document number, and the index within that document's list.
        place: String,
        /// The description of the problem.
        message: String,
    },
    /// The input contains no resources.
    #[error("{name}: no documents{}", left_out.iter().map(|text| format!("\n  {text}")).collect::<String>())]
    Empty {
        /// The file name.
        name: String,
        /// Warnings about the documents that were skipped.
        left_out: Vec<String>,
    },
    /// Either the resource receiver or the reader thread stopped early.
    #[error("the files were not read completely")]
    Interrupted,
}

/// A resource to create or update.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Item {
    kind: String,
    name: String,
    /// The spec as JSON text.
    spec: String,
}

impl Item {
    fn of(kind: String, name: String, spec: &Value) -> Item {
        Item {
            kind,
            name,
            spec: spec.to_string(),
        }
    }

    /// Returns the item as `{kind, name, spec}`. Moves the spec out of the item, but keeps the kind
    /// and name for error messages.
    pub(crate) fn take_value(&mut self) -> Value {
        let spec: Value = serde_json::from_str(&std::mem::take(&mut self.spec)).unwrap_or_default();
        json!({"kind": self.kind, "name": self.name, "spec": spec})
    }

    /// Returns the kind and the name.
    pub(crate) fn into_key(self) -> (String, String) {
        (self.kind, self.name)
    }

    /// Returns the size that counts towards a transaction's byte limit.
    pub(crate) fn byte_count(&self) -> usize {
        self.name.len() + self.spec.len()
    }

    /// Appends the item to `text` as a JSON object that starts with the fields in `before`.
    pub(crate) fn write(&self, before: &str, text: &mut String) {
        let kind = json!(self.kind);
        let name = json!(self.name);
        text.push_str(&format!(
            r#"{{{before}"kind":{kind},"name":{name},"spec":{}}}"#,
            self.spec
        ));
    }
}

/// The state of the files that a command has read so far.
#[derive(Debug, Default)]
pub(crate) struct Files {
    names: Vec<String>,
    runs: Vec<Run>,
    /// The number of resources read.
    count: usize,
    /// The number of empty lists, which `kubectl` prints if there are no routes.
    empty_lists: usize,
    kubernetes: Kubernetes,
    /// The directory of the current file. It is empty, which means the working directory, for stdin.
    directory: PathBuf,
    /// Whether `fromEnv` and `fromFile` are left unresolved.
    skips_secrets: bool,
}

/// A run of consecutive resources, which are either elements of one list or documents in one file.
#[derive(Debug)]
struct Run {
    /// The index of the run's first resource among all resources.
    first: usize,
    file: usize,
    place: ResourceLocation,
}

impl Run {
    fn place_of(&self, index: usize) -> ResourceLocation {
        let ResourceLocation { document, item } = self.place;
        let after = index - self.first;
        match item {
            Some(item) => ResourceLocation {
                document,
                item: Some(item + after),
            },
            None => ResourceLocation {
                document: document + after,
                item,
            },
        }
    }
}

/// Formats a location for users, counting documents from 1.
fn format_location(place: ResourceLocation) -> String {
    let document = format!("document {}", place.document + 1);
    place.item.map_or(document.clone(), |item| {
        format!("{document}, /items/{item}")
    })
}

impl Files {
    /// Records the resource at `place` in the current file and converts it to an item. Returns
    /// `None` for a Kubernetes document that is skipped.
    fn take(&mut self, place: ResourceLocation, value: Value) -> Result<Option<Item>, String> {
        let item = match value {
            Value::Object(fields) if kubernetes::is_document(&fields) => {
                let name = self.names.last().map_or("", String::as_str);
                let converted = self
                    .kubernetes
                    .resource(&format!("{name}: {}", format_location(place)), fields)?;
                let Some((kind, name, spec)) = converted else {
                    return Ok(None);
                };
                Item::of(kind, name, &spec)
            }
            other => {
                let (kind, name, mut spec) = resource_of(other)?;
                if let Some(known) = kind.parse().ok().filter(|_| !self.skips_secrets) {
                    secret_sources::resolve(known, &mut spec, &self.directory)
                        .map_err(|error| format!("{kind} {name}: {error}"))?;
                }
                Item::of(kind, name, &spec)
            }
        };
        let file = self.names.len().saturating_sub(1);
        let follows = self
            .runs
            .last()
            .is_some_and(|run| run.file == file && run.place_of(self.count) == place);
        if !follows {
            self.runs.push(Run {
                first: self.count,
                file,
                place,
            });
        }
        self.count += 1;
        Ok(Some(item))
    }

    /// Imports only the Kubernetes routes of these Gateways. Must be called before reading.
    pub(crate) fn select_gateways(&mut self, gateways: Vec<GatewayArgument>) {
        self.kubernetes.select_gateways(gateways);
    }

    /// Converts RequestPolicies and their like for validation. Must be called before reading.
    pub(crate) fn convert_objects(&mut self) {
        self.kubernetes.converts_objects = true;
    }

    /// Leaves `fromEnv` and `fromFile` unresolved. Must be called before reading.
    pub(crate) fn skip_secrets(&mut self) {
        self.skips_secrets = true;
    }

    /// Returns the state collected from Kubernetes documents.
    pub(crate) fn kubernetes(&self) -> &Kubernetes {
        &self.kubernetes
    }

    /// Counts everything that makes a file non-empty: resources, empty lists, and routes of
    /// Gateways that were not selected.
    fn read_count(&self) -> usize {
        self.count + self.empty_lists + self.kubernetes.others_count()
    }

    /// Returns warnings about skipped documents and fields.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.kubernetes.warnings()
    }

    /// Converts a pointer into the request (`/operations/3/spec/rules/0`, `/items/3/name`) to a
    /// file location. Includes the kind and name if the resource is still in `items`.
    pub(crate) fn locate(&self, pointer: &str, items: &[Item]) -> String {
        let found = ["/operations/", "/items/"].iter().find_map(|list| {
            let rest = pointer.strip_prefix(list)?;
            let (index, rest) = rest.split_once('/').unwrap_or((rest, ""));
            let index = index
                .parse::<usize>()
                .ok()
                .filter(|index| *index < self.count)?;
            let run = self.runs.get(
                self.runs
                    .partition_point(|run| run.first <= index)
                    .checked_sub(1)?,
            )?;
            Some((index, self.names.get(run.file)?, run.place_of(index), rest))
        });
        let Some((index, file, place, rest)) = found else {
            return pointer.to_owned();
        };
        let resource = items.get(index).map_or_else(String::new, |item| {
            format!(" ({} {})", item.kind, item.name)
        });
        let rest = if rest.is_empty() {
            String::new()
        } else {
            format!(": /{rest}")
        };
        format!("{file}: {}{resource}{rest}", format_location(place))
    }

    /// Prefixes a node's warning with the file and document that the warning refers to. A warning
    /// without a pointer is located by looking up its resource in `items`.
    pub(crate) fn locate_warning(&self, text: &str, items: &[Item]) -> String {
        let Some(NodeWarning {
            resource,
            pointer,
            message,
        }) = NodeWarning::read(text)
        else {
            return text.to_owned();
        };
        let by_name = || {
            items
                .iter()
                .position(|item| resource == format!("{} {:?}", item.kind, item.name))
        };
        let Some(index) = pointer.map(|(index, _)| index).or_else(by_name) else {
            return text.to_owned();
        };
        let field = pointer
            .map(|(_, field)| format!("/{field}: "))
            .unwrap_or_default();
        format!(
            "{}: {resource}: {field}{message}",
            self.locate(&format!("/items/{index}"), &[])
        )
    }
}

/// A receiver for the resources read from files.
pub(crate) trait ItemReceiver {
    /// Calls `work` with the shared [`Files`] state.
    fn with_files<T>(&mut self, work: impl FnOnce(&mut Files) -> T) -> T;

    /// Receives the next resource. Returns false to stop reading.
    fn take(&mut self, item: Item) -> bool;
}

/// Reads files and directories in order. The path `-` means stdin.
pub(crate) fn read_files(
    paths: &[PathBuf],
    receiver: &mut impl ItemReceiver,
) -> Result<(), DocumentError> {
    for path in paths {
        if path == Path::new("-") {
            receiver.with_files(|files| files.directory.clear());
            read_file("standard input", io::stdin().lock(), receiver)?;
            continue;
        }
        let unreadable = |path: &Path, source| DocumentError::Read {
            name: path.display().to_string(),
            source,
        };
        let is_directory = path.is_dir();
        let files = if is_directory {
            files_in(path).map_err(|source| unreadable(path, source))?
        } else {
            vec![path.clone()]
        };
        let before = receiver.with_files(|files| files.read_count());
        for file in files {
            let text = File::open(&file).map_err(|source| unreadable(&file, source))?;
            let directory = file.parent().map(Path::to_owned).unwrap_or_default();
            receiver.with_files(|files| files.directory = directory);
            match read_file(&file.display().to_string(), text, receiver) {
                // A directory of manifests may contain files without routes.
                Err(DocumentError::Empty { .. }) if is_directory => {}
                read => read?,
            }
        }
        if receiver.with_files(|files| files.read_count()) == before {
            return Err(empty(path.display().to_string(), receiver));
        }
    }
    // The input is also empty if all of its routes belong to other Gateways.
    let is_empty = !paths.is_empty()
        && receiver.with_files(|files| files.count == 0 && files.kubernetes.others_count() > 0);
    if is_empty {
        Err(empty(
            paths.iter().map(|path| path.display()).join(", "),
            receiver,
        ))
    } else {
        Ok(())
    }
}

fn empty(name: String, receiver: &mut impl ItemReceiver) -> DocumentError {
    DocumentError::Empty {
        name,
        left_out: receiver.with_files(|files| files.warnings().collect()),
    }
}

/// Reads one file.
pub(crate) fn read_file(
    name: &str,
    text: impl Read,
    receiver: &mut impl ItemReceiver,
) -> Result<(), DocumentError> {
    let before = receiver.with_files(|files| {
        files.names.push(name.to_owned());
        files.read_count()
    });
    let name = name.to_owned();
    let (is_json, text) = match sniff(text, &LIMITS) {
        Ok(sniffed) => sniffed,
        Err(source) => return Err(DocumentError::Read { name, source }),
    };
    let mut sink = Resources {
        taker: receiver,
        last_document: None,
    };
    let read = if is_json {
        read_json(text, &mut sink, &LIMITS)
    } else {
        read_yaml(text, &mut sink, &LIMITS)
    };
    match read {
        Ok(_) if receiver.with_files(|files| files.read_count()) == before => {
            Err(empty(name, receiver))
        }
        Ok(_) => Ok(()),
        Err(ReadError::Io(source)) => Err(DocumentError::Read { name, source }),
        Err(
            ReadError::Syntax { document, message } | ReadError::TooLarge { document, message },
        ) => Err(DocumentError::Form {
            name,
            place: format_location(ResourceLocation {
                document,
                item: None,
            }),
            message,
        }),
        Err(ReadError::Sink(Stop::Form(place, message))) => Err(DocumentError::Form {
            name,
            place: format_location(place),
            message,
        }),
        Err(ReadError::Sink(Stop::Interrupted)) => Err(DocumentError::Interrupted),
    }
}

/// A sink that converts a file's resources to [`Item`]s.
struct Resources<'a, T> {
    taker: &'a mut T,
    /// The index of the document that contained the last resource.
    last_document: Option<usize>,
}

/// The reason for stopping before the end of a file.
enum Stop {
    Form(ResourceLocation, String),
    Interrupted,
}

impl<T: ItemReceiver> Sink for Resources<'_, T> {
    type Error = Stop;

    fn resource(&mut self, place: ResourceLocation, value: Value) -> Result<(), Stop> {
        // Go serialises an empty list as null.
        if is_list_kind(&value["kind"]) && value.get("items") == Some(&Value::Null) {
            return self.envelope(place.document, Form::Items, Map::new());
        }
        self.last_document = Some(place.document);
        let converted = self
            .taker
            .with_files(|files| files.take(place, value))
            .map_err(|message| Stop::Form(place, message))?;
        if converted.is_none_or(|item| self.taker.take(item)) {
            Ok(())
        } else {
            Err(Stop::Interrupted)
        }
    }

    /// Checks the fields that accompany `items`. Only a Kubernetes `List` may have such fields, and
    /// its metadata is ignored because it describes the API response.
    fn envelope(
        &mut self,
        document: usize,
        _form: Form,
        fields: Map<String, Value>,
    ) -> Result<(), Stop> {
        if self.last_document != Some(document) {
            self.taker.with_files(|files| files.empty_lists += 1);
        }
        let is_kubernetes = fields.get("kind").is_some_and(is_list_kind);
        let is_known =
            |field: &str| is_kubernetes && ["apiVersion", "kind", "metadata"].contains(&field);
        match fields.keys().find(|field| !is_known(field)) {
            Some(field) => Err(Stop::Form(
                ResourceLocation {
                    document,
                    item: None,
                },
                format!("unknown field `{field}` next to `items`"),
            )),
            None => Ok(()),
        }
    }
}

fn is_list_kind(kind: &Value) -> bool {
    matches!(
        kind.as_str(),
        Some("List" | "HTTPRouteList" | "GRPCRouteList" | "IngressList")
    )
}

/// Returns the kind, name and spec of a resource.
fn resource_of(resource: Value) -> Result<(String, String, Value), String> {
    let Value::Object(mut fields) = resource else {
        return Err("expected an object of the form {kind, name, spec}".to_owned());
    };
    if let Some(message) = other_gateway(&fields) {
        return Err(message);
    }
    normalize_envelope(&mut fields).map_err(|error| error.to_string())?;
    let mut text = |key: &str| match fields.remove(key) {
        Some(Value::String(text)) => Ok(text),
        None | Some(Value::Null) => Err(format!("`{key}` is missing")),
        Some(_) => Err(format!(
            "`{key}`: expected a string; put the value in quotes"
        )),
    };
    let kind = text("kind")?;
    let name = text("name")?;
    let spec = fields
        .remove("spec")
        .ok_or_else(|| format!("{kind} {name}: `spec` is missing"))?;
    match fields
        .keys()
        .find(|key| !SERVER_FIELDS.contains(&key.as_str()))
    {
        Some(unknown) => Err(format!(
            "{kind} {name}: unknown field `{unknown}`; valid fields are kind, name and spec"
        )),
        None => Ok((kind, name, spec)),
    }
}

/// A receiver that collects all resources, for tests.
#[cfg(test)]
#[derive(Debug, Default)]
pub(crate) struct Kept {
    pub(crate) files: Files,
    pub(crate) items: Vec<Item>,
}

#[cfg(test)]
impl ItemReceiver for Kept {
    fn with_files<T>(&mut self, work: impl FnOnce(&mut Files) -> T) -> T {
        work(&mut self.files)
    }

    fn take(&mut self, item: Item) -> bool {
        self.items.push(item);
        true
    }
}

#[cfg(test)]
impl Kept {
    /// Reads all resources from `text`.
    pub(crate) fn of_text(name: &str, text: &str) -> Result<Kept, DocumentError> {
        let mut kept = Kept::default();
        read_file(name, text.as_bytes(), &mut kept).map(|()| kept)
    }

    /// Returns the resources as JSON values.
    pub(crate) fn values(&self) -> Vec<Value> {
        let mut values = Vec::new();
        for item in &self.items {
            let mut text = String::new();
            item.write("", &mut text);
            values.push(serde_json::from_str(&text).unwrap());
        }
        values
    }
}

#[cfg(test)]
mod tests;
