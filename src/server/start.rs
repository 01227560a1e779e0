//! Starts all parts of a node except the proxy, which needs a table.

use std::sync::Arc;

use raftgate_admin::{AdminState, AuditFile, Callers, Phase, Secured, ServingOptions};
use raftgate_base::config::{AcmeConfig, LocalSettings, NodeConfig};
use raftgate_base::limits::Limits;
use raftgate_base::observe::{Metrics, SchedulingMonitor, logging};
use raftgate_base::secrets::{ClusterKeys, Keyring};
use raftgate_controllers::acme;
use raftgate_controllers::discovery::{self, Discovery};
use raftgate_controllers::jwks::Issuers;
use raftgate_controllers::usage::Reporter;
use raftgate_model::Timestamp;
use raftgate_model::usage::Report;
use raftgate_proxy::Publisher;
use raftgate_raft::controller::{ControllerThread, SessionKey};
use raftgate_raft::{Node, NodeOptions, RaftSettings};
use raftgate_table::Live;
use raftgate_table::impact::Shapes;
use raftgate_table::policy::{IssuerKeys, LogoutQueue};
use raftgate_upstream::EndpointRegistry;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::addresses::Bound;
use super::admin_threads::{self, AdminThreads};
use super::advertised::Advertised;
use super::certificates::Certificates;
use super::listener_resources::Resources;
use super::restart::supervisor::announce_wait;
use super::sinks::Sinks;
use super::storage::{self, Storage};
use super::{Launch, Server, ServerError, explain, huge_pages, preflight, reload, series, system};

const INHERITED_REPORTS_MAX: usize = 1024;

/// The parts that end with Raft. Dropping them blocks until their threads have ended.
pub(super) struct Member {
    _publisher: Publisher,
    _scheduling_monitor: SchedulingMonitor,
    _discovery: Discovery,
    _controllers: Vec<ControllerThread>,
    _storage: Arc<Storage>,
}

/// The task that reports the counts for quotas, which ends when `stop` is dropped.
pub(super) struct Usage {
    pub(super) stop: oneshot::Sender<()>,
    pub(super) task: JoinHandle<()>,
    pub(super) inherited: mpsc::Sender<Report>,
}

impl Usage {
    pub(super) fn start(node: &Node, live: &Arc<Live>, config: &NodeConfig) -> Usage {
        let (inherited, reports) = mpsc::channel(INHERITED_REPORTS_MAX);
        let reporter = Reporter::new(
            node.clone(),
            Arc::clone(live),
            config.data_dir.join("usage.json"),
            reports,
        );
        let (stop, stopped) = oneshot::channel();
        Usage {
            stop,
            task: tokio::spawn(reporter.run(stopped)),
            inherited,
        }
    }
}

impl Server {
    /// Returns `None` if `shutdown` completes while the node is waiting for its address or its store.
    pub(super) async fn start(
        config: NodeConfig,
        Launch {
            held,
            process,
            mut takeover,
        }: Launch,
        mut shutdown: impl Future<Output = ()> + Unpin,
    ) -> Result<Option<Server>, ServerError> {
        let metrics = Metrics::new();
        metrics.describe_process();
        logging::count_dropped(&metrics.log_dropped);
        let certificates = Certificates::load(&config, &metrics).await?;
        let node_id = certificates.node_id(&config)?;
        let mut resources = Resources::default();
        if let Some(takeover) = &mut takeover {
            resources.inherited = std::mem::take(&mut takeover.sockets);
        }
        let bound = Bound::take(&config, &mut resources.inherited).await?;
        let own_sockets = bound.copy_own()?;
        let addresses = bound.addresses()?;
        certificates.sign().await;
        let keyring = keyring(&config)?;
        let callers = Callers::of(&config.admin)?;
        for error in config.admin.placeholder_errors() {
            error!(%error, "an admin token will be rejected until it is replaced with a real token");
        }
        let scheduling_monitor = if config.cluster.ephemeral {
            SchedulingMonitor::relaxed(&metrics)
        } else {
            SchedulingMonitor::start(&metrics)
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
            error = admin_threads::serve_probes(&bound.admin, secured.clone(), &metrics), if takeover.is_none() => {
                return Err(system("the admin API's socket")(error));
            }
            never = announce_wait(config.cold_start_wait), if process.is_some() && takeover.is_none() => match never {},
            () = &mut shutdown => return Ok(None),
        };
        let configured_keys = Vec::from_iter(keyring.key_ids());
        let mut predecessor = None;
        if let Some(takeover) = takeover {
            // An unwritable log must fail the restart before anything stops.
            drop(Sinks::open(&config, &metrics)?);
            tokio::select! {
                released = takeover.await_store(&config, &configured_keys) => {
                    predecessor = Some(released.map_err(system("it cannot replace the node"))?);
                }
                () = shutdown => return Ok(None),
            }
        }
        let has_restarted = raftgate_raft::store::IdentityFile::exists_in(&config.data_dir);
        let storage = Arc::new(Storage::prepare(&config, &metrics)?);
        let opened = storage.open(node_id).await?;
        let ephemeral = storage.ephemeral(&bound.peer, certificates.peer.clone())?;
        let states = ephemeral
            .as_ref()
            .map_or_else(|| opened.states.clone(), |ephemeral| ephemeral.states());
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
            published: predecessor
                .as_ref()
                .map_or_else(|| live.published(), |old| old.confirmed.subscribe()),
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
        let containers_settled = CancellationToken::new();
        tasks.spawn(discovery::docker::report(
            options.clone(),
            containers_settled.clone(),
        ));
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
        let usage = Some(Usage::start(&node, &live, &config));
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
        metrics.kept().set_budget(
            config.request_bytes(),
            Timestamp::of(std::time::SystemTime::now()),
        );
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
        // During a restart, the old process responds until this one is ready.
        if predecessor.is_none() {
            admin.open();
        }
        let alone = CancellationToken::new();
        let predecessor = predecessor.zip(Some(alone.clone().drop_guard()));
        let gate = Some(gate);
        let listeners = bound.listeners;
        let sites = bound.sites;
        let proxy = None;
        Ok(Some(Server {
            config,
            usage,
            settings,
            shapes,
            resources,
            process,
            predecessor,
            alone,
            containers_settled,
            own_sockets,
            configured_keys,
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
            member: Some(Member {
                _publisher: publisher,
                _scheduling_monitor: scheduling_monitor,
                _discovery: discovery,
                _controllers: controllers,
                _storage: storage,
            }),
            gate,
            listeners,
            sites,
            admin_listeners,
            proxy,
            sinks,
            addresses,
            certificates,
            tasks,
        }))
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

/// Loads the sealing keys. This runs before the store is opened, so that a missing key fails early.
pub(super) fn keyring(config: &NodeConfig) -> Result<Arc<Keyring>, ServerError> {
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
