//! Writes the differences between the planned resources and the stored ones.
//!
//! Each transaction requires the revisions of its resources and of the `Discovery`. A former leader
//! therefore cannot overwrite a newer spec, and nothing is written after a pause.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_model::limits::{
    MESSAGE_BYTES_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX,
};
use raftgate_model::managed::{ManagedBy, backend_policy};
use raftgate_model::{
    Kind, Operation, Precondition, Resource, ResourceKey, Revision, State, Transaction,
};
use tokio::time::{Instant, timeout};

use super::loss::Loss;
use crate::Leadership;
use crate::server::{Id, ObjectKind};
use crate::translation::{Ports, Translation};

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub(super) struct Resources {
    leader: Leadership,
    discovery: ResourceKey,
    revision: Revision,
    /// The resources that may differ.
    dirty: BTreeSet<ResourceKey>,
    /// The assignment of ports in the log.
    ports: Ports,
    /// The deletions that wait, if the first translation has lacked most resources.
    loss: Option<Loss>,
    /// The last failure, and the time of the next attempt.
    failure: Option<(String, Instant)>,
}

impl Resources {
    pub(super) fn new(leader: Leadership, discovery: &Resource, state: &State) -> Resources {
        let stored = state.status().get(&ports_key(&discovery.key));
        Resources {
            leader,
            discovery: discovery.key.clone(),
            revision: discovery.revision,
            dirty: BTreeSet::new(),
            ports: stored
                .and_then(|it| serde_json::from_slice(it).ok())
                .unwrap_or_default(),
            loss: None,
            failure: None,
        }
    }

    pub(super) fn ports(&self) -> &Ports {
        &self.ports
    }

    pub(super) fn has_ports(&self, translation: &Translation) -> bool {
        self.ports == translation.ports
    }

    fn owns(&self, key: &ResourceKey, spec: &[u8]) -> bool {
        key.kind != Kind::Discovery
            && ManagedBy::of(spec).is_some_and(|it| it.discovery == self.discovery.name)
    }

    pub(super) fn mark(&mut self, key: ResourceKey) {
        self.dirty.insert(key);
    }

    /// Notes a change of the state. Returns true if the controller owns both versions.
    pub(super) fn note_stored(
        &mut self,
        key: &ResourceKey,
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) -> bool {
        let owned = [before, after].map(|it| it.map(|spec| self.owns(key, spec)));
        if owned.contains(&Some(true)) {
            self.mark(key.clone());
        }
        !owned.contains(&Some(false))
    }

    /// Delays the deletions of the first translation if they concern most resources.
    pub(super) fn start(&mut self, translation: &Translation, state: &State) {
        self.loss = Loss::of(&self.dirty, translation, state, Instant::now());
        if let Some(loss) = &self.loss {
            tracing::warn!(discovery = %self.discovery.name, "{loss}");
        }
    }

    /// Returns true while deletions wait.
    pub(super) fn delays_deletions(&self) -> bool {
        self.loss.is_some()
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        let failure = self.failure.as_ref();
        let failure = failure.map(|(error, _)| format!("cannot write resources: {error}"));
        self.loss.iter().map(Loss::to_string).chain(failure)
    }

    /// Writes one transaction, after the ports that its listeners bind.
    pub(super) async fn write(&mut self, translation: &Translation) {
        if self
            .failure
            .as_ref()
            .is_none_or(|(_, retry_at)| Instant::now() >= *retry_at)
        {
            let failure = self.try_write(translation).await.err();
            self.failure = failure.map(|it| (it, Instant::now() + RETRY_DELAY));
        }
    }

    async fn try_write(&mut self, translation: &Translation) -> Result<(), String> {
        if !self.has_ports(translation) {
            let document = serde_json::to_vec(&translation.ports).map_err(|it| it.to_string())?;
            let written = self.leader.write_status(
                vec![(ports_key(&self.discovery), Some(document.into()))],
                WRITE_TIMEOUT,
            );
            written.await.map_err(|it| it.to_string())?;
            self.ports.clone_from(&translation.ports);
        }
        let mut states = self.leader.states();
        let state = states.borrow().clone();
        let operations = self.operations(translation, &state);
        if operations.is_empty() {
            return Ok(());
        }
        let unchanged = operations.iter().map(Operation::key).map(|key| {
            (
                key.clone(),
                state.get(key).map_or(Revision::ZERO, |it| it.revision),
            )
        });
        let unchanged = unchanged.chain([(self.discovery.clone(), self.revision)]);
        let preconditions = unchanged
            .map(|(key, revision)| Precondition::Revision { key, revision })
            .collect();
        let message = message(&operations, &state, translation);
        let transaction = Transaction {
            preconditions,
            operations,
            idempotency: None,
        };
        let actor = format!("kubernetes:{}", self.discovery.name);
        self.leader
            .write_resources(transaction, actor, message, WRITE_TIMEOUT)
            .await
            .map_err(|it| it.to_string())?;
        let applied = timeout(
            RETRY_DELAY,
            states.wait_for(|it| it.revision() > state.revision()),
        )
        .await;
        applied
            .map(drop)
            .map_err(|_| "the transaction has had no effect".to_owned())
    }

    /// Returns the operations that fit into one transaction. If there are more, their order keeps
    /// every reference valid between transactions.
    fn operations(&mut self, translation: &Translation, state: &State) -> Vec<Operation> {
        let mut all = Vec::new();
        if let Some(loss) = self
            .loss
            .take_if(|loss| loss.is_over(translation, Instant::now()))
        {
            self.dirty.extend(loss.into_delayed());
        }
        for key in std::mem::take(&mut self.dirty) {
            let operation = match (
                state.get(&key).map(|it| &it.spec),
                translation.planned(&key),
            ) {
                (stored, planned) if stored == planned => continue,
                (Some(stored), _) if !self.owns(&key, stored) => continue,
                (_, Some(spec)) => Operation::Put {
                    key: key.clone(),
                    spec: spec.clone(),
                },
                (_, None) => Operation::Delete { key: key.clone() },
            };
            if self
                .loss
                .as_mut()
                .is_some_and(|loss| loss.delays(&operation, translation, state))
            {
                continue;
            }
            self.dirty.insert(key);
            all.push(operation);
        }
        all.sort_by_key(|it| match it.spec() {
            Some(_) => depth(it.key().kind),
            None => 8 - depth(it.key().kind),
        });
        let mut bytes = 0;
        let fitting = all
            .into_iter()
            .take(TRANSACTION_OPERATIONS_MAX / 2)
            .take_while(|it| {
                bytes += it.byte_count();
                bytes <= TRANSACTION_BYTES_MAX
            });
        fitting.collect()
    }
}

fn ports_key(discovery: &ResourceKey) -> String {
    format!("kubernetes/{}/ports", discovery.name)
}

/// Returns the length of the longest chain of references from a kind.
fn depth(kind: Kind) -> u8 {
    match kind {
        Kind::Certificate | Kind::Consumer => 0,
        Kind::Service | Kind::Listener => 1,
        Kind::Policy => 2,
        _ => 3,
    }
}

/// Names the objects behind the operations, routes first.
fn message(operations: &[Operation], state: &State, translation: &Translation) -> String {
    let ranked = operations
        .iter()
        .sorted_by_key(|it| std::cmp::Reverse(depth(it.key().kind)))
        .take(32);
    let owners = ranked.filter_map(|operation| {
        let before = state.get(operation.key()).map(|it| &it.spec);
        let Some(after) = operation.spec() else {
            return Some(describe_removal(&ManagedBy::of(before?)?, translation));
        };
        match (
            before.and_then(|it| backend_policy(it)),
            backend_policy(after),
        ) {
            (Some(before), None) => Some(describe_removal(&before, translation)),
            (before, Some(after)) if before.as_ref() != Some(&after) => Some(after.to_string()),
            _ => Some(ManagedBy::of(after)?.to_string()),
        }
    });
    let mut text = owners.unique().join(", ");
    if text.len() > MESSAGE_BYTES_MAX {
        text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX - "...".len()));
        text.push_str("...");
    }
    text
}

/// Describes an object that has lost a resource, although it may still exist.
fn describe_removal(owner: &ManagedBy, translation: &Translation) -> String {
    let kinds = ObjectKind::OF_GATEWAYS
        .into_iter()
        .chain(ObjectKind::OF_POLICIES);
    let mut ids = kinds
        .filter(|kind| kind.to_string() == owner.kind)
        .map(|kind| Id::new(kind, &owner.namespace, &owner.name));
    let existing = ids.find_map(|id| {
        let generation = match translation.objects.get(&id) {
            Some(report) if matches!(report.accepted, Some(Err(_))) => {
                return Some(format!("{id} (generation {}) invalid", report.generation));
            }
            Some(report) => report.generation,
            None => translation.routes.get(&id)?.generation,
        };
        Some(format!("{id} (generation {generation})"))
    });
    existing.unwrap_or_else(|| format!("{owner} removed"))
}
