//! Counts the responses of the requests that take part in trials on one worker.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Instant;

use http::HeaderMap;

use crate::message::grpc;
use crate::model::Name;
use crate::model::trial::{Group, Response, Tally, TrialId};
use crate::table::Snapshot;
use crate::table::trial::Trial;

/// The trials that a worker knows.
#[derive(Debug, Default)]
pub(crate) struct WorkerTrials(RefCell<Vec<Rc<Counter>>>);

/// One worker's part of a trial.
#[derive(Debug)]
struct Counter {
    trial: Arc<Trial>,
    tally: RefCell<Tally>,
    /// The requests that may still turn out to be slow.
    waiting: RefCell<Vec<Weak<Participant>>>,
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
            waiting: RefCell::default(),
        })))
    }

    /// Adds a request of `route` to a group.
    pub(crate) fn join(
        &self,
        trial: &Arc<Trial>,
        group: Group,
        route: Name,
        now: Instant,
    ) -> Rc<Participant> {
        let counter = self.counter(trial);
        let participant = Rc::new(Participant {
            counter: Rc::clone(&counter),
            group,
            route,
            slow_at: now + trial.slow_after,
            response: Cell::new(None),
        });
        let mut waiting = counter.waiting.borrow_mut();
        waiting.push(Rc::downgrade(&participant));
        participant
    }

    /// Counts the requests that have become slow, and reports as the worker `index` of `count`.
    pub(super) fn tick(&self, table: &Snapshot, index: usize, count: usize, now: Instant) {
        let tables = table.trial_tables().iter();
        let counters = Vec::from_iter(tables.map(|tried| self.counter(&tried.trial)));
        for counter in &counters {
            counter.waiting.borrow_mut().retain(|participant| {
                let participant = participant.upgrade();
                let waiting = participant.filter(|it| it.response.get().is_none());
                waiting.is_some_and(|waiting| {
                    if waiting.slow_at <= now {
                        waiting.note(Response::MISSING);
                    }
                    now < waiting.slow_at
                })
            });
            let tally = counter.tally.borrow().clone();
            counter.trial.note_worker(index, count, tally, now);
        }
        self.0.replace(counters);
    }
}

/// A request in one of the groups. Its result can change until it ends.
#[derive(Debug)]
pub(crate) struct Participant {
    counter: Rc<Counter>,
    group: Group,
    route: Name,
    slow_at: Instant,
    response: Cell<Option<Response>>,
}

impl Participant {
    /// Replaces the request's result.
    pub(crate) fn note(&self, response: Response) {
        let earlier = self.response.replace(Some(response));
        let mut tally = self.counter.tally.borrow_mut();
        tally.note(self.group, self.route.as_str(), earlier, response);
    }

    /// Counts the response's headers.
    pub(crate) fn note_headers(&self, status: u16, headers: &HeaderMap) {
        let status = grpc::http_status(headers).unwrap_or(status);
        self.note(Response::of(status, Instant::now() >= self.slow_at));
    }

    /// Counts the error with which a gRPC call has ended.
    pub(crate) fn note_trailers(&self, trailers: &HeaderMap) {
        if let Some(status) = grpc::http_status(trailers) {
            self.note(Response(status));
        }
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.note(Response::BROKEN);
        } else if self.response.get().is_none() {
            self.note(Response::MISSING);
        }
    }
}

/// A request's part in a trial.
#[derive(Debug)]
pub(crate) struct Part {
    /// The trial whose table serves the request.
    pub(crate) served_by: Option<TrialId>,
    /// The request's place in a group, unless its session has chosen the table.
    pub(crate) participant: Option<Rc<Participant>>,
}
