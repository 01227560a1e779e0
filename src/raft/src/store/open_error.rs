//! Errors from opening a data directory, with instructions for the operator.

use std::io;
use std::path::PathBuf;

use raftgate_base::sandbox::write_advice;
use raftgate_model::NodeId;
use thiserror::Error;

use super::level::NewerLevel;

/// An error from opening a data directory.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Another process has locked the directory.
    #[error("data directory {path}: another process is using it")]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory belongs to another node.
    #[error("data directory {path}: it belongs to node {found}, but node_id is {configured}")]
    OtherNode {
        /// The data directory.
        path: PathBuf,
        /// The node ID stored in the directory.
        found: NodeId,
        /// The configured node ID.
        configured: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error(
        "data directory {path}: it belongs to cluster {found:?}, but cluster.name is \
         {configured:?}"
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster name stored in the directory.
        found: String,
        /// The configured cluster name.
        configured: String,
    },
    /// A recovery was interrupted while it replaced the directory's contents.
    #[error(
        "data directory {path}: its recovery was interrupted: run `raftgate recover` again to \
         finish it"
    )]
    Interrupted {
        /// The data directory.
        path: PathBuf,
    },
    /// The disk failed or is full. The stored data may still be intact.
    #[error("data directory {path}: {what}: {source}{}{}", advice(.source), write_advice(.source))]
    File {
        /// The data directory.
        path: PathBuf,
        /// The file or resource that was being accessed.
        what: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The directory was written by a newer version.
    #[error("data directory {path}: the cluster is {level}: run a later version")]
    TooNew {
        /// The data directory.
        path: PathBuf,
        /// The level of the stored state.
        level: NewerLevel,
    },
    /// The log or a sidecar file is damaged.
    #[error("data directory {path}: {reason}; {}", replace(*.node_id))]
    Log {
        /// The data directory.
        path: PathBuf,
        /// The ID of the directory's node, if known.
        node_id: Option<NodeId>,
        /// The description of the damage.
        reason: String,
    },
    /// All snapshots are damaged.
    #[error("data directory {path}: no snapshot can be read ({}); {}", .reasons.join("; "), replace(*.node_id))]
    Snapshots {
        /// The data directory.
        path: PathBuf,
        /// The ID of the directory's node, if known.
        node_id: Option<NodeId>,
        /// The error for each snapshot.
        reasons: Vec<String>,
    },
}

/// Returns instructions for replacing a node whose directory lost data.
///
/// A voter never repairs itself under its old ID, because it may have acknowledged the data that
/// was lost.
pub(crate) fn replace(node_id: Option<NodeId>) -> String {
    let id = node_id.map_or_else(|| "with its node_id".to_owned(), |id| id.to_string());
    format!(
        "this node must not vote again under this id: remove the member (raftgate cluster remove \
         {id}), start a node with an empty data directory under a new id (serve --join ADDRESS, \
         without cluster.initial_members and the old node_id), and promote it (raftgate cluster \
         promote with the new id). For a node from `cluster create` or `join`, run `raftgate \
         cluster invite --replace {id}` instead. Keep the old directory until then, because it \
         may have the only encryption key"
    )
}

/// Returns advice for a disk error that the operator can fix, or an empty string.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; no data is lost: free space on this disk and start the node again with this \
             directory"
        }
        io::ErrorKind::PermissionDenied => {
            "; grant read and write access to the user that runs this node"
        }
        io::ErrorKind::ReadOnlyFilesystem => "; remount the file system read-write",
        _ => "",
    }
}

/// Returns true if `error` is caused by the environment and does not indicate damaged data.
pub(super) fn is_transient(error: &io::Error) -> bool {
    !advice(error).is_empty()
}
