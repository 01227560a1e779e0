//! Finds the services that still list the backend of a drained endpoint, under the same address or another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftgate_model::Name;
use raftgate_table::Snapshot;
use raftgate_upstream::census::Place;

use crate::Shared;
use crate::protocol::body::offload;
use crate::protocol::problem::Problem;

const LOOKUP_TIME: Duration = Duration::from_millis(500);

fn port_of(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or_default()
}

/// Returns the services that list the backend of each of the `places`, apart from that place itself.
pub(super) async fn listers(
    shared: &Shared,
    places: &[Place],
) -> Result<Vec<BTreeSet<Name>>, Problem> {
    let table = shared.admin.live.load();
    let ports = BTreeSet::from_iter(
        places
            .iter()
            .map(|place| port_of(&place.address).to_owned()),
    );
    let mut listed = offload(usize::MAX, move || Ok(at_ports(&table, &ports))).await?;
    for place in places {
        listed.entry(place.address.clone()).or_default();
    }
    let addresses = Vec::from_iter(listed.keys().map(String::as_str));
    let sockets = shared
        .admin
        .endpoints
        .sockets_of(&addresses, LOOKUP_TIME)
        .await;
    let mut spellings = BTreeMap::<_, Vec<_>>::new();
    for (address, sockets) in addresses.iter().zip(&sockets) {
        sockets
            .iter()
            .for_each(|socket| spellings.entry(socket).or_default().push(*address));
    }
    let sockets = BTreeMap::from_iter(addresses.iter().copied().zip(&sockets));
    let of_place = |place: &Place| {
        let own = place.address.as_str();
        let equal = sockets[own]
            .iter()
            .flat_map(|socket| &spellings[socket])
            .copied()
            .chain([own]);
        let all = equal.flat_map(|address| listed[address].iter().map(move |name| (address, name)));
        let others =
            all.filter(|(address, name)| (*address, name.as_str()) != (own, &place.service));
        others.map(|(_, name)| name.clone()).collect()
    };
    Ok(places.iter().map(of_place).collect())
}

/// Returns the listed addresses that have one of the `ports`, each with its services.
fn at_ports(table: &Snapshot, ports: &BTreeSet<String>) -> BTreeMap<String, Vec<Name>> {
    let mut listed = BTreeMap::<_, Vec<_>>::new();
    for service in table.with_trials().flat_map(Snapshot::services) {
        for endpoint in service
            .endpoints()
            .iter()
            .filter(|endpoint| ports.contains(port_of(&endpoint.address)))
        {
            listed
                .entry(endpoint.address.clone())
                .or_default()
                .push(service.id.name.clone());
        }
    }
    listed
}
