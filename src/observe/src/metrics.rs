//! Declares all metric families in one list.
//!
//! Names start with `raftgate_` and end with their base unit (`_seconds`, `_bytes`). Counters end
//! in `_total`. Label values come from the configuration or from closed sets, never from a client.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::MetricFamily;
use prometheus::{
    Encoder, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder, core::Collector,
};
use raftgate_model::limits::FEATURE_LEVEL_MAX;

use super::counted_routes::CountedRoutes;
use super::policy_failures::FailingPolicies;
use super::route_series::NamedRoutes;
use super::traffic::Traffic;

/// A value that only increases.
pub type Counter = IntCounter;
/// A [`Counter`] for each set of label values.
pub type CounterVec = IntCounterVec;
/// A value that can increase and decrease.
pub type Gauge = IntGauge;
/// A [`Gauge`] for each set of label values.
pub type GaugeVec = IntGaugeVec;
/// A distribution of observed values, counted in buckets.
pub type Histogram = prometheus::Histogram;
/// A [`Histogram`] for each set of label values.
pub type HistogramVec = prometheus::HistogramVec;

/// The default buckets, from 100 microseconds to 10 minutes.
const SECONDS_BUCKETS: [f64; 19] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 30.0, 120.0, 600.0,
];

/// The buckets for families with many histograms, from 1 millisecond to 10 minutes.
pub(super) const COARSE_BUCKETS: [f64; 14] = [
    0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0, 120.0, 600.0,
];

/// The maximum number of routes whose latency is reported by name.
const TIMED_ROUTES_MAX: usize = 1_000;

/// A function that sets the gauges which are computed for each scrape.
type Sample = Arc<dyn Fn(&Metrics) + Send + Sync>;

/// The function with which a push samples, once the admin API has started.
#[derive(Default)]
struct Sampling(Option<Sample>);

impl fmt::Debug for Sampling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sampling")
    }
}

/// Generates [`Metrics`] and its constructor from one declaration per family.
macro_rules! families {
    ($(
        $(#[doc = $doc:literal])+
        $field:ident : $type:ident = $name:literal $([$($label:literal),+])? ;
    )+) => {
        /// Handles to all metric families of this node. Clones share the families.
        #[derive(Debug, Clone)]
        pub struct Metrics {
            registry: Arc<Registry>,
            /// The routes that have their own label in `requests`.
            pub counted_routes: CountedRoutes,
            /// The routes that have their own label in `route_duration`.
            pub timed_routes: CountedRoutes,
            /// The services that have their own label next to the other routes.
            pub(super) timed_services: CountedRoutes,
            /// The consumers that have their own label in `policy_refusals`.
            pub counted_consumers: CountedRoutes,
            pub(super) named_routes: Arc<NamedRoutes>,
            pub(super) traffic: Arc<std::sync::Mutex<Traffic>>,
            pub(super) durations: Arc<super::traffic::durations::Recorder>,
            pub(super) failing_scripts: Arc<FailingPolicies>,
            pub(super) failing_logins: Arc<FailingPolicies>,
            pub(super) export: Arc<super::otlp::CurrentExport>,
            pub(super) created: SystemTime,
            sampling: Arc<Mutex<Sampling>>,
            $( $(#[doc = $doc])+ pub $field: $type, )+
        }

        impl Metrics {
            /// Creates all families, set to zero, in a new registry.
            pub fn new() -> Metrics {
                let registry = Arc::new(Registry::new());
                $( let $field = make::$type(&registry, $name, concat!($($doc),+).trim(), &[$($($label),+)?]); )+
                let [timed_routes, timed_services, counted_consumers] =
                    [TIMED_ROUTES_MAX; 3].map(CountedRoutes::with_names);
                Metrics {
                    registry, timed_routes, timed_services, counted_consumers, counted_routes: Default::default(),
                    named_routes: Arc::default(), traffic: Arc::default(), durations: Arc::default(),
                    failing_scripts: Arc::default(), export: Arc::default(),
                    created: raftgate_base::time::wall(),
                    sampling: Arc::default(),
                    failing_logins: Arc::default(), $($field),+
                }
            }
        }
    };
}

families! {
    /// Always 1. The labels are the program's version and the highest feature level that it supports.
    build_info: GaugeVec = "raftgate_build_info" ["version", "feature_level"];
    /// This node's ID, or 0 until it has one.
    node_id: Gauge = "raftgate_node_id";
    /// Completed requests. `code` is the response status. `kind`, `route` and `service` are empty
    /// if no route matched. `route` is `*` after the first 10,000 routes.
    requests: CounterVec = "raftgate_requests_total" ["kind", "route", "service", "method", "code"];
    /// Completed requests by outcome, including gRPC errors and responses that were cut off. `result` is
    /// succeeded, refused, failed, broken or abandoned. `side` is the responsible one: client, policy,
    /// gateway or endpoint. It is empty for a success.
    request_results: CounterVec = "raftgate_request_results_total" ["route", "service", "result", "side"];
    /// Time from the request headers to the end of the response.
    request_duration: Histogram = "raftgate_request_duration_seconds";
    /// Time from the request headers to the end of the response, for requests routed to a service.
    /// `route` is `*` after the first 1,000 routes, and with it `service` after the first 1,000 services.
    route_duration: HistogramVec = "raftgate_route_duration_seconds" ["route", "service"];
    /// Time from sending a request to a backend until its response headers arrive.
    upstream_duration: Histogram = "raftgate_upstream_duration_seconds";
    /// Requests that no route matches.
    route_misses: Counter = "raftgate_route_misses_total";
    /// Error responses generated by the gateway, by `Proxy-Status` error type (RFC 9209).
    proxy_errors: CounterVec = "raftgate_proxy_errors_total" ["error"];
    /// Rejected requests. `reason` is line_end, request_line, version, target_size, head_size,
    /// field, host, length, length_and_coding, coding, chunk, trailers, plain_http (HTTP on a TLS
    /// port), library (rejected by the HTTP library) or body_size (body too large).
    requests_refused: CounterVec = "raftgate_requests_refused_total" ["reason"];
    /// Ended connections and flows of TCP, TLS and UDP listeners. `result` is closed (normally), no_route, blocked,
    /// refused (by a policy), no_backend, limited, connect_failed, broken, endpoint_down, idle, drained or displaced.
    streams: CounterVec = "raftgate_streams_total" ["kind", "route", "service", "result"];
    /// Open connections and flows of TCP, TLS and UDP routes.
    streams_active: Gauge = "raftgate_streams_active";
    /// Bytes that TCP, TLS and UDP routes have passed on. `direction` is to_backend or to_client.
    stream_bytes: CounterVec = "raftgate_stream_bytes_total" ["kind", "route", "direction"];
    /// Datagrams that UDP routes have dropped. `reason` is no_flow, overflow, too_large or unreachable.
    datagrams_dropped: CounterVec = "raftgate_datagrams_dropped_total" ["reason"];
    /// 1 for each `Listener` resource that this node does not serve. `state` is PortUnavailable,
    /// NotAllowed or Conflicted. Any listener with `http3` can also be UdpUnavailable or UdpBlocked.
    listener_failed: GaugeVec = "raftgate_listener_failed" ["listener", "state"];
    /// Open client connections.
    downstream_connections: Gauge = "raftgate_downstream_connections";
    /// Client connections closed before their first request. `reason` is per_address,
    /// proxy_protocol, open_files, peer_port (that port is full), or for QUIC connections_max or
    /// handshakes.
    connections_refused: CounterVec = "raftgate_connections_refused_total" ["reason"];
    /// Times that new connections had to wait because a listener had reached `connections_max`.
    connections_held_back: Counter = "raftgate_connections_held_back_total";
    /// Client connections and HTTP/2 streams closed because of a limit or a protocol error.
    /// `reason` is header_read_timeout, idle_timeout, stream_idle_timeout, revoked, blocked, endpoint_drained, memory,
    /// or the HTTP/2 error code of GOAWAY: enhance_your_calm (flood), compression_error,
    /// flow_control_error, frame_size_error, protocol_error, stream_closed, internal_error, other.
    connections_ended: CounterVec = "raftgate_connections_ended_total" ["reason"];
    /// HTTP/2 and HTTP/3 streams reset by the gateway, by error code (RFC 9113 §7): refused_stream
    /// (more than 128 at a time), protocol_error (malformed), internal_error (response aborted),
    /// cancel, no_error, stream_closed, flow_control_error, frame_size_error, enhance_your_calm,
    /// compression_error, other.
    streams_reset: CounterVec = "raftgate_streams_reset_total" ["reason"];
    /// Completed TLS handshakes with clients. `kind` is full or resumed over TCP, and quic for HTTP/3.
    tls_handshakes: CounterVec = "raftgate_tls_handshakes_total" ["kind"];
    /// Failed TLS handshakes with clients. `reason` is timeout, closed (by the client), not_tls,
    /// plain_http, malformed, misbehaved, incompatible (no common version, cipher suite or
    /// protocol), no_certificate (for the server name), client_certificate (missing or invalid),
    /// alert (from the client) or other.
    tls_handshake_failures: CounterVec = "raftgate_tls_handshake_failures_total" ["reason"];
    /// Idle HTTP/1.1 connections whose buffers were released.
    connections_rested: Counter = "raftgate_connections_rested_total";
    /// Clients disconnected because they were slower than `body_rate_min`, or kept others waiting for a `capacity`.
    slow_clients: Counter = "raftgate_slow_clients_total";
    /// HTTP/2 and HTTP/3 requests cancelled by the client before the response began.
    requests_given_up: Counter = "raftgate_requests_given_up_total";
    /// Requests in progress.
    requests_active: Gauge = "raftgate_requests_active";
    /// Lines of the program log that were dropped because the reader was too slow or the disk was
    /// full.
    log_dropped: Counter = "raftgate_log_dropped_total";
    /// Access log entries that were dropped because the reader was too slow or the disk was full.
    access_log_dropped: Counter = "raftgate_access_log_dropped_total";
    /// Audit log entries that were dropped because the reader was too slow or the disk was full.
    audit_log_dropped: Counter = "raftgate_audit_log_dropped_total";
    /// Admin API calls that were refused. `status` is 401 or 403.
    admin_refusals: CounterVec = "raftgate_admin_refusals_total" ["status"];
    /// Expiry of each token that is still valid and was created for more than 14 days, as Unix time.
    token_expiry: GaugeVec = "raftgate_token_expiry_timestamp_seconds" ["account", "token"];
    /// Bytes of the bodies that are kept for buffering, retries and mirrors. `medium` is memory or disk.
    buffered_bytes: GaugeVec = "raftgate_buffered_bytes" ["medium"];
    /// Bodies that were streamed although their service buffers. `direction` is request or response, and
    /// `reason` is memory, disk, client_share, free_space or error.
    buffering_skipped: CounterVec = "raftgate_buffering_skipped_total" ["service", "direction", "reason"];
    /// Trace spans. `result` is exported, failed (rejected by the collector, or not reachable) or
    /// overflow (dropped before sending).
    spans: CounterVec = "raftgate_spans_total" ["result"];
    /// Lines of the access log for the collector. `result` has the same values as for spans.
    pushed_log_records: CounterVec = "raftgate_pushed_log_records_total" ["result"];
    /// Data points of metrics for the collector. `result` has the same values as for spans.
    pushed_points: CounterVec = "raftgate_pushed_points_total" ["result"];
    /// Signals (traces, metrics and logs) that do not fully reach their collector.
    exports_failing: Gauge = "raftgate_exports_failing";
    /// Connection attempts to backends, including health checks. `result` is opened or failed.
    upstream_connects: CounterVec = "raftgate_upstream_connects_total" ["service", "result"];
    /// Unix time at which an endpoint stopped receiving requests. Only excluded endpoints have a
    /// series. `reason` is unreachable, unhealthy (failed its health checks), ejected (requests
    /// failed) or unchecked (new).
    endpoint_excluded: GaugeVec = "raftgate_endpoint_excluded_timestamp_seconds" ["service", "endpoint", "reason"];
    /// Endpoints from each registry, reported by the leader. `status` is ready, unready, held (kept
    /// after many disappeared from the registry together) or flapping (appears and disappears too
    /// often).
    discovery_instances: GaugeVec = "raftgate_discovery_instances" ["source", "status"];
    /// Unix time of the last successful response from a registry, reported by the leader.
    discovery_last_success: GaugeVec = "raftgate_discovery_last_success_timestamp_seconds" ["source"];
    /// Failed registry queries.
    discovery_errors: CounterVec = "raftgate_discovery_errors_total" ["source"];
    /// Requests rejected because of a service's `capacity`, `limits` or `breaker`. `limit` is capacity, requests,
    /// connections or breaker.
    limit_exceeded: CounterVec = "raftgate_limit_exceeded_total" ["service", "limit"];
    /// Requests that all nodes together may have at a service with `capacity`. A service that learns has a series only
    /// while it has a limit.
    service_limit: GaugeVec = "raftgate_service_limit" ["service"];
    /// This node's requests for a service with `capacity` or `limits`. `state` is open (at the backend) or waiting (in
    /// the queue).
    service_requests: GaugeVec = "raftgate_service_requests" ["service", "state"];
    /// Time in a service's queue, of the requests that have had to wait for a place.
    queue_duration: HistogramVec = "raftgate_queue_duration_seconds" ["service"];
    /// 1 for each service whose own queue has made clients of this node give up in the last 20 seconds.
    service_overloaded: GaugeVec = "raftgate_service_overloaded" ["service"];
    /// Unix time at which the keys of a token issuer were last fetched.
    issuer_keys_last_success: GaugeVec = "raftgate_issuer_keys_last_success_timestamp_seconds" ["issuer"];
    /// Requests rejected by a policy. `section` is addresses, respond, concurrency, rateLimit, quota,
    /// authentication, externalAuth, access, script or missing (the policy does not exist). `consumer` is empty if no
    /// consumer was identified, and `*` after the first 1,000 consumers.
    policy_refusals: CounterVec = "raftgate_policy_refusals_total" ["policy", "section", "consumer"];
    /// Requests that a section with `reportOnly` would have refused. `section` is concurrency, rateLimit or quota.
    policy_unrefused: CounterVec = "raftgate_policy_would_refuse_total" ["policy", "section"];
    /// Requests of rules with a cache. `result` is hit, stale, revalidated, miss or bypass.
    cache_requests: CounterVec = "raftgate_cache_requests_total" ["route", "result"];
    /// Responses that a cache did not store. `reason` is the `detail` of their `Cache-Status`.
    cache_not_stored: CounterVec = "raftgate_cache_not_stored_total" ["route", "reason"];
    /// 1 if this node serves no further change, because it holds a revision or its publisher has panicked.
    table_frozen: Gauge = "raftgate_table_frozen";
    /// Trials whose verdict this node has stored. `result` is promoted, aborted, or quiet for an abort
    /// because of too few requests.
    trials: CounterVec = "raftgate_trials_total" ["result"];
    /// The memory that cached responses use.
    cache_bytes: Gauge = "raftgate_cache_bytes";
    /// Requests that got 500 because a script failed.
    script_failures: CounterVec = "raftgate_script_failures_total" ["policy"];
    /// Renewals and logouts that failed for another reason than the provider's refusal.
    login_failures: CounterVec = "raftgate_login_failures_total" ["policy"];
    /// 1 if this node lacks an encryption key, has one that others lack, or still needs an old one.
    encryption_keys_differ: Gauge = "raftgate_encryption_keys_differ";
    /// 1 if the last reload was refused, or has changed a key that needs a restart.
    reload_incomplete: Gauge = "raftgate_reload_incomplete";
    /// Background tasks that have panicked, and do no more work until the node restarts.
    tasks_panicked: Gauge = "raftgate_tasks_panicked";
    /// Issuers whose keys could not be fetched three times in a row, and introspection endpoints that have just failed.
    issuers_failing: Gauge = "raftgate_issuers_failing";
    /// Revocation lists that have expired, will soon, or cannot be read.
    revocation_lists_outdated: Gauge = "raftgate_revocation_lists_outdated";
    /// The amount that requests at this node have used of a quota.
    quota_used: CounterVec = "raftgate_quota_used_total" ["policy"];
    /// Quotas that have no room for further callers.
    quotas_full: Gauge = "raftgate_quotas_full";
    /// Services that have used their fallback in the last minute.
    fallbacks_in_use: Gauge = "raftgate_fallbacks_in_use";
    /// Requests that a service has passed to its fallback.
    fallbacks: CounterVec = "raftgate_fallbacks_total" ["service"];
    /// Requests, calls and connections that are waiting for an endpoint.
    waiting_requests: Gauge = "raftgate_waiting_requests";
    /// Ended waits for an endpoint. `result` is released, timed_out, abandoned, or full (too many were waiting).
    waits: CounterVec = "raftgate_waits_total" ["service", "result"];
    /// Retries and fallbacks that were impossible. `reason` is body, method, retry_after, deadline or budget.
    retries_skipped: CounterVec = "raftgate_retries_skipped_total" ["service", "reason"];
    /// Consumers' keys and passwords that are in use, and expire within 7 days.
    credentials_expiring: Gauge = "raftgate_credentials_expiring";
    /// Back-channel logouts that got 400.
    provider_logouts_refused: Counter = "raftgate_provider_logouts_refused_total";
    /// Rate limit keys that this node has seen and whose bucket is not full.
    rate_limit_keys: GaugeVec = "raftgate_rate_limit_keys" ["policy"];
    /// Rate limit keys that have no requests left.
    rate_limit_exhausted_keys: GaugeVec = "raftgate_rate_limit_exhausted_keys" ["policy"];
    /// The lowest number of remaining requests among the keys of a rate limit.
    rate_limit_remaining_min: GaugeVec = "raftgate_rate_limit_remaining_min" ["policy"];
    /// Rate limit keys that were evicted before their bucket refilled, because too many were in
    /// use.
    rate_limit_dropped_keys: Counter = "raftgate_rate_limit_dropped_keys_total";
    /// Informational responses from backends. `status` is 102, 103 or other; 100 is not counted.
    upstream_informational: CounterVec = "raftgate_upstream_informational_total" ["status"];
    /// Mirrored requests. `result` is sent, failed, late (timed out), lagged (the body fell
    /// behind), busy (too many), no_service, no_endpoint, no_grpc or no_certificate.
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
    /// Expiry of each certificate that ACME should keep valid, as Unix time in seconds; 0 if there is none.
    acme_certificate_expiry: GaugeVec = "raftgate_acme_certificate_expiry_seconds" ["certificate"];
    /// New hosts of routes whose DNS records have failed the check of `pointsTo`.
    acme_waiting_for_dns: Gauge = "raftgate_acme_hosts_waiting_for_dns";
    /// Attempts of this node to obtain a certificate, by result: issued, refused or interrupted.
    acme_attempts: CounterVec = "raftgate_acme_attempts_total" ["result"];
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
    /// 1 if the member has responded to this node within the last second, or three seconds if either
    /// is a learner. `role` is voter or learner. Ephemeral nodes have no series.
    member_reachable: GaugeVec = "raftgate_member_reachable" ["member", "role"];
    /// The number of ephemeral members. `state` is reachable or silent.
    ephemeral_members: GaugeVec = "raftgate_ephemeral_members" ["state"];
    /// Raft terms started. `starved` is true if, just before, this process got no CPU time for more
    /// than half of the shortest election timeout.
    raft_elections: CounterVec = "raftgate_raft_elections_total" ["starved"];
    /// Raft's timeouts relative to the configured ones: 100, or up to 4,000 on a slow network.
    raft_timing_stretch: Gauge = "raftgate_raft_timing_stretch_percent";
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
    /// Failed TLS handshakes between nodes and on the admin API. `place` is peer_in, peer_out or
    /// admin; `reason` is certificate, alert (from the other side), clear_text, tls (peer uses TLS,
    /// this node does not), user (another local user, without TLS), protocol, deadline, crowded or
    /// broken.
    node_tls_failures: CounterVec = "raftgate_node_tls_failures_total" ["place", "reason"];
    /// Expiry of this node's peer certificate, as Unix time; 0 without TLS.
    peer_certificate_expiry: Gauge = "raftgate_peer_certificate_expiry_timestamp_seconds";
    /// Expiry of the admin API's certificate, as Unix time; 0 without TLS.
    admin_certificate_expiry: Gauge = "raftgate_admin_certificate_expiry_timestamp_seconds";
    /// Idle admin API connections closed to make room for new ones.
    admin_connections_dismissed: Counter = "raftgate_admin_connections_dismissed_total";
    /// Unix time at which a member last sent a complete backup; 0 if none has.
    last_backup: Gauge = "raftgate_last_backup_timestamp_seconds";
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
    /// 1 after a storage error, which permanently stops Raft in this process.
    storage_failed: Gauge = "raftgate_storage_failed";
    /// 1 if a member is known to hold different data at the same revision or log ID.
    raft_diverged: Gauge = "raftgate_raft_diverged";
    /// 1 if this node has isolated itself because its data differs from the majority. It serves no
    /// linearizable reads and does not become leader.
    raft_stands_aside: Gauge = "raftgate_raft_stands_aside";
    /// Sampled requests of the last five minutes that a recent revision has harmed, unless it is
    /// dismissed.
    harmed_requests: Gauge = "raftgate_harmed_requests";
    /// Rules through which requests get around a guard or have lost one, unless that is dismissed.
    guard_findings: Gauge = "raftgate_guard_findings";
    /// Members with a problem that `raftgate status` describes. `kind` is clock_skew, not_receiving,
    /// old_disk, further_writes, second_address, other_cluster, disk_hung, peer_port_unreachable,
    /// large_packets_lost, backup_failing, key_not_exported, renewal_failing, rotation_unfinished,
    /// promotion_failing or writes_failing.
    member_problems: GaugeVec = "raftgate_member_problems" ["kind"];
    /// 1 if the routing table was found to differ from the configuration and was rebuilt.
    table_diverged: Gauge = "raftgate_table_diverged";
    /// Detected divergences. `kind` is state or revision (between nodes), or table (routing table
    /// and configuration).
    divergences: CounterVec = "raftgate_divergences_total" ["kind"];
}

impl Metrics {
    /// Adds the program's version, and the `process_` metrics for CPU time, memory and files.
    pub fn describe_process(&self) {
        let labels = [env!("CARGO_PKG_VERSION"), &FEATURE_LEVEL_MAX.to_string()];
        self.build_info.with_label_values(&labels).set(1);
        // Registration fails only if it is repeated.
        let _ = (self.registry).register(Box::new(ProcessCollector::for_self()));
    }

    /// Calls `sample` to set the gauges that are computed per scrape, then renders all families.
    pub fn render_sampled(&self, sample: impl FnOnce(&Metrics)) -> String {
        encode(&self.gather_after(sample))
    }

    /// Sets the function with which pushes compute the same gauges.
    pub fn sample_pushes_with(&self, sample: impl Fn(&Metrics) + Send + Sync + 'static) {
        self.sampling.lock().0 = Some(Arc::new(sample));
    }

    /// Returns all families for a push.
    pub(super) fn gather_sampled(&self) -> Vec<MetricFamily> {
        let sample = self.sampling.lock().0.clone();
        self.gather_after(|metrics| sample.iter().for_each(|sample| sample(metrics)))
    }

    fn gather_after(&self, sample: impl FnOnce(&Metrics)) -> Vec<MetricFamily> {
        // Without the lock, one scrape could reset the gauges while another renders them.
        let _one_at_a_time = self.sampling.lock();
        for family in [
            &self.acme_certificate_expiry,
            &self.endpoint_excluded,
            &self.member_reachable,
            &self.token_expiry,
            &self.service_limit,
            &self.service_requests,
            &self.service_overloaded,
            &self.rate_limit_keys,
            &self.rate_limit_exhausted_keys,
            &self.rate_limit_remaining_min,
        ] {
            family.reset();
        }
        sample(self);
        self.gather()
    }

    fn gather(&self) -> Vec<MetricFamily> {
        self.count_results();
        self.exports_failing
            .set(self.export_problems().len() as i64);
        self.registry.gather()
    }

    /// Renders all families in the Prometheus text format.
    pub fn render(&self) -> String {
        encode(&self.gather())
    }
}

fn encode(families: &[MetricFamily]) -> String {
    let mut text = Vec::new();
    // Encoding into memory only fails for a family without a name, and all families have one.
    if let Err(error) = TextEncoder::new().encode(families, &mut text) {
        tracing::error!(%error, "cannot encode metrics");
    }
    String::from_utf8_lossy(&text).into_owned()
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

/// One constructor per metric type. The constructors panic on an invalid or duplicate name, but the
/// test below ensures that there are none.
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
