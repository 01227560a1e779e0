//! The file of a member that has lost entries. It exists until the member has caught up.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{Slots, sync_directory};
use crate::store::format::DiskLogId;
use crate::store::types::LogId;

const NAME: &str = "floor";

/// The file for the last log ID of the leader that has noticed the loss. That ID includes the
/// leader's term, and covers every entry that the member may have acknowledged.
#[derive(Debug)]
pub(crate) struct FloorFile {
    directory: PathBuf,
}

impl FloorFile {
    /// Reads the file, if it exists. Blocks.
    pub(crate) fn open(directory: &Path) -> io::Result<(FloorFile, Option<LogId>)> {
        let file = FloorFile {
            directory: directory.to_owned(),
        };
        let floor = if directory.join(NAME).try_exists()? {
            file.slots()?.1
        } else {
            None
        };
        Ok((file, floor.map(LogId::from)))
    }

    fn slots(&self) -> io::Result<(Slots<DiskLogId>, Option<DiskLogId>)> {
        Slots::open(&self.directory.join(NAME), NAME.as_bytes())
    }

    /// Stores the floor or removes the file, and blocks until that is durable.
    pub(crate) fn write(&self, floor: Option<LogId>) -> io::Result<()> {
        let (mut slots, _) = self.slots()?;
        match floor {
            Some(floor) => slots.write_twice(&floor.into()),
            None => {
                fs::remove_file(self.directory.join(NAME))?;
                sync_directory(&self.directory)
            }
        }
    }
}
