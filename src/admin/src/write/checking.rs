//! Runs the [checks] of a write with this node's table and listeners.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftgate_checks::risks::Present;
use raftgate_checks::{self as checks, Change, Effect, Finding, Findings, Place, Written, codes};
use raftgate_model::{ResourceKey, Revision, State};
use raftgate_table::Snapshot;
use tokio::time::Instant;

use crate::Shared;
use crate::impact::openings::own_ports;
use crate::protocol::body::offload;
use crate::protocol::call::{Call, wait_published};
use crate::protocol::render::now;
use crate::queries;

/// Returns the findings about a write to `state`.
pub(crate) async fn examine(
    shared: &Shared,
    call: &Call,
    state: State,
    written: Written,
    effect: Effect,
) -> Findings {
    let endpoints = written.services().flat_map(|(_, spec)| &spec.endpoints);
    let addresses = Vec::from_iter(endpoints.map(|endpoint| endpoint.address.as_str()));
    let own_ports = own_ports(shared, addresses.into_iter()).await;
    let live = &shared.admin.live;
    let place = Place {
        node: Some(shared.admin.node_listeners()),
        listeners: shared.admin.http_listeners(),
        own_ports,
        guards: Arc::clone(&shared.admin.guards),
        is_frozen: live.is_frozen(),
        scope: call.principal.scope.clone(),
        now: now(),
    };
    let roots = written
        .services()
        .filter_map(|(key, spec)| Some((spec.files.as_ref()?.root.to_string(), key.clone())));
    let roots = BTreeMap::from_iter(roots);
    let cost = written.cost();
    let change = Box::new(Change::new(live.load(), state, written, effect, place));
    let cost = if checks::is_light(&change) {
        cost
    } else {
        usize::MAX
    };
    let mut found = offload(cost, move || Ok(checks::examine(&change)))
        .await
        .unwrap_or_else(|_| {
            Findings::from_iter([
                codes::check_failed(),
                codes::guards_unchecked("the check has failed"),
            ])
        });
    if !roots.is_empty() {
        found.add(Box::pin(missing_roots(shared, roots)).await);
    }
    found
}

/// Returns the configuration against which the risks of a write are found.
pub(crate) fn present<'s>(shared: &Shared, state: &'s State) -> Present<'s> {
    Present {
        state,
        table: shared.admin.live.load(),
        listeners: shared.admin.http_listeners(),
        now: now(),
    }
}

/// Returns a warning for each root of files that no member has.
async fn missing_roots(shared: &Shared, mut roots: BTreeMap<String, ResourceKey>) -> Vec<Finding> {
    let own = shared.admin.settings.get();
    roots.retain(|root, _| own.local.roots.keys().all(|name| name.as_str() != root));
    if roots.is_empty() {
        return Vec::new();
    }
    let reports = shared.members.all(&queries::Roots).await;
    roots.retain(|root, _| {
        reports
            .received
            .iter()
            .all(|(_, names)| !names.contains(root))
    });
    let nodes = if reports.missing.is_empty() {
        "no node"
    } else {
        "no responding node"
    };
    roots
        .iter()
        .map(|(root, key)| codes::missing_root(key, nodes, root))
        .collect()
}

/// Returns the conflicts that a write with too many routes has caused, once its `revision` is live.
pub(crate) async fn conflicts_since(
    shared: &Shared,
    before: Arc<Snapshot>,
    revision: Revision,
    deadline: Instant,
    is_written: impl Fn(&ResourceKey) -> bool + Send + 'static,
) -> Findings {
    let unknown = || Findings::from_iter([codes::conflicts_unknown()]);
    if wait_published(shared, revision, deadline).await.is_err() {
        return unknown();
    }
    let after = shared.admin.live.load();
    let found = offload(usize::MAX, move || {
        let routes = after.waiting_since(&before, is_written);
        Ok(routes
            .filter_map(|key| Some(checks::inactive(key, &after.conflict_of(key)?)))
            .collect())
    });
    found.await.unwrap_or_else(|_| unknown())
}
