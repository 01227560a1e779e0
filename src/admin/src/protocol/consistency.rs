//! Gives a call the state or the table that it needs.

use std::sync::Arc;

use raftgate_model::State;
use raftgate_table::Snapshot;

use super::call::{Call, wait_published};
use super::problem::Problem;
use crate::Shared;
use crate::access::accounts;

/// Returns the state to read from. This is an up-to-date state by default, or this node's local
/// state if the request has `?consistency=local`.
pub(crate) async fn state_for(shared: &Shared, call: &Call) -> Result<State, Problem> {
    if call
        .parameters
        .choice("consistency", "local", "linearizable")?
    {
        return Ok(shared.admin.cluster.state());
    }
    call.read(shared).await
}

/// Reads the state, and fails like a write if there is no quorum.
pub(crate) async fn current_state(shared: &Shared, call: &Call) -> Result<State, Problem> {
    let state = shared.admin.cluster.read(call.deadline).await;
    let state = state.map_err(|error| {
        Problem::unavailable(format!(
            "nothing was changed, because this needs a quorum: {error}"
        ))
    })?;
    accounts::check(&call.principal, &state)?;
    Ok(state)
}

/// Returns a table that is at least as new as `state`.
pub(crate) async fn table_of(
    shared: &Shared,
    call: &Call,
    state: &State,
) -> Result<Arc<Snapshot>, Problem> {
    let published = wait_published(shared, state.revision(), call.deadline).await;
    published
        .map_err(|_| Problem::unavailable("this node does not serve the latest revision yet"))?;
    Ok(shared.admin.live.load())
}

/// Accepts only `consistency=local`, because a node's own view cannot be read linearizably.
pub(crate) fn only_local(call: &Call) -> Result<(), Problem> {
    match call.parameters.get("consistency") {
        None | Some("local") => Ok(()),
        Some(other) => Err(Problem::malformed(format!(
            "query parameter \"consistency\" must be local for this request, not {other:?}"
        ))),
    }
}
