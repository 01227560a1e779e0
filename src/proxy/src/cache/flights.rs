//! Lets concurrent misses wait for one fetch.
//!
//! Requests are grouped by a hash. A waiter checks the result like any other entry, so a collision costs
//! only time.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::time;
use tokio::sync::watch;

use super::entry::{Entry, Key};
use super::store::Store;

/// The age after which no request waits for a fetch.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The time for which requests do not wait after a response that they could not share.
const PAUSE: Duration = Duration::from_secs(10);
/// The number of groups whose pause is remembered.
const PAUSE_SLOTS: u64 = 4096;

type Fetched = Option<(Key, Arc<Entry>)>;

#[derive(Debug, Default)]
pub(crate) struct Flights {
    hasher: RandomState,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    running: HashMap<u64, Waiter>,
    /// The group in each slot, and the end of its pause.
    pauses: HashMap<u64, (u64, Instant)>,
}

/// A request's part in its group.
pub(crate) enum Turn {
    Leads(Flight),
    Waits(Waiter),
    /// The request fetches for itself.
    Alone(Flight),
}

/// A fetch. Dropping it releases its waiters, so that one of them can take over.
pub(crate) struct Flight {
    store: Arc<Store>,
    group: u64,
    result: Option<watch::Sender<Fetched>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    result: watch::Receiver<Fetched>,
    started: Instant,
}

impl Flights {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Turn {
    /// Joins the group of the requests that have the same `facts`.
    pub(crate) fn take(store: &Arc<Store>, facts: impl Hash, may_collapse: bool) -> Turn {
        let group = store.flights.hasher.hash_one(facts);
        let flight = |result| Flight {
            store: Arc::clone(store),
            group,
            result,
        };
        let now = time::now();
        let mut state = store.flights.state();
        let is_paused = state
            .pauses
            .get(&(group % PAUSE_SLOTS))
            .is_some_and(|(own, end)| *own == group && now < *end);
        match state.running.get(&group) {
            _ if is_paused || !may_collapse => Turn::Alone(flight(None)),
            Some(waiter) if now < waiter.started + WAIT_MAX => Turn::Waits(waiter.clone()),
            Some(_) => Turn::Alone(flight(None)),
            None => {
                let (sender, result) = watch::channel(None);
                state.running.insert(
                    group,
                    Waiter {
                        result,
                        started: now,
                    },
                );
                Turn::Leads(flight(Some(sender)))
            }
        }
    }
}

impl Waiter {
    /// Waits for the end of the fetch, and returns its entry if it has one.
    pub(crate) async fn result(mut self) -> Fetched {
        let changed =
            tokio::time::timeout_at((self.started + WAIT_MAX).into(), self.result.changed());
        changed.await.ok()?.ok()?;
        self.result.borrow().clone()
    }
}

impl Flight {
    /// Stores an entry, and passes it to the waiters, because it may be evicted before they wake.
    pub(crate) fn finish(self, key: Key, entry: Arc<Entry>) {
        self.store.insert(key.clone(), &entry);
        if !entry.is_within(entry.terms.stale_while_revalidate) {
            return self.give_up();
        }
        let mut state = self.store.flights.state();
        if state
            .pauses
            .get(&(self.group % PAUSE_SLOTS))
            .is_some_and(|(own, _)| *own == self.group)
        {
            state.pauses.remove(&(self.group % PAUSE_SLOTS));
        }
        drop(state);
        if let Some(result) = &self.result {
            result.send_replace(Some((key, entry)));
        }
    }

    /// Releases the waiters, and lets the next requests fetch for themselves.
    pub(crate) fn give_up(self) {
        let pause = (self.group, time::now() + PAUSE);
        self.store
            .flights
            .state()
            .pauses
            .insert(self.group % PAUSE_SLOTS, pause);
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        if self.result.is_some() {
            self.store.flights.state().running.remove(&self.group);
        }
    }
}
