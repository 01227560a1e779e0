//! Refuses writes of the resources that a controller derives from Kubernetes objects or Docker labels.

use raftgate_model::docker::Container;
use raftgate_model::managed::{Control, ManagedBy, is_unread};
use raftgate_model::{CommandBody, Operation, State, Stored as _};
use serde_json::Value;

use crate::protocol::problem::Problem;

pub(super) fn check(state: &State, body: &CommandBody) -> Result<(), Problem> {
    let operations = match body {
        CommandBody::Transaction(transaction) => &transaction.operations,
        CommandBody::Stage(chunk) => &chunk.operations,
        _ => return Ok(()),
    };
    let refusal = operations.iter().find_map(|it| refusal(state, it));
    refusal.map_or(Ok(()), |it| Err(Problem::conflict(it)))
}

fn refusal(state: &State, operation: &Operation) -> Option<String> {
    let key = operation.key();
    let stored = state.get(key).map(|it| &it.spec);
    let written = operation.spec();
    let owner = stored
        .into_iter()
        .chain(written)
        .find_map(|it| ManagedBy::of(it))?;
    let control = owner.control(state).filter(|_| stored != written)?;
    let discovery = &owner.discovery;
    if owner.is_file() {
        let changes_settings = without_pause(stored?) != without_pause(written?);
        return changes_settings.then(|| {
            format!(
                "{key} is applied from the file {} of the leader; change that file, or only \
                 `paused`",
                owner.name
            )
        });
    }
    if owner.is_of_docker() {
        // A deletion releases the claim of a stopped service. A running one would only lose requests.
        let is_running = Container::all(state.status()).any(|(_, container)| {
            container.service == owner.name && container.project == owner.namespace
        });
        return (is_running || written.is_some()).then(|| {
            format!(
                "{key} is derived from {owner}; change the labels of its containers, or stop them"
            )
        });
    }
    match control {
        // This is the explicit release of such a guard.
        Control::Active if written.is_none() && is_unread(stored?) => None,
        Control::Active => Some(format!(
            "{key} is derived from {owner}; change that object in Kubernetes, or set `paused: \
             true` in Discovery \"{discovery}\""
        )),
        Control::Paused => ManagedBy::of(written?).is_none().then(|| {
            format!("{key} must keep `managedBy`, so that Discovery \"{discovery}\" can restore it")
        }),
    }
}

fn without_pause(spec: &[u8]) -> Option<Value> {
    let mut spec: Value = serde_json::from_slice(spec).ok()?;
    spec.as_object_mut()?.remove("paused");
    Some(spec)
}
