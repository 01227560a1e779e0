//! Transparent huge pages, which only a large table is worth.
//!
//! The allocator asks the kernel for pages of 2 MiB. Each counts as a whole if a part of it is used, which doubles the memory of a node at
//! rest. With many routes nearly all of each page is used, and a look-up waits less often for the translation of an address.

use std::sync::atomic::{AtomicBool, Ordering};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use tokio::sync::watch;
use tracing::debug;

use crate::model::State;

/// A state with so many resources is a large one: its table takes some 30 MiB.
const LARGE: usize = 50_000;

static IS_DISABLED_HERE: AtomicBool = AtomicBool::new(false);

/// Goes without huge pages until there is a large table. To be called before the process has allocated much.
pub fn disable_huge_pages() {
    // Who started the process may have decided it already, also for a large table.
    if matches!(transparent_huge_pages_are_disabled(), Ok(false))
        && disable_transparent_huge_pages(true).is_ok()
    {
        IS_DISABLED_HERE.store(true, Ordering::Relaxed);
    }
}

/// Takes that back once the state is large.
pub(super) async fn enable_for_large_table(mut states: watch::Receiver<State>) {
    if !IS_DISABLED_HERE.load(Ordering::Relaxed)
        || states.wait_for(|state| state.len() >= LARGE).await.is_err()
    {
        return;
    }
    let enabled = disable_transparent_huge_pages(false);
    debug!(?enabled, "huge pages for a large table");
}
