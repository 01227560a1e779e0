//! Selects where blocking disk work runs.

use std::io;

use tokio::task::spawn_blocking;

/// The place where blocking disk work runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocking {
    /// On the runtime's blocking threads.
    Threads,
    /// In the calling task. Simulations use this so that the order of events depends only on the
    /// seed.
    Here,
}

impl Blocking {
    /// Runs `work` and waits for its result. A panic on a blocking thread is returned as an error.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Blocking::Threads => spawn_blocking(work)
                .await
                .unwrap_or_else(|error| Err(io::Error::other(error))),
            Blocking::Here => work(),
        }
    }
}
