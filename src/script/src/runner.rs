//! Chooses the thread on which a worker's scripts run.
//!
//! Luau can be interrupted only at calls and loops, so a limit cannot guarantee a short step. Each
//! team's scripts therefore have their own thread, with a lower priority. Other scripts run on the
//! worker, which is faster, and get such a thread for a while after a slow step. A script that loads
//! slowly keeps its thread while it is in use, and one with a raised CPU limit always has its own.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use raftgate_model::Name;
use tokio::sync::oneshot;

use crate::engine::CPU_TIME_MAX;
use crate::engines::{Engines, IDLE_TIMEOUT};
use crate::job::{Failure, Job, Step};

/// The stack size of a thread that runs scripts. Luau's compiler recurses for each nested expression.
pub const STACK_BYTES: usize = 16 * 1024 * 1024;

/// The CPU time of a step after which a script leaves the worker.
const SLOW_STEP: Duration = Duration::from_millis(2);
/// The number of steps that can wait for one thread.
const QUEUE_MAX: usize = 4096;
/// The maximum time for which a step waits and runs on such a thread.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The increase in the nice value, relative to the thread that starts it.
const NICENESS: i32 = 5;

type Stepped = (Box<Job>, Result<Step, Failure>);
type Queued = (Box<Job>, oneshot::Sender<Stepped>);

/// The owner of a thread.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    Team(Name),
    SlowPolicy(Name),
}

/// Runs the scripts of one worker.
#[derive(Default)]
pub struct Runner {
    engines: RefCell<Engines>,
    /// The queue of each thread, and the time of its last use. A thread ends with its queue.
    lanes: RefCell<HashMap<Lane, (SyncSender<Queued>, Instant)>>,
    /// The time of each slow policy's last slow step.
    slow: RefCell<HashMap<Name, Instant>>,
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Runner")
    }
}

impl Runner {
    /// Runs a job until it ends or needs something. `team` is the account that owns its policy.
    ///
    /// # Errors
    ///
    /// Fails if the script does, or if its thread is overloaded.
    pub async fn step(
        &self,
        mut job: Box<Job>,
        team: Option<&Name>,
    ) -> Result<(Box<Job>, Step), Failure> {
        if job.suspended.is_none() {
            let slow = || {
                self.slow
                    .borrow()
                    .contains_key(&job.instance)
                    .then(|| Lane::SlowPolicy(job.instance.clone()))
            };
            job.lane = match job.script.cpu_limit > Some(CPU_TIME_MAX) {
                true => Some(Lane::SlowPolicy(job.instance.clone())),
                false => team.cloned().map(Lane::Team).or_else(slow),
            };
        }

        let (mut job, step) = match job.lane.clone() {
            Some(lane) => self.on_lane(lane, job).await?,
            None => self.engines.borrow_mut().step(job),
        };
        // A script that cannot be loaded would be compiled for each request.
        if job.occupied >= SLOW_STEP || (step.is_err() && job.used.is_zero()) {
            self.engines.borrow_mut().forget(&job.instance);
            self.slow
                .borrow_mut()
                .insert(job.instance.clone(), Instant::now());
        }
        for (level, text) in job.logs.drain(..) {
            let policy = &job.policy;
            match level.as_str() {
                "Trace" | "Debug" => tracing::debug!(%policy, text, "a script logs"),
                "Info" => tracing::info!(%policy, text, "a script logs"),
                _ => tracing::warn!(%policy, text, "a script logs"),
            }
        }
        Ok((job, step?))
    }

    async fn on_lane(&self, lane: Lane, job: Box<Job>) -> Result<Stepped, Failure> {
        let overloaded =
            || Failure::new("it had to wait too long for slow scripts of the same owner");
        let (reply, replied) = oneshot::channel();
        {
            let mut lanes = self.lanes.borrow_mut();
            let queue = match lanes.remove(&lane) {
                Some((queue, _)) => queue,
                None => start_lane()
                    .map_err(|error| Failure::new(format!("its thread cannot start: {error}")))?,
            };
            let sent = queue.try_send((job, reply));
            if !matches!(sent, Err(mpsc::TrySendError::Disconnected(_))) {
                lanes.insert(lane, (queue, Instant::now()));
            }
        }
        let stepped = tokio::time::timeout(STEP_TIMEOUT, replied).await;
        stepped.ok().and_then(Result::ok).ok_or_else(overloaded)
    }

    /// Frees the states and threads that are idle. Call this every second.
    pub fn sweep(&self) {
        self.engines.borrow_mut().sweep();
        self.slow
            .borrow_mut()
            .retain(|_, at| at.elapsed() < IDLE_TIMEOUT);
        // A slow upload may suspend a script for minutes.
        self.lanes
            .borrow_mut()
            .retain(|_, (_, used_at)| used_at.elapsed() < 10 * IDLE_TIMEOUT);
    }
}

/// Starts a thread for scripts.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let builder = thread::Builder::new()
        .name("script".to_owned())
        .stack_size(STACK_BYTES);
    let spawned = builder.spawn(move || {
        raftgate_base::priority::lower(NICENESS);
        work();
    });
    spawned.map(drop)
}

fn start_lane() -> io::Result<SyncSender<Queued>> {
    let (queue, queued) = mpsc::sync_channel::<Queued>(QUEUE_MAX);
    spawn(move || {
        let mut engines = Engines::default();
        let mut swept_at = Instant::now();
        loop {
            match queued.recv_timeout(SWEEP_INTERVAL) {
                Ok((job, reply)) if !reply.is_closed() => drop(reply.send(engines.step(job))),
                Ok(_) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if swept_at.elapsed() >= SWEEP_INTERVAL {
                engines.sweep();
                swept_at = Instant::now();
            }
        }
    })?;
    Ok(queue)
}
