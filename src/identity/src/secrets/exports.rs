//! The list of exported keys in a data directory, which has only their IDs.

use std::path::Path;
use std::{fs, io};

use raftgate_base::durable;

const FILE_NAME: &str = "exported-keys";

/// Records that the keys `ids` are in a file. The node can read the list even if root writes it.
pub fn record(data_dir: &Path, ids: &[String]) -> io::Result<()> {
    durable::replace(&data_dir.join(FILE_NAME), ids.join("\n"), durable::PUBLIC)
}

/// Returns the IDs of the last export, or none.
pub fn read(data_dir: &Path) -> Vec<String> {
    fs::read_to_string(data_dir.join(FILE_NAME))
        .unwrap_or_default()
        .lines()
        .map(str::to_owned)
        .collect()
}
