//! The blocking half of `PUT /v1/config`, which turns a configuration document into operations.
//!
//! Resources are parsed, validated and compared with the state one at a time. Each difference
//! becomes an operation, and operations are forwarded in transaction-sized batches. Memory usage
//! therefore grows by only a 16-byte hash and a flag per resource. The hashes are used to detect
//! duplicate resources and resources that are missing from the document.

use std::collections::HashMap;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::future::BoxFuture;
use raftgate_admission::{Sealer, at};
use raftgate_api::documents::{self, Form, ReadError, ResourceLocation, Sink};
use raftgate_checks::risks::{self, Present};
use raftgate_checks::witness::FileListener;
use raftgate_checks::{Effect, Findings, Written};
use raftgate_model::access::Scope;
use raftgate_model::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use raftgate_model::managed::is_controlled;
use raftgate_model::spec::FieldError;
use raftgate_model::{Digest, Operation, ResourceKey, Selection, State};
use raftgate_table::Live;
use serde_json::{Map, Value};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::protocol::document::Format;
use crate::protocol::fields::{Fields, type_of};
use crate::protocol::problem::{ERRORS_MAX, Problem};
use crate::protocol::render::now;
use crate::protocol::yaml::LIMITS;
use crate::write::content::{Draft, check_patterns, is_referred_to};
use crate::write::scoped::check_replaced;
use crate::write::secret_use::{SecretUse, of_item};

/// How often, in resources read, to discard findings that can no longer produce a warning.
const SETTLE_INTERVAL: usize = 1024;

/// The inputs and options for reading a configuration.
pub(crate) struct Reading {
    /// The state to compare the configuration with.
    pub(crate) base: State,
    /// This node's routing table, used to count the existing regular expressions.
    pub(crate) live: Arc<Live>,
    /// The wait for a sealing key, until the first secret has needed it.
    pub(crate) first_key: Option<BoxFuture<'static, ()>>,
    /// This node's listeners.
    pub(crate) listeners: Vec<FileListener>,
    /// The resources that the configuration may list.
    pub(crate) requested: Selection,
    /// The resources to delete unless the configuration lists them.
    pub(crate) pruned: Option<Selection>,
    /// The client's scope.
    pub(crate) scope: Option<Arc<Scope>>,
    /// Whether this is a dry run. A dry run keeps the first batch and only counts the remaining
    /// operations.
    pub(crate) dry_run: bool,
    /// The channel that receives full batches.
    pub(crate) batches: mpsc::Sender<Vec<Operation>>,
}

/// The result of reading a configuration.
#[derive(Debug)]
pub(crate) struct DesiredConfig {
    base: State,
    pruned: Option<Selection>,
    scope: Option<Arc<Scope>>,
    named: ListedResources,
    /// The operations that have not been sent yet.
    pub(crate) pending: Batch,
    /// The number of operations after `pending` that a dry run omits.
    pub(crate) omitted: usize,
    /// The parsed documents.
    pub(crate) written: Written,
    /// The effect, without the operations on numerous kinds.
    pub(crate) effect: Effect,
    /// The warnings about pruned and replaced resources.
    pub(crate) warnings: Findings,
}

impl DesiredConfig {
    /// Returns true if the configuration lists this resource.
    pub(crate) fn names(&self, key: &ResourceKey) -> bool {
        self.named.get(key).is_some()
    }

    /// Returns true if an operation changes or deletes this resource.
    pub(crate) fn changes(&self, key: &ResourceKey) -> bool {
        self.named.get(key) == Some(true)
    }

    /// Returns true if the configuration wants this resource to stay as it is, or to stay absent.
    pub(crate) fn keeps(&self, key: &ResourceKey) -> bool {
        !self.changes(key)
            && (self.names(key)
                || self
                    .pruned
                    .as_ref()
                    .is_some_and(|pruned| pruned.contains(key)))
    }

    /// Returns true if unlisted resources are deleted.
    pub(crate) fn is_pruning(&self) -> bool {
        self.pruned.is_some()
    }

    /// Returns the number of listed resources that needed no change.
    pub(crate) fn unchanged_count(&self) -> usize {
        self.named
            .0
            .values()
            .filter(|is_changed| !**is_changed)
            .count()
    }

    /// Returns the extra operations that are needed now that concurrent writes have advanced the
    /// base state to `state`.
    pub(crate) fn catch_up(&mut self, state: &State) -> Result<Vec<Operation>, Problem> {
        let mut operations = Vec::new();
        for (before, after) in state.changes_since(&self.base) {
            let Some(key) = after.or(before).map(|resource| &resource.key) else {
                continue;
            };
            let operation = match self.named.get(key) {
                // An operation that sets the desired value is already queued.
                Some(true) => None,
                // The base state had the desired value, but a concurrent write changed it, so
                // restore it.
                Some(false) => self.base.get(key).map(|wanted| Operation::Put {
                    key: key.clone(),
                    spec: wanted.spec.clone(),
                }),
                None if after.is_some_and(|it| !is_controlled(&it.spec, state))
                    && self.pruned.as_ref().is_some_and(|it| it.contains(key)) =>
                {
                    Some(Operation::Delete { key: key.clone() })
                }
                None => None,
            };
            if let Some(scope) = &self.scope
                && (operation.is_some() || self.changes(key))
            {
                check_replaced(scope, state, key)?;
            }
            operations.extend(operation);
        }
        operations
            .iter()
            .for_each(|operation| self.named.change(operation.key()));
        Ok(operations)
    }
}

/// The key hashes of the listed resources. Each has a flag that is set if an operation is queued
/// for that resource.
#[derive(Debug, Default)]
struct ListedResources(HashMap<[u8; 16], bool>);

impl ListedResources {
    fn hash(key: &ResourceKey) -> [u8; 16] {
        let kind = u16::from(key.kind).to_le_bytes();
        let digest = Digest::of_parts([kind.as_slice(), key.name.as_str().as_bytes()]);
        digest.0.first_chunk().copied().unwrap_or_default()
    }

    fn get(&self, key: &ResourceKey) -> Option<bool> {
        self.0.get(&ListedResources::hash(key)).copied()
    }

    /// Adds a key. Returns false if it is a duplicate.
    fn add(&mut self, key: &ResourceKey) -> bool {
        self.0.insert(ListedResources::hash(key), false).is_none()
    }

    fn change(&mut self, key: &ResourceKey) {
        self.0.insert(ListedResources::hash(key), true);
    }
}

/// Operations that fit into one transaction.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    operations: Vec<Operation>,
    byte_count: usize,
}

impl Batch {
    /// Returns the operations in the batch.
    pub(crate) fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns true if the batch has no operations.
    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Removes and returns all operations.
    pub(crate) fn take(&mut self) -> Vec<Operation> {
        std::mem::take(self).operations
    }

    /// Adds an operation. If the operation does not fit, starts a new batch and returns the full
    /// batch.
    pub(crate) fn push(&mut self, operation: Operation) -> Option<Vec<Operation>> {
        let full = (!self.has_room(&operation)).then(|| self.take());
        self.byte_count += operation.byte_count();
        self.operations.push(operation);
        full
    }

    fn has_room(&self, operation: &Operation) -> bool {
        self.operations.len() < TRANSACTION_OPERATIONS_MAX
            && self.byte_count + operation.byte_count() <= TRANSACTION_BYTES_MAX
    }
}

/// The reason that reading stopped early.
enum Halt {
    /// The maximum number of errors that one response can report has been reached.
    TooManyErrors,
    /// The receiver of the batches was dropped.
    Abandoned,
    /// A stored resource exceeds the client's scope.
    Forbidden(Box<Problem>),
}

struct Reader {
    reading: Reading,
    draft: Draft,
    wanted: DesiredConfig,
    resource_count: usize,
    /// The number of regular expressions in the table that the new resources replace.
    replaced_patterns: usize,
    /// The operations of a prune that may deserve a confirmation.
    risky: Vec<Operation>,
}

impl Reading {
    /// Reads `text` to the end, blocking the thread.
    pub(crate) fn run(self, text: impl Read, format: Format) -> Result<DesiredConfig, Problem> {
        let base = self.base.clone();
        let wanted = DesiredConfig {
            base,
            pruned: self.pruned.clone(),
            scope: self.scope.clone(),
            named: ListedResources::default(),
            pending: Batch::default(),
            omitted: 0,
            written: Written::default(),
            effect: Effect {
                is_partial: true,
                removed: (!self.pruned.as_ref().is_some_and(Selection::is_all)).then(Vec::new),
                ..Effect::default()
            },
            warnings: Findings::default(),
        };
        let sealer = Sealer::new(self.live.keyring(), self.base.clone());
        let mut reader = Reader {
            draft: Draft::naming(sealer).within(self.scope.clone()),
            reading: self,
            wanted,
            resource_count: 0,
            replaced_patterns: 0,
            risky: Vec::new(),
        };
        let (language, read) = match format {
            Format::Json => ("JSON", documents::read_json(text, &mut reader, &LIMITS)),
            Format::Yaml => ("YAML", documents::read_yaml(text, &mut reader, &LIMITS)),
        };
        match read {
            Ok(count) => reader.finish(count),
            Err(ReadError::Sink(halt)) => Err(reader.halted(halt)),
            Err(ReadError::Io(error)) => Err(Problem::malformed(format!(
                "the request body was interrupted: {error}"
            ))),
            Err(ReadError::Syntax { message, .. }) => Err(Problem::malformed(format!(
                "the body is not valid {language}: {message}"
            ))),
            Err(ReadError::TooLarge { message, .. }) => Err(Problem::too_large(message)),
        }
    }
}

impl Sink for Reader {
    type Error = Halt;

    fn resource(&mut self, location: ResourceLocation, mut value: Value) -> Result<(), Halt> {
        if !self.reading.live.keyring().can_seal()
            && of_item(&value) == Some(SecretUse::Seals)
            && let Some(first_key) = self.reading.first_key.take()
        {
            Handle::current().block_on(first_key);
        }
        let pointer = pointer_of(location);
        if let Err(errors) = self.take(location, &mut value, &pointer) {
            self.draft.errors(errors);
        }
        if self.draft.error_count() >= ERRORS_MAX {
            return Err(Halt::TooManyErrors);
        }
        self.resource_count += 1;
        if self.resource_count.is_multiple_of(SETTLE_INTERVAL) {
            let present = (!self.wanted.is_pruning()).then_some(&self.wanted.base);
            self.draft
                .content()
                .written
                .settle(present, &self.reading.listeners);
        }
        let operations = std::mem::take(&mut self.draft.content().operations);
        operations
            .into_iter()
            .try_for_each(|operation| self.queue(operation))
    }

    fn envelope(
        &mut self,
        document: usize,
        form: Form,
        fields: Map<String, Value>,
    ) -> Result<(), Halt> {
        let pointer = pointer_of(ResourceLocation {
            document,
            item: None,
        });
        match form {
            Form::List => self.draft.errors([at(
                pointer,
                "expected an object with an items field, found a list",
            )]),
            Form::Items => self.draft.errors(
                Fields::read(&Value::Object(fields), &pointer, &["items"])
                    .err()
                    .into_iter()
                    .flatten(),
            ),
        }
        Ok(())
    }
}

impl Reader {
    fn take(
        &mut self,
        location: ResourceLocation,
        value: &mut Value,
        pointer: &str,
    ) -> Result<(), Vec<FieldError>> {
        if location.item.is_none() && value.get("kind").is_none() {
            // `items` cannot be a list here, because the parser delivers lists item by item.
            let fields = Fields::read(value, pointer, &["items"])?;
            let items = fields.required("items").map_err(|error| vec![error])?;
            return Err(vec![at(
                fields.path("items"),
                format!("expected a list, found {}", type_of(items)),
            )]);
        }
        if let Value::Object(fields) = value {
            documents::normalize_envelope(fields)
                .map_err(|error| vec![at(format!("{pointer}/metadata"), error.to_string())])?;
        }
        let fields = Fields::read(value, pointer, &["kind", "name", "spec"])?;
        let key = fields.key()?;
        let spec = fields.required("spec").map_err(|error| vec![error])?;
        let requested = &self.reading.requested;
        if !requested.contains(&key) {
            let message = format!("{key} is outside the selection: {requested}");
            return Err(vec![at(fields.path("name"), message)]);
        }
        if !self.wanted.named.add(&key) {
            return Err(vec![at(pointer, format!("{key} is defined twice"))]);
        }
        self.draft.put(key, spec, &fields.path("spec"));
        Ok(())
    }

    /// Queues an operation unless it changes nothing.
    fn queue(&mut self, operation: Operation) -> Result<(), Halt> {
        let key = operation.key();
        self.count_replaced(key);
        if let Operation::Put { key, spec } = &operation
            && self
                .wanted
                .base
                .get(key)
                .is_some_and(|present| present.spec == *spec)
        {
            return Ok(());
        }
        if let Some(scope) = &self.wanted.scope {
            let checked = check_replaced(scope, &self.wanted.base, key);
            checked.map_err(|problem| Halt::Forbidden(Box::new(problem)))?;
        }
        self.wanted.named.change(key);
        if !Written::is_numerous(key.kind) {
            self.wanted.effect.operations.push(operation.clone());
        }
        if risks::is_relevant(key) {
            self.risky.push(operation.clone());
        }
        if self.draft.error_count() > 0 {
            return Ok(());
        }
        if self.reading.dry_run
            && (self.wanted.omitted > 0 || !self.wanted.pending.has_room(&operation))
        {
            self.wanted.omitted += 1;
            return Ok(());
        }
        match self.wanted.pending.push(operation) {
            Some(full) => self
                .reading
                .batches
                .blocking_send(full)
                .map_err(|_| Halt::Abandoned),
            None => Ok(()),
        }
    }

    fn count_replaced(&mut self, key: &ResourceKey) {
        let table = self.reading.live.load();
        if table.pattern_count() > 0 {
            self.replaced_patterns += table.pattern_count_of(key);
        }
    }

    fn finish(mut self, document_count: usize) -> Result<DesiredConfig, Problem> {
        if document_count == 0 {
            // A truncated upload must not be mistaken for a request to delete everything.
            self.draft.errors([at(
                "",
                "the body contains no document; to specify an empty configuration, use items: []",
            )]);
        }
        if self.draft.error_count() > 0 {
            return Err(self.into_problem());
        }
        if !self.wanted.is_pruning() {
            self.wanted
                .warnings
                .add(risks::of_credentials(&self.wanted.base, &self.risky, now()));
        }
        if let Some(pruned) = self.wanted.pruned.clone()
            && let Err(halt) = self.prune(&pruned)
        {
            return Err(self.halted(halt));
        }
        let written = std::mem::take(&mut self.draft.content().written);
        check_patterns(&written, &self.reading.live.load(), self.replaced_patterns)?;
        Ok(DesiredConfig {
            written,
            ..self.wanted
        })
    }

    /// Deletes the resources of `pruned` that the configuration does not list.
    fn prune(&mut self, pruned: &Selection) -> Result<(), Halt> {
        let base = self.wanted.base.clone();
        let own = pruned
            .resources(&base)
            .filter(|it| !is_controlled(&it.spec, &base));
        let (mut total, mut deleted) = (0, 0);
        for key in own.map(|resource| &resource.key) {
            total += 1;
            if self.wanted.names(key) {
                continue;
            }
            deleted += 1;
            if is_referred_to(key.kind) {
                self.wanted.effect.gone.insert(key.clone());
            }
            if let Some(removed) = &mut self.wanted.effect.removed {
                removed.push(key.clone());
            }
            self.queue(Operation::Delete { key: key.clone() })?;
        }
        let wanted = &self.wanted;
        let present = Present {
            state: &base,
            table: self.reading.live.load(),
            listeners: self.reading.listeners.clone(),
            now: now(),
        };
        let mut warnings = present.risks(&self.risky, |key| wanted.changes(key));
        warnings.extend(risks::of_prune(deleted, total));
        if !pruned.is_all() {
            // The listed resources get their own warnings.
            warnings.extend(present.dangling(wanted.effect.gone.clone(), |key| wanted.names(key)));
        }
        self.wanted.warnings.add(warnings);
        Ok(())
    }

    fn halted(self, halt: Halt) -> Problem {
        match halt {
            Halt::TooManyErrors => self.into_problem(),
            Halt::Abandoned => Problem::unavailable("the upload was cancelled"),
            Halt::Forbidden(problem) => *problem,
        }
    }

    fn into_problem(self) -> Problem {
        match self.draft.finish() {
            Err(problem) => problem,
            Ok(_) => Problem::internal("a draft was rejected although it has no errors"),
        }
    }
}

/// Returns the JSON pointer to a resource. Pointers into the first document have no document index,
/// because that document is read before the parser knows whether others follow.
fn pointer_of(location: ResourceLocation) -> String {
    let document = if location.document == 0 {
        String::new()
    } else {
        format!("/{}", location.document)
    };
    location
        .item
        .map_or(document.clone(), |item| format!("{document}/items/{item}"))
}

/// A blocking [`Read`] adapter for a body that arrives through a channel.
pub(crate) struct BodyReader {
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    present: Bytes,
}

impl BodyReader {
    pub(crate) fn new(pieces: mpsc::Receiver<io::Result<Bytes>>) -> BodyReader {
        BodyReader {
            pieces,
            present: Bytes::new(),
        }
    }
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.present.has_remaining() {
            match self.pieces.blocking_recv() {
                Some(piece) => self.present = piece?,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.present.remaining());
        self.present.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
