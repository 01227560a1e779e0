//! The forwarding phase of a rule with a cache. It runs after the guards, scripts and request filters,
//! and the response filters run for each hit.

mod fetch;
mod fingerprint;
pub(super) mod lookup;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    AGE, CONTENT_LENGTH, CONTENT_LOCATION, CONTENT_RANGE, DATE, ETAG, IF_MODIFIED_SINCE,
    IF_NONE_MATCH, IF_RANGE, LAST_MODIFIED, LOCATION, RANGE,
};
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode, Uri};
use hyper::body::Body as _;
use raftgate_base::time;
use raftgate_model::header_value;
use raftgate_observe::Counter;
use raftgate_table::Matched;
use raftgate_table::policy::cache_bypass;
use raftgate_upstream::{RequestBody, logs_connection_in};

use self::fetch::{
    Fetch, Fetched, has_signed_conditions, is_outage, remove_conditions, whole_range,
};
use self::lookup::{Found, Lookup};
use super::Routed;
use super::exchange_record::CacheResult;
use super::exchange_record::ExchangeRecord;
use super::forward::{Destination, Forwarded, SendOptions, overload, within};
use super::prepare::Prepared;
use super::prepare::backend::Backend;
use super::respond::{Content, Reply, respond, respond_with};
use crate::cache::copies::COPIED_BYTES_MIN;
use crate::cache::entry::{CACHE_TAG, Entry, Key, selecting};
use crate::cache::flights::Turn;
use crate::cache::rules::date;
use crate::cache::store::Store;
use crate::connection::Downstream;
use crate::files::body::FileBody;
use crate::files::conditions::{Selection, Version};
use crate::message::error::ProxyError;

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// The number of fetches that a request waits for. One may be cancelled, and one be for other requests.
const WAITS_MAX: usize = 3;

/// A request that a cache handles.
struct Cached<'a> {
    routed: Routed<'a>,
    backend: &'a Backend<'a>,
    lookup: &'a Lookup,
    store: &'a Arc<Store>,
    is_get: bool,
    takes_trailers: bool,
    /// The client's conditions and range.
    conditions: HeaderMap,
    /// The result, for the access log.
    result: Cell<CacheResult>,
}

/// Sends a request to the backend, within the service's limits.
async fn send(
    connection: &Rc<Downstream>,
    matched: &Matched,
    backend: &Backend<'_>,
    request: Box<Request<RequestBody>>,
    options: &SendOptions,
    record: &mut ExchangeRecord,
) -> Result<Forwarded, ProxyError> {
    let rule = &matched.rule.rule;
    let destination = Destination {
        connection,
        rule,
        backend,
    };
    overload::send(destination, request, options, record).await
}

/// Responds from the cache, or forwards the request.
pub(super) async fn forward_cached(
    routed: Routed<'_>,
    mut lookup: Box<Lookup>,
    backend: &Backend<'_>,
    prepared: Prepared,
    record: &mut ExchangeRecord,
) -> Result<Reply, ProxyError> {
    let Prepared {
        mut request,
        options,
        takes_trailers,
        ..
    } = prepared;
    let has_body = !matches!(request.body(), RequestBody::Empty);
    // After the login of a connection, no header tells the user's requests from a stranger's.
    let bypasses = cache_bypass(request.method(), request.headers(), has_body).is_some()
        || logs_connection_in(request.headers())
        || routed
            .connection
            .logins()
            .includes(&backend.service.id.name);
    if !bypasses {
        lookup.remove_ignored(
            &mut request,
            backend
                .session
                .as_ref()
                .and_then(|session| session.own_name()),
        )?;
    }
    lookup.complete(&request);
    let headers = request.headers();
    let cached = Cached {
        routed,
        backend,
        lookup: &lookup,
        store: &routed.connection.worker().cache(),
        is_get: request.method() == Method::GET,
        takes_trailers,
        result: Cell::default(),
        conditions: conditions(headers),
    };
    let reply = match (!bypasses).then(|| cached.find(headers)) {
        None => Box::pin(cached.bypass(request, &options, record)).await,
        Some(Found::Entry(_, entry)) if entry.is_within(Duration::ZERO) => {
            Ok(cached.reuse(&entry, "hit", "hit"))
        }
        Some(found) => Box::pin(cached.miss(found, request, &options, record)).await,
    };
    record.note_cache(cached.result.get());
    reply
}

/// Returns the request's conditions and range.
fn conditions(headers: &HeaderMap) -> HeaderMap {
    static NAMES: [HeaderName; 4] = [IF_NONE_MATCH, IF_MODIFIED_SINCE, RANGE, IF_RANGE];
    let mut conditions = HeaderMap::new();
    for (name, value) in headers.iter().filter(|(name, _)| NAMES.contains(name)) {
        conditions.append(name, value.clone());
    }
    conditions
}

impl Cached<'_> {
    fn find(&self, headers: &HeaderMap) -> Found {
        self.lookup
            .find(self.store, headers, |key, entry| self.is_purged(key, entry))
    }

    /// Returns true if a purge covers an entry, or may have succeeded without this node.
    fn is_purged(&self, key: &Key, entry: &Entry) -> bool {
        let membership = &self.routed.connection.worker().membership;
        entry.is_purged(
            key,
            &self.lookup.settings.key,
            &self.routed.matched.snapshot,
        ) || membership.may_have_been_removed(entry.requested_at)
    }

    /// Forwards a request that cannot use the cache. A change invalidates its URLs (RFC 9111 §4.4).
    async fn bypass(
        &self,
        request: Box<Request<RequestBody>>,
        options: &SendOptions,
        record: &mut ExchangeRecord,
    ) -> Result<Reply, ProxyError> {
        let Routed {
            connection,
            matched,
            ..
        } = self.routed;
        let is_safe = request.method().is_safe();
        self.count("bypass");
        let forwarded = send(connection, matched, self.backend, request, options, record).await?;
        let reply = respond(
            connection,
            self.backend,
            forwarded,
            self.takes_trailers,
            options.upgrade.as_ref(),
        )?;
        if !is_safe && reply.head.status().as_u16() < 400 {
            let own = &self.lookup.key;
            let named = [LOCATION, CONTENT_LOCATION]
                .map(|name| Uri::try_from(reply.head.headers().get(name)?.as_bytes()).ok());
            let named = named.iter().flatten().filter(|uri| {
                uri.host()
                    .is_none_or(|host| host.eq_ignore_ascii_case(&own.host))
            });
            for target in named
                .filter_map(Uri::path_and_query)
                .map(|it| it.as_str())
                .chain([&*own.target])
            {
                let target = self.lookup.settings.key.target(target).into();
                self.store.remove_url(&Key {
                    target,
                    ..own.clone()
                });
            }
        }
        Ok(with_status(
            reply,
            if is_safe { "fwd=bypass" } else { "fwd=method" },
        ))
    }

    /// Handles a request that has no fresh entry.
    async fn miss(
        &self,
        mut found: Found,
        mut request: Box<Request<RequestBody>>,
        options: &SendOptions,
        record: &mut ExchangeRecord,
    ) -> Result<Reply, ProxyError> {
        let Routed {
            connection,
            matched,
            ..
        } = self.routed;
        let lookup = self.lookup;
        let deadline = matched
            .rule
            .rule
            .timeouts()
            .request
            .map(|it| record.started() + it);
        let mut waits = 0;
        loop {
            let (stale, selected) = match found {
                Found::Entry(_, entry) if entry.is_within(Duration::ZERO) => {
                    return Ok(self.reuse(&entry, "hit", "hit"));
                }
                Found::Entry(key, entry) => {
                    let selected = selecting(&entry.terms.vary, request.headers());
                    (Some((key, entry)), Some(selected))
                }
                Found::Nothing(selected) => (None, selected),
            };
            let fetch = Fetch {
                connection,
                matched,
                backend: self.backend,
                lookup,
                store: self.store,
                stale: stale.as_ref(),
            };
            let usable = stale
                .as_ref()
                .map(|(_, entry)| entry)
                .filter(|it| it.is_within(it.terms.stale_while_revalidate));
            let is_whole =
                self.is_get && self.conditions.get(RANGE).is_none_or(|it| it == "bytes=0-");
            let is_per_caller = lookup.settings.is_per_caller
                || stale.as_ref().is_some_and(|(key, _)| key.caller.is_some());
            let group = (
                &lookup.key,
                is_per_caller.then(|| lookup.caller(request.headers())),
                &lookup.context,
                lookup.audience,
                selected.as_deref().unwrap_or_default(),
            );
            let turn = Turn::take(
                self.store,
                group,
                usable.is_some() || (is_whole && waits < WAITS_MAX),
            );
            if let Some(entry) = usable {
                if let Turn::Leads(flight) = turn {
                    fetch.spawn(&request, flight);
                }
                return Ok(self.reuse(entry, "stale", "hit"));
            }
            let flight = match turn {
                Turn::Waits(waiter) => {
                    let start = time::now();
                    let result = within(connection, deadline, pin!(waiter.result())).await;
                    record.note_delay("wait for the cache", start);
                    let is_own = |(key, entry): &(Key, Arc<Entry>)| {
                        lookup.accepts(key, entry, request.headers()) && !self.is_purged(key, entry)
                    };
                    let Some(result) = result else {
                        let late = ProxyError::response_timeout(&self.backend.service.id.name);
                        return self.or_stale(stale.as_ref(), Err(late));
                    };
                    if let Some((_, entry)) = result.filter(is_own) {
                        return Ok(self.reuse(&entry, "hit", "fwd=uri-miss; collapsed"));
                    }
                    waits += 1;
                    found = self.find(request.headers());
                    continue;
                }
                Turn::Leads(flight) => {
                    // Another fetch may have ended since the search.
                    if let Found::Entry(_, entry) = self.find(request.headers())
                        && entry.is_within(Duration::ZERO)
                    {
                        return Ok(self.reuse(&entry, "hit", "hit"));
                    }
                    // A 304 would leave the cache empty.
                    if !has_signed_conditions(&request) {
                        remove_conditions(request.headers_mut());
                    }
                    flight
                }
                Turn::Alone(flight) => flight,
            };
            let cause = match (&stale, selected) {
                (Some(_), _) => "stale",
                (None, Some(_)) => "vary-miss",
                (None, None) => "uri-miss",
            };
            let fetched = fetch.run(request, options, flight, record).await;
            return self.relay(fetched, stale.as_ref(), cause);
        }
    }

    /// Builds the client's response from the result of its own fetch.
    fn relay(
        &self,
        fetched: Result<Fetched, ProxyError>,
        stale: Option<&(Key, Arc<Entry>)>,
        cause: &str,
    ) -> Result<Reply, ProxyError> {
        match fetched {
            Ok(Fetched::Confirmed(head, body)) => {
                self.count("revalidated");
                Ok(with_status(
                    self.select(head, body),
                    "fwd=stale; fwd-status=304",
                ))
            }
            Ok(Fetched::Filling(mut head, body, deadline)) => {
                self.count("miss");
                let size = body.size_hint().exact().unwrap_or_default();
                let selection = self.selection(&head, size as usize);
                if let Selection::Part(part) = &selection
                    && *part == (0..size)
                    && let Some(range) = whole_range(size)
                {
                    *head.status_mut() = StatusCode::PARTIAL_CONTENT;
                    head.headers_mut().insert(CONTENT_RANGE, range);
                }
                let content = match selection {
                    Selection::NotModified => not_modified(&mut head),
                    _ => Content::Filling {
                        body: Box::new(body),
                        deadline,
                    },
                };
                Ok(with_status(
                    respond_with(self.backend, head, content),
                    &format!("fwd={cause}; stored"),
                ))
            }
            Ok(Fetched::Unstored(forwarded, reason)) => {
                self.count_reason(reason);
                let reply = self.relay_unstored(forwarded);
                self.or_stale(
                    stale,
                    reply.map(|it| with_status(it, &format!("fwd={cause}; detail={reason}"))),
                )
            }
            Err(error) => self.or_stale(stale, Err(error)),
        }
    }

    /// Passes on a response that is not stored. The backend may not have seen the client's conditions.
    fn relay_unstored(&self, forwarded: Forwarded) -> Result<Reply, ProxyError> {
        let response = &forwarded.0;
        let has_validator = [ETAG, LAST_MODIFIED]
            .iter()
            .any(|it| response.headers().contains_key(it));
        if has_validator && matches!(self.selection(response, 0), Selection::NotModified) {
            let mut head = forwarded.0.map(drop);
            let content = not_modified(&mut head);
            return Ok(respond_with(self.backend, head, content));
        }
        respond(
            self.routed.connection,
            self.backend,
            forwarded,
            self.takes_trailers,
            None,
        )
    }

    /// Replaces an outage with the stale entry, if that is allowed.
    fn or_stale(
        &self,
        stale: Option<&(Key, Arc<Entry>)>,
        result: Result<Reply, ProxyError>,
    ) -> Result<Reply, ProxyError> {
        let status = result
            .as_ref()
            .map_or_else(ProxyError::status, |it| it.head.status());
        if let Some((_, entry)) =
            stale.filter(|(_, it)| is_outage(status) && it.is_within(it.terms.stale_if_error))
        {
            return Ok(self.reuse(
                entry,
                "stale",
                &format!("fwd=stale; fwd-status={}", status.as_str()),
            ));
        }
        self.count("miss");
        result
    }

    fn reuse(&self, entry: &Entry, result: &'static str, status: &str) -> Reply {
        match result {
            "hit" => self.count_with(result, entry.hits.get_or_init(|| self.counter(result))),
            _ => self.count(result),
        }
        if let Some(session) = &self.backend.session {
            session.start_without_request(self.routed.connection, self.backend);
        }
        let age = entry.age().as_secs();
        let mut head = entry.head();
        head.headers_mut().insert(AGE, age.into());
        let mut number = itoa::Buffer::new();
        let ttl = number.format(entry.terms.lifetime.as_secs().cast_signed() - age.cast_signed());
        let mut reply = self.select(head, entry.body.clone());
        if let Content::Buffered(body) = &reply.content
            && body.len() >= COPIED_BYTES_MIN
            && self.routed.connection.parts().is_some()
            && let Some(file) = self.store.file_of(entry)
        {
            // The selected bytes are a slice of the entry's.
            let start = (body.as_ptr().addr() - entry.body.as_ptr().addr()) as u64;
            reply.content = Content::File(FileBody::new(file, start..start + body.len() as u64));
        }
        with_parameters(reply, [status, "; ttl=", ttl])
    }

    fn selection<B>(&self, head: &Response<B>, size: usize) -> Selection {
        if self.conditions.is_empty() || head.status() != StatusCode::OK {
            return Selection::Whole;
        }
        let headers = head.headers();
        let tag = headers
            .get(ETAG)
            .and_then(|it| it.to_str().ok())
            .unwrap_or("\n");
        let version = Version {
            tag: tag.trim_start_matches("W/"),
            modified: date(headers, LAST_MODIFIED).or_else(|| date(headers, DATE)),
            size: size as u64,
        };
        // Only a strong validator proves that the client's part is from the same bytes.
        let is_exact = !self.conditions.contains_key(IF_RANGE) || tag.starts_with('"');
        version.select(&self.conditions, self.is_get && is_exact)
    }

    /// Responds with a stored body, or the part of it that the client's conditions select.
    fn select(&self, mut head: Response<()>, mut body: Bytes) -> Reply {
        match self.selection(&head, body.len()) {
            Selection::NotModified => {
                let content = not_modified(&mut head);
                return respond_with(self.backend, head, content);
            }
            Selection::Part(part) => {
                let range = format!("bytes {}-{}/{}", part.start, part.end - 1, body.len());
                head.headers_mut()
                    .extend(header_value(range).ok().map(|it| (CONTENT_RANGE, it)));
                head.headers_mut().remove(CONTENT_LENGTH);
                *head.status_mut() = StatusCode::PARTIAL_CONTENT;
                body = body.slice(part.start as usize..part.end as usize);
            }
            // A server may ignore a range.
            Selection::Whole | Selection::Unsatisfiable | Selection::PreconditionFailed => {}
        }
        match head.status() {
            StatusCode::NO_CONTENT => drop(head.headers_mut().remove(CONTENT_LENGTH)),
            _ => drop(
                head.headers_mut()
                    .entry(CONTENT_LENGTH)
                    .or_insert_with(|| body.len().into()),
            ),
        }
        respond_with(
            self.backend,
            head,
            Content::Buffered(if self.is_get { body } else { Bytes::new() }),
        )
    }

    fn count_reason(&self, reason: &'static str) {
        self.result.update(|it| CacheResult {
            detail: Some(reason),
            ..it
        });
        let metrics = &self.routed.connection.worker().metrics;
        let route = metrics.counted_routes.label(self.lookup.key.route.as_str());
        metrics
            .cache_not_stored
            .with_label_values(&[route, reason])
            .inc();
    }

    fn count(&self, result: &'static str) {
        self.count_with(result, &self.counter(result));
    }

    fn count_with(&self, result: &'static str, counter: &Counter) {
        self.result.update(|it| CacheResult {
            result: Some(result),
            ..it
        });
        counter.inc();
    }

    fn counter(&self, result: &str) -> Counter {
        let metrics = &self.routed.connection.worker().metrics;
        let route = metrics.counted_routes.label(self.lookup.key.route.as_str());
        metrics.cache_requests.with_label_values(&[route, result])
    }
}

fn not_modified(head: &mut Response<()>) -> Content {
    *head.status_mut() = StatusCode::NOT_MODIFIED;
    head.headers_mut().remove(CONTENT_LENGTH);
    Content::Buffered(Bytes::new())
}

fn with_status(reply: Reply, parameters: &str) -> Reply {
    with_parameters(reply, [parameters])
}

/// Adds this cache to `Cache-Status` (RFC 9211), and removes the tags, which are only for purges.
fn with_parameters<const N: usize>(mut reply: Reply, parameters: [&str; N]) -> Reply {
    let headers = reply.head.headers_mut();
    headers.remove(CACHE_TAG);
    let mut text = String::with_capacity(64);
    text.push_str("raftgate; ");
    text.extend(parameters);
    if let Ok(value) = header_value(&text) {
        headers.append(CACHE_STATUS, value);
    }
    reply
}
