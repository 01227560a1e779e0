//! A node's background work. `server` has the one list of all tasks, and starts and stops them.
//!
//! A [`Task`] has a name, a place at which it runs, and the [`End`] at which it stops. Work for only
//! the leader is a controller, which `raft` turns into a task. Raft's own tasks are not in the list,
//! because they also run without a server.

use std::panic::AssertUnwindSafe;
use std::thread::JoinHandle;
use std::{fmt, io};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The step of a shutdown or a restart at which a task stops, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// Raft still runs, so the task can write or save what it has promised.
    BeforeRaft,
    /// Raft has stopped, and the store is about to close.
    AfterRaft,
    /// The process ends, or another one serves in its place.
    WithProcess,
}

enum Work {
    Control(BoxFuture<'static, ()>),
    Admin(BoxFuture<'static, ()>),
    Thread(Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>),
}

/// Background work that has not started yet.
pub struct Task {
    name: &'static str,
    end: End,
    work: Work,
    stop: CancellationToken,
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Task({})", self.name)
    }
}

async fn until(stop: CancellationToken, work: impl Future<Output = ()>) {
    stop.run_until_cancelled(work).await;
}

impl Task {
    fn of(name: &'static str, end: End, work: impl FnOnce(CancellationToken) -> Work) -> Task {
        let stop = CancellationToken::new();
        Task {
            name,
            end,
            work: work(stop.clone()),
            stop,
        }
    }

    /// Creates a task for Raft's runtime, so `work` must never block. It ends with the process.
    pub fn new(name: &'static str, work: impl Future<Output = ()> + Send + 'static) -> Task {
        Task::of(name, End::WithProcess, |stop| {
            Work::Control(until(stop, work).boxed())
        })
    }

    /// Creates such a task that is not dropped, but finishes its writes once its token is cancelled.
    pub fn flushing<F>(name: &'static str, work: impl FnOnce(CancellationToken) -> F) -> Task
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Task::of(name, End::BeforeRaft, |stop| {
            Work::Control(work(stop).boxed())
        })
    }

    /// Creates a task for the runtime of the admin API. It ends after Raft.
    pub fn on_admin(name: &'static str, work: impl Future<Output = ()> + Send + 'static) -> Task {
        Task::of(name, End::AfterRaft, |stop| {
            Work::Admin(until(stop, work).boxed())
        })
    }

    /// Creates a task with its own thread, which can spawn local tasks and delays no heartbeat. It ends
    /// after Raft.
    pub fn on_thread<F>(name: &'static str, work: impl FnOnce() -> F + Send + 'static) -> Task
    where
        F: Future<Output = ()> + 'static,
    {
        Task::of(name, End::AfterRaft, |stop| {
            Work::Thread(Box::new(|| {
                until(stop, async { work().await }).boxed_local()
            }))
        })
    }

    /// Changes the step at which the task stops.
    #[must_use]
    pub fn ending(self, end: End) -> Task {
        Task { end, ..self }
    }

    /// Returns the name in logs and in `status`.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns true if the task must start in the runtime of the admin API.
    pub fn is_for_admin(&self) -> bool {
        matches!(self.work, Work::Admin(_))
    }

    /// Makes the task panic after its work has been polled once.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_panic(self) -> Task {
        async fn panicking(work: impl Future<Output = ()>) {
            work.now_or_never();
            std::panic::resume_unwind(Box::new(()));
        }
        let work = match self.work {
            Work::Control(work) => Work::Control(panicking(work).boxed()),
            Work::Admin(work) => Work::Admin(panicking(work).boxed()),
            Work::Thread(work) => Work::Thread(Box::new(|| panicking(work()).boxed_local())),
        };
        Task { work, ..self }
    }

    /// Starts the task in the current runtime or on its thread. A panic is logged, and calls `on_panic`.
    ///
    /// # Errors
    ///
    /// Fails if the thread or its runtime cannot be created.
    pub fn start(self, on_panic: impl FnOnce() + Send + 'static) -> io::Result<Running> {
        let Task {
            name,
            end,
            work,
            stop,
        } = self;
        let ended = CancellationToken::new();
        let watch = Watch {
            name,
            on_panic: Box::new(on_panic),
            ended_guard: ended.clone().drop_guard(),
        };
        let thread = match work {
            Work::Control(work) | Work::Admin(work) => {
                tokio::spawn(async { drop(watch.over(work).await) });
                None
            }
            Work::Thread(work) => {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                let run = move || {
                    let ended = tokio::task::LocalSet::new().block_on(&runtime, watch.over(work()));
                    // Do not wait, because a hostname lookup may block a thread for a long time.
                    runtime.shutdown_background();
                    drop(ended);
                };
                Some(
                    std::thread::Builder::new()
                        .name(name.to_owned())
                        .spawn(run)?,
                )
            }
        };
        Ok(Running {
            end,
            stop,
            ended,
            thread,
        })
    }
}

/// The observer of a running task's end.
struct Watch {
    name: &'static str,
    on_panic: Box<dyn FnOnce() + Send>,
    ended_guard: DropGuard,
}

impl Watch {
    /// Runs `work`, and returns the guard whose drop announces the task's end.
    async fn over(self, work: impl Future<Output = ()>) -> DropGuard {
        if AssertUnwindSafe(work).catch_unwind().await.is_err() {
            tracing::error!(
                task = self.name,
                "a background task has panicked; restart the node"
            );
            (self.on_panic)();
        }
        self.ended_guard
    }
}

/// A started task. Dropping it stops the task, and blocks until its own thread has ended, if it has one.
#[derive(Debug)]
pub struct Running {
    end: End,
    stop: CancellationToken,
    ended: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Running {
    /// Returns the step at which the task stops.
    pub fn end(&self) -> End {
        self.end
    }

    /// Stops the task, and waits until it has ended.
    pub async fn stop(self) {
        self.stop.cancel();
        self.ended.cancelled().await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.cancel();
        // The thread has caught and reported any panic of its work.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
