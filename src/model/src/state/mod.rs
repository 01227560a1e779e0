//! The replicated state, and the queries on it. Commands are applied in [`apply`].

mod apply;
mod candidates;
mod expiry;
mod level;
mod origins;
mod retention;

pub use level::RaiseCommand;

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::EPHEMERAL_IDS;
use super::access::Access;
use super::command::IdempotencyKey;
use super::digest::{Digest, SetHash};
use super::endpoints::Endpoints;
use super::history::{Change, History, HistoryEntry};
use super::idempotency::{IdempotencyMemory, Lookup, Remembered};
use super::ids::{NodeId, Revision, Timestamp};
use super::kinds::Kind;
use super::record::StateRecord;
use super::resource::{Name, Resource, ResourceKey};
use super::staging::{StagedChunk, Staging, UploadId};
use super::status::Status;

/// All data that the cluster agrees on.
///
/// Its maps are persistent (structurally shared), so cloning costs O(1) and
/// [`State::changes_since`] skips the parts that two states share.
///
/// Invariants: `revision` counts the transactions that changed something, and `hash` is the set
/// hash of `resources`.
#[derive(Debug, Clone, Default)]
pub struct State {
    revision: Revision,
    clock: Timestamp,
    feature_level: u32,
    resources: OrdMap<ResourceKey, Arc<Resource>>,
    hash: SetHash,
    history: History,
    idempotency: IdempotencyMemory,
    /// The uploads that are waiting to be activated.
    staging: Staging,
    /// The removed members and their incarnations. Their ids are never reused.
    removed_members: OrdMap<NodeId, [u8; 16]>,
    /// The number of IDs that were given to ephemeral nodes.
    ephemeral_ids: u64,
    /// The dynamic endpoints, which are not part of the configuration.
    endpoints: Endpoints,
    /// The accounts, which are not part of the configuration either.
    access: Access,
    /// The documents of controllers.
    status: Status,
    #[cfg(feature = "next-format")]
    note: String,
}

/// A resource before and after an operation that changes it.
pub(super) struct Effect {
    pub(super) before: Option<Arc<Resource>>,
    pub(super) after: Option<Arc<Resource>>,
}

impl State {
    /// Returns true if a backup of `other` would restore the same as one of this state. Ignores the version of
    /// the status, which the record of each backup raises.
    pub fn has_same_content(&self, other: &State) -> bool {
        self.revision() == other.revision()
            && self.feature_level == other.feature_level
            && self.status().under("").eq(other.status().under(""))
            && self
                .access()
                .accounts_after(None)
                .eq(other.access().accounts_after(None))
    }

    /// Returns the number of transactions that changed something.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the digest of all resources, covering kind, name, revisions, time and spec. It
    /// changes only when the revision changes.
    pub fn digest(&self) -> Digest {
        self.hash.digest()
    }

    /// Returns the digest of the entire state. Nodes compare it at the same applied log id.
    pub fn state_digest(&self) -> Digest {
        let digest = Digest::of_parts([
            self.revision.0.to_le_bytes().as_slice(),
            self.clock.0.to_le_bytes().as_slice(),
            self.feature_level.to_le_bytes().as_slice(),
            self.hash.digest().0.as_slice(),
            self.history.hash().0.as_slice(),
            self.idempotency.next_sequence().to_le_bytes().as_slice(),
            self.idempotency.hash().0.as_slice(),
            self.removed_members_digest().0.as_slice(),
        ]);
        // Fields from later feature levels are included only when non-empty, so that all versions
        // compute the same digest until the cluster is raised to those levels.
        let digest = match self.staging.is_empty() {
            true => digest,
            false => Digest::of_parts([digest.0.as_slice(), self.staging.digest().0.as_slice()]),
        };
        let digest = match self.endpoints.is_untouched() {
            true => digest,
            false => Digest::of_parts([digest.0.as_slice(), self.endpoints.digest().0.as_slice()]),
        };
        let digest = match self.access.is_initialized() {
            true => Digest::of_parts([digest.0.as_slice(), self.access.digest().0.as_slice()]),
            false => digest,
        };
        let digest = match self.status.is_untouched() {
            true => digest,
            false => Digest::of_parts([digest.0.as_slice(), self.status.digest().0.as_slice()]),
        };
        let digest = match self.ephemeral_ids {
            0 => digest,
            count => Digest::of_parts([digest.0.as_slice(), count.to_le_bytes().as_slice()]),
        };
        #[cfg(feature = "next-format")]
        if !self.note.is_empty() {
            return Digest::of_parts([digest.0.as_slice(), self.note.as_bytes()]);
        }
        digest
    }

    /// Returns the incarnation of the member with this id, if it was removed.
    pub fn removed_member(&self, id: NodeId) -> Option<[u8; 16]> {
        self.removed_members.get(&id).copied()
    }

    /// Returns the IDs of all removed members, except for ephemeral nodes.
    pub fn removed_members(&self) -> impl Iterator<Item = NodeId> {
        self.removed_members.keys().copied()
    }

    /// Returns the highest id of any removed member.
    pub fn last_removed_member(&self) -> Option<NodeId> {
        self.removed_members.get_max().map(|(id, _)| *id)
    }

    /// Records permanently that a member was removed. Called while applying the membership change,
    /// so that all nodes record it at the same log id.
    pub fn remember_removed_member(&mut self, id: NodeId, incarnation: [u8; 16]) {
        self.removed_members.insert(id, incarnation);
    }

    /// Returns true if `id` belongs to an ephemeral node, or is reserved for one.
    pub fn is_ephemeral(&self, id: NodeId) -> bool {
        self.reserves_ephemeral_ids() && EPHEMERAL_IDS.contains(&id)
    }

    /// Returns the ID for the next ephemeral node. A lower ID that is no member counts as removed.
    pub fn next_ephemeral_id(&self) -> NodeId {
        EPHEMERAL_IDS.start.saturating_add(self.ephemeral_ids)
    }

    /// Advances the counter past `id`, if that member is ephemeral.
    pub fn note_member(&mut self, id: NodeId) {
        if self.is_ephemeral(id) {
            self.ephemeral_ids = self.ephemeral_ids.max(id - EPHEMERAL_IDS.start + 1);
        }
    }

    pub(super) fn restore_ephemeral_ids(&mut self, count: u64) {
        self.ephemeral_ids = count;
    }

    /// Returns the dynamic (registered or discovered) endpoints.
    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Replaces the endpoints, for a node that discovers them itself. The digests of the resulting
    /// state are meaningless.
    pub fn with_endpoints(self, endpoints: Endpoints) -> State {
        State { endpoints, ..self }
    }

    pub(super) fn endpoints_mut(&mut self) -> &mut Endpoints {
        &mut self.endpoints
    }

    /// Returns the accounts of the admin API.
    pub fn access(&self) -> &Access {
        &self.access
    }

    pub(super) fn access_mut(&mut self) -> &mut Access {
        &mut self.access
    }

    /// Returns the documents of controllers.
    pub fn status(&self) -> &Status {
        &self.status
    }

    pub(super) fn status_mut(&mut self) -> &mut Status {
        &mut self.status
    }

    /// Returns the number of resources.
    pub fn len(&self) -> usize {
        self.resources.len()
    }

    /// Returns true if there are no resources.
    pub fn is_empty(&self) -> bool {
        self.resources.is_empty()
    }

    /// Returns the resource with this key.
    pub fn get(&self, key: &ResourceKey) -> Option<&Arc<Resource>> {
        self.resources.get(key)
    }

    /// Returns all resources, ordered by kind and then name.
    pub fn resources(&self) -> impl DoubleEndedIterator<Item = &Arc<Resource>> {
        self.resources.values()
    }

    /// Returns the resources after the key `after` (or all resources), ordered by kind and then
    /// name. Finding the first resource costs O(log n).
    pub fn resources_from(
        &self,
        after: Option<&ResourceKey>,
    ) -> impl Iterator<Item = &Arc<Resource>> {
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.clone()));
        self.resources
            .range((start, Bound::Unbounded))
            .map(|(_, resource)| resource)
    }

    /// Returns the resources of one kind whose names sort after `after`, ordered by name. Finding
    /// the first resource costs O(log n).
    pub fn resources_after(
        &self,
        kind: Kind,
        after: Option<&Name>,
    ) -> impl Iterator<Item = &Arc<Resource>> {
        self.resources_with_prefix(kind, "", after)
    }

    /// Like [`State::resources_after`], but only for the names that start with `prefix`.
    pub(super) fn resources_with_prefix<'a>(
        &'a self,
        kind: Kind,
        prefix: &'a str,
        after: Option<&Name>,
    ) -> impl Iterator<Item = &'a Arc<Resource>> + use<'a> {
        let start = match after.filter(|after| after.as_str() >= prefix) {
            Some(name) => Bound::Excluded(ResourceKey::new(kind, name.clone())),
            None => Bound::Included(ResourceKey::new(kind, Name::bound(prefix))),
        };
        self.resources
            .range((start, Bound::Unbounded))
            .map(|(_, resource)| resource)
            .take_while(move |it| it.key.kind == kind && it.key.name.as_str().starts_with(prefix))
    }

    /// Returns true if `key` is already remembered, or if the account `team` has room for it.
    pub fn has_room_for_key(&self, team: &str, key: &IdempotencyKey, now: Timestamp) -> bool {
        let mut memory = self.idempotency.clone();
        if !self.has_ticks() {
            // Keys expire only when a command is applied, and a refused write proposes none.
            memory.expire(self.clock.max(now));
        }
        !matches!(memory.look_up(key), Lookup::New) || memory.has_room_for_team(team)
    }

    /// Returns the number of operations in uploads that have not been activated yet.
    pub fn staged_operation_count(&self) -> usize {
        self.staging.operation_count()
    }

    /// Returns the retained history, oldest first.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.history.iter()
    }

    /// Returns the history entry for `revision`, if it is still retained.
    pub fn history_at(&self, revision: Revision) -> Option<&HistoryEntry> {
        self.history.get(revision)
    }

    /// Returns the author's reason for `revision`, if there is one and it is still retained.
    pub fn message_at(&self, revision: Revision) -> Option<&str> {
        self.history.messages().get(&revision).map(String::as_str)
    }

    /// Returns the history entries before `end` (or all entries), oldest first.
    pub fn history_before(
        &self,
        end: Option<Revision>,
    ) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.history.before(end)
    }

    /// Returns the net changes from revision `from` to the later or equal revision `to`, ordered by
    /// kind and name.
    ///
    /// Returns `None` if the history no longer has all changes in between, or if `to` is in the
    /// future. Costs O(changes in between).
    pub fn difference(&self, from: Revision, to: Revision) -> Option<Vec<Change>> {
        self.history.difference(from, to)
    }

    /// Returns a state that has the same resources and nothing else. Takes O(1) time.
    pub fn only_resources(&self) -> State {
        State {
            resources: self.resources.clone(),
            ..State::default()
        }
    }

    /// Returns the part of the state that can seed a new cluster: the resources, the history, the
    /// accounts without their tokens, and the lasting status documents. The rest is specific to this
    /// cluster's members, requests and clocks.
    pub fn backup(&self) -> State {
        State {
            revision: self.revision,
            feature_level: self.feature_level,
            resources: self.resources.clone(),
            hash: self.hash,
            history: self.history.clone(),
            access: self.access.without_tokens(),
            status: self.status.backup(),
            ..State::default()
        }
    }

    /// Returns a state that contains only the resources as they were at `revision`, and the
    /// present status documents.
    ///
    /// Returns `None` if `revision` is in the future, or if the history is missing some later
    /// changes, such as those made by a large upload. Costs O(changes since `revision`).
    pub fn at(&self, revision: Revision) -> Option<State> {
        let mut past = State {
            revision,
            resources: self.resources.clone(),
            hash: self.hash,
            status: self.status.clone(),
            ..State::default()
        };
        let mut present = self.revision;
        for entry in self
            .history
            .iter()
            .rev()
            .take_while(|entry| entry.revision > revision)
        {
            if entry.omitted.is_some() || entry.revision != present {
                return None;
            }
            entry.changes.iter().for_each(|change| past.undo(change));
            present = Revision(entry.revision.0 - 1);
        }
        // A rotation changes the ciphertexts in the history, but a revision keeps its digest.
        if let Some(entry) = self.history.get(revision) {
            past.hash = SetHash::with_digest(entry.digest);
        }
        (present == revision).then_some(past)
    }

    fn undo(&mut self, change: &Change) {
        if let Some(present) = self.resources.remove(&change.key) {
            self.hash.remove(digest_of_resource(&present));
        }
        if let Some(before) = &change.before {
            let resource = Resource {
                key: change.key.clone(),
                created_revision: before.created_revision,
                revision: before.revision,
                updated_at: before.updated_at,
                spec: before.spec.clone(),
            };
            self.restore_resource(resource, None);
        }
    }

    /// Returns the resources that differ between `old` and `self`, as (before, after) pairs. Costs
    /// O(changes) instead of O(resources) if one state was derived from the other.
    pub fn changes_since<'a>(
        &'a self,
        old: &'a State,
    ) -> impl Iterator<Item = (Option<&'a Arc<Resource>>, Option<&'a Arc<Resource>>)> {
        old.resources.diff(&self.resources).map(|item| match item {
            DiffItem::Add(_, new) => (None, Some(new)),
            DiffItem::Update {
                old: (_, old),
                new: (_, new),
            } => (Some(old), Some(new)),
            DiffItem::Remove(_, old) => (Some(old), None),
        })
    }

    /// Returns the state as snapshot records, from header to footer. Call this on a clone, which
    /// costs O(1), so that the original can keep applying commands.
    pub fn records(&self) -> impl Iterator<Item = StateRecord> + '_ {
        let header = StateRecord::Header {
            revision: self.revision,
            clock: self.clock,
            feature_level: self.feature_level,
            idempotency_sequence: self.idempotency.next_sequence(),
        };
        let footer = StateRecord::Footer {
            digest: self.digest(),
            state_digest: self.state_digest(),
        };
        std::iter::once(header)
            .chain(
                self.resources
                    .values()
                    .map(|resource| StateRecord::Resource(resource.as_ref().clone())),
            )
            .chain(self.history.iter().map(|entry| match entry.omitted {
                None => StateRecord::History(entry.clone()),
                Some(omitted) => StateRecord::LargeRevision {
                    entry: entry.clone(),
                    omitted,
                },
            }))
            .chain(
                self.idempotency
                    .iter()
                    .map(|remembered| StateRecord::Remembered(remembered.clone())),
            )
            .chain(
                self.removed_members
                    .iter()
                    .map(|(&id, &incarnation)| StateRecord::RemovedMember { id, incarnation }),
            )
            .chain(
                self.staging
                    .chunks()
                    .map(|(upload, chunk)| StateRecord::StagedChunk {
                        upload,
                        chunk: chunk.clone(),
                    }),
            )
            .chain(self.endpoint_records())
            .chain(self.access_records())
            .chain(self.status_records())
            .chain(
                (self.ephemeral_ids > 0).then_some(StateRecord::EphemeralIds(self.ephemeral_ids)),
            )
            .chain(self.later_records())
            .chain(std::iter::once(footer))
    }

    fn endpoint_records(&self) -> impl Iterator<Item = StateRecord> + '_ {
        let header = (!self.endpoints.is_untouched()).then(|| {
            let (version, term, versions) = self.endpoints.header();
            StateRecord::EndpointsHeader {
                version,
                term,
                versions,
            }
        });
        let endpoints = self.endpoints.iter();
        header
            .into_iter()
            .chain(endpoints.map(|(key, document)| StateRecord::Endpoint {
                key: key.clone(),
                document: document.clone(),
            }))
    }

    /// Returns the records of messages and accounts.
    fn access_records(&self) -> impl Iterator<Item = StateRecord> + '_ {
        let messages = self.history.messages().iter();
        let messages = messages.map(|(revision, message)| StateRecord::Message {
            revision: *revision,
            message: message.clone(),
        });
        let accounts = self.access.accounts_after(None).cloned();
        messages
            .chain(accounts.map(StateRecord::Account))
            .chain(self.access.events().cloned().map(StateRecord::AccessEvent))
    }

    /// Returns the records of status documents.
    fn status_records(&self) -> impl Iterator<Item = StateRecord> + '_ {
        let header = (!self.status.is_untouched()).then(|| StateRecord::StatusHeader {
            version: self.status.version(),
            term: self.status.term(),
        });
        let record = |(key, document): (&str, &bytes::Bytes)| StateRecord::Status {
            key: key.to_owned(),
            document: document.clone(),
        };
        header.into_iter().chain(self.status.under("").map(record))
    }

    /// Returns the records of unreleased feature levels.
    fn later_records(&self) -> impl Iterator<Item = StateRecord> + '_ {
        #[cfg(feature = "next-format")]
        return (!self.note.is_empty())
            .then(|| StateRecord::Note(self.note.clone()))
            .into_iter();
        #[cfg(not(feature = "next-format"))]
        std::iter::empty()
    }

    /// Returns the note set by [`super::CommandBody::SetNote`].
    #[cfg(feature = "next-format")]
    pub fn note(&self) -> &str {
        &self.note
    }

    #[cfg(feature = "next-format")]
    pub(super) fn restore_note(&mut self, note: String) {
        self.note = note;
    }

    fn removed_members_digest(&self) -> Digest {
        let parts = self
            .removed_members
            .iter()
            .map(|(id, incarnation)| [id.to_le_bytes().as_slice(), incarnation].concat());
        Digest::of_parts(parts.collect::<Vec<_>>().iter().map(Vec::as_slice))
    }

    pub(super) fn restore_header(
        &mut self,
        revision: Revision,
        clock: Timestamp,
        feature_level: u32,
        sequence: u64,
    ) {
        self.revision = revision;
        self.clock = clock;
        self.feature_level = feature_level;
        self.idempotency.set_next_sequence(sequence);
    }

    /// Inserts a resource from a snapshot or the history. `digest` is the resource's digest, if it
    /// has already been computed.
    pub(super) fn restore_resource(&mut self, resource: Resource, digest: Option<Digest>) {
        self.hash
            .insert(digest.unwrap_or_else(|| digest_of_resource(&resource)));
        self.resources
            .insert(resource.key.clone(), Arc::new(resource));
    }

    pub(super) fn restore_history(&mut self, entry: HistoryEntry) {
        self.history.insert(entry);
    }

    pub(super) fn restore_message(&mut self, revision: Revision, message: &str) {
        self.history.set_message(revision, message);
    }

    pub(super) fn restore_staged(&mut self, upload: UploadId, chunk: StagedChunk) {
        self.staging.restore(upload, chunk);
    }

    pub(super) fn restore_remembered(&mut self, remembered: Remembered) {
        self.idempotency.restore(remembered);
    }
}

pub(super) fn digest_of_resource(resource: &Resource) -> Digest {
    Digest::of_parts([
        u16::from(resource.key.kind).to_le_bytes().as_slice(),
        resource.key.name.as_str().as_bytes(),
        resource.created_revision.0.to_le_bytes().as_slice(),
        resource.revision.0.to_le_bytes().as_slice(),
        resource.updated_at.0.to_le_bytes().as_slice(),
        resource.spec.as_ref(),
    ])
}
