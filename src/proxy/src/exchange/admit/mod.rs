//! The first phase of an exchange, which rejects ambiguous requests, finds the listener and
//! normalises the path.

pub(crate) mod before_routes;
pub(crate) mod min_revision;

use std::borrow::Cow;

use http::header::ACCESS_CONTROL_REQUEST_METHOD;
use http::{Method, StatusCode, request};
use hyper::body::Body as _;
use raftgate_model::MethodRefusal;
use raftgate_model::client_info::{self, ClientInfo};
use raftgate_model::path::{self, EscapedSlashes, PathError, SlashRefusal};
use raftgate_table::{AcceptedRoutes, OpenListener};
use raftgate_upstream::ClientBody;

use super::prepare::NormalPath;
use super::respond::Reply;
use crate::connection::Downstream;
use crate::framing::{self, FramingError};
use crate::listener::ListenerOptions;
use crate::message::authority::{Authority, authority};
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::headers;
use crate::message::protocol::Protocol;

/// The listener, host and path of a request that passed validation.
pub(crate) struct Admitted<'c> {
    /// The options of the listener that accepts the request.
    pub(super) options: &'c ListenerOptions,
    /// That listener's role, unless it is the default.
    pub(super) role: Option<&'c OpenListener>,
    pub(super) authority: Authority,
    pub(super) path: NormalPath,
    /// Whether the path has a `%2F` that may be forwarded only if its decoded form is safe.
    pub(super) has_checked_slash: bool,
}

impl Admitted<'_> {
    /// Returns the routes that the listener accepts.
    pub(super) fn routes(&self) -> AcceptedRoutes {
        self.role.map_or(AcceptedRoutes::All, OpenListener::routes)
    }
}

/// Returns true if a new connection for `host` would go to a TLS listener.
#[cold]
fn is_passed_on(connection: &Downstream, host: &str) -> bool {
    let table = connection.worker().live.load();
    table
        .stream_listener(&connection.listener().roles, host)
        .is_some()
}

pub(super) fn admit<'c>(
    connection: &'c Downstream,
    head: &request::Parts,
    present: HeaderSet,
) -> Result<Admitted<'c>, ProxyError> {
    if let Some(refusal) = MethodRefusal::of(&head.method) {
        return Err(ProxyError::method(refusal));
    }
    if Protocol::of(head.version).has_streams() {
        framing::check_head(head, connection.listener().options.header_bytes_max)
            .map_err(|error| refused(connection, &error))?;
    }
    headers::check_framing(&head.headers, present)?;
    headers::check_expectation(&head.headers, present)?;
    let uri = &head.uri;
    if !is_target(head, connection.secured().is_some()) {
        return Err(ProxyError::bad_request("the request target is not a path"));
    }
    let authority = authority(head)?;
    let listener = connection.listener();
    if listener.has_streams && is_passed_on(connection, authority.host()) {
        return Err(ProxyError::misdirected());
    }
    let options = listener
        .of_host(authority.host())
        .ok_or_else(ProxyError::no_listener)?;
    if connection
        .secured()
        .is_some_and(|secured| secured.listener.as_ref() != Some(&options.name))
    {
        return Err(ProxyError::misdirected());
    }
    let mut has_checked_slash = false;
    let role = listener.role_of(options);
    let merged = role.and_then(|open| open.role.merged_path(uri.path()));
    let path = match merged.as_deref().unwrap_or(uri.path()) {
        "*" => None,
        path => match path::normalize(path, options.escaped_slashes) {
            Ok(Cow::Borrowed(_)) => None,
            Ok(Cow::Owned(normal)) => Some(normal),
            Err(_) => Some(unusual_path(
                connection,
                options,
                path,
                &mut has_checked_slash,
            )?),
        },
    };
    Ok(Admitted {
        options,
        role,
        authority,
        path: NormalPath(path.or(merged)),
        has_checked_slash,
    })
}

/// Normalises a path with bytes outside ASCII or with an escaped slash.
#[cold]
fn unusual_path(
    connection: &Downstream,
    options: &ListenerOptions,
    path: &str,
    has_checked_slash: &mut bool,
) -> Result<String, ProxyError> {
    // Over HTTP/1.1, the framing guard has already escaped these bytes.
    let path = path::escaped_for_clients(path);
    let invalid = |_| ProxyError::bad_request("the path is not valid");
    match path::normalize(&path, options.escaped_slashes) {
        Err(PathError::EscapedSlash) => {}
        result => return result.map(Cow::into_owned).map_err(invalid),
    }
    if !connection
        .worker()
        .settings
        .get()
        .local
        .checks_slashes
        .contains(&options.name)
    {
        return Err(ProxyError::escaped_slash(SlashRefusal::Listener));
    }
    let normal = path::normalize(&path, EscapedSlashes::Keep).map_err(invalid)?;

    *has_checked_slash = true;
    Ok(normal.into_owned())
}

/// Counts a framing error in an HTTP/2 request and converts it to a [`ProxyError`]. Over HTTP/1.1,
/// the framing guard rejects such requests earlier.
fn refused(connection: &Downstream, error: &FramingError) -> ProxyError {
    connection.count_refusal(error.reason);
    ProxyError::refused(error)
}

/// Returns true if the target is in origin form, in absolute form with the connection's scheme, or
/// `*` with OPTIONS (RFC 9112 §3.2).
///
/// hyper parses `GET foo` as an authority. HTTP/2 sends the parts of the target separately (RFC
/// 9113 8.3.1).
fn is_target(head: &request::Parts, is_secured: bool) -> bool {
    let uri = &head.uri;
    // `Uri::path` returns `/` for a target with only a query, but only the absolute form may omit
    // the path (RFC 9112 §3.2.2).
    let is_path = match uri.scheme() {
        Some(_) if !Protocol::of(head.version).has_streams() => uri.path().starts_with('/'),
        _ => uri
            .path_and_query()
            .is_some_and(|target| target.as_str().starts_with('/')),
    };
    let is_server = path::is_whole_server(&head.method, uri.path());
    match uri.scheme_str() {
        // Like Envoy, accept both schemes over any HTTP/2 connection, because the client's scheme
        // differs from the connection's if an intermediary adds or removes TLS. Nothing depends on
        // the client's scheme.
        scheme if Protocol::of(head.version).has_streams() => {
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

/// Responds to a request whose `Max-Forwards` ends at the gateway (RFC 9110 §7.6.2).
#[cold]
pub(super) fn respond_as_last_hop(method: &Method) -> Result<Reply, ProxyError> {
    match *method {
        Method::TRACE => Err(ProxyError::not_implemented("TRACE to the gateway itself")),
        _ => Ok(Reply::without_body(StatusCode::NO_CONTENT)),
    }
}

/// Keeps a request with a body from getting a preflight's exemptions. A real preflight has none.
pub(super) fn remove_false_preflight(head: &mut request::Parts, body: &ClientBody) {
    if head.method == Method::OPTIONS && !body.is_end_stream() {
        head.headers.remove(ACCESS_CONTROL_REQUEST_METHOD);
    }
}

/// Sets the headers that describe the client. This runs before routing, so that rules match the
/// real values rather than values supplied by the client.
pub(super) fn set_client_headers(
    connection: &Downstream,
    head: &mut request::Parts,
    Admitted {
        authority, role, ..
    }: &Admitted<'_>,
    present: HeaderSet,
) {
    let is_trusted = connection.is_trusted();
    if present.has(HeaderSet::FORWARDING) && !is_trusted {
        connection
            .worker()
            .live
            .troubles()
            .note_claim(connection.peer(), &head.headers);
    }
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
    // A trusted proxy's client has used that proxy's port.
    if let Some(port) = role.and_then(|it| it.role.port)
        && !(is_trusted && present.has(HeaderSet::FORWARDING))
    {
        head.headers
            .insert(client_info::X_FORWARDED_PORT, port.into());
    }
}
