//! The `buffers` section: the memory and the disk space for the bodies that a node keeps.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::validate::Checked;
use super::value::Size;
use super::{ConfigError, NodeConfig};

const MEBIBYTE: u64 = 1024 * 1024;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BuffersFile {
    dir: Option<PathBuf>,
    memory: Option<Size>,
    disk: Option<Size>,
    free_space: Option<Size>,
}

/// The section's keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BufferConfig {
    /// The directory for the files.
    pub dir: Option<PathBuf>,
    /// The budget for memory, in bytes.
    pub memory: Option<u64>,
    /// The budget for the disk, in bytes.
    pub disk: Option<u64>,
    /// The bytes that buffers leave free on their disk.
    pub free_space: Option<u64>,
}

impl NodeConfig {
    /// Returns the directory for buffers.
    pub fn buffer_dir(&self) -> &Path {
        self.local.buffers.dir.as_ref().unwrap_or(&self.data_dir)
    }

    /// Returns the memory for kept bodies, in bytes.
    pub fn buffer_memory(&self) -> u64 {
        let default = || raftgate_base::memory::at_most(64 * MEBIBYTE * self.workers as u64, 16);
        self.local.buffers.memory.unwrap_or_else(default)
    }

    /// Returns the disk space for buffers, in bytes.
    pub fn buffer_disk(&self) -> u64 {
        self.local.buffers.disk.unwrap_or(4096 * MEBIBYTE)
    }

    /// Returns the bytes that buffers leave free on a disk of this size. The default stays above the tenth at
    /// which Kubernetes evicts pods.
    pub fn buffer_floor(&self, disk_bytes: u64) -> u64 {
        let default = disk_bytes / 10 + 256 * MEBIBYTE;
        self.local.buffers.free_space.unwrap_or(default)
    }
}

pub(super) fn resolve(file: BuffersFile) -> Checked<BufferConfig> {
    if let Some(dir) = file.dir.as_ref().filter(|dir| !dir.is_dir()) {
        let message = format!(
            "`{}` is not a directory; create it, or remove the key",
            dir.display()
        );
        return Err(ConfigError::key("buffers.dir", message));
    }
    let at_least = |key, size: Option<Size>, mebibytes: u64| match size {
        Some(Size(bytes)) if bytes < mebibytes * MEBIBYTE => Err(ConfigError::key(
            key,
            format!("must be at least \"{mebibytes}MiB\""),
        )),
        size => Ok(size.map(|size| size.0)),
    };
    Ok(BufferConfig {
        dir: file.dir,
        memory: at_least("buffers.memory", file.memory, 1)?,
        disk: file.disk.map(|size| size.0),
        // The Raft log needs room for a snapshot.
        free_space: at_least("buffers.free_space", file.free_space, 64)?,
    })
}
