//! What the system refuses, and of which file or directory.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// The disk failed, or does not allow it.
#[derive(Debug, Error)]
#[error("{what} {path}: {source}")]
pub struct PathError {
    /// What was being done.
    what: &'static str,
    /// With which path.
    path: PathBuf,
    /// Why that failed.
    source: io::Error,
}

impl PathError {
    /// Says of an error what was being done with which path.
    pub(super) fn of(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PathError {
        move |source| PathError {
            what,
            path: path.to_path_buf(),
            source,
        }
    }
}
