//! Creates the data directory of a new cluster's only member, from a backup or a survivor's data.
//!
//! The directory contains one snapshot whose membership is only that node. The log starts after the
//! snapshot.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use raftgate_model::State;

use super::format::{DiskMark, DiskVote};
use super::sidecar::{Identity, IdentityFile, Slots, sync_directory};
use super::snapshot::SnapshotDirectory;
use super::state_machine::AppliedState;
use super::types::{LogId, Member, Membership, StoredMembership, Vote};

/// Initialises the empty directory `dir` for a cluster that consists only of `member`, with `state`
/// at `log_id`. Blocks until everything is synced.
///
/// The identity is written last, because a node cannot start from the other files without it.
pub(super) fn create_cluster(
    dir: &Path,
    identity: Identity,
    member: Member,
    state: &State,
    log_id: LogId,
) -> io::Result<()> {
    let node_id = identity.node_id;
    let membership = Membership::new(vec![[node_id].into()], BTreeMap::from([(node_id, member)]))
        .map_err(io::Error::other)?;
    let membership = StoredMembership::new(Some(log_id), membership);
    let applied = AppliedState {
        state: state.clone(),
        log_id: Some(log_id),
        membership,
    };
    let snapshots = SnapshotDirectory::open(&dir.join("snapshots"))?;
    // A new directory cannot contain damaged snapshots.
    let snapshots = snapshots
        .map_err(|damaged| io::Error::other(damaged.reasons.join("; ")))?
        .directory;
    snapshots.write(&applied.meta(), &applied.state)?;
    let (mut vote, _) = Slots::<DiskVote>::open(&dir.join("vote"), b"vote")?;
    vote.write_twice(&DiskVote::from(&Vote {
        leader_id: log_id.leader_id,
        committed: false,
    }))?;
    Slots::<DiskMark>::open(&dir.join("mark"), b"mark")?;
    IdentityFile::open(dir)?.write(identity)?;
    sync_directory(dir)
}
