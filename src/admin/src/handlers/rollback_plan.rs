//! Reads the request of `POST /v1/rollback`, and computes its operations from the history.
//!
//! The documents were validated when they were first written, so they are not checked again, except
//! against the client's scope. Secrets move to the current key, so that none becomes unusable. Revoked
//! API keys are omitted.
//!
//! If a resource has since been deleted, or deleted and recreated, its original `createdRevision`
//! is restored. This matters because the oldest of several equally specific routes wins, and a
//! rollback should restore the same winner. An account with a scope cannot do that, because it
//! would gain precedence over other teams' routes.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_admission::at;
use raftgate_api::{self as api, field_names};
use raftgate_checks::risks::Present;
use raftgate_checks::{Fact, Finding, Findings, codes};
use raftgate_identity::secrets::Keyring;
use raftgate_identity::secrets::rotation::resealed;
use raftgate_model::access::Scope;
use raftgate_model::limits::TRANSACTION_OPERATIONS_MAX;
use raftgate_model::managed::{Control, ManagedBy};
use raftgate_model::schema::walk::redact;
use raftgate_model::spec::FieldError;
use raftgate_model::{Change, Kind, Operation, ResourceKey, Revision, State, Version};
use raftgate_table::{NodeListeners, RouteOutline};
use serde_json::Value;

use super::revisions::{check_present, kept_entry, no_longer_kept};
use crate::access::Principal;
use crate::protocol::fields::{Fields, kind_at, name_at};
use crate::protocol::problem::Problem;
use crate::write::claims::Claims;
use crate::write::content::gone;
use crate::write::revocation;
use crate::write::scoped::{check_displaced, check_replaced};

/// The maximum number of resources named in a message.
const NAMES_MAX: usize = 5;

/// The part of the history that a request takes back.
#[derive(Debug, Clone)]
pub(super) enum Target {
    /// Everything after this revision.
    All(Revision),
    /// The changes of these resources after this revision.
    Resources(Revision, BTreeSet<ResourceKey>),
    /// Only this revision.
    Undo(Revision),
}

/// The operations that restore earlier versions of resources.
pub(super) struct Plan {
    /// The operations, sorted by kind and name.
    pub(super) operations: Vec<Operation>,
    pub(super) warnings: Findings,
    /// The warnings about references to deleted resources, which may take long to find.
    pub(super) dangling: Option<Vec<Finding>>,
}

impl Target {
    /// Reads `{"toRevision", "resources"?}` or `{"revert"}`.
    pub(super) fn read(body: &Value) -> Result<Target, Vec<FieldError>> {
        let fields = Fields::read(body, "", field_names::<api::Rollback>())?;
        let revision = |name: &str| {
            let number = fields.get(name).and_then(Value::as_u64).map(Revision);
            number.ok_or_else(|| vec![at(fields.path(name), "expected a revision (a number)")])
        };
        let has = |name| fields.get(name).is_some();
        match (has("revert"), has("toRevision"), has("resources")) {
            (true, false, false) => Ok(Target::Undo(revision("revert")?)),
            (true, ..) => Err(vec![at("/revert", "cannot be combined with other fields")]),
            (false, _, false) => Ok(Target::All(revision("toRevision")?)),
            (false, _, true) => {
                let listed = fields.list("resources").map_err(|error| vec![error])?;
                // An empty list must not be mistaken for all resources.
                if !(1..=TRANSACTION_OPERATIONS_MAX).contains(&listed.len()) {
                    let message = format!("must have 1 to {TRANSACTION_OPERATIONS_MAX} entries");
                    return Err(vec![at("/resources", message)]);
                }
                let keys = listed.iter().enumerate();
                let keys = keys.map(|(index, entry)| key(entry, &format!("/resources/{index}")));
                Ok(Target::Resources(
                    revision("toRevision")?,
                    keys.try_collect()?,
                ))
            }
        }
    }

    /// Computes the operations and their warnings. A retry passes the `dangling` of the first plan,
    /// because a search of all routes could lose against concurrent writes every time.
    pub(super) fn plan(
        &self,
        present: &Present<'_>,
        node: &NodeListeners,
        client: &Principal,
        keyring: &Keyring,
        mut dangling: Option<Vec<Finding>>,
    ) -> Result<Plan, Problem> {
        let state = present.state;
        let mut changes = match self {
            Target::All(to) => {
                client.check_unscoped(
                    "roll back all resources; undo one revision, or name the resources",
                )?;
                since(state, *to)?
            }
            Target::Resources(to, keys) => of_resources(state, *to, keys, client)?,
            Target::Undo(revision) => of_revision(state, *revision, client)?,
        };
        let mut skipped = Vec::new();
        if !matches!(self, Target::Resources(..)) {
            skipped.extend(
                changes
                    .extract_if(.., |it| is_managed(it, state))
                    .map(|it| it.key),
            );
        }
        for Change { key, before, .. } in &mut changes {
            if let Some(before) = before {
                before.spec = resealed(keyring, state, key, &before.spec)
                    .map_err(|error| unusable_secret(key, error))?;
            }
        }
        let revoked = changes
            .iter_mut()
            .filter_map(|change| revocation::omit_from(change, state));
        let revoked = Vec::from_iter(revoked);
        let operation = |Change { key, before, after }| {
            let Some(before) = before else {
                return Operation::Delete { key };
            };
            let created_revision = before.created_revision;
            let spec = before.spec;
            let is_same = after.is_some_and(|it: Version| it.created_revision == created_revision);
            if is_same || client.scope.is_some() {
                Operation::Put { key, spec }
            } else {
                Operation::Restore {
                    key,
                    spec,
                    created_revision,
                }
            }
        };
        let operations: Vec<Operation> = changes.into_iter().map(operation).collect();
        if let Some(scope) = &client.scope {
            check_scope(scope, present, node, &operations)?;
        }
        let is_changed = |key: &ResourceKey| {
            let found = operations.binary_search_by(|operation| operation.key().cmp(key));
            found.is_ok()
        };
        let mut warnings = Findings::from_iter(present.risks(&operations, is_changed));
        warnings.add(revoked);
        if !matches!(self, Target::All(_)) {
            let search = || present.dangling(gone(&operations), is_changed);
            warnings.add(dangling.get_or_insert_with(search).clone());
        }
        warnings
            .add((!skipped.is_empty()).then(|| codes::managed_skipped(Fact::some_of(&skipped))));
        Ok(Plan {
            operations,
            warnings,
            dangling,
        })
    }
}

/// Returns true if a controller would revert the change. A file also applies while it is paused.
fn is_managed(change: &Change, state: &State) -> bool {
    let versions = change.before.iter().chain(&change.after);
    let mut owners = versions.filter_map(|it| ManagedBy::of(&it.spec));
    owners.any(|it| {
        it.control(state)
            .is_some_and(|control| control == Control::Active || it.is_file())
    })
}

/// Reads `{"kind", "name"}` or `"KIND/NAME"`.
fn key(entry: &Value, pointer: &str) -> Result<ResourceKey, Vec<FieldError>> {
    let Some((kind, name)) = entry.as_str().and_then(|text| text.split_once('/')) else {
        return Fields::read(entry, pointer, field_names::<api::ResourceName>())?.key();
    };
    let kind = kind_at(kind, pointer).map_err(|error| vec![error])?;
    let name = name_at(name, pointer).map_err(|error| vec![error])?;
    Ok(ResourceKey::new(kind, name))
}

fn since(state: &State, to: Revision) -> Result<Vec<Change>, Problem> {
    check_present(state, to)?;
    let changes = state.difference(to, state.revision());
    changes.ok_or_else(|| no_longer_kept(state))
}

fn of_resources(
    state: &State,
    to: Revision,
    keys: &BTreeSet<ResourceKey>,
    client: &Principal,
) -> Result<Vec<Change>, Problem> {
    for key in keys {
        client.check_name(key.kind, key.name.as_str())?;
    }
    check_present(state, to)?;
    let changes = state
        .difference_of(keys, to)
        .ok_or_else(|| no_longer_kept(state))?;
    // A name that the history has is no mistake, and a repeated request must find it too.
    let mut unknown: BTreeSet<_> = keys.iter().filter(|key| state.get(key).is_none()).collect();
    for change in state.history().flat_map(|entry| &entry.changes) {
        unknown.remove(&change.key);
    }
    match unknown.first() {
        None => Ok(changes),
        Some(key) => Err(Problem::not_found(format!(
            "{key} exists neither now nor in the history"
        ))),
    }
}

/// Returns the changes of one revision that are still in effect.
fn of_revision(
    state: &State,
    revision: Revision,
    client: &Principal,
) -> Result<Vec<Change>, Problem> {
    let entry = kept_entry(state, revision)?;
    if entry.omitted.is_some() {
        return Err(no_longer_kept(state));
    }
    if !entry
        .changes
        .iter()
        .all(|it| client.sees(it.key.name.as_str()))
    {
        client.check_unscoped(&format!(
            "undo revision {revision}, because it changed resources outside `scope.prefixes`"
        ))?;
    }
    let mut changes = Vec::new();
    let mut changed_since = Vec::new();
    for change in entry.changes.iter().sorted_by_key(|change| &change.key) {
        let stored = state.get(&change.key);
        let is_stored = |version: &Option<Version>| match (stored, version) {
            (Some(stored), Some(version)) => {
                is_same_spec(change.key.kind, &stored.spec, &version.spec)
            }
            _ => stored.is_none() && version.is_none(),
        };
        if is_stored(&change.after) || is_managed(change, state) {
            changes.push(change.clone());
        } else if !is_stored(&change.before) {
            changed_since.push(change.key.clone());
        }
    }
    if changed_since.is_empty() {
        return Ok(changes);
    }
    let named = changed_since.iter().take(NAMES_MAX);
    Err(Problem::conflict(format!(
        "later revisions changed {}; undo those first, or discard them with `raftgate rollback {} \
         {}`, which deletes a resource that did not exist before revision {revision}",
        names(&changed_since),
        revision.0 - 1,
        named
            .map(|key| format!("{}/{}", key.kind, key.name))
            .join(" ")
    )))
}

/// Returns true if two specs differ at most in the key that seals their secrets.
fn is_same_spec(kind: Kind, one: &[u8], other: &[u8]) -> bool {
    let redacted = |spec| {
        let mut document: Value = serde_json::from_slice(spec).unwrap_or_default();
        redact(kind, &mut document);
        document
    };
    one == other || redacted(one) == redacted(other)
}

fn check_scope(
    scope: &Scope,
    present: &Present<'_>,
    node: &NodeListeners,
    operations: &[Operation],
) -> Result<(), Problem> {
    let claims = Claims {
        scope,
        table: &present.table,
        node,
    };
    let mut routes = Vec::new();
    let mut removed = Vec::new();
    for operation in operations {
        let key = operation.key();
        check_replaced(scope, present.state, key)?;
        match operation.spec() {
            Some(spec) => {
                scope.check_document(key, spec)?;
                claims.check_document(key, spec)?;
                routes.extend(RouteOutline::of_document(key, spec));
            }
            None => removed.push(key.clone()),
        }
    }
    check_displaced(scope, &present.table, &routes, &removed)
}

fn names(keys: &[ResourceKey]) -> String {
    let named = keys.iter().take(NAMES_MAX).map(ToString::to_string);
    let more = (keys.len() > NAMES_MAX).then(|| format!("{} more", keys.len() - NAMES_MAX));
    named.chain(more).join(", ")
}

fn unusable_secret(key: &ResourceKey, error: impl std::fmt::Display) -> Problem {
    Problem::conflict(format!(
        "a secret of {key} would be unusable: {error}; or apply that version with its secret"
    ))
}
