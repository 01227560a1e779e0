//! The access log, the audit log and the trace exporter. They start with the node and are flushed at shutdown, within
//! a time limit.

use std::io;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use raftgate_config::NodeConfig;
use raftgate_model::NodeId;
use raftgate_observe::{
    AccessEntry, AccessLog, AuditRecord, Counter, LineLog, LogEntry, Metrics, RequestSinks,
    TraceOptions, Traces,
};
use tokio::sync::watch;
use tokio::task;
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use super::ServerError;
use super::signals::Rotations;

/// The maximum time that shutdown waits for the trace collector.
const EXPORT_DEADLINE: Duration = Duration::from_secs(2);
/// The maximum time that shutdown waits for the access log to be written.
const WRITE_DEADLINE: Duration = Duration::from_secs(2);
/// The interval between checks that the access log thread has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The access log and traces, with their background writers.
#[derive(Debug)]
pub(super) struct Sinks {
    /// The access log, which a reload can replace.
    access_log: watch::Sender<Opened<AccessEntry>>,
    audit_log: Opened<AuditRecord>,
    /// The exporter task, which sends the remaining spans once all producers are dropped.
    exporter: Option<task::JoinHandle<()>>,
    reopening: task::JoinSet<()>,
}

impl Sinks {
    /// Opens the log files, so that an unwritable path fails at startup.
    pub(super) fn open(config: &NodeConfig, metrics: &Metrics) -> Result<Sinks, ServerError> {
        let access_log = open_access_log(config, metrics)?;
        let audit_log = open(config.audit_log.path.as_deref(), &metrics.audit_log_dropped);
        Ok(Sinks {
            access_log: watch::Sender::new(access_log),
            audit_log: audit_log.map_err(ServerError::AuditLog)?,
            exporter: None,
            reopening: task::JoinSet::new(),
        })
    }

    pub(super) fn access_log(&self) -> Option<AccessLog> {
        self.access_log
            .borrow()
            .as_ref()
            .map(|(log, _)| log.clone())
    }

    /// Replaces the access log. The former writer ends once the workers have dropped it.
    pub(super) fn set_access_log(&self, log: Opened<AccessEntry>) {
        self.access_log.send_replace(log);
    }

    /// Returns the audit log's file, if there is one.
    pub(super) fn audit_log(&self) -> Option<LineLog<AuditRecord>> {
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

    /// Starts the trace exporter, which needs the node id, and returns the sinks for the proxy.
    pub(super) fn start(
        &mut self,
        config: &NodeConfig,
        node_id: NodeId,
        metrics: &Metrics,
    ) -> Result<RequestSinks, ServerError> {
        let access_log = self.access_log();
        let Some(tracing) = &config.tracing else {
            return Ok(RequestSinks {
                access_log,
                traces: None,
            });
        };
        let options = TraceOptions {
            endpoint: tracing.otlp_endpoint.clone(),
            sampled_per_million: tracing.sampled_per_million,
            service_name: tracing.service_name.clone(),
            node_id,
        };
        let (traces, exporter) = Traces::start(options, metrics).map_err(ServerError::Traces)?;
        self.exporter = Some(exporter);
        Ok(RequestSinks {
            access_log,
            traces: Some(traces),
        })
    }

    /// Flushes the remaining entries and spans. Call this after the proxy has stopped.
    pub(super) async fn end(mut self) {
        self.reopening.shutdown().await;
        if let Some(exporter) = self.exporter
            && timeout(EXPORT_DEADLINE, exporter).await.is_err()
        {
            warn!("timed out sending the last spans to the collector");
        }
        tokio::join!(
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
    open(
        config.access_log.path.as_deref(),
        &metrics.access_log_dropped,
    )
    .map_err(ServerError::AccessLog)
}

fn open<E: LogEntry>(path: Option<&Path>, dropped: &Counter) -> io::Result<Opened<E>> {
    let open = |path: &Path| LineLog::open((path != "-").then_some(path), dropped.clone());
    path.map(open).transpose()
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
