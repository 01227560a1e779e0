//! Files of resources: YAML or JSON documents of `{kind, name, spec}`, or of [Kubernetes](super::kubernetes).
//!
//! Only the outer form is checked here; content is the node's to judge. What the node finds wrong it names by the resource's place in the
//! request, and [`Files::locate`] turns that back into a file and a place in it.
//!
//! Resources are given away one by one. What is kept of them is in [`Files`]: where they stood, in a few bytes for each row of them that
//! stand one after the other.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use serde_json::{Map, Value, json};
use thiserror::Error;

use super::arguments::GatewayArgument;
use super::formats::{files_in, other_gateway, sniff};
use super::kubernetes::{self, Kubernetes};
use super::node_warning::NodeWarning;
use crate::documents::{Form, Limits, ReadError, ResourceLocation, Sink, read_json, read_yaml};

/// Keys that a node adds to what it shows, and that may come back.
const ADDED: [&str; 3] = ["createdRevision", "revision", "updatedAt"];

/// What is held of a file at one time. A node takes a resource of 1 MiB in its canonical form; the rest is for how it may be written.
const LIMITS: Limits = Limits {
    resource_bytes_max: 8 * 1024 * 1024,
    values_max: 1_000_000,
    document_bytes_max: 16 * 1024 * 1024,
};

/// Why files cannot be sent.
#[derive(Debug, Error)]
pub(super) enum DocumentError {
    /// A file cannot be read.
    #[error("{name}: {source}")]
    Read {
        /// The file.
        name: String,
        /// Why.
        source: io::Error,
    },
    /// A document has not the form of one.
    #[error("{name}: {place}: {message}")]
    Form {
        /// The file.
        name: String,
        /// The document, counted from 1, and the place in its list.
        place: String,
        /// What is wrong.
        message: String,
    },
    /// Nothing to send.
    #[error("{name}: no documents{}", left_out.iter().map(|text| format!("\n  {text}")).collect::<String>())]
    Empty {
        /// The file.
        name: String,
        /// What was left out.
        left_out: Vec<String>,
    },
    /// Whoever the resources were for wants no more of them; or whoever read them is gone.
    #[error("the files were not read to their end")]
    GivenUp,
}

/// A resource to be made so.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Item {
    kind: String,
    name: String,
    /// JSON.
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

    /// As `{kind, name, spec}`. Its spec is taken out, so that only what locates it stays.
    pub(super) fn take_value(&mut self) -> Value {
        let spec: Value = serde_json::from_str(&std::mem::take(&mut self.spec)).unwrap_or_default();
        json!({"kind": self.kind, "name": self.name, "spec": spec})
    }

    /// Bytes that count against a transaction's.
    pub(super) fn byte_count(&self) -> usize {
        self.name.len() + self.spec.len()
    }

    /// Writes it as a JSON object that begins with the fields `before`.
    pub(super) fn write(&self, before: &str, text: &mut String) {
        let kind = json!(self.kind);
        let name = json!(self.name);
        text.push_str(&format!(
            r#"{{{before}"kind":{kind},"name":{name},"spec":{}}}"#,
            self.spec
        ));
    }
}

/// The files of one call, as far as they were read.
#[derive(Debug, Default)]
pub(super) struct Files {
    names: Vec<String>,
    rows: Vec<Row>,
    /// Resources that were read.
    count: usize,
    /// Lists without items, as `kubectl` prints if there are no routes.
    empty_lists: usize,
    kubernetes: Kubernetes,
}

/// Resources that stand one after the other: elements of one list, or documents of one file.
#[derive(Debug)]
struct Row {
    /// Which resource of all is the first.
    first: usize,
    file: usize,
    place: ResourceLocation,
}

impl Row {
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

/// A place in the words of people, who count documents from 1.
fn words(place: ResourceLocation) -> String {
    let document = format!("document {}", place.document + 1);
    place.item.map_or(document.clone(), |item| {
        format!("{document}, /items/{item}")
    })
}

impl Files {
    /// Makes the resource at `place` of the last file one of those that were read. `None`: it is one of Kubernetes that has no meaning here.
    fn take(&mut self, place: ResourceLocation, value: Value) -> Result<Option<Item>, String> {
        let item = match value {
            Value::Object(fields) if kubernetes::is_document(&fields) => {
                let name = self.names.last().map_or("", String::as_str);
                let taken = self
                    .kubernetes
                    .resource(&format!("{name}: {}", words(place)), fields)?;
                let Some((kind, name, spec)) = taken else {
                    return Ok(None);
                };
                Item::of(kind, name, &spec)
            }
            other => resource_of(other)?,
        };
        let file = self.names.len().saturating_sub(1);
        let follows = self
            .rows
            .last()
            .is_some_and(|row| row.file == file && row.place_of(self.count) == place);
        if !follows {
            self.rows.push(Row {
                first: self.count,
                file,
                place,
            });
        }
        self.count += 1;
        Ok(Some(item))
    }

    /// Takes only routes of Kubernetes that belong to these Gateways. To be called before anything is read.
    pub(super) fn take_gateways(&mut self, gateways: Vec<GatewayArgument>) {
        self.kubernetes.take_gateways(gateways);
    }

    /// What is known of the documents of Kubernetes.
    pub(super) fn kubernetes(&self) -> &Kubernetes {
        &self.kubernetes
    }

    /// How much was read that is no reason to call a file empty: resources, empty lists, and routes of other Gateways than those that are taken.
    fn read_count(&self) -> usize {
        self.count + self.empty_lists + self.kubernetes.others_count()
    }

    /// What of the files' content is left out.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.kubernetes.warnings()
    }

    /// Says a place of the request (`/operations/3/spec/rules/0`, `/items/3/name`) in the words of the files. `items` are those that are
    /// still held.
    pub(super) fn locate(&self, pointer: &str, items: &[Item]) -> String {
        let found = ["/operations/", "/items/"].iter().find_map(|list| {
            let rest = pointer.strip_prefix(list)?;
            let (index, rest) = rest.split_once('/').unwrap_or((rest, ""));
            let index = index
                .parse::<usize>()
                .ok()
                .filter(|index| *index < self.count)?;
            let row = self.rows.get(
                self.rows
                    .partition_point(|row| row.first <= index)
                    .checked_sub(1)?,
            )?;
            Some((index, self.names.get(row.file)?, row.place_of(index), rest))
        });
        let Some((index, file, place, rest)) = found else {
            return pointer.to_owned();
        };
        let who = items.get(index).map_or_else(String::new, |item| {
            format!(" ({} {})", item.kind, item.name)
        });
        let rest = if rest.is_empty() {
            String::new()
        } else {
            format!(": /{rest}")
        };
        format!("{file}: {}{who}{rest}", words(place))
    }

    /// Begins a node's warning with the file and document that it is about. One without a pointer is found by its resource, among `items`.
    pub(super) fn locate_warning(&self, text: &str, items: &[Item]) -> String {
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

/// Where the resources of files go.
pub(super) trait Taker {
    /// Works on what is known of the files.
    fn with_files<T>(&mut self, work: impl FnOnce(&mut Files) -> T) -> T;

    /// Takes the next resource; false to have no more.
    fn take(&mut self, item: Item) -> bool;
}

/// Reads files and directories one after the other; `-` is the standard input.
pub(super) fn read_files(paths: &[PathBuf], taker: &mut impl Taker) -> Result<(), DocumentError> {
    for path in paths {
        if path == Path::new("-") {
            read_file("standard input", io::stdin().lock(), taker)?;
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
        let before = taker.with_files(|files| files.read_count());
        for file in files {
            let text = File::open(&file).map_err(|source| unreadable(&file, source))?;
            match read_file(&file.display().to_string(), text, taker) {
                // A directory of manifests has files without routes.
                Err(DocumentError::Empty { .. }) if is_directory => {}
                read => read?,
            }
        }
        if taker.with_files(|files| files.read_count()) == before {
            return Err(empty(path.display().to_string(), taker));
        }
    }
    // Each file had routes, and all are of other Gateways.
    let is_empty = !paths.is_empty()
        && taker.with_files(|files| files.count == 0 && files.kubernetes.others_count() > 0);
    if is_empty {
        Err(empty(
            paths.iter().map(|path| path.display()).join(", "),
            taker,
        ))
    } else {
        Ok(())
    }
}

fn empty(name: String, taker: &mut impl Taker) -> DocumentError {
    DocumentError::Empty {
        name,
        left_out: taker.with_files(|files| files.warnings().collect()),
    }
}

/// Reads one file.
pub(super) fn read_file(
    name: &str,
    text: impl Read,
    taker: &mut impl Taker,
) -> Result<(), DocumentError> {
    let before = taker.with_files(|files| {
        files.names.push(name.to_owned());
        files.read_count()
    });
    let name = name.to_owned();
    let (is_json, text) = match sniff(text, &LIMITS) {
        Ok(sniffed) => sniffed,
        Err(source) => return Err(DocumentError::Read { name, source }),
    };
    let mut sink = Resources {
        taker,
        last_document: None,
    };
    let read = if is_json {
        read_json(text, &mut sink, &LIMITS)
    } else {
        read_yaml(text, &mut sink, &LIMITS)
    };
    match read {
        Ok(_) if taker.with_files(|files| files.read_count()) == before => Err(empty(name, taker)),
        Ok(_) => Ok(()),
        Err(ReadError::Io(source)) => Err(DocumentError::Read { name, source }),
        Err(
            ReadError::Syntax { document, message } | ReadError::TooLarge { document, message },
        ) => Err(DocumentError::Form {
            name,
            place: words(ResourceLocation {
                document,
                item: None,
            }),
            message,
        }),
        Err(ReadError::Sink(Stop::Form(place, message))) => Err(DocumentError::Form {
            name,
            place: words(place),
            message,
        }),
        Err(ReadError::Sink(Stop::GivenUp)) => Err(DocumentError::GivenUp),
    }
}

/// Makes [`Item`]s of what a file holds.
struct Resources<'a, T> {
    taker: &'a mut T,
    /// The document of the last resource.
    last_document: Option<usize>,
}

/// Why a file is read no further.
enum Stop {
    Form(ResourceLocation, String),
    GivenUp,
}

impl<T: Taker> Sink for Resources<'_, T> {
    type Error = Stop;

    fn resource(&mut self, place: ResourceLocation, value: Value) -> Result<(), Stop> {
        // Go writes an empty list as null.
        if is_list_kind(&value["kind"]) && value.get("items") == Some(&Value::Null) {
            return self.envelope(place.document, Form::Items, Map::new());
        }
        self.last_document = Some(place.document);
        let taken = self
            .taker
            .with_files(|files| files.take(place, value))
            .map_err(|message| Stop::Form(place, message))?;
        if taken.is_none_or(|item| self.taker.take(item)) {
            Ok(())
        } else {
            Err(Stop::GivenUp)
        }
    }

    /// A list as a node shows a configuration, or a `List` of Kubernetes, whose metadata is that of the answer it came in.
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
                format!("unknown field `{field}` beside `items`"),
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

fn resource_of(resource: Value) -> Result<Item, String> {
    let Value::Object(mut fields) = resource else {
        return Err("expected an object of {kind, name, spec}".to_owned());
    };
    if let Some(message) = other_gateway(&fields) {
        return Err(message);
    }
    let mut text = |key: &str| match fields.remove(key) {
        Some(Value::String(text)) => Ok(text),
        Some(_) => Err(format!("`{key}`: expected a string")),
        None => Err(format!("`{key}` is missing")),
    };
    let kind = text("kind")?;
    let name = text("name")?;
    let spec = fields
        .remove("spec")
        .ok_or_else(|| format!("{kind} {name}: `spec` is missing"))?;
    match fields.keys().find(|key| !ADDED.contains(&key.as_str())) {
        Some(unknown) => Err(format!("{kind} {name}: unknown field `{unknown}`")),
        None => Ok(Item::of(kind, name, &spec)),
    }
}

/// Keeps everything.
#[cfg(test)]
#[derive(Debug, Default)]
pub(super) struct Kept {
    pub(super) files: Files,
    pub(super) items: Vec<Item>,
}

#[cfg(test)]
impl Taker for Kept {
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
    /// What one text holds.
    pub(super) fn of_text(name: &str, text: &str) -> Result<Kept, DocumentError> {
        let mut kept = Kept::default();
        read_file(name, text.as_bytes(), &mut kept).map(|()| kept)
    }

    /// The resources as values.
    pub(super) fn values(&self) -> Vec<Value> {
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
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Kept, DocumentError> {
        Kept::of_text("f.yaml", text)
    }

    #[test]
    fn all_forms_give_the_same_resource() {
        let forms = [
            "kind: Route\nname: a\nspec: {rules: []}\n",
            "---\nkind: Route\nname: a\nspec:\n  rules: []\n---\n",
            "{\"kind\": \"Route\",\n\t\"name\": \"a\", \"spec\": {\"rules\": []}}",
            "\u{feff}\n{\"kind\": \"Route\",\n\t\"name\": \"a\", \"spec\": {\"rules\": []}}",
            "[{\"kind\": \"Route\", \"name\": \"a\", \"spec\": {\"rules\": []}}]",
            "items:\n- {kind: Route, name: a, revision: 3, createdRevision: 1, updatedAt: x, spec: {rules: []}}\n",
        ];
        for form in forms {
            assert_eq!(
                read(form).unwrap().values(),
                [json!({"kind": "Route", "name": "a", "spec": {"rules": []}})],
                "{form}"
            );
        }
        let mut text = String::new();
        read("kind: \"\\\"\"\nname: é\nspec: null").unwrap().items[0]
            .write("\"op\":\"put\",", &mut text);
        assert_eq!(text, r#"{"op":"put","kind":"\"","name":"é","spec":null}"#);
    }

    #[test]
    fn a_bad_document_is_named_by_file_and_place() {
        let good = "kind: Route\nname: a\nspec: {}\n---\n";
        let script = [
            ("kind: Route\nspec: {}", "document 2: `name` is missing"),
            (
                "kind: Route\nname: b",
                "document 2: Route b: `spec` is missing",
            ),
            (
                "kind: Route\nname: 3\nspec: {}",
                "document 2: `name`: expected a string",
            ),
            (
                "kind: Route\nname: b\nspecs: {}\nspec: {}",
                "document 2: Route b: unknown field `specs`",
            ),
            ("just text", "document 2: expected an object"),
            (
                "kind: Route\nkind: Service\nname: b\nspec: {}",
                "document 2: duplicate key \"kind\" in an object",
            ),
            (
                "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute",
                "document 2: /metadata is missing",
            ),
            ("kind: [", "document 2: did not find expected node content"),
            (
                "items:\n- {kind: Route, name: b, spec: {}}\n- {kind: Route}",
                "document 2, /items/1: `name` is missing",
            ),
            (
                "items: []\ncontinue: x",
                "document 2: unknown field `continue` beside `items`",
            ),
            (
                "items: []\nkind: RouteList",
                "document 2: unknown field `kind` beside `items`",
            ),
            ("items: {}", "document 2: `kind` is missing"),
        ];
        for (text, expected) in script {
            let message = read(&format!("{good}{text}")).unwrap_err().to_string();
            assert!(
                message.starts_with(&format!("f.yaml: {expected}")),
                "{text}\n  gave {message}"
            );
        }
        let message = read("{\"kind\": \"Route\", \"kind\": \"Route\"}")
            .unwrap_err()
            .to_string();
        assert!(
            message
                .starts_with("f.yaml: document 1: duplicate key \"kind\" in an object at line 1"),
            "{message}"
        );
        assert_eq!(
            read("# nothing\n").unwrap_err().to_string(),
            "f.yaml: no documents"
        );
        let missing = read_files(&["/no/such/file".into()], &mut Kept::default())
            .unwrap_err()
            .to_string();
        assert!(missing.starts_with("/no/such/file: "), "{missing}");
    }

    #[test]
    fn places_of_the_request_become_places_of_the_files() {
        let mut kept = Kept::default();
        let resource = |name| format!("{{kind: Route, name: {name}, spec: {{}}}}");
        let a = resource("a");
        let b = resource("b");
        for (name, text) in [
            (
                "f.yaml",
                format!("---\n{a}\n---\n---\n{b}\n---\nitems:\n- {a}\n- {b}\n---\n{a}"),
            ),
            (
                "g.json",
                format!("[{a}, {b}]")
                    .replace("kind", "\"kind\"")
                    .replace("name", "\"name\"")
                    .replace("spec", "\"spec\"")
                    .replace("Route", "\"Route\"")
                    .replace(" a", "\"a\"")
                    .replace(" b", "\"b\""),
            ),
        ] {
            read_file(name, text.as_bytes(), &mut kept).unwrap();
        }
        let Kept { files, items } = kept;
        let script = [
            (
                "/operations/1/spec/rules/0/matchs",
                "f.yaml: document 2 (Route b): /spec/rules/0/matchs",
            ),
            ("/items/0", "f.yaml: document 1 (Route a)"),
            (
                "/items/2/name",
                "f.yaml: document 3, /items/0 (Route a): /name",
            ),
            ("/items/3", "f.yaml: document 3, /items/1 (Route b)"),
            ("/items/4", "f.yaml: document 4 (Route a)"),
            (
                "/items/6/spec",
                "g.json: document 1, /items/1 (Route b): /spec",
            ),
            ("/items/7", "/items/7"),
            ("/preconditions/0", "/preconditions/0"),
        ];
        for (pointer, expected) in script {
            assert_eq!(files.locate(pointer, &items), expected);
        }
        assert_eq!(
            files.locate("/items/6/spec", &[]),
            "g.json: document 1, /items/1: /spec"
        );
        assert_eq!(files.rows.len(), 4);
    }
}
