//! The file of intended differences. Each line names one, so that it cannot hide another.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use itertools::Itertools as _;
use raftgate_model::text::decoded;

use super::causes::Found;
use super::plan::masked;
use super::response::{Part, Severity};
use crate::observe::printable;

const BYTES_MAX: u64 = 64 << 20;
const HEADING: &str = "# Intended differences for `raftgate compare`. To accept one that is \
                       OPENED, remove its `#`.\n";

#[derive(Default)]
pub(super) struct Accepted {
    text: String,
    /// The lines, including comments, with single spaces.
    lines: HashSet<String>,
}

/// Returns the line for a difference. At an edge it covers one URL. Otherwise that of a header covers
/// its rule, and the others cover one path with any IDs.
fn line(found: &Found<'_>) -> String {
    let Found {
        request,
        difference,
        ..
    } = found;
    let place = match found
        .matched
        .as_ref()
        .filter(|_| difference.part == Part::Header)
    {
        _ if found.edge.is_some() => format!("{} {}", request.method, request.url()),
        Some(matched) => format!("{} {matched}", request.host),
        None => format!(
            "{} {}{}",
            request.method,
            request.host,
            masked(&request.target)
        ),
    };
    let headers = request
        .headers
        .iter()
        .map(|(name, value)| format!(" [{name}: {value}]"))
        .join("");
    let secrets = if request.has_secrets {
        " with --header"
    } else {
        ""
    };
    let label = difference.severity.label();
    let text = format!(
        "{label} {place}{headers}{secrets}: {} {}",
        difference.summary, difference.fingerprint
    );
    normalised(&printable(&text).replace('#', "%23"))
}

/// Removes repeated spaces, and a comment at the end.
fn normalised(line: &str) -> String {
    let mut words = line.split_whitespace();
    words
        .next()
        .into_iter()
        .chain(words.take_while(|word| !word.starts_with('#')))
        .join(" ")
}

impl Accepted {
    pub(super) fn read(path: &Path, may_be_new: bool) -> anyhow::Result<Accepted> {
        let mut bytes = Vec::new();
        match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                ensure!(may_be_new, "it does not exist; --accept creates it")
            }
            file => {
                let length = decoded(file?).take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
                ensure!(length as u64 <= BYTES_MAX, "it is larger than 64 MiB");
            }
        }
        let text = String::from_utf8(bytes)
            .ok()
            .context("it is not in UTF-8; save it in that encoding")?;
        let starts = [Severity::Opened, Severity::Broken, Severity::Changed].map(Severity::label);
        let mut lines = HashSet::new();
        for (number, line) in (1..).zip(
            text.lines()
                .flat_map(|line| line.split('\r'))
                .map(normalised),
        ) {
            let is_known = line.is_empty()
                || line.starts_with('#')
                || starts.iter().any(|start| line.starts_with(start));
            ensure!(
                is_known,
                "line {number} is not a difference; start a comment with `#`"
            );
            lines.insert(line);
        }
        Ok(Accepted { text, lines })
    }

    pub(super) fn contains(&self, found: &Found<'_>) -> bool {
        self.lines.contains(&line(found))
    }

    /// Returns the accepted differences that are not among `all`.
    pub(super) fn unused(&self, all: &[Found<'_>]) -> Vec<String> {
        let used: HashSet<_> = all.iter().map(line).collect();
        self.lines
            .difference(&used)
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .cloned()
            .sorted()
            .collect()
    }

    /// Appends the new differences. An opened request becomes a comment, which only a person can accept.
    pub(super) fn append(&mut self, path: &Path, all: &[Found<'_>]) -> anyhow::Result<()> {
        let mut lines = BTreeMap::new();
        for found in all.iter().filter(|found| !self.contains(found)) {
            let line = match found.difference.severity {
                Severity::Opened => format!("# {}", line(found)),
                Severity::Broken | Severity::Changed => line(found),
                Severity::NotCompared => continue,
            };
            // The file may be published, so it has nothing from a body or from behind a login.
            let detail =
                found.difference.detail.as_ref().filter(|_| {
                    found.difference.part == Part::Header && !found.request.has_secrets
                });
            lines.insert(
                line,
                detail
                    .map(|detail| format!("  # {}", printable(detail)))
                    .unwrap_or_default(),
            );
        }
        lines.retain(|line, _| !self.lines.contains(line));
        let mut text = match self.text.chars().next_back() {
            None => HEADING,
            Some('\n') => "",
            Some(_) => "\n",
        }
        .to_owned();
        text.extend(
            lines
                .iter()
                .flat_map(|(line, comment)| [line, comment, "\n"]),
        );
        File::options()
            .create(true)
            .append(true)
            .open(path)?
            .write_all(text.as_bytes())?;
        self.lines.extend(lines.into_keys());
        Ok(())
    }
}
