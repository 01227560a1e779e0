//! The messages of a restart, apart from the offer.
//!
//! The two sides may be of different versions, so a new field needs a default.

use std::path::PathBuf;
use std::time::Duration;

use raftgate_model::login::{Logout, ProviderLogout};
use raftgate_model::usage::Report;
use raftgate_model::{Digest, Stored as _};
use raftgate_table::Snapshot;
use raftgate_upstream::MarkList;
use raftgate_upstream::census::{Question, UseReport};
use serde::{Deserialize, Serialize};

/// The command's request.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) timeout: Duration,
    /// The file that the user expects the node to read.
    pub(super) file: Option<PathBuf>,
    /// Whether the user confirms that nothing depends on the old process.
    #[serde(default)]
    pub(super) is_unsupervised: bool,
}

/// A message to the command.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    Begun,
    Done {
        pid: u32,
        version: String,
    },
    Failed(String),
    /// Only a stop and a start can restart this node.
    Impossible(String),
}

/// A later message from the old process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromOld {
    /// The store is free.
    Released(LastTable),
    /// No further request starts.
    Quiet,
    Usage(Report),
    /// A logout that has reached the old process after it released the store.
    Logout(ProviderLogout),
    /// The response to the [`FromNew::Count`] with this number.
    Counted(u64, Option<UseReport>),
}

/// A message from the new process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromNew {
    /// The process reads its stdin. The old process waits for this message before it sends the sockets,
    /// because another program might keep them open.
    Started,
    Checked,
    Serving {
        version: String,
    },
    Failed(String),
    /// The process was asked to stop, which applies to the whole node.
    Stopped,
    /// The new process has a later table than the [`LastTable`]. The response is [`FromOld::Quiet`].
    Outdated,
    /// A credential may have been revoked since the [`LastTable`].
    Revoked,
    /// The current marks on endpoints.
    Marks(MarkList),
    /// A numbered question about what is open at endpoints. A process of an older version does not respond.
    Count(u64, Question),
}

/// The table with which the old process drains.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastTable {
    pub(super) revision: u64,
    endpoints_version: u64,
    /// A hash of the status documents, without the counts for quotas, which change all the time.
    status: String,
    /// A hash of the stored logouts.
    pub(super) logouts: String,
}

impl LastTable {
    pub(super) fn of(table: &Snapshot) -> LastTable {
        LastTable {
            revision: table.revision.0,
            endpoints_version: table.identity().endpoints_version,
            status: hash(table, ""),
            logouts: LastTable::logouts_of(table),
        }
    }

    pub(super) fn logouts_of(table: &Snapshot) -> String {
        hash(table, Logout::PREFIX)
    }

    /// Compares the results of [`LastTable::of`], without reading all documents.
    pub(super) fn is_unchanged(old: &Snapshot, new: &Snapshot) -> bool {
        old.revision == new.revision
            && old.identity().endpoints_version == new.identity().endpoints_version
            && new.status().changes_since(old.status()).all(is_usage)
    }
}

fn is_usage(key: &str) -> bool {
    key.starts_with("usage")
}

fn hash(table: &Snapshot, prefix: &str) -> String {
    let documents = table
        .status()
        .under(prefix)
        .filter(|(rest, _)| !(prefix.is_empty() && is_usage(rest)));
    Digest::of_parts(documents.flat_map(|(key, value)| [key.as_bytes(), &value[..]])).to_string()
}
