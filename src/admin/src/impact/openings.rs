//! Reports the [openings](raftgate_checks::openings) of the stored resources as problems.

use std::sync::Arc;

use parking_lot::Mutex;
use raftgate_checks::openings::{self, OwnPorts};
use raftgate_checks::{Finding, Site, codes};
use raftgate_model::managed::ManagedBy;
use raftgate_model::{Name, Published, ResourceKey, State};

use crate::Shared;
use crate::access::Principal;

/// The openings of the table that was examined last.
#[derive(Debug, Default)]
pub(crate) struct Openings(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The table and the ports, unless the result is already outdated.
    input: Option<(Published, OwnPorts)>,
    found: Arc<[Finding]>,
}

/// Returns the admin and peer ports of all members. The others are assumed to bind theirs like this node.
pub(crate) fn own_ports(shared: &Shared) -> OwnPorts {
    let config = shared.admin.settings.get();
    let members = shared.admin.cluster.status().members.into_iter();
    OwnPorts::of(
        members.map(|member| (member.id, [member.admin_address, member.peer_address])),
        [config.admin.address, config.cluster.peer_address],
    )
}

/// Returns the openings of the live table. This may block.
pub(crate) fn current(shared: &Shared, state: &State) -> Arc<[Finding]> {
    let table = shared.admin.live.load();
    let ports = own_ports(shared);
    let mut known = shared.openings.0.lock();
    let input = (table.identity(), ports);
    if known.input.as_ref() != Some(&input) {
        let listeners = shared.admin.http_listeners();
        let found = openings::all(&Site::new(state, &table, &listeners), &input.1);
        // A table that lags behind the state is examined again.
        known.input = (table.revision == state.revision()).then_some(input);
        known.found = found.into();
    }
    Arc::clone(&known.found)
}

/// Returns the openings that a client may see, as problems.
pub(crate) fn problems(shared: &Shared, state: &State, client: &Principal) -> Vec<Finding> {
    let problem = |finding: &Finding| {
        let (kind, name) = finding.resource.as_ref()?.split_once('/')?;
        let key = ResourceKey::new(kind.parse().ok()?, Name::in_effect(name).ok()?);
        let source = state
            .get(&key)
            .and_then(|stored| ManagedBy::of(&stored.spec))
            .map(|owner| format!(", from {owner},"));
        let shown = client.render(finding);
        Some(codes::resource_open(
            &key,
            source.unwrap_or_default(),
            format!("{} [{}]", shown.text, shown.code),
        ))
    };
    let all = current(shared, state);
    all.iter()
        .map(|finding| problem(finding).unwrap_or_else(|| finding.clone()))
        .collect()
}
