//! Counts the responses of the requests that take part in trials on one worker.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::HeaderValue;
use raftgate_model::trial::{Outcome, Seat, Tally, TrialId};
use raftgate_table::Snapshot;
use raftgate_table::trial::Trial;

/// The trials that a worker knows.
#[derive(Debug, Default)]
pub(crate) struct WorkerTrials(RefCell<Vec<Rc<Counter>>>);

/// One worker's part of a trial.
#[derive(Debug)]
struct Counter {
    trial: Arc<Trial>,
    tally: RefCell<Tally>,
}

impl WorkerTrials {
    fn counter(&self, trial: &Arc<Trial>) -> Rc<Counter> {
        let mut all = self.0.borrow_mut();
        if let Some(known) = all.iter().find(|it| Arc::ptr_eq(&it.trial, trial)) {
            return Rc::clone(known);
        }
        Rc::clone(all.push_mut(Rc::new(Counter {
            trial: Arc::clone(trial),
            tally: RefCell::default(),
        })))
    }

    /// Adds a request to a group.
    pub(crate) fn join(&self, trial: &Arc<Trial>, seat: Seat) -> Participant {
        Participant {
            counter: self.counter(trial),
            seat,
        }
    }

    /// Reports the counts as the worker `index` of `count`.
    pub(super) fn tick(&self, table: &Snapshot, index: usize, count: usize, now: Instant) {
        let tables = table.trial_tables().iter();
        let counters = Vec::from_iter(tables.map(|tried| self.counter(&tried.trial)));
        for counter in &counters {
            let tally = counter.tally.borrow().clone();
            counter.trial.note_worker(index, count, tally, now);
        }
        self.0.replace(counters);
    }
}

/// A request in one of the groups.
#[derive(Debug)]
pub(crate) struct Participant {
    counter: Rc<Counter>,
    seat: Seat,
}

impl Participant {
    pub(super) fn slow_after(&self) -> Duration {
        self.counter.trial.slow_after
    }

    /// Replaces the request's outcome.
    pub(super) fn note(&self, earlier: Option<Outcome>, outcome: Outcome) {
        self.counter
            .tally
            .borrow_mut()
            .note_outcome(&self.seat, earlier, outcome);
    }
}

/// A request's part in the trials.
#[derive(Debug, Default)]
pub(crate) struct Part {
    /// The trial whose table serves the request.
    pub(crate) served_by: Option<TrialId>,
    /// The request's place in a group, until it is watched.
    pub(crate) participant: Option<Participant>,
    /// The cookies that keep the client in its groups.
    pub(crate) cookies: Vec<HeaderValue>,
}
