//! The last phase of an exchange: builds the client's response from a backend response or a gateway
//! error.

pub(crate) mod body;
mod compressed_body;
pub(crate) mod streamed;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, LOCATION, TRAILER, UPGRADE};
use http::{HeaderMap, HeaderValue, Response, StatusCode, Version};
use hyper::body::Body;
use raftgate_model::header_value;
use raftgate_model::spec::{ErrorPage, Filter};
use raftgate_upstream::wire::Trailers;
use raftgate_upstream::{Switched, UpstreamBody};

use super::exchange_record::ExchangeRecord;
use super::forward::Forwarded;
use super::prepare::backend::Backend;
use crate::cache::fill::FillingBody;
use crate::connection::{Downstream, Protocol};
use crate::files::body::FileBody;
use crate::listener::ListenerOptions;
use crate::message::error::ProxyError;
use crate::message::error_page::{self, ErrorOrigin};
use crate::message::header_set::HeaderSet;
use crate::message::upgrade::Upgrade;
use crate::message::{edits, grpc, headers};

/// Adds a `Trailer` header that announces the trailers of a gRPC call. Backends omit this header,
/// but over HTTP/1.1 only announced trailers are sent.
fn announce_grpc(head: &mut Response<()>) {
    if matches!(Trailers::of(head.headers()), Trailers::OfGrpc) {
        head.headers_mut().append(TRAILER, grpc::TRAILERS);
    }
}

/// Returns the trailers that may follow a response. Over HTTP/1.1, hyper sends only those announced
/// in the headers. `may_have_any` is false if the body can end with none.
pub(super) fn trailers_after(
    protocol: Protocol,
    head: &Response<()>,
    may_have_any: bool,
) -> Trailers {
    match protocol {
        Protocol::Http1 if may_have_any && head.headers().contains_key(TRAILER) => {
            match Trailers::of(head.headers()) {
                // The gateway announced these trailers itself, and may need them to report the
                // call's status.
                Trailers::OfGrpc => Trailers::OfGrpc,
                _ => Trailers::OfHead,
            }
        }
        Protocol::Http1 => Trailers::OfHead,
        Protocol::Http2 | Protocol::Http3 => Trailers::of(head.headers()),
    }
}

/// Builds the gateway's error response: a problem document, or a gRPC status for a gRPC request.
pub(super) fn error_response(error: &ProxyError, is_grpc: bool) -> (Response<()>, Bytes) {
    let (status, (headers, body)) = match is_grpc && !error.is_http_only() {
        true => (StatusCode::OK, grpc::answer(error)),
        false => (error.status(), error.answer()),
    };
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    if let Some(hint) = error.hint() {
        response.extensions_mut().insert(hint);
    }
    (response, body)
}

/// Replaces the body of an error response with a page, if there is one for the client. `pages` is
/// `None` if the request did not reach a rule with policies.
#[cold]
pub(super) fn show_error_page(
    connection: &Downstream,
    options: &ListenerOptions,
    reply: &mut Reply,
    pages: Option<Vec<Arc<ErrorPage>>>,
    accept: Option<&HeaderValue>,
    record: &ExchangeRecord,
) {
    let source = match &reply.content {
        _ if record.has_error() => ErrorOrigin::Gateway,
        Content::Backend { .. }
        | Content::File(_)
        | Content::Buffered(_)
        | Content::Filling { .. } => ErrorOrigin::Backend,
        Content::Whole(body) if body.is_empty() => ErrorOrigin::Policy,
        Content::Whole(_) | Content::Tunnel(_) => return,
    };
    let pages = match pages {
        Some(pages) => pages,
        None if source == ErrorOrigin::Backend => return,
        None => {
            let table = connection.worker().live.load();
            let policies = table
                .listener_policies(&options.name)
                .filter(|policy| policy.spec.enabled && table.place_of(&policy.name).is_none());
            policies
                .flat_map(|it| &it.spec.error_pages)
                .cloned()
                .collect()
        }
    };
    if let Some(body) = error_page::replace(
        &mut reply.head,
        source,
        &pages,
        accept,
        &record.request_id(),
    ) {
        reply.content = Content::Whole(body);
    }
}

/// The headers of a response and the source of its body.
pub(crate) struct Reply {
    pub(super) head: Response<()>,
    pub(super) content: Content,
}

impl Reply {
    pub(super) fn redirect(status: StatusCode, location: String) -> Result<Reply, ProxyError> {
        let location = header_value(location)
            .map_err(|_| ProxyError::configuration("the redirect's location is not valid"))?;
        let mut reply = Reply::without_body(status);
        reply.head.headers_mut().insert(LOCATION, location);
        Ok(reply)
    }

    pub(super) fn without_body(status: StatusCode) -> Reply {
        let mut head = Response::new(());
        *head.status_mut() = status;
        Reply {
            head,
            content: Content::Whole(Bytes::new()),
        }
    }
}

pub(super) enum Content {
    Whole(Bytes),
    Backend {
        body: UpstreamBody,
        deadline: Option<Instant>,
    },
    File(FileBody),
    /// A backend's body that is in memory.
    Buffered(Bytes),
    /// A backend's body that the cache is storing.
    Filling {
        body: Box<FillingBody>,
        deadline: Option<Instant>,
    },
    Tunnel(Switched),
}

impl Content {
    /// Returns true if an HTTP/1.1 connection must close after this response. `is_chunked` and
    /// `is_http10` describe the request.
    pub(super) fn is_last(
        &self,
        connection: &Downstream,
        status: StatusCode,
        is_chunked: bool,
        is_http10: bool,
    ) -> bool {
        // The gateway does not wait for the rest of a request after sending the response (RFC 9112
        // 9.3), and hyper drains only one chunk of an unread body.
        let leaves_rest =
            connection.is_request_unfinished() || is_chunked && !connection.is_body_read();
        match self {
            Content::Tunnel(_) => false,
            _ if connection.is_ending() => true,
            Content::Whole(_) | Content::File(_) => leaves_rest || is_chunked,
            // The backend may still read the rest of the request while it sends a successful
            // response of unknown length. Over HTTP/1.0, the end of such a response can be
            // signalled only by closing the connection (RFC 9112 §6.3).
            Content::Backend { body, .. } if body.size_hint().exact().is_none() => {
                is_http10 || leaves_rest && !status.is_success()
            }
            Content::Filling { body, .. } => is_http10 && body.size_hint().exact().is_none(),
            Content::Backend { .. } | Content::Buffered(_) => leaves_rest,
        }
    }
}

/// Builds the client's response from the backend's.
#[inline(always)]
pub(super) fn respond(
    connection: &Downstream,
    backend: &Backend<'_>,
    forwarded: Forwarded,
    takes_trailers: bool,
    upgrade: Option<&Upgrade>,
) -> Result<Reply, ProxyError> {
    let (mut response, deadline) = forwarded;
    if let Some(sub_path) = &backend.sub_path {
        sub_path.restore(&backend.service, response.headers_mut());
    }
    let filters = backend.all_filters();
    let mut reply = convert(
        connection,
        filters,
        response,
        deadline,
        takes_trailers,
        upgrade,
    );
    if (!backend.is_plain() || backend.service.spec.credentials.is_some())
        && let Ok(reply) = &mut reply
    {
        edit_response(backend, reply.head.headers_mut());
    }
    if let (Some(session), Ok(reply)) = (&backend.session, &mut reply) {
        session.write(&backend.service.id.name, reply.head.headers_mut());
    }
    reply
}

/// Builds the client's response from the headers that the cache has.
pub(super) fn respond_with(
    backend: &Backend<'_>,
    mut head: Response<()>,
    content: Content,
) -> Reply {
    let version = std::mem::replace(head.version_mut(), Version::HTTP_11);
    let headers = head.headers_mut();
    if let Some(sub_path) = &backend.sub_path {
        sub_path.restore(&backend.service, headers);
    }
    let present = HeaderSet::of(headers);
    headers::prepare_response(headers, present, version, backend.all_filters());
    edit_response(backend, headers);
    if let Some(session) = &backend.session {
        session.write(&backend.service.id.name, headers);
    }
    Reply { head, content }
}

/// Applies the `cookies` and `location` of the policies and the rule.
pub(super) fn edit_response(backend: &Backend<'_>, headers: &mut HeaderMap) {
    backend.edits().for_each(|edit| edits::apply(edit, headers));
    if let Some(location) = headers.get_mut(LOCATION)
        && let Some(public) = backend.public_location(location)
    {
        *location = public;
    }
}

/// Converts the backend's response for the client. The headers are moved, not copied.
#[inline(always)]
fn convert(
    connection: &Downstream,
    filters: [&[Filter]; 2],
    response: Response<UpstreamBody>,
    deadline: Option<Instant>,
    takes_trailers: bool,
    upgrade: Option<&Upgrade>,
) -> Result<Reply, ProxyError> {
    let (mut head, body) = response.into_parts();
    let present = HeaderSet::of(&head.headers);
    if head.status == StatusCode::NO_CONTENT {
        // A 204 response must not have a `Content-Length` (RFC 9110 §8.6). Over HTTP/2, that header
        // would make the response malformed (RFC 9113 §8.1.1).
        head.headers.remove(CONTENT_LENGTH);
    }
    // Trailers require chunked encoding or HTTP/2, and a client that accepts them.
    let may_end_in_trailers =
        present.has(HeaderSet::TRANSFER_ENCODING) || head.version == Version::HTTP_2;
    if present.has(HeaderSet::TRAILER)
        && (!takes_trailers || body.is_end_stream() || !may_end_in_trailers)
    {
        head.headers.remove(TRAILER);
    }
    let demanded = headers::demanded_upgrade(head.status, &head.headers);
    headers::prepare_response(&mut head.headers, present, head.version, filters);
    if let Some(protocol) = demanded {
        head.headers.insert(UPGRADE, protocol);
        head.headers
            .insert(CONNECTION, HeaderValue::from_static("upgrade"));
    }
    head.version = Version::HTTP_11;
    let switched = if head.status == StatusCode::SWITCHING_PROTOCOLS {
        body.into_switched()
    } else {
        Err(body)
    };
    let content = match switched {
        Ok(upstream) => Content::Tunnel(upstream),
        Err(body) => Content::Backend { body, deadline },
    };
    let mut reply = Reply {
        head: Response::from_parts(head, ()),
        content,
    };
    if let (Some(upgrade), Content::Tunnel(_)) = (upgrade, &reply.content) {
        if connection.has_early_bytes() {
            return Err(ProxyError::bad_request(
                "the client sent data before the upgrade was accepted",
            ));
        }
        upgrade.write_response_headers(&mut reply.head);
    }
    if takes_trailers
        && !connection.protocol().has_streams()
        && matches!(reply.content, Content::Backend { .. })
    {
        announce_grpc(&mut reply.head);
    }
    Ok(reply)
}
