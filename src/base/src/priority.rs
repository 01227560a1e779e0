//! The priorities of threads.

/// Raises the nice value of the calling thread. If that fails, the thread keeps its priority.
pub fn lower(niceness: i32) {
    // A test's clients would starve the thread that they wait for.
    if crate::testing::is_active() {
        return;
    }
    if let Err(error) = rustix::process::nice(niceness) {
        tracing::debug!(%error, "could not lower the priority of a thread");
    }
}
