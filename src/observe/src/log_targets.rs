//! Keeps the crates' names out of the log.
//!
//! An event's target is its module's path, such as `raftgate_raft::store::open`. Users write and
//! read `raftgate::store::open`, which stays the same if the module moves to another crate.

use std::io::{self, Write};

use tracing::Metadata;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::fmt::MakeWriter;

/// The crates whose root is no module for users.
const GROUPS: [&str; 3] = ["base", "controllers", "identity"];

/// The modules of other crates that users know without their crate's name.
const GUESTS: [(&str, &str); 6] = [
    ("api", "documents"),
    ("raft", "controller"),
    ("raft", "store"),
    ("table", "policy"),
    ("upstream", "dns"),
    ("upstream", "wire"),
];

/// Adds the forms in which the crates' events match each directive that starts with `raftgate::`.
pub(super) fn with_crate_names(directives: &str) -> String {
    let mut all = vec![directives.to_owned()];
    for rest in directives
        .split(',')
        .filter_map(|directive| directive.strip_prefix("raftgate::"))
    {
        let target = rest.split(['=', '[']).next().unwrap_or(rest);
        if !GROUPS.iter().any(|name| name.starts_with(target)) {
            all.push(format!("raftgate_{rest}"));
        }
        all.extend(GROUPS.map(|name| format!("raftgate_{name}::{rest}")));
        for (host, guest) in GUESTS {
            if host.starts_with(target) {
                // A guest must not inherit the level of its crate.
                let level = level_of(&format!("raftgate::{guest}"), directives);
                all.push(format!("raftgate_{host}::{guest}={level}"));
            }
            all.extend(
                rest.starts_with(guest)
                    .then(|| format!("raftgate_{host}::{rest}")),
            );
        }
    }
    all.join(",")
}

/// Returns the level in the most specific directive that covers `target`.
fn level_of<'a>(target: &str, directives: &'a str) -> &'a str {
    let parts = directives
        .split(',')
        .map(|text| match text.split_once('=') {
            Some(parts) => parts,
            None if text.parse::<LevelFilter>().is_ok() => ("", text),
            None => (text, "trace"),
        });
    let covering = parts.filter(|(prefix, level)| target.starts_with(prefix) && !level.is_empty());
    covering
        .max_by_key(|(prefix, _)| prefix.len())
        .map_or("off", |(_, level)| level)
}

/// Returns the name that users know for a target in one of our crates.
fn shown(target: &str) -> Option<String> {
    let path = target.strip_prefix("raftgate_")?;
    let without_crate = path.split_once("::").filter(|&(name, rest)| {
        let module = rest.split("::").next().unwrap_or(rest);
        GROUPS.contains(&name) || GUESTS.contains(&(name, module))
    });
    Some(format!(
        "raftgate::{}",
        without_crate.map_or(path, |(_, rest)| rest)
    ))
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
