//! Keeps calls that may block away from the workers.

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IoSliceMut, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use raftgate_base::descriptors;
use rustix::fs::{MemfdFlags, Stat, memfd_create};
use rustix::io::{Errno, ReadWriteFlags, pread, preadv2};
use tokio::sync::Semaphore;

/// The maximum number of a worker's lookups that wait for one root. A hung disk therefore cannot
/// occupy the threads that other roots need.
const BLOCKED_MAX: usize = 32;

/// The magic numbers of tmpfs, and of ext4, XFS, Btrfs, ZFS, F2FS, overlayfs, SquashFS and EROFS.
const TMPFS: u32 = 0x0102_1994;
const LOCAL: [u32; 8] = [
    0xef53,
    0x5846_5342,
    0x9123_683e,
    0x2fc1_2fc1,
    0xf2f5_2010,
    0x794c_7630,
    0x7371_7368,
    0xe0f5_e1e2,
];

/// A kind of file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disk {
    /// No call blocks.
    Memory,
    /// A call that the kernel's caches can serve does not block.
    Local,
    /// Any call may block, as on NFS and FUSE.
    Remote,
}

/// The directory to which a root has led, and which has been checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Root {
    pub(super) disk: Disk,
    /// The device, the inode and its time of change, because a new directory can reuse an inode.
    identity: [i128; 4],
}

/// A root as its last blocking lookup has found it, and the permits for those lookups.
type Known = (Option<Root>, Arc<Semaphore>);

thread_local! {
    static ROOTS: RefCell<foldhash::HashMap<OsString, Known>> = RefCell::default();
}

impl Disk {
    /// Returns the file system of an open file. The call may block.
    pub(super) fn of(file: impl AsFd) -> Disk {
        match rustix::fs::fstatfs(file).map(|it| it.f_type as u32) {
            Ok(TMPFS) => Disk::Memory,
            Ok(magic) if LOCAL.contains(&magic) => Disk::Local,
            _ => Disk::Remote,
        }
    }
}

impl Root {
    pub(super) fn new(disk: Disk, stat: &Stat) -> Root {
        let identity = [
            stat.st_dev.into(),
            stat.st_ino.into(),
            stat.st_ctime.into(),
            stat.st_ctime_nsec.into(),
        ];
        Root { disk, identity }
    }

    /// Returns the directory at which this worker has last found `path`.
    pub(super) fn last_of(path: &Path) -> Option<Root> {
        ROOTS.with_borrow(|roots| roots.get(path.as_os_str())?.0)
    }

    pub(super) fn note(self, path: &Path) {
        ROOTS.with_borrow_mut(|roots| {
            roots
                .get_mut(path.as_os_str())
                .into_iter()
                .for_each(|it| it.0 = Some(self))
        });
    }
}

/// Runs `work` on a blocking thread, once `root` has a free one.
pub(super) async fn blocking<T: Send + 'static>(
    root: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let permits = ROOTS.with_borrow_mut(|roots| {
        let new = || (None, Arc::new(Semaphore::new(BLOCKED_MAX)));
        Arc::clone(&roots.entry(root.into()).or_insert_with(new).1)
    });
    let permit = permits.acquire_owned().await;
    Ok(tokio::task::spawn_blocking(move || (work(), drop(permit)).0).await?)
}

/// An open regular file.
#[derive(Debug)]
pub(crate) struct Handle {
    /// The descriptor, which is absent only while the handle is dropped.
    file: Option<OwnedFd>,
    disk: Disk,
}

impl Handle {
    pub(super) fn new(file: OwnedFd, disk: Disk) -> Handle {
        let file = Some(file);
        Handle { file, disk }
    }

    /// Returns an anonymous file with these bytes, unless descriptors or memory are short.
    pub(crate) fn in_memory(bytes: &[u8]) -> Option<Handle> {
        let mut file = File::from(memfd_create("cached", MemfdFlags::CLOEXEC).ok()?);
        let is_written = !descriptors::is_kept_from_clients(&file) && file.write_all(bytes).is_ok();
        is_written.then(|| Handle::new(file.into(), Disk::Memory))
    }

    /// Reads at `offset`. The call may block.
    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        Ok(pread(
            self.file.as_ref().ok_or(Errno::BADF)?,
            buffer,
            offset,
        )?)
    }

    /// Sends bytes from `offset` to a socket. The call blocks if they are not cached.
    pub(crate) fn send(
        &self,
        socket: impl AsFd,
        mut offset: u64,
        length: usize,
    ) -> Result<usize, Errno> {
        rustix::fs::sendfile(
            socket,
            self.file.as_ref().ok_or(Errno::BADF)?,
            Some(&mut offset),
            length,
        )
    }

    /// Reads at `offset`, unless that would block or fail.
    pub(super) fn try_read(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        let read = match self.disk {
            Disk::Memory => self.read(buffer, offset).ok(),
            Disk::Local => {
                let buffers = &mut [IoSliceMut::new(buffer)];
                preadv2(self.file.as_ref()?, buffers, offset, ReadWriteFlags::NOWAIT).ok()
            }
            Disk::Remote => None,
        };
        read.filter(|count| *count > 0)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // Closing a file on FUSE waits for its server.
        if self.disk == Disk::Remote
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let file = self.file.take();
            drop(runtime.spawn_blocking(move || drop(file)));
        }
    }
}
