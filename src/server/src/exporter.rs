//! Runs the OTLP exporter on its own thread, so that encoding and compressing delay no heartbeat.

use std::time::Duration;

use raftgate_config::NodeConfig;
use raftgate_identity::tls::{ClientFiles, client_config};
use raftgate_model::NodeId;
use raftgate_observe::{ExportKeys, LoadTls, Metrics, TlsFiles, Traces, TracesError};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::warn;

use super::{ServerError, system};

/// The maximum time that a shutdown waits for the collector.
pub(super) const SHUTDOWN_WAIT: Duration = Duration::from_secs(2);
/// The same for the old process of a restart, which delays nothing because the new one already serves.
pub(super) const RESTART_WAIT: Duration = Duration::from_secs(20);

/// A running exporter. Once it and all clones of its handle are dropped, it sends the rest and ends.
#[derive(Debug)]
pub(super) struct Exporter {
    pub(super) traces: Traces,
    ended: oneshot::Receiver<()>,
}

impl Exporter {
    /// Starts the exporter, if the file or the variables name a collector.
    pub(super) fn start(
        config: &NodeConfig,
        node_id: NodeId,
        metrics: &Metrics,
    ) -> Result<Option<Exporter>, ServerError> {
        let settings = config.export_settings();
        settings
            .warnings
            .iter()
            .for_each(|warning| warn!("{warning}"));
        if !settings.is_enabled() {
            return Ok(None);
        }
        let load: LoadTls = |files| Ok(client_config(&client_files(files))?);
        let (traces, work) = Traces::new(&settings, node_id, load, metrics);
        let (end, ended) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(system("the exporter's runtime"))?;
        let run = move || {
            runtime.block_on(work);
            drop(end);
            // A lookup of the collector's name cannot be cancelled.
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name("exporter".into());
        thread.spawn(run).map_err(system("the exporter's thread"))?;
        Ok(Some(Exporter { traces, ended }))
    }

    /// Waits for the last export. Call this after the proxy has stopped.
    pub(super) async fn end(self, wait: Duration) {
        drop(self.traces);
        if timeout(wait, self.ended).await.is_err() {
            warn!("timed out sending the last telemetry to the collector, so it is lost");
        }
    }
}

fn client_files(files: &TlsFiles) -> ClientFiles {
    ClientFiles {
        ca: files.ca.clone(),
        system: true,
        identity: files.identity.clone(),
    }
}

/// Checks the endpoint, which a user of the library may have set, and the files in the section `tracing`.
pub(super) fn check(config: &NodeConfig) -> Result<(), ServerError> {
    let Some(tracing) = &config.tracing else {
        return Ok(());
    };
    let fail = |key: &str, problem: String| {
        ServerError::Traces(TracesError::new(format!(
            "configuration key `tracing.{key}`: {problem}"
        )))
    };
    if let Some(endpoint) = &tracing.otlp_endpoint {
        ExportKeys::parse_endpoint(endpoint).map_err(|problem| fail("otlp_endpoint", problem))?;
    }
    if tracing.keys.tls != TlsFiles::default() {
        client_config(&client_files(&tracing.keys.tls))
            .map_err(|error| fail(error.key, error.to_string()))?;
    }
    Ok(())
}
