//! The signals that stop the node, reload its configuration and reopen its access log.

use std::io::{self, Read};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tracing::info;

use super::{ServerError, system};

/// Returns a future that completes on the first SIGTERM or SIGINT. After this call, neither signal
/// terminates the process.
///
/// # Errors
///
/// Fails if the signal handlers cannot be installed.
pub fn terminated() -> Result<impl Future<Output = ()>, ServerError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(system("the SIGTERM handler"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(system("the SIGINT handler"))?;
    Ok(async move {
        let name = tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        };
        info!(signal = name, "asked to stop");
    })
}

/// Returns a stream of SIGHUP signals. After this call, SIGHUP no longer terminates the process.
/// Pending signals are coalesced.
pub(super) fn hangups() -> Result<Signal, ServerError> {
    signal(SignalKind::hangup()).map_err(system("the SIGHUP handler"))
}

/// SIGHUP and SIGUSR1, which log rotation tools send after renaming a file. Neither terminates the
/// process.
pub(super) struct Rotations([Signal; 2]);

impl Rotations {
    pub(super) fn new() -> Result<Rotations, ServerError> {
        Ok(Rotations([
            hangups()?,
            signal(SignalKind::user_defined1()).map_err(system("the SIGUSR1 handler"))?,
        ]))
    }

    pub(super) async fn next(&mut self) -> Option<()> {
        let [hangup, user] = &mut self.0;
        tokio::select! {
            received = hangup.recv() => received,
            received = user.recv() => received,
        }
    }
}

/// Returns a future that completes when stdin closes, which means that the parent process has
/// exited.
pub fn stdin_closed() -> impl Future<Output = ()> {
    let (closed, wait) = oneshot::channel();
    // The thread is never joined, because a read from stdin cannot be cancelled.
    let reader = std::thread::Builder::new()
        .name("stdin".into())
        .spawn(move || {
            let mut buffer = [0; 64];
            while !matches!(io::stdin().lock().read(&mut buffer), Ok(0) | Err(_)) {}
            // The receiver is gone if the node is already stopping.
            let _ = closed.send(());
        });
    async move {
        match reader {
            Ok(_) => drop(wait.await),
            Err(_) => std::future::pending().await,
        }
    }
}
