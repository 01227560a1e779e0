//! An I/O error that names the affected file or directory.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// A failed file system operation, with its path.
#[derive(Debug, Error)]
#[error("{what} {path}: {source}")]
pub struct PathError {
    /// The operation or the role of the path, for the message.
    what: &'static str,
    /// The affected path.
    path: PathBuf,
    /// The underlying I/O error.
    source: io::Error,
}

impl PathError {
    /// Returns a function that adds the operation and path to an I/O error.
    pub(super) fn of(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PathError {
        move |source| PathError {
            what,
            path: path.to_path_buf(),
            source,
        }
    }
}
