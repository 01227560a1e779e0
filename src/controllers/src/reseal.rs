//! Seals the secrets of resources again, once every member seals with the same new key.
//!
//! The controllers of status documents and of Kubernetes objects do that for their own secrets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_base::task::Task;
use raftgate_identity::secrets::Keyring;
use raftgate_identity::secrets::rotation::{Holder, resealed, unreadable};
use raftgate_model::managed::{Control, ManagedBy};
use raftgate_model::trial::Running;
use raftgate_model::{Operation, Precondition, State, Stored as _, Transaction};
use raftgate_raft::Node;
use raftgate_raft::controller::{self, Controller, Leadership};

const INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size after which a revision gets no further resource.
const BATCH_BYTES: usize = 1024 * 1024;

/// Returns the task that does this work while `node` is the leader.
pub fn task(node: Node, keyring: Arc<Keyring>) -> Task {
    controller::task(node.clone(), || Resealer { node, keyring })
}

struct Resealer {
    node: Node,
    keyring: Arc<Keyring>,
}

impl Controller for Resealer {
    const NAME: &'static str = "reseal";

    async fn run(&self, leader: Leadership) {
        let mut finished = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(key) = self.common_key() else {
                continue;
            };
            let state = leader.states().borrow().clone();
            let position = Some((key.clone(), state.revision(), state.status().version()));
            if position == finished {
                continue;
            }
            let transaction = self.next_batch(&state, &key);
            let message = format!("Encrypt the secrets with the key {key}");
            if transaction.operations.is_empty() {
                finished = position;
            } else if let Err(error) = leader
                .write_resources(transaction, "raftgate".to_owned(), message, WRITE_TIMEOUT)
                .await
            {
                tracing::warn!(%error, "the secrets were not encrypted with the new key yet");
                tokio::time::sleep(WRITE_TIMEOUT).await;
            }
        }
    }
}

impl Resealer {
    /// Returns the key of `secrets.key_file` or of a rotation, if it replaces another one on all members.
    ///
    /// The new key of a restore takes over no secrets, so that the exported keys still open them.
    fn common_key(&self) -> Option<String> {
        self.keyring.key_ids().nth(1)?;
        let Some(key) = self.keyring.file_ids().into_iter().next() else {
            return self.node.rotated_key();
        };
        self.node
            .key_census()
            .not_sealing_with(&key)
            .is_empty()
            .then_some(key)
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
