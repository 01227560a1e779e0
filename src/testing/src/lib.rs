//! Helpers for the tests and benchmarks of all crates. It depends on none of them.

#![allow(clippy::unwrap_used, reason = "only for tests")]

pub mod cluster;
pub mod files;
pub mod headers;
pub mod ports;
pub mod wait;

use std::path::{Path, PathBuf};

/// Returns the absolute form of a path that is relative to the repository's root.
pub fn in_repository(path: impl AsRef<Path>) -> PathBuf {
    let this_crate = Path::new(env!("CARGO_MANIFEST_DIR"));
    this_crate.ancestors().nth(2).unwrap().join(path)
}

/// Returns the files below a folder of the repository, in order.
pub fn files_below(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(in_repository(folder)).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(path));
        } else {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Returns the pages of the manual.
pub fn manual_pages() -> Vec<PathBuf> {
    let mut pages = files_below("docs");
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages
}

/// Returns the number of a test's random cases: `all` with `ALL_CASES`, as in CI, or else an eighth.
pub fn cases(all: u64) -> u64 {
    if std::env::var_os("ALL_CASES").is_some() {
        all
    } else {
        all.div_ceil(8)
    }
}

/// Returns the seeds that an environment variable names, as in `17..18`, or else the first [`cases`].
pub fn seeds(variable: &str, count: u64) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var(variable) else {
        return 0..cases(count);
    };
    let range = text
        .split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range
        .filter(|range| !range.is_empty())
        .unwrap_or_else(|| panic!("{variable} is a range such as 0..5000, found {text:?}"))
}
