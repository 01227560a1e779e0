//! `/v1/revisions`: the author, time and changes of each revision.
//!
//! The history is part of the state, and is limited in both entry count and size
//! ([`raftgate_model::limits`]). Requesting a revision that has been dropped from the history returns
//! 410. Secrets stay sealed in the history and are shown as digests, as they are everywhere else.

use std::convert::Infallible;
use std::iter;
use std::sync::Arc;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use http::{HeaderValue, StatusCode, header};
use raftgate_api as api;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Change, HistoryEntry, Kind, Name, Revision, State, Version};

use crate::access::Principal;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::state_for;
use crate::protocol::headers::{REVISION, number};
use crate::protocol::problem::Problem;
use crate::protocol::query::{PAGE_BYTES_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::protocol::render::ok_at;
use crate::protocol::render::{
    Detail, Reply, Verbatim, change_word, created_change, shown, text, text_at, time,
};
use crate::protocol::target::Segments;
use crate::write::write_result::Served;

/// The number of changes per response chunk.
const CHUNK_CHANGES: usize = 64;

/// `GET /v1/revisions/{revision}/live`
pub(crate) async fn live(
    Admitted(shared, call): Admitted,
    Segments(text): Segments<String>,
) -> Reply {
    let latest = call.read(&shared).await?.revision();
    let revision = text
        .parse()
        .ok()
        .map(Revision)
        .filter(|revision| *revision <= latest);
    let revision = revision.ok_or_else(|| {
        Problem::not_found(format!(
            "revision {text} does not exist; see `raftgate history`"
        ))
    })?;
    let served = Served::By(
        shared
            .admin
            .cluster
            .wait_live(revision, call.deadline)
            .await,
    );
    let body = api::RevisionLive {
        live: served.live() == Some(true),
        members: served.members().unwrap_or_default(),
    };
    Ok(ok_at(latest, &body))
}

/// `GET /v1/revisions?limit=&continue=&kind=&name=&actor=`: lists revisions, newest first, with the names of the
/// changed resources.
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let limit = call
        .parameters
        .number("limit", PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX)?;
    let end = call.parameters.get("continue").map(number);
    let end = end
        .map(|end| end.map(Revision).ok_or_else(Problem::foreign_continue))
        .transpose()?;
    let filter = Filter::of(&call)?;
    let state = state_for(&shared, &call).await?;
    Ok(text_at(
        StatusCode::OK,
        state.revision(),
        page(&state, &filter, end, limit),
    ))
}

fn page(state: &State, filter: &Filter, end: Option<Revision>, limit: usize) -> String {
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut r#continue = None;
    let mut entries = state
        .history_before(end)
        .rev()
        .filter_map(|entry| filter.revision(state, entry, changed_name))
        .peekable();
    while let Some(summary) = entries.next() {
        let item = text(&summary);
        bytes += item.len();
        items.push(Verbatim(item.into()));
        if (items.len() == limit || bytes >= PAGE_BYTES_MAX) && entries.peek().is_some() {
            r#continue = Some(summary.revision.to_string());
            break;
        }
    }
    text(&api::Page { items, r#continue })
}

/// `GET /v1/revisions/{n}` returns the changes of revision n. `GET /v1/revisions/{a}..{b}` returns
/// the net differences between a and b.
pub(crate) async fn get(
    Admitted(shared, call): Admitted,
    Segments(range): Segments<String>,
) -> Reply {
    let number = |text: &str| number(text).map(Revision);
    let range = match range.split_once("..") {
        None => number(&range).map(|revision| (revision, None)),
        Some((from, to)) => number(from)
            .zip(number(to))
            .map(|(from, to)| (from, Some(to))),
    };
    let wrong = || {
        Problem::malformed(
            "expected /v1/revisions/N, or /v1/revisions/A..B for the differences between A and B",
        )
    };
    let (first, second) = range.ok_or_else(wrong)?;
    let filter = Filter::of(&call)?;
    let state = state_for(&shared, &call).await?;
    let found = match second {
        None => one(&state, first, &filter),
        Some(second) => between(&state, first, second, &call.principal),
    };
    let (empty, mut changes) = found.map_err(|problem| problem.at(state.revision()))?;
    changes
        .iter_mut()
        .for_each(|changes| changes.retain(|change| filter.keeps(change)));
    Ok(stream_changes(
        state.revision(),
        empty,
        changes,
        call.principal.detail(),
    ))
}

/// Returns a revision rendered with an empty list of changes, and the changes if the history
/// contains them.
fn one(
    state: &State,
    revision: Revision,
    filter: &Filter,
) -> Result<(String, Option<Vec<Change>>), Problem> {
    let entry = kept_entry(state, revision)?;
    let mut summary = filter.revision(state, entry, |_| ()).ok_or_else(|| {
        Problem::forbidden(format!(
            "revision {revision} changed no resource in `scope.prefixes`"
        ))
    })?;
    summary.changes.iter_mut().for_each(Vec::clear);
    Ok((
        text(&summary),
        entry.omitted.is_none().then(|| entry.changes.clone()),
    ))
}

/// Returns the history's entry for a revision, or the reason why there is none.
pub(super) fn kept_entry(state: &State, revision: Revision) -> Result<&HistoryEntry, Problem> {
    check_present(state, revision)?;
    if revision == Revision::ZERO {
        return Err(Problem::not_found(
            "revision 0 is the empty configuration of a new cluster, not a change",
        ));
    }
    state
        .history_at(revision)
        .ok_or_else(|| no_longer_kept(state))
}

fn between(
    state: &State,
    from: Revision,
    to: Revision,
    client: &Principal,
) -> Result<(String, Option<Vec<Change>>), Problem> {
    check_present(state, from.max(to))?;
    let [first, last] = [from.min(to), from.max(to)];
    let despite_gaps =
        || (client.history_start(state) <= first).then(|| state.kept_difference(first, last));
    let changes = state
        .difference(first, last)
        .or_else(despite_gaps)
        .ok_or_else(|| no_longer_kept(state))?;
    let changes = if from > to {
        changes.into_iter().map(Change::reversed).collect()
    } else {
        changes
    };
    let empty = api::Difference {
        from,
        to,
        changes: Vec::new(),
    };
    Ok((text(&empty), Some(changes)))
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
    if state.history().next().is_some()
        && (state.history().count() as u64) <= state.revision().0 - oldest.0
    {
        return Problem::gone(
            "the history no longer has some of these revisions, because the account that uses \
             most of it loses its oldest ones; `raftgate status` shows how far back it reaches \
             for you",
        );
    }
    Problem::gone(format!(
        "the history starts at revision {oldest}, and keeps only the counts of revisions that \
         were too large for one transaction"
    ))
}

/// The part of the history that a client requests and may see.
#[derive(Debug)]
pub(super) struct Filter {
    kind: Option<Kind>,
    name: Option<Name>,
    actor: Option<String>,
    client: Arc<Principal>,
}

impl Filter {
    /// Reads the parameters `kind`, `name` and `actor`.
    pub(super) fn of(call: &Call) -> Result<Filter, Problem> {
        let name = call.parameters.get("name").map(Name::new).transpose();
        Ok(Filter {
            kind: call.parameters.kind()?,
            name: name
                .map_err(|why| Problem::malformed(format!("query parameter \"name\": {why}")))?,
            actor: call.parameters.get("actor").map(str::to_owned),
            client: Arc::clone(&call.principal),
        })
    }

    fn keeps(&self, Change { key, .. }: &Change) -> bool {
        self.kind.is_none_or(|kind| kind == key.kind)
            && self.name.as_ref().is_none_or(|name| *name == key.name)
            && self.client.sees(key.name.as_str())
    }

    /// Describes a revision with the changes that pass the filter, or returns `None` if there are
    /// none. A revision that is kept only as counts may have changed any resource, so it passes. A
    /// client with a scope then learns only that the revision exists, unless it is the author.
    fn revision<'a, C>(
        &self,
        state: &State,
        entry: &'a HistoryEntry,
        describe: impl Fn(&'a Change) -> C,
    ) -> Option<api::RevisionOf<C>> {
        let is_by = |actor: &str| {
            let rest = entry.actor.strip_prefix(actor);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let is_scoped = self.client.scope.is_some();
        let is_foreign = is_scoped && entry.omitted.is_some() && !is_by(&self.client.name);
        if self
            .actor
            .as_ref()
            .is_some_and(|actor| is_foreign || !is_by(actor))
        {
            return None;
        }
        let changes = entry.changes.iter().filter(|change| self.keeps(change));
        let changes: Vec<C> = changes.map(describe).collect();
        if changes.is_empty() && entry.omitted.is_none() {
            return None;
        }
        let mut counts = entry.omitted.filter(|_| !is_foreign).unwrap_or_default();
        for change in entry
            .changes
            .iter()
            .filter(|it| self.client.sees(it.key.name.as_str()))
        {
            counts.count(change.before.is_some(), change.after.is_some());
        }
        let message = state.message_at(entry.revision).filter(|_| !is_foreign);
        Some(api::RevisionOf {
            revision: entry.revision,
            at: time(entry.at),
            actor: if is_foreign { HIDDEN } else { &entry.actor }.to_owned(),
            message: message.map(str::to_owned),
            digest: entry.digest.to_string(),
            counts: api::ChangeCounts {
                created: counts.created,
                deleted: counts.deleted,
                updated: counts.updated,
            },
            changes: entry.omitted.is_none().then_some(changes),
        })
    }

    /// Renders a revision on one line, in the format of [`get`], unless it does not pass.
    pub(super) fn line(&self, state: &State, entry: &HistoryEntry) -> Option<String> {
        let detail = self.client.detail();
        let revision = self.revision(state, entry, |change| with_specs(change, detail))?;
        Some(text(&revision))
    }
}

fn changed_name(change: &Change) -> api::ChangedName {
    api::ChangedName {
        kind: change.key.kind.as_str().to_owned(),
        name: change.key.name.as_str().to_owned(),
        change: change_word(change.before.is_some(), change.after.is_some()).to_owned(),
    }
}

fn with_specs(change: &Change, detail: Detail) -> api::Change<Verbatim<'_>> {
    let named = changed_name(change);
    let before = change.before.as_ref();
    let after = change.after.as_ref();
    let created = |version: &Version| version.created_revision;
    api::Change {
        kind: named.kind,
        name: named.name,
        change: named.change,
        created_revision: created_change(before.map(created), after.map(created)),
        before: before.map(|version| shown(change.key.kind, &version.spec, detail)),
        after: after.map(|version| shown(change.key.kind, &version.spec, detail)),
    }
}

/// Streams `empty`, a body that ends with an empty list, with the changes inserted into that list.
/// The changes are rendered in chunks, because they may be as large as the whole history.
fn stream_changes(
    revision: Revision,
    empty: String,
    changes: Option<Vec<Change>>,
    detail: Detail,
) -> Response {
    let Some((start, changes)) = empty.strip_suffix("]}").zip(changes) else {
        return text_at(StatusCode::OK, revision, empty);
    };
    let mut changes = changes.into_iter();
    let mut separator = "";
    let chunks = iter::from_fn(move || {
        let mut chunk = String::new();
        for change in changes.by_ref().take(CHUNK_CHANGES) {
            chunk.push_str(std::mem::replace(&mut separator, ",\n"));
            chunk.push_str(&text(&with_specs(&change, detail)));
        }
        (!chunk.is_empty()).then_some(chunk)
    });
    let pieces = iter::once(start.to_owned())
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
