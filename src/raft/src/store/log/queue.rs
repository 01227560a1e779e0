//! The ordered queue of jobs for the log writer.

use std::collections::VecDeque;
use std::io;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::store::types::{Entry, LogId, TypeConfig, Vote};

/// A unit of work for the writer.
pub(crate) enum Job {
    /// Appends entries. The permit limits the total size of queued entries.
    Append {
        entries: Vec<Entry>,
        waiter: Waiter,
        permit: OwnedSemaphorePermit,
    },
    /// Removes all entries after a log ID.
    Truncate {
        after: Option<LogId>,
        waiter: Waiter,
    },
    /// Removes all entries up to and including a log ID.
    Purge(LogId),
    /// Saves the vote.
    Vote { vote: Vote, waiter: Waiter },
    /// Saves that the candidate of the stored vote has won.
    Elected(Vote),
    /// Raises or removes the floor.
    Floor {
        floor: Option<LogId>,
        waiter: Waiter,
    },
    /// Saves the committed log ID by the given time.
    Committed(Option<LogId>, Instant),
    /// Makes all earlier jobs durable without a delay.
    Sync(Waiter),
}

/// The party to notify when a job is durable.
pub(crate) enum Waiter {
    /// An openraft callback.
    Callback(IOFlushed<TypeConfig>),
    /// A log store method that is waiting for the result.
    Done(oneshot::Sender<io::Result<()>>),
}

impl Waiter {
    /// Delivers the job's result.
    pub(crate) fn complete(self, result: io::Result<()>) {
        match self {
            Waiter::Callback(callback) => callback.io_completed(result),
            // Sending fails only if the caller was cancelled.
            Waiter::Done(sender) => drop(sender.send(result)),
        }
    }
}

impl Job {
    /// Notifies the job's waiter, if any, of a failure.
    pub(crate) fn fail(self, reason: &str) {
        match self {
            Job::Append { waiter, .. }
            | Job::Truncate { waiter, .. }
            | Job::Floor { waiter, .. }
            | Job::Vote { waiter, .. }
            | Job::Sync(waiter) => {
                waiter.complete(Err(io::Error::other(reason.to_owned())));
            }
            Job::Purge(_) | Job::Elected(_) | Job::Committed(..) => {}
        }
    }
}

/// The queue from the log store to the writer, which is the only consumer. The queue's size is
/// bounded by the permits that append jobs hold.
#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    closed: bool,
    /// The time at which the writer looks at the queue without being woken.
    next_look: Option<Instant>,
}

/// The result of [`Queue::take`].
pub(crate) enum Taken {
    /// All queued jobs. Empty if the deadline passed first.
    Jobs(VecDeque<Job>),
    /// The queue is closed and empty.
    Closed,
}

impl Queue {
    /// Adds a job, or returns it as the error if the queue is closed.
    pub(crate) fn push(&self, job: Job) -> Result<(), Job> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(job);
        }
        let can_wait = matches!(job, Job::Committed(_, due) if state.next_look.is_some_and(|look| look <= due));
        state.jobs.push_back(job);
        drop(state);
        if !can_wait {
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Rejects further jobs. Jobs that are already queued are still delivered.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.wake.notify_one();
    }

    /// Removes and returns all queued jobs. If there are none, waits for one until `deadline`.
    pub(crate) async fn take(&self, deadline: Option<Instant>) -> Taken {
        self.state.lock().next_look = deadline;
        loop {
            if let Some(taken) = self.take_now() {
                return taken;
            }
            let woken = self.wake.notified();
            match deadline {
                None => woken.await,
                Some(deadline) => {
                    if timeout_at(deadline, woken).await.is_err() {
                        return self
                            .take_now()
                            .unwrap_or_else(|| Taken::Jobs(VecDeque::new()));
                    }
                }
            }
        }
    }

    /// Removes all queued jobs without waiting. Returns `None` if the queue is open and empty.
    fn take_now(&self) -> Option<Taken> {
        let mut state = self.state.lock();
        match (state.jobs.is_empty(), state.closed) {
            (false, _) => Some(Taken::Jobs(std::mem::take(&mut state.jobs))),
            (true, true) => Some(Taken::Closed),
            (true, false) => None,
        }
    }
}
