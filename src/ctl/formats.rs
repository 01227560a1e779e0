//! Which files are read, and what they are written in.

use std::convert::Infallible;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};

use crate::documents::{Form, Limits, ResourceLocation, Sink, read_yaml};

/// What is looked at to tell JSON from YAML.
const SNIFFED_BYTES: u64 = 64 * 1024;
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
const TRAEFIK: &str = "a configuration of Traefik";
/// How lines of its TOML begin.
const TRAEFIK_TABLES: [&str; 5] = ["[http]", "[http.", "[tcp.", "[entryPoints", "[providers"];

/// The YAML and JSON files in a directory and below it, by name. Hidden entries and links to directories are skipped.
pub(super) fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries = directory.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    entries.sort_by_cached_key(std::fs::DirEntry::file_name);
    let mut files = Vec::new();
    for entry in entries {
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            files.extend(files_in(&path)?);
        } else if path.extension().is_some_and(|own| {
            EXTENSIONS
                .iter()
                .any(|known| own.eq_ignore_ascii_case(known))
        }) {
            files.push(path);
        }
    }
    Ok(files)
}

/// Whether a text is JSON, and the whole text. JSON is read as JSON: YAML takes no tabs, and not one resource after the other.
pub(super) fn sniff<R: Read>(
    mut text: R,
    limits: &Limits,
) -> io::Result<(bool, impl Read + use<R>)> {
    let mut head = Vec::new();
    text.by_ref().take(SNIFFED_BYTES).read_to_end(&mut head)?;
    if matches!(head[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file is in UTF-16; save it as UTF-8",
        ));
    }
    let begin = head
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(&head)
        .trim_ascii_start();
    if begin.split(|byte| *byte == b'\n').any(|line| {
        TRAEFIK_TABLES
            .iter()
            .any(|table| line.starts_with(table.as_bytes()))
    }) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            not_converted(TRAEFIK),
        ));
    }
    // YAML may begin with brackets too. What is neither gets JSON's error, unless its first key has no quotes.
    let is_yaml = || {
        let first = begin
            .iter()
            .find(|byte| !byte.is_ascii_whitespace() && !b"{[".contains(byte));
        let error = Deserializer::from_slice(begin)
            .into_iter::<IgnoredAny>()
            .find_map(Result::err);
        error.is_some_and(|error| error.is_syntax())
            && (first.is_some_and(|byte| !b"\"}]".contains(byte))
                || memchr::memmem::find(begin, b"\n---").is_some()
                || read_yaml(begin, &mut Discard, limits).is_ok())
    };
    let is_json = matches!(begin, [b'{' | b'[', ..]) && !is_yaml();
    Ok((is_json, Cursor::new(head).chain(text)))
}

struct Discard;

impl Sink for Discard {
    type Error = Infallible;

    fn resource(&mut self, _: ResourceLocation, _: Value) -> Result<(), Infallible> {
        Ok(())
    }

    fn envelope(&mut self, _: usize, _: Form, _: Map<String, Value>) -> Result<(), Infallible> {
        Ok(())
    }
}

/// What to say of a document that configures another gateway.
pub(super) fn other_gateway(fields: &Map<String, Value>) -> Option<String> {
    let text = |key| fields.get(key).and_then(Value::as_str).unwrap_or_default();
    let version = text("apiVersion");
    let kind = text("kind");
    let has_any = |keys: &[&str]| {
        kind.is_empty()
            && !fields.contains_key("spec")
            && keys.iter().any(|key| fields.contains_key(*key))
    };
    let format = if version.starts_with("traefik.")
        || has_any(&["http", "tcp", "entryPoints", "providers"])
    {
        TRAEFIK
    } else if version.starts_with("apisix.")
        || has_any(&["apisix", "routes", "upstreams", "upstream", "uri", "uris"])
    {
        "a configuration of APISIX"
    } else if kind == "Ingress" {
        "a Kubernetes Ingress"
    } else {
        return None;
    };
    Some(not_converted(format))
}

fn not_converted(format: &str) -> String {
    format!(
        "this is {format}, which is not converted; docs/migrating.md shows what to write instead"
    )
}
