//! Starts all parts of a node except the proxy, which needs a table.
//!
//! Each stage returns a type that the next one needs, so their order cannot change by accident.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use raftgate_admin::{AdminState, Callers, Phase, Secured, ServingOptions};
use raftgate_base::limits::Limits;
use raftgate_base::task::Task;
use raftgate_config::{NodeConfig, Settings};
use raftgate_identity::secrets::{ClusterKeys, Keyring};
use raftgate_model::{NodeId, Revision, State};
use raftgate_observe::{Metrics, SchedulingMonitor, logging};
use raftgate_proxy::Publisher;
use raftgate_raft::store::IdentityFile;
use raftgate_raft::{Node, NodeOptions, RaftSettings};
use raftgate_table::Live;
use raftgate_table::policy::IssuerKeys;
use raftgate_table::samples::Shapes;
use raftgate_upstream::EndpointRegistry;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::addresses::{Addresses, Bound};
use super::admin_threads::{self, AdminThreads};
use super::advertised::Advertised;
use super::certificates::Certificates;
use super::listener_resources::Resources;
use super::restart::Process;
use super::restart::new_process::{Predecessor, Takeover};
use super::restart::supervisor::announce_wait;
use super::sinks::Sinks;
use super::storage::{self, Storage};
use super::tasks::Tasks;
use super::{Launch, Server, ServerError, explain, huge_pages, preflight, reload, system};

impl Server {
    /// Returns `None` if `shutdown` completes while the node is waiting for its address or its store.
    pub(super) async fn start(
        config: NodeConfig,
        launch: Launch,
        shutdown: impl Future<Output = ()>,
    ) -> Result<Option<Server>, ServerError> {
        let Some((mut server, tasks)) = Server::assemble(config, launch, shutdown).await? else {
            return Ok(None);
        };
        server.start_tasks(tasks)?;
        // During a restart, the old process responds until this one is ready.
        if server.predecessor.is_none() {
            server.admin.open();
        }
        Ok(Some(server))
    }

    /// Runs the stages, and returns the node with the background tasks that it has yet to start.
    pub(super) async fn assemble(
        config: NodeConfig,
        mut launch: Launch,
        shutdown: impl Future<Output = ()>,
    ) -> Result<Option<(Server, Vec<Task>)>, ServerError> {
        let (prepared, bound) = Prepared::new(config, launch.takeover.as_mut()).await?;
        let waits = async {
            let advertised = prepared.await_address(&bound, &launch).await?;
            let predecessor = prepared.await_store(launch.takeover.take()).await?;
            Ok::<_, ServerError>((advertised, predecessor))
        };
        let (advertised, predecessor) = tokio::select! {
            biased;
            waited = waits => waited?,
            () = shutdown => return Ok(None),
        };
        let joined = prepared
            .start_raft(bound.peer, advertised, predecessor, launch.held)
            .await?;
        let mut server = prepared.into_server(joined, bound.admin, launch.process)?;
        server.listeners = bound.listeners;
        server.sites = bound.sites;
        let tasks = server.list_tasks();
        Ok(Some((server, tasks)))
    }
}

/// A node that has read its files and bound its addresses, but has not opened its store.
struct Prepared {
    config: NodeConfig,
    metrics: Metrics,
    certificates: Certificates,
    node_id: Option<NodeId>,
    resources: Resources,
    own_sockets: Vec<OwnedFd>,
    addresses: Addresses,
    keyring: Arc<Keyring>,
    configured_keys: Vec<String>,
    callers: Callers,
}

/// A node whose store is open and whose Raft runs.
struct Joined {
    node: Node,
    live: Arc<Live>,
    member: Member,
    sinks: Sinks,
    /// The sender that lets the publisher publish its first table.
    gate: oneshot::Sender<()>,
    predecessor: Option<Predecessor>,
    /// Whether the data directory had a node before this start.
    has_restarted: bool,
}

/// The parts that end with Raft. Dropping them blocks until their threads have ended.
pub(super) struct Member {
    /// The states that the publisher compiles.
    pub(super) states: watch::Receiver<State>,
    _publisher: Publisher,
    _scheduling_monitor: SchedulingMonitor,
    _storage: Arc<Storage>,
}

impl Prepared {
    async fn new(
        config: NodeConfig,
        takeover: Option<&mut Takeover>,
    ) -> Result<(Prepared, Bound), ServerError> {
        let metrics = Metrics::new();
        metrics.describe_process();
        logging::count_dropped(&metrics.log_dropped);
        let certificates = Certificates::load(&config, &metrics).await?;
        let node_id = certificates.node_id(&config)?;
        let mut resources = Resources::default();
        if let Some(takeover) = takeover {
            resources.inherited = std::mem::take(&mut takeover.sockets);
        }
        let bound = Bound::take(&config, &mut resources.inherited).await?;
        certificates.sign().await;
        let keyring = keyring(&config)?;
        let callers = Callers::of(&config.admin)?;
        for error in config.admin.placeholder_errors() {
            error!(%error, "an admin token will be rejected until it is replaced with a real token");
        }
        if preflight::forms_cluster(&config) {
            let data_dir = preflight::absolute(&config.data_dir);
            info!(data_dir = %data_dir.display(), "forming a new cluster: the data directory is empty");
        }
        let prepared = Prepared {
            config,
            metrics,
            certificates,
            node_id,
            resources,
            own_sockets: bound.copy_own()?,
            addresses: bound.addresses()?,
            configured_keys: keyring.key_ids().collect(),
            keyring,
            callers,
        };
        Ok((prepared, bound))
    }

    fn secured(&self) -> Option<Secured> {
        self.certificates.admin.clone().map(|tls| Secured {
            tls,
            failures: self.metrics.node_tls_failures.clone(),
        })
    }

    /// Waits until the node knows its own address. Without an old process, it responds to probes meanwhile.
    async fn await_address(
        &self,
        bound: &Bound,
        launch: &Launch,
    ) -> Result<Advertised, ServerError> {
        let is_first = launch.takeover.is_none();
        let notifies = is_first && launch.process.is_some();
        tokio::select! {
            biased;
            advertised = Advertised::of(&self.config, &self.addresses) => Ok(advertised),
            error = admin_threads::serve_probes(&bound.admin, self.secured(), &self.metrics), if is_first => {
                Err(system("the admin API's socket")(error))
            }
            never = announce_wait(self.config.cold_start_wait), if notifies => match never {},
        }
    }

    /// Waits until the old process of a restart has released the store.
    async fn await_store(
        &self,
        takeover: Option<Takeover>,
    ) -> Result<Option<Predecessor>, ServerError> {
        let Some(takeover) = takeover else {
            return Ok(None);
        };
        // An unwritable log must fail the restart before anything stops.
        drop(Sinks::open(&self.config, &self.metrics)?);
        let released = takeover
            .await_store(&self.config, &self.configured_keys)
            .await;
        released
            .map(Some)
            .map_err(system("it cannot replace the node"))
    }

    async fn start_raft(
        &self,
        peer: TcpListener,
        advertised: Advertised,
        predecessor: Option<Predecessor>,
        held: Option<Revision>,
    ) -> Result<Joined, ServerError> {
        let Prepared {
            config,
            metrics,
            certificates,
            ..
        } = self;
        let monitor = if config.cluster.ephemeral {
            SchedulingMonitor::relaxed(metrics)
        } else {
            SchedulingMonitor::start(metrics)
        };
        let monitor = monitor.map_err(system("the scheduling monitor thread"))?;
        let has_restarted = IdentityFile::exists_in(&config.data_dir);
        let storage = Arc::new(Storage::prepare(config, metrics)?);
        let opened = storage.open(self.node_id).await?;
        let ephemeral = storage.ephemeral(&peer, certificates.peer.clone())?;
        let states = ephemeral
            .as_ref()
            .map_or_else(|| opened.states.clone(), |ephemeral| ephemeral.states());
        let written = self.addresses.write(&config.data_dir);
        written.map_err(system("addresses.json in the data directory"))?;
        let cluster_keys = Arc::new(ClusterKeys::open(&storage.dir, Arc::clone(&self.keyring))?);
        let sinks = Sinks::open(config, metrics)?;
        let live = Arc::new(Live::with_keyring(Arc::clone(&self.keyring)));
        held.into_iter().for_each(|revision| live.hold(revision));
        // Start the publisher first, so that it builds a table from the snapshot while the node
        // reads the log.
        huge_pages::enable_if_large(&states.borrow());
        let (gate, begin) = oneshot::channel();
        let publisher = Publisher::start(states.clone(), begin, Arc::clone(&live), metrics.clone());
        let publisher = publisher.map_err(system("the publisher's thread"))?;
        let options = NodeOptions {
            node_id: self.node_id,
            cluster_name: config.cluster.name.clone(),
            initial_members: config.cluster.initial_members.clone(),
            join: config.cluster.join.clone(),
            peer_address: advertised.peer,
            settings: raft_settings(config),
            opened,
            admin_address: advertised.admin,
            published: predecessor
                .as_ref()
                .map_or_else(|| live.published(), |old| old.confirmed.subscribe()),
            scheduling_gap: monitor.gap(),
            transport: storage::transport(peer, certificates.peer.clone()),
            metrics: metrics.clone(),
        };
        let node = match ephemeral {
            Some(ephemeral) => Node::start_ephemeral(options, ephemeral).await?,
            None => Node::start(options).await?,
        };
        node.set_ephemeral_timeout(config.cluster.ephemeral_timeout);
        node.share_keys(cluster_keys, certificates.peer.is_some());
        let member = Member {
            states,
            _publisher: publisher,
            _scheduling_monitor: monitor,
            _storage: storage,
        };
        Ok(Joined {
            node,
            live,
            member,
            sinks,
            gate,
            predecessor,
            has_restarted,
        })
    }

    /// Creates the state that the proxy and the admin API share.
    fn share(
        &self,
        joined: &Joined,
        listeners: watch::Receiver<Arc<[raftgate_admin::Listener]>>,
        phase: watch::Receiver<Phase>,
    ) -> AdminState {
        let config = &self.config;
        let endpoints = Arc::new(EndpointRegistry::new());
        endpoints.allow_sockets(config.local.sockets.clone());
        let issuer_keys = Arc::new(IssuerKeys::default());
        if let Some(source) = self.callers.oidc_keys() {
            issuer_keys.pin(source.clone());
        }
        let limits = Arc::new(Limits::default());
        joined.node.share_limits(Arc::clone(&limits));
        joined.node.share_places(Arc::clone(endpoints.places()));
        let shapes = Arc::new(Shapes::default());
        let records = Arc::default();
        reload::size_recorders(config, &shapes, &records);
        AdminState {
            cluster: Arc::new(joined.node.clone()),
            live: Arc::clone(&joined.live),
            metrics: self.metrics.clone(),
            callers: self.callers.clone(),
            shapes,
            records,
            guards: Arc::default(),
            endpoints,
            issuer_keys,
            limits,
            settings: Settings::new(config.clone()),
            listeners,
            phase,
        }
    }

    fn serving_options(&self, joined: &Joined) -> ServingOptions {
        let config = &self.config;
        ServingOptions {
            audit_file: joined.sinks.audit_log(),
            has_console: config.admin.console,
            running: Default::default(),
            has_restarted: joined.has_restarted,
            lacks_peer_tls: self.certificates.peer.is_none(),
            shares_cluster_ca: config.shares_cluster_ca(),
            certificate_lifetime: config.renewal.as_ref().map(|renewal| renewal.lifetime),
            warnings: config.audit_warning().into_iter().collect(),
            data_dir: Some(config.data_dir.clone()),
        }
    }

    /// Starts the admin API, and returns the node.
    fn into_server(
        self,
        joined: Joined,
        socket: TcpListener,
        process: Option<Process>,
    ) -> Result<Server, ServerError> {
        let listeners = self.config.listeners.iter();
        let http = listeners.filter(|listener| listener.role.stream.is_none());
        let admin_listeners = watch::Sender::new(http.map(explain).collect());
        let phase = watch::Sender::new(Phase::Starting);
        let shared = self.share(&joined, admin_listeners.subscribe(), phase.subscribe());
        let options = self.serving_options(&joined);
        let started = AdminThreads::start(socket, self.secured(), shared.clone(), options);
        let admin = started.map_err(system("the admin API's threads"))?;
        let alone = CancellationToken::new();
        Ok(Server {
            config: self.config,
            resources: self.resources,
            own_sockets: self.own_sockets,
            configured_keys: self.configured_keys,
            metrics: self.metrics,
            callers: self.callers,
            addresses: self.addresses,
            certificates: self.certificates,
            settings: shared.settings,
            shapes: shared.shapes,
            records: shared.records,
            guards: shared.guards,
            endpoints: shared.endpoints,
            issuer_keys: shared.issuer_keys,
            limits: shared.limits,
            predecessor: joined.predecessor.zip(Some(alone.clone().drop_guard())),
            node: joined.node,
            live: joined.live,
            member: Some(joined.member),
            gate: Some(joined.gate),
            sinks: joined.sinks,
            process,
            alone,
            phase,
            admin,
            admin_listeners,
            containers_settled: CancellationToken::new(),
            listeners: Vec::new(),
            sites: Vec::new(),
            proxy: None,
            tasks: Tasks::new(),
        })
    }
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
