//! The access log and trace exporter. They start with the node and are flushed at shutdown, within
//! a time limit.

use std::thread::JoinHandle;
use std::time::Duration;

use tokio::task;
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use super::ServerError;
use super::signals::Rotations;
use crate::config::NodeConfig;
use crate::model::NodeId;
use crate::observe::{AccessLog, Metrics, RequestSinks, TraceOptions, Traces};

/// The maximum time that shutdown waits for the trace collector.
const EXPORT_DEADLINE: Duration = Duration::from_secs(2);
/// The maximum time that shutdown waits for the access log to be written.
const WRITE_DEADLINE: Duration = Duration::from_secs(2);
/// The interval between checks that the access log thread has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The access log and traces, with their background writers.
#[derive(Debug)]
pub(super) struct Sinks {
    access_log: Option<(AccessLog, JoinHandle<()>)>,
    /// The exporter task, which sends the remaining spans once all producers are dropped.
    exporter: Option<task::JoinHandle<()>>,
    reopening: task::JoinSet<()>,
}

impl Sinks {
    /// Opens the access log file, so that an unwritable path fails at startup.
    pub(super) fn open(config: &NodeConfig, metrics: &Metrics) -> Result<Sinks, ServerError> {
        let open = |path: &std::path::PathBuf| {
            let file = (path.as_os_str() != "-").then_some(path.as_path());
            AccessLog::open(file, metrics.access_log_dropped.clone())
        };
        let access_log = config
            .access_log
            .path
            .as_ref()
            .map(open)
            .transpose()
            .map_err(ServerError::AccessLog)?;
        Ok(Sinks {
            access_log,
            exporter: None,
            reopening: task::JoinSet::new(),
        })
    }

    /// Reopens the access log file after each rotation.
    pub(super) fn reopen_on(&mut self, mut rotations: Rotations) {
        let Some(log) = self.access_log.as_ref().map(|(log, _)| log.clone()) else {
            return;
        };
        self.reopening.spawn(async move {
            while rotations.next().await.is_some() {
                log.reopen();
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
        let access_log = self.access_log.as_ref().map(|(log, _)| log.clone());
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
        let Some((log, writer)) = self.access_log else {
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
                "timed out writing the final access log entries because the reader has stalled"
            ),
            Ok(()) if writer.join().is_err() => {
                error!("the access log thread did not shut down cleanly")
            }
            Ok(()) => {}
        }
    }
}
