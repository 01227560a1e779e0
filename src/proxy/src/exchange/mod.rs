//! Handles one proxied request up to its response headers. Start reading at [`run`].
//!
//! | phase | action | modules below it |
//! |---|---|---|
//! | `admit` | reject ambiguous requests, find the listener, normalise the path | `min_revision` waits for a revision; `before_routes` responds to ACME challenges and redirects to HTTPS |
//! | `find_rule` | load the table once, for revision, rule and service; respond to preflights and redirect | |
//! | `policies` | authenticate and authorize the client | `external_auth`; `login`; `credentials` and `identity` change the headers |
//! | `scripts` | run the policies' scripts; again after `respond` | `bodies` |
//! | `prepare` | choose the backend, apply filters | `backend`, `session`, `first_report`, `variables`, `mirror` |
//! | `forward` | choose an endpoint, send | `retry`, `outcome`; `overload` for services with limits |
//! | `cached` | respond from the cache, or `forward` and store | `lookup`, `fetch` |
//! | `serve_file` | find and read a file, instead of `forward` | |
//! | `respond` | apply response filters, show an error page | `body`, `compressed_body` |
//! | `exchange_record` | count, log and trace the exchange | `counters`, `trace` |
//!
//! Bodies are streamed in both directions independently of these phases. The exchange ends, and is
//! counted, logged and traced, when its [`ResponseBody`] is dropped.

pub(super) mod admit;
mod cached;
pub(super) mod exchange_record;
mod find_rule;
pub(crate) mod forward;
mod policies;
pub(super) mod prepare;
pub(super) mod respond;
mod scripts;
mod serve_file;

use std::convert::Infallible;
use std::rc::Rc;

use http::header::{ACCEPT, CONNECTION, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode, Version, request};
use hyper::body::Body as _;

use self::admit::{
    Admitted, admit, before_routes, remove_false_preflight, respond_as_last_hop, set_client_headers,
};
use self::cached::forward_cached;
use self::exchange_record::ExchangeRecord;
use self::find_rule::{find_rule, respond_directly};
use self::forward::forward;
use self::forward::overload::forward_limited;
use self::policies::identity::CallerHeaders;
use self::policies::{Enforced, ResponseHeaders, enforce, login, note_response_headers};
use self::prepare::backend::choose_backend;
use self::prepare::prepare;
use self::prepare::variables::Variables;
use self::respond::body::ResponseBody;
use self::respond::{Content, Reply, error_response, respond, show_error_page, trailers_after};
use self::scripts::Scripts;
use self::serve_file::{follow_fallbacks, serve_file};
use super::connection::tunnel::Tunnel;
use super::connection::{ClientConnection, Protocol};
use super::listener::ListenerOptions;
use super::message::error::ProxyError;
use super::message::header_set::HeaderSet;
use super::message::headers;
use super::message::upgrade::Upgrade;
use crate::table::{Matched, is_grpc};
use crate::upstream::ClientBody;

/// Handles one request. This never fails: an error becomes a response, or closes the connection
/// through the body.
pub(super) async fn serve(
    connection: Rc<ClientConnection>,
    request: Request<ClientBody>,
) -> Result<Response<ResponseBody>, Infallible> {
    let present = HeaderSet::of(request.headers());
    let mut record = ExchangeRecord::begin(&connection, &request, present);
    let is_grpc = is_grpc(request.method(), request.headers());
    let is_chunked = present.has(HeaderSet::TRANSFER_ENCODING);
    let is_http10 = request.version() == Version::HTTP_10;
    let accept = request.headers().get(ACCEPT).cloned();
    let mut options = &connection.listener().options;
    let mut response_headers = ResponseHeaders::default();
    let result = run(
        &connection,
        request,
        present,
        &mut record,
        &mut options,
        &mut response_headers,
    )
    .await;
    let mut reply = match result {
        Ok(reply) => reply,
        Err(mut error) => {
            record.note_error(error.error());
            record.note_error_detail(error.detail());
            if error.status() == StatusCode::PAYLOAD_TOO_LARGE {
                connection.count_refusal("body_size");
            }
            if options.hide_names {
                error.hide_names();
            }
            let (head, body) = error_response(&error, is_grpc);
            Reply {
                head,
                content: Content::Whole(body),
            }
        }
    };
    if reply.head.status().as_u16() >= 400 && !is_grpc {
        let pages = response_headers.error_pages.take();
        show_error_page(
            &connection,
            options,
            &mut reply,
            pages,
            accept.as_ref(),
            &record,
        );
    }
    let Reply { mut head, content } = reply;
    connection.interim_responses_sent().await;
    let coding = match &content {
        // A response that ends immediately after its headers is empty, even without
        // `Content-Length`.
        Content::Backend { body, .. } if body.is_end_stream() => {
            response_headers.compression(&mut head, Some(0))
        }
        Content::Backend { body, .. } => {
            response_headers.compression(&mut head, body.size_hint().exact())
        }
        Content::File(body) => response_headers.compression(&mut head, body.size_hint().exact()),
        Content::Buffered(body) => response_headers.compression(&mut head, Some(body.len() as u64)),
        Content::Filling { body, .. } => {
            response_headers.compression(&mut head, body.size_hint().exact())
        }
        Content::Whole(_) | Content::Tunnel(_) => None,
    };
    response_headers.write(head.headers_mut());
    if options.debug_headers {
        head.headers_mut().insert(
            headers::RAFTGATE_REVISION,
            HeaderValue::from(record.revision().0),
        );
    }
    if matches!(content, Content::Whole(_)) {
        // Backends can echo the request ID themselves, so add it only to the gateway's own
        // responses.
        head.headers_mut()
            .insert(headers::X_REQUEST_ID, record.request_id());
    }
    match connection.protocol() {
        // HTTP/2 forbids connection headers (RFC 9113 §8.2.2). GOAWAY announces a drain instead.
        Protocol::Http2 => drop(head.headers_mut().remove(CONNECTION)),
        Protocol::Http1 if content.is_last(&connection, head.status(), is_chunked, is_http10) => {
            let connection_header = if head.headers().contains_key(UPGRADE) {
                "close, upgrade"
            } else {
                "close"
            };
            head.headers_mut()
                .insert(CONNECTION, HeaderValue::from_static(connection_header));
            if is_http10 {
                // Otherwise hyper would confirm keep-alive to a client that requested it.
                *head.version_mut() = Version::HTTP_10;
            }
        }
        Protocol::Http1 => {}
    }
    record.note_status(head.status());
    let body = match content {
        Content::Whole(bytes) => ResponseBody::whole(bytes, record),
        Content::Backend { body, deadline } => ResponseBody::backend(
            body,
            trailers_after(connection.protocol(), &head),
            deadline.map(Into::into),
            record,
        )
        .compressed(coding),
        Content::File(body) => ResponseBody::file(body, record).compressed(coding),
        Content::Buffered(body) => ResponseBody::whole(body, record).compressed(coding),
        Content::Filling { body, deadline } => {
            ResponseBody::filling(body, deadline.map(Into::into), record).compressed(coding)
        }
        Content::Tunnel(upstream) => {
            connection.set_tunnel(Tunnel { upstream, record });
            ResponseBody::none()
        }
    };
    Ok(head.map(|()| body))
}

/// Runs the phases listed in the module documentation.
///
/// Sets `options` to the accepting listener's options once the host is known. Sets
/// `response_headers` to the headers that the rule and its policies add to every response.
async fn run<'c>(
    connection: &'c Rc<ClientConnection>,
    request: Request<ClientBody>,
    mut present: HeaderSet,
    record: &mut ExchangeRecord,
    options: &mut &'c ListenerOptions,
    response_headers: &mut ResponseHeaders,
) -> Result<Reply, ProxyError> {
    let (mut head, mut body) = request.into_parts();
    let upgrade = Upgrade::of(&mut head, present, || connection.worker().random_id())?;
    let admitted = admit(connection, &head, present)?;
    *options = admitted.options;
    record.note_target(admitted.authority.host(), head.uri.path());
    if !headers::count_down(&head.method, &mut head.headers) {
        return respond_as_last_hop(&head.method);
    }
    if admitted.options.min_revision {
        Box::pin(connection.worker().revision_waiters.wait(&head.headers)).await?;
    }
    remove_false_preflight(&mut head, &body);
    set_client_headers(connection, &mut head, &admitted, present);
    if before_routes::applies(&head, &admitted) {
        if let Some(reply) = before_routes::respond(connection, &head, &admitted)? {
            return Ok(reply);
        }
        if login::applies(connection, admitted.path.of(&head.uri)) {
            return Box::pin(login::respond(connection.worker(), &head, &admitted)).await;
        }
    }

    let matched = find_rule(connection, &mut head, &admitted, record)?;
    let routed = Routed {
        connection,
        admitted: &admitted,
        matched: &matched,
    };
    note_response_headers(routed, &head, response_headers);
    let anonymous = routed.variables(&head, record, None);
    if let Some(reply) = respond_directly(&anonymous, response_headers)? {
        return Ok(reply);
    }

    let mut backend = choose_backend(connection, &head.headers, &matched, record);
    if let Ok(chosen) = &mut backend
        && chosen.fallback().is_some()
        && let Err(error) = Box::pin(follow_fallbacks(routed, &head, chosen, record)).await
    {
        backend = Err(error);
    }
    let mut caller = None;
    let mut scripts = None;
    if policies::apply(&matched, backend.as_ref().ok(), &head.headers, present) {
        let enforced = enforce(
            routed,
            &mut head,
            backend.as_mut().ok(),
            response_headers,
            record,
        );
        match Box::pin(enforced).await? {
            Enforced::Passes(identified, found) => (caller, scripts) = (Some(identified), found),
            Enforced::Responds(reply) => return Ok(reply),
        }
        if let (Some(scripts), Some(caller)) = (&mut scripts, &mut caller) {
            let request = (&mut head, &mut body, upgrade.as_ref());
            let ran = scripts.on_request(routed, request, backend.as_ref().ok(), caller, record);
            if let Some(reply) = Box::pin(ran).await? {
                return Ok(reply);
            }
            present = HeaderSet::of(&head.headers);
        }
    }

    let mut backend = backend?;
    if !backend.is_plain()
        && let Some(reply) =
            backend.evaluate(&routed.variables(&head, record, caller.as_deref()))?
    {
        return Ok(reply);
    }
    if backend.service.awaits_registry {
        Box::pin(backend.await_first_report(routed)).await;
    }
    let files = backend
        .files()
        .map(|files| Box::new((files, head.uri.clone())));
    let cache = caller.as_mut().and_then(|it| it.cache.take());
    let request = (head, body);
    let mut prepared = prepare(routed, request, present, upgrade, &backend, caller, record)?;
    if let Some(files) = files {
        let served = serve_file(
            routed,
            &backend,
            files.0,
            prepared.request.map(drop),
            &files.1,
        );
        let reply = Box::pin(served).await?;
        return Box::pin(Scripts::on_response(scripts, routed, reply, record)).await;
    }
    if let Some(sub_path) = &mut backend.sub_path {
        sub_path.send(prepared.request.headers_mut())?;
    }
    if let Some(lookup) = cache {
        let reply = Box::pin(forward_cached(routed, lookup, &backend, prepared, record)).await?;
        return Box::pin(Scripts::on_response(scripts, routed, reply, record)).await;
    }

    let (request, sending) = (prepared.request, prepared.options);
    let rule = &matched.rule.rule;
    let forwarded = match &backend.service.spec.overload {
        None => forward(connection, rule, &backend, request, &sending, None, record).await?,
        Some(policy) => {
            let limited = forward_limited(
                (connection, rule),
                policy,
                &backend,
                request,
                &sending,
                record,
            );
            Box::pin(limited).await?
        }
    };
    let upgrade = sending.upgrade.as_ref();
    let reply = || {
        respond(
            connection,
            &backend,
            forwarded,
            prepared.takes_trailers,
            upgrade,
        )
    };
    match scripts {
        None => reply(),
        Some(_) => Box::pin(Scripts::on_response(scripts, routed, reply()?, record)).await,
    }
}

/// The facts that are fixed once a request has matched a rule.
#[derive(Clone, Copy)]
pub(crate) struct Routed<'a> {
    connection: &'a Rc<ClientConnection>,
    admitted: &'a Admitted<'a>,
    matched: &'a Matched,
}

impl<'a> Routed<'a> {
    fn variables(
        self,
        head: &'a request::Parts,
        record: &'a ExchangeRecord,
        caller: Option<&'a CallerHeaders>,
    ) -> Variables<'a> {
        Variables {
            connection: self.connection,
            head,
            admitted: self.admitted,
            matched: self.matched,
            record,
            caller,
        }
    }
}
