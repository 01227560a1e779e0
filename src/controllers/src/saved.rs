//! Keeps the writes that a process could not finish in a file, for the next process.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use raftgate_base::durable;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the saved items, or `None` if there is no readable file. Blocks on the disk.
pub(crate) fn read<T: DeserializeOwned>(file: &Path) -> Option<VecDeque<T>> {
    let saved = fs::read(file).and_then(|text| Ok(serde_json::from_slice(&text)?));
    if let Some(error) = saved
        .as_ref()
        .err()
        .filter(|error| error.kind() != io::ErrorKind::NotFound)
    {
        tracing::error!(file = %file.display(), %error, "the saved writes cannot be read, so they are lost");
    }
    saved.ok()
}

/// Replaces the file, or removes it if there are no items. Returns false after a failure, which it logs.
pub(crate) async fn replace<T: Serialize + Send + 'static>(file: &Path, items: Vec<T>) -> bool {
    let path = file.to_owned();
    let stored = tokio::task::spawn_blocking(move || store(&path, &items)).await;
    let result = stored.map_err(io::Error::other).flatten();
    if let Err(error) = &result {
        tracing::warn!(file = %file.display(), %error, "failed to update the saved writes");
    }
    result.is_ok()
}

fn store(file: &Path, items: &[impl Serialize]) -> io::Result<()> {
    if !items.is_empty() {
        durable::replace(file, serde_json::to_vec(items)?, durable::PRIVATE)
    } else if file.exists() {
        fs::remove_file(file)?;
        File::open(file.with_file_name("."))?.sync_all()
    } else {
        Ok(())
    }
}
