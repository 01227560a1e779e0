//! The admin API: REST and JSON, on axum.
//!
//! Every node serves every call. A read uses a state that [`crate::raft::Node::read`] proved to be up to date, or this node's own
//! with `consistency=local`. A write is validated here, completely, and becomes one transaction that
//! [`crate::raft::Node::propose`] takes to the leader. Errors found here are reported before anything is proposed, each with the
//! path of its field; what `apply` rejects is an outcome on which all nodes agree.
//!
//! | folder | purpose |
//! |---|---|
//! | `server` | connections, TLS, authentication, the check of origins |
//! | `protocol` | headers and query of a call, bodies, documents, problem responses |
//! | `handlers` | one module for each group of calls |
//! | `write` | from a resource to an outcome: validation, encryption of secrets, warnings, proposal |
//!
//! Imports point down this table, except that [`router`] names the handlers. A configuration of any size is streamed:
//! `config_upload` receives it, `config_reader` turns it into operations.
//!
//! Planned calls return 501 with their name, never 404: a client can tell "not yet" from a wrong address. Absent on purpose:
//! redirects to the leader (a client never needs to know the leader), and caches.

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

/// What the admin API stands on.
#[derive(Clone)]
pub struct AdminState {
    /// The node; [`crate::raft::Node`] outside tests.
    pub cluster: Arc<dyn Cluster>,
    /// The table that this node serves.
    pub live: Arc<Live>,
    /// This node's metrics.
    pub metrics: Metrics,
    /// What it knows of endpoints.
    pub endpoints: Arc<EndpointRegistry>,
    /// The keys that tokens of callers of services are verified with.
    pub issuer_keys: Arc<IssuerKeys>,
    /// What was counted for rate limits.
    pub limits: Arc<Limits>,
    /// Who may call.
    pub callers: Callers,
    /// This node's listeners, for `/v1/explain`, and for warnings about routes that are bound to others.
    pub listeners: Receiver<Arc<[Listener]>>,
    /// Whether the proxy takes requests.
    pub phase: Receiver<Phase>,
}

impl AdminState {
    /// The listeners as they are now.
    fn listeners(&self) -> Arc<[Listener]> {
        Arc::clone(&self.listeners.borrow())
    }
}

/// Threads for work that does not wait for anything else: a configuration that is read as it comes has one until it ends, and so has a backup.
pub const BLOCKING_THREADS_MAX: usize = handlers::config_upload::CONFIGURATIONS_MAX
    + handlers::backup::BACKUPS_MAX
    + protocol::body::OFFLOADED_MAX;

/// Calls under way. The rest is told to come again.
const CALLS_MAX: usize = 1024;

/// What all handlers share.
struct Shared {
    admin: AdminState,
    /// One permit a call under way.
    calls: Semaphore,
    /// One permit a byte that calls with bodies may take.
    bodies: Arc<Semaphore>,
    /// One permit a configuration that is taken.
    configurations: Semaphore,
    /// One permit a backup that is written.
    backups: Arc<Semaphore>,
    /// Checks those that a question brings.
    checks: Checks,
    /// One permit a client that watches.
    watches: Arc<Semaphore>,
}

/// The admin API as a service.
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
