//! `GET /v1/watch`: every revision, once and in order, as this node publishes it.
//!
//! It is told out of history, so that a client that comes back goes on where it was: by `fromRevision`, or by `Last-Event-ID`, which browsers send
//! (HTML, "Server-sent events"). A client that is so slow that history moves on without it is told so, and has to read everything anew.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State as Shares};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::sleep;

use super::revisions::{line, no_longer_kept};
use crate::admin::Shared;
use crate::admin::cluster::Phase;
use crate::admin::protocol::headers::number;
use crate::admin::protocol::problem::Problem;
use crate::admin::protocol::query::Parameters;
use crate::model::{Kind, Published, Revision, State};
use crate::observe::KnownBug;

/// Clients that watch one node.
pub(crate) const WATCHES_MAX: usize = 1024;

/// How long it is silent at most: then a line comes that means nothing, so that either side notices that the other is gone.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Bytes after which a piece ends.
const PIECE_BYTES: usize = 64 * 1024;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// `GET /v1/watch?fromRevision=&kind=`
pub(crate) async fn get(
    Shares(shared): Shares<Arc<Shared>>,
    request: Request,
) -> Result<Response, Problem> {
    let parameters = Parameters::read(request.uri(), &["fromRevision", "kind"])?;
    let kind = parameters.get("kind").map(kind).transpose()?;
    let published = shared.admin.live.published();
    let seen = seen(&parameters, request.headers())?.unwrap_or_else(|| published.borrow().revision);
    let skips_backlog = KnownBug::WatchSkipsBacklog.is_on() && seen > Revision::ZERO;
    let seen = if skips_backlog {
        seen.max(published.borrow().revision)
    } else {
        seen
    };
    let state = shared.admin.cluster.state();
    if is_gone(&state, seen) {
        return Err(no_longer_kept(&state).at(state.revision()));
    }
    let Ok(permit) = Arc::clone(&shared.watches).try_acquire_owned() else {
        return Err(Problem::unavailable(
            "as many clients watch this node as it serves at one time",
        ));
    };
    let form = Form::of(request.headers());
    let phase = shared.admin.phase.clone();
    let watch = Watch {
        shared,
        published,
        phase,
        seen,
        kind,
        form,
        _permit: permit,
    };
    let mut response = Body::from_stream(stream::unfold(Some(watch), Watch::next)).into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static(form.content_type()),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// `Route`, or `routes`.
fn kind(text: &str) -> Result<Kind, Problem> {
    let known = text.parse().ok().or_else(|| Kind::from_plural(text));
    let names = || Kind::SERVED.map(Kind::as_str).join(", ");
    known.ok_or_else(|| {
        Problem::malformed(format!(
            "query parameter \"kind\" is one of {}, not {text:?}",
            names()
        ))
    })
}

/// The last revision that the client knows, if it says so.
fn seen(parameters: &Parameters, headers: &HeaderMap) -> Result<Option<Revision>, Problem> {
    let (name, text) = match (parameters.get("fromRevision"), headers.get(LAST_EVENT_ID)) {
        // It is the later word: a browser repeats the address that it began with.
        (_, Some(id)) => ("header last-event-id", id.to_str().unwrap_or_default()),
        (Some(text), None) => ("query parameter \"fromRevision\"", text),
        (None, None) => return Ok(None),
    };
    let revision = number(text).map(Revision);
    revision
        .map(Some)
        .ok_or_else(|| Problem::malformed(format!("{name} is a revision (a number), not {text:?}")))
}

/// Whether history no longer holds what came after `seen`.
fn is_gone(state: &State, seen: Revision) -> bool {
    seen < state.revision() && state.history_at(seen.next()).is_none()
}

/// How revisions are told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `text/event-stream`
    Events,
    /// One JSON object a line.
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

    /// The last words to a client that was too slow.
    fn gone(self) -> String {
        let text = r#"{"gone":true,"detail":"history no longer holds what comes next: read everything anew, and watch from there"}"#;
        match self {
            Form::Events => format!("event: gone\ndata: {text}\n\n"),
            Form::Lines => format!("{text}\n"),
        }
    }

    fn silence(self) -> &'static str {
        match self {
            Form::Events => ":\n\n",
            Form::Lines => "\n",
        }
    }
}

/// One client that watches.
struct Watch {
    shared: Arc<Shared>,
    published: watch::Receiver<Published>,
    phase: watch::Receiver<Phase>,
    /// The last revision that was told, or that holds nothing for this client.
    seen: Revision,
    kind: Option<Kind>,
    form: Form,
    _permit: OwnedSemaphorePermit,
}

impl Watch {
    /// The next piece; after the last one there is no watch any more.
    async fn next(watch: Option<Watch>) -> Option<(Result<String, Infallible>, Option<Watch>)> {
        let mut watch = watch?;
        loop {
            let published = watch.published.borrow_and_update().revision;
            if watch.seen < published {
                let state = watch.shared.admin.cluster.state();
                if is_gone(&state, watch.seen) {
                    return Some((Ok(watch.form.gone()), None));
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
            // What is published comes before the end.
            let has_changed = tokio::select! {
                biased;
                changed = watch.published.changed() => changed.is_ok(),
                // The client goes on at another node.
                _ = watch.phase.wait_for(|phase| *phase == Phase::Draining) => return None,
                () = sleep(SILENCE_MAX) => false,
            };
            if !has_changed {
                return Some((Ok(watch.form.silence().to_owned()), Some(watch)));
            }
        }
    }

    /// Revisions up to `last`, as many as fit.
    fn piece(&mut self, state: &State, last: Revision) -> String {
        let mut piece = String::new();
        while self.seen < last
            && piece.len() < PIECE_BYTES
            && let Some(entry) = state.history_at(self.seen.next())
        {
            self.seen = entry.revision;
            piece.extend(
                line(entry, self.kind).map(|text| self.form.revision(entry.revision, &text)),
            );
        }
        piece
    }
}
