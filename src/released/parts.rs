//! The options and functions that start the proxy, the admin API or service discovery alone.

use std::io;
use std::sync::Arc;

use axum::Router;
use raftgate_admin::{AuditFile, Callers, Cluster, Listener, Phase, ServingOptions};
use raftgate_base::limits::Limits;
use raftgate_base::membership::MembershipLease;
use raftgate_config::Settings;
use raftgate_controllers::discovery;
use raftgate_observe::{AuditLog, Metrics, RequestSinks};
use raftgate_proxy::{BoundListener, ProxyHandle, StartError};
use raftgate_raft::Node;
use raftgate_table::Live;
use raftgate_table::policy::IssuerKeys;
use raftgate_upstream::EndpointRegistry;
use tokio::sync::watch::Receiver;

/// The options for starting a proxy.
#[derive(Debug)]
pub struct ProxyOptions {
    /// The listeners, each bound for `workers` workers.
    pub listeners: Vec<BoundListener>,
    /// The live routing table.
    pub live: Arc<Live>,
    /// The metrics to update.
    pub metrics: Metrics,
    /// The destinations for access log entries and traces.
    pub sinks: RequestSinks,
    /// The node's shared state for backend endpoints.
    pub endpoints: Arc<EndpointRegistry>,
    /// The keys for verifying callers' tokens.
    pub issuer_keys: Arc<IssuerKeys>,
    /// The rate limit buckets.
    pub limits: Arc<Limits>,
    /// The number of worker threads. It must equal the number passed to
    /// [`bind`](crate::proxy::bind).
    pub workers: usize,
}

/// The data plane.
#[derive(Debug)]
pub struct Proxy;

impl Proxy {
    /// Starts listening and starts the workers. They serve until [`ProxyHandle::drain`] is called
    /// or the handle is dropped.
    pub fn start(options: ProxyOptions) -> Result<ProxyHandle, StartError> {
        raftgate_proxy::Proxy::start(copy!(options => raftgate_proxy::ProxyOptions {
            live, metrics, sinks, endpoints, issuer_keys, limits, workers;
            listeners: options.listeners,
            settings: Settings::default(),
            membership: MembershipLease::default(),
            shapes: Arc::default(),
            quic_key_file: None,
            logouts: raftgate_table::policy::LogoutQueue::default(),
        }))
    }
}

/// The parts of a node that the admin API depends on.
#[derive(Clone)]
pub struct AdminState {
    /// The cluster node, which is a [`crate::raft::Node`] except in tests.
    pub cluster: Arc<dyn Cluster>,
    /// The table that this node serves.
    pub live: Arc<Live>,
    /// This node's metrics.
    pub metrics: Metrics,
    /// This node's view of endpoint health.
    pub endpoints: Arc<EndpointRegistry>,
    /// The issuer keys used to verify the tokens in proxied requests.
    pub issuer_keys: Arc<IssuerKeys>,
    /// The rate limit counters.
    pub limits: Arc<Limits>,
    /// The clients that may call the API.
    pub callers: Callers,
    /// This node's listeners. They are used by `/v1/explain`, and to warn about routes bound to
    /// unknown listeners.
    pub listeners: Receiver<Arc<[Listener]>>,
    /// The serving state of the proxy.
    pub phase: Receiver<Phase>,
}

/// The optional parts of the admin API.
#[derive(Debug)]
pub struct RouterOptions {
    /// The file for the audit lines, or `None` for the program's log.
    pub audit_log: Option<AuditLog>,
    /// Whether the console is served.
    pub has_console: bool,
}

/// Builds the router of the admin API, with the console. Its audit lines go to the program's log.
pub fn router(admin: AdminState) -> Router {
    let options = RouterOptions {
        audit_log: None,
        has_console: true,
    };
    router_with(admin, options)
}

/// Builds the router of the admin API. The current runtime also handles the queries of other
/// members.
pub fn router_with(admin: AdminState, options: RouterOptions) -> Router {
    let admin = copy!(admin => raftgate_admin::AdminState {
        cluster, live, metrics, endpoints, issuer_keys, limits, callers, listeners, phase;
        settings: Settings::default(),
        shapes: Arc::default(),
    });
    let options = ServingOptions {
        audit_file: options.audit_log.map(AuditFile::Entries),
        has_console: options.has_console,
        ..ServingOptions::default()
    };
    raftgate_admin::router(admin, options)
}

/// The dependencies of service discovery.
#[derive(Clone)]
pub struct Options {
    /// The Raft node through which endpoints are written.
    pub node: Node,
    /// The live configuration, which decrypts tokens and passwords and provides client
    /// certificates.
    pub live: Arc<Live>,
    /// This node's metrics.
    pub metrics: Metrics,
}

/// A handle to service discovery, which follows the registries while this node is the leader.
/// Dropping the handle stops discovery.
#[derive(Debug)]
pub struct Discovery {
    _running: discovery::Discovery,
}

impl Discovery {
    /// Starts the discovery thread.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread or its runtime cannot be created.
    pub fn start(options: Options) -> io::Result<Discovery> {
        let options = copy!(options => discovery::Options {
            node, live, metrics;
            settings: Settings::default(),
        });
        discovery::Discovery::start(options, None).map(|_running| Discovery { _running })
    }
}
