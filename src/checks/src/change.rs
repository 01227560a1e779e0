//! The input of every check: a write, and the tables before and after it.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::witness::{FileListener, Monitor};
use raftgate_model::access::Scope;
use raftgate_model::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use raftgate_model::{
    Command, CommandBody, Kind, Operation, Outcome, ResourceKey, State, Timestamp, Transaction,
};
use raftgate_table::{NodeListeners, Snapshot};

use crate::findings::Findings;
use crate::openings::OwnPorts;
use crate::written::Written;

/// A check. It returns `None` if it has ended early, as with `?`.
pub(crate) type Check = fn(&Change, &mut Findings) -> Option<()>;

/// The effect of a write on the stored resources.
#[derive(Debug, Default)]
pub struct Effect {
    /// The operations.
    pub operations: Vec<Operation>,
    /// Whether `operations` omits the routes, services and consumers, because they are too many.
    pub is_partial: bool,
    /// The deleted resources that others can refer to.
    pub gone: BTreeSet<ResourceKey>,
    /// The deleted resources, or `None` if the others need no check, because none remains or the write is a rollback.
    pub removed: Option<Vec<ResourceKey>>,
}

/// The circumstances in which a write is checked.
#[derive(Debug, Default)]
pub struct Place {
    /// The node's listeners of all protocols. `None` for files without a cluster, which may have more resources.
    pub node: Option<Arc<NodeListeners>>,
    /// The node's HTTP and HTTPS listeners.
    pub listeners: Vec<FileListener>,
    /// The admin and peer ports of the members.
    pub own_ports: OwnPorts,
    /// Whether the node must not compile the latest revision.
    pub is_frozen: bool,
    /// The node's findings about guards, whose index makes the check of a write fast.
    pub guards: Arc<Monitor>,
    /// The client's scope.
    pub scope: Option<Arc<Scope>>,
    /// The current time.
    pub now: Timestamp,
}

/// A state and its table.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) state: State,
    pub(crate) table: Arc<Snapshot>,
}

/// A write, and the configuration that it changes.
#[derive(Debug)]
pub struct Change {
    /// The table that is served, which may be a little older than `state`.
    pub(crate) live: Arc<Snapshot>,
    pub(crate) state: State,
    pub(crate) written: Written,
    pub(crate) effect: Effect,
    pub(crate) place: Place,
    versions: OnceCell<Option<Box<[Version; 2]>>>,
}

impl Change {
    /// Describes a write to `state`.
    pub fn new(
        live: Arc<Snapshot>,
        state: State,
        written: Written,
        effect: Effect,
        place: Place,
    ) -> Change {
        Change {
            live,
            state,
            written,
            effect,
            place,
            versions: OnceCell::new(),
        }
    }

    /// Returns the configurations before and after the write, unless this node cannot compile them.
    pub(crate) fn versions(&self) -> Option<&[Version; 2]> {
        let compile = || {
            let mut after = (!self.place.is_frozen).then(|| self.state.clone())?;
            // A repeated request deletes what is already gone.
            let has_effect = |operation: &&Operation| {
                operation.spec().is_some() || self.state.get(operation.key()).is_some()
            };
            let operations = self.effect.operations.iter().filter(has_effect);
            apply(&mut after, operations.cloned().collect())?;
            let state = self.state.clone();
            let table = self.live.of_revision(&state);
            let after = Version {
                table: Arc::new(table.updated(&state, &after)),
                state: after,
            };
            Some(Box::new([Version { state, table }, after]))
        };
        self.versions.get_or_init(compile).as_deref()
    }

    /// Returns the table after the write.
    pub(crate) fn after(&self) -> Option<&Snapshot> {
        self.versions().map(|[_, after]| &*after.table)
    }

    /// Returns a table with the policies, certificates and listeners after the write. Most writes change
    /// none of them, and so need no compilation.
    pub(crate) fn surroundings(&self) -> Option<&Snapshot> {
        if self.is_only_about_requests() {
            Some(&self.live)
        } else {
            self.after()
        }
    }

    /// Returns true if the write changes only HTTP routes, services and consumers.
    pub(crate) fn is_only_about_requests(&self) -> bool {
        self.keys().all(|key| Written::is_numerous(key.kind))
    }

    pub(crate) fn has_lacked_table(&self) -> bool {
        self.versions.get().is_some_and(Option::is_none)
    }

    /// Returns the resources that the write changes or deletes.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &ResourceKey> {
        self.effect.operations.iter().map(Operation::key)
    }

    pub(crate) fn may_have_guards(&self) -> bool {
        self.live.may_have_guards()
            || self
                .state
                .resources_after(Kind::Policy, None)
                .next()
                .is_some()
            || self.keys().any(|key| key.kind == Kind::Policy)
    }
}

/// Applies the operations, in as many transactions as they need. Returns `None` if one is refused.
pub(crate) fn apply(state: &mut State, mut operations: Vec<Operation>) -> Option<()> {
    let bytes: usize = operations.iter().map(Operation::byte_count).sum();
    if operations.len() > 1
        && (operations.len() > TRANSACTION_OPERATIONS_MAX || bytes > TRANSACTION_BYTES_MAX)
    {
        let rest = operations.split_off(operations.len() / 2);
        return apply(state, operations).and_then(|()| apply(state, rest));
    }
    let body = CommandBody::Transaction(Transaction {
        operations,
        ..Transaction::default()
    });
    let outcome = state.apply(&Command {
        proposed_at: Timestamp(0),
        actor: String::new(),
        body,
    });
    matches!(outcome, Outcome::Applied { .. }).then_some(())
}
