//! The settings of the exporter, as the node's file gives them and as they finally apply.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderMap, Uri};
use opentelemetry::trace::TraceId;
use raftgate_model::spec::PerMillion;
use serde::Deserialize;

/// A kind of exported data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Signal {
    /// The spans of sampled requests.
    Traces,
    /// All metrics.
    Metrics,
    /// The access log.
    Logs,
}

impl Signal {
    pub(super) const ALL: [Signal; 3] = [Signal::Traces, Signal::Metrics, Signal::Logs];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Signal::Traces => "traces",
            Signal::Metrics => "metrics",
            Signal::Logs => "logs",
        }
    }
}

/// A transport of OTLP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum OtlpProtocol {
    /// gRPC.
    #[serde(rename = "grpc")]
    Grpc,
    /// Protocol Buffers over HTTP/1.1.
    #[serde(rename = "http/protobuf", alias = "http")]
    Http,
}

/// A format of the headers that carry a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Propagator {
    /// W3C's `traceparent`.
    TraceContext,
    /// The header `b3`.
    B3,
    /// The headers `X-B3-*`.
    B3Multi,
    /// The header `uber-trace-id`.
    Jaeger,
    /// W3C's `baggage`, which is always forwarded unchanged.
    Baggage,
    /// No headers.
    None,
}

/// The selected formats, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Propagators([Option<Propagator>; 4]);

impl Propagators {
    /// The default.
    pub const W3C: Propagators = Propagators([Some(Propagator::TraceContext), None, None, None]);

    /// Keeps the distinct formats that carry a trace.
    pub fn of(list: &[Propagator]) -> Propagators {
        let carries = |format: &_| !matches!(format, Propagator::Baggage | Propagator::None);
        let mut selected = [None; 4];
        for format in list.iter().copied().filter(carries) {
            let is_its_place = |place: &&mut Option<_>| place.is_none_or(|taken| taken == format);
            if let Some(place) = selected.iter_mut().find(is_its_place) {
                *place = Some(format);
            }
        }
        Propagators(selected)
    }

    /// Returns the formats.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = Propagator> {
        self.0.into_iter().flatten()
    }

    /// Returns true if `format` is selected.
    pub fn has(self, format: Propagator) -> bool {
        self.0.contains(&Some(format))
    }
}

/// The node's rule for sampling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sampler {
    /// The sampled share of the requests without a decision.
    pub ratio: PerMillion,
    /// Whether a caller's decision counts.
    pub follows_callers: bool,
}

impl Sampler {
    /// Returns the random number in a trace's ID.
    pub fn point_of(trace_id: TraceId) -> u64 {
        u128::from_be_bytes(trace_id.to_bytes()) as u64
    }
}

/// The files for TLS with a collector.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CAs. Without them, the system's are trusted.
    pub ca: Option<PathBuf>,
    /// The node's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// The keys of the section `tracing`. Each absent one may come from a variable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExportKeys {
    /// The key `otlp_endpoint`.
    pub endpoint: Option<Uri>,
    /// The key `protocol`.
    pub protocol: Option<OtlpProtocol>,
    /// The key `headers`, whose values are marked as sensitive.
    pub headers: HeaderMap,
    /// The keys `ca`, `cert` and `key`.
    pub tls: TlsFiles,
    /// The key `gzip`.
    pub gzip: Option<bool>,
    /// The key `timeout`.
    pub timeout: Option<Duration>,
    /// The key `signals`.
    pub signals: Option<Vec<Signal>>,
    /// The key `metrics_interval`.
    pub metrics_interval: Option<Duration>,
    /// The key `sample_ratio`.
    pub ratio: Option<PerMillion>,
    /// The key `propagators`.
    pub propagators: Option<Propagators>,
    /// The key `service_name`.
    pub service_name: Option<String>,
}

impl ExportKeys {
    /// Parses a collector's URL.
    ///
    /// # Errors
    ///
    /// Returns the problem and its fix, without a password that the URL may contain.
    pub fn parse_endpoint(text: &str) -> Result<Uri, String> {
        if text.contains(['@', '?']) {
            return Err(
                "must not contain a user or a query; send credentials as headers".to_owned(),
            );
        }
        let is_valid = |url: &Uri| {
            let host = url.host().unwrap_or_default();
            let has_valid_port = url.port_u16().is_some_and(|port| port > 0)
                || url.authority().is_some_and(|authority| authority == host);
            matches!(url.scheme_str(), Some("http" | "https")) && !host.is_empty() && has_valid_port
        };
        text.trim().parse().ok().filter(is_valid).ok_or_else(|| {
            format!(
                "`{text}` must be the address of an OTLP collector, such as http://127.0.0.1:4317"
            )
        })
    }
}

/// The collector of one signal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) signal: Signal,
    /// The whole URL for HTTP, or the server's for gRPC.
    pub(super) url: Uri,
    pub(super) protocol: OtlpProtocol,
    pub(super) headers: HeaderMap,
    pub(super) tls: TlsFiles,
    pub(super) gzip: bool,
    /// The time for one attempt.
    pub(super) timeout: Duration,
}

/// The settings that apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportSettings {
    pub(super) destinations: Vec<Destination>,
    pub(super) sampler: Sampler,
    pub(super) propagators: Propagators,
    pub(super) metrics_interval: Duration,
    pub(super) resource: BTreeMap<String, String>,
    /// The HTTP methods that spans report by name.
    pub(super) known_methods: Vec<String>,
    /// A sentence for each variable that is invalid or has no effect.
    pub warnings: Vec<String>,
}

impl ExportSettings {
    /// Returns true if any signal is exported.
    pub fn is_enabled(&self) -> bool {
        !self.destinations.is_empty()
    }
}
