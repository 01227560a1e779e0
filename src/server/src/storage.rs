//! Opens a node's store, which is temporary if the node is ephemeral.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use futures_util::FutureExt as _;
use raftgate_config::NodeConfig;
use raftgate_identity::tls::PeerTls;
use raftgate_model::NodeId;
use raftgate_observe::Metrics;
use raftgate_raft::store::{self, DirectoryLock, IdentityFile, OpenError, Opened, StoreOptions};
use raftgate_raft::{Ephemeral, Replacement, ReplacementError, Transport};
use tokio::net::TcpListener;
use tokio::task;

use super::{ServerError, system};

/// The location of a node's log and keys.
#[derive(Debug)]
pub(super) struct Storage {
    pub(super) dir: PathBuf,
    cluster_name: String,
    metrics: Metrics,
    /// The lock on the data directory, if `dir` is a temporary directory in it.
    temporary: Option<DirectoryLock>,
}

impl Storage {
    /// Prepares the data directory. An ephemeral node gets an empty subdirectory, which is deleted
    /// when this value is dropped.
    pub(super) fn prepare(config: &NodeConfig, metrics: &Metrics) -> Result<Storage, ServerError> {
        let mut storage = Storage {
            dir: config.data_dir.clone(),
            cluster_name: config.cluster.name.clone(),
            metrics: metrics.clone(),
            temporary: None,
        };
        if config.cluster.ephemeral {
            check_unused(config)?;
            let path = config.data_dir.clone();
            let lock =
                store::make_private_directory(&path).and_then(|()| DirectoryLock::take(&path));
            let lock = lock
                .map_err(file_error(&path))?
                .ok_or(OpenError::Locked { path })?;
            storage.dir.push("ephemeral");
            storage.temporary = Some(lock);
            empty(&storage.dir)?;
        }
        Ok(storage)
    }

    pub(super) async fn open(
        self: &Arc<Self>,
        node_id: Option<NodeId>,
    ) -> Result<Opened, ServerError> {
        let storage = Arc::clone(self);
        let opened = task::spawn_blocking(move || storage.open_blocking(node_id)).await;
        Ok(opened.map_err(|panic| system("opening the store")(io::Error::other(panic)))??)
    }

    fn open_blocking(&self, node_id: Option<NodeId>) -> Result<Opened, OpenError> {
        let mut dir = self.dir.clone();
        if self.temporary.is_some() {
            dir.push("stores");
            empty(&dir)?;
            // The previous store may still have background work, which must not find its path.
            dir.push(uuid::Uuid::new_v4().to_string());
        }
        store::open(StoreOptions::new(
            &dir,
            node_id,
            &self.cluster_name,
            self.metrics.clone(),
        ))
    }

    /// Returns the source of new stores and transports, if this node is ephemeral.
    pub(super) fn ephemeral(
        self: &Arc<Self>,
        listener: &TcpListener,
        identity: Option<Arc<PeerTls>>,
    ) -> Result<Option<Ephemeral>, ServerError> {
        if self.temporary.is_none() {
            return Ok(None);
        }
        // The copy keeps the port while one Raft node replaces the other.
        let socket = rustix::io::fcntl_dupfd_cloexec(listener, 0);
        let socket = socket.map_err(|error| system("the peer socket")(error.into()))?;
        let socket = std::net::TcpListener::from(socket);
        let storage = Arc::downgrade(self);
        let replace = move || {
            let listener = socket.try_clone().and_then(TcpListener::from_std);
            replacement(storage.upgrade(), listener, identity.clone()).boxed()
        };
        Ok(Some(Ephemeral::new(replace)))
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        if self.temporary.is_some()
            && let Err(error) = fs::remove_dir_all(&self.dir)
        {
            tracing::warn!(path = %self.dir.display(), %error, "cannot delete the data of this ephemeral node");
        }
    }
}

async fn replacement(
    storage: Option<Arc<Storage>>,
    listener: io::Result<TcpListener>,
    identity: Option<Arc<PeerTls>>,
) -> Replacement {
    let listener = listener.map_err(ReplacementError::Socket)?;
    let opened = storage.ok_or(ReplacementError::Stopping)?.open(None).await;
    Ok((
        opened.map_err(|error| ReplacementError::Store(error.into()))?,
        transport(listener, identity),
    ))
}

pub(super) fn transport(listener: TcpListener, identity: Option<Arc<PeerTls>>) -> Transport {
    match identity {
        None => Transport::Tcp(listener),
        Some(identity) => Transport::Tls { listener, identity },
    }
}

/// Fails if an ephemeral node is given the data directory of a numbered one.
pub(super) fn check_unused(config: &NodeConfig) -> Result<(), ServerError> {
    match config.cluster.ephemeral && IdentityFile::exists_in(&config.data_dir) {
        true => Err(ServerError::NumberedData(config.data_dir.clone())),
        false => Ok(()),
    }
}

/// Makes `dir` an empty directory.
fn empty(dir: &Path) -> Result<(), OpenError> {
    let removed = match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    };
    removed
        .and_then(|()| fs::create_dir(dir))
        .map_err(file_error(dir))
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> OpenError + use<> {
    let path = path.to_owned();
    |source| OpenError::File {
        path,
        what: "directory",
        source,
    }
}
