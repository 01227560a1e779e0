//! A node's disk. Each node has its own ext4 image, which faults can power off, fill, freeze or
//! throttle. If the machine does not support such images, the node uses a plain directory instead.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;

use super::power::Switch;
use super::shell::run;

/// The size of an image. Images are sparse, and a node uses only a small fraction of this space.
const IMAGE_BYTES: u64 = 512 * 1024 * 1024;
/// The name of the file that fills a disk.
const FILLER: &str = "filler";

/// The storage for a node's data.
#[derive(Debug)]
pub(crate) struct Disk {
    directory: PathBuf,
    image: Option<PathBuf>,
    mounted: AtomicBool,
    frozen: AtomicBool,
}

impl Disk {
    /// Creates a plain directory, which does not support disk faults.
    pub(crate) fn plain(directory: PathBuf) -> anyhow::Result<Disk> {
        std::fs::create_dir_all(&directory)?;
        Ok(Disk {
            directory,
            image: None,
            mounted: AtomicBool::new(false),
            frozen: AtomicBool::new(false),
        })
    }

    /// Creates a file system in `image` and mounts it at `directory`.
    pub(crate) async fn format(image: PathBuf, directory: PathBuf) -> anyhow::Result<Disk> {
        std::fs::create_dir_all(&directory)?;
        let file =
            std::fs::File::create(&image).with_context(|| format!("create {}", image.display()))?;
        file.set_len(IMAGE_BYTES)?;
        // Do not reserve any blocks for root, because the node could otherwise keep writing to a
        // full disk.
        let options = [
            "-q",
            "-F",
            "-m",
            "0",
            "-E",
            "lazy_itable_init=0,lazy_journal_init=0",
        ];
        let mut arguments: Vec<&str> = options.to_vec();
        let text = image.to_string_lossy().into_owned();
        arguments.push(&text);
        run("mkfs.ext4", &arguments).await?;
        let disk = Disk {
            directory,
            image: Some(image),
            mounted: AtomicBool::new(false),
            frozen: AtomicBool::new(false),
        };
        disk.mount().await?;
        Ok(disk)
    }

    /// Returns true if the disk is an ext4 image.
    pub(crate) fn is_image(&self) -> bool {
        self.image.is_some()
    }

    /// Returns the mount point, or the plain directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Mounts the image, which makes ext4 replay its journal.
    pub(crate) async fn mount(&self) -> anyhow::Result<()> {
        if let Some(image) = &self.image {
            let directory = self.directory.to_string_lossy().into_owned();
            run(
                "mount",
                &["-o", "loop", &image.to_string_lossy(), &directory],
            )
            .await?;
            self.mounted.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Unmounts the image, which must no longer be in use.
    pub(crate) async fn unmount(&self) -> anyhow::Result<()> {
        if self.is_image() {
            run("umount", &[&self.directory]).await?;
            self.mounted.store(false, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Returns a switch that cuts the disk's power.
    pub(crate) fn switch(&self) -> anyhow::Result<Switch> {
        Switch::open(&self.directory)
    }

    /// Returns true if writes fail, as they do after a power cut.
    pub(crate) fn is_dead(&self) -> bool {
        std::fs::write(self.directory.join("probe"), b"probe").is_err()
    }

    /// Fills the disk to the last block, and verifies that further writes fail.
    pub(crate) async fn fill(&self) -> anyhow::Result<()> {
        let path = self.directory.join(FILLER);
        let free = run(
            "stat",
            &["-f", "-c", "%a %S", &self.directory.to_string_lossy()],
        )
        .await?;
        let numbers: Vec<u64> = free
            .split_whitespace()
            .filter_map(|word| word.parse().ok())
            .collect();
        let bytes = numbers.iter().product::<u64>();
        // Allocate in steps, because the file's extent tree also needs blocks.
        for part in [bytes * 9 / 10, bytes / 20, bytes / 50, bytes / 100] {
            let _ = run(
                "fallocate",
                &[
                    "-o",
                    &size_of(&path).to_string(),
                    "-l",
                    &part.max(1).to_string(),
                    &path.to_string_lossy(),
                ],
            )
            .await;
        }
        let full = tokio::task::spawn_blocking(move || fill_up(&path)).await?;
        anyhow::ensure!(full?, "the disk still accepts writes after it was filled");
        Ok(())
    }

    /// Removes the filler file.
    pub(crate) fn empty(&self) -> anyhow::Result<()> {
        std::fs::remove_file(self.directory.join(FILLER))
            .context("remove the file that fills the disk")
    }

    /// Blocks all writes until [`Disk::thaw`].
    pub(crate) async fn freeze(&self) -> anyhow::Result<()> {
        self.frozen.store(true, Ordering::SeqCst);
        run("fsfreeze", &["-f", &self.directory.to_string_lossy()])
            .await
            .map(drop)
    }

    /// Returns true if the disk is frozen. This is detected by trying to freeze it again.
    pub(crate) async fn is_frozen(&self) -> bool {
        run("fsfreeze", &["-f", &self.directory.to_string_lossy()])
            .await
            .is_err_and(|error| format!("{error:#}").contains("busy"))
    }

    /// Unblocks writes.
    pub(crate) async fn thaw(&self) -> anyhow::Result<()> {
        run("fsfreeze", &["-u", &self.directory.to_string_lossy()]).await?;
        self.frozen.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Thaws the disk and removes the filler file, if a cancelled fault left either behind.
    pub(crate) async fn mend(&self) -> anyhow::Result<()> {
        if self.frozen.load(Ordering::SeqCst) {
            self.thaw().await?;
        }
        if self.directory.join(FILLER).exists() {
            self.empty()
        } else {
            Ok(())
        }
    }

    /// Returns the major and minor device numbers in the format that the block I/O controller
    /// expects, such as `7:3`.
    pub(crate) async fn device(&self) -> anyhow::Result<String> {
        let source = run(
            "findmnt",
            &[
                "-n",
                "-o",
                "MAJ:MIN",
                "--target",
                &self.directory.to_string_lossy(),
            ],
        )
        .await?;
        Ok(source.trim().to_owned())
    }
}

impl Drop for Disk {
    /// Thaws the disk and unmounts it lazily. Thawing is necessary because a frozen file system
    /// would outlive its mount.
    fn drop(&mut self) {
        if self.frozen.load(Ordering::SeqCst) {
            let _ = Command::new("fsfreeze")
                .arg("-u")
                .arg(&self.directory)
                .status();
        }
        if self.mounted.load(Ordering::SeqCst) {
            let _ = Command::new("umount")
                .arg("-l")
                .arg(&self.directory)
                .status();
        }
    }
}

fn size_of(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// Appends to a file until a write fails. Returns true if it failed because the disk is full.
fn fill_up(path: &Path) -> std::io::Result<bool> {
    use std::io::Write as _;
    let mut file = std::fs::File::options()
        .append(true)
        .create(true)
        .open(path)?;
    // This limit is far more than the space left after `fallocate`.
    for _ in 0..64 * 1024 {
        if let Err(error) = file.write_all(&[0u8; 4096]).and_then(|()| file.sync_data()) {
            return Ok(error.kind() == std::io::ErrorKind::StorageFull);
        }
    }
    Ok(false)
}
