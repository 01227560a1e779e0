//! Every metric family, in one list.
//!
//! Names start with `raftgate_`, base units stand last (`_seconds`, `_bytes`), counters end in `_total`. Label values are bounded by
//! the configuration or are closed sets, never what a client sends.

use std::sync::{Arc, Mutex, PoisonError};

use prometheus::{
    Encoder, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder, core::Collector,
};

use super::counted_routes::CountedRoutes;
use super::route_series::NamedRoutes;

/// Only ever grows.
pub type Counter = IntCounter;
/// A [`Counter`] for each set of label values.
pub type CounterVec = IntCounterVec;
/// Goes up and down.
pub type Gauge = IntGauge;
/// A [`Gauge`] for each set of label values.
pub type GaugeVec = IntGaugeVec;
/// Counts observations by size.
pub type Histogram = prometheus::Histogram;
/// A [`Histogram`] for each set of label values.
pub type HistogramVec = prometheus::HistogramVec;

/// From 100 microseconds to 10 seconds.
const SECONDS_BUCKETS: [f64; 16] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// Of families with many histograms: from a millisecond to 10 seconds.
const COARSE_BUCKETS: [f64; 11] = [
    0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0,
];

/// Routes whose latency is told by name.
const TIMED_ROUTES_MAX: usize = 1_000;

/// A declared family: its constructor needs its name once.
macro_rules! families {
    ($( $(#[doc = $doc:literal])+ $field:ident : $type:ident = $name:literal $([$($label:literal),+])? ; )+) => {
        /// Handles to every family of this node. Cloning shares them.
        #[derive(Debug, Clone)]
        pub struct Metrics {
            registry: Arc<Registry>,
            /// Those that `requests` has labels for.
            pub counted_routes: CountedRoutes,
            /// Those that `route_duration` has labels for.
            pub timed_routes: CountedRoutes,
            /// Consumers that `policy_refusals` has labels for.
            pub counted_consumers: CountedRoutes,
            pub(super) named_routes: Arc<NamedRoutes>,
            sampling: Arc<Mutex<()>>,
            $( $(#[doc = $doc])+ pub $field: $type, )+
        }

        impl Metrics {
            /// All families, at zero, in a registry of their own.
            pub fn new() -> Metrics {
                let registry = Arc::new(Registry::new());
                $( let $field = make::$type(&registry, $name, concat!($($doc),+).trim(), &[$($($label),+)?]); )+
                let [timed_routes, counted_consumers] = [TIMED_ROUTES_MAX; 2].map(CountedRoutes::with_names);
                Metrics { registry, counted_routes: CountedRoutes::default(), timed_routes, counted_consumers, named_routes: Arc::default(), sampling: Arc::default(), $($field),+ }
            }
        }
    };
}

families! {
    /// Completed requests. `code` is the response status. `kind`, `route` and `service` are empty if no route matched. `route` is
    /// `*` after the first 10,000 routes.
    requests: CounterVec = "raftgate_requests_total" ["kind", "route", "service", "method", "code"];
    /// Time from the request headers to the end of the response.
    request_duration: Histogram = "raftgate_request_duration_seconds";
    /// Time from the request headers to the end of the response, of requests that went to a service. `route` is `*` after the first
    /// 1,000 routes.
    route_duration: HistogramVec = "raftgate_route_duration_seconds" ["route", "service"];
    /// Time from sending a request to a backend to its response headers.
    upstream_duration: Histogram = "raftgate_upstream_duration_seconds";
    /// Requests that no route matches.
    route_misses: Counter = "raftgate_route_misses_total";
    /// Error responses made by the gateway, by `Proxy-Status` error type (RFC 9209).
    proxy_errors: CounterVec = "raftgate_proxy_errors_total" ["error"];
    /// Rejected requests. `reason` is line_end, request_line, version, target_size, head_size, field, host, length,
    /// length_and_coding, coding, chunk, trailers, plain_http (HTTP on a TLS port), library (rejected by the HTTP library) or
    /// body_size (content over its limit).
    requests_refused: CounterVec = "raftgate_requests_refused_total" ["reason"];
    /// Open client connections.
    downstream_connections: Gauge = "raftgate_downstream_connections";
    /// Client connections closed before their first request. `reason` is per_address, proxy_protocol or open_files.
    connections_refused: CounterVec = "raftgate_connections_refused_total" ["reason"];
    /// Times that new connections had to wait because a listener had reached `connections_max`.
    connections_held_back: Counter = "raftgate_connections_held_back_total";
    /// Client connections and HTTP/2 streams closed because of a limit or a protocol error. `reason` is header_read_timeout,
    /// idle_timeout, stream_idle_timeout, or the HTTP/2 error code of GOAWAY: enhance_your_calm (flood), compression_error,
    /// flow_control_error, frame_size_error, protocol_error, stream_closed, internal_error, other.
    connections_ended: CounterVec = "raftgate_connections_ended_total" ["reason"];
    /// HTTP/2 client streams reset by the gateway, by error code (RFC 9113 7): refused_stream (more than 128 at a time),
    /// protocol_error (malformed), internal_error (response aborted), cancel, no_error, stream_closed, flow_control_error,
    /// frame_size_error, enhance_your_calm, compression_error, other.
    streams_reset: CounterVec = "raftgate_streams_reset_total" ["reason"];
    /// Completed TLS handshakes with clients. `kind` is full or resumed.
    tls_handshakes: CounterVec = "raftgate_tls_handshakes_total" ["kind"];
    /// Failed TLS handshakes with clients. `reason` is timeout, closed (by the client), not_tls, plain_http, malformed,
    /// misbehaved, incompatible (no common version, cipher suite or protocol), no_certificate (for the server name),
    /// client_certificate (missing or invalid), alert (from the client) or other.
    tls_handshake_failures: CounterVec = "raftgate_tls_handshake_failures_total" ["reason"];
    /// Idle HTTP/1.1 connections whose buffers were released.
    connections_rested: Counter = "raftgate_connections_rested_total";
    /// Clients disconnected because they were slower than `body_rate_min`.
    slow_clients: Counter = "raftgate_slow_clients_total";
    /// HTTP/2 requests cancelled by the client before the response began.
    requests_given_up: Counter = "raftgate_requests_given_up_total";
    /// Requests in progress.
    requests_active: Gauge = "raftgate_requests_active";
    /// Lines of the program log that were dropped because nobody read them or the disk was full.
    log_dropped: Counter = "raftgate_log_dropped_total";
    /// Access log entries that were dropped because nobody read them or the disk was full.
    access_log_dropped: Counter = "raftgate_access_log_dropped_total";
    /// Trace spans. `result` is exported, failed (rejected by the collector, or not reachable) or overflow (dropped before
    /// sending).
    spans: CounterVec = "raftgate_spans_total" ["result"];
    /// Connections to backends, those of health checks included. `result` is opened or failed.
    upstream_connects: CounterVec = "raftgate_upstream_connects_total" ["service", "result"];
    /// Since when an endpoint gets no requests, as Unix time; there is none for all others. `reason` is unreachable, unhealthy (fails its
    /// checks), ejected (requests failed) or unchecked (new).
    endpoint_excluded: GaugeVec = "raftgate_endpoint_excluded_timestamp_seconds" ["service", "endpoint", "reason"];
    /// Endpoints from each registry, on the leader. `status` is ready, unready, held (gone from the registry at once with many others, still used)
    /// or flapping (come and go too often).
    discovery_instances: GaugeVec = "raftgate_discovery_instances" ["source", "status"];
    /// When a registry answered last, as Unix time, on the leader.
    discovery_last_success: GaugeVec = "raftgate_discovery_last_success_timestamp_seconds" ["source"];
    /// Queries of a registry that failed.
    discovery_errors: CounterVec = "raftgate_discovery_errors_total" ["source"];
    /// Requests that a service did not get because of its `limits` or its `breaker`. `limit` is requests, connections or breaker.
    limit_exceeded: CounterVec = "raftgate_limit_exceeded_total" ["service", "limit"];
    /// When the keys of a token issuer were fetched last, as Unix time.
    issuer_keys_last_success: GaugeVec = "raftgate_issuer_keys_last_success_timestamp_seconds" ["issuer"];
    /// Requests that a policy did not let pass. `section` is addresses, respond, rateLimit, authentication, externalAuth, access or missing (there is no such policy).
    /// `consumer` is empty if nobody was recognised, and `*` after the first 1,000 consumers.
    policy_refusals: CounterVec = "raftgate_policy_refusals_total" ["policy", "section", "consumer"];
    /// Keys of a rate limit whose bucket is not full, of those that this node had requests for.
    rate_limit_keys: GaugeVec = "raftgate_rate_limit_keys" ["policy"];
    /// Keys of a rate limit that have no request left.
    rate_limit_exhausted_keys: GaugeVec = "raftgate_rate_limit_exhausted_keys" ["policy"];
    /// Requests that are left for the key of a rate limit that has the fewest.
    rate_limit_remaining_min: GaugeVec = "raftgate_rate_limit_remaining_min" ["policy"];
    /// Keys of rate limits that were evicted before their bucket was full, because too many were in use.
    rate_limit_dropped_keys: Counter = "raftgate_rate_limit_dropped_keys_total";
    /// Informational responses from backends. `status` is 102, 103 or other; 100 is not counted.
    upstream_informational: CounterVec = "raftgate_upstream_informational_total" ["status"];
    /// Mirrored requests. `result` is sent, failed, late (timed out), lagged (the body fell behind), busy (too many), no_service,
    /// no_endpoint, no_grpc or no_certificate.
    mirrors: CounterVec = "raftgate_mirrors_total" ["service", "result"];
    /// Configuration reloads by SIGHUP. `result` is applied or refused.
    config_reloads: CounterVec = "raftgate_config_reloads_total" ["result"];
    /// Revision of the configuration that this node serves.
    table_revision: Gauge = "raftgate_table_revision";
    /// Routes in the routing table.
    table_routes: Gauge = "raftgate_table_routes";
    /// Services in the routing table.
    table_services: Gauge = "raftgate_table_services";
    /// Expiry of each served certificate, as Unix time in seconds.
    certificate_expiry: GaugeVec = "raftgate_certificate_expiry_seconds" ["certificate"];
    /// Resources that this node cannot serve; `/v1/table` gives the reasons.
    table_not_compiled: Gauge = "raftgate_table_not_compiled";
    /// Time from a committed change to the published routing table.
    table_publish_duration: Histogram = "raftgate_table_publish_duration_seconds";
    /// Current Raft term.
    raft_term: Gauge = "raftgate_raft_term";
    /// 1 if this node is the leader.
    raft_is_leader: Gauge = "raftgate_raft_is_leader";
    /// 1 if this node knows a leader that a quorum follows.
    raft_has_quorum: Gauge = "raftgate_raft_has_quorum";
    /// Raft terms that began. `starved` is true if this process got no CPU time for more than half of the shortest election
    /// timeout just before.
    raft_elections: CounterVec = "raftgate_raft_elections_total" ["starved"];
    /// Wake-up delay of a thread that only sleeps; shows CPU starvation of this process.
    scheduling_gap: Histogram = "raftgate_scheduling_gap_seconds";
    /// Proposed changes. `result` is applied, refused, not_applied or unknown.
    raft_proposals: CounterVec = "raftgate_raft_proposals_total" ["result"];
    /// Time from a proposal to its outcome.
    raft_commit_duration: Histogram = "raftgate_raft_commit_duration_seconds";
    /// Log entries on this node that are not applied yet.
    raft_apply_lag_entries: Gauge = "raftgate_raft_apply_lag_entries";
    /// Index of the last applied log entry.
    raft_applied_index: Gauge = "raftgate_raft_applied_index";
    /// Messages from other nodes that were rejected, by reason.
    raft_peer_refusals: CounterVec = "raftgate_raft_peer_refusals_total" ["reason"];
    /// Failed TLS handshakes between nodes and on the admin API. `place` is peer_in, peer_out or admin; `reason` is certificate,
    /// alert (from the other side), clear_text, tls (peer uses TLS, this node does not), protocol, deadline, crowded or broken.
    node_tls_failures: CounterVec = "raftgate_node_tls_failures_total" ["place", "reason"];
    /// Expiry of this node's certificate for other nodes, as Unix time; 0 without TLS.
    peer_certificate_expiry: Gauge = "raftgate_peer_certificate_expiry_timestamp_seconds";
    /// Expiry of the admin API's certificate, as Unix time; 0 without TLS.
    admin_certificate_expiry: Gauge = "raftgate_admin_certificate_expiry_timestamp_seconds";
    /// Idle admin API connections closed to make room for new ones.
    admin_connections_dismissed: Counter = "raftgate_admin_connections_dismissed_total";
    /// Snapshots written.
    raft_snapshots_built: Counter = "raftgate_raft_snapshots_built_total";
    /// Snapshots received from a leader.
    raft_snapshots_installed: Counter = "raftgate_raft_snapshots_installed_total";
    /// Size of the newest snapshot.
    raft_snapshot_bytes: Gauge = "raftgate_raft_snapshot_size_bytes";
    /// Time to write a snapshot.
    raft_snapshot_duration: Histogram = "raftgate_raft_snapshot_duration_seconds";
    /// Time to write and sync a batch of log entries.
    log_sync_duration: Histogram = "raftgate_log_sync_duration_seconds";
    /// Size of the log since the last snapshot.
    log_bytes: Gauge = "raftgate_log_since_snapshot_bytes";
    /// Disk space used by the log.
    log_disk_bytes: Gauge = "raftgate_log_disk_bytes";
    /// 1 after a storage error: the Raft part of this process has stopped permanently.
    storage_failed: Gauge = "raftgate_storage_failed";
    /// 1 if a member is known to hold different data at the same revision or log ID.
    raft_diverged: Gauge = "raftgate_raft_diverged";
    /// 1 if this node has isolated itself because its data differs from the majority. It serves no linearizable reads and does
    /// not become leader.
    raft_stands_aside: Gauge = "raftgate_raft_stands_aside";
    /// 1 if the routing table was found to differ from the configuration. It was rebuilt then.
    table_diverged: Gauge = "raftgate_table_diverged";
    /// Detected divergences. `kind` is state or revision (between nodes), or table (routing table and configuration).
    divergences: CounterVec = "raftgate_divergences_total" ["kind"];
}

impl Metrics {
    /// Renders after `sample` has set the gauges that are worked out for each scrape.
    pub fn render_sampled(&self, sample: impl FnOnce(&Metrics)) -> String {
        // Of two that render at one time, one would have a part of the other's.
        let _one_at_a_time = self.sampling.lock().unwrap_or_else(PoisonError::into_inner);
        for family in [
            &self.endpoint_excluded,
            &self.rate_limit_keys,
            &self.rate_limit_exhausted_keys,
            &self.rate_limit_remaining_min,
        ] {
            family.reset();
        }
        sample(self);
        self.render()
    }

    /// The Prometheus text exposition of every family.
    pub fn render(&self) -> String {
        let mut text = Vec::new();
        // Encoding into memory fails only for a family without a name, and every name stands above.
        if let Err(error) = TextEncoder::new().encode(&self.registry.gather(), &mut text) {
            tracing::error!(%error, "metrics not encoded");
        }
        String::from_utf8_lossy(&text).into_owned()
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

/// One constructor a type. They panic on a name that is invalid or stands twice, which the test below rules out.
#[expect(non_snake_case, reason = "named for the types that they make")]
mod make {
    use super::*;

    const VALID: &str = "the list of families has valid and distinct names";

    fn register<C: Collector + Clone + 'static>(registry: &Registry, collector: C) -> C {
        registry.register(Box::new(collector.clone())).expect(VALID);
        collector
    }

    pub(super) fn Counter(registry: &Registry, name: &str, help: &str, _: &[&str]) -> Counter {
        register(registry, IntCounter::new(name, help).expect(VALID))
    }

    pub(super) fn CounterVec(
        registry: &Registry,
        name: &str,
        help: &str,
        labels: &[&str],
    ) -> CounterVec {
        register(
            registry,
            IntCounterVec::new(Opts::new(name, help), labels).expect(VALID),
        )
    }

    pub(super) fn Gauge(registry: &Registry, name: &str, help: &str, _: &[&str]) -> Gauge {
        register(registry, IntGauge::new(name, help).expect(VALID))
    }

    pub(super) fn GaugeVec(
        registry: &Registry,
        name: &str,
        help: &str,
        labels: &[&str],
    ) -> GaugeVec {
        register(
            registry,
            IntGaugeVec::new(Opts::new(name, help), labels).expect(VALID),
        )
    }

    pub(super) fn HistogramVec(
        registry: &Registry,
        name: &str,
        help: &str,
        labels: &[&str],
    ) -> HistogramVec {
        let options = HistogramOpts::new(name, help).buckets(COARSE_BUCKETS.to_vec());
        register(registry, HistogramVec::new(options, labels).expect(VALID))
    }

    pub(super) fn Histogram(registry: &Registry, name: &str, help: &str, _: &[&str]) -> Histogram {
        let options = HistogramOpts::new(name, help).buckets(SECONDS_BUCKETS.to_vec());
        register(registry, HistogramVec::new(options, &[]).expect(VALID))
            .with_label_values::<&str>(&[])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_family_is_valid_and_distinct() {
        let metrics = Metrics::new();
        metrics
            .proxy_errors
            .with_label_values(&["connection_refused"])
            .inc();
        let text = metrics.render();
        assert!(text.contains("raftgate_table_revision 0"), "{text}");
        assert!(
            text.contains("raftgate_proxy_errors_total{error=\"connection_refused\"} 1"),
            "{text}"
        );
    }
}
