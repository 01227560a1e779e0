//! Sends queries to the members, including this node, and collects their reports.
//!
//! A report is JSON whose type only the caller knows, so this module depends on none of its users.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_api::MissingNode;
use raftgate_model::trial::TrialId;
use raftgate_model::{NodeId, Revision};
use raftgate_observe::kept::KeptQuery;
use raftgate_observe::{Range, RequesterFilter, RouteFilter, TailFilter};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use crate::cluster::Cluster;
use crate::protocol::render::text;

const TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for a member that is already known to be unreachable.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_millis(200);
/// The time for which clients share the reports for one query.
const SHARING_TIME: Duration = Duration::from_secs(1);

/// A query about a member's own view. Members of different versions exchange it as JSON, so the
/// existing variants and their reports must stay readable.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Requests the member's traffic and problems.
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
    /// Works like `PollTail`. It is a query of its own, because an older member must not ignore a filter.
    PollTailOf(u64, TailFilter, RequesterFilter),
    EndTail(u64),
    /// Requests the failed and slow requests.
    Requests(KeptQuery),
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
    /// Requests the revisions after which the member has had more bad outcomes.
    Suspects,
    /// Requests the suspects that have affected the same requests as this revision.
    Rivals(Revision),
    /// Requests the outcomes around these revisions.
    Evidence(BTreeSet<Revision>),
    /// Requests the revision that the member holds, if any.
    Held,
    /// Requests the member's zone, if it serves clients.
    Zone,
}

/// The leader's query about one trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) trial: TrialId,
    pub(crate) slow_after: Duration,
    /// The process that is to compile the trial. A restarted node therefore does not crash twice.
    pub(crate) process: Option<u64>,
    /// The percentage for each group, and the time in the member's previous report.
    pub(crate) grant: Option<(u8, u64)>,
}

/// A request for a member's shapes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ShapeQuery {
    pub(crate) seconds: u64,
    /// The hosts and wildcards that the write can affect, or `None` for all.
    pub(crate) hosts: Option<BTreeSet<String>>,
    pub(crate) count_max: usize,
}

type RawReports = Vec<(NodeId, Result<Bytes, String>)>;

/// The reports for one query, and the time at which it was sent.
type Round = (Instant, Arc<OnceCell<RawReports>>);

/// The reports of the members, ordered by ID.
#[derive(Debug)]
pub(crate) struct Reports<T> {
    pub(crate) received: Vec<(NodeId, T)>,
    pub(crate) missing: Vec<MissingNode>,
}

impl<T: DeserializeOwned> Reports<T> {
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

/// The members of this node's cluster.
pub(crate) struct Members {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) own_report: Box<dyn Fn(Query) -> Result<Bytes, String> + Send + Sync>,
    /// The latest reports for each query.
    pub(crate) rounds: Mutex<HashMap<String, Round>>,
}

impl Members {
    /// Queries all members, or reuses their reports from the last second.
    pub(crate) async fn all<T: DeserializeOwned>(&self, query: &Query) -> Reports<T> {
        self.except(query, &[]).await
    }

    /// Like [`Members::all`], but does not query the `skipped` members.
    pub(crate) async fn except<T: DeserializeOwned>(
        &self,
        query: &Query,
        skipped: &[NodeId],
    ) -> Reports<T> {
        Reports::parse(&self.shared_round(query, skipped).await)
    }

    /// Sends a query whose reports must not be reused.
    pub(crate) async fn unshared<T: DeserializeOwned>(&self, query: &Query) -> Reports<T> {
        self.unshared_except(query, &[]).await
    }

    /// Like [`Members::unshared`], but does not query the `skipped` members.
    pub(crate) async fn unshared_except<T: DeserializeOwned>(
        &self,
        query: &Query,
        skipped: &[NodeId],
    ) -> Reports<T> {
        Reports::parse(&self.send(query, skipped).await)
    }

    /// Returns the report of the member `id`, which may be this node, `own_id`.
    pub(crate) async fn one<T: DeserializeOwned>(
        &self,
        own_id: NodeId,
        id: NodeId,
        query: Query,
    ) -> Option<T> {
        let report = if id == own_id {
            (self.own_report)(query)
        } else {
            self.cluster.inspect(id, text(&query).into(), TIMEOUT).await
        };
        serde_json::from_slice(&report.ok()?).ok()
    }

    async fn shared_round(&self, query: &Query, skipped: &[NodeId]) -> RawReports {
        // The states of listeners must not predate the listeners that they are shown with.
        let revision = matches!(query, Query::Ports).then(|| self.cluster.state().revision());
        let round = {
            let mut rounds = self.rounds.lock();
            rounds.retain(|_, (sent_at, _)| sent_at.elapsed() < SHARING_TIME);
            let entry = rounds.entry(text(&(query, skipped, revision)));
            Arc::clone(&entry.or_insert_with(|| (Instant::now(), Arc::default())).1)
        };
        round
            .get_or_init(|| self.send(query, skipped))
            .await
            .clone()
    }

    async fn send(&self, query: &Query, skipped: &[NodeId]) -> RawReports {
        let cluster = &self.cluster;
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
            reports.push((status.node_id, (self.own_report)(query.clone())));
        }
        reports.sort_by_key(|(id, _)| *id);
        reports
    }
}

/// Names members, as in `node 3` or `nodes 1, 2`.
pub(crate) fn node_list(ids: &[NodeId]) -> String {
    match ids {
        [id] => format!("node {id}"),
        _ => format!("nodes {}", ids.iter().format(", ")),
    }
}
