//! Receives a snapshot from a peer.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;

use thiserror::Error;

use super::SnapshotFile;

/// A snapshot that is being received into a temporary file. Dropping it before
/// [`IncomingSnapshot::finish`] deletes the file.
#[derive(Debug)]
pub struct IncomingSnapshot {
    file: File,
    /// The temporary path, or `None` after `finish`.
    path: Option<PathBuf>,
    byte_count: u64,
    crc: u32,
}

/// An error from receiving a snapshot.
#[derive(Debug, Error)]
pub enum ReceiveError {
    /// The size or checksum differs from the sender's.
    #[error(
        "received {found_bytes} bytes with crc32c {found_crc:08x}, but the sender reported \
         {expected_bytes} bytes with crc32c {expected_crc:08x}"
    )]
    Differs {
        /// The number of bytes received.
        found_bytes: u64,
        /// The size reported by the sender.
        expected_bytes: u64,
        /// The checksum of the received bytes.
        found_crc: u32,
        /// The sender's checksum.
        expected_crc: u32,
    },
    /// The file is not a valid snapshot, or the disk failed.
    #[error("received snapshot: {0}")]
    File(#[from] io::Error),
}

impl IncomingSnapshot {
    pub(super) fn create(path: PathBuf) -> io::Result<IncomingSnapshot> {
        let file = File::create_new(&path)?;
        Ok(IncomingSnapshot {
            file,
            path: Some(path),
            byte_count: 0,
            crc: 0,
        })
    }

    /// Returns the number of bytes received, which is the offset of the next chunk.
    pub fn byte_count(&self) -> u64 {
        self.byte_count
    }

    /// Adds the next chunk. Blocks on disk I/O.
    pub fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_all(chunk)?;
        self.byte_count += chunk.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, chunk);
        Ok(())
    }

    /// Compares the size and checksum with the sender's values, and syncs the file. Also verifies
    /// every chunk, because the sender's own file may be damaged. Blocks on disk I/O.
    ///
    /// Unless it is installed, the file is deleted when the last clone of the result is dropped.
    pub fn finish(
        mut self,
        expected_bytes: u64,
        expected_crc: u32,
    ) -> Result<SnapshotFile, ReceiveError> {
        if (self.byte_count, self.crc) != (expected_bytes, expected_crc) {
            let found_bytes = self.byte_count;
            let found_crc = self.crc;
            return Err(ReceiveError::Differs {
                found_bytes,
                expected_bytes,
                found_crc,
                expected_crc,
            });
        }
        self.file.sync_all()?;
        let path = self
            .path
            .as_ref()
            .ok_or_else(|| io::Error::other("finished twice"))?;
        let snapshot = SnapshotFile::open_temporary(path)?;
        self.path = None;
        snapshot.check()?;
        Ok(snapshot)
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        // If this fails, the file is removed at the next start.
        if let Some(path) = self.path.take() {
            let _ = fs::remove_file(path);
        }
    }
}
