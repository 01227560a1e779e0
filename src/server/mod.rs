//! Wires up and runs a node, from its configuration to graceful shutdown. This is the only module
//! that depends on all others.
//!
//! ```text
//! bind addresses -> open store -> Raft node -> watch<State> -> publisher -> Live -> proxy workers
//!                                     |                                      |
//!                                     +---- admin API (readiness: Phase) ----+
//! ```
//!
//! Certificates are loaded ([`certificates`]) and all addresses are bound before anything is opened
//! or sent, so that startup fails immediately and without side effects if a port is in use.
//! [`cold_start`] decides when the first table is published. Until then, the kernel refuses
//! connections to the listeners.
//!
//! Raft and the background tasks run on the runtime that calls [`run`]. The admin API
//! ([`admin_threads`]), the publisher and the proxy have their own threads, so that a flood of
//! calls or requests cannot cause an election.
//!
//! SIGHUP reloads the configuration and updates the listeners and tokens ([`reload`]). All other settings keep
//! their startup values. The table's `Listener` resources open further ports
//! ([`listener_resources`]). [`shutdown`] stops the parts in reverse order.

mod addresses;
mod admin_threads;
mod advertised;
mod certificates;
mod cold_start;
pub(crate) mod control_threads;
mod error;
pub(crate) mod founding;
mod huge_pages;
mod listener_plan;
mod listener_resources;
pub(crate) mod preflight;
pub(crate) mod recovery;
mod reload;
mod series;
mod sessions;
mod shutdown;
mod signals;
mod sinks;
mod storage;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use raftgate_admin::{
    self as admin, AdminState, AuditFile, Callers, Phase, Secured, ServingOptions,
};
use raftgate_base::config::{
    AcmeConfig, ConfigError, EscapedSlashes, ListenerConfig, LocalSettings, NodeConfig,
    OnStorageFailure,
};
use raftgate_base::descriptors;
use raftgate_base::limits::Limits;
use raftgate_base::observe::{Metrics, SchedulingMonitor, logging};
use raftgate_base::secrets::{ClusterKeys, Keyring};
use raftgate_controllers::acme;
use raftgate_controllers::discovery::{self, Discovery};
use raftgate_controllers::jwks::Issuers;
use raftgate_model::Revision;
use raftgate_proxy::{self as proxy, BoundListener, Proxy, ProxyHandle, ProxyOptions, Publisher};
use raftgate_raft::controller::{ControllerThread, SessionKey};
use raftgate_raft::{Node, NodeOptions, RaftSettings};
use raftgate_table::Live;
use raftgate_table::impact::Shapes;
use raftgate_table::policy::IssuerKeys;
use raftgate_table::policy::LogoutQueue;
use raftgate_upstream::EndpointRegistry;
use tokio::signal::unix::Signal;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::{error, info};

use self::addresses::{Bound, Site};
use self::admin_threads::AdminThreads;
use self::advertised::Advertised;
use self::certificates::Certificates;
pub use self::control_threads::runtime;
pub use self::error::ServerError;
use self::error::system;
pub use self::huge_pages::disable_huge_pages;
pub use self::recovery::{Recovery, RestoreError, Restored};
pub use self::signals::{stdin_closed, terminated};
use self::sinks::Sinks;
use self::storage::Storage;
pub use crate::released::server::*;

/// The interval at which UDP ports are bound again, and their problems are reported.
const UDP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A function that reloads the configuration.
type ReadConfig = Arc<dyn Fn() -> Result<NodeConfig, ConfigError> + Send + Sync>;

/// Runs a node until `shutdown` completes, then stops it gracefully. On SIGHUP, updates the
/// listeners and tokens from the configuration that `reread` returns. Calls `announce` once the proxy
/// is serving. With `held`, the proxy serves that revision instead of the latest one.
pub(crate) async fn run_node(
    config: NodeConfig,
    held: Option<Revision>,
    reread: ReadConfig,
    shutdown: impl Future<Output = ()>,
    announce: impl FnOnce(&NodeConfig),
) -> Result<(), ServerError> {
    limit_files(&config)?;
    let mut hangups = signals::hangups()?;
    let rotations = signals::Rotations::new()?;
    let mut shutdown = pin!(shutdown);
    let Some(mut server) = Server::start(config, held, &mut shutdown).await? else {
        return Ok(());
    };
    server.sinks.reopen_on(rotations);
    let outcome = tokio::select! {
        outcome = server.serve(&reread, &mut hangups, announce) => outcome,
        () = shutdown => Ok(()),
    };
    server.stop().await;
    outcome
}

/// Raises the open file limit to its maximum, and warns if the maximum is too low for the
/// listeners' connection limits.
fn limit_files(config: &NodeConfig) -> Result<(), ServerError> {
    let allowed = descriptors::raise_limit().map_err(system("the open file limit"))?;
    let wanted: usize = config
        .listeners
        .iter()
        .map(|listener| listener.connections_max)
        .sum();
    if wanted > allowed {
        tracing::warn!(
            allowed,
            connections_max = wanted,
            "the open file limit is lower than the listeners' connection limits, and backend \
             connections also need file descriptors: raise the limit (`ulimit -Hn`, or \
             LimitNOFILE= in systemd) or lower `connections_max`"
        );
    }
    Ok(())
}

/// A node whose admin API and Raft are running. Its proxy starts once there is a table.
struct Server {
    config: NodeConfig,
    settings: LocalSettings,
    shapes: Arc<Shapes>,
    /// The task that reports usage, which ends when the sender is dropped.
    usage: (oneshot::Sender<()>, tokio::task::JoinHandle<()>),
    resources: listener_resources::Resources,
    acme: watch::Sender<AcmeConfig>,
    node: Node,
    live: Arc<Live>,
    metrics: Metrics,
    endpoints: Arc<EndpointRegistry>,
    issuer_keys: Arc<IssuerKeys>,
    logouts: LogoutQueue,
    limits: Arc<Limits>,
    phase: watch::Sender<Phase>,
    admin: AdminThreads,
    callers: Callers,
    publisher: Publisher,
    discovery: Discovery,
    controllers: Vec<ControllerThread>,
    scheduling_monitor: SchedulingMonitor,
    gate: Option<oneshot::Sender<()>>,
    /// The bound sockets, which reserve their ports but refuse clients until the proxy starts.
    listeners: Vec<BoundListener>,
    sites: Vec<Site>,
    /// The listener settings shared with the admin API.
    admin_listeners: watch::Sender<Arc<[admin::Listener]>>,
    proxy: Option<ProxyHandle>,
    sinks: Sinks,
    addresses: addresses::Addresses,
    certificates: Certificates,
    /// Background tasks that run for the lifetime of the node.
    _tasks: JoinSet<()>,
    _storage: Arc<Storage>,
}

impl Server {
    /// Returns `None` if `shutdown` completes while the node is waiting for its address.
    async fn start(
        config: NodeConfig,
        held: Option<Revision>,
        shutdown: impl Future<Output = ()>,
    ) -> Result<Option<Server>, ServerError> {
        let metrics = Metrics::new();
        metrics.describe_process();
        logging::count_dropped(&metrics.log_dropped);
        let certificates = Certificates::load(&config, &metrics).await?;
        let node_id = certificates.node_id(&config)?;
        let bound = Bound::take(&config).await?;
        let addresses = bound.addresses()?;
        certificates.sign().await;
        let keyring = keyring(&config)?;
        let callers = Callers::of(&config.admin)?;
        for error in config.admin.placeholder_errors() {
            error!(%error, "an admin token will be rejected until it is replaced with a real token");
        }
        let scheduling_monitor = match config.cluster.ephemeral {
            true => SchedulingMonitor::relaxed(&metrics),
            false => SchedulingMonitor::start(&metrics),
        };
        let scheduling_monitor =
            scheduling_monitor.map_err(system("the scheduling monitor thread"))?;
        if preflight::forms_cluster(&config) {
            info!(data_dir = %preflight::absolute(&config.data_dir).display(), "forming a new cluster: the data directory is empty");
        }
        let secured = certificates.admin.clone().map(|tls| Secured {
            tls,
            failures: metrics.node_tls_failures.clone(),
        });
        let advertised = tokio::select! {
            biased;
            advertised = Advertised::of(&config, &addresses) => advertised,
            error = admin_threads::serve_probes(&bound.admin, secured.clone(), &metrics) => {
                return Err(system("the admin API's socket")(error));
            }
            () = shutdown => return Ok(None),
        };
        let has_restarted = raftgate_raft::store::IdentityFile::exists_in(&config.data_dir);
        let storage = Arc::new(Storage::prepare(&config, &metrics)?);
        let opened = storage.open(node_id).await?;
        let ephemeral = storage.ephemeral(&bound.peer, certificates.peer.clone())?;
        let states = ephemeral
            .as_ref()
            .map_or_else(|| opened.states.clone(), |it| it.states());
        addresses
            .write(&config.data_dir)
            .map_err(system("addresses.json in the data directory"))?;
        let cluster_keys = Arc::new(ClusterKeys::open(&storage.dir, Arc::clone(&keyring))?);
        let sinks = Sinks::open(&config, &metrics)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(certificates.clone().watch());
        tasks.spawn(huge_pages::enable_for_large_table(states.clone()));
        let live = Arc::new(Live::with_keyring(keyring));
        held.into_iter().for_each(|revision| live.hold(revision));
        // Start the publisher first, so that it builds a table from the snapshot while the node
        // reads the log.
        let (gate, begin) = oneshot::channel();
        let publisher = Publisher::start(states, begin, Arc::clone(&live), metrics.clone());
        let publisher = publisher.map_err(system("the publisher's thread"))?;
        let options = NodeOptions {
            node_id,
            cluster_name: config.cluster.name.clone(),
            initial_members: config.cluster.initial_members.clone(),
            join: config.cluster.join.clone(),
            peer_address: advertised.peer,
            settings: raft_settings(&config),
            opened,
            admin_address: advertised.admin,
            published: live.published(),
            scheduling_gap: scheduling_monitor.gap(),
            transport: storage::transport(bound.peer, certificates.peer.clone()),
            metrics: metrics.clone(),
        };
        let node = match ephemeral {
            Some(ephemeral) => Node::start_ephemeral(options, ephemeral).await?,
            None => Node::start(options).await?,
        };
        node.set_ephemeral_timeout(config.cluster.ephemeral_timeout);
        node.share_keys(cluster_keys, certificates.peer.is_some());
        let endpoints = Arc::new(EndpointRegistry::new());
        let settings = LocalSettings::default();
        reload::apply_local(config.local.clone(), &settings, &endpoints);
        let options = discovery::Options {
            node: node.clone(),
            live: Arc::clone(&live),
            metrics: metrics.clone(),
            settings: settings.clone(),
        };
        let discovery = Discovery::start(options, Some(raftgate_kubernetes::EXTENSION))
            .map_err(system("the registry watcher thread"))?;
        let acme = watch::Sender::new(config.acme.clone());
        let controllers = start_controllers(&node, &live, &metrics, acme.subscribe())?;
        tasks.spawn(series::maintain(
            node.clone(),
            Arc::clone(&live),
            metrics.clone(),
        ));
        let phase = watch::Sender::new(Phase::Starting);
        let issuer_keys = Arc::new(IssuerKeys::default());
        if let Some(source) = callers.oidc_keys() {
            issuer_keys.pin(source.clone());
        }
        let limits = Arc::new(Limits::default());
        node.share_limits(Arc::clone(&limits));
        let issuers = Issuers {
            live: Arc::clone(&live),
            keys: Arc::clone(&issuer_keys),
            metrics: metrics.clone(),
        };
        tasks.spawn(issuers.follow(config.data_dir.join("issuer-keys.json")));
        let reporter = raftgate_controllers::usage::Reporter::new(
            node.clone(),
            Arc::clone(&live),
            config.data_dir.join("usage.json"),
        );
        let (stop_usage, stopped) = oneshot::channel();
        let usage = (stop_usage, tokio::spawn(reporter.run(stopped)));
        let (logouts, queued) = LogoutQueue::new();
        tasks.spawn(raftgate_controllers::logouts::write_all(
            node.clone(),
            Arc::clone(&live),
            queued,
            metrics.clone(),
        ));
        let admin_listeners = watch::Sender::new(config.listeners.iter().map(explain).collect());
        let shapes = Arc::new(Shapes::default());
        shapes.set_enabled(config.shapes, std::time::Instant::now());
        let state = AdminState {
            shapes: Arc::clone(&shapes),
            cluster: Arc::new(node.clone()),
            live: Arc::clone(&live),
            metrics: metrics.clone(),
            endpoints: Arc::clone(&endpoints),
            issuer_keys: Arc::clone(&issuer_keys),
            limits: Arc::clone(&limits),
            settings: settings.clone(),
            callers: callers.clone(),
            listeners: admin_listeners.subscribe(),
            phase: phase.subscribe(),
        };
        let options = ServingOptions {
            audit_file: sinks.audit_log().map(AuditFile::Records),
            has_console: config.admin.console,
            running: Default::default(),
            has_restarted,
            lacks_peer_tls: certificates.peer.is_none(),
            shares_cluster_ca: config.shares_cluster_ca(),
            certificate_lifetime: config.renewal.as_ref().map(|renewal| renewal.lifetime),
            warnings: config.audit_warning().into_iter().collect(),
            data_dir: Some(config.data_dir.clone()),
        };
        let admin = AdminThreads::start(bound.admin, secured, state, options)
            .map_err(system("the admin API's threads"))?;
        let gate = Some(gate);
        let listeners = bound.listeners;
        let sites = bound.sites;
        let proxy = None;
        Ok(Some(Server {
            config,
            usage,
            settings,
            shapes,
            resources: listener_resources::Resources::default(),
            acme,
            node,
            live,
            metrics,
            endpoints,
            issuer_keys,
            logouts,
            limits,
            phase,
            admin,
            callers,
            publisher,
            discovery,
            controllers,
            scheduling_monitor,
            gate,
            listeners,
            sites,
            admin_listeners,
            proxy,
            sinks,
            addresses,
            certificates,
            _tasks: tasks,
            _storage: storage,
        }))
    }

    /// Publishes the first table, starts the proxy, and runs until a fatal error occurs.
    async fn serve(
        &mut self,
        reread: &ReadConfig,
        hangups: &mut Signal,
        announce: impl FnOnce(&NodeConfig),
    ) -> Result<(), ServerError> {
        let mut no_cluster = self.node.bootstrap_failed();
        let mut storage_failed = self.node.storage_failed();
        self.open_resources().await;
        let node = self.node.clone();
        let mut has_table = pin!(cold_start::wait(&node, self.config.cold_start_wait));
        loop {
            tokio::select! {
                () = &mut has_table => break,
                reason = reason_of(&mut no_cluster) => return Err(ServerError::NoCluster(reason)),
                reason = reason_of(&mut storage_failed) => return Err(ServerError::StorageFailed(reason)),
                Some(()) = hangups.recv() => self.reload(reread).await,
            }
        }
        self.check_held()?;
        // Listen before publishing, so that a client can connect as soon as its change is reported
        // live.
        listen(&self.listeners)?;
        self.publish_first().await;
        let mut published = self.live.published();
        self.start_proxy().await?;
        announce(&self.config);
        let mut has_storage = true;
        let mut udp_checks = tokio::time::interval(UDP_CHECK_INTERVAL);
        udp_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let has_http3 = self.proxy.as_ref().is_some_and(ProxyHandle::has_http3);
            tokio::select! {
                reason = reason_of(&mut no_cluster) => return Err(ServerError::NoCluster(reason)),
                reason = reason_of(&mut storage_failed), if has_storage => {
                    has_storage = false;
                    self.storage_failed(reason)?;
                }
                Ok(()) = published.changed() => self.follow_table().await,
                () = self.resources.retry_due() => self.open_resources().await,
                _ = udp_checks.tick(), if has_http3 => self.check_udp(),
                Some(()) = hangups.recv() => self.reload(reread).await,
            }
        }
    }

    /// Checks that the history has the revision of `--hold-revision`.
    fn check_held(&self) -> Result<(), ServerError> {
        let state = self.node.state();
        match self.live.held() {
            Some(held) if state.at(held).is_none() => {
                Err(system("--hold-revision")(io::Error::other(format!(
                    "this node cannot restore revision {held}; its latest one is {}, so choose one shortly before that",
                    state.revision()
                ))))
            }
            Some(revision) => {
                tracing::warn!(%revision, "holding a revision: this node serves no later change");
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn publish_first(&mut self) {
        let mut published = self.live.published();
        if let Some(gate) = self.gate.take() {
            // If the publisher has exited, it has already logged the reason, and the node never
            // becomes ready.
            let _ = gate.send(());
        }
        if published.changed().await.is_err() {
            error!("the table publisher has stopped");
        }
    }

    async fn start_proxy(&mut self) -> Result<(), ServerError> {
        self.metrics.node_id.set(self.node.node_id().cast_signed());
        let sinks = self
            .sinks
            .start(&self.config, self.node.node_id(), &self.metrics)?;
        let options = ProxyOptions {
            listeners: std::mem::take(&mut self.listeners),
            live: Arc::clone(&self.live),
            metrics: self.metrics.clone(),
            sinks,
            endpoints: Arc::clone(&self.endpoints),
            issuer_keys: Arc::clone(&self.issuer_keys),
            logouts: self.logouts.clone(),
            limits: Arc::clone(&self.limits),
            settings: self.settings.clone(),
            membership: self.node.membership_lease(),
            shapes: Arc::clone(&self.shapes),
            quic_key_file: Some(self.config.data_dir.join("quic-key")),
            workers: self.config.workers,
        };
        sessions::connect(&self.node, self.proxy.insert(Proxy::start(options)?));
        self.open_resources().await;
        self.phase.send_replace(Phase::Serving);
        let revision = self.live.load().revision;
        let addresses = &self.addresses;
        let proxy = addresses
            .listeners
            .values()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(",");
        info!(node = self.node.node_id(), %proxy, admin = %addresses.admin, peer = %addresses.peer, %revision, "ready");
        Ok(())
    }

    fn storage_failed(&self, reason: String) -> Result<(), ServerError> {
        error!(
            reason,
            "storage failed, so this node will not take part in Raft until it is restarted"
        );
        match self.config.on_storage_failure {
            OnStorageFailure::Exit => Err(ServerError::StorageFailed(reason)),
            OnStorageFailure::Serve => Ok(()),
        }
    }
}

/// Starts the controllers that only a leader runs.
fn start_controllers(
    node: &Node,
    live: &Arc<Live>,
    metrics: &Metrics,
    acme: watch::Receiver<AcmeConfig>,
) -> Result<Vec<ControllerThread>, ServerError> {
    if node.is_ephemeral() {
        return Ok(Vec::new());
    }
    // It would remove the certificates that a held revision does not request.
    let start_acme = || acme::start(node.clone(), Arc::clone(live), metrics.clone(), acme);
    let acme = live.held().is_none().then(start_acme).transpose();
    let session_key = ControllerThread::start(node.clone(), || SessionKey);
    let slow_start = raftgate_controllers::slow_start::start(node.clone(), Arc::clone(live));
    let login_key = raftgate_controllers::login_key::start(node.clone(), Arc::clone(live));
    let reseal = raftgate_controllers::reseal::start(node.clone(), live.keyring());
    let mut controllers = vec![
        reseal.map_err(system("the thread that encrypts secrets again"))?,
        login_key.map_err(system("the login key thread"))?,
        slow_start.map_err(system("the slow start thread"))?,
        session_key.map_err(system("the session key thread"))?,
    ];
    controllers.extend(acme.map_err(system("the ACME thread"))?);
    Ok(controllers)
}

/// Starts listening. Connections are queued until the proxy takes over the listeners.
fn listen(listeners: &[BoundListener]) -> Result<(), ServerError> {
    let listening = listeners.iter().try_for_each(BoundListener::listen);
    listening.map_err(|error| proxy::StartError::Listen(error).into())
}

/// Waits until a failure reason is set, and returns it.
async fn reason_of(reasons: &mut watch::Receiver<Option<String>>) -> String {
    match reasons.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone().unwrap_or_default(),
        // The sender is gone, so no failure can be reported.
        Err(_) => std::future::pending().await,
    }
}

/// Loads the sealing keys. This runs before the store is opened, so that a missing key fails early.
fn keyring(config: &NodeConfig) -> Result<Arc<Keyring>, ServerError> {
    let keyring = Keyring::load(
        config.secrets.key_file.as_deref(),
        &config.secrets.previous_key_files,
    )?;
    if let [sealing, opening @ ..] = keyring.key_ids().collect::<Vec<_>>().as_slice() {
        info!(sealing, ?opening, "encryption keys loaded");
    }
    Ok(Arc::new(keyring))
}

fn raft_settings(config: &NodeConfig) -> RaftSettings {
    let cluster = &config.cluster;
    RaftSettings {
        heartbeat: cluster.heartbeat,
        election_timeout_min: cluster.election_timeout_min,
        election_timeout_max: cluster.election_timeout_max,
    }
}

fn explain(listener: &ListenerConfig) -> admin::Listener {
    admin::Listener {
        name: listener.name.clone(),
        address: listener.address,
        hostname: listener.hostname.clone(),
        tls: listener.tls.is_some(),
        redirect_to_https: listener.redirect_to_https,
        trusted_proxies: addresses::trusted_proxies(listener),
        escaped_slashes: listener.escaped_slashes.unwrap_or(EscapedSlashes::Refuse),
    }
}
