//! Compiles the replicated state into the live table.
//!
//! A dedicated thread receives states through a watch channel, so that a burst of changes results
//! in a single table, and compiling never delays `apply` or a request. The thread builds the next
//! snapshot from the differences and publishes it. Requests may hold old snapshots for as long as
//! they need. The thread keeps each old snapshot until no other references remain, and then frees
//! it, because dropping a million routes takes 0.3 s and would stall a worker.
//!
//! Until the node is ready to serve ([`Publisher::start`]), the thread compiles tables without
//! publishing them, so only the latest changes remain to be compiled for the first published table.
//! With a million routes this saves two seconds at startup, because compiling overlaps with reading
//! the log.
//!
//! When idle, the thread compares the live table with one compiled from scratch, a few resources at
//! a time. Any difference raises the divergence alarm and causes the table to be rebuilt.

mod trials;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use raftgate_base::time;
use raftgate_model::{Endpoints, ResourceKey, State};
use raftgate_observe::{KnownBug, Metrics, crash_point};
use raftgate_table::{Live, Snapshot};
use tokio::sync::{oneshot, watch};

use self::trials::TrialTables;

/// The minimum interval between tables during a burst of changes. When changes are batched into one
/// table, the table's nodes are copied only once.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(1);
/// The number of revisions in one table that counts as a burst. Writers wait until their table is
/// published, so a pause would only add latency if there are fewer concurrent writers than this.
const BURST_REVISIONS: u64 = 8;
/// The interval at which retired snapshots are checked and freed if unused.
const RETIRED_INTERVAL: Duration = Duration::from_millis(200);

/// The least time between a change and the preparation of the index, and its ratio to the time of the last one.
const PREPARE_DELAY: Duration = Duration::from_millis(50);
const PREPARE_DELAY_FACTOR: u32 = 9;

/// The interval between consistency-check batches.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for one batch, which is also the longest that the check can delay a change. The
/// check uses 1% of a core, regardless of the table's size.
const CHECK_TIME: Duration = Duration::from_millis(1);
/// The maximum number of resources in one batch.
const CHECK_RESOURCES: usize = 256;
/// The number of resources checked between clock reads. In a large table, whose documents are not
/// cached, each resource takes 20 microseconds to check.
const CHECK_STEP: usize = 8;
/// The pause between complete passes of the consistency check.
const CHECK_PAUSE: Duration = Duration::from_secs(2);
/// The pause after a pass is at least this many times the duration of the pass, so that a large
/// table at rest costs a tenth of a percent of a core.
const CHECK_PAUSE_FACTOR: u32 = 9;

/// A handle to the publisher thread, which stops when this handle or the state's sender is dropped.
#[derive(Debug)]
pub struct Publisher {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Publisher {
    /// Starts the thread. It publishes nothing until `begin` signals that the node is ready to
    /// serve, and then immediately publishes the current state.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread or its runtime cannot be created.
    pub fn start(
        states: watch::Receiver<State>,
        begin: oneshot::Receiver<()>,
        live: Arc<Live>,
        metrics: Metrics,
    ) -> io::Result<Publisher> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()?;
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            let frozen = metrics.table_frozen.clone();
            frozen.set(live.held().is_some().into());
            let publish = async {
                tokio::select! {
                    _ = stopped => {}
                    () = Publisher::follow(states, begin, Arc::clone(&live), metrics) => {}
                }
            };
            if catch_unwind(AssertUnwindSafe(|| runtime.block_on(publish))).is_err() {
                tracing::error!(
                    "the publisher has panicked, so this node serves no further change"
                );
                live.note_publisher_failed();
                frozen.set(1);
            }
        };
        let thread = std::thread::Builder::new()
            .name("publisher".into())
            .spawn(run)?;
        Ok(Publisher {
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// Runs the publisher on the caller's task instead of a thread, for simulations.
    pub async fn follow(
        states: watch::Receiver<State>,
        begin: oneshot::Receiver<()>,
        live: Arc<Live>,
        metrics: Metrics,
    ) {
        let published = State::default();
        let prepared = None;
        let local_endpoints = live.local_endpoints();
        PublisherTask {
            states,
            local_endpoints,
            trials: TrialTables::new(&live),
            held: None,
            live,
            metrics,
            published,
            prepared,
            retired: Vec::new(),
            check: Check::new(),
            index_due: None,
            index_delay: PREPARE_DELAY,
        }
        .run(begin)
        .await;
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("publisher panicked");
        }
    }
}

struct PublisherTask {
    states: watch::Receiver<State>,
    local_endpoints: watch::Receiver<Option<Endpoints>>,
    live: Arc<Live>,
    metrics: Metrics,
    /// The state from which the live or the prepared snapshot was built.
    published: State,
    /// The table that was compiled ahead of the first publication.
    prepared: Option<Snapshot>,
    trials: TrialTables,
    /// The resources of the held revision, once they are known.
    held: Option<State>,
    retired: Vec<Arc<Snapshot>>,
    check: Check,
    /// The time at which the live table's index is prepared, and the delay after the next change.
    index_due: Option<tokio::time::Instant>,
    index_delay: Duration,
}

/// The progress of the live table's consistency check.
struct Check {
    /// The last resource of the previous batch.
    after: Option<ResourceKey>,
    due: tokio::time::Instant,
    /// The number of batches in this pass.
    batch_count: u32,
}

impl Check {
    fn new() -> Check {
        Check {
            after: None,
            batch_count: 0,
            due: tokio::time::Instant::now() + CHECK_PAUSE,
        }
    }
}

impl PublisherTask {
    async fn run(mut self, begin: oneshot::Receiver<()>) {
        if !self.prepare_until(begin).await {
            return;
        }
        let keyring = self.live.keyring();
        let mut keys_added = keyring.added();
        keys_added.mark_changed();
        self.states.mark_changed();
        loop {
            tokio::select! {
                biased;
                Ok(()) = keys_added.changed() => {
                    if keyring.activate() {
                        self.rebuild();
                    }
                }
                changed = self.states.changed() => match changed {
                    Ok(()) => {
                        if self.publish() >= BURST_REVISIONS {
                            tokio::time::sleep(PUBLISH_INTERVAL).await;
                        }
                    }
                    Err(_) => return,
                },
                Ok(()) = self.local_endpoints.changed() => {
                    self.publish();
                }
                () = self.trials.changed(&self.live) => self.publish_trials(),
                () = tokio::time::sleep(RETIRED_INTERVAL), if !self.retired.is_empty() => {}
                () = tokio::time::sleep_until(self.check.due.min(self.index_due.unwrap_or(self.check.due))) => {}
            }
            if self
                .index_due
                .take_if(|due| *due <= tokio::time::Instant::now())
                .is_some()
            {
                self.prepare_index();
            }
            // After a slow start, the check may be due before the first table has been published.
            if self.check.due <= tokio::time::Instant::now()
                && self.live.load().published_at().is_some()
            {
                self.check();
            }
            self.retired
                .retain(|snapshot| Arc::strong_count(snapshot) > 1);
        }
    }

    /// Keeps an unpublished table up to date until `begin` fires. Returns false if `begin` will
    /// never fire.
    async fn prepare_until(&mut self, mut begin: oneshot::Receiver<()>) -> bool {
        self.states.mark_changed();
        loop {
            tokio::select! {
                biased;
                begun = &mut begin => return begun.is_ok(),
                changed = self.states.changed() => match changed {
                    Ok(()) => self.prepare(),
                    // The state can no longer change, but the current one can still be served.
                    Err(_) => return begin.await.is_ok(),
                },
            }
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }

    fn prepare(&mut self) {
        let state = self.states.borrow_and_update().clone();
        // Don't compile a table yet if a staged upload is likely to replace most of the state.
        let is_premature = state.staged_operation_count() > state.len() / 2;
        if state.is_empty() || is_premature || self.live.held().is_some() {
            return;
        }
        self.prepared = Some(match self.prepared.take() {
            Some(prepared) => prepared.updated(&self.published, &state),
            None => self.live.load().rebuilt(&state),
        });
        self.published = state;
    }

    /// Rebuilds the live table with the node's current keys.
    fn rebuild(&mut self) {
        let live = self.live.load();
        // There is nothing to rebuild before the first table is published.
        if live.published_at().is_some() {
            self.store(live.rebuilt(&self.published), live);
            self.check = Check::new();
        }
        self.prepared = None;
    }

    /// Publishes `next`, which was built from `self.published`, with its trials in place of `old`.
    fn store(&mut self, mut next: Snapshot, old: Arc<Snapshot>) {
        next.set_trial_tables(self.trials.follow(&self.published, &next));
        let next = Arc::new(next);
        self.live.store(Arc::clone(&next));
        self.export(&old, &next);
        // The tables of trials are freed here too, after the snapshot that contains them.
        let of_trials = old.trial_tables().iter().map(|it| Arc::clone(&it.table));
        let of_trials = Vec::from_iter(of_trials);
        self.retired.push(old);
        self.retired.extend(of_trials);
        self.index_due
            .get_or_insert(tokio::time::Instant::now() + self.index_delay);
    }

    fn prepare_index(&mut self) {
        let start = tokio::time::Instant::now();
        let live = self.live.load();
        live.index.prepare();
        live.trial_tables()
            .iter()
            .for_each(|trial| trial.table.index.prepare());
        self.index_delay = PREPARE_DELAY.max(start.elapsed() * PREPARE_DELAY_FACTOR);
    }

    /// Publishes the same revision with the present trials.
    fn publish_trials(&mut self) {
        let live = self.live.load();
        if live.published_at().is_some() {
            self.store(Snapshot::clone(&live), live);
        }
    }

    /// Returns the state to serve. Returns `None` if the history lacks the held revision.
    fn served_state(&mut self) -> Option<State> {
        let state = self.states.borrow_and_update().clone();
        let Some(revision) = self.live.held() else {
            return Some(state);
        };
        self.held = self.held.take().or_else(|| state.at(revision));
        Some(state.holding(self.held.as_ref()?))
    }

    fn check(&mut self) {
        let live = self.live.load();
        match self.check_batch(&live) {
            Ok(after) => {
                let done = self.check.batch_count + 1;
                let (pause, batch_count) = match after {
                    Some(_) => (CHECK_INTERVAL, done),
                    None => (
                        CHECK_PAUSE.max(CHECK_INTERVAL * done * CHECK_PAUSE_FACTOR),
                        0,
                    ),
                };
                self.check = Check {
                    after,
                    due: tokio::time::Instant::now() + pause,
                    batch_count,
                };
            }
            Err(what) => {
                tracing::error!(what, revision = %live.revision,
                    "DIVERGED: the routing table differs from the configuration; rebuilding it");
                self.live.raise_divergence(&what);
                self.metrics.divergences.with_label_values(&["table"]).inc();
                self.metrics.table_diverged.set(1);
                self.store(live.rebuilt(&self.published), live);
                self.check = Check::new();
            }
        }
    }

    /// Checks the next batch. Returns the key to continue after, or `None` at the end of the table.
    fn check_batch(&self, live: &Snapshot) -> Result<Option<ResourceKey>, String> {
        let begun = time::now();
        let mut after = self.check.after.clone();
        for _ in 0..CHECK_RESOURCES / CHECK_STEP {
            after = live.check(&self.published, after.as_ref(), CHECK_STEP)?;
            if after.is_none() || time::since(begun) >= CHECK_TIME {
                break;
            }
        }
        Ok(after)
    }

    /// Publishes the current state, and returns the number of revisions that became live.
    fn publish(&mut self) -> u64 {
        let started = time::now();
        let Some(state) = self.served_state() else {
            return 0;
        };
        let has_local_endpoints = self.local_endpoints.borrow_and_update().is_some();
        let state = if has_local_endpoints {
            self.live.with_local_endpoints(state)
        } else {
            state
        };
        let old = self.live.load();
        let is_first = old.published_at().is_none();
        let is_same = old.revision == state.revision()
            && old.digest == state.digest()
            && old.endpoints_version == state.endpoints().version()
            && old.status().version() == state.status().version()
            && old.access_version() == state.access().version()
            && old.is_upgraded() == state.is_upgraded()
            && old.has_local_endpoints == has_local_endpoints;
        // The abort of a trial changes nothing else.
        let has_same_trials = self.published.trial_uploads().eq(state.trial_uploads());
        if !is_first && is_same && has_same_trials {
            return 0;
        }
        let mut next = match self.prepared.take() {
            Some(prepared) => prepared.updated(&self.published, &state),
            None if is_first => old.rebuilt(&state),
            None if KnownBug::StaleTable.is_on() => old.updated(&state, &state),
            None => old.updated(&self.published, &state),
        };
        next.has_local_endpoints = has_local_endpoints;
        let revision_count = next.revision.0.saturating_sub(old.revision.0);
        crash_point("table-built");
        self.published = state;
        self.store(next, old);
        crash_point("table-published");
        self.metrics
            .table_publish_duration
            .observe(time::since(started).as_secs_f64());
        revision_count
    }

    /// Updates the table's metrics. They describe what is served, so `live` must be published.
    fn export(&self, old: &Snapshot, live: &Snapshot) {
        let metrics = &self.metrics;
        let counts = live.counts();
        self.note_certificates(old, live);
        metrics.table_routes.set(counts.routes as i64);
        metrics.table_services.set(counts.services as i64);
        metrics.table_not_compiled.set(counts.not_compiled as i64);
        metrics.table_revision.set(live.revision.0 as i64);
        tracing::debug!(revision = %live.revision, routes = counts.routes, services = counts.services,
            "table published");
    }

    /// Updates the expiry metric for the certificates that changed.
    fn note_certificates(&self, old: &Snapshot, next: &Snapshot) {
        let expiry = &self.metrics.certificate_expiry;
        for (before, after) in next.certificate_changes(old) {
            match (before, after) {
                (_, Some(certificate)) => expiry
                    .with_label_values(&[certificate.name.as_str()])
                    .set(certificate.chain_end()),
                // An error only means that the series did not exist.
                (Some(certificate), None) => {
                    _ = expiry.remove_label_values(&[certificate.name.as_str()])
                }
                (None, None) => {}
            }
        }
    }
}
