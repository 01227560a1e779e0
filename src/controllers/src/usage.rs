//! Sends this node's counts for quotas to the log. It runs on every node.
//!
//! Reports that cannot be sent are saved, together with drafts of the following ones, and the next process sends them
//! under their original IDs. The file is removed before a further report is made, because that would reuse a draft's ID.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::clock;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::model::usage::{Entry, Report, ReportId};
use crate::model::{Command, Outcome};
use crate::observe::KnownBug;
use crate::raft::Node;
use crate::table::Live;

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
        let saved =
            fs::read(&file).and_then(|text| Ok(serde_json::from_slice::<VecDeque<Report>>(&text)?));
        if let Some(error) = saved
            .as_ref()
            .err()
            .filter(|error| error.kind() != io::ErrorKind::NotFound)
        {
            tracing::error!(file = %file.display(), %error, "the saved usage cannot be read, so it is not counted");
        }
        saved
            .iter()
            .flatten()
            .for_each(|report| live.meters().restore(report));
        Reporter {
            node,
            live,
            file,
            has_file: saved.is_ok(),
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

    /// Reports until `stop` completes, and then sends or saves the rest.
    pub async fn run(mut self, stop: impl Future) {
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
            if KnownBug::usage_counted_twice() {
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
        let file = self.file.clone();
        let is_empty = reports.is_empty();
        self.has_file = true;
        let result = tokio::task::spawn_blocking(move || store(&file, &reports))
            .await
            .map_err(io::Error::other)
            .flatten();
        self.has_file = !is_empty || result.is_err();
        result.inspect_err(|error| tracing::warn!(file = %self.file.display(), %error, "failed to update the saved usage")).is_ok()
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

fn store(file: &Path, reports: &[Report]) -> io::Result<()> {
    if !reports.is_empty() {
        let part = file.with_extension("part");
        fs::write(&part, serde_json::to_vec(reports)?)?;
        File::open(&part)?.sync_all()?;
        fs::rename(part, file)?;
    } else if file.exists() {
        fs::remove_file(file)?;
    } else {
        return Ok(());
    }
    File::open(file.with_file_name("."))?.sync_all()
}
