//! The runtime for Raft and the background tasks.

use std::sync::atomic::{AtomicUsize, Ordering};

use raftgate_config::NodeConfig;
use tokio::runtime::{Builder, Runtime};

use super::{ServerError, system};

/// The number of control threads. Raft needs little CPU, but a second thread keeps one slow peer
/// call from delaying heartbeats.
const CONTROL_THREADS: usize = 2;

/// The amount by which the control threads' nice value is lowered.
const CONTROL_PRECEDENCE: i32 = 10;

/// Builds the runtime for a node.
///
/// # Errors
///
/// Fails if the threads cannot be created.
pub fn runtime() -> Result<Runtime, ServerError> {
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(CONTROL_THREADS)
        .thread_name("control")
        .on_thread_start(priorities())
        .enable_all();
    builder.build().map_err(system("the control runtime"))
}

/// Like [`runtime`], but an ephemeral node gets one thread of normal priority, because no election
/// depends on it.
///
/// # Errors
///
/// Fails if the threads cannot be created.
pub(crate) fn runtime_for(config: &NodeConfig) -> Result<Runtime, ServerError> {
    if !config.cluster.ephemeral {
        return runtime();
    }
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(1)
        .thread_name("control")
        .enable_all();
    builder.build().map_err(system("the control runtime"))
}

/// Returns a thread-start hook that raises the priority of the control threads, if permitted
/// (CAP_SYS_NICE). Without this, a heartbeat could queue behind busy threads at every hop and cause
/// an election. Blocking threads would inherit the raised priority, so they are reset to the
/// process's normal priority.
fn priorities() -> impl Fn() + Send + Sync + 'static {
    // On Linux, these calls affect only the calling thread.
    let own = rustix::process::getpriority_process(None).unwrap_or(0);
    let started = AtomicUsize::new(0);
    move || {
        // The runtime starts its workers before any other thread.
        let is_control = started.fetch_add(1, Ordering::Relaxed) < CONTROL_THREADS;
        // As root, the nodes of one test would starve those of all others.
        let wanted = if is_control && !raftgate_base::testing::is_active() {
            own - CONTROL_PRECEDENCE
        } else {
            own
        };
        if let Err(error) = rustix::process::setpriority_process(None, wanted) {
            tracing::debug!(%error, "cannot raise the priority of the control threads");
        }
    }
}
