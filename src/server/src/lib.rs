//! Wires up and runs a node, from its configuration to graceful shutdown. This is the only crate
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
//! Raft and most background [`tasks`] run on the runtime that calls [`run_node`]. The admin API
//! ([`admin_threads`]), the publisher and the proxy have their own threads, so that a flood of
//! calls or requests cannot cause an election.
//!
//! SIGHUP reloads the configuration and updates the listeners and tokens ([`reload`]). All other settings keep
//! their startup values. The table's `Listener` resources open further ports
//! ([`listener_resources`]). [`shutdown`] stops the parts in reverse order, and [`restart`] passes
//! the ports to a new process.

mod addresses;
mod admin_threads;
mod advertised;
mod certificates;
mod cold_start;
pub mod control_threads;
mod error;
mod exporter;
mod founding;
mod huge_pages;
mod inherited;
mod listener_plan;
mod listener_resources;
mod ownership;
pub mod preflight;
pub mod program;
pub mod recovery;
mod reload;
mod restart;
mod revocation;
mod series;
mod sessions;
mod shutdown;
mod signals;
mod sinks;
mod start;
mod storage;
mod tasks;

use std::io;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use raftgate_admin::{self as admin, Callers, Phase};
use raftgate_base::descriptors;
use raftgate_base::limits::Limits;
use raftgate_base::task::Task;
use raftgate_config::{
    ConfigError, EscapedSlashes, ListenerConfig, NodeConfig, OnStorageFailure, Settings,
};
use raftgate_model::Revision;
use raftgate_observe::Metrics;
use raftgate_proxy::{self as proxy, BoundListener, Proxy, ProxyHandle, ProxyOptions};
use raftgate_raft::Node;
use raftgate_table::Live;
use raftgate_table::policy::IssuerKeys;
use raftgate_table::samples::Shapes;
use raftgate_upstream::EndpointRegistry;
use tokio::signal::unix::Signal;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{error, info};

use self::addresses::Site;
use self::admin_threads::AdminThreads;
use self::certificates::Certificates;
pub use self::control_threads::runtime;
pub use self::error::ServerError;
use self::error::system;
use self::exporter::Exporter;
pub use self::huge_pages::disable_huge_pages;
use self::inherited::Inherited;
pub use self::recovery::{Recovery, RestoreError, Restored};
use self::restart::Process;
use self::restart::command::Socket;
use self::restart::new_process::{Parts, Predecessor, Takeover};
use self::restart::old_process::{Handover, requested};
use self::restart::supervisor::{announce_wait, notify};
pub use self::signals::{stdin_closed, terminated};
use self::sinks::Sinks;
use self::start::{Member, keyring};
use self::tasks::Tasks;

/// The interval at which UDP ports are bound again, and their problems are reported.
const UDP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A function that reloads the configuration.
type ReadConfig = Arc<dyn Fn() -> Result<NodeConfig, ConfigError> + Send + Sync>;

/// The circumstances of a start, other than the configuration.
#[derive(Debug, Default)]
pub struct Launch {
    /// The revision to serve instead of the latest one.
    pub(crate) held: Option<Revision>,
    pub(crate) process: Option<Process>,
    pub(crate) takeover: Option<Takeover>,
}

/// Runs a node until `shutdown` completes, then stops it gracefully. On SIGHUP, updates the
/// listeners and tokens from the configuration that `reread` returns. Calls `announce` once the proxy
/// is serving.
pub(crate) async fn run_node(
    config: NodeConfig,
    launch: Launch,
    reread: ReadConfig,
    shutdown: impl Future<Output = ()>,
    announce: impl FnOnce(&NodeConfig),
) -> Result<(), ServerError> {
    limit_files(&config)?;
    let mut hangups = signals::hangups()?;
    let rotations = signals::Rotations::new()?;
    let mut shutdown = pin!(shutdown);
    let Some(mut server) = Server::start(config, launch, &mut shutdown).await? else {
        return Ok(());
    };
    server.sinks.reopen_on(rotations);
    let outcome = tokio::select! {
        handover = server.serve(&reread, &mut hangups, announce) => handover.map(Some),
        () = &mut shutdown => Ok(None),
    };
    if let Ok(Some(handover)) = outcome {
        return server
            .finish_restart(handover, shutdown, &mut hangups)
            .await;
    }
    server.stop().await;
    outcome.map(drop)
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
    settings: Settings,
    shapes: Arc<Shapes>,
    records: Arc<raftgate_observe::RequestRecords>,
    guards: Arc<raftgate_checks::witness::Monitor>,
    process: Option<Process>,
    /// The process that this one replaces, until this one serves. Dropping the guard cancels `alone`.
    predecessor: Option<(Predecessor, DropGuard)>,
    /// The token that is cancelled once no earlier process is left.
    alone: CancellationToken,
    /// Copies of the peer and admin sockets, for the next process.
    own_sockets: Vec<OwnedFd>,
    /// The IDs of the encryption keys in the node's file.
    configured_keys: Vec<String>,
    resources: listener_resources::Resources,
    node: Node,
    live: Arc<Live>,
    metrics: Metrics,
    endpoints: Arc<EndpointRegistry>,
    issuer_keys: Arc<IssuerKeys>,
    limits: Arc<Limits>,
    phase: watch::Sender<Phase>,
    admin: AdminThreads,
    callers: Callers,
    /// The background tasks. They are declared first, because some use the store of `member`.
    tasks: Tasks,
    member: Option<Member>,
    gate: Option<oneshot::Sender<()>>,
    /// Cancelled once no endpoint has the former address of a container on this machine.
    containers_settled: CancellationToken,
    /// The bound sockets, which reserve their ports but refuse clients until the proxy starts.
    listeners: Vec<BoundListener>,
    sites: Vec<Site>,
    /// The listener settings shared with the admin API.
    admin_listeners: watch::Sender<Arc<[admin::Listener]>>,
    proxy: Option<ProxyHandle>,
    sinks: Sinks,
    addresses: addresses::Addresses,
    certificates: Certificates,
}

impl Server {
    /// Publishes the first table, starts the proxy, and runs until a restart or a fatal error.
    async fn serve(
        &mut self,
        reread: &ReadConfig,
        hangups: &mut Signal,
        announce: impl FnOnce(&NodeConfig),
    ) -> Result<Handover, ServerError> {
        let mut no_cluster = self.node.bootstrap_failed();
        let mut storage_failed = self.node.storage_failed();
        self.open_resources().await;
        let node = self.node.clone();
        let mut has_table = pin!(cold_start::wait(
            &node,
            self.config.cold_start_wait,
            self.containers_settled.clone()
        ));
        let notifies = self.process.is_some() && self.predecessor.is_none();
        let mut lacks_cluster = pin!(announce_wait(self.config.cold_start_wait));
        loop {
            tokio::select! {
                () = &mut has_table => break,
                never = &mut lacks_cluster, if notifies => match never {},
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
        if notifies {
            notify("READY=1\nSTATUS=serving");
        }
        let mut has_storage = true;
        let mut udp_checks = tokio::time::interval(UDP_CHECK_INTERVAL);
        udp_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut list_checks = tokio::time::interval(revocation::CHECK_INTERVAL);
        list_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut list_files = revocation::ListFiles::default();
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
                _ = list_checks.tick() => {
                    self.check_revocation_lists(&mut list_files);
                    self.publish_member_addresses();
                }
                _ = udp_checks.tick(), if has_http3 => self.check_udp(),
                Some(command) = requested(self.process.as_ref(), &self.alone) => {
                    if let Some(handover) = self.begin_restart(command).await {
                        return Ok(handover);
                    }
                }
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
                    "this node cannot restore revision {held}; its latest one is {}, so choose \
                     one shortly before that",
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
        let exporter = Exporter::start(&self.config, self.node.node_id(), &self.metrics)?;
        self.sinks.set_exporter(exporter, &self.metrics);
        let options = ProxyOptions {
            listeners: Vec::new(),
            live: Arc::clone(&self.live),
            metrics: self.metrics.clone(),
            sinks: self.sinks.for_requests(),
            endpoints: Arc::clone(&self.endpoints),
            issuer_keys: Arc::clone(&self.issuer_keys),
            logouts: self.tasks.logouts.clone(),
            limits: Arc::clone(&self.limits),
            settings: self.settings.clone(),
            membership: self.node.membership_lease(),
            shapes: Arc::clone(&self.shapes),
            records: Arc::clone(&self.records),
            memory: Arc::new(raftgate_base::memory::Memory::of_process()),
            quic_key_file: Some(self.config.data_dir.join("quic-key")),
            workers: self.config.workers,
        };
        let proxy = self.proxy.insert(Proxy::start(options)?);
        sessions::connect(&self.node, proxy);
        // The old process knows which endpoints are down, so it serves until this one does too.
        while self.predecessor.is_some() && self.endpoints.awaits_first_checks() {
            sleep(POLL_INTERVAL).await;
        }
        self.listeners
            .drain(..)
            .for_each(|bound| proxy.listen(bound));
        let proxy = proxy.succession();
        self.open_resources().await;
        self.resources.inherited = Inherited::default();
        if let Some(process) = &mut self.process {
            match Socket::bind(&self.config.data_dir) {
                Ok(socket) => process.socket = Some(socket),
                Err(error) => {
                    tracing::warn!(%error, "cannot create the socket for `raftgate restart`");
                }
            }
        }
        self.phase.send_replace(Phase::Serving);
        self.admin.open();
        if let Some((old, overlap)) = self.predecessor.take() {
            let parts = Parts {
                node: self.node.clone(),
                live: Arc::clone(&self.live),
                proxy,
                endpoints: Arc::clone(&self.endpoints),
                usage: self.tasks.inherited_usage.clone(),
                logouts: self.tasks.logouts.clone(),
            };
            self.start_tasks(vec![Task::new("predecessor", old.relieve(parts, overlap))])?;
        }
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

fn explain(listener: &ListenerConfig) -> admin::Listener {
    admin::Listener {
        open: addresses::described(listener),
        tls: listener.tls.is_some(),
        redirect_to_https: listener.redirect_to_https,
        trusted_proxies: addresses::trusted_proxies(listener),
        proxy_protocol_from: listener
            .proxy_protocol_from
            .clone()
            .filter(|_| listener.proxy_protocol)
            .unwrap_or_default(),
        escaped_slashes: listener.escaped_slashes.unwrap_or(EscapedSlashes::Refuse),
    }
}
