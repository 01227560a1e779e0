//! `GET /v1/tail`: streams samples of the requests that all members handle.
//!
//! The node polls the members only as fast as the client reads, so nothing piles up.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;
use raftgate_api::{JsonObject, TailNotice};
use raftgate_controllers::members::Reports;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Kind, NodeId};
use raftgate_observe::{POLL_TIMEOUT, RequesterFilter, TailFilter};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::filters::filters;
use crate::Shared;
use crate::access::Principal;
use crate::access::accounts::is_current;
use crate::cluster::Phase;
use crate::protocol::call::Admitted;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, text};
use crate::queries;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DURATION_MAX: Duration = Duration::from_secs(600);
/// The idle time after which an empty line is sent, so that proxies keep the connection open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// A member's new entries as JSON objects, which keep the fields of later versions, and the number
/// of requests that it skipped.
pub(crate) type Polled = (Vec<JsonObject>, u64);

/// `GET /v1/tail`
pub(crate) async fn get(Admitted(shared, call): Admitted) -> Reply {
    let (filter, requester) = filters(&call)?;
    let requests_left = call.parameters.number("limit", usize::MAX, usize::MAX)?;
    call.confirm(&shared).await?;
    let mut tail = Tail {
        node: shared.admin.cluster.status().node_id,
        shared,
        client: call.principal,
        id: fastrand::u64(..),
        filter,
        requester,
        requests_left,
        missing: BTreeSet::new(),
        ends_at: Instant::now() + DURATION_MAX,
        polled_at: Instant::now(),
    };
    let first = tail.poll().await;
    if let Some(own) = first.missing.iter().find(|it| it.id == tail.node) {
        let detail = format!("this node cannot start a tail: {}", own.reason);
        return Err(Problem::unavailable(detail));
    }
    // The empty line makes proxies pass on the headers.
    let first = format!("\n{}", tail.lines(first));
    let pieces = stream::iter([first]).chain(stream::unfold(Some(tail), Tail::next));
    let headers = [
        ("content-type", "application/x-ndjson"),
        ("x-accel-buffering", "no"),
    ];
    Ok((headers, Body::from_stream(pieces.map(Ok::<_, Infallible>))).into_response())
}

/// The state of one client's tail. Dropping it ends the tail on all members.
struct Tail {
    shared: Arc<Shared>,
    client: Arc<Principal>,
    /// This node's ID.
    node: NodeId,
    id: u64,
    filter: TailFilter,
    requester: RequesterFilter,
    requests_left: usize,
    /// The members that the client knows to be missing.
    missing: BTreeSet<NodeId>,
    ends_at: Instant,
    polled_at: Instant,
}

impl Tail {
    /// Returns the next piece of the stream. Also returns the tail, unless this is the last piece.
    async fn next(tail: Option<Tail>) -> Option<(String, Option<Tail>)> {
        let mut tail = tail?;
        let keep_alive_at = Instant::now() + KEEP_ALIVE_INTERVAL;
        while Instant::now() < keep_alive_at {
            if let Some(reason) = tail.end_reason() {
                return Some((notice("ended", tail.node, 0, reason), None));
            }
            sleep(POLL_INTERVAL).await;
            let pause = std::mem::replace(&mut tail.polled_at, Instant::now()).elapsed();
            if pause > POLL_TIMEOUT {
                let seconds = pause.as_secs();
                let detail =
                    format!("the client did not read for {seconds} s, so requests are missing");
                return Some((notice("skipped", tail.node, 0, &detail), Some(tail)));
            }
            let polled = tail.poll().await;
            let lines = tail.lines(polled);
            if !lines.is_empty() && is_current(&tail.shared, &tail.client) {
                return Some((lines, Some(tail)));
            }
        }
        Some(("\n".to_owned(), Some(tail)))
    }

    fn end_reason(&self) -> Option<&'static str> {
        if self.requests_left == 0 {
            Some("the limit is reached")
        } else if Instant::now() >= self.ends_at {
            Some("a tail ends after 10 minutes")
        } else if *self.shared.admin.phase.borrow() == Phase::Draining {
            Some("the node is stopping")
        } else {
            (!is_current(&self.shared, &self.client)).then_some("the credential is no longer valid")
        }
    }

    async fn poll(&self) -> Reports<Polled> {
        let filter = self.filter.clone();
        let query = queries::PollTailOf(self.id, filter, self.requester.clone());
        self.shared.members.unshared(&query, &[]).await
    }

    fn lines(&mut self, reports: Reports<Polled>) -> String {
        let mut lines = String::new();
        for node in reports.missing {
            if self.missing.insert(node.id) {
                let detail = format!("node {} is not included: {}", node.id, node.reason);
                lines += &notice("missing", node.id, 0, &detail);
            }
        }
        let mut entries = Vec::new();
        for (id, (new, skipped)) in reports.received {
            if self.missing.remove(&id) {
                lines += &notice("resumed", id, 0, &format!("node {id} is included again"));
            }
            if skipped > 0 {
                let detail = format!("node {id} skipped {skipped} requests");
                lines += &notice("skipped", id, skipped, &detail);
            }
            entries.extend(new);
        }
        let time = |entry: &JsonObject| entry.get("time").map(Value::to_string);
        let entries = entries.into_iter().sorted_by_cached_key(time);
        for mut entry in entries.take(self.requests_left) {
            self.requests_left -= 1;
            self.censor(&mut entry);
            lines += &text(&entry);
            lines.push('\n');
        }
        lines
    }

    /// Hides what the client could not read in the resources themselves.
    fn censor(&self, entry: &mut JsonObject) {
        let Some(scope) = &self.client.scope else {
            return;
        };
        for (field, kind, details) in [
            ("policy", Kind::Policy, &["refusal", "errorDetail"][..]),
            ("service", Kind::Service, &["endpoint", "errorDetail"]),
            ("consumer", Kind::Consumer, &["credential"]),
        ] {
            let name = entry.get(field).and_then(Value::as_str);
            let Some(name) = name.filter(|name| !name.is_empty() && !scope.owns(name)) else {
                continue;
            };
            let unknown = (!scope.knows(kind, name)).then_some(field);
            for field in details.iter().copied().chain(unknown) {
                entry.entry(field).and_modify(|it| *it = HIDDEN.into());
            }
        }
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.shared.admin.records.tails.end(self.id);
        let shared = Arc::clone(&self.shared);
        let query = queries::EndTail(self.id);
        // The task ends within a second. Without it, the members would wait for the tail to expire.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { shared.members.unshared(&query, &[]).await });
        }
    }
}

fn notice(notice: &str, node: NodeId, count: u64, detail: &str) -> String {
    let notice = TailNotice {
        notice: notice.to_owned(),
        node,
        count,
        detail: detail.to_owned(),
    };
    text(&notice) + "\n"
}
