//! Observability: metrics, structured logs, the access and audit logs, traces, recent traffic,
//! live requests and scheduling delays.

mod access_log;
mod audit_log;
mod background;
pub mod callers;
mod combined_format;
mod consumer_use;
mod counted_routes;
mod crash_points;
pub mod kept;
mod known_bugs;
mod line_log;
mod log_filter;
mod log_targets;
mod log_throttle;
pub mod logging;
mod machine;
mod metrics;
mod otlp;
mod outcome;
mod policy_failures;
mod recent_errors;
mod records;
mod request_metrics;
mod requester;
mod route_series;
mod scheduling_monitor;
mod tail;
mod traffic;
mod whole_lines;

pub use self::log_throttle::LogThrottle;
pub use self::scheduling_monitor::{SchedulingGap, SchedulingMonitor};
pub use access_log::{AccessEntry, AccessLog, LogFormat, RecordedHeaders};
pub use audit_log::{AuditEntry, AuditLog};
pub use background::{Background, within_patience};
pub use consumer_use::{CredentialUses, PendingUses};
pub use counted_routes::{COUNTED_ROUTES_MAX, CountedRoutes, OTHER_ROUTES};
pub use crash_points::{CRASH_POINTS, arm_crash_points, crash_point};
pub use known_bugs::{KnownBug, delay_sync};
pub use line_log::{LineLog, LogEntry};
pub use machine::Machine;
pub use metrics::{Counter, CounterVec, Gauge, GaugeVec, Histogram, HistogramVec, Metrics};
pub use otlp::{
    Call, ExportKeys, ExportSettings, LoadTls, OtlpProtocol, Propagator, Propagators, Sampler,
    Signal, Span, Step, StepKind, TlsFiles, Trace, TraceOptions, Traces, TracesError, Variables,
};
pub use outcome::{CLIENT_LEFT, OVERLOADED, RequestOutcome, RequestResult, Side};
pub use recent_errors::{ErrorExample, ErrorGroup, ErrorKind, ErrorOrigins};
pub use records::RequestRecords;
pub use request_metrics::RequestMetrics;
pub use requester::{Requester, RequesterFilter};
pub use route_series::NOT_STORED;
pub use route_series::RouteSeries;
pub use tail::{Completed, POLL_TIMEOUT, TailFilter, Tailed};
pub use traffic::{BUCKET_BOUNDS, Counts, FAILING_SHARE, Pair, Range, RecentTraffic, RouteFilter};

/// The destinations that record individual requests.
#[derive(Debug, Clone, Default)]
pub struct RequestSinks {
    /// The access log, or `None` if it is disabled.
    pub access_log: Option<AccessLog>,
    /// The trace exporter. If `None`, no spans or `traceparent` headers are generated.
    pub traces: Option<Traces>,
}

impl RequestSinks {
    /// Returns true if the access log is written to a file or exported.
    pub fn logs(&self) -> bool {
        self.access_log.is_some() || self.traces.as_ref().is_some_and(Traces::exports_logs)
    }

    /// Passes a line to each destination of the access log.
    pub fn log(&self, line: AccessEntry, trace: Option<Trace>) {
        if let Some(traces) = &self.traces {
            traces.log(&line, trace);
        }
        if let Some(log) = &self.access_log {
            log.record(line);
        }
    }
}
