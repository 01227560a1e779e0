//! Compiles the replicated state into the live table.
//!
//! Its own thread receives states through a watch channel, so that a burst of changes becomes one table, and compiling never
//! delays `apply` or a request. It builds the next snapshot from the differences and publishes it. Requests may hold old
//! snapshots for as long as they need; the thread keeps those as well until it holds the last reference, and frees them there:
//! dropping a million routes takes 0.3 s, which would stall a worker.
//!
//! Until the node may serve ([`Publisher::start`]) the thread compiles tables without publishing them. The first one then costs
//! no more than the latest changes. With a million routes this saves two seconds at startup, because it overlaps with reading the
//! log.
//!
//! When idle, the thread compares the live table with one compiled from scratch, a few resources at a time. A difference raises
//! the divergence alarm, and the table is rebuilt.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};

use crate::model::{Endpoints, ResourceKey, State};
use crate::observe::{KnownBug, Metrics, crash_point};
use crate::table::{Live, Snapshot};

/// Between two publications of a burst at least: each table takes some of its changes, and costs one round of copied nodes for all.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(1);
/// Revisions in one table from which on it is a burst. Whoever writes gets the response once the table is published, so that fewer writers than
/// that write no faster for a pause, and would only wait for it.
const BURST_REVISIONS: u64 = 8;
/// How often retired snapshots are looked at, while there are any.
const RETIRED_INTERVAL: Duration = Duration::from_millis(200);

/// Between two pieces of the check.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a piece takes, which a change may wait for it: a hundredth of a core, however large the table is.
const CHECK_TIME: Duration = Duration::from_millis(1);
/// Resources of one piece at most.
const CHECK_RESOURCES: usize = 256;
/// Resources between two looks at the clock. Of a large table, whose documents no cache holds, one takes 20 microseconds.
const CHECK_STEP: usize = 8;
/// Between two passes of the check over the whole table.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// The running publisher. It ends when the State's sender, or this handle, is gone.
#[derive(Debug)]
pub struct Publisher {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Publisher {
    /// Starts the thread. It publishes nothing before `begin` fires (the cold start's gate), then the present State at once.
    ///
    /// Errors: no thread or runtime could be made.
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
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = Publisher::follow(states, begin, live, metrics) => {}
                }
            });
        };
        let thread = std::thread::Builder::new()
            .name("publisher".into())
            .spawn(run)?;
        Ok(Publisher {
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// What the thread does, for who brings a task of his own: a simulation.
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
            live,
            metrics,
            published,
            prepared,
            retired: Vec::new(),
            check: Check::new(),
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
    /// What the live snapshot was made of, or the prepared one.
    published: State,
    /// The table that is ready for when the first may be published.
    prepared: Option<Snapshot>,
    retired: Vec<Arc<Snapshot>>,
    check: Check,
}

/// How far the check of the live table has come.
struct Check {
    /// The resource that the last piece ended with.
    after: Option<ResourceKey>,
    due: tokio::time::Instant,
}

impl Check {
    fn new() -> Check {
        Check {
            after: None,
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
                () = tokio::time::sleep(RETIRED_INTERVAL), if !self.retired.is_empty() => {}
                () = tokio::time::sleep_until(self.check.due) => {}
            }
            // After a slow start the check is due before the first table is published.
            if self.check.due <= tokio::time::Instant::now()
                && self.live.load().published_at().is_some()
            {
                self.check();
            }
            self.retired
                .retain(|snapshot| Arc::strong_count(snapshot) > 1);
        }
    }

    /// Follows State with a table that is not published yet. False: it never will be.
    async fn prepare_until(&mut self, mut begin: oneshot::Receiver<()>) -> bool {
        self.states.mark_changed();
        loop {
            tokio::select! {
                biased;
                begun = &mut begin => return begun.is_ok(),
                changed = self.states.changed() => match changed {
                    Ok(()) => self.prepare(),
                    // Nothing changes any more, and what there is can still be served.
                    Err(_) => return begin.await.is_ok(),
                },
            }
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }

    fn prepare(&mut self) {
        let state = self.states.borrow_and_update().clone();
        // An upload that changes most of it may be about to become live: then a table of what is before would be for nothing.
        if state.is_empty() || state.staged_operation_count() > state.len() / 2 {
            return;
        }
        self.prepared = Some(match self.prepared.take() {
            Some(prepared) => prepared.updated(&self.published, &state),
            None => self.live.load().rebuilt(&state),
        });
        self.published = state;
    }

    /// Makes the live table anew, with the node's present keys.
    fn rebuild(&mut self) {
        let live = self.live.load();
        // Before the first table there is nothing to be made anew.
        if live.published_at().is_some() {
            let next = live.rebuilt(&self.published);
            self.note_certificates(&live, &next);
            self.metrics
                .table_not_compiled
                .set(next.counts().not_compiled as i64);
            self.live.store(Arc::new(next));
            self.retired.push(live);
            self.check = Check::new();
        }
        self.prepared = None;
    }

    fn check(&mut self) {
        let live = self.live.load();
        match self.check_piece(&live) {
            Ok(after) => {
                let pause = if after.is_some() {
                    CHECK_INTERVAL
                } else {
                    CHECK_PAUSE
                };
                self.check = Check {
                    after,
                    due: tokio::time::Instant::now() + pause,
                };
            }
            Err(what) => {
                tracing::error!(what, revision = %live.revision, "DIVERGED: the routing table differs from the configuration; rebuilding it");
                self.live.raise_divergence(&what);
                self.metrics.divergences.with_label_values(&["table"]).inc();
                self.metrics.table_diverged.set(1);
                self.live.store(Arc::new(live.rebuilt(&self.published)));
                self.retired.push(live);
                self.check = Check::new();
            }
        }
    }

    /// Checks the next piece; gives where the one after it begins.
    fn check_piece(&self, live: &Snapshot) -> Result<Option<ResourceKey>, String> {
        let begun = Instant::now();
        let mut after = self.check.after.clone();
        for _ in 0..CHECK_RESOURCES / CHECK_STEP {
            after = live.check(&self.published, after.as_ref(), CHECK_STEP)?;
            if after.is_none() || begun.elapsed() >= CHECK_TIME {
                break;
            }
        }
        Ok(after)
    }

    /// Publishes the present State. Gives the number of revisions that went live with it.
    fn publish(&mut self) -> u64 {
        let started = Instant::now();
        let state = self.states.borrow_and_update().clone();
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
            && old.has_local_endpoints == has_local_endpoints;
        if !is_first && is_same {
            return 0;
        }
        let mut next = match self.prepared.take() {
            Some(prepared) => prepared.updated(&self.published, &state),
            None if is_first => old.rebuilt(&state),
            None if KnownBug::StaleTable.is_on() => old.updated(&state, &state),
            None => old.updated(&self.published, &state),
        };
        next.has_local_endpoints = has_local_endpoints;
        let revision = next.revision;
        let counts = next.counts();
        self.note_certificates(&old, &next);
        crash_point("table-built");
        self.live.store(Arc::new(next));
        crash_point("table-published");
        self.metrics.table_revision.set(revision.0 as i64);
        self.metrics.table_routes.set(counts.routes as i64);
        self.metrics.table_services.set(counts.services as i64);
        self.metrics
            .table_not_compiled
            .set(counts.not_compiled as i64);
        self.metrics
            .table_publish_duration
            .observe(started.elapsed().as_secs_f64());
        tracing::debug!(%revision, routes = counts.routes, services = counts.services, "table published");
        let revision_count = revision.0.saturating_sub(old.revision.0);
        self.retired.push(old);
        self.published = state;
        revision_count
    }

    /// Tells when the certificates expire that changed.
    fn note_certificates(&self, old: &Snapshot, next: &Snapshot) {
        let expiry = &self.metrics.certificate_expiry;
        for (before, after) in next.certificate_changes(old) {
            match (before, after) {
                (_, Some(certificate)) => expiry
                    .with_label_values(&[certificate.name.as_str()])
                    .set(certificate.not_after),
                // An error says that there was none.
                (Some(certificate), None) => {
                    _ = expiry.remove_label_values(&[certificate.name.as_str()])
                }
                (None, None) => {}
            }
        }
    }
}
