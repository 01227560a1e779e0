//! Fetches or revalidates a response, and stores it if that is allowed.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{
    AGE, AUTHORIZATION, CACHE_CONTROL, CONTENT_RANGE, DATE, ETAG, IF_MODIFIED_SINCE, IF_NONE_MATCH,
    IF_RANGE, LAST_MODIFIED, RANGE,
};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Body as _;
use raftgate_base::time;
use raftgate_model::header_value;
use raftgate_model::spec::KeySettings;
use raftgate_observe::KnownBug;
use raftgate_table::Matched;
use raftgate_table::policy::Audience;
use raftgate_upstream::RequestBody;
use raftgate_upstream::UpstreamBody;

use super::lookup::Lookup;
use super::send;
use crate::cache::entry::{Entry, Key, Origin};
use crate::cache::fill::{FillingBody, fill};
use crate::cache::flights::Flight;
use crate::cache::rules::{Directives, Sharing, Terms};
use crate::cache::store::{Reservation, Store};
use crate::connection::Downstream;
use crate::exchange::exchange_record::ExchangeRecord;
use crate::exchange::forward::{Forwarded, SendOptions};
use crate::exchange::prepare::backend::Backend;
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::headers::remove_hop_by_hop;

/// The time limit for the headers of a response that no client waits for.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// The headers that describe the stored body, so that a 304 does not change them (RFC 9111 §3.2).
const OF_BODY: [&str; 5] = [
    "content-encoding",
    "content-length",
    "content-md5",
    "content-range",
    "etag",
];

/// The result of a fetch.
pub(super) enum Fetched {
    /// The backend has confirmed the stale entry, and these are its new headers.
    Confirmed(Response<()>, Bytes),
    /// The response is being stored.
    Filling(Response<()>, FillingBody, Option<Instant>),
    /// The response is not stored, for this reason.
    Unstored(Forwarded, &'static str),
}

/// One request to the backend.
pub(super) struct Fetch<'a> {
    pub(super) connection: &'a Rc<Downstream>,
    pub(super) matched: &'a Matched,
    pub(super) backend: &'a Backend<'a>,
    pub(super) lookup: &'a Lookup,
    pub(super) store: &'a Arc<Store>,
    /// The entry that the response replaces.
    pub(super) stale: Option<&'a (Key, Arc<Entry>)>,
}

/// Returns true for the statuses that `stale-if-error` covers (RFC 5861 §4).
pub(super) fn is_outage(status: StatusCode) -> bool {
    matches!(status.as_u16(), 500 | 502 | 503 | 504)
}

impl Fetch<'_> {
    /// Sends `request`, with the conditions of the stale entry if there is one.
    pub(super) async fn run(
        &self,
        mut request: Box<Request<RequestBody>>,
        options: &SendOptions,
        flight: Flight,
        record: &mut ExchangeRecord,
    ) -> Result<Fetched, ProxyError> {
        let headers = request.headers().clone();
        let may_store = request.method() == Method::GET
            && !Directives::of(&headers, &CACHE_CONTROL).has("no-store");
        let owner = self
            .matched
            .snapshot
            .team_of(&self.lookup.key.route)
            .cloned();
        let origin = Origin {
            owner: &owner,
            context: &self.lookup.context,
            headers: &headers,
            requested_at: time::now(),
            status_version: self.matched.snapshot.status().version(),
        };
        let is_conditional = may_store && self.add_conditions(&mut request);
        let (mut response, deadline) = match send(
            self.connection,
            self.matched,
            self.backend,
            request,
            options,
            record,
        )
        .await
        {
            Ok(forwarded) => forwarded,
            Err(error) => {
                flight.give_up();
                return Err(error);
            }
        };
        let present = HeaderSet::of(response.headers());
        // This response, or another stream of the client, may have begun a login since the lookup.
        let is_personal = self
            .connection
            .logins()
            .includes(&self.backend.service.id.name);
        if let Some((_, old)) = self
            .stale
            .filter(|_| is_conditional && response.status() == StatusCode::NOT_MODIFIED)
        {
            remove_hop_by_hop(response.headers_mut(), present);
            if is_personal {
                flight.give_up();
                return Ok(Fetched::Confirmed(
                    updated(old, &response),
                    old.body.clone(),
                ));
            }
            return Ok(self.confirm(old, &response, &origin, flight));
        }
        if !may_store {
            return Ok(Fetched::Unstored((response, deadline), "request"));
        }
        if is_personal {
            flight.give_up();
            return Ok(Fetched::Unstored((response, deadline), "identity"));
        }
        let bytes_max = self
            .lookup
            .settings
            .object_bytes_max
            .min(self.store.object_bytes_max());
        let size = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        let mut memory = Reservation::new(self.store, owner.clone());
        let head = stored_head(&response, present);
        let is_lost =
            |name| response.headers().contains_key(name) && !head.headers().contains_key(name);
        let entry = match self.entry_for(&head, &origin) {
            // `Connection` has removed a header that may restrict the response.
            Ok(_)
                if ["cache-control", "cdn-cache-control", "set-cookie", "vary"]
                    .into_iter()
                    .any(is_lost) =>
            {
                Err("private")
            }
            Ok(_) if size > bytes_max => Err("size"),
            Ok(_) if !memory.grow_to(size) => Err("memory"),
            // An error must not replace the copy that is served instead of it.
            Ok(_)
                if is_outage(head.status())
                    && self
                        .stale
                        .is_some_and(|(_, it)| it.is_within(it.terms.stale_if_error)) =>
            {
                Err("status")
            }
            entry => entry,
        };
        let (key, mut entry) = match entry {
            Ok(entry) => entry,
            Err(reason) => {
                if !is_outage(head.status()) && !matches!(head.status().as_u16(), 206 | 304) {
                    self.forget_stale(None);
                }
                flight.give_up();
                return Ok(Fetched::Unstored((response, deadline), reason));
            }
        };
        self.forget_stale(Some(&key));
        if KnownBug::PurgeMissesFetches.is_on() {
            entry.status_version = self.connection.worker().live.load().status().version();
        }
        // Other callers must not keep waiting for fetches that they cannot use.
        let is_for_group = key.caller.is_none() || self.lookup.settings.is_per_caller;
        let store = Arc::clone(self.store);
        let body = fill(
            response.into_body(),
            bytes_max,
            memory,
            move |body| match body {
                Some(body) => {
                    entry.body = body;
                    if is_for_group {
                        return flight.finish(key, Arc::new(entry));
                    }
                    store.insert(key, &Arc::new(entry));
                    flight.give_up();
                }
                None => flight.give_up(),
            },
        );
        Ok(Fetched::Filling(head, body, deadline))
    }

    /// Renews the stale entry `old` after a 304.
    fn confirm(
        &self,
        old: &Entry,
        response: &Response<UpstreamBody>,
        origin: &Origin<'_>,
        flight: Flight,
    ) -> Fetched {
        let head = updated(old, response);
        // A 304 must not give a body more readers than its own response did.
        let entry = self.entry_for(&head, origin).ok();
        match entry.filter(|(_, new)| new.terms.sharing == old.terms.sharing) {
            Some((key, mut entry)) => {
                entry.body = old.body.clone();
                flight.finish(key, Arc::new(entry));
            }
            None => {
                self.forget_stale(None);
                flight.give_up();
            }
        }
        Fetched::Confirmed(head, old.body.clone())
    }

    /// Replaces the client's conditions with those of the stale entry. Returns true if it has any.
    fn add_conditions(&self, request: &mut Request<RequestBody>) -> bool {
        let Some((_, entry)) = self.stale.filter(|_| !has_signed_conditions(request)) else {
            return false;
        };
        let headers = request.headers_mut();
        remove_conditions(headers);
        for (condition, validator) in [(IF_NONE_MATCH, ETAG), (IF_MODIFIED_SINCE, LAST_MODIFIED)] {
            headers.extend(entry.header(&validator).map(|it| (condition, it.clone())));
        }
        headers.contains_key(IF_NONE_MATCH) || headers.contains_key(IF_MODIFIED_SINCE)
    }

    fn entry_for(
        &self,
        head: &Response<()>,
        origin: &Origin<'_>,
    ) -> Result<(Key, Entry), &'static str> {
        let lookup = self.lookup;
        let mut terms = Terms::of(
            head.status(),
            head.headers(),
            lookup.audience,
            &lookup.settings,
            time::wall(),
        )?;
        if lookup.varies_by_caller(&terms.vary) {
            terms.sharing = Sharing::Caller;
        }
        let key = match terms.sharing {
            Sharing::Caller => lookup.callers_key(origin.headers).ok_or("identity")?,
            _ => lookup.key.clone(),
        };
        Ok((key, Entry::new(head, terms, origin)))
    }

    /// Removes the stale entry, unless a new one under the same key is about to replace it.
    fn forget_stale(&self, new: Option<&Key>) {
        // A response for one caller says nothing about the copy that others share.
        let is_own =
            |key: &Key| key.caller.is_some() || self.lookup.audience == Audience::Anonymous;
        if let Some((key, entry)) = self
            .stale
            .filter(|(key, _)| Some(key) != new && is_own(key))
        {
            self.store.remove(key.clone(), entry);
        }
    }

    /// Renews the stale entry in its own task.
    pub(super) fn spawn(&self, request: &Request<RequestBody>, flight: Flight) {
        let mut copy = Box::new(Request::new(RequestBody::Empty));
        (*copy.uri_mut(), *copy.headers_mut()) = (request.uri().clone(), request.headers().clone());
        for name in [RANGE, IF_RANGE, CACHE_CONTROL] {
            copy.headers_mut().remove(name);
        }
        let connection = self.connection.detached();
        let (matched, backend) = (self.matched.clone(), self.backend.detached());
        let (lookup, store, stale) = (
            self.lookup.clone(),
            Arc::clone(self.store),
            self.stale.cloned(),
        );
        // A drain must see the request before its task first runs.
        let mut record = ExchangeRecord::in_background(&connection, &matched);
        tokio::task::spawn_local(async move {
            let backend = backend.attach(&matched);
            let fetch = Fetch {
                connection: &connection,
                matched: &matched,
                backend: &backend,
                lookup: &lookup,
                store: &store,
                stale: stale.as_ref(),
            };
            // No client reads interim responses.
            let options = SendOptions {
                is_http10: true,
                ..SendOptions::default()
            };
            drop(
                tokio::time::timeout(
                    BACKGROUND_TIMEOUT,
                    fetch.run(copy, &options, flight, &mut record),
                )
                .await,
            );
        });
    }
}

/// Returns true if the request has conditions that its signature may cover.
pub(super) fn has_signed_conditions<B>(request: &Request<B>) -> bool {
    let has = |name| request.headers().contains_key(name);
    (has(IF_NONE_MATCH) || has(IF_MODIFIED_SINCE))
        && (has(AUTHORIZATION) || request.uri().query().is_some_and(KeySettings::is_signed))
}

/// Removes the conditions to which the cache responds itself.
pub(super) fn remove_conditions(headers: &mut http::HeaderMap) {
    headers.remove(IF_NONE_MATCH);
    headers.remove(IF_MODIFIED_SINCE);
}

/// Returns the `Content-Range` for all of a body of `size` bytes.
pub(super) fn whole_range(size: u64) -> Option<HeaderValue> {
    format!("bytes 0-{}/{size}", size.checked_sub(1)?)
        .try_into()
        .ok()
}

fn now() -> HeaderValue {
    header_value(httpdate::fmt_http_date(time::wall())).expect("a date is a valid value")
}

/// Returns the headers of an entry after a 304.
fn updated<B>(entry: &Entry, confirmation: &Response<B>) -> Response<()> {
    let mut head = entry.head();
    let headers = head.headers_mut();
    headers.remove(AGE);
    headers.insert(DATE, now());
    let mut new = confirmation.headers().clone();
    for name in OF_BODY {
        new.remove(name);
    }
    headers.extend(new);
    head
}

/// Returns the headers with which a response is stored.
fn stored_head(response: &Response<UpstreamBody>, present: HeaderSet) -> Response<()> {
    let mut head = Response::new(());
    (*head.status_mut(), *head.version_mut(), *head.headers_mut()) = (
        response.status(),
        response.version(),
        response.headers().clone(),
    );
    remove_hop_by_hop(head.headers_mut(), present);
    head.headers_mut().entry(DATE).or_insert_with(now);
    // A part that is the whole body, as players request it first, is as good as a 200.
    let whole = response.body().size_hint().exact().and_then(whole_range);
    if head.status() == StatusCode::PARTIAL_CONTENT
        && whole.is_some()
        && head.headers().get(CONTENT_RANGE) == whole.as_ref()
    {
        *head.status_mut() = StatusCode::OK;
        head.headers_mut().remove(CONTENT_RANGE);
    }
    head
}
