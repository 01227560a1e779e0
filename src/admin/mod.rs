//! The admin API: REST and JSON, built on axum.
//!
//! Any node can handle any call. A read uses a state that [`crate::raft::Node::read`] has confirmed
//! to be up to date, or the node's local state if the request has `consistency=local`. A write is
//! fully validated here and becomes one transaction, which [`crate::raft::Node::propose`] sends to
//! the leader. Validation errors are reported with their field paths before anything is proposed.
//! If `apply` rejects a transaction, all nodes agree on that outcome.
//!
//! | folder | purpose |
//! |---|---|
//! | `server` | connections, TLS, authentication, origin checks |
//! | `protocol` | request headers and queries, bodies, documents, problem responses |
//! | `handlers` | one module per group of calls |
//! | `write` | the write path: validation, secret encryption, warnings, proposal |
//!
//! Each folder imports only from the folders below it in this table, except that [`router`] refers
//! to the handlers. Configurations are streamed, so they can be of any size: `config_upload`
//! receives them, and `config_reader` turns them into operations.
//!
//! Calls that are planned but not yet implemented return 501 rather than 404, so that a client can
//! distinguish them from an incorrect path. There are deliberately no caches and no redirects to
//! the leader, because a client never needs to know which node is the leader.

mod cluster;
mod handlers;
mod protocol;
mod server;
mod write;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{any, get, patch, post};
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;

use crate::limits::Limits;
use crate::observe::Metrics;
use crate::policy::{Checks, IssuerKeys};
use crate::table::Live;
use crate::upstream::EndpointRegistry;

pub use self::cluster::Listener;
pub use self::cluster::Phase;
pub use self::server::auth::Callers;
pub use self::server::{Secured, serve};
pub use cluster::Cluster;
pub use write::offline::check_resources;

use self::protocol::problem::Problem;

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

impl AdminState {
    /// Returns the current listeners.
    fn listeners(&self) -> Arc<[Listener]> {
        Arc::clone(&self.listeners.borrow())
    }
}

/// The number of blocking threads that the admin API needs so that no task has to wait for a
/// thread. Each configuration upload and each backup occupies a thread until it finishes.
pub const BLOCKING_THREADS_MAX: usize = handlers::config_upload::CONFIGURATIONS_MAX
    + handlers::backup::BACKUPS_MAX
    + protocol::body::OFFLOADED_MAX;

/// The maximum number of in-flight calls. Additional calls are rejected with 503.
const CALLS_MAX: usize = 1024;

/// The state shared by all handlers.
struct Shared {
    admin: AdminState,
    /// One permit per in-flight call.
    calls: Semaphore,
    /// One permit per byte of memory that request bodies may use.
    bodies: Arc<Semaphore>,
    /// One permit per configuration upload.
    configurations: Semaphore,
    /// One permit per backup in progress.
    backups: Arc<Semaphore>,
    /// The credential and limit checks that `/v1/explain` uses.
    checks: Checks,
    /// One permit per watch.
    watches: Arc<Semaphore>,
}

/// Builds the router of the admin API.
pub fn router(admin: AdminState) -> Router {
    let bodies = Arc::new(Semaphore::new(protocol::body::BODIES_BYTES_MAX));
    let configurations = Semaphore::new(handlers::config_upload::CONFIGURATIONS_MAX);
    let backups = Arc::new(Semaphore::new(handlers::backup::BACKUPS_MAX));
    let watches = Arc::new(Semaphore::new(handlers::watch::WATCHES_MAX));
    let checks = Checks::new(Arc::clone(&admin.issuer_keys), Arc::clone(&admin.limits));
    let shared = Arc::new(Shared {
        admin,
        calls: Semaphore::new(CALLS_MAX),
        bodies,
        configurations,
        backups,
        checks,
        watches,
    });
    let calls = Router::new();
    #[cfg(feature = "next-format")]
    let calls = calls.route("/v1/note", axum::routing::put(handlers::members::put_note));
    let calls = calls
        .route("/v1/transactions", post(handlers::transaction::post))
        .route(
            "/v1/config",
            get(handlers::config_document::get).put(handlers::config_upload::put),
        )
        .route("/v1/revisions", get(handlers::revisions::list))
        .route("/v1/revisions/{asked}", get(handlers::revisions::get))
        .route("/v1/rollback", post(handlers::rollback::post))
        .route("/v1/watch", get(handlers::watch::get))
        .route("/v1/backup", get(handlers::backup::get))
        .route("/v1/table", get(handlers::reads::table))
        .route("/v1/table/publications", get(handlers::reads::publications))
        .route("/v1/cluster", get(handlers::reads::cluster))
        .route("/v1/cluster/members", post(handlers::members::add))
        .route(
            "/v1/cluster/members/{id}",
            patch(handlers::members::patch).delete(handlers::members::remove),
        )
        .route("/v1/cluster/leader", post(handlers::members::lead))
        .route(
            "/v1/cluster/feature-level",
            post(handlers::members::raise_feature_level),
        )
        .route("/v1/registries", get(handlers::registries::list))
        .route("/v1/explain", post(handlers::explain::post))
        .route(
            "/v1/services/{service}/endpoints",
            get(handlers::endpoints::list),
        )
        .route(
            "/v1/services/{service}/endpoints/{id}",
            axum::routing::put(handlers::registration::put).delete(handlers::registration::delete),
        )
        .route("/v1/{plural}", get(handlers::reads::list))
        .route(
            "/v1/{plural}/{name}",
            get(handlers::resources::get)
                .put(handlers::resources::put)
                .delete(handlers::resources::delete),
        )
        .layer(from_fn_with_state(
            Arc::clone(&shared),
            protocol::call::begin,
        ));
    let not_served = NOT_SERVED
        .iter()
        .fold(Router::new(), |router, &(path, what)| {
            router.route(
                path,
                any(move || async move { Problem::not_supported(what) }),
            )
        });
    let guarded = calls
        .merge(not_served)
        .route("/metrics", get(handlers::health::metrics))
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(from_fn_with_state(
            Arc::clone(&shared),
            protocol::call::admit,
        ));
    let open = Router::new()
        .route("/livez", get(handlers::health::livez))
        .route("/readyz", get(handlers::health::readyz))
        .route("/readyz/control", get(handlers::health::readyz_control))
        .route(
            "/raftgate.peer.v1.Peer/{call}",
            post(handlers::misdirected::peer_call),
        )
        .method_not_allowed_fallback(wrong_method);
    open.merge(guarded)
        .layer(from_fn(server::origin::check))
        .layer(from_fn_with_state(
            Arc::clone(&shared),
            protocol::call::finish,
        ))
        .with_state(shared)
}

/// Planned calls that this version does not support.
const NOT_SERVED: [(&str, &str); 2] = [("/", "the console"), ("/openapi.json", "/openapi.json")];

async fn unknown_path(request: Request) -> Problem {
    Problem::not_found(format!("there is no {}", request.uri().path()))
}

async fn wrong_method(request: Request) -> Problem {
    Problem::method_not_allowed(format!("{} {}", request.method(), request.uri().path()))
}
