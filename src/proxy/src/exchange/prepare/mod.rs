//! The preparation phase of an exchange: builds the requests for the backend and the mirrors from
//! the client's request.

pub(crate) mod backend;
pub(crate) mod first_report;
pub(crate) mod mirror;
pub(super) mod session;
pub(crate) mod variables;

use std::borrow::Cow;

use http::header::{CONNECTION, EXPECT, HOST, TE, TRAILER};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, Version, request};
use hyper::body::Body;
use raftgate_model::client_info::is_consumer_claim;
use raftgate_model::cookies;
use raftgate_model::head_size;
use raftgate_model::spec::Filter;
use raftgate_table::{Matched, is_grpc};
use raftgate_upstream::ClientBody;
use raftgate_upstream::RequestBody;
use raftgate_upstream::wire::Trailers;

use self::backend::Backend;
use super::exchange_record::ExchangeRecord;
use super::find_rule::body_bytes_max;
use super::forward::SendOptions;
use super::policies::identity::CallerHeaders;
use super::{Incoming, Routed};
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::protocol::Protocol;
use crate::message::upgrade::Upgrade;
use crate::message::{filter, grpc, headers};

/// A request that is ready to be forwarded.
pub(super) struct Prepared {
    /// The request, boxed because it is moved several times on its way to the backend connection.
    pub(super) request: Box<Request<RequestBody>>,
    pub(super) options: SendOptions,
    /// Whether the client accepts trailers.
    pub(super) takes_trailers: bool,
    /// The client's own target, if the backend serves files.
    pub(super) file_uri: Option<Box<Uri>>,
}

/// Applies the filters of the rule and of the backend, and sends the mirrored requests.
#[inline(always)]
pub(super) fn prepare(
    routed: Routed<'_>,
    (request, buffered): (Incoming, Option<RequestBody>),
    backend: &Backend<'_>,
    caller: Option<Box<CallerHeaders>>,
    record: &ExchangeRecord,
) -> Result<Prepared, ProxyError> {
    let Routed {
        connection,
        admitted,
        matched,
    } = routed;
    let Incoming {
        mut head,
        body,
        present,
        upgrade,
    } = request;
    let file_uri = backend.files().map(|_| Box::new(head.uri.clone()));
    let scripted = caller.as_ref().map(|caller| &caller.scripted);
    let path = scripted
        .and_then(|it| it.path.as_ref())
        .unwrap_or(&admitted.path);
    if !backend.is_plain() {
        for filters in backend.all_filters() {
            filter::remove_other_spellings(filters, &mut head.headers);
        }
    }
    head.headers
        .insert(headers::X_REQUEST_ID, record.request_id());
    record.pass_trace_on(&mut head.headers);
    let takes_trailers = headers::takes_trailers(&head, present);
    let is_http10 = head.version == Version::HTTP_10;
    let expects_continue = !is_http10 && present.has(HeaderSet::EXPECT);
    let upgrade = forwarded_upgrade(backend, upgrade)?;
    remove_for_gateway(&mut head, present);
    if let Some(caller) = &caller {
        caller.write(&mut head.headers);
    }
    // Trailers are possible only with chunked encoding or on a stream.
    let may_end_in_trailers =
        Protocol::of(head.version).has_streams() || present.has(HeaderSet::TRANSFER_ENCODING);
    if present.has(HeaderSet::TRAILER)
        && ((body.is_end_stream() && buffered.is_none()) || !may_end_in_trailers)
    {
        head.headers.remove(TRAILER);
    }
    let may_move = matched.snapshot.has_places()
        && !(backend.is_plain()
            && backend
                .policies
                .iter()
                .all(|attached| attached.spec().is_none()));
    let (target, body) = {
        let filters = &*backend.rule_filters;
        let untouched = mirror::is_before_others(filters).then(|| head.clone());
        if let Some(query) = backend.query() {
            head.uri = with_query(&head.uri, query)?;
        }
        let target = apply_rule_filters(filters, &mut head, path, matched)?;
        if may_move {
            check_places(routed, backend, &head)?;
        }
        let mut body = match buffered {
            Some(buffered) => buffered,
            None => request_body(routed, backend, caller.as_deref(), &head, body),
        };
        // A request with an optional upgrade is still mirrored, without the upgrade.
        let skips_mirrors = backend.has_failed_over
            || backend
                .restart
                .as_ref()
                .is_some_and(|restart| restart.skips_mirrors);
        if !upgrade.as_ref().is_some_and(Upgrade::is_needed) && !skips_mirrors {
            let before = |place| {
                let (earlier, mut copy) = (filters.get(..place)?, untouched.clone()?);
                if mirror::follows_query(earlier) {
                    copy.uri = target.clone();
                }
                filtered_copy(earlier, copy, path, matched)
            };
            let source = mirror::Original {
                head: &head,
                caller: caller.as_deref(),
                filters,
            };
            mirror::send_copies(connection.worker(), matched, &source, before, &mut body);
        }
        (target, body)
    };
    apply_backend_filters(backend, &mut head, path, matched, &target)?;
    if backend.has_failed_over
        && let Some(path) = backend.fallback_path(head.uri.path())
    {
        head.uri = self::target(&head.uri, Some(path.into()))?;
    }
    if may_move && (!backend.filters.is_empty() || backend.has_failed_over) {
        check_places(routed, backend, &head)?;
    }
    // `grpc-timeout` may come from the client or from a filter.
    let may_have_timeout = present.has(HeaderSet::GRPC_TIMEOUT)
        || !backend.rule_filters.is_empty()
        || !backend.filters.is_empty();
    // HTTP/2 always supports trailers. Over HTTP/1.1, request them only if the client did. gRPC
    // backends reject calls without `TE: trailers` (gRPC over HTTP/2, "Requests").
    let asks_for_trailers = match backend.speaks_http2() {
        true => takes_trailers || is_grpc(&head.method, &head.headers),
        false => takes_trailers && present.has(HeaderSet::TE),
    };
    let options = send_options(
        backend,
        &mut head.headers,
        may_have_timeout,
        upgrade,
        asks_for_trailers,
        is_http10,
    );

    let request = wait_for_continue(head, body, expects_continue);
    Ok(Prepared {
        file_uri,
        request,
        options,
        takes_trailers,
    })
}

/// Returns the body for the backend, with the limit on its size and the filter for its trailers.
#[inline(always)]
pub(super) fn request_body(
    routed: Routed<'_>,
    backend: &Backend<'_>,
    caller: Option<&CallerHeaders>,
    head: &request::Parts,
    body: ClientBody,
) -> RequestBody {
    if let Some(whole) = caller.and_then(|caller| caller.scripted.body.clone()) {
        return RequestBody::whole(whole);
    }
    let Routed {
        connection,
        matched,
        ..
    } = routed;
    let is_ours = |name: &HeaderName| {
        caller.is_some_and(|caller| caller.are_about(name))
            || (matched.snapshot.has_authentication() && is_consumer_claim(name.as_str()))
            || backend
                .all_filters()
                .into_iter()
                .any(|list| filter::names_request_field(list, name))
    };

    let trailers = || Trailers::of_request(&head.headers, is_ours);
    let body = RequestBody::new(body, trailers, body_limit(routed, caller));
    connection.follow(body.progress(), || is_grpc(&head.method, &head.headers));
    body
}

/// Returns the lowest limit that the rule or the listener, and the policies, have for a body.
#[inline]
pub(super) fn body_limit(routed: Routed<'_>, caller: Option<&CallerHeaders>) -> Option<u64> {
    let limit = body_bytes_max(routed.matched, routed.admitted);
    match caller.and_then(|caller| caller.body_bytes_max) {
        Some(own) => Some(own.min(limit.unwrap_or(own))),
        None => limit,
    }
}

/// The normalised path of a request, which is used for matching and forwarding.
#[derive(Debug)]
pub(crate) struct NormalPath(pub(crate) Option<String>);

impl NormalPath {
    /// Returns the normalised path, or the path of `uri` if that needed no change.
    pub(crate) fn of<'a>(&'a self, uri: &'a Uri) -> &'a str {
        self.0.as_deref().unwrap_or(uri.path())
    }
}

/// Removes the headers that are addressed to the gateway. A client's `Connection` header cannot
/// remove headers that the gateway has set.
fn remove_for_gateway(head: &mut request::Parts, present: HeaderSet) {
    headers::remove_hop_by_hop(&mut head.headers, present);
    if present.has(HeaderSet::EXPECT) {
        head.headers.remove(EXPECT);
    }
    if present.has(HeaderSet::COOKIE) {
        cookies::join(&mut head.headers);
    }
    if present.has(HeaderSet::CONTENT_LENGTH) {
        headers::write_length_plainly(&mut head.headers);
    }
}

/// Returns `head` with `filters` applied, or `None` if the result is invalid.
fn filtered_copy(
    filters: &[Filter],
    mut head: request::Parts,
    path: &NormalPath,
    matched: &Matched,
) -> Option<request::Parts> {
    apply_rule_filters(filters, &mut head, path, matched).ok()?;
    Some(head)
}

/// Rewrites the client's request for the backend, and returns the original target. The rule's
/// filters run last, so that the operator's settings take precedence.
fn apply_rule_filters(
    filters: &[Filter],
    head: &mut request::Parts,
    path: &NormalPath,
    matched: &Matched,
) -> Result<Uri, ProxyError> {
    let by_rule = apply(filters, &mut head.headers, path.of(&head.uri), matched)?;
    let is_normalised = |_: &&str| !matched.rule.rule.preserves_path();
    let normal = path.0.as_deref().filter(is_normalised);
    let sent_on = target(&head.uri, by_rule.or(normal.map(Cow::Borrowed)))?;
    head.version = Version::HTTP_11;
    Ok(std::mem::replace(&mut head.uri, sent_on))
}

/// Returns the upgrade to forward. For an HTTP/2 backend, an optional upgrade (RFC 9110 §7.8) is
/// dropped and a required one is an error.
fn forwarded_upgrade(
    backend: &Backend<'_>,
    upgrade: Option<Upgrade>,
) -> Result<Option<Upgrade>, ProxyError> {
    match upgrade {
        Some(upgrade) if backend.speaks_http2() => match upgrade.is_needed() {
            true => Err(ProxyError::no_upgrade(&backend.service.id.name)),
            false => Ok(None),
        },
        upgrade => Ok(upgrade),
    }
}

/// Adds the `Upgrade` or `TE` headers, and returns the options for sending the request.
fn send_options(
    backend: &Backend<'_>,
    headers: &mut HeaderMap,
    may_have_timeout: bool,
    upgrade: Option<Upgrade>,
    asks_for_trailers: bool,
    is_http10: bool,
) -> SendOptions {
    if let Some(upgrade) = &upgrade {
        upgrade.write_request_headers(headers);
    } else if asks_for_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
        if !backend.speaks_http2() {
            // `TE` applies only to this connection (RFC 9110 §10.1.4).
            headers.insert(CONNECTION, HeaderValue::from_static("te"));
        }
    }
    SendOptions {
        upgrade,
        timeout: if may_have_timeout {
            grpc::timeout(headers)
        } else {
            None
        },
        is_http10,
    }
}

/// Forwards `Expect: 100-continue` (RFC 9110 §10.1.1). The body is not read until the backend
/// requests it, and reading it sends 100 (Continue) to the client.
#[inline(always)]
fn wait_for_continue(
    mut head: request::Parts,
    mut body: RequestBody,
    is_expected: bool,
) -> Box<Request<RequestBody>> {
    if is_expected && body.hold() {
        head.headers
            .insert(EXPECT, HeaderValue::from_static("100-continue"));
    }
    Box::new(Request::from_parts(head, body))
}

/// Applies the backend's own filters, after the rule's. `client_target` is the original target.
fn apply_backend_filters(
    backend: &Backend<'_>,
    head: &mut request::Parts,
    path: &NormalPath,
    matched: &Matched,
    client_target: &Uri,
) -> Result<(), ProxyError> {
    if let Some(new) = apply(
        &backend.filters,
        &mut head.headers,
        path.of(client_target),
        matched,
    )? {
        head.uri = target(client_target, Some(new))?;
    }
    Ok(())
}

/// Applies filters to the request headers, and returns the new path if they rewrite it.
fn apply<'a>(
    filters: &'a [Filter],
    headers: &mut HeaderMap,
    path: &str,
    matched: &Matched,
) -> Result<Option<Cow<'a, str>>, ProxyError> {
    if filters.is_empty() {
        return Ok(None);
    }
    filter::modify_request(filters, headers)
        .map_err(|_| ProxyError::configuration("the rewritten host is not valid"))?;
    Ok(matched.rewritten_path(filters, path))
}

/// Refuses a request that a script or a template has moved into the place of a guard which it has not passed.
fn check_places(
    routed: Routed<'_>,
    backend: &Backend<'_>,
    head: &request::Parts,
) -> Result<(), ProxyError> {
    let listener = &routed.admitted.options.name;
    let host = routed.admitted.authority.host();
    let authority = head
        .headers
        .get(HOST)
        .and_then(|value| value.to_str().ok())
        .unwrap_or(host);
    if routed
        .matched
        .enters_place(backend.policies, listener, host, authority, head.uri.path())
    {
        return Err(ProxyError::forbidden(
            "the request was changed to a host or path whose guard it has not passed",
        ));
    }
    Ok(())
}

/// Returns `uri` in origin form with another query, or with none if `query` is empty.
fn with_query(uri: &Uri, query: &str) -> Result<Uri, ProxyError> {
    let target = match uri.path() {
        path if query.is_empty() || path == "*" => path.to_owned(),
        path => format!("{path}?{query}"),
    };
    Uri::try_from(target).map_err(|_| ProxyError::bad_request("the modified query is too long"))
}

/// Returns the origin-form target for the backend. The query is unchanged.
fn target(uri: &Uri, new_path: Option<Cow<'_, str>>) -> Result<Uri, ProxyError> {
    let parse = |target: String| {
        if target.len() > head_size::target_bytes_max(usize::MAX) {
            return Err(ProxyError::target_too_long());
        }
        PathAndQuery::try_from(target)
            .map_err(|_| ProxyError::configuration("the rewritten path is not valid"))
    };
    let path_and_query = match (new_path, uri.query()) {
        (None, _) => uri
            .path_and_query()
            .cloned()
            .unwrap_or_else(|| PathAndQuery::from_static("/")),
        (Some(path), None) => parse(path.into_owned())?,
        (Some(path), Some(query)) => parse(format!("{path}?{query}"))?,
    };
    Ok(Uri::from(path_and_query))
}
