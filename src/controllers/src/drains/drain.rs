//! Finds out whether any node can still send something to endpoints, and has the nodes end their streams.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use raftgate_api::{self as api, DrainState, MissingNode};
use raftgate_base::clock::now;
use raftgate_model::drain::Silenced;
use raftgate_model::{NodeId, State, Stored as _};
use raftgate_raft::Cluster;
use raftgate_upstream::census::{Closing, EndpointUse, Place, Question, UseReport};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{CATCH_UP_TIME, Drain, Member, ROUND_PAUSE, Versions};
use crate::members::{Members, Reports};

/// The time that must be left for another round.
const ROUND_TIME: Duration = Duration::from_millis(700);

/// The number of endpoints in one query, which keeps it within the size and the time of a call between members.
const PART_LENGTH: usize = 1000;
/// The number of queries that are in flight for one round.
pub(super) const CONCURRENCY: usize = 4;

/// Repeats `round` until nothing is open, an endpoint is still in use, or no time is left. Returns
/// the last result, and the error if a round has failed.
pub async fn repeat<E, F>(deadline: Instant, round: impl Fn() -> F) -> (api::Drain, Option<E>)
where
    F: Future<Output = Result<api::Drain, E>>,
{
    let mut last = api::Drain::default();
    loop {
        match round().await {
            Ok(drain) => last = drain,
            Err(error) => return (last, Some(error)),
        }
        let is_final = matches!(last.state, DrainState::Drained | DrainState::InUse);
        if is_final || Instant::now() + ROUND_PAUSE + ROUND_TIME >= deadline {
            return (last, None);
        }
        sleep(ROUND_PAUSE).await;
    }
}

/// Queries all members once. The `skipped` ones need not respond. `may_name` tells whether an example
/// may name a route.
pub async fn round(
    members: &Members,
    order: Order,
    skipped: &[NodeId],
    may_name: impl Fn(&str) -> bool,
) -> api::Drain {
    let parts = order.places.chunks(PART_LENGTH).map(|places| {
        let places = places.to_vec();
        query_part(members, Order { places, ..order }, skipped, &may_name)
    });
    let parts = stream::iter(Vec::from_iter(parts)).buffered(CONCURRENCY);
    api::Drain::joined(parts.collect().await)
}

/// Queries only this node, which proves nothing about the endpoints' states.
pub(super) async fn own_round(members: &Members, order: Order) -> api::Drain {
    let id = members.cluster.status().node_id;
    let places = order.places.clone();
    let report = members.one(id, id, Drain(order)).await;
    let reports = Reports {
        received: Vec::from_iter(report.map(|report| (id, report))),
        missing: Vec::new(),
    };
    summary(&places, reports, |_| false)
}

async fn query_part(
    members: &Members,
    order: Order,
    skipped: &[NodeId],
    may_name: impl Fn(&str) -> bool,
) -> api::Drain {
    let query = Drain(order);
    let mut reports = members.slow(&query, &[], CATCH_UP_TIME).await;
    let silenced = silenced(&*members.cluster, &reports);
    reports.missing.extend(silenced);
    // A node that responds counts in any case, because the user may have mistaken its ID.
    reports.missing.retain(|node| !skipped.contains(&node.id));
    summary(&query.0.places, reports, may_name)
}

/// Returns the ephemeral nodes that were removed for their silence, unless they have joined again.
fn silenced(cluster: &dyn Cluster, reports: &Reports<UseReport>) -> Vec<MissingNode> {
    let members = cluster.status().members;
    let was_queried = |id: NodeId| {
        reports.received.iter().any(|(own, _)| *own == id)
            || reports.missing.iter().any(|node| node.id == id)
    };
    let state: State = cluster.state();
    let gone = Silenced::all(state.status()).filter(|(_, node)| {
        node.is_recent(now())
            && !members
                .iter()
                .any(|member| member.peer_address == node.address && was_queried(member.id))
    });
    gone.filter_map(|(id, node)| {
        let reason = format!(
            "it was removed for its silence, and may still proxy at {}",
            node.address
        );
        Some(MissingNode {
            id: id.parse().ok()?,
            reason,
        })
    })
    .collect()
}

/// Adds up the members' reports.
fn summary(
    places: &[Place],
    reports: Reports<UseReport>,
    may_name: impl Fn(&str) -> bool,
) -> api::Drain {
    let nodes = reports.received.len();
    let mut sum = UseReport::default();
    reports
        .received
        .into_iter()
        .for_each(|(_, report)| sum.add(report));
    let mut sums = sum.sums();
    let describe = |place: &Place| {
        let usage = sums.remove(place).unwrap_or_default();
        let open = open(&usage);
        let state = if usage.is_in_use {
            DrainState::InUse
        } else if !reports.missing.is_empty() {
            DrainState::Unknown
        } else if open == api::Open::default() {
            DrainState::Drained
        } else {
            DrainState::Draining
        };
        api::EndpointDrain {
            service: place.service.clone(),
            address: place.address.clone(),
            state,
            open,
            waiting: usage.waiting,
            examples: usage
                .examples
                .into_iter()
                .map(|example| example.describe(&may_name))
                .collect(),
            shared_with: Vec::new(),
            holds_for: usage.marked_for.map(|time| time.as_secs_f64()),
        }
    };
    let endpoints = Vec::from_iter(places.iter().map(describe));
    api::Drain {
        state: endpoints
            .iter()
            .map(|endpoint| endpoint.state)
            .max()
            .unwrap_or_default(),
        endpoints,
        nodes,
        missing: reports.missing,
    }
}

/// Returns the numbers of `usage`.
pub fn open(usage: &EndpointUse) -> api::Open {
    let EndpointUse {
        requests,
        websockets,
        streams,
        connections,
        pending,
        ..
    } = *usage;
    api::Open {
        requests,
        websockets,
        streams,
        connections,
        pending,
    }
}

/// One round of a drain, for a member.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    at_least: Versions,
    places: Vec<Place>,
    /// `None` only counts. A member of version 0.7.0 cannot read that, and so closes nothing either.
    closing: Option<Closing>,
}

impl Order {
    /// Creates an order that each member follows once it serves `state`.
    pub fn new(state: &State, places: Vec<Place>, closing: Option<Closing>) -> Order {
        Order {
            at_least: Versions::of(state),
            places,
            closing,
        }
    }

    /// Ends the streams whose time has come, and reports the rest.
    pub async fn follow(self, member: &Member<'_>) -> Result<UseReport, String> {
        self.at_least.table(member).await?;
        let census = member
            .endpoints
            .census(Question::Drain(self.places, self.closing));
        let (report, is_stored) = tokio::join!(census, self.at_least.are_stored(member));
        let report = report.ok_or("the old process of its restart does not report")?;
        is_stored
            .then_some(report)
            .ok_or_else(|| "it has not stored the latest changes".to_owned())
    }
}
