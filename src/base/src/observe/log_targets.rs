//! Keeps the crates' names out of the log.
//!
//! An event's target is its module's path, such as `raftgate_raft::store::open`. Users write and
//! read `raftgate::store::open`, which stays the same if the module moves to another crate.

use std::io::{self, Write};

use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// The crates whose root is the module of the same name.
const SINGLE_MODULES: [&str; 8] = [
    "admin",
    "admission",
    "ctl",
    "ingress",
    "kubernetes",
    "model",
    "proxy",
    "script",
];

/// The crates that contain several modules.
const GROUPS: [&str; 6] = ["api", "base", "controllers", "raft", "table", "upstream"];

/// Adds the forms in which the crates' events match each directive that starts with `raftgate::`.
pub(super) fn with_crate_names(directives: &str) -> String {
    let mut all = vec![directives.to_owned()];
    for directive in directives.split(',') {
        let Some(rest) = directive.strip_prefix("raftgate::") else {
            continue;
        };
        if SINGLE_MODULES.iter().any(|name| rest.starts_with(name)) {
            all.push(format!("raftgate_{rest}"));
        } else {
            all.extend(GROUPS.map(|name| format!("raftgate_{name}::{rest}")));
        }
    }
    all.join(",")
}

/// Returns the name that users know for a target in one of our crates.
fn shown(target: &str) -> Option<String> {
    let path = target.strip_prefix("raftgate_")?;
    Some(match path.split_once("::") {
        Some((name, rest)) if GROUPS.contains(&name) => format!("raftgate::{rest}"),
        _ => format!("raftgate::{path}"),
    })
}

/// A source of writers that show each event's target as `raftgate::…`.
pub(super) struct WithoutCrateNames<M>(pub(super) M);

impl<'a, M: MakeWriter<'a>> MakeWriter<'a> for WithoutCrateNames<M> {
    type Writer = EventWriter<M::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        EventWriter {
            writer: self.0.make_writer(),
            replacement: None,
        }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        EventWriter {
            writer: self.0.make_writer_for(event),
            replacement: shown(event.target()).map(|shown| (event.target().to_owned(), shown)),
        }
    }
}

/// A writer for one event, which arrives in a single `write` call.
pub(super) struct EventWriter<W> {
    writer: W,
    /// The target and the name to show for it.
    replacement: Option<(String, String)>,
}

impl<W: Write> Write for EventWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some((target, shown)) = self.replacement.take() else {
            return self.writer.write(bytes);
        };
        let line = String::from_utf8_lossy(bytes).replacen(&target, &shown, 1);
        self.writer.write_all(line.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_crate_is_listed() {
        for entry in std::fs::read_dir(raftgate_testing::in_repository("src")).unwrap() {
            let folder = entry.unwrap().path();
            let name = folder.file_name().unwrap().to_str().unwrap();
            let is_product =
                folder.join("Cargo.toml").exists() && !["features", "testing"].contains(&name);
            let is_listed = SINGLE_MODULES.contains(&name) || GROUPS.contains(&name);
            assert!(is_listed || !is_product, "{name}");
        }
    }
}
