//! Finds resource files and detects their format.

use std::convert::Infallible;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use raftgate_api::documents::{Form, Limits, ResourceLocation, Sink, json_error_offset, read_yaml};
use raftgate_model::text::decoded;
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};

/// The number of leading bytes used to distinguish JSON from YAML.
const SNIFFED_BYTES: u64 = 64 * 1024;
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
const TRAEFIK: &str = "a Traefik configuration";
/// Line prefixes that identify a Traefik TOML file.
const TRAEFIK_TABLES: [&str; 5] = ["[http]", "[http.", "[tcp.", "[entryPoints", "[providers"];

/// Returns the YAML and JSON files in a directory tree, sorted by name. Skips hidden entries,
/// symbolic links to directories, and the schema that is kept next to the files for editors.
pub(crate) fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries = directory.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| {
        let name = entry.file_name().into_encoded_bytes();
        !name.starts_with(b".") && name != b"raftgate.schema.json"
    });
    entries.sort_by_cached_key(std::fs::DirEntry::file_name);
    let mut files = Vec::new();
    for entry in entries {
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            files.extend(files_in(&path)?);
        } else if path.extension().is_some_and(|extension| {
            EXTENSIONS
                .iter()
                .any(|known| extension.eq_ignore_ascii_case(known))
        }) {
            files.push(path);
        }
    }
    Ok(files)
}

/// Returns a flag indicating whether the input is JSON, and a reader for the whole input.
///
/// JSON needs its own parser, because the YAML parser rejects tabs and cannot stream one resource
/// at a time.
pub(crate) fn sniff<R: Read>(bytes: R, limits: &Limits) -> io::Result<(bool, impl Read + use<R>)> {
    let mut text = decoded(bytes);
    let mut prefix = Vec::new();
    text.by_ref().take(SNIFFED_BYTES).read_to_end(&mut prefix)?;
    let start = prefix.trim_ascii_start();
    if start.split(|byte| *byte == b'\n').any(|line| {
        TRAEFIK_TABLES
            .iter()
            .any(|table| line.starts_with(table.as_bytes()))
    }) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            not_converted(TRAEFIK),
        ));
    }
    // A YAML file may start with such a comment by mistake too, but has no unindented bracket.
    let has_comment_first = starts_with_comment(start)
        && start
            .split(|byte| *byte == b'\n')
            .any(|line| matches!(line, [b'{' | b'[', ..]));
    let is_json =
        has_comment_first || (matches!(start, [b'{' | b'[', ..]) && !is_flow_yaml(start, limits));
    Ok((is_json, Cursor::new(prefix).chain(text)))
}

/// Returns true if `text`, which starts with a bracket, is YAML and not JSON. Input that is invalid
/// in both formats is reported as a JSON error, unless its first key is unquoted.
fn is_flow_yaml(text: &[u8], limits: &Limits) -> bool {
    let error = Deserializer::from_slice(text)
        .into_iter::<IgnoredAny>()
        .find_map(Result::err);
    let Some(error) = error.filter(serde_json::Error::is_syntax) else {
        return false;
    };
    // YAML would read a JavaScript comment as part of the next key.
    let rest = text.get(json_error_offset(text, &error)..);
    if rest.is_some_and(starts_with_comment) {
        return false;
    }
    let first = text
        .iter()
        .find(|byte| !byte.is_ascii_whitespace() && !b"{[".contains(byte));
    first.is_some_and(|byte| !b"\"}]".contains(byte))
        || memchr::memmem::find(text, b"\n---").is_some()
        || read_yaml(text, &mut Discard, limits).is_ok()
}

/// Returns true if `text` starts with a JavaScript comment.
fn starts_with_comment(text: &[u8]) -> bool {
    text.starts_with(b"//")
        || (text.starts_with(b"/*") && memchr::memmem::find(text, b"*/").is_some())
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

/// Returns an error message if the document is the configuration of another gateway product.
pub(crate) fn other_gateway(fields: &Map<String, Value>) -> Option<String> {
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
        "an APISIX configuration"
    } else if (has_any(&["server"]) && !fields["server"]["port"].is_null())
        || fields.keys().any(|key| {
            matches!(key.split('.').next(), Some("spring" | "eureka" | "zuul")) && has_any(&[key])
        })
    {
        "a Spring configuration"
    } else if kind == "Ingress" {
        "a Kubernetes Ingress"
    } else {
        return None;
    };
    Some(not_converted(format))
}

fn not_converted(format: &str) -> String {
    format!(
        "this is {format}, which is not supported; see docs/start/moving-in.md for the raftgate \
         equivalent"
    )
}
