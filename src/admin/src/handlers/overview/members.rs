//! Sends a query to all members, and responds to theirs.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

use super::report::NodeReport;
use crate::Shared;
use crate::api::MissingNode;
use crate::handlers::endpoints;
use crate::impact::prediction::ShapeQuery;
use crate::model::trial::TrialId;
use crate::model::{Name, NodeId};
use crate::observe::{Range, RouteFilter, TailFilter};
use crate::protocol::render::{now, text};
use crate::raft::Inspector;
use crate::trials::member::Order;

const TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for a member that is already known to be unreachable.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_millis(200);
/// The time for which clients share the reports for one query.
const SHARING_TIME: Duration = Duration::from_secs(1);

/// A query about a member's own view. Members of different versions exchange it as JSON, so the
/// existing variants and their reports must stay readable.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Requests a [`NodeReport`].
    Status,
    /// Requests the slots of each filter.
    Series(Vec<RouteFilter>, Range),
    /// Requests the endpoints of a service.
    Endpoints(String),
    /// Requests up to this many audit lines.
    Audit(usize),
    /// Requests the period whose audit lines are gone.
    AuditGap,
    /// Starts a tail if necessary, and requests its new entries and the number of skipped ones.
    PollTail(u64, TailFilter),
    EndTail(u64),
    /// Requests the state of the `Listener` resources.
    Ports,
    /// Requests a route's counts of cached requests.
    Cache(String),
    /// Requests the recent 4xx and 5xx responses.
    Errors(RouteFilter),
    /// Requests the use of a consumer's credentials.
    Consumer(String),
    /// Requests the shapes of recent requests.
    Shapes(ShapeQuery),
    /// Requests the names in `files.roots`.
    Roots,
    /// Has the member take part in a trial, and requests its counts.
    Trial(Order),
    /// Requests the leader's figures of a trial.
    TrialProgress(TrialId),
}

impl Query {
    /// Returns this node's report as JSON.
    fn report(self, shared: &Shared) -> Result<Bytes, String> {
        let metrics = &shared.admin.metrics;
        let report = match self {
            Query::Status => text(&NodeReport::of(shared)),
            Query::Series(filters, range) => {
                let traffic = metrics.traffic_at(now());
                let series = filters.iter().map(|filter| traffic.series(filter, range));
                text(&series.collect::<Vec<_>>())
            }
            Query::Endpoints(service) => {
                let view = endpoints::view(shared, service);
                text(&view.map_err(|problem| problem.detail().to_owned())?.1)
            }
            Query::Audit(limit) => text(&shared.audit.latest(limit)),
            Query::Ports => text(&super::ports::of_this_node(shared)),
            Query::Cache(route) => text(&metrics.cache_results(&route)),
            Query::Errors(filter) => text(&metrics.error_groups(&filter, Instant::now())),
            Query::Consumer(name) => {
                text(&metrics.uses_of(&Name::new(&name).map_err(|error| error.to_string())?))
            }
            Query::Shapes(query) => text(&query.report(shared)?),
            Query::Roots => text(&Vec::from_iter(shared.admin.settings.get().roots.keys())),
            Query::Trial(order) => text(&order.follow(shared)),
            Query::TrialProgress(id) => text(&shared.trials.of(id)),
            Query::AuditGap => text(&shared.audit.gap()),
            Query::PollTail(id, filter) => {
                let polled = metrics.tails.poll_with_options(id, filter, Instant::now());
                text(&polled.map_err(|error| error.to_string())?)
            }
            Query::EndTail(id) => {
                metrics.tails.end(id);
                text(&())
            }
        };
        Ok(report.into())
    }
}

/// Responds to the queries of other members on the admin API's threads, so that they cannot delay
/// Raft.
#[derive(Debug)]
pub(crate) struct Responder {
    pub(crate) shared: Weak<Shared>,
    pub(crate) runtime: Handle,
}

impl Inspector for Responder {
    fn report(&self, query: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let shared = Weak::clone(&self.shared);
        let task = self.runtime.spawn(async move {
            let query: Query = serde_json::from_slice(&query)
                .map_err(|_| "its version is too old for this call")?;
            query.report(&*shared.upgrade().ok_or("it is stopping")?)
        });
        Box::pin(async { task.await.map_err(|_| "it is stopping")? })
    }
}

type RawReports = Vec<(NodeId, Result<Bytes, String>)>;

/// The reports for one query, and the time at which it was sent.
type Round = (Instant, Arc<OnceCell<RawReports>>);

/// The latest reports for each query.
#[derive(Debug, Default)]
pub(crate) struct SharedReports(Mutex<HashMap<String, Round>>);

impl SharedReports {
    fn round(&self, key: String) -> Arc<OnceCell<RawReports>> {
        let mut rounds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        rounds.retain(|_, (sent_at, _)| sent_at.elapsed() < SHARING_TIME);
        let new = || (Instant::now(), Arc::default());
        Arc::clone(&rounds.entry(key).or_insert_with(new).1)
    }
}

/// The reports of the members, ordered by ID.
#[derive(Debug)]
pub(crate) struct Reports<T> {
    pub(crate) received: Vec<(NodeId, T)>,
    pub(crate) missing: Vec<MissingNode>,
}

impl<T: DeserializeOwned> Reports<T> {
    /// Queries all members, or reuses their reports from the last second.
    pub(crate) async fn of_all(shared: &Shared, query: &Query) -> Reports<T> {
        Reports::except(shared, query, &[]).await
    }

    /// Like [`Reports::of_all`], but does not query the `skipped` members.
    pub(super) async fn except(shared: &Shared, query: &Query, skipped: &[NodeId]) -> Reports<T> {
        // The states of listeners must not predate the listeners that they are shown with.
        let revision =
            matches!(query, Query::Ports).then(|| shared.admin.cluster.state().revision());
        let round = shared.reports.round(text(&(query, skipped, revision)));
        Reports::parse(round.get_or_init(|| send(shared, query, skipped)).await)
    }

    /// Sends a query whose reports must not be reused.
    pub(crate) async fn unshared(shared: &Shared, query: &Query) -> Reports<T> {
        Reports::parse(&send(shared, query, &[]).await)
    }

    fn parse(raw: &RawReports) -> Reports<T> {
        let mut reports = Reports {
            received: Vec::new(),
            missing: Vec::new(),
        };
        for (id, report) in raw {
            let parsed = report.clone().and_then(|bytes| {
                serde_json::from_slice(&bytes).map_err(|_| "its report is unreadable".to_owned())
            });
            match parsed {
                Ok(report) => reports.received.push((*id, report)),
                Err(reason) => reports.missing.push(MissingNode { id: *id, reason }),
            }
        }
        reports
    }
}

/// Returns the report of the member `id`, which may be this node, `own_id`.
pub(crate) async fn query_one<T: DeserializeOwned>(
    shared: &Shared,
    own_id: NodeId,
    id: NodeId,
    query: Query,
) -> Option<T> {
    let cluster = &shared.admin.cluster;
    let report = match id == own_id {
        true => query.report(shared),
        false => cluster.inspect(id, text(&query).into(), TIMEOUT).await,
    };
    serde_json::from_slice(&report.ok()?).ok()
}

async fn send(shared: &Shared, query: &Query, skipped: &[NodeId]) -> RawReports {
    let cluster = &shared.admin.cluster;
    let status = cluster.status();
    let encoded = Bytes::from(text(query));
    let others = status.members.iter();
    let others = others.filter(|it| it.id != status.node_id && !skipped.contains(&it.id));
    let calls = others.map(async |member| {
        let limit = match member.reachable {
            true => TIMEOUT,
            false => UNREACHABLE_TIMEOUT,
        };
        let report = cluster.inspect(member.id, encoded.clone(), limit).await;
        (member.id, report)
    });
    let mut reports = join_all(calls.collect::<Vec<_>>()).await;
    // A node that has not joined a cluster is no member, but still has a view.
    if !skipped.contains(&status.node_id) {
        reports.push((status.node_id, query.clone().report(shared)));
    }
    reports.sort_by_key(|(id, _)| *id);
    reports
}
