//! The last phase of an exchange, which every response passes, whatever its origin.

use http::header::{ACCEPT, ALT_SVC, CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::Body as _;
use raftgate_model::spec::ContentCoding;
use raftgate_table::is_grpc;
use raftgate_upstream::ClientBody;

use super::Exchange;
use super::buffer::response::may_buffer;
use super::exchange_record::ExchangeRecord;
use super::grpc_web::Inflater;
use super::pass::Pass;
use super::respond::body::ResponseBody;
use super::respond::{Content, Reply, error_response, show_error_page, trailers_after};
use crate::connection::revocation::Cause;
use crate::connection::tunnel::Tunnel;
use crate::connection::{Downstream, Protocol};
use crate::listener::offer::alt_svc;
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::headers;
use crate::worker::uses::Kind;

/// The properties of the request, as the client sent it, that decide the form of the response.
pub(super) struct Asked {
    is_grpc: bool,
    is_post: bool,
    is_chunked: bool,
    is_http10: bool,
    accept: Option<HeaderValue>,
    /// The port on which the response offers HTTP/3.
    http3_port: Option<u16>,
}

impl Asked {
    #[inline]
    pub(super) fn of(
        connection: &Downstream,
        request: &Request<ClientBody>,
        present: HeaderSet,
    ) -> Asked {
        let listener = connection.listener();
        Asked {
            is_grpc: is_grpc(request.method(), request.headers()),
            is_post: request.method() == Method::POST,
            is_chunked: present.has(HeaderSet::TRANSFER_ENCODING),
            is_http10: request.version() == Version::HTTP_10,
            accept: request.headers().get(ACCEPT).cloned(),
            http3_port: match listener.has_http3 {
                true => listener
                    .offer
                    .port_for(request, || connection.is_first_offer()),
                false => None,
            },
        }
    }
}

impl Exchange<'_> {
    /// Records an error, and builds its response.
    pub(super) fn error_reply(&mut self, mut error: ProxyError, asked: &Asked) -> Reply {
        match self.connection.must_end() {
            Some(cause @ Cause::Revoked) => error = ProxyError::unauthorized(cause.text()),
            Some(Cause::Blocked) => error = self.record.refuse_blocked(),
            Some(Cause::Slow) => error = ProxyError::request_timeout(),
            Some(cause) => error = ProxyError::drained(cause.text()),
            None => {}
        }
        self.record.note_error(&error);
        if error.status() == StatusCode::PAYLOAD_TOO_LARGE {
            self.connection.count_refusal("body_size");
        }
        if self.options.hide_names {
            error.hide_names();
        }
        let (head, body) = error_response(&error, asked.is_grpc || self.pass.web_call.is_some());
        Reply {
            head,
            content: Content::Whole(body),
        }
    }

    /// Completes the headers, and hands the record to the body.
    #[inline(always)]
    pub(super) fn finish(self, mut reply: Reply, asked: &Asked) -> Response<ResponseBody> {
        let Exchange {
            connection,
            mut record,
            options,
            pass:
                Pass {
                    mut response_headers,
                    web_call,
                    buffers_response,
                    ..
                },
            carried,
        } = self;
        if reply.head.status().as_u16() >= 400 && !asked.is_grpc {
            let pages = response_headers.error_pages.take();
            show_error_page(
                connection,
                options,
                &mut reply,
                pages,
                asked.accept.as_ref(),
                &record,
            );
        }
        let Reply { mut head, content } = reply;
        let coding = compressible(&content)
            .filter(|_| web_call.is_none())
            .and_then(|length| response_headers.compression(&mut head, length));
        if let Some(port) = asked.http3_port
            && !response_headers.has_own_offer
        {
            // This replaces the backend's offer.
            head.headers_mut().insert(ALT_SVC, alt_svc(port));
        }
        response_headers.write(carried.guard_headers, head.headers_mut());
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
            // These forbid connection headers (RFC 9113 §8.2.2). GOAWAY announces a drain instead.
            Protocol::Http2 | Protocol::Http3 => drop(head.headers_mut().remove(CONNECTION)),
            Protocol::Http1
                if content.is_last(
                    connection,
                    head.status(),
                    asked.is_chunked,
                    asked.is_http10,
                ) =>
            {
                announce_close(&mut head, asked);
            }
            Protocol::Http1 => {}
        }
        // This includes the gRPC-Web calls that a backend serves itself.
        if asked.is_post {
            record.note_grpc_status(head.headers());
        }
        record.note_status(head.status());
        record.note_response_headers(head.headers());
        let kind = kind_of(&content, &head, asked.is_grpc || web_call.is_some());
        record.with_use(|entry| entry.note_response(kind));
        record.note_kind(kind);
        if buffers_response {
            record.buffers_response =
                !asked.is_grpc && web_call.is_none() && may_buffer(head.headers());
        }
        if record.watched.is_some() {
            record.note_headers(&mut head);
        }
        let mut body = into_body(
            content,
            &head,
            coding,
            connection,
            record,
            asked.is_post || web_call.is_some(),
        );
        if let Some(call) = web_call
            && call.adapt(head.headers_mut())
        {
            if let Some(inflater) = Inflater::of(head.headers_mut()) {
                body.transform(inflater);
            }
            body.encode_for(call);
        }
        head.map(|()| body)
    }
}

/// Returns the body for the client, which ends the `record`.
#[inline]
fn into_body(
    content: Content,
    head: &Response<()>,
    coding: Option<ContentCoding>,
    connection: &Downstream,
    record: Box<ExchangeRecord>,
    may_be_call: bool,
) -> ResponseBody {
    match content {
        Content::Whole(bytes) => ResponseBody::whole(bytes, record),
        Content::Backend { body, deadline } => {
            let may_have_trailers = may_be_call || body.size_hint().exact().is_none();
            let trailers = trailers_after(connection.protocol(), head, may_have_trailers);
            ResponseBody::backend(body, trailers, deadline.map(Into::into), record)
                .completed(coding)
        }
        Content::File(body) => ResponseBody::file(body, record).completed(coding),
        Content::Buffered(body) => ResponseBody::whole(body, record).completed(coding),
        Content::Filling { body, deadline } => {
            ResponseBody::filling(body, deadline.map(Into::into), record).completed(coding)
        }
        Content::Tunnel(upstream) => {
            connection.set_tunnel(Tunnel {
                upstream,
                is_websocket: is_websocket(head),
                record,
            });
            ResponseBody::none()
        }
    }
}

/// Returns true if a tunnel is a WebSocket. Over HTTP/2, which has no `Upgrade`, every tunnel is one.
fn is_websocket(head: &Response<()>) -> bool {
    head.headers()
        .get(UPGRADE)
        .is_none_or(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Returns the way in which a drain of its endpoint treats a response.
#[inline]
fn kind_of(content: &Content, head: &Response<()>, is_grpc: bool) -> Kind {
    let has_events = || {
        let media = head
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|media| media.as_bytes().get(..17));
        media.is_some_and(|media| media.eq_ignore_ascii_case(b"text/event-stream"))
    };
    match content {
        Content::Tunnel(_) if is_websocket(head) => Kind::WebSocket,
        Content::Tunnel(_) => Kind::Connection,
        Content::Backend { body, .. }
            if body.size_hint().exact().is_none() && (is_grpc || has_events()) =>
        {
            Kind::Stream
        }
        _ => Kind::Request,
    }
}

/// Tells an HTTP/1 client that the connection ends after this response.
fn announce_close(head: &mut Response<()>, asked: &Asked) {
    let connection_header = if head.headers().contains_key(UPGRADE) {
        "close, upgrade"
    } else {
        "close"
    };
    head.headers_mut()
        .insert(CONNECTION, HeaderValue::from_static(connection_header));
    if asked.is_http10 {
        // Otherwise hyper would confirm keep-alive to a client that requested it.
        *head.version_mut() = Version::HTTP_10;
    }
}

/// Returns the length of a body that may be compressed, or `None` if the body must stay as it is.
#[inline]
fn compressible(content: &Content) -> Option<Option<u64>> {
    match content {
        // A response that ends immediately after its headers is empty, even without
        // `Content-Length`.
        Content::Backend { body, .. } if body.is_end_stream() => Some(Some(0)),
        Content::Backend { body, .. } => Some(body.size_hint().exact()),
        Content::File(body) => Some(body.size_hint().exact()),
        Content::Buffered(body) => Some(Some(body.len() as u64)),
        Content::Filling { body, .. } => Some(body.size_hint().exact()),
        Content::Whole(_) | Content::Tunnel(_) => None,
    }
}
