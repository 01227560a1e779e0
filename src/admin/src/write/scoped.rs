//! The checks of a scoped write that depend on the current configuration. The new documents are
//! checked earlier, by [`Draft`](super::content::Draft).

use raftgate_checks::Written;
use raftgate_model::access::{Scope, ScopeError};
use raftgate_model::limits::TRANSACTION_OPERATIONS_MAX;
use raftgate_model::{
    CommandBody, Operation, Outcome, Precondition, Refusal, ResourceKey, Revision, State,
    Transaction,
};
use raftgate_table::{Others, RouteOutline, Snapshot};
use tokio::time::Instant;

use super::claims::Claims;
use super::proposal::{attempt_key, propose};
use crate::Shared;
use crate::protocol::body::offload;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;

/// Checks that the scope covers the document that a write to `key` replaces or deletes. An admin
/// may have put more into it than the team could.
pub(crate) fn check_replaced(
    scope: &Scope,
    state: &State,
    key: &ResourceKey,
) -> Result<(), Problem> {
    scope.check_key(key)?;
    let checked = state
        .get(key)
        .map(|old| scope.check_document(key, &old.spec));
    checked.unwrap_or(Ok(())).map_err(|error: ScopeError| {
        Problem::forbidden(format!(
            "the stored resource exceeds the scope, so only an account without a scope may change \
             it: {error}"
        ))
    })
}

/// Checks the stored documents and the client's own preconditions of a transaction.
pub(super) fn check_transaction(
    scope: &Scope,
    state: &State,
    transaction: &Transaction,
) -> Result<(), Problem> {
    for precondition in &transaction.preconditions {
        if let Precondition::Revision { key, .. } | Precondition::Exists { key } = precondition {
            scope.check_name(key.kind, key.name.as_str())?;
        }
    }
    let mut keys = transaction.operations.iter().map(Operation::key);
    keys.try_for_each(|key| check_replaced(scope, state, key))
}

/// Returns the conditions that the resources of `operations` are still as in `state`.
pub(crate) fn unchanged(
    state: &State,
    operations: &[Operation],
) -> impl Iterator<Item = Precondition> {
    operations
        .iter()
        .map(Operation::key)
        .map(|key| Precondition::Revision {
            key: key.clone(),
            revision: state.get(key).map_or(Revision::ZERO, |old| old.revision),
        })
}

/// Commits a transaction if the documents that it replaces are in the scope. If one of them changes
/// between the check and the commit, both are repeated.
pub(super) async fn commit(
    shared: &Shared,
    call: &Call,
    scope: &Scope,
    transaction: Transaction,
) -> Result<Outcome, Problem> {
    for attempt in 0_u64.. {
        let state = call.read(shared).await?;
        check_transaction(scope, &state, &transaction)?;
        let mut guarded = transaction.clone();
        guarded.idempotency = guarded.idempotency.map(|key| attempt_key(&key, attempt));
        let unchanged = unchanged(&state, &transaction.operations);
        guarded.preconditions.extend(unchanged);
        match propose(shared, call, CommandBody::Transaction(guarded)).await? {
            Outcome::Refused {
                refusal: Refusal::Precondition { index, .. },
                ..
            } if index as usize >= transaction.preconditions.len() => {}
            outcome => return Ok(outcome),
        }
        if Instant::now() >= call.deadline {
            break;
        }
    }
    Err(Problem::unavailable(
        "concurrent writes changed the resources before every attempt; retry later",
    ))
}

/// Checks that the written routes deactivate no route of another team. That can happen if a `Route`
/// and a `GRPCRoute` share a host, such as through a wildcard.
pub(crate) fn check_displaced(
    scope: &Scope,
    table: &Snapshot,
    written: &[RouteOutline],
    removed: &[ResourceKey],
) -> Result<(), Problem> {
    check_free_hosts(scope, table, written)?;
    let waiting = table.waiting_after(written, Others::StayBut(removed));
    if waiting.iter().all(|(key, _)| scope.owns(key.name.as_str())) {
        return Ok(());
    }
    Err(Problem::forbidden(
        "the write would deactivate a route outside `scope.prefixes`, because a Route and a \
         GRPCRoute cannot share a host; create the route under a new name, or on other listeners",
    ))
}

/// Checks that the hosts which only the scope's `*` allows belong to nobody else.
fn check_free_hosts(
    scope: &Scope,
    table: &Snapshot,
    written: &[RouteOutline],
) -> Result<(), Problem> {
    for route in written.iter().filter(|_| scope.takes_free_hosts()) {
        let stored = table.rules_of(&route.key).and_then(<[_]>::first);
        let is_added = |host: &&String| {
            !scope.overlaps_host(host)
                && !stored.is_some_and(|rule| rule.hostnames().any(|own| own == **host))
        };
        if let Some(host) = route
            .hostnames
            .iter()
            .filter(is_added)
            .find(|host| table.is_host_taken(host, scope))
        {
            return Err(Problem::forbidden(format!(
                "{}: the host {host:?} is in use outside the scope, whose `*` allows only free hosts",
                route.key
            )));
        }
    }
    Ok(())
}

/// Checks that a team's routes take nothing from another team, and returns `written`.
pub(crate) async fn check_routes(
    shared: &Shared,
    call: &Call,
    written: Written,
    removed: &[ResourceKey],
) -> Result<Written, Problem> {
    let Some(scope) = call.principal.scope.clone() else {
        return Ok(written);
    };
    if scope.takes_free_hosts() && written.is_large() {
        return Err(Problem::forbidden(format!(
            "an account with `*` in `scope.hostnames` can write at most {TRANSACTION_OPERATIONS_MAX} routes in one call"
        )));
    }
    let table = shared.admin.live.load();
    let node = shared.admin.node_listeners();
    let removed = removed.to_vec();
    let cost = if table.opens_contest(written.outlines()) {
        usize::MAX
    } else {
        written.cost()
    };
    Box::pin(offload(cost, move || {
        check_displaced(&scope, &table, written.outlines(), &removed)?;
        let claims = Claims {
            scope: &scope,
            table: &table,
            node: &node,
        };
        written
            .claims
            .iter()
            .try_for_each(|route| claims.check(route))?;
        Ok(written)
    }))
    .await
}
