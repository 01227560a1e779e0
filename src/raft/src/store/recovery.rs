//! Creates a one-node cluster from a survivor of a cluster that has permanently lost its majority.
//!
//! Use this only if the majority's disks are lost. Committed entries that this node had not
//! received are lost, and uncommitted entries that it had received become committed. The result is
//! therefore a *different cluster*. It gets a new cluster ID and the data directory gets a new
//! incarnation, so old members never accept it as a peer.
//!
//! After a crash between any two of these steps, the next call resumes. Data that a node wrote is
//! never deleted.
//!
//! 1. Lock, read and verify the directory, and apply the whole log to the state
//!    ([`Survivor::examine`]).
//! 2. Write the new contents inside the data directory, next to the old ones, and sync them
//!    ([`super::new_cluster`]).
//! 3. Replace the old contents file by file ([`super::replacement`]), and keep them as
//!    `before-recovery-CLUSTER`. If this step is interrupted, no node can start
//!    ([`super::OpenError::Interrupted`]) until [`finish_interrupted`] completes it.
//!
//! Earlier versions wrote the new contents to `NAME.recovering` next to the data directory `NAME`,
//! and renamed both. If they were interrupted between the renames, `NAME` is missing.
//! [`finish_interrupted`] handles that case too.
//!
//! The new cluster's term is higher than any term in the old log.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use raftgate_model::upkeep::Invitation;
use raftgate_model::{Command, CommandBody, NodeId, Revision, State, StatusChanges, Stored as _};
use raftgate_observe::Metrics;
use thiserror::Error;

use super::level::LevelLimit;
use super::new_cluster::create_cluster;
use super::open::{Examined, StoreOptions, examine};
use super::open_error::OpenError;
use super::path_error::PathError;
use super::replacement::{self, Step, parent, rename, sibling};
use super::sidecar::{DirectoryLock, Identity, IdentityFile};
use super::state_machine::AppliedState;
use super::types::{ClusterId, Incarnation, LeaderId, LogId, Member, Vote};

/// The suffix of the directory that earlier versions created next to the data directory.
const NEW_SUFFIX: &str = "recovering";

/// An error from a recovery. The existing data is preserved.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// The data directory does not exist.
    #[error("data directory {path}: it does not exist")]
    Missing {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory never belonged to a cluster.
    #[error(
        "data directory {path}: it does not belong to a cluster, so there is nothing to recover"
    )]
    NoCluster {
        /// The data directory.
        path: PathBuf,
    },
    /// The node is the only voter, so it needs no recovery.
    #[error(
        "data directory {path}: node {node_id} is the only voter of its cluster and needs no \
         recovery: start it with `raftgate serve`"
    )]
    OnlyVoter {
        /// The data directory.
        path: PathBuf,
        /// The node's ID.
        node_id: NodeId,
    },
    /// The directory is in use, belongs to another node, or is damaged.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A log entry cannot be applied.
    #[error("data directory {path}: {source}; recover from another survivor")]
    Apply {
        /// The data directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A file system operation failed.
    #[error(transparent)]
    File(#[from] PathError),
}

/// A summary of a survivor's data directory.
#[derive(Debug, Clone)]
pub struct SurvivorReport {
    /// The identity of the node and its old cluster.
    pub identity: Identity,
    /// The voters in the node's latest membership, by ID.
    pub voters: BTreeMap<NodeId, Member>,
    /// The last log ID that this node recorded as committed.
    pub committed: Option<LogId>,
    /// The revision at `committed`.
    pub committed_revision: Revision,
    /// The ID of the last log entry.
    pub last: Option<LogId>,
    /// The revision at `last`, which becomes the new cluster's initial revision.
    pub revision: Revision,
    /// The number of resources at `revision`.
    pub resource_count: usize,
}

impl SurvivorReport {
    /// Returns the number of entries that the recovery would commit even though they may be
    /// uncommitted.
    pub fn uncommitted_count(&self) -> u64 {
        let index = |log_id: Option<LogId>| log_id.map_or(0, |log_id| log_id.index + 1);
        index(self.last).saturating_sub(index(self.committed))
    }
}

/// A survivor's data directory, locked and verified. It is not modified until
/// [`Survivor::found_cluster`].
#[derive(Debug)]
pub struct Survivor {
    dir: PathBuf,
    report: SurvivorReport,
    /// The state after applying the whole log.
    applied: AppliedState,
    vote: Option<Vote>,
    own: Option<Member>,
    floor: Option<LogId>,
    _lock: DirectoryLock,
}

/// The result of a recovery.
#[derive(Debug, Clone)]
pub struct Recovered {
    /// The ID of the new cluster.
    pub cluster_id: ClusterId,
    /// The directory that preserves the old contents.
    pub kept: PathBuf,
}

impl Survivor {
    /// Returns true if the cluster has accounts.
    pub fn has_accounts(&self) -> bool {
        self.applied.state.access().is_initialized()
    }

    /// Reads and verifies the data directory of a stopped node. Blocks.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory is in use, is damaged, belongs to another node, or has
    /// nothing to recover.
    pub fn examine(
        dir: &Path,
        node_id: Option<NodeId>,
        cluster_name: &str,
    ) -> Result<Survivor, RecoveryError> {
        let dir = match resolve(dir) {
            Ok(dir) if dir.exists() => dir,
            Ok(_) => {
                return Err(RecoveryError::Missing {
                    path: dir.to_path_buf(),
                });
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(RecoveryError::Missing {
                    path: dir.to_path_buf(),
                });
            }
            Err(error) => return Err(PathError::of("data directory", dir)(error).into()),
        };
        if IdentityFile::open(&dir)
            .map_err(PathError::of("identity in", &dir))?
            .get()
            .is_none()
        {
            return Err(RecoveryError::NoCluster { path: dir });
        }
        let options = StoreOptions::new(&dir, node_id, cluster_name, Metrics::new());
        let examined = examine(&options)?;
        Survivor::read(dir, examined)
    }

    fn read(dir: PathBuf, examined: Examined) -> Result<Survivor, RecoveryError> {
        let Examined {
            identity,
            vote,
            current,
            database,
            log,
            files,
            ..
        } = examined;
        let identity = identity
            .get()
            .cloned()
            .ok_or_else(|| RecoveryError::NoCluster { path: dir.clone() })?;
        let last = log.tail.last().max(current.log_id);
        // The committed ID is synced lazily, so it may lag behind the snapshot.
        let committed = log.tail.committed().max(current.log_id);
        let mut applied = current;
        let mut committed_revision = applied.state.revision();
        let apply_error = |source| RecoveryError::Apply {
            path: dir.clone(),
            source,
        };
        for entry in database.entries(applied.log_id.map_or(0, |id| id.index + 1)..=u64::MAX) {
            let (entry, _) = entry.map_err(apply_error)?;
            applied.apply(entry).map_err(apply_error)?;
            if applied.log_id <= committed {
                committed_revision = applied.state.revision();
            }
        }
        if let Err(level) = LevelLimit::PROGRAM.check(&applied.state) {
            return Err(OpenError::TooNew { path: dir, level }.into());
        }
        let membership = applied.membership.membership();
        if applied.log_id.is_none() || membership.nodes().next().is_none() {
            return Err(RecoveryError::NoCluster { path: dir });
        }
        let voters: BTreeMap<NodeId, Member> = membership
            .voter_ids()
            .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
            .collect();
        if voters.keys().eq([&identity.node_id]) {
            return Err(RecoveryError::OnlyVoter {
                path: dir,
                node_id: identity.node_id,
            });
        }
        let own = membership.get_node(&identity.node_id).cloned();
        let report = SurvivorReport {
            identity,
            voters,
            committed,
            committed_revision,
            last,
            revision: applied.state.revision(),
            resource_count: applied.state.len(),
        };
        Ok(Survivor {
            dir,
            report,
            applied,
            vote,
            own,
            floor: log.tail.floor,
            _lock: files.lock,
        })
    }

    /// Returns the former leader, if it has acknowledged changes that this node has lost.
    pub fn better_survivor(&self) -> Option<NodeId> {
        let floor = self.floor.filter(|_| self.floor > self.report.last)?;
        Some(floor.leader_id.node_id)
    }

    /// Returns the summary of the data directory.
    pub fn report(&self) -> &SurvivorReport {
        &self.report
    }

    /// Returns this node's entry in its latest membership, or `None` if it is no longer a member.
    pub fn own(&self) -> Option<&Member> {
        self.own.as_ref()
    }

    /// Creates the new cluster, with this node as its only member at the given addresses. Blocks
    /// until the result is durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk fails. Running the recovery again resumes it.
    pub fn found_cluster(
        self,
        peer_address: String,
        admin_address: String,
    ) -> Result<Recovered, RecoveryError> {
        let cluster_id = self.begin(peer_address, admin_address)?;
        let kept = finish_replacement(&self.dir)?;
        Ok(Recovered {
            cluster_id,
            kept: kept.unwrap_or_default(),
        })
    }

    /// Returns the first state of the new cluster, in which the other members count as removed, so
    /// that their certificates are refused.
    fn successor_state(&self) -> State {
        let old = &self.report.identity;
        let mut state = self.applied.state.clone();
        for (&id, member) in self.applied.membership.nodes() {
            if id != old.node_id && !state.is_ephemeral(id) {
                state.remember_removed_member(id, member.incarnation.0);
            }
        }
        // A lost entry may have used or revoked any invitation.
        let invitations = Invitation::all(state.status());
        let documents = Vec::from_iter(invitations.map(|(id, _)| Invitation::remove(id)));
        if !documents.is_empty() {
            state.apply(&Command {
                proposed_at: raftgate_base::clock::now(),
                actor: "recover".to_owned(),
                body: CommandBody::ChangeStatus(StatusChanges {
                    term: None,
                    documents,
                }),
            });
        }
        state.succeeding(&old.cluster_id.to_string())
    }

    /// Writes the new contents and starts replacing the old ones.
    pub(super) fn begin(
        &self,
        peer_address: String,
        admin_address: String,
    ) -> Result<ClusterId, RecoveryError> {
        let [_, kept] =
            replacement::kept_names(&self.dir, &self.report.identity.cluster_id.to_string());
        if kept.exists() {
            return Err(PathError::of("kept directory", &kept)(io::Error::from(
                io::ErrorKind::AlreadyExists,
            ))
            .into());
        }
        let state = self.successor_state();
        let identity = Identity {
            cluster_id: ClusterId::after(&state),
            incarnation: Incarnation::random(),
            ..self.report.identity.clone()
        };
        let cluster_id = identity.cluster_id;
        let member = Member {
            peer_address,
            admin_address,
            incarnation: identity.incarnation,
        };
        let (last_term, last_index) = self
            .applied
            .log_id
            .map_or((0, 0), |last| (last.leader_id.term, last.index));
        let term = last_term.max(self.vote.map_or(0, |vote| vote.leader_id.term)) + 1;
        let log_id = LogId::new(
            LeaderId {
                term,
                node_id: identity.node_id,
            },
            last_index + 1,
        );
        let begun = replacement::begin(&self.dir, |new| {
            create_cluster(new, identity, member, &state, log_id)
        });
        begun.map_err(PathError::of("writing into the data directory", &self.dir))?;
        Ok(cluster_id)
    }
}

/// Completes a replacement. Returns the location of the old contents, or `None` if no replacement
/// was in progress.
fn finish_replacement(dir: &Path) -> Result<Option<PathBuf>, PathError> {
    loop {
        match replacement::advance(dir).map_err(PathError::of(
            "replacing the contents of the data directory",
            dir,
        ))? {
            Some(Step::More) => {}
            Some(Step::Last(kept)) => return Ok(Some(kept)),
            None => return Ok(None),
        }
    }
}

/// Completes an interrupted recovery of `dir`. Returns `None` if there is none. Blocks.
///
/// # Errors
///
/// Returns an error if the disk fails or another process holds the lock.
pub fn finish_interrupted(dir: &Path) -> Result<Option<Recovered>, RecoveryError> {
    let failed = |source| PathError::of("data directory", dir)(source);
    if !is_interrupted(dir).map_err(failed)? {
        return Ok(None);
    }
    let dir = resolve(dir).map_err(failed)?;
    let is_renamed = !dir.exists();
    let place = if is_renamed {
        sibling(&dir, NEW_SUFFIX)
    } else {
        dir.clone()
    };
    let lock = DirectoryLock::take(&place).map_err(PathError::of("lock in", &place))?;
    let _lock = lock.ok_or_else(|| OpenError::Locked {
        path: place.clone(),
    })?;
    let kept = if is_renamed {
        rename(&place, &dir).map_err(PathError::of("renaming the new data directory to", &dir))?;
        newest_kept_sibling(&dir).map_err(PathError::of("kept directory next to", &dir))?
    } else {
        finish_replacement(&dir)?
    };
    let identity = IdentityFile::open(&dir).map_err(PathError::of("identity in", &dir))?;
    let cluster_id = identity.get().map(|identity| identity.cluster_id);
    Ok(cluster_id.map(|cluster_id| Recovered {
        cluster_id,
        kept: kept.unwrap_or_default(),
    }))
}

/// Returns true if a recovery started replacing the data directory but did not finish.
pub(super) fn is_interrupted(dir: &Path) -> io::Result<bool> {
    if dir.exists() {
        return Ok(replacement::is_begun(dir));
    }
    match resolve(dir) {
        Ok(dir) => Ok(!dir.exists() && sibling(&dir, NEW_SUFFIX).exists()),
        // The parent directory does not exist either.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the most recent `before-recovery` directory that an earlier version left next to `dir`.
fn newest_kept_sibling(dir: &Path) -> io::Result<Option<PathBuf>> {
    let [prefix, _] = replacement::kept_names(dir, "");
    let mut kept = Vec::new();
    for entry in fs::read_dir(parent(dir))? {
        let entry = entry?;
        if entry
            .path()
            .as_os_str()
            .as_encoded_bytes()
            .starts_with(prefix.as_os_str().as_encoded_bytes())
        {
            kept.push((entry.metadata()?.ctime(), entry.path()));
        }
    }
    Ok(kept.into_iter().max().map(|(_, path)| path))
}

/// Resolves symbolic links in `dir`, even if the target is missing, so that a link is never
/// replaced.
fn resolve(dir: &Path) -> io::Result<PathBuf> {
    match fs::canonicalize(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        found => return found,
    }
    let target =
        fs::read_link(dir).map_or_else(|_| dir.to_path_buf(), |target| parent(dir).join(target));
    let name = target
        .file_name()
        .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    Ok(fs::canonicalize(parent(&target))?.join(name))
}
