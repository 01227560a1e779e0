//! The file of one body. It has no name, so the kernel frees it even after `kill -9`.
//!
//! Each byte is stored at its offset in the body. All methods except `new`, `reserve` and `try_read` may block.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt as _;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use raftgate_base::descriptors;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::budget::{Lease, Medium, Payer, Shortage};

#[derive(Debug)]
pub(super) struct Spill {
    file: OnceLock<File>,
    /// The file's share of the budget, which is returned after the file is closed.
    lease: Mutex<Lease>,
    account: Payer,
}

impl Spill {
    pub(super) fn new(account: &Payer) -> Spill {
        Spill {
            file: OnceLock::new(),
            lease: Mutex::new(account.lease(Medium::Disk)),
            account: account.clone(),
        }
    }

    /// Takes the budget for the next write.
    pub(super) fn reserve(&self, bytes: u64) -> Result<(), Shortage> {
        self.lease.lock().grow(bytes, bytes)
    }

    /// Writes pieces from `offset` on, unless that would leave too little free space.
    pub(super) fn write(&self, offset: u64, pieces: &[Bytes]) -> Result<(), Shortage> {
        let budgets = &self.account.budgets;
        let config = budgets.settings.get();
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        let all_writes = budgets.writing.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let write = || -> io::Result<bool> {
            let file = match self.file.get() {
                Some(file) => file,
                None => {
                    let file = tempfile::tempfile_in(config.buffer_dir())?;
                    if descriptors::is_kept_from_clients(&file) {
                        return Err(Errno::MFILE.into());
                    }
                    self.file.get_or_init(|| file)
                }
            };
            let disk = fstatvfs(file)?;
            let [free, size] =
                [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
            if free.saturating_sub(all_writes) < config.buffer_floor(size) {
                return Ok(false);
            }
            let mut offset = offset;
            for piece in pieces {
                file.write_all_at(piece, offset)?;
                offset += piece.len() as u64;
            }
            Ok(true)
        };
        let written = write();
        budgets.writing.fetch_sub(bytes, Ordering::Relaxed);
        let shortage = match written {
            Ok(true) => return Ok(()),
            Ok(false) => Shortage::FreeSpace,
            Err(source) => {
                let dir = config.buffer_dir().display().to_string();
                Shortage::Failed { dir, source }
            }
        };
        self.lease.lock().shrink(bytes);
        Err(shortage)
    }

    /// Reads cached bytes. Returns `None` instead of blocking or failing.
    pub(super) fn try_read(&self, offset: u64, room: &mut [u8]) -> Option<usize> {
        let read = preadv2(
            self.file.get()?,
            &mut [IoSliceMut::new(room)],
            offset,
            ReadWriteFlags::NOWAIT,
        );
        read.ok().filter(|count| *count > 0)
    }

    pub(super) fn read(&self, offset: u64, mut bytes: Vec<u8>) -> io::Result<Bytes> {
        self.file
            .get()
            .ok_or(Errno::BADF)?
            .read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    /// Frees the file's `bytes` before `end`. If the file system cannot do that, they count until the file
    /// is closed.
    pub(super) fn free(&self, end: u64, bytes: u64) {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if self
            .file
            .get()
            .is_some_and(|file| fallocate(file, flags, 0, end).is_ok())
        {
            self.lease.lock().shrink(bytes);
        }
    }
}
