//! The access log, the audit log and the OTLP exporter. They start with the node and are flushed at shutdown, within
//! a time limit.

use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::OptionFuture;
use raftgate_config::NodeConfig;
use raftgate_observe::{
    AccessEntry, AccessLog, AuditEntry, LineLog, LogEntry, Metrics, RequestSinks,
};
use tokio::sync::watch;
use tokio::task;
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use super::ServerError;
use super::exporter::{self, Exporter};
use super::signals::Rotations;

/// The maximum time that shutdown waits for the access log to be written.
const WRITE_DEADLINE: Duration = Duration::from_secs(2);
/// The interval between checks that the access log thread has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The access log and traces, with their background writers.
#[derive(Debug)]
pub(super) struct Sinks {
    /// The access log, which a reload can replace.
    access_log: watch::Sender<Opened<AccessEntry>>,
    audit_log: Opened<AuditEntry>,
    /// The exporter, which a reload can replace.
    exporter: Option<Exporter>,
    reopening: task::JoinSet<()>,
}

impl Sinks {
    /// Opens the log files, so that an unwritable path fails at startup.
    pub(super) fn open(config: &NodeConfig, metrics: &Metrics) -> Result<Sinks, ServerError> {
        exporter::check(config)?;
        let access_log = open_access_log(config, metrics)?;
        let open = |path| LineLog::open(file_of(path), metrics.audit_log_dropped.clone());
        let audit_log = config.audit_log.path.as_deref().map(open).transpose();
        Ok(Sinks {
            access_log: watch::Sender::new(access_log),
            audit_log: audit_log.map_err(ServerError::AuditLog)?,
            exporter: None,
            reopening: task::JoinSet::new(),
        })
    }

    /// Returns the sinks for the proxy.
    pub(super) fn for_requests(&self) -> RequestSinks {
        let access_log = self.access_log.borrow();
        RequestSinks {
            access_log: access_log.as_ref().map(|(log, _)| log.clone()),
            traces: self
                .exporter
                .as_ref()
                .map(|exporter| exporter.traces.clone()),
        }
    }

    /// Replaces the access log. The former writer ends once the workers have dropped it.
    pub(super) fn set_access_log(&self, log: Opened<AccessEntry>) {
        self.access_log.send_replace(log);
    }

    /// Replaces the exporter. The former one sends its rest once the workers have dropped it.
    pub(super) fn set_exporter(&mut self, exporter: Option<Exporter>, metrics: &Metrics) {
        metrics.set_exporter(exporter.as_ref().map(|exporter| &exporter.traces));
        self.exporter = exporter;
    }

    /// Returns the audit log's file, if there is one.
    pub(super) fn audit_log(&self) -> Option<LineLog<AuditEntry>> {
        self.audit_log.as_ref().map(|(log, _)| log.clone())
    }

    /// Reopens the log files after each rotation.
    pub(super) fn reopen_on(&mut self, mut rotations: Rotations) {
        let access_log = self.access_log.subscribe();
        let audit_log = self.audit_log();
        self.reopening.spawn(async move {
            while rotations.next().await.is_some() {
                access_log.borrow().iter().for_each(|(log, _)| log.reopen());
                audit_log.iter().for_each(LineLog::reopen);
            }
        });
    }

    /// Flushes the remaining entries and spans. Call this after the proxy has stopped.
    pub(super) async fn end(mut self, export_wait: Duration) {
        self.reopening.shutdown().await;
        let exported = OptionFuture::from(self.exporter.map(|exporter| exporter.end(export_wait)));
        tokio::join!(
            exported,
            flush(self.access_log.send_replace(None)),
            flush(self.audit_log)
        );
    }
}

/// A log and its writer thread, if the log is enabled.
type Opened<E> = Option<(LineLog<E>, JoinHandle<()>)>;

pub(super) fn open_access_log(
    config: &NodeConfig,
    metrics: &Metrics,
) -> Result<Opened<AccessEntry>, ServerError> {
    let open = |path: &Path| {
        let dropped = metrics.access_log_dropped.clone();
        AccessLog::open_as(config.access_log.format, file_of(path), dropped)
    };
    let opened = config.access_log.path.as_deref().map(open);
    opened.transpose().map_err(ServerError::AccessLog)
}

/// Returns the path, unless it means stdout.
fn file_of(path: &Path) -> Option<&Path> {
    (path != "-").then_some(path)
}

async fn flush<E: LogEntry>(opened: Opened<E>) {
    let Some((log, writer)) = opened else {
        return;
    };
    drop(log);
    let ended = async {
        while !writer.is_finished() {
            sleep(POLL_INTERVAL).await;
        }
    };
    // A thread that is blocked on a full pipe cannot be stopped, so it ends with the process.
    match timeout(WRITE_DEADLINE, ended).await {
        Err(_) => warn!(
            "timed out writing the final {} entries because the reader has stalled",
            E::LOG
        ),
        Ok(()) if writer.join().is_err() => {
            error!("the {} thread did not shut down cleanly", E::LOG)
        }
        Ok(()) => {}
    }
}
