//! Sends this node's counts for quotas to the log. It runs on every node.
//!
//! Reports that cannot be sent are saved, together with drafts of the following ones, and the next process sends them
//! under their original IDs. The file is removed before a further report is made, because that
//! would reuse a draft's ID.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::clock;
use raftgate_base::task::Task;
use raftgate_model::usage::{Entry, Report, ReportId};
use raftgate_model::{Command, Outcome};
use raftgate_observe::KnownBug;
use raftgate_raft::Node;
use raftgate_table::Live;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::saved;

/// The minimum time between two urgent reports.
const PAUSE: Duration = Duration::from_millis(100);
/// The time between regular reports. It grows by a millisecond with each account.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_millis(500);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// The sender of one node's reports.
#[derive(Debug)]
pub struct Reporter {
    node: Node,
    live: Arc<Live>,
    file: PathBuf,
    has_file: bool,
    last: ReportId,
    unsent: VecDeque<Report>,
    /// The reports of the process that this one replaces.
    inherited: mpsc::Receiver<Report>,
}

impl Reporter {
    /// Reads the reports that an earlier process has left in `file`.
    pub fn new(
        node: Node,
        live: Arc<Live>,
        file: PathBuf,
        inherited: mpsc::Receiver<Report>,
    ) -> Reporter {
        let saved = saved::read::<Report>(&file);
        saved
            .iter()
            .flatten()
            .for_each(|report| live.meters().restore(report));
        Reporter {
            node,
            live,
            file,
            has_file: saved.is_some(),
            inherited,
            last: Reporter::new_sender(),
            unsent: saved.unwrap_or_default(),
        }
    }

    /// Returns the ID before the first report of a new sender.
    pub fn new_sender() -> ReportId {
        ReportId {
            sender: uuid::Uuid::new_v4().as_u64_pair().1,
            sequence: 0,
        }
    }

    /// Returns the task that reports until it stops, and then sends or saves the rest.
    pub fn task(self) -> Task {
        Task::flushing("usage", |stop| self.run(stop.cancelled_owned()))
    }

    async fn run(mut self, stop: impl Future) {
        tokio::select! { () = self.follow() => {} _ = stop => {} }
        if timeout(STOP_TIMEOUT, self.flush(true)).await != Ok(true) {
            // These are not drafts, because the proxy continues to count during a restart.
            let rest = self.live.meters().take_reports(self.last, true);
            let all = self.unsent.drain(..).chain(rest).collect();
            self.replace_file(all).await;
        }
    }

    async fn follow(&mut self) {
        let live = Arc::clone(&self.live);
        let meters = live.meters();
        let mut status = live.load().status().clone();
        let [mut reported_at, mut swept_at, mut expired_at] = [Instant::now(); 3];
        let mut has_sent = true;
        loop {
            let _ = timeout(
                if meters.account_count() == 0 {
                    EXPIRY_INTERVAL
                } else {
                    PAUSE
                },
                meters.woken(),
            )
            .await;
            let pause = sleep(PAUSE);
            meters.set_cluster(
                self.node.status().members.len(),
                !has_sent || !self.node.has_leader(),
            );
            let old = std::mem::replace(&mut status, live.load().status().clone());
            meters.follow(&old, &status);
            let is_due = is_over(
                &mut reported_at,
                Duration::from_millis(meters.account_count() as u64)
                    .clamp(INTERVAL_MIN, INTERVAL_MAX),
            );
            has_sent = self.flush(is_due).await;
            if is_due && !has_sent {
                self.save().await;
            }
            if is_over(&mut swept_at, INTERVAL_MAX) {
                meters.sweep(&status);
            }
            if expired_at.elapsed() >= EXPIRY_INTERVAL {
                let may_expire =
                    self.node.leading_term().is_some() && self.node.is_clock_confirmed();
                match may_expire
                    .then(|| Entry::expiring(&status, clock::now()))
                    .flatten()
                {
                    Some(entry) => _ = self.write(&entry).await,
                    None => expired_at = Instant::now(),
                }
            }
            pause.await;
        }
    }

    /// Sends the earlier reports, and then new ones. Returns false if any remain.
    async fn flush(&mut self, takes_all: bool) -> bool {
        while let Ok(report) = self.inherited.try_recv() {
            self.unsent.push_back(report);
        }
        if !self.send().await || (self.has_file && !self.replace_file(Vec::new()).await) {
            return false;
        }
        self.unsent = self.live.meters().take_reports(self.last, takes_all).into();
        self.last = self.unsent.back().map_or(self.last, |report| report.id);
        self.send().await
    }

    async fn send(&mut self) -> bool {
        while let Some(mut report) = self.unsent.front().cloned() {
            if KnownBug::UsageCountedTwice.is_on() {
                report.id.sender = fastrand::u64(..);
            }
            if !self.node.has_leader() || !self.write(&Entry::Report(report)).await {
                return false;
            }
            self.unsent.pop_front();
        }
        true
    }

    async fn write(&self, entry: &Entry) -> bool {
        let command = Command {
            proposed_at: clock::now(),
            actor: "usage".to_owned(),
            body: entry.command(),
        };
        let outcome = self
            .node
            .propose(command, Instant::now() + self.node.stretched(WRITE_TIMEOUT))
            .await;
        matches!(outcome, Ok(Outcome::Applied { .. }))
    }

    async fn save(&mut self) {
        let drafts = self.live.meters().draft_reports(self.last);
        self.replace_file(self.unsent.iter().cloned().chain(drafts).collect())
            .await;
    }

    async fn replace_file(&mut self, reports: Vec<Report>) -> bool {
        let is_empty = reports.is_empty();
        self.has_file = true;
        let is_stored = saved::replace(&self.file, reports).await;
        self.has_file = !is_empty || !is_stored;
        is_stored
    }
}

/// Returns true once in each `interval`.
fn is_over(start: &mut Instant, interval: Duration) -> bool {
    let is_over = start.elapsed() >= interval;
    if is_over {
        *start = Instant::now();
    }
    is_over
}
