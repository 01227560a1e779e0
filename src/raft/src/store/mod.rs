//! The data directory of one node, with everything that must survive a crash: log, vote, identity
//! and snapshots.
//!
//! | path | contents | module |
//! |---|---|---|
//! | `lock`, `identity`, `vote`, `floor`, `mark` | small files | [`sidecar`] |
//! | `log/` | the Raft log and the committed log ID, in sled | [`log`]; all keys are in `log/keys.rs` |
//! | `snapshots/` | the newest snapshot and the one before it | [`snapshot`] |
//!
//! When openraft calls `append`, the entries are kept in memory. One thread writes and syncs all
//! pending entries, updates the low-water mark, and reports to openraft that they are durable.
//! Committed entries go to [`StateMachine`], which publishes the new state. After any storage error
//! the Raft side of the process stops permanently ([`Opened::failed`]), and everything else
//! continues.
//!
//! [`recovery`] starts a new cluster from the data of a lone survivor, which must be stopped.
//! [`backup`] starts one from a backup. Both create the directory with [`new_cluster`].
//!
//! Repair is deliberately not supported. A directory that lost acknowledged data is rejected with
//! instructions for replacing the member, because a voter that forgets data can split the cluster
//! (Raft 5.4; see [`sidecar`]).

mod backup;
mod blocking;
mod codec;
pub(crate) mod delay;
mod failure;
mod format;
mod level;
mod log;
mod new_cluster;
mod open;
mod open_error;
mod path_error;
mod private;
mod recovery;
mod replacement;
mod runtime;
mod samples;
mod shelf;
mod sidecar;
mod snapshot;
mod snapshot_trigger;
mod state_machine;
#[cfg(test)]
mod tests;
mod types;

pub use self::shelf::BackupShelf;
pub use self::snapshot_trigger::{Advice, SnapshotTrigger};
pub use backup::{Backup, BackupError, write_backup};
pub use blocking::Blocking;
pub use codec::{CodecError, decode_command, encode_command};
pub use failure::Failure;
pub use level::{LevelLimit, NewerLevel};
pub(crate) use log::DiskWatch;
#[cfg(test)]
pub(crate) use log::sled_file::SledFile;
pub use log::{Batch, Key, LogCloser, LogFile, LogReader, LogStore, Pairs};
pub use open::{Opened, Simulated, StoreOptions, open, open_simulated};
pub use open_error::OpenError;
pub(crate) use open_error::replace;
pub use path_error::PathError;
pub use private::make_private_directory;
pub use recovery::{Recovered, RecoveryError, Survivor, SurvivorReport, finish_interrupted};
pub use runtime::Runtime;
pub use samples::{Sample, Samples};
pub use sidecar::{DirectoryLock, Identity, IdentityFile};
pub use snapshot::{IncomingSnapshot, ReceiveError, SnapshotDirectory, SnapshotFile};
#[cfg(test)]
pub(crate) use state_machine::Tamper;
pub use state_machine::{AppliedState, SnapshotBuilder, StateMachine};
pub use types::{
    Answer, ClusterId, Entry, Incarnation, LeaderId, LogId, Member, Membership, Payload, Proposal,
    Snapshot, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};
