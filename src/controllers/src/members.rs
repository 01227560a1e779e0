//! Sends queries to the members, including this node, and collects their reports.
//!
//! [`queries!`](crate::queries) declares a query with the type of its report. The admin API's
//! `responder` lists the function that builds this node's report for each query.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use parking_lot::Mutex;
use raftgate_api::MissingNode;
use raftgate_model::{NodeId, Revision};
use raftgate_raft::Cluster;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::OnceCell;

const TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for a member that is already known to be unreachable.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_millis(200);
/// The time for which clients share the reports for one query.
const SHARING_TIME: Duration = Duration::from_secs(1);

/// A query about a member's own view. Members of different versions exchange queries and reports
/// as JSON, so the existing ones must keep their names and stay readable.
pub trait Query: Serialize + DeserializeOwned {
    /// The name under which the query is sent.
    const NAME: &'static str;
    /// A member's response.
    type Report: Serialize + DeserializeOwned;
}

/// Declares [queries](Query), each with its arguments and the type of its report.
#[macro_export]
macro_rules! queries {
    ($($(#[$doc:meta])+ $visibility:vis $name:ident $(($($argument:ty),+))? -> $report:ty;)+) => {$(
        $(#[$doc])+
        #[derive(Debug, serde::Serialize, serde::Deserialize)]
        $visibility struct $name $(($($visibility $argument),+))?;

        impl $crate::members::Query for $name {
            const NAME: &'static str = stringify!($name);
            type Report = $report;
        }
    )+};
}

/// Encodes a query as `"NAME"`, or as `{"NAME": ARGUMENTS}` if it has arguments.
fn encode<Q: Query>(query: &Q) -> Bytes {
    let encoded = match serde_json::to_value(query).unwrap_or_default() {
        Value::Null => Value::from(Q::NAME),
        arguments => Value::from_iter([(Q::NAME, arguments)]),
    };
    encoded.to_string().into()
}

/// A query that this node has received.
#[derive(Debug)]
pub struct Received {
    /// The query's [name](Query::NAME), which is empty if the query is unreadable.
    pub name: String,
    arguments: Value,
}

impl Received {
    /// The reason that a member gives for a query which it does not know.
    pub const UNKNOWN: &str = "its version is too old for this call";

    /// Decodes a query's name.
    pub fn decode(query: &[u8]) -> Received {
        let (name, arguments) = match serde_json::from_slice(query) {
            Ok(Value::String(name)) => (name, Value::Null),
            Ok(Value::Object(fields)) => fields.into_iter().next().unwrap_or_default(),
            _ => Default::default(),
        };
        Received { name, arguments }
    }

    /// Passes the query to `report`, and encodes the result.
    pub fn respond<Q: Query>(
        self,
        report: impl FnOnce(Q) -> Result<Q::Report, String>,
    ) -> RawReport {
        encode_report(&report(self.parse()?)?)
    }

    /// Works like [`Received::respond`], for a report that takes time.
    pub async fn respond_later<Q: Query, F: Future<Output = Result<Q::Report, String>>>(
        self,
        report: impl FnOnce(Q) -> F,
    ) -> RawReport {
        let report = report(self.parse()?);
        encode_report(&report.await?)
    }

    fn parse<Q: Query>(self) -> Result<Q, String> {
        serde_json::from_value(self.arguments).map_err(|_| Received::UNKNOWN.to_owned())
    }
}

fn encode_report(report: &impl Serialize) -> RawReport {
    serde_json::to_vec(report)
        .map(Bytes::from)
        .map_err(|error| error.to_string())
}

/// A report as JSON, or the reason why the member has sent none.
pub type RawReport = Result<Bytes, String>;

type RawReports = Vec<(NodeId, RawReport)>;

/// The reports for one query, and the time at which it was sent.
type Round = (Instant, Arc<OnceCell<RawReports>>);

/// The query, the skipped members and the revision of a round.
type RoundKey = (Bytes, Vec<NodeId>, Option<Revision>);

/// The reports of the members.
#[derive(Debug)]
pub struct Reports<T> {
    /// The reports that have arrived, ordered by ID.
    pub received: Vec<(NodeId, T)>,
    /// The members that have sent none.
    pub missing: Vec<MissingNode>,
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

/// The function that responds to the queries which this node sends to itself.
type OwnReport = Box<dyn Fn(Bytes) -> BoxFuture<'static, RawReport> + Send + Sync>;

/// The members of this node's cluster.
pub struct Members {
    pub(crate) cluster: Arc<dyn Cluster>,
    own_report: OwnReport,
    /// The latest reports for each query.
    rounds: Mutex<HashMap<RoundKey, Round>>,
}

impl Members {
    /// Creates the handle. `own_report` responds to the queries that this node sends to itself.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        own_report: impl Fn(Bytes) -> BoxFuture<'static, RawReport> + Send + Sync + 'static,
    ) -> Members {
        Members {
            cluster,
            own_report: Box::new(own_report),
            rounds: Mutex::default(),
        }
    }

    /// Queries all members, or reuses their reports from the last second.
    pub async fn all<Q: Query>(&self, query: &Q) -> Reports<Q::Report> {
        self.except(query, &[]).await
    }

    /// Like [`Members::all`], but does not query the `skipped` members.
    pub async fn except<Q: Query>(&self, query: &Q, skipped: &[NodeId]) -> Reports<Q::Report> {
        Reports::parse(&self.shared_round(encode(query), skipped, None).await)
    }

    /// Like [`Members::all`], but reuses no report from before this node's current revision.
    pub async fn all_since_revision<Q: Query>(&self, query: &Q) -> Reports<Q::Report> {
        let revision = Some(self.cluster.state().revision());
        Reports::parse(&self.shared_round(encode(query), &[], revision).await)
    }

    /// Queries all members except the `skipped` ones, and reuses no report.
    pub async fn unshared<Q: Query>(&self, query: &Q, skipped: &[NodeId]) -> Reports<Q::Report> {
        self.slow(query, skipped, Duration::ZERO).await
    }

    /// Works like [`Members::unshared`], for a report on which a member may work for `time`.
    pub async fn slow<Q: Query>(
        &self,
        query: &Q,
        skipped: &[NodeId],
        time: Duration,
    ) -> Reports<Q::Report> {
        Reports::parse(&self.send(encode(query), skipped, time).await)
    }

    /// Returns the report of the member `id`, which may be this node, `own_id`.
    pub async fn one<Q: Query>(&self, own_id: NodeId, id: NodeId, query: Q) -> Option<Q::Report> {
        let report = if id == own_id {
            (self.own_report)(encode(&query)).await
        } else {
            self.cluster.inspect(id, encode(&query), TIMEOUT).await
        };
        serde_json::from_slice(&report.ok()?).ok()
    }

    async fn shared_round(
        &self,
        query: Bytes,
        skipped: &[NodeId],
        revision: Option<Revision>,
    ) -> RawReports {
        let round = {
            let mut rounds = self.rounds.lock();
            rounds.retain(|_, (sent_at, _)| sent_at.elapsed() < SHARING_TIME);
            let entry = rounds.entry((query.clone(), skipped.to_vec(), revision));
            Arc::clone(&entry.or_insert_with(|| (Instant::now(), Arc::default())).1)
        };
        let reports = round.get_or_init(|| self.send(query, skipped, Duration::ZERO));
        reports.await.clone()
    }

    async fn send(&self, query: Bytes, skipped: &[NodeId], time: Duration) -> RawReports {
        let cluster = &self.cluster;
        let status = cluster.status();
        let others = status.members.iter();
        let others = others.filter(|it| it.id != status.node_id && !skipped.contains(&it.id));
        let calls = others.map(async |member| {
            let limit = if member.reachable {
                TIMEOUT + time
            } else {
                UNREACHABLE_TIMEOUT
            };
            let report = cluster.inspect(member.id, query.clone(), limit).await;
            (member.id, report)
        });
        // A node that has not joined a cluster is no member, but still has a view.
        let own = (!skipped.contains(&status.node_id)).then(|| (self.own_report)(query.clone()));
        let (mut reports, own) = join(join_all(calls.collect::<Vec<_>>()), join_all(own)).await;
        reports.extend(own.into_iter().map(|report| (status.node_id, report)));
        reports.sort_by_key(|(id, _)| *id);
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    queries! {
        /// Has no arguments.
        Status -> ();
        /// Has one argument.
        Audit(usize) -> usize;
        /// Has several arguments.
        PollTail(u64, String) -> ();
    }

    #[test]
    fn queries_keep_the_encoding_of_released_versions() {
        assert_eq!(encode(&Status), r#""Status""#);
        assert_eq!(encode(&Audit(5)), r#"{"Audit":5}"#);
        assert_eq!(
            encode(&PollTail(u64::MAX, "a".into())),
            r#"{"PollTail":[18446744073709551615,"a"]}"#
        );
    }

    #[test]
    fn a_query_with_unknown_arguments_gets_a_reason() {
        let double =
            |query: &str| Received::decode(query.as_bytes()).respond(|Audit(limit)| Ok(2 * limit));
        assert_eq!(double(r#"{"Audit":5}"#), Ok("10".into()));
        assert_eq!(double(r#"{"Audit":[5,6]}"#), Err(Received::UNKNOWN.into()));
        assert_eq!(
            Received::decode(br#""Status""#).respond(|Status| Ok(())),
            Ok("null".into())
        );
        assert_eq!(Received::decode(b"[").name, "");
    }
}
