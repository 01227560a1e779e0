//! `GET /v1/watch`: streams every revision exactly once and in order, as this node publishes it.
//!
//! Revisions are read from the history, so a reconnecting client can resume with `fromRevision`, or
//! with the `Last-Event-ID` header that browsers send (HTML, "Server-sent events"). A client that
//! falls behind the history is notified and must read all resources again. The stream ends if the
//! client's credential is revoked or its rights change. A restored or recovered cluster reuses
//! revision numbers, so a revision from the future is refused.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::IntoResponse as _;
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use raftgate_api::{WatchEvent, WatchGone};
use raftgate_model::{Published, Revision, State};
use raftgate_observe::KnownBug;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::revisions::{Filter, no_longer_kept};
use crate::Shared;
use crate::access::Principal;
use crate::access::accounts::is_current;
use crate::access::budget::Place;
use crate::cluster::Phase;
use crate::protocol::call::Admitted;
use crate::protocol::headers::number;
use crate::protocol::problem::Problem;
use crate::protocol::query::Parameters;
use crate::protocol::render::{Reply, text};

/// The maximum number of concurrent watches on a node.
pub(crate) const WATCHES_MAX: usize = 1024;

/// The idle time after which a keep-alive line is sent, so that either side can detect a dead
/// connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The interval at which an idle watch checks that its credential is still valid.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The size threshold for one piece of the stream, in bytes. No more revisions are added once it is
/// reached.
const PIECE_BYTES: usize = 64 * 1024;

const START_AGAIN: &str = "read all resources again and watch from that revision";

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// `GET /v1/watch?fromRevision=&kind=`
pub(crate) async fn get(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let filter = Filter::of(&call)?;
    let published = shared.admin.live.published();
    let seen =
        seen(&call.parameters, request.headers())?.unwrap_or_else(|| published.borrow().revision);
    let skips_backlog = KnownBug::WatchSkipsBacklog.is_on() && seen > Revision::ZERO;
    let seen = if skips_backlog {
        seen.max(published.borrow().revision)
    } else {
        seen
    };
    let state = shared.admin.cluster.state();
    if is_gone(&state, seen, &call.principal) {
        return Err(no_longer_kept(&state).at(state.revision()));
    }
    if let Some(latest) = latest_before(&shared, seen).await {
        return Err(Problem::gone(from_the_future(seen, latest)).at(latest));
    }
    let Some(place) = shared.budgets.watches.take(&call.principal) else {
        return Err(Problem::unavailable(
            "too many clients are watching this node; retry later",
        ));
    };
    let form = Form::of(request.headers());
    let phase = shared.admin.phase.clone();
    let watch = Watch {
        cluster: shared.admin.cluster.cluster_id(),
        shared,
        published,
        phase,
        seen,
        filter,
        client: call.principal,
        form,
        _place: place,
    };
    let mut response = Body::from_stream(stream::unfold(Some(watch), Watch::next)).into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static(form.content_type()),
    );
    Ok(response)
}

/// Returns the last revision that the client has seen, if the request specifies it.
fn seen(parameters: &Parameters, headers: &HeaderMap) -> Result<Option<Revision>, Problem> {
    let (name, text) = match (parameters.get("fromRevision"), headers.get(LAST_EVENT_ID)) {
        // The header takes precedence, because a reconnecting browser reuses its original URL.
        (_, Some(id)) => ("header last-event-id", id.to_str().unwrap_or_default()),
        (Some(text), None) => ("query parameter \"fromRevision\"", text),
        (None, None) => return Ok(None),
    };
    let revision = number(text).map(Revision);
    revision.map(Some).ok_or_else(|| {
        Problem::malformed(format!(
            "{name} must be a revision (a number), not {text:?}"
        ))
    })
}

/// Returns true if the revision after `seen` has been dropped from the history, unless it was
/// another team's.
fn is_gone(state: &State, seen: Revision, client: &Principal) -> bool {
    seen < state.revision()
        && state.history_at(seen.next()).is_none()
        && client.history_start(state) > seen
}

/// Returns the cluster's latest revision if it is known to be before `seen`. This node may only be
/// lagging, so that needs a quorum.
async fn latest_before(shared: &Shared, seen: Revision) -> Option<Revision> {
    let cluster = &shared.admin.cluster;
    if seen <= cluster.state().revision() {
        return None;
    }
    let state = cluster.read(Instant::now() + RECHECK_INTERVAL).await.ok()?;
    Some(state.revision()).filter(|latest| *latest < seen)
}

fn from_the_future(seen: Revision, latest: Revision) -> String {
    format!(
        "revision {seen} is in the future, because the latest is {latest}; if the cluster was \
         restored or recovered, {START_AGAIN}"
    )
}

/// The wire format of a watch stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `text/event-stream`
    Events,
    /// One JSON object per line.
    Lines,
}

impl Form {
    fn of(headers: &HeaderMap) -> Form {
        let accept = headers
            .get(header::ACCEPT)
            .and_then(|accept| accept.to_str().ok())
            .unwrap_or_default();
        if accept.contains("json") && !accept.contains("text/event-stream") {
            Form::Lines
        } else {
            Form::Events
        }
    }

    fn content_type(self) -> &'static str {
        match self {
            Form::Events => "text/event-stream",
            Form::Lines => "application/x-ndjson",
        }
    }

    fn revision(self, revision: Revision, text: &str) -> String {
        match self {
            Form::Events => format!("id: {revision}\nevent: revision\ndata: {text}\n\n"),
            Form::Lines => format!("{text}\n"),
        }
    }

    /// Returns the final message for a client that must start again.
    fn gone(self, detail: String) -> String {
        let text = text(&WatchEvent::Gone(WatchGone { gone: true, detail }));
        match self {
            Form::Events => format!("event: gone\ndata: {text}\n\n"),
            Form::Lines => format!("{text}\n"),
        }
    }

    fn keep_alive(self) -> &'static str {
        match self {
            Form::Events => ":\n\n",
            Form::Lines => "\n",
        }
    }
}

/// The state of one client's watch.
struct Watch {
    shared: Arc<Shared>,
    /// The cluster whose revisions the client follows. An ephemeral node may change to another.
    cluster: Option<Arc<str>>,
    published: watch::Receiver<Published>,
    phase: watch::Receiver<Phase>,
    /// The last revision that was sent to the client or filtered out.
    seen: Revision,
    filter: Filter,
    client: Arc<Principal>,
    form: Form,
    _place: Place,
}

impl Watch {
    /// Returns the next piece of the stream. Also returns the watch, unless this is the last piece.
    async fn next(watch: Option<Watch>) -> Option<(Result<String, Infallible>, Option<Watch>)> {
        let mut watch = watch?;
        let keep_alive_at = Instant::now() + KEEP_ALIVE_INTERVAL;
        loop {
            if !is_current(&watch.shared, &watch.client) {
                return None;
            }
            if let Some(latest) = latest_before(&watch.shared, watch.seen).await {
                return Some((
                    Ok(watch.form.gone(from_the_future(watch.seen, latest))),
                    None,
                ));
            }
            let published = watch.published.borrow_and_update().revision;
            if watch.cluster.is_some() && watch.cluster != watch.shared.admin.cluster.cluster_id() {
                let detail = format!("the cluster was restored or recovered: {START_AGAIN}");
                return Some((Ok(watch.form.gone(detail)), None));
            }
            if watch.seen < published {
                let state = watch.shared.admin.cluster.state();
                if is_gone(&state, watch.seen, &watch.client) {
                    let detail =
                        format!("the next revision is no longer in the history: {START_AGAIN}");
                    return Some((Ok(watch.form.gone(detail)), None));
                }
                let before = watch.seen;
                let piece = watch.piece(&state, published);
                if !piece.is_empty() {
                    return Some((Ok(piece), Some(watch)));
                }
                if watch.seen > before {
                    continue;
                }
            }
            // Send any revisions that have already been published before ending the stream.
            let has_changed = tokio::select! {
                biased;
                changed = watch.published.changed() => changed.is_ok(),
                // The client can resume at another node.
                _ = watch.phase.wait_for(|phase| *phase == Phase::Draining) => return None,
                () = sleep_until(keep_alive_at) => false,
                () = sleep(RECHECK_INTERVAL) => true,
            };
            if !has_changed {
                return Some((Ok(watch.form.keep_alive().to_owned()), Some(watch)));
            }
        }
    }

    /// Renders as many revisions up to `last` as fit into one piece.
    fn piece(&mut self, state: &State, last: Revision) -> String {
        let mut piece = String::new();
        // The caller has checked that a gap at the start is not the client's.
        while self.seen < last.min(state.revision()) && state.history_at(self.seen.next()).is_none()
        {
            self.seen = self.seen.next();
        }
        while self.seen < last
            && piece.len() < PIECE_BYTES
            && let Some(entry) = state.history_at(self.seen.next())
        {
            self.seen = entry.revision;
            piece.extend(
                self.filter
                    .line(state, entry)
                    .map(|text| self.form.revision(entry.revision, &text)),
            );
        }
        piece
    }
}
