//! The first phase of an exchange: rejects ambiguous requests, and finds the listener and the normalised path.

use std::borrow::Cow;

use http::{Version, request};

use super::prepare::NormalPath;
use crate::model::MethodRefusal;
use crate::model::client_info::{self, ClientInfo};
use crate::model::path::{self, PathError};
use crate::proxy::connection::ClientConnection;
use crate::proxy::framing::{self, FramingError};
use crate::proxy::listener::ListenerOptions;
use crate::proxy::message::authority::{Authority, authority};
use crate::proxy::message::error::ProxyError;
use crate::proxy::message::header_set::HeaderSet;
use crate::proxy::message::headers;

/// What a request means, once that is beyond doubt.
pub(super) struct Admitted<'c> {
    /// Those of the listener that takes it.
    pub(super) options: &'c ListenerOptions,
    pub(super) authority: Authority,
    pub(super) path: NormalPath,
}

pub(super) fn admit<'c>(
    connection: &'c ClientConnection,
    head: &request::Parts,
    present: HeaderSet,
) -> Result<Admitted<'c>, ProxyError> {
    if let Some(refusal) = MethodRefusal::of(&head.method) {
        return Err(ProxyError::method(refusal));
    }
    if head.version == Version::HTTP_2 {
        framing::check_head(head, connection.listener().options.header_bytes_max)
            .map_err(|flaw| refused(connection, &flaw))?;
    }
    headers::check_framing(&head.headers, present)?;
    headers::check_expectation(&head.headers, present)?;
    let uri = &head.uri;
    if !is_target(head, connection.secured().is_some()) {
        return Err(ProxyError::bad_request("the request target is not a path"));
    }
    let authority = authority(head)?;
    let options = connection
        .listener()
        .of_host(authority.host())
        .ok_or_else(ProxyError::no_listener)?;
    if connection
        .secured()
        .is_some_and(|secured| secured.listener.as_ref() != Some(&options.name))
    {
        return Err(ProxyError::misdirected());
    }
    let path = match uri.path() {
        "*" => None,
        path => match path::normalize(path, options.escaped_slashes) {
            Ok(Cow::Borrowed(_)) => None,
            Ok(Cow::Owned(normal)) => Some(normal),
            // Over HTTP/1.1 the framing guard has escaped what clients send unescaped.
            Err(PathError::Byte(0x80..)) => {
                path::normalize(&path::escaped_for_clients(path), options.escaped_slashes)
                    .ok()
                    .map(Cow::into_owned)
            }
            Err(_) => {
                return Err(ProxyError::bad_request(
                    "the path is not valid, or contains an escaped slash",
                ));
            }
        },
    };
    Ok(Admitted {
        options,
        authority,
        path: NormalPath(path),
    })
}

/// What over HTTP/1.1 is refused, and counted, before it is a request.
fn refused(connection: &ClientConnection, flaw: &FramingError) -> ProxyError {
    connection.count_refusal(flaw.reason);
    ProxyError::refused(flaw)
}

/// Origin form, absolute form of the connection's own scheme, or `*` with OPTIONS (RFC 9112 3.2). hyper reads `GET foo` as an authority. HTTP/2 says all of it
/// in parts (RFC 9113 8.3.1).
fn is_target(head: &request::Parts, is_secured: bool) -> bool {
    let uri = &head.uri;
    // `Uri::path` says `/` where there is a query alone, which only the absolute form may leave it to (RFC 9112 3.2.2).
    let is_path = match uri.scheme() {
        Some(_) if head.version != Version::HTTP_2 => uri.path().starts_with('/'),
        _ => uri
            .path_and_query()
            .is_some_and(|target| target.as_str().starts_with('/')),
    };
    let is_server = path::is_whole_server(&head.method, uri.path());
    match uri.scheme_str() {
        // Of HTTP/2 either scheme of HTTP is taken over either kind of connection, as Envoy does: behind something that ends TLS and passes the
        // bytes on, as below something that begins it, the client's own word is not that of its connection. Nothing goes by it.
        scheme if head.version == Version::HTTP_2 => {
            let is_http = |scheme: &str| {
                ["http", "https"]
                    .iter()
                    .any(|http| scheme.eq_ignore_ascii_case(http))
            };
            scheme.is_none_or(is_http) && (is_path || is_server)
        }
        None => uri.authority().is_none() && (is_path || is_server),
        Some(scheme) => scheme == client_info::scheme(is_secured) && is_path,
    }
}

/// Sets the headers that describe the client, before a rule is looked up: a rule that matches on them sees what is true, not what the client claims.
pub(super) fn set_client_headers(
    connection: &ClientConnection,
    head: &mut request::Parts,
    authority: &Authority,
    present: HeaderSet,
) {
    let is_trusted = connection.is_trusted();
    let secured = connection.secured();
    let client = secured
        .and_then(|secured| secured.client.as_ref())
        .map(|client| &client.element);
    if client.is_some() || present.has(HeaderSet::CLIENT_CERTIFICATE) {
        client_info::set_client_certificate(&mut head.headers, client, is_trusted);
    }
    let client = ClientInfo {
        address: connection.forwarded_for(),
        is_trusted,
        is_secured: secured.is_some(),
        makes_claims: present.has(HeaderSet::FORWARDING),
        version: head.version,
    };
    client_info::set_forwarded(
        &mut head.headers,
        &authority.field,
        authority.is_host,
        client,
    );
}
