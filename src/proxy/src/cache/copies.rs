//! Copies of large bodies in anonymous files, from which the kernel sends them without copying them again.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::files::disk::Handle;

/// The size from which a body is worth a file.
pub(crate) const COPIED_BYTES_MIN: usize = 256 * 1024;
/// The part of the cache's memory that copies may use, and their number, because each needs a descriptor.
const COPY_SHARE: usize = 8;
const COPIES_MAX: usize = 64;

/// The copies of one store.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    bytes: AtomicUsize,
}

/// One copy, which counts until its entry is dropped.
#[derive(Debug)]
pub(crate) struct Copied {
    pub(crate) file: Arc<Handle>,
    _share: Share,
}

#[derive(Debug)]
struct Share(Arc<Copies>, usize);

impl Drop for Share {
    fn drop(&mut self) {
        self.0.bytes.fetch_sub(self.1, Relaxed);
    }
}

impl Copies {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Copies a body, unless the copies have used up their share of `capacity`, or no file can be created.
    pub(super) fn add(self: &Arc<Self>, body: &[u8], capacity: usize) -> Option<Copied> {
        let earlier = self.bytes.fetch_add(body.len(), Relaxed);
        let share = Share(Arc::clone(self), body.len());
        // Each copy has a reference.
        if earlier + body.len() > capacity / COPY_SHARE || Arc::strong_count(self) > COPIES_MAX + 1
        {
            return None;
        }
        Some(Copied {
            file: Arc::new(Handle::in_memory(body)?),
            _share: share,
        })
    }
}
