//! The matching phase of an exchange: finds the rule, and builds responses that need no backend.

use http::header::CONTENT_LENGTH;
use http::{HeaderMap, request};

use super::admit::Admitted;
use super::draw::find_among_trials;
use super::exchange_record::ExchangeRecord;
use super::policies::ResponseHeaders;
use super::prepare::variables::Variables;
use super::respond::Reply;
use crate::connection::ClientConnection;
use crate::message::cors::Sharing;
use crate::message::error::ProxyError;
use crate::message::filter;
use crate::model::overrides::{overrides_path, remove_where};
use crate::model::path::{PRESERVED_DOTS, SlashRefusal, has_dot_segment};
use crate::model::redirect::ClientOrigin;
use crate::model::spec::{Filter, RequestRedirect};
use crate::observe::KnownBug;
use crate::table::impact::{Shape, Transport};
use crate::table::{Matched, RequestView, Snapshot};
use crate::worker::sampler::PendingShape;

/// Loads the routing table and finds the matching rule. The rest of the exchange uses only this
/// revision.
pub(super) fn find_rule(
    connection: &ClientConnection,
    head: &mut request::Parts,
    admitted: &Admitted<'_>,
    record: &mut ExchangeRecord,
) -> Result<Matched, ProxyError> {
    let request = RequestView {
        listener: &admitted.options.name,
        host: admitted.authority.host(),
        path: admitted.path.of(&head.uri),
        query: head.uri.query(),
        method: &head.method,
        headers: &head.headers,
    };
    let table = connection.worker().live.load();
    let found = match table.trial_tables() {
        [] => table.answer_among(admitted.routes(), &request),
        _ => find_among_trials(connection, &table, admitted.routes(), &request, record),
    };
    let matched = match found {
        Ok(matched) => matched,
        Err(snapshot) => {
            record.note_rule(snapshot.revision, None);
            sample(connection, &snapshot, admitted, &request, None, record);
            connection.worker().metrics.route_misses.inc();
            return Err(ProxyError::no_route());
        }
    };
    record.note_rule(matched.snapshot.revision, Some(&matched));
    sample(
        connection,
        &matched.snapshot,
        admitted,
        &request,
        Some(&matched),
        record,
    );
    KnownBug::crash_on_poison("serving", matched.rule.route.as_str());
    if let Some(reason) = matched.rule.unservable() {
        return Err(ProxyError::configuration(format!(
            "route {}: {reason}",
            matched.rule.route
        )));
    }
    if admitted.has_checked_slash && matched.leads_elsewhere(&request) {
        return Err(ProxyError::escaped_slash(SlashRefusal::Elsewhere));
    }
    if matched.rule.rule.timeouts.is_some() || matched.rule.options().is_some() {
        apply_options(connection, &matched, head.uri.path())?;
    }
    if matched.is_on_guarded_host(request.host) {
        if matched.bypass(&request).is_some() {
            return Err(ProxyError::ambiguous_path());
        }
        remove_where(&mut head.headers, overrides_path);
    }
    Ok(matched)
}

/// Lets the record keep the request's shape, if the sampler draws it and it gets the current revision.
#[inline]
fn sample(
    connection: &ClientConnection,
    table: &Snapshot,
    admitted: &Admitted<'_>,
    request: &RequestView<'_>,
    matched: Option<&Matched>,
    record: &mut ExchangeRecord,
) {
    let rule = matched.map(|matched| &*matched.rule);
    let sampler = &connection.worker().sampler;
    if let Some(draw) = sampler.draw(rule, request.host, request.method, request.path)
        && table.trial().is_none()
    {
        let mut shape = Shape::of_request(table, admitted.routes(), request, matched);
        shape.transport = match connection.secured() {
            Some(secured) if secured.client.is_some() => Transport::MutualHttps,
            Some(_) => Transport::Https,
            None => Transport::Http,
        };
        record.shape = Some(PendingShape::new(shape, draw, matched));
    }
}

/// Sets the exchange's idle timeout, and checks a path that the rule forwards as it was `sent`.
fn apply_options(
    connection: &ClientConnection,
    matched: &Matched,
    sent: &str,
) -> Result<(), ProxyError> {
    let options = matched.rule.options();
    let timeouts = matched.rule.rule.timeouts();
    let longest = timeouts.request.max(timeouts.backend_request);
    let longest = longest.filter(|it| *it > connection.listener().options.stream_idle_timeout);
    if let Some(timeout) = options.and_then(|it| it.idle_timeout).or(longest) {
        connection.set_idle_timeout(timeout);
    }
    match options.is_some_and(|it| it.preserves_path) && has_dot_segment(sent) {
        true => Err(ProxyError::bad_request(PRESERVED_DOTS)),
        false => Ok(()),
    }
}

/// Builds the response for a redirect filter on the rule or on the chosen backend. `of_backend`
/// contains that backend's filters.
pub(super) fn redirected(
    request: &Variables<'_>,
    redirect: &RequestRedirect,
    of_backend: &[Filter],
) -> Result<Reply, ProxyError> {
    let Variables {
        connection,
        head,
        admitted,
        matched,
        ..
    } = request;
    let path = admitted.path.of(&head.uri);
    let client = ClientOrigin::of(&head.headers, connection.secured().is_some());
    let query = head.uri.query();
    let location = match matched.redirect_url(&client, &head.method, path, query) {
        Some(url) => {
            url.ok_or_else(|| ProxyError::bad_request("the target of the redirect is too long"))?
        }
        None => matched.location(redirect, &client, path, query),
    };
    let mut reply = Reply::redirect(redirect.status_code, location)?;
    request.modify_own_response(of_backend, reply.head.headers_mut());
    Ok(reply)
}

/// Returns the response to a CORS preflight or a redirect, neither of which needs a backend. Fails
/// if the declared body size is too large.
pub(super) fn respond_directly(
    request: &Variables<'_>,
    response_headers: &mut ResponseHeaders,
) -> Result<Option<Reply>, ProxyError> {
    let Variables {
        head,
        admitted,
        matched,
        ..
    } = request;
    check_length(&head.headers, body_bytes_max(matched, admitted))?;
    if let Some(cors) = filter::cors(&matched.rule.rule.filters) {
        response_headers.share_by_rule(Sharing::of(cors, head));
    }
    let redirect = filter::redirect(&matched.rule.rule.filters);
    // For other rules the preflight is handled later, because the service may have a CORS policy.
    if (filter::cors(&matched.rule.rule.filters).is_some() || redirect.is_some())
        && let Some(reply) = response_headers.preflight()
    {
        return Ok(Some(reply));
    }
    match redirect {
        Some(redirect) => redirected(request, redirect, &[]).map(Some),
        None => Ok(None),
    }
}

/// Returns the rule's request body size limit, falling back to the listener's limit.
pub(super) fn body_bytes_max(matched: &Matched, admitted: &Admitted<'_>) -> Option<u64> {
    matched
        .rule
        .rule
        .max_request_body()
        .or(admitted.options.body_bytes_max)
}

/// Fails if a request declares a body that exceeds `limit`.
#[inline]
pub(super) fn check_length(headers: &HeaderMap, limit: Option<u64>) -> Result<(), ProxyError> {
    match limit.is_some_and(|limit| content_length(headers).is_some_and(|length| length > limit)) {
        true => Err(ProxyError::body_too_large()),
        false => Ok(()),
    }
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}
