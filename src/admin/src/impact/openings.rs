//! Reports the [openings] of the stored resources as problems.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_checks::openings::{self, OwnPorts};
use raftgate_checks::{Finding, Site, codes};
use raftgate_model::managed::ManagedBy;
use raftgate_model::{Name, Published, ResourceKey, State};
use tokio::net::lookup_host;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::Shared;
use crate::access::Principal;

/// The number of names that one check looks up.
const LOOKUPS_MAX: usize = 16;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The openings of the table that was examined last.
#[derive(Debug, Default)]
pub(crate) struct Openings(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The table and the ports, unless the result is already outdated.
    input: Option<(Published, OwnPorts)>,
    found: Arc<[Finding]>,
}

/// Returns the admin and peer ports of all members, with the names among `endpoints` that lead to one.
pub(crate) async fn own_ports<'e>(
    shared: &Shared,
    endpoints: impl Iterator<Item = &'e str>,
) -> OwnPorts {
    let config = shared.admin.settings.get();
    let members = shared.admin.cluster.status().members.into_iter();
    let mut own = OwnPorts::of(
        members.map(|member| (member.id, [member.admin_address, member.peer_address])),
        [config.admin.address, config.cluster.peer_address],
    );
    let names = endpoints.filter(|address| own.needs_lookup(address));
    let names = Vec::from_iter(names.unique().take(LOOKUPS_MAX));
    let lookups = names
        .iter()
        .map(|name| timeout(LOOKUP_TIMEOUT, lookup_host(*name)));
    for (name, result) in names.iter().zip(join_all(lookups).await) {
        own.add_name(name, result.into_iter().flatten().flatten());
    }
    own
}

/// Returns the openings of the live table. This may block.
pub(crate) fn current(shared: &Shared, state: &State) -> Arc<[Finding]> {
    let table = shared.admin.live.load();
    let endpoints = table.services().flat_map(|service| service.endpoints());
    let addresses = endpoints.map(|endpoint| endpoint.address.as_str());
    let ports = Handle::current().block_on(own_ports(shared, addresses));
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
