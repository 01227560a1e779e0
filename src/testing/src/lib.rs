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
