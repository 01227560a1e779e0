//! Runs a controller on its own thread, so that its work cannot delay heartbeats.

use std::io;
use std::thread::JoinHandle;

use tokio::sync::oneshot;
use tokio::task::LocalSet;

use super::{Controller, Replica, run};

/// A handle to a controller's thread, which stops when the handle is dropped.
#[derive(Debug)]
pub struct ControllerThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ControllerThread {
    /// Starts a thread that runs the controller that `build` returns. It can spawn local tasks.
    pub fn start<C: Controller>(
        replica: impl Replica,
        build: impl FnOnce() -> C + Send + 'static,
    ) -> io::Result<ControllerThread> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (stop, stopped) = oneshot::channel::<()>();
        let work = move || {
            LocalSet::new().block_on(&runtime, async {
                let controller = build();
                tokio::select! {
                    _ = stopped => {}
                    () = run(replica, &controller) => {}
                }
            });
            // Do not wait, because a hostname lookup may block a thread for a long time.
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name(C::NAME.into());
        Ok(ControllerThread {
            stop: Some(stop),
            thread: Some(thread.spawn(work)?),
        })
    }
}

impl Drop for ControllerThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let name = thread.thread().name().unwrap_or_default().to_owned();
            if thread.join().is_err() {
                tracing::error!(controller = name, "a controller's thread panicked");
            }
        }
    }
}
