//! Enables transparent huge pages only for large routing tables.
//!
//! The allocator requests 2 MiB pages from the kernel. A partly used page still occupies the full 2
//! MiB, which doubles the memory usage of an idle node. With many routes, pages are almost full,
//! and lookups benefit from fewer TLB misses.

use std::sync::atomic::{AtomicBool, Ordering};

use raftgate_model::State;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use tokio::sync::watch;
use tracing::debug;

/// The resource count at which a state is considered large. At that size, the table uses about 30
/// MiB.
const LARGE: usize = 50_000;

static IS_DISABLED_HERE: AtomicBool = AtomicBool::new(false);

/// Disables huge pages until the table is large. Call this before the process has allocated much
/// memory.
pub fn disable_huge_pages() {
    // If the parent process has already disabled huge pages, they stay disabled even for a large
    // table.
    if matches!(transparent_huge_pages_are_disabled(), Ok(false))
        && disable_transparent_huge_pages(true).is_ok()
    {
        IS_DISABLED_HERE.store(true, Ordering::Relaxed);
    }
}

/// Re-enables huge pages once the state is large.
pub(super) async fn enable_for_large_table(mut states: watch::Receiver<State>) {
    if IS_DISABLED_HERE.load(Ordering::Relaxed)
        && let Ok(state) = states.wait_for(|state| state.len() >= LARGE).await
    {
        enable_if_large(&state);
    }
}

/// Re-enables huge pages if `state` is large.
pub(super) fn enable_if_large(state: &State) {
    if state.len() >= LARGE && IS_DISABLED_HERE.swap(false, Ordering::Relaxed) {
        let enabled = disable_transparent_huge_pages(false);
        debug!(?enabled, "enabling huge pages for a large table");
    }
}
