//! Stores the unfinished drains, and repeats their rounds until they end, so that no client has to.
//!
//! The leader queries all members, and removes the drains that have ended. A node without a leader continues the
//! stored drains for itself. A stored drain has no state, because "drained" can become false at any time.

use std::collections::{HashMap, HashSet};
use std::sync::Weak;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;
use raftgate_api::{self as api, DrainState};
use raftgate_base::clock::now;
use raftgate_model::{State, Status, Stored, Timestamp};
use raftgate_raft::controller::{self, Controller, Leadership};
use raftgate_raft::{Node, ProposeError};
use raftgate_upstream::census::{Closing, Place};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::ROUND_PAUSE;
use super::drain::{self, CONCURRENCY, Order};
use crate::members::Members;

/// The pause between two rounds if nothing is known to be open.
const QUIET_PAUSE: Duration = Duration::from_secs(2);
/// The time after which a drain no longer waits for a node that does not report.
const UNKNOWN_MILLIS: u64 = 3_600_000;
/// The least time that a write gets, even if its call has none left.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of drains that one command stores or removes.
const BATCH_LENGTH: usize = 1000;
/// The number of stored drains from which a further one needs something that is open. While a node is silent, a
/// client could otherwise store any number of invented endpoints.
const UNKNOWN_MAX: usize = 20_000;
/// A length that no endpoint's address reaches.
const ADDRESS_BYTES_MAX: usize = 512;

/// The unfinished drain of one endpoint. Its ID includes its start, so that the end of an earlier drain cannot
/// remove it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Running {
    /// The endpoint.
    pub place: Place,
    closing: Closing,
    since: Timestamp,
}

impl Stored for Running {
    const PREFIX: &'static str = "transient/drain/";
}

impl Running {
    /// Returns true if the cluster has no further work with a drain that is in this state.
    fn has_ended(&self, endpoint: &api::EndpointDrain, now: Timestamp) -> bool {
        match endpoint.state {
            DrainState::Drained | DrainState::InUse => true,
            DrainState::Draining => false,
            DrainState::Unknown => {
                !has_open(endpoint) && self.since.plus_millis(UNKNOWN_MILLIS) < now
            }
        }
    }
}

fn has_open(endpoint: &api::EndpointDrain) -> bool {
    endpoint.open != api::Open::default()
}

fn place_of(endpoint: &api::EndpointDrain) -> Place {
    Place {
        service: endpoint.service.clone(),
        address: endpoint.address.clone(),
    }
}

/// Returns the endpoints that a round has left unfinished, unless their drains are stored with this `closing`.
pub fn unstored(status: &Status, round: &api::Drain, closing: Closing) -> Vec<Place> {
    let stored = Vec::from_iter(Running::all(status).map(|(_, running)| running));
    let has_room = stored.len() < UNKNOWN_MAX;
    let stored = HashMap::<_, _>::from_iter(
        stored
            .iter()
            .map(|running| (&running.place, running.closing)),
    );
    let unfinished = round.endpoints.iter().filter(|endpoint| {
        matches!(endpoint.state, DrainState::Draining | DrainState::Unknown)
            && (has_open(endpoint) || (has_room && endpoint.address.len() <= ADDRESS_BYTES_MAX))
    });
    let places = unfinished.map(place_of);
    places
        .filter(|place| stored.get(place) != Some(&closing))
        .collect()
}

/// Has the cluster drain `places`, and replaces their earlier drains.
///
/// # Errors
///
/// Fails if the drains are not known to be stored by `deadline`.
pub async fn store(
    members: &Members,
    places: &[Place],
    closing: Closing,
    deadline: Instant,
) -> Result<(), ProposeError> {
    let since = now();
    for batch in places.chunks(BATCH_LENGTH) {
        let state = members.cluster.state();
        let own = HashSet::<&Place>::from_iter(batch);
        let earlier =
            Running::all(state.status()).filter(|(_, running)| own.contains(&running.place));
        let mut documents = Vec::from_iter(earlier.map(|(id, _)| Running::remove(id)));
        documents.extend(batch.iter().cloned().map(|place| {
            let id = format!("{}/{}/{}", place.service, place.address, since.0);
            Running {
                place,
                closing,
                since,
            }
            .put(&id)
        }));
        let time = deadline.saturating_duration_since(Instant::now());
        members
            .cluster
            .write_own(documents, time.max(WRITE_TIMEOUT))
            .await?;
    }
    Ok(())
}

/// Continues the stored drains whenever this node leads, or knows of no leader.
pub async fn run(node: Node, members: Weak<Members>) {
    controller::run(node.clone(), &Driver { node, members }).await;
}

struct Driver {
    node: Node,
    members: Weak<Members>,
}

impl Controller for Driver {
    const NAME: &'static str = "drains";

    async fn run(&self, leader: Leadership) {
        self.drive(Some(&leader)).await;
    }

    async fn run_without_leader(&self) {
        self.drive(None).await;
    }
}

impl Driver {
    async fn drive(&self, leader: Option<&Leadership>) {
        let mut states = self.node.states();
        let has_drains = |state: &State| state.status().under(Running::PREFIX).next().is_some();
        while states.wait_for(has_drains).await.is_ok()
            && let Some(members) = self.members.upgrade()
        {
            let state = members.cluster.state();
            let endpoints = round(&members, &state, leader.is_some()).await;
            if let Some(leader) = leader {
                remove_ended(leader, state.status(), &endpoints).await;
            }
            let version = state.status().version();
            drop((members, state));
            sleep(ROUND_PAUSE).await;
            if !endpoints.iter().any(has_open) {
                let changed = states.wait_for(|state| state.status().version() != version);
                drop(timeout(QUIET_PAUSE, changed).await);
            }
        }
    }
}

/// Runs one round of all stored drains, on all members or only on this one.
async fn round(members: &Members, state: &State, is_for_all: bool) -> Vec<api::EndpointDrain> {
    let stored = Running::all(state.status()).map(|(_, running)| (running.closing, running.place));
    let groups = stored.unique().into_group_map().into_iter();
    let rounds = Vec::from_iter(groups.map(|(closing, places)| async move {
        let order = Order::new(state, places, Some(closing));
        if is_for_all {
            drain::round(members, order, &[], |_| false).await
        } else {
            drain::own_round(members, order).await
        }
    }));
    let rounds = stream::iter(rounds).buffer_unordered(CONCURRENCY);
    api::Drain::joined(rounds.collect().await).endpoints
}

async fn remove_ended(leader: &Leadership, status: &Status, endpoints: &[api::EndpointDrain]) {
    let found = HashMap::<_, _>::from_iter(
        endpoints
            .iter()
            .map(|endpoint| (place_of(endpoint), endpoint)),
    );
    let ended = Running::all(status).filter(|(_, running)| {
        let endpoint = found.get(&running.place);
        endpoint.is_some_and(|endpoint| running.has_ended(endpoint, now()))
    });
    let documents = Vec::from_iter(ended.map(|(id, _)| Running::remove(id)));
    for batch in documents.chunks(BATCH_LENGTH) {
        if let Err(error) = leader.write_status(batch.to_vec(), QUIET_PAUSE).await {
            return tracing::debug!(%error, "failed to remove the drains that have ended");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_waits_an_hour_for_a_silent_node_and_without_a_limit_for_a_request() {
        for (state, requests, millis, has_ended) in [
            (DrainState::Drained, 0, 0, true),
            (DrainState::InUse, 1, 0, true),
            (DrainState::Draining, 1, 2 * UNKNOWN_MILLIS, false),
            (DrainState::Unknown, 0, UNKNOWN_MILLIS, false),
            (DrainState::Unknown, 1, 2 * UNKNOWN_MILLIS, false),
            (DrainState::Unknown, 0, 2 * UNKNOWN_MILLIS, true),
        ] {
            let mut endpoint = api::EndpointDrain {
                state,
                ..Default::default()
            };
            endpoint.open.requests = requests;
            let running = Running {
                place: place_of(&endpoint),
                closing: Closing::default(),
                since: Timestamp(0),
            };
            assert_eq!(
                running.has_ended(&endpoint, Timestamp(millis)),
                has_ended,
                "{endpoint:?}"
            );
        }
    }
}
