//! The `tracing` section: the collector for traces, and optionally for metrics and the access log.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderMap, HeaderName, Uri};
use raftgate_model::header_value;
use raftgate_model::spec::PerMillion;
use raftgate_observe::{
    ExportKeys, ExportSettings, OtlpProtocol, Propagator, Propagators, Signal, TlsFiles, Variables,
};
use serde::Deserialize;

use super::service_links::is_service_link;
use super::validate::{Checked, span};
use super::value::Span;
use super::{ConfigError, NodeConfig};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TracingFile {
    otlp_endpoint: Option<String>,
    protocol: Option<OtlpProtocol>,
    /// The values are checked here, because serde's error would quote them.
    #[serde(default)]
    headers: BTreeMap<String, toml::Value>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    gzip: Option<bool>,
    timeout: Option<Span>,
    signals: Option<Vec<Signal>>,
    metrics_interval: Option<Span>,
    sample_ratio: Option<f64>,
    propagators: Option<Vec<Propagator>>,
    service_name: Option<String>,
}

/// The section's keys. The `OTEL_` variables give the absent ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TracingConfig {
    /// The key `otlp_endpoint`, as it is written.
    pub otlp_endpoint: Option<String>,
    /// The other keys.
    pub keys: ExportKeys,
}

impl NodeConfig {
    /// Returns the settings of the exporter, which the file and the `OTEL_` variables give together.
    pub fn export_settings(&self) -> ExportSettings {
        let TracingConfig {
            otlp_endpoint,
            keys,
        } = self.tracing.clone().unwrap_or_default();
        let endpoint = otlp_endpoint.and_then(|text| ExportKeys::parse_endpoint(&text).ok());
        variables().complete(&ExportKeys { endpoint, ..keys })
    }
}

/// Returns the `OTEL_` variables, without those that describe a Service such as `otel-collector`.
fn variables() -> Variables {
    let mut variables = Variables::of_process();
    variables
        .values
        .retain(|name, value| !is_service_link(name, value));
    variables
}

fn error(key: &str, message: impl Into<String>) -> ConfigError {
    ConfigError::key(format!("tracing.{key}"), message)
}

pub(super) fn resolve(file: TracingFile) -> Checked<TracingConfig> {
    match &file.otlp_endpoint {
        Some(text) => {
            let url = ExportKeys::parse_endpoint(text)
                .map_err(|problem| error("otlp_endpoint", problem))?;
            check_endpoint(&url, &file)?;
        }
        None if variables().has_endpoint() => {}
        None => {
            let message = "is missing; set it, or the variable OTEL_EXPORTER_OTLP_ENDPOINT";
            return Err(error("otlp_endpoint", message));
        }
    }
    let ratio = file.sample_ratio.map(|ratio| {
        PerMillion::of(ratio).ok_or_else(|| {
            error(
                "sample_ratio",
                format!("must be between 0 and 1 (got {ratio})"),
            )
        })
    });
    if (file.service_name.as_ref()).is_some_and(|name| name.is_empty() || name.len() > 253) {
        return Err(error("service_name", "must be 1 to 253 bytes"));
    }
    let identity = match (file.cert, file.key) {
        (Some(_), None) => return Err(error("key", "is missing; `tracing.cert` needs it")),
        (None, Some(_)) => return Err(error("cert", "is missing; `tracing.key` needs it")),
        (cert, key) => cert.zip(key),
    };
    let lacks_metrics = |signals: &Vec<Signal>| !signals.contains(&Signal::Metrics);
    if file.metrics_interval.is_some() && file.signals.as_ref().is_none_or(lacks_metrics) {
        return Err(error(
            "metrics_interval",
            "needs \"metrics\" in `tracing.signals`",
        ));
    }
    let checked = |key, value: Option<Span>, least| {
        value
            .map(|value| span(key, Some(value.0), least, least))
            .transpose()
    };
    let keys = ExportKeys {
        endpoint: None,
        protocol: file.protocol,
        headers: headers(file.headers)?,
        tls: TlsFiles {
            ca: file.ca,
            identity,
        },
        gzip: file.gzip,
        timeout: checked("tracing.timeout", file.timeout, Duration::from_millis(100))?,
        signals: file.signals,
        metrics_interval: checked(
            "tracing.metrics_interval",
            file.metrics_interval,
            Duration::from_secs(1),
        )?,
        ratio: ratio.transpose()?,
        propagators: file.propagators.as_deref().map(Propagators::of),
        service_name: file.service_name,
    };
    Ok(TracingConfig {
        otlp_endpoint: file.otlp_endpoint,
        keys,
    })
}

/// Checks that the other keys fit the URL.
fn check_endpoint(url: &Uri, file: &TracingFile) -> Checked<()> {
    if file.protocol == Some(OtlpProtocol::Grpc) && url.path() != "/" {
        let message =
            "has a path, which gRPC does not use; remove it, or set `protocol = \"http/protobuf\"`";
        return Err(error("otlp_endpoint", message));
    }
    let files = [("ca", &file.ca), ("cert", &file.cert)];
    match files.into_iter().find(|(_, path)| path.is_some()) {
        Some((key, _)) if url.scheme_str() == Some("http") => Err(error(
            key,
            "needs an `otlp_endpoint` that starts with https://",
        )),
        _ => Ok(()),
    }
}

fn headers(file: BTreeMap<String, toml::Value>) -> Checked<HeaderMap> {
    let header = |(name, value): (String, toml::Value)| {
        let fail = |message| error(&format!("headers.{name}"), message);
        let value = value
            .as_str()
            .and_then(|text| header_value(text.trim()).ok());
        let mut value = value.ok_or_else(|| fail("must be one line of text, in quotes"))?;
        value.set_sensitive(true);
        let name = HeaderName::try_from(&name).map_err(|_| fail("is not the name of a header"))?;
        Ok((name, value))
    };
    file.into_iter().map(header).collect()
}
