//! Values that are built from files and rebuilt when the files change.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::files::FileError;

/// The metadata that identifies a version of a file. Replacing the file changes the inode, and
/// writing to it changes the modification time.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    modified: Option<SystemTime>,
}

type Build<T> = Box<dyn Fn() -> Result<T, FileError> + Send + Sync>;

/// A value built from the current contents of some files.
pub(super) struct Renewing<T> {
    paths: Vec<PathBuf>,
    build: Build<T>,
    current: watch::Sender<Arc<T>>,
    /// The file stamps from just before the last read. Taking them first ensures that the next
    /// check detects a change made during that read.
    seen: Mutex<Vec<Option<Stamp>>>,
}

impl<T> Renewing<T> {
    /// Builds the initial value with `build`, and watches `paths` for changes.
    pub(super) fn load(
        paths: Vec<PathBuf>,
        build: impl Fn() -> Result<T, FileError> + Send + Sync + 'static,
    ) -> Result<Renewing<T>, FileError> {
        let seen = Mutex::new(stamps(&paths));
        let current = watch::Sender::new(Arc::new(build()?));
        Ok(Renewing {
            paths,
            build: Box::new(build),
            current,
            seen,
        })
    }

    /// Returns the last value that was built successfully.
    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.borrow())
    }

    /// Waits until the value passes `test`.
    pub(super) fn until<F: Fn(&T) -> bool>(&self, test: F) -> impl Future<Output = ()> + use<T, F> {
        let mut current = self.current.subscribe();
        async move {
            if current.wait_for(|value| test(value)).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Rebuilds the value if a file has changed, and returns true if it did so. After an error, the
    /// old value is kept and the next change triggers another attempt. This matters because a
    /// certificate and its key briefly do not match while they are being replaced.
    pub(super) fn renew(&self) -> Result<bool, FileError> {
        let mut seen = self.seen.lock();
        let found = stamps(&self.paths);
        if *seen == found {
            return Ok(false);
        }
        *seen = found;
        let value = Arc::new((self.build)()?);
        self.current.send_replace(value);
        Ok(true)
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<Option<Stamp>> {
    use std::os::unix::fs::MetadataExt as _;
    let stamp = |path: &PathBuf| {
        let found = fs::metadata(path).ok()?;
        Some(Stamp {
            inode: found.ino(),
            bytes: found.len(),
            modified: found.modified().ok(),
        })
    };
    paths.iter().map(stamp).collect()
}
