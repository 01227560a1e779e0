//! Retires the other encryption keys, once every member seals with the same new one.
//!
//! The secrets of resources are sealed again, then those of the history, and then all members compact their logs.
//! The controllers of status documents and of Kubernetes objects seal their own secrets again.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_base::task::Task;
use raftgate_identity::secrets::Keyring;
use raftgate_identity::secrets::rotation::{
    Holder, ResealError, resealed, resealed_history, still_sealed_with, unreadable,
};
use raftgate_model::managed::{Control, ManagedBy};
use raftgate_model::trial::Running;
use raftgate_model::upkeep::{Compaction, Rewrite};
use raftgate_model::{Operation, Precondition, Revision, State, Stored as _, Transaction};
use raftgate_raft::Node;
use raftgate_raft::controller::{self, Controller, Leadership};

const INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size after which a command gets no further resource.
const BATCH_BYTES: usize = 1024 * 1024;

/// Returns the task that does this work while `node` is the leader.
pub fn task(node: Node, keyring: Arc<Keyring>) -> Task {
    controller::task(node.clone(), || Resealer { node, keyring })
}

type Failure = Box<dyn Error + Send + Sync>;

/// The next step in retiring the keys.
enum Step {
    Resources(Transaction),
    /// Another controller, a trial, an upload or an incomplete upgrade delays the rest.
    Wait,
    History(Vec<Rewrite>),
    Compact,
}

/// The values that must change before there can be another step.
#[derive(PartialEq)]
struct Position {
    key: String,
    revision: Revision,
    status_version: u64,
    staged_count: usize,
    is_upgraded: bool,
}

impl Position {
    fn of(key: &str, state: &State) -> Position {
        Position {
            key: key.to_owned(),
            revision: state.revision(),
            status_version: state.status().version(),
            staged_count: state.staged_operation_count(),
            is_upgraded: state.is_upgraded(),
        }
    }
}

struct Resealer {
    node: Node,
    keyring: Arc<Keyring>,
}

impl Controller for Resealer {
    const NAME: &'static str = "reseal";

    async fn run(&self, leader: Leadership) {
        let mut settled = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(key) = common_key(&self.node, &self.keyring) else {
                continue;
            };
            if let Err(error) = self.advance(&leader, &key, &mut settled).await {
                tracing::warn!(%error, "the secrets were not encrypted with the new key yet");
                tokio::time::sleep(WRITE_TIMEOUT).await;
            }
        }
    }
}

/// Returns the key of `secrets.key_file` or of a rotation, if it replaces another one on all members.
///
/// The new key of a restore takes over no secrets, so that the exported keys still open them.
pub(crate) fn common_key(node: &Node, keyring: &Keyring) -> Option<String> {
    keyring.key_ids().nth(1)?;
    let Some(key) = keyring.file_ids().into_iter().next() else {
        return node.rotated_key();
    };
    let others = node.key_census().not_sealing_with(&key);
    others.is_empty().then_some(key)
}

impl Resealer {
    /// Takes one step towards `key`. `settled` is the last position at which there was none to take.
    async fn advance(
        &self,
        leader: &Leadership,
        key: &str,
        settled: &mut Option<Position>,
    ) -> Result<(), Failure> {
        if self.node.is_compacting(key) {
            // A member needs a further log entry for each of its two snapshots.
            leader.write_status(Vec::new(), WRITE_TIMEOUT).await?;
        }
        let applied = self.node.applied().borrow().clone();
        let state = &applied.state;
        let position = Some(Position::of(key, state));
        if position == *settled {
            return Ok(());
        }
        let step = self.next_step(state, key)?;
        let is_requested = self.node.members_to_compact(key).is_some();
        match step {
            Step::Compact if is_requested => *settled = position,
            Step::Compact => {
                let request = Compaction {
                    key: key.to_owned(),
                    index: applied.log_id.map_or(0, |log_id| log_id.index),
                };
                let documents = vec![request.put("")];
                leader.write_status(documents, WRITE_TIMEOUT).await?;
            }
            // A write that was in flight has brought a retired key back, so the compaction must be repeated.
            _ if is_requested => {
                let documents = vec![Compaction::remove("")];
                leader.write_status(documents, WRITE_TIMEOUT).await?;
            }
            Step::Resources(transaction) => {
                let message = format!("Encrypt the secrets with the key {key}");
                leader
                    .write_resources(transaction, "raftgate".to_owned(), message, WRITE_TIMEOUT)
                    .await?;
            }
            Step::Wait => *settled = position,
            Step::History(rewrites) => leader.rewrite_history(rewrites, WRITE_TIMEOUT).await?,
        }
        Ok(())
    }

    fn next_step(&self, state: &State, key: &str) -> Result<Step, ResealError> {
        let transaction = self.next_batch(state, key);
        if !transaction.operations.is_empty() {
            return Ok(Step::Resources(transaction));
        }
        let retired = BTreeSet::from_iter(self.keyring.key_ids().filter(|id| id != key));
        if !state.is_upgraded() || !still_sealed_with(state, &retired, key).is_empty() {
            return Ok(Step::Wait);
        }
        let census = self.node.key_census();
        let rewrites =
            resealed_history(&self.keyring, state, |id| census.is_lost(id), BATCH_BYTES)?;
        Ok(if rewrites.is_empty() {
            Step::Compact
        } else {
            Step::History(rewrites)
        })
    }

    fn next_batch(&self, state: &State, key_id: &str) -> Transaction {
        // A write would abort the trial, and the controller of Kubernetes would revert it.
        let tried = BTreeSet::from_iter(
            Running::all(state.status())
                .flat_map(|(_, trial)| trial.record.changes)
                .map(|(key, _)| key),
        );
        let is_managed = |spec| {
            ManagedBy::of(spec).is_some_and(|owner| {
                !owner.is_file() && owner.control(state) == Some(Control::Active)
            })
        };
        let mut transaction = Transaction::default();
        let mut bytes = 0;
        for holder in unreadable(state, &[key_id.to_owned()])
            .into_iter()
            .map(|(holder, _)| holder)
            .dedup()
        {
            if let Holder::Resource(key) = holder
                && bytes < BATCH_BYTES
                && let Some(resource) = state.get(&key)
                && !tried.contains(&key)
                && !is_managed(&resource.spec)
                && let Ok(spec) = resealed(&self.keyring, state, &key, &resource.spec)
            {
                bytes += spec.len();
                transaction.preconditions.push(Precondition::Revision {
                    key: key.clone(),
                    revision: resource.revision,
                });
                transaction.operations.push(Operation::Put { key, spec });
            }
        }
        transaction
    }
}
