//! `/v1/revisions`: the author, time and changes of each revision.
//!
//! The history is part of the state, and is limited in both entry count and size
//! ([`crate::model::limits`]). Requesting a revision that has been dropped from the history returns
//! 410. Secrets stay sealed in the history and are shown as digests, as they are everywhere else.

use std::convert::Infallible;
use std::iter;
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State as Shares};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use http::{HeaderValue, StatusCode, header};
use serde_json::json;

use super::reads::{PAGE_BYTES_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX, state_for};
use crate::admin::Shared;
use crate::admin::protocol::call::Call;
use crate::admin::protocol::headers::{REVISION, number};
use crate::admin::protocol::problem::Problem;
use crate::admin::protocol::query::Parameters;
use crate::admin::protocol::render::{change_word, created_change, shown, text_at, time};
use crate::model::{Change, HistoryEntry, Kind, Revision, State, Version};

/// The number of changes per response chunk.
const CHUNK_CHANGES: usize = 64;

/// `GET /v1/revisions?limit=&continue=`: lists revisions, newest first, with the names of the
/// changed resources.
pub(crate) async fn list(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(call): Extension<Call>,
    request: Request,
) -> Result<Response, Problem> {
    let parameters = Parameters::read(request.uri(), &["limit", "continue", "consistency"])?;
    let limit = parameters.number("limit", PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX)?;
    let end = parameters.get("continue").map(|token| {
        let malformed = || {
            Problem::malformed(
                "query parameter \"continue\" is not a value that an earlier page returned",
            )
        };
        number(token).map(Revision).ok_or_else(malformed)
    });
    let end = end.transpose()?;
    let state = state_for(&shared, &call, &parameters).await?;
    Ok(text_at(
        StatusCode::OK,
        state.revision(),
        page(&state, end, limit),
    ))
}

fn page(state: &State, end: Option<Revision>, limit: usize) -> String {
    let mut items = String::new();
    let mut entries = state.history_before(end).rev().zip(1..).peekable();
    while let Some((entry, count)) = entries.next() {
        let names = entry
            .changes
            .iter()
            .map(|change| format!("{}}}", change_head(change)));
        let changes = entry.omitted.map_or_else(
            || format!("[{}]", names.collect::<Vec<_>>().join(",")),
            |_| "null".to_owned(),
        );
        items.push_str(&format!(
            r#"{}{},"changes":{changes}}}"#,
            if count == 1 { "" } else { "," },
            head(entry)
        ));
        if (count == limit || items.len() >= PAGE_BYTES_MAX) && entries.peek().is_some() {
            return format!(r#"{{"items":[{items}],"continue":"{}"}}"#, entry.revision);
        }
    }
    format!(r#"{{"items":[{items}]}}"#)
}

/// `GET /v1/revisions/{n}` returns the changes of revision n. `GET /v1/revisions/{a}..{b}` returns
/// the net differences between a and b.
pub(crate) async fn get(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(call): Extension<Call>,
    range: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, Problem> {
    let parameters = Parameters::read(request.uri(), &["consistency"])?;
    let Path(range) = range.map_err(|rejection| Problem::malformed(rejection.body_text()))?;
    let number = |text: &str| number(text).map(Revision);
    let range = match range.split_once("..") {
        None => number(&range).map(|revision| (revision, None)),
        Some((from, to)) => number(from)
            .zip(number(to))
            .map(|(from, to)| (from, Some(to))),
    };
    let wrong = || {
        Problem::malformed(
            "expected /v1/revisions/N, or /v1/revisions/A..B for the differences between A and \
             B",
        )
    };
    let (first, second) = range.ok_or_else(wrong)?;
    let state = state_for(&shared, &call, &parameters).await?;
    let found = match second {
        None => one(&state, first),
        Some(second) => between(&state, first, second),
    };
    let (head, changes) = found.map_err(|problem| problem.at(state.revision()))?;
    Ok(stream_changes(state.revision(), head, changes))
}

/// Returns a revision's metadata, and also its changes if the history still contains them.
fn one(state: &State, revision: Revision) -> Result<(String, Option<Vec<Change>>), Problem> {
    check_present(state, revision)?;
    if revision == Revision::ZERO {
        return Err(Problem::not_found(
            "revision 0 is the empty configuration of a new cluster, so it has no author",
        ));
    }
    let entry = state
        .history_at(revision)
        .ok_or_else(|| no_longer_kept(state))?;
    Ok((
        head(entry),
        entry.omitted.is_none().then(|| entry.changes.clone()),
    ))
}

fn between(
    state: &State,
    from: Revision,
    to: Revision,
) -> Result<(String, Option<Vec<Change>>), Problem> {
    check_present(state, from.max(to))?;
    let changes = state
        .difference(from.min(to), from.max(to))
        .ok_or_else(|| no_longer_kept(state))?;
    let changes = if from > to {
        changes.into_iter().map(Change::reversed).collect()
    } else {
        changes
    };
    Ok((format!(r#"{{"from":{from},"to":{to}"#), Some(changes)))
}

/// Fails with 404 if `revision` does not exist yet.
pub(crate) fn check_present(state: &State, revision: Revision) -> Result<(), Problem> {
    let present = state.revision();
    let exists = revision <= present;
    exists.then_some(()).ok_or_else(|| {
        Problem::not_found(format!(
            "there is no revision {revision} yet; the latest revision is {present}"
        ))
    })
}

pub(crate) fn no_longer_kept(state: &State) -> Problem {
    let oldest = state
        .history()
        .next()
        .map_or(state.revision(), |entry| entry.revision);
    Problem::gone(format!(
        "the history starts at revision {oldest}, and keeps only the counts of revisions that \
         were too large for one transaction"
    ))
}

/// Renders the fields of a revision as a JSON object without the closing brace.
fn head(entry: &HistoryEntry) -> String {
    let counts = entry.counts();
    let counts =
        json!({"created": counts.created, "updated": counts.updated, "deleted": counts.deleted});
    let revision = entry.revision;
    let at = time(entry.at);
    let actor = json!(entry.actor);
    let digest = entry.digest;
    format!(
        r#"{{"revision":{revision},"at":"{at}","actor":{actor},"digest":"{digest}","counts":{counts}"#
    )
}

/// Renders the key and type of a change as a JSON object without the closing brace.
fn change_head(change: &Change) -> String {
    let word = change_word(change.before.is_some(), change.after.is_some());
    // Kinds and names never contain characters that need JSON escaping.
    format!(
        r#"{{"kind":"{}","name":"{}","change":"{word}""#,
        change.key.kind, change.key.name
    )
}

fn change_text(change: &Change) -> String {
    let spec = |version: &Version| shown(change.key.kind, &version.spec).into_owned();
    let [before, after] = [&change.before, &change.after]
        .map(|version| version.as_ref().map_or("null".to_owned(), spec));
    let created =
        |version: &Option<Version>| version.as_ref().map(|version| version.created_revision);
    let created = created_change(created(&change.before), created(&change.after));
    let created = created.map_or(String::new(), |created| {
        format!(r#","createdRevision":{created}"#)
    });
    format!(
        r#"{}{created},"before":{before},"after":{after}}}"#,
        change_head(change)
    )
}

/// Renders a revision on one line, in the format of [`get`]. If `kind` is given, includes only
/// changes of that kind and returns `None` if there are none.
pub(crate) fn line(entry: &HistoryEntry, kind: Option<Kind>) -> Option<String> {
    if entry.omitted.is_some() {
        return Some(format!(r#"{},"changes":null}}"#, head(entry)));
    }
    let changes = entry
        .changes
        .iter()
        .filter(|change| kind.is_none_or(|kind| change.key.kind == kind));
    let changes = changes.map(change_text).collect::<Vec<_>>().join(",");
    (!changes.is_empty()).then(|| format!(r#"{},"changes":[{changes}]}}"#, head(entry)))
}

/// Streams `head` and then the changes in chunks, because the changes may be as large as the whole
/// history.
fn stream_changes(revision: Revision, head: String, changes: Option<Vec<Change>>) -> Response {
    let Some(changes) = changes else {
        return text_at(
            StatusCode::OK,
            revision,
            format!(r#"{head},"changes":null}}"#),
        );
    };
    let mut changes = changes.into_iter();
    let mut separator = "";
    let chunks = iter::from_fn(move || {
        let mut chunk = String::new();
        for change in changes.by_ref().take(CHUNK_CHANGES) {
            chunk.push_str(std::mem::replace(&mut separator, ",\n"));
            chunk.push_str(&change_text(&change));
        }
        (!chunk.is_empty()).then_some(chunk)
    });
    let pieces = iter::once(format!("{head},\"changes\":["))
        .chain(chunks)
        .chain(iter::once("]}".to_owned()));
    let mut response =
        Body::from_stream(stream::iter(pieces.map(Ok::<_, Infallible>))).into_response();
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    response
        .headers_mut()
        .insert(REVISION, HeaderValue::from(revision.0));
    response
}
