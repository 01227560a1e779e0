//! The Raft state machine, which applies commands to the state.
//!
//! The applied log ID, membership and state are updated and published together (etcd#13766 shows
//! what can go wrong otherwise). They are published after each batch and before any response is
//! sent, so a client always finds its write in the published state.
//!
//! `apply` works only in memory. After a restart, the state is rebuilt from the newest snapshot and
//! the subsequent log entries. A command that cannot be decoded stops the node, because skipping it
//! would make this node diverge.

use std::io;
use std::time::Instant;

use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use raftgate_model::{Command, CommandBody, State};
use raftgate_observe::{KnownBug, Metrics, crash_point};
use tokio::sync::watch;
use tracing::info;

use super::blocking::Blocking;
use super::codec::decode_command;
use super::failure::Failure;
use super::level::LevelLimit;
use super::samples::Samples;
use super::snapshot::{SnapshotDirectory, SnapshotFile};
use super::snapshot_trigger::SnapshotTrigger;
use super::types::{
    Answer, Entry, LogId, Membership, Payload, Snapshot, SnapshotMeta, StoredMembership, TypeConfig,
};

/// The state at an applied log ID.
#[derive(Debug, Clone, Default)]
pub struct AppliedState {
    /// The replicated state.
    pub state: State,
    /// The last applied entry.
    pub log_id: Option<LogId>,
    /// The last applied membership.
    pub membership: StoredMembership,
}

impl AppliedState {
    pub(super) fn meta(&self) -> SnapshotMeta {
        let mut last_log_id = self.log_id;
        if KnownBug::SnapshotOneAhead.is_on() {
            last_log_id = last_log_id.map(|id| LogId::new(id.leader_id, id.index + 1));
        }
        SnapshotMeta {
            last_log_id,
            last_membership: self.membership.clone(),
        }
    }

    /// Applies the next entry of the log.
    ///
    /// # Errors
    ///
    /// Fails if the entry cannot be decoded.
    pub fn apply(&mut self, entry: Entry) -> io::Result<Answer> {
        Ok(self.fold(Decoded::read(entry)?))
    }

    fn fold(&mut self, entry: Decoded) -> Answer {
        let outcome = match entry.payload {
            DecodedPayload::Blank => None,
            DecodedPayload::Membership(membership) => {
                for (&id, member) in self.membership.nodes() {
                    if membership.get_node(&id).is_none() && !self.state.is_ephemeral(id) {
                        self.state.remember_removed_member(id, member.incarnation.0);
                    }
                }
                for (&id, _) in membership.nodes() {
                    self.state.note_member(id);
                }
                if membership.get_joint_config().len() > 1 {
                    crash_point("members-joint");
                }
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                None
            }
            DecodedPayload::Command(command) => Some(self.state.apply(&command)),
        };
        self.log_id = Some(entry.log_id);
        outcome
    }
}

/// A log entry whose command has been decoded.
struct Decoded {
    log_id: LogId,
    payload: DecodedPayload,
}

enum DecodedPayload {
    Blank,
    Membership(Membership),
    Command(Command),
}

impl Decoded {
    fn read(entry: Entry) -> io::Result<Decoded> {
        let payload = match entry.payload {
            Payload::Blank => DecodedPayload::Blank,
            Payload::Membership(membership) => DecodedPayload::Membership(membership),
            Payload::Normal(proposal) => {
                DecodedPayload::Command(decode_command(&proposal.0).map_err(|error| {
                    io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("command at {}: {error}", entry.log_id),
                    )
                })?)
            }
        };
        Ok(Decoded {
            log_id: entry.log_id,
            payload,
        })
    }

    /// Returns true if the entry is of a kind that can contain a million operations and therefore
    /// take seconds to apply.
    fn is_long(&self) -> bool {
        matches!(
            &self.payload,
            DecodedPayload::Command(command)
                if matches!(command.body.action(), CommandBody::Activate(_))
        )
    }
}

/// The context shared by the state machine and its snapshot builders.
#[derive(Debug, Clone)]
pub(crate) struct Snapshots {
    pub(crate) directory: SnapshotDirectory,
    pub(crate) trigger: SnapshotTrigger,
    pub(crate) failure: Failure,
    pub(crate) metrics: Metrics,
    pub(crate) blocking: Blocking,
}

impl Snapshots {
    /// Runs blocking disk work. An error is fatal to both openraft and the store.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.blocking
            .run(work)
            .await
            .inspect_err(|error| self.failure.set(&error.to_string()))
    }
}

/// openraft's state machine.
#[derive(Debug)]
pub struct StateMachine {
    current: AppliedState,
    limit: LevelLimit,
    applied: watch::Sender<AppliedState>,
    states: watch::Sender<State>,
    samples: Samples,
    snapshots: Snapshots,
    #[cfg(test)]
    tamper: Tamper,
    #[cfg(test)]
    brake: watch::Sender<bool>,
}

/// A test flag that makes the state diverge from the log when the next batch is applied.
#[cfg(test)]
pub(crate) type Tamper = std::sync::Arc<std::sync::atomic::AtomicBool>;

impl StateMachine {
    pub(crate) fn new(
        current: AppliedState,
        limit: LevelLimit,
        snapshots: Snapshots,
    ) -> StateMachine {
        let applied = watch::Sender::new(current.clone());
        let states = watch::Sender::new(current.state.clone());
        let samples = Samples::default();
        samples.after_batch(&current);
        StateMachine {
            current,
            limit,
            applied,
            states,
            samples,
            snapshots,
            #[cfg(test)]
            tamper: Tamper::default(),
            #[cfg(test)]
            brake: watch::Sender::default(),
        }
    }

    /// Subscribes to the state and its log ID, which are published after each batch.
    pub fn applied(&self) -> watch::Receiver<AppliedState> {
        self.applied.subscribe()
    }

    /// Subscribes to the state, which is published after each batch.
    pub fn states(&self) -> watch::Receiver<State> {
        self.states.subscribe()
    }

    /// Returns the digests of the state at recent log IDs.
    pub fn samples(&self) -> Samples {
        self.samples.clone()
    }

    #[cfg(feature = "known-bugs")]
    pub(crate) fn early(&self) -> watch::Sender<State> {
        self.states.clone()
    }

    #[cfg(test)]
    pub(crate) fn tamper(&self) -> Tamper {
        Tamper::clone(&self.tamper)
    }

    /// Returns a switch that pauses applying entries while it is true.
    #[cfg(test)]
    pub(crate) fn brake(&self) -> watch::Sender<bool> {
        self.brake.clone()
    }

    /// Fails if `state` needs a later version.
    fn check_supported(&self, state: &State) -> io::Result<()> {
        self.limit.check(state).map_err(|level| {
            let reason = format!("the cluster is {level}: run a later version");
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }

    /// Applies an entry. Slow entries are applied on a blocking thread, because the current thread
    /// also sends heartbeats.
    async fn apply_entry(&mut self, entry: Entry) -> io::Result<Answer> {
        let entry = Decoded::read(entry)?;
        if !entry.is_long() {
            return Ok(self.current.fold(entry));
        }
        let mut current = std::mem::take(&mut self.current);
        let applied = self.snapshots.blocking.run(move || {
            let outcome = current.fold(entry);
            Ok((current, outcome))
        });
        let (current, outcome) = applied.await?;
        self.current = current;
        Ok(outcome)
    }

    fn publish(&self) {
        self.samples.after_batch(&self.current);
        self.states.send_replace(self.current.state.clone());
        self.applied.send_replace(self.current.clone());
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.current.log_id, self.current.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut outcomes = Vec::new();
        #[cfg(test)]
        self.brake
            .subscribe()
            .wait_for(|held| !held)
            .await
            .map_err(io::Error::other)?;
        #[cfg(test)]
        if self
            .tamper
            .swap(false, std::sync::atomic::Ordering::Relaxed)
        {
            self.current.state.tamper();
        }
        crash_point("apply-begun");
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let outcome = self.apply_entry(entry).await;
            let outcome = outcome
                .and_then(|outcome| self.check_supported(&self.current.state).map(|()| outcome));
            let outcome =
                outcome.inspect_err(|error| self.snapshots.failure.set(&error.to_string()))?;
            self.samples.after_entry(&self.current);
            outcomes.extend(responder.map(|responder| (responder, outcome)));
        }
        self.publish();
        crash_point("apply-published");
        outcomes
            .into_iter()
            .for_each(|(responder, outcome)| responder.send(outcome));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let covered_bytes = self.snapshots.trigger.log_bytes();
        SnapshotBuilder {
            applied_state: self.current.clone(),
            covered_bytes,
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        let covered_bytes = self.snapshots.trigger.log_bytes();
        let directory = self.snapshots.directory.clone();
        let expected = meta.clone();
        crash_point("install-begun");
        let state = self
            .snapshots
            .blocking(move || directory.install(&expected, &snapshot))
            .await?;
        crash_point("install-kept");
        self.check_supported(&state)
            .inspect_err(|error| self.snapshots.failure.set(&error.to_string()))?;
        self.snapshots.metrics.raft_snapshots_installed.inc();
        self.snapshots
            .trigger
            .snapshot_complete(covered_bytes, &self.snapshots.directory);
        info!(last_log_id = ?meta.last_log_id, revision = %state.revision(), "snapshot installed");
        self.current = AppliedState {
            state,
            log_id: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.directory.newest().map(|file| Snapshot {
            meta: file.meta().clone(),
            snapshot: file,
        }))
    }
}

/// A builder that writes a snapshot of a fixed state while the state machine keeps applying
/// entries.
#[derive(Debug)]
pub struct SnapshotBuilder {
    applied_state: AppliedState,
    covered_bytes: u64,
    snapshots: Snapshots,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let started = Instant::now();
        let meta = self.applied_state.meta();
        let newest = self
            .snapshots
            .directory
            .newest()
            .filter(|newest| *newest.meta() == meta);
        let file = match newest {
            Some(newest) => newest,
            None => {
                let directory = self.snapshots.directory.clone();
                let applied_state = self.applied_state.clone();
                let meta = meta.clone();
                let file = self
                    .snapshots
                    .blocking(move || directory.write(&meta, &applied_state.state))
                    .await?;
                self.snapshots.metrics.raft_snapshots_built.inc();
                self.snapshots
                    .metrics
                    .raft_snapshot_duration
                    .observe(started.elapsed().as_secs_f64());
                info!(last_log_id = ?self.applied_state.log_id, bytes = file.byte_count(), "snapshot built");
                file
            }
        };
        self.snapshots
            .trigger
            .snapshot_complete(self.covered_bytes, &self.snapshots.directory);
        Ok(Snapshot {
            meta,
            snapshot: file,
        })
    }
}
