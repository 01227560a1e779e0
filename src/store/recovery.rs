//! A new cluster of one node, made from a survivor of a cluster that has lost its majority for good.
//!
//! Only for when the majority's disks are gone: what they committed and this node had not received is lost, and what this node had
//! received and nobody committed becomes committed. So the result is *another cluster*: it has an id of its own, and this data directory
//! a new incarnation, so that no old member ever talks to it as to its like.
//!
//! The steps. A crash between any two leaves a state that the next call goes on from, and nothing is ever removed that a node wrote:
//!
//! 1. Take the lock, read and check everything, fold the whole log over State ([`Survivor::examine`]).
//! 2. Write the new content into the data directory, beside the old one, and sync it ([`super::new_cluster`]).
//! 3. Replace the old content by it, file by file ([`super::replacement`]), and keep the old one as `before-recovery-CLUSTER`. Cut off in
//!    this step, the directory belongs to no node: none starts ([`super::OpenError::Interrupted`]), and [`finish_interrupted`] goes on.
//!
//! Earlier versions wrote the new content into `NAME.recovering` beside the data directory `NAME`, and renamed both. Where they were cut off
//! between the two renames, `NAME` is missing; [`finish_interrupted`] makes up for that too.
//!
//! The new cluster's term is later than anything in the old log.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::new_cluster::found;
use super::open::{Examined, StoreOptions, examine};
use super::open_error::OpenError;
use super::path_error::PathError;
use super::replacement::{self, Step, beside, parent, rename};
use super::sidecar::{DirectoryLock, Identity, IdentityFile};
use super::state_machine::AppliedState;
use super::types::{ClusterId, Incarnation, LeaderId, LogId, Member, Vote};
use crate::model::limits::FEATURE_LEVEL_MAX;
use crate::model::{NodeId, Revision};
use crate::observe::Metrics;

/// Of the new directory that earlier versions made beside the old one.
const NEW_SUFFIX: &str = "recovering";

/// Why nothing was recovered. The data directory is as it was.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// There is nothing.
    #[error("data directory {path}: there is none")]
    Missing {
        /// The data directory.
        path: PathBuf,
    },
    /// It never belonged to a cluster.
    #[error("data directory {path}: it belongs to no cluster, so that there is nothing to recover")]
    NoCluster {
        /// The data directory.
        path: PathBuf,
    },
    /// Its node has its majority in itself.
    #[error(
        "data directory {path}: node {node_id} is the only voter of its cluster and needs no other: start it with `raftgate serve`"
    )]
    OnlyVoter {
        /// The data directory.
        path: PathBuf,
        /// The node.
        node_id: NodeId,
    },
    /// It is in use, belongs to another node, or is damaged.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// An entry of its log cannot be applied.
    #[error("data directory {path}: {source}; recover from another survivor")]
    Apply {
        /// The data directory.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The disk failed, or does not allow it.
    #[error(transparent)]
    File(#[from] PathError),
}

/// What stands on a survivor's disk.
#[derive(Debug, Clone)]
pub struct SurvivorReport {
    /// Which node, of which cluster.
    pub identity: Identity,
    /// The voters that this node knows last, by id.
    pub voters: BTreeMap<NodeId, Member>,
    /// The last log id that this disk says was committed.
    pub committed: Option<LogId>,
    /// State's revision there.
    pub committed_revision: Revision,
    /// The last entry of the log.
    pub last: Option<LogId>,
    /// State's revision there: what the new cluster begins with.
    pub revision: Revision,
    /// Resources at that revision.
    pub resource_count: usize,
}

impl SurvivorReport {
    /// Entries that nobody may have committed, and that become committed.
    pub fn uncommitted_count(&self) -> u64 {
        let index = |log_id: Option<LogId>| log_id.map_or(0, |log_id| log_id.index + 1);
        index(self.last).saturating_sub(index(self.committed))
    }
}

/// A survivor's data directory, locked and found whole. Nothing is changed until [`Survivor::found_cluster`].
#[derive(Debug)]
pub struct Survivor {
    dir: PathBuf,
    report: SurvivorReport,
    /// State after the whole log.
    applied: AppliedState,
    vote: Option<Vote>,
    own: Option<Member>,
    _lock: DirectoryLock,
}

/// What became of it.
#[derive(Debug, Clone)]
pub struct Recovered {
    /// The new cluster.
    pub cluster_id: ClusterId,
    /// Where the old content of the data directory is kept.
    pub kept: PathBuf,
}

impl Survivor {
    /// Reads and checks the data directory of a stopped node. Blocks.
    ///
    /// # Errors
    ///
    /// A directory that is in use, damaged, of another node, or without anything to recover.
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
        let options = StoreOptions {
            dir: dir.clone(),
            node_id,
            cluster_name: cluster_name.to_owned(),
            feature_level_max: FEATURE_LEVEL_MAX,
            metrics: Metrics::new(),
        };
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
        // Without a sync of its own it may be behind the snapshot.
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
        let level = applied.state.feature_level();
        if level > FEATURE_LEVEL_MAX {
            return Err(OpenError::FeatureLevel {
                path: dir,
                found: level,
                known: FEATURE_LEVEL_MAX,
            }
            .into());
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
            _lock: files.lock,
        })
    }

    /// What was found.
    pub fn report(&self) -> &SurvivorReport {
        &self.report
    }

    /// Where this node's membership says that it is reached; `None` where it is no member any more.
    pub fn own(&self) -> Option<&Member> {
        self.own.as_ref()
    }

    /// Makes the new cluster, of this node alone, under these addresses. Blocks; durable when this returns.
    ///
    /// # Errors
    ///
    /// The disk failed. Calling it all again goes on.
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

    /// Writes the new content, and begins to replace the old one by it.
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
        let identity = Identity {
            cluster_id: ClusterId::random(),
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
            found(new, identity, member, &self.applied.state, log_id)
        });
        begun.map_err(PathError::of("writing into the data directory", &self.dir))?;
        Ok(cluster_id)
    }
}

/// Does all that is left of a replacement. Gives where the old content is kept; `None` if there was nothing to do.
fn finish_replacement(dir: &Path) -> Result<Option<PathBuf>, PathError> {
    loop {
        match replacement::advance(dir).map_err(PathError::of(
            "replacing the content of the data directory",
            dir,
        ))? {
            Some(Step::More) => {}
            Some(Step::Last(kept)) => return Ok(Some(kept)),
            None => return Ok(None),
        }
    }
}

/// Does what is left of a recovery of `dir` that was cut off; `None` if there is none. Blocks.
///
/// # Errors
///
/// The disk failed, or another process is at it.
pub fn finish_interrupted(dir: &Path) -> Result<Option<Recovered>, RecoveryError> {
    let failed = |source| PathError::of("data directory", dir)(source);
    if !is_interrupted(dir).map_err(failed)? {
        return Ok(None);
    }
    let dir = resolve(dir).map_err(failed)?;
    let is_renamed = !dir.exists();
    let place = if is_renamed {
        beside(&dir, NEW_SUFFIX)
    } else {
        dir.clone()
    };
    let lock = DirectoryLock::take(&place).map_err(PathError::of("lock in", &place))?;
    let _lock = lock.ok_or_else(|| OpenError::Locked {
        path: place.clone(),
    })?;
    let kept = if is_renamed {
        rename(&place, &dir).map_err(PathError::of("renaming the new data directory to", &dir))?;
        last_kept_beside(&dir).map_err(PathError::of("kept directory beside", &dir))?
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

/// Whether a recovery of the data directory began to replace it and did not end.
pub(super) fn is_interrupted(dir: &Path) -> io::Result<bool> {
    if dir.exists() {
        return Ok(replacement::is_begun(dir));
    }
    match resolve(dir) {
        Ok(dir) => Ok(!dir.exists() && beside(&dir, NEW_SUFFIX).exists()),
        // Its parent is not there either.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// The directory that an earlier version renamed last.
fn last_kept_beside(dir: &Path) -> io::Result<Option<PathBuf>> {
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

/// The directory itself, also where it is missing: a link to it stays as it is.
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
