//! Makes the instances that service registries list endpoints of services.
//!
//! ```text
//!  registry --> registries::* --> Instances (guard, damping) --> Source --> log --> State --> table
//! ```
//!
//! The leader alone asks the registries, once for all nodes, and writes the differences to the log. It names its term and the version that it
//! compared with, so that a former leader changes nothing. Everything about a registry lives in one task, which ends with the leadership; the next
//! leader reads all sets again.
//!
//! A client of a registry ([`registries`]) reports complete sets, or errors. An error never changes a set, and neither does a registry that lost
//! its data, for a while ([`instances`]).

mod instances;
mod registries;
mod role;
mod source;
mod target;

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::oneshot;

use crate::observe::Metrics;
use crate::raft::Node;
use crate::table::Live;

/// What following registries stands on.
#[derive(Clone)]
pub struct Options {
    /// Takes the endpoints.
    pub node: Node,
    /// Opens tokens and passwords, and has client certificates.
    pub live: Arc<Live>,
    /// This node's metrics.
    pub metrics: Metrics,
}

/// Follows registries while it exists and the node leads.
///
/// On a thread of its own: large answers take long to read, and nothing else should wait for that.
#[derive(Debug)]
pub struct Discovery {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Discovery {
    /// Starts the thread.
    ///
    /// # Errors
    ///
    /// No thread or runtime could be made.
    pub fn start(options: Options) -> io::Result<Discovery> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = role::run(options) => {}
                }
            });
            // A look-up of a host name may block a thread for long.
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new()
            .name("discovery".into())
            .spawn(run)?;
        Ok(Discovery {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for Discovery {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("following registries panicked");
        }
    }
}
