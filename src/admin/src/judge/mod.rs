//! Feeds the [judge](raftgate_checks::judge) with this node's requests, and collects the counts of all members.
//!
//! `report` words the notices, and `verdict` responds to `GET /v1/revisions/{revision}/verdict`. The cluster never undoes a revision.

pub(crate) mod report;
pub(crate) mod verdict;

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::{Duration, Instant};

use itertools::Itertools as _;
use parking_lot::MutexGuard;
use raftgate_api::MissingNode;
use raftgate_checks::judge::evidence::Cases;
use raftgate_checks::judge::harm::Harm;
use raftgate_checks::judge::watch::{SUSPECTS_MAX, Watch};
use raftgate_checks::judge::{evidence, harm, suspect};
use raftgate_model::{NodeId, Revision};

use crate::Shared;
use crate::members::Query;
use crate::protocol::render::now;

const INTERVAL: Duration = Duration::from_secs(1);
/// The deviations in its own counts from which a node asks the others, for its metric.
const OWN_DEVIATIONS: f64 = 2.0;
/// The time after a change from Kubernetes in which the leader asks the others, for its events.
const EVENT_MILLIS: u64 = 300_000;

/// Returns this node's watch with all observations so far, or `None` if it records none.
pub(crate) fn watch(shared: &Shared) -> Option<MutexGuard<'_, Watch>> {
    let mut watch = shared.watch.lock();
    let Some(observations) = shared.admin.shapes.take_observations() else {
        *watch = Watch::default();
        return None;
    };
    let table = shared.admin.live.load();
    if table.published_at().is_some() {
        watch.advance(
            &table,
            &shared.admin.cluster.state(),
            observations,
            Instant::now(),
        );
    }
    Some(watch)
}

/// Returns the revisions after which this node has had more bad outcomes.
pub(crate) fn suspects(shared: &Shared) -> Vec<Revision> {
    watch(shared)
        .map(|watch| watch.suspects(0.0, Instant::now()))
        .unwrap_or_default()
}

/// The counts of all members for some revisions, and the harm that they show.
#[derive(Default)]
pub(crate) struct Hearing {
    cases: Cases,
    pub(crate) harms: Vec<Harm>,
    missing: Vec<MissingNode>,
}

impl Hearing {
    /// Judges the members' suspects, or only the `wanted` revision and its rivals.
    async fn of_all(shared: &Shared, wanted: Option<Revision>) -> Hearing {
        let reports = shared
            .members
            .unshared::<Vec<Revision>>(&wanted.map_or(Query::Suspects, Query::Rivals))
            .await;
        let suspects = reports
            .received
            .into_iter()
            .flat_map(|(_, suspects)| suspects);
        Hearing::of(
            shared,
            wanted.into_iter().chain(suspects).collect(),
            reports.missing,
        )
        .await
    }

    /// Judges the first of the `revisions`, without the `missing` members.
    pub(crate) async fn of(
        shared: &Shared,
        revisions: Vec<Revision>,
        mut missing: Vec<MissingNode>,
    ) -> Hearing {
        let revisions: BTreeSet<Revision> = revisions
            .into_iter()
            .unique()
            .take(2 * SUSPECTS_MAX)
            .collect();
        if revisions.is_empty() {
            return Hearing::default();
        }
        let skipped: Vec<NodeId> = missing.iter().map(|node| node.id).collect();
        let reports = shared
            .members
            .unshared_except(&Query::Evidence(revisions), &skipped)
            .await;
        missing.extend(reports.missing);
        let cases = evidence::sum(reports.received);
        Hearing {
            harms: harm::find(&cases, &shared.admin.cluster.state()),
            cases,
            missing,
        }
    }
}

/// Keeps the watch, the metric and the events of Kubernetes current until the admin API stops.
pub(crate) async fn run(shared: Weak<Shared>) {
    let Some(mut published) = shared.upgrade().map(|shared| shared.admin.live.published()) else {
        return;
    };
    let has_table = || {
        shared
            .upgrade()
            .is_none_or(|shared| shared.admin.live.load().published_at().is_some())
    };
    while !has_table() && published.changed().await.is_ok() {}
    let observe = async {
        while let Some(shared) = shared.upgrade() {
            drop(watch(&shared));
            drop(shared);
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let publish = async {
        while let Some(shared) = shared.upgrade() {
            let rounds = publish(&shared).await;
            drop(shared);
            tokio::time::sleep(INTERVAL * rounds).await;
        }
    };
    tokio::join!(observe, publish);
}

/// Updates the metric and the events. Returns the intervals until the next time, which grow with the cluster.
async fn publish(shared: &Shared) -> u32 {
    let status = shared.admin.cluster.status();
    let state = shared.admin.cluster.state();
    let objects = shared.admin.live.harmful_objects();
    let is_leader = status.leader == Some(status.node_id);
    let has_objects = state
        .history()
        .rev()
        .take_while(|entry| entry.at.plus_millis(EVENT_MILLIS) > now())
        .any(suspect::is_managed);
    let has_suspects = watch(shared)
        .is_some_and(|watch| !watch.suspects(OWN_DEVIATIONS, Instant::now()).is_empty());
    let hearing = if has_suspects || (is_leader && has_objects) {
        Hearing::of_all(shared, None).await
    } else {
        Hearing::default()
    };
    let blamed = hearing
        .harms
        .iter()
        .filter(|harm| harm.is_blamed && harm.is_reported());
    let own = blamed
        .clone()
        .filter(|harm| harm.nodes.contains(&status.node_id));
    shared.admin.metrics.harmed_requests.set(
        own.map(|harm| (harm.after.part / harm.nodes.len() as f64).ceil() as i64)
            .sum(),
    );
    objects.send_replace(blamed.flat_map(report::events).collect());
    if is_leader {
        3
    } else {
        status.members.len().clamp(3, 60) as u32
    }
}
