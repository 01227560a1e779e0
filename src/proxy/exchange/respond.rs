//! The last phase of an exchange: the response that the client gets, from a backend or from the gateway itself.

use std::time::Instant;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, TRAILER, UPGRADE};
use http::{HeaderValue, Response, StatusCode, Version};
use hyper::body::Body;

use crate::model::spec::Filter;
use crate::proxy::connection::{ClientConnection, Protocol};
use crate::proxy::message::error::ProxyError;
use crate::proxy::message::header_set::HeaderSet;
use crate::proxy::message::upgrade::Upgrade;
use crate::proxy::message::{grpc, headers};
use crate::upstream::{Switched, UpstreamBody};
use crate::wire::Trailers;

/// Announces the trailers that end a call of gRPC, which no backend does: over HTTP/1.1 none is sent without.
fn announce_grpc(head: &mut Response<()>) {
    if matches!(Trailers::of(head.headers()), Trailers::OfGrpc) {
        head.headers_mut().append(TRAILER, grpc::TRAILERS);
    }
}

/// Which trailers may follow an answer. Over HTTP/1.1 hyper goes by its head.
pub(super) fn trailers_after(protocol: Protocol, head: &Response<()>) -> Trailers {
    match protocol {
        Protocol::Http1 if head.headers().contains_key(TRAILER) => {
            match Trailers::of(head.headers()) {
                // Announced by the gateway itself, which may have to say how a call went.
                Trailers::OfGrpc => Trailers::OfGrpc,
                _ => Trailers::OfHead,
            }
        }
        Protocol::Http1 => Trailers::OfHead,
        Protocol::Http2 => Trailers::of(head.headers()),
    }
}

/// The gateway's own answer: a problem or, to a gRPC request, a status of gRPC.
pub(super) fn error_response(fault: &ProxyError, is_grpc: bool) -> (Response<()>, Bytes) {
    let (status, (headers, body)) = match is_grpc && !fault.is_http_only() {
        true => (StatusCode::OK, grpc::answer(fault)),
        false => (fault.status(), fault.answer()),
    };
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    (response, body)
}

/// The head of an answer and where its body comes from.
pub(super) struct Reply {
    pub(super) head: Response<()>,
    pub(super) content: Content,
}

impl Reply {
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
    Tunnel(Switched),
}

impl Content {
    /// Whether the connection, of HTTP/1.1, ends with this answer of `status` to a request that `is_chunked`, or of HTTP/1.0.
    pub(super) fn is_last(
        &self,
        connection: &ClientConnection,
        status: StatusCode,
        is_chunked: bool,
        is_http10: bool,
    ) -> bool {
        // The rest of a request is not waited for beyond its answer (RFC 9112 9.3), and of chunks that nobody reads hyper takes one.
        let leaves_rest =
            connection.is_request_unfinished() || is_chunked && !connection.is_body_read();
        match self {
            Content::Tunnel(_) => false,
            _ if connection.is_ending() => true,
            Content::Whole(_) => leaves_rest || is_chunked,
            // A response of unknown length may wait for the rest of the request, unless it rejects it. To HTTP/1.0 its end is that of the
            // connection (RFC 9112 6.3).
            Content::Backend { body, .. } if body.size_hint().exact().is_none() => {
                is_http10 || leaves_rest && !status.is_success()
            }
            Content::Backend { .. } => leaves_rest,
        }
    }
}

/// Turns the backend's response headers into the client's; they are moved, not copied.
pub(super) fn respond(
    connection: &ClientConnection,
    filters: [&[Filter]; 2],
    response: Response<UpstreamBody>,
    deadline: Option<Instant>,
    takes_trailers: bool,
    upgrade: Option<&Upgrade>,
) -> Result<Reply, ProxyError> {
    let (mut head, body) = response.into_parts();
    let present = HeaderSet::of(&head.headers);
    if head.status == StatusCode::NO_CONTENT {
        // It has no content, so no length (RFC 9110 8.6); over HTTP/2 the response would be malformed (RFC 9113 8.1.1).
        head.headers.remove(CONTENT_LENGTH);
    }
    // Only chunks are followed by trailers, or frames of HTTP/2, and only where the client takes them.
    let may_end_in_trailers =
        present.has(HeaderSet::TRANSFER_ENCODING) || head.version == Version::HTTP_2;
    if present.has(HeaderSet::TRAILER)
        && (!takes_trailers || body.is_end_stream() || !may_end_in_trailers)
    {
        head.headers.remove(TRAILER);
    }
    let demanded = headers::demanded_upgrade(head.status, &head.headers);
    headers::prepare_answer(&mut head.headers, present, head.version, filters);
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
                "bytes of another protocol came before it was agreed on",
            ));
        }
        upgrade.write_response_headers(&mut reply.head);
    }
    if takes_trailers
        && connection.protocol() == Protocol::Http1
        && matches!(reply.content, Content::Backend { .. })
    {
        announce_grpc(&mut reply.head);
    }
    Ok(reply)
}
