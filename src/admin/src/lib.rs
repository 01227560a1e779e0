//! The admin API: REST and JSON, built on axum.
//!
//! Any node can handle any call. A read uses a state that [`raftgate_raft::Node::read`] has confirmed
//! to be up to date, or the node's local state if the request has `consistency=local`. A write is
//! fully validated here and becomes one transaction, which [`raftgate_raft::Node::propose`] sends to
//! the leader. Validation errors are reported with their field paths before anything is proposed.
//! If `apply` rejects a transaction, all nodes agree on that outcome.
//!
//! | folder | purpose |
//! |---|---|
//! | `calls` | the table of calls, from which the router and the OpenAPI document are built |
//! | `console` | the files of the web console |
//! | `server` | connections, TLS, origin checks |
//! | `access` | authentication, roles and scopes, the audit log |
//! | `protocol` | request headers and queries, bodies, documents, problem responses |
//! | `queries`, `responder` | the queries to the members, and this node's reports for them |
//! | `background` | the state and the checks that the server runs as tasks |
//! | `upgrade` | the warning and the refusals while an upgrade is incomplete |
//! | `upkeep` | invitations, the goal of voters, and rotations |
//! | `drains` | probes of new endpoints, drains of old ones, and marks |
//! | `handlers` | one module per group of calls |
//! | `judge` | notices and verdicts about the real effect of each revision |
//! | `impact` | the predicted effect of a change on requests |
//! | `trials` | the calls that start and end trials, and the checks of a promotion |
//! | `write` | the write path: validation, secret encryption, warnings, proposal |
//!
//! `raftgate_controllers` runs the trials, drains and probes. The bodies of requests and responses
//! are declared in `raftgate_api`. Configurations are streamed, so they can be of any size:
//! `config_upload` receives them, and `config_reader` turns them into operations.
//!
//! There are deliberately no redirects to the leader, because a client never needs to know which
//! node is the leader.

mod access;
mod background;
mod calls;
mod cluster;
mod console;
mod drains;
mod handlers;
mod impact;
mod judge;
mod listeners;
mod protocol;
mod queries;
mod responder;
mod server;
mod trials;
mod upgrade;
mod upkeep;
mod write;

#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler as _;
use axum::middleware::from_fn_with_state;
use axum::routing::post;
use raftgate_api::openapi::Right;
use raftgate_base::limits::Limits;
use raftgate_controllers::backups::Backups;
use raftgate_controllers::judge::Judge;
use raftgate_controllers::members::Members;
use raftgate_controllers::trials::Trials;
use raftgate_model::Kind;
use raftgate_observe::{Machine, Metrics};
use raftgate_table::Live;
use raftgate_table::policy::{Checks, IssuerKeys};
use raftgate_upstream::EndpointRegistry;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;
use tokio_util::task::TaskTracker;

pub use self::access::callers::Callers;
pub use self::access::oidc::OidcError;
pub use self::background::Background;
pub use self::calls::descriptions;
pub use self::cluster::Listener;
pub use self::cluster::Phase;
pub use self::handlers::health::starting_router;
pub use self::server::{Secured, serve};
pub use raftgate_raft::Cluster;
pub use write::offline::{check_resources, lint_resources};

use self::access::audit::Audit;
use self::access::budget::Budget;
use self::access::identities::Overlaps;
use self::handlers::overview::losses::Losses;
use self::handlers::overview::status::CountCache;
use self::protocol::backlog::Backlog;
use self::protocol::problem::Problem;
use self::responder::Responder;
use self::write::growth::Turns;

/// The parts of a node that the admin API depends on.
#[derive(Clone)]
pub struct AdminState {
    /// The cluster node, which is a [`raftgate_raft::Node`] except in tests.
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
    /// The node's current configuration.
    pub settings: raftgate_config::Settings,
    /// The holes and losses of the live table.
    pub guards: Arc<raftgate_checks::witness::Monitor>,
    /// The node's failed requests, its tails, and the uses of credentials.
    pub records: Arc<raftgate_observe::RequestRecords>,
    /// The shapes of the node's recent requests.
    pub shapes: Arc<raftgate_table::samples::Shapes>,
    /// The clients that may call the API.
    pub callers: Callers,
    /// This node's listeners. They are used by `/v1/explain`, and to warn about routes bound to
    /// unknown listeners.
    pub listeners: Receiver<Arc<[Listener]>>,
    /// The serving state of the proxy.
    pub phase: Receiver<Phase>,
}

/// The number of blocking threads that the admin API needs so that no task has to wait for a
/// thread. Each configuration upload and each backup occupies a thread until it finishes.
pub const BLOCKING_THREADS_MAX: usize = handlers::config_upload::CONFIGURATIONS_MAX
    + handlers::backup::BACKUPS_MAX
    + protocol::body::OFFLOADED_MAX;

raftgate_base::opaque! {
    /// The state shared by all handlers.
    struct Shared(SharedFields);
}

struct SharedFields {
    admin: AdminState,
    options: ServingOptions,
    budgets: Budgets,
    /// The credential and limit checks that `/v1/explain` uses.
    checks: Checks,
    machine: Machine,
    audit: Audit,
    members: Arc<Members>,
    judge: Arc<Judge>,
    backups: Arc<Backups>,
    counts: CountCache,
    /// The lock that keeps calls of `status` from blocking one thread each during a long check of the guards.
    guard_turn: Arc<tokio::sync::Mutex<()>>,
    openings: impact::openings::Openings,
    losses: Losses,
    trials: Arc<Trials>,
    arrival: handlers::health::Arrival,
    key_check: handlers::overview::keys::StartCheck,
    turns: Turns,
    overlaps: Overlaps,
}

/// The limits on the work of all clients together.
struct Budgets {
    /// One permit per in-flight call.
    calls: Arc<Budget>,
    /// One permit per byte of memory that request bodies may use.
    bodies: Arc<Semaphore>,
    backlog: Backlog,
    /// One permit per configuration upload.
    configurations: Arc<Budget>,
    /// One permit per backup in progress.
    backups: Arc<Semaphore>,
    /// One permit per watch.
    watches: Arc<Budget>,
    /// One permit per call that waits for the latest accounts.
    refreshes: Semaphore,
}

impl Budgets {
    /// The maximum number of in-flight calls. Additional calls are rejected with 503.
    const CALLS_MAX: usize = 1024;

    fn new() -> Budgets {
        Budgets {
            calls: Budget::new(Budgets::CALLS_MAX),
            bodies: Arc::new(Semaphore::new(protocol::body::BODIES_BYTES_MAX)),
            backlog: Backlog::default(),
            configurations: Budget::new(handlers::config_upload::CONFIGURATIONS_MAX),
            backups: Arc::new(Semaphore::new(handlers::backup::BACKUPS_MAX)),
            watches: Budget::new(handlers::watch::WATCHES_MAX),
            refreshes: Semaphore::new(access::accounts::REFRESHES_MAX),
        }
    }
}

impl Shared {
    /// Returns the table that every new request gets. During a restart, this includes those to the old process.
    fn served(&self) -> tokio::sync::watch::Receiver<raftgate_model::Published> {
        self.admin.cluster.node().map_or_else(
            || self.admin.live.published(),
            raftgate_raft::Node::published,
        )
    }
}

/// The options with which a node serves the admin API.
#[derive(Debug, Default)]
pub struct ServingOptions {
    /// The file for the audit lines, or `None` for the program's log.
    pub audit_file: Option<raftgate_observe::AuditLog>,
    /// Whether the console is served.
    pub has_console: bool,
    /// The calls in flight. A restart closes this, which refuses further ones.
    pub running: TaskTracker,
    /// Whether the node has run before, and so has lost the audit lines in its memory.
    pub has_restarted: bool,
    /// Whether the peer port has no TLS.
    pub lacks_peer_tls: bool,
    /// Whether `admin.tls.client_ca` is `cluster.tls.ca`.
    pub shares_cluster_ca: bool,
    /// The lifetime of the certificates that the node signs for itself.
    pub certificate_lifetime: Option<std::time::Duration>,
    /// The warnings about the node's configuration that `/v1/status` shows.
    pub warnings: Vec<String>,
    /// The data directory, whose free space `/v1/status` shows.
    pub data_dir: Option<std::path::PathBuf>,
}

/// Builds the router of the admin API, and returns it with the subjects of its background work.
/// `runtime` handles the queries of other members.
pub fn router(admin: AdminState, options: ServingOptions, runtime: Handle) -> (Router, Background) {
    let has_console = options.has_console;
    let shared = share(admin, options);
    let cluster = &shared.admin.cluster;
    cluster.serve_inspections(Box::new(Responder {
        shared: Arc::downgrade(&shared),
        runtime,
    }));
    if let Some(node) = cluster.node().filter(|node| !node.is_ephemeral()) {
        node.set_host(Box::new(upkeep::Process(Arc::downgrade(&shared))));
    }
    handlers::metrics::sample_pushes(&shared);
    let background = Background::of(&shared);
    (routes(shared, has_console), background)
}

fn share(admin: AdminState, mut options: ServingOptions) -> Arc<Shared> {
    let refusals = admin.metrics.admin_refusals.clone();
    let audit = Audit::new(options.audit_file.take(), refusals, options.has_restarted);
    let checks = Checks::new(
        Arc::clone(&admin.issuer_keys),
        Arc::clone(&admin.limits),
        Arc::clone(admin.endpoints.places()),
    );
    let AdminState {
        cluster,
        live,
        shapes,
        settings,
        ..
    } = admin.clone();
    let data_dir = options.data_dir.clone();
    let backups = Backups::new(Arc::clone(&cluster), Arc::clone(&live), settings, data_dir);
    Arc::new_cyclic(|shared: &Weak<Shared>| {
        let host = Weak::<Shared>::clone(shared);
        let shared = shared.clone();
        let members = Arc::new(Members::new(cluster, move |query| {
            Box::pin(responder::report(shared.clone(), query))
        }));
        let metrics = admin.metrics.clone();
        let trials = Trials::new(Arc::clone(&members), Arc::clone(&live), metrics, host);
        Shared::from(SharedFields {
            admin,
            budgets: Budgets::new(),
            checks,
            machine: Machine::new(options.data_dir.clone()),
            options,
            audit,
            judge: Arc::new(Judge::new(Arc::clone(&members), live, shapes)),
            members,
            backups: Arc::new(backups),
            counts: CountCache::default(),
            guard_turn: Arc::default(),
            openings: Default::default(),
            losses: Losses::default(),
            trials: Arc::new(trials),
            arrival: handlers::health::Arrival::start(),
            key_check: handlers::overview::keys::StartCheck::new(),
            turns: Turns::default(),
            overlaps: Overlaps::default(),
        })
    })
}

fn routes(shared: Arc<Shared>, has_console: bool) -> Router {
    // Only authenticated clients learn which paths and methods exist. A restricted token learns it
    // only for the endpoints of its own services.
    let admit = from_fn_with_state(
        (Arc::clone(&shared), Right::Identity, None),
        protocol::call::admit,
    );
    let guarded = calls::routes(&shared, |right| right != Right::Public)
        .fallback(unknown_path.layer(admit.clone()))
        .method_not_allowed_fallback(wrong_method.layer(admit));
    let open = calls::routes(&shared, |right| right == Right::Public)
        .merge(console::routes(has_console))
        .route(
            "/raftgate.peer.v1.Peer/{call}",
            post(handlers::misdirected::peer_call),
        )
        .method_not_allowed_fallback(wrong_method);
    open.merge(guarded)
        .layer(from_fn_with_state(
            Arc::clone(&shared),
            protocol::call::finish,
        ))
        .with_state(shared)
}

async fn unknown_path(request: Request) -> Problem {
    let path = request.uri().path();
    // In `/v1/{kind}/{name}`, only the kind can be unknown.
    let missing = match path.split('/').collect::<Vec<_>>()[..] {
        ["", "v1", kind, _] if Kind::from_plural(kind).is_none() => &format!("/v1/{kind}"),
        _ => path,
    };
    Problem::not_found(format!("there is no {missing}"))
}

async fn wrong_method(request: Request) -> Problem {
    Problem::method_not_allowed(format!("{} {}", request.method(), request.uri().path()))
}
