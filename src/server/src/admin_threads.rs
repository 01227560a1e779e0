//! The threads that serve the admin API.
//!
//! Parsing, validating and serializing documents takes time in proportion to their size. On the
//! threads that send Raft heartbeats, a few hundred such calls would make the leader lose its
//! leadership. The admin API therefore has its own threads, which run at the process's normal
//! priority, below the control threads. Raft operations still run on the control threads
//! ([`raftgate_raft::Node`]).

use std::future::pending;
use std::io;
use std::os::fd::AsFd as _;

use raftgate_admin::{
    self as admin, AdminState, BLOCKING_THREADS_MAX, Background, Secured, ServingOptions,
};
use raftgate_observe::Metrics;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::error;

/// The number of admin threads. Having two keeps one slow response from delaying the quick ones.
const ADMIN_THREADS: usize = 2;

/// Responds to health checks while the node waits for its address. Returns only if that fails.
pub(super) async fn serve_probes(
    listener: &TcpListener,
    secured: Option<Secured>,
    metrics: &Metrics,
) -> io::Error {
    let copy = listener.as_fd().try_clone_to_owned();
    match copy.and_then(|copy| TcpListener::from_std(copy.into())) {
        Ok(listener) => {
            let router = admin::starting_router("no name in `cluster.join` resolves yet");
            let dismissed = metrics.admin_connections_dismissed.clone();
            admin::serve(listener, secured, router, dismissed, pending()).await;
            pending().await
        }
        Err(error) => error,
    }
}

/// The runtime that serves the admin API until it is stopped or dropped.
#[derive(Debug)]
pub(super) struct AdminThreads {
    /// The runtime. It is taken out on drop, because a runtime must not be dropped normally in
    /// async code.
    runtime: Option<Runtime>,
    pub(super) handle: Handle,
    pub(super) background: Background,
    serving: JoinHandle<io::Result<()>>,
    opened: CancellationToken,
    /// The calls in flight.
    pub(super) running: TaskTracker,
    stopping: CancellationToken,
}

impl AdminThreads {
    /// Starts the admin API, which accepts connections after [`AdminThreads::open`].
    pub(super) fn start(
        listener: TcpListener,
        secured: Option<Secured>,
        state: AdminState,
        options: ServingOptions,
    ) -> io::Result<AdminThreads> {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(ADMIN_THREADS)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("admin")
            .enable_all();
        let runtime = builder.build()?;
        let listener = listener.into_std()?;
        let stopping = CancellationToken::new();
        let stopped = stopping.clone();
        let running = options.running.clone();
        let opened = CancellationToken::new();
        let opening = opened.clone().cancelled_owned();
        let dismissed = state.metrics.admin_connections_dismissed.clone();
        let (router, background) = {
            let _entered = runtime.enter();
            admin::router(state, options, runtime.handle().clone())
        };
        let serving = runtime.spawn(async move {
            // Register the listener with this runtime, so that new connections wake these threads.
            let listener = TcpListener::from_std(listener)?;
            if stopped.run_until_cancelled(opening).await.is_some() {
                admin::serve(
                    listener,
                    secured,
                    router,
                    dismissed,
                    stopped.cancelled_owned(),
                )
                .await;
            }
            Ok(())
        });
        Ok(AdminThreads {
            background,
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            serving,
            opened,
            running,
            stopping,
        })
    }

    pub(super) fn open(&self) {
        self.opened.cancel();
    }

    /// Stops accepting calls and waits for those in flight.
    pub(super) async fn stop(&mut self) {
        self.stopping.cancel();
        match (&mut self.serving).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => error!(%error, "the admin API could not be started"),
            Err(error) => error!(%error, "the admin API did not shut down cleanly"),
        }
        self.end_threads();
    }

    fn end_threads(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for AdminThreads {
    fn drop(&mut self) {
        self.end_threads();
    }
}
